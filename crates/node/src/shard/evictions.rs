//! Decides which keys the next log entry evicts to satisfy `maxmemory` and its policy, on a shard's leader.
//!
//! The leader decides from its applied state when it builds the entry. The entry starts by naming the keys to evict,
//! or by marking memory as full, and every replica follows it. Entries that are proposed but not yet applied are not
//! counted, so the data may exceed the limit by the amount in flight.

use std::collections::BTreeMap;

use meridian_command::{EngineCommand, Protocol, wire};
use meridian_engine::{
    Evictor, Victim,
    entry::{Builder, SectionHead},
};
use meridian_router::limits::ENTRY_BYTES;
use meridian_topology::DatabaseId;

use super::ShardState;

/// An entry evicts at most this many keys, plus two for each of its commands.
const VICTIMS_PER_ENTRY: usize = 1000;
const VICTIMS_PER_COMMAND: usize = 2;

/// The maximum total size of the key names that one entry evicts; a single key may be larger.
const VICTIM_BYTES: usize = ENTRY_BYTES / 2;

/// A shard with nothing to evict relies on the node's other shards to free memory, until the limit is exceeded by one
/// part in this many.
const OVERSHOOT_DIVISOR: usize = 8;

/// The leader's eviction state between entries: one evictor for the node's limit, and one per database that has
/// exceeded its own.
#[derive(Debug)]
pub(super) struct Evictors {
    node: Evictor,
    own: BTreeMap<DatabaseId, Evictor>,
}

impl Evictors {
    pub(super) fn new(seed: u64) -> Evictors {
        Evictors { node: Evictor::new(seed), own: BTreeMap::new() }
    }

    /// Whether no eviction is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.node.is_idle() && self.own.values().all(Evictor::is_idle)
    }

    /// Records that the eviction of `victims` has been applied or has failed.
    pub(super) fn settled(&mut self, victims: Vec<Victim>) {
        for (database, evictor) in &mut self.own {
            evictor.settled(victims.iter().filter(|victim| victim.database == *database).cloned().collect());
        }
        self.node.settled(victims);
    }
}

/// The evictions and out-of-memory marks that precede an entry's commands.
#[derive(Debug, Default)]
pub(super) struct Evictions {
    pub(super) victims: Vec<Victim>,
    /// The databases that are out of memory. The default database stands for the node's limit.
    full: Vec<DatabaseId>,
    /// Those in `full` that hold at least twice their limit.
    far_over: Vec<DatabaseId>,
}

impl Evictions {
    /// Chooses the evictions for an entry of `commands` commands.
    pub(super) fn of(state: &ShardState, evictors: &mut Evictors, commands: usize) -> Evictions {
        let count_max = VICTIMS_PER_ENTRY + VICTIMS_PER_COMMAND * commands;
        let mut evictions = Evictions::default();
        evictions.of_node(state, &mut evictors.node, count_max);
        if evictions.full.is_empty() && state.is_data_full() {
            evictions.full.push(DatabaseId::DEFAULT);
        }
        if state.is_over_limit() {
            evictions.of_databases(state, &mut evictors.own, count_max);
        } else {
            evictors.own.retain(|_, evictor| !evictor.is_idle());
        }
        let rest = evictions.victims.split_off(fitting(&evictions.victims, VICTIM_BYTES));
        evictors.settled(rest);
        evictions
    }

    /// Enforces the node's `maxmemory`.
    fn of_node(&mut self, state: &ShardState, evictor: &mut Evictor, count_max: usize) {
        let Some(limit) = state.memory_limit() else { return };
        let memory = state.memory();
        let own = memory.pinned_bytes();
        let total = memory.node().counted_bytes(limit);
        if total <= limit {
            return;
        }
        let wanted = share(total - limit, own, total).saturating_sub(evictor.in_flight_bytes());
        let (victims, policy) = state.victims(evictor, state.clock().now_ms(), wanted, count_max);
        self.victims.extend(victims);
        let others = policy.is_some_and(|policy| memory.node().keys(policy.volatile) > 0);
        let waits = others && total - limit <= limit / OVERSHOOT_DIVISOR;
        if evictor.is_idle() && !waits {
            self.full.push(DatabaseId::DEFAULT);
        }
    }

