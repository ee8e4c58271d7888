//! Credentials for applications. Each is an ACL user, whose password appears in a Redis URL and in a token.
//!
//! Removing the user revokes the credential and closes its connections. A database may have several credentials, so
//! they can be rotated without downtime. The cluster stores only password hashes, so a credential is shown only once.

mod addresses;
mod description;
mod throttle;

pub use addresses::{AuthorityNeed, ClientAddresses, HostOverride};
pub use description::{CreatedToken, NewToken, TokenDescription, format_time};
pub use throttle::{LoginThrottle, LoginTurn};

use std::{borrow::Cow, time::Duration};

use meridian_command::{
    acl::{RuleError, User, password_hash},
    resolve, token,
};
use meridian_rt::{clock::wall_ms, random};
use meridian_topology::{Token, UserChange};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;

use crate::AdminError;

/// The length of a password in hexadecimal digits.
const PASSWORD_DIGITS: usize = 48;

/// `+@transaction` allows reads inside `MULTI`. The last rule is the one that [`TokenAccess::ReadAndSearch`] lacks.
const READ_ONLY_RULES: &[&str] = &[
    "~*",
    "resetchannels",
    "+@read",
    "-@write",
    "-@dangerous",
    "-scan",
    "-randomkey",
    "+ping",
    "+echo",
    "+@transaction",
    "-@search",
];

/// The permissions of a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "&'static str")]
pub enum TokenAccess {
    /// All commands in its database.
    Full,
    /// All commands except the administrative ones, which in the database `default` affect the whole cluster.
    NoAdmin,
    /// Reads of keys by name. It cannot list keys.
    ReadOnly,
    /// Like `ReadOnly`, and queries of indexes, which list their documents.
    ReadAndSearch,
}

impl From<TokenAccess> for &'static str {
    /// The name in JSON and in tables, which distinguishes only whether it may write.
    fn from(access: TokenAccess) -> &'static str {
        match access {
            TokenAccess::Full | TokenAccess::NoAdmin => "full",
            TokenAccess::ReadOnly | TokenAccess::ReadAndSearch => "read-only",
        }
    }
}

impl JsonSchema for TokenAccess {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "TokenAccess".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "enum": [TokenAccess::Full, TokenAccess::ReadOnly] })
    }
}

impl TokenAccess {
    /// The rules of `ACL SETUSER` besides the password.
    pub fn rules(self) -> &'static [&'static str] {
        match self {
            TokenAccess::Full => &["~*", "&*", "+@all"],
            TokenAccess::NoAdmin => &["~*", "&*", "+@all", "-@admin"],
            TokenAccess::ReadOnly => READ_ONLY_RULES,
            TokenAccess::ReadAndSearch => &READ_ONLY_RULES[..READ_ONLY_RULES.len() - 1],
        }
    }

    /// Classifies the ACL rules of a user.
    pub fn of(rules: &[Vec<u8>]) -> TokenAccess {
        let may = |call: [&[u8]; 3]| {
            let user = User::of_rules(rules.iter().map(Vec::as_slice));
            user.is_ok_and(|user| {
                resolve(&call).is_ok_and(|(command, name)| user.check(command, &call, name).is_ok())
            })
        };
        match (may([b"SET", b"key", b"value"]), may([b"ACL", b"SETUSER", b"user"])) {
            (true, true) => TokenAccess::Full,
            (true, false) => TokenAccess::NoAdmin,
            (false, _) if may([b"FT.SEARCH", b"index", b"*"]) => TokenAccess::ReadAndSearch,
            (false, _) => TokenAccess::ReadOnly,
        }
    }
}

/// The options of a new token that choose its rights.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenRights {
    /// Whether it has the administrative commands. `None`: only outside `default`, where they stay within the database.
    pub admin: Option<bool>,
    /// A read-only token may query indexes.
    pub search: bool,
}

impl TokenRights {
    /// The access of a new token of the database with this name.
    pub fn access(self, database: &str, is_read_only: bool) -> TokenAccess {
        match is_read_only {
            true if self.search => TokenAccess::ReadAndSearch,
            true => TokenAccess::ReadOnly,
            false if self.admin.unwrap_or(database != "default") => TokenAccess::Full,
            false => TokenAccess::NoAdmin,
        }
    }
}

/// A new user of a database, with its password in plain text.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Credential({name})")]
pub struct Credential {
    /// The name of the user, by which the credential is listed and revoked.
    pub name: String,
    password: String,
    access: TokenAccess,
    /// The label and the expiry.
    pub details: Token,
}

impl Credential {
    /// Generates a credential with a random name and password.
    pub fn generate(database: &str, access: TokenAccess) -> Credential {
        let name = format!("{database}-{:06x}", random::next_u64() & 0xff_ffff);
        let password = generate_password();
        Credential { name, password, access, details: Token::default() }
    }

    /// Whether a user has a name that [`Credential::generate`] gives.
    pub fn is_generated_name(name: &[u8]) -> bool {
        matches!(name.last_chunk::<7>(), Some([b'-', digits @ ..]) if digits.iter().all(u8::is_ascii_hexdigit))
    }

    /// Makes the credential expire at `limit_ms` at the latest, in Unix milliseconds.
    #[must_use]
    pub fn expiring_by(mut self, limit_ms: Option<u64>) -> Credential {
        self.details.expires_ms = self.details.expires_ms.into_iter().chain(limit_ms).min();
        self
    }

    /// The token, for HTTP and for Redis clients that have no setting for a user name.
    pub fn token(&self) -> String {
        token::encode(&self.name, &self.password)
    }

