//! Turns a node's measurements into the figures of its heartbeat: its capacity, and the load and size of its replicas. The
//! model of the planner uses the same code.

use std::{cell::Cell, cmp::Reverse, collections::BTreeMap, time::Duration};

use meridian_proto::admin::{BusyDatabase, Maxmemory, ReplicaSize, ReportRequest, ShardLoad, SlotSizes};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, NodeCapacity, ShardId};
use parking_lot::Mutex;

use crate::plan::slot_transfers;

/// A heartbeat has the sizes of the slots of at most this many databases.
const SLOT_SIZES_MAX: usize = 64;

/// The shortest interval over which load is measured.
const LOAD_WINDOW_MIN: Duration = Duration::from_millis(500);

/// The most databases that the load of a shard names.
const BUSIEST_MAX: usize = 16;

/// One in this many quick reads is timed. A prime, so that the turns of clients do not hide one of them.
const QUICK_READ_SAMPLE: u32 = 61;

thread_local! {
    /// The quick reads of this thread until the next one that is timed.
    static UNTIMED_READS: Cell<u32> = const { Cell::new(QUICK_READ_SAMPLE) };
}

/// The time that a replica has spent applying entries and serving reads.
#[derive(Debug, Default)]
pub struct BusyTime(Mutex<BusyNanos>);

/// Each pair has the nanoseconds of applying, and of reading, since the load was last taken.
#[derive(Debug, Default)]
struct BusyNanos {
    total: (u64, u64),
    by_database: BTreeMap<DatabaseId, (u64, u64)>,
    /// The sum of both before that.
    earlier: BTreeMap<DatabaseId, u64>,
}

impl BusyTime {
    /// Runs a quick read. Only a sample is timed, because the clock and the lock would cost as much as some of them.
    #[inline]
    pub fn quick_read<R>(&self, database: DatabaseId, read: impl FnOnce() -> R) -> R {
        let untimed = UNTIMED_READS.get() - 1;
        UNTIMED_READS.set(if untimed == 0 { QUICK_READ_SAMPLE } else { untimed });
        let begun = (untimed == 0).then(Instant::now);
        let result = read();
        if let Some(begun) = begun {
            self.add_read(database, begun.elapsed().saturating_mul(QUICK_READ_SAMPLE));
        }
        result
    }

    /// Adds the time of reads outside the log.
    pub fn add_read(&self, database: DatabaseId, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let BusyNanos { total, by_database, .. } = &mut *self.0.lock();
        for (_, read) in [total, by_database.entry(database).or_default()] {
            *read = read.saturating_add(nanos);
        }
    }

    /// Adds the time of an entry, and divides it among its databases by their units of work.
    pub fn add(&self, took: Duration, work: &[(DatabaseId, u64)]) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        // A command without any work still takes time.
        let weight = |units: u64| units as f64 + 1.0;
        let all: f64 = work.iter().map(|(_, units)| weight(*units)).sum();
        let mut busy = self.0.lock();
        busy.total.0 = busy.total.0.saturating_add(nanos);
        for (database, units) in work {
            let (part, _) = busy.by_database.entry(*database).or_default();
            *part = part.saturating_add((nanos as f64 * weight(*units) / all) as u64);
        }
    }

    /// The time for a database since the replica started.
    pub fn of(&self, database: DatabaseId) -> Duration {
        let busy = self.0.lock();
        let (apply, read) = busy.by_database.get(&database).copied().unwrap_or_default();
        let earlier = busy.earlier.get(&database).copied().unwrap_or(0);
        Duration::from_nanos(earlier.saturating_add(apply).saturating_add(read))
    }

    /// The load in the last `elapsed`, which is the time since the last call.
    fn take(&self, shard: ShardId, elapsed: Duration) -> ShardLoad {
        let mut busy = self.0.lock();
        let total = std::mem::take(&mut busy.total);
        let by_database = std::mem::take(&mut busy.by_database);
        for (id, (apply, read)) in &by_database {
            let earlier = busy.earlier.entry(*id).or_default();
            *earlier = earlier.saturating_add(*apply).saturating_add(*read);
        }
        drop(busy);
        let permille = |nanos: u64| (nanos as f64 / 1e6 / elapsed.as_secs_f64()) as u32;
        let parts = by_database.into_iter().map(|(id, (apply, read))| BusyDatabase {
            database: id.0,
            busy_permille: permille(apply),
            read_permille: permille(read),
        });
        let both = |part: &BusyDatabase| part.busy_permille.saturating_add(part.read_permille);
        let mut busiest: Vec<BusyDatabase> = parts.filter(|part| both(part) > 0).collect();
        busiest.sort_by_key(|part| Reverse(both(part)));
        busiest.truncate(BUSIEST_MAX);
        ShardLoad {
            shard: shard.0,
            busy_permille: permille(total.0),
            read_permille: permille(total.1),
            busiest,
            ..ShardLoad::default()
        }
    }
}

