//! Ends the transactions of a shard whose coordinator is silent, and finds the commits that the shard may forget.
//!
//! A resolver decides only for its own shard. All resolvers reach the same outcome, because asking a shard for the status
//! forbids a prepare that it has not had yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, Decision, ParticipantReply, PrepareHead, TransactionId, TransactionOrder},
};
use meridian_topology::{DatabaseId, ShardId};

use crate::{Link, Router, ShardCall};

/// The longest wait of [`Router::await_commits`].
const COMMITS_TIMEOUT: Duration = Duration::from_secs(1);

impl Router {
    /// Commits or aborts a transaction that `shard` has prepared.
    ///
    /// # Errors
    /// Fails if a shard whose answer is needed does not give it. The transaction then stays prepared.
    pub async fn resolve(
        &self,
        shard: ShardId,
        database: DatabaseId,
        head: &PrepareHead,
    ) -> Result<(), ReplyError> {
        // Locks alone commit nothing, and the attempt that would inherit them fails without them.
        if !head.kind.is_final() {
            return self.order(shard, database, &TransactionOrder::Abort(head.id)).await.map(drop);
        }
        let status = &TransactionOrder::Status(head.id);
        let mut pending = FuturesUnordered::new();
        for other in head.shards.iter().copied().filter(|other| !self.is_gone(*other, head.epoch)) {
            pending.push(async move { (other, self.order(other, database, status).await) });
        }
        let mut points = Vec::new();
        let mut failure = None;
        let order = loop {
            let Some((other, answer)) = pending.next().await else {
                failure.map_or(Ok(()), Err)?;
                // A shard leaves the map only once no participant needs its record of a commit, or that record is lost.
                let is_committed = points.len() == head.shards.len();
                break if is_committed {
                    TransactionOrder::Commit(head.id, Decision::of(points))
                } else {
                    TransactionOrder::Abort(head.id)
                };
            };
            match answer.as_deref().map(ParticipantReply::decode) {
                Ok(Some(ParticipantReply::Prepared(point, _))) => points.push((other, point)),
                Ok(Some(ParticipantReply::Committed(decision))) => {
                    break TransactionOrder::Commit(head.id, decision);
                }
                Ok(Some(ParticipantReply::Aborted)) => break TransactionOrder::Abort(head.id),
                Ok(_) => failure = Some(ReplyError::INTERNAL_MALFORMED),
                Err(error) => failure = Some(error.clone()),
            }
        };
        tracing::debug!(%shard, %database, ?order, "resolving a transaction whose coordinator is silent");
        self.order(shard, database, &order).await.map(drop)
    }

    /// Those commits of `shard` that no other participant has still prepared, so that it may forget them. Also returns the
    /// participants that it has asked, each with whether it has answered.
    pub async fn finished_commits(
        &self,
        shard: ShardId,
        commits: &[PrepareHead],
    ) -> (Vec<TransactionId>, BTreeMap<ShardId, bool>) {
        let others: BTreeSet<ShardId> = commits.iter().flat_map(|head| self.others(shard, head)).collect();
        let lists = join_all(others.iter().map(|other| self.prepared_at(*other))).await;
        let prepared: BTreeMap<_, _> =
            others.iter().copied().zip(lists).filter_map(|(other, ids)| Some((other, ids?))).collect();
        let is_over = |head: &&PrepareHead| {
            self.others(shard, head)
                .all(|other| prepared.get(&other).is_some_and(|ids| !ids.contains(&head.id)))
        };
        let ids: Vec<TransactionId> = commits.iter().filter(is_over).map(|head| head.id).collect();
        (ids, others.into_iter().map(|other| (other, prepared.contains_key(&other))).collect())
    }

    /// The participants besides `shard` that still exist.
    fn others<'a>(&'a self, shard: ShardId, head: &'a PrepareHead) -> impl Iterator<Item = ShardId> + 'a {
        head.shards.iter().copied().filter(move |other| *other != shard && !self.is_gone(*other, head.epoch))
    }

    /// The transactions that a shard has prepared; `None` if it does not tell.
    async fn prepared_at(&self, shard: ShardId) -> Option<BTreeSet<TransactionId>> {
        let call = ShardCall::of(DatabaseId::DEFAULT, EngineCommand::TxList, std::iter::empty());
        let replies = self.execute_as_given(&*self.link_to(shard)?, call.planned_at(0)).await.ok()?;
        let reply = replies.first().ok()?.to_vec();
        let ParticipantReply::List(ids) = ParticipantReply::decode(&reply)? else { return None };
        Some(ids.into_iter().collect())
    }

    /// Whether a shard that the map of `epoch` had has been removed or abandoned since.
    fn is_gone(&self, shard: ShardId, epoch: u64) -> bool {
        let map = self.map();
        map.epoch.0 >= epoch && map.is_absent_or_abandoned(shard)
    }

    /// Sends an order, and returns the reply. It has no lane, so it is never deferred.
    async fn order(
        &self,
        shard: ShardId,
        database: DatabaseId,
        order: &TransactionOrder,
    ) -> Result<Vec<u8>, ReplyError> {
        let link = self.link_to(shard).ok_or(ReplyError::NOT_APPLIED_NO_LEADER)?;
        let call = ShardCall::of(database, EngineCommand::TxOrder, std::iter::once(&order.encode()[..]));
        self.execute_as_given(&link, call.planned_at(0)).await?.first().map(<[u8]>::to_vec)
    }

    /// Commits an entry without any effect on a shard of `database`, which takes as long as a write.
    ///
    /// # Errors
    /// If the shard does not commit it within the command timeout.
    pub async fn commit_nothing(&self, shard: ShardId, database: DatabaseId) -> Result<(), ReplyError> {
        self.order(shard, database, &TransactionOrder::Forget(Vec::new())).await.map(drop)
    }

    /// Waits briefly until the commits that this process has sent for a database are applied. Their clients have their
    /// replies already, and a report of the shards does not wait for locks.
    pub async fn await_commits(&self, database: DatabaseId) {
        let table = self.table();
        self.await_commits_at(database, table.owners(database).map(|link| &**table.link(link)).collect())
            .await;
    }

    pub(super) async fn await_commits_at(&self, database: DatabaseId, links: Vec<&Link>) {
        let pending =
            links.into_iter().filter(|link| self.has_transactions(database) && link.has_own_writes(database));
        let behind = join_all(pending.map(|link| self.commit_nothing(link.shard(), database)));
        // A shard that does not answer is missing from the report anyway.
        drop(tokio::time::timeout(COMMITS_TIMEOUT, behind).await);
    }

    /// Sends a coordinator's order ahead of all later commands of this process. If it is lost, a resolver repeats it.
    pub(super) fn order_unawaited(&self, link: &Link, database: DatabaseId, order: &TransactionOrder) {
        self.submit_unawaited(link, database, 0, wire::record(EngineCommand::TxOrder, &[&order.encode()]));
    }
}
