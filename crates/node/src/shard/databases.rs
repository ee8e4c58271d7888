//! Applies the cluster map's database settings through a shard's log: limits of memory and work, fences, and the
//! deletion of dropped databases.
//!
//! The shard's leader compares the map with the applied state, and proposes commands until they match. These commands
//! are idempotent. A stale map does no harm: a dropped database never comes back, and its id is never reused.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, settings::Settings, wire};
use meridian_engine::{Engine, MemoryLimit, encode_fence, entry::SectionHead};
use meridian_raft::{ProposalReply, ProposeError};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{ClusterMap, Database, DatabaseId, DatabaseMode, Fence, ShardId, SlotRange};
use tokio::sync::watch;

use super::{Shard, state::AppliedEntry};
use crate::shard::notifications;

/// Delay before comparing and proposing again.
const PROPOSE_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));
/// In a cluster with very many databases, a new leader waits this long before it visits them all. The elections of the other
/// shards of a failed node, and the commands that have waited, need the processors first.
pub(crate) const FAILOVER_QUIET_PERIOD: Duration = Duration::from_secs(1);
/// The maximum number of databases updated by one entry.
const DATABASES_PER_ENTRY: usize = 100;

/// Reconciles the shard with the map for as long as the replica exists.
pub(crate) async fn follow(shard: Weak<Shard>, mut maps: watch::Receiver<Arc<ClusterMap>>) {
    let Some(mut leadership) = shard.upgrade().map(|shard| shard.group.leadership()) else { return };
    let mut seen = Arc::new(ClusterMap::default());
    // The databases that may differ from the map. A new leader checks all of the shard's.
    let mut unchecked = BTreeSet::new();
    let mut checked_term = None;
    let mut check_all_at = None;
    let mut retry = Retry::forever(PROPOSE_BACKOFF);
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        let term = Some(*leadership.borrow_and_update()).filter(|now| now.ready).map(|now| now.term);
        let Some(held) = shard.upgrade() else { return };
        // Before a dropped database is flushed, which must not reach its feeds.
        held.state.follow_recordings(&map);
        held.expect_archive(&map);
        let changed = held.changed_databases(&seen, &map);
        held.describe(&seen, &map, &changed);
        match (term, std::mem::replace(&mut checked_term, term) == term) {
            (None, _) => (unchecked, check_all_at) = (BTreeSet::new(), None),
            (Some(_), true) => unchecked.extend(changed),
            (Some(_), false) => {
                unchecked.extend(map.databases.exceptional().map(|(id, _)| id));
                let delay = if map.databases.is_large() { FAILOVER_QUIET_PERIOD } else { Duration::ZERO };
                check_all_at = Some(Instant::now() + delay);
            }
        }
        if check_all_at.take_if(|at| *at <= Instant::now()).is_some() {
            unchecked.extend(map.databases.on(held.id).map(|(id, _)| id));
        }
        seen = Arc::clone(&map);
        let is_done = held.carry_out(&map, &mut unchecked).await;
        drop(held);
        tokio::select! {
            changed = maps.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            () = retry.wait(), if !is_done => {}
            () = super::proposer::sleep_until(check_all_at) => {}
        }
    }
}

