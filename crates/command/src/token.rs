//! Tokens: a user's name and one of its passwords in one word.
//!
//! A token is `name:password` in base64, so it says what `AUTH name password` says, and everything else follows from the
//! user: what it may do, that it can have several passwords at a time, and that one which is taken away counts no more.

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose::URL_SAFE_NO_PAD},
};

const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// The token of a user, for one of its passwords. It needs no escaping in a URL.
pub fn encode(user: impl AsRef<[u8]>, password: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode([user.as_ref(), b":", password.as_ref()].concat())
}

/// The ways to read a token as a name and a password. There are several if either has a colon.
pub fn read(token: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    /// A name with more colons has no token.
    const COLONS_MAX: usize = 16;
    let text = URL_SAFE.decode(token).or_else(|_| STANDARD.decode(token)).unwrap_or_default();
    let colons = text.iter().enumerate().filter(|(_, byte)| **byte == b':').take(COLONS_MAX);
    colons.map(|(colon, _)| (text[..colon].to_vec(), text[colon + 1..].to_vec())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_in_every_spelling_of_base64() {
        let (user, password) = ("bob", "a:b?>~\u{ff}");
        let expected = [(user, password), ("bob:a", &password[2..])]
            .map(|(user, password)| (user.into(), password.into()));
        let own = encode(user, password);
        assert!(own.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)), "{own}");
        assert_eq!(read(own.as_bytes()), expected);
        let standard = STANDARD.encode(format!("{user}:{password}"));
        assert!(standard.contains(['+', '/']), "{standard}");
        assert_eq!(read(standard.as_bytes()), expected);
        for none in ["", "secret", "a secret", "Ym9i"] {
            assert_eq!(read(none.as_bytes()), [], "{none}");
        }
    }
}
