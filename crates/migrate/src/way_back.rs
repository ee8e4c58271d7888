//! Keeps the former source of a migrated database up to date, so that the migration can be rolled back.
//!
//! 1. [`WayBack::begin`], while nobody writes to the database and before it is opened to clients.
//! 2. [`WayBack::serve_as_master`] or [`WayBack::write_as_client`], for as long as the way back is kept. After a restart
//!    of the process, [`WayBack::resume`] comes first.
//! 3. For a rollback: make the database read-only, and await [`WayBack::drain`] while step 2 still runs.
//! 4. Drop the future of step 2, and call [`WayBack::end`].
//!
//! The commands of the database's feed go to a spool on disk first, together with the feed's position. So each has a lasting
//! offset, by which both kinds of link resume.

mod client;
mod master;
mod plan;
mod spool;

use std::{
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_client::RespClient;
use meridian_engine::{Dialect, FeedPosition};
use meridian_router::Router;
use meridian_rt::blocking::offload;
use meridian_topology::DatabaseId;
use tokio::{
    net::TcpListener,
    sync::{Mutex, Notify, watch},
    time::{MissedTickBehavior, interval},
};

use meridian_feed::{
    Feed, FeedFailure, FeedHead, ReplicationPoint,
    link::{GETACK, PING, PING_INTERVAL, random_id},
};
pub use plan::is_bookkeeping_key;
use spool::{Cursor, Spool, SpoolState};

/// The extension of the recording, which limits how long the process may be down.
const KEEP: Duration = Duration::from_secs(8 * 3600);
/// A shard that has not delivered for this long is reported as a problem.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of a way back.
#[derive(Clone, Debug)]
pub struct WayBackOptions {
    /// The folder of the spool. It is created, and belongs to one process at a time.
    pub folder: PathBuf,
    /// The kind of the other server.
    pub dialect: Dialect,
    /// The number of its numbered databases. A change in a higher one is a gap: a replica would apply it to another.
    pub db_count: u8,
    /// The limit of the spool. When unconfirmed changes fill it, further ones wait in the nodes' backlog.
    pub spool_bytes_max: u64,
}

/// The settings of [`WayBack::serve_as_master`].
#[derive(Clone)]
pub struct MasterOptions {
    /// The point at which the Redis was demoted, where its data equals the database's at [`WayBack::begin`]. Read it
    /// after REPLICAOF, and pass the same after every restart.
    pub origin: ReplicationPoint,
    /// The `masterauth` that the replica must send. Without one, the replication id is the only credential.
    pub password: Option<String>,
    /// Whether a replica that cannot continue gets a full sync, which replaces its data.
    pub allows_full_sync: bool,
}

/// Opens a connection that is logged in: to the server itself for `None`, otherwise to this host and port of its cluster.
pub type Connect =
    Arc<dyn Fn(Option<(String, u16)>) -> BoxFuture<'static, io::Result<RespClient>> + Send + Sync>;

/// The settings of [`WayBack::write_as_client`].
#[derive(Clone)]
pub struct ClientOptions {
    /// Opens connections. Their user needs EVAL and the writing commands.
    pub connect: Connect,
    /// The server's kind.
    pub server: ServerKind,
}

/// The properties of a server that decide which commands it gets.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerKind {
    /// It is a Redis Cluster.
    pub is_cluster: bool,
    /// It is older than Redis 7.0, and so rejects the counters of streams.
    pub is_before_7: bool,
}

/// The progress of a way back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WayBackStatus {
    /// Whether the other server is connected and follows.
    pub is_connected: bool,
    /// The bytes of commands that were spooled since the beginning.
    pub spooled_bytes: u64,
    /// The part of them that the other server has confirmed.
    pub confirmed_bytes: u64,
    /// The last failure that is being retried, if it has not been overcome.
    pub problem: Option<String>,
}

