//! The state that all databases of a process share.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use meridian_admin::AdminError;
use meridian_audit::Audit;
use meridian_doctor::{CheckScope, Diagnosis};
use meridian_router::Router;
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::Epoch;
use tokio_util::sync::CancellationToken;

use super::{
    databases::{Databases, InvalidationFanout},
    readiness::Readiness,
};
use crate::{
    ProcessSettings,
    auth::throttle::LoginThrottle,
    cluster::{departure::Departure, sentinel::quorum::QuorumWatch},
    config::Config,
    listener::BoundListener,
    replicas::Replicas,
    saving::SnapshotSaver,
};

/// How long a diagnosis is reused. It calls every node, and any tenant may ask for it.
const DIAGNOSIS_TTL: std::time::Duration = std::time::Duration::from_secs(1);

/// The identity of this process, for `INFO` and `HELLO`.
#[derive(Clone, Debug)]
pub struct ProcessIdentity {
    /// 40 random hexadecimal digits, generated at startup.
    pub run_id: String,
    /// The address that clients connect to.
    pub address: SocketAddr,
    /// The version of the binary.
    pub version: &'static str,
    /// The file that the process was configured from; empty if none.
    pub config_file: String,
}

impl ProcessIdentity {
    /// An identity with a fresh run id.
    pub fn new(version: &'static str, config_file: String) -> ProcessIdentity {
        let words = [meridian_rt::random::next_u64(), meridian_rt::random::next_u64()];
        let run_id =
            format!("{:016x}{:016x}{:08x}", words[0], words[1], meridian_rt::random::next_u64() as u32);
        let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        ProcessIdentity { run_id, address, version, config_file }
    }
}

/// The settings, the router and the services that exist once per process.
#[derive(derive_more::Debug)]
#[debug("ProcessState({identity:?})")]
pub struct ProcessState {
    pub(crate) identity: ProcessIdentity,
    pub(crate) config: Arc<Config>,
    /// The databases that this process serves.
    pub(crate) databases: Databases,
    pub(crate) caches: Arc<InvalidationFanout>,
    /// Throttles failed logins, across all databases.
    pub(crate) login_throttle: LoginThrottle,
    pub(crate) audit: Audit,
    pub(crate) router: Arc<Router>,
    /// Cancelled when connections should finish their in-flight commands and close.
    pub(crate) drain: CancellationToken,
    is_stopping: AtomicBool,
    is_leaving: AtomicBool,
    pub(crate) departure: Departure,
    pub(crate) readiness: Readiness,
    /// The process is not ready once one of them has expired.
    pub certificates: OnceLock<Vec<Arc<meridian_rt::net::tls::Credentials>>>,
    pub(crate) quorum: QuorumWatch,
    listeners: OnceLock<Vec<BoundListener>>,
    /// Writes snapshot files of the default database.
    pub(crate) saving: Arc<SnapshotSaver>,
    pub(crate) replicas: Arc<Replicas>,
    diagnosis: tokio::sync::Mutex<Option<(Instant, Arc<Diagnosis>)>>,
}

impl ProcessState {
    /// A process that serves no database yet.
    pub(crate) fn new(
        identity: ProcessIdentity,
        config: Config,
        router: Arc<Router>,
        audit: Audit,
    ) -> Arc<ProcessState> {
        Arc::new(ProcessState {
            identity,
            config: Arc::new(config),
            databases: Databases::default(),
            caches: InvalidationFanout::new(Arc::clone(&router)),
            login_throttle: LoginThrottle::default(),
            audit,
            router,
            drain: CancellationToken::new(),
            is_stopping: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            departure: Departure::default(),
            readiness: Readiness::default(),
            certificates: OnceLock::new(),
            quorum: QuorumWatch::default(),
            listeners: OnceLock::new(),
            saving: Arc::default(),
            replicas: Arc::default(),
            diagnosis: tokio::sync::Mutex::default(),
        })
    }

    /// The sockets for Redis clients. Empty until the process serves them.
    pub(crate) fn listeners(&self) -> &[BoundListener] {
        self.listeners.get().map_or(&[], Vec::as_slice)
    }

    /// Records the sockets for Redis clients. Only the first call has an effect.
    pub(crate) fn set_listeners(&self, listeners: Vec<BoundListener>) {
        self.listeners.get_or_init(|| listeners);
    }

    /// Fails the readiness check from now on, so that load balancers stop sending clients. They are still served.
    pub fn begin_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Whether [`ProcessState::begin_stopping`] was called.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Starts redirecting the clients of cluster listeners to other nodes. Called on a node that has transferred its
    /// leaderships and is shutting down.
    pub fn begin_redirecting_clients(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Whether [`ProcessState::begin_redirecting_clients`] was called.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// The audit log of the process.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// A client for administration, with the credentials of this process.
    pub fn admin(&self) -> meridian_admin::ClusterClient {
        self.router.admin()
    }

    /// The node in this process, if there is one.
    pub fn node(&self) -> Option<meridian_topology::NodeId> {
        self.router.node()
    }

    /// See [`Router::set_cluster_setting`].
    ///
    /// # Errors
    /// As there.
    pub async fn set_cluster_setting(
        &self,
        admin: &meridian_admin::ClusterClient,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), AdminError> {
        self.router.set_cluster_setting(admin, name, value).await
    }

    /// The findings of all checks of the cluster, at most a second old.
    ///
    /// # Errors
    /// As [`meridian_doctor::diagnose`].
    pub async fn diagnosis(&self) -> Result<Arc<Diagnosis>, AdminError> {
        let mut last = self.diagnosis.lock().await;
        if let Some((_, diagnosis)) = last.as_ref().filter(|(at, _)| at.elapsed() < DIAGNOSIS_TTL) {
            return Ok(Arc::clone(diagnosis));
        }
        let admin = self.admin();
        // With many databases the checks compute for long, which must not delay heartbeats.
        let diagnose =
            blocking::drive(async move { meridian_doctor::diagnose(&admin, CheckScope::Advice).await });
        let diagnosis = Arc::new(Box::pin(diagnose).await?);
        *last = Some((Instant::now(), Arc::clone(&diagnosis)));
        Ok(diagnosis)
    }

    /// Has the usage of this process recorded at once. Called while it stops.
    pub async fn record_final_usage(&self) {
        for usage in self.router.served().final_counters() {
            if let Err(error) = self.admin().record_final_usage(usage).await {
                return tracing::info!(%error, "the last usage counters may not have been recorded");
            }
        }
    }

    /// The settings in force.
    pub fn settings(&self) -> Arc<ProcessSettings> {
        self.config.load()
    }

    /// Whether protected mode is on: remote clients are rejected while the user `default` needs no password.
    pub(crate) fn is_protected(&self) -> bool {
        self.config.load().protected_mode.unwrap_or_else(|| {
            let map = self.router.map();
            // Epoch 0 means that there is no map yet: the cluster is still being bootstrapped.
            map.protected || map.epoch == Epoch(0)
        })
    }
}
