//! Decides which requests for a shard the role `backup` may send. None of them changes data.

use meridian_command::{
    EngineCommand,
    wire::{self, PrepareHead, PrepareKind, Record, Records, TransactionOrder},
};
use meridian_proto::exec::ExecRequest;
use meridian_router::is_export_lock;

/// A shard ends the lock of an export after at most this many milliseconds.
const LOCK_MS_MAX: u64 = 10_000;

/// Whether a request only probes for the leader, reads the replicated settings, or locks a database for an export.
pub(super) fn permits(request: &ExecRequest) -> bool {
    // The last piece of a split request would bring the commands of the earlier ones along.
    let is_whole = (request.count, request.offset, request.rest) == (1, 0, 0);
    let is_permitted = match request.session {
        0 => request.count == 0 || is_whole && request.commands == wire::record(EngineCommand::Settings, &[]),
        _ => is_whole && is_step_of_lock(&request.commands),
    };
    is_permitted && !request.awaits && request.tracking == 0
}

/// Whether `commands` are one record: the lock, its release, or the no-op that replaces either after a timeout. Both name
/// the id of an export, because a prepare also ends the earlier attempts of its transaction.
fn is_step_of_lock(commands: &[u8]) -> bool {
    let is_only = |call: &Record<'_>| call.bytes.len() == commands.len();
    let Some(call) = Records::new(commands).flatten().next().filter(is_only) else { return false };
    match (call.head.command, call.args().as_slice()) {
        (EngineCommand::TxPrepare, [[], records, head, []]) => {
            let is_lock = |head: PrepareHead| {
                is_export_lock(head.id)
                    && head.kind == PrepareKind::ExclusiveLocks
                    && head.patience_ms <= LOCK_MS_MAX
            };
            wire::record(EngineCommand::Dbsize, &[]) == *records
                && PrepareHead::decode(head).is_some_and(is_lock)
        }
        (EngineCommand::TxOrder, [order]) => {
            matches!(TransactionOrder::decode(order), Some(TransactionOrder::Abort(id)) if is_export_lock(id))
        }
        (EngineCommand::RenewWaiters, [[], []]) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use meridian_command::wire::TransactionId;

    use super::*;

    #[test]
    fn a_short_lock_is_permitted_but_no_write() {
        let id = TransactionId { age_ms: 1, number: 3, expires_ms: 3 };
        let of_client = TransactionId { number: 2, ..id };
        let prepare = |id, command, kind, patience_ms| {
            let head = PrepareHead { id, kind, patience_ms, epoch: 1, shards: Vec::new() };
            wire::record(EngineCommand::TxPrepare, &[&[], &wire::record(command, &[]), &head.encode(), &[]])
        };
        let order = |order: TransactionOrder| wire::record(EngineCommand::TxOrder, &[&order.encode()]);
        let lock = prepare(id, EngineCommand::Dbsize, PrepareKind::ExclusiveLocks, 100);
        assert!(is_step_of_lock(&lock) && is_step_of_lock(&order(TransactionOrder::Abort(id))));
        for refused in [
            prepare(id, EngineCommand::Flushall, PrepareKind::ExclusiveLocks, 100),
            prepare(id, EngineCommand::Dbsize, PrepareKind::Commands, 100),
            prepare(id, EngineCommand::Dbsize, PrepareKind::ExclusiveLocks, u64::MAX),
            prepare(of_client, EngineCommand::Dbsize, PrepareKind::ExclusiveLocks, 100),
            order(TransactionOrder::Abort(of_client)),
            order(TransactionOrder::ListPrepared),
            [lock, wire::record(EngineCommand::Flushall, &[])].concat().into(),
        ] {
            assert!(!is_step_of_lock(&refused), "{refused:?}");
        }
    }
}
