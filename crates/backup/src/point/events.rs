//! Lists the flushes, swaps and drops in an archive, and finds one by its id.
//!
//! An event of a database on several shards has a part in each of their logs. Nothing links the parts, so they are matched
//! by kind and time. The id of any part names the whole event, so an id stays valid when further parts are uploaded.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeInclusive,
    str::FromStr,
};

use meridian_topology::ShardId;

use super::{
    PointFinder, PointInTime,
    base::Base,
    catalog::Catalog,
    chain::{Cut, LogPosition},
};
use crate::{ArchiveChange, BackupError, BackupStore, format_time};

/// The parts of one event are at most this far apart. It allows for a failover in between.
const PARTS_APART_MS_MAX: u64 = 10_000;
/// The search for the other parts of an event covers this much on either side. A segment may end a minute after a record.
const SEARCH_MS: u64 = 120_000;

/// Names a flush, swap or drop by its place in a shard's log: `eSHARD.TIMELINE.INDEX`, followed by `.NUMBER` from the
/// entry's second event on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventId {
    shard: ShardId,
    timeline: u64,
    index: u64,
    /// The number of events of the database before it in the entry.
    earlier: usize,
}

impl EventId {
    /// The end of a segment that has the event, in Unix milliseconds.
    pub(super) fn segment_end_ms(self, catalog: &Catalog) -> Option<u64> {
        let mut names = catalog.timeline(self.shard, self.timeline).iter().map(|object| object.name);
        names.find(|name| (name.first..=name.last).contains(&self.index)).map(|name| name.latest_ms())
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}.{}.{}", self.shard.0, self.timeline, self.index)?;
        if self.earlier > 0 { write!(f, ".{}", self.earlier + 1) } else { Ok(()) }
    }
}

impl FromStr for EventId {
    type Err = BackupError;

    fn from_str(text: &str) -> Result<EventId, BackupError> {
        let parse = || {
            let mut numbers = text.strip_prefix('e')?.split('.');
            let id = EventId {
                shard: ShardId(numbers.next()?.parse().ok()?),
                timeline: numbers.next()?.parse().ok()?,
                index: numbers.next()?.parse().ok()?,
                earlier: numbers
                    .next()
                    .map_or(Some(0), |number| number.parse::<usize>().ok()?.checked_sub(1))?,
            };
            (id.to_string() == text).then_some(id)
        };
        let malformed =
            || "write the id of an event from `meridian backup events`, like e1.7.4711".to_owned();
        parse().ok_or_else(|| BackupError::Invalid(malformed()))
    }
}

/// The command behind an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// FLUSHALL, or the start of a rewind.
    FlushAll,
    /// FLUSHDB in this numbered database.
    FlushDb(u8),
    /// SWAPDB of these numbered databases.
    SwapDb([u8; 2]),
    /// `meridian db drop`.
    Drop,
}

/// A command that has taken many keys from a database at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseEvent {
    /// The id of the cluster.
    pub cluster: String,
    /// The name of the database. It is its number if neither a segment nor a backup has the name.
    pub database: String,
    /// The command.
    pub kind: EventKind,
    /// The time of its earliest part, in Unix milliseconds.
    pub time_ms: u64,
    /// The number of keys that it has deleted or exchanged. A drop does not record that.
    pub keys: Option<u64>,
    /// A restore has emptied the database, which was closed to its clients.
    is_rewind: bool,
    pub(super) database_id: u32,
    /// The time of its latest part.
    last_ms: u64,
    parts: BTreeSet<EventId>,
}

impl DatabaseEvent {
    /// Its id, for [`PointInTime::Before`].
    pub fn id(&self) -> EventId {
        *self.parts.first().expect("an event has a part")
    }

    /// The name of its kind, and its numbered databases.
    pub fn words(&self) -> (&'static str, Vec<u8>) {
        match self.kind {
            EventKind::FlushAll if self.is_rewind => ("rewind", Vec::new()),
            EventKind::FlushAll => ("flushall", Vec::new()),
            EventKind::FlushDb(db_index) => ("flushdb", vec![db_index]),
            EventKind::SwapDb(db_indexes) => ("swapdb", db_indexes.to_vec()),
            EventKind::Drop => ("drop", Vec::new()),
        }
    }

