//! The data keys of encrypted backups, which the destination holds wrapped by a master key.
//!
//! A key is the object `keys/DATABASE.MASTER.RANDOM`, and all backups of the database share it. `MASTER` is the master key
//! under which it was created: after a rotation, new backups get a new data key. The random part lets two writers create
//! keys at once, without conditional writes. The name is authenticated, so keys cannot be swapped.

use std::collections::BTreeSet;

use std::io::Read;

use data_encoding::BASE64;
use meridian_cipher::{DataKey, Error, KeyId, MasterKeys, WrappedKey};
use meridian_rt::random;

use crate::{
    BackupError, BackupStore, SavedDatabase, SavedEncryption, SavedUser,
    encryption::{Decryptor, Encryptor, USERS},
};

pub(crate) const KEYS_FOLDER: &str = "keys";

/// A data key, and the name of its object.
#[derive(Clone)]
pub(crate) struct NamedKey {
    pub(crate) name: String,
    pub(crate) key: DataKey,
}

impl NamedKey {
    /// The manifest's entry for a database with these users.
    pub(crate) fn encryption(&self, users: &[SavedUser]) -> Result<SavedEncryption, Error> {
        let mut encryptor = Encryptor::new(&self.key, USERS)?;
        let start = encryptor.write(&serde_json::to_vec(users).expect("users have no maps"))?;
        Ok(SavedEncryption {
            key: self.name.clone(),
            users: BASE64.encode(&[start, encryptor.finish()?].concat()),
        })
    }
}

/// Supplies the data keys for one new backup.
pub(crate) struct KeyRing<'k> {
    store: &'k BackupStore,
    /// The names of the keys that the destination had at the start.
    names: BTreeSet<String>,
}

impl<'k> KeyRing<'k> {
    /// Lists the destination's keys.
    pub(crate) async fn open(store: &'k BackupStore) -> Result<KeyRing<'k>, BackupError> {
        store.masters()?;
        Ok(KeyRing { store, names: store.objects_in(&[KEYS_FOLDER]).await?.into_iter().collect() })
    }

    /// The database's key. Creates one if it has none under the current master key.
    pub(crate) async fn key_of(&self, database: &str) -> Result<NamedKey, BackupError> {
        let store = self.store;
        let masters = self.store.masters()?;
        let start = format!("{database}.{}.", masters.current());
        for name in self.names.range(start.clone()..).take_while(|name| name.starts_with(&start)) {
            match store.unwrap_key(name).await? {
                Ok((key, master)) if master == masters.current() => {
                    return Ok(NamedKey { name: name.clone(), key });
                }
                Ok(_) => {}
                Err(error) => store.reporter.note(&format!("the data key {name} is not used again: {error}")),
            }
        }
        let name = format!("{start}{:016x}", random::next_u64());
        let key = DataKey::generate()?;
        store.put_key(&name, &key).await?;
        Ok(NamedKey { name, key })
    }
}

/// Why a data key is not available although the store has answered.
#[derive(Debug, thiserror::Error)]
enum KeyFault {
    #[error("it is missing")]
    Missing,
    #[error(transparent)]
    Cipher(#[from] Error),
}

impl BackupStore {
    fn masters(&self) -> Result<&MasterKeys, BackupError> {
        let missing = || {
            BackupError::Invalid(
                "encrypted backups need a key: name its file with --backup-key-file".to_owned(),
            )
        };
        self.master_keys.as_ref().ok_or_else(missing)
    }

    /// Whether the store has the master key with this id.
    pub fn has_master(&self, id: &str) -> bool {
        self.master_keys.iter().flat_map(|keys| keys.ids()).any(|known| known.to_string() == id)
    }

    /// The data key of this name.
    pub(crate) async fn named_key(&self, name: &str) -> Result<DataKey, BackupError> {
        match self.unwrap_key(name).await? {
            Ok((key, _)) => Ok(key),
            Err(KeyFault::Cipher(Error::MissingKey(master))) => Err(BackupError::Invalid(format!(
                "the archive needs the backup key {master}, which is not in the key file"
            ))),
            Err(fault) => Err(self.error_at(&format!("{KEYS_FOLDER}/{name}"), fault.to_string())),
        }
    }

