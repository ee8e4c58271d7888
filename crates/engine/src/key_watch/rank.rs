//! Defines a blocked client's position in a key's queue, which it keeps when it has to block again on another shard.
//!
//! A shard gives the proxy a command record to resend if the shard forgets the client. That record contains the rank. It
//! is encoded as a command with an empty idempotency key, which no client can supply, so that proxies of all versions can
//! find the keys in it.

use meridian_command::{
    EngineCommand,
    wire::{self, Head, Record, Records},
};

/// Whether the first of `commands` is a blocking command that a proxy resends after a shard has forgotten its client.
pub fn is_resent(commands: &[u8]) -> bool {
    Rank::of(commands).is_some()
}

/// A blocked client's queue position. Lower ranks are served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// The log time at which the client first blocked.
    pub(crate) since_ms: u64,
    /// The waiter's number on the shard where it first blocked.
    pub(crate) number: u64,
}

impl Rank {
    /// Wraps the record of a blocking command together with this rank.
    pub(crate) fn wrap(self, head: Head, record: &[u8]) -> Vec<u8> {
        let mut wrapped = Vec::new();
        let rank = [self.since_ms, self.number].map(u64::to_le_bytes);
        let head = Head { command: EngineCommand::ExecuteOnce, ..head };
        wire::encode(&mut wrapped, head, [&[], rank.as_flattened(), record].into_iter());
        wrapped
    }

    /// Splits a wrapped record into its rank and command; `None` for any other record.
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