    /// Ends each shard just before its part, so that no write is lost that the event has deleted.
    pub(super) fn cut(&self) -> Cut {
        let ends = self.parts.iter().map(|&EventId { shard, timeline, index, earlier }| {
            (
                shard,
                LogPosition {
                    timeline,
                    index,
                    branch: 0,
                    before_event: (self.kind != EventKind::Drop).then_some(earlier),
                },
            )
        });
        Cut { time_ms: self.last_ms, ends: ends.collect() }
    }
}

/// The events in a destination's archives from `since_ms` on, the earliest first: those of all databases that have had
/// the name `database`, or of all. Segments that cannot be read are reported as notes.
///
/// # Errors
/// If the destination has no archive, or the store fails.
#[meridian_rt::boxed(?Send)]
pub async fn list_events(
    store: &BackupStore,
    database: Option<&str>,
    since_ms: u64,
) -> Result<Vec<DatabaseEvent>, BackupError> {
    let finder = PointFinder::new(store, store.list().await?);
    let mut bases = Base::copies(finder.listed(), database);
    bases.retain(|copy| copy.saved().is_archived());
    let mut has_archive = !bases.is_empty();
    let mut events = Vec::new();
    for cluster in finder.archived_clusters().into_keys() {
        let catalog = finder.catalog(cluster).await?;
        let own = bases.iter().filter(|base| base.cluster() == cluster);
        let names = own.map(|base| (base.id, base.saved().name.clone())).collect();
        if let Some(name) = database
            && !has_archive
        {
            let roster = finder.sightings(&catalog, name, &[], PointInTime::Latest).await?;
            has_archive = roster
                .named(name)
                .any(|(_, one)| one.creation.as_ref().is_some_and(|creation| creation.is_archived));
        }
        events.extend(
            scan(store, &catalog, names, since_ms.saturating_sub(PARTS_APART_MS_MAX)..=u64::MAX).await?,
        );
    }
    if !has_archive {
        return Err(store.no_archive(database));
    }
    events.retain(|event| event.last_ms >= since_ms && database.is_none_or(|name| name == event.database));
    events.sort_by_key(|event| event.time_ms);
    Ok(events)
}

/// The event with this part, among those of the databases with these ids.
pub(super) async fn find(
    store: &BackupStore,
    catalog: &Catalog,
    databases: &BTreeSet<u32>,
    id: EventId,
) -> Result<Option<DatabaseEvent>, BackupError> {
    let objects = catalog.timeline(id.shard, id.timeline).iter();
    for segment in objects
        .filter(|object| !object.name.is_gap && (object.name.first..=object.name.last).contains(&id.index))
    {
        let Ok(summary) = catalog.examine(store, segment, &[]).await? else { continue };
        let mut events = databases.iter().flat_map(|database| summary.events_of(*database));
        let Some(time_ms) = events.find(|event| event.index == id.index).map(|event| event.time_ms) else {
            continue;
        };
        let end_ms = time_ms.saturating_add(SEARCH_MS).max(segment.name.resolved_ms);
        let around =
            scan(store, catalog, summary.names.clone(), time_ms.saturating_sub(SEARCH_MS)..=end_ms).await?;
        return Ok(around
            .into_iter()
            .find(|event| databases.contains(&event.database_id) && event.parts.contains(&id)));
    }
    Ok(None)
}

