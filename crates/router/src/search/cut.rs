//! Makes the parts of a query those of one moment, so that it is strictly serializable with transactions over shards.
//!
//! As in a cut of keys, a second round checks that no document has changed since the first. It waits for prepared
//! transactions, so one that any part has seen is in all. A query that fails twice runs in a [pause](super::pause).

use std::time::Duration;

use meridian_command::ReplyError;
use meridian_rt::{Retry, clock::Instant};
use meridian_search::{IndexPoint, Operation, ShardReply};

use super::{Asked, BACKOFF, SearchClient, pause::PAUSE_MIN};

/// After this many cuts, a query pauses its database.
const CUTS_MAX: u32 = 2;
/// A pause may last so many times as long as the query's last run. That doubles whenever one has lapsed.
const PAUSE_FACTOR: u32 = 4;

/// The runs of a query that were not of one moment.
#[derive(Debug, Default)]
pub(super) struct FailedCuts {
    count: u32,
    last_took: Duration,
}

impl SearchClient<'_> {
    /// Whether the shards must answer from one moment.
    pub(super) fn needs_cut(&self, operation: Operation) -> bool {
        use Operation as O;
        let table = self.router.table();
        matches!(operation, O::Search | O::Aggregate | O::Hybrid | O::TagValues)
            && table.cross_shard(self.database).has_transactions()
            && self.freshness.is_none_or(|freshness| !freshness.allows_follower())
    }

    /// Asks the leaders of all shards. Returns no answers if all have a result, but not of one moment.
    pub(super) async fn ask_at_one_moment(
        &self,
        operation: Operation,
        args: &[&[u8]],
        failed: &mut FailedCuts,
        deadline: Instant,
    ) -> Result<Vec<(Asked, ShardReply)>, ReplyError> {
        let pause = match failed.count.checked_sub(CUTS_MAX) {
            None => None,
            Some(lapsed) => {
                let needed = (failed.last_took * PAUSE_FACTOR).max(PAUSE_MIN) * (1 << lapsed.min(5));
                Some(self.router.pause(self.database, needed, deadline).await?)
            }
        };
        let begun = Instant::now();
        let answers = self.ask_once(operation, args, false, usize::MAX).await?;
        if answers.len() == 1 || !answers.iter().all(|(_, reply)| matches!(reply, ShardReply::Done(..))) {
            return Ok(answers);
        }
        failed.last_took = begun.elapsed();
        let is_one_moment = match pause {
            Some(pause) => {
                answers.iter().all(|(shard, _)| shard.point.lock == IndexPoint::name_of(pause.lock))
            }
            None => self.is_unchanged(&args[..1], &answers, deadline).await?,
        };
        if is_one_moment {
            return Ok(answers);
        }
        failed.count += 1;
        self.router.transaction_counts.note_retry(self.database);
        Ok(Vec::new())
    }

    async fn is_unchanged(
        &self,
        name: &[&[u8]],
        answers: &[(Asked, ShardReply)],
        deadline: Instant,
    ) -> Result<bool, ReplyError> {
        let mut retry = Retry::until(BACKOFF, deadline);
        let again = loop {
            let again = self.ask_once(Operation::Version, name, false, usize::MAX).await?;
            let is_busy = again.iter().any(|(_, reply)| matches!(reply, ShardReply::Later(_)));
            if !is_busy || retry.wait().await.is_err() {
                break again;
            }
        };
        Ok(again.len() == answers.len()
            && answers.iter().zip(&again).all(|((first, _), (second, reply))| {
                matches!(reply, ShardReply::Done(..))
                    && first.slot_version == second.slot_version
                    && first.point.lasts_until(second.point)
            }))
    }
}
