//! What a backup holds, as it says so itself.
//!
//! A backup is a folder with the time of its beginning as its name. In it are a file for each database, `NAME.rdb`, and
//! `manifest.json`. Without a manifest it was not finished.

use meridian_rt::clock::{rfc3339, wall_micros};
use meridian_topology::{Database, Token, UserChange};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The name of the file.
pub(super) const MANIFEST: &str = "manifest.json";
/// The format that this version writes, and the newest that it reads.
const FORMAT: u32 = 1;
/// What stands as `%25` and so on in names and rules: they may be any bytes.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// Grows when older versions cannot read what is written.
    pub(super) format: u32,
    /// The version of the program that made the backup.
    pub(super) meridian: String,
    /// The cluster, as `meridian status` shows it.
    pub(super) cluster: String,
    /// RFC 3339, as all times here.
    pub(super) begun: String,
    pub(super) ended: String,
    pub(super) databases: Vec<Saved>,
}

/// One database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) name: String,
    /// The moment that the file shows.
    pub(super) taken: String,
    pub(super) file: String,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// Of the file.
    pub(super) sha256: String,
    /// Limits, placement and read level, as the HTTP API shows them.
    pub(super) settings: Value,
    pub(super) users: Vec<SavedUser>,
}

/// A user. Of its passwords there are hashes only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedUser {
    name: String,
    rules: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    label: String,
    /// Milliseconds since 1970, as the next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

impl SavedUser {
    /// The users that somebody has made in a database.
    pub(super) fn of(database: &Database) -> Vec<SavedUser> {
        let escaped = |bytes: &[u8]| percent_encode(bytes, ESCAPED).to_string();
        let users = database.users.iter().map(|(name, user)| SavedUser {
            name: escaped(name),
            rules: user.rules.iter().map(|rule| escaped(rule)).collect(),
            label: user.token.label.clone(),
            created_ms: user.token.created_ms,
            expires_ms: user.token.expires_ms,
        });
        users.collect()
    }

    /// What makes the user.
    pub(super) fn change(&self) -> UserChange {
        let bytes = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
        let rules = self.rules.iter().map(|rule| bytes(rule)).collect();
        let token =
            Token { label: self.label.clone(), created_ms: self.created_ms, expires_ms: self.expires_ms };
        UserChange { name: bytes(&self.name), revision: 0, rules: Some(rules), token }
    }
}

impl Manifest {
    /// One without databases, that begins now.
    pub(super) fn begin(cluster: String) -> Manifest {
        Manifest {
            format: FORMAT,
            meridian: env!("CARGO_PKG_VERSION").to_owned(),
            cluster,
            begun: now(),
            ended: String::new(),
            databases: Vec::new(),
        }
    }

    /// Reads what is written in a backup.
    ///
    /// # Errors
    /// If it is damaged, or of a later version.
    pub(super) fn read(text: &[u8]) -> Result<Manifest, String> {
        let damaged = |error: serde_json::Error| format!("{MANIFEST} is damaged: {error}");
        let value: Value = serde_json::from_slice(text).map_err(damaged)?;
        if value["format"].as_u64().is_some_and(|format| format > u64::from(FORMAT)) {
            return Err(format!(
                "it is of a later version of meridian: {}",
                value["meridian"].as_str().unwrap_or("unknown")
            ));
        }
        serde_json::from_value(value).map_err(damaged)
    }

    /// Keys and bytes of all databases.
    pub(super) fn total(&self) -> (u64, u64) {
        let sum = |of: fn(&Saved) -> u64| self.databases.iter().map(of).sum();
        (sum(|saved| saved.keys), sum(|saved| saved.bytes))
    }

    /// What there is to tell of it, as JSON: no settings, and no users with their hashes.
    pub(super) fn shown(&self, backup: &str) -> Value {
        let (keys, bytes) = self.total();
        let databases = self.databases.iter().map(|saved| {
            let Saved { name, taken, keys, bytes, sha256, .. } = saved;
            json!({ "name": name, "taken": taken, "keys": keys, "bytes": bytes, "sha256": sha256 })
        });
        json!({
            "backup": backup,
            "state": "complete",
            "begun": self.begun,
            "ended": self.ended,
            "cluster": self.cluster,
            "meridian": self.meridian,
            "keys": keys,
            "bytes": bytes,
            "databases": databases.collect::<Vec<Value>>(),
        })
    }
}

/// The time, to the second.
pub(super) fn now() -> String {
    format!("{}Z", &rfc3339(wall_micros())[..19])
}

/// The name of a backup that was begun then. Colons are no part of names everywhere.
pub(super) fn name_of(begun: &str) -> String {
    begun.replace(':', "-")
}

/// Whether this is the name of a backup: other things may lie beside them.
pub(super) fn is_name(name: &str) -> bool {
    const FORM: &[u8] = b"0000-00-00T00-00-00Z";
    let fits = |(byte, form): (u8, &u8)| if *form == b'0' { byte.is_ascii_digit() } else { byte == *form };
    name.len() == FORM.len() && name.bytes().zip(FORM).all(fits)
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ShardId, SlotMap, User};

    use super::*;

    #[test]
    fn backups_are_known_by_their_names() {
        assert!(is_name(&name_of(&now())), "{}", now());
        for other in ["lost+found", "2026-01-01", "2026-01-01T00:00:00Z", "2026-01-01T00-00-00Z.old", ""] {
            assert!(!is_name(other), "{other}");
        }
    }

    #[test]
    fn users_come_back_with_every_byte() {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        let rules = vec![b"on".to_vec(), b"~100%\xff\n".to_vec()];
        let token = Token { label: "web".to_owned(), created_ms: Some(1), expires_ms: Some(2) };
        database.users.insert(
            b"caf\xc3\xa9%".to_vec(),
            User { made: 3, revision: 4, rules: rules.clone(), token: token.clone() },
        );
        let saved = SavedUser::of(&database);
        let text = serde_json::to_vec(&saved).expect("plain data");
        let read: Vec<SavedUser> = serde_json::from_slice(&text).expect("as written");
        let change = UserChange { name: b"caf\xc3\xa9%".to_vec(), revision: 0, rules: Some(rules), token };
        assert_eq!(read.iter().map(SavedUser::change).collect::<Vec<_>>(), [change]);
    }

    #[test]
    fn a_manifest_of_another_version_says_so() {
        let manifest = Manifest::begin("c".to_owned());
        let text = serde_json::to_string(&manifest).expect("plain data");
        assert_eq!(Manifest::read(text.as_bytes()), Ok(manifest));
        let later = text.replace("\"format\":1", "\"format\":2,\"more\":{}");
        assert!(Manifest::read(later.as_bytes()).is_err_and(|error| error.contains("later version")));
        assert!(
            Manifest::read(&text.as_bytes()[..20])
                .is_err_and(|error| error.contains("manifest.json is damaged"))
        );
    }
}
