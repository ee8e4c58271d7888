//! Tracks the most used keys of a database for `HOTKEYS`, by execution time, bytes and calls.
//!
//! Each node counts the commands that it executes: reads wherever they are served, writes on the shard's leader. So
//! the reports of all nodes together include every command once. A restarted node counts nothing until the next
//! `HOTKEYS START`. While a database is not tracked, the [`sampler`] estimates its hot keys.

mod call;
mod executions;
mod sampler;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use meridian_command::wire::Record;
use meridian_engine::{Observed, Observer};
use meridian_proto::{
    activity::SlowCommand,
    exec::{HotKey, HotKeysOrder, HotKeysReport, HotKeysRequest, HotKeysResponse, HotKeysUse, HotKeysWanted},
};
use meridian_raft::Leadership;
use meridian_rt::{
    clock::{Instant, wall_ms},
    machine, random,
};
use meridian_topology::{ClusterMap, DatabaseId, NodeId, slot_of};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::profile::Profiler;
use call::CommandUsage;
use executions::TimedBatch;

/// Beyond this many keys, or their database's share of memory, the least used keys are evicted.
const KEYS_MAX: usize = 16 << 10;
/// The share is the database's memory limit divided by this number, within the two bounds in bytes.
const MEMORY_SHARE: u64 = 32;
const KEY_BYTES_MIN: usize = 64 << 10;
const KEY_BYTES_MAX: usize = 16 << 20;
/// Bytes of a key's counters and of its place in the table.
const KEY_OVERHEAD: usize = 96;
/// The bit of `HotKeys::interest` which says that a database is being tracked.
const TRACKED: usize = 1;
/// Added to it for each execution whose commands are to be timed.
const TIMED: usize = 2;

/// A node's hot key counters, by database.
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    /// The reasons to observe all batches of commands. One word, because it is read for every batch.
    interest: AtomicUsize,
    executions: Mutex<Vec<SlowCommand>>,
    databases: Mutex<BTreeMap<DatabaseId, HotKeyCounts>>,
    /// The source of the databases' memory limits.
    map: Mutex<Arc<ClusterMap>>,
    pub(crate) sampler: sampler::KeySampler,
}

#[derive(Debug)]
struct HotKeyCounts {
    wanted: Arc<HotKeysSampling>,
    since: Instant,
    started_ms: u64,
    cpu_before: [Duration; 2],
    /// The time and the process's CPU times when tracking stopped.
    ended: Option<(Instant, [Duration; 2])>,
    all: KeyUsage,
    selected: KeyUsage,
    sampled: KeyUsage,
    keys: HashMap<Bytes, KeyUsage>,
    /// The memory of `keys`, and its limit.
    key_bytes: usize,
    key_bytes_max: usize,
}

#[derive(Debug)]
struct HotKeysSampling {
    asked: HotKeysWanted,
    slots: BTreeSet<u32>,
    until: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeyUsage {
    nanos: u64,
    bytes: u64,
    calls: u64,
}

impl KeyUsage {
    fn add(&mut self, other: KeyUsage) {
        self.nanos += other.nanos;
        self.bytes += other.bytes;
        self.calls += other.calls;
    }

    fn to_wire(self) -> HotKeysUse {
        HotKeysUse { nanos: self.nanos, bytes: self.bytes, calls: self.calls }
    }
}

type IsMeasureEnabled = fn(&HotKeysWanted) -> bool;
type UsageMeasure = fn(&KeyUsage) -> u64;

/// The metrics by which keys are ranked.
const MEASURES: [(IsMeasureEnabled, UsageMeasure); 3] = [
    (|wanted| wanted.cpu, |used| used.nanos),
    (|wanted| wanted.net, |used| used.bytes),
    (|wanted| wanted.calls, |used| used.calls),
];

impl HotKeys {
    /// Adopts a new cluster map, with its memory limits, and frees the counters of dropped databases.
    pub(crate) fn follow(&self, map: &Arc<ClusterMap>) {
        let before = std::mem::replace(&mut *self.map.lock(), Arc::clone(map));
        // A proxy with a newer map may have started a database that neither of these maps has.
        let is_dropped = |id: &DatabaseId| {
            map.databases.get(id).map_or(before.databases.contains_key(id), |database| database.dropped)
        };
        let mut databases = self.databases.lock();
        databases.retain(|id, _| !is_dropped(id));
        for (id, counted) in databases.iter_mut() {
            counted.key_bytes_max = self.share_of(*id);
            while counted.key_bytes > counted.key_bytes_max {
                counted.forget_rare();
            }
        }
        self.note_counting(&databases);
    }

