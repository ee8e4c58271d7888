//! Converts RESP replies to JSON.
//!
//! HTTP clients get the types of RESP2: a map is a flat array, and a floating-point number is a string.
//! [`JsonResults`] converts incrementally, so that a large reply is never in memory twice.

use std::{collections::BTreeMap, ops::Range};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;

use crate::limits::LocalReply;

/// The encoding of strings in JSON results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StringEncoding {
    /// As text, with invalid UTF-8 replaced by U+FFFD.
    #[default]
    Text,
    /// In base64, except the status `OK` of a command.
    Base64,
}

/// The number of bytes of a string that are converted in one step. A multiple of three, so that base64 chunks need no
/// padding.
const STRING_BYTES: usize = 3 << 14;

/// Writes `text` as a JSON string, replacing invalid UTF-8.
pub(crate) fn string(text: &[u8], out: &mut Vec<u8>) {
    // Without an early exit, the compiler checks many bytes at once.
    let is_plain =
        |all: bool, byte: &u8| all & (b' '..=b'~').contains(byte) & (*byte != b'"') & (*byte != b'\\');
    if text.iter().fold(true, is_plain) {
        out.push(b'"');
        out.extend_from_slice(text);
        out.push(b'"');
        return;
    }
    let text = String::from_utf8_lossy(text);
    serde_json::to_writer(out, &*text).expect("a buffer takes everything");
}

/// Writes `{"error":…}`.
pub(crate) fn error(line: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"error\":");
    string(line, out);
    out.push(b'}');
}

/// Splits at the first CRLF into the line and the rest.
pub(crate) fn line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.windows(2).position(|two| two == b"\r\n")?;
    Some((&bytes[..end], &bytes[end + 2..]))
}

/// A reply is not valid RESP, or is truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a shard returned a malformed reply")]
pub(crate) struct MalformedReply;

/// The results for the commands of a pipeline or transaction that have no reply from the proxy.
#[derive(Debug, Default)]
pub(crate) struct ReplyPlaceholders {
    /// The replies produced by this crate, by the command's position in the request.
    pub(crate) answered: BTreeMap<usize, LocalReply>,
    /// The error line for commands after the last reply, which were not executed.
    pub(crate) unanswered: &'static [u8],
}

/// An incremental converter from RESP replies to JSON: one `{"result":…}` or `{"error":…}` object, or an array of
/// them.
#[derive(Debug)]
pub(crate) struct JsonResults {
    replies: Bytes,
    /// The offset of the first unconverted byte in `replies`.
    at: usize,
    strings: StringEncoding,
    /// The number of results in the array; `None` for a single result without an array.
    count: Option<usize>,
    others: ReplyPlaceholders,
    /// The number of results started so far.
    begun: usize,
    next: JsonWriteStep,
    /// The number of remaining elements in each open array of the current result, outermost first.
    open: Vec<usize>,
}

/// The next step of the conversion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JsonWriteStep {
    /// Start the next result, or finish the output.
    Result,
    /// Write a value inside a result.
    Value,
    /// Continue a long string, of which this many bytes remain.
    String(usize),
    Nothing,
}

impl JsonResults {
    /// Converts only the first reply, to a single object.
    pub(crate) fn one(replies: Bytes, strings: StringEncoding) -> JsonResults {
        JsonResults::new(replies, strings, None, ReplyPlaceholders::default())
    }

    /// Converts to an array of `count` results, taken from `replies` and `others`.
    pub(crate) fn many(
        replies: Bytes,
        strings: StringEncoding,
        count: usize,
        others: ReplyPlaceholders,
    ) -> JsonResults {
        JsonResults::new(replies, strings, Some(count), others)
    }

    fn new(
        replies: Bytes,
        strings: StringEncoding,
        count: Option<usize>,
        others: ReplyPlaceholders,
    ) -> JsonResults {
        JsonResults {
            replies,
            at: 0,
            strings,
            count,
            others,
            begun: 0,
            next: JsonWriteStep::Result,
            open: Vec::new(),
        }
    }

