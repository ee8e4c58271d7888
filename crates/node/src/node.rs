//! Starts and stops a storage node, and takes it from an empty data directory to membership in a cluster.
//!
//! A data directory belongs permanently to one node of one cluster. A process with an unclaimed directory waits to be
//! initialised, or joins through its seed addresses; from then on the directory holds its identity. Nothing here is
//! global, so one OS process can run several nodes.

use crate::shard::CacheSize;
use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use meridian_audit::Audit;
use meridian_meta::{control, state::CommandRejection};
use meridian_proto::{
    admin::{JoinRequest, admin_service_server::SERVICE_NAME},
    convert::{bytes_of_u128, u128_of_bytes},
    meta::{self, command::Kind},
};
use meridian_raft::{SNAPSHOT_LOG_BYTES, Timing};
use meridian_router::local::Replicas;
use meridian_rt::{
    Backoff, Retry, blocking,
    clock::{self, Instant},
    disk::Disk,
    net::{self, Dialer, TcpListener, tls},
    random,
};
use meridian_storage::{DataDir, Identity, Keyring, LogOptions, OpenError, Storage, durable};
use meridian_topology::{
    ClusterId, ClusterMap, ClusterSettings, Epoch, Feature, Format, NodeId, NodeInfo, NodeState, Region, Zone,
};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;
use tonic::{Status, service::Routes};

use crate::{
    Secrets, VERSION,
    cluster_map::{current::CurrentMap, file::MapFile, watch::whole_map},
    drills::{FaultHooks, InjectedFaults},
    grpc::{
        admin::AdminHandler,
        exec, export,
        guard::AccessGuard,
        peers::{PeerClients, within},
        pubsub,
        server::{GuardedRouter, MemberRoutesCell, ServiceRouter},
        window,
    },
    health::status::NodeObserver,
    lifecycle::{
        bootstrap::{self, SeedNodes},
        decommission,
        format::too_new,
    },
    member::Member,
    storage::{self, VerifiedDirectory},
};

/// Name of the file that holds the token with which a process joins.
const TOKEN_FILE: &str = "token";
/// Path prefix of the admin service.
const ADMIN_PREFIX: &str = "/meridian.admin.v1.AdminService/";
/// Path prefix of the service that executes commands.
const EXEC_PREFIX: &str = "/meridian.exec.v1.ExecService/";
/// Backoff between attempts to join: initial and maximum delay.
const JOIN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(400));
/// Timeout of a join RPC.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new meta group may take to elect its only voter.
const FIRST_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long in-flight requests may take to finish at shutdown.
const SHUTDOWN_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The configuration of a node.
pub struct NodeOptions {
    /// The data directory.
    pub data: PathBuf,
    /// The disk that the directory is on.
    pub disk: Arc<dyn Disk>,
    /// The master keys of the directory, in a keyring that no other node has used. The default encrypts nothing.
    pub keys: Keyring,
    /// `host:port` at which other processes reach its listener.
    pub address: String,
    /// `host:port` at which clients reach the proxy of this process; empty if it has none.
    pub client_address: String,
    /// The region that the node is in.
    pub region: Region,
    /// Failure domain inside the region.
    pub zone: Zone,
    /// Seed addresses: nodes of the cluster that this node belongs to or should join.
    pub join: Vec<String>,
    /// The timeouts and intervals for failure detection.
    pub timing: Timing,
    /// Opens connections to other processes.
    pub dialer: Dialer,
    /// The TLS configuration for clients. The node only reports when it expires.
    pub client_tls: Option<Arc<tls::Credentials>>,
    /// The cluster secrets that it accepts; `dialer` sends the first of them.
    pub secrets: Secrets,
    /// Protected mode: other machines reach the listener, and are refused because they need no credential.
    pub is_protected: bool,
    /// The size limits of the write-ahead log.
    pub limits: LogLimits,
    /// Its values of the cluster's settings, which apply while the cluster has none.
    pub settings: ClusterSettings,
    /// How long log entries may be delayed for followers that are not needed for a quorum; zero disables the delay.
    pub surplus_delay: Duration,
    /// The audit log, which records administrators' actions.
    pub audit: Audit,
    /// Hooks for fault injection; `None` disallows drills.
    pub drills: Option<FaultHooks>,
}

