//! Follows a database from a base through the archive, by the indexes of the segments alone.
//!
//! A *leg* is the time that some slots spend on one shard. It needs every entry of that shard, up to the cut or until
//! the last of its slots is closed. Closed slots begin a new leg at the shard that opens them.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{ShardId, SlotRange, other_slots};

use super::{
    base::{Base, slot_ranges},
    catalog::{Catalog, Examined, Summary},
};
use crate::{ArchiveChange, ArchiveEvent, BackupError, BackupStore, ListedObject};

/// A place in a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogPosition {
    pub(super) timeline: u64,
    pub(super) index: u64,
    /// Before the flush or swap of the entry that has this many others before it; `None`: after the whole entry.
    pub(super) before_event: Option<usize>,
}

/// The end of a replay.
#[derive(Clone, Debug)]
pub(crate) struct Cut {
    /// The time of the last records, in Unix milliseconds.
    pub(super) time_ms: u64,
    /// Shards that end at a position, if that comes first.
    pub(super) ends: BTreeMap<ShardId, LogPosition>,
}

impl Cut {
    pub(crate) fn at(time_ms: u64) -> Cut {
        Cut { time_ms, ends: BTreeMap::new() }
    }

    /// The cut at which a base was copied.
    pub(crate) fn of(base: &Base) -> Cut {
        let ends = base.saved().shards.iter().map(|saved| {
            (
                ShardId(saved.shard),
                LogPosition { timeline: saved.timeline, index: saved.index, before_event: None },
            )
        });
        Cut { time_ms: u64::MAX, ends: ends.collect() }
    }
}

/// Why a chain ends before its cut, from the least to the most serious reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BreakKind {
    /// The next segment may still be uploaded.
    Pending,
    /// The changes were not recorded, were lost and reported, or have been pruned.
    Gap,
    /// A segment is missing, although later ones exist.
    Missing,
    /// A segment is damaged.
    Damaged,
}

/// The early end of a chain.
#[derive(Clone, Debug)]
pub(crate) struct Break {
    /// The last time that the chain covers, in Unix milliseconds.
    pub(crate) until_ms: u64,
    pub(crate) kind: BreakKind,
    pub(crate) reason: String,
}

/// The part of one shard's log that a chain needs.
#[derive(Debug, Default)]
pub(super) struct ShardChain {
    timeline: u64,
    /// The first and the last log index of each leg.
    legs: Vec<[u64; 2]>,
    /// The segments that have batches of the database.
    pub(super) segments: BTreeSet<ListedObject>,
}

impl ShardChain {
    pub(super) fn includes(&self, index: u64) -> bool {
        self.legs.iter().any(|[first, last]| (*first..=*last).contains(&index))
    }
}

/// The segments that lead from a base to a cut, or as far towards it as the archive goes.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(super) base: Base,
    pub(super) cut: Cut,
    pub(super) shards: BTreeMap<ShardId, ShardChain>,
    /// The earliest break, with the most serious kind among all.
    pub(crate) broken: Option<Break>,
    /// The latest time at which a shard has dropped the database, if the chain has come to that.
    pub(super) dropped_ms: Option<u64>,
    /// The last segment that describes the database by the time of the cut.
    pub(super) description: Option<ListedObject>,
    /// The most by which a shard's time was ahead of the cluster's at the cut.
    pub(super) clock_ahead_ms: u64,
}

struct Leg {
    shard: ShardId,
    timeline: u64,
    /// The log index of the next entry.
    next: u64,
    /// No entry from `next` on has a record at or before this time.
    resolved_ms: u64,
    slot_version: u64,
    slots: Vec<SlotRange>,
}

/// Slots that a leg has closed.
struct Handover {
    version: u64,
    time_ms: u64,
    slots: Vec<SlotRange>,
}

