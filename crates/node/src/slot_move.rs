//! Drives the move of a database's slots, all of them or some ranges, from a source shard to a target shard.
//!
//! The target shard's leader drives the move. The next step follows only from that shard's log and the cluster
//! map, so the move resumes after a failover or any other failure. The source shard's leader only responds
//! ([`service`]), and may also change at any time.
//!
//! Until the source has closed the slots, the move can be cancelled. From then on only the target's log decides:
//! it *opens* the slots or *refuses* them, whichever comes first, and the source serves them again only after a
//! refusal, or once the target is abandoned.

mod source_client;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_engine::{ImportState, SlotMoveOrder};
use meridian_proto::slots::{CloseRequest, EndRequest, LendRequest, Moving, ReadRequest, ReopenRequest};
use meridian_router::local::Replica;
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{ClusterMap, DatabaseId, Feature, ShardId, SlotMove, slot_count};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::{
    grpc::slot_move as service,
    member::Member,
    shard::{Shard, slot_move::SlotMoveOutcome},
};
use source_client::SourceClient;

/// Backoff after a failed step: initial and maximum delay. Kept short, because closed slots are unavailable.
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
/// How often the cleanup after a move is retried.
const CLEANUP_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));
/// How long one step waits for the map to show the end of the move.
const MAP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a source waits for the meta group to record a cancellation. The node starts no other move meanwhile.
const END_TIMEOUT: Duration = Duration::from_secs(3);
/// Rate limit of the copy, which bounds its use of disks and network.
const COPY_BYTES_PER_SECOND: u64 = 32 << 20;
/// The target acknowledges changes in batches of this many, so that the source can discard them.
const CHANGES_PER_ACK: u64 = 20_000;
/// The move is cancelled after this many attempts to close the slots found too many changes left.
const CLOSE_ATTEMPTS_MAX: u32 = 100;
/// A move whose steps have been failing for this long is reported as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// The cutover waits for the target's search indexes at most so many times, each for this long.
const INDEX_WAITS_MAX: u32 = 600;
const INDEX_WAIT: Duration = Duration::from_millis(50);

/// Runs the moves that the map assigns to shards led by this node, and frees slots that have moved away. Ends
/// with the member.
pub(crate) async fn run(member: Weak<Member>) {
    let Some((mut maps, mut leading)) = member
        .upgrade()
        .map(|member| (member.current_map.watch(), member.local_replicas.leading.subscribe()))
    else {
        return;
    };
    let mut in_flight = JoinSet::new();
    let mut busy: BTreeMap<ShardId, tokio::task::Id> = BTreeMap::new();
    let mut reopened = BTreeSet::new();
    let mut retry = Retry::forever(CLEANUP_BACKOFF);
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        leading.mark_unchanged();
        let Some(held) = member.upgrade() else { return };
        let mut is_done = true;
        for shard in held.shards.all().into_iter().filter(|shard| shard.leads().is_ok()) {
            is_done &= shard.drop_moved(&map).await;
            is_done &= reopen(&shard, &map, &mut reopened).await;
            is_done &= cancel_without_target(&held, &shard, &map).await;
            let mut moves =
                map.databases.exceptional().filter_map(|(id, database)| Some((id, database.moving.clone()?)));
            let next = moves.find(|(_, next)| next.to == shard.id());
            if let Some((database, next)) = next.filter(|_| !busy.contains_key(&shard.id())) {
                let id = shard.id();
                let joins = map.databases[&database].joins(&next);
                let task = in_flight.spawn(run_slot_move(Weak::clone(&member), shard, database, next, joins));
                busy.insert(id, task.id());
            }
        }
        drop(held);
        tokio::select! {
            changed = maps.changed() => if changed.is_err() { return },
            changed = leading.changed() => if changed.is_err() { return },
            Some(ended) = in_flight.join_next_with_id() => {
                let task = ended.map_or_else(|error| error.id(), |(task, ())| task);
                busy.retain(|_, known| *known != task);
            }
            () = retry.wait(), if !is_done => {}
        }
    }
}

/// Reopens a shard's slots at the versions that the meta group has decided, and records them in `done`. Returns
/// whether all are reopened.
async fn reopen(shard: &Shard, map: &ClusterMap, done: &mut BTreeSet<(ShardId, DatabaseId, u64)>) -> bool {
    let mut is_done = true;
    for (ref id, database) in map.databases.exceptional() {
        let Some(&version) = database.reopened.get(&shard.id()) else { continue };
        if done.contains(&(shard.id(), *id, version)) {
            continue;
        }
        match shard.order(*id, SlotMoveOrder::Reopen { version }).await {
            Ok(_) => drop(done.insert((shard.id(), *id, version))),
            Err(error) => {
                tracing::debug!(shard = %shard.id(), database = %id, %error, "failed to reopen the slots of a database; retrying");
                is_done = false;
            }
        }
    }
    is_done
}

