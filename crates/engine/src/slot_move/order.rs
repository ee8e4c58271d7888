//! Defines the steps of a slot move as they appear in the log, and the shards' replies to them.

use meridian_topology::{ShardId, Slot, SlotRange, all_slots, are_all_slots};

use super::SlotAssignment;
use crate::snapshot::{CorruptSnapshot, Input, put_bytes, put_varint};

/// One step of a move: the argument of `MOVE-SLOTS`, which a shard's leader proposes for the moving database.
/// `version` identifies the move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotMoveOrder<'a> {
    /// Tells the target to start importing slots.
    Expect {
        /// The move's slot version.
        version: u64,
        /// The source shard.
        from: ShardId,
        /// The slots to import.
        runs: Vec<SlotRange>,
        /// Whether the target already serves other slots of the database.
        joins: bool,
    },
    /// Imports into the target a chunk from [`crate::Engine::next_slot_chunk`]. Fails unless it is the next one.
    Import {
        /// The move's slot version.
        version: u64,
        /// The chunk, as the source encoded it.
        chunk: &'a [u8],
    },
    /// Imports a chunk of a logged move, which only older entries have.
    Take {
        /// The move's slot version.
        version: u64,
        /// The chunk, as the source encoded it.
        chunk: &'a [u8],
    },
    /// Imports the last changes into the target, which serves the slots from here on.
    Open {
        /// The move's slot version.
        version: u64,
        /// The source's reply to [`SlotMoveOrder::Close`].
        rest: &'a [u8],
    },
    /// Cancels the move at the target.
    Refuse {
        /// The move's slot version.
        version: u64,
        /// The source shard.
        from: ShardId,
        /// The refused slots.
        runs: Vec<SlotRange>,
        /// Whether the target serves other slots of the database, as in [`SlotMoveOrder::Expect`].
        joins: bool,
    },
    /// Lends the slots at the source. In a logged move, it logs their changes from now on.
    TrackChanges {
        /// The move's slot version.
        version: u64,
        /// The target shard.
        to: ShardId,
        /// The slots that move.
        runs: Vec<SlotRange>,
        /// Changes with lower numbers need not be kept.
        have: u64,
    },
    /// The cutover: the source stops serving the slots, and replies with the state that is not in keys. In a logged move,
    /// that includes the last changes; if too many are left for a brief pause, it keeps serving, and replies with their
    /// size.
    Close {
        /// The move's slot version.
        version: u64,
        /// The target has all changes with lower numbers.
        have: u64,
    },
    /// Tells the source to serve the slots again, after the target has refused them.
    Reopen {
        /// The move's slot version.
        version: u64,
    },
    /// Tells the source to drop the slots, because the target serves them.
    Drop {
        /// The move's slot version.
        version: u64,
        /// Whether the source keeps other slots of the database. If not, all of its state for the database is freed.
        keeps: bool,
    },
    /// Frees some keys of slots that the shard does not own, also those of an import, which then begins again. The reply is
    /// the number of keys left.
    Free,
    /// Starts freeing stray keys, which were written to slots after those had moved away.
    Sweep {
        /// All slots that other shards own.
        runs: Vec<SlotRange>,
    },
    /// Gives a recovered shard these slots, if its log lacks a move that has ended. Like the next one.
    Assign(SlotAssignment),
    /// Closes the moving slots at a recovered source, because the target may have opened them already.
    Suspend {
        /// The move's slot version.
        version: u64,
        /// The target shard.
        to: ShardId,
        /// The slots that move.
        runs: Vec<SlotRange>,
    },
}

