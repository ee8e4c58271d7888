//! Reloads the master keys of a server process at every SIGHUP.

use std::error::Error;

use meridian_audit::{Audit, Event};
use meridian_rt::blocking::offload;
use meridian_storage::Keyring;
use tokio::signal::unix::Signal;

use crate::key_source::KeySource;

/// Spawns the task that reloads the master keys. The data directory and the audit log must be open.
pub fn follow(source: KeySource, keys: &Keyring, audit: &Audit, mut hangups: Signal) {
    let keys = keys.clone();
    let audit = audit.clone();
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            let source = source.clone();
            let keys = keys.clone();
            let reloaded = offload(move || {
                let masters = source.load()?;
                let id = masters.current();
                Ok::<_, Box<dyn Error + Send + Sync>>((id, keys.replace_masters(masters)?))
            });
            match reloaded.await {
                Ok((master_key, true)) => {
                    tracing::info!(%master_key, "using a new master key");
                    let command = "key rotate master".to_owned();
                    let names = vec![master_key.to_string()];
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
