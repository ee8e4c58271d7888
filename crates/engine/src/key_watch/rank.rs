//! The place of a blocked client among those that wait for a key, which it keeps when it has to block again on another shard.
//!
//! A shard gives the proxy a record to resend if the shard forgets the client. Since format 5 that record holds the
//! rank. It has the form of a command under an empty idempotency key, which no client can give: so proxies of all versions
//! find the keys in it.

use meridian_command::{
    EngineCommand,
    wire::{self, Head, Record, Records},
};

/// Lower ranks are served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// The log's time when the client first blocked.
    pub(crate) since_ms: u64,
    /// Its number on that shard.
    pub(crate) number: u64,
}

impl Rank {
    /// The record of a blocking command with this rank.
    pub(crate) fn wrap(self, head: Head, record: &[u8]) -> Vec<u8> {
        let (mut wrapped, rank) = (Vec::new(), [self.since_ms, self.number].map(u64::to_le_bytes));
        let head = Head { command: EngineCommand::ExecuteOnce, ..head };
        wire::encode(&mut wrapped, head, [&[], rank.as_flattened(), record].into_iter());
        wrapped
    }

    /// The rank and the command of such a record; `None` for any other record.
    #[inline]
    pub(crate) fn unwrap<'a>(record: &Record<'a>) -> Option<(Rank, Record<'a>)> {
        if record.head.command != EngineCommand::ExecuteOnce {
            return None;
        }
        let [[], rank, _] = record.args().as_slice() else { return None };
        let ([since_ms, number], []) = rank.as_chunks() else { return None };
        let rank = Rank { since_ms: u64::from_le_bytes(*since_ms), number: u64::from_le_bytes(*number) };
        Some((rank, wire::without_key(record.clone())))
    }

    /// The rank that an encoded record holds.
    pub(super) fn of(record: &[u8]) -> Option<Rank> {
        Some(Rank::unwrap(&Records::new(record).next()?.ok()?)?.0)
    }
}
