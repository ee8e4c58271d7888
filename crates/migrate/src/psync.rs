//! Follows a server, or every master of a Redis Cluster, as a replica.
//!
//! Each server has a *stream*: a [`link`] that fills a [`spool`], and a thread that [applies](apply) it. A stream is bound to
//! its slots, so it follows a failover. If slots move, the affected servers get new streams and are copied again, because the
//! RESTORE and the DEL of a moving key come in two streams without an order.

mod apply;
mod link;
mod spool;

use std::{
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Instant,
};

use meridian_client::{RoutedRequest, ServerAddress};
use meridian_topology::{LiveProgress, LiveStep, LiveStream, SlotRange};
use meridian_transfer::{
    FollowTarget, FollowWriter,
    server::{check_slots_at_rest, contents},
};
use parking_lot::Mutex;

use crate::{
    TargetCluster,
    compare::KeySet,
    error::{MigrateError, Result},
    folder::{Folder, remove_folder},
    record::MigrationRecord,
    room::RoomGuard,
    source::{Source, SourceServer, StreamPoint, check_link, servers_of},
    target::CORRECTIONS,
    worker::{Problem, Workers, wait_until},
    written::WrittenKeys,
};
use apply::Applier;
pub(crate) use link::CopyGuard;
use spool::StreamSpool;

/// The state that the threads of one stream share.
struct Stream {
    target: FollowTarget,
    slots: Vec<SlotRange>,
    /// The server that the link has last connected to.
    address: Mutex<ServerAddress>,
    spool: StreamSpool,
    /// The position that the database has committed, with the generation of the spool that it belongs to.
    applied: Mutex<Option<(u64, StreamPoint)>>,
    /// The snapshots that this process has begun to load, and the keys of the last one.
    copies: AtomicU64,
    copied_keys: AtomicU64,
    /// The commands of clients that were applied.
    writes: AtomicU64,
    /// The keys of XCLAIM, as which Redis replicates XREADGROUP.
    claimed: Mutex<KeySet>,
    /// Set when the server has written outside its slots. The stream has stopped.
    is_displaced: AtomicBool,
    /// Set while the server waits for its replicas in order to shut down.
    is_shutting_down: AtomicBool,
    /// Shared by all streams.
    written: WrittenKeys,
    room: Arc<RoomGuard>,
    link_problem: Problem,
    apply_problem: Problem,
}

impl Stream {
    /// `None` until the database has a complete copy that the spool continues.
    fn applied(&self) -> Option<StreamPoint> {
        let (generation, point) = self.applied.lock().clone()?;
        (generation == self.spool.end().0 && !self.is_displaced.load(Relaxed)).then_some(point)
    }

    fn applied_offset(&self) -> Option<u64> {
        self.applied().map(|point| point.offset)
    }
}

/// The streams of all servers, in the order of their slots.
pub(crate) struct Streams {
    streams: Vec<Arc<Stream>>,
    source_keys: Arc<AtomicU64>,
    pub(crate) written: WrittenKeys,
    pub(crate) workers: Workers,
}

