//! The manifest: the stored description of a backup.
//!
//! A backup is a folder named after its start time. It holds one file per database, `NAME.rdb` or the encrypted
//! `NAME.rdb.enc`, and `manifest.json`. The manifest is never encrypted, so it must hold no key, value or password hash of
//! an encrypted backup.

mod settings;

use std::collections::BTreeMap;

use meridian_router::ShardPosition;
use meridian_rt::clock::{rfc3339, wall_ms};
use meridian_topology::{ClusterMap, Creation, Database, DatabaseId, Token, UserChange};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::BackupError;
pub(crate) use settings::CheckedSettings;
pub use settings::SavedSettings;

/// The name of the manifest in a backup's folder.
pub(crate) const MANIFEST_FILE: &str = "manifest.json";
/// The format of backups that every version reads.
const FORMAT_PLAIN: u32 = 1;
/// The format of encrypted backups, and the newest that this version reads.
pub(crate) const FORMAT_ENCRYPTED: u32 = 2;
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
    /// Its databases, endpoints and prices. A backup may lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_cluster: Option<crate::SavedCluster>,
    /// The start time, in RFC 3339 like all times here.
    pub begun: String,
    /// The time at which the last file was complete.
    pub ended: String,
    /// The databases, in the order in which they were copied.
    pub databases: Vec<SavedDatabase>,
    /// Only in a scheduled backup: the start of its job, in Unix milliseconds by the meta leader's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled_ms: Option<u64>,
    /// The databases that a scheduled backup lacks, because they could not be copied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Its job has copied only the databases whose archive had no base. The others are listed in `missing`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extra: bool,
}

/// The manifest's entry for one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Its ACL users, unless they are in `encryption`.
    pub users: Vec<SavedUser>,
    /// Its number in the cluster that was backed up. Absent from backups of earlier versions, like `shards`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u32>,
    /// Tells it from another database that has got the same number after a recovery or a rollback of the disks. 0 for
    /// `default`, and for a database without one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uid: u64,
    /// The replicas of one of its shards differed, so the file may have wrong values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub diverged: bool,
    /// The point in the log of each shard that the file reflects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<SavedShard>,
    /// Set if the file is encrypted. Its size and SHA-256 are then those of the ciphertext.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<SavedEncryption>,
    /// Set if the file has passed the restore test: the test's duration in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test_ms: Option<u64>,
    /// The database has not changed since its previous copy, whose file this one duplicates.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unchanged: bool,
    /// Set if the previous backup and the archive since have not given the data of this file: the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_error: Option<String>,
    /// Set if this is no copy, but the empty state in which the database was created. It has no file.
    #[serde(skip)]
    pub creation: Option<Creation>,
}

/// The point in a shard's log at which it was copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedShard {
    /// The shard's id.
    pub shard: u32,
    /// The index of the last entry that the copy reflects; 0 if the shard's leader was of an earlier version.
    pub index: u64,
    /// The time of that entry, in Unix milliseconds.
    pub time_ms: u64,
    /// The archive's timeline that has the database's changes after that entry; 0 if they were not recorded.
    #[serde(default)]
    pub timeline: u64,
    /// The id of the log's branch that has that entry. A segment continues the copy only if it has the same id there.
    /// 0: unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub branch: u64,
    /// Equal revisions of a database mean equal data in this shard. 0: unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: u64,
    /// The shard's replicas differed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub diverged: bool,
    /// When a check last found all replicas equal, in Unix milliseconds; 0 if never or unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub equal_ms: u64,
    /// When diverged replicas were last repaired, removed or equal again, in Unix milliseconds; 0 if never or unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repaired_ms: u64,
    /// The database's slot version at which the shard had `slots`.
    pub slot_version: u64,
    /// The first and the last slot of each of its ranges.
    pub slots: Vec<[u16; 2]>,
}

impl From<&ShardPosition> for SavedShard {
    fn from(position: &ShardPosition) -> SavedShard {
        let ShardPosition {
            shard, index, time_ms, timeline, branch, revision, diverged, slot_version, ..
        } = *position;
        let slots = position.slots.iter().map(|range| [range.first.number(), range.last.number()]).collect();
        SavedShard {
            shard: shard.0,
            index,
            time_ms,
            timeline,
            branch,
            revision,
            diverged,
            equal_ms: position.equal_ms,
            repaired_ms: position.repaired_ms,
            slot_version,
            slots,
        }
    }
}

/// The encryption of one database in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedEncryption {
    /// The name of its wrapped data key, in the destination's folder `keys`.
    pub key: String,
    /// Its users as JSON, encrypted like a file, in base64.
    pub users: String,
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
    #[serde(default, skip_serializing_if = "String::is_empty")]
    creator: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_explicit_rights: bool,
}

