//! Listeners for clients, with TLS or without.

use std::{fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use rustls::ServerConfig;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

use super::{Credentials, MaybeTls, peers};
use crate::net::{TcpListener, TcpStream};

/// How long a client may take to begin with TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long somebody who speaks no TLS may take to receive the reason.
const REFUSAL_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection: a record of the handshake.
const HANDSHAKE: u8 = 22;

/// Where clients are served, and how.
#[derive(Clone, Debug)]
pub struct ListenEndpoint {
    /// Port 0 is any free one.
    pub address: SocketAddr,
    /// With them, clients are served by TLS only.
    pub tls: Option<Arc<Credentials>>,
}

impl From<SocketAddr> for ListenEndpoint {
    /// Without TLS.
    fn from(address: SocketAddr) -> ListenEndpoint {
        ListenEndpoint { address, tls: None }
    }
}

/// A listener for clients.
pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<Arc<Credentials>>,
}

impl Listener {
    /// Listens there.
    ///
    /// # Errors
    /// If that is not possible.
    pub async fn bind(place: ListenEndpoint) -> io::Result<Listener> {
        let socket = TcpListener::bind(place.address).await?;
        Ok(Listener { address: socket.local_addr()?, socket, tls: place.tls })
    }

    /// The address that is listened on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// What clients are served with, if that is by TLS.
    pub fn tls(&self) -> Option<&Credentials> {
        self.tls.as_deref()
    }

    /// The next connection. Nothing is lost if this is dropped before it is done.
    ///
    /// # Errors
    /// If the system has none to give, as without free descriptors.
    pub async fn accept(&self) -> io::Result<(Accepted, SocketAddr)> {
        let (stream, address) = self.socket.accept().await?;
        Ok((Accepted { stream, tls: self.tls.clone() }, address))
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener")
            .field("address", &self.address)
            .field("tls", &self.tls)
            .finish_non_exhaustive()
    }
}

/// A connection that has just come. If it is to have TLS, that has not begun.
#[derive(Debug)]
pub struct Accepted {
    stream: TcpStream,
    tls: Option<Arc<Credentials>>,
}

/// What the clients of a listener speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// RESP
    Redis,
    /// HTTP/1.1 or HTTP/2, as the client chooses.
    Http,
    /// HTTP/1.1 alone.
    Http1,
}

impl Accepted {
    /// The socket, to set it up.
    pub fn socket(&self) -> &TcpStream {
        &self.stream
    }

    /// Whether it is to have TLS.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The connection, once it can be used: at once without TLS. `None` if the client does not begin with TLS as it should,
    /// which the log tells. A client that speaks no TLS gets `advice`.
    pub async fn open(self, protocol: Protocol, advice: &[u8]) -> Option<MaybeTls<TcpStream>> {
        let Some(credentials) = self.tls else { return Some(MaybeTls::Plain(self.stream)) };
        let current = credentials.current();
        let config = match protocol {
            // Where no protocol is offered, clients speak HTTP/1.1.
            Protocol::Redis | Protocol::Http1 => &current.server,
            Protocol::Http => &current.http_server,
        };
        let peer = self.stream.peer_addr().ok();
        let opened = timeout(HANDSHAKE_TIMEOUT, Box::pin(begin(self.stream, config, advice))).await;
        let why = match opened {
            Ok(Ok(stream)) => {
                stream.peer_der().into_iter().for_each(|der| credentials.clients.note(der));
                return Some(stream);
            }
            Ok(Err(error)) if peers::has_left(&error) => {
                tracing::debug!(?peer, "a client has left before TLS was there");
                return None;
            }
            Ok(Err(error)) => peers::what_is_wrong(&error),
            Err(_) => "it took too long".to_owned(),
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
    Err(io::Error::new(io::ErrorKind::InvalidData, "it speaks no TLS, and this port nothing else"))
}

/// Whether the other side speaks TLS; waits until it has said something.
///
/// # Errors
/// If it goes away before.
pub(super) async fn begins_with_tls(stream: &mut TcpStream) -> io::Result<bool> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0] == HANDSHAKE),
    }
}

/// Sends the last words to somebody who may be gone, or not listen.
pub(super) async fn tell(stream: &mut TcpStream, words: &[u8]) {
    let reported = async {
        stream.write_all(words).await?;
        stream.shutdown().await?;
        // With something unread the system would reset the connection, and the words might not arrive.
        let mut rest = [0; 1024];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    if !matches!(timeout(REFUSAL_WRITE_TIMEOUT, reported).await, Ok(Ok(()))) {
        tracing::debug!("a connection without TLS did not take the reason");
    }
}