/// Ends the moves from `source` whose target is abandoned. Returns whether all have ended.
async fn cancel_without_target(member: &Member, source: &Shard, map: &ClusterMap) -> bool {
    let mut is_done = true;
    for (id, database) in map.databases.exceptional() {
        let has_no_target = |moving: &&SlotMove| moving.from == source.id() && map.is_abandoned(moving.to);
        let Some(moving) = database.moving.as_ref().filter(has_no_target) else { continue };
        let cancel = async {
            source
                .order(id, SlotMoveOrder::Reopen { version: moving.version })
                .await
                .map_err(service::status)?;
            let end = EndRequest { r#move: Some(name_of_move(member, id, moving)), ..EndRequest::default() };
            let ended = tokio::time::timeout(END_TIMEOUT, service::end(member, end)).await;
            ended.map_err(|_| Status::deadline_exceeded("the meta group does not answer"))?
        };
        if let Err(error) = cancel.await {
            tracing::debug!(shard = %source.id(), database = %id, %error, "failed to cancel a slot move; retrying");
            is_done = false;
        }
    }
    is_done
}

fn name_of_move(member: &Member, database: DatabaseId, moving: &SlotMove) -> Moving {
    Moving {
        cluster: meridian_proto::convert::bytes_of_u128(member.cluster.0),
        database: database.0,
        version: moving.version,
        shard: moving.from.0,
    }
}

/// The state of a move on the target shard's leader.
struct SlotMoveTarget {
    member: Arc<Member>,
    shard: Arc<Shard>,
    database: DatabaseId,
    in_flight: SlotMove,
    /// Whether the target already has other slots of the database.
    joins: bool,
    source: SourceClient,
    /// The last change acknowledged to the source; `None` if this leader has yet to send a `Lend` request, or must
    /// repeat it.
    acked: Option<u64>,
    /// How many attempts to close the slots found too many changes left.
    closes: u32,
    /// How often the cutover may still wait for search indexes. 0 whenever the source may have closed the slots, so also
    /// if another leader has begun the move.
    index_waits: u32,
    /// Why this leader has refused the slots; empty if it has not.
    refusal: &'static str,
}

/// Drives a move until the cluster map shows it as finished, or this node no longer leads the target shard.
async fn run_slot_move(
    member: Weak<Member>,
    shard: Arc<Shard>,
    database: DatabaseId,
    in_flight: SlotMove,
    joins: bool,
) {
    let Some(member) = member.upgrade() else { return };
    let version = in_flight.version;
    let from = in_flight.from;
    let to = in_flight.to;
    let slots = slot_count(&in_flight.runs);
    tracing::info!(%database, version, %from, %to, slots, "migrating slots of a database to this shard");
    let stopped = member.tasks.stopped();
    let source = SourceClient::new(&member, from);
    let mut target = SlotMoveTarget {
        member,
        shard,
        database,
        in_flight,
        joins,
        source,
        acked: None,
        closes: 0,
        index_waits: 0,
        refusal: "",
    };
    let local_replicas = Arc::clone(&target.member.local_replicas);
    let over = async {
        let mut retry = Retry::forever(STEP_BACKOFF);
        let mut progress_at = Instant::now();
        while target.is_active() {
            match target.step().await {
                Ok(()) => {
                    retry.reset();
                    progress_at = Instant::now();
                    local_replicas.stalled_slot_moves.lock().remove(&database);
                }
                Err(status) => {
                    if progress_at.elapsed() >= STALLED_AFTER {
                        local_replicas
                            .stalled_slot_moves
                            .lock()
                            .insert(database, status.message().to_owned());
                    }
                    tracing::debug!(%database, version, reason = status.message(), "a slot migration step has failed");
                    retry.wait().await;
                }
            }
        }
    };
    tokio::select! {
        () = stopped => {}
        () = over => {}
    }
    local_replicas.stalled_slot_moves.lock().remove(&database);
}

impl SlotMoveTarget {
    /// Whether the move is still in the map and this node still leads the target. Also picks up a cancellation
    /// from the map.
    fn is_active(&mut self) -> bool {
        let map = self.member.current_map.map();
        let known = map.databases.get(&self.database).and_then(|database| database.moving.as_ref());
        let Some(known) = known.filter(|known| known.version == self.in_flight.version) else { return false };
        self.in_flight.given_up |= known.given_up;
        self.shard.leads().is_ok()
    }

    fn moving(&self) -> Moving {
        name_of_move(&self.member, self.database, &self.in_flight)
    }

    /// Whether this node has reached `maxmemory`. A new shard may not have that setting yet, so all local replicas are
    /// checked.
    fn is_memory_full(&self) -> bool {
        self.member.shards.all().iter().any(|shard| shard.has_no_room())
    }

    /// Takes the next step, as determined by the target shard's state.
    async fn step(&mut self) -> Result<(), Status> {
        let SlotMove { version, from, ref runs, given_up, .. } = self.in_flight;
        let runs = runs.clone();
        let joins = self.joins;
        match self.shard.arrival(self.database, version) {
            ImportState::Unknown if !given_up && !self.is_memory_full() => {
                self.index_waits = INDEX_WAITS_MAX;
                let expected = self.order(SlotMoveOrder::Expect { version, from, runs, joins }).await;
                // Stray keys may block the move. Removing them needs a newer format, which the cluster will not
                // adopt during a move, so cancel it.
                let is_refused =
                    expected.as_ref().is_err_and(|status| status.code() == Code::FailedPrecondition);
                self.in_flight.given_up |=
                    is_refused && !self.member.format.get().has(Feature::SafeSlotMoves);
                expected.map(drop)
            }
            ImportState::Importing { position, have, is_whole } if !given_up => {
                self.copy(position, have, is_whole).await
            }
            ImportState::Unknown | ImportState::Importing { .. } => {
                if !given_up {
                    self.refusal = "the node that leads the target shard has reached `maxmemory`";
                }
                self.order(SlotMoveOrder::Refuse { version, from, runs, joins }).await.map(drop)
            }
            ImportState::Refused => {
                if !self.member.current_map.map().is_abandoned(from) {
                    self.source.ask(ReopenRequest { r#move: Some(self.moving()) }).await?;
                }
                self.end(false).await
            }
            ImportState::Arrived => self.end(true).await,
        }
    }

    async fn order(&self, order: SlotMoveOrder<'_>) -> Result<SlotMoveOutcome, Status> {
        self.shard.order(self.database, order).await.map_err(service::status)
    }

    /// Copies the next chunk, and cuts over to the target once almost nothing is left.
    async fn copy(&mut self, position: Vec<u8>, have: u64, is_whole: bool) -> Result<(), Status> {
        let begun = Instant::now();
        // A new shard must record the arrival of the slots, or no later time can be restored until the next backup.
        if self.acked.is_none() && !self.shard.configure_archive(&self.member.current_map.map()).await {
            return Err(Status::unavailable("the target shard has not begun its archive"));
        }
        if self.acked.is_none_or(|acked| have >= acked + CHANGES_PER_ACK) {
            self.lend(have).await?;
        }
        let request = ReadRequest { r#move: Some(self.moving()), position: position.into() };
        let read = match self.source.ask(request).await {
            Ok(read) => read,
            Err(status) => {
                // The source may have a new leader that does not know of the move yet, so repeat the `Lend`
                // request.
                self.acked = None;
                return Err(status);
            }
        };
        let version = self.in_flight.version;
        let is_copied = read.last && is_whole;
        let awaits_indexes = is_copied && self.index_waits > 0 && !self.shard.has_indexed(self.database);
        if is_copied && !awaits_indexes && self.close(have).await? {
            return Ok(());
        }
        self.order(SlotMoveOrder::Take { version, chunk: &read.chunk }).await?;
        let share = Duration::from_secs_f64(read.chunk.len() as f64 / COPY_BYTES_PER_SECOND as f64);
        if !read.last {
            tokio::time::sleep_until(begun + share).await;
        } else if awaits_indexes {
            self.index_waits -= 1;
            tokio::time::sleep_until(begun + INDEX_WAIT).await;
        }
        Ok(())
    }

    async fn lend(&mut self, have: u64) -> Result<(), Status> {
        let runs = meridian_proto::meta::Move::from(&self.in_flight).runs;
        let r#move = Some(self.moving());
        let to = self.in_flight.to.0;
        self.source.ask(LendRequest { r#move, to, runs, have }).await?;
        self.acked = Some(have);
        Ok(())
    }

    /// Cuts over: closes the slots at the source and opens them here. Returns `false` if too many changes are left to
    /// copy.
    async fn close(&mut self, have: u64) -> Result<bool, Status> {
        let begun = Instant::now();
        let version = self.in_flight.version;
        self.index_waits = 0;
        let closed = self.source.ask(CloseRequest { r#move: Some(self.moving()), have }).await?;
        if closed.left_bytes > 0 {
            self.closes += 1;
            if self.closes >= CLOSE_ATTEMPTS_MAX {
                tracing::warn!(
                    database = %self.database, left_bytes = closed.left_bytes,
                    "a slot migration cannot catch up: its keys change faster than they can be copied"
                );
                (self.in_flight.given_up, self.refusal) =
                    (true, "its keys change faster than they can be copied");
            }
            return Ok(false);
        }
        self.order(SlotMoveOrder::Open { version, rest: &closed.rest }).await?;
        let shard = self.shard.id();
        let took = begun.elapsed();
        tracing::info!(database = %self.database, %shard, ?took, "slots of a database were taken over");
        Ok(true)
    }

    /// Records in the cluster map the outcome that this shard's log has decided.
    async fn end(&self, arrived: bool) -> Result<(), Status> {
        let refusal = self.refusal.to_owned();
        service::end(&self.member, EndRequest { r#move: Some(self.moving()), arrived, refusal }).await?;
        // There is nothing left to do but wait for the updated map.
        let mut maps = self.member.current_map.watch();
        let database = self.database;
        let version = self.in_flight.version;
        let is_over = |map: &Arc<ClusterMap>| {
            map.databases.get(&database).is_none_or(|database| database.version >= version)
        };
        let heard = tokio::time::timeout(MAP_TIMEOUT, maps.wait_for(is_over)).await;
        heard.map(drop).map_err(|_| Status::unavailable("the map does not show the end of the move yet"))
    }
}
