//! Gives the queries of a transaction one moment, as a [cut](super::cut) does for the parts of a query.
//!
//! All queries begin to [watch](SearchClient::watch), then the transaction's other commands read, and then the queries run. If no
//! change since its watch could affect any of them, all results are those of the moment of that read. Otherwise everything is
//! [repeated](Attempts), so the transaction must not write.

use std::sync::Arc;

use meridian_command::ReplyError;
use meridian_rt::{Retry, clock::Instant};
use meridian_search::{Operation, ShardReply, WordCounts};
use meridian_topology::{DatabaseId, Feature};

use super::{
    Asked, BACKOFF, Question, Round, SearchClient,
    cut::{Answers, CUTS_MAX, PAUSE_FACTOR, counting_args, has_changed},
    pause::{Held, PAUSE_MIN, Pause},
};
use crate::Router;

/// The watches of all shards for one query. They end with it, or after some seconds.
#[derive(Debug)]
pub struct Watch {
    shards: Vec<Asked>,
    word_counts: Vec<[u8; 8]>,
}

impl SearchClient<'_> {
    /// Begins to watch the documents for a query, which then names the result in [`Question::since`]. `None` if there is no
    /// such index.
    ///
    /// # Errors
    /// Like [`SearchClient::ask`].
    pub async fn watch(
        &self,
        question: Question<'_>,
        deadline: Instant,
    ) -> Result<Option<Watch>, ReplyError> {
        let number = &mut [0];
        let args = counting_args(question, number);
        let parts = self.ask(&Question::plain(Operation::CountWords, &args), deadline).await?;
        Ok(parts.map(|parts| Watch {
            shards: parts.shards,
            word_counts: if question.scores_words { WordCounts::sum(parts.values) } else { Vec::new() },
        }))
    }

    /// Asks the leaders that have the watches.
    pub(super) async fn ask_watched(&self, round: Round<'_>, since: &Watch) -> Result<Answers, ReplyError> {
        // No shard has a watch with the highest number.
        let watch = |at: usize| since.shards.get(at).map_or(u64::MAX, |shard| shard.point.version);
        let word_counts = WordCounts(&since.word_counts);
        let round = Round { may_follow: false, word_counts, watch: &watch, ..round };
        let answers = self.ask_once(round, usize::MAX).await?;
        let slots = |shard: &Asked| (shard.link.shard(), shard.slot_version);
        let has_moved = !answers.iter().map(|(shard, _)| slots(shard)).eq(since.shards.iter().map(slots));
        if has_moved || has_changed(&answers) { Err(ShardReply::CHANGED) } else { Ok(answers) }
    }
}

/// The attempts of a transaction to find one moment.
#[derive(Debug)]
pub struct Attempts {
    retry: Retry,
    failed: u32,
    /// When the present one began.
    begun: Instant,
    pause: Option<Pause>,
}

impl Attempts {
    /// After [`CUTS_MAX`] of them have failed, each pauses the writes of its database.
    pub fn until(deadline: Instant) -> Attempts {
        let retry = Retry::until(BACKOFF, deadline);
        Attempts { retry, failed: 0, begun: Instant::now(), pause: None }
    }

    /// Waits for the next attempt after a change.
    ///
    /// # Errors
    /// If the time is over.
    pub async fn repeat(&mut self, router: &Arc<Router>, database: DatabaseId) -> Result<(), ReplyError> {
        let needed = (self.begun.elapsed() * PAUSE_FACTOR).max(PAUSE_MIN);
        self.pause = None;
        self.failed += 1;
        self.retry.wait().await.map_err(|_| ShardReply::CHANGED)?;
        router.transaction_counts.note_retry(database);
        if self.failed >= CUTS_MAX && router.table().format().has(Feature::WritePauses) {
            // The watches decide, so an attempt can do without the lock.
            self.pause = router
                .pause(database, Held::Writes, needed, Instant::now() + self.retry.remaining())
                .await
                .ok();
        }
        self.begun = Instant::now();
        Ok(())
    }
}
