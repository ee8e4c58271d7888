//! Enforces the rules of [`crate::grpc::access`] for the whole duration of each call, limits failed logins, and logs
//! refused calls and an unprotected listener.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use http_body_util::{BodyStream, StreamBody};
use meridian_admin::{ErrorKind, credentials::LoginThrottle};
use meridian_router::LEASE_DURATION;
use meridian_rt::{
    Backoff, Retry,
    clock::{self, Instant},
    net::{AUTHORIZATION, Bearer},
};
use meridian_topology::{ClusterMap, Epoch, Feature, NodeId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Status, body::Body, codegen::http};

use crate::{
    grpc::{
        access::{CallCredentials, CallRefusal, GrpcCaller, RequestCheck},
        window,
    },
    member::Member,
    node::NodeProcess,
};

/// How long the name of a node may take to resolve, before its call is throttled like any other.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Identical refusals are logged at most once per interval.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How often a call that waits for the map's lease looks again.
const LEASE_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(5));
/// The maximum number of distinct refusals logged per interval.
const REFUSALS_MAX: usize = 1000;

const PROTECTED: &str = "the node runs in protected mode, and refuses other machines: give all nodes the same \
     cluster_secret or certificates (node_cert), or in a trusted network set protected_mode = \"no\"";

/// Checks the calls at the gRPC listener, and logs refusals.
pub(crate) struct AccessGuard {
    process: Arc<NodeProcess>,
    refusals: Mutex<BTreeMap<(Option<IpAddr>, String), Instant>>,
    /// Used until the process is a member, which has its own.
    early_logins: LoginThrottle,
}

/// An admitted call, whose credentials are rechecked while it lasts.
#[derive(Clone)]
pub(crate) struct AdmittedRpc {
    guard: Arc<AccessGuard>,
    credentials: CallCredentials,
    maps: Option<watch::Receiver<Arc<ClusterMap>>>,
    /// The expiry of its token, in Unix milliseconds.
    expires_ms: Option<u64>,
}

impl AccessGuard {
    pub(crate) fn new(process: Arc<NodeProcess>) -> Arc<AccessGuard> {
        Arc::new(AccessGuard { process, refusals: Mutex::default(), early_logins: LoginThrottle::default() })
    }

