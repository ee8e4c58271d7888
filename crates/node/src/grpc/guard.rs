//! Enforces the rules of [`crate::grpc::access`] for the whole duration of each call, and logs refused calls and an
//! unprotected listener.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, task::Poll, time::Duration};

use futures_util::{StreamExt, stream};
use http_body_util::{BodyStream, StreamBody};
use meridian_rt::{
    clock::{self, Instant},
    net::{AUTHORIZATION, Bearer},
};
use meridian_topology::{ClusterMap, NodeId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Status, body::Body, codegen::http};

use crate::{
    grpc::access::{CallCredentials, GrpcCaller},
    node::NodeProcess,
};

/// Identical refusals are logged at most once per interval.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of distinct refusals logged per interval.
const REFUSALS_MAX: usize = 1000;

/// Checks the calls at the gRPC listener, and logs refusals.
pub(crate) struct AccessGuard {
    process: Arc<NodeProcess>,
    refusals: Mutex<BTreeMap<(Option<IpAddr>, String), Instant>>,
}

/// An admitted call, whose credentials are rechecked while it lasts.
pub(crate) struct AdmittedRpc {
    guard: Arc<AccessGuard>,
    credentials: CallCredentials,
    maps: Option<watch::Receiver<Arc<ClusterMap>>>,
}

impl AccessGuard {
    pub(crate) fn new(process: Arc<NodeProcess>) -> Arc<AccessGuard> {
        Arc::new(AccessGuard { process, refusals: Mutex::default() })
    }

    /// Admits a call, and stores its [`GrpcCaller`] in the request's extensions.
    ///
    /// # Errors
    /// If its credentials do not permit the call.
    pub(crate) fn admit(self: &Arc<Self>, request: &mut http::Request<Body>) -> Result<AdmittedRpc, Status> {
        let authorization = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let credentials = CallCredentials {
            remote: request.extensions().get().cloned().unwrap_or_default(),
            authorization: authorization.unwrap_or_default().to_owned(),
            path: request.uri().path().to_owned(),
            role: request
                .headers()
                .get(Bearer::ROLE_HEADER)
                .and_then(|role| role.to_str().ok()?.parse().ok()),
        };
        let maps = self.process.member.borrow().as_ref().map(|member| member.current_map.watch());
        request.extensions_mut().insert(self.check(&credentials)?);
        Ok(AdmittedRpc { guard: Arc::clone(self), credentials, maps })
    }

    fn check(&self, credentials: &CallCredentials) -> Result<GrpcCaller, Status> {
        let (map, this) = self.process.place();
        credentials.check(&self.process.options.secrets, &map, this, clock::wall_ms()).map_err(
            |(caller, reason)| {
                self.log_refusal(&caller, &credentials.path, &reason);
                Status::unauthenticated(reason)
            },
        )
    }

    fn log_refusal(&self, caller: &GrpcCaller, path: &str, reason: &str) {
        let call: String = path.rsplit('/').next().unwrap_or_default().chars().take(64).collect();
        let from = caller.remote().address.map(|address| address.ip());
        let now = Instant::now();
        let mut refusals = self.refusals.lock();
        refusals.retain(|_, logged_at| now < *logged_at + REFUSAL_LOG_INTERVAL);
        let refusal = (from, format!("{call} {reason}"));
        if refusals.len() >= REFUSALS_MAX || refusals.contains_key(&refusal) {
            return;
        }
        refusals.insert(refusal, now);
        let event = caller.event(&call, "", Vec::new()).denied();
        tracing::warn!(from = event.from, call, reason, "a call was refused");
        self.process.options.audit.conclude(event);
    }
}

impl AdmittedRpc {
    /// Wraps the response body to recheck the credentials whenever the map changes: a stream may last for days, and
    /// its credentials may be revoked meanwhile.
    pub(crate) fn follow(mut self, body: Body) -> Body {
        let mut frames = Some(BodyStream::new(body));
        Body::new(StreamBody::new(stream::poll_fn(move |cx| {
            if let Some(maps) = self.maps.as_mut().filter(|maps| maps.has_changed().unwrap_or(false)) {
                maps.mark_unchanged();
                if let Err(refused) = self.guard.check(&self.credentials) {
                    return Poll::Ready(frames.take().map(|_| Err(refused)));
                }
            }
            frames.as_mut().map_or(Poll::Ready(None), |frames| frames.poll_next_unpin(cx))
        })))
    }
}

impl NodeProcess {
    /// This process's map and node id; an empty map and `None` before it has joined a cluster.
    fn place(&self) -> (Arc<ClusterMap>, Option<NodeId>) {
        self.member
            .borrow()
            .as_ref()
            .map(|member| (member.current_map.map(), Some(member.id)))
            .unwrap_or_default()
    }

    /// Whether other machines can call this process without a credential.
    pub(crate) fn is_unprotected(&self) -> bool {
        let (map, this) = self.place();
        let has_tls = self.options.dialer.tls().is_some_and(|tls| tls.is_required());
        self.is_reachable && !has_tls && !self.options.secrets.are_required(&map, this)
    }

    /// Logs a warning whenever the listener becomes unprotected. Never returns.
    pub(crate) async fn warn_while_unprotected(&self) {
        let mut was_unprotected = false;
        loop {
            let is_unprotected = self.is_unprotected();
            match (is_unprotected, was_unprotected) {
                (true, false) if self.options.secrets.is_set() => tracing::warn!(
                    "cluster_secret is not required until all nodes have the same one, without cluster_secret_optional: \
                     until then anybody who reaches `listen` can administer the cluster and read all data"
                ),
                (true, false) => tracing::warn!(
                    "anybody who reaches `listen` can administer the cluster and read all data: set cluster_secret or node_cert"
                ),
                (false, true) => tracing::info!("callers at `listen` need a credential from now on"),
                _ => {}
            }
            was_unprotected = is_unprotected;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