    fn note_counting(&self, databases: &BTreeMap<DatabaseId, HotKeyCounts>) {
        if databases.values().any(|counted| counted.ended.is_none()) {
            self.interest.fetch_or(TRACKED, Ordering::Relaxed);
        } else {
            self.interest.fetch_and(!TRACKED, Ordering::Relaxed);
        }
    }

    /// Bytes that the counters of a database may take.
    fn share_of(&self, database: DatabaseId) -> usize {
        let limit =
            self.map.lock().databases.get(&database).map_or(0, |known| known.limits.nominal_memory_bytes());
        let share = if limit > 0 { usize::try_from(limit / MEMORY_SHARE).ok() } else { None };
        share.unwrap_or(usize::MAX).clamp(KEY_BYTES_MIN, KEY_BYTES_MAX)
    }

    /// Executes a `HOTKEYS` subcommand, and returns the report from before it took effect.
    pub(crate) fn order(&self, request: HotKeysRequest) -> HotKeysResponse {
        let database = DatabaseId(request.database);
        let order = request.order();
        let mut databases = self.databases.lock();
        let report = databases.get_mut(&database).map(|counted| {
            counted.end_in_time();
            counted.report()
        });
        let is_active = report.as_ref().is_some_and(|report| report.active);
        match (order, request.wanted) {
            (HotKeysOrder::Start, Some(wanted)) if !is_active => {
                databases.insert(database, HotKeyCounts::new(wanted, self.share_of(database)));
            }
            (HotKeysOrder::Stop, _) => databases.get_mut(&database).into_iter().for_each(HotKeyCounts::end),
            (HotKeysOrder::Reset, _) if !is_active => drop(databases.remove(&database)),
            _ => {}
        }
        self.note_counting(&databases);
        HotKeysResponse { report }
    }

    /// The sampling settings of a database, if it is being tracked now.
    fn wanted(&self, database: DatabaseId) -> Option<Arc<HotKeysSampling>> {
        if self.interest.load(Ordering::Relaxed) & TRACKED == 0 {
            return None;
        }
        let databases = self.databases.lock();
        let counted = databases.get(&database).filter(|counted| counted.ended.is_none())?;
        let is_over = counted.wanted.until.is_some_and(|until| Instant::now() >= until);
        (!is_over).then(|| Arc::clone(&counted.wanted))
    }
}

impl HotKeyCounts {
    fn new(asked: HotKeysWanted, key_bytes_max: usize) -> HotKeyCounts {
        let since = Instant::now();
        let lasts = Some(Duration::from_millis(asked.duration_ms)).filter(|lasts| !lasts.is_zero());
        let slots = asked.slots.iter().copied().collect();
        HotKeyCounts {
            wanted: Arc::new(HotKeysSampling { asked, slots, until: lasts.map(|lasts| since + lasts) }),
            since,
            started_ms: wall_ms(),
            cpu_before: machine::processor_time(),
            ended: None,
            all: KeyUsage::default(),
            selected: KeyUsage::default(),
            sampled: KeyUsage::default(),
            keys: HashMap::new(),
            key_bytes: 0,
            key_bytes_max,
        }
    }

    fn end(&mut self) {
        self.ended.get_or_insert_with(|| (Instant::now(), machine::processor_time()));
    }

    fn end_in_time(&mut self) {
        if let Some(until) = self.wanted.until.filter(|until| Instant::now() >= *until) {
            self.ended.get_or_insert_with(|| (until, machine::processor_time()));
        }
    }

    fn add(&mut self, key: &[u8], used: KeyUsage) {
        if let Some(known) = self.keys.get_mut(key) {
            return known.add(used);
        }
        let bytes = key.len() + KEY_OVERHEAD;
        if bytes > self.key_bytes_max {
            return;
        }
        if self.keys.len() >= KEYS_MAX || self.key_bytes + bytes > self.key_bytes_max {
            self.forget_rare();
        }
        if self.key_bytes + bytes <= self.key_bytes_max {
            self.key_bytes += bytes;
            self.keys.insert(Bytes::copy_from_slice(key), used);
        }
    }

    /// Evicts keys, keeping at most the top quarter for each enabled metric.
    fn forget_rare(&mut self) {
        let mut ahead: Vec<(UsageMeasure, u64)> = Vec::new();
        for (_, measure) in MEASURES.iter().filter(|(is_wanted, _)| is_wanted(&self.wanted.asked)) {
            let mut values: Vec<u64> = self.keys.values().map(measure).collect();
            let place = values.len() / 4;
            if !values.is_empty() {
                let (_, least, _) = values.select_nth_unstable_by(place, |one, other| other.cmp(one));
                ahead.push((*measure, *least));
            }
        }
        self.keys.retain(|_, used| ahead.iter().any(|(measure, least)| measure(used) > *least));
        self.key_bytes = self.keys.keys().map(|key| key.len() + KEY_OVERHEAD).sum();
    }

