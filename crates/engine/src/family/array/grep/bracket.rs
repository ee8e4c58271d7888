//! Parses a bracket expression (`[…]`) of a regular expression into the set of bytes that it matches.

use super::expression::{Fault, MISSING_BRACKET, UNKNOWN_CLASS, UNKNOWN_ELEMENT, WRONG_RANGE};

/// A set of bytes.
pub(super) type Set = [bool; 256];

/// Returns the set of bytes for which `admits` is true.
pub(super) fn set_of(admits: impl Fn(u8) -> bool) -> Set {
    std::array::from_fn(|byte| admits(byte as u8))
}

/// Returns the membership test of the POSIX character class `[:name:]`, or `None` for an unknown name.
fn class(name: &[u8]) -> Option<fn(u8) -> bool> {
    Some(match name {
        b"alnum" => |byte| byte.is_ascii_alphanumeric(),
        b"alpha" => |byte| byte.is_ascii_alphabetic(),
        b"blank" => |byte| matches!(byte, b' ' | b'\t'),
        b"cntrl" => |byte| byte.is_ascii_control(),
        b"digit" => |byte| byte.is_ascii_digit(),
        b"graph" => |byte| byte.is_ascii_graphic(),
        b"lower" => |byte| byte.is_ascii_lowercase(),
        b"print" => |byte| matches!(byte, b' '..=b'~'),
        b"punct" => |byte| byte.is_ascii_punctuation(),
        b"space" => is_space,
        b"upper" => |byte| byte.is_ascii_uppercase(),
        b"xdigit" => |byte| byte.is_ascii_hexdigit(),
        _ => return None,
    })
}

/// Whether a byte is whitespace according to C's `isspace`.
pub(super) fn is_space(byte: u8) -> bool {
    matches!(byte, b'\t'..=b'\r' | b' ')
}

/// Parses the text after a `[`. Returns the set and the number of bytes consumed, including the closing `]`.
pub(super) fn read(text: &[u8], ignores_case: bool) -> Result<(Set, usize), Fault> {
    let is_negated = text.first() == Some(&b'^');
    let first = usize::from(is_negated);
    let mut set = [false; 256];
    let mut at = first;
    loop {
        match text.get(at..).unwrap_or_default() {
            [] => return Err(MISSING_BRACKET),
            [b']', ..] if at > first => break,
            [least, b'-', most, ..] if *most != b']' => {
                if least > most {
                    return Err(WRONG_RANGE);
                }
                set[usize::from(*least)..=usize::from(*most)].fill(true);
                at += 3;
            }
            [b'[', b'.' | b'=', ..] => return Err(UNKNOWN_ELEMENT),
            [b'[', b':', rest @ ..] => {
                let length = rest.iter().position(|byte| *byte == b':').ok_or(UNKNOWN_CLASS)?;
                let admits = class(&rest[..length]).ok_or(UNKNOWN_CLASS)?;
                (0..=u8::MAX).filter(|byte| admits(*byte)).for_each(|byte| set[usize::from(byte)] = true);
                at += length + 4;
            }
            // Two ranges cannot share an endpoint, as in `[a-c-e]`.
            [b'-', rest @ ..] if at > first && rest.first() != Some(&b']') => return Err(WRONG_RANGE),
            [byte, ..] => {
                set[usize::from(*byte)] = true;
                at += 1;
            }
        }
    }
    if ignores_case {
        let either = |byte: u8| {
            set[usize::from(byte.to_ascii_lowercase())] || set[usize::from(byte.to_ascii_uppercase())]
        };
        set = set_of(either);
    }
    Ok((set.map(|is_in| is_in != is_negated), at + 1))
}
