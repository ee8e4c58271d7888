//! The manifest: the stored description of a backup.
//!
//! A backup is a folder named after its start time. It holds one file `NAME.rdb` per database, and `manifest.json`.

mod settings;

use meridian_rt::clock::{rfc3339, wall_micros};
use meridian_topology::{Database, Token, UserChange};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::BackupError;
pub use settings::SavedSettings;

/// The name of the manifest in a backup's folder.
pub(crate) const MANIFEST_FILE: &str = "manifest.json";
/// The format that this version writes, and the newest that it reads.
const FORMAT: u32 = 1;
/// The names and rules of users may hold any bytes. These, and all beyond ASCII, are percent-encoded.
const ESCAPED_BYTES: &AsciiSet = &CONTROLS.add(b'%');

/// Why a manifest cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// It is not JSON, or lacks a field.
    #[error("{MANIFEST_FILE} is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
    /// A later version of meridian wrote it, in a format that this one does not read.
    #[error("it was written by a later version of meridian: {version}")]
    LaterFormat { version: String },
}

/// The contents of `manifest.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Incremented when older versions cannot read the backup.
    pub format: u32,
    /// The version of the program that made the backup.
    pub meridian: String,
    /// The cluster id, as `meridian status` shows it.
    pub cluster: String,
    /// The start time, in RFC 3339 like all times here.
    pub begun: String,
    /// The time at which the last file was complete.
    pub ended: String,
    /// The databases, in the order in which they were copied.
    pub databases: Vec<SavedDatabase>,
}

/// The manifest's entry for one database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedDatabase {
    /// Its name.
    pub name: String,
    /// The time of its snapshot.
    pub taken: String,
    /// The name of its RDB file.
    pub file: String,
    /// The number of keys in the file.
    pub keys: u64,
    /// The size of the file.
    pub bytes: u64,
    /// The SHA-256 of the file, in hexadecimal.
    pub sha256: String,
    /// Limits, placement and read level.
    pub settings: SavedSettings,
    /// Its ACL users.
    pub users: Vec<SavedUser>,
}

/// An ACL user. Its rules hold password hashes, never passwords.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedUser {
    name: String,
    rules: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    label: String,
    /// Unix time in milliseconds, like `expires_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

impl SavedUser {
    /// The current users of a database.
    pub fn of(database: &Database) -> Vec<SavedUser> {
        let escaped = |bytes: &[u8]| percent_encode(bytes, ESCAPED_BYTES).to_string();
        let users = database.users.iter().map(|(name, user)| SavedUser {
            name: escaped(name),
            rules: user.rules.iter().map(|rule| escaped(rule)).collect(),
            label: user.token.label.clone(),
            created_ms: user.token.created_ms,
            expires_ms: user.token.expires_ms,
        });
        users.collect()
    }

    /// The change that creates the user.
    pub fn change(&self) -> UserChange {
        let bytes = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
        let rules = self.rules.iter().map(|rule| bytes(rule)).collect();
        let token =
            Token { label: self.label.clone(), created_ms: self.created_ms, expires_ms: self.expires_ms };
        UserChange { name: bytes(&self.name), revision: 0, rules: Some(rules), token }
    }
}

impl Manifest {
    /// A manifest without databases, for a backup of this cluster id that starts now.
    pub fn begin(cluster: String) -> Manifest {
        Manifest {
            format: FORMAT,
            meridian: env!("CARGO_PKG_VERSION").to_owned(),
            cluster,
            begun: now(),
            ended: String::new(),
            databases: Vec::new(),
        }
    }

    /// Parses the contents of a manifest file.
    ///
    /// # Errors
    /// If it is damaged, or of a later format.
    pub fn parse(text: &[u8]) -> Result<Manifest, ManifestError> {
        // Serde would also accept an array for a struct, which has no field `format` to check.
        let value = Value::Object(serde_json::from_slice(text)?);
        if value["format"].as_u64().is_some_and(|format| format > u64::from(FORMAT)) {
            let version = value["meridian"].as_str().unwrap_or("unknown").to_owned();
            return Err(ManifestError::LaterFormat { version });
        }
        Ok(serde_json::from_value(value)?)
    }

    /// The contents of the manifest file.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self).expect("all maps have strings as keys")
    }

    /// The number of keys in all databases.
    pub fn keys(&self) -> u64 {
        self.databases.iter().map(|saved| saved.keys).fold(0, u64::saturating_add)
    }

    /// The size of all RDB files in bytes.
    pub fn bytes(&self) -> u64 {
        self.databases.iter().map(|saved| saved.bytes).fold(0, u64::saturating_add)
    }
}

impl SavedDatabase {
    pub(crate) fn damaged(&self, backup: &str, reason: String) -> BackupError {
        BackupError::Damaged { backup: backup.to_owned(), file: self.file.clone(), reason }
    }
}

/// The current time in RFC 3339, to the second.
pub(crate) fn now() -> String {
    format!("{}Z", &rfc3339(wall_micros())[..19])
}

/// The name of a backup with this start time. Some file systems do not allow colons.
pub(crate) fn backup_name(begun: &str) -> String {
    begun.replace(':', "-")
}

/// Whether a folder is named like a backup. The destination may hold other folders too.
pub(crate) fn is_backup_name(name: &str) -> bool {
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
        assert!(is_backup_name(&backup_name(&now())), "{}", now());
        for other in ["lost+found", "2026-01-01", "2026-01-01T00:00:00Z", "2026-01-01T00-00-00Z.old", ""] {
            assert!(!is_backup_name(other), "{other}");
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
    fn a_newer_format_is_distinguished_from_corruption() {
        let manifest = Manifest::begin("c".to_owned());
        let text = serde_json::to_string(&manifest).expect("plain data");
        assert_eq!(Manifest::parse(text.as_bytes()).unwrap(), manifest);
        let later = text.replace("\"format\":1", "\"format\":2,\"more\":{}");
        assert!(matches!(Manifest::parse(later.as_bytes()), Err(ManifestError::LaterFormat { .. })));
        assert!(matches!(Manifest::parse(&text.as_bytes()[..20]), Err(ManifestError::Damaged(_))));
    }
}
