//! Serves the Redis and Valkey servers that are replicas of a database, and limits their number.
//!
//! Each replica has a *place* with its stream. The place outlives the connection for a while, so that the replica can continue
//! at this process. A place without a connection gives way to a new replica.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Weak, atomic::Ordering},
};

use meridian_command::ReplyError;
use meridian_feed::{
    Acks, Dialect, FeedFailure, LinkError, ReplicaConfig, ReplicaSink, ReplicaStream, ReplicationPoint,
    StreamMemory,
};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    BufferLease, DatabaseState, ListedReplica, ListedReplicaState, clients::ConnectedClient,
    connection::Output,
};

/// The most replicas of one database at this process.
const DATABASE_REPLICAS_MAX: usize = 4;
/// The most replicas of all databases at this process.
const PROCESS_REPLICAS_MAX: usize = 64;

/// The most snapshots of one database that this process sends for SYNC at once.
const DATABASE_SNAPSHOTS_MAX: usize = 4;
/// A replica retries after this code. After most others it falls back to SYNC.
pub(crate) const NOT_NOW: &str = "NOMASTERLINK";

/// Limits the snapshots that a database's clients fetch with SYNC.
#[derive(Debug)]
pub(crate) struct SnapshotPlaces(Arc<Semaphore>);

impl Default for SnapshotPlaces {
    fn default() -> SnapshotPlaces {
        SnapshotPlaces(Arc::new(Semaphore::new(DATABASE_SNAPSHOTS_MAX)))
    }
}

impl SnapshotPlaces {
    /// Takes a place until the permit is dropped.
    ///
    /// # Errors
    /// If all places are taken.
    pub(crate) fn claim(&self) -> Result<OwnedSemaphorePermit, ReplyError> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            ReplyError::from_text(format!(
                "ERR max number of snapshots of this database reached. Limit: {DATABASE_SNAPSHOTS_MAX}"
            ))
        })
    }
}

impl StreamMemory for BufferLease {
    fn hold(&mut self, bytes: usize) {
        self.set(bytes);
    }

    fn has_room(&self) -> bool {
        !self.is_crowded()
    }
}

/// The replicas of all databases of a process.
#[derive(Default)]
pub(crate) struct Replicas {
    /// By the id of the client that has or had the place.
    places: Mutex<BTreeMap<u64, Place>>,
}

struct Place {
    database: DatabaseId,
    /// The stream's replication id; empty before it begins.
    id: String,
    /// Locked while a connection serves it.
    stream: Arc<tokio::sync::Mutex<Option<ReplicaStream>>>,
    /// `None` once the connection has ended.
    link: Option<Link>,
}

struct Link {
    client: Arc<ConnectedClient>,
    host: String,
    port: u16,
    acks: Acks,
}

/// A connection's side of its link. Dropping it ends the link.
#[derive(Debug)]
pub(crate) struct ReplicaSession {
    acks: watch::Sender<Option<u64>>,
    _connected: DropGuard,
}

impl ReplicaSession {
    /// Takes a command of the replica. Returns false unless it is an acknowledgement: any reply would corrupt the stream.
    pub(crate) fn take(&self, words: &[&[u8]]) -> bool {
        let args = words.split_first().filter(|(name, _)| name.eq_ignore_ascii_case(b"REPLCONF"));
        let offset = args.and_then(|(_, args)| ReplicaConfig::default().apply(args).ok()?);
        offset.inspect(|offset| self.acks.send_modify(|acknowledged| *acknowledged = Some(*offset))).is_some()
    }
}

/// A connection's claim to a place. Dropping it frees the place, unless another connection has taken it over.
pub(crate) struct Claim {
    replicas: Weak<Replicas>,
    client: u64,
    acks: Acks,
    disconnected: CancellationToken,
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(replicas) = self.replicas.upgrade() {
            replicas.places.lock().remove(&self.client);
        }
    }
}

impl Replicas {
    /// Gives a client the place with the stream of `point`, or a new one.
    ///
    /// # Errors
    /// If the database or the process has all its replicas.
    pub(crate) fn claim(
        self: &Arc<Self>,
        database: DatabaseId,
        client: &Arc<ConnectedClient>,
        config: &ReplicaConfig,
        point: Option<&ReplicationPoint>,
    ) -> Result<(Claim, ReplicaSession), ReplyError> {
        let places = &mut *self.places.lock();
        let is_known =
            |place: &Place| place.database == database && point.is_some_and(|point| point.id == place.id);
        let mut place = match take_first(places, is_known) {
            Some(known) => known,
            None => {
                make_room(places, "database", DATABASE_REPLICAS_MAX, |place| place.database == database)?;
                make_room(places, "process", PROCESS_REPLICAS_MAX, |_| true)?;
                Place { database, id: String::new(), stream: Arc::default(), link: None }
            }
        };
        let (acknowledge, acks) = watch::channel(None);
        let disconnected = CancellationToken::new();
        let host = config.host.clone().unwrap_or_else(|| client.address.ip().to_string());
        let link = Link { client: Arc::clone(client), host, port: config.port, acks: acks.clone() };
        // The replica may have noticed the end of its last connection first.
        if let Some(old) = place.link.replace(link) {
            old.client.kill();
        }
        places.insert(client.id, place);
        let session = ReplicaSession { acks: acknowledge, _connected: disconnected.clone().drop_guard() };
        Ok((Claim { replicas: Arc::downgrade(self), client: client.id, acks, disconnected }, session))
    }

