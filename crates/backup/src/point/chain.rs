//! Follows a database from a base through the archive, by the indexes of the segments alone.
//!
//! A *leg* is the time that some slots spend on one shard. It needs every entry of that shard, up to the cut or until
//! the last of its slots is closed. Closed slots begin a new leg at the shard that opens them.
//!
//! A segment continues a leg only if both have the same branch at the leg's last entry. Where two histories continue it,
//! the chain ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use meridian_topology::{ShardId, SlotRange, other_slots};

use super::{
    base::{Base, slot_ranges},
    catalog::{Catalog, Summary},
    dispute::{disputed_entries, lacks_record},
};
use crate::{ArchiveChange, ArchiveEvent, ArchivedFence, BackupError, BackupStore, ListedObject};

/// A place in a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogPosition {
    pub(super) timeline: u64,
    pub(super) index: u64,
    /// The id of the entry's branch; 0 if it is unknown.
    pub(super) branch: u64,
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
                LogPosition {
                    timeline: saved.timeline,
                    index: saved.index,
                    branch: saved.branch,
                    before_event: None,
                },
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
    /// The next segment is of another history, or two histories go on from here.
    Foreign,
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
    /// The first one that describes it later, among those that the cut needs.
    pub(super) next_description: Option<ListedObject>,
    /// The most by which a shard's time was ahead of the cluster's at the cut.
    pub(super) clock_ahead_ms: u64,
    /// The largest offset of the cluster time from the wall clocks at the cut.
    pub(super) wall_offset_ms: i64,
    /// Where restores have closed and opened the database, up to the cut.
    pub(super) fences: Vec<ArchivedFence>,
}

struct Leg {
    shard: ShardId,
    timeline: u64,
    /// The log index of the next entry.
    next: u64,
    /// The id of the branch of the entry before it; 0 if it is unknown.
    branch: u64,
    /// The entries of the timeline that two histories claim. Only while `branch` is unknown.
    disputed: Option<RangeInclusive<u64>>,
    /// No entry from `next` on has a record at or before this time.
    resolved_ms: u64,
    slot_version: u64,
    slots: Vec<SlotRange>,
}

/// Slots that a leg has closed.
struct Handover {
    /// The shard and the timeline of that leg.
    source: (ShardId, u64),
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
        // The shards log the fence of a database that was created closed only a moment later.
        let closed = base.saved().creation.iter().filter(|creation| creation.is_closed).map(|creation| {
            ArchivedFence {
                database: base.id,
                index: 0,
                time_ms: creation.time_ms,
                token: 0,
                is_closed: true,
            }
        });
        let chain = Chain {
            base: base.clone(),
            cut,
            shards: BTreeMap::new(),
            broken: None,
            dropped_ms: None,
            description: None,
            next_description: None,
            clock_ahead_ms: 0,
            wall_offset_ms: 0,
            fences: closed.collect(),
        };
        let mut tracer = Tracer { store, catalog, chain, handovers: Vec::new(), restarts: Vec::new() };
        if base.saved().is_archived() && base.earliest_ms() < catalog.pruned_ms {
            tracer.give_up(0, BreakKind::Gap, "that part of the archive has been pruned".to_owned());
            return Ok(tracer.chain);
        }
        for saved in &base.saved().shards {
            let leg = Leg {
                shard: ShardId(saved.shard),
                timeline: saved.timeline,
                next: saved.index.saturating_add(1),
                branch: saved.branch,
                disputed: None,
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
        tracer.separate_histories();
        Ok(tracer.chain)
    }

    /// The last time that the chain covers, if it is before the cut's.
    pub(crate) fn ends_early(&self) -> Option<u64> {
        let until_ms = self.broken.as_ref().map(|broken| broken.until_ms);
        until_ms.or(self.dropped_ms.filter(|dropped_ms| *dropped_ms < self.cut.time_ms))
    }

    /// As [`Chain::ends_early`]. If a restore was filling the database then, the last time before that restore.
    pub(crate) fn last_restorable_ms(&self) -> Option<u64> {
        self.ends_early().map(|until_ms| self.last_open_ms(until_ms))
    }

    /// The last time up to this one at which no restore was filling the database.
    pub(super) fn last_open_ms(&self, mut time_ms: u64) -> u64 {
        while let Some(before_ms) = self.closed_since(time_ms).and_then(|since_ms| since_ms.checked_sub(1)) {
            time_ms = before_ms;
        }
        time_ms
    }

    /// Whether two restores have closed the database since this time.
    pub(super) fn is_closed_twice_since(&self, since_ms: u64) -> bool {
        let closed = self.fences.iter().filter(|fence| fence.is_closed && fence.time_ms >= since_ms);
        closed.map(|fence| fence.token).collect::<BTreeSet<_>>().len() > 1
    }

    /// If a restore was filling the database at a time up to the cut's: since when.
    pub(super) fn closed_since(&self, time_ms: u64) -> Option<u64> {
        let passed = || self.fences.iter().filter(|fence| fence.time_ms <= time_ms);
        // One shard that has opened shows that the restore has finished on all.
        let opened = passed().filter(|fence| !fence.is_closed).map(|fence| fence.token).max();
        passed().filter(|fence| Some(fence.token) > opened).map(|fence| fence.time_ms).min()
    }
}

struct Tracer<'t> {
    store: &'t BackupStore,
    catalog: &'t Catalog,
    chain: Chain,
    handovers: Vec<Handover>,
    restarts: Vec<Restart>,
}

