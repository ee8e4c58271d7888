//! The hash chain of the audit log: encodes a record as a line, and checks that a record follows its predecessor.
//!
//! A line is a JSON object that begins with `{"number":N,` and ends with `,"hash":"H"}`. H is the hexadecimal SHA-256
//! of the previous record's hash (64 zeros for the first record), followed by the line up to `,"hash"`.

use std::io;

use meridian_cipher::FileKey;
use meridian_rt::clock::rfc3339;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::{Event, encryption};

/// The prefix of every line.
pub(crate) const BEGIN: &[u8] = b"{\"number\":";
const HASH: &[u8] = b",\"hash\":\"";
const END: &[u8] = b"\"}";
const HASH_DIGITS: usize = 64;

/// The content of a record.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum LineKind {
    Event(Event),
    /// At startup, this many bytes of incomplete records were truncated from the end of the file.
    Cut {
        cut_bytes: u64,
    },
    /// This many further denied commands were only counted, not recorded individually.
    Refused {
        more_refused: u64,
    },
    /// The rotated files up to this record were deleted, because their retention had ended.
    Deleted {
        deleted_through: u64,
    },
    /// The following records are encrypted with this key, which is wrapped by the master key.
    Key {
        master_key: String,
        key: String,
    },
}

#[derive(Serialize)]
struct Line<'w> {
    number: u64,
    /// The machine's wall clock time, in UTC.
    time: String,
    #[serde(flatten)]
    what: &'w LineKind,
}

#[derive(Serialize)]
struct EncryptedLine {
    number: u64,
    encrypted: String,
}

/// The number and hash of a record, to which the next record is chained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChainLink {
    pub(crate) number: u64,
    hash: [u8; HASH_DIGITS],
}

impl Default for ChainLink {
    /// The predecessor of the first record.
    fn default() -> ChainLink {
        ChainLink { number: 0, hash: [b'0'; HASH_DIGITS] }
    }
}

impl ChainLink {
    /// Appends the next record to `out` as a line, encrypted if there is a key, and advances this link to that record.
    pub(crate) fn append(
        &mut self,
        micros: u64,
        what: &LineKind,
        key: Option<&FileKey>,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        let begin = out.len();
        let line = Line { number: self.number + 1, time: rfc3339(micros), what };
        match key {
            None => serde_json::to_writer(&mut *out, &line)?,
            Some(key) => {
                let encrypted = encryption::encrypt(key, line.number, &serde_json::to_vec(&line)?)?;
                serde_json::to_writer(&mut *out, &EncryptedLine { number: line.number, encrypted })?;
            }
        }
        // Removes the closing brace, so that the hash field can follow.
        out.pop();
        self.number += 1;
        self.hash = hash(&self.hash, &out[begin..]);
        out.extend_from_slice(HASH);
        out.extend_from_slice(&self.hash);
        out.extend_from_slice(END);
        out.push(b'\n');
        Ok(())
    }

    /// Parses the link of a line (without its newline), and does not verify the hash. `None` if the line is not a
    /// record.
    pub(crate) fn read(line: &[u8]) -> Option<ChainLink> {
        Some(parts(line)?.1)
    }

    /// The link of a line, if its number and hash show it to be the successor of this record.
    pub(crate) fn next(&self, line: &[u8]) -> Option<ChainLink> {
        let (body, link) = parts(line)?;
        (link.number == self.number + 1 && link.hash == hash(&self.hash, body)).then_some(link)
    }
}

/// Splits a line into its hashed part and its link.
fn parts(line: &[u8]) -> Option<(&[u8], ChainLink)> {
    let (body, tail) =
        line.split_at_checked(line.len().checked_sub(HASH.len() + HASH_DIGITS + END.len())?)?;
    let hash = tail.strip_prefix(HASH)?.strip_suffix(END)?.try_into().ok()?;
    let digits = body.strip_prefix(BEGIN)?.split(|byte| *byte == b',').next()?;
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Some((body, ChainLink { number, hash }))
}

fn hash(before: &[u8; HASH_DIGITS], body: &[u8]) -> [u8; HASH_DIGITS] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digest = Sha256::new().chain_update(before).chain_update(body).finalize();
    let mut hash = [0; HASH_DIGITS];
    for (digits, byte) in hash.as_chunks_mut::<2>().0.iter_mut().zip(digest) {
        digits[0] = DIGITS[usize::from(byte >> 4)];
        digits[1] = DIGITS[usize::from(byte & 15)];
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_follows_only_the_one_before_it() {
        let event = Event {
            user: "b\"ob\n".into(),
            from: "10.0.0.1:5".into(),
            via: "redis",
            command: "ACL SETUSER".into(),
            names: vec!["eve".into()],
            allowed: true,
            ..Event::default()
        };
        let mut link = ChainLink::default();
        let mut text = Vec::new();
        let mut links = vec![link.clone()];
        for what in
            [LineKind::Event(event), LineKind::Cut { cut_bytes: 7 }, LineKind::Refused { more_refused: 2 }]
        {
            link.append(0, &what, None, &mut text).unwrap();
            links.push(link.clone());
        }
        let lines: Vec<&[u8]> =
            text.split_inclusive(|byte| *byte == b'\n').map(|line| &line[..line.len() - 1]).collect();
        assert_eq!(lines.len(), 3);
        for (at, line) in lines.iter().enumerate() {
            assert_eq!(links[at].next(line), Some(links[at + 1].clone()));
            assert_eq!(links[at + 1].next(line), None);
            assert_eq!(ChainLink::read(line), Some(links[at + 1].clone()));
            let record: serde_json::Value = serde_json::from_slice(line).unwrap();
            assert_eq!(record["number"], at + 1);
        }
        let changed = String::from_utf8(lines[0].to_vec()).unwrap().replace("eve", "bob");
        assert_eq!(links[0].next(changed.as_bytes()), None);
        let record: serde_json::Value = serde_json::from_slice(lines[0]).unwrap();
        assert_eq!((&record["user"], &record["names"][0]), (&"b\"ob\n".into(), &"eve".into()));
        assert_eq!(record["time"], "1970-01-01T00:00:00.000000Z");
    }
}
