//! Uploads a node's segments to the destination of the backup schedule, and during a handover also to the former ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_engine::{ArchiveSink, ArchiveTarget, ChangeRun, SinkFuture};
use meridian_rt::blocking::offload;
use meridian_topology::{
    BackupSchedule, ClusterMap, CopyOnWrite, Creation, Database, DatabaseId, Dependent, ShardId,
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    ARCHIVE_FOLDER, ArchiveObject,
    segment::{DescribedDatabase, SegmentDraft, branch_at},
};
use crate::{
    BackupError, BackupStore,
    keys::{KeyRing, NamedKey},
    manifest::without_dependents,
};

/// How long an upload or another request to a bucket may take. A write to a folder has no limit: it cannot be cancelled, so each further
/// attempt would keep another thread and another segment in memory.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(120);
/// How many data keys are read at the same time. The first segment of a new leader needs that of every database.
const KEYS_IN_FLIGHT: usize = 64;

type OpenStore = dyn Fn(&BackupSchedule) -> Result<BackupStore, BackupError> + Send + Sync;
type Descriptions = BTreeMap<DatabaseId, CopyOnWrite<Database>>;

/// Writes the archive for one node.
#[derive(derive_more::Debug)]
#[debug("ArchiveWriter(..)")]
pub struct ArchiveWriter {
    open: Arc<OpenStore>,
    /// By their names.
    destinations: Mutex<BTreeMap<String, Arc<Destination>>>,
}

/// The writer's notes on one destination.
#[derive(Default)]
struct Destination {
    session: Mutex<Option<Arc<Session>>>,
    /// For each shard, the end of the last segment that this node has uploaded, and the databases as of then.
    described: Mutex<BTreeMap<ShardId, (ArchiveObject, Descriptions)>>,
}

/// An open destination. It is opened anew after an error and with every backup job, so that the node notices a file
/// system that is no longer mounted, a new master key and a deleted data key.
struct Session {
    schedule: BackupSchedule,
    job: u64,
    store: BackupStore,
    keys: Mutex<BTreeMap<DatabaseId, NamedKey>>,
}

impl ArchiveWriter {
    /// `open` returns the store of a schedule's destination, with master keys if the schedule encrypts. It may block.
    pub fn new(
        open: impl Fn(&BackupSchedule) -> Result<BackupStore, BackupError> + Send + Sync + 'static,
    ) -> ArchiveWriter {
        ArchiveWriter { open: Arc::new(open), destinations: Mutex::default() }
    }

    /// The notes on the destination of `schedule`. Forgets those that the map no longer has.
    fn destination(&self, map: &ClusterMap, schedule: &BackupSchedule) -> Arc<Destination> {
        let mut destinations = self.destinations.lock();
        destinations.retain(|name, _| schedules(map).any(|one| one.destination == *name));
        Arc::clone(destinations.entry(schedule.destination.clone()).or_default())
    }

    async fn session(
        &self,
        destination: &Destination,
        schedule: BackupSchedule,
        job: u64,
    ) -> Result<Arc<Session>, BackupError> {
        let known = destination.session.lock().clone();
        if let Some(known) = known.filter(|known| known.schedule == schedule && known.job == job) {
            return Ok(known);
        }
        let open = Arc::clone(&self.open);
        let opened = offload(move || {
            let store = open(&schedule)?;
            if let Some(key) = schedule.key.as_ref().filter(|key| !store.has_master(key)) {
                return Err(BackupError::Invalid(format!(
                    "backup_key_file lacks the schedule's backup key {key}"
                )));
            }
            store.ensure_private_folder(ARCHIVE_FOLDER)?;
            Ok(Arc::new(Session { schedule, job, store, keys: Mutex::default() }))
        });
        let session = opened.await?;
        *destination.session.lock() = Some(Arc::clone(&session));
        Ok(session)
    }

    /// Runs requests in the session of a schedule's destination, and ends it if they fail. Each must be [timed](Session::timed).
    async fn request_at<T, F: Future<Output = Result<T, BackupError>>>(
        &self,
        map: &ClusterMap,
        schedule: &BackupSchedule,
        send: impl FnOnce(Arc<Session>) -> F,
    ) -> Result<T, String> {
        let destination = self.destination(map, schedule);
        let session = self.session(&destination, schedule.clone(), map.backups.last_job).await;
        let session = session.map_err(|error| error.to_string())?;
        send(session).await.map_err(|error| {
            *destination.session.lock() = None;
            error.to_string()
        })
    }

