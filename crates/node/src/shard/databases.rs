//! Applies the cluster map's database settings through a shard's log: memory limits, fences, and the deletion of
//! dropped databases.
//!
//! The shard's leader compares the map with the applied state, and proposes commands until they match. These commands
//! are idempotent. A stale map does no harm: a dropped database never comes back, and its id is never reused.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, settings::Settings, wire};
use meridian_engine::{Engine, MemoryLimit, encode_fence, entry::SectionHead};
use meridian_proto::admin::HeldDatabase;
use meridian_raft::{ProposalReply, ProposeError};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterMap, Database, DatabaseId, DatabaseMode, Feature, Fence, ShardId, SlotRange};
use tokio::sync::watch;

use super::{Shard, Shards, state::AppliedEntry};
use crate::shard::notifications;

/// Delay before comparing and proposing again.
const PROPOSE_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));
/// The maximum number of databases updated by one entry.
const DATABASES_PER_ENTRY: usize = 100;

/// Reconciles the shard with the map for as long as the replica exists.
pub(crate) async fn follow(shard: Weak<Shard>, mut maps: watch::Receiver<Arc<ClusterMap>>) {
    let Some(mut leadership) = shard.upgrade().map(|shard| shard.group.leadership()) else { return };
    let mut described = BTreeMap::new();
    let mut retry = Retry::forever(PROPOSE_BACKOFF);
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        leadership.mark_unchanged();
        let Some(held) = shard.upgrade() else { return };
        // Before a dropped database is flushed, which must not reach its feeds.
        held.state.follow_recordings(&map);
        held.describe(&map, &mut described);
        held.meter.follow(&map, held.id, held.node);
        let is_done = held.carry_out(&map).await;
        drop(held);
        tokio::select! {
            changed = maps.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            () = retry.wait(), if !is_done => {}
        }
    }
}

