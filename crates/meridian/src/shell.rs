//! Builds the commands that advice prints, so that they can be pasted into a shell.

use crate::process;

/// The start of a command that restores one database. `backup` is the one to start from.
pub(crate) fn restore_command(destination: &str, backup: &str, database: &str) -> String {
    let [program, destination, backup, database] =
        [process::program().as_str(), destination, backup, database].map(word);
    format!("{program} backup restore {destination} {backup} --db {database}")
}

/// Quotes a word if it needs that. The result survives a message that joins whitespace and escapes control characters.
pub(crate) fn word(text: impl AsRef<[u8]>) -> String {
    let bytes = text.as_ref();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"%+,-./:=@_".contains(byte);
    let is_visible = |byte: &u8| *byte != b'\'' && (byte.is_ascii_graphic() || *byte == b' ');
    if !bytes.is_empty() && bytes.iter().all(is_plain) {
        String::from_utf8_lossy(bytes).into_owned()
    } else if bytes.iter().all(is_visible) && !bytes.windows(2).any(|pair| pair == b"  ") {
        format!("'{}'", String::from_utf8_lossy(bytes))
    } else {
        let escaped =
            |byte: &u8| if is_plain(byte) { char::from(*byte).to_string() } else { format!("\\x{byte:02x}") };
        format!("$'{}'", bytes.iter().map(escaped).collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_only_as_far_as_they_need() {
        let words = ["s3://b/p", "", "order:* $x", "it's", "a  b\n"].map(word);
        assert_eq!(words, ["s3://b/p", "''", "'order:* $x'", r"$'it\x27s'", r"$'a\x20\x20b\x0a'"]);
    }
}