impl Chain {
    /// Follows `base` towards `cut`.
    ///
    /// # Errors
    /// If the store fails.
    pub(crate) async fn trace(
        store: &BackupStore,
        catalog: &Catalog,
        base: &Base,
        cut: Cut,
    ) -> Result<Chain, BackupError> {
        let chain = Chain {
            base: base.clone(),
            cut,
            shards: BTreeMap::new(),
            broken: None,
            dropped_ms: None,
            description: None,
            clock_ahead_ms: 0,
        };
        let mut tracer = Tracer { store, catalog, chain, handovers: Vec::new() };
        if base.earliest_ms() < catalog.pruned_ms {
            tracer.give_up(0, BreakKind::Gap, "that part of the archive has been pruned".to_owned());
            return Ok(tracer.chain);
        }
        for saved in &base.saved().shards {
            let leg = Leg {
                shard: ShardId(saved.shard),
                timeline: saved.timeline,
                next: saved.index.saturating_add(1),
                resolved_ms: saved.time_ms.saturating_sub(1),
                slot_version: saved.slot_version,
                slots: slot_ranges(&saved.slots),
            };
            tracer.follow(leg).await?;
        }
        while let Some(handover) = tracer.handovers.pop() {
            if let Some(leg) = tracer.find_opening(handover).await? {
                tracer.follow(leg).await?;
            }
        }
        Ok(tracer.chain)
    }

    /// The last time that the chain covers, if it is before the cut's.
    pub(crate) fn ends_early(&self) -> Option<u64> {
        let until_ms = self.broken.as_ref().map(|broken| broken.until_ms);
        until_ms.or(self.dropped_ms.filter(|dropped_ms| *dropped_ms < self.cut.time_ms))
    }
}

struct Tracer<'t> {
    store: &'t BackupStore,
    catalog: &'t Catalog,
    chain: Chain,
    handovers: Vec<Handover>,
}

