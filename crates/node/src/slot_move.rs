//! Drives the move of a database's slots, all of them or some ranges, from a source shard to a target shard.
//!
//! The target shard's leader drives the move. The next step follows only from that shard's log and the cluster
//! map, so the move resumes after a failover or any other failure. The source shard's leader only responds
//! ([`service`]), and may also change at any time.
//!
//! Until the source has closed the slots, the move can be cancelled. From then on only the target's log decides:
//! it *opens* the slots or *refuses* them, whichever comes first, and the source serves them again only after a
//! refusal, or once the target is abandoned.

mod import_window;
mod source_client;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_engine::{CopyPosition, ImportState, SlotMoveOrder};
use meridian_proto::slots::{EndRequest, Moving, PullRequest, PullResponse, ReopenRequest};
use meridian_router::local::Replica;
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{ClusterMap, DatabaseId, Feature, ShardId, SlotMove, slot_count};
use tokio::task::JoinSet;
use tonic::Status;

use crate::{
    grpc::slot_move as service,
    member::Member,
    shard::{Shard, slot_move::SlotMoveOutcome},
};
use import_window::ImportWindow;
use source_client::SourceClient;

/// Backoff after a failed step: initial and maximum delay. Kept short, because closed slots are unavailable.
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
/// How often the cleanup after a move is retried.
const CLEANUP_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));
/// How long one step waits for the map to show the end of the move.
const MAP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a source waits for the meta group to record a cancellation. The node starts no other move meanwhile.
const END_TIMEOUT: Duration = Duration::from_secs(3);
/// A pull that takes less than this is followed by a larger one.
const QUICK_PULL: Duration = Duration::from_millis(500);
/// The move is cancelled after this many attempts to close the slots found too many changes left.
const CLOSE_ATTEMPTS_MAX: u32 = 100;
/// A move whose steps have been failing for this long is reported as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// The cutover waits for the target's search indexes at most so many times.
const INDEX_WAITS_MAX: u32 = 600;
/// The length of one such wait, and of one for a source that still frees the keys of an earlier move.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
        let led = leading.borrow_and_update().clone();
        let Some(held) = member.upgrade() else { return };
        let mut is_done = true;
        for shard in held.shards.all() {
            if shard.leads().is_err() {
                // Nothing announces that a leader's lapsed lease is back.
                is_done &= !led.contains_key(&shard.id());
                continue;
            }
            is_done &= shard.drop_moved(&map).await;
            is_done &= reopen(&shard, &map, &mut reopened).await;
            is_done &= cancel_without_target(&held, &shard, &map).await;
            let mut moves =
                map.databases.exceptional().filter_map(|(id, database)| Some((id, database.moving.clone()?)));
            let next = moves.find(|(_, next)| next.to == shard.id());
            if let Some((database, next)) = next
                && !busy.contains_key(&shard.id())
            {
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
    /// The chunks that are proposed and not yet imported.
    window: ImportWindow,
    /// The bytes to ask for next.
    pull_bytes: usize,
    /// Whether the source had no more to send at the last pull.
    is_drained: bool,
    /// How many attempts to close the slots found too many changes left.
    closes: u32,
    /// How often the cutover may still wait for search indexes. 0 whenever the source may have closed the slots, so also
    /// if another leader has begun the move.
    index_waits: u32,
    /// Why this leader has refused the slots; empty if it has not.
    refusal: String,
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
        window: ImportWindow::default(),
        pull_bytes: service::CHUNK_BYTES,
        is_drained: false,
        closes: 0,
        index_waits: 0,
        refusal: String::new(),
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
                    target.window = ImportWindow::default();
                    if progress_at.elapsed() >= STALLED_AFTER {
                        local_replicas
                            .stalled_slot_moves
                            .lock()
                            .insert(database, status.message().to_owned());
                    }
                    tracing::debug!(%database, version, reason = status.message(), "a step of a slot move has failed");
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

    /// Why this node cannot import the slots.
    fn obstacle(&self) -> Option<&'static str> {
        if !self.member.current_map.map().format.has(Feature::StreamedMoves) {
            return Some("an upgrade has interrupted the move");
        }
        self.member
            .shards
            .has_no_room()
            .then_some("the node that leads the target shard has reached `maxmemory`")
    }

    /// Makes the next step refuse the slots.
    fn refuse(&mut self, reason: &str) {
        self.in_flight.given_up = true;
        reason.clone_into(&mut self.refusal);
    }

    /// Takes the next step, as determined by the target shard's state.
    async fn step(&mut self) -> Result<(), Status> {
        if let Some(obstacle) = self.obstacle()
            && !self.in_flight.given_up
        {
            self.refuse(obstacle);
        }
        let SlotMove { version, from, ref runs, given_up, .. } = self.in_flight;
        let runs = runs.clone();
        let joins = self.joins;
        match self.shard.arrival(self.database, version) {
            ImportState::Unknown | ImportState::Importing(_) if given_up => {
                self.order(SlotMoveOrder::Refuse { version, from, runs, joins }).await.map(drop)
            }
            ImportState::Unknown => {
                self.index_waits = INDEX_WAITS_MAX;
                self.order(SlotMoveOrder::Expect { version, from, runs, joins }).await.map(drop)
            }
            ImportState::Importing(position) => self.copy(position).await,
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

    /// Pulls and proposes the next chunks, and opens the slots once the source has closed them.
    async fn copy(&mut self, position: CopyPosition) -> Result<(), Status> {
        let begun = Instant::now();
        let is_idle = self.window.is_empty();
        // A new shard must record the arrival of the slots, or no later time can be restored until the next backup.
        if is_idle && !self.shard.configure_archive(&self.member.current_map.map()).await {
            return Err(Status::unavailable("the target shard has not begun its archive"));
        }
        let is_copied = is_idle && self.is_drained && position.missing == 0;
        let awaits_indexes = is_copied && self.index_waits > 0 && !self.shard.has_indexed(self.database);
        let may_close = is_copied && !awaits_indexes;
        if may_close {
            self.index_waits = 0;
        }
        let pulled = self.pull(position, may_close).await?;
        if !pulled.refusal.is_empty() {
            self.refuse(&pulled.refusal);
            return Ok(());
        } else if pulled.is_lost {
            self.window = ImportWindow::default();
            return self.shard.free(self.database).await.map_err(service::status);
        }
        let version = self.in_flight.version;
        for chunk in &pulled.chunks {
            // No shard serves closed slots, so their chunks do not wait.
            if pulled.rest.is_none() {
                self.window.await_turn().await?;
            }
            let import = SlotMoveOrder::Import { version, chunk: &chunk.items };
            self.window
                .push(chunk, self.shard.propose_order(self.database, &import).map_err(service::status)?);
        }
        if let Some(rest) = &pulled.rest {
            // It is committed with the last chunks, and fails unless they complete the import.
            self.order(SlotMoveOrder::Open { version, rest }).await?;
            let shard = self.shard.id();
            let took = begun.elapsed();
            tracing::info!(database = %self.database, %shard, ?took, "slots of a database were taken over");
            return Ok(());
        }
        if pulled.is_drained {
            self.window.drain().await?;
        }
        self.closes += u32::from(may_close);
        if self.closes >= CLOSE_ATTEMPTS_MAX {
            tracing::warn!(database = %self.database, "a slot move cannot catch up: its keys change faster than they can be copied");
            self.refuse("its keys change faster than they can be copied");
        } else if awaits_indexes || pulled == PullResponse::default() {
            self.index_waits -= u32::from(awaits_indexes);
            tokio::time::sleep_until(begun + POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Asks the source for the chunks after the last proposed one, as many as the link carries well within its timeout.
    async fn pull(&mut self, position: CopyPosition, may_close: bool) -> Result<PullResponse, Status> {
        let request = PullRequest {
            r#move: Some(self.moving()),
            to: self.in_flight.to.0,
            runs: meridian_proto::meta::Move::from(&self.in_flight).runs,
            imported: position.sequence,
            received: self.window.last().unwrap_or(position.sequence),
            // A chunk in flight may be the answer to the last such request.
            missing: if self.window.is_empty() { position.missing.into() } else { 0 },
            bytes_max: self.pull_bytes as u32,
            may_close,
            region: self.member.region(),
        };
        let begun = Instant::now();
        let pulled = self.source.ask(request).await;
        let bytes = if begun.elapsed() < QUICK_PULL { self.pull_bytes * 2 } else { self.pull_bytes / 2 };
        self.pull_bytes = bytes.clamp(service::CHUNK_BYTES, service::PULL_BYTES_MAX);
        self.is_drained = pulled.as_ref().is_ok_and(|pulled| pulled.is_drained);
        let mut pulled = pulled?;
        for chunk in pulled.chunks.iter_mut().filter(|chunk| chunk.is_compressed) {
            chunk.items = meridian_raft::compression::expand(&chunk.items)?;
            tokio::task::yield_now().await;
        }
        Ok(pulled)
    }

    /// Records in the cluster map the outcome that this shard's log has decided.
    async fn end(&self, arrived: bool) -> Result<(), Status> {
        let refusal = self.refusal.clone();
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