impl Streams {
    /// Records the source's current servers, and follows them. `displaced` are the streams that must not be continued.
    /// `spool_bytes_max` is shared by all.
    pub(crate) fn start(
        record: &MigrationRecord,
        source: &Source,
        folder: &Folder,
        spool_bytes_max: u64,
        displaced: &[u16],
        guard: &CopyGuard,
    ) -> Result<Streams> {
        let cluster = &record.cluster;
        let servers = source.servers()?;
        let before = record.seen().migration.streams;
        let recorded = assign(&before, &servers, displaced)?;
        if recorded != before {
            record.change(|migration| {
                migration.streams.clone_from(&recorded);
                migration.step =
                    if recorded.len() > before.len() { LiveStep::Copying } else { migration.step };
            })?;
        }
        let mut streams = Streams {
            streams: Vec::new(),
            source_keys: Arc::default(),
            written: WrittenKeys::default(),
            workers: Workers::default(),
        };
        let room = Arc::new(RoomGuard::new(cluster, record.database(), &guard.reporter));
        for (index, LiveStream { slots, .. }) in (0..).zip(recorded) {
            let path = folder.stream(index.into());
            let Some(server) = servers.iter().find(|server| server.slots == slots) else {
                remove_folder(&path)?;
                continue;
            };
            let target =
                FollowTarget { database: record.database(), token: record.token(), source: index, slots };
            let writer = cluster.call(FollowWriter::open(&cluster.router, target.clone()))?;
            let share = spool_bytes_max / servers.len() as u64;
            let spool = StreamSpool::open(&path, share, folder.key.clone(), writer.position());
            let spool = spool.map_err(MigrateError::file(&path))?;
            let applied = writer.position().and_then(|own| {
                Some((
                    spool.generation_at(own)?,
                    StreamPoint { replication_id: own.replication_id.clone(), offset: own.offset },
                ))
            });
            let stream = Arc::new(Stream {
                spool,
                slots: server.slots.clone(),
                address: Mutex::new(server.address.clone()),
                target,
                applied: Mutex::new(applied),
                copies: AtomicU64::new(0),
                copied_keys: AtomicU64::new(0),
                writes: AtomicU64::new(0),
                claimed: Mutex::default(),
                is_displaced: AtomicBool::new(false),
                is_shutting_down: AtomicBool::new(false),
                written: streams.written.clone(),
                room: Arc::clone(&room),
                link_problem: Problem::default(),
                apply_problem: Problem::default(),
            });
            streams.spawn(stream, source.clone(), cluster.clone(), guard.clone(), writer);
        }
        streams.streams.sort_by_key(|stream| stream.slots[0].first);
        Ok(streams)
    }

    fn spawn(
        &mut self,
        stream: Arc<Stream>,
        source: Source,
        cluster: TargetCluster,
        guard: CopyGuard,
        writer: FollowWriter,
    ) {
        let linked = Arc::clone(&stream);
        let applied = Arc::clone(&stream);
        let reporter = Arc::clone(&guard.reporter);
        self.workers.spawn(move |stop| link::keep(&linked, &source, &guard, stop));
        self.workers.spawn(move |stop| {
            Applier { stream: &applied, cluster: &cluster, reporter: &reporter, stop }.run(writer)
        });
        self.streams.push(stream);
    }

    /// Whether the database has a complete copy of every server.
    pub(crate) fn is_complete(&self) -> bool {
        self.streams.iter().all(|stream| stream.applied().is_some())
    }

    /// The number of snapshots that were loaded. A comparison is void once this has changed.
    pub(crate) fn copies(&self) -> u64 {
        self.streams.iter().map(|stream| stream.copies.load(SeqCst)).sum()
    }

    /// The number of clients' commands that were applied. Deletions do not count, because expiry causes them too.
    pub(crate) fn writes(&self) -> u64 {
        self.streams.iter().map(|stream| stream.writes.load(Relaxed)).sum()
    }

    /// Adds the streams that consumer groups have read from.
    pub(crate) fn add_claimed(&self, keys: &mut KeySet) {
        for stream in &self.streams {
            for (db, names) in &*stream.claimed.lock() {
                keys.entry(*db).or_default().extend(names.iter().cloned());
            }
        }
    }

    /// The servers that are followed.
    pub(crate) fn addresses(&self) -> Vec<ServerAddress> {
        self.streams.iter().map(|stream| stream.address.lock().clone()).collect()
    }

    /// Returns the source of the progress.
    pub(crate) fn progress(&self) -> impl Fn() -> LiveProgress + Send + use<> {
        let streams = self.streams.clone();
        let source_keys = Arc::clone(&self.source_keys);
        move || {
            let mut progress =
                LiveProgress { source_keys: source_keys.load(Relaxed), ..LiveProgress::default() };
            for stream in &streams {
                let (bytes, age) = stream.spool.lag(stream.applied_offset());
                progress.copied_keys += stream.copied_keys.load(Relaxed);
                progress.lag_bytes += bytes;
                progress.lag_ms = progress.lag_ms.max(age.as_millis() as u64);
                progress.error =
                    progress.error.or_else(|| stream.apply_problem.get().or(stream.link_problem.get()));
            }
            progress
        }
    }

