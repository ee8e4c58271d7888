//! Sockets, and gRPC channels over them.

use std::{io, time::Duration};

use tonic::service::interceptor::InterceptedService;

mod bearer;
mod dialer;
mod keepalive;
mod partition;
mod pool;
pub mod tls;
mod unconfirmed;

pub use bearer::{AUTHORIZATION, Bearer, sha256};
pub use dialer::{Dialer, RoundTrip};
pub use keepalive::KeepaliveStream;
pub use partition::Partitions;
pub use pool::Pool;
use tls::{MaybeTls, PeerTls};

#[cfg(not(feature = "sim"))]
pub use tokio::net::{
    TcpListener, TcpStream,
    tcp::{OwnedReadHalf as ReadHalf, OwnedWriteHalf as WriteHalf},
};
#[cfg(feature = "sim")]
pub use turmoil::net::{
    TcpListener, TcpStream,
    tcp::{OwnedReadHalf as ReadHalf, OwnedWriteHalf as WriteHalf},
};

/// A gRPC channel whose calls carry the credential of this process.
pub type Channel = InterceptedService<tonic::transport::Channel, Bearer>;

/// How long a connection between processes may take to be made.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// A peer that is silent for this long is asked whether it is there.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// A peer that does not answer for this long is gone. The time runs from when the question is there, see [`KeepaliveStream`].
const KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1000);
/// HTTP/2 counts from when it asks, and would close a slow link in the middle of a large message.
const HTTP2_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3600);
/// Calls that a caller has given up before the server looked at them. Beyond this the connection is closed, and with it
/// the streams of all shards. A process that stood still for a second finds a vote or two of every shard: by default 20
/// were enough to lose the connection again just then.
const GIVEN_UP_CALLS: usize = 4096;
/// Flow-control window of an HTTP/2 stream: large enough that it never waits on loopback or a 100 ms link.
const STREAM_WINDOW: u32 = 4 << 20;
/// That of a connection. Half of it is what unread messages may cost, and the shortest cost 256 bytes each; beyond that the
/// library closes the connection, and with it the streams of all shards. A stream whose reader is busy may hold 200,000
/// messages of 20 bytes.
const CONNECTION_WINDOW: u32 = 128 << 20;

/// Accepted connections of a listener, for [`tonic::transport::Server::serve_with_incoming`].
pub fn incoming(
    listener: TcpListener,
) -> impl tokio_stream::Stream<Item = io::Result<MaybeTls<KeepaliveStream>>> {
    Dialer::direct().incoming(listener)
}

fn accept_all(
    listener: TcpListener,
    tls: Option<PeerTls>,
    cuts: Option<Partitions>,
) -> tokio_stream::wrappers::ReceiverStream<io::Result<MaybeTls<KeepaliveStream>>> {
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
            // Severed for good: from here on the listener is closed.
            let Ok(hold) = cuts.as_ref().map(|cuts| cuts.hold(None)).transpose() else { return };
            match (stream, &tls) {
                (Ok(stream), Some(tls)) => {
                    let (sender, tls) = (sender.clone(), tls.clone());
                    tokio::spawn(async move {
                        if let Some(stream) = tls.accept(stream, hold).await {
                            // The server may have ended meanwhile.
                            let _ = sender.send(Ok(stream)).await;
                        }
                    });
                }
                (stream, _) => {
                    let watched = |stream| KeepaliveStream::new(stream, KEEPALIVE_TIMEOUT).held_by(hold);
                    let stream = stream.map(|stream| MaybeTls::Plain(watched(stream)));
                    if sender.send(stream).await.is_err() {
                        return;
                    }
                }
            }
            if failed {
                // Out of file descriptors: accepting at once would only spin.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(receiver)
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
/// If the address is no `host:port`.
pub fn channel(address: &str) -> Result<Channel, tonic::transport::Error> {
    Dialer::direct().channel(address)
}
