//! Parses multibulk and inline requests, one command at a time, from a buffer that the caller owns.
//!
//! The parser keeps its position within an incomplete command, so parsing takes linear time however the command is
//! split across reads. Arguments are ranges into the buffer. Only an inline command with quotes is copied, because it
//! must be unescaped. The parser accepts the same input as Redis, and rejects the rest with Redis' error messages.
//! Like Redis, it does not check the two bytes that terminate a bulk string.

mod inline;

use std::ops::Range;

use meridian_command::ReplyError;
use thiserror::Error;

use crate::number;

/// After a command with more arguments than this, the vector of argument ranges is freed instead of reused.
const KEPT_SPANS: usize = 1024;
/// The maximum number of arguments of a command before authentication.
const UNAUTHENTICATED_ARGS: i64 = 10;
/// The maximum length in bytes of an argument before authentication.
const UNAUTHENTICATED_BULK: i64 = 16 * 1024;

/// Size limits on a connection's requests.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    /// The maximum length in bytes of one argument (`proto-max-bulk-len`).
    pub bulk: usize,
    /// The maximum number of arguments of one command.
    pub args: usize,
    /// The maximum length in bytes of an inline command or a header line.
    pub line: usize,
    /// Whether the connection is authenticated. Before AUTH, much lower limits apply.
    pub authenticated: bool,
}

impl Default for RequestLimits {
    fn default() -> RequestLimits {
        RequestLimits { bulk: 64 << 20, args: 1 << 20, line: 64 << 10, authenticated: true }
    }
}

/// A request that is malformed or exceeds a limit. The client gets the error, and the connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProtocolError {
    #[error("too big inline request")]
    InlineTooBig,
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    #[error("too big mbulk count string")]
    CountLineTooBig,
    #[error("invalid multibulk length")]
    InvalidCount,
    #[error("unauthenticated multibulk length")]
    UnauthenticatedCount,
    #[error("too big bulk count string")]
    BulkLineTooBig,
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    ExpectedBulk(u8),
    #[error("invalid bulk length")]
    InvalidBulk,
    #[error("invalid bulk length (proto-max-bulk-len)")]
    BulkTooLong,
    #[error("unauthenticated bulk length")]
    UnauthenticatedBulk,
}

impl ProtocolError {
    /// The reply that the client gets.
    pub fn reply(self) -> ReplyError {
        match self {
            // Echoes the raw byte, without escaping it.
            ProtocolError::ExpectedBulk(byte) => ReplyError::from_bytes(
                [b"ERR Protocol error: expected '$', got '", &[byte][..], b"'"].concat(),
            ),
            _ => ReplyError::from_text(format!("ERR Protocol error: {self}")),
        }
    }
}

/// The outcome of [`RequestParser::parse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// A command is complete; its arguments can be read until the next call.
    Command,
    /// The buffer ends inside a command, or is empty.
    Incomplete,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// Before the first byte of a command.
    #[default]
    Start,
    /// In the line `*n`.
    Count,
    /// In an inline command.
    Inline,
    /// In the line `$n`. `missing` counts the remaining arguments, including this one.
    BulkLine { missing: usize },
    /// In an argument of `length` bytes.
    Bulk { missing: usize, length: usize },
    /// The command has been reported to the caller.
    Complete,
}

/// The byte range of an argument, relative to its command's first byte or to `unescaped`.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: usize,
    length: usize,
}

/// Parses the requests of one connection.
///
/// Call [`RequestParser::parse`] until it returns [`Progress::Incomplete`]. Then drop [`RequestParser::take_consumed`]
/// bytes from the front of the buffer, and append new bytes from the socket.
#[derive(Clone, Debug, Default)]
pub struct RequestParser {
    stage: Stage,
    /// The offset of the current command in the buffer.
    start: usize,
    /// The number of bytes of the current command that have been parsed.
    cursor: usize,
    /// How many bytes after `cursor` are known to hold no line end.
    searched: usize,
    spans: Vec<Span>,
    /// The unescaped arguments of an inline command with quotes.
    unescaped: Option<Vec<u8>>,
}

