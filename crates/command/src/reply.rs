//! Writes replies directly as the RESP bytes that the client reads.
//!
//! A handler builds no intermediate tree: it writes RESP2 or RESP3, depending on the connection, into one buffer.
//! Types that RESP2 lacks fall back as in Redis: maps to flat arrays, doubles to bulk strings, booleans to 0 and 1.

use meridian_topology::Format;

use crate::ReplyError;

/// The version of RESP that a connection speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The default until `HELLO 3`.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// For a longer string, the buffer's capacity is reserved in one step.
const LONG_BYTES: usize = 64 << 10;

/// Writes one or more consecutive replies in RESP2 or RESP3.
#[derive(Debug)]
pub struct ReplyWriter<'a> {
    buffer: &'a mut Vec<u8>,
    protocol: Protocol,
    /// The buffer length at which the reply counts as too long.
    end: usize,
    /// At most `end`. `on_long` is called when the buffer grows to this length.
    long: usize,
    on_long: fn(),
    lenient: bool,
    /// The format of the command's log entry; the newest outside the log.
    format: Format,
}

impl<'a> ReplyWriter<'a> {
    /// Appends to `buffer`.
    pub fn new(buffer: &'a mut Vec<u8>, protocol: Protocol) -> ReplyWriter<'a> {
        ReplyWriter::bounded(buffer, protocol, usize::MAX)
    }

    /// Creates a writer for fewer than `bytes` bytes. Output beyond the limit is dropped, and [`ReplyWriter::is_over`]
    /// is then true: the written bytes are not a valid reply.
    pub fn bounded(buffer: &'a mut Vec<u8>, protocol: Protocol, bytes: usize) -> ReplyWriter<'a> {
        let end = buffer.len().saturating_add(bytes);
        ReplyWriter {
            buffer,
            protocol,
            end,
            long: end,
            on_long: || {},
            lenient: false,
            format: Format::NEWEST,
        }
    }

    /// Arranges for `on_long` to be called once, before the reply grows by `bytes` or more.
    pub fn warn_after(&mut self, bytes: usize, on_long: fn()) {
        (self.long, self.on_long) = (self.buffer.len().saturating_add(bytes).min(self.end), on_long);
    }

    /// The remaining bytes before the limit.
    pub fn room(&self) -> usize {
        self.end.saturating_sub(self.buffer.len())
    }

    /// Creates a writer to a separate buffer, for output that will be copied into this reply. It has the same
    /// settings, and is limited to the room left here.
    pub fn beside<'b>(&self, buffer: &'b mut Vec<u8>) -> ReplyWriter<'b> {
        let mut beside = ReplyWriter {
            lenient: self.lenient,
            format: self.format,
            ..ReplyWriter::bounded(buffer, self.protocol, self.room())
        };
        beside.warn_after(self.long.saturating_sub(self.buffer.len()), self.on_long);
        beside
    }

