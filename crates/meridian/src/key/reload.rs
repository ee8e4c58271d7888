//! Loads the master keys of a server process at its start, and again at every SIGHUP.

use std::path::Path;

use meridian_audit::{Audit, Event};
use meridian_rt::blocking::offload;
use meridian_storage::Keyring;
use tokio::signal::unix::Signal;

use super::source::KeySource;
use crate::{config::Config, failure::Failure};

/// Loads the configured master keys, if any, and warns about settings that undermine them.
pub(crate) async fn load(config: &Config) -> Result<Keyring, Failure> {
    let Some(source) = KeySource::of(config) else { return Ok(Keyring::default()) };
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

/// Spawns the task that reloads the master keys, if the process has any. Its data directory and audit log must be open.
pub(crate) fn follow(config: &Config, keys: &Keyring, audit: &Audit, mut hangups: Signal) {
    let Some(source) = KeySource::of(config) else { return };
    let (keys, audit) = (keys.clone(), audit.clone());
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            let (source, keys) = (source.clone(), keys.clone());
            let reloaded = offload(move || {
                let masters = source.load()?;
                let id = masters.current();
                keys.replace_masters(masters).map(|is_new| (id, is_new)).map_err(Failure::running)
            });
            match reloaded.await {
                Ok((master_key, true)) => {
                    tracing::info!(%master_key, "using a new master key");
                    let (command, names) = ("key rotate master".to_owned(), vec![master_key.to_string()]);
                    audit.conclude(
                        Event { via: "signal", command, names, allowed: true, ..Event::default() }
                            .ended(None),
                    );
                }
                Ok((master_key, false)) => tracing::info!(%master_key, "the master key is unchanged"),
                Err(error) => tracing::error!(%error, "the master keys were not reloaded"),
            }
        }
    });
}