impl Shard {
    /// A database that has slots in this shard.
    fn database<'m>(&self, map: &'m ClusterMap, id: DatabaseId) -> Option<&'m Database> {
        map.databases.get(&id).map(|database| &**database).filter(|database| database.has_slots_on(self.id))
    }

    /// The databases with slots in this shard that differ from the map `before`.
    fn changed_databases(&self, before: &ClusterMap, map: &ClusterMap) -> Vec<DatabaseId> {
        if before.databases.is_empty() {
            return map.databases.on(self.id).map(|(id, _)| id).collect();
        }
        let mut changed = map.databases.changed_since(&before.databases);
        changed.retain(|id| self.database(map, *id).is_some());
        changed
    }

    /// Passes the name and the size of the users of the `changed` databases to the engine, if they are new here or that size
    /// differs from the map `before`.
    fn describe(&self, before: &ClusterMap, map: &ClusterMap, changed: &[DatabaseId]) {
        let others = changed.iter().filter(|id| **id != DatabaseId::DEFAULT);
        let all = others.map(|id| (*id, map.databases[id].name.as_str(), map.databases[id].user_bytes()));
        let new: Vec<_> = all
            .filter(|(id, _, bytes)| self.database(before, *id).map(Database::user_bytes) != Some(*bytes))
            .collect();
        if !new.is_empty() {
            self.state.describe(new.into_iter());
        }
    }

    /// Proposes the commands needed to match the map, and removes the databases that match it from `unchecked`. Returns
    /// `true` if none are needed, or another node is responsible.
    async fn carry_out(&self, map: &ClusterMap, unchecked: &mut BTreeSet<DatabaseId>) -> bool {
        if !self.configure_durability(map).await {
            return false;
        }
        // Before the databases, so that the archive does not record the flush of a dropped database.
        if !self.configure_archive(map).await {
            return false;
        }
        unchecked.retain(|id| self.database(map, *id).is_some());
        if unchecked.is_empty() {
            return true;
        }
        if !self.group.can_propose() {
            // A leader must keep polling: it can regain its lease, or fail a transfer, without any leadership event.
            return !self.group.leadership().borrow().ready;
        }
        let mut missing = Vec::new();
        let scope = &self.spool_progress().state.scope;
        let is_long = unchecked.len() > DATABASES_PER_ENTRY;
        let compare = |engine: &Engine| {
            unchecked.retain(|id| {
                let database = &map.databases[id];
                if database.dropped && scope.generation != 0 && !scope.dropped.contains(id) {
                    // A transaction delays its drop in the archive.
                    return true;
                }
                let calls = (missing.len() < DATABASES_PER_ENTRY)
                    .then(|| missing_commands(engine, self.id, *id, database));
                let matches = calls.as_ref().is_some_and(Vec::is_empty);
                if !matches {
                    missing.extend(calls.map(|calls| (*id, calls)));
                }
                // Keep polling while a database is dropped: an in-flight write may still reach it and require another
                // flush. Also while slots are leaving, after which a memory limit may be lowered.
                let is_leaving =
                    database.limits.total_memory_bytes > 0 && leaving(engine).any(|leaving| leaving == *id);
                !matches || database.dropped || is_leaving || database.moving.is_some()
            });
        };
        if is_long {
            meridian_rt::blocking::in_place(|| self.state.with_engine(compare))
        } else {
            self.state.with_engine(compare)
        }
        if missing.is_empty() {
            return unchecked.is_empty();
        }
        let mut builder = super::proposer::own_entry(self.format.get(), &self.state);
        for (database, calls) in missing {
            let mut commands = Vec::new();
            for InternalCommand(command, args) in &calls {
                let head = wire::Head { command: *command, protocol: Protocol::Resp2, db_index: 0 };
                wire::encode(&mut commands, head, args.iter().map(Vec::as_slice));
            }
            let count = u32::try_from(calls.len()).expect("a few");
            builder.section(SectionHead { database, count, ..SectionHead::default() }, &commands);
        }
        // A drop waits until the commits of its database are forgotten, and an idle shard has no other entry for that.
        self.state.finished_commits.forget_in(&mut builder);
        drop(self.commit(builder.finish()).await);
        // Check again: more may be missing, or the proposal may have failed.
        false
    }

    /// Proposes one of the leader's own entries, bypassing the queue. The future waits until it is applied.
    pub(super) fn commit(
        &self,
        entry: Bytes,
    ) -> impl Future<Output = Result<AppliedEntry, ProposeError>> + use<> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let hub = Arc::clone(&self.hub);
        let done = Box::new(move |result: Result<ProposalReply, ProposeError>| {
            let applied = result.map(|reply| {
                let applied = reply.downcast::<AppliedEntry>().expect("a shard replies with what it did");
                notifications::publish(&hub, &applied.effects);
                *applied
            });
            // The caller may have been cancelled.
            let _ = sender.send(applied);
        });
        self.group.propose(entry, done);
        async { receiver.await.unwrap_or(Err(ProposeError::Unknown)) }
    }

    /// The fence that the shard enforces on `slots`. `None` unless it serves them and this node holds the leader's
    /// lease.
    pub(crate) fn fence(&self, database: DatabaseId, slots: &[SlotRange]) -> Option<Fence> {
        let led = self.group.can_read();
        let fence = self.state.try_with_engine(|engine| engine.fence_of_slots(database, slots))?;
        if led && self.group.can_read() { fence } else { None }
    }
}

/// Stands in for a quota that is not enforced yet. Without any, `maxmemory` could evict the database's keys.
const UNREACHABLE_BYTES: u64 = 1 << 50;

/// A command issued by the cluster rather than by a client.
struct InternalCommand(EngineCommand, Vec<Vec<u8>>);

/// The databases that still have keys in slots which they have handed over.
fn leaving(engine: &Engine) -> impl Iterator<Item = DatabaseId> {
    engine.closed().map(|(id, _, _)| id).chain(engine.freeing())
}

fn missing_commands(
    engine: &Engine,
    shard: ShardId,
    id: DatabaseId,
    database: &Database,
) -> Vec<InternalCommand> {
    let enforced = engine.fence(id);
    let desired = if database.dropped {
        // The flush must pass, and no restore may write after it.
        (!enforced.is_open() || enforced.restriction.is_some() || enforced.run != 0)
            .then_some(Fence::new(DatabaseMode::Open, u64::MAX))
    } else {
        Some(database.fence).filter(|desired| desired.token > enforced.token)
    };
    let fence = desired.map(|fence| InternalCommand(EngineCommand::SetFence, vec![encode_fence(fence)]));
    let max_work = if database.dropped { 0 } else { database.limits.max_work };
    let work_limit = (engine.max_work_of(id) != max_work)
        .then(|| InternalCommand(EngineCommand::WorkLimit, vec![max_work.to_le_bytes().into()]));
    fence.into_iter().chain(work_limit).chain(missing_settings(engine, shard, id, database)).collect()
}

