//! Reads the files that hold passwords, cluster secrets, tokens and master keys.
//!
//! They share one rule: a secret is a line, without the blanks around it. Empty lines and comments are skipped, and the text is
//! UTF-8 or UTF-16.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use zeroize::Zeroizing;

/// The longest file, in bytes.
const BYTES_MAX: usize = 64 << 10;
/// The minimum length of a cluster secret, in characters. A shorter one could be guessed.
pub const CLUSTER_SECRET_MIN: usize = 16;

/// The text of a secret file. It is erased when dropped.
pub struct SecretFile {
    text: Zeroizing<String>,
}

impl SecretFile {
    /// Reads a file.
    ///
    /// # Errors
    /// As [`SecretFile::read`].
    pub fn open(path: impl AsRef<Path>) -> io::Result<SecretFile> {
        SecretFile::read(File::open(path)?)
    }

    /// Reads to the end of `input`.
    ///
    /// # Errors
    /// If it cannot be read, is too long, or is no text.
    pub fn read(input: impl Read) -> io::Result<SecretFile> {
        SecretFile::decode(&read_limited(input)?)
    }

    /// Decodes the content of a file.
    ///
    /// # Errors
    /// If it is too long, or a secret is no text. A comment may have any bytes.
    pub fn decode(bytes: &[u8]) -> io::Result<SecretFile> {
        let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
        if bytes.len() > BYTES_MAX {
            return Err(invalid(&format!("it is longer than {BYTES_MAX} bytes")));
        }
        let file = SecretFile { text: text_of(bytes) };
        if file.secrets().any(|secret| secret.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(invalid("it is no text: save it as UTF-8"));
        }
        Ok(file)
    }

    /// The secrets, in the order of their lines.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        secrets_in(&self.text)
    }
}

/// Reads one byte more than a file may have, so that a longer one is refused and not truncated.
pub(crate) fn read_limited(input: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    // A buffer that grew would leave copies of the secrets in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(2 * BYTES_MAX));
    input.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map(|_| bytes)
}

/// Decodes UTF-8, or the encoding that a byte order mark names. Other bytes become replacement characters.
pub(crate) fn text_of(bytes: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(encoding_rs::UTF_8.decode(bytes).0.into_owned())
}

/// The secrets of a text, in the order of their lines.
pub fn secrets_in(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// A warning if a secret seems to end with a comment.
pub fn comment_warning(secret: &str) -> Option<&'static str> {
    (secret.contains(" #") || secret.contains("\t#")).then_some("the comment after a secret is part of it")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef";

    fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes_of).collect()
    }

    #[test]
    fn a_secret_is_the_same_however_its_file_was_saved() {
        let saved = format!("\u{feff}# new\r\n# the secret of production\n\r\n {SECRET}\u{a0}\t\r\n\n");
        let long_comment = format!("# the secret of production\r\n{SECRET} \r\n");
        for bytes in
            [saved.into_bytes(), utf16(&long_comment, u16::to_le_bytes), utf16(SECRET, u16::to_be_bytes)]
        {
            let file = SecretFile::decode(&bytes).unwrap();
            assert_eq!(file.secrets().collect::<Vec<_>>(), [SECRET]);
        }
    }

    #[test]
    fn a_comment_is_no_secret_and_a_blank_no_part_of_one() {
        for bytes in [&b"a b\r\n"[..], b"a b \n\n", b"# the secret of production\na b", b"# caf\xe9\na b"] {
            assert_eq!(SecretFile::decode(bytes).unwrap().secrets().collect::<Vec<_>>(), ["a b"]);
        }
        assert_eq!(["a # b", "a#b"].map(|secret| comment_warning(secret).is_some()), [true, false]);
    }

    #[test]
    fn other_content_is_refused() {
        for bytes in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8", b"caf\xe9", &[b'a'; BYTES_MAX + 1]] {
            assert!(SecretFile::read(bytes).is_err());
        }
    }
}