/// The size limits of a node's write-ahead log, spool, backlogs and keys in memory.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// Size of a segment file, once the log has grown.
    pub segment_bytes: u64,
    /// Bytes of written entries that are cached in memory, for all replicas together.
    pub cache_bytes: u64,
    /// Bytes of log that a replica accumulates before it writes a snapshot.
    pub snapshot_log_bytes: u64,
    /// Bytes of changes that may wait on disk for the archive, for all replicas together.
    pub spool_bytes: u64,
    /// Bytes of changes that are kept in memory for feeds, for all replicas together.
    pub backlog_bytes: u64,
    /// The memory for the keys of all replicas together, beyond which they spill into trees on disk.
    pub key_cache: CacheSize,
}

impl Default for LogLimits {
    fn default() -> LogLimits {
        let log = LogOptions::default();
        LogLimits {
            segment_bytes: log.segment_bytes,
            cache_bytes: log.cache_bytes.min(meridian_rt::machine::memory_bytes() / 32),
            snapshot_log_bytes: SNAPSHOT_LOG_BYTES,
            spool_bytes: 2 << 30,
            backlog_bytes: 256 << 20,
            key_cache: CacheSize::Automatic { nodes: 1 },
        }
    }
}

impl NodeOptions {
    /// The newest format to which this node lets the cluster of `map` rise. Protected mode would refuse its peers, so the
    /// upgrade waits until the operator has given it a credential.
    pub(crate) fn offered_format(&self, map: &ClusterMap) -> Format {
        let waits = self.is_protected && map.epoch > Epoch(0) && !map.format.has(Feature::ProtectedListen);
        if waits { Format::PREVIOUS } else { Format::NEWEST }
    }

    /// This node's entry for the cluster map, without its id.
    pub(crate) fn describe(&self, generation: u64) -> NodeInfo {
        NodeInfo {
            id: NodeId::default(),
            address: self.address.clone(),
            region: self.region.clone(),
            zone: self.zone.clone(),
            client_address: self.client_address.clone(),
            version: VERSION.to_owned(),
            generation,
            format: Format::NEWEST,
            state: NodeState::Active,
            // Listeners are announced later, once they accept clients.
            listeners: BTreeMap::new(),
            secret: self.secrets.fingerprint(),
        }
    }
}

/// Why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its directory cannot be used.
    #[error(transparent)]
    Storage(OpenError),
    /// A file in its directory cannot be used.
    #[error(transparent)]
    Disk(io::Error),
    /// The process is stopping.
    #[error("the process is stopping")]
    Stopping,
}

/// Why a process failed to create a new cluster.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// This process, or a node in its `join` list, already belongs to a cluster.
    #[error("the cluster {0} already exists")]
    Member(ClusterId),
    /// It is not known yet whether the nodes in `join` have a cluster. A later retry may succeed.
    #[error("{0}")]
    Undecided(String),
    /// Creating the cluster failed.
    #[error("{0}")]
    Refused(String),
    /// The directory cannot be used.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// The state of a process, shared with its admin service.
pub(crate) struct NodeProcess {
    pub(crate) options: NodeOptions,
    pub(crate) started: Instant,
    /// Whether other machines can connect to the listener, that is, it is not bound to loopback.
    pub(crate) is_reachable: bool,
    pub(crate) member: watch::Sender<Option<Arc<Member>>>,
    /// Released when the process stops, so that another process can open it.
    directory: Arc<Mutex<Option<DataDir>>>,
    storage: Storage,
    /// Only the cell, not the router: that holds this process, and would form a reference cycle.
    door: MemberRoutesCell,
    pub(crate) faults: InjectedFaults,
    /// Held while the process becomes a member.
    becoming: tokio::sync::Mutex<()>,
    pub(crate) inspecting: crate::grpc::admin::InspectionQueue,
    /// A random number, published in the status while this process is creating a cluster.
    pub(crate) bootstrap_guard: Mutex<Option<u128>>,
}

