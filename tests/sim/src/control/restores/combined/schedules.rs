//! An order of prepares whose mishandling no client would see, because the resolvers end a deadlock too.

use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, ParticipantReply, PrepareHead, PrepareKind, TransactionId},
};
use meridian_router::ShardCall;
use meridian_rt::clock::wall_ms;

use super::{Run, TENANT};
use crate::invariants::Violation;

/// Keys of the first and the last shard.
const KEYS: [&str; 2] = ["{b}contested", "{a}contested"];

/// Two transactions lock two shards in opposite orders. The younger must not wait. Both are left to the resolvers.
pub(super) async fn opposite_orders(run: &Run) -> Result<(), Violation> {
    let now_ms = wall_ms();
    let [older, younger] =
        [0, 1].map(|number| TransactionId { age_ms: now_ms + number, number, expires_ms: now_ms + 60_000 });
    let first = tokio::join!(prepare(run, older, KEYS[0]), prepare(run, younger, KEYS[1]));
    match [first.0, first.1, prepare(run, younger, KEYS[0]).await] {
        [Ok(true), Ok(true), Ok(false)] => Ok(()),
        other => Err(Violation::new("a transaction waits only for younger ones", format!("{other:?}"))),
    }
}

/// Whether the key's shard has prepared, or is busy. Any other reply is an error.
async fn prepare(run: &Run, id: TransactionId, key: &str) -> Result<bool, ReplyError> {
    let table = run.router.table();
    let shards = table.owners(TENANT).map(|link| table.link(link).shard()).collect();
    let head =
        PrepareHead { id, kind: PrepareKind::Commands, patience_ms: 1000, epoch: table.epoch().0, shards };
    let delete = wire::record(EngineCommand::Del, &[key.as_bytes()]);
    let record = wire::record(EngineCommand::TxPrepare, &[&[], &delete, &head.encode(), &[]]);
    let link = table.link(table.owner_of_key(TENANT, key.as_bytes()).ok_or(ReplyError::NO_MAP)?);
    let call =
        ShardCall::encoded(TENANT, true, 1, record.into()).planned_at(table.version_on(TENANT, link.shard()));
    let replies = run.router.execute(link, call).await?;
    let reply = replies.first()?;
    match ParticipantReply::decode(reply) {
        Some(ParticipantReply::Prepared(..)) => Ok(true),
        Some(ParticipantReply::Busy) => Ok(false),
        _ => Err(ReplyError::from_text(format!("ERR {}", reply.escape_ascii()))),
    }
}