/// Why a way back cannot go on. Failures of connections and nodes are retried instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WayBackError {
    /// The cluster cannot begin a feed now, or [`WayBack::drain`] has timed out. The call may be repeated.
    #[error("{0}")]
    Unavailable(String),
    /// Changes are lost to the other server. Only a full sync or a new copy helps.
    #[error("the way back has a gap: {0}")]
    Gap(String),
    /// The other server has rejected a command. Once the cause is removed, the way back can be resumed.
    #[error("{0}")]
    Rejected(String),
    /// The spool is missing, damaged, in use or cannot be written.
    #[error("the spool of the way back cannot be used: {0}")]
    Spool(String),
}

impl From<FeedFailure> for WayBackError {
    fn from(failure: FeedFailure) -> WayBackError {
        match failure {
            FeedFailure::Unavailable(reason) => WayBackError::Unavailable(reason),
            FeedFailure::Gap(reason) => WayBackError::Gap(reason),
        }
    }
}

fn spool_error(folder: &Path, error: &io::Error) -> WayBackError {
    WayBackError::Spool(format!("{}: {error}", folder.display()))
}

/// The way back of one database. Clones share it. All futures are `Send`, and may be dropped at any time.
#[derive(Clone)]
pub struct WayBack(Arc<Shared>);

struct Shared {
    router: Arc<Router>,
    database: DatabaseId,
    options: WayBackOptions,
    /// Its guard moves to the thread that works on the disk, so a dropped future's write ends before the next begins.
    spool: Arc<Mutex<Spool>>,
    progress: watch::Sender<Progress>,
    /// Asks for a GETACK in the stream.
    wants_ack: Notify,
}

#[derive(Clone)]
struct Progress {
    /// Ahead of the disk in `confirmed`, and in a position that no commands have led to.
    state: SpoolState,
    is_connected: bool,
    link_problem: Option<String>,
    feed_problem: Option<String>,
    failure: Option<WayBackError>,
    /// Set while the changes are written as a client.
    client: Option<ClientOptions>,
}

/// Marks the other server as connected until it is dropped.
struct Connected<'a>(&'a WayBack);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.update(|progress| progress.is_connected = false);
    }
}

impl WayBack {
    /// Makes the nodes record the database's changes, which needs the role `admin`. Calling it before the pause of a cutover
    /// takes the slow part out of [`WayBack::begin`].
    ///
    /// # Errors
    /// [`WayBackError::Unavailable`].
    #[meridian_rt::boxed]
    pub async fn prepare(router: &Router, database: DatabaseId) -> Result<(), WayBackError> {
        FeedHead::find(router, database, KEEP).await.map(drop).map_err(Into::into)
    }

    /// Begins at the database's current state, and replaces an earlier spool. After [`WayBack::prepare`] it takes one round
    /// trip and one write to the disk.
    ///
    /// # Errors
    /// [`WayBackError::Unavailable`] or [`WayBackError::Spool`].
    #[meridian_rt::boxed]
    pub async fn begin(
        router: Arc<Router>,
        database: DatabaseId,
        options: WayBackOptions,
    ) -> Result<WayBack, WayBackError> {
        let state = first_state(FeedHead::find(&router, database, KEEP).await?.position(), false);
        let WayBackOptions { folder, spool_bytes_max, .. } = options.clone();
        let spool = offload(move || Spool::create(&folder, spool_bytes_max, state)).await;
        WayBack::new(router, database, options, spool)
    }

    /// Continues from the spool of an earlier process.
    ///
    /// # Errors
    /// [`WayBackError::Spool`].
    #[meridian_rt::boxed]
    pub async fn resume(
        router: Arc<Router>,
        database: DatabaseId,
        options: WayBackOptions,
    ) -> Result<WayBack, WayBackError> {
        let WayBackOptions { folder, spool_bytes_max, .. } = options.clone();
        let spool = offload(move || Spool::open(&folder, spool_bytes_max)).await;
        WayBack::new(router, database, options, spool)
    }

    fn new(
        router: Arc<Router>,
        database: DatabaseId,
        options: WayBackOptions,
        spool: io::Result<Spool>,
    ) -> Result<WayBack, WayBackError> {
        let spool = spool.map_err(|error| spool_error(&options.folder, &error))?;
        let progress = watch::Sender::new(Progress {
            state: spool.state().clone(),
            is_connected: false,
            link_problem: None,
            feed_problem: None,
            failure: None,
            client: None,
        });
        let spool = Arc::new(Mutex::new(spool));
        Ok(WayBack(Arc::new(Shared { router, database, options, spool, progress, wants_ack: Notify::new() })))
    }