    /// Enforces the databases' own memory limits.
    fn of_databases(
        &mut self,
        state: &ShardState,
        evictors: &mut BTreeMap<DatabaseId, Evictor>,
        count_max: usize,
    ) {
        let now_ms = state.clock().now_ms();
        state.with_engine(|engine| {
            for database in engine.over_limit() {
                let limit = engine.memory_limit_of(database).bytes.unwrap_or(usize::MAX);
                let excess = engine.database_size(database).bytes.saturating_sub(limit);
                let new = || Evictor::new(meridian_rt::random::next_u64());
                let evictor = evictors.entry(database).or_insert_with(new);
                let wanted = excess.saturating_sub(evictor.in_flight_bytes());
                let left = count_max.saturating_sub(self.victims.len()).max(1);
                self.victims.extend(engine.victims_of(database, evictor, now_ms, wanted, left));
                if evictor.is_idle() {
                    self.full.push(database);
                    self.far_over.extend((excess >= limit).then_some(database));
                }
            }
        });
    }

    /// The bytes that the evicted keys' names take in an entry.
    pub(super) fn key_bytes(&self) -> usize {
        self.victims.iter().map(|victim| victim.key.len() + 4).sum()
    }

    /// Writes the evictions and marks at the start of an entry. Returns the number of sections added.
    pub(super) fn begin(&self, builder: &mut Builder) -> usize {
        let mut by_database: BTreeMap<DatabaseId, BTreeMap<u8, Vec<&[u8]>>> = BTreeMap::new();
        for victim in &self.victims {
            let by_db_index = by_database.entry(victim.database).or_default();
            by_db_index.entry(victim.db_index).or_default().push(&victim.key);
        }
        let mut sections = by_database.len();
        for (database, by_number) in by_database {
            let mut commands = Vec::new();
            for (db_index, keys) in &by_number {
                record(&mut commands, EngineCommand::Evict, *db_index, keys);
            }
            section(builder, database, by_number.len(), &commands);
        }
        for database in &self.full {
            let mut commands = Vec::new();
            let is_far_over = self.far_over.contains(database);
            record(&mut commands, EngineCommand::MemoryFull, 0, if is_far_over { &[b"far"] } else { &[] });
            section(builder, *database, 1, &commands);
        }
        sections += self.full.len();
        sections
    }
}

/// Gives these databases a `THROTTLE` or a `REST` for the rest of an entry. Returns the number of sections that this takes.
pub(super) fn hold_back(builder: &mut Builder, command: EngineCommand, databases: &[DatabaseId]) -> usize {
    if databases.is_empty() || !builder.format().includes(command.spec().format) {
        return 0;
    }
    let mut commands = Vec::new();
    record(&mut commands, command, 0, &[]);
    for database in databases.iter() {
        section(builder, *database, 1, &commands);
    }
    databases.len()
}

/// How many of the leading victims' keys fit into `limit` bytes; at least one, if there are any.
fn fitting(victims: &[Victim], limit: usize) -> usize {
    let mut bytes = 0_usize;
    let fit = victims.iter().take_while(|victim| {
        bytes = bytes.saturating_add(victim.key.len());
        bytes <= limit
    });
    fit.count().max(1).min(victims.len())
}

/// The proportional share of `excess` that a replica of `own` bytes must free, on a node that holds `total` bytes.
fn share(excess: usize, own: usize, total: usize) -> usize {
    let share = (excess as u128 * own as u128).div_ceil(total.max(1) as u128);
    usize::try_from(share).unwrap_or(usize::MAX)
}

fn record(commands: &mut Vec<u8>, command: EngineCommand, db_index: u8, keys: &[&[u8]]) {
    let head = wire::Head { command, protocol: Protocol::Resp2, db_index };
    wire::encode(commands, head, keys.iter().copied());
}