    /// Runs requests at the current destination.
    fn request<'a, T: Send, F: Future<Output = Result<T, BackupError>> + Send>(
        &'a self,
        map: &'a ClusterMap,
        send: impl FnOnce(Arc<Session>) -> F + Send + 'a,
    ) -> SinkFuture<'a, T> {
        Box::pin(async move {
            let schedule = map.backups.schedule.as_ref().ok_or("no backups are scheduled")?;
            self.request_at(map, schedule, send).await
        })
    }

    /// Writes an object to every destination. The current one is the last, so that whatever it lists is in all.
    fn write_everywhere<'a, T: Send, F: Future<Output = Result<T, BackupError>> + Send>(
        &'a self,
        map: &'a ClusterMap,
        send: impl FnOnce(Arc<Session>) -> F + Clone + Send + 'a,
    ) -> SinkFuture<'a, T> {
        Box::pin(async move {
            for former in &map.backups.former {
                let send = send.clone();
                let written = self.request_at(map, &former.schedule, send).await;
                written.map_err(|error| format!("the previous destination: {error}"))?;
            }
            self.request(map, send).await
        })
    }

    async fn write(
        &self,
        session: Arc<Session>,
        target: &ArchiveTarget,
        run: ChangeRun,
        clock_ahead_ms: u64,
    ) -> Result<bool, BackupError> {
        let map = &target.map;
        let shard = target.shard;
        let timeline = target.timeline;
        let first = run.first;
        let cluster = map.cluster.to_string();
        let failed =
            |cause| BackupError::Segment { path: format!("{ARCHIVE_FOLDER}/{cluster}/{}", shard.0), cause };
        let destination = self.destination(map, &session.schedule);
        // Another node may have uploaded other descriptions in between.
        let before = destination.described.lock().remove(&shard);
        let before = before.filter(|(name, _)| name.timeline == timeline && name.last + 1 == first);
        let before = before.map(|(_, before)| before).unwrap_or_default();
        let owned = cluster.clone();
        let owned_map = Arc::clone(map);
        let schedule = session.schedule.clone();
        let drafted = offload(move || {
            let here = descriptions(&owned_map, shard, &run.dropped);
            SegmentDraft::new(owned, (shard, timeline), run, clock_ahead_ms).map(|mut draft| {
                for (id, database) in here.iter().filter(|(id, database)| before.get(*id) != Some(*database))
                {
                    let part = draft.parts.entry(*id).or_default();
                    part.description = Some(DescribedDatabase::of(database));
                    part.creation = creation_at(&owned_map, &schedule, *id).cloned();
                }
                (draft, here)
            })
        });
        let (mut draft, here) = drafted.await.map_err(failed)?;
        draft.set_origin(target);
        let name_of = |id: &DatabaseId| map.databases.get(id).map(|database| database.name.clone());
        let mut keys = session.keys_of(draft.parts.keys().map(|id| (*id, name_of(id))).collect()).await?;
        for (id, part) in &mut draft.parts {
            part.name = name_of(id);
            part.uid = map.databases.get(id).map_or(0, |database| database.uid);
            part.key = keys.remove(id);
        }
        let has_gap = draft.has_gap();
        let (name, contents) = offload(move || draft.finish()).await.map_err(failed)?;
        session.timed(session.store.put_archive(&cluster, name, contents)).await?;
        destination.described.lock().insert(shard, (name, here));
        Ok(has_gap)
    }
}

/// The schedules of all destinations that get the archive.
fn schedules(map: &ClusterMap) -> impl Iterator<Item = &BackupSchedule> {
    map.backups.former.iter().map(|former| &former.schedule).chain(&map.backups.schedule)
}

/// The creation of a database, if that is its base in the destination of `schedule`.
fn creation_at<'m>(map: &'m ClusterMap, schedule: &BackupSchedule, id: DatabaseId) -> Option<&'m Creation> {
    let former = map.backups.former.iter().find(|former| former.schedule == *schedule);
    let before_handover = former.and_then(|former| former.creations.get(&id));
    before_handover.or_else(|| map.backups.databases.get(&id)?.creation.as_ref())
}

/// The databases of a shard, archived or not. Those without dependent tokens are shared with the map, so that comparing an unchanged one
/// costs nothing. A dropped one is described only in the segment that `drops` it, with its last users.
fn descriptions(map: &ClusterMap, shard: ShardId, drops: &BTreeSet<DatabaseId>) -> Descriptions {
    let owner = |dependent: &Dependent| if let Dependent::User(id, _) = dependent { Some(*id) } else { None };
    let with_dependents: BTreeSet<DatabaseId> = map.dependents.keys().filter_map(owner).collect();
    let here = map.databases.on(shard).filter(|(_, database)| !database.dropped);
    let describe = |(id, database)| {
        if with_dependents.contains(&id) {
            (id, without_dependents(map, id, database).into())
        } else {
            (id, map.databases[&id].clone())
        }
    };
    let dropped = drops.iter().filter_map(|id| {
        let database = map.databases.get(id)?;
        Some((*id, Database { users: database.last_users.clone()?, ..Database::clone(database) }.into()))
    });
    here.map(describe).chain(dropped).collect()
}