    /// Reads the source's servers and its number of keys. If slots have moved, returns the streams that are displaced.
    ///
    /// # Errors
    /// If the source is unavailable or cut off from its master, or slots are moving.
    pub(crate) fn watch(&self, source: &Source) -> Result<Option<Vec<u16>>> {
        let mut client = source.client()?;
        self.source_keys.store(contents(&mut client)?.databases.values().sum(), Relaxed);
        check_link(&client)?;
        let masters = client.masters();
        for stream in self.streams.iter().filter(|stream| masters.contains(&stream.address.lock())) {
            let request = RoutedRequest::at(&stream.address.lock(), &[b"INFO", b"server"]);
            let info = client.call(0, request)?;
            let is_shutting_down =
                info.as_str().is_some_and(|info| info.contains("shutdown_in_milliseconds:"));
            stream.is_shutting_down.store(is_shutting_down, Relaxed);
        }
        if client.field("master_failover_state").is_some_and(|state| state != "no-failover") {
            return Err(client.failed(
                "it takes no writes while its FAILOVER waits for a replica; FAILOVER ABORT ends that",
            ));
        }
        let slots = client.slots.clone();
        check_slots_at_rest(&mut client, &slots)?;
        let servers = servers_of(&client);
        let is_same =
            servers.iter().map(|server| &server.slots).eq(self.streams.iter().map(|stream| &stream.slots));
        let displaced = self.streams.iter().filter(|stream| stream.is_displaced.load(Relaxed));
        let displaced: Vec<u16> = displaced.map(|stream| stream.target.source).collect();
        Ok((!is_same || !displaced.is_empty()).then_some(displaced))
    }

    /// Waits until the database has committed these points, one for each server.
    ///
    /// # Errors
    /// If it has not by the deadline.
    pub(crate) fn await_points(&self, points: &[StreamPoint], deadline: Instant) -> Result<()> {
        let has_all = || {
            let mut pairs = self.streams.iter().zip(points);
            Ok(pairs.all(|(stream, point)| {
                stream.applied().is_some_and(|own| {
                    own.replication_id == point.replication_id && own.offset >= point.offset
                })
            }))
        };
        if wait_until(deadline, has_all)? {
            return Ok(());
        }
        let LiveProgress { lag_bytes, error, .. } = self.progress()();
        let reason = error.unwrap_or_else(|| format!("{lag_bytes} bytes of its stream are not applied"));
        Err(MigrateError::failed(format!("the database has not caught up with the source in time: {reason}")))
    }
}

/// The recorded streams for these servers. A server with new slots gets an index that was never used, at which the shards
/// have no position, so that it is copied even after a crash. A stream without slots is no longer followed.
fn assign(before: &[LiveStream], servers: &[SourceServer], displaced: &[u16]) -> Result<Vec<LiveStream>> {
    let mut streams = vec![LiveStream::default(); before.len()];
    for SourceServer { address, slots } in servers {
        let stream =
            LiveStream { address: address.to_string(), slots: slots.clone(), ..LiveStream::default() };
        match (0..).zip(before).find(|(index, old)| old.slots == *slots && !displaced.contains(index)) {
            Some((index, _)) => streams[usize::from(index)] = stream,
            None => streams.push(stream),
        }
    }
    if streams.len() > CORRECTIONS.into() {
        return Err(MigrateError::failed(
            "the slots of the source have moved too often: end the migration with `finish --abandon`, and begin again",
        ));
    }
    Ok(streams)
}

#[cfg(test)]
mod tests {
    use meridian_topology::Slot;

    use super::*;

    fn server(port: u16, first: u16, last: u16) -> SourceServer {
        let [first, last] = [first, last].map(|number| Slot::new(number).unwrap());
        SourceServer {
            address: ServerAddress { host: "h".to_owned(), port },
            slots: vec![SlotRange { first, last }],
        }
    }

    #[test]
    fn a_failover_keeps_a_stream_and_moved_slots_get_new_ones() {
        let addresses =
            |streams: Vec<LiveStream>| streams.into_iter().map(|one| one.address).collect::<Vec<_>>();
        let servers = [server(1, 0, 9), server(2, 10, 19), server(3, 20, 16383)];
        let before = assign(&[], &servers, &[]).unwrap();
        let moved = [server(4, 0, 9), server(2, 10, 20), server(3, 21, 16383)];
        assert_eq!(addresses(assign(&before, &moved, &[]).unwrap()), ["h:4", "", "", "h:2", "h:3"]);
        assert_eq!(addresses(assign(&before, &servers, &[1]).unwrap()), ["h:1", "", "h:3", "h:2"]);
    }
}
