//! Makes the parts of a query those of one moment, so that it is strictly serializable with transactions over shards.
//!
//! In a first round, each shard begins to watch its documents. The query is the second, and counts only if no shard has had a
//! change since then that could affect its part. All parts are then those of the moment between the rounds, however long the
//! query takes. It waits for prepared transactions, so one that any part has seen is in all. A query that fails twice begins
//! in a [pause](super::pause).

use std::{pin::pin, time::Duration};

use meridian_command::ReplyError;
use meridian_rt::clock::Instant;
use meridian_search::{IndexPoint, Operation, ShardReply, WordCounts};
use tokio::time::timeout;

use super::{
    Asked, Question, Round, SearchClient,
    pause::{Held, PAUSE_MIN},
};

/// After this many cuts, a query pauses its database. One that is longer than such a pause does so at once.
pub(super) const CUTS_MAX: u32 = 2;
/// The shards may take so many times as long to begin a query as to answer its first round, and at least this long.
const BEGIN_FACTOR: u32 = 4;
const BEGIN_MIN: Duration = Duration::from_millis(50);
/// A pause may last so many times as long as the query's last run. That doubles whenever one has lapsed.
pub(super) const PAUSE_FACTOR: u32 = 4;

pub(super) type Answers = Vec<(Asked, ShardReply)>;

/// The runs of a query that were not of one moment.
#[derive(Debug, Default)]
pub(super) struct FailedCuts {
    count: u32,
    last_took: Duration,
}

fn are_done(answers: &Answers) -> bool {
    answers.iter().all(|(_, reply)| matches!(reply, ShardReply::Done(..)))
}

/// Whether a shard has had a watched change that matters.
pub(super) fn has_changed(answers: &Answers) -> bool {
    answers
        .iter()
        .any(|(_, reply)| matches!(reply, ShardReply::Later(error) if *error == ShardReply::CHANGED))
}

/// The arguments that count the words of a query if it scores them, and otherwise those of an empty one. The last is `number`.
pub(super) fn counting_args<'a>(question: Question<'a>, number: &'a mut [u8; 1]) -> Vec<&'a [u8]> {
    let Question { operation, args, scores_words, .. } = question;
    let empty = [args[0], b""];
    let (operation, args) = if scores_words { (operation, args) } else { (Operation::Search, &empty[..]) };
    *number = [operation as u8];
    [args, &[number]].concat()
}

impl SearchClient<'_> {
    /// Asks all shards, with the words of all and from one moment where that is needed. Returns no answers if they are not of
    /// one moment.
    pub(super) async fn ask_all(
        &self,
        round: Round<'_>,
        failed: &mut FailedCuts,
    ) -> Result<Answers, ReplyError> {
        let Round { question, table, .. } = round;
        if let Some(since) = question.since {
            return self.ask_watched(round, since).await;
        } else if question.operation == Operation::CountWords {
            return self.ask_once(Round { may_follow: false, watch: &|_| 1, ..round }, usize::MAX).await;
        }
        let needs_cut = self.needs_cut(round);
        if table.owners(self.database).len() == 1 || !(needs_cut || question.scores_words) {
            return self.ask_once(round, usize::MAX).await;
        }
        let is_watched = needs_cut && failed.count < CUTS_MAX;
        let begun = Instant::now();
        let first = self.ask_first(round, is_watched).await?;
        if !are_done(&first) {
            return Ok(first);
        }
        let to_begin = (begun.elapsed() * BEGIN_FACTOR).max(BEGIN_MIN);
        let points: Vec<IndexPoint> = first.iter().map(|(shard, _)| shard.point).collect();
        let counts = first.into_iter().filter_map(|(_, reply)| match reply {
            ShardReply::Done(counts, _) if question.scores_words => Some(counts),
            _ => None,
        });
        let sums = WordCounts::sum(counts.collect());
        let watch = |at: usize| if is_watched { points[at].version } else { 0 };
        let round = Round { word_counts: WordCounts(&sums), watch: &watch, ..round };
        let begun = Instant::now();
        let (answers, is_one_moment) = if needs_cut && !is_watched {
            self.ask_in_pause(round, failed, to_begin).await?
        } else {
            let answers = self.ask_once(round, usize::MAX).await?;
            let is_one_moment = !needs_cut || !has_changed(&answers);
            (answers, is_one_moment)
        };
        if is_one_moment {
            return Ok(answers);
        }
        failed.last_took = begun.elapsed();
        failed.count = (failed.count + 1).max(if failed.last_took > to_begin { CUTS_MAX } else { 0 });
        self.router.transaction_counts.note_retry(self.database);
        Ok(Vec::new())
    }

    /// Whether the shards must answer from one moment.
    fn needs_cut(&self, Round { question, table, .. }: Round<'_>) -> bool {
        use Operation as O;
        matches!(question.operation, O::Search | O::Aggregate | O::Hybrid | O::TagValues)
            && table.cross_shard(self.database).has_transactions()
            && self.freshness.is_none_or(|freshness| !freshness.allows_follower())
    }

    async fn ask_first(&self, round: Round<'_>, is_watched: bool) -> Result<Answers, ReplyError> {
        let number = &mut [0];
        let args = counting_args(round.question, number);
        let question = Question { operation: Operation::CountWords, args: &args, ..round.question };
        self.ask_once(Round { question, watch: &|_| is_watched.into(), ..round }, usize::MAX).await
    }

    /// Also returns whether all shards have begun within the pause. The first pause ends after the time `to_begin`, and a
    /// later one with the answers.
    async fn ask_in_pause(
        &self,
        round: Round<'_>,
        failed: &FailedCuts,
        to_begin: Duration,
    ) -> Result<(Answers, bool), ReplyError> {
        let lapsed = failed.count - CUTS_MAX;
        let needed = (failed.last_took * PAUSE_FACTOR).max(PAUSE_MIN) * (1 << lapsed.min(5));
        let pause = self.router.pause(self.database, Held::All, needed, round.deadline).await?;
        let lock = IndexPoint::name_of(pause.lock);
        let mut asked = pin!(self.ask_once(round, usize::MAX));
        let early = timeout(if lapsed == 0 { to_begin } else { needed }, &mut asked).await;
        drop(pause);
        let answers = match early {
            Ok(answers) => answers?,
            Err(_) => asked.await?,
        };
        let is_one_moment = !are_done(&answers) || answers.iter().all(|(shard, _)| shard.point.lock == lock);
        Ok((answers, is_one_moment))
    }
}
