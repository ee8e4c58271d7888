//! Provides sockets, and the gRPC channels and servers that run over them.

use std::{io, time::Duration};

use tonic::service::interceptor::InterceptedService;

mod bearer;
mod dialer;
mod keepalive;
mod partition;
mod ping_gate;
mod pool;
pub mod proxy_header;
#[cfg(feature = "sim")]
mod switched;
pub mod tls;
mod unconfirmed;

pub use bearer::{AUTHORIZATION, Bearer, sha256};
pub use dialer::{Dialer, RoundTrip};
pub use keepalive::KeepaliveStream;
pub use partition::Partitions;
pub use ping_gate::PingGate;
pub use pool::Pool;
use tls::{MaybeTls, PeerTls};

#[cfg(feature = "sim")]
pub use switched::{ReadHalf, TcpListener, TcpStream, WriteHalf, os_socket};
#[cfg(not(feature = "sim"))]
pub use tokio::net::{
    TcpListener, TcpStream,
    tcp::{OwnedReadHalf as ReadHalf, OwnedWriteHalf as WriteHalf},
};

/// The operating system's socket of a connection, for its options. Only a simulated connection has none.
#[cfg(not(feature = "sim"))]
#[inline]
pub fn os_socket(stream: &TcpStream) -> Option<&TcpStream> {
    Some(stream)
}

#[cfg(not(feature = "sim"))]
use register_anew as with_reported_input;
#[cfg(feature = "sim")]
use switched::with_reported_input;

/// Makes the first read of an accepted socket wait for the poller, which reports the input together with its end.
///
/// Tokio would try that read at once. The socket of a client that gave up in the accept queue would then seem open until the
/// poller's next turn, and its blocking command would take an element.
#[cfg_attr(
    not(feature = "sim"),
    expect(unused_qualifications, reason = "the simulation has another TcpStream")
)]
fn register_anew(stream: tokio::net::TcpStream) -> io::Result<tokio::net::TcpStream> {
    tokio::net::TcpStream::from_std(stream.into_std()?)
}

/// A gRPC channel whose calls carry the credential of this process.
pub type Channel = InterceptedService<tonic::transport::Channel, Bearer>;

/// The timeout for connecting to another process.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// A peer that has been silent for this long gets an HTTP/2 ping.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The same for a peer in another region, while nothing waits for its answer. That traffic costs money.
const DISTANT_IDLE_INTERVAL: Duration = Duration::from_secs(20);
/// A longer round trip is one between regions.
pub const DISTANT: Duration = Duration::from_millis(20);
/// A peer that does not answer a ping for this long counts as dead. The time starts when the ping has arrived, see
/// [`KeepaliveStream`].
const KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1000);
/// HTTP/2's own ping timeout, effectively disabled. It starts when the ping is queued, so it would close a slow link
/// in the middle of a large message.
const HTTP2_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3600);
/// The limit of calls that were cancelled before the server accepted them. Exceeding it closes the connection, with
/// the streams of all shards. A process that was paused for a second finds one or two cancelled vote requests per
/// shard, so the default of 20 would close the connection just as the process resumes.
const GIVEN_UP_CALLS: usize = 4096;
/// The flow-control window of an HTTP/2 stream, large enough never to stall on loopback or a 100 ms link.
const STREAM_WINDOW: u32 = 4 << 20;
/// The flow-control window of an HTTP/2 connection. The library allows half of it for unread messages, and charges at
/// least 256 bytes for each. Beyond that it closes the connection, with the streams of all shards. This size lets a
/// stream with a busy reader buffer 200,000 messages of 20 bytes.
const CONNECTION_WINDOW: u32 = 128 << 20;

/// Accepted connections of a listener, for [`tonic::transport::Server::serve_with_incoming`].
pub fn incoming(listener: TcpListener) -> impl tokio_stream::Stream<Item = io::Result<PingGate>> {
    Dialer::direct().incoming(listener)
}

fn accept_all(
    listener: TcpListener,
    tls: Option<PeerTls>,
    cuts: Option<Partitions>,
) -> tokio_stream::wrappers::ReceiverStream<io::Result<PingGate>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(16);
    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = sender.closed() => return,
            };
            let failed = accepted.is_err();
            let stream = accepted.and_then(|(stream, _)| stream.set_nodelay(true).map(|()| stream));
            if let Err(error) = &stream {
                tracing::info!(%error, "accept failed");
            }
            // A drill has severed all connections permanently, so the listener closes.
            let Ok(hold) = cuts.as_ref().map(|cuts| cuts.hold(None)).transpose() else { return };
            match (stream, &tls) {
                (Ok(stream), Some(tls)) => {
                    let sender = sender.clone();
                    let tls = tls.clone();
                    tokio::spawn(async move {
                        if let Some(stream) = tls.accept(stream, hold).await {
                            // The server may have stopped during the handshake.
                            let _ = sender.send(Ok(PingGate::of_server(stream))).await;
                        }
                    });
                }
                (stream, _) => {
                    let watched = |stream| KeepaliveStream::new(stream, KEEPALIVE_TIMEOUT).held_by(hold);
                    let stream = stream.map(|stream| PingGate::of_server(MaybeTls::Plain(watched(stream))));
                    if sender.send(stream).await.is_err() {
                        return;
                    }
                }
            }
            if failed {
                // Backs off: if file descriptors are exhausted, an immediate retry would only spin.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(receiver)
}

/// Whether a connection from `peer` to `local` stays on this machine.
pub fn is_same_host(peer: std::net::IpAddr, local: std::net::IpAddr) -> bool {
    peer.to_canonical().is_loopback() || peer == local
}

/// A server builder with the windows and keepalives that [`channel`] expects.
pub fn server() -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(HTTP2_KEEPALIVE_INTERVAL))
        .http2_max_pending_accept_reset_streams(Some(GIVEN_UP_CALLS))
}

/// A channel to `host:port` that connects on first use and reconnects by itself.
///
/// # Errors
/// If the address is not a `host:port`.
pub fn channel(address: &str) -> Result<Channel, tonic::transport::Error> {
    Dialer::direct().channel(address)
}