    /// The number of reply bytes that are not converted yet.
    pub(crate) fn bytes_left(&self) -> usize {
        self.rest().len()
    }

    fn rest(&self) -> &[u8] {
        &self.replies[self.at..]
    }

    /// Appends JSON to `out` until it holds about `bytes` bytes. Returns whether more remains.
    ///
    /// # Errors
    /// Fails if a reply is malformed. The output so far is then not valid JSON.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>, bytes: usize) -> Result<bool, MalformedReply> {
        while self.next != JsonWriteStep::Nothing && out.len() < bytes {
            match self.next {
                JsonWriteStep::Result => self.result(out)?,
                JsonWriteStep::Value => self.value(out)?,
                JsonWriteStep::String(left) => self.string(left, out)?,
                JsonWriteStep::Nothing => {}
            }
        }
        Ok(self.next != JsonWriteStep::Nothing)
    }

    /// Starts the next result, or finishes the output after the last.
    fn result(&mut self, out: &mut Vec<u8>) -> Result<(), MalformedReply> {
        let place = self.begun;
        match self.count {
            None if place > 0 => {
                self.next = JsonWriteStep::Nothing;
                return Ok(());
            }
            None => {}
            Some(count) => {
                if place == 0 {
                    out.push(b'[');
                }
                if place == count {
                    out.push(b']');
                    self.next = JsonWriteStep::Nothing;
                    return Ok(());
                }
                if place > 0 {
                    out.push(b',');
                }
            }
        }
        self.begun += 1;
        if let Some(answered) = self.others.answered.get(&place) {
            JsonResults::one(answered.reply().clone(), self.strings).write(out, usize::MAX)?;
        } else if self.rest().is_empty() && !self.others.unanswered.is_empty() {
            error(self.others.unanswered, out);
        } else if self.rest().first() == Some(&b'-') {
            let line = self.take_line()?;
            error(&self.replies[line][1..], out);
        } else {
            out.extend_from_slice(b"{\"result\":");
            self.next = JsonWriteStep::Value;
        }
        Ok(())
    }

    /// Consumes the next line, and returns its range in `replies` without the CRLF.
    fn take_line(&mut self) -> Result<Range<usize>, MalformedReply> {
        let length = line(self.rest()).ok_or(MalformedReply)?.0.len();
        let line = self.take(length);
        self.at += 2;
        Ok(line)
    }

    /// Consumes `length` bytes, and returns their range in `replies`.
    fn take(&mut self, length: usize) -> Range<usize> {
        let start = self.at;
        self.at += length;
        start..self.at
    }

    /// Writes a value, or the start of an array or a long string.
    fn value(&mut self, out: &mut Vec<u8>) -> Result<(), MalformedReply> {
        let whole = self.take_line()?;
        let (kind, head) = self.replies[whole].split_first().ok_or(MalformedReply)?;
        let length =
            || str::from_utf8(head).ok().and_then(|length| length.parse().ok()).ok_or(MalformedReply);
        match kind {
            b'+' if self.open.is_empty() && head == b"OK" => out.extend_from_slice(b"\"OK\""),
            b'+' => self.text(head, out),
            // An error nested in an array becomes a plain string, because no client looks for errors there.
            b'-' => string(head, out),
            b':' => out.extend_from_slice(head),
            b'$' | b'*' if head == b"-1" => out.extend_from_slice(b"null"),
            b'$' => {
                let length: usize = length()?;
                if self.rest().len() < length.saturating_add(2) {
                    return Err(MalformedReply);
                }
                if length > STRING_BYTES {
                    out.push(b'"');
                    self.next = JsonWriteStep::String(length);
                    return Ok(());
                }
                let text = self.take(length);
                self.text(&self.replies[text], out);
                self.end_string()?;
            }
            b'*' => {
                out.push(b'[');
                let length = length()?;
                if length > 0 {
                    self.open.push(length);
                    return Ok(());
                }
                out.push(b']');
            }
            _ => return Err(MalformedReply),
        }
        self.end_value(out);
        Ok(())
    }

    fn text(&self, text: &[u8], out: &mut Vec<u8>) {
        match self.strings {
            StringEncoding::Text => string(text, out),
            StringEncoding::Base64 => {
                out.push(b'"');
                base64(text, out);
                out.push(b'"');
            }
        }
    }

    /// Writes the next chunk of a long string, of which `left` bytes remain.
    fn string(&mut self, left: usize, out: &mut Vec<u8>) -> Result<(), MalformedReply> {
        let length = match self.strings {
            _ if left <= STRING_BYTES => left,
            StringEncoding::Text => whole_characters(&self.rest()[..STRING_BYTES]),
            StringEncoding::Base64 => STRING_BYTES,
        };
        let part = self.take(length);
        let part = &self.replies[part];
        match self.strings {
            StringEncoding::Text => {
                let start = out.len();
                string(part, out);
                // Remove the quotes around this chunk: it is only a part of the string.
                out.pop();
                out.remove(start);
            }
            StringEncoding::Base64 => base64(part, out),
        }
        self.next = JsonWriteStep::String(left - length);
        if left == length {
            out.push(b'"');
            self.end_string()?;
            self.end_value(out);
        }
        Ok(())
    }

    fn end_string(&mut self) -> Result<(), MalformedReply> {
        let end = self.take(2);
        if self.replies[end] == *b"\r\n" { Ok(()) } else { Err(MalformedReply) }
    }

    /// Finishes a value: closes the arrays whose last element it was, and the result if no array remains open.
    fn end_value(&mut self, out: &mut Vec<u8>) {
        self.next = JsonWriteStep::Value;
        while let Some(left) = self.open.last_mut() {
            *left -= 1;
            if *left > 0 {
                return out.push(b',');
            }
            out.push(b']');
            self.open.pop();
        }
        out.push(b'}');
        self.next = JsonWriteStep::Result;
    }
}