    /// The connected replicas of a database, for INFO and ROLE.
    pub(crate) fn of(&self, database: DatabaseId) -> Vec<ListedReplica> {
        let places = self.places.lock();
        let links = places
            .values()
            .filter(|place| place.database == database)
            .filter_map(|place| place.link.as_ref());
        let view = |Link { client, host, port, acks }: &Link| {
            let acknowledged = *acks.borrow();
            ListedReplica {
                id: String::new(),
                host: host.clone(),
                port: *port,
                state: if acknowledged.is_some() {
                    ListedReplicaState::Online
                } else {
                    ListedReplicaState::GetsSnapshot
                },
                matched: acknowledged.unwrap_or(0),
                silent_for: client.idle(Instant::now()),
            }
        };
        links.map(view).collect()
    }
}

fn take_first(places: &mut BTreeMap<u64, Place>, fits: impl Fn(&Place) -> bool) -> Option<Place> {
    let client = *places.iter().find(|(_, place)| fits(place))?.0;
    places.remove(&client)
}

/// Ensures that fewer than `limit` places are among those that `counts`.
fn make_room(
    places: &mut BTreeMap<u64, Place>,
    scope: &str,
    limit: usize,
    counts: impl Fn(&Place) -> bool,
) -> Result<(), ReplyError> {
    let has_room = places.values().filter(|place| counts(place)).count() < limit
        || take_first(places, |place| counts(place) && place.link.is_none()).is_some();
    let full = || {
        ReplyError::from_text(format!(
            "{NOT_NOW} max number of replicas of this {scope} reached. Limit: {limit}"
        ))
    };
    has_room.then_some(()).ok_or_else(full)
}

/// Writes to a client at the pace at which it reads.
pub(crate) struct OutputSink(pub(crate) Arc<Output>);

impl ReplicaSink for OutputSink {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.send_message(bytes);
        if self.0.drained().await { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

impl Claim {
    fn with_place<R>(&self, change: impl FnOnce(&mut Place) -> R) -> Option<R> {
        self.replicas.upgrade()?.places.lock().get_mut(&self.client).map(change)
    }

    /// Continues the place's stream at `point`, or begins a new one, and starts to send it. Returns the reply to PSYNC.
    /// `output` must be held until the reply is written.
    pub(crate) async fn serve(
        self,
        db: Arc<DatabaseState>,
        output: Arc<Output>,
        dialect: Dialect,
        point: Option<ReplicationPoint>,
    ) -> Result<String, FeedFailure> {
        let replaced = || FeedFailure::Unavailable("another connection continues this stream".to_owned());
        let claimed = self
            .with_place(|place| Some((Arc::clone(&place.stream), Arc::clone(&place.link.as_ref()?.client))));
        let (kept, client) = claimed.flatten().ok_or_else(replaced)?;
        let mut kept = kept.lock_owned().await;
        let totals = &db.stats.totals;
        let continued =
            kept.take().and_then(|mut stream| stream.continue_at(point.as_ref()?).then_some(stream));
        let mut stream = match continued {
            Some(stream) => {
                totals.partial_syncs.fetch_add(1, Ordering::Relaxed);
                stream
            }
            None => {
                totals.refused_partial_syncs.fetch_add(point.is_some().into(), Ordering::Relaxed);
                let memory = Box::new(db.stats.pools.exports.lease());
                let stream =
                    ReplicaStream::begin(Arc::clone(&db.process.router), db.id, dialect, memory).await?;
                totals.full_syncs.fetch_add(1, Ordering::Relaxed);
                stream
            }
        };
        self.with_place(|place| stream.id().clone_into(&mut place.id)).ok_or_else(replaced)?;
        let reply = stream.reply();
        let database = db.name.clone();
        tracing::info!(
            database,
            client = client.id,
            is_full = reply.starts_with("+FULL"),
            "a Redis replica has attached"
        );
        tokio::spawn(async move {
            let mut sink = OutputSink(output);
            let error = tokio::select! {
                biased;
                () = self.disconnected.cancelled() => io::Error::other("the connection was closed").into(),
                error = stream.serve(&mut sink, self.acks.clone()) => error,
            };
            tracing::info!(database, client = client.id, %error, "the link of a Redis replica has ended");
            let has_gap = matches!(error, LinkError::Feed(FeedFailure::Gap(_)));
            let suspended = stream.suspend();
            *kept = if has_gap { None } else { suspended };
            let is_kept = kept.is_some();
            self.with_place(|place| place.link = None);
            client.kill();
            drop((kept, sink, client));
            // The claim keeps the place meanwhile.
            if is_kept && self.with_place(|_| ()).is_some() {
                tokio::time::sleep(ReplicaStream::RESUME_TIMEOUT).await;
            }
        });
        Ok(reply)
    }
}