/// A shard's reply to an order of a slot move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotMoveReply<'a> {
    /// The order was executed, now or earlier.
    Done,
    /// The slots are closed, and these are the last changes.
    Rest(&'a [u8]),
    /// The order is incomplete: this many bytes of changes are left to copy, or this many keys are left to free.
    Left(u64),
    /// The shard is not, or is no longer, part of this move.
    Refused(&'a [u8]),
}

impl<'a> SlotMoveReply<'a> {
    /// Parses a RESP reply.
    pub fn read(reply: &'a [u8]) -> SlotMoveReply<'a> {
        let line = |reply: &'a [u8]| reply.strip_suffix(b"\r\n");
        match reply.split_first() {
            Some((b'+', _)) => SlotMoveReply::Done,
            Some((b'$', rest)) => {
                let behind = rest.iter().position(|byte| *byte == b'\n').map(|end| &rest[end + 1..]);
                SlotMoveReply::Rest(behind.and_then(line).unwrap_or_default())
            }
            Some((b':', rest)) => {
                let number = line(rest).and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
                SlotMoveReply::Left(number.unwrap_or(u64::MAX))
            }
            _ => SlotMoveReply::Refused(line(reply).unwrap_or(reply)),
        }
    }
}

const EXPECT: u8 = 1;
const TAKE: u8 = 2;
const OPEN: u8 = 3;
const REFUSE: u8 = 4;
const LEND: u8 = 5;
const CLOSE: u8 = 6;
const REOPEN: u8 = 7;
const DROP: u8 = 8;
const EXPECT_MORE: u8 = 9;
const REFUSE_SOME: u8 = 10;
const DROP_SOME: u8 = 11;
const FREE: u8 = 12;
const SWEEP: u8 = 13;
const ASSIGN: u8 = 14;
const SUSPEND: u8 = 15;
const IMPORT: u8 = 16;

impl<'a> SlotMoveOrder<'a> {
    /// The most keys that one [`SlotMoveOrder::Free`] removes. This is part of the format.
    pub const KEYS_FREED: usize = 2000;

    /// Encodes the order as `kind u8 | version`, followed by its other fields.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut begin = |what: u8, version: u64| {
            out.push(what);
            put_varint(&mut out, version);
        };
        match self {
            SlotMoveOrder::Expect { version, from, runs, joins } => {
                begin(if *joins { EXPECT_MORE } else { EXPECT }, *version);
                put_varint(&mut out, from.0.into());
                put_runs(&mut out, runs);
            }
            SlotMoveOrder::Import { version, chunk } => {
                begin(IMPORT, *version);
                put_bytes(&mut out, chunk);
            }
            SlotMoveOrder::Take { version, chunk } => {
                begin(TAKE, *version);
                put_bytes(&mut out, chunk);
            }
            SlotMoveOrder::Open { version, rest } => {
                begin(OPEN, *version);
                put_bytes(&mut out, rest);
            }
            SlotMoveOrder::Refuse { version, from, runs, joins } => {
                let is_whole = are_all_slots(runs) && !joins;
                begin(if is_whole { REFUSE } else { REFUSE_SOME }, *version);
                put_varint(&mut out, from.0.into());
                if !is_whole {
                    out.push(u8::from(*joins));
                    put_runs(&mut out, runs);
                }
            }
            SlotMoveOrder::TrackChanges { version, to, runs, have } => {
                begin(LEND, *version);
                put_varint(&mut out, to.0.into());
                put_runs(&mut out, runs);
                put_varint(&mut out, *have);
            }
            SlotMoveOrder::Close { version, have } => {
                begin(CLOSE, *version);
                put_varint(&mut out, *have);
            }
            SlotMoveOrder::Reopen { version } => begin(REOPEN, *version),
            SlotMoveOrder::Drop { version, keeps } => begin(if *keeps { DROP_SOME } else { DROP }, *version),
            SlotMoveOrder::Free => begin(FREE, 0),
            SlotMoveOrder::Sweep { runs } => {
                begin(SWEEP, 0);
                put_runs(&mut out, runs);
            }
            SlotMoveOrder::Assign(SlotAssignment { runs, version, settled }) => {
                begin(ASSIGN, *version);
                put_varint(&mut out, *settled);
                put_runs(&mut out, runs);
            }
            SlotMoveOrder::Suspend { version, to, runs } => {
                begin(SUSPEND, *version);
                put_varint(&mut out, to.0.into());
                put_runs(&mut out, runs);
            }
        }
        out
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<SlotMoveOrder<'a>, CorruptSnapshot> {
        let mut input = Input::new(bytes);
        let what = input.byte()?;
        let version = input.varint()?;
        let order = match what {
            EXPECT | EXPECT_MORE => {
                let from = shard(&mut input)?;
                let runs = runs(&mut input)?;
                SlotMoveOrder::Expect { version, from, runs, joins: what == EXPECT_MORE }
            }
            IMPORT => SlotMoveOrder::Import { version, chunk: input.bytes()? },
            TAKE => SlotMoveOrder::Take { version, chunk: input.bytes()? },
            OPEN => SlotMoveOrder::Open { version, rest: input.bytes()? },
            REFUSE => {
                let from = shard(&mut input)?;
                let runs = vec![all_slots()];
                SlotMoveOrder::Refuse { version, from, runs, joins: false }
            }
            REFUSE_SOME => {
                let from = shard(&mut input)?;
                let joins = input.byte()? != 0;
                SlotMoveOrder::Refuse { version, from, runs: runs(&mut input)?, joins }
            }
            LEND => {
                let to = shard(&mut input)?;
                let runs = runs(&mut input)?;
                SlotMoveOrder::TrackChanges { version, to, runs, have: input.varint()? }
            }
            CLOSE => SlotMoveOrder::Close { version, have: input.varint()? },
            REOPEN => SlotMoveOrder::Reopen { version },
            DROP | DROP_SOME => SlotMoveOrder::Drop { version, keeps: what == DROP_SOME },
            FREE => SlotMoveOrder::Free,
            SWEEP => SlotMoveOrder::Sweep { runs: runs(&mut input)? },
            ASSIGN => SlotMoveOrder::Assign(SlotAssignment {
                version,
                settled: input.varint()?,
                runs: runs(&mut input)?,
            }),
            SUSPEND => SlotMoveOrder::Suspend { version, to: shard(&mut input)?, runs: runs(&mut input)? },
            _ => return Err(CorruptSnapshot::Malformed),
        };
        if input.is_empty() { Ok(order) } else { Err(CorruptSnapshot::Malformed) }
    }
}

