//! The credentials with which administration commands authenticate to a cluster.

use std::{fmt, os::unix::ffi::OsStrExt, path::PathBuf, sync::Once};

use meridian_rt::net::{Bearer, Dialer, tls::PeerTls};
use meridian_security::secret_file::SecretFile;

use super::tls::{dialer, note_expiries};
use crate::{
    config::{NodeTls, path, read_cluster_secret, secrets_in},
    failure::Failure,
    shell::word,
};

/// Every token is longer, so a shorter text is refused without a failed login.
const TOKEN_BYTES_MIN: usize = 16;

/// The flags with which administration commands authenticate to a cluster.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AdminAccess {
    /// CA certificate of the cluster, if its nodes use TLS
    #[arg(long, value_name = "FILE", env = "MERIDIAN_NODE_CA", hide_env = true, default_value = "", hide_default_value = true, value_parser = path)]
    pub(crate) node_ca: PathBuf,
    /// Your admin certificate, from `meridian cert admin`. With an admin token, --node-ca alone is enough
    #[arg(long, value_name = "FILE", env = "MERIDIAN_NODE_CERT", hide_env = true, default_value = "", hide_default_value = true, value_parser = path)]
    pub(crate) node_cert: PathBuf,
    /// Private key of the admin certificate
    #[arg(long, value_name = "FILE", env = "MERIDIAN_NODE_KEY", hide_env = true, default_value = "", hide_default_value = true, value_parser = path)]
    pub(crate) node_key: PathBuf,
    /// Whether connections to nodes must use TLS
    #[arg(long, value_name = "WHEN", env = "MERIDIAN_NODE_TLS", hide_env = true, default_value = "require")]
    pub(crate) node_tls: NodeTls,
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
    pub(crate) admin_token: String,
    /// File that contains the admin token
    #[arg(
        long,
        value_name = "FILE",
        env = "MERIDIAN_ADMIN_TOKEN_FILE",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) admin_token_file: String,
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
    pub(crate) cluster_secret: String,
    /// File that contains the cluster secret
    #[arg(
        long,
        value_name = "FILE",
        env = "MERIDIAN_CLUSTER_SECRET_FILE",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) cluster_secret_file: String,
}

impl AdminAccess {
    /// Whether a certificate, a token or the cluster secret is given.
    pub(crate) fn has_identity(&self) -> bool {
        let texts =
            [&self.admin_token, &self.admin_token_file, &self.cluster_secret, &self.cluster_secret_file];
        texts.iter().any(|text| !text.is_empty())
            || [&self.node_cert, &self.node_key].iter().any(|file| !file.as_os_str().is_empty())
    }

    /// Completes these credentials from `weaker`. An identity replaces the whole of `weaker`'s, so that a token with a
    /// role is not sent beside a certificate with all rights.
    pub(crate) fn over(self, weaker: AdminAccess) -> AdminAccess {
        let node_ca = self.authority().unwrap_or_else(|| weaker.node_ca.clone());
        let node_tls = if self.node_tls == NodeTls::Prefer { self.node_tls } else { weaker.node_tls };
        AdminAccess { node_ca, node_tls, ..if self.has_identity() { self } else { weaker } }
    }

    /// Drops the values of the flags for which `is_dropped` holds.
    pub(crate) fn without(mut self, is_dropped: impl Fn(&str) -> bool) -> AdminAccess {
        if is_dropped("--node-tls") {
            self.node_tls = NodeTls::Require;
        }
        let AdminAccess { node_ca, node_cert, node_key, .. } = &mut self;
        for (flag, file) in [("--node-ca", node_ca), ("--node-cert", node_cert), ("--node-key", node_key)] {
            if is_dropped(flag) {
                file.clear();
            }
        }
        for (flag, text) in [
            ("--admin-token", &mut self.admin_token),
            ("--admin-token-file", &mut self.admin_token_file),
            ("--cluster-secret", &mut self.cluster_secret),
            ("--cluster-secret-file", &mut self.cluster_secret_file),
        ] {
            if is_dropped(flag) {
                text.clear();
            }
        }
        self
    }

    /// The admin token, if one is given.
    fn token(&self) -> Result<Option<Bearer>, Failure> {
        let wrong = |reason: &str| Failure::usage(format!("--admin-token: {reason}"));
        let name = &self.admin_token_file;
        let (file, place) = match (self.admin_token.as_str(), name.as_str()) {
            ("", "") => return Ok(None),
            (token, "") => (SecretFile::decode(token.as_bytes()), String::new()),
            ("", name) => (SecretFile::open(name), format!("{name}: ")),
            _ => return Err(wrong("it is given both directly and as a file, leave one of them out")),
        };
        let file = file.map_err(|error| wrong(&format!("{place}{error}")))?;
        let token = match file.secrets().next() {
            None if !name.is_empty() => return Err(wrong(&format!("{place}the file is empty"))),
            token => token
                .filter(|token| token.len() >= TOKEN_BYTES_MIN)
                .and_then(|token| Bearer::token(token).ok()),
        };
        token
            .map(Some)
            .ok_or_else(|| wrong(&format!("{place}expected a token from `meridian admin token create`")))
    }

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
        if let Some(token) = self.token()? {
            return Ok(dialer.bearing(token));
        }
        let secret =
            read_cluster_secret("--cluster-secret", &self.cluster_secret, &self.cluster_secret_file)?;
        Ok(dialer.bearing(secrets_in(&secret).next().map(Bearer::secret).unwrap_or_default()))
    }
}

impl fmt::Display for AdminAccess {
    /// Formats the flags, each with a leading space, for appending to a command line. Secrets are omitted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = [("ca", &self.node_ca), ("cert", &self.node_cert), ("key", &self.node_key)];
        for (name, path) in files.iter().filter(|(_, path)| !path.as_os_str().is_empty()) {
            write!(f, " --node-{name} {}", word(path.as_os_str().as_bytes()))?;
        }
        let files = [("admin-token", &self.admin_token_file), ("cluster-secret", &self.cluster_secret_file)];
        for (name, path) in files.iter().filter(|(_, path)| !path.is_empty()) {
            write!(f, " --{name}-file {}", word(path))?;
        }
        if self.node_tls == NodeTls::Prefer { f.write_str(" --node-tls prefer") } else { Ok(()) }
    }
}
