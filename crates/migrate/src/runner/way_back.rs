//! Runs the way back as a task of the runner.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    sync::Arc,
    time::Instant,
};

use meridian_client::ServerAddress;
use meridian_feed::{Dialect, ReplicationPoint};
use meridian_topology::{LiveProgress, LiveStep};
use tokio::{net::TcpListener, runtime::Handle, task::JoinHandle};

use super::RunnerOptions;
use crate::{
    error::{MigrateError, Result},
    freeze::{CutoverPlan, SourceFreeze, skipped_commands},
    settle::Session,
    source::{Source, master_in},
    target::TargetKeys,
    way_back::{ClientOptions, MasterOptions, SourceGuard, WayBack, WayBackError, WayBackOptions},
    worker::wait_until,
};

/// The runner's listener for the demoted source.
pub(super) struct MasterListener {
    pub(super) listener: TcpListener,
    pub(super) listen: SocketAddr,
    /// The address at which the source reaches it.
    pub(super) master: ServerAddress,
    /// See [`MasterOptions::replica_id`].
    replica_id: Option<String>,
}

impl MasterListener {
    /// Listens as the options say; otherwise at `before` if that is free, or on the interface that reaches `server`.
    pub(super) fn bind(
        runtime: &Handle,
        options: &RunnerOptions,
        server: &ServerAddress,
        before: Option<SocketAddr>,
    ) -> Result<MasterListener> {
        let bind = |address: SocketAddr| runtime.block_on(TcpListener::bind(address));
        let open = || -> std::io::Result<MasterListener> {
            let listener = match (options.listen, before.map(bind)) {
                (None, Some(Ok(listener))) => listener,
                (listen, earlier) => {
                    drop(earlier);
                    bind(listen.map_or_else(|| local_ip(server).map(|ip| SocketAddr::new(ip, 0)), Ok)?)?
                }
            };
            let listen = listener.local_addr()?;
            let host = if listen.ip().is_unspecified() { local_ip(server)? } else { listen.ip() }.to_string();
            let master = options.advertise.clone().unwrap_or(ServerAddress { host, port: listen.port() });
            Ok(MasterListener { listener, listen, master, replica_id: None })
        };
        open().map_err(|error| MigrateError::failed(format!("cannot listen for the source: {error}")))
    }
}

/// The address of the interface that reaches a server. Connecting a UDP socket sends nothing.
fn local_ip(server: &ServerAddress) -> std::io::Result<IpAddr> {
    let mut found = Err(std::io::ErrorKind::AddrNotAvailable.into());
    for remote in (server.host.as_str(), server.port).to_socket_addrs()? {
        let any: IpAddr =
            if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        found = found.or_else(|_| {
            let socket = UdpSocket::bind((any, 0))?;
            socket.connect(remote)?;
            Ok(socket.local_addr()?.ip())
        });
    }
    found
}

/// A way back that is being fed. Dropping it stops that.
pub(super) struct WayBackTask {
    pub(super) way: WayBack,
    runtime: Handle,
    /// `None` once it has ended.
    task: Option<JoinHandle<WayBackError>>,
}

impl WayBackTask {
    /// Begins at the database's current state, which the source must have. A replica connects to `listener`.
    pub(super) fn begin(
        session: &Session,
        source: &Source,
        plan: &CutoverPlan,
        options: &RunnerOptions,
        listener: Option<MasterListener>,
        allows_full_sync: bool,
    ) -> Result<WayBackTask> {
        let cluster = &session.record.cluster;
        let database = session.record.database();
        let begin = WayBack::begin(cluster.router.clone(), database, way_options(session, source, options));
        let way = cluster.runtime.block_on(Box::pin(begin))?;
        // As in `resume`, the freeze is checked first.
        way.hold(allows_full_sync && listener.is_none());
        Ok(WayBackTask::spawn(session, source, plan, way, listener, allows_full_sync))
    }

    /// Continues after a restart. With `--resync` it begins anew: a replica gets a full sync, and the caller must repair any
    /// other server. The writes as a client are held back until the caller has checked the freeze.
    pub(super) fn resume(
        session: &Session,
        source: &Source,
        plan: &mut CutoverPlan,
        options: &RunnerOptions,
    ) -> Result<WayBackTask> {
        let cluster = &session.record.cluster;
        let database = session.record.database();
        let listener = attach_replica(session, source, plan, options)?;
        if options.resyncs {
            return WayBackTask::begin(session, source, plan, options, listener, true);
        }
        let resume = WayBack::resume(cluster.router.clone(), database, way_options(session, source, options));
        let way = cluster.runtime.block_on(Box::pin(resume)).map_err(|error| lost(&error))?;
        way.hold(listener.is_none());
        Ok(WayBackTask::spawn(session, source, plan, way, listener, false))
    }

    fn spawn(
        session: &Session,
        source: &Source,
        plan: &CutoverPlan,
        way: WayBack,
        listener: Option<MasterListener>,
        allows_full_sync: bool,
    ) -> WayBackTask {
        let runtime = session.record.cluster.runtime.clone();
        let own = way.clone();
        let task = if let (SourceFreeze::Replica(freeze), Some(MasterListener { listener, replica_id, .. })) =
            (&plan.freeze, listener)
        {
            let (id, offset) =
                plan.origin.clone().map(|origin| (origin.replication_id, origin.offset)).unwrap_or_default();
            let password = freeze.has_password.then(|| session.state.password.clone());
            let options = MasterOptions {
                origin: ReplicationPoint { id, offset },
                password,
                allows_full_sync,
                replica_id,
            };
            runtime.spawn(async move { Box::pin(own.serve_as_master(&listener, options)).await })
        } else {
            let is_before_7 = source.is_before_7();
            let guard = guard_of(plan, source);
            let source = source.clone();
            let state = session.state.clone();
            let record = session.record.clone();
            // After a failover, another server takes the writes.
            let connect = Arc::new(move || record.plan()?.way_back_source(&source, &state)?.client());
            runtime.spawn(async move {
                Box::pin(own.write_as_client(ClientOptions { connect, is_before_7, guard })).await
            })
        };
        WayBackTask { way, runtime, task: Some(task) }
    }

