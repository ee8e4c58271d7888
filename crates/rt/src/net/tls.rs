//! TLS for clients and between processes, with certificates that can be reloaded at runtime.
//!
//! [`Credentials`] are read from PEM files, and reloaded on request. An established connection keeps the credentials
//! of its handshake. [`accept::SocketListener`] serves clients, and [`peers::PeerTls`] connects the processes of a cluster.

mod accept;
mod certificate;
mod expiry;
mod p521;
mod peers;
pub mod pem;
mod stream;
mod verifier;

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::RwLock;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    crypto::{CryptoProvider, ring},
    pki_types::CertificateDer,
    sign::SingleCertAndKey,
};

pub use accept::{Accepted, ApplicationProtocol, ListenEndpoint, SocketListener};
pub use certificate::{Certificate, Remote};
pub use expiry::{CertificateRole, Expiry, WARNING_DAYS_MAX, warning_days};
pub use peers::{NO_TLS, PeerTls};
pub use pem::without_byte_order_marks;
pub use stream::{ClientReader, ClientWriter, MaybeTls};

/// The ALPN protocols offered to HTTP clients, in order of preference.
const HTTP: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The PEM files from which credentials are loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The certificates of the trusted authorities. Without them, no client certificate is requested.
    pub authority: Option<PathBuf>,
}

/// A process's certificate and key, and the authorities that it trusts.
#[derive(derive_more::Debug)]
#[debug("Credentials({files:?})")]
pub struct Credentials {
    files: Files,
    /// Other processes of the cluster verify these credentials, which restricts the kinds of key and certificate.
    for_peers: bool,
    current: RwLock<Arc<Loaded>>,
    clients: expiry::Clients,
}

/// The TLS configurations built from one reading of the files.
struct Loaded {
    /// The contents of the files, to detect changes.
    texts: Texts,
    /// The server configuration without ALPN.
    server: Arc<ServerConfig>,
    http_server: Arc<ServerConfig>,
    /// The configuration for outgoing connections. `None` without an authority.
    client: Option<Arc<ClientConfig>>,
    /// The expiries of all certificates in the files, the process's own first.
    expiries: Vec<Expiry>,
    is_for_servers: bool,
    /// The encoded name of the authority that has signed the certificate.
    issuer: Vec<u8>,
}

#[derive(PartialEq, Eq)]
struct Texts {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authority: Option<Vec<u8>>,
}

impl Credentials {
    /// Loads credentials for serving clients.
    ///
    /// # Errors
    /// If a file cannot be read, or the files do not match. The message names the file.
    pub fn load(files: Files) -> io::Result<Arc<Credentials>> {
        Credentials::new(files, false)
    }

    /// Loads credentials for connections between the processes of a cluster. They accept a caller without a certificate,
    /// so the listener must authenticate every call ([`Remote`]).
    ///
    /// # Errors
    /// As [`Credentials::load`], and if other processes would not accept this kind of certificate.
    pub fn load_for_peers(files: Files) -> io::Result<Arc<Credentials>> {
        Credentials::new(files, true)
    }

    fn new(files: Files, for_peers: bool) -> io::Result<Arc<Credentials>> {
        let current = RwLock::new(Arc::new(Loaded::new(&files, Texts::read(&files)?, for_peers)?));
        Ok(Arc::new(Credentials { files, for_peers, current, clients: expiry::Clients::default() }))
    }

    /// Reloads the files for new connections, and returns whether they have changed.
    ///
    /// # Errors
    /// As [`Credentials::load`]. The previous credentials then stay in use.
    pub fn reload(&self) -> io::Result<bool> {
        let texts = Texts::read(&self.files)?;
        if texts == self.current.read().texts {
            return Ok(false);
        }
        let loaded = Loaded::new(&self.files, texts, self.for_peers)?;
        if self.is_for_servers() && !loaded.is_for_servers {
            return Err(about(&self.files.certificate, "it is not valid for server authentication"));
        }
        *self.current.write() = Arc::new(loaded);
        Ok(true)
    }

    /// See [`Certificate::is_for_servers`].
    pub fn is_for_servers(&self) -> bool {
        self.current.read().is_for_servers
    }

    /// Whether one authority has signed both certificates.
    pub fn has_issuer_of(&self, other: &Credentials) -> bool {
        self.current().issuer == other.current().issuer
    }

    /// Fails with the reason if the process's own certificate has expired, so that no new connection can verify it.
    pub fn check_unexpired(&self) -> Result<(), String> {
        if self.current.read().expiries[0].days_left() < 0 {
            return Err(format!("the certificate in {} has expired", self.certificate().display()));
        }
        Ok(())
    }

    /// Whether clients must present a certificate.
    pub fn asks_for_certificates(&self) -> bool {
        self.files.authority.is_some()
    }

    /// The file with the certificate.
    pub fn certificate(&self) -> &Path {
        &self.files.certificate
    }

