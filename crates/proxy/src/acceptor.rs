//! Accepts the connections of several listeners, and determines each client's address.

use std::{io, net::SocketAddr, time::Duration};

use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, select_all},
    stream::FuturesUnordered,
};
use meridian_command::ReplyError;
use meridian_rt::net::tls::{Accepted, SocketListener};
use tokio::time::{Instant, sleep_until};

use crate::{TrustedProxies, trusted_proxies::behind};

/// Backoff after a failed accept. Without free file descriptors an immediate retry would only spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The most connections whose PROXY header is awaited. Further ones of the balancers are closed.
const AWAITED_HEADERS_MAX: usize = 1024;
const MISSING_PROXY_HEADER: &[u8] =
    b"ERR connections from this address must begin with a PROXY header: see proxy_protocol_from";
/// For a header that was not seen before the connection was opened, because it came inside TLS or in pieces.
pub(crate) const LATE_PROXY_HEADER: ReplyError = ReplyError::new(
    "ERR unexpected PROXY header: it must precede the TLS handshake, and come from an address in proxy_protocol_from",
);
const UNEXPECTED_PROXY_HEADER: &[u8] =
    b"ERR unexpected PROXY header: add the load balancer's address to proxy_protocol_from";

/// Encodes an error line as the last message of a connection, in a listener's protocol.
pub type ErrorEncoder = fn(&[u8]) -> Vec<u8>;

/// A connection whose client is known.
#[derive(Debug)]
pub struct IncomingClient {
    /// The connection, after any PROXY header.
    pub accepted: Accepted,
    /// The client's address: the one in the PROXY header, or else the socket's peer.
    pub address: SocketAddr,
    /// The index of the listener.
    pub listener: usize,
}

/// The listeners of one protocol. Dropping it closes them.
pub struct ClientAcceptor {
    listeners: Vec<SocketListener>,
    trusted: TrustedProxies,
    encode_error: ErrorEncoder,
    awaited: FuturesUnordered<BoxFuture<'static, Option<IncomingClient>>>,
    /// No connection is accepted before this time.
    retry_at: Option<Instant>,
}

impl ClientAcceptor {
    /// Takes over the listeners, of which there must be at least one.
    pub fn new(
        listeners: Vec<SocketListener>,
        trusted: TrustedProxies,
        encode_error: ErrorEncoder,
    ) -> ClientAcceptor {
        ClientAcceptor { listeners, trusted, encode_error, awaited: FuturesUnordered::new(), retry_at: None }
    }

    /// Waits for the next client. Failed connections are logged and skipped. Cancel safe.
    pub async fn next(&mut self) -> IncomingClient {
        loop {
            tokio::select! {
                biased;
                Some(read) = self.awaited.next() => if let Some(client) = read {
                    return client;
                },
                accepted = accept(&self.listeners, self.retry_at) => match accepted {
                    Ok(client) if !self.trusted.sends_proxy_header(client.address.ip()) => return client,
                    Ok(client) if self.awaited.len() < AWAITED_HEADERS_MAX => {
                        self.awaited.push(read_header(client, self.encode_error).boxed());
                    }
                    Ok(client) => tracing::info!(peer = %client.address, "closed: too many PROXY headers are awaited"),
                    Err(error) => {
                        tracing::info!(%error, "accept failed");
                        self.retry_at = Some(Instant::now() + ACCEPT_RETRY_DELAY);
                    }
                },
            }
        }
    }
}

async fn accept(listeners: &[SocketListener], retry_at: Option<Instant>) -> io::Result<IncomingClient> {
    if let Some(at) = retry_at.filter(|at| *at > Instant::now()) {
        sleep_until(at).await;
    }
    let (accepted, listener, _) =
        select_all(listeners.iter().map(|listener| Box::pin(listener.accept()))).await;
    accepted.map(|(accepted, address)| IncomingClient { accepted, address, listener })
}

/// Waits for a connection's first bytes, and refuses it if they are a PROXY header, which must not be taken for commands.
pub async fn without_proxy_header(mut accepted: Accepted, encode_error: ErrorEncoder) -> Option<Accepted> {
    if !accepted.begins_with_proxy_header().await {
        return Some(accepted);
    }
    let peer = accepted.socket().peer_addr().ok();
    tracing::info!(?peer, "closed: a PROXY header from an address that is not in proxy_protocol_from");
    Box::pin(accepted.refuse(&encode_error(UNEXPECTED_PROXY_HEADER))).await;
    None
}

/// Reads the PROXY header of a balancer's connection. `None` if it has none, or has ended.
async fn read_header(mut client: IncomingClient, encode_error: ErrorEncoder) -> Option<IncomingClient> {
    let peer = client.address;
    match client.accepted.read_proxy_header().await {
        Ok(stated) => {
            let local = client.accepted.socket().local_addr().ok()?;
            client.address = stated.map_or(peer, |stated| behind(peer, local, stated));
            Some(client)
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::TimedOut) => {
            tracing::info!(%peer, %error, "closed: the address is in proxy_protocol_from, but sent no valid PROXY header");
            client.accepted.refuse(&encode_error(MISSING_PROXY_HEADER)).await;
            None
        }
        Err(error) => {
            tracing::debug!(%peer, %error, "a connection ended before its PROXY header");
            None
        }
    }
}