fn missing_settings(
    engine: &Engine,
    shard: ShardId,
    id: DatabaseId,
    database: &Database,
) -> Vec<InternalCommand> {
    if id == DatabaseId::DEFAULT {
        return Vec::new();
    }
    let set =
        |name: &str, value: String| InternalCommand(EngineCommand::Setting, vec![name.into(), value.into()]);
    if database.dropped {
        if !engine.holds(id) {
            return Vec::new();
        }
        let none = Settings::default().eviction_name().to_owned();
        return vec![
            InternalCommand(EngineCommand::Flushall, Vec::new()),
            InternalCommand(EngineCommand::ScriptFlush, Vec::new()),
            InternalCommand(EngineCommand::FunctionFlush, Vec::new()),
            set("maxmemory", "0".to_owned()),
            set("maxmemory-policy", none),
            set("notify-keyspace-events", String::new()),
        ];
    }
    let limits = &database.limits;
    let mut bytes = match database.memory_limit_on(shard) {
        1.. if database.never_opened => UNREACHABLE_BYTES,
        bytes => bytes,
    };
    // The keys of slots that have left count until they are freed. A lower limit would evict others or refuse writes.
    if limits.total_memory_bytes > 0 && leaving(engine).any(|leaving| leaving == id) {
        bytes = bytes.max(engine.memory_limit_of(id).bytes.unwrap_or(0) as u64);
    }
    let wanted = MemoryLimit {
        bytes: usize::try_from(bytes).ok().filter(|bytes| *bytes != 0),
        data_bytes: None,
        policy: eviction(&limits.eviction).eviction(),
    };
    if engine.memory_limit_of(id) == wanted {
        return Vec::new();
    }
    let policy = eviction(&limits.eviction).eviction_name().to_owned();
    vec![set("maxmemory", bytes.to_string()), set("maxmemory-policy", policy)]
}

/// Default settings with the given eviction policy. A policy unknown to this version evicts nothing.
fn eviction(policy: &str) -> Settings {
    let mut settings = Settings::default();
    if let Some(setting) = meridian_command::settings::find(b"maxmemory-policy")
        && !policy.is_empty()
        && let Err(reason) = setting.set(&mut settings, policy.as_bytes())
    {
        tracing::error!(
            policy,
            reason,
            "eviction is disabled for a database: this version does not know its policy"
        );
    }
    settings
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Limits, SlotMap};

    use super::*;

    #[test]
    fn what_is_missing_is_done_once() {
        const SHOP: DatabaseId = DatabaseId(3);
        let mut engine = Engine::new(7);
        let mut index = 0;
        let mut apply = |engine: &mut Engine, calls: &[InternalCommand]| {
            let mut commands = Vec::new();
            for InternalCommand(command, args) in calls {
                let head = wire::Head { command: *command, protocol: Protocol::Resp2, db_index: 0 };
                wire::encode(&mut commands, head, args.iter().map(Vec::as_slice));
            }
            let mut builder =
                meridian_engine::entry::Builder::new(meridian_engine::entry::Header { time_ms: 1, seed: 1 });
            let count = u32::try_from(calls.len()).expect("a few");
            builder.section(SectionHead { database: SHOP, count, ..SectionHead::default() }, &commands);
            index += 1;
            engine.apply(index, &builder.finish()).expect("a good entry");
        };
        let slots = SlotMap::spread(&[ShardId(1)]);
        let mut database = Database::new("shop", slots);
        assert!(missing_commands(&engine, ShardId(1), SHOP, &database).is_empty());
        database.limits = Limits {
            memory_bytes: 5000,
            eviction: "allkeys-lru".into(),
            max_work: 1 << 30,
            ..Limits::default()
        };
        let calls = missing_commands(&engine, ShardId(1), SHOP, &database);
        apply(&mut engine, &calls);
        assert!(missing_commands(&engine, ShardId(1), SHOP, &database).is_empty());
        apply(&mut engine, &[InternalCommand(EngineCommand::Set, vec!["key".into(), "value".into()])]);
        assert!(engine.holds(SHOP));
        database.fence = Fence::new(DatabaseMode::Loading, 4);
        let calls = missing_commands(&engine, ShardId(1), SHOP, &database);
        apply(&mut engine, &calls);
        assert!(
            engine.fence(SHOP) == database.fence
                && missing_commands(&engine, ShardId(1), SHOP, &database).is_empty()
        );
        database.dropped = true;
        let calls = missing_commands(&engine, ShardId(1), SHOP, &database);
        apply(&mut engine, &calls);
        assert!(!engine.holds(SHOP) && missing_commands(&engine, ShardId(1), SHOP, &database).is_empty());
    }
}