    /// Spools the changes, and serves them to the demoted Redis, which connects to `listener`. Returns only on failure.
    /// Bind the listener before REPLICAOF: the connection waits until this is called.
    #[meridian_rt::boxed]
    pub async fn serve_as_master(&self, listener: &TcpListener, options: MasterOptions) -> WayBackError {
        self.run(None, Box::pin(master::serve(self, listener, &options))).await
    }

    /// Spools the changes, and applies each exactly once to a Redis Cluster or a service. Returns only on failure.
    #[meridian_rt::boxed]
    pub async fn write_as_client(&self, options: ClientOptions) -> WayBackError {
        let work = async {
            tokio::try_join!(self.fill_spool(false), client::write(self, &options)).map(|(never, _)| never)
        };
        self.run(Some(options.clone()), work).await
    }

    async fn run(
        &self,
        client: Option<ClientOptions>,
        work: impl Future<Output = Result<Infallible, WayBackError>>,
    ) -> WayBackError {
        // A write of an earlier call may still be under way.
        let state = self.0.spool.lock().await.state().clone();
        self.update(|progress| (progress.state, progress.client, progress.failure) = (state, client, None));
        let Err(failure) = work.await;
        self.update(|progress| progress.failure = Some(failure.clone()));
        failure
    }

    /// Waits until the other server has every write that was acknowledged before the call. The database must be read-only,
    /// because a client's link then copies the keys that expired early at the other server.
    ///
    /// # Errors
    /// [`WayBackError::Unavailable`] after `timeout`, or the failure that has ended the link.
    #[meridian_rt::boxed]
    pub async fn drain(&self, timeout: Duration) -> Result<(), WayBackError> {
        self.reach_head(timeout, true).await
    }

    /// As [`WayBack::drain`], while the database takes writes. It copies no keys.
    ///
    /// # Errors
    /// As [`WayBack::drain`].
    #[meridian_rt::boxed]
    pub async fn catch_up(&self, timeout: Duration) -> Result<(), WayBackError> {
        self.reach_head(timeout, false).await
    }

    async fn reach_head(&self, timeout: Duration, repairs: bool) -> Result<(), WayBackError> {
        tokio::time::timeout(timeout, self.try_reach_head(repairs)).await.unwrap_or_else(|_| {
            let WayBackStatus { is_connected, spooled_bytes, confirmed_bytes, problem } = self.status();
            let reason = problem.unwrap_or_else(|| match is_connected {
                true => format!("it has confirmed {confirmed_bytes} of {spooled_bytes} bytes"),
                false => "it is not connected".to_owned(),
            });
            Err(WayBackError::Unavailable(format!(
                "timed out waiting for the other server to catch up: {reason}"
            )))
        })
    }

    async fn try_reach_head(&self, repairs: bool) -> Result<(), WayBackError> {
        let head = FeedHead::find(&self.0.router, self.0.database, KEEP).await?;
        loop {
            let spooled = self.wait_for(|progress| head.is_reached_at(&progress.state.position)).await?.state;
            self.0.wants_ack.notify_one();
            let is_replaced = |progress: &Progress| progress.state.id != spooled.id;
            let has_all =
                |progress: &Progress| progress.is_connected && progress.state.confirmed >= spooled.end;
            match self.wait_for(|progress| is_replaced(progress) || has_all(progress)).await? {
                progress if is_replaced(&progress) => {}
                Progress { client: Some(options), .. } if repairs => {
                    return client::repair(self, &options).await;
                }
                _ => return Ok(()),
            }
        }
    }

    /// The current progress.
    pub fn status(&self) -> WayBackStatus {
        let progress = self.0.progress.borrow();
        WayBackStatus {
            is_connected: progress.is_connected,
            spooled_bytes: progress.state.end,
            confirmed_bytes: progress.state.confirmed,
            problem: progress.link_problem.clone().or_else(|| progress.feed_problem.clone()),
        }
    }

