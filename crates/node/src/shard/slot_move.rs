//! Writes the steps of a slot move (*orders*) to a shard's log, and reads the data to be copied.

use std::{pin::Pin, time::Duration};

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, ReplyError, wire};
use meridian_engine::{
    Engine, ImportState, SectionResult, SlotMoveOrder, SlotMoveReply, SlotMoveStep, entry::SectionHead,
};
use meridian_router::limits::PART_BYTES;
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterMap, DatabaseId, Slot, SlotOwner, SlotRange};

use super::{Shard, state::AppliedEntry};

/// Delay between two steps of freeing moved keys.
const CLEANUP_STEP_DELAY: Duration = Duration::from_millis(5);
/// The most such steps that wait for their commit together.
const CLEANUP_STEPS_MAX: u64 = 64;

/// An order that is proposed. It yields its outcome, and the time that applying it has taken.
pub(crate) type ProposedOrder =
    Pin<Box<dyn Future<Output = Result<(SlotMoveOutcome, Duration), SlotMoveOrderError>> + Send + Sync>>;

/// The result of an order that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotMoveOutcome {
    /// The order has no result.
    Nothing,
    /// The slots are closed; these are the last changes.
    Rest(Bytes),
    /// Not finished: this many bytes of changes, or this many keys, are left.
    Left(u64),
}

/// How often and for how long a step is repeated while transactions are in its way. New ones are refused meanwhile.
const LOCKED_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(40));
const LOCKED_TIMEOUT: Duration = Duration::from_secs(1);

/// Why an order was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SlotMoveOrderError {
    /// The outcome is unknown: the order may have been applied, or may be yet. Orders are idempotent, so a retry is
    /// safe.
    #[error("this node does not lead the shard, or cannot confirm that it does")]
    Unsure,
    /// The order is invalid, or conflicts with the shard's state.
    #[error("{0}")]
    Wrong(String),
}

fn outcome_of(applied: AppliedEntry) -> Result<(SlotMoveOutcome, Duration), SlotMoveOrderError> {
    let Some(SectionResult::Done(reply)) = applied.sections.into_iter().last() else {
        return Err(SlotMoveOrderError::Wrong("the migration command was not applied".to_owned()));
    };
    let reply = reply.slice(4.min(reply.len())..);
    let outcome = match SlotMoveReply::read(&reply) {
        SlotMoveReply::Done => SlotMoveOutcome::Nothing,
        SlotMoveReply::Rest(rest) => SlotMoveOutcome::Rest(reply.slice_ref(rest)),
        SlotMoveReply::Left(bytes) => SlotMoveOutcome::Left(bytes),
        SlotMoveReply::Refused(why) => {
            return Err(SlotMoveOrderError::Wrong(String::from_utf8_lossy(why).into_owned()));
        }
    };
    Ok((outcome, applied.took))
}

impl Shard {
    /// Proposes a step of a slot move, and waits until it is applied. A step that must wait for transactions is repeated.
    pub(crate) async fn order(
        &self,
        database: DatabaseId,
        order: SlotMoveOrder<'_>,
    ) -> Result<SlotMoveOutcome, SlotMoveOrderError> {
        let mut retry = Retry::within(LOCKED_BACKOFF, LOCKED_TIMEOUT);
        loop {
            match self.propose_order(database, &order)?.await.map(|(outcome, _)| outcome) {
                Err(SlotMoveOrderError::Wrong(why)) if why.contains(&*ReplyError::LOCKED.text()) => {
                    retry.wait().await.map_err(|_| SlotMoveOrderError::Unsure)?;
                }
                outcome => return outcome,
            }
        }
    }

    /// Proposes a step of a slot move. The steps of one task are applied in their order.
    pub(crate) fn propose_order(
        &self,
        database: DatabaseId,
        order: &SlotMoveOrder<'_>,
    ) -> Result<ProposedOrder, SlotMoveOrderError> {
        if !self.group.can_propose() {
            return Err(SlotMoveOrderError::Unsure);
        }
        let mut commands = Vec::new();
        let head = wire::Head { command: EngineCommand::MoveSlots, protocol: Protocol::Resp2, db_index: 0 };
        wire::encode(&mut commands, head, std::iter::once(&order.encode()[..]));
        if commands.len() > PART_BYTES {
            return Err(SlotMoveOrderError::Wrong(
                "a value exceeds the maximum size of a log entry".to_owned(),
            ));
        }
        let mut builder = super::proposer::own_entry(self.format.get(), &self.state);
        // Slots do not close while the database has the record of a commit.
        self.state.finished_commits.forget_in(&mut builder);
        builder.section(SectionHead { database, count: 1, ..SectionHead::default() }, &commands);
        let applied = self.commit(builder.finish());
        Ok(Box::pin(async { outcome_of(applied.await.map_err(|_| SlotMoveOrderError::Unsure)?) }))
    }

    /// Whether this replica holds any data of `database`, including data that is still being moved here.
    pub fn holds(&self, database: DatabaseId) -> bool {
        self.state.with_engine(|engine| engine.holds(database))
    }

    /// Whether, according to its applied state, this replica holds data of `database` and serves `slot`.
    pub fn serves(&self, database: DatabaseId, slot: Slot) -> bool {
        self.state.with_engine(|engine| engine.holds(database) && engine.serves(database, slot))
    }

