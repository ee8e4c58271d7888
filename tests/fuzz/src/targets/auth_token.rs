//! Any bytes as a bearer token. Every user and password that it is read as has a token that is read the same way.

use meridian_command::token;

pub(crate) fn run(bytes: &[u8]) {
    let readings = token::read(bytes);
    for (user, password) in &readings {
        assert_eq!(token::read(token::encode(user, password).as_bytes()), readings);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let tokens =
        [token::encode("default", "secret"), token::encode("a:b", b":\xff\xfe"), token::encode("", "")];
    tokens.map(String::into_bytes).into()
}
