//! Finds the boundaries of RESP replies and of an aggregate's elements, without decoding them.
//!
//! Scanning neither recurses nor allocates: one counter tracks the values outstanding in all nested aggregates.

use crate::number;

/// The bytes are not a valid RESP reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed RESP reply")]
pub struct Malformed;

/// Incrementally finds the end of one reply in a growing buffer.
#[derive(Clone, Copy, Debug)]
pub struct ReplyScanner {
    /// The offset of the next header.
    cursor: usize,
    /// How many values are still to come; the reply is complete at zero.
    outstanding: u64,
}

impl Default for ReplyScanner {
    fn default() -> ReplyScanner {
        ReplyScanner { cursor: 0, outstanding: 1 }
    }
}

impl ReplyScanner {
    /// Creates a scanner positioned at the start of a reply.
    pub fn new() -> ReplyScanner {
        ReplyScanner::default()
    }

    /// Continues scanning `buffer`, which must start at the reply's first byte. Returns the reply's length once it is
    /// complete.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid reply.
    pub fn scan(&mut self, buffer: &[u8]) -> Result<Option<usize>, Malformed> {
        while self.outstanding > 0 {
            let Some(rest) = buffer.get(self.cursor..) else { return Ok(None) };
            let Some(header) = ReplyHeader::read(rest)? else { return Ok(None) };
            self.cursor = self.cursor.checked_add(header.length).ok_or(Malformed)?;
            // An attribute precedes the value that it describes, so it does not count as a value.
            let done = u64::from(!header.attribute);
            self.outstanding = (self.outstanding - done).checked_add(header.children).ok_or(Malformed)?;
        }
        Ok((self.cursor <= buffer.len()).then_some(self.cursor))
    }
}

/// The length of the reply at the start of `buffer`, or `None` if it is incomplete.
///
/// # Errors
/// Fails if the bytes are not a valid reply.
pub fn reply_length(buffer: &[u8]) -> Result<Option<usize>, Malformed> {
    ReplyScanner::new().scan(buffer)
}

/// Iterates over the raw bytes of each element of a complete array, set, push or map (alternating keys and values).
/// Returns `None` for any other reply, including null.
pub fn elements(reply: &[u8]) -> Option<Elements<'_>> {
    let header = ReplyHeader::read(reply).ok()??;
    if !matches!(reply.first(), Some(b'*' | b'~' | b'>' | b'%')) || header.null {
        return None;
    }
    Some(Elements { rest: reply.get(header.length..)?, left: header.children })
}

/// Iterates over the elements of an aggregate; ends early where the bytes are malformed.
#[derive(Clone, Debug)]
pub struct Elements<'a> {
    rest: &'a [u8],
    left: u64,
}

impl Elements<'_> {
    /// The number of remaining elements, according to the aggregate's header.
    pub fn left(&self) -> u64 {
        self.left
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        if self.left == 0 {
            return None;
        }
        let length = reply_length(self.rest).ok()??;
        let (element, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        self.left -= 1;
        Some(element)
    }
}

/// A parsed RESP header line.
pub(crate) struct ReplyHeader {
    /// The length in bytes of the line plus any blob that follows it.
    length: usize,
    /// The number of values that the aggregate directly contains.
    children: u64,
    attribute: bool,
    /// `$-1` or `*-1`.
    null: bool,
}

impl ReplyHeader {
    pub(crate) fn length(&self) -> usize {
        self.length
    }

    pub(crate) fn children(&self) -> u64 {
        self.children
    }

    pub(crate) fn null(&self) -> bool {
        self.null
    }