/// A running node.
pub struct Node {
    process: Arc<NodeProcess>,
    stop: CancellationToken,
    server: JoinHandle<()>,
}

/// A node whose data directory is locked and verified, but unchanged. A process makes its own checks at this point, so
/// that no refusal follows a write.
pub struct PreparedNode {
    options: NodeOptions,
    directory: VerifiedDirectory,
}

impl PreparedNode {
    /// Why this process cannot take part in its cluster, as a sentence whose subject is the directory: the node was removed,
    /// the cluster writes a format that this version cannot read, or another node runs a release that is too old.
    pub async fn incompatibility(&self) -> Option<String> {
        let VerifiedDirectory { map, node, .. } = &self.directory;
        let reason = if !Format::NEWEST.includes(map.format) {
            too_new(map.format)
        } else if let Some(reason) = decommission::reason(map, *node) {
            reason
        } else {
            window::running_old_node(map, *node, &self.options.dialer).await?
        };
        Some(format!("belongs to the cluster {}, but {reason}", map.cluster))
    }

    /// Opens the data directory for writing, and serves on `listener`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn start(self, listener: TcpListener) -> BoxFuture<'static, Result<Node, StartError>> {
        async move {
            let PreparedNode { options, directory } = self;
            let verified = directory.storage;
            let opened = blocking::offload(move || verified.open()).await;
            let (directory, storage) = opened.map_err(StartError::Storage)?;
            let process = Arc::new(NodeProcess {
                options,
                started: Instant::now(),
                is_reachable: !listener
                    .local_addr()
                    .is_ok_and(|local| local.ip().to_canonical().is_loopback()),
                member: watch::Sender::new(None),
                directory: Arc::new(Mutex::new(Some(directory))),
                storage,
                door: MemberRoutesCell::default(),
                faults: InjectedFaults::default(),
                becoming: tokio::sync::Mutex::default(),
                inspecting: Default::default(),
                bootstrap_guard: Mutex::default(),
            });
            let handler = Box::new(AdminHandler(Arc::clone(&process)));
            let admin = meridian_proto::admin::add_service(
                Routes::default(),
                handler,
                crate::grpc::peers::MESSAGE_LIMITS,
            );
            let gate = ServiceRouter::new(admin, ADMIN_PREFIX, process.door.clone());
            let gate = GuardedRouter { gate, guard: AccessGuard::new(Arc::clone(&process)) };
            debug_assert!(ADMIN_PREFIX.contains(SERVICE_NAME));
            let stop = CancellationToken::new();
            if let Some((cluster, node)) = process.identity() {
                process.become_member(cluster, node).await?;
            } else if process.options.join.is_empty() {
                tracing::info!("{}", process.waiting_for_init());
            } else {
                let joining = Arc::clone(&process);
                let stop = stop.clone();
                tokio::spawn(async move { stop.run_until_cancelled(Box::pin(joining.join())).await });
            }
            if process.is_reachable {
                let process = Arc::clone(&process);
                let stop = stop.clone();
                tokio::spawn(async move { stop.run_until_cancelled(process.warn_while_unprotected()).await });
            }
            let dialer = process.options.dialer.clone();
            let server = tokio::spawn(serve(gate, listener, dialer, stop.clone()));
            Ok(Node { process, stop, server })
        }
        .boxed()
    }
}

