//! Takes slots of databases over from other shards: all of a database, or runs of them.
//!
//! The leader of the shard that is to have the slots drives the move. What is to be done next follows from that shard's log
//! and the cluster map alone, so another leader goes on where this one was lost, and so does this one after whatever has
//! failed. The leader of the other shard only answers ([`service`]); it may change at any moment too.
//!
//! Before the other shard has closed the slots, the move may be given up. From then on only the log of this one decides: it
//! *opens* the slots or *refuses* them, whichever comes first, and the other serves them again only after a refusal.

mod asking;
pub(crate) mod service;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_engine::{Arrival, MoveOrder};
use meridian_proto::slots::{CloseRequest, EndRequest, LendRequest, Moving, ReadRequest, ReopenRequest};
use meridian_router::local::Replica;
use meridian_rt::{Backoff, clock::Instant};
use meridian_topology::{ClusterMap, DatabaseId, Format, Move, ShardId, slot_count};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::{
    member::Member,
    shard::{Shard, moves::Outcome},
};
use asking::Source;

/// Pause after a step that failed: first, and at most. While a database is closed nobody serves it.
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
/// How often what a shard has to free is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// A copy takes no more of disks and networks.
const BYTES_PER_SECOND: u64 = 32 << 20;
/// The other shard is told to forget changes whenever so many have arrived.
const CHANGES_KEPT: u64 = 20_000;
/// So often the other shard may have too many changes left to close the database.
const CLOSES_MAX: u32 = 100;
/// A move whose steps have failed for so long is reported as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Takes over what the map says, and frees what was handed over, as long as there is the member.
pub(crate) async fn run(member: Weak<Member>) {
    let Some((mut maps, mut leading)) =
        member.upgrade().map(|member| (member.known.watch(), member.hosting.leading.subscribe()))
    else {
        return;
    };
    let mut under_way = JoinSet::new();
    let mut busy: BTreeMap<ShardId, tokio::task::Id> = BTreeMap::new();
    let mut reopened = BTreeSet::new();
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        leading.mark_unchanged();
        let Some(held) = member.upgrade() else { return };
        let mut is_done = true;
        for shard in held.shards.all().into_iter().filter(|shard| shard.leads().is_ok()) {
            is_done &= shard.drop_moved(&map).await;
            is_done &= reopen(&shard, &map, &mut reopened).await;
            let mut moves =
                map.databases.iter().filter_map(|(id, database)| Some((*id, database.moving.clone()?)));
            let next = moves.find(|(_, next)| next.to == shard.id());
            if let Some((database, next)) = next.filter(|_| !busy.contains_key(&shard.id())) {
                let (id, joins) = (shard.id(), map.databases[&database].joins(&next));
                let task = under_way.spawn(take_over(Weak::clone(&member), shard, database, next, joins));
                busy.insert(id, task.id());
            }
        }
        drop(held);
        tokio::select! {
            changed = maps.changed() => if changed.is_err() { return },
            changed = leading.changed() => if changed.is_err() { return },
            Some(ended) = under_way.join_next_with_id() => {
                let task = ended.map_or_else(|error| error.id(), |(task, ())| task);
                busy.retain(|_, known| *known != task);
            }
            () = tokio::time::sleep(RETRY), if !is_done => {}
        }
    }
}

/// Has a shard serve its slots at the versions that the meta group has decided. Returns whether all of that is `done`.
async fn reopen(shard: &Shard, map: &ClusterMap, done: &mut BTreeSet<(ShardId, DatabaseId, u64)>) -> bool {
    let mut is_done = true;
    for (id, database) in &map.databases {
        let Some(&version) = database.reopened.get(&shard.id()) else { continue };
        if done.contains(&(shard.id(), *id, version)) {
            continue;
        }
        match shard.order(*id, MoveOrder::Reopen { version }).await {
            Ok(_) => drop(done.insert((shard.id(), *id, version))),
            Err(error) => {
                tracing::debug!(shard = %shard.id(), database = %id, %error, "not reopened yet");
                is_done = false;
            }
        }
    }
    is_done
}

