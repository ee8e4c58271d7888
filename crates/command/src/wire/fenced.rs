//! Encodes the records with which a restore or a live migration writes to a database that clients cannot: `pass record`.

use meridian_topology::Slot;

use super::{Head, Record, Records, encode};
use crate::EngineCommand;

/// A shard's reply to `HOLD-SLOTS` while the database is closed to clients.
pub const HELD_WHILE_CLOSED: &[u8] = b"+LOADING\r\n";

/// What a record shows to the fence: `token u64`, and for a numbered key `slot u16 | previous u64 | number u64`, all little
/// endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FencePass {
    /// The token of the fence.
    pub token: u64,
    /// Set if the record restores a key that must be written at most once.
    pub key: Option<KeyNumber>,
}

/// The place of a key among those that a restore has for its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyNumber {
    /// The slot of the key.
    pub slot: Slot,
    /// The number of the key that must be restored before it; 0 for none. Those in between have expired.
    pub previous: u64,
    /// Counts from 1.
    pub number: u64,
}

impl FencePass {
    /// Wraps each record of a batch, so that it is executed only while the database's fence has the token. Clients cannot do
    /// this, because the wrapper is an internal command.
    pub fn wrap(self, batch: &[u8]) -> Vec<u8> {
        let mut pass = self.token.to_le_bytes().to_vec();
        if let Some(KeyNumber { slot, previous, number }) = self.key {
            pass.extend(slot.number().to_le_bytes());
            pass.extend([previous, number].map(u64::to_le_bytes).as_flattened());
        }
        let mut wrapped = Vec::with_capacity(batch.len());
        for record in Records::new(batch).flatten() {
            let head = Head { command: EngineCommand::ExecuteFenced, ..record.head };
            encode(&mut wrapped, head, [&pass[..], record.bytes].into_iter());
        }
        wrapped
    }

    fn decode(bytes: &[u8]) -> Option<FencePass> {
        let (token, rest) = bytes.split_first_chunk()?;
        let token = u64::from_le_bytes(*token);
        if rest.is_empty() {
            return Some(FencePass { token, key: None });
        }
        let (slot, rest) = rest.split_first_chunk()?;
        let (previous, number) = rest.split_first_chunk()?;
        let key = KeyNumber {
            slot: Slot::new(u16::from_le_bytes(*slot))?,
            previous: u64::from_le_bytes(*previous),
            number: u64::from_le_bytes(number.try_into().ok()?),
        };
        Some(FencePass { token, key: Some(key) })
    }
}

/// [Wraps](FencePass::wrap) a batch with a token alone.
pub fn fenced(token: u64, batch: &[u8]) -> Vec<u8> {
    FencePass { token, key: None }.wrap(batch)
}

/// Splits a record that [`FencePass::wrap`] has wrapped into its pass and command; `None` for any other record.
#[inline]
pub fn unfenced<'a>(record: &Record<'a>) -> Option<(FencePass, Record<'a>)> {
    let (EngineCommand::ExecuteFenced, [pass, inner]) = (record.head.command, &record.parts[..]) else {
        return None;
    };
    Some((FencePass::decode(pass)?, Records::new(inner).next()?.ok()?))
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
