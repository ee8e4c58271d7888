//! Measures the load and write latencies of this node's shards. The meta leader uses the load to move databases,
//! replicas and leaders.

use std::{cell::Cell, cmp::Reverse, collections::BTreeMap, time::Duration};

use meridian_proto::{
    activity::Timing,
    admin::{BusyDatabase, ShardLoad},
};
use meridian_rt::{clock::Instant, machine};
use meridian_storage::{Latency, Times};
use meridian_topology::{DatabaseId, ShardId, Slot, SlotRange};
use parking_lot::Mutex;

use super::{Shard, Shards, proposer::WriteTimes};
use crate::profile::Profiler;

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

/// The time that a replica has spent applying entries and serving reads since its load was last taken.
#[derive(Debug, Default)]
pub(super) struct BusyTime(Mutex<BusyNanos>);

/// Each pair has the nanoseconds of applying, and of reading.
#[derive(Debug, Default)]
struct BusyNanos {
    total: (u64, u64),
    by_database: BTreeMap<DatabaseId, (u64, u64)>,
}

impl BusyTime {
    /// Runs a quick read. Only a sample is timed, because the clock and the lock would cost as much as some of them.
    #[inline]
    pub(super) fn quick_read<R>(&self, database: DatabaseId, read: impl FnOnce() -> R) -> R {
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
    pub(super) fn add_read(&self, database: DatabaseId, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let BusyNanos { total, by_database } = &mut *self.0.lock();
        for (_, read) in [total, by_database.entry(database).or_default()] {
            *read = read.saturating_add(nanos);
        }
    }

    /// Adds the time of an entry, and divides it among its databases by their units of work.
    pub(super) fn add(&self, took: Duration, work: &[(DatabaseId, u64)]) {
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

    /// The load in the last `elapsed`, which is the time since the last call.
    fn take(&self, shard: ShardId, elapsed: Duration) -> ShardLoad {
        let BusyNanos { total, by_database } = std::mem::take(&mut *self.0.lock());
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

/// One stage of a write: its name, its latency histogram and its total time.
pub type WriteStage = (&'static str, Latency, Duration);

impl Shard {
    pub(crate) fn profiler(&self) -> &Profiler {
        &self.state.profiler
    }

    /// See [`Engine::slot_sizes`](meridian_engine::Engine::slot_sizes). Waits for a long command.
    pub(crate) fn slot_sizes(
        &self,
        database: DatabaseId,
        slots: SlotRange,
        except: &[&[u8]],
    ) -> Vec<(Slot, u64)> {
        self.state.with_engine(|engine| engine.slot_sizes(database, slots, except))
    }

    /// The total times that the entries of this replica have spent in the queue, on the way to a quorum, and in apply.
    pub(crate) fn write_times(&self) -> [Timing; 3] {
        let WriteTimes { queue, majority, apply } = self.proposer.times();
        [queue, majority, apply].map(|times| Timing {
            count: times.latency().0.iter().sum(),
            micros: times.sum().as_micros() as u64,
        })
    }
}

impl Shards {
    /// The latencies of the stages of writes proposed on this node.
    pub(crate) fn write_parts(&self) -> Vec<WriteStage> {
        let shards = self.all();
        let sum = |name: &'static str, part: fn(&WriteTimes) -> &Times| {
            let mut all = Latency::default();
            let mut took = Duration::ZERO;
            for times in shards.iter().map(|shard| part(shard.proposer.times())) {
                all.0.iter_mut().zip(times.latency().0).for_each(|(sum, count)| *sum += count);
                took += times.sum();
            }
            (name, all, took)
        };
        vec![
            sum("queue", |times| &times.queue),
            sum("majority", |times| &times.majority),
            sum("apply", |times| &times.apply),
        ]
    }

    /// The memory available for data on this node, in bytes: `maxmemory`, or else the machine's memory.
    pub(crate) fn memory_limit(&self) -> u64 {
        let limit = self.all().iter().find_map(|shard| shard.state.memory_limit());
        limit.map_or_else(machine::memory_bytes, |limit| limit as u64)
    }

    /// Whether the policy at `maxmemory` may evict any key; `None` without a `maxmemory`.
    pub(crate) fn evicts_any_key(&self) -> Option<bool> {
        self.all().iter().find_map(|shard| shard.state.memory_limit().map(|_| shard.state.evicts_any_key()))
    }

    /// The load of the shards that this node leads since `sampled_at`, which it advances. Empty at the first call, and if
    /// that time is too recent.
    pub(crate) fn loads(&self, sampled_at: &mut Option<Instant>) -> Vec<ShardLoad> {
        let now = Instant::now();
        if sampled_at.is_some_and(|at| now < at + LOAD_WINDOW_MIN) {
            return Vec::new();
        }
        let elapsed = sampled_at.replace(now).map(|at| now.saturating_duration_since(at));
        let mut loads = Vec::new();
        // Also of followers, whose time must not count once they lead.
        for shard in self.all() {
            let load = shard.state.busy().take(shard.id(), elapsed.unwrap_or(Duration::MAX));
            let memory_bytes = shard.state.memory().bytes() as u64;
            let profile =
                shard.profiler().report(load.busy_permille.saturating_add(load.read_permille), memory_bytes);
            let load = ShardLoad { memory_bytes, profile, ..load };
            loads.extend((elapsed.is_some() && shard.group.can_read()).then_some(load));
        }
        loads
    }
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