/// A move, as the leader of the shard that is to have the database sees it.
struct Taking {
    member: Arc<Member>,
    shard: Arc<Shard>,
    database: DatabaseId,
    under_way: Move,
    /// The shard has other slots of the database.
    joins: bool,
    source: Source,
    /// Up to where the other shard was told that its changes have arrived; `None`: it was told nothing by this leader.
    told: Option<u64>,
    /// How often it had too much left to close the database.
    closes: u32,
    /// Why this leader has refused the slots; empty if it has not.
    refusal: &'static str,
}

/// Goes on with a move until it is over for the cluster map, or another node leads the shard.
async fn take_over(
    member: Weak<Member>,
    shard: Arc<Shard>,
    database: DatabaseId,
    under_way: Move,
    joins: bool,
) {
    let Some(member) = member.upgrade() else { return };
    let (version, from, to) = (under_way.version, under_way.from, under_way.to);
    let slots = slot_count(&under_way.runs);
    tracing::info!(%database, version, %from, %to, slots, "taking slots of a database over");
    let stopped = member.tasks.stopped();
    let source = Source::new(&member, from);
    let mut taking =
        Taking { member, shard, database, under_way, joins, source, told: None, closes: 0, refusal: "" };
    let hosting = Arc::clone(&taking.member.hosting);
    let over = async {
        let (mut backoff, mut progress_at) = (STEP_BACKOFF, Instant::now());
        while taking.goes_on() {
            match taking.step().await {
                Ok(()) => {
                    backoff.reset();
                    progress_at = Instant::now();
                    hosting.stalled_moves.lock().remove(&database);
                }
                Err(status) => {
                    if progress_at.elapsed() >= STALLED_AFTER {
                        hosting.stalled_moves.lock().insert(database, status.message().to_owned());
                    }
                    tracing::debug!(%database, version, reason = status.message(), "a step of a move has failed");
                    backoff.wait().await;
                }
            }
        }
    };
    tokio::select! {
        () = stopped => {}
        () = over => {}
    }
    hosting.stalled_moves.lock().remove(&database);
}

impl Taking {
    /// Whether this leader has something to do with the move still. Takes over whether it was given up.
    fn goes_on(&mut self) -> bool {
        let map = self.member.known.map();
        let known = map.databases.get(&self.database).and_then(|database| database.moving.as_ref());
        let Some(known) = known.filter(|known| known.version == self.under_way.version) else { return false };
        self.under_way.given_up |= known.given_up;
        self.shard.leads().is_ok()
    }

    fn moving(&self) -> Moving {
        Moving {
            cluster: meridian_proto::convert::bytes_of_u128(self.member.cluster.0),
            database: self.database.0,
            version: self.under_way.version,
            shard: self.under_way.from.0,
        }
    }

    /// Whether this node has reached `maxmemory`. A new shard may not know that setting yet, so all replicas are asked.
    fn is_memory_full(&self) -> bool {
        self.member.shards.all().iter().any(|shard| shard.has_no_room())
    }

