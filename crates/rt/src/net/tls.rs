//! TLS: certificates that may change while a process runs, and connections with and without encryption.
//!
//! [`Credentials`] are read from PEM files and read again whenever somebody asks. A connection keeps what it began with.
//! Clients are served by [`accept::Listener`]; processes of a cluster reach each other by [`peers::PeerTls`].

mod accept;
mod certificate;
mod peers;
mod stream;

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use rustls::{
    ClientConfig, InconsistentKeys, RootCertStore, ServerConfig,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::WebPkiClientVerifier,
};

use crate::clock;

pub use accept::{Accepted, Listener, Place, Protocol};
pub use certificate::{Certificate, Remote};
pub use peers::{NO_TLS, PeerTls};
pub use stream::{MaybeTls, Reader, Writer};

/// Protocols that HTTP clients may choose, the best first.
const HTTP: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The PEM files that credentials are made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate, and those between it and the authority's.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Certificates of the authorities whose certificates are accepted. Without it, nobody is asked for one.
    pub authority: Option<PathBuf>,
}

/// What a process shows to others, and whom it believes.
pub struct Credentials {
    files: Files,
    current: RwLock<Arc<Loaded>>,
}

/// Credentials as they were when the files were read.
struct Loaded {
    /// What was in the files.
    texts: Texts,
    /// For servers of a protocol that needs no name.
    server: Arc<ServerConfig>,
    http_server: Arc<ServerConfig>,
    /// For those who connect to others. Only with an authority.
    client: Option<Arc<ClientConfig>>,
    /// The end of the certificate's life, in seconds since 1970.
    expires: i64,
    is_for_servers: bool,
}

#[derive(PartialEq, Eq)]
struct Texts {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authority: Option<Vec<u8>>,
}

impl Credentials {
    /// Reads the files.
    ///
    /// # Errors
    /// If one cannot be read, or if they do not fit together. The text names the file.
    pub fn load(files: Files) -> io::Result<Arc<Credentials>> {
        let loaded = Loaded::new(&files, Texts::read(&files)?)?;
        Ok(Arc::new(Credentials { files, current: RwLock::new(Arc::new(loaded)) }))
    }

    /// Reads the files again. New connections use what is in them; whether that is anything new.
    ///
    /// # Errors
    /// As [`Credentials::load`]. What was in force remains so.
    pub fn reload(&self) -> io::Result<bool> {
        let texts = Texts::read(&self.files)?;
        if texts == self.current.read().texts {
            return Ok(false);
        }
        let loaded = Loaded::new(&self.files, texts)?;
        if self.is_for_servers() && !loaded.is_for_servers {
            return Err(about(&self.files.certificate, "it is not for servers"));
        }
        *self.current.write() = Arc::new(loaded);
        Ok(true)
    }

    /// See [`Certificate::is_for_servers`].
    pub fn is_for_servers(&self) -> bool {
        self.current.read().is_for_servers
    }

    /// Whether others have to show a certificate.
    pub fn asks_for_certificates(&self) -> bool {
        self.files.authority.is_some()
    }

    /// The file with the certificate.
    pub fn certificate(&self) -> &Path {
        &self.files.certificate
    }

    /// The end of the certificate's life, in seconds since 1970.
    pub fn expires(&self) -> i64 {
        self.current.read().expires
    }

    /// How long the certificate is still valid; `None` if it has expired.
    pub fn left(&self) -> Option<Duration> {
        let now = i64::try_from(clock::wall_ms() / 1000).unwrap_or(i64::MAX);
        u64::try_from(self.expires().saturating_sub(now)).ok().map(Duration::from_secs)
    }

    fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.read())
    }
}

impl fmt::Debug for Credentials {
    /// Without the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("files", &self.files).finish_non_exhaustive()
    }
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
    fn new(files: &Files, texts: Texts) -> io::Result<Loaded> {
        let chain = certificates(&files.certificate, &texts.certificate)?;
        let expires = expiry(&files.certificate, &chain[0])?;
        let is_for_servers = Certificate::parse(&chain[0]).is_some_and(|own| own.is_for_servers);
        let key = PrivateKeyDer::from_pem_slice(&texts.key).map_err(|_| {
            about(&files.key, "there is no private key in it, or one that needs a password".to_owned())
        })?;
        let roots = match (&files.authority, &texts.authority) {
            (Some(path), Some(text)) => Some(Arc::new(authorities(path, text)?)),
            _ => None,
        };
        let provider = Arc::new(provider());
        let mut server = server(&provider, roots.as_ref(), (chain.clone(), key.clone_key()))
            .map_err(|error| about(&files.certificate, what_is_wrong(&error, &files.key)))?;
        let client = roots.map(|roots| client(&provider, roots, (chain, key))).transpose();
        let client = client.map_err(|error| about(&files.certificate, what_is_wrong(&error, &files.key)))?;
        let plain = Arc::new(server.clone());
        server.alpn_protocols = HTTP.map(<[u8]>::to_vec).to_vec();
        Ok(Loaded {
            texts,
            server: plain,
            http_server: Arc::new(server),
            client: client.map(Arc::new),
            expires,
            is_for_servers,
        })
    }
}

/// Keys and ciphers by `ring`.
#[expect(
    deprecated,
    reason = "the other choice has key exchange that quantum computers do not break, and builds for minutes"
)]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// A certificate with its chain, and its key.
type Own = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn server(
    provider: &Arc<CryptoProvider>,
    clients: Option<&Arc<RootCertStore>>,
    (chain, key): Own,
) -> Result<ServerConfig, rustls::Error> {
    let builder =
        ServerConfig::builder_with_provider(Arc::clone(provider)).with_safe_default_protocol_versions()?;
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(roots) => {
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider));
            let verifier = verifier.build().map_err(|error| rustls::Error::General(error.to_string()))?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    builder.with_single_cert(chain, key)
}

/// For gRPC, which is HTTP/2.
fn client(
    provider: &Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    (chain, key): Own,
) -> Result<ClientConfig, rustls::Error> {
    let builder =
        ClientConfig::builder_with_provider(Arc::clone(provider)).with_safe_default_protocol_versions()?;
    let mut config = builder.with_root_certificates(roots).with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![HTTP[0].to_vec()];
    Ok(config)
}

/// The certificates in a file, of which there is at least one.
fn certificates(path: &Path, text: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
    match found {
        Ok(found) if found.is_empty() => {
            Err(about(path, "there is no certificate in PEM format in it".to_owned()))
        }
        Ok(found) => Ok(found),
        Err(error) => Err(about(path, error)),
    }
}

fn authorities(path: &Path, text: &[u8]) -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path, text)? {
        roots.add(certificate).map_err(|error| about(path, error))?;
    }
    Ok(roots)
}

/// When the certificate expires, in seconds since 1970.
fn expiry(path: &Path, certificate: &CertificateDer<'_>) -> io::Result<i64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|error| about(path, error))?;
    Ok(parsed.validity().not_after.timestamp())
}

fn what_is_wrong(error: &rustls::Error, key: &Path) -> String {
    match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            format!("the key in {} belongs to another certificate", key.display())
        }
        error => error.to_string(),
    }
}

/// An error that says which file it is about.
fn about(path: &Path, error: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests;
