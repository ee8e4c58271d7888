//! Splits an inline command into arguments, with Redis' rules for quotes and escapes.

use meridian_command::quotes::{ends_word, is_space, unquote};

use super::{ProtocolError, Span};

/// Appends the arguments' ranges to `spans`. They refer to `line` or, if it contains quotes, to the returned unescaped
/// bytes.
pub(super) fn split(line: &[u8], spans: &mut Vec<Span>) -> Result<Option<Vec<u8>>, ProtocolError> {
    if line.iter().any(|byte| matches!(byte, b'"' | b'\'')) {
        let mut ranges = Vec::new();
        let bytes = unquote(line, &mut ranges).ok_or(ProtocolError::UnbalancedQuotes)?;
        spans.extend(ranges.into_iter().map(|range| Span { start: range.start, length: range.len() }));
        return Ok(Some(bytes));
    }
    let mut at = 0;
    loop {
        at += line[at..].iter().take_while(|byte| is_space(**byte)).count();
        if at == line.len() {
            return Ok(None);
        }
        let length = line[at..].iter().take_while(|byte| !ends_word(**byte)).count();
        spans.push(Span { start: at, length });
        at += length;
    }
}