impl RequestParser {
    /// Creates a parser for a new connection.
    pub fn new() -> RequestParser {
        RequestParser::default()
    }

    /// Parses up to the end of the next command.
    ///
    /// # Errors
    /// Fails if the input is not valid RESP or exceeds `limits`. Later calls return the same error.
    pub fn parse(&mut self, buffer: &[u8], limits: &RequestLimits) -> Result<Progress, ProtocolError> {
        if self.stage == Stage::Complete {
            self.next_command();
        }
        loop {
            let command = buffer.get(self.start..).unwrap_or_default();
            let advanced = match self.stage {
                Stage::Start => match command.first() {
                    None => false,
                    Some(b'*') if self.whole(command, limits).is_some() => return Ok(Progress::Command),
                    Some(b'*') => {
                        self.spans.clear();
                        self.stage = Stage::Count;
                        self.cursor = 1;
                        true
                    }
                    Some(_) => {
                        self.stage = Stage::Inline;
                        true
                    }
                },
                Stage::Count => self.count(command, limits)?,
                Stage::Inline => self.inline(command, limits)?,
                Stage::BulkLine { missing } => self.bulk_line(command, missing, limits)?,
                Stage::Bulk { missing, length } => self.bulk(command, missing, length),
                Stage::Complete => return Ok(Progress::Command),
            };
            if !advanced {
                return Ok(Progress::Incomplete);
            }
        }
    }

