//! Keeps the former source of a migrated database up to date, so that the migration can be rolled back.
//!
//! 1. [`WayBack::begin`], while nobody writes to the database and before it is opened to clients.
//! 2. [`WayBack::serve_as_master`] or [`WayBack::write_as_client`], for as long as the way back is kept. After a restart
//!    of the process, [`WayBack::resume`] comes first.
//! 3. For a rollback: make the database read-only, and await [`WayBack::catch_up`] while step 2 still runs.
//! 4. Drop the future of step 2, await [`WayBack::stopped`], and call [`WayBack::end`] and then
//!    [`delete_bookkeeping`].
//!
//! The commands of the database's feed go to a spool on disk first, together with the feed's position. So each has a lasting
//! offset, by which both kinds of link resume.

pub(crate) mod bookkeeping;
mod client;
mod digests;
mod held;
mod master;
mod plan;
mod screen;
mod spool;
mod stale_count;
mod strays;
pub(crate) mod trial;

use std::{
    collections::BTreeSet,
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use meridian_client::ServerClient;
use meridian_engine::{Dialect, FeedPosition};
use meridian_router::Router;
use meridian_rt::blocking::offload;
use meridian_topology::DatabaseId;
use tokio::{
    net::TcpListener,
    sync::{Mutex, Notify, watch},
    time::{MissedTickBehavior, interval},
};

pub use bookkeeping::{delete_bookkeeping, is_bookkeeping_key};
pub(crate) use held::HeldWrites;
use meridian_feed::{
    Feed, FeedFailure, FeedHead, ReplicationPoint,
    link::{GETACK, PING, PING_INTERVAL, random_id},
};
use spool::{CommandSpool, SpoolState};
use strays::{CHANGED_KEYS, STRAY_WRITE, StrayWatch};

use crate::{MigrateError, SpoolKey, spool::Cursor, written::WrittenKeys};

/// The extension of the recording, which limits how long the process may be down.
const KEEP: Duration = Duration::from_secs(8 * 3600);
/// A shard that has not delivered for this long is reported as a problem.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(3);
const HELD: &str = "the way back is held, because the waiting writes could replace those of the source's clients: \
    restore the fence if it has one, or allow that with `meridian migrate rollback --accept-differences`";

/// The settings of a way back.
#[derive(Clone, Debug)]
pub struct WayBackOptions {
    /// The folder of the spool. It is created, and belongs to one process at a time.
    pub folder: PathBuf,
    /// The kind of the other server.
    pub dialect: Dialect,
    /// The number of its numbered databases. It does not get the changes in higher ones.
    pub db_count: u8,
    /// The limit of the spool. When unconfirmed changes fill it, further ones wait in the nodes' backlog.
    pub spool_bytes_max: u64,
    /// The key with which the spool is encrypted.
    pub key: Option<SpoolKey>,
}

/// The settings of [`WayBack::serve_as_master`].
#[derive(Clone)]
pub struct MasterOptions {
    /// The point at which the Redis was demoted, where its data equals the database's at [`WayBack::begin`]. Read it
    /// after REPLICAOF, and pass the same after every restart.
    pub origin: ReplicationPoint,
    /// The `masterauth` that the replica must send. Without one, the replication id is the only credential.
    pub password: Option<String>,
    /// Whether a replica that cannot continue gets a full sync, which replaces its data. The first that is completed uses
    /// this up.
    pub allows_full_sync: bool,
    /// The replication id by which a replica without a password is recognized for that sync.
    pub replica_id: Option<String>,
}

/// Connects to the server that takes the writes, or to its cluster. It may block.
pub type Connect = Arc<dyn Fn() -> Result<ServerClient, MigrateError> + Send + Sync>;

/// The settings of [`WayBack::write_as_client`].
#[derive(Clone)]
pub struct ClientOptions {
    /// Its user needs scripts and the writing commands.
    pub connect: Connect,
    /// The server is older than Redis 7.0, and so rejects the counters of streams.
    pub is_before_7: bool,
    /// The means that keeps other clients from writing to it.
    pub guard: SourceGuard,
}

/// The protection of a source against the writes of other clients than the way back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceGuard {
    /// Its users cannot write, which the caller checks.
    Fence,
    /// It has no fence, so the way back compares its counts of commands with its own writes. If it hides them, this
    /// means [`SourceGuard::Digests`].
    Counts,
    /// It is a service without a fence, whose counts may come from several processes. So each key is compared with its digest.
    Digests,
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
    /// The stale keys at the other server, as last counted; `None` if that has failed, and for a replica.
    pub stale_keys: Option<u64>,
    /// The last failure that is being retried, if it has not been overcome.
    pub problem: Option<String>,
}

