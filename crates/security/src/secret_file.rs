//! Reads the files that hold passwords, cluster secrets, tokens and master keys.
//!
//! They share one rule: a secret is a line, without the blanks around it. Empty lines and comments are skipped, and the text is
//! UTF-8 or UTF-16. Releases read some files differently, and a secret must not change with an upgrade, so
//! [`SecretFile::password`] and [`cluster_secrets`] keep those meanings.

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
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of a secret file. It is erased when dropped.
pub struct SecretFile {
    text: Zeroizing<String>,
    /// No release has read UTF-16, so such a file has no earlier meaning.
    is_utf16: bool,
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
    /// If it is too long, or is no text.
    pub fn decode(bytes: &[u8]) -> io::Result<SecretFile> {
        let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
        if bytes.len() > BYTES_MAX {
            return Err(invalid(&format!("it is longer than {BYTES_MAX} bytes")));
        }
        let no_text = || invalid("it is no text: save it as UTF-8");
        let (units, unit_of): (_, fn([u8; 2]) -> u16) = match bytes {
            [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
            [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
            _ => {
                let text = str::from_utf8(bytes).map_err(|_| no_text())?;
                return Ok(SecretFile { text: Zeroizing::new(text.to_owned()), is_utf16: false });
            }
        };
        let (pairs, []) = units.as_chunks() else { return Err(no_text()) };
        let mut text = Zeroizing::new(String::with_capacity(2 * units.len()));
        for character in char::decode_utf16(pairs.iter().copied().map(unit_of)) {
            text.push(character.map_err(|_| no_text())?);
        }
        Ok(SecretFile { text, is_utf16: true })
    }

    /// The secrets, in the order of their lines.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        lines(&self.text).filter(|line| !line.starts_with('#'))
    }

    /// The text without the blanks around its lines, which keep their numbers.
    pub(crate) fn trimmed(&self) -> Zeroizing<String> {
        Zeroizing::new(self.text.lines().map(str::trim).collect::<Vec<_>>().join("\n"))
    }

    /// The text for [`cluster_secrets`].
    pub fn for_cluster_secrets(&self) -> String {
        if self.is_utf16 { self.secrets().collect::<Vec<_>>().join("\n") } else { self.text.to_string() }
    }

    /// The password, and a warning if it has more than the file's first secret. Releases took the whole text, without the
    /// end of its last line.
    pub fn password(&self) -> (&str, Option<&'static str>) {
        let by_rule = self.secrets().next().unwrap_or_default();
        let whole =
            self.text.strip_suffix('\n').map_or(&**self.text, |text| text.strip_suffix('\r').unwrap_or(text));
        if self.is_utf16 || whole == by_rule {
            return (
                by_rule,
                has_trailing_comment(by_rule).then_some("the comment after the password is part of it"),
            );
        }
        let warning = if lines(whole).any(|line| line.starts_with('#')) {
            "a line that begins with # is no comment here, but part of the password"
        } else if whole.starts_with(BYTE_ORDER_MARK) {
            "the byte order mark at its start is part of the password"
        } else if whole.contains('\n') {
            "a line break is part of the password"
        } else {
            "a blank at its start or end is part of the password"
        };
        (whole, Some(warning))
    }
}

/// Reads one byte more than a file may have, so that a longer one is refused and not truncated.
pub(crate) fn read_limited(input: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    // A buffer that grew would leave copies of the secrets in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(2 * BYTES_MAX));
    input.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map(|_| bytes)
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.trim_start_matches(BYTE_ORDER_MARK).lines().map(str::trim).filter(|line| !line.is_empty())
}

fn has_trailing_comment(line: &str) -> bool {
    line.contains(" #") || line.contains("\t#")
}

/// Splits the setting `cluster_secret` into its secrets. The first one is sent to peers. Releases took comments for secrets,
/// and refused the text if one was too short for that.
pub fn cluster_secrets(text: &str) -> Vec<&str> {
    let was_accepted = lines(text).all(|line| line.chars().count() >= CLUSTER_SECRET_MIN);
    lines(text).filter(|line| was_accepted || !line.starts_with('#')).collect()
}

/// A warning if one of the [`cluster_secrets`] looks like a comment, or has one.
pub fn cluster_secret_warning(text: &str) -> Option<&'static str> {
    cluster_secrets(text).into_iter().find_map(|secret| match secret.starts_with('#') {
        true => Some("a long line that begins with # is no comment here, but a secret that gives access: rotate it out"),
        false => has_trailing_comment(secret).then_some("the comment after a secret is part of it"),
    })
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
            assert_eq!(cluster_secrets(&file.for_cluster_secrets()), [SECRET]);
            assert_eq!(cluster_secret_warning(&file.for_cluster_secrets()), None);
        }
        let file = SecretFile::decode(&utf16(&long_comment, u16::to_le_bytes)).unwrap();
        assert_eq!(file.password(), (SECRET, None));
    }

    #[test]
    fn files_of_releases_keep_their_meaning_with_a_warning() {
        for (text, password, warning) in [
            ("a b\r\n", "a b", ""),
            ("a \n", "a ", "a blank"),
            ("a\n\n", "a\n", "a line break"),
            ("\u{feff}a", "\u{feff}a", "the byte order mark"),
            ("# b\na\n", "# b\na", "a line that begins with #"),
            ("a # b\n", "a # b", "the comment after"),
        ] {
            let file = SecretFile::decode(text.as_bytes()).unwrap();
            let (read, said) = file.password();
            assert_eq!((read, said.is_none()), (password, warning.is_empty()), "{text:?}");
            assert!(said.unwrap_or_default().starts_with(warning), "{text:?}: {said:?}");
        }
        for line in ["# the secret of production", "0123456789abcdef # old"] {
            let text = format!("{line}\n{SECRET}\n");
            assert_eq!(cluster_secrets(&text), [line, SECRET]);
            assert!(cluster_secret_warning(&text).is_some());
        }
    }

    #[test]
    fn other_content_is_refused() {
        for bytes in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8", b"caf\xe9", &[b'a'; BYTES_MAX + 1]] {
            assert!(SecretFile::read(bytes).is_err());
        }
    }
}