    /// Admits a call, and stores its [`GrpcCaller`] in the request's extensions. The request's body fails once the caller is
    /// no longer valid.
    ///
    /// # Errors
    /// If its credentials or its release do not permit the call.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        request: &mut http::Request<Body>,
    ) -> Result<AdmittedRpc, Status> {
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
        let authenticated = self.authenticate(&credentials);
        self.throttle(&credentials, authenticated.is_ok()).await?;
        let caller = self.authorize(&credentials, authenticated)?;
        let format = self.process.place().0.format;
        if let Err(reason) = window::check_call(format, &credentials.path, request.headers()) {
            self.log_refusal(&caller, &credentials.path, &reason);
            return Err(Status::failed_precondition(reason));
        }
        let check = credentials.request_check(&caller);
        let call = AdmittedRpc { guard: Arc::clone(self), credentials, maps, expires_ms: caller.expires_ms };
        request.extensions_mut().insert(caller);
        if check != RequestCheck::None {
            let body = std::mem::replace(request.body_mut(), Body::empty());
            *request.body_mut() = call.clone().gate(body, check);
        }
        Ok(call)
    }

    fn authenticate(&self, credentials: &CallCredentials) -> Result<GrpcCaller, CallRefusal> {
        let (map, this) = self.process.place();
        let caller = credentials.authenticate(&self.process.options.secrets, &map, this, clock::wall_ms())?;
        let is_anonymous = credentials.remote.certificate.is_none() && credentials.token().is_none();
        if is_anonymous && credentials.remote.is_foreign && self.process.refuses_other_machines(&map) {
            return Err((caller, PROTECTED.to_owned()));
        }
        Ok(caller)
    }

    fn authorize(
        &self,
        credentials: &CallCredentials,
        authenticated: Result<GrpcCaller, CallRefusal>,
    ) -> Result<GrpcCaller, Status> {
        authenticated.and_then(|caller| credentials.authorize(caller)).map_err(|(caller, reason)| {
            self.log_refusal(&caller, &credentials.path, &reason);
            Status::unauthenticated(reason)
        })
    }

    /// Whether the host name of a node leads to this address.
    async fn is_of_named_node(&self, from: IpAddr) -> bool {
        let map = self.process.place().0;
        let lookups = map.nodes.values().map(|node| async {
            let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(&node.address)).await;
            found.into_iter().flatten().flatten().any(|address| address.ip().to_canonical() == from)
        });
        futures_util::future::join_all(lookups).await.contains(&true)
    }

    /// Waits for the turn of a call that may be a guess. Valid tokens and certificates cannot be guessed, and the correct
    /// secret from the address of a node never waits, so that no attacker can cut nodes apart.
    async fn throttle(&self, credentials: &CallCredentials, is_right: bool) -> Result<(), Status> {
        let CallCredentials { remote, authorization, .. } = credentials;
        if authorization.is_empty() {
            return Ok(());
        }
        let Some(from) = remote.address else { return Ok(()) };
        let from = from.ip().to_canonical();
        let is_of_node = || {
            let is_there =
                |address: &str| address.parse().is_ok_and(|address: SocketAddr| address.ip() == from);
            self.process.place().0.nodes.values().any(|node| is_there(&node.address))
        };
        if is_right && (remote.certificate.is_some() || credentials.token().is_some() || is_of_node()) {
            return Ok(());
        }
        let member = self.process.member.borrow().clone();
        let logins = member.as_ref().map_or(&self.early_logins, |member| &member.logins);
        let turn = logins.note(from, b"", authorization.as_bytes(), is_right, Instant::now());
        drop(member);
        if !turn.delay.is_zero() {
            if is_right && self.is_of_named_node(from).await {
                return Ok(());
            }
            tokio::time::sleep(turn.delay).await;
        }
        if turn.is_refused {
            Err(ErrorKind::Denied.attach(Status::resource_exhausted(
                "too many failed logins from this address: try again later",
            )))
        } else {
            Ok(())
        }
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
    /// Checks the credentials again, if the map has changed or the token has expired.
    fn recheck(&mut self) -> Result<(), Status> {
        let changed = self.maps.as_mut().filter(|maps| maps.has_changed().unwrap_or(false));
        let is_due = changed.map(watch::Receiver::mark_unchanged).is_some()
            || self.expires_ms.is_some_and(|expires_ms| expires_ms <= clock::wall_ms());
        if is_due {
            self.guard.authorize(&self.credentials, self.guard.authenticate(&self.credentials)).map(drop)
        } else {
            Ok(())
        }
    }

    async fn confirm(&mut self, check: RequestCheck) -> Result<(), Status> {
        let member = self.guard.process.member.borrow().clone();
        if let Some(member) = member
            && check == RequestCheck::Leased
        {
            member.confirm_map().await?;
        }
        self.recheck()
    }

    /// Wraps the request body, so that each of its parts and its end reach the handler only after a check: the caller decides
    /// when they arrive.
    fn gate(self, body: Body, check: RequestCheck) -> Body {
        let frames = stream::unfold(Some((self, BodyStream::new(body))), move |open| async move {
            let (mut call, mut frames) = open?;
            let frame = frames.next().await;
            match call.confirm(check).await {
                Ok(()) => Some((frame?, Some((call, frames)))),
                Err(refused) => Some((Err(refused), None)),
            }
        });
        Body::new(StreamBody::new(frames.fuse()))
    }

    /// Wraps the response body to recheck the credentials: a stream may last for days, and its credentials may be revoked or
    /// expire meanwhile.
    pub(crate) fn follow(mut self, body: Body) -> Body {
        let mut frames = Some(BodyStream::new(body));
        Body::new(StreamBody::new(stream::poll_fn(move |cx| {
            if let Err(refused) = self.recheck() {
                return Poll::Ready(frames.take().map(|_| Err(refused)));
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

    /// Whether protected mode is in force. It is before the process has a map.
    fn refuses_other_machines(&self, map: &ClusterMap) -> bool {
        self.options.is_protected && (map.epoch == Epoch(0) || map.format.has(Feature::ProtectedListen))
    }

    /// Whether other machines can call this process without a credential.
    pub(crate) fn is_unprotected(&self) -> bool {
        let (map, this) = self.place();
        let has_tls = self.options.dialer.tls().is_some_and(|tls| tls.is_required());
        self.is_reachable
            && !has_tls
            && !self.refuses_other_machines(&map)
            && !self.options.secrets.are_required(&map, this)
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
                (true, false) if self.options.is_protected => tracing::warn!(
                    "anybody who reaches `listen` can administer the cluster and read all data, so the upgrade waits: \
                     set cluster_secret or node_cert, or protected_mode = \"no\""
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

impl Member {
    /// Waits until this node's map is confirmed to have every revocation.
    ///
    /// # Errors
    /// If no other node answers in time.
    pub(crate) async fn confirm_map(&self) -> Result<(), Status> {
        let mut retry = Retry::within(LEASE_BACKOFF, LEASE_DURATION);
        while self.peer_table.reachable_epoch().is_none_or(|epoch| self.current_map.map().epoch < epoch) {
            if retry.next_poll().await.is_err() {
                let reason =
                    "this node reaches no other, so it cannot confirm that the credential is still valid";
                return Err(ErrorKind::NotApplied.attach(Status::unavailable(reason)));
            }
        }
        Ok(())
    }
}
