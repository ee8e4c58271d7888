//! Encodes and decodes the payload of FUNCTION DUMP: the libraries in Redis' RDB format, the RDB version, and a CRC64
//! over both.

use meridian_command::{
    ReplyError,
    rdb::{crc64, lzf, opcode::FUNCTION, put_text, sealed},
};

/// The RDB version that is written: the first with functions, so that every Redis with functions can read it.
/// `VERSION_MAX` is the newest that is accepted.
const VERSION: u16 = 10;
const VERSION_MAX: u16 = 12;
/// The size of the version and checksum, in bytes.
const FOOTER: usize = 10;
/// The maximum decompressed size of a library, in bytes. It is checked before allocating.
const TEXT_MAX: usize = 64 << 20;

/// Encodes the source code of libraries as a payload.
pub(super) fn encode<'a>(texts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for text in texts {
        out.push(FUNCTION);
        put_text(&mut out, text);
    }
    sealed(out, VERSION)
}

/// Verifies a payload, and returns the source code of its libraries.
pub(super) fn decode(payload: &[u8]) -> Result<Vec<Vec<u8>>, ReplyError> {
    let cut = payload.len().checked_sub(FOOTER).ok_or(ReplyError::FUNCTION_PAYLOAD)?;
    let (mut body, footer) = payload.split_at(cut);
    let version = u16::from_le_bytes([footer[0], footer[1]]);
    let checksum = crc64(&payload[..cut + 2]).to_le_bytes();
    if version > VERSION_MAX || (footer[2..] != checksum && footer[2..] != [0; 8]) {
        return Err(ReplyError::FUNCTION_PAYLOAD);
    }
    let mut texts = Vec::new();
    while let Some((kind, rest)) = body.split_first() {
        body = rest;
        if *kind != FUNCTION {
            return Err(ReplyError::FUNCTION_NOT_IN_PAYLOAD);
        }
        texts.push(take_text(&mut body).ok_or(ReplyError::FUNCTION_PAYLOAD)?);
    }
    Ok(texts)
}

/// A length, or the kind of a special encoding.
enum PayloadLength {
    Plain(usize),
    Special(u8),
}

fn take_length(rest: &mut &[u8]) -> Option<PayloadLength> {
    let [first] = take(rest)?;
    Some(match first >> 6 {
        0 => PayloadLength::Plain(usize::from(first)),
        1 => {
            let [second] = take(rest)?;
            PayloadLength::Plain(usize::from(first & 0x3f) << 8 | usize::from(second))
        }
        2 if first == 0x80 => PayloadLength::Plain(u32::from_be_bytes(take(rest)?) as usize),
        2 => PayloadLength::Plain(usize::try_from(u64::from_be_bytes(take(rest)?)).ok()?),
        _ => PayloadLength::Special(first & 0x3f),
    })
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (bytes, behind) = rest.split_first_chunk::<N>()?;
    *rest = behind;
    Some(*bytes)
}

fn take_text(rest: &mut &[u8]) -> Option<Vec<u8>> {
    match take_length(rest)? {
        PayloadLength::Plain(length) => {
            let (text, behind) = rest.split_at_checked(length)?;
            *rest = behind;
            Some(text.to_vec())
        }
        PayloadLength::Special(3) => {
            let (PayloadLength::Plain(packed), PayloadLength::Plain(length)) =
                (take_length(rest)?, take_length(rest)?)
            else {
                return None;
            };
            let (bytes, behind) = rest.split_at_checked(packed)?;
            *rest = behind;
            if length > TEXT_MAX { None } else { lzf::unpack(bytes, length) }
        }
        PayloadLength::Special(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_reads_back_and_a_damaged_one_does_not() {
        let long = vec![b'x'; 20_000];
        let payload = encode([&b"one"[..], &[b'y'; 100], &long].into_iter());
        let texts = decode(&payload).expect("whole");
        assert_eq!(texts, [b"one".to_vec(), vec![b'y'; 100], long]);
        for at in 0..payload.len() - 8 {
            let mut damaged = payload.clone();
            damaged[at] ^= 1;
            assert!(decode(&damaged).is_err(), "{at}");
        }
        assert!(decode(b"x").is_err());
    }
}
