//! Reads the tokens of queries and expressions.

use std::collections::BTreeMap;

use meridian_command::ReplyError;

use crate::{
    text::is_letter,
    words::{quoted, refusal},
};

/// The limit of nesting, which bounds every recursion over a query or an expression.
const DEPTH_MAX: usize = 128;
/// The limit of the parameters' values in one query or expression, counted at each use.
const SUBSTITUTED_BYTES_MAX: usize = 1 << 20;

/// The values of `PARAMS`.
pub(crate) type Parameters<'a> = BTreeMap<&'a [u8], &'a [u8]>;

pub(crate) struct Scanner<'a> {
    pub(crate) rest: &'a [u8],
    length: usize,
    parameters: &'a Parameters<'a>,
    substituted_bytes: usize,
    pub(crate) depth: usize,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a [u8], parameters: &'a Parameters<'a>) -> Scanner<'a> {
        Scanner { rest: text, length: text.len(), parameters, substituted_bytes: 0, depth: 0 }
    }

    pub(crate) fn error(&self) -> ReplyError {
        let near = self.rest.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        refusal!("Syntax error at offset {} near {}", self.length - self.rest.len(), quoted(near))
    }

    /// Enters a level of nesting.
    pub(crate) fn descend(&mut self) -> Result<(), ReplyError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            Err(refusal!("Syntax error: more than {DEPTH_MAX} levels of nesting"))
        } else {
            Ok(())
        }
    }

    /// Skips white space, and returns the next byte.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    /// Skips a token in either case, if it follows immediately.
    pub(crate) fn eat_adjacent(&mut self, token: &str) -> bool {
        self.rest.get(..token.len()).is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()))
            && self.rest.split_off(..token.len()).is_some()
    }

    /// Skips the tokens, with any white space before each, if all of them follow.
    pub(crate) fn eat_all(&mut self, tokens: &[&str]) -> bool {
        self.peek();
        let start = self.rest;
        let is_found = tokens.iter().all(|token| self.peek().is_some() && self.eat_adjacent(token));
        if !is_found {
            self.rest = start;
        }
        is_found
    }

    pub(crate) fn eat(&mut self, token: &str) -> bool {
        self.eat_all(&[token])
    }

    pub(crate) fn expect(&mut self, token: &str) -> Result<(), ReplyError> {
        if self.eat(token) { Ok(()) } else { Err(self.error()) }
    }

    /// The next bytes that are accepted or escaped, with their backslashes.
    pub(crate) fn raw(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let mut length = 0;
        while let Some(byte) = self.rest.get(length).filter(|byte| **byte == b'\\' || accepts(**byte)) {
            length += 1 + usize::from(*byte == b'\\');
        }
        self.rest.split_off(..length.min(self.rest.len())).unwrap_or_default()
    }

    /// The raw text up to a closing quote, which is skipped.
    pub(crate) fn until(&mut self, quote: u8) -> Result<&'a [u8], ReplyError> {
        let text = self.raw(|byte| byte != quote);
        self.rest.split_off_first().map(|_| text).ok_or_else(|| self.error())
    }

    /// Like [`Scanner::raw`], but not empty and without backslashes.
    pub(crate) fn token(&mut self, accepts: impl Fn(u8) -> bool) -> Result<Vec<u8>, ReplyError> {
        Some(unescaped(self.raw(accepts))).filter(|token| !token.is_empty()).ok_or_else(|| self.error())
    }

    pub(crate) fn name(&mut self) -> Result<Vec<u8>, ReplyError> {
        self.token(is_letter)
    }

    pub(crate) fn parameter(&mut self, name: &[u8]) -> Result<Vec<u8>, ReplyError> {
        let value =
            self.parameters.get(name).ok_or_else(|| refusal!("No such parameter `{}`", quoted(name)))?;
        self.substituted_bytes += value.len();
        if self.substituted_bytes > SUBSTITUTED_BYTES_MAX {
            Err(ReplyError::new("ERR The parameters of a query can take at most 1 MB, counted at each use"))
        } else {
            Ok(value.to_vec())
        }
    }

    /// A token, or the value of a `$parameter`.
    pub(crate) fn value(&mut self, accepts: impl Fn(u8) -> bool) -> Result<Vec<u8>, ReplyError> {
        if self.eat("$") { self.name().and_then(|name| self.parameter(&name)) } else { self.token(accepts) }
    }

    /// A text in quotes that is no more than `$parameter` stands for its value.
    pub(crate) fn substituted(&mut self, text: &[u8]) -> Result<Vec<u8>, ReplyError> {
        match text.strip_prefix(b"$").filter(|name| self.parameters.contains_key(name)) {
            Some(name) => self.parameter(name),
            None => Ok(text.to_vec()),
        }
    }

    /// A string in quotes, after the opening one.
    pub(crate) fn string(&mut self, quote: u8) -> Result<Vec<u8>, ReplyError> {
        self.until(quote).map(unescaped)
    }
}

pub(super) fn unescaped(raw: &[u8]) -> Vec<u8> {
    if !raw.contains(&b'\\') {
        return raw.to_vec();
    }
    let mut bytes = raw.iter().copied();
    std::iter::from_fn(|| bytes.next().and_then(|byte| if byte == b'\\' { bytes.next() } else { Some(byte) }))
        .collect()
}