/// Why a way back cannot go on. Failures of connections and nodes are retried instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WayBackError {
    /// The cluster cannot begin a feed now, or [`WayBack::catch_up`] has timed out. The call may be repeated.
    #[error("{0}")]
    Unavailable(String),
    /// Changes are lost to the other server. Only a full sync or a new copy helps.
    #[error("the way back has a gap: {0}")]
    Gap(String),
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
    spool: Arc<Mutex<CommandSpool>>,
    progress: watch::Sender<Progress>,
    /// Asks for a GETACK in the stream.
    wants_ack: Notify,
    /// Locked by the thread that writes as a client.
    client_thread: Arc<Mutex<()>>,
    written: WrittenKeys,
    notes: parking_lot::Mutex<Notes>,
    /// Locked during each check, and while the source is written to.
    strays: parking_lot::Mutex<StrayWatch>,
}

/// The changes that have not reached the other server.
#[derive(Default)]
struct Notes {
    /// The kinds of them, each of which is noted once.
    kinds: BTreeSet<String>,
    lines: Vec<String>,
    losses: u64,
}

#[derive(Clone)]
struct Progress {
    /// Ahead of the disk in `confirmed`, and in a position that no commands have led to.
    state: SpoolState,
    is_connected: bool,
    link_problem: Option<String>,
    feed_problem: Option<String>,
    failure: Option<WayBackError>,
    /// See [`WayBack::hold`].
    is_held: bool,
    /// Another client has written to a source without a fence, which also holds the way back.
    has_stray: bool,
    /// A key at the source does not have its digest. The way back goes on with the others.
    has_changed_keys: bool,
    /// The writes up to this offset go on although the way back is held.
    released: u64,
    stale: stale_count::StaleCount,
}

