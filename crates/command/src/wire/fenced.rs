//! Encodes the records with which a restore or a live migration writes to a database that clients cannot: `token record`.

use super::{Head, Record, Records, encode};
use crate::EngineCommand;

/// A shard's reply to `HOLD-SLOTS` while the database is closed to clients.
pub const HELD_WHILE_CLOSED: &[u8] = b"+LOADING\r\n";

/// Wraps each record of a batch, so that it is executed only while the database's fence is closed with `token`.
/// Clients cannot do this, because the wrapper is an internal command.
pub fn fenced(token: u64, batch: &[u8]) -> Vec<u8> {
    let mut wrapped = Vec::with_capacity(batch.len());
    for record in Records::new(batch).flatten() {
        let head = Head { command: EngineCommand::ExecuteFenced, ..record.head };
        encode(&mut wrapped, head, [&token.to_le_bytes(), record.bytes].into_iter());
    }
    wrapped
}

/// Splits a record that [`fenced()`] has wrapped into its token and command; `None` for any other record.
#[inline]
pub fn unfenced<'a>(record: &Record<'a>) -> Option<(u64, Record<'a>)> {
    let (EngineCommand::ExecuteFenced, [token, inner]) = (record.head.command, &record.parts[..]) else {
        return None;
    };
    Some((u64::from_le_bytes((*token).try_into().ok()?), Records::new(inner).next()?.ok()?))
}

/// Whether a command needs a fencing token while its database is closed. The others neither read nor change its data.
pub fn needs_token(command: EngineCommand) -> bool {
    use EngineCommand as C;
    !command.spec().is_internal()
        || matches!(
            command,
            C::ExecuteAll
                | C::ExecuteOnce
                | C::RestorePiece
                | C::SetCatalog
                | C::RestoreCatalog
                | C::UnlinkDocuments
                | C::Follow
                | C::FollowBegin
                | C::FlushSlots
                | C::TxPrepare
                | C::TxVersion
                | C::TxFirst
        )
}
