//! The HTTP accept loop: serves connections, rejects those beyond `maxclients`, and drains them at shutdown.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Weak},
    task::{Poll, Waker},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use meridian_command::ReplyError;
use meridian_proxy::{ClientAcceptor, DatabaseState, IncomingClient, prepare, without_proxy_header};
use meridian_rt::{
    clock::Instant,
    net::{
        TcpStream,
        tls::{Accepted, ApplicationProtocol, MaybeTls, SocketListener},
    },
};
use tokio::{
    io::AsyncWriteExt,
    time::{MissedTickBehavior, interval, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{hangup::HangupDetector, json, peer::HttpConnection};

/// The interval between checks for killed clients and idle connections.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between keep-alive pings to HTTP/2 clients.
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a rejected connection may take to receive its error response.
const REFUSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The error for a plaintext request to a TLS port.
const USE_TLS: &[u8] = b"ERR this port speaks TLS only: use https://";

/// The server for the HTTP listeners of a proxy.
pub struct HttpServer {
    listeners: Vec<SocketListener>,
    db: Arc<DatabaseState>,
}

impl HttpServer {
    /// Creates a server for `listeners`. `db` is the default database of the proxy that executes the commands.
    pub fn new(listeners: Vec<SocketListener>, db: Arc<DatabaseState>) -> HttpServer {
        HttpServer { listeners, db }
    }

    /// Serves until `drain` is cancelled. Then stops accepting, and waits up to `shutdown-timeout` for the requests in
    /// flight to complete.
    pub fn run(self, drain: CancellationToken) -> BoxFuture<'static, ()> {
        async move {
            let HttpServer { listeners, db } = self;
            let connections = TaskTracker::new();
            let mut peers: Vec<Weak<HttpConnection>> = Vec::new();
            let mut tick = interval(SWEEP_INTERVAL);
            tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for listener in &listeners {
                let address = listener.address();
                let tls = listener.tls().is_some();
                tracing::info!(%address, tls, "listening for HTTP clients");
            }
            let trusted = db.process().settings().trusted_proxies.clone();
            let mut acceptor = ClientAcceptor::new(listeners, trusted, bad_request);
            loop {
                tokio::select! {
                    biased;
                    () = drain.cancelled() => break,
                    _ = tick.tick() => {
                        let now = Instant::now();
                        peers.retain(|peer| peer.upgrade().inspect(|peer| peer.tidy(now)).is_some());
                    }
                    IncomingClient { accepted, address, .. } = acceptor.next() => {
                        if db.exceeds_maxclients(connections.len()) {
                            tokio::spawn(refuse(accepted));
                            continue;
                        }
                        match enter(&accepted, address, &db, &drain) {
                            Ok(peer) => {
                                peers.push(Arc::downgrade(&peer));
                                let is_cut = peer.is_cut.clone();
                                connections.spawn(is_cut.run_until_cancelled_owned(serve(accepted, peer, drain.clone())));
                            }
                            Err(error) => tracing::debug!(%error, %address, "connection closed before it was served"),
                        }
                    }
                }
            }
            drop(acceptor);
            connections.close();
            let drain_timeout = Duration::from_secs(db.process().settings().shutdown_timeout_seconds);
            if timeout(drain_timeout, connections.wait()).await.is_err() {
                tracing::info!(connections = connections.len(), "timed out draining HTTP clients");
            }
        }
        .boxed()
    }
}

/// Configures the socket of a connection accepted from `address`, and creates the connection's state.
fn enter(
    accepted: &Accepted,
    address: SocketAddr,
    db: &Arc<DatabaseState>,
    drain: &CancellationToken,
) -> io::Result<Arc<HttpConnection>> {
    let socket = accepted.socket();
    prepare(socket, db.process())?;
    Ok(HttpConnection::new(Arc::clone(db), address, socket.local_addr()?, drain.child_token()))
}

/// A raw HTTP/1.1 error response for a rejected connection, sent regardless of its request.
fn refusal(status: &str, error: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    json::error(error, &mut body);
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), &body].concat()
}

fn bad_request(error: &[u8]) -> Vec<u8> {
    refusal("400 Bad Request", error)
}

/// Completes the TLS handshake, if the listener uses TLS. `None` if it fails.
async fn open(accepted: Accepted, protocol: ApplicationProtocol) -> Option<MaybeTls<TcpStream>> {
    let advice = if accepted.is_tls() { bad_request(USE_TLS) } else { Vec::new() };
    accepted.open(protocol, &advice).await
}

/// Rejects a connection beyond `maxclients` with a 503 response.
async fn refuse(accepted: Accepted) {
    let answer = refusal("503 Service Unavailable", ReplyError::MAX_CLIENTS.line());
    let respond = async {
        let mut stream =
            open(accepted, ApplicationProtocol::Http1).await.ok_or(io::ErrorKind::ConnectionAborted)?;
        stream.write_all(&answer).await?;
        stream.shutdown().await?;
        // Closing with unread data would reset the connection, and the client might lose the response.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    if !matches!(timeout(REFUSE_TIMEOUT, respond).await, Ok(Ok(_))) {
        tracing::debug!("could not send the error to a rejected HTTP connection");
    }
}

/// Waits for a cancellation in a task that is polled for every request. The token's own future registers again at each poll.
async fn cancelled(token: &CancellationToken) {
    let mut cancelled = pin!(token.cancelled());
    let mut registered: Option<Waker> = None;
    poll_fn(|cx| {
        if registered.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) && !token.is_cancelled() {
            return Poll::Pending;
        }
        registered = Some(cx.waker().clone());
        cancelled.as_mut().poll(cx)
    })
    .await;
}

/// Answers the requests of one connection.
async fn serve(accepted: Accepted, peer: Arc<HttpConnection>, drain: CancellationToken) {
    let address = peer.address;
    let leaves = peer.leaves.clone();
    let opening =
        async { open(without_proxy_header(accepted, bad_request).await?, ApplicationProtocol::Http).await };
    let opened = tokio::select! {
        biased;
        opened = opening => opened,
        () = leaves.cancelled() => None,
    };
    let Some(stream) = opened else { return };
    let mut builder = Builder::new(TokioExecutor::new());
    // [`HttpConnection::tidy`] enforces the request timeouts in one sweep over all connections, whereas hyper would
    // set a timer for each request.
    builder.http1().header_read_timeout(None).half_close(true);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL);
    let asked = Arc::clone(&peer);
    // The future is boxed, so that it takes memory only during a request: hyper reserves its size for the life of the
    // connection.
    let service = service_fn(move |request| Arc::clone(&asked).answer(request));
    let mut connection =
        pin!(builder.serve_connection(TokioIo::new(HangupDetector::new(stream, Arc::clone(&peer))), service));
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = cancelled(&leaves) => {
            // Close an unused connection at once, except at server shutdown, when its first request may be in transit.
            if !peer.has_had_request() && !drain.is_cancelled() {
                tracing::debug!(%address, "an HTTP connection has ended without a request");
                return;
            }
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, %address, "an HTTP connection has ended early");
    }
}