/// The length of a prefix of `text` that does not split a UTF-8 character. Cutting there also replaces invalid UTF-8
/// exactly as converting the whole string would.
fn whole_characters(text: &[u8]) -> usize {
    let begins = |byte: &u8| *byte & 0b1100_0000 != 0b1000_0000;
    let last = text.iter().rev().take(4).position(begins);
    match last {
        Some(behind) if text[text.len() - 1 - behind] >= 0x80 => text.len() - 1 - behind,
        _ => text.len(),
    }
}

fn base64(text: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + text.len().div_ceil(3) * 4, 0);
    let written = STANDARD.encode_slice(text, &mut out[start..]).expect("there is room");
    debug_assert_eq!(start + written, out.len());
}

#[cfg(test)]
mod tests {
    use meridian_command::ReplyError;

    use super::*;

    fn all(mut results: JsonResults) -> Result<String, MalformedReply> {
        let mut out = Vec::new();
        assert!(!results.write(&mut out, usize::MAX)?);
        assert_eq!(results.bytes_left(), 0);
        Ok(String::from_utf8(out).expect("JSON is text"))
    }

    fn written(reply: &[u8], strings: StringEncoding) -> String {
        all(JsonResults::one(Bytes::copy_from_slice(reply), strings)).expect("a whole reply")
    }