    /// The userinfo part of a Redis URL: `name:password@`.
    pub fn userinfo(&self) -> String {
        format!("{}:{}@", self.name, self.password)
    }

    /// The change that creates the user.
    ///
    /// # Errors
    /// Only if the built-in ACL rules are invalid, which would be a bug.
    pub fn change(&self) -> Result<UserChange, RuleError> {
        let password = format!(">{}", self.password);
        // Without this right a token of `default` is no administrator, and processes of older versions refuse it new users.
        let is_limited = self.details.expires_ms.is_some() && self.access == TokenAccess::Full;
        let rules = self.access.rules().iter().copied().chain(is_limited.then_some("-acl|setuser"));
        let rules = ["on", &password].into_iter().chain(rules);
        let user = User::of_rules(rules.map(str::as_bytes))?;
        Ok(UserChange {
            name: self.name.clone().into_bytes(),
            revision: 0,
            rules: Some(user.rules()),
            token: Token { has_explicit_rights: true, ..self.details.clone() },
        })
    }
}

/// Generates a random password.
pub fn generate_password() -> String {
    // Hashing keeps the output of this process's random number generator secret.
    let drawn = [random::next_u128(), random::next_u128()].map(u128::to_be_bytes).concat();
    password_hash(&drawn)[..PASSWORD_DIGITS].to_owned()
}

/// The label and expiry of a token that is created now and is valid for `lifetime`, or forever.
///
/// # Errors
/// [`AdminError::Invalid`] if the label is too long, or the lifetime is zero or longer than a hundred years.
pub fn token_details(label: &str, lifetime: Option<Duration>) -> Result<Token, AdminError> {
    const LABEL_MAX: usize = 200;
    const LIFETIME_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
    if label.chars().count() > LABEL_MAX {
        return Err(AdminError::Invalid(format!("a label has at most {LABEL_MAX} characters")));
    }
    if lifetime.is_some_and(|lifetime| lifetime.is_zero() || lifetime > LIFETIME_MAX) {
        return Err(AdminError::invalid("a token expires after more than 0 seconds and at most 100 years"));
    }
    let expires_ms = lifetime.map(|lifetime| wall_ms() + lifetime.as_millis() as u64);
    Ok(Token { label: label.to_owned(), expires_ms, ..Token::default() })
}

/// The URLs and tokens that client libraries read from the environment.
#[derive(Clone, Copy, Default)]
pub struct ClientEnvironment<'a> {
    /// The URL for Redis clients, including the credential.
    pub redis_url: Option<&'a str>,
    /// The URL for HTTP clients. Without it, their tokens are left out too.
    pub rest_url: Option<&'a str>,
    /// The token with write access. It is also the password for Redis clients, if their URL has a credential.
    pub token: Option<&'a str>,
    /// The read-only HTTP token.
    pub read_only_token: Option<&'a str>,
}

impl<'a> ClientEnvironment<'a> {
    /// One assignment per line, as in a `.env` file.
    pub fn to_dotenv(self) -> String {
        self.variables().map(|(name, value)| format!("{name}=\"{value}\"\n")).collect()
    }

    /// The names and values of the variables. Those without a value are left out.
    pub fn variables(self) -> impl Iterator<Item = (&'static str, &'a str)> {
        let ClientEnvironment { redis_url, rest_url, token, read_only_token } = self;
        let variables = [
            ("KV_REST_API_URL", rest_url),
            ("KV_REST_API_TOKEN", rest_url.and(token)),
            ("KV_REST_API_READ_ONLY_TOKEN", rest_url.and(read_only_token)),
            ("UPSTASH_REDIS_REST_URL", rest_url),
            ("UPSTASH_REDIS_REST_TOKEN", rest_url.and(token)),
            ("REDIS_PASSWORD", redis_url.filter(|url| url.contains('@')).and(token)),
            ("KV_URL", redis_url),
            ("REDIS_URL", redis_url),
        ];
        variables.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_of_a_credential_has_its_access_and_only_a_hash() {
        for access in
            [TokenAccess::Full, TokenAccess::NoAdmin, TokenAccess::ReadOnly, TokenAccess::ReadAndSearch]
        {
            let credential = Credential::generate("shop", access);
            assert!(credential.name.starts_with("shop-") && credential.name.len() == 11);
            let change = credential.change().expect("its rules are known");
            let rules = change.rules.expect("it is made");
            assert_eq!(TokenAccess::of(&rules), access);
            assert!(!rules.concat().windows(8).any(|part| part == &credential.password.as_bytes()[..8]));
            let user = User::of_rules(rules.iter().map(Vec::as_slice)).expect("its own rules");
            assert!(user.admits(credential.password.as_bytes()) && !user.admits(b"x"));
            assert_eq!(format!("{credential:?}").matches(&credential.password).count(), 0);
        }
    }

    #[test]
    fn the_token_is_the_password_of_redis_clients_even_without_http() {
        let environment =
            ClientEnvironment { redis_url: Some("redis://u:p@h:1"), token: Some("t"), ..Default::default() };
        assert!(environment.variables().any(|variable| variable == ("REDIS_PASSWORD", "t")));
    }

    #[test]
    fn variables_without_a_value_are_left_out() {
        let text =
            ClientEnvironment { redis_url: Some("redis://h:1"), token: Some("t"), ..Default::default() }
                .to_dotenv();
        assert_eq!(text, "KV_URL=\"redis://h:1\"\nREDIS_URL=\"redis://h:1\"\n");
    }
}
