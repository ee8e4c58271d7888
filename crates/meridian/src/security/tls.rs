//! Loads the certificates that the settings of a process name.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_rt::net::{
    Bearer, Dialer,
    tls::{self, Credentials, Files, PeerTls},
};
use meridian_security::certificate_reload;
use tokio::signal::unix::Signal;

use crate::{
    config::{Config, NodeTls, ProcessRole, secrets_in},
    failure::Failure,
    output,
};

/// The TLS configuration of a server process.
#[derive(Debug)]
pub(crate) struct Tls {
    /// The credentials of the client listeners, if any of them uses TLS.
    pub(crate) clients: Option<Arc<Credentials>>,
    /// Connects to the other processes of the cluster. Its credentials also serve their incoming connections.
    pub(crate) dialer: Dialer,
}

impl Tls {
    /// Loads the configured certificates.
    ///
    /// # Errors
    /// Fails if one is missing or unusable.
    pub(crate) fn load(config: &Config) -> Result<Tls, Failure> {
        let Config { node_ca, node_cert, node_key, .. } = config;
        let serves = !config.client_tls_listen.is_empty()
            || !config.https_listen.is_empty()
            || config.named_listeners().iter().any(|listener| listener.tls);
        let clients = for_clients(config)?;
        if !serves && clients.is_some() && !config.tls_cert.as_os_str().is_empty() {
            tracing::warn!("the setting tls_cert has no effect without client_tls_listen or https_listen");
        }
        let dialer = dialer([node_ca, node_cert, node_key], config.node_tls, "")?;
        if config.has_role(ProcessRole::Node)
            && dialer.tls().and_then(PeerTls::credentials).is_some_and(|own| !own.is_for_servers())
        {
            return Err(Failure::usage(format!(
                "node_cert: {} is not a server certificate, so other nodes would reject this node. It may be an admin certificate \
                 from MERIDIAN_NODE_CERT; `meridian cert node` creates a node certificate",
                node_cert.display()
            )));
        }
        let text = |path: &Path| std::fs::read(path).ok();
        if text(&config.tls_client_ca).is_some_and(|clients| Some(clients) == text(node_ca)) {
            tracing::warn!(
                "tls_client_ca is the same as node_ca: every client with a certificate can administer the cluster"
            );
        }
        let bearer = secrets_in(&config.cluster_secret).next().map(Bearer::secret);
        Ok(Tls {
            clients: if serves { clients } else { None },
            dialer: dialer.bearing(bearer.unwrap_or_default()),
        })
    }

    /// All credentials that are in use.
    pub(crate) fn credentials(&self) -> Vec<Arc<Credentials>> {
        self.clients.iter().chain(self.dialer.tls().and_then(PeerTls::credentials)).cloned().collect()
    }

    /// Validates the certificates as at startup, and lists those that expire soon on standard error.
    ///
    /// # Errors
    /// As [`Tls::load`].
    pub(crate) fn check(config: &Config) -> Result<Tls, Failure> {
        Tls::load(config).inspect(|tls| note_expiries(&tls.credentials()))
    }

    /// Spawns the task that reloads changed certificate files. Must be called in a runtime.
    pub(crate) fn follow(&self, hangups: Signal) {
        certificate_reload::follow(
            self.clients.as_ref(),
            self.dialer.tls().and_then(PeerTls::credentials),
            hangups,
        );
    }
}

/// Prints a note for each certificate that has expired or expires soon.
pub(super) fn note_expiries<'c>(credentials: impl IntoIterator<Item = &'c Arc<Credentials>>) {
    for expiry in tls::expiries(credentials).iter().filter(|expiry| expiry.is_near()) {
        let when = match expiry.days_left() {
            ..0 => "has expired".to_owned(),
            days => format!("expires in {days}d"),
        };
        output::note(&format!("{}: the certificate \"{}\" {when}", expiry.file, expiry.subject));
    }
}

/// Loads the credentials for TLS clients: `tls_cert` if it is set, otherwise `node_cert`. `None` if neither is set.
fn for_clients(config: &Config) -> Result<Option<Arc<Credentials>>, Failure> {
    let is_set = |path: &Path| !path.as_os_str().is_empty();
    let (certificate, key) = match (is_set(&config.tls_cert), is_set(&config.tls_key)) {
        (true, true) => (&config.tls_cert, &config.tls_key),
        (false, false) => (&config.node_cert, &config.node_key),
        (true, false) => return Err(Failure::usage("tls_cert needs tls_key, the file with its private key")),
        (false, true) => return Err(Failure::usage("tls_key needs tls_cert, the file with the certificate")),
    };
    let named = config.listener.iter().find(|listener| listener.tls).map(|listener| &listener.listen);
    let nothing = String::new();
    let listeners = [
        ("client_tls_listen", &config.client_tls_listen),
        ("https_listen", &config.https_listen),
        ("sentinel_tls", if config.sentinel_tls { &config.sentinel_listen } else { &nothing }),
        ("sentinel_tls", if config.sentinel_tls { &config.monitored_listen } else { &nothing }),
        ("a listener with tls", named.unwrap_or(&nothing)),
    ];
    if !is_set(certificate) {
        return match listeners.iter().find(|(_, address)| !address.is_empty()) {
            Some((name, _)) => {
                Err(Failure::usage(format!("{name} needs a certificate: set tls_cert and tls_key")))
            }
            None => Ok(None),
        };
    }
    let authority = Some(config.tls_client_ca.clone()).filter(|path| is_set(path));
    let files = Files { certificate: certificate.clone(), key: key.clone(), authority };
    Ok(Some(Credentials::load(files).map_err(Failure::usage)?))
}

/// Creates the dialer for the processes of a cluster, with TLS if `files` (CA, certificate and key) are set. `flag` is
/// the prefix of the settings' names in error messages: `--` for flags, otherwise empty.
///
/// # Errors
/// Fails if one of the files is missing or unusable.
pub(super) fn dialer(files: [&PathBuf; 3], when: NodeTls, flag: &str) -> Result<Dialer, Failure> {
    let is_set = files.map(|path| !path.as_os_str().is_empty());
    let [authority, certificate, key] = files.map(Clone::clone);
    match is_set {
        [true, true, true] => {}
        [false, false, false] => return Ok(Dialer::direct()),
        _ => {
            let names = ["node_ca", "node_cert", "node_key"].map(|name| match flag {
                "" => name.to_owned(),
                flag => format!("{flag}{}", name.replace('_', "-")),
            });
            let missing = names.iter().zip(is_set).find(|(_, is_set)| !is_set).map(|(name, _)| name.as_str());
            let missing = missing.unwrap_or_default();
            return Err(Failure::usage(format!(
                "{missing} is missing: {} must be set together",
                names.join(", ")
            )));
        }
    }
    let files = Files { certificate, key, authority: Some(authority) };
    let credentials = Credentials::load_for_peers(files).map_err(Failure::usage)?;
    Ok(Dialer::encrypting(PeerTls::new(credentials, when == NodeTls::Require)))
}
