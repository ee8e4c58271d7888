//! Creates gRPC channels to other processes, optionally with TLS, injected partitions or emulated latency.

use std::{io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream},
    sync::mpsc,
    time::Instant,
};
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, ServiceExt};

use super::{
    Bearer, CONNECT_TIMEOUT, CONNECTION_WINDOW, HTTP2_KEEPALIVE_INTERVAL, KEEPALIVE_INTERVAL,
    KEEPALIVE_TIMEOUT, KeepaliveStream, PingGate, STREAM_WINDOW, TcpListener, TcpStream, accept_all,
    partition::{PartitionGuard, Partitions},
    tls::{MaybeTls, PeerTls},
};
use crate::simulation;

/// The maximum number of chunks in flight in one direction of an emulated link.
const CHUNKS_UNDER_WAY: usize = 16 << 10;
/// The maximum size of a chunk.
const CHUNK_BYTES: usize = 64 << 10;
/// How late a timer typically fires: both its ticks and the underlying wait have a granularity of a millisecond.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// The round trips that connecting with TLS may take: three instead of one, and one more for the plaintext fallback if
/// TLS is optional.
const TLS_ROUND_TRIPS: u32 = 4;

/// Returns the emulated round-trip time to an address. Zero when a channel is created disables emulation for that
/// channel. Any other value may change during a connection.
pub type RoundTrip = Arc<dyn Fn(&str) -> Duration + Send + Sync>;

/// The settings with which this process connects to others.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Dialer({tls:?}, {cuts:?}, {bearer:?})")]
pub struct Dialer {
    round_trip: Option<RoundTrip>,
    tls: Option<PeerTls>,
    cuts: Option<Partitions>,
    bearer: Bearer,
}

impl Dialer {
    /// A dialer without TLS or emulated latency.
    pub fn direct() -> Dialer {
        Dialer::default()
    }

    /// Emulates latency: delays each direction by half of the round-trip time, and preserves order. Not compatible
    /// with TLS.
    #[must_use]
    pub fn emulating(self, round_trip: RoundTrip) -> Dialer {
        Dialer { round_trip: Some(round_trip), ..self }
    }

    /// A dialer with TLS, and without emulated latency.
    pub fn encrypting(tls: PeerTls) -> Dialer {
        Dialer { tls: Some(tls), ..Dialer::default() }
    }

    /// Lets drills cut this dialer's connections through `cuts`.
    #[must_use]
    pub fn with_cuts(self, cuts: Partitions) -> Dialer {
        Dialer { cuts: Some(cuts), ..self }
    }

    /// Adds a credential to every call.
    #[must_use]
    pub fn bearing(self, bearer: Bearer) -> Dialer {
        Dialer { bearer, ..self }
    }

    /// The handle for injecting partitions, if this dialer has one.
    pub fn cuts(&self) -> Option<&Partitions> {
        self.cuts.as_ref()
    }

    /// The TLS settings, if TLS is enabled.
    pub fn tls(&self) -> Option<&PeerTls> {
        self.tls.as_ref()
    }

    /// Accepts connections on `listener`, with the same TLS settings as outgoing ones, for
    /// [`tonic::transport::Server::serve_with_incoming`].
    pub fn incoming(
        &self,
        listener: TcpListener,
    ) -> impl tokio_stream::Stream<Item = io::Result<PingGate>> + use<> {
        accept_all(listener, self.tls.clone(), self.cuts.clone())
    }

    /// A channel to `host:port` that connects on first use and reconnects by itself.
    ///
    /// # Errors
    /// If the address is not a `host:port`.
    pub fn channel(&self, address: &str) -> Result<super::Channel, tonic::transport::Error> {
        Ok(super::Channel::new(self.transport(address)?, self.bearer.clone()))
    }