fn section(builder: &mut Builder, database: DatabaseId, count: usize, commands: &[u8]) {
    let count = u32::try_from(count).expect("one record for each of 16 numbered databases at most");
    // No session is needed: these commands are never resent.
    builder.section(SectionHead { database, count, ..SectionHead::default() }, commands);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_command::wire::Replies;
    use meridian_engine::{SectionResult, entry::Header};
    use meridian_raft::StateMachine as _;
    use meridian_rt::clock;
    use meridian_topology::ShardId;

    use super::*;
    use crate::shard::{NodeMemory, state::AppliedEntry};

    struct Leader {
        state: Arc<ShardState>,
        evictor: Evictors,
        index: u64,
    }

    impl Leader {
        fn new(memory: &Arc<NodeMemory>) -> Leader {
            let state = ShardState::new(ShardId(1), 7, Arc::clone(memory), Arc::default());
            Leader { state, evictor: Evictors::new(1), index: 0 }
        }

        /// Builds an entry of one command as a leader would, applies it here and on `follower`, and returns the reply.
        fn call(&mut self, follower: &ShardState, command: EngineCommand, args: &[&[u8]]) -> String {
            let evictions = Evictions::of(&self.state, &mut self.evictor, 1);
            let mut builder = Builder::new(Header { time_ms: clock::wall_ms(), seed: self.index });
            let sections = evictions.begin(&mut builder);
            let mut commands = Vec::new();
            record(&mut commands, command, 0, args);
            section(&mut builder, DatabaseId::DEFAULT, 1, &commands);
            let entry = builder.finish();
            self.index += 1;
            follower.apply(self.index, &entry);
            let applied = self.state.apply(self.index, &entry).downcast::<AppliedEntry>().unwrap();
            self.evictor.settled(evictions.victims);
            assert_eq!(applied.sections.len(), sections + 1);
            match applied.sections.last().unwrap() {
                SectionResult::Done(replies) => {
                    String::from_utf8_lossy(Replies::new(replies).next().unwrap()).into_owned()
                }
                other => panic!("{other:?}"),
            }
        }

        fn setting(&mut self, follower: &ShardState, name: &str, value: &str) {
            let reply = self.call(follower, EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()]);
            assert_eq!(reply, "+OK\r\n");
        }
    }

    fn follower() -> Arc<ShardState> {
        ShardState::new(ShardId(1), 7, Arc::default(), Arc::default())
    }

    const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";

    #[test]
    fn without_a_policy_what_needs_memory_is_refused_before_it_changes_anything() {
        let mut leader = Leader::new(&Arc::default());
        let follower = follower();
        assert_eq!(leader.call(&follower, EngineCommand::Set, &[b"key", b"value"]), "+OK\r\n");
        leader.setting(&follower, "maxmemory", "1");
        assert_eq!(leader.call(&follower, EngineCommand::Set, &[b"key", b"other"]), OOM);
        assert_eq!(leader.call(&follower, EngineCommand::Get, &[b"key"]), "$5\r\nvalue\r\n");
        assert_eq!(leader.call(&follower, EngineCommand::Del, &[b"key"]), ":1\r\n");
        leader.setting(&follower, "maxmemory", "0");
        assert_eq!(leader.call(&follower, EngineCommand::Set, &[b"key", b"other"]), "+OK\r\n");
        assert_eq!(leader.state.digest(), follower.digest());
    }

    #[test]
    fn with_maxdata_only_what_cannot_leave_memory_counts_against_maxmemory() {
        let mut leader = Leader::new(&Arc::default());
        let follower = follower();
        let empty = leader.state.memory().bytes();
        leader.setting(&follower, "maxmemory", &(empty + 20_000).to_string());
        leader.setting(&follower, "maxdata", &(empty + 200_000).to_string());
        let mut set =
            |n: usize| leader.call(&follower, EngineCommand::Set, &[&n.to_le_bytes(), &[b'x'; 1000]]);
        let accepted = (0..300).take_while(|n| set(*n) != OOM).count();
        assert!((150..200).contains(&accepted), "{accepted}");
        assert_eq!(leader.state.memory().pinned_bytes(), empty);
        assert!(leader.state.is_memory_full());
        leader.setting(&follower, "maxdata", "1gb");
        assert!(!leader.state.is_node_over_limit());
        leader.setting(&follower, "maxmemory-policy", "volatile-lru");
        assert!(leader.state.is_memory_full(), "keys that may be evicted stay in memory");
    }

    #[test]
    fn data_stays_within_the_limit_and_all_replicas_lose_the_same_keys() {
        for policy in
            ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-lfu", "volatile-ttl"]
        {
            let mut leader = Leader::new(&Arc::default());
            let follower = follower();
            leader.setting(&follower, "maxmemory-policy", policy);
            let limit = leader.state.memory().bytes() + 60_000;
            leader.setting(&follower, "maxmemory", &limit.to_string());
            for n in 0..1500 {
                let key = format!("key:{n}");
                let args = [key.as_bytes(), b"1000", &[b'x'; 50]];
                assert_eq!(leader.call(&follower, EngineCommand::Setex, &args), "+OK\r\n", "{policy}");
                assert!(leader.state.memory().bytes() < limit + 2000, "{policy}");
            }
            let stats = leader.state.with_engine(meridian_engine::Engine::stats);
            assert!(stats.evicted_keys > 500, "{policy}: {}", stats.evicted_keys);
            assert_eq!(stats.keyspaces[0].keys as u64 + stats.evicted_keys, 1500);
            assert_eq!(leader.state.digest(), follower.digest(), "{policy}");
        }
    }

    #[test]
    fn a_volatile_policy_leaves_other_keys_alone_and_then_refuses() {
        let mut leader = Leader::new(&Arc::default());
        let follower = follower();
        for n in 0..100 {
            leader.call(&follower, EngineCommand::Set, &[format!("kept:{n}").as_bytes(), b"value"]);
        }
        leader.call(&follower, EngineCommand::Setex, &[b"gone", b"1000", b"value"]);
        leader.setting(&follower, "maxmemory-policy", "volatile-lru");
        leader.setting(&follower, "maxmemory", "1000");
        // The only evictable key is evicted, which is not enough.
        assert_eq!(leader.call(&follower, EngineCommand::Set, &[b"key", b"value"]), "+OK\r\n");
        assert_eq!(leader.call(&follower, EngineCommand::Set, &[b"key", b"value"]), OOM);
        assert_eq!(
            leader.call(&follower, EngineCommand::Exists, &[b"gone", b"kept:0", b"kept:99"]),
            ":2\r\n"
        );
    }

    #[test]
    fn an_entry_names_no_more_keys_than_it_has_room_for() {
        let victim = |length: usize| Victim {
            database: DatabaseId::DEFAULT,
            db_index: 0,
            key: vec![b'k'; length].into(),
            bytes: 1,
        };
        let victims = [victim(4), victim(4), victim(4)];
        assert_eq!(fitting(&victims, 8), 2);
        assert_eq!(fitting(&victims, 100), 3);
        assert_eq!(fitting(&victims, 3), 1, "nothing would ever go");
        assert_eq!(fitting(&[], 8), 0);
    }

    #[test]
    fn a_shard_frees_in_proportion_to_what_it_holds() {
        assert_eq!(share(90, 100, 300), 30);
        assert_eq!(share(1, 1, 1000), 1);
        assert_eq!(share(7, 0, 1000), 0);
        assert_eq!(share(usize::MAX, usize::MAX, usize::MAX), usize::MAX);
        let memory = Arc::new(NodeMemory::default());
        let mut leader = Leader::new(&memory);
        let follower = follower();
        let mut other = Leader::new(&memory);
        let nobody = self::follower();
        leader.setting(&follower, "maxmemory-policy", "allkeys-lru");
        for n in 0..500 {
            other.call(&nobody, EngineCommand::Set, &[format!("key:{n}").as_bytes(), b"value"]);
        }
        let limit = memory.bytes() - 1;
        leader.setting(&follower, "maxmemory", &limit.to_string());
        // This shard has nothing to evict but the other one has, so a small excess refuses no command.
        assert_eq!(leader.call(&follower, EngineCommand::Set, &[b"key", b"value"]), "+OK\r\n");
        leader.setting(&follower, "maxmemory", "1000");
        leader.call(&follower, EngineCommand::Del, &[b"key"]);
        assert_eq!(leader.call(&follower, EngineCommand::Set, &[b"key", b"value"]), OOM);
    }
}
