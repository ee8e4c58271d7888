//! The coordinator's side of the commit protocol: prepares an attempt on its shards, and commits or aborts it.
//!
//! A transaction is committed once all its shards have prepared it. The coordinator therefore aborts one that may write only
//! after a certain refusal. In doubt, it leaves the outcome to the shards' [resolvers](super::resolver).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_command::{
    EngineCommand, Flags, ReplyError,
    wire::{
        self, Decision, ParticipantReply, PrepareHead, PrepareKind, PreparePoint, TransactionId,
        TransactionOrder, WatchCondition,
    },
};
use meridian_rt::{Backoff, Retry, clock::Instant, random};
use meridian_topology::{DatabaseId, ShardId, slot_of};

use super::{Sender, Veto, inputs::ProgramInputs};
use crate::{DEADLINE_PASSED, Link, Router, RoutingTable, ShardCall, ShardReplies};

/// The delay after a conflict between nearby shards, where a lock lasts about a millisecond.
const CONFLICT_BACKOFF: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(20)];
/// A coordinator needs about as long as this many writes from its first prepare to its last.
const PATIENCE_WRITES: u32 = 4;
/// How long a shard waits for a nearby coordinator at first, and for any at most, in milliseconds. It doubles whenever that
/// was too short.
const PATIENCE_MS: u64 = 300;
const PATIENCE_MS_MAX: u64 = 10_000;
/// A shard refuses an attempt that is older than this, in milliseconds.
const ATTEMPT_TTL_MS: u64 = 60_000;

/// Reads whose replies are so large that a shard defers some are given up, because nothing would bound their sum.
const EARLY_BYTES_MAX: usize = 8 << 20;

/// This bit of a transaction's number is set for the lock of an export or of queries, and for nothing else.
const EXPORT_BIT: u64 = 1;

/// Whether an id names the lock of an export. No prepare or abort with such an id affects a client's transaction.
pub fn is_export_lock(id: TransactionId) -> bool {
    id.number & EXPORT_BIT != 0
}

/// The id of a new transaction of this age, in Unix milliseconds. Each attempt sets its expiry.
fn new_id(age_ms: u64, is_export: bool) -> TransactionId {
    let number = random::next_u64() & !EXPORT_BIT | if is_export { EXPORT_BIT } else { 0 };
    TransactionId { age_ms, number, expires_ms: 0 }
}

/// The reason why an attempt has no reply.
#[derive(Debug)]
pub(super) enum Setback {
    /// Nothing was applied, and another attempt may succeed.
    Conflict,
    /// Like [`Setback::Conflict`], because a shard has no known leader.
    NoLeader,
    /// A watched key has changed.
    WatchBroken,
    /// One shard's share of a command has failed with this error, so nothing was applied.
    Failed(ReplyError),
    /// The error for the client.
    Error(ReplyError),
}

impl From<ReplyError> for Setback {
    fn from(error: ReplyError) -> Setback {
        if error == ReplyError::TRANSACTION_MOVED { Setback::Conflict } else { Setback::Error(error) }
    }
}

/// One shard's arguments of `TX-PREPARE`.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) link: Arc<Link>,
    pub(super) records: Vec<u8>,
    pub(super) terms: Vec<u8>,
    conditions: Vec<u8>,
}

impl Share {
    pub(super) fn of(link: Arc<Link>, records: Vec<u8>) -> Share {
        Share { link, records, terms: Vec::new(), conditions: Vec::new() }
    }
}

/// A shard's reply to a prepare that has succeeded.
#[derive(Debug)]
pub(super) struct Vote {
    pub(super) point: PreparePoint,
    /// The length-prefixed replies to its records.
    pub(super) replies: Bytes,
}