    fn transport(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_while_idle(true);
        let cuts = self.cuts.clone();
        // An address without latency skips the emulated link, which would add overhead to each message.
        let far = self.round_trip.as_ref().filter(|round_trip| !round_trip(address).is_zero());
        if let Some(round_trip) = far {
            let distance = round_trip(address);
            let endpoint = endpoint
                .connect_timeout(CONNECT_TIMEOUT + distance * 2)
                .keep_alive_timeout(KEEPALIVE_TIMEOUT + distance * 2);
            return Ok(connect_far(endpoint, address, Arc::clone(round_trip), cuts));
        }
        let round_trips = if self.tls.is_some() { TLS_ROUND_TRIPS } else { 1 };
        let endpoint = endpoint
            .keep_alive_timeout(HTTP2_KEEPALIVE_INTERVAL)
            .connect_timeout(CONNECT_TIMEOUT * round_trips);
        let dialer = self.clone();
        let address = address.to_owned();
        Ok(endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: http::Uri| {
            let dialer = dialer.clone();
            let address = address.clone();
            async move { dialer.connect(&address, uri).await.map(PingGate::of_client).map(TokioIo::new) }
        })))
    }

    async fn connect(&self, address: &str, uri: http::Uri) -> Result<MaybeTls<KeepaliveStream>, BoxError> {
        if let Some(tls) = &self.tls {
            let held = hold(self.cuts.as_ref(), address)?;
            match tls.connect(address, dial(address, uri.clone()).await?, held).await {
                Err(_) if !tls.is_required() => {}
                connected => return Ok(connected?),
            }
        }
        let held = hold(self.cuts.as_ref(), address)?;
        Ok(MaybeTls::Plain(KeepaliveStream::new(dial(address, uri).await?, KEEPALIVE_TIMEOUT).held_by(held)))
    }
}

/// The partition guard for a new connection to an address, if partitions can be injected.
///
/// # Errors
/// If the address is currently cut off.
fn hold(cuts: Option<&Partitions>, address: &str) -> io::Result<Option<PartitionGuard>> {
    cuts.map(|cuts| cuts.hold(Some(address))).transpose()
}

#[cfg_attr(not(feature = "sim"), expect(clippy::useless_conversion, reason = "only `sim` wraps the socket"))]
async fn dial(address: &str, uri: http::Uri) -> Result<TcpStream, BoxError> {
    if simulation::is_active() {
        return Ok(TcpStream::connect(address).await?);
    }
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    Ok(connector.oneshot(uri).await?.into_inner().into())
}

fn connect_far(
    endpoint: Endpoint,
    address: &str,
    round_trip: RoundTrip,
    cuts: Option<Partitions>,
) -> Channel {
    let address = address.to_owned();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
        let address = address.clone();
        let round_trip = Arc::clone(&round_trip);
        let cuts = cuts.clone();
        async move {
            let hold = hold(cuts.as_ref(), &address)?;
            let stream = TcpStream::connect(address.clone()).await?;
            stream.set_nodelay(true)?;
            // Emulates the TCP handshake.
            tokio::time::sleep(round_trip(&address)).await;
            Ok::<_, io::Error>(TokioIo::new(stretch(stream, move || round_trip(&address) / 2, hold)))
        }
    }))
}

/// Wraps a stream so that its bytes are delayed by `one_way` in each direction, until `hold` cuts it. Must be called
/// inside a tokio runtime.
fn stretch(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    one_way: impl Fn() -> Duration + Send + Sync + 'static,
    hold: Option<PartitionGuard>,
) -> DuplexStream {
    let (near, far) = tokio::io::duplex(CHUNK_BYTES);
    let (from_peer, to_peer) = tokio::io::split(stream);
    let (from_here, to_here) = tokio::io::split(far);
    let both = async move {
        tokio::join!(carry(from_here, to_peer, &one_way), carry(from_peer, to_here, &one_way));
    };
    tokio::spawn(async move {
        match hold {
            None => both.await,
            Some(hold) => tokio::select! {
                () = both => {}
                () = hold.ended() => {}
            },
        }
    });
    near
}

async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    one_way: &impl Fn() -> Duration,
) {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Bytes)>(CHUNKS_UNDER_WAY);
    let read = async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES);
            // An error is treated as the end of the stream, so the other side sees the link closed.
            let count = from.read_buf(&mut buffer).await.unwrap_or(0);
            let due = Instant::now() + one_way();
            if count == 0 || sender.send((due, buffer.split().freeze())).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, bytes)) = receiver.recv().await {
            tokio::time::sleep_until(due - TIMER_RESOLUTION).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
        // The peer may have closed already.
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bytes_arrive_late_and_in_order() {
        let (mut server, socket) = tokio::io::duplex(CHUNK_BYTES);
        let mut client = stretch(socket, || Duration::from_millis(40), None);
        let start = Instant::now();
        client.write_all(b"ping").await.unwrap();
        client.write_all(b"pong").await.unwrap();
        let mut bytes = [0; 8];
        server.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"pingpong");
        assert!(start.elapsed() >= Duration::from_millis(40) - TIMER_RESOLUTION);
        server.write_all(b"x").await.unwrap();
        client.read_exact(&mut bytes[..1]).await.unwrap();
        assert!(start.elapsed() >= Duration::from_millis(80) - TIMER_RESOLUTION * 2);
        drop(client);
        assert_eq!(server.read(&mut bytes).await.unwrap(), 0);
    }
}