    fn report(&self) -> HotKeysReport {
        let (until, cpu) = self.ended.unwrap_or_else(|| (Instant::now(), machine::processor_time()));
        let [user, system] =
            [0, 1].map(|part: usize| cpu[part].saturating_sub(self.cpu_before[part]).as_millis() as u64);
        HotKeysReport {
            active: self.ended.is_none(),
            wanted: Some(self.wanted.asked.clone()),
            started_ms: self.started_ms,
            duration_ms: until.saturating_duration_since(self.since).as_millis() as u64,
            user_ms: user,
            system_ms: system,
            all: Some(self.all.to_wire()),
            selected: Some(self.selected.to_wire()),
            sampled: Some(self.sampled.to_wire()),
            keys: self.ahead(),
        }
    }

    /// The candidates for the cluster-wide top keys. Each node reports more than were requested, because a key's
    /// counts are split between two nodes if its shard moved meanwhile.
    fn ahead(&self) -> Vec<HotKey> {
        let count = self.wanted.asked.count as usize * 4;
        let mut ahead = BTreeMap::new();
        for (_, measure) in MEASURES.iter().filter(|(is_wanted, _)| is_wanted(&self.wanted.asked)) {
            let mut keys: Vec<(&Bytes, &KeyUsage)> = self.keys.iter().collect();
            keys.sort_unstable_by_key(|(key, used)| (std::cmp::Reverse(measure(used)), *key));
            ahead.extend(keys.into_iter().take(count));
        }
        let to_wire =
            |(key, used): (&Bytes, &KeyUsage)| HotKey { key: key.clone(), used: Some(used.to_wire()) };
        ahead.into_iter().map(to_wire).collect()
    }
}

/// Feeds the commands that one replica executes into the node's counters and the replica's profile.
#[derive(derive_more::Debug)]
#[debug("HotKeysObserver({node:?})")]
pub(crate) struct HotKeysObserver {
    pub(crate) hot_keys: Arc<HotKeys>,
    pub(crate) node: NodeId,
    pub(crate) profiler: Arc<Profiler>,
    pub(crate) leadership: watch::Receiver<Leadership>,
}

impl Observer for HotKeysObserver {
    fn begin(&self, database: DatabaseId, logged: bool) -> Option<Box<dyn Observed + '_>> {
        let counted = self.count(database, logged);
        if self.profiler.watches(database) { self.profiler.begin(database, logged, counted) } else { counted }
    }
}

impl HotKeysObserver {
    /// The observer of a batch whose keys are counted, or whose commands are timed.
    #[inline]
    fn count(&self, database: DatabaseId, logged: bool) -> Option<Box<dyn Observed + '_>> {
        let is_due = self.hot_keys.sampler.is_due();
        let interest = self.hot_keys.interest.load(Ordering::Relaxed);
        if !is_due && interest == 0 || logged && self.leadership.borrow().leader != Some(self.node) {
            return None;
        }
        let hot_keys = &*self.hot_keys;
        let keys: Option<Box<dyn Observed + '_>> = match hot_keys.wanted(database) {
            Some(wanted) => Some(Box::new(ObservedBatch {
                hot_keys,
                database,
                wanted,
                last: Instant::now(),
                used: Vec::new(),
            })),
            None if is_due => Some(Box::new(hot_keys.sampler.begin(database))),
            None => None,
        };
        if interest < TIMED {
            keys
        } else {
            Some(Box::new(TimedBatch { hot_keys, database, last: Instant::now(), keys }))
        }
    }
}

/// Commands that are executed together.
struct ObservedBatch<'a> {
    hot_keys: &'a HotKeys,
    database: DatabaseId,
    wanted: Arc<HotKeysSampling>,
    /// When the previous command finished.
    last: Instant,
    used: Vec<CommandUsage>,
}