    /// Reads the header at the front of `bytes`, or `None` if its line is not complete.
    pub(crate) fn read(bytes: &[u8]) -> Result<Option<ReplyHeader>, Malformed> {
        let Some((kind, line)) = bytes.split_first() else { return Ok(None) };
        let declared = match kind {
            b'+' | b'-' | b':' | b',' | b'(' | b'#' | b'_' => None,
            b'$' | b'!' | b'=' | b'*' | b'~' | b'>' | b'%' | b'|' => Some(()),
            _ => return Err(Malformed),
        };
        let (declared, end) = match (declared, number::short(line)) {
            (Some(()), Some((length, end))) => (length as i64, end),
            (declared, _) => {
                let Some(at) = line.windows(2).position(|pair| pair == b"\r\n") else { return Ok(None) };
                let value = match declared {
                    Some(()) => number::strict_i64(&line[..at]).ok_or(Malformed)?,
                    None => 0,
                };
                (value, at + 2)
            }
        };
        let line_length = end + 1;
        let simple = ReplyHeader { length: line_length, children: 0, attribute: false, null: false };
        if declared < 0 {
            let null = declared == -1 && matches!(kind, b'$' | b'*');
            return if null { Ok(Some(ReplyHeader { null, ..simple })) } else { Err(Malformed) };
        }
        let count = declared.unsigned_abs();
        let header = match kind {
            b'$' | b'!' | b'=' => {
                let blob = usize::try_from(declared).ok().and_then(|size| size.checked_add(line_length + 2));
                ReplyHeader { length: blob.ok_or(Malformed)?, ..simple }
            }
            b'*' | b'~' | b'>' => ReplyHeader { children: count, ..simple },
            b'%' | b'|' => {
                let children = count.checked_mul(2).ok_or(Malformed)?;
                ReplyHeader { children, attribute: *kind == b'|', ..simple }
            }
            _ => simple,
        };
        Ok(Some(header))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const REPLIES: &[&[u8]] = &[
        b"+OK\r\n",
        b"-ERR no\r\n",
        b":12\r\n",
        b"$-1\r\n",
        b"$3\r\na\rb\r\n",
        b"$0\r\n\r\n",
        b"*-1\r\n",
        b"*0\r\n",
        b"*2\r\n*1\r\n:1\r\n$1\r\nx\r\n",
        b"_\r\n",
        b"#t\r\n",
        b",1.5\r\n",
        b"(123456789012345678901234567890\r\n",
        b"!5\r\nERR x\r\n",
        b"=7\r\ntxt:abc\r\n",
        b"%1\r\n+a\r\n~2\r\n:1\r\n:2\r\n",
        b">2\r\n+pubsub\r\n_\r\n",
        b"|1\r\n+ttl\r\n:9\r\n*1\r\n+x\r\n",
    ];

    #[test]
    fn the_end_is_found_at_every_split() {
        for reply in REPLIES {
            let mut scanner = ReplyScanner::new();
            for end in 0..reply.len() {
                assert_eq!(reply_length(&reply[..end]), Ok(None), "{reply:?} cut at {end}");
                assert_eq!(scanner.scan(&reply[..end]), Ok(None));
            }
            let followed = [reply, &b"+next\r\n"[..]].concat();
            assert_eq!(reply_length(&followed), Ok(Some(reply.len())), "{reply:?}");
            assert_eq!(scanner.scan(&followed), Ok(Some(reply.len())));
        }
    }

    #[test]
    fn elements_are_the_bytes_of_each() {
        let array = b"*3\r\n:1\r\n*2\r\n+a\r\n+b\r\n$1\r\nx\r\n";
        let parts: Vec<&[u8]> = elements(array).expect("an array").collect();
        assert_eq!(parts, [&b":1\r\n"[..], b"*2\r\n+a\r\n+b\r\n", b"$1\r\nx\r\n"]);
        assert_eq!(elements(b"%1\r\n+a\r\n:1\r\n").expect("a map").count(), 2);
        for reply in [&b"*-1\r\n"[..], b"$2\r\nab\r\n", b"-ERR\r\n", b""] {
            assert!(elements(reply).is_none());
        }
    }

    #[test]
    fn hostile_replies_are_malformed_or_just_wait() {
        let nested = b"*1\r\n".repeat(200_000);
        assert_eq!(reply_length(&nested), Ok(None));
        for reply in
            [&b"*-2\r\n"[..], b"%-1\r\n", b"$x\r\n", b"?1\r\n", b"$?\r\n", b"$99999999999999999999\r\n"]
        {
            assert_eq!(reply_length(reply), Err(Malformed), "{reply:?}");
        }
        assert_eq!(reply_length(b"$9223372036854775807\r\n"), Ok(None));
        let huge = b"%9223372036854775807\r\n".repeat(3);
        assert_eq!(reply_length(&huge), Err(Malformed));
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = reply_length(&bytes);
            let _ = elements(&bytes).map(Iterator::count);
        }
    }
}