    /// Reserves capacity for `bytes` more bytes.
    ///
    /// # Errors
    /// Fails if they would reach the reply's size limit.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), ReplyError> {
        if bytes >= self.end.saturating_sub(self.buffer.len()) {
            return Err(ReplyError::REPLY_TOO_LONG);
        }
        self.buffer.reserve(bytes);
        Ok(())
    }

    /// Whether the reply has reached its size limit.
    pub fn is_over(&self) -> bool {
        self.buffer.len() >= self.end
    }

    /// Finishes the reply that began at `start`. If the handler failed or the reply is too long, an error replaces the
    /// written bytes.
    pub fn end(&mut self, start: usize, answered: Result<(), ReplyError>) {
        let answered = if self.is_over() { Err(ReplyError::REPLY_TOO_LONG) } else { answered };
        if let Err(error) = answered {
            self.rewind(start);
            self.error(&error);
        }
    }

    /// The protocol replies are written in.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// A writer to the same buffer that uses another protocol.
    pub fn in_protocol(&mut self, protocol: Protocol) -> ReplyWriter<'_> {
        ReplyWriter { buffer: self.buffer, protocol, ..*self }
    }

    /// Whether the client has asked for Upstash's behaviour
    /// ([`ExecutionMode::lenient`](crate::wire::ExecutionMode::lenient)).
    pub fn is_lenient(&self) -> bool {
        self.lenient
    }

    /// Sets [`ReplyWriter::is_lenient`], which is initially false.
    pub fn set_lenient(&mut self, lenient: bool) {
        self.lenient = lenient;
    }

    /// The format of the command's log entry; the newest outside the log.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Sets [`ReplyWriter::format`].
    pub fn set_format(&mut self, format: Format) {
        self.format = format;
    }

    /// The length of the buffer. Pass it to [`ReplyWriter::rewind`] to discard a partly written reply.
    pub fn position(&self) -> usize {
        self.buffer.len()
    }

    /// The bytes after `position`.
    pub fn since(&self, position: usize) -> &[u8] {
        self.buffer.get(position..).unwrap_or_default()
    }

    /// Discards the bytes after `position`.
    pub fn rewind(&mut self, position: usize) {
        self.buffer.truncate(position);
    }

    /// Appends bytes that already are RESP.
    pub fn raw(&mut self, resp: &[u8]) {
        if resp.len() < self.long.saturating_sub(self.buffer.len()) {
            self.buffer.extend_from_slice(resp);
        } else {
            self.raw_long(resp);
        }
    }

    #[cold]
    fn raw_long(&mut self, resp: &[u8]) {
        if self.long < self.end {
            (self.on_long)();
            self.long = self.end;
        }
        if resp.len() < self.room() {
            self.buffer.extend_from_slice(resp);
        } else {
            // Reserve an exact amount, because doubling the capacity could allocate twice the limit.
            self.buffer.reserve_exact(self.room().saturating_add(self.room().min(LONG_BYTES)));
            self.buffer.resize(self.end, 0);
        }
    }

    /// `+OK`.
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// A simple string; `text` must hold no line break.
    pub fn simple(&mut self, text: &str) {
        self.buffer.push(b'+');
        self.line(text.as_bytes());
    }

    /// An error, as `-CODE text`.
    pub fn error(&mut self, error: &ReplyError) {
        error.write(self.buffer);
    }

    /// An integer.
    pub fn integer(&mut self, value: i64) {
        self.header(b':', value);
    }

    /// An unsigned integer. Above `i64::MAX` it is a big number, or a bulk string in RESP2.
    pub fn unsigned(&mut self, value: u64) {
        if let Ok(value) = i64::try_from(value) {
            return self.integer(value);
        }
        let mut text = itoa::Buffer::new();
        let text = text.format(value).as_bytes();
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                self.buffer.push(b'(');
                self.line(text);
            }
        }
    }

    /// A bulk string.
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.length(b'$', bytes.len());
        if bytes.len() > LONG_BYTES && bytes.len() + 2 < self.end.saturating_sub(self.buffer.len()) {
            // Include the CRLF, which would otherwise double the buffer's capacity.
            self.buffer.reserve(bytes.len() + 2);
        }
        self.line(bytes);
    }

    /// A bulk string, or null.
    #[inline]
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// The decimal text of an integer, as a bulk string.
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    /// A null: `$-1` in RESP2, `_` in RESP3.
    pub fn null(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"$-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// A null array: `*-1` in RESP2, `_` in RESP3.
    pub fn null_array(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"*-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// Opens an array; exactly `length` replies must follow.
    pub fn array(&mut self, length: usize) {
        self.length(b'*', length);
    }

    /// Opens a map of `pairs`; twice as many replies must follow.
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length(b'*', pairs * 2),
            Protocol::Resp3 => self.length(b'%', pairs),
        }
    }

    /// Opens a set; an array in RESP2.
    pub fn set(&mut self, length: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length(b'*', length),
            Protocol::Resp3 => self.length(b'~', length),
        }
    }

    /// Opens a push message; an array in RESP2.
    pub fn push(&mut self, length: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length(b'*', length),
            Protocol::Resp3 => self.length(b'>', length),
        }
    }

    /// A boolean; `:1` and `:0` in RESP2.
    pub fn boolean(&mut self, value: bool) {
        self.raw(match (self.protocol, value) {
            (Protocol::Resp2, true) => b":1\r\n",
            (Protocol::Resp2, false) => b":0\r\n",
            (Protocol::Resp3, true) => b"#t\r\n",
            (Protocol::Resp3, false) => b"#f\r\n",
        });
    }

    /// A double from its text, which the caller formats as Redis would; a bulk string in RESP2.
    pub fn double_text(&mut self, text: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => {
                self.buffer.push(b',');
                self.line(text.as_bytes());
            }
        }
    }

    /// A verbatim string of a three-letter format (`txt`, `mkd`); a bulk string in RESP2.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        debug_assert_eq!(format.len(), 3);
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                self.length(b'=', text.len() + 4);
                self.raw(format.as_bytes());
                self.buffer.push(b':');
                self.line(text);
            }
        }
    }

    fn length(&mut self, kind: u8, length: usize) {
        self.buffer.push(kind);
        let digit = |place: usize| b'0' + (length / place % 10) as u8;
        // Most lengths are short, and a copy of a fixed size needs no call.
        match length {
            0..10 => self.raw(&[digit(1), b'\r', b'\n']),
            10..100 => self.raw(&[digit(10), digit(1), b'\r', b'\n']),
            100..1000 => self.raw(&[digit(100), digit(10), digit(1), b'\r', b'\n']),
            _ => self.line(itoa::Buffer::new().format(length).as_bytes()),
        }
    }

    fn header(&mut self, kind: u8, value: i64) {
        self.buffer.push(kind);
        self.raw(itoa::Buffer::new().format(value).as_bytes());
        self.raw(b"\r\n");
    }

    fn line(&mut self, bytes: &[u8]) {
        self.raw(bytes);
        self.raw(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_written_in_decimal() {
        for length in 0..1100 {
            let mut buffer = Vec::new();
            ReplyWriter::new(&mut buffer, Protocol::Resp2).array(length);
            assert_eq!(buffer, format!("*{length}\r\n").as_bytes());
        }
    }

    #[test]
    fn a_bounded_reply_says_when_it_is_over_and_grows_no_further() {
        let mut buffer = b"before".to_vec();
        let mut reply = ReplyWriter::bounded(&mut buffer, Protocol::Resp2, 20);
        reply.bulk(b"fits");
        assert!(!reply.is_over() && reply.reserve(5).is_ok() && reply.reserve(50).is_err());
        reply.in_protocol(Protocol::Resp3).bulk(&[b'x'; 100]);
        reply.bulk(b"more");
        assert!(reply.is_over());
        reply.rewind(6);
        assert!(!reply.is_over());
        assert!(buffer.capacity() < 100);
    }
}