/// The state of a transaction over its attempts. Dropping it releases its locks, unless it may commit.
pub(crate) struct Coordinator<'a> {
    pub(super) router: &'a Router,
    pub(super) database: DatabaseId,
    pub(super) client: u64,
    /// The table with which the current attempt is planned.
    pub(super) table: Arc<RoutingTable>,
    pub(super) conditions: &'a [WatchCondition<'a>],
    veto: Veto<'a>,
    /// The latest attempt.
    pub(crate) id: TransactionId,
    /// The number of cuts that have found a key changed.
    pub(super) failed_cuts: u32,
    /// It runs a [long batch](PrepareKind::LongBatch).
    pub(super) is_long_batch: bool,
    /// The shards that a batch has found full, with their error.
    pub(super) full_shards: BTreeMap<ShardId, ReplyError>,
    /// The inputs that a program has turned out to need.
    pub(super) inputs: ProgramInputs,
    patience_ms: u64,
    /// The start of the latest attempt.
    pub(crate) prepared_at: Instant,
    /// The time of the shards minus that of this process, in milliseconds.
    clock_offset_ms: i64,
    /// The shards that may hold its locks, and that it may tell to release them.
    holders: BTreeMap<ShardId, Arc<Link>>,
}

impl Drop for Coordinator<'_> {
    fn drop(&mut self) {
        // A process that is ending can send nothing, and leaves the locks to the resolvers.
        if tokio::runtime::Handle::try_current().is_ok() {
            self.release();
        }
    }
}