impl Session {
    /// Limits the time of a request to a bucket. The limit is not for a whole segment, which would never be uploaded if
    /// its data keys took longer.
    async fn timed<T>(
        &self,
        request: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        if self.store.is_folder() {
            return request.await;
        }
        let late = |_| Err(self.store.error_at(ARCHIVE_FOLDER, "timed out".to_owned()));
        timeout(BUCKET_TIMEOUT, request).await.unwrap_or_else(late)
    }

    /// A data key for each of these ids and names of databases; none if the schedule does not encrypt.
    async fn keys_of(
        &self,
        databases: Vec<(DatabaseId, Option<String>)>,
    ) -> Result<BTreeMap<DatabaseId, NamedKey>, BackupError> {
        let mut keys = BTreeMap::new();
        let mut missing = Vec::new();
        if self.schedule.key.is_some() {
            for (id, name) in databases.into_iter() {
                match self.keys.lock().get(&id) {
                    Some(key) => keys.extend([(id, key.clone())]),
                    None => missing.push((id, name)),
                }
            }
        }
        if !missing.is_empty() {
            let ring = self.timed(KeyRing::open(&self.store)).await?;
            let reads = stream::iter(missing).map(|(id, name)| self.read_key(&ring, id, name));
            keys.extend(reads.buffer_unordered(KEYS_IN_FLIGHT).try_collect::<Vec<_>>().await?);
        }
        Ok(keys)
    }

    /// Without a name, the key is named after the id, which no database's name can be.
    async fn read_key(
        &self,
        ring: &KeyRing<'_>,
        id: DatabaseId,
        name: Option<String>,
    ) -> Result<(DatabaseId, NamedKey), BackupError> {
        let key = self.timed(ring.key_of(&name.clone().unwrap_or_else(|| id.0.to_string()))).await?;
        self.keys.lock().extend(name.map(|_| (id, key.clone())));
        Ok((id, key))
    }
}

impl ArchiveSink for ArchiveWriter {
    fn upload<'a>(
        &'a self,
        target: &'a ArchiveTarget,
        run: ChangeRun,
        clock_ahead_ms: u64,
    ) -> SinkFuture<'a, bool> {
        self.write_everywhere(&target.map, move |session| self.write(session, target, run, clock_ahead_ms))
    }

    fn record_gap<'a>(
        &'a self,
        target: &'a ArchiveTarget,
        first: u64,
        last: u64,
        time_ms: u64,
    ) -> SinkFuture<'a, ()> {
        let ArchiveTarget { shard, timeline, .. } = *target;
        let name =
            ArchiveObject { shard, timeline, first, last, resolved_ms: time_ms, overlap_ms: 0, is_gap: true };
        self.write_everywhere(&target.map, move |session| async move {
            session.timed(session.store.put_archive(&target.map.cluster.to_string(), name, Vec::new())).await
        })
    }

    fn last_stored<'a>(
        &'a self,
        target: &'a ArchiveTarget,
        index: u64,
    ) -> SinkFuture<'a, Option<(u64, u64)>> {
        self.request(&target.map, move |session| async move {
            let cluster = target.map.cluster.to_string();
            let mut listed = session
                .timed(session.store.list_timeline(&cluster, target.shard, target.timeline, index + 1))
                .await?;
            listed.retain(|object| !object.name.is_gap);
            listed.sort_by_key(|object| object.name.last);
            while let Some(object) = listed.pop() {
                match session.timed(session.store.segment_index(&cluster, &object)).await {
                    Ok(read) => return Ok(Some((read.last, branch_at(&read.branches, read.last)))),
                    // No chain uses a damaged segment, whoever wrote it.
                    Err(BackupError::Segment { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(None)
        })
    }

    fn stored_after<'a>(
        &'a self,
        target: &'a ArchiveTarget,
        index: u64,
    ) -> SinkFuture<'a, Option<(u64, u64)>> {
        self.request(&target.map, move |session| async move {
            let cluster = target.map.cluster.to_string();
            let listed = session
                .timed(session.store.list_timeline(&cluster, target.shard, target.timeline, index + 1))
                .await?;
            let mut end: Option<(u64, u64)> = None;
            for name in listed.iter().map(|object| object.name).filter(|name| !name.is_gap) {
                let next = end.map_or(index, |(last, _)| last) + 1;
                if (name.first..=name.last).contains(&next) {
                    end = Some((name.last, name.resolved_ms));
                }
            }
            Ok(end)
        })
    }
}