impl Shard {
    /// The databases with slots in this shard, except the default one.
    fn databases<'m>(
        &self,
        map: &'m ClusterMap,
    ) -> impl Iterator<Item = (DatabaseId, &'m Database)> + use<'m> {
        self.all_databases(map).filter(|(id, _)| *id != DatabaseId::DEFAULT)
    }

    fn all_databases<'m>(
        &self,
        map: &'m ClusterMap,
    ) -> impl Iterator<Item = (DatabaseId, &'m Database)> + use<'m> {
        let shard = self.id;
        let owns =
            move |database: &Database| database.slots.ranges().iter().any(|(_, owner)| *owner == shard);
        map.databases
            .iter()
            .filter(move |(_, database)| owns(database))
            .map(|(id, database)| (*id, &**database))
    }

    /// Passes each database's name and the size of its users to the engine, if that size differs from the one in
    /// `described`.
    fn describe(&self, map: &ClusterMap, described: &mut BTreeMap<DatabaseId, usize>) {
        let all =
            self.databases(map).map(|(id, database)| (id, database.name.as_str(), database.user_bytes()));
        let changed: Vec<_> =
            all.filter(|(id, _, bytes)| described.insert(*id, *bytes) != Some(*bytes)).collect();
        if !changed.is_empty() {
            self.state.describe(changed.into_iter());
        }
    }

    /// Proposes the commands needed to match the map. Returns `true` if none are needed, or another node is
    /// responsible.
    async fn carry_out(&self, map: &ClusterMap) -> bool {
        // First, so that the archive does not record the flush of a dropped database.
        if !self.configure_archive(map).await {
            return false;
        }
        let is_fenced = |(_, database): (_, &Database)| database.fence.token > 0;
        let has_fences = self.all_databases(map).any(is_fenced);
        if self.databases(map).next().is_none() && !has_fences {
            return true;
        }
        if has_fences && !self.format.get().has(Feature::Modes) {
            // This node has yet to mark its directory with the map's format.
            return false;
        }
        if !self.group.can_propose() {
            // A leader must keep polling: it can regain its lease, or fail a transfer, without any leadership event.
            return !self.group.leadership().borrow().ready;
        }
        let missing: Vec<(DatabaseId, Vec<InternalCommand>)> = self.state.with_engine(|engine| {
            let missing =
                self.all_databases(map).map(|(id, database)| (id, missing(engine, self.id, id, database)));
            missing.filter(|(_, calls)| !calls.is_empty()).take(DATABASES_PER_ENTRY).collect()
        });
        if missing.is_empty() {
            // Keep polling while a database is dropped: an in-flight write may still reach it and require another
            // flush. Also while slots are leaving, after which a memory limit may be lowered.
            let has_total = self.databases(map).any(|(_, database)| database.limits.total_memory_bytes > 0);
            return !(self.databases(map).any(|(_, database)| database.dropped)
                || has_total && self.state.with_engine(|engine| leaving(engine).next().is_some()));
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
        drop(self.commit(builder.finish()).await);
        // Check again: more may be missing, or the proposal may have failed.
        false
    }

    /// Proposes one of the leader's own entries, bypassing the queue, and waits until it is applied.
    pub(super) async fn commit(&self, entry: Bytes) -> Result<AppliedEntry, ProposeError> {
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
        receiver.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// The fence that the shard enforces on `slots`. `None` unless it serves them and this node holds the leader's
    /// lease.
    pub(crate) fn fence(&self, database: DatabaseId, slots: &[SlotRange]) -> Option<Fence> {
        let led = self.group.can_read();
        let fence = self.state.try_with_engine(|engine| engine.fence_of_slots(database, slots))?;
        fence.filter(|_| led && self.group.can_read())
    }

    /// The size of each database in this shard. Empty unless this node holds the leader's lease.
    fn held(&self, map: &ClusterMap) -> Vec<HeldDatabase> {
        if !self.group.can_read() {
            return Vec::new();
        }
        // The heartbeat must not wait for a long command, or the node would count as silent.
        let held = self.state.try_with_engine(|engine| {
            let sizes: BTreeMap<_, _> = engine.sizes().collect();
            let held = self.all_databases(map).map(|(id, database)| {
                let size = sizes.get(&id).copied().unwrap_or_default();
                HeldDatabase {
                    database: id.0,
                    shard: self.id.0,
                    memory_bytes: size.bytes as u64,
                    keys: size.keys as u64,
                    gone: database.dropped && !engine.holds(id) && self.has_archived_drop(map, id),
                    storage_bytes: engine.storage_bytes(id),
                }
            });
            held.collect()
        });
        held.unwrap_or_default()
    }
}

impl Shards {
    /// The size of each database in the shards that this node leads.
    pub fn held(&self, map: &ClusterMap) -> Vec<HeldDatabase> {
        self.all().iter().flat_map(|shard| shard.held(map)).collect()
    }
}

/// A command issued by the cluster rather than by a client.
struct InternalCommand(EngineCommand, Vec<Vec<u8>>);

/// The databases that still have keys in slots which they have handed over.
fn leaving(engine: &Engine) -> impl Iterator<Item = DatabaseId> {
    engine.closed().map(|(id, _, _)| id).chain(engine.freeing())
}

fn missing(engine: &Engine, shard: ShardId, id: DatabaseId, database: &Database) -> Vec<InternalCommand> {
    let enforced = engine.fence(id);
    let desired = match database.dropped {
        // The flush must pass, and no restore may write after it.
        true => (!enforced.is_open() || enforced.restriction.is_some())
            .then_some(Fence::new(DatabaseMode::Open, u64::MAX)),
        false => Some(database.fence).filter(|desired| desired.token > enforced.token),
    };
    let fence = desired.map(|fence| InternalCommand(EngineCommand::SetFence, vec![encode_fence(fence)]));
    fence.into_iter().chain(missing_settings(engine, shard, id, database)).collect()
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
    let mut bytes = database.memory_limit_on(shard);
    // The keys of slots that have left count until they are freed. A lower limit would evict others or refuse writes.
    if limits.total_memory_bytes > 0 && leaving(engine).any(|leaving| leaving == id) {
        bytes = bytes.max(engine.memory_limit_of(id).bytes.unwrap_or(0) as u64);
    }
    let wanted = MemoryLimit {
        bytes: usize::try_from(bytes).ok().filter(|bytes| *bytes != 0),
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
    if let Some(setting) =
        meridian_command::settings::find(b"maxmemory-policy").filter(|_| !policy.is_empty())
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
        assert!(missing(&engine, ShardId(1), SHOP, &database).is_empty());
        database.limits = Limits { memory_bytes: 5000, eviction: "allkeys-lru".into(), ..Limits::default() };
        let calls = missing(&engine, ShardId(1), SHOP, &database);
        apply(&mut engine, &calls);
        assert!(missing(&engine, ShardId(1), SHOP, &database).is_empty());
        apply(&mut engine, &[InternalCommand(EngineCommand::Set, vec!["key".into(), "value".into()])]);
        assert!(engine.holds(SHOP));
        database.fence = Fence::new(DatabaseMode::Loading, 4);
        let calls = missing(&engine, ShardId(1), SHOP, &database);
        apply(&mut engine, &calls);
        assert!(
            engine.fence(SHOP) == database.fence && missing(&engine, ShardId(1), SHOP, &database).is_empty()
        );
        database.dropped = true;
        let calls = missing(&engine, ShardId(1), SHOP, &database);
        apply(&mut engine, &calls);
        assert!(!engine.holds(SHOP) && missing(&engine, ShardId(1), SHOP, &database).is_empty());
    }
}
