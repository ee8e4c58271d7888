//! Any pattern on any text: the first line is the pattern.

use meridian_command::glob_match;

use crate::samples::texts;

pub(crate) fn run(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let pattern = parts.next().unwrap_or_default();
    let text = parts.next().unwrap_or_default();
    glob_match(pattern, text, false);
    glob_match(pattern, text, true);
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&["h?l*o\nhello", "[a-c][^d]\\*\nbe*", "*a*a*b\naaaa"])
}
