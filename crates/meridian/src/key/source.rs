//! Loads the master keys that the settings of a process or the flags of a command name.

use std::path::{Path, PathBuf};

use meridian_cipher::MasterKeys;
use meridian_rt::blocking::offload;
use meridian_security::key_source::KeySource;
use meridian_storage::Keyring;

use crate::{
    config::{self, Config},
    failure::Failure,
};

/// The source that the settings name, if any.
pub(crate) fn of(config: &Config) -> Option<KeySource> {
    let file = (!config.key_file.as_os_str().is_empty()).then(|| KeySource::File(config.key_file.clone()));
    file.or_else(|| (!config.key_command.is_empty()).then(|| KeySource::Command(config.key_command.clone())))
}

/// Loads the configured master keys, if any, and warns about settings that undermine them.
pub(crate) async fn load(config: &Config) -> Result<Keyring, Failure> {
    let Some(source) = of(config) else { return Ok(Keyring::default()) };
    let masters = offload(move || source.load()).await?;
    tracing::info!(master_key = %masters.current(), "encryption at rest is on");
    if config.node_cert.as_os_str().is_empty() {
        tracing::warn!("data is encrypted on disk, but not between processes: set node_cert");
    }
    let real = |path: &Path| path.canonicalize().ok();
    if real(&config.key_file).zip(real(&config.data)).is_some_and(|(key, data)| key.starts_with(data)) {
        tracing::warn!("key_file is in the data directory, so a copy of that directory can be decrypted");
    }
    Ok(Keyring::new(Some(masters)))
}

/// The flags of commands that read encrypted files.
#[derive(Debug, clap::Args)]
pub(crate) struct KeyFlags {
    /// File with the master keys, one per line
    #[arg(long, value_name = "FILE", value_parser = config::path, conflicts_with = "key_command")]
    key_file: Option<PathBuf>,
    /// Shell command that prints the master keys
    #[arg(long, value_name = "COMMAND")]
    key_command: Option<String>,
}

impl KeyFlags {
    /// Loads the keys, if a flag names them.
    pub(crate) fn load(&self) -> Result<Option<MasterKeys>, Failure> {
        let file = self.key_file.clone().map(KeySource::File);
        let source = file.or_else(|| self.key_command.clone().map(KeySource::Command));
        Ok(source.as_ref().map(KeySource::load).transpose()?)
    }
}
