//! The monitoring listener: serves `/metrics`, `/healthz` and `/readyz`, without authentication.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderValue, Method, Request, Response, StatusCode, header::CONTENT_TYPE};
use http_body_util::Full;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use meridian_proxy::ReadinessLevel;
use meridian_rt::{
    Backoff, Retry, blocking,
    net::{TcpListener, TcpStream},
};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::health::{HealthProbe, text};

/// The maximum number of concurrent connections. Further ones are closed at once, to leave the file descriptors to
/// clients.
const CONNECTIONS_MAX: usize = 64;
/// The maximum lifetime of a connection, which serves a single request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff after a failed accept. Without it, the loop would spin when file descriptors run out.
const ACCEPT_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(100));

/// The source of the metrics and the readiness of a process.
pub trait MonitoredProcess: Send + Sync + 'static {
    /// Renders all metrics, and returns the content type and the text. May block for milliseconds.
    fn metrics(&self) -> (&'static str, String);

    /// Whether clients can be served; the error says why not.
    fn ready(&self, level: ReadinessLevel) -> BoxFuture<'_, Result<(), String>>;
}

/// Serves metrics and health checks on `listener` until the runtime shuts down.
pub async fn serve_monitoring(listener: TcpListener, operated: Arc<dyn MonitoredProcess>) {
    let connections = TaskTracker::new();
    let mut retry = Retry::forever(ACCEPT_BACKOFF);
    loop {
        match listener.accept().await {
            Ok((stream, _)) if connections.len() < CONNECTIONS_MAX => {
                connections.spawn(serve(stream, Arc::clone(&operated)));
            }
            Ok((_, address)) => tracing::info!(%address, "too many metrics connections: closing the new one"),
            Err(error) => {
                tracing::info!(%error, "accept failed");
                retry.wait().await;
            }
        }
    }
}

async fn serve(stream: TcpStream, operated: Arc<dyn MonitoredProcess>) {
    let mut builder = Builder::new(TokioExecutor::new()).http1_only();
    builder.http1().timer(TokioTimer::new()).keep_alive(false);
    let service = service_fn(move |request| answer(Arc::clone(&operated), request).boxed());
    match timeout(CONNECTION_TIMEOUT, builder.serve_connection(TokioIo::new(stream), service)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "a metrics connection ended early"),
        Err(_) => tracing::debug!("a metrics connection timed out"),
    }
}

async fn answer(
    operated: Arc<dyn MonitoredProcess>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, _) = request.into_parts();
    let method = &head.method;
    let path = head.uri.path();
    if let Some(question) = HealthProbe::of(method, &head.uri) {
        return Ok(question.answer(|level| operated.ready(level)).await);
    }
    Ok(match path {
        "/metrics" if matches!(*method, Method::GET | Method::HEAD) => {
            let (kind, metrics) = blocking::in_place(|| operated.metrics());
            let mut response = text(StatusCode::OK, metrics);
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
            response
        }
        "/metrics" | "/healthz" | "/readyz" => {
            text(StatusCode::METHOD_NOT_ALLOWED, "the method must be GET or HEAD\n".to_owned())
        }
        _ => text(StatusCode::NOT_FOUND, "not found: use /metrics, /healthz or /readyz\n".to_owned()),
    })
}