    /// The expiry of the process's own certificate, as a Unix time in seconds.
    pub fn expires(&self) -> i64 {
        self.current.read().expiries[0].at
    }

    /// The expiries of all certificates in the files, and of recently seen client certificates that expire soon.
    pub fn expiries(&self) -> Vec<Expiry> {
        [self.current.read().expiries.clone(), self.clients.expiries()].concat()
    }

    fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.read())
    }
}

/// Merges the [`Credentials::expiries`] of a process, the earliest first. Keeps only the earliest for each role, file
/// and subject.
pub fn expiries<'c>(all: impl IntoIterator<Item = &'c Arc<Credentials>>) -> Vec<Expiry> {
    let mut expiries: Vec<Expiry> = all.into_iter().flat_map(|one| one.expiries()).collect();
    expiries.sort();
    expiries.dedup_by(|later, one| {
        (later.role, &later.file, &later.subject) == (one.role, &one.file, &one.subject)
    });
    expiries.sort_by_key(|expiry| expiry.at);
    expiries
}

impl Texts {
    fn read(files: &Files) -> io::Result<Texts> {
        let read = |path: &Path| fs::read(path).map_err(|error| about(path, error));
        Ok(Texts {
            certificate: read(&files.certificate)?,
            key: read(&files.key)?,
            authority: files.authority.as_deref().map(read).transpose()?,
        })
    }
}

impl Loaded {
    fn new(files: &Files, texts: Texts, for_peers: bool) -> io::Result<Loaded> {
        let chain = pem::certificates(&files.certificate, &texts.certificate)?;
        let mut expiries = Expiry::in_file(CertificateRole::Own, &files.certificate, &chain)?;
        let is_for_servers = Certificate::parse(&chain[0]).is_some_and(|own| own.is_for_servers);
        let issuer = pem::parse(&files.certificate, &chain[0])?.issuer().as_raw().to_vec();
        let provider = Arc::new(provider());
        let own: Own = Arc::new(pem::certified(files, chain, &texts.key, &provider, for_peers)?.into());
        let mut roots = None;
        if let (Some(path), Some(text)) = (&files.authority, &texts.authority) {
            let certificates = pem::certificates(path, text)?;
            expiries.extend(Expiry::in_file(CertificateRole::Authority, path, &certificates)?);
            roots = Some(trusted(path, certificates)?);
        }
        let failed = |error| about(&files.certificate, error);
        let mut server = server(&provider, roots.as_ref(), for_peers, Arc::clone(&own)).map_err(failed)?;
        let client = roots.map(|roots| client(&provider, roots, Some(own))).transpose().map_err(failed)?;
        let plain = Arc::new(server.clone());
        server.alpn_protocols = HTTP.map(<[u8]>::to_vec).to_vec();
        Ok(Loaded {
            texts,
            server: plain,
            http_server: Arc::new(server),
            client: client.map(Arc::new),
            expiries,
            is_for_servers,
            issuer,
        })
    }
}

/// The cryptography provider, `ring`.
#[expect(
    deprecated,
    reason = "the other choice has key exchange that quantum computers do not break, and builds for minutes"
)]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// A certificate with its chain, and its key.
type Own = Arc<SingleCertAndKey>;

/// The authorities with these certificates, which were read from `path`.
fn trusted(path: &Path, certificates: Vec<CertificateDer<'static>>) -> io::Result<Arc<RootCertStore>> {
    let mut store = RootCertStore::empty();
    certificates.into_iter().try_for_each(|one| store.add(one)).map_err(|_| pem::damaged(path))?;
    Ok(Arc::new(store))
}

/// The client configuration of a caller without a certificate, which trusts the authorities in this file.
fn anonymous_client(authority: &Path) -> io::Result<ClientConfig> {
    let text = fs::read(authority).map_err(|error| about(authority, error))?;
    let roots = trusted(authority, pem::certificates(authority, &text)?)?;
    client(&Arc::new(provider()), roots, None).map_err(|error| about(authority, error))
}

fn server(
    provider: &Arc<CryptoProvider>,
    clients: Option<&Arc<RootCertStore>>,
    accepts_anonymous: bool,
    own: Own,
) -> Result<ServerConfig, rustls::Error> {
    let builder =
        ServerConfig::builder_with_provider(Arc::clone(provider)).with_safe_default_protocol_versions()?;
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(roots) => {
            let verifier = verifier::ClientVerifier::new(provider, roots, accepts_anonymous)?;
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };
    Ok(builder.with_cert_resolver(own))
}

/// The client configuration for gRPC, which negotiates HTTP/2.
fn client(
    provider: &Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    own: Option<Own>,
) -> Result<ClientConfig, rustls::Error> {
    let builder =
        ClientConfig::builder_with_provider(Arc::clone(provider)).with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![HTTP[0].to_vec()];
    Ok(config)
}

/// An error whose message names the file.
fn about(path: &Path, error: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests;