impl Node {
    /// Locks and verifies the data directory, and writes nothing. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// If the directory cannot be used: it is locked by another process, is damaged or incomplete, has a newer format,
    /// or needs another key.
    pub fn prepare(options: NodeOptions) -> BoxFuture<'static, Result<PreparedNode, StartError>> {
        async move {
            let directory = storage::verify(&options).await?;
            Ok(PreparedNode { options, directory })
        }
        .boxed()
    }

    /// Opens the data directory and serves on `listener`.
    ///
    /// # Errors
    /// As [`Node::prepare`] and [`PreparedNode::start`].
    pub fn start(
        options: NodeOptions,
        listener: TcpListener,
    ) -> BoxFuture<'static, Result<Node, StartError>> {
        async move { Node::prepare(options).await?.start(listener).await }.boxed()
    }

    /// Creates a new cluster with this process as its first node. It is safe to retry after a failure, and to call
    /// this on several processes that list each other in `join`: only one of them creates the cluster.
    ///
    /// # Errors
    /// If a cluster exists already, or too few of the nodes in `join` respond to rule that out.
    pub fn init(
        &self,
        shards: u32,
        replication: u32,
    ) -> BoxFuture<'_, Result<(ClusterId, NodeId), InitError>> {
        self.process
            .init(shards, replication)
            .map(|made| made.map(|(cluster, node, _)| (cluster, node)))
            .boxed()
    }

    /// Waits until the process is a member of a cluster.
    pub async fn member(&self) -> Arc<Member> {
        let mut member = self.process.member.subscribe();
        let found = member.wait_for(Option::is_some).await.map(|member| member.clone());
        found.ok().flatten().expect("the process outlives the wait and is waited for until it is a member")
    }

    /// The process's cluster membership, if it has one yet.
    pub fn member_now(&self) -> Option<Arc<Member>> {
        self.process.member.borrow().clone()
    }

    /// A weak handle for monitoring the node.
    pub fn observer(&self) -> NodeObserver {
        NodeObserver(Arc::downgrade(&self.process))
    }

    /// Transfers the node's leaderships, lets in-flight requests finish, and stops.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        async move {
            if let Some(member) = self.member_now() {
                member.hand_over().await;
            }
            self.halt().await;
        }
        .boxed()
    }

    /// Stops without transferring leaderships, for when the whole cluster is stopping.
    pub fn halt(self) -> BoxFuture<'static, ()> {
        async move {
            self.stop.cancel();
            // Let a join or init in progress finish first, so that its member is halted too.
            let _becoming = self.process.becoming.lock().await;
            if let Some(member) = self.member_now() {
                member.halt().await;
            } else if let Err(error) = self.process.storage.log.close().await {
                tracing::error!(%error, "the log was not closed cleanly");
            }
            let mut server = self.server;
            if tokio::time::timeout(SHUTDOWN_DRAIN_TIMEOUT, &mut server).await.is_err() {
                // Streams between processes never end on their own.
                server.abort();
            }
            self.process.directory.lock().take();
        }
        .boxed()
    }
}

async fn serve(gate: GuardedRouter, listener: TcpListener, dialer: Dialer, stop: CancellationToken) {
    let incoming = dialer.incoming(listener);
    let served = net::server().serve_with_incoming_shutdown(gate, incoming, stop.cancelled()).await;
    if let Err(error) = served {
        tracing::error!(%error, "the gRPC server has failed");
    }
}

