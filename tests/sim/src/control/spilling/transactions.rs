//! A transaction over two shards is prepared, its key leaves the victim's memory, the victim restarts, and the commit arrives.

use futures_util::FutureExt;
use meridian_resp::Value;
use meridian_rt::simulation::Step;
use meridian_topology::{NodeId, SlotRange, slot_of};

use super::{
    CRAMPED_BYTES, HOSTS, ROOMY, Run, check,
    clients::{calls, key, lines},
    gates::Hold,
};
use crate::invariants::Violation;

/// The key whose slot is on the second shard.
pub(super) const FAR_KEY: &str = "{a}far";

/// Moves the slot of [`FAR_KEY`] to the second shard, and lets the victim's peer lead that.
pub(super) async fn span_shards(run: &Run) -> Result<(), Violation> {
    let slot = slot_of(FAR_KEY.as_bytes());
    let slots = SlotRange { first: slot, last: slot };
    run.begin_move(slots).await?;
    run.until_moved(slots).await?;
    run.execute(&format!("SET {FAR_KEY} 0")).await?;
    run.lead(run.second_shard(), run.peer).await
}

/// A transaction that is prepared on the first shard. It cannot be decided, because the second does not apply its part.
pub(super) struct Prepared<F> {
    lines: Vec<String>,
    replies: F,
    holds: [Hold; 2],
}

pub(super) fn is_prepared(run: &Run, host: NodeId) -> bool {
    run.inspect(host, |engine| engine.has_prepared_writes(run.database)) == Some(true)
}

/// Prepares a transaction with these commands on keys of the first shard. The victim must not lead the second.
pub(super) async fn prepare(
    run: &Run,
    pipeline: &str,
) -> Result<Prepared<impl Future<Output = Result<Vec<Value>, Violation>> + Unpin + use<>>, Violation> {
    let holds = [ROOMY, run.peer].map(|host| run.world.gates.hold(host, run.second_shard(), Step::Apply));
    let pipeline = format!("{pipeline}; APPEND {FAR_KEY} +");
    let replies = Box::pin(run.send(ROOMY, calls(&lines(&format!("MULTI; {pipeline}; EXEC")))));
    run.until("the transaction is prepared", || HOSTS.into_iter().all(|host| is_prepared(run, host))).await?;
    Ok(Prepared { lines: lines(&pipeline), replies, holds })
}

impl<F: Future<Output = Result<Vec<Value>, Violation>> + Unpin> Prepared<F> {
    /// Checks that it is still undecided, lets it commit, and judges its replies.
    pub(super) async fn commit(mut self, run: &Run) -> Result<(), Violation> {
        let early = (&mut self.replies).now_or_never();
        let is_undecided = early.is_none() && is_prepared(run, run.victim);
        check("the transaction is still prepared", is_undecided, format!("{early:?}"))?;
        drop(self.holds);
        let replies = self.replies.await?;
        let results =
            replies.last().and_then(Value::as_array).filter(|results| results.len() == self.lines.len());
        let results =
            results.ok_or_else(|| Violation::new("the transaction commits", format!("{replies:?}")))?;
        run.judge(ROOMY, &self.lines, results)
    }
}

pub(super) async fn restart_while_prepared(run: &Run) -> Result<String, Violation> {
    span_shards(run).await?;
    let leaders = [ROOMY, run.victim];
    for leader in leaders {
        run.lead(run.shard, leader).await?;
        run.lead(run.second_shard(), run.peer).await?;
        run.fill(0..4, CRAMPED_BYTES as usize).await?;
        run.spill().await?;
        let prepared =
            prepare(run, &format!("APPEND {} tail; DEL {}; GET {}", key(0), key(1), key(2))).await?;
        let are_cold =
            || is_prepared(run, run.victim) && (0..3).all(|number| run.is_cold(run.victim, &key(number)));
        let index = run.index();
        run.until("the locked keys leave memory", || run.seek_checkpoint(run.victim, index) && are_cold())
            .await?;
        run.restart(run.victim).await?;
        run.until("the locked keys are cold after the restart", are_cold).await?;
        prepared.commit(run).await?;
        run.verify().await?;
    }
    Ok(format!("{} commits after a restart", leaders.len()))
}