    /// How many arguments the command has, its name included; at least one.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether no command was parsed yet.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The arguments of the command that [`Progress::Command`] reported, name first. `buffer` must be the buffer that
    /// was parsed.
    pub fn args<'a>(&'a self, buffer: &'a [u8]) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let bytes = match &self.unescaped {
            Some(unescaped) => unescaped,
            None => buffer.get(self.start..).unwrap_or_default(),
        };
        self.spans.iter().map(|span| &bytes[span.start..span.start + span.length])
    }

    /// The byte range of the whole command in the buffer, including its headers.
    pub fn span(&self) -> Range<usize> {
        self.start..self.start + self.cursor
    }

    /// The minimum number of bytes still needed to complete the current argument or line, as a size hint for the next
    /// read.
    pub fn wanted(&self, buffer: &[u8]) -> usize {
        let present = buffer.len().saturating_sub(self.start + self.cursor);
        match self.stage {
            Stage::Bulk { length, .. } => (length + 2).saturating_sub(present),
            _ => 1,
        }
    }

    /// Returns the number of fully processed bytes at the front of the buffer. The caller must drop exactly that many.
    #[inline]
    pub fn take_consumed(&mut self) -> usize {
        if self.stage == Stage::Complete {
            self.next_command();
        }
        std::mem::take(&mut self.start)
    }

    fn next_command(&mut self) {
        self.stage = Stage::Start;
        self.start += self.cursor;
        self.cursor = 0;
        self.searched = 0;
        if self.spans.capacity() > KEPT_SPANS {
            self.spans = Vec::new();
        } else {
            self.spans.clear();
        }
        if self.unescaped.is_some() {
            self.unescaped = None;
        }
    }

    /// Parses the usual command in one pass: valid, complete, and from an authenticated client. For any other it returns
    /// `None` and leaves stale spans, and the stages parse it again.
    #[inline]
    fn whole(&mut self, command: &[u8], limits: &RequestLimits) -> Option<()> {
        let (count, end) = number::short(command.get(1..)?)?;
        if !limits.authenticated || count == 0 || count > limits.args {
            return None;
        }
        let mut at = 1 + end;
        for _ in 0..count {
            let (length, end) = number::short(command.get(at..)?.strip_prefix(b"$")?)?;
            let start = at + 1 + end;
            at = start + length + 2;
            if length > limits.bulk || at > command.len() {
                return None;
            }
            self.spans.push(Span { start, length });
        }
        (self.cursor, self.stage) = (at, Stage::Complete);
        Some(())
    }

    /// Reads `n\r\n` after `*`.
    fn count(&mut self, command: &[u8], limits: &RequestLimits) -> Result<bool, ProtocolError> {
        let line = &command[self.cursor..];
        let (count, length) = match number::short(line) {
            Some((count, length)) => (count as i64, length),
            None => match self.line(line, 1, limits, ProtocolError::CountLineTooBig)? {
                None => return Ok(false),
                Some(end) => (number::strict_i64(&line[..end]).ok_or(ProtocolError::InvalidCount)?, end + 2),
            },
        };
        if usize::try_from(count).is_ok_and(|count| count > limits.args) {
            return Err(ProtocolError::InvalidCount);
        }
        if !limits.authenticated && count > UNAUTHENTICATED_ARGS {
            return Err(ProtocolError::UnauthenticatedCount);
        }
        self.cursor += length;
        self.searched = 0;
        match usize::try_from(count) {
            Ok(missing) if missing > 0 => self.stage = Stage::BulkLine { missing },
            // An empty command has no reply.
            _ => self.next_command(),
        }
        Ok(true)
    }

    /// Reads `$n\r\n`.
    fn bulk_line(
        &mut self,
        command: &[u8],
        missing: usize,
        limits: &RequestLimits,
    ) -> Result<bool, ProtocolError> {
        let line = &command[self.cursor..];
        let short = match line.split_first() {
            Some((b'$', digits)) => number::short(digits),
            _ => None,
        };
        let (length, end) = match short {
            Some((length, end)) => (length as i64, end + 1),
            None => match self.line(line, 0, limits, ProtocolError::BulkLineTooBig)? {
                None => return Ok(false),
                Some(end) => match line[..end].split_first() {
                    Some((b'$', digits)) => {
                        (number::strict_i64(digits).ok_or(ProtocolError::InvalidBulk)?, end + 2)
                    }
                    _ => return Err(ProtocolError::ExpectedBulk(line[0])),
                },
            },
        };
        let size = usize::try_from(length).map_err(|_| ProtocolError::InvalidBulk)?;
        if !limits.authenticated && length > UNAUTHENTICATED_BULK {
            return Err(ProtocolError::UnauthenticatedBulk);
        }
        if size > limits.bulk {
            return Err(ProtocolError::BulkTooLong);
        }
        self.cursor += end;
        self.searched = 0;
        self.stage = Stage::Bulk { missing, length: size };
        Ok(true)
    }

    fn bulk(&mut self, command: &[u8], missing: usize, length: usize) -> bool {
        let end = self.cursor + length;
        if command.len() < end + 2 {
            return false;
        }
        self.spans.push(Span { start: self.cursor, length });
        self.cursor = end + 2;
        self.stage = if missing == 1 { Stage::Complete } else { Stage::BulkLine { missing: missing - 1 } };
        true
    }

    fn inline(&mut self, command: &[u8], limits: &RequestLimits) -> Result<bool, ProtocolError> {
        let found = find(b'\n', &command[self.searched..]).map(|at| at + self.searched);
        if found.unwrap_or(command.len()) > limits.line {
            return Err(ProtocolError::InlineTooBig);
        }
        let Some(end) = found else {
            self.searched = command.len();
            return Ok(false);
        };
        let line = command[..end].strip_suffix(b"\r").unwrap_or(&command[..end]);
        self.spans.clear();
        self.unescaped = inline::split(line, &mut self.spans)?;
        self.cursor = end + 1;
        if self.spans.is_empty() {
            self.next_command();
        } else {
            self.stage = Stage::Complete;
        }
        Ok(true)
    }

    /// Finds the CR that ends a header line, once a byte follows it. `before` is the number of the line's bytes that
    /// precede `line`.
    fn line(
        &mut self,
        line: &[u8],
        before: usize,
        limits: &RequestLimits,
        too_big: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let found = find(b'\r', &line[self.searched..]).map(|at| at + self.searched);
        if found.unwrap_or(line.len()) + before > limits.line {
            return Err(too_big);
        }
        match found {
            Some(end) if line.len() > end + 1 => Ok(Some(end)),
            Some(end) => {
                self.searched = end;
                Ok(None)
            }
            None => {
                self.searched = line.len();
                Ok(None)
            }
        }
    }
}

fn find(byte: u8, bytes: &[u8]) -> Option<usize> {
    bytes.iter().position(|candidate| *candidate == byte)
}

#[cfg(test)]
mod tests;