impl<'a> Coordinator<'a> {
    pub(super) fn new(
        router: &'a Router,
        (database, client): Sender,
        conditions: &'a [WatchCondition<'a>],
        veto: Veto<'a>,
    ) -> Coordinator<'a> {
        let table = router.table();
        let patience_ms = PATIENCE_MS + (table.write_time(database) * PATIENCE_WRITES).as_millis() as u64;
        Coordinator {
            router,
            database,
            client,
            table,
            conditions,
            veto,
            id: new_id(router.wall_ms(), false),
            failed_cuts: 0,
            is_long_batch: false,
            full_shards: BTreeMap::new(),
            inputs: ProgramInputs::default(),
            patience_ms,
            prepared_at: Instant::now(),
            clock_offset_ms: 0,
            holders: BTreeMap::new(),
        }
    }

    /// Locks a whole database for an export or for queries, until the result is dropped or for about `time`. No transaction
    /// is half applied meanwhile. `kind` is that of exclusive locks, or of a pause of writes.
    ///
    /// # Errors
    /// Fails if a shard does not answer, or the lock is not free within the command timeout.
    pub(crate) async fn lock_database(
        router: &'a Router,
        database: DatabaseId,
        kind: PrepareKind,
        time: Duration,
    ) -> Result<Coordinator<'a>, ReplyError> {
        let mut coordinator = Coordinator::new(router, (database, 0), &[], &|| None);
        coordinator.id = new_id(coordinator.id.age_ms, true);
        coordinator.patience_ms = time.as_millis() as u64;
        let mut retry = Retry::until(coordinator.conflict_backoff(), router.deadline());
        loop {
            let table = coordinator.refresh_table()?;
            let shares = table.owners(database).map(|link| whole_database(table.link(link))).collect();
            match coordinator.prepare(kind, shares).await {
                Ok(_) => return Ok(coordinator),
                Err(Setback::Conflict | Setback::NoLeader) if retry.wait().await.is_ok() => {}
                Err(Setback::Error(error)) => return Err(error),
                Err(Setback::NoLeader) => return Err(ReplyError::NOT_APPLIED_NO_LEADER),
                Err(_) => return Err(ReplyError::LOCKED),
            }
        }
    }

    /// The delays after a conflict. A lock lasts at least as long as a write.
    pub(super) fn conflict_backoff(&self) -> Backoff {
        let [first, longest] = CONFLICT_BACKOFF;
        let write_time = self.table.write_time(self.database);
        Backoff::new(first.max(write_time / 4), longest.max(write_time))
    }

    /// Adopts and returns the router's current table.
    ///
    /// # Errors
    /// Fails if the database no longer exists.
    pub(super) fn refresh_table(&mut self) -> Result<Arc<RoutingTable>, ReplyError> {
        self.table = self.router.table();
        self.table.owners(self.database).next().map(|_| Arc::clone(&self.table)).ok_or(ReplyError::NO_MAP)
    }

    /// The link to the shard of a key.
    pub(super) fn link_of(&self, key: &[u8]) -> Result<&Arc<Link>, ReplyError> {
        Ok(self.table.link(self.table.owner(self.database, slot_of(key)).ok_or(ReplyError::NO_MAP)?))
    }

    /// Sends records to a shard in a lane of their own, so that they can wait for locks without holding up anything else.
    pub(super) async fn call(
        &self,
        link: &Link,
        logged: bool,
        records: Vec<u8>,
    ) -> Result<ShardReplies, ReplyError> {
        let count = wire::commands(&records).count() as u32;
        let call = ShardCall::encoded(self.database, logged, count, records)
            .in_own_lane()
            .by(self.client, EARLY_BYTES_MAX);
        self.router.execute(link, call.planned_at(self.table.version_on(self.database, link.shard()))).await
    }

    /// Notes that a shard has given up waiting for this coordinator.
    pub(super) fn was_too_slow(&mut self) -> Setback {
        self.patience_ms = (self.patience_ms * 2).min(PATIENCE_MS_MAX);
        Setback::Conflict
    }

    /// Aborts the latest attempt and the earlier ones.
    pub(super) fn release(&mut self) {
        self.release_unless(|_| false);
    }

    fn release_unless(&mut self, is_kept: impl Fn(ShardId) -> bool) {
        for (_, link) in self.holders.extract_if(.., |shard, _| !is_kept(*shard)) {
            self.router.order_unawaited(&link, self.database, &TransactionOrder::Abort(self.id));
        }
    }

    /// Prepares and commits, and returns the replies to each share. With [`PrepareKind::UnderLocks`], the other shards release
    /// their locks first: the transaction has taken all that it needs.
    pub(super) async fn commit(
        &mut self,
        kind: PrepareKind,
        shares: Vec<Share>,
    ) -> Result<Vec<Bytes>, Setback> {
        (self.veto)().map_or(Ok(()), Err)?;
        if kind == PrepareKind::UnderLocks {
            self.release_unless(|shard| shares.iter().any(|share| share.link.shard() == shard));
        }
        let may_free_quota = self.has_memory_quota()
            && shares.iter().all(|share| {
                wire::commands(&share.records).all(|command| !command.spec().flags.contains(Flags::DENYOOM))
            });
        let votes = self.prepare(kind, shares).await?;
        let decision = Decision::of(votes.iter().map(|(shard, vote)| (*shard, vote.point)));
        if votes.len() == 1 {
            // The only participant has committed at once.
            self.holders.clear();
        } else if !decision.writers.is_empty() {
            let order = TransactionOrder::Commit(self.id, decision);
            let holders = std::mem::take(&mut self.holders);
            for link in holders.values() {
                self.router.order_unawaited(link, self.database, &order);
            }
            // The commit may free memory. A leader judges by applied entries, and would refuse the next write until then.
            // A vote misses the commit that has just filled the shard, and only the node's limit shows in the link.
            // It may also send messages, which the client's next ones must not overtake.
            let writers = votes.iter().filter(|(_, vote)| vote.point.writes);
            let awaited: Vec<&Link> = writers
                .filter_map(|(shard, vote)| Some((&**holders.get(shard)?, vote)))
                .filter(|(link, vote)| {
                    vote.point.publishes || may_free_quota || vote.point.fill > 0 || link.is_memory_full()
                })
                .map(|(link, _)| link)
                .collect();
            if !awaited.is_empty() {
                Box::pin(self.router.await_commits_at(self.database, awaited)).await;
            }
        }
        Ok(votes.into_iter().map(|(_, vote)| vote.replies).collect())
    }

    pub(super) fn has_memory_quota(&self) -> bool {
        self.router
            .map()
            .databases
            .get(&self.database)
            .is_some_and(|one| one.limits.nominal_memory_bytes() > 0)
    }

    /// Prepares a new attempt, and returns the votes in the order of the shares. Those of shards that only have watched keys
    /// follow them. After a setback, the attempt is aborted or left to the resolvers.
    pub(super) async fn prepare(
        &mut self,
        kind: PrepareKind,
        mut shares: Vec<Share>,
    ) -> Result<Vec<(ShardId, Vote)>, Setback> {
        if kind == PrepareKind::UnderLocks {
            self.id = self.id.successor();
        } else {
            let now_ms = self.router.wall_ms().saturating_add_signed(self.clock_offset_ms);
            self.id.expires_ms = (now_ms + ATTEMPT_TTL_MS).max(self.id.successor().successor().expires_ms);
            self.add_conditions(&mut shares)?;
        }
        self.prepared_at = Instant::now();
        self.prepare_again(kind, shares).await
    }

    /// Whether the locks of the latest attempt are young enough to keep, while some shards [prepare it again](Self::prepare_again).
    pub(super) fn may_keep_locks(&self) -> bool {
        self.conditions.is_empty() && self.prepared_at.elapsed() < Duration::from_millis(self.patience_ms / 3)
    }

    /// Like [`Coordinator::prepare`], under the id of the latest attempt and without conditions. A shard that has the locks of
    /// that id replaces them.
    pub(super) async fn prepare_again(
        &mut self,
        kind: PrepareKind,
        shares: Vec<Share>,
    ) -> Result<Vec<(ShardId, Vote)>, Setback> {
        // The other shards would keep their keys locked until that shard is back.
        if let Some(leaderless) = shares.iter().find(|share| share.link.leader().is_none()) {
            leaderless.link.seek(None);
            return Err(Setback::NoLeader);
        }
        let links = shares.iter().map(|share| (share.link.shard(), Arc::clone(&share.link)));
        let mut holders = std::mem::take(&mut self.holders);
        holders.extend(links);
        let may_write = shares
            .iter()
            .any(|share| wire::commands(&share.records).any(|command| command.spec().may_change_keys()));
        if !may_write {
            // Only such an attempt may be aborted if this future is dropped.
            self.holders.clone_from(&holders);
        }
        let outcome = self.collect_votes(kind, &shares).await;
        self.holders = holders;
        let setback = match outcome {
            Ok(votes) => return Ok(votes),
            Err(NoVotes::Unknown) if may_write => {
                self.holders.clear();
                return Err(Setback::Error(ReplyError::OUTCOME_UNKNOWN));
            }
            Err(NoVotes::Unknown) => Setback::Error(DEADLINE_PASSED),
            Err(NoVotes::Error(error)) => error.into(),
            Err(NoVotes::Full(shards)) => {
                self.full_shards = shards;
                Setback::Failed(ReplyError::OUT_OF_MEMORY)
            }
            Err(NoVotes::Refused(shard, reply)) => {
                // A refusal has released the earlier attempts.
                self.holders.remove(&shard);
                self.release();
                self.setback_of(&reply)
            }
        };
        self.release();
        Err(setback)
    }

    fn add_conditions(&self, shares: &mut Vec<Share>) -> Result<(), ReplyError> {
        for condition in self.conditions {
            let link = self.link_of(condition.key)?;
            let at =
                shares.iter().position(|share| share.link.shard() == link.shard()).unwrap_or_else(|| {
                    shares.push(Share::of(Arc::clone(link), Vec::new()));
                    shares.len() - 1
                });
            condition.put(&mut shares[at].conditions);
        }
        Ok(())
    }

    /// Sends the prepares, and returns at the first certain refusal.
    async fn collect_votes(
        &self,
        kind: PrepareKind,
        shares: &[Share],
    ) -> Result<Vec<(ShardId, Vote)>, NoVotes> {
        let shards: Vec<ShardId> = shares.iter().map(|share| share.link.shard()).collect();
        let head = PrepareHead {
            id: self.id,
            kind,
            patience_ms: self.patience_ms,
            epoch: self.table.epoch().0,
            shards,
        };
        let encoded = head.encode();
        let mut pending = FuturesUnordered::new();
        for (at, share) in shares.iter().enumerate() {
            let args = [&share.conditions[..], &share.records, &encoded, &share.terms];
            let record = super::record(super::internal(EngineCommand::TxPrepare), &args);
            pending.push(async move { (at, self.call(&share.link, true, record).await) });
        }
        let mut votes = BTreeMap::new();
        let mut failures = BTreeMap::new();
        let mut full = BTreeMap::new();
        while let Some((at, answer)) = pending.next().await {
            match vote_of(head.shards[at], answer) {
                Ok(vote) => drop(votes.insert(at, (head.shards[at], vote))),
                Err(NoVotes::Unknown) => {}
                // The client gets the error of the first share, as on one shard.
                Err(NoVotes::Refused(shard, reply))
                    if matches!(ParticipantReply::decode(&reply), Some(ParticipantReply::Failed(_))) =>
                {
                    failures.insert(at, NoVotes::Refused(shard, reply));
                }
                // All full shards are collected, so that one retry leaves out the requests that they refuse.
                Err(NoVotes::Error(error))
                    if kind.is_batch() && ReplyError::OUT_OF_MEMORY.is_for_any_limit(error.line()) =>
                {
                    full.insert(head.shards[at], error);
                }
                Err(refusal) => return Err(refusal),
            }
        }
        if !full.is_empty() {
            return Err(NoVotes::Full(full));
        }
        failures.into_values().next().map_or(Ok(()), Err)?;
        if votes.len() == shares.len() { Ok(votes.into_values().collect()) } else { Err(NoVotes::Unknown) }
    }

    fn setback_of(&mut self, refusal: &[u8]) -> Setback {
        match ParticipantReply::decode(refusal) {
            Some(ParticipantReply::WatchBroken) => Setback::WatchBroken,
            Some(ParticipantReply::Failed(line)) => Setback::Failed(ReplyError::from_bytes(line.to_vec())),
            Some(ParticipantReply::Aborted) => self.was_too_slow(),
            Some(ParticipantReply::Untimely(time_ms)) => {
                self.clock_offset_ms = time_ms.wrapping_sub(self.router.wall_ms()).cast_signed();
                self.id = new_id(time_ms, is_export_lock(self.id));
                Setback::Conflict
            }
            _ => Setback::Conflict,
        }
    }
}

