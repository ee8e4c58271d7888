//! Finds the backup key and the bucket's credentials in a profile from `meridian setup`.

use std::ffi::OsString;

use meridian_cipher::MasterKeys;
use meridian_security::key_source::load_backup_keys;

use super::KeyArguments;
use crate::{cluster::target::ClusterTarget, failure::Failure, setup};

/// Any of these in the environment means that the shell has credentials of its own.
const CREDENTIAL_VARIABLES: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_METADATA_ENDPOINT",
];

/// The master keys in the file that is named, or else the profile's.
///
/// # Errors
/// Fails if the file or the profile is unusable.
pub(super) fn master_keys(key: &KeyArguments, target: &ClusterTarget) -> Result<Option<MasterKeys>, Failure> {
    if let Some(keys) = key.load()? {
        return Ok(Some(keys));
    }
    let file = target.setup_profile()?.map(|(_, folder)| folder.join(setup::BACKUP_KEY));
    Ok(file.filter(|file| file.exists()).map_or(Ok(None), |file| load_backup_keys(&file))?)
}

/// The destination of the profile's backups.
///
/// # Errors
/// Fails if the profile is unusable.
pub(super) fn destination(target: &ClusterTarget) -> Result<Option<&str>, Failure> {
    Ok(target.setup_profile()?.and_then(|(profile, _)| profile.init.as_ref()?.backups.as_deref()))
}

/// The profile's `AWS_` variables, if `wanted` is in its bucket and the environment has no credentials.
///
/// # Errors
/// Fails if the profile is unusable.
pub(super) fn variables(wanted: &str, target: &ClusterTarget) -> Result<Vec<(OsString, OsString)>, Failure> {
    fn bucket(destination: &str) -> Option<&str> {
        destination.strip_prefix("s3://")?.split('/').next()
    }
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if bucket(wanted).is_none() || CREDENTIAL_VARIABLES.into_iter().any(is_set) {
        return Ok(Vec::new());
    }
    match target.setup_profile()? {
        Some((_, folder)) if destination(target)?.and_then(bucket) == bucket(wanted) => {
            setup::s3_variables(folder)
        }
        _ => Ok(Vec::new()),
    }
}
