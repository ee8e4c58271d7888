//! Runs the way back as a task of the runner.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    time::{Duration, Instant},
};

use meridian_client::ServerAddress;
use meridian_feed::{Dialect, ReplicationPoint};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{LiveProgress, LiveStep};
use tokio::{net::TcpListener, runtime::Handle, task::JoinHandle};

use super::RunnerOptions;
use crate::{
    error::{MigrateError, Result},
    freeze::{CutoverPlan, SourceFreeze},
    settle::{Session, client_options},
    source::{Source, master_in},
    way_back::{MasterOptions, WayBack, WayBackError, WayBackOptions},
    worker::{Problem, wait_until},
};

/// The wait before a command that the source has rejected is sent again.
const REJECTED_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(5));

/// The runner's listener for the demoted source.
pub(super) struct MasterListener {
    listener: TcpListener,
    pub(super) listen: SocketAddr,
    /// The address at which the source reaches it.
    pub(super) master: ServerAddress,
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
            Ok(MasterListener { listener, listen, master })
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
    rejection: Problem,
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
        WayBackTask::spawn(session, source, plan, way, listener, allows_full_sync)
    }

    /// Continues after a restart. With `--resync`, a replica gets a full sync instead.
    pub(super) fn resume(
        session: &Session,
        source: &Source,
        plan: &mut CutoverPlan,
        options: &RunnerOptions,
    ) -> Result<WayBackTask> {
        let cluster = &session.record.cluster;
        let database = session.record.database();
        let mut listener = None;
        if let SourceFreeze::Replica(freeze) = &mut plan.freeze {
            let bound = MasterListener::bind(&cluster.runtime, options, &freeze.server, Some(freeze.listen))?;
            let current = master_in(&source.node(&freeze.server)?.info("replication")?);
            (freeze.listen, freeze.master) = (bound.listen, bound.master.clone());
            if options.resyncs || current.is_some_and(|current| current != bound.master) {
                // Without its origin, the new spool of a full sync is never taken for the continuation of the old data.
                plan.origin.take_if(|_| options.resyncs);
                session.record.set_plan(LiveStep::CutOver, plan)?;
                let mut servers = plan.freeze.connect(source)?;
                servers.prepare(&session.state)?;
                // The cutover has warned of a source that cannot save its role.
                servers.impose()?;
            }
            listener = Some(bound);
        }
        if options.resyncs {
            return match listener {
                Some(_) => WayBackTask::begin(session, source, plan, options, listener, true),
                None => Err(MigrateError::invalid(
                    "after a cutover, --resync needs a source that follows as a replica",
                )),
            };
        }
        let resume = WayBack::resume(cluster.router.clone(), database, way_options(session, source, options));
        let way = cluster.runtime.block_on(Box::pin(resume)).map_err(|error| lost(&error))?;
        WayBackTask::spawn(session, source, plan, way, listener, false)
    }

    fn spawn(
        session: &Session,
        source: &Source,
        plan: &CutoverPlan,
        way: WayBack,
        listener: Option<MasterListener>,
        allows_full_sync: bool,
    ) -> Result<WayBackTask> {
        let runtime = session.record.cluster.runtime.clone();
        let rejection = Problem::default();
        let own = way.clone();
        let problem = rejection.clone();
        let task = if let (SourceFreeze::Replica(freeze), Some(MasterListener { listener, .. })) =
            (&plan.freeze, listener)
        {
            let (id, offset) =
                plan.origin.clone().map(|origin| (origin.replication_id, origin.offset)).unwrap_or_default();
            let password = freeze.has_password.then(|| session.state.password.clone());
            let options =
                MasterOptions { origin: ReplicationPoint { id, offset }, password, allows_full_sync };
            runtime.spawn(async move { Box::pin(own.serve_as_master(&listener, options)).await })
        } else {
            let options = client_options(&plan.freeze.frozen_source(source, &session.state)?)?;
            runtime.spawn(async move {
                let mut retry = Retry::forever(REJECTED_BACKOFF);
                loop {
                    match Box::pin(own.write_as_client(options.clone())).await {
                        WayBackError::Rejected(reason) => problem.set(&reason),
                        failure => return failure,
                    }
                    retry.wait().await;
                    problem.clear();
                }
            })
        };
        Ok(WayBackTask { way, runtime, task: Some(task), rejection })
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
            Ok(self.way.status().is_connected || self.rejection.get().is_some())
        })?;
        match self.rejection.get().or(self.way.status().problem) {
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
        let rejection = self.rejection.clone();
        let mut oldest = (0, Instant::now());
        move || {
            let status = way.status();
            // The lag is the age of a byte that is not confirmed, and the next one is marked once it is.
            if status.confirmed_bytes >= oldest.0 || status.spooled_bytes < oldest.0 {
                oldest = (status.spooled_bytes, Instant::now());
            }
            // A rejection names a key, which viewers must not see.
            let rejected = rejection
                .get()
                .map(|_| "the source rejects a write: `meridian migrate compare` names it".to_owned());
            let unconnected = (!status.is_connected).then(|| "the source does not follow".to_owned());
            LiveProgress {
                lag_bytes: status.spooled_bytes.saturating_sub(status.confirmed_bytes),
                lag_ms: oldest.1.elapsed().as_millis() as u64,
                error: rejected.or(status.problem).or(unconnected),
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
    }
}

fn way_options(session: &Session, source: &Source, options: &RunnerOptions) -> WayBackOptions {
    let dialect = if source.version.is_valkey { Dialect::Valkey } else { Dialect::Redis };
    let folder = session.folder.way_back();
    let spool_bytes_max = options.spool_bytes_max;
    WayBackOptions { folder, dialect, db_count: source.db_count, spool_bytes_max }
}

fn lost(error: &WayBackError) -> MigrateError {
    MigrateError::failed(format!(
        "{error}; --resync replaces the data of a source that follows as a replica, and `meridian migrate finish` gives up the way back"
    ))
}
