//! Mutual TLS between the processes of a cluster, and for its administrators.

use std::{collections::BTreeMap, io, net::IpAddr, path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, ClientConfig, pki_types::ServerName};
use tokio::{io::AsyncBufReadExt, time::timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{
    Credentials, MaybeTls,
    accept::{begins_with_tls, tell},
    pem::{MAKE_VERSION_3, USUAL_KEYS},
};
use crate::{
    clock::Instant,
    net::{KEEPALIVE_TIMEOUT, KeepaliveStream, TcpStream, partition::PartitionGuard},
};

/// The timeout for a TLS handshake with another process, not counting the TCP connect.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Each cause of failed handshakes is logged once per peer in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of causes that are remembered for this rate limit.
const CAUSES: usize = 1000;
/// The prefix of the error message of a failed TLS handshake with another process.
pub const NO_TLS: &str = "no TLS with it";
/// Tells a plaintext HTTP/2 client to use TLS: a SETTINGS frame, then GOAWAY with the error INADEQUATE_SECURITY.
const WITHOUT_TLS: &[u8] = &[
    0, 0, 0, 4, 0, 0, 0, 0, 0, //
    0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 12,
];

/// The TLS settings for connections between the processes of a cluster.
#[derive(Clone, Debug)]
pub struct PeerTls {
    identity: PeerIdentity,
    required: bool,
    logged: Arc<LoggedCauses>,
    /// The hashes of revoked public keys. Outgoing connections to a process with such a key fail.
    revoked: Arc<Mutex<Vec<String>>>,
}

/// The way in which this side of a connection identifies itself.
#[derive(Clone, Debug)]
enum PeerIdentity {
    Certified(Arc<Credentials>),
    /// It has no certificate, so it can only connect.
    Anonymous(Arc<ClientConfig>),
}

impl PeerTls {
    /// Sets up mutual TLS, in which both sides need a certificate signed by the authority. Unless TLS is `required`,
    /// plaintext connections are accepted too, and an outgoing connection falls back to plaintext if its handshake
    /// fails.
    pub fn new(credentials: Arc<Credentials>, required: bool) -> PeerTls {
        PeerTls::of(PeerIdentity::Certified(credentials), required)
    }

    /// Sets up TLS for a caller that verifies nodes against the authority in this file, and presents no certificate.
    ///
    /// # Errors
    /// If the file cannot be read or has no certificate. The message names the file.
    pub fn anonymous(authority: &Path, required: bool) -> io::Result<PeerTls> {
        Ok(PeerTls::of(PeerIdentity::Anonymous(Arc::new(super::anonymous_client(authority)?)), required))
    }

    fn of(identity: PeerIdentity, required: bool) -> PeerTls {
        PeerTls { identity, required, logged: Arc::default(), revoked: Arc::default() }
    }

    /// The credentials that this process presents; `None` if it is [anonymous](PeerTls::anonymous).
    pub fn credentials(&self) -> Option<&Arc<Credentials>> {
        match &self.identity {
            PeerIdentity::Certified(credentials) => Some(credentials),
            PeerIdentity::Anonymous(_) => None,
        }
    }

    /// Replaces the list of revoked public keys, given as their SHA-256 hashes.
    pub fn set_revoked(&self, keys: Vec<String>) {
        *self.revoked.lock() = keys;
    }

    /// Whether plaintext connections are refused.
    pub fn is_required(&self) -> bool {
        self.required
    }

    /// Performs the server side of the handshake on an accepted connection. Logs a failure and returns `None`.
    pub(in crate::net) async fn accept(
        &self,
        stream: TcpStream,
        hold: Option<PartitionGuard>,
    ) -> Option<MaybeTls<KeepaliveStream>> {
        let peer = stream.peer_addr().ok()?.ip();
        let why = match timeout(HANDSHAKE_TIMEOUT, self.try_accept(stream, hold)).await {
            Ok(Ok(stream)) => return Some(stream),
            // A port probe, or a peer that has just exited, is not worth a warning.
            Ok(Err(error)) if has_left(&error) => return None,
            Ok(Err(error)) => what_is_wrong(&error),
            Err(_) => "the TLS handshake timed out".to_owned(),
        };
        if self.logged.is_news(peer, &why) {
            tracing::warn!(%peer, why, "rejected a peer: the TLS handshake failed");
        }
        None
    }

    async fn try_accept(
        &self,
        mut stream: TcpStream,
        hold: Option<PartitionGuard>,
    ) -> io::Result<MaybeTls<KeepaliveStream>> {
        let is_tls = begins_with_tls(&mut stream).await?;
        if !is_tls && self.required {
            tell(&mut stream, WITHOUT_TLS).await;
            return Err(invalid("it speaks no TLS"));
        }
        let stream = KeepaliveStream::new(stream, KEEPALIVE_TIMEOUT).held_by(hold);
        if !is_tls {
            return Ok(MaybeTls::Plain(stream));
        }
        let credentials = self.credentials().ok_or_else(|| invalid("this process has no certificate"))?;
        let acceptor = TlsAcceptor::from(Arc::clone(&credentials.current().http_server));
        let stream = MaybeTls::Tls(Box::new(acceptor.accept(stream).await?.into()));
        // Tracks only administrators' certificates, because nodes warn about their own expiry.
        if stream.certificate().is_some_and(|shown| !shown.is_for_servers) {
            stream.peer_der().into_iter().for_each(|der| credentials.clients.note(der));
        }
        Ok(stream)
    }

    /// Performs the client side of the handshake with the process at `host:port`. The server must send first, as in
    /// HTTP/2.
    ///
    /// # Errors
    /// If the handshake fails. The message gives the cause.
    pub(in crate::net) async fn connect(
        &self,
        address: &str,
        stream: TcpStream,
        hold: Option<PartitionGuard>,
    ) -> io::Result<MaybeTls<KeepaliveStream>> {
        let peer = stream.peer_addr()?.ip();
        let why = match timeout(HANDSHAKE_TIMEOUT, self.try_connect(address, stream, hold)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => what_is_wrong(&error),
            Err(_) => "it does not answer".to_owned(),
        };
        if self.logged.is_news(peer, &why) {
            let instead = if self.required { "not connected" } else { "connected without" };
            tracing::warn!(address, why, "no TLS with another process: {instead}");
        }
        Err(io::Error::new(io::ErrorKind::ConnectionRefused, format!("{NO_TLS}: {why}")))
    }

    async fn try_connect(
        &self,
        address: &str,
        stream: TcpStream,
        hold: Option<PartitionGuard>,
    ) -> io::Result<MaybeTls<KeepaliveStream>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| invalid("its host is not a valid TLS server name"))?;
        let config = match &self.identity {
            PeerIdentity::Certified(credentials) => credentials.current().client.clone(),
            PeerIdentity::Anonymous(config) => Some(Arc::clone(config)),
        };
        let config =
            config.ok_or_else(|| invalid("there is no authority (CA) to verify other processes with"))?;
        let stream = KeepaliveStream::new(stream, KEEPALIVE_TIMEOUT).held_by(hold);
        let mut stream = TlsConnector::from(config).connect(name, stream).await?;
        // In TLS 1.3, the server verifies our certificate after our side of the handshake is done, so a rejection
        // shows only on the first read.
        if stream.fill_buf().await?.is_empty() {
            return Err(invalid("it has closed the connection"));
        }
        let stream = MaybeTls::Tls(Box::new(stream.into()));
        if stream.certificate().is_some_and(|shown| self.revoked.lock().contains(&shown.key)) {
            return Err(invalid("its certificate is revoked"));
        }
        Ok(stream)
    }
}