/// A database with only its [lasting users](ClusterMap::lasting_users).
pub(crate) fn without_dependents(map: &ClusterMap, id: DatabaseId, database: &Database) -> Database {
    Database { users: map.lasting_users(id, database), ..database.clone() }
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
            creator: escaped(&user.token.creator),
            has_explicit_rights: user.token.has_explicit_rights,
        });
        users.collect()
    }

    /// The change that creates the user.
    pub fn change(&self) -> UserChange {
        let bytes = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
        let rules = self.rules.iter().map(|rule| bytes(rule)).collect();
        let token = Token {
            label: self.label.clone(),
            created_ms: self.created_ms,
            expires_ms: self.expires_ms,
            creator: bytes(&self.creator),
            has_explicit_rights: self.has_explicit_rights,
        };
        UserChange { name: bytes(&self.name), revision: 0, rules: Some(rules), token }
    }
}

impl Manifest {
    /// `complete`; `partial` if it lacks a database; `extra` if only some were due.
    pub fn state_name(&self) -> &'static str {
        match (self.extra, self.missing.is_empty()) {
            (true, _) => "extra",
            (false, true) => "complete",
            (false, false) => "partial",
        }
    }

    /// A manifest without databases, for a backup of this cluster id that starts now.
    pub fn begin(cluster: String) -> Manifest {
        Manifest {
            format: FORMAT_PLAIN,
            meridian: env!("CARGO_PKG_VERSION").to_owned(),
            cluster,
            saved_cluster: None,
            begun: timestamp(wall_ms()),
            ended: String::new(),
            databases: Vec::new(),
            scheduled_ms: None,
            missing: Vec::new(),
            extra: false,
        }
    }

    /// Parses the contents of a manifest file.
    ///
    /// # Errors
    /// If it is damaged, or of a later format.
    pub fn parse(text: &[u8]) -> Result<Manifest, ManifestError> {
        // Serde would also accept an array for a struct, which has no field `format` to check. The fields stay text: a
        // tree of values would take ten times the file's size.
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(text)?;
        let field = |name: &str| fields.get(name).map_or("", |value| value.get());
        if field("format").parse::<u64>().is_ok_and(|format| format > u64::from(FORMAT_ENCRYPTED)) {
            let version = serde_json::from_str(field("meridian")).unwrap_or_else(|_| "unknown".to_owned());
            return Err(ManifestError::LaterFormat { version });
        }
        Ok(serde_json::from_slice(text)?)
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
    /// Why the copy is not good, even if its file passes the restore test. Such a copy is no base, displaces no other
    /// copy, and is restored only by the name of its backup.
    pub fn flaw(&self) -> Option<&'static str> {
        self.diverged.then_some("the replicas of its shard have diverged, so the copy may have wrong values")
    }

    /// The time of the last log entry in the copy, in Unix milliseconds; 0 if it is unknown.
    pub fn log_time_ms(&self) -> u64 {
        self.shards.iter().map(|shard| shard.time_ms).max().unwrap_or(0)
    }

    /// Whether all its shards were recording its changes for the archive.
    pub fn is_archived(&self) -> bool {
        !self.shards.is_empty() && self.shards.iter().all(|shard| shard.timeline != 0)
    }

    pub(crate) fn damaged(&self, backup: &str, reason: String) -> BackupError {
        BackupError::Damaged { backup: backup.to_owned(), file: self.file.clone(), reason }
    }
}

/// Whether a field is left out of the JSON.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A Unix time in milliseconds in RFC 3339, to the second.
pub(crate) fn timestamp(time_ms: u64) -> String {
    format!("{}Z", &rfc3339(time_ms.saturating_mul(1000))[..19])
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ShardId, SlotMap, User};

    use super::*;

    #[test]
    fn a_token_that_ends_with_its_creator_is_not_saved() {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        let user = User { made: 3, revision: 4, rules: Vec::new(), token: Token::default() };
        database.users = [b"app", b"web"].map(|name| (name.to_vec(), user.clone())).into();
        let dependents =
            [(meridian_topology::Dependent::User(DatabaseId(1), b"web".to_vec()), Vec::new())].into();
        let map = ClusterMap { dependents, ..ClusterMap::default() };
        assert!(without_dependents(&map, DatabaseId(1), &database).users.keys().eq([b"app"]));
    }

    #[test]
    fn users_come_back_with_every_byte() {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        let rules = vec![b"on".to_vec(), b"~100%\xff\n".to_vec()];
        let token = Token {
            label: "web".to_owned(),
            created_ms: Some(1),
            expires_ms: Some(2),
            creator: b"\xff%".to_vec(),
            has_explicit_rights: true,
        };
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
        let later = text.replace("\"format\":1", "\"format\":3,\"more\":{}");
        assert!(matches!(Manifest::parse(later.as_bytes()), Err(ManifestError::LaterFormat { .. })));
        assert!(matches!(Manifest::parse(&text.as_bytes()[..20]), Err(ManifestError::Damaged(_))));
    }
}