    /// Does what is to be done next.
    async fn step(&mut self) -> Result<(), Status> {
        let Move { version, from, ref runs, given_up, .. } = self.under_way;
        let (runs, joins) = (runs.clone(), self.joins);
        match self.shard.arrival(self.database, version) {
            Arrival::Unknown if !given_up && !self.is_memory_full() => {
                let expected = self.order(MoveOrder::Expect { version, from, runs, joins }).await;
                // Stray keys may be in the way. They are removed in a format that does not come while this move lasts.
                let is_refused =
                    expected.as_ref().is_err_and(|status| status.code() == Code::FailedPrecondition);
                self.under_way.given_up |= is_refused && self.member.format.get() < Format::CONSISTENCY;
                expected.map(drop)
            }
            Arrival::Coming { position, have, is_whole } if !given_up => {
                self.copy(position, have, is_whole).await
            }
            Arrival::Unknown | Arrival::Coming { .. } => {
                if !given_up {
                    self.refusal = "the node that leads the target shard has reached `maxmemory`";
                }
                self.order(MoveOrder::Refuse { version, from, runs, joins }).await.map(drop)
            }
            Arrival::Refused => {
                if !self.member.known.map().is_abandoned(from) {
                    self.source.ask(ReopenRequest { r#move: Some(self.moving()) }).await?;
                }
                self.end(false).await
            }
            Arrival::Arrived => self.end(true).await,
        }
    }

    async fn order(&self, order: MoveOrder<'_>) -> Result<Outcome, Status> {
        self.shard.order(self.database, order).await.map_err(service::status)
    }

    /// Copies on, and takes the database over when hardly anything is left.
    async fn copy(&mut self, position: Vec<u8>, have: u64, is_whole: bool) -> Result<(), Status> {
        let begun = Instant::now();
        if self.told.is_none_or(|told| have >= told + CHANGES_KEPT) {
            self.lend(have).await?;
        }
        let request = ReadRequest { r#move: Some(self.moving()), position: position.into() };
        let read = match self.source.ask(request).await {
            Ok(read) => read,
            Err(status) => {
                // Another leader may not have heard of the move yet.
                self.told = None;
                return Err(status);
            }
        };
        let version = self.under_way.version;
        if read.last && is_whole && self.close(have).await? {
            return Ok(());
        }
        self.order(MoveOrder::Take { version, chunk: &read.chunk }).await?;
        let share = Duration::from_secs_f64(read.chunk.len() as f64 / BYTES_PER_SECOND as f64);
        if !read.last {
            tokio::time::sleep_until(begun + share).await;
        }
        Ok(())
    }

    async fn lend(&mut self, have: u64) -> Result<(), Status> {
        let runs = meridian_proto::meta::Move::from(&self.under_way).runs;
        let (r#move, to) = (Some(self.moving()), self.under_way.to.0);
        self.source.ask(LendRequest { r#move, to, runs, have }).await?;
        self.told = Some(have);
        Ok(())
    }

    /// Has the other shard serve the database no more, and serves it here. Not if too much has changed meanwhile.
    async fn close(&mut self, have: u64) -> Result<bool, Status> {
        let begun = Instant::now();
        let version = self.under_way.version;
        let closed = self.source.ask(CloseRequest { r#move: Some(self.moving()), have }).await?;
        if closed.left_bytes > 0 {
            self.closes += 1;
            if self.closes >= CLOSES_MAX {
                tracing::warn!(
                    database = %self.database, left_bytes = closed.left_bytes,
                    "slots of a database stay where they are: they change faster than they can be copied"
                );
                (self.under_way.given_up, self.refusal) =
                    (true, "its keys change faster than they can be copied");
            }
            return Ok(false);
        }
        self.order(MoveOrder::Open { version, rest: &closed.rest }).await?;
        let (shard, took) = (self.shard.id(), begun.elapsed());
        tracing::info!(database = %self.database, %shard, ?took, "slots of a database were taken over");
        Ok(true)
    }

    /// Has the cluster map say what this shard's log has decided.
    async fn end(&self, arrived: bool) -> Result<(), Status> {
        let refusal = self.refusal.to_owned();
        service::end(&self.member, EndRequest { r#move: Some(self.moving()), arrived, refusal }).await?;
        // The map comes by itself; until then there is nothing to do.
        let mut maps = self.member.known.watch();
        let (database, version) = (self.database, self.under_way.version);
        let is_over = |map: &Arc<ClusterMap>| {
            map.databases.get(&database).is_none_or(|database| database.version >= version)
        };
        let heard = tokio::time::timeout(RETRY, maps.wait_for(is_over)).await;
        heard.map(drop).map_err(|_| Status::unavailable("the map does not say so yet"))
    }
}