/// The events in the segments that end within `times`.
async fn scan(
    store: &BackupStore,
    catalog: &Catalog,
    mut names: BTreeMap<u32, String>,
    times: RangeInclusive<u64>,
) -> Result<Vec<DatabaseEvent>, BackupError> {
    let mut segments = catalog.segments_since(*times.start());
    segments.retain(|segment| segment.name.resolved_ms <= *times.end());
    // Overlapping segments have the same parts.
    let mut parts = BTreeMap::new();
    let mut fences = Fences::new();
    for (at, segment) in segments.iter().enumerate() {
        let summary = match catalog.examine(store, segment, &segments[at..]).await? {
            Ok(summary) => summary,
            Err(reason) => {
                store.reporter.note(&format!("warning: events may be missing: {reason}"));
                continue;
            }
        };
        names.extend(summary.names.clone());
        for fence in &summary.fences {
            fences.insert(
                (fence.database, segment.name.shard, segment.name.timeline, fence.index),
                fence.is_closed,
            );
        }
        for (database, events) in &summary.events {
            for entry in events.chunk_by(|one, next| one.index == next.index) {
                let shard = segment.name.shard;
                let timeline = segment.name.timeline;
                let mut earlier = 0;
                for event in entry {
                    let id = EventId { shard, timeline, index: event.index, earlier };
                    // A mark gets no number, and must not take that of the next event.
                    let is_mark = describe(&event.change).is_none();
                    parts.insert(
                        (*database, event.time_ms, id, is_mark),
                        (name_of(&names, *database), event.change.clone()),
                    );
                    earlier += usize::from(!is_mark);
                }
            }
        }
        for (database, count) in &summary.omitted {
            let name = name_of(&names, *database);
            let time = format_time(segment.name.resolved_ms);
            store.reporter.note(&format!("{count} further events of {name} up to {time} are not listed"));
        }
    }
    let mut events = join(&catalog.cluster, parts);
    for event in &mut events {
        event.is_rewind = event.parts.iter().any(|part| is_closed_at(&fences, event.database_id, *part));
    }
    Ok(events)
}

/// Whether a restore has closed or opened a database, by database id, shard, timeline and log index.
type Fences = BTreeMap<(u32, ShardId, u64, u64), bool>;

fn is_closed_at(fences: &Fences, database: u32, EventId { shard, timeline, index, .. }: EventId) -> bool {
    let mut earlier = fences.range((database, shard, timeline, 0)..=(database, shard, timeline, index));
    earlier.next_back().is_some_and(|(_, is_closed)| *is_closed)
}

/// The parts of events and the marks, by database id, time, place and whether they are marks, with the database's name.
type Parts = BTreeMap<(u32, u64, EventId, bool), (String, ArchiveChange)>;

fn join(cluster: &str, parts: Parts) -> Vec<DatabaseEvent> {
    let mut events: Vec<DatabaseEvent> = Vec::new();
    // The events from this position on may get further parts.
    let mut open = 0;
    for ((database_id, time_ms, id, _), (database, change)) in parts {
        let Some((kind, keys)) = describe(&change) else {
            // After a move, the same slots may be flushed again on another shard. The mark that opens them is
            // no border: it may follow the source's part of a flush that began after the move.
            if matches!(change, ArchiveChange::Closed { .. }) {
                open = events.len();
            }
            continue;
        };
        let is_over = |event: &DatabaseEvent| {
            event.database_id != database_id
                || event.kind != EventKind::Drop && time_ms - event.time_ms > PARTS_APART_MS_MAX
        };
        open += events[open..].iter().take_while(|event| is_over(event)).count();
        let lacks_part = |event: &&mut DatabaseEvent| {
            // After a recovery, two databases may have had one id.
            !is_over(event)
                && event.database == database
                && event.kind == kind
                && event.parts.iter().all(|part| part.shard != id.shard)
        };
        // A database is dropped only once.
        let first = if kind == EventKind::Drop { 0 } else { open };
        match events[first..].iter_mut().find(lacks_part) {
            Some(event) => {
                event.parts.insert(id);
                (event.last_ms, event.keys) =
                    (time_ms, event.keys.zip(keys).map(|(sum, keys)| sum.saturating_add(keys)));
            }
            None => events.push(DatabaseEvent {
                cluster: cluster.to_owned(),
                database,
                kind,
                time_ms,
                keys,
                is_rewind: false,
                database_id,
                last_ms: time_ms,
                parts: BTreeSet::from([id]),
            }),
        }
    }
    events
}

fn name_of(names: &BTreeMap<u32, String>, database: u32) -> String {
    names.get(&database).cloned().unwrap_or_else(|| database.to_string())
}

/// The kind of an event and its number of keys; `None` for a mark.
fn describe(change: &ArchiveChange) -> Option<(EventKind, Option<u64>)> {
    match *change {
        ArchiveChange::Flush { db_index, keys } => {
            Some((db_index.map_or(EventKind::FlushAll, EventKind::FlushDb), Some(keys)))
        }
        ArchiveChange::Swap { db_indexes, keys } => Some((EventKind::SwapDb(db_indexes), Some(keys))),
        ArchiveChange::Dropped => Some((EventKind::Drop, None)),
        ArchiveChange::Closed { .. } | ArchiveChange::Opened { .. } | ArchiveChange::Gap => None,
    }
}