/// A segment of the chain in which another leader has taken over, as one does after a rollback of the disks.
struct Restart {
    shard: ShardId,
    timeline: u64,
    /// The resolved times before and after the segment.
    times_ms: [u64; 2],
}

impl Tracer<'_> {
    fn give_up(&mut self, until_ms: u64, kind: BreakKind, reason: String) {
        let broken = self.chain.broken.get_or_insert(Break { until_ms, kind, reason: reason.clone() });
        if kind > broken.kind {
            (broken.kind, broken.reason) = (kind, reason);
        }
        broken.until_ms = broken.until_ms.min(until_ms);
    }

    /// Ends the chain before one shard's lost history meets another shard's next one.
    ///
    /// A shard that has uploaded nothing since the image of its disks finds no foreign segment after a rollback, and goes on
    /// in its timeline. Its next segment then covers the times of the lost history, without that history's writes.
    fn separate_histories(&mut self) {
        if self.restarts.is_empty() || self.chain.shards.len() < 2 {
            return;
        }
        let timelines = self.chain.shards.iter().map(|(shard, part)| (*shard, part.timeline));
        let left: Vec<_> = timelines
            .filter_map(|(shard, timeline)| Some((shard, self.catalog.succession(shard, timeline)?)))
            .collect();
        for Restart { shard, timeline, times_ms: [before_ms, after_ms] } in std::mem::take(&mut self.restarts)
        {
            let own_end_ms = self.catalog.succession(shard, timeline).map_or(u64::MAX, |[end_ms, _]| end_ms);
            let is_lost = |(other, [end_ms, next_ms]): &&(ShardId, [u64; 2])| {
                *other != shard && before_ms < *end_ms && *end_ms < after_ms && *next_ms <= own_end_ms
            };
            if let Some((other, _)) = left.iter().find(is_lost) {
                self.give_up(before_ms, BreakKind::Gap, two_histories(*other));
            }
        }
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
        let end = self.end_of(&leg);
        let objects = self.catalog.timeline(shard, timeline);
        if leg.branch == 0 {
            leg.disputed = disputed_entries(objects);
        }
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
            self.pass(&mut leg, segment, &summary, end);
        }
        let last = end.map_or(u64::MAX, |end| end.index).min(leg.next - 1);
        self.chain.shards.entry(shard).or_default().legs.push([first, last]);
        Ok(())
    }

    /// Chooses the longest segment that continues the leg, among the objects that have its next entry. Without one, it
    /// breaks the chain.
    async fn choose(
        &mut self,
        leg: &Leg,
        covering: &mut [ListedObject],
        later: &[ListedObject],
    ) -> Result<Option<(ListedObject, Arc<Summary>)>, BackupError> {
        covering.sort_by_key(|object| std::cmp::Reverse(object.name.last));
        let mut fitting = Vec::new();
        let mut damage = None;
        for segment in covering.iter().filter(|object| !object.name.is_gap) {
            match self.catalog.examine(self.store, segment, later).await? {
                Ok(summary) if self.fits(leg, segment, &summary) => fitting.push((*segment, summary)),
                Ok(_) => {}
                Err(reason) => damage = Some(reason),
            }
        }
        let (kind, reason) = match (fitting.first(), damage) {
            (Some(longest), _) if self.is_undisputed(leg, &fitting, later).await? => {
                return Ok(Some(longest.clone()));
            }
            (Some(_), _) => (BreakKind::Foreign, two_histories(leg.shard)),
            (None, Some(reason)) => (BreakKind::Damaged, reason),
            (None, None) => self.explain_end(leg, covering, later),
        };
        self.give_up(leg.resolved_ms, kind, reason);
        Ok(None)
    }

    /// Whether a segment is of the leg's history and database, and of the history in which the cut lies.
    fn fits(&self, leg: &Leg, segment: &ListedObject, summary: &Summary) -> bool {
        let base = &self.chain.base;
        let has_branch = |index, branch| branch == 0 || summary.branch_at(index) == branch;
        let is_own = |(name, uid): &(Option<String>, u64)| {
            base.has_uid(*uid) && name.as_ref().is_none_or(|name| *name == base.saved().name)
        };
        has_branch(leg.next - 1, leg.branch)
            && self
                .end_of(leg)
                .is_none_or(|end| end.index > segment.name.last || has_branch(end.index, end.branch))
            && summary.described.get(&base.id).is_none_or(is_own)
    }

    /// Whether no other segment contradicts the first and longest of those that fit.
    async fn is_undisputed(
        &self,
        leg: &Leg,
        fitting: &[(ListedObject, Arc<Summary>)],
        later: &[ListedObject],
    ) -> Result<bool, BackupError> {
        let (ListedObject { name, .. }, longest) = &fitting[0];
        let agrees = |(other, summary): &(ListedObject, Arc<Summary>)| {
            summary.branch_at(other.name.last) == longest.branch_at(other.name.last)
        };
        if !fitting.iter().all(agrees) {
            return Ok(false);
        }
        if leg.branch != 0 {
            return Ok(true);
        }
        let is_disputed =
            |entries: &RangeInclusive<u64>| *entries.start() <= name.last && name.first <= *entries.end();
        if leg.disputed.as_ref().is_some_and(is_disputed) || name.latest_ms() <= leg.resolved_ms {
            return Ok(false);
        }
        let begun = later.iter().take_while(|other| other.name.first <= name.last);
        for other in fitting[1..].iter().map(|(other, _)| other).chain(begun) {
            if !other.name.is_gap
                && name.first <= other.name.first
                && other.name.last <= name.last
                && let Ok(inner) = self.catalog.examine(self.store, other, &[]).await?
                && lacks_record(longest, &inner, self.chain.base.id)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Why none of the objects that are `covering` the leg's next entry continues it.
    fn explain_end(
        &self,
        leg: &Leg,
        covering: &[ListedObject],
        later: &[ListedObject],
    ) -> (BreakKind, String) {
        let Leg { shard, next, .. } = *leg;
        match later.first() {
            _ if covering.iter().any(|object| !object.name.is_gap) => {
                (BreakKind::Foreign, two_histories(shard))
            }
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
            None if self.catalog.is_superseded(shard, leg.timeline, leg.resolved_ms) => {
                (BreakKind::Gap, new_timeline(shard))
            }
            None => (BreakKind::Pending, format!("shard {shard} has not uploaded the changes up to then")),
        }
    }

    /// The position at which the cut ends the leg's timeline.
    fn end_of(&self, leg: &Leg) -> Option<LogPosition> {
        self.chain.cut.ends.get(&leg.shard).copied().filter(|end| end.timeline == leg.timeline)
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
        // These marks wait for the database's transactions, so no later record has an earlier time. After a commit with a faster
        // shard they lie beyond the segment's resolved time, and the shard may be removed before it uploads another.
        let marks = summary
            .events_of(id)
            .iter()
            .filter(|event| matches!(event.change, ArchiveChange::Closed { .. } | ArchiveChange::Dropped));
        let resolved_ms = marks
            .map(|mark| mark.time_ms.saturating_sub(1))
            .fold(summary.resolved_ms(segment.name, id), u64::max);
        if resolved_ms >= time_ms {
            self.chain.clock_ahead_ms = self.chain.clock_ahead_ms.max(summary.clock_ahead_ms);
            self.chain.wall_offset_ms =
                std::cmp::max_by_key(self.chain.wall_offset_ms, summary.wall_offset_ms, |offset| {
                    offset.unsigned_abs()
                });
        }
        // A position of the cut has its branch, which proves the history by itself.
        if end.is_none() && summary.branch_at(leg.next - 1) != summary.branch_at(segment.name.last) {
            self.restarts.push(Restart {
                shard,
                timeline: leg.timeline,
                times_ms: [leg.resolved_ms, resolved_ms],
            });
        }
        let is_newest =
            self.chain.description.is_none_or(|known| known.name.resolved_ms <= segment.name.resolved_ms);
        if summary.described.contains_key(&id) && resolved_ms <= time_ms && is_newest {
            self.chain.description = Some(segment);
        } else if summary.described.contains_key(&id) {
            self.chain.next_description.get_or_insert(segment);
        }
        let first = leg.next;
        let is_passed =
            |fence: &&ArchivedFence| fence.database == id && fence.index >= first && fence.time_ms <= time_ms;
        self.chain.fences.extend(summary.fences.iter().filter(is_passed));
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
        leg.branch = summary.branch_at(segment.name.last);
    }

    fn obey(&mut self, leg: &mut Leg, ArchiveEvent { index, time_ms, change, .. }: &ArchiveEvent) {
        match change {
            ArchiveChange::Closed { version, slots } if *version > leg.slot_version => {
                let closed = slot_ranges(slots);
                let others = other_slots(&leg.slots);
                let moving = other_slots(&[other_slots(&closed), others.clone()].concat());
                leg.slots = other_slots(&[closed, others].concat());
                if !moving.is_empty() {
                    let source = (leg.shard, leg.timeline);
                    self.handovers.push(Handover {
                        source,
                        version: *version,
                        time_ms: *time_ms,
                        slots: moving,
                    });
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
        Handover { source, version, time_ms, slots }: Handover,
    ) -> Result<Option<Leg>, BackupError> {
        let segments = self.catalog.segments_since(time_ms);
        for (at, segment) in segments.iter().enumerate() {
            // A damaged segment may be of any shard. If it has the mark, the chain ends below.
            let Ok(summary) = self.catalog.examine(self.store, segment, &segments[at..]).await? else {
                continue;
            };
            let opens = |event: &&ArchiveEvent| matches!(event.change, ArchiveChange::Opened { version: opened, .. } if opened == version);
            if let Some(event) = summary.events_of(self.chain.base.id).iter().find(opens) {
                // A history that has lost the closing mark may count to the same version.
                if self.catalog.has_left(source.0, source.1, time_ms..=event.time_ms.saturating_sub(1)) {
                    self.give_up(time_ms.saturating_sub(1), BreakKind::Gap, new_timeline(source.0));
                    return Ok(None);
                }
                let shard = segment.name.shard;
                let timeline = segment.name.timeline;
                let next = event.index.max(1);
                let resolved_ms = event.time_ms.saturating_sub(1);
                let branch = summary.branch_at(next - 1);
                return Ok(Some(Leg {
                    shard,
                    timeline,
                    next,
                    branch,
                    disputed: None,
                    resolved_ms,
                    slot_version: version,
                    slots,
                }));
            }
        }
        let reason = "slots have moved, and the archive lacks the segment in which they arrive".to_owned();
        self.give_up(time_ms.saturating_sub(1), BreakKind::Pending, reason);
        Ok(None)
    }
}

fn two_histories(shard: ShardId) -> String {
    format!(
        "the archive has segments of another history of shard {shard}, as after a recovery or a rollback of its disks"
    )
}

fn new_timeline(shard: ShardId) -> String {
    format!("the archive has a gap: shard {shard} was recovered or has lost writes, or the archive was off")
}