    /// Deletes the spool, and with `client` the bookkeeping keys at the other server. It may be repeated.
    ///
    /// # Errors
    /// If the spool cannot be deleted, or the other server fails.
    #[meridian_rt::boxed]
    pub async fn end(folder: &Path, client: Option<&ClientOptions>) -> Result<(), WayBackError> {
        // The spool goes first: without the bookkeeping, its commands would be applied again.
        let owned = folder.to_owned();
        offload(move || Spool::delete(&owned)).await.map_err(|error| spool_error(folder, &error))?;
        match client {
            Some(options) => client::delete_bookkeeping(options).await,
            None => Ok(()),
        }
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.0.progress.send_modify(change);
    }

    fn state(&self) -> SpoolState {
        self.0.progress.borrow().state.clone()
    }

    /// Notes that the other server follows, and has the commands up to the spool's offset `confirmed`.
    fn connected(&self, confirmed: u64) -> Connected<'_> {
        self.update(|progress| {
            (progress.is_connected, progress.link_problem, progress.state.confirmed) =
                (true, None, confirmed);
        });
        Connected(self)
    }

    async fn wait_for(&self, holds: impl Fn(&Progress) -> bool) -> Result<Progress, WayBackError> {
        let mut changes = self.0.progress.subscribe();
        let progress = changes.wait_for(|progress| progress.failure.is_some() || holds(progress)).await;
        let progress = progress.expect("this holds the sender").clone();
        progress.failure.clone().map_or(Ok(progress), Err)
    }

    async fn with_spool<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Spool) -> io::Result<T> + Send + 'static,
    ) -> Result<T, WayBackError> {
        let mut spool = Arc::clone(&self.0.spool).lock_owned().await;
        offload(move || work(&mut spool)).await.map_err(|error| spool_error(&self.0.options.folder, &error))
    }

    /// Waits for the commands after the cursor. Returns the offset at which they begin, which may be before the cursor's.
    async fn read_spool(&self, cursor: &mut Cursor) -> Result<(u64, Bytes), WayBackError> {
        let mut moved = *cursor;
        self.wait_for(|progress| progress.state.end > moved.offset()).await?;
        let (read, moved) = self.with_spool(move |spool| Ok((spool.read(&mut moved)?, moved))).await?;
        *cursor = moved;
        Ok(read)
    }

    /// Appends the feed's commands to the spool. A replica's link also gets PING and GETACK, which count in its offsets.
    async fn fill_spool(&self, is_for_replica: bool) -> Result<Infallible, WayBackError> {
        let Shared { router, database, options, wants_ack, .. } = &*self.0;
        let mut feed =
            Feed::resume(Arc::clone(router), *database, self.state().position, options.dialect, KEEP);
        feed.limit_databases(options.db_count);
        let mut ticks = interval(PING_INTERVAL);
        let mut has_room = true;
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let commands = tokio::select! {
                biased;
                () = wants_ack.notified(), if is_for_replica => Bytes::from_static(GETACK),
                _ = ticks.tick() => {
                    let full = (!has_room).then_some("the spool is full");
                    let problem = full.or(feed.failure(PROBLEM_TIMEOUT)).map(str::to_owned);
                    self.update(|progress| progress.feed_problem = problem);
                    Bytes::from_static(if is_for_replica && self.status().is_connected { PING } else { b"" })
                }
                commands = feed.next(), if has_room => match commands? {
                    commands if commands.is_empty() => {
                        self.update(|progress| progress.state.position = feed.position().clone());
                        continue;
                    }
                    commands => commands,
                },
            };
            let position = feed.position().clone();
            let confirmed = self.state().confirmed;
            let append = move |spool: &mut Spool| {
                spool.append(&commands, Some(position), confirmed)?;
                Ok((spool.state().clone(), spool.has_room()))
            };
            let state;
            (state, has_room) = self.with_spool(append).await?;
            self.update(|progress| {
                progress.state = SpoolState { confirmed: progress.state.confirmed, ..state }
            });
        }
    }
}

fn first_state(position: FeedPosition, is_from_full_sync: bool) -> SpoolState {
    SpoolState { id: random_id(), is_from_full_sync, start: 0, end: 0, confirmed: 0, position }
}
