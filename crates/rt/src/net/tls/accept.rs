//! Accepts client connections, with or without TLS.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use rustls::ServerConfig;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

use super::{Credentials, MaybeTls, peers};
use crate::net::{TcpListener, TcpStream, proxy_header, with_reported_input};

/// The timeout for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a plaintext client may take to receive the reason for its rejection.
const REFUSAL_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a load balancer's PROXY header.
const PROXY_HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The first byte of a TLS connection: the type of a handshake record.
const HANDSHAKE: u8 = 22;

/// The address and TLS settings of a client listener.
#[derive(Clone, Debug)]
pub struct ListenEndpoint {
    /// The address to bind. Port 0 selects any free port.
    pub address: SocketAddr,
    /// If set, the listener accepts only TLS.
    pub tls: Option<Arc<Credentials>>,
}

impl From<SocketAddr> for ListenEndpoint {
    /// An endpoint without TLS.
    fn from(address: SocketAddr) -> ListenEndpoint {
        ListenEndpoint { address, tls: None }
    }
}

/// A listener for clients.
#[derive(derive_more::Debug)]
#[debug("SocketListener({address:?}, {tls:?})")]
pub struct SocketListener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<Arc<Credentials>>,
}

impl SocketListener {
    /// Binds a listener to the endpoint.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub async fn bind(place: ListenEndpoint) -> io::Result<SocketListener> {
        let socket = TcpListener::bind(place.address).await?;
        Ok(SocketListener { address: socket.local_addr()?, socket, tls: place.tls })
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The listener's credentials, if it uses TLS.
    pub fn tls(&self) -> Option<&Credentials> {
        self.tls.as_deref()
    }

    /// Accepts the next connection. This method is cancel safe.
    ///
    /// # Errors
    /// If the operating system fails to accept one, as when file descriptors are exhausted.
    pub async fn accept(&self) -> io::Result<(Accepted, SocketAddr)> {
        let (stream, address) = self.socket.accept().await?;
        Ok((Accepted { stream: with_reported_input(stream)?, tls: self.tls.clone() }, address))
    }
}

/// An accepted connection, before any TLS handshake.
#[derive(Debug)]
pub struct Accepted {
    stream: TcpStream,
    tls: Option<Arc<Credentials>>,
}

/// The application protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplicationProtocol {
    /// RESP
    Redis,
    /// HTTP/1.1 or HTTP/2, as the client chooses.
    Http,
    /// HTTP/1.1 only.
    Http1,
}

impl Accepted {
    /// The socket, for setting its options.
    pub fn socket(&self) -> &TcpStream {
        &self.stream
    }

    /// Whether the listener requires TLS.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Consumes a PROXY header. Returns the client's address, or `None` if the load balancer speaks for itself.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] or [`io::ErrorKind::TimedOut`] if no valid header arrives, or the socket's error.
    pub async fn read_proxy_header(&mut self) -> io::Result<Option<SocketAddr>> {
        timeout(PROXY_HEADER_TIMEOUT, proxy_header::read(&mut self.stream)).await?
    }

    /// Waits for the first bytes, and returns whether they are a PROXY header. Nothing is consumed. A load balancer writes
    /// its header at once, so it is not split before its signature ends.
    pub async fn begins_with_proxy_header(&mut self) -> bool {
        let mut first = [0; proxy_header::SIGNATURE_BYTES];
        self.stream.peek(&mut first).await.is_ok_and(|length| proxy_header::is_header(&first[..length]))
    }

    /// Closes the connection after sending `reason` without TLS.
    pub async fn refuse(mut self, reason: &[u8]) {
        tell(&mut self.stream, reason).await;
    }

    /// Performs the TLS handshake, if the listener requires one, and returns the usable connection. Logs a failed
    /// handshake and returns `None`. A plaintext client is sent `advice` first.
    pub async fn open(self, protocol: ApplicationProtocol, advice: &[u8]) -> Option<MaybeTls<TcpStream>> {
        let Some(credentials) = self.tls else { return Some(MaybeTls::Plain(self.stream)) };
        let current = credentials.current();
        let config = match protocol {
            // Without ALPN, HTTP clients use HTTP/1.1.
            ApplicationProtocol::Redis | ApplicationProtocol::Http1 => &current.server,
            ApplicationProtocol::Http => &current.http_server,
        };
        let peer = self.stream.peer_addr().ok();
        let opened = timeout(HANDSHAKE_TIMEOUT, Box::pin(begin(self.stream, config, advice))).await;
        let why = match opened {
            Ok(Ok(stream)) => {
                stream.peer_der().into_iter().for_each(|der| credentials.clients.note(der));
                return Some(stream);
            }
            Ok(Err(error)) if peers::has_left(&error) => {
                tracing::debug!(?peer, "a client disconnected during the TLS handshake");
                return None;
            }
            Ok(Err(error)) => peers::what_is_wrong(&error),
            Err(_) => "the TLS handshake timed out".to_owned(),
        };
        tracing::info!(?peer, why, "closed: no TLS");
        None
    }
}

async fn begin(
    mut stream: TcpStream,
    config: &Arc<ServerConfig>,
    advice: &[u8],
) -> io::Result<MaybeTls<TcpStream>> {
    if begins_with_tls(&mut stream).await? {
        let stream = TlsAcceptor::from(Arc::clone(config)).accept(stream).await?;
        return Ok(MaybeTls::Tls(Box::new(stream.into())));
    }
    tell(&mut stream, advice).await;
    Err(io::Error::new(io::ErrorKind::InvalidData, "it speaks no TLS, which this port requires"))
}

/// Waits for the peer's first byte, and returns whether it starts a TLS handshake. The byte is not consumed.
///
/// # Errors
/// If the peer disconnects first.
pub(super) async fn begins_with_tls(stream: &mut TcpStream) -> io::Result<bool> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0] == HANDSHAKE),
    }
}

/// Sends a final message and shuts the connection down. Best effort, because the peer may be gone or not reading.
pub(super) async fn tell(stream: &mut TcpStream, words: &[u8]) {
    let reported = async {
        stream.write_all(words).await?;
        stream.shutdown().await?;
        // Closing with unread input would reset the connection, and the message might be lost.
        let mut rest = [0; 1024];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    if !matches!(timeout(REFUSAL_WRITE_TIMEOUT, reported).await, Ok(Ok(()))) {
        tracing::debug!("the reason for the rejection was not delivered to a plaintext connection");
    }
}
