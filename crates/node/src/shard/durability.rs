//! Decides which entries of a shard are volatile, and writes its durability and its losses to its log.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_command::{EngineCommand, Route, staging::is_staging_key, wire};
use meridian_engine::{
    DurabilityOrder, DurabilityState,
    entry::{Builder, Header, SectionHead},
};
use meridian_raft::{Group, ProposeError};
use meridian_router::local::Batch;
use meridian_rt::random;
use meridian_topology::{ClusterMap, Durability, Format};
use parking_lot::Mutex;

use super::Shard;

/// A copy of the engine's [`DurabilityState`], for readers that must not wait for the engine.
#[derive(Debug, Default)]
pub(super) struct AppliedDurability {
    state: Mutex<DurabilityState>,
    is_memory: AtomicBool,
}

impl AppliedDurability {
    pub(super) fn get(&self) -> DurabilityState {
        *self.state.lock()
    }

    pub(super) fn set(&self, state: DurabilityState) {
        *self.state.lock() = state;
        self.is_memory.store(state.level == Durability::Memory, Ordering::Release);
    }

    /// The durability of an entry with these batches. Both the log and this node's map must allow a volatile one.
    #[inline]
    pub(super) fn of_entry(&self, group: &Group, batches: &[Batch]) -> Durability {
        let is_volatile = self.is_memory.load(Ordering::Acquire)
            && group.allows_volatile()
            // A new leader may not have applied the last change of the durability yet.
            && group.can_propose()
            && batches.iter().all(|batch| all_may_be_lost(&batch.commands));
        if is_volatile { Durability::Memory } else { Durability::Disk }
    }
}

/// [`may_be_lost`] for all commands of a batch, including nested ones. None may name a staging key.
fn all_may_be_lost(batch: &[u8]) -> bool {
    if wire::first_keys(batch).any(|(_, key)| is_staging_key(key)) {
        return false;
    }
    // Most batches need not be parsed.
    wire::commands(batch).all(may_be_lost)
        || wire::Records::new(batch).flatten().all(|call| match call.head.command {
            EngineCommand::ExecuteAll | EngineCommand::ExecuteOnce => {
                wire::inner_batch(&call).is_some_and(all_may_be_lost)
            }
            command => may_be_lost(command),
        })
}

/// Whether no other shard, and no job of the cluster, relies on a command's effect. Unlisted internal commands are synced.
fn may_be_lost(command: EngineCommand) -> bool {
    use EngineCommand as C;
    let spec = command.spec();
    match command {
        // A restore or an import would report success with a hole in the middle.
        C::Restore => false,
        C::WatchKeys | C::UnwatchKeys | C::Answer | C::ScriptLearn => true,
        C::CancelWaiter | C::RenewWaiters | C::EndWaiters | C::TxWait => true,
        _ => !spec.is_write() || !spec.is_internal() && spec.route != Route::AllShards,
    }
}

/// The first entry of the leader of an unclean election.
pub(super) fn resumption(term: u64) -> Bytes {
    // A time of 0 leaves the shard's time at that of the last entry that has survived.
    let header = Header { time_ms: 0, seed: random::next_u64() };
    let mut builder = Builder::with_format(Format::PREVIOUS, header);
    builder.admit(0);
    builder.claim(std::iter::empty());
    let record = wire::record(EngineCommand::Durability, &[&DurabilityOrder::Resume(term).encode()]);
    builder.section(SectionHead { count: 1, ..SectionHead::default() }, &record);
    builder.finish()
}

impl Shard {
    /// The durability and the last loss, as far as this replica has applied them.
    pub fn durability(&self) -> DurabilityState {
        self.state.durability.get()
    }

    /// Proposes the durability that the map asks for. Returns `true` if the shard has it, or another node is responsible.
    pub(super) async fn configure_durability(&self, map: &ClusterMap) -> bool {
        let Some(info) = map.shards.get(&self.id) else { return true };
        // Before the order, so that no volatile entry follows one that ends them.
        self.group.allow_volatile(info.placement.durability == Durability::Memory);
        if self.durability().epoch >= info.durability.changed_at {
            return true;
        }
        if !self.group.can_propose() {
            return !self.group.leadership().borrow().ready;
        }
        let order = DurabilityOrder::Set(info.placement.durability, info.durability.changed_at);
        self.propose_own(EngineCommand::Durability, &order.encode()).await.is_ok()
    }

    /// Waits until no crash can take back the state that this leader has applied.
    pub(crate) async fn sync(&self) -> Result<(), ProposeError> {
        match self.durability().level {
            Durability::Disk => Ok(()),
            Durability::Memory => self.resolve_time().await,
        }
    }

    /// Whether this replica's history is the one after the loss of `term`, and before the next.
    pub(super) fn is_in_history_of(&self, term: u64) -> bool {
        self.group.applied_term() >= term && self.durability().loss.term <= term
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_slot_moves_transactions_and_broadcasts_are_synced() {
        use EngineCommand as C;
        let synced = [
            C::SetFence,
            C::ExecuteFenced,
            C::MoveSlots,
            C::TxPrepare,
            C::TxOrder,
            C::Follow,
            C::Flushall,
            C::Setting,
        ];
        assert!(!synced.into_iter().any(may_be_lost));
        assert!([C::Set, C::Get, C::Eval, C::Dbsize].into_iter().all(may_be_lost));
        for (command, key, is_volatile) in [
            (C::Rename, "a", true),
            (C::Flushdb, "", false),
            (C::Restore, "a", false),
            (C::Rename, "meridian-restore:1:{2}", false),
            (C::Hset, "a:meridian-import:{2}", false),
        ] {
            let exec = wire::record(C::ExecuteAll, &[b"", &wire::record(command, &[key.as_bytes()])]);
            assert_eq!(all_may_be_lost(&exec), is_volatile);
            assert_eq!(all_may_be_lost(&wire::record(C::ExecuteOnce, &[b"", b"", &exec])), is_volatile);
        }
    }
}