impl NodeProcess {
    /// Implements [`Node::init`]. Also returns how many of the nodes in `join` are up, including this one.
    pub(crate) async fn init(
        &self,
        shards: u32,
        replication: u32,
    ) -> Result<(ClusterId, NodeId, u32), InitError> {
        let _becoming = self.becoming.lock().await;
        let existing = self.member.borrow().clone();
        let (member, bootstrap_guard) = match existing {
            Some(member) => (member, None),
            None => {
                let bootstrap_guard = bootstrap::begin(self).await?;
                (self.found().await?, Some(bootstrap_guard))
            }
        };
        // A member without a map stems from an interrupted attempt, which is resumed below.
        if member.current_map.map().epoch > Epoch(0) {
            return Err(InitError::Member(member.cluster));
        }
        let refused = |error: &dyn std::fmt::Display| InitError::Refused(error.to_string());
        let group = member.local_replicas.open_meta().await.map_err(|error| refused(&error))?;
        match group.bootstrap([member.id].into()).await {
            Ok(()) | Err(meridian_raft::BootstrapError::NotEmpty) => {}
            Err(error) => return Err(refused(&error)),
        }
        let mut leadership = group.leadership();
        let leads = tokio::time::timeout(FIRST_ELECTION_TIMEOUT, leadership.wait_for(|now| now.ready)).await;
        leads
            .map_err(|_| refused(&"the meta group has no leader"))?
            .map_err(|_| refused(&"the process is stopping"))?;
        let control = member.control().ok_or_else(|| refused(&"the process is stopping"))?;
        let node = meta::Node::from(&self.options.describe(clock::wall_ms()));
        // A resumed attempt has not polled the seeds, so estimate from the list, which may include this node.
        let listed = u32::try_from(self.options.join.len().max(1)).unwrap_or(u32::MAX);
        let nodes = bootstrap_guard
            .as_ref()
            .map_or(SeedNodes { all: listed, up: 1 }, |bootstrap_guard| bootstrap_guard.nodes);
        let command = meta::Initialise {
            nodes: nodes.all,
            cluster: bytes_of_u128(member.cluster.0),
            hash_seed: bytes_of_u128(random::next_u128()),
            shards,
            replication,
            node: Some(node),
            token: bytes_of_u128(random::next_u128()),
            format: Format::NEWEST.number(),
            protected: true,
            scaling: meta::ScalingMode::On.into(),
        };
        match control.propose(Kind::Initialise(command)).await {
            Ok(_) => {
                tracing::info!(cluster = %member.cluster, shards, replication, "cluster initialised");
                Ok((member.cluster, member.id, nodes.up))
            }
            Err(control::ControlError::Refused(CommandRejection::AlreadyInitialised)) => {
                Err(InitError::Member(member.cluster))
            }
            Err(error) => Err(refused(&error)),
        }
    }

    /// Claims the directory for the first node of a cluster that has no map yet, and starts its member.
    async fn found(&self) -> Result<Arc<Member>, InitError> {
        let (cluster, node) = match self.identity() {
            Some(identity) => identity,
            None => (ClusterId(random::next_u128()), NodeId(1)),
        };
        self.claim(cluster, node)?;
        Ok(self.become_member(cluster, node).await?)
    }

    /// The cluster and node that the directory belongs to, if it is claimed.
    fn identity(&self) -> Option<(ClusterId, NodeId)> {
        let identity = self.directory.lock().as_ref()?.identity()?;
        Some((ClusterId(identity.cluster), NodeId(identity.node)))
    }

    /// Claims the directory for this node of `cluster`.
    fn claim(&self, cluster: ClusterId, node: NodeId) -> Result<(), StartError> {
        let wanted = Identity { cluster: cluster.0, node: node.0 };
        match &mut *self.directory.lock() {
            Some(directory) => directory.claim(wanted).map_err(StartError::Storage),
            None => Err(StartError::Stopping),
        }
    }

    async fn become_member(&self, cluster: ClusterId, node: NodeId) -> Result<Arc<Member>, StartError> {
        let member = Member::start(&self.options, self.storage.clone(), cluster, node)?;
        member.follow_format(Arc::clone(&self.directory));
        if member.current_map.map().epoch == Epoch(0) {
            // The first node crashed before it saved a map; the meta group's log may have one.
            if let Err(error) = member.local_replicas.open_meta().await {
                tracing::error!(%error, "the meta group's replica cannot be opened");
            }
        }
        let rest = Routes::new(member.raft.service())
            .add_service(exec::service(Arc::clone(&member.shards)))
            .add_service(pubsub::service(member.shards.hub()));
        let rest = crate::grpc::slot_move::add_to(rest, &member);
        let rest = crate::grpc::spools::add_to(rest, &member);
        let rest = member.checker.add_service_to(rest);
        let rest = export::add_to(rest, &member, self.options.audit.clone());
        self.door.open(rest, EXEC_PREFIX, cluster);
        self.member.send_replace(Some(Arc::clone(&member)));
        tracing::info!(%cluster, %node, address = self.options.address, "node started");
        Ok(member)
    }

