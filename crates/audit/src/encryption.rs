//! Encrypts and decrypts the records of the audit log.
//!
//! An encrypted line keeps its `number` and `hash`, so the chain is verified without a key. Its other fields are in
//! `encrypted`, in base64. These files outlive their node, so they carry their keys: each file, and each run of a process
//! within it, begins with a record whose `key` is wrapped by the master key. A file has one master key, or none.

use std::{io, sync::Arc};

use data_encoding::BASE64;
use meridian_cipher::{DataKey, FileKey, KeyId, MasterKeys, Salt, WrappedKey};
use serde::Deserialize;

use crate::chain::LineKind;

const PURPOSE: &str = "meridian audit log";

/// Creates a key, and the record that must precede those that it encrypts.
pub(crate) fn new_key(masters: &MasterKeys) -> io::Result<(FileKey, LineKind)> {
    let key = DataKey::generate().map_err(io::Error::other)?;
    let wrapped = key.wrap(masters, PURPOSE.as_bytes()).map_err(io::Error::other)?;
    let record = LineKind::Key { master_key: wrapped.master().to_string(), key: BASE64.encode(&wrapped.0) };
    Ok((file_key(&key), record))
}

/// The data key serves only one file, so the derivation needs no salt.
fn file_key(key: &DataKey) -> FileKey {
    key.file_key(&Salt([0; Salt::BYTES]), PURPOSE)
}

/// The field `encrypted` of the record `number`, whose plain line is `text`.
pub(crate) fn encrypt(key: &FileKey, number: u64, text: &[u8]) -> io::Result<String> {
    let mut sealed = Vec::new();
    key.seal_chunk(&number.to_le_bytes(), text, &mut sealed).map_err(io::Error::other)?;
    Ok(BASE64.encode(&sealed))
}

/// The fields of a line that concern encryption.
#[derive(Deserialize)]
struct Fields {
    number: u64,
    key: Option<String>,
    encrypted: Option<String>,
    hash: String,
}

fn wrapped(base64: &str) -> Option<WrappedKey> {
    BASE64.decode(base64.as_bytes()).ok()?.try_into().ok().map(WrappedKey)
}

/// The master key of the file that begins with this line; `None` if the file is not encrypted.
pub(crate) fn master_of(first_line: &[u8]) -> Option<KeyId> {
    Some(wrapped(&serde_json::from_slice::<Fields>(first_line).ok()?.key?)?.master())
}

/// Why a record cannot be decrypted.
#[derive(Debug, thiserror::Error)]
pub enum DecryptError {
    /// The master key of its file was not given.
    #[error("encrypted with the master key {0}, which was not given")]
    MissingKey(KeyId),
    /// The record was changed, or the record with its key is missing.
    #[error("the record cannot be decrypted")]
    Damaged,
}

/// Decrypts the lines of a log, in order.
pub struct Decryptor {
    masters: Option<Arc<MasterKeys>>,
    key: Option<FileKey>,
}

impl Decryptor {
    /// Without master keys, only plain lines can be read.
    pub fn new(masters: Option<MasterKeys>) -> Decryptor {
        Decryptor::sharing(masters.map(Arc::new))
    }

    pub(crate) fn sharing(masters: Option<Arc<MasterKeys>>) -> Decryptor {
        Decryptor { masters, key: None }
    }

    /// Returns the next line, without its newline, with the fields that it would have in a plain file.
    ///
    /// # Errors
    /// If the master key is missing, or the line is not authentic.
    pub fn plain(&mut self, line: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let fields: Fields = serde_json::from_slice(line).map_err(|_| DecryptError::Damaged)?;
        if let Some(key) = &fields.key {
            let wrapped = wrapped(key).ok_or(DecryptError::Damaged)?;
            let masters =
                self.masters.as_deref().filter(|masters| masters.ids().any(|id| id == wrapped.master()));
            let masters = masters.ok_or(DecryptError::MissingKey(wrapped.master()))?;
            self.key = Some(file_key(
                &wrapped.open(masters, PURPOSE.as_bytes()).map_err(|_| DecryptError::Damaged)?,
            ));
        }
        let Some(encrypted) = &fields.encrypted else { return Ok(line.to_vec()) };
        let mut sealed = BASE64.decode(encrypted.as_bytes()).map_err(|_| DecryptError::Damaged)?;
        let text =
            self.key.as_ref().and_then(|key| key.open_chunk(&fields.number.to_le_bytes(), &mut sealed).ok());
        let text = text.and_then(|text| text.strip_suffix(b"}")).ok_or(DecryptError::Damaged)?;
        Ok([text, b",\"hash\":\"", fields.hash.as_bytes(), b"\"}"].concat())
    }
}