/// Rate-limits warnings about failed handshakes, so that retries do not flood the log.
#[derive(Debug, Default)]
struct LoggedCauses(Mutex<BTreeMap<(IpAddr, String), Instant>>);

impl LoggedCauses {
    /// Whether this cause should be logged, because it was not logged for this peer recently. If so, records the time.
    fn is_news(&self, peer: IpAddr, why: &str) -> bool {
        let mut logged = self.0.lock();
        if logged.len() >= CAUSES {
            logged.clear();
        }
        let now = Instant::now();
        let cause = (peer, why.to_owned());
        let is_news = logged.get(&cause).is_none_or(|since| now.duration_since(*since) >= LOG_INTERVAL);
        if is_news {
            logged.insert(cause, now);
        }
        is_news
    }
}

/// Whether the error means that the peer has disconnected.
pub(super) fn has_left(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Why a certificate is refused, with the remedy where OpenSSL would have accepted it.
fn refusal(error: &CertificateError) -> String {
    match error {
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                format!("it is of X.509 version 1: {MAKE_VERSION_3}")
            }
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "it is that of an authority (CA:TRUE): use one that the authority has signed".to_owned()
            }
            _ => error.to_string(),
        },
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("its signature is not supported: sign it with SHA-256, by an authority with {USUAL_KEYS}")
        }
        CertificateError::NotValidForNameContext { .. } => {
            format!("{error}: the host must be in its subjectAltName, as `meridian cert node HOST` puts it")
        }
        error => error.to_string(),
    }
}

/// Describes a handshake failure for the operator.
pub(super) fn what_is_wrong(error: &io::Error) -> String {
    use rustls::Error as Tls;
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Tls>());
    match inner {
        Some(Tls::InvalidMessage(_)) => "it speaks no TLS".to_owned(),
        Some(Tls::NoCertificatesPresented) => {
            format!("it shows no certificate, or has none with {USUAL_KEYS}")
        }
        Some(Tls::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            "its certificate is of another authority (CA)".to_owned()
        }
        Some(Tls::InvalidCertificate(error)) => {
            format!("its certificate is not accepted: {}", refusal(error))
        }
        Some(Tls::AlertReceived(AlertDescription::CertificateRequired)) => {
            "it asks for a certificate".to_owned()
        }
        Some(Tls::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError)) => {
            "it does not accept our certificate, which is of another authority (CA)".to_owned()
        }
        Some(Tls::AlertReceived(
            alert @ (AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate),
        )) => format!("it does not accept our certificate: {alert:?}"),
        _ if error.kind() == io::ErrorKind::UnexpectedEof => "it has closed the connection".to_owned(),
        _ => error.to_string(),
    }
}