    /// The current step of a move of the database's slots, according to this replica's applied state.
    pub fn slot_move_step(&self, database: DatabaseId) -> Option<SlotMoveStep> {
        self.state.with_engine(|engine| engine.slot_move_step(database))
    }

    /// The state of a move into this shard.
    pub(crate) fn arrival(&self, database: DatabaseId, version: u64) -> ImportState {
        self.state.with_engine(|engine| engine.arrival(database, version))
    }

    /// Runs `act` on this replica's copies of lent slots, while no entry is applied. It must change no replicated state.
    pub(crate) fn with_copies<R>(&self, act: impl FnOnce(&mut Engine) -> R) -> R {
        act(&mut self.state.engine.write().engine)
    }

    /// Waits for the disk without the engine, so that the next chunk of about `budget` bytes need not.
    pub(crate) async fn read_ahead_of_copy(&self, database: DatabaseId, budget: usize) {
        self.state.fetch_for_slot_copy(database, budget).await;
    }

    /// The databases with stray keys, each with the slots that this shard's log and the map both give to other shards.
    pub(crate) fn strays(&self, map: &ClusterMap) -> Vec<(DatabaseId, Vec<SlotRange>)> {
        let is_away = |(id, away): &(DatabaseId, Vec<SlotRange>)| {
            let here = map.databases.get(id).map(|database| database.slots.runs_of(self.id));
            here.is_some_and(|here| !here.iter().any(|here| away.iter().any(|run| run.overlaps(here))))
        };
        self.state.try_with_engine(|engine| engine.strays().filter(is_away).collect()).unwrap_or_default()
    }

    /// Whether a transaction that was prepared by the shard's time `time_ms` may still change a database.
    pub(crate) fn may_commit_from(&self, database: DatabaseId, time_ms: u64) -> bool {
        self.state.with_engine(|engine| {
            engine.has_prepared_writes(database)
                && engine.held_locks().any(|(id, _, (since_ms, _))| id == database && since_ms <= time_ms)
        })
    }

    /// Permanently drops and frees the slots that the map shows as served by other shards. Returns whether nothing is
    /// left to do.
    pub(crate) async fn drop_moved(&self, map: &ClusterMap) -> bool {
        let closed: Vec<(DatabaseId, SlotOwner, bool)> = self.state.with_engine(|engine| {
            let closed = engine.closed().filter(|(id, to, runs)| self.has_moved(map, *id, *to, runs));
            closed.map(|(id, to, _)| (id, to, self.has_slots(map, id))).collect()
        });
        let mut done = true;
        for (database, to, keeps) in closed {
            // A recovery closes slots under prepared transactions. A commit after the drop would leave keys for ever.
            if !keeps && self.state.with_engine(|engine| engine.has_prepared_writes(database)) {
                done = false;
                continue;
            }
            let dropped = self.order(database, SlotMoveOrder::Drop { version: to.version, keeps }).await;
            match &dropped {
                Ok(_) => {
                    let shard = self.id;
                    let to = to.shard;
                    tracing::info!(%shard, %database, %to, keeps, "slots of a database have moved to another shard");
                }
                Err(error) => tracing::debug!(shard = %self.id, %database, %error, "failed to drop slots"),
            }
            done &= dropped.is_ok();
        }
        self.free_moved().await && done
    }

    /// Frees the keys of slots that this shard no longer owns, in small steps. Returns whether none are left.
    pub(crate) async fn free_moved(&self) -> bool {
        let freeing: Vec<DatabaseId> = self.state.with_engine(|engine| engine.freeing().collect());
        for database in freeing {
            if self.free(database).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Frees a database's keys in slots that the shard does not serve, including those that it imports.
    pub(crate) async fn free(&self, database: DatabaseId) -> Result<(), SlotMoveOrderError> {
        let mut outcome = self.order(database, SlotMoveOrder::Free).await?;
        while let SlotMoveOutcome::Left(keys) = outcome {
            let mut steps = Vec::new();
            for _ in 0..(keys / SlotMoveOrder::KEYS_FREED as u64).clamp(1, CLEANUP_STEPS_MAX) {
                // Let client commands run between the steps.
                tokio::time::sleep(CLEANUP_STEP_DELAY).await;
                steps.push(self.propose_order(database, &SlotMoveOrder::Free)?);
            }
            for step in steps {
                outcome = step.await?.0;
            }
        }
        Ok(())
    }

    /// Whether the map shows that slots which were closed here are served elsewhere, or that their database is gone.
    fn has_moved(&self, map: &ClusterMap, id: DatabaseId, to: SlotOwner, runs: &[SlotRange]) -> bool {
        match map.databases.get(&id) {
            Some(database) => {
                let here = database.slots.runs_of(self.id);
                let is_here = |run: &SlotRange| here.iter().any(|here| here.overlaps(run));
                database.version >= to.version && !runs.iter().any(is_here)
            }
            // Ids are assigned in order, so a map with a higher id does not predate this database: it was dropped.
            None => map.databases.keys().next_back().is_some_and(|last| *last > id),
        }
    }

    /// Whether the map assigns this shard any slots of the database.
    fn has_slots(&self, map: &ClusterMap, id: DatabaseId) -> bool {
        map.databases.get(&id).is_some_and(|database| database.slots.shards().contains(&self.id))
    }
}
