//! Splits a line into words by Redis' rules for quotes and escapes, and escapes text for display.

use std::ops::Range;

/// Whether the byte is skipped between words.
pub fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r' | 0)
}

/// Whether the byte ends an unquoted word. Unlike [`is_space`], this excludes vertical tab and form feed.
pub fn ends_word(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0)
}

/// Splits a line into words and removes their quotes. Returns the concatenated words, and appends the range of each to
/// `ranges`. Returns `None` if quotes are unbalanced.
pub fn unquote(line: &[u8], ranges: &mut Vec<Range<usize>>) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(line.len());
    let mut rest = line;
    loop {
        rest = &rest[rest.iter().take_while(|byte| is_space(**byte)).count()..];
        if rest.is_empty() {
            return Some(out);
        }
        let start = out.len();
        rest = word(rest, &mut out)?;
        ranges.push(start..out.len());
    }
}

/// Appends one word to `out`, and returns the rest of the line. A quote may open anywhere in the word, and the closing
/// quote ends the word.
fn word<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    while let Some((byte, tail)) = rest.split_first() {
        match byte {
            b'"' => return closed(double_quoted(tail, out)?),
            b'\'' => return closed(single_quoted(tail, out)?),
            byte if ends_word(*byte) => return Some(rest),
            byte => out.push(*byte),
        }
        rest = tail;
    }
    Some(rest)
}

/// Checks that a closing quote is followed by a space or the end of the line.
fn closed(rest: &[u8]) -> Option<&[u8]> {
    match rest.first() {
        Some(byte) if !is_space(*byte) => None,
        _ => Some(rest),
    }
}

fn double_quoted<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, tail) = match rest {
            [b'"', tail @ ..] => return Some(tail),
            [b'\\', b'x', high, low, tail @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (hex(*high) << 4 | hex(*low), tail)
            }
            [b'\\', escaped, tail @ ..] => (control(*escaped), tail),
            [byte, tail @ ..] => (*byte, tail),
            [] => return None,
        };
        out.push(byte);
        rest = tail;
    }
}

fn single_quoted<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, tail) = match rest {
            [b'\'', tail @ ..] => return Some(tail),
            [b'\\', b'\'', tail @ ..] => (b'\'', tail),
            [byte, tail @ ..] => (*byte, tail),
            [] => return None,
        };
        out.push(byte);
        rest = tail;
    }
}

fn control(escaped: u8) -> u8 {
    match escaped {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    }
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => (digit | 0x20) - b'a' + 10,
    }
}

/// Makes user-supplied text safe for one line of a log, a table or a terminal. Escapes control characters,
/// bidirectional controls, line separators and invalid UTF-8, and leaves the rest unchanged.
pub fn printable(text: &[u8]) -> String {
    let is_harmful = |letter: char| {
        letter.is_control()
            || matches!(letter, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let mut shown = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if is_harmful(letter) { shown.extend(letter.escape_default()) } else { shown.push(letter) }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    shown
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_text_has_no_control_characters() {
        assert_eq!(printable("café a\nb\x1b[2J\u{202e}".as_bytes()), r"café a\nb\u{1b}[2J\u{202e}");
        assert_eq!(printable(b"\xff"), r"\xff");
    }
}