/// The reason why not all shards are known to have prepared.
enum NoVotes {
    /// This shard has refused, with this [`ParticipantReply`].
    Refused(ShardId, Bytes),
    /// A shard has certainly not prepared.
    Error(ReplyError),
    /// These shards have refused a batch, with these `OOM` errors.
    Full(BTreeMap<ShardId, ReplyError>),
    /// All may have prepared.
    Unknown,
}

fn vote_of(shard: ShardId, answer: Result<ShardReplies, ReplyError>) -> Result<Vote, NoVotes> {
    let replies = answer
        .map_err(|error| if error.is_not_applied() { NoVotes::Error(error) } else { NoVotes::Unknown })?;
    let reply = replies.first().map_err(|_| NoVotes::Unknown)?;
    match ParticipantReply::decode(reply) {
        Some(ParticipantReply::Prepared(point, own)) => Ok(Vote { point, replies: replies.0.slice_ref(own) }),
        Some(_) => Err(NoVotes::Refused(shard, replies.0.slice_ref(reply))),
        None => match ReplyError::from_reply(reply) {
            Some(error) if !error.is_outcome_unknown() && error != ReplyError::REPLY_TOO_LONG => {
                Err(NoVotes::Error(error))
            }
            _ => Err(NoVotes::Unknown),
        },
    }
}

/// A share that locks all keys of its shard.
pub(super) fn whole_database(link: &Arc<Link>) -> Share {
    Share::of(Arc::clone(link), super::record(super::internal(EngineCommand::Dbsize), &[]))
}
