//! Decides which user and password a login stands for, when its password may be a token.
//!
//! A token holds a user name and a password ([`meridian_command::token`]). Clients without a setting for the user name
//! send it as the password of `default`. All checks after this one see only the user and the password, so they treat
//! both forms alike.

use std::borrow::Cow;

use meridian_command::token;

use super::users::{DEFAULT_USER, UserAccount};
use crate::state::databases::Databases;

/// A longer password is not decoded, because decoding copies it many times.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The user and the password of a login. They have not been verified.
pub(crate) struct Credentials<'a> {
    pub(crate) user: Cow<'a, [u8]>,
    pub(crate) password: Cow<'a, [u8]>,
    /// They were decoded from a token.
    pub(crate) is_token: bool,
    /// The user accepts any password.
    pub(crate) is_passwordless: bool,
}

/// How a password relates to a user, from the best match to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Right,
    Wrong,
    Passwordless,
    NoSuchUser,
}

impl Match {
    fn of(account: Option<&UserAccount>, password: &[u8]) -> Match {
        match account {
            None => Match::NoSuchUser,
            Some(account) if account.rules.takes_any_password() => Match::Passwordless,
            Some(account) if account.rules.admits(password) => Match::Right,
            Some(_) => Match::Wrong,
        }
    }
}

impl<'a> Credentials<'a> {
    /// Interprets `secret` as a password of `user`, or else as a token. With the user `default` it may be the token of
    /// any user, and with another user only one of that user's own.
    pub(crate) fn resolve(databases: &Databases, user: &'a [u8], secret: &'a [u8]) -> Credentials<'a> {
        Credentials::resolve_with(user, secret, |user, password| {
            let accounts = databases.of_user(user).map(|home| home.users.load());
            Match::of(
                accounts.as_ref().and_then(|accounts| accounts.get(user)).map(|account| &**account),
                password,
            )
        })
    }

    fn resolve_with(
        user: &'a [u8],
        secret: &'a [u8],
        check: impl Fn(&[u8], &[u8]) -> Match,
    ) -> Credentials<'a> {
        let as_password = check(user, secret);
        let is_passwordless = as_password == Match::Passwordless;
        let plain =
            Credentials { user: user.into(), password: secret.into(), is_token: false, is_passwordless };
        let is_named = user != DEFAULT_USER;
        if as_password == Match::Right || is_named && is_passwordless || secret.len() > TOKEN_BYTES_MAX {
            return plain;
        }
        let mut pairs = token::read(secret);
        if pairs.is_empty() && is_passwordless {
            // A token with a line break or a missing end must not open the default database. Base64 has groups of four.
            let trimmed = secret.trim_ascii();
            pairs = token::read(&trimmed[..trimmed.len() / 4 * 4]);
        }
        let pairs = pairs.into_iter().filter(|(name, _)| !is_named && !name.is_empty() || name == user);
        let pairs = pairs.map(|(name, password)| match check(&name, &password) {
            // The token came from ACL GENTOKEN and was passed verbatim to ACL SETUSER as the password.
            Match::Wrong if check(&name, secret) == Match::Right => (Match::Right, name, secret.to_vec()),
            found => (found, name, password),
        });
        // A revoked token names no user, and must still fail where `default` accepts any password: the application
        // would otherwise write to another database. A password that merely decodes is almost never text.
        let pairs = pairs.filter(|(found, name, password)| {
            *found != Match::NoSuchUser || is_text(name) && is_text(password)
        });
        pairs.min_by_key(|(found, ..)| *found).map_or(plain, |(found, name, password)| Credentials {
            user: name.into(),
            password: password.into(),
            is_token: true,
            is_passwordless: found == Match::Passwordless,
        })
    }

    /// Whether the login must fail without a check of the password. A user without a password has no token, or it would
    /// capture the revoked tokens of users whose names start with its own and a colon.
    pub(crate) fn is_void(&self) -> bool {
        self.is_token && self.is_passwordless
    }
}

fn is_text(bytes: &[u8]) -> bool {
    !bytes.is_empty() && str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Resolves a login among `users`, for which an empty password means `nopass`. `None` if it is void.
    fn resolve(users: &[(&str, &str)], user: &str, secret: &str) -> Option<[String; 2]> {
        let check =
            |name: &[u8], password: &[u8]| match users.iter().find(|(user, _)| user.as_bytes() == name) {
                None => Match::NoSuchUser,
                Some((_, "")) => Match::Passwordless,
                Some((_, right)) if right.as_bytes() == password => Match::Right,
                Some(_) => Match::Wrong,
            };
        let found = Credentials::resolve_with(user.as_bytes(), secret.as_bytes(), check);
        (!found.is_void())
            .then(|| [&found.user, &found.password].map(|word| String::from_utf8_lossy(word).into_owned()))
    }

    #[test]
    fn a_token_stands_for_its_user_whether_or_not_it_is_valid() {
        for default in ["", "s3cret"] {
            let users = [("default", default), ("bob", "right"), ("a", ""), ("a:b", "c")];
            for pair in [["bob", "right"], ["bob", "wrong"], ["revoked", "old"], ["a:b", "c"], ["a:b", "d"]] {
                let token = token::encode(pair[0], pair[1]);
                assert_eq!(resolve(&users, "default", &token).expect("it is checked"), pair);
            }
            assert_eq!(resolve(&users, "default", &token::encode("a:gone", "c")), None);
        }
    }

    #[test]
    fn a_damaged_token_is_no_password_of_an_open_default() {
        let users = [("default", ""), ("bob", "a-long-password")];
        let token = token::encode("bob", "a-long-password");
        for damaged in (1..4).map(|cut| token[..token.len() - cut].to_owned()).chain([format!("{token}\n")]) {
            assert_eq!(resolve(&users, "default", &damaged).expect("it is checked")[0], "bob", "{damaged}");
        }
    }

    #[test]
    fn a_password_of_default_stays_one() {
        let lookalike = token::encode("bob", "right");
        let users = [("default", lookalike.as_str()), ("bob", "right")];
        assert_eq!(resolve(&users, "default", &lookalike).expect("it is checked"), ["default", &lookalike]);
        let long = token::encode("bob", "x".repeat(TOKEN_BYTES_MAX));
        for other in [
            "",
            "a secret",
            &token::encode([0xff], "x"),
            &token::encode("x", [1]),
            &token::encode("", "x"),
            &long,
        ] {
            assert_eq!(
                resolve(&[("default", "")], "default", other).expect("it is checked"),
                ["default", other]
            );
        }
    }

    #[test]
    fn a_named_user_takes_only_its_own_tokens() {
        let users = [("bob", "right"), ("eve", "other"), ("open", "")];
        let token = token::encode("bob", "right");
        assert_eq!(resolve(&users, "bob", &token).expect("it is checked"), ["bob", "right"]);
        assert_eq!(resolve(&users, "eve", &token).expect("it is checked"), ["eve", &token]);
        let token = token::encode("open", "any");
        assert_eq!(resolve(&users, "open", &token).expect("it is checked"), ["open", &token]);
    }

    #[test]
    fn a_token_may_be_its_users_password() {
        let token = token::encode("bob", "drawn");
        assert_eq!(resolve(&[("bob", &token)], "default", &token).expect("it is checked"), ["bob", &token]);
    }
}
