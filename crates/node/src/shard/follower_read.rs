//! Serves follower reads: reads that tolerate staleness, on any replica, leader or not.
//!
//! No lease is needed. The reader states its bounds: the log index that must be applied, and the maximum staleness. A
//! replica that cannot guarantee them refuses, and the read goes to the leader.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use meridian_command::wire::deferred;
use meridian_engine::{Moment, ReadError};
use meridian_raft::UNCLEAN_ELECTION_DELAY;
use meridian_router::local::{BatchOutcome, FollowerReadReply, ReadBound, ReadPoint};
use meridian_topology::{DatabaseId, Durability};

use super::{
    Shard,
    search::is_query,
    state::{ColdKeys, ReadAttempt},
};
use crate::shard::notifications;

/// How long a read waits for an entry that the reader has already seen elsewhere. The entry is usually in flight, and
/// the round trip to the leader may take longer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(20);

/// A replica without leader contact for this long no longer expects an entry that deletes an expired key.
const LEADER_CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

impl Shard {
    /// An upper bound on this replica's staleness, if it is a follower that serves reads.
    pub fn age_of_reads(&self) -> Option<Duration> {
        self.group().age_of_reads(self.state.index())
    }

    /// The staleness of the applied state, if it is within the reader's bound.
    fn fresh(&self, wanted: ReadBound) -> Option<Duration> {
        self.state.generation()?;
        // Determine the staleness before reading: the state read afterwards can only be newer.
        let age = self.group().age(self.state.index())?;
        let is_fresh = wanted.max_age.is_none_or(|most| age <= most);
        // The reader's index may belong to a history that has begun without this replica.
        if wanted.index > 0 && age >= UNCLEAN_ELECTION_DELAY && self.durability().level == Durability::Memory
        {
            return None;
        }
        // A process that has just started does not know which keys have expired.
        (is_fresh && self.state.clock().is_known()).then_some(age)
    }

    /// The point in time at which a read sees the keys. Only a leader can log that a key has expired. Without a
    /// leader, a reader that accepts any staleness sees such a key as gone.
    fn moment(&self, wanted: ReadBound, age: Duration) -> Moment {
        let now_ms = self.state.clock().now_ms();
        let takes_any = wanted.max_age.is_none() && wanted.index == 0;
        if takes_any && age > LEADER_CONTACT_TIMEOUT { Moment::Ahead(now_ms) } else { Moment::Now(now_ms) }
    }

    /// Whether this replica has applied the move that brought the database's slots here. If they move away again
    /// later, the read itself is refused.
    fn serves_since(&self, database: DatabaseId, wanted: ReadBound) -> bool {
        // Version 1 means that the database was never moved, so no lookup is needed.
        wanted.slot_version <= 1
            || self.state.try_with_engine(|engine| engine.serves_since(database, wanted.slot_version))
                == Some(true)
    }

    pub(super) fn answer_follower_read(
        &self,
        database: DatabaseId,
        wanted: ReadBound,
        cold: ColdKeys,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> FollowerReadReply {
        let Some(age) = self.fresh(wanted) else { return FollowerReadReply::Behind };
        if self.state.index() < wanted.index {
            return FollowerReadReply::Later;
        }
        if !self.serves_since(database, wanted) {
            return FollowerReadReply::Behind;
        }
        if is_query(commands) {
            return FollowerReadReply::Later;
        }
        let start = replies.len();
        let moment = self.moment(wanted, age);
        match self.state.read(database, wanted.slot_version, wanted.index, (moment, cold), commands, replies)
        {
            ReadAttempt::Answered(Ok(looked)) if !looked.is_closed => {
                notifications::publish(&self.hub, &looked.effects);
                FollowerReadReply::Done(ReadPoint { index: self.state.index(), age })
            }
            ReadAttempt::Cold | ReadAttempt::Long | ReadAttempt::Answered(Err(ReadError::Long)) => {
                FollowerReadReply::Later
            }
            // Leave it to the leader: only it can log that a key has expired, or knows that the database is still
            // closed. It also reports commands that are not reads.
            ReadAttempt::Answered(_) | ReadAttempt::Busy | ReadAttempt::Learns => {
                replies.truncate(start);
                FollowerReadReply::Behind
            }
        }
    }

    pub(super) fn await_follower_read(
        self: Arc<Self>,
        database: DatabaseId,
        wanted: ReadBound,
        commands: Bytes,
    ) -> BoxFuture<'static, Option<(Bytes, ReadPoint)>> {
        async move {
            tokio::time::timeout(CATCH_UP_TIMEOUT, self.state.reached(wanted.index)).await.ok()?;
            self.state.fetch_for_read(database, &commands).await;
            let mut replies = Vec::new();
            match self.answer_follower_read(database, wanted, ColdKeys::Fetched, &commands, &mut replies) {
                FollowerReadReply::Done(shown) => Some((replies.into(), shown)),
                FollowerReadReply::Behind => None,
                FollowerReadReply::Later if is_query(&commands) => {
                    // The caller's task may have other queries.
                    tokio::spawn(async move { self.answer_query(database, wanted, commands).await })
                        .await
                        .ok()?
                }
                FollowerReadReply::Later => self.answer_blocking(database, wanted, commands).await,
            }
        }
        .boxed()
    }

    async fn answer_query(
        &self,
        database: DatabaseId,
        wanted: ReadBound,
        commands: Bytes,
    ) -> Option<(Bytes, ReadPoint)> {
        let generation = self.state.generation()?;
        // Only the leader knows that a database is still closed.
        let age = self.fresh(wanted)?;
        if self.state.try_with_engine(|engine| engine.documents(database).is_closed()) != Some(false) {
            return None;
        }
        let BatchOutcome::Done(replies) = self.query(database, wanted.slot_version, commands, false).await
        else {
            return None;
        };
        (self.state.generation() == Some(generation))
            .then(|| (replies, ReadPoint { index: self.state.index(), age }))
    }

    /// Runs a long follower read on a thread of its own.
    async fn answer_blocking(
        &self,
        database: DatabaseId,
        wanted: ReadBound,
        commands: Bytes,
    ) -> Option<(Bytes, ReadPoint)> {
        let permit = self.state.fairness().permit(database).await?;
        let age = self.fresh(wanted)?;
        if !self.serves_since(database, wanted) {
            return None;
        }
        let guard = self.state.read_blocking()?;
        // No entry is applied while the read guard is held.
        let index = self.state.index();
        let moment = self.moment(wanted, age);
        let state = Arc::clone(&self.state);
        let read = tokio::task::spawn_blocking(move || {
            let mut replies = Vec::new();
            let _permit = permit;
            let read =
                |mode| guard.read(database, wanted.slot_version, moment, mode, &commands, &mut replies);
            let looked = state.fairness().read(database, true, read).ok()?;
            // Refuse a partly deferred batch: only the link to the leader can resend it in slices.
            (deferred::find(&replies).is_none() && !looked.is_closed).then_some((replies, looked))
        });
        let (replies, looked) = read.await.ok()??;
        notifications::publish(&self.hub, &looked.effects);
        Some((replies.into(), ReadPoint { index, age }))
    }
}