impl Tracer<'_> {
    fn give_up(&mut self, until_ms: u64, kind: BreakKind, reason: String) {
        let broken = self.chain.broken.get_or_insert(Break { until_ms, kind, reason: reason.clone() });
        if kind > broken.kind {
            (broken.kind, broken.reason) = (kind, reason);
        }
        broken.until_ms = broken.until_ms.min(until_ms);
    }

    async fn follow(&mut self, mut leg: Leg) -> Result<(), BackupError> {
        let shard = leg.shard;
        let timeline = leg.timeline;
        let first = leg.next;
        if self.chain.shards.entry(shard).or_insert(ShardChain { timeline, ..ShardChain::default() }).timeline
            != timeline
        {
            self.give_up(leg.resolved_ms, BreakKind::Gap, new_timeline(shard));
            return Ok(());
        }
        let end = self.chain.cut.ends.get(&shard).copied().filter(|end| end.timeline == timeline);
        let objects = self.catalog.timeline(shard, timeline);
        let mut rest = objects;
        let mut begun = Vec::new();
        while !leg.slots.is_empty()
            && leg.resolved_ms < self.chain.cut.time_ms
            && end.is_none_or(|end| leg.next <= end.index)
        {
            begun.extend(
                rest.split_off(..rest.partition_point(|object| object.name.first <= leg.next))
                    .unwrap_or_default(),
            );
            begun.retain(|object: &ListedObject| object.name.last >= leg.next);
            let Some((segment, summary)) = self.choose(&leg, &mut begun, rest).await? else { break };
            let summary = match summary {
                Ok(summary) => summary,
                Err(reason) => {
                    self.give_up(leg.resolved_ms, BreakKind::Damaged, reason);
                    break;
                }
            };
            self.pass(&mut leg, segment, &summary, end);
        }
        let last = end.map_or(u64::MAX, |end| end.index).min(leg.next - 1);
        self.chain.shards.entry(shard).or_default().legs.push([first, last]);
        Ok(())
    }

    /// Chooses among the objects that have the leg's next entry. Without a segment among them, it breaks the chain.
    async fn choose(
        &mut self,
        leg: &Leg,
        covering: &mut [ListedObject],
        later: &[ListedObject],
    ) -> Result<Option<(ListedObject, Examined)>, BackupError> {
        covering.sort_by_key(|object| std::cmp::Reverse(object.name.last));
        let mut chosen = None;
        for segment in covering.iter().filter(|object| !object.name.is_gap) {
            let (_, examined) =
                chosen.insert((*segment, self.catalog.examine(self.store, segment, later).await?));
            if examined.is_ok() {
                break;
            }
        }
        if chosen.is_none() {
            let Leg { shard, next, .. } = *leg;
            let (kind, reason) = match later.first() {
                _ if !covering.is_empty() => (
                    BreakKind::Gap,
                    format!("the archive has a gap: changes of shard {shard} were lost before their upload"),
                ),
                Some(after) => (
                    BreakKind::Missing,
                    format!(
                        "the archive lacks the segment of shard {shard} with the entries {next} to {}",
                        after.name.first - 1
                    ),
                ),
                None if self.catalog.is_superseded(shard, leg.timeline) => {
                    (BreakKind::Gap, new_timeline(shard))
                }
                None => {
                    (BreakKind::Pending, format!("shard {shard} has not uploaded the changes up to then"))
                }
            };
            self.give_up(leg.resolved_ms, kind, reason);
        }
        Ok(chosen)
    }

    /// Takes a leg through one segment. A leg that has ended has no slots left.
    fn pass(&mut self, leg: &mut Leg, segment: ListedObject, summary: &Summary, end: Option<LogPosition>) {
        let id = self.chain.base.id;
        let shard = leg.shard;
        let time_ms = self.chain.cut.time_ms;
        if summary.unrecorded.contains(&id) {
            self.give_up(
                leg.resolved_ms,
                BreakKind::Gap,
                "the archive has a gap: the database's archive was off".to_owned(),
            );
            return leg.slots.clear();
        }
        if summary.changed.contains(&id) {
            self.chain.shards.entry(shard).or_default().segments.insert(segment);
        }
        let resolved_ms = segment.name.resolved_ms;
        if resolved_ms >= time_ms {
            self.chain.clock_ahead_ms = self.chain.clock_ahead_ms.max(summary.clock_ahead_ms);
        }
        let is_newest = self.chain.description.is_none_or(|known| known.name.resolved_ms <= resolved_ms);
        if summary.described.contains(&id) && resolved_ms <= time_ms && is_newest {
            self.chain.description = Some(segment);
        }
        let first = leg.next;
        let is_before_cut = |event: &&ArchiveEvent| {
            event.index >= first && event.time_ms <= time_ms && end.is_none_or(|end| event.index <= end.index)
        };
        for event in summary.events_of(id).iter().filter(is_before_cut) {
            self.obey(leg, event);
            if leg.slots.is_empty() {
                leg.next = event.index.saturating_add(1);
                return;
            }
        }
        (leg.next, leg.resolved_ms) = (segment.name.last + 1, resolved_ms.max(leg.resolved_ms));
    }

    fn obey(&mut self, leg: &mut Leg, ArchiveEvent { index, time_ms, change, .. }: &ArchiveEvent) {
        match change {
            ArchiveChange::Closed { version, slots } if *version > leg.slot_version => {
                let closed = slot_ranges(slots);
                let others = other_slots(&leg.slots);
                let moving = other_slots(&[other_slots(&closed), others.clone()].concat());
                leg.slots = other_slots(&[closed, others].concat());
                if !moving.is_empty() {
                    self.handovers.push(Handover { version: *version, time_ms: *time_ms, slots: moving });
                }
            }
            ArchiveChange::Gap => {
                let reason = format!(
                    "the archive has a gap: the changes of entry {index} of shard {} were too large",
                    leg.shard
                );
                self.give_up(time_ms.saturating_sub(1), BreakKind::Gap, reason);
                leg.slots.clear();
            }
            ArchiveChange::Dropped => {
                self.chain.dropped_ms = self.chain.dropped_ms.max(Some(*time_ms));
                leg.slots.clear();
            }
            _ => {}
        }
    }

    /// Searches all shards for the mark that opens closed slots. It is never earlier than the mark that closed them.
    async fn find_opening(
        &mut self,
        Handover { version, time_ms, slots }: Handover,
    ) -> Result<Option<Leg>, BackupError> {
        let segments = self.catalog.segments_since(time_ms);
        for (at, segment) in segments.iter().enumerate() {
            // A damaged segment may be of any shard. If it has the mark, the chain ends below.
            let Ok(summary) = self.catalog.examine(self.store, segment, &segments[at..]).await? else {
                continue;
            };
            let opens = |event: &&ArchiveEvent| matches!(event.change, ArchiveChange::Opened { version: opened, .. } if opened == version);
            if let Some(event) = summary.events_of(self.chain.base.id).iter().find(opens) {
                let shard = segment.name.shard;
                let timeline = segment.name.timeline;
                let next = event.index.max(1);
                let resolved_ms = event.time_ms.saturating_sub(1);
                return Ok(Some(Leg { shard, timeline, next, resolved_ms, slot_version: version, slots }));
            }
        }
        let reason = "slots have migrated, and the archive lacks the segment in which they arrive".to_owned();
        self.give_up(time_ms.saturating_sub(1), BreakKind::Pending, reason);
        Ok(None)
    }
}

fn new_timeline(shard: ShardId) -> String {
    format!("the archive has a gap: shard {shard} was recovered, or the archive was off")
}