/// Whether an encoded order frees all keys of a database.
pub(crate) fn empties(order: &[u8]) -> bool {
    matches!(order.first(), Some(&(REFUSE | REFUSE_SOME | DROP)))
}

pub(crate) fn shard(input: &mut Input<'_>) -> Result<ShardId, CorruptSnapshot> {
    u32::try_from(input.varint()?).map(ShardId).map_err(|_| CorruptSnapshot::Malformed)
}

pub(crate) fn put_runs(out: &mut Vec<u8>, runs: &[SlotRange]) {
    put_varint(out, runs.len() as u64);
    for SlotRange { first, last } in runs {
        out.extend_from_slice(&first.number().to_le_bytes());
        out.extend_from_slice(&last.number().to_le_bytes());
    }
}

pub(crate) fn runs(input: &mut Input<'_>) -> Result<Vec<SlotRange>, CorruptSnapshot> {
    let mut runs = Vec::new();
    for _ in 0..input.varint()? {
        let mut slot = || Slot::new(u16::from_le_bytes(input.array()?)).ok_or(CorruptSnapshot::Malformed);
        runs.push(SlotRange { first: slot()?, last: slot()? });
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_read_back_and_cut_ones_are_refused() {
        let version = 300;
        let shard = ShardId(7);
        let runs = vec![all_slots()];
        let orders = [
            SlotMoveOrder::Expect { version, from: shard, runs: runs.clone(), joins: false },
            SlotMoveOrder::Expect { version, from: shard, runs: runs.clone(), joins: true },
            SlotMoveOrder::Import { version, chunk: b"abc" },
            SlotMoveOrder::Take { version, chunk: b"abc" },
            SlotMoveOrder::Open { version, rest: b"" },
            SlotMoveOrder::Refuse { version, from: shard, runs: runs.clone(), joins: false },
            SlotMoveOrder::Refuse { version, from: shard, runs: runs.clone(), joins: true },
            SlotMoveOrder::Assign(SlotAssignment { runs: runs.clone(), version, settled: 301 }),
            SlotMoveOrder::Suspend { version, to: shard, runs: runs.clone() },
            SlotMoveOrder::TrackChanges { version, to: shard, runs, have: 9 },
            SlotMoveOrder::Close { version, have: 1 << 40 },
            SlotMoveOrder::Reopen { version },
            SlotMoveOrder::Drop { version, keeps: false },
            SlotMoveOrder::Drop { version, keeps: true },
            SlotMoveOrder::Free,
        ];
        for order in orders {
            let bytes = order.encode();
            assert_eq!(SlotMoveOrder::decode(&bytes), Ok(order));
            assert!((0..bytes.len()).all(|cut| SlotMoveOrder::decode(&bytes[..cut]).is_err()));
        }
    }

    #[test]
    fn replies_are_answers() {
        assert_eq!(SlotMoveReply::read(b"+OK\r\n"), SlotMoveReply::Done);
        assert_eq!(SlotMoveReply::read(b"$4\r\na\r\nb\r\n"), SlotMoveReply::Rest(b"a\r\nb"));
        assert_eq!(SlotMoveReply::read(b":17\r\n"), SlotMoveReply::Left(17));
        assert_eq!(SlotMoveReply::read(b"-ERR no\r\n"), SlotMoveReply::Refused(b"-ERR no"));
    }
}
