//! Encodes and decodes tokens, which combine a user name and one of its passwords in one word.
//!
//! A token is `name:password` in base64, and is equivalent to `AUTH name password`. It therefore has the user's
//! permissions, a user can have several tokens at a time, and removing a password revokes its token.

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose::URL_SAFE_NO_PAD},
};

const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// Encodes the token for a user and one of its passwords. It needs no escaping in a URL.
pub fn encode(user: impl AsRef<[u8]>, password: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode([user.as_ref(), b":", password.as_ref()].concat())
}

/// Decodes a token into all possible pairs of name and password. There are several if either contains a colon.
pub fn read(token: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    /// The maximum number of colons tried as the separator. A name with this many colons has no usable token.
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
        let user = "bob";
        let password = "a:b?>~\u{ff}";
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
