//! Loads the certificates that the settings of a process or the flags of an administrator name.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, Once},
};

use meridian_rt::net::{
    Bearer, Dialer,
    tls::{self, Credentials, Files, PeerTls},
};
use meridian_security::certificate_reload;
use tokio::signal::unix::Signal;

use crate::{
    config::{Config, NodeTls, ProcessRole, cluster_secrets, path, read_cluster_secret},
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
        let bearer = cluster_secrets(&config.cluster_secret).first().map(|secret| Bearer::secret(secret));
        Ok(Tls { clients: clients.filter(|_| serves), dialer: dialer.bearing(bearer.unwrap_or_default()) })
    }

    /// All credentials that are in use.
    pub(crate) fn credentials(&self) -> Vec<Arc<Credentials>> {
        self.clients.iter().chain(self.dialer.tls().and_then(PeerTls::credentials)).cloned().collect()
    }

    /// Validates the certificates as at startup, and lists those that expire soon on standard error.
    ///
    /// # Errors
    /// As [`Tls::load`].
    pub(crate) fn check(config: &Config) -> Result<(), Failure> {
        note_expiries(&Tls::load(config)?.credentials());
        Ok(())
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
fn note_expiries<'c>(credentials: impl IntoIterator<Item = &'c Arc<Credentials>>) {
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
fn dialer(files: [&PathBuf; 3], when: NodeTls, flag: &str) -> Result<Dialer, Failure> {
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

/// The flags with which administration commands authenticate to a cluster.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AdminAccess {
    /// CA certificate of the cluster, if its nodes use TLS
    #[arg(long, value_name = "FILE", env = "MERIDIAN_NODE_CA", hide_env = true, default_value = "", hide_default_value = true, value_parser = path)]
    node_ca: PathBuf,
    /// Your admin certificate, from `meridian cert admin`. With an admin token, --node-ca alone is enough
    #[arg(long, value_name = "FILE", env = "MERIDIAN_NODE_CERT", hide_env = true, default_value = "", hide_default_value = true, value_parser = path)]
    node_cert: PathBuf,
    /// Private key of the admin certificate
    #[arg(long, value_name = "FILE", env = "MERIDIAN_NODE_KEY", hide_env = true, default_value = "", hide_default_value = true, value_parser = path)]
    node_key: PathBuf,
    /// Whether connections to nodes must use TLS
    #[arg(long, value_name = "WHEN", env = "MERIDIAN_NODE_TLS", hide_env = true, default_value = "require")]
    node_tls: NodeTls,
    /// Your admin token, from `meridian admin token create`. Prefer MERIDIAN_ADMIN_TOKEN, because other users can see
    /// flags
    #[arg(
        long,
        value_name = "TOKEN",
        env = "MERIDIAN_ADMIN_TOKEN",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    admin_token: String,
    /// File that contains the admin token
    #[arg(
        long,
        value_name = "FILE",
        env = "MERIDIAN_ADMIN_TOKEN_FILE",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    admin_token_file: String,
    /// Cluster secret, used if no admin token is given. Prefer MERIDIAN_CLUSTER_SECRET, because other users can see
    /// flags
    #[arg(
        long,
        value_name = "TEXT",
        env = "MERIDIAN_CLUSTER_SECRET",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    cluster_secret: String,
    /// File that contains the cluster secret
    #[arg(
        long,
        value_name = "FILE",
        env = "MERIDIAN_CLUSTER_SECRET_FILE",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    cluster_secret_file: String,
}

impl AdminAccess {
    /// The file of `--node-ca`, if it is given.
    pub(crate) fn authority(&self) -> Option<PathBuf> {
        Some(self.node_ca.clone()).filter(|file| !file.as_os_str().is_empty())
    }

    /// Creates a dialer that authenticates with these credentials. An admin token takes precedence over the cluster
    /// secret.
    ///
    /// # Errors
    /// Fails if a file is missing or unusable, or if the token or the secret is malformed.
    pub(crate) fn dialer(&self) -> Result<Dialer, Failure> {
        let has_token = !self.admin_token.is_empty() || !self.admin_token_file.is_empty();
        let files = [&self.node_ca, &self.node_cert, &self.node_key];
        let dialer = match files.map(|path| !path.as_os_str().is_empty()) {
            [true, false, false] if has_token => {
                let tls = PeerTls::anonymous(&self.node_ca, self.node_tls == NodeTls::Require);
                Dialer::encrypting(tls.map_err(Failure::usage)?)
            }
            [true, false, false] => {
                return Err(Failure::usage(
                    "--node-cert is missing: --node-ca needs --node-cert and --node-key, or an admin token",
                ));
            }
            _ => dialer(files, self.node_tls, "--")?,
        };
        // A command may create several dialers, but should print the notes only once.
        static NOTED: Once = Once::new();
        NOTED.call_once(|| note_expiries(dialer.tls().and_then(PeerTls::credentials)));
        let no_token =
            || Failure::usage("--admin-token: expected a token from `meridian admin token create`");
        let token = read_cluster_secret("--admin-token", &self.admin_token, &self.admin_token_file);
        let token = if self.admin_token_file.is_empty() { token.map_err(|_| no_token()) } else { token }?;
        if let Some(token) = cluster_secrets(&token).first() {
            return Ok(dialer.bearing(Bearer::token(token).map_err(|_| no_token())?));
        }
        let secret =
            read_cluster_secret("--cluster-secret", &self.cluster_secret, &self.cluster_secret_file)?;
        Ok(dialer.bearing(
            cluster_secrets(&secret).first().map(|secret| Bearer::secret(secret)).unwrap_or_default(),
        ))
    }
}

impl fmt::Display for AdminAccess {
    /// Formats the flags, each with a leading space, for appending to a command line. Secrets are omitted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = [("ca", &self.node_ca), ("cert", &self.node_cert), ("key", &self.node_key)];
        for (name, path) in files.iter().filter(|(_, path)| !path.as_os_str().is_empty()) {
            write!(f, " --node-{name} {}", path.display())?;
        }
        let files = [("admin-token", &self.admin_token_file), ("cluster-secret", &self.cluster_secret_file)];
        for (name, path) in files.iter().filter(|(_, path)| !path.is_empty()) {
            write!(f, " --{name}-file {path}")?;
        }
        if self.node_tls == NodeTls::Prefer { f.write_str(" --node-tls prefer") } else { Ok(()) }
    }
}
