//! Reads the arguments of a command.

use std::{borrow::Cow, str::FromStr};

use meridian_command::ReplyError;

/// No keyword is longer.
const KEYWORD_BYTES_MAX: usize = 32;
/// An error quotes at most this much of a client's text.
const QUOTED_BYTES_MAX: usize = 256;

/// Formats an error reply.
macro_rules! refusal {
    ($($text:tt)*) => { meridian_command::ReplyError::from_text(format!($($text)*)) };
}
pub(crate) use refusal;

/// A client's text, for an error.
pub(crate) fn quoted(text: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)])
}

/// A word in upper case.
pub(crate) fn keyword(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(KEYWORD_BYTES_MAX)]).to_ascii_uppercase()
}

/// The refusal of a feature that RediSearch has.
pub(crate) fn unsupported(name: &str) -> ReplyError {
    refusal!("ERR {name} is not supported")
}

/// Parses a number other than NaN.
pub(crate) fn number<T: FromStr + PartialOrd>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok().filter(|number: &T| number.partial_cmp(number).is_some())
}

/// The arguments that are left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Words<'a>(pub(crate) &'a [&'a [u8]]);

impl<'a> Words<'a> {
    pub(crate) fn pop(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Skips the next word if it is this keyword.
    pub(crate) fn eat(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()))
            && self.pop().is_some()
    }

    /// The value of `option`.
    pub(crate) fn text(&mut self, option: &str) -> Result<&'a [u8], ReplyError> {
        self.pop()
            .ok_or_else(|| refusal!("Bad arguments for {option}: Expected an argument, but none provided"))
    }

    /// The value of `option`, if that is the next word.
    pub(crate) fn optional(&mut self, option: &str) -> Result<Option<&'a [u8]>, ReplyError> {
        self.eat(option).then(|| self.text(option)).transpose()
    }

    pub(crate) fn number<T: FromStr + PartialOrd>(&mut self, option: &str) -> Result<T, ReplyError> {
        number(self.text(option)?).ok_or_else(|| {
            refusal!("Bad arguments for {option}: Could not convert argument to expected type")
        })
    }

    pub(crate) fn within<T: FromStr + PartialOrd + std::fmt::Debug>(
        &mut self,
        option: &str,
        least: T,
        most: T,
    ) -> Result<T, ReplyError> {
        Some(self.number(option)?).filter(|number| least <= *number && *number <= most).ok_or_else(|| {
            refusal!("Bad arguments for {option}: Value must be between {least:?} and {most:?}")
        })
    }

    /// A count, and so many words.
    pub(crate) fn counted(&mut self, option: &str) -> Result<Words<'a>, ReplyError> {
        let count: usize = self.number(option)?;
        self.0
            .split_off(..count)
            .map(Words)
            .ok_or_else(|| refusal!("Bad arguments for {option}: Expected {count} arguments"))
    }

    /// The choice that the value of `option` names.
    pub(crate) fn choice<T: Copy>(&mut self, option: &str, choices: &[(&str, T)]) -> Result<T, ReplyError> {
        let word = self.text(option)?;
        let found = choices.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, choice)| *choice).ok_or_else(|| unsupported(&format!("{option} {}", quoted(word))))
    }

    /// Skips `ASC` or `DESC`, and returns whether it was the latter.
    pub(crate) fn is_descending(&mut self) -> bool {
        !self.eat("ASC") && self.eat("DESC")
    }

    /// Fails if a word is left.
    pub(crate) fn end(mut self) -> Result<(), ReplyError> {
        self.pop().map_or(Ok(()), |word| Err(unknown(word)))
    }
}

pub(crate) fn unknown(word: &[u8]) -> ReplyError {
    refusal!("Unknown argument `{}`", quoted(word))
}

/// The name of a choice.
pub(crate) fn name_of<T: PartialEq>(choices: &[(&'static str, T)], choice: &T) -> &'static str {
    choices.iter().find(|(_, one)| one == choice).map_or("", |(name, _)| name)
}
