//! What an application needs to use a database: a user of its own, whose password is in a URL and in a token.
//!
//! Every credential is a user. So it is revoked by removing the user, which closes its connections at once, and several are
//! good at the same time while one replaces another. Only hashes of passwords are kept: a credential is shown once.

use std::time::Duration;

use meridian_command::token;
use meridian_command::{
    acl::{RuleError, User, password_hash},
    resolve,
};
use meridian_rt::{
    clock::{rfc3339, wall_ms},
    random,
};
use meridian_topology::{DatabaseId, ListedDatabase, Token, UserChange};
use serde::Serialize;
use serde_json::{Value, json};

/// Digits of a password: each is worth 4 bits.
const PASSWORD: usize = 48;

/// What a credential lets an application do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    /// Everything in its database.
    Full,
    /// Everything but administration: in the database `default` that is of the whole cluster.
    #[serde(rename = "full")]
    NoAdmin,
    /// Read keys whose names it knows.
    ReadOnly,
}

impl Access {
    /// The rules of `ACL SETUSER` besides the password.
    pub fn rules(self) -> &'static [&'static str] {
        match self {
            Access::Full => &["~*", "&*", "+@all"],
            Access::NoAdmin => &["~*", "&*", "+@all", "-@admin"],
            Access::ReadOnly => {
                // Several reads at once are reads as well.
                &[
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
                ]
            }
        }
    }

    /// What the rules of a user come to.
    pub fn of(rules: &[Vec<u8>]) -> Access {
        let may = |call: [&[u8]; 3]| {
            let user = User::of_rules(rules.iter().map(Vec::as_slice));
            user.is_ok_and(|user| {
                resolve(&call).is_ok_and(|(command, name)| user.check(command, &call, name).is_ok())
            })
        };
        match (may([b"SET", b"key", b"value"]), may([b"ACL", b"SETUSER", b"user"])) {
            (true, true) => Access::Full,
            (true, false) => Access::NoAdmin,
            (false, _) => Access::ReadOnly,
        }
    }

    /// The access that the options of a new token ask for.
    pub fn asked(read_only: bool, no_admin: bool) -> Access {
        match (read_only, no_admin) {
            (true, _) => Access::ReadOnly,
            (false, true) => Access::NoAdmin,
            (false, false) => Access::Full,
        }
    }
}

/// A user of a database with its password, which is known only now.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The name of the user, by which the credential is listed and revoked.
    pub name: String,
    password: String,
    access: Access,
    /// Its label and expiry.
    pub details: Token,
}

impl Credential {
    /// A new one for a database.
    pub fn draw(database: &str, access: Access) -> Credential {
        let (name, password) =
            (format!("{database}-{:06x}", random::next_u64() & 0xff_ffff), draw_password());
        Credential { name, password, access, details: Token::default() }
    }

    /// One of a user whose password is known.
    pub fn new(name: &str, password: &str, access: Access) -> Credential {
        Credential { name: name.to_owned(), password: password.to_owned(), access, details: Token::default() }
    }

    /// The token for HTTP.
    pub fn token(&self) -> String {
        token::encode(&self.name, &self.password)
    }

    /// What stands before the host in a URL for Redis clients: `name:password@`.
    pub fn userinfo(&self) -> String {
        format!("{}:{}@", self.name, self.password)
    }

