//! The second door of a replica: reads that need not be the newest, whether or not this node leads.
//!
//! Nothing here asks for a lease. What a read may show is said by the reader: how far the log must be applied, and how long
//! ago the state may have been the newest. A replica that cannot tell refuses, and the leader answers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use meridian_command::wire::deferred;
use meridian_engine::{Moment, ReadError};
use meridian_router::local::{FollowerReadReply, ReadPoint, ReadBound};
use meridian_topology::DatabaseId;

use super::{Shard, state::ReadAttempt};
use crate::shard::notifications;

/// How long a read waits for an entry that the reader has seen elsewhere. It is on its way, most often, and the leader may be
/// farther away than that.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(20);

/// A replica that has not heard of a leader for so long expects no entry that would reclaim a key.
const LEADER_CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

impl Shard {
    /// How old this replica's state is at most, if it follows and clients read it.
    pub fn age_of_reads(&self) -> Option<Duration> {
        self.group().age_of_reads(self.state.index())
    }

    /// How old the state is that is applied up to an index, if it is new enough.
    fn fresh(&self, wanted: ReadBound) -> Option<Duration> {
        // In this order: what is read later contains no less.
        let age = self.group().age(self.state.index())?;
        let is_fresh = wanted.max_age.is_none_or(|most| age <= most);
        // A process that has just started does not know which keys have expired.
        (is_fresh && self.state.clock().is_known()).then_some(age)
    }

    /// As of when a read looks. Only a leader can write down that a key has expired: without one, a reader that takes any age is
    /// shown the key as gone.
    fn moment(&self, wanted: ReadBound, age: Duration) -> Moment {
        let now_ms = self.state.clock().now_ms();
        let takes_any = wanted.max_age.is_none() && wanted.index == 0;
        if takes_any && age > LEADER_CONTACT_TIMEOUT { Moment::Ahead(now_ms) } else { Moment::Now(now_ms) }
    }

    /// Whether the replica knows that its shard has the database. Once it does, that only ends with a refusal of the read.
    fn serves_since(&self, database: DatabaseId, wanted: ReadBound) -> bool {
        // The first version is that of databases which have never moved: nothing has to be looked up.
        wanted.slot_version <= 1
            || self.state.with_engine(|engine| engine.serves_since(database, wanted.slot_version))
    }

    pub(super) fn answer_follower_read(
        &self,
        database: DatabaseId,
        wanted: ReadBound,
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
        let start = replies.len();
        match self.state.read(database, wanted.slot_version, self.moment(wanted, age), commands, replies) {
            ReadAttempt::Answered(Ok(looked)) => {
                notifications::publish(&self.hub, &looked.effects);
                FollowerReadReply::Done(ReadPoint { index: self.state.index(), age })
            }
            ReadAttempt::Long | ReadAttempt::Answered(Err(ReadError::Long)) => FollowerReadReply::Later,
            // A key falls due, which only the leader can write down. Or these are no reads, which it says.
            ReadAttempt::Answered(Err(_)) | ReadAttempt::Busy | ReadAttempt::Learns => {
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
            let mut replies = Vec::new();
            match self.answer_follower_read(database, wanted, &commands, &mut replies) {
                FollowerReadReply::Done(shown) => Some((replies.into(), shown)),
                FollowerReadReply::Behind => None,
                FollowerReadReply::Later => self.answer_blocking(database, wanted, commands).await,
            }
        }
        .boxed()
    }

    /// Reads what takes long on a thread of its own.
    async fn answer_blocking(
        &self,
        database: DatabaseId,
        wanted: ReadBound,
        commands: Bytes,
    ) -> Option<(Bytes, ReadPoint)> {
        let permit = self.state.fairness().permit(database).await?;
        let age = self.fresh(wanted).filter(|_| self.serves_since(database, wanted))?;
        let turn = self.state.read_aside()?;
        // Nothing is applied while the turn lasts.
        let (index, moment) = (self.state.index(), self.moment(wanted, age));
        let state = Arc::clone(&self.state);
        let read = tokio::task::spawn_blocking(move || {
            let (mut replies, _permit) = (Vec::new(), permit);
            let read = |mode| turn.read(database, wanted.slot_version, moment, mode, &commands, &mut replies);
            let looked = state.fairness().read(database, true, read).ok()?;
            // Only the link to the leader sends a batch in slices.
            deferred::find(&replies).is_none().then_some((replies, looked))
        });
        let (replies, looked) = read.await.ok()??;
        notifications::publish(&self.hub, &looked.effects);
        Some((replies.into(), ReadPoint { index, age }))
    }
}