impl Observed for ObservedBatch<'_> {
    fn executed(&mut self, call: &Record<'_>, reply: &[u8]) {
        let now = Instant::now();
        let took = now.saturating_duration_since(self.last);
        self.last = now;
        call::used(call, took.as_nanos() as u64, reply.len() as u64, &mut self.used);
    }

    fn end(self: Box<Self>) {
        let mut databases = self.hot_keys.databases.lock();
        let Some(counted) = databases.get_mut(&self.database) else { return };
        if counted.ended.is_some() || !Arc::ptr_eq(&counted.wanted, &self.wanted) {
            return;
        }
        let HotKeysSampling { asked, slots, .. } = &*self.wanted;
        for CommandUsage { keys, nanos, bytes } in &self.used {
            let used = KeyUsage { nanos: *nanos, bytes: *bytes, calls: 1 };
            counted.all.add(used);
            let is_selected = |key: &Bytes| slots.contains(&u32::from(slot_of(key).number()));
            if !slots.is_empty() && !keys.iter().any(is_selected) {
                continue;
            }
            counted.selected.add(used);
            if asked.sample_ratio > 1 && !random::next_u64().is_multiple_of(asked.sample_ratio) {
                continue;
            }
            counted.sampled.add(used);
            let keys_count = keys.len() as u64;
            let share = KeyUsage { nanos: nanos / keys_count, bytes: bytes / keys_count, calls: 1 };
            for key in keys.iter() {
                counted.add(key, share);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Database, ShardId, SlotMap};

    use super::*;

    fn request(order: HotKeysOrder) -> HotKeysRequest {
        let wanted =
            HotKeysWanted { net: true, calls: true, count: 2, sample_ratio: 1, ..Default::default() };
        HotKeysRequest { database: 0, order: order.into(), wanted: Some(wanted) }
    }

    fn count(hot_keys: &HotKeys, key: &str, bytes: u64) {
        let wanted = hot_keys.wanted(DatabaseId::DEFAULT).expect("it counts");
        let used = CommandUsage { keys: vec![Bytes::copy_from_slice(key.as_bytes())], nanos: 1, bytes };
        let batch = ObservedBatch {
            hot_keys,
            database: DatabaseId::DEFAULT,
            wanted,
            last: Instant::now(),
            used: vec![used],
        };
        Box::new(batch).end();
    }

    #[test]
    fn orders_are_carried_out_in_their_order() {
        let hot_keys = HotKeys::default();
        let order = |order| hot_keys.order(request(order)).report;
        assert_eq!(order(HotKeysOrder::Stop), None, "nothing was counted");
        assert_eq!(order(HotKeysOrder::Start), None);
        count(&hot_keys, "key", 5);
        assert!(order(HotKeysOrder::Start).is_some_and(|report| report.active));
        assert!(order(HotKeysOrder::Reset).is_some_and(|report| report.active && report.keys.len() == 1));
        assert!(order(HotKeysOrder::Stop).is_some_and(|report| report.active));
        assert_eq!(hot_keys.wanted(DatabaseId::DEFAULT).map(|_| ()), None);
        assert!(order(HotKeysOrder::Reset).is_some_and(|report| !report.active && report.keys.len() == 1));
        assert_eq!(order(HotKeysOrder::Unspecified), None);
    }

    #[test]
    fn the_counters_take_a_share_of_their_databases_memory_and_end_with_it() {
        let hot_keys = HotKeys::default();
        let limit = |memory_bytes| {
            let mut database = Database::new("default", SlotMap::spread(&[ShardId(1)]));
            database.limits.memory_bytes = memory_bytes;
            let databases = [(DatabaseId::DEFAULT, database.into())].into_iter().collect();
            hot_keys.follow(&Arc::new(ClusterMap { databases, ..ClusterMap::default() }));
        };
        let kept =
            || hot_keys.databases.lock()[&DatabaseId::DEFAULT].keys.keys().map(Bytes::len).sum::<usize>();
        limit(32 << 20);
        hot_keys.order(request(HotKeysOrder::Start));
        for number in 0..100 {
            count(&hot_keys, &format!("{number:50000}"), number);
            assert!((1..1 << 20).contains(&kept()), "{}", kept());
        }
        limit(1 << 20);
        assert!(kept() <= KEY_BYTES_MIN);
        hot_keys.follow(&Arc::default());
        assert_eq!(hot_keys.order(request(HotKeysOrder::Stop)).report, None);
    }

    #[test]
    fn the_most_used_keys_stay_among_many() {
        let hot_keys = HotKeys::default();
        hot_keys.order(request(HotKeysOrder::Start));
        for number in 0..4 * KEYS_MAX {
            count(&hot_keys, &format!("rare:{number}"), 10);
            if number % 100 == 0 {
                count(&hot_keys, "often", 1);
            }
            if number % 5000 == 0 {
                count(&hot_keys, "large", 100_000);
            }
        }
        let report = hot_keys.order(request(HotKeysOrder::Stop)).report.expect("it was counted");
        let used = |name: &str| {
            let key = report.keys.iter().find(|key| key.key == name.as_bytes());
            key.and_then(|key| key.used).map(|used| (used.bytes, used.calls))
        };
        let often = 4 * KEYS_MAX as u64 / 100 + 1;
        let large = 4 * KEYS_MAX as u64 / 5000 + 1;
        assert_eq!(used("often"), Some((often, often)));
        assert_eq!(used("large"), Some((large * 100_000, large)));
        assert_eq!(report.all.map(|all| all.calls), Some(4 * KEYS_MAX as u64 + often + large));
    }
}
