//! The listener: accepts connections, refuses those beyond the limit, and lets them finish at the end.

use std::{
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use meridian_command::ReplyError;
use meridian_proxy::{DatabaseState, accept_any, prepare};
use meridian_rt::{
    clock::Instant,
    net::{
        TcpStream,
        tls::{Accepted, Listener, MaybeTls, Protocol},
    },
};
use tokio::{
    io::AsyncWriteExt,
    time::{MissedTickBehavior, interval, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{hangup::HangupDetector, json, peer::HttpConnection};

/// How often killed clients and idle connections are looked for.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How often HTTP/2 clients are asked whether they are there.
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// Pause after a failed accept: out of file descriptors, accepting at once would only spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a refused connection may take to receive the reason.
const REFUSE_TIMEOUT: Duration = Duration::from_secs(1);
/// What a client without TLS is told where only TLS is spoken.
const USE_TLS: &[u8] = b"ERR this port speaks TLS only: use https://";

/// Listeners for HTTP clients.
pub struct Server {
    listeners: Vec<Listener>,
    db: Arc<DatabaseState>,
}

impl Server {
    /// Serves the clients of these listeners, who belong to the proxy that `shared` is of.
    pub fn new(listeners: Vec<Listener>, db: Arc<DatabaseState>) -> Server {
        Server { listeners, db }
    }

    /// Serves until `drain` is cancelled. Then nobody new is accepted, requests under way are answered, and who is not done
    /// after `shutdown-timeout` is cut off.
    pub fn run(self, drain: CancellationToken) -> BoxFuture<'static, ()> {
        async move {
            let Server { listeners, db } = self;
            let connections = TaskTracker::new();
            let mut peers: Vec<Weak<HttpConnection>> = Vec::new();
            let mut tick = interval(SWEEP_INTERVAL);
            tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for listener in &listeners {
                let (address, tls) = (listener.address(), listener.tls().is_some());
                tracing::info!(%address, tls, "listening for HTTP clients");
            }
            loop {
                tokio::select! {
                    biased;
                    () = drain.cancelled() => break,
                    _ = tick.tick() => {
                        let now = Instant::now();
                        peers.retain(|peer| peer.upgrade().inspect(|peer| peer.tidy(now)).is_some());
                    }
                    accepted = accept_any(&listeners) => match accepted {
                        Ok((accepted, _)) if db.exceeds_maxclients(connections.len()) => {
                            tokio::spawn(refuse(accepted));
                        }
                        Ok((accepted, address)) => match enter(&accepted, address, &db, &drain) {
                            Ok(peer) => {
                                peers.push(Arc::downgrade(&peer));
                                let is_cut = peer.is_cut.clone();
                                connections.spawn(is_cut.run_until_cancelled_owned(serve(accepted, peer, drain.clone())));
                            }
                            Err(error) => {
                                tracing::debug!(%error, %address, "connection closed before it was served");
                            }
                        },
                        Err(error) => {
                            tracing::info!(%error, "accept failed");
                            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                        }
                    },
                }
            }
            drop(listeners);
            connections.close();
            let drain_timeout = Duration::from_secs(db.process().settings().shutdown_timeout_seconds);
            if timeout(drain_timeout, connections.wait()).await.is_err() {
                tracing::info!(connections = connections.len(), "HTTP clients are cut off: not done in time");
            }
        }
        .boxed()
    }
}

/// Sets up a connection that has come from `address`.
fn enter(
    accepted: &Accepted,
    address: SocketAddr,
    db: &Arc<DatabaseState>,
    drain: &CancellationToken,
) -> io::Result<Arc<HttpConnection>> {
    let socket = accepted.socket();
    prepare(socket, db.process().settings().tcp_keepalive_seconds)?;
    Ok(HttpConnection::new(Arc::clone(db), address, socket.local_addr()?, drain.child_token()))
}

/// The answer to whatever is asked on a connection that is not served.
fn refusal(status: &str, error: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    json::error(error, &mut body);
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), &body].concat()
}

/// The connection, once it can be used.
async fn open(accepted: Accepted, protocol: Protocol) -> Option<MaybeTls<TcpStream>> {
    let advice = if accepted.is_tls() { refusal("400 Bad Request", USE_TLS) } else { Vec::new() };
    accepted.open(protocol, &advice).await
}

/// Tells a client that there are too many.
async fn refuse(accepted: Accepted) {
    let answer = refusal("503 Service Unavailable", ReplyError::MAX_CLIENTS.line());
    let told = async {
        let mut stream = open(accepted, Protocol::Http1).await.ok_or(io::ErrorKind::ConnectionAborted)?;
        stream.write_all(&answer).await?;
        stream.shutdown().await?;
        // With a request unread the system would reset the connection, and the client might not see the answer.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    if !matches!(timeout(REFUSE_TIMEOUT, told).await, Ok(Ok(_))) {
        tracing::debug!("a refused HTTP connection did not take the reason");
    }
}

/// Answers the requests of one connection.
async fn serve(accepted: Accepted, peer: Arc<HttpConnection>, drain: CancellationToken) {
    let (address, leaves) = (peer.address, peer.leaves.clone());
    let opened = tokio::select! {
        biased;
        opened = open(accepted, Protocol::Http) => opened,
        () = leaves.cancelled() => None,
    };
    let Some(stream) = opened else { return };
    let mut builder = Builder::new(TokioExecutor::new());
    // [`HttpConnection::tidy`] sees to the time that a client has for a request, for all at once: hyper would set a timer for each.
    builder.http1().header_read_timeout(None).half_close(true);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL);
    let asked = Arc::clone(&peer);
    // Boxed for the time of the request: hyper keeps room for the future as long as the connection lasts.
    let service = service_fn(move |request| Arc::clone(&asked).answer(request).boxed());
    let mut connection =
        pin!(builder.serve_connection(TokioIo::new(HangupDetector::new(stream, Arc::clone(&peer))), service));
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = leaves.cancelled() => {
            // At the end of the server its first request may be on its way.
            if !peer.has_asked() && !drain.is_cancelled() {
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