impl Progress {
    /// Whether the writes up to the offset `end` must wait.
    fn holds(&self, end: u64) -> bool {
        (self.is_held || self.has_stray) && self.released < end
    }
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
        let own = options.clone();
        let spool = offload(move || CommandSpool::create(&own, state)).await;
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
        let own = options.clone();
        let spool = offload(move || CommandSpool::open(&own)).await;
        WayBack::new(router, database, options, spool)
    }

    fn new(
        router: Arc<Router>,
        database: DatabaseId,
        options: WayBackOptions,
        spool: io::Result<CommandSpool>,
    ) -> Result<WayBack, WayBackError> {
        let spool = spool.map_err(|error| spool_error(&options.folder, &error))?;
        let progress = watch::Sender::new(Progress {
            state: spool.state(),
            is_connected: false,
            link_problem: None,
            feed_problem: None,
            failure: None,
            is_held: false,
            has_stray: false,
            has_changed_keys: false,
            released: 0,
            stale: stale_count::StaleCount::new(),
        });
        let spool = Arc::new(Mutex::new(spool));
        Ok(WayBack(Arc::new(Shared {
            router,
            database,
            options,
            spool,
            progress,
            wants_ack: Notify::new(),
            client_thread: Arc::default(),
            written: WrittenKeys::default(),
            notes: parking_lot::Mutex::default(),
            strays: parking_lot::Mutex::default(),
        })))
    }

    /// Spools the changes, and serves them to the demoted Redis, which connects to `listener`. Returns only on failure.
    /// Bind the listener before REPLICAOF: the connection waits until this is called.
    #[meridian_rt::boxed]
    pub async fn serve_as_master(&self, listener: &TcpListener, options: MasterOptions) -> WayBackError {
        self.run(Box::pin(master::serve(self, listener, &options))).await
    }

    /// Spools the changes, and applies each at most once to a Redis Cluster or a service. Returns only on failure. It needs
    /// a runtime with several threads.
    #[meridian_rt::boxed]
    pub async fn write_as_client(&self, options: ClientOptions) -> WayBackError {
        let write = async {
            let running = Arc::clone(&self.0.client_thread).lock_owned().await;
            let (_keeps_running, stop) = watch::channel(());
            let way = self.clone();
            let runtime = tokio::runtime::Handle::current();
            let failure = offload(move || {
                let failure = client::write(&way, &options, &runtime, stop);
                drop((way, running));
                failure
            });
            Err::<Infallible, _>(failure.await)
        };
        self.run(async { tokio::try_join!(self.fill_spool(false), write).map(|(never, _)| never) }).await
    }

    /// Returns once no more is sent for a [`WayBack::write_as_client`] that was dropped.
    pub async fn stopped(&self) {
        drop(self.0.client_thread.lock().await);
    }

    /// Holds back the writes as a client, or lets them go on. They wait in the spool.
    pub(crate) fn hold(&self, is_held: bool) {
        self.update(|progress| progress.is_held = is_held);
    }

    /// The id that the markers at the other server have.
    pub(crate) fn spool_id(&self) -> String {
        self.state().id
    }

    /// The keys of the changes that are spooled.
    pub(crate) fn written(&self) -> WrittenKeys {
        self.0.written.clone()
    }

    /// The new lines for the operator about changes that the other server lacks. They may name keys.
    pub fn take_notes(&self) -> Vec<String> {
        std::mem::take(&mut self.0.notes.lock().lines)
    }

    /// How often the other server has missed changes whose keys are not marked as stale. Only a comparison finds these.
    pub(crate) fn losses(&self) -> u64 {
        self.0.notes.lock().losses
    }

    fn note_once(&self, kind: &str, line: impl FnOnce() -> String) {
        let mut notes = self.0.notes.lock();
        if notes.kinds.insert(kind.to_owned()) {
            notes.lines.push(line());
        }
    }

    fn note_loss(&self, kind: &str, line: impl FnOnce() -> String) {
        self.0.notes.lock().losses += 1;
        self.note_once(kind, || format!("{}; `meridian migrate compare` names the keys that differ", line()));
    }

    async fn run(&self, work: impl Future<Output = Result<Infallible, WayBackError>>) -> WayBackError {
        // A write of an earlier call may still be under way.
        let state = self.0.spool.lock().await.state();
        self.update(|progress| (progress.state, progress.failure) = (state, None));
        let Err(failure) = work.await;
        self.update(|progress| progress.failure = Some(failure.clone()));
        failure
    }

    /// Waits until the other server has got every write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`WayBackError::Unavailable`] after `timeout` or as soon as a write is held back, or the failure that has ended
    /// the link.
    #[meridian_rt::boxed]
    pub async fn catch_up(&self, timeout: Duration) -> Result<(), WayBackError> {
        self.catch_up_past(None, timeout).await
    }

    /// As [`WayBack::catch_up`]. Writes that are held back are given to `held`, which may release them.
    pub(crate) async fn catch_up_past(
        &self,
        held: Option<&HeldWrites>,
        timeout: Duration,
    ) -> Result<(), WayBackError> {
        tokio::time::timeout(timeout, self.reach_head(held)).await.unwrap_or_else(|_| {
            let WayBackStatus { is_connected, spooled_bytes, confirmed_bytes, problem, .. } = self.status();
            let reason = problem.unwrap_or_else(|| {
                if is_connected {
                    format!("it has confirmed {confirmed_bytes} of {spooled_bytes} bytes")
                } else {
                    "it is not connected".to_owned()
                }
            });
            Err(WayBackError::Unavailable(format!(
                "timed out waiting for the other server to catch up: {reason}"
            )))
        })
    }

    async fn reach_head(&self, held: Option<&HeldWrites>) -> Result<(), WayBackError> {
        let head = FeedHead::find(&self.0.router, self.0.database, KEEP).await?;
        loop {
            let spooled = self.wait_for(|progress| head.is_reached_at(&progress.state.position)).await?.state;
            self.0.wants_ack.notify_one();
            let is_replaced = |progress: &Progress| progress.state.id != spooled.id;
            let has_all =
                |progress: &Progress| progress.is_connected && progress.state.confirmed >= spooled.end;
            let is_stuck = |progress: &Progress| {
                progress.state.confirmed < spooled.end && progress.holds(progress.state.end)
            };
            let reached = loop {
                let reached = self.wait_for(|now| is_replaced(now) || has_all(now) || is_stuck(now)).await?;
                match held {
                    _ if !is_stuck(&reached) => break reached,
                    Some(held) if held.name(self, &reached).await? => {
                        self.update(|progress| progress.released = reached.state.end);
                    }
                    _ => return Err(WayBackError::Unavailable(HELD.to_owned())),
                }
            };
            if !is_replaced(&reached) {
                return Ok(());
            }
        }
    }

    /// The current progress.
    pub fn status(&self) -> WayBackStatus {
        let progress = self.0.progress.borrow();
        let stray = progress.has_stray.then(|| STRAY_WRITE.to_owned());
        WayBackStatus {
            is_connected: progress.is_connected,
            spooled_bytes: progress.state.end,
            confirmed_bytes: progress.state.confirmed,
            stale_keys: progress.stale.keys,
            problem: stray
                .or_else(|| progress.link_problem.clone())
                .or_else(|| progress.feed_problem.clone())
                .or_else(|| progress.has_changed_keys.then(|| CHANGED_KEYS.to_owned())),
        }
    }

    /// Deletes the spool. It blocks, and may be repeated.
    ///
    /// # Errors
    /// [`WayBackError::Spool`].
    pub fn end(folder: &Path) -> Result<(), WayBackError> {
        CommandSpool::delete(folder).map_err(|error| spool_error(folder, &error))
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
        work: impl FnOnce(&mut CommandSpool) -> io::Result<T> + Send + 'static,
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

    fn screened(&self, commands: Bytes) -> Result<Bytes, WayBackError> {
        let db_count = self.0.options.db_count;
        let (commands, has_dropped) = screen::screen(commands, db_count, &self.0.written)?;
        if has_dropped {
            self.note_loss("database", || {
                format!("the source has {db_count} numbered databases, and does not get the writes to others")
            });
        }
        Ok(commands)
    }

    /// Appends the feed's commands to the spool. A replica's link also gets PING and GETACK, which count in its offsets.
    async fn fill_spool(&self, is_for_replica: bool) -> Result<Infallible, WayBackError> {
        let Shared { router, database, options, wants_ack, .. } = &*self.0;
        let mut feed =
            Feed::resume(Arc::clone(router), *database, self.state().position, options.dialect, KEEP);
        let mut ticks = interval(PING_INTERVAL);
        let mut has_room = true;
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let commands = tokio::select! {
                biased;
                () = wants_ack.notified(), if is_for_replica => Bytes::from_static(GETACK),
                _ = ticks.tick() => {
                    let full = (!has_room).then_some("the migration's spool is full");
                    let problem = full.or(feed.failure(PROBLEM_TIMEOUT)).map(str::to_owned);
                    self.update(|progress| progress.feed_problem = problem);
                    Bytes::from_static(if is_for_replica && self.status().is_connected { PING } else { b"" })
                }
                commands = feed.next(), if has_room => match commands? {
                    commands if commands.is_empty() => {
                        self.update(|progress| progress.state.position = feed.position().clone());
                        continue;
                    }
                    commands => self.screened(commands)?,
                },
            };
            let position = feed.position().clone();
            let confirmed = self.state().confirmed;
            let append = move |spool: &mut CommandSpool| {
                spool.append(&commands, Some(position), confirmed)?;
                Ok((spool.state(), spool.has_room()))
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