/// The measurements of one replica.
#[derive(Debug)]
pub struct ReplicaReading<'a> {
    /// Its shard.
    pub shard: ShardId,
    /// The size of its data.
    pub memory_bytes: u64,
    /// The part of that which does not count against the memory of its node.
    pub spillable_bytes: u64,
    /// The setting in its state.
    pub maxmemory: Option<Maxmemory>,
    /// It holds the leader's lease.
    pub leads: bool,
    /// It has yet to get the data that its shard had when it was added.
    pub is_filling: bool,
    /// The time that it has worked.
    pub busy: &'a BusyTime,
}

/// The state that a node keeps between two heartbeats.
#[derive(Debug, Default)]
pub struct NodeGauge {
    /// When the load was last taken.
    sampled_at: Option<Instant>,
    /// The setting in the meta leader's last response.
    pub cluster_maxmemory: Option<Maxmemory>,
}

impl NodeGauge {
    /// The setting that applies to a node whose replicas have these.
    pub fn maxmemory(&self, mut of_replicas: impl Iterator<Item = Option<Maxmemory>>) -> Option<Maxmemory> {
        of_replicas.find_map(|setting| setting).or(self.cluster_maxmemory)
    }

    /// The figures of a heartbeat. It has no loads at the first call, or soon after the last.
    pub fn report(
        &mut self,
        machine: NodeCapacity,
        replicas: &[ReplicaReading<'_>],
        now: Instant,
    ) -> ReportRequest {
        let mut loads = Vec::new();
        if self.sampled_at.is_none_or(|at| now >= at + LOAD_WINDOW_MIN) {
            let elapsed = self.sampled_at.replace(now).map(|at| now.saturating_duration_since(at));
            // Also of followers, whose time must not count once they lead.
            for replica in replicas {
                let load = replica.busy.take(replica.shard, elapsed.unwrap_or(Duration::MAX));
                let load = ShardLoad { memory_bytes: replica.memory_bytes, ..load };
                loads.extend((elapsed.is_some() && replica.leads).then_some(load));
            }
        }
        let settings = || replicas.iter().map(|replica| replica.maxmemory);
        let sizes = replicas.iter().map(
            |&ReplicaReading { shard, memory_bytes, spillable_bytes, is_filling, .. }| ReplicaSize {
                shard: shard.0,
                memory_bytes,
                spillable_bytes,
                is_filling,
            },
        );
        ReportRequest {
            cores: machine.cores,
            memory_limit_bytes: self
                .maxmemory(settings())
                .map_or(machine.memory_bytes, |setting| setting.bytes),
            maxmemory: settings().flatten().next(),
            replicas: sizes.collect(),
            loads,
            ..ReportRequest::default()
        }
    }
}

/// The sizes that the planner needs for slot moves. `measure` gives those on the shards that the node leads.
pub fn slot_sizes(
    map: &ClusterMap,
    measure: impl Fn(DatabaseId, ShardId) -> Option<Vec<u64>>,
) -> Vec<SlotSizes> {
    let ends = slot_transfers(map)
        .flat_map(|transfer| [transfer.from, transfer.to].map(|shard| (transfer.database, shard)));
    let sizes = ends.filter_map(|(id, shard)| {
        let version = map.databases[&id].version;
        Some(SlotSizes { database: id.0, shard: shard.0, version, bytes: measure(id, shard)? })
    });
    sizes.take(SLOT_SIZES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_divided_by_work_and_only_the_busiest_are_named() {
        let busy = BusyTime::default();
        let ms = Duration::from_millis;
        busy.add(ms(400), &[(DatabaseId(1), 99), (DatabaseId(2), 299)]);
        busy.add(ms(100), &[]);
        (10..60).for_each(|id| busy.add(ms(2), &[(DatabaseId(id), 0)]));
        let load = busy.take(ShardId(1), ms(1000));
        let parts: Vec<_> = load.busiest.iter().map(|part| (part.database, part.busy_permille)).collect();
        assert_eq!(
            (load.busy_permille, parts.len(), &parts[..2]),
            (600, BUSIEST_MAX, &[(2, 300), (1, 100)][..])
        );
        assert_eq!(busy.take(ShardId(1), ms(1000)), ShardLoad { shard: 1, ..ShardLoad::default() });
        busy.add_read(DatabaseId(1), ms(5));
        assert_eq!([1, 2, 3].map(|id| busy.of(DatabaseId(id))), [105, 300, 0].map(ms));
    }

    #[test]
    fn the_load_of_the_busiest_shard_takes_less_than_half_a_kilobyte() {
        let busy = BusyTime::default();
        for id in (u32::MAX - 5000..u32::MAX).map(DatabaseId) {
            busy.add(Duration::MAX, &[(id, 1)]);
            busy.add_read(id, Duration::MAX);
        }
        let load = busy.take(ShardId(u32::MAX), Duration::from_secs(1));
        let load = ShardLoad { memory_bytes: u64::MAX, ..load };
        assert_eq!((load.busiest.len(), prost::Message::encoded_len(&load)), (BUSIEST_MAX, 349));
    }
}
