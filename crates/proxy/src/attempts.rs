//! Takes the steps of an [`Attempt`] that no write carries: those of a retry, before any of its commands runs.
//!
//! A first attempt is noted at any one shard of the database, so a retry asks all of them.

use std::time::Duration;

use futures_util::future::try_join_all;
use meridian_command::{
    EngineCommand, Protocol, ReplyError,
    wire::{self, Attempt, AttemptStep, ExecutionMode, Head},
};
use meridian_router::{ShardCall, with_deadline};
use meridian_rt::{Backoff, Retry};

use crate::DatabaseState;

/// The pauses until the routes reflect a slot move.
const MOVE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

/// Takes the step of an attempt at the shards.
///
/// # Errors
/// Fails if a shard refuses it or does not answer.
pub(crate) async fn admit(db: &DatabaseState, attempt: Attempt) -> Result<(), ReplyError> {
    let router = &db.process.router;
    let deadline = router.deadline();
    let mut retry = Retry::until(MOVE_BACKOFF, deadline);
    loop {
        let steps = async {
            // A claim that only some shards grant would refuse a part of a later request.
            if attempt.step != AttemptStep::First && router.table().owners(db.id).len() > 1 {
                ask(db, Attempt { step: AttemptStep::Look, ..attempt }).await?;
            }
            ask(db, attempt).await
        };
        match with_deadline(deadline, steps).await {
            Err(error) if error == ReplyError::TRANSACTION_MOVED && retry.wait().await.is_ok() => {}
            outcome => return outcome,
        }
    }
}

/// Asks the shards of the current routes. One that has lost slots since then fails with `TRANSACTION_MOVED`.
async fn ask(db: &DatabaseState, attempt: Attempt) -> Result<(), ReplyError> {
    let router = &db.process.router;
    let table = router.table();
    let head = Head { command: EngineCommand::Answer, protocol: Protocol::Resp2, db_index: 0 };
    let manner = ExecutionMode { attempt: Some(attempt), ..ExecutionMode::default() };
    let record = wire::record_as(head, manner, &[b"+OK\r\n"]);
    let count = if attempt.step == AttemptStep::First { 1 } else { usize::MAX };
    let links: Vec<_> = table.owners(db.id).take(count).map(|link| table.link(link)).collect();
    if links.is_empty() {
        return Err(ReplyError::NO_MAP);
    }
    let mut calls = Vec::new();
    for link in links {
        let call = ShardCall::encoded(db.id, true, 1, record.clone());
        let replies = router.execute(link, call.planned_at(table.version_on(db.id, link.shard())));
        calls.push(async { ReplyError::from_reply(replies.await?.first()?).map_or(Ok(()), Err) });
    }
    try_join_all(calls).await.map(drop)
}