    /// What makes the user.
    ///
    /// # Errors
    /// Never, as its rules are known.
    pub fn change(&self) -> Result<UserChange, RuleError> {
        let password = format!(">{}", self.password);
        // A token that expires must not make a user that outlives it.
        let is_limited = self.details.expires_ms.is_some() && self.access == Access::Full;
        let rules = self.access.rules().iter().copied().chain(is_limited.then_some("-acl|setuser"));
        let rules = ["on", &password].into_iter().chain(rules);
        let user = User::of_rules(rules.map(str::as_bytes))?;
        Ok(UserChange {
            name: self.name.clone().into_bytes(),
            revision: 0,
            rules: Some(user.rules()),
            token: self.details.clone(),
        })
    }
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credential").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A password that nobody guesses.
pub fn draw_password() -> String {
    // The hash hides what the numbers of this process are drawn from.
    let drawn = [random::next_u128(), random::next_u128()].map(u128::to_be_bytes).concat();
    password_hash(&drawn)[..PASSWORD].to_owned()
}

/// The description of a token that is made now and is good for `life`, or for ever.
///
/// # Errors
/// If the label is too long, or the life is none or longer than a hundred years.
pub fn described(label: &str, life: Option<Duration>) -> Result<Token, String> {
    const LABEL_MAX: usize = 200;
    const LIFE_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
    if label.chars().count() > LABEL_MAX {
        return Err(format!("a label has at most {LABEL_MAX} characters"));
    }
    if life.is_some_and(|life| life.is_zero() || life > LIFE_MAX) {
        return Err("a token expires after more than 0 seconds and at most 100 years".to_owned());
    }
    let expires_ms = life.map(|life| wall_ms() + life.as_millis() as u64);
    Ok(Token { label: label.to_owned(), created_ms: None, expires_ms })
}

/// A time in milliseconds since 1970 in RFC 3339, to the second.
pub fn shown_time(ms: u64) -> String {
    format!("{}Z", rfc3339(ms.saturating_mul(1000)).split('.').next().unwrap_or_default())
}

/// The credentials of a database without their secrets, as JSON.
pub fn shown_tokens(listed: &ListedDatabase) -> Vec<Value> {
    let tokens = listed.database.users.iter().map(|(name, user)| {
        let Token { label, created_ms, expires_ms } = &user.token;
        let access = Access::of(&user.rules);
        // An earlier user may have had the name. Clocks differ a little.
        let used_ms =
            listed.last_used_ms.get(name).filter(|at| at.saturating_add(60_000) >= created_ms.unwrap_or(0));
        json!({
            "id": String::from_utf8_lossy(name),
            "access": access,
            "admin": listed.id == DatabaseId::DEFAULT && access == Access::Full,
            "label": label,
            "created": created_ms.map(shown_time),
            "last_used": used_ms.copied().map(shown_time),
            "expires": expires_ms.map(shown_time),
        })
    });
    tokens.collect()
}

/// The variables that client libraries read, one a line. What is `None` is left out.
pub fn environment(redis: Option<&str>, rest: Option<&str>, [full, read_only]: [Option<&str>; 2]) -> String {
    let variables = [
        ("KV_REST_API_URL", rest),
        ("KV_REST_API_TOKEN", full.filter(|_| rest.is_some())),
        ("KV_REST_API_READ_ONLY_TOKEN", read_only.filter(|_| rest.is_some())),
        ("UPSTASH_REDIS_REST_URL", rest),
        ("UPSTASH_REDIS_REST_TOKEN", full.filter(|_| rest.is_some())),
        ("KV_URL", redis),
        ("REDIS_URL", redis),
    ];
    let lines = variables.iter().filter_map(|(name, value)| Some(format!("{name}=\"{}\"\n", (*value)?)));
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_says_what_it_may_and_its_user_keeps_only_a_hash() {
        for access in [Access::Full, Access::ReadOnly] {
            let credential = Credential::draw("shop", access);
            assert!(credential.name.starts_with("shop-") && credential.name.len() == 11);
            let change = credential.change().expect("its rules are known");
            let rules = change.rules.expect("it is made");
            assert_eq!(Access::of(&rules), access);
            assert!(!rules.concat().windows(8).any(|part| part == &credential.password.as_bytes()[..8]));
            let user = User::of_rules(rules.iter().map(Vec::as_slice)).expect("its own rules");
            assert!(user.admits(credential.password.as_bytes()) && !user.admits(b"x"));
            assert_eq!(format!("{credential:?}").matches(&credential.password).count(), 0);
        }
    }

    #[test]
    fn what_is_not_there_is_left_out() {
        let text = environment(Some("redis://h:1"), None, [Some("t"), None]);
        assert_eq!(text, "KV_URL=\"redis://h:1\"\nREDIS_URL=\"redis://h:1\"\n");
    }
}