    /// Returns the failure that has ended the way back.
    pub(super) fn check(&mut self) -> Result<()> {
        match self.task.take_if(|task| task.is_finished()).map(|task| self.runtime.block_on(task)) {
            None => Ok(()),
            Some(Ok(error @ WayBackError::Unavailable(_))) => Err(error.into()),
            Some(Ok(error)) => Err(lost(&error)),
            Some(Err(error)) => Err(MigrateError::failed(error)),
        }
    }

    /// Waits until the source follows.
    pub(super) fn await_connected(&mut self, deadline: Instant, advice: &str) -> Result<()> {
        let is_connected = wait_until(deadline, || {
            self.check()?;
            Ok(self.way.status().is_connected)
        })?;
        match self.way.status().problem {
            None if is_connected => Ok(()),
            problem => Err(MigrateError::failed(format!(
                "the way back does not work: {}",
                problem.as_deref().unwrap_or(advice)
            ))),
        }
    }

    /// Returns the source of the progress.
    pub(super) fn progress(&self) -> impl FnMut() -> LiveProgress + Send + use<> {
        let way = self.way.clone();
        let mut oldest = (0, Instant::now());
        move || {
            let status = way.status();
            // The lag is the age of a byte that is not confirmed, and the next one is marked once it is.
            if status.confirmed_bytes >= oldest.0 || status.spooled_bytes < oldest.0 {
                oldest = (status.spooled_bytes, Instant::now());
            }
            let unconnected = (!status.is_connected).then(|| "the source does not follow".to_owned());
            LiveProgress {
                lag_bytes: status.spooled_bytes.saturating_sub(status.confirmed_bytes),
                lag_ms: oldest.1.elapsed().as_millis() as u64,
                stale_keys: status.stale_keys,
                error: status.problem.or(unconnected),
                ..LiveProgress::default()
            }
        }
    }
}

impl Drop for WayBackTask {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            // Its listener and its connections are closed once this returns.
            drop(self.runtime.block_on(task));
        }
        self.runtime.block_on(self.way.stopped());
    }
}

pub(super) fn guard_of(plan: &CutoverPlan, source: &Source) -> SourceGuard {
    match plan.freeze {
        SourceFreeze::Operator if source.is_service => SourceGuard::Digests,
        SourceFreeze::Operator => SourceGuard::Counts,
        _ => SourceGuard::Fence,
    }
}

fn way_options(session: &Session, source: &Source, options: &RunnerOptions) -> WayBackOptions {
    let dialect = if source.version.is_valkey { Dialect::Valkey } else { Dialect::Redis };
    let folder = session.folder.way_back();
    let spool_bytes_max = options.spool_bytes_max;
    WayBackOptions {
        folder,
        dialect,
        db_count: source.db_count,
        spool_bytes_max,
        key: session.folder.key.clone(),
    }
}

/// Listens for a source that follows as a replica, and points it to the listener if it follows an earlier one. Only
/// `--resync` takes back a source that an operator has detached.
fn attach_replica(
    session: &Session,
    source: &Source,
    plan: &mut CutoverPlan,
    options: &RunnerOptions,
) -> Result<Option<MasterListener>> {
    let SourceFreeze::Replica(freeze) = &mut plan.freeze else { return Ok(None) };
    let cluster = &session.record.cluster;
    let mut node = freeze.connect(source)?;
    let mut bound = MasterListener::bind(&cluster.runtime, options, &node.address, Some(freeze.listen))?;
    let current = master_in(&node.info("replication")?).filter(|master| freeze.is_runner(master));
    if options.resyncs {
        let counts = TargetKeys::new(cluster, session.record.database()).key_counts()?;
        if let Some(db) = (source.db_count.into()..counts.len()).find(|db| counts[*db] > 0) {
            return Err(MigrateError::invalid(format!(
                "the source lacks the numbered database {db}, and would exit at a full sync with its keys: move or delete them"
            )));
        }
        freeze.skipped = skipped_commands(&mut node)?;
        // Without its origin, the new spool of a full sync is never taken for the continuation of the old data.
        plan.origin = None;
    }
    let is_moved = current.as_ref().is_some_and(|current| *current != bound.master);
    freeze.earlier_master = current;
    freeze.listen = bound.listen;
    freeze.master = bound.master.clone();
    session.record.set_plan(LiveStep::CutOver, plan)?;
    if options.resyncs || is_moved {
        let mut servers = plan.freeze.connect(source)?;
        servers.prepare(&session.state)?;
        // The cutover has warned of a source that cannot save its role.
        servers.impose()?;
        plan.freeze = servers.freeze();
        session.record.set_plan(LiveStep::CutOver, plan)?;
    }
    if let SourceFreeze::Replica(freeze) = &plan.freeze
        && options.resyncs
        && !freeze.has_password
    {
        bound.replica_id = Some(freeze.identify(&mut node)?);
    }
    Ok(Some(bound))
}

fn lost(error: &WayBackError) -> MigrateError {
    MigrateError::failed(format!(
        "{error}; --resync replaces the source's data by the database's, and `meridian migrate finish` gives up the way back"
    ))
}
