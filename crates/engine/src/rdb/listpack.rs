//! Reads and writes listpacks, Redis' compact encoding of a sequence of small strings and integers.
//!
//! The layout is `bytes (4) | entries (2) | entry… | 0xff`. Each entry is followed by its own length, so that a
//! listpack can be read backwards.

use super::{Corrupt, input::Input, input::decimal};

const END: u8 = 0xff;
const HEADER: usize = 6;

/// Decodes all entries of a listpack, with integers as decimal strings. Some releases of Redis 8.8 and 8.10 write a
/// trailing length that just fills its bytes without a further one. `takes_short_lengths` accepts that too.
pub(super) fn entries(pack: &[u8], takes_short_lengths: bool) -> Result<Vec<Vec<u8>>, Corrupt> {
    let mut input = Input::new(pack);
    let size = u32::from_le_bytes(input.array()?);
    let count = u16::from_le_bytes(input.array()?);
    if size as usize != pack.len() {
        return Err(Corrupt::Value);
    }
    let mut entries = Vec::new();
    let mut at = HEADER;
    loop {
        let rest = pack.get(at..).ok_or(Corrupt::Value)?;
        if rest == [END] {
            break;
        }
        let (entry, length) = entry(rest)?;
        entries.push(entry);
        let back = back_length(length);
        let written = match (&rest[length..], &back[..]) {
            (written, _) if written.starts_with(&back) => back.len(),
            ([0x7f, written @ ..], [0, 0xff, later @ ..])
                if takes_short_lengths && written.starts_with(later) =>
            {
                back.len() - 1
            }
            _ => return Err(Corrupt::Value),
        };
        at += length + written;
    }
    // A count of `u16::MAX` means that there are too many entries for the header to count.
    if count != u16::MAX && usize::from(count) != entries.len() {
        return Err(Corrupt::Value);
    }
    Ok(entries)
}

/// Decodes one entry. Also returns its size in bytes, excluding the trailing length.
fn entry(bytes: &[u8]) -> Result<(Vec<u8>, usize), Corrupt> {
    let mut input = Input::new(bytes);
    let first = input.byte()?;
    let text = |input: &mut Input<'_>, header: usize, length: usize| {
        Ok((input.take(length)?.to_vec(), header + length))
    };
    let integer = |value: i64, length: usize| Ok((decimal(value), length));
    match first {
        0..0x80 => integer(i64::from(first), 1),
        0x80..0xc0 => text(&mut input, 1, usize::from(first & 0x3f)),
        0xc0..0xe0 => {
            let value = i64::from(first & 0x1f) << 8 | i64::from(input.byte()?);
            integer(if value < 1 << 12 { value } else { value - (1 << 13) }, 2)
        }
        0xe0..0xf0 => {
            let length = usize::from(first & 0x0f) << 8 | usize::from(input.byte()?);
            text(&mut input, 2, length)
        }
        0xf0 => {
            let length = u32::from_le_bytes(input.array()?) as usize;
            text(&mut input, 5, length)
        }
        0xf1 => integer(i64::from(i16::from_le_bytes(input.array()?)), 3),
        0xf2 => {
            let [a, b, c] = input.array()?;
            integer(i64::from(i32::from_le_bytes([0, a, b, c]) >> 8), 4)
        }
        0xf3 => integer(i64::from(i32::from_le_bytes(input.array()?)), 5),
        0xf4 => integer(i64::from_le_bytes(input.array()?), 9),
        _ => Err(Corrupt::Value),
    }
}

/// Encodes the trailing length of an entry: seven bits per byte, the least significant last, with the high bit set in
/// all bytes but the first.
fn back_length(length: usize) -> Vec<u8> {
    let count = match length {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    };
    let mut bytes: Vec<u8> = (0..count)
        .map(|at| (length >> (7 * at)) as u8 & 0x7f | if at + 1 < count { 0x80 } else { 0 })
        .collect();
    bytes.reverse();
    bytes
}

/// Writes a listpack.
#[derive(Debug)]
pub(super) struct ListpackWriter {
    bytes: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    pub(super) fn new() -> ListpackWriter {
        ListpackWriter { bytes: vec![0; HEADER], count: 0 }
    }

    pub(super) fn integer(&mut self, value: i64) {
        let start = self.bytes.len();
        match value {
            0..128 => self.bytes.push(value as u8),
            -4096..4096 => {
                let value = value & 0x1fff;
                self.bytes.extend([0xc0 | (value >> 8) as u8, value as u8]);
            }
            _ => {
                self.bytes.push(0xf4);
                self.bytes.extend(value.to_le_bytes());
            }
        }
        self.ended(start);
    }

    /// Appends a string, encoded as an integer if it is one.
    pub(super) fn text(&mut self, text: &[u8]) {
        if let Some(value) = meridian_command::number::parse_i64(text) {
            return self.integer(value);
        }
        let start = self.bytes.len();
        match text.len() {
            length @ 0..64 => self.bytes.push(0x80 | length as u8),
            length @ 64..4096 => self.bytes.extend([0xe0 | (length >> 8) as u8, length as u8]),
            length => {
                self.bytes.push(0xf0);
                self.bytes.extend((length as u32).to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(text);
        self.ended(start);
    }

    fn ended(&mut self, start: usize) {
        let back = back_length(self.bytes.len() - start);
        self.bytes.extend(back);
        self.count += 1;
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let size = (self.bytes.len() as u32).to_le_bytes();
        let count = u16::try_from(self.count).unwrap_or(u16::MAX).to_le_bytes();
        self.bytes[..4].copy_from_slice(&size);
        self.bytes[4..HEADER].copy_from_slice(&count);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_trailing_length_that_just_fills_its_bytes_may_be_short() {
        for (entry_bytes, long) in [(16_383, 3), (2_097_151, 4)] {
            let text = vec![b'x'; entry_bytes - 5];
            let mut writer = ListpackWriter::new();
            writer.text(&text);
            let mut pack = writer.finish();
            let back = pack.len() - 1 - long;
            pack.splice(back..back + 2, [0x7f]);
            let size = (pack.len() as u32).to_le_bytes();
            pack[..4].copy_from_slice(&size);
            assert_eq!(entries(&pack, true), Ok(vec![text]));
            assert_eq!(entries(&pack, false), Err(Corrupt::Value));
        }
    }

    proptest! {
        #[test]
        fn listpacks_round_trip(texts in prop::collection::vec(
            prop_oneof![
                any::<i64>().prop_map(decimal),
                (-5000_i64..5000).prop_map(decimal),
                prop::collection::vec(any::<u8>(), 0..300),
                (4000_usize..70_000).prop_map(|length| vec![b'x'; length]),
            ],
            0..20,
        )) {
            let mut writer = ListpackWriter::new();
            for text in &texts {
                writer.text(text);
            }
            let pack = writer.finish();
            prop_assert_eq!(entries(&pack, false), Ok(texts));
            prop_assert_eq!(entries(&pack[..pack.len() - 1], true), Err(Corrupt::Value));
        }

        #[test]
        fn damage_does_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut pack = (bytes.len() as u32 + 6).to_le_bytes().to_vec();
            pack.extend([0xff, 0xff]);
            pack.extend(bytes);
            let _ = entries(&pack, true);
        }
    }
}