    /// The log message of a process that belongs to no cluster yet.
    fn waiting_for_init(&self) -> String {
        let address = &self.options.address;
        format!(
            "waiting for a cluster. If there is none yet, create it by this command, once for all nodes: \
             meridian init --address {address}"
        )
    }

    /// Retries joining through the seed addresses until that succeeds, or this process creates a cluster itself.
    async fn join(&self) {
        let peers =
            PeerClients::new(Arc::new(CurrentMap::new(ClusterMap::default())), self.options.dialer.clone());
        let mut retry = Retry::forever(JOIN_BACKOFF);
        let mut last_logged = String::new();
        let mut is_first_round = true;
        // Use one generation for all attempts, or each of them would change the map.
        let node = meta::Node::from(&self.options.describe(clock::wall_ms()));
        loop {
            for address in &self.options.join {
                let _becoming = self.becoming.lock().await;
                if self.member.borrow().is_some() {
                    return;
                }
                match self.join_through(&peers, address, node.clone()).await {
                    Ok(()) => return,
                    Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                        // A cluster exists, so the advice to create one would mislead.
                        is_first_round = false;
                        if status.message() != last_logged {
                            status.message().clone_into(&mut last_logged);
                            tracing::warn!(
                                address,
                                reason = status.message(),
                                "the cluster refuses this node; retrying"
                            );
                        }
                    }
                    // Log only when the reason changes: the other nodes may take a while to start.
                    Err(status) if status.message() != last_logged => {
                        status.message().clone_into(&mut last_logged);
                        tracing::info!(address, reason = status.message(), "waiting to join a cluster");
                    }
                    Err(_) => {}
                }
            }
            if std::mem::take(&mut is_first_round) {
                tracing::info!("{}", self.waiting_for_init());
            }
            retry.wait().await;
        }
    }

    async fn join_through(&self, peers: &PeerClients, address: &str, node: meta::Node) -> Result<(), Status> {
        let internal = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
        if let Some((cluster, node)) = self.identity() {
            // An earlier attempt was admitted already, but failed to start the member.
            let became = self.become_member(cluster, node).await;
            return became.map(|_| ()).map_err(|error| internal(&error));
        }
        window::check_seed(peers, address).await?;
        let token = self.token().map_err(|error| internal(&error))?;
        let request = JoinRequest { node: Some(node), token: bytes_of_u128(token), omits_databases: true };
        let answer = within(JOIN_TIMEOUT, peers.at(address)?.join(request)).await?;
        let map = answer.map.ok_or_else(|| internal(&"the join response has no cluster map"))?;
        let map = ClusterMap::try_from(map).map_err(|error| internal(&error))?;
        let cluster = map.cluster;
        let node = NodeId(answer.node);
        let map = whole_map(peers, address, &map).await?;
        // Save the map first, so that a directory with an identity always has its cluster's map.
        MapFile::of(&self.options).save(&map).map_err(|error| internal(&error))?;
        self.claim(cluster, node).map_err(|error| internal(&error))?;
        self.become_member(cluster, node).await.map_err(|error| internal(&error))?;
        Ok(())
    }

    /// The join token, generated once per directory. It makes joining idempotent: retries yield the same node.
    fn token(&self) -> io::Result<u128> {
        let disk = &*self.options.disk;
        let data = &self.options.data;
        if let Some(token) = durable::read(disk, data, TOKEN_FILE)?.and_then(|bytes| u128_of_bytes(&bytes)) {
            return Ok(token);
        }
        let token = random::next_u128();
        durable::write(disk, data, TOKEN_FILE, &token.to_be_bytes())?;
        Ok(token)
    }
}