    async fn put_key(&self, name: &str, key: &DataKey) -> Result<(), BackupError> {
        self.put(&[KEYS_FOLDER, name], key.wrap(self.masters()?, name.as_bytes())?.0.to_vec()).await
    }

    /// The data key of this name, and the master key that wraps it.
    async fn unwrap_key(&self, name: &str) -> Result<Result<(DataKey, KeyId), KeyFault>, BackupError> {
        let masters = self.masters()?;
        let open = |bytes: &[u8]| -> Result<_, KeyFault> {
            let wrapped = WrappedKey(bytes.try_into().map_err(|_| Error::Authentication)?);
            Ok((wrapped.open(masters, name.as_bytes())?, wrapped.master()))
        };
        Ok(self.get(&[KEYS_FOLDER, name]).await?.ok_or(KeyFault::Missing).and_then(|bytes| open(&bytes)))
    }

    /// The key of a saved database; `None` if it is not encrypted.
    ///
    /// # Errors
    /// [`BackupError::Invalid`] without the right master key, and [`BackupError::Damaged`] without the data key.
    pub(crate) async fn data_key(
        &self,
        backup: &str,
        saved: &SavedDatabase,
    ) -> Result<Option<DataKey>, BackupError> {
        let Some(SavedEncryption { key: name, .. }) = &saved.encryption else { return Ok(None) };
        if name.split('.').next() != Some(saved.name.as_str()) {
            return Err(saved.damaged(backup, format!("its data key {name} belongs to another database")));
        }
        match self.unwrap_key(name).await? {
            Ok((key, _)) => Ok(Some(key)),
            Err(KeyFault::Cipher(Error::MissingKey(master))) => Err(BackupError::Invalid(format!(
                "the backup {backup} needs the backup key {master}, which is not in the key file"
            ))),
            Err(fault) => Err(saved.damaged(backup, format!("its data key {KEYS_FOLDER}/{name}: {fault}"))),
        }
    }

    /// The users of a saved database, decrypted if need be.
    ///
    /// # Errors
    /// As [`BackupStore::data_key`].
    pub(crate) async fn users(
        &self,
        backup: &str,
        saved: &SavedDatabase,
    ) -> Result<Vec<SavedUser>, BackupError> {
        let (Some(encryption), Some(key)) = (&saved.encryption, self.data_key(backup, saved).await?) else {
            return Ok(saved.users.clone());
        };
        let decrypt = || {
            let sealed = BASE64.decode(encryption.users.as_bytes()).ok()?;
            let mut json = Vec::new();
            Decryptor::new(&sealed[..], sealed.len() as u64, &key, USERS)
                .ok()?
                .read_to_end(&mut json)
                .ok()?;
            serde_json::from_slice(&json).ok()
        };
        decrypt().ok_or_else(|| saved.damaged(backup, "its users cannot be decrypted".to_owned()))
    }
}

/// The outcome of [`rotate_keys`].
#[derive(Debug)]
pub struct KeyRotation {
    /// The current master key.
    pub master: KeyId,
    /// The number of data keys that it wraps now.
    pub keys: usize,
    /// How many of those were wrapped by another master key before.
    pub rewrapped: usize,
    /// The data keys that could not be opened, each with the reason. They are unchanged.
    pub failed: Vec<(String, String)>,
}

/// Wraps all data keys of a destination with the current master key. No backup is rewritten.
///
/// # Errors
/// If the store has no master keys, or a request fails. Every key is then wrapped by its old or the new master key.
#[meridian_rt::boxed(?Send)]
pub async fn rotate_keys(store: &BackupStore) -> Result<KeyRotation, BackupError> {
    let mut rotation =
        KeyRotation { master: store.masters()?.current(), keys: 0, rewrapped: 0, failed: Vec::new() };
    for name in store.objects_in(&[KEYS_FOLDER]).await? {
        match store.unwrap_key(&name).await? {
            Ok((key, master)) => {
                if master != rotation.master {
                    store.put_key(&name, &key).await?;
                    rotation.rewrapped += 1;
                }
                rotation.keys += 1;
            }
            Err(fault) => rotation.failed.push((name, fault.to_string())),
        }
    }
    Ok(rotation)
}