    #[test]
    fn every_kind_of_reply_has_its_json() {
        for (reply, text, base64) in [
            ("+OK\r\n", r#""OK""#, r#""OK""#),
            ("$2\r\nOK\r\n", r#""OK""#, r#""T0s=""#),
            ("+PONG\r\n", r#""PONG""#, r#""UE9ORw==""#),
            ("*1\r\n+OK\r\n", r#"["OK"]"#, r#"["T0s="]"#),
            (":9223372036854775807\r\n", "9223372036854775807", "9223372036854775807"),
            (":-1\r\n", "-1", "-1"),
            ("$-1\r\n", "null", "null"),
            ("*-1\r\n", "null", "null"),
            ("$0\r\n\r\n", r#""""#, r#""""#),
            ("*0\r\n", "[]", "[]"),
            ("$4\r\n\"\r\n\\\r\n", r#""\"\r\n\\""#, r#""Ig0KXA==""#),
            (
                "*3\r\n*2\r\n*0\r\n:1\r\n$-1\r\n*1\r\n$1\r\na\r\n",
                r#"[[[],1],null,["a"]]"#,
                r#"[[[],1],null,["YQ=="]]"#,
            ),
            ("*1\r\n-ERR x\r\n", r#"["ERR x"]"#, r#"["ERR x"]"#),
        ] {
            assert_eq!(written(reply.as_bytes(), StringEncoding::Text), format!("{{\"result\":{text}}}"));
            assert_eq!(written(reply.as_bytes(), StringEncoding::Base64), format!("{{\"result\":{base64}}}"));
        }
        assert_eq!(written(b"-ERR \"x\"\r\n", StringEncoding::Base64), r#"{"error":"ERR \"x\""}"#);
        assert_eq!(written(b"$2\r\n\xff\xfe\r\n", StringEncoding::Text), "{\"result\":\"\u{fffd}\u{fffd}\"}");
        assert_eq!(written(b"$2\r\n\xff\xfe\r\n", StringEncoding::Base64), r#"{"result":"//4="}"#);
    }

    #[test]
    fn half_a_reply_is_none() {
        for reply in ["", "$5\r\nab", "*2\r\n:1\r\n", ":1", "-ERR", "$x\r\n", "?\r\n", "$1\r\nabc"] {
            let results = JsonResults::one(Bytes::copy_from_slice(reply.as_bytes()), StringEncoding::Text);
            assert_eq!(all(results), Err(MalformedReply), "{reply:?}");
        }
    }

    #[test]
    fn an_array_has_an_error_for_every_command_without_a_reply() {
        let replies = Bytes::from_static(b":1\r\n-ERR x\r\n");
        let answered = [0, 2].map(|place| (place, LocalReply::of(&ReplyError::SYNTAX))).into();
        let results = JsonResults::many(
            replies,
            StringEncoding::Text,
            5,
            ReplyPlaceholders { answered, unanswered: b"ERR gone" },
        );
        let refused = r#"{"error":"ERR syntax error"}"#;
        let expected =
            format!(r#"[{refused},{{"result":1}},{refused},{{"error":"ERR x"}},{{"error":"ERR gone"}}]"#);
        assert_eq!(all(results), Ok(expected));
    }

    /// Chunking does not change the JSON of a long string, even if a chunk boundary falls inside a character.
    #[test]
    fn a_long_reply_is_the_same_in_pieces() {
        let texts: [&[u8]; 5] =
            [b"a", "é".as_bytes(), "\u{1f600}".as_bytes(), b"\xf0\x9f\x98", b"\x98\xff\""];
        for text in texts {
            for shift in 0..4 {
                let text = [&b"xyz"[..shift], &text.repeat(3 * STRING_BYTES / text.len())].concat();
                let reply = [format!("*2\r\n${}\r\n", text.len()).as_bytes(), &text, b"\r\n:1\r\n"].concat();
                let mut results = JsonResults::one(Bytes::from(reply), StringEncoding::Text);
                let mut whole = Vec::new();
                let mut pieces = 0;
                loop {
                    let mut piece = Vec::new();
                    let more = results.write(&mut piece, 1 << 10).expect("a whole reply");
                    assert!(piece.len() <= 6 * STRING_BYTES + (1 << 10), "{}", piece.len());
                    whole.extend(piece);
                    pieces += 1;
                    if !more {
                        break;
                    }
                }
                assert!(pieces > 3);
                let mut expected = b"{\"result\":[".to_vec();
                string(&text, &mut expected);
                expected.extend(b",1]}");
                assert!(whole == expected, "{} at {shift}", text[shift..shift + 1].escape_ascii());
            }
        }
    }
}
