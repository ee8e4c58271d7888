//! Reloads the certificates of a process when their files change, and warns before they expire.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use meridian_rt::{
    blocking,
    clock::Instant,
    net::tls::{self, Credentials, Expiry},
};
use tokio::{
    signal::unix::Signal,
    time::{MissedTickBehavior, interval},
};

/// How often the certificate files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(15);
/// How often the warning about a certificate that expires soon is repeated.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Spawns the task that reloads the credentials presented to `clients` and to `nodes`: immediately on SIGHUP, otherwise
/// within half a minute of a change. Must be called in a runtime.
pub fn follow(clients: Option<&Arc<Credentials>>, nodes: Option<&Arc<Credentials>>, hangups: Signal) {
    let clients = clients.map(|credentials| WatchedCredentials::new(credentials, "clients"));
    let nodes = nodes.map(|credentials| WatchedCredentials::new(credentials, "nodes"));
    tokio::spawn(reload(clients.into_iter().chain(nodes).collect(), hangups));
}

/// Credentials that are reloaded when their files change, with the state that avoids repeated error messages.
struct WatchedCredentials {
    credentials: Arc<Credentials>,
    /// The peers to which the certificate is presented, `clients` or `nodes`, for the log.
    seen_by: &'static str,
    /// The error of the last reload if it failed, and whether that error was logged.
    failure: Option<(String, bool)>,
}

impl WatchedCredentials {
    fn new(credentials: &Arc<Credentials>, seen_by: &'static str) -> WatchedCredentials {
        WatchedCredentials { credentials: Arc::clone(credentials), seen_by, failure: None }
    }

    /// Reloads the files if they have changed.
    ///
    /// A certificate and a key may mismatch briefly while they are being replaced. A failure is therefore logged only
    /// on the second attempt, unless the operator `asked` for the reload with SIGHUP.
    async fn look(&mut self, asked: bool) {
        let credentials = Arc::clone(&self.credentials);
        let seen_by = self.seen_by;
        match blocking::offload(move || credentials.reload()).await {
            Ok(false) => self.failure = None,
            Ok(true) => {
                self.failure = None;
                tracing::info!(file = %self.file(), seen_by, "the certificate has changed: new connections use it");
            }
            Err(error) => {
                let why = error.to_string();
                let is_said = self.failure.as_ref().is_some_and(|(known, said)| *said && *known == why);
                let says = asked || self.failure.is_some() && !is_said;
                if says {
                    tracing::error!(
                        why,
                        seen_by,
                        "a changed certificate is not used: it failed to load, so the previous one stays active"
                    );
                }
                self.failure = Some((why, is_said || says));
            }
        }
    }

    fn file(&self) -> impl fmt::Display {
        self.credentials.certificate().display()
    }
}

/// Warns about each certificate that expires soon, unless `reminded` records a recent warning about it.
fn remind(watched: &[WatchedCredentials], reminded: &mut BTreeMap<Expiry, Instant>) {
    reminded.retain(|_, last| last.elapsed() < EXPIRY_WARNING_INTERVAL);
    for expiry in tls::expiries(watched.iter().map(|one| &one.credentials)) {
        if !expiry.is_near() || reminded.contains_key(&expiry) {
            continue;
        }
        let Expiry { file, subject, .. } = &expiry;
        let role = expiry.role.into_str();
        match expiry.days_left() {
            ..0 => tracing::warn!(%file, role, subject, "the certificate has expired: peers reject it"),
            days => tracing::warn!(%file, role, subject, days, "the certificate expires soon"),
        }
        reminded.insert(expiry, Instant::now());
    }
}

async fn reload(mut watched: Vec<WatchedCredentials>, mut hangups: Signal) {
    let mut looks = interval(RELOAD_INTERVAL);
    let mut reminded = BTreeMap::new();
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let asked = tokio::select! {
            biased;
            Some(()) = hangups.recv() => true,
            _ = looks.tick() => false,
        };
        if asked {
            tracing::info!(
                "SIGHUP: reloading the certificates and master keys; other settings are not reloaded"
            );
        }
        for one in &mut watched {
            one.look(asked).await;
        }
        remind(&watched, &mut reminded);
    }
}
