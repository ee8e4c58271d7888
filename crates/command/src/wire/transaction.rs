//! Encodes the messages of the commit protocol for transactions over several shards. Numbers are u64, little endian.
//!
//! A transaction is committed once all its shards, the *participants*, have prepared it. The router's README has the rules.

use meridian_topology::ShardId;

/// The first byte of a [`ParticipantReply`]. No reply to a client begins with it.
const MARK: u8 = b'T';

/// Names one attempt of a transaction. An older transaction sorts first. Its attempts differ only in their expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// The time of its first attempt, in Unix milliseconds.
    pub age_ms: u64,
    /// A random number.
    pub number: u64,
    /// A shard whose time is later refuses to prepare it, and so need not remember an abort any longer.
    pub expires_ms: u64,
}

/// The purpose of a `TX-PREPARE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrepareKind {
    /// Takes the locks of the commands, and runs them.
    Commands,
    /// Takes shared locks for a later attempt. The commands are reads that name the keys.
    SharedLocks,
    /// Takes exclusive locks for a later attempt.
    ExclusiveLocks,
    /// Inherits the locks of the attempt whose [successor](TransactionId::successor) it is, and fails without them.
    UnderLocks,
    /// Like `Commands`, for commands that need not be one transaction. It fails if they would differ outside one: if some
    /// would be deferred, or a blocked client would be served between them. Scripts may be among them, and commands with
    /// idempotency keys.
    Batch,
    /// Like `Batch`, but blocked clients are served at its end.
    LongBatch,
    /// Holds up all writes of the database until its abort. Reads and expiry go on, so it only makes a conflict unlikely.
    WritePause,
}

impl PrepareKind {
    /// Whether its commands need not be one transaction.
    pub fn is_batch(self) -> bool {
        matches!(self, PrepareKind::Batch | PrepareKind::LongBatch)
    }

    /// Whether the prepare ends the transaction on a shard that is its only participant.
    pub fn is_final(self) -> bool {
        !matches!(self, PrepareKind::SharedLocks | PrepareKind::ExclusiveLocks | PrepareKind::WritePause)
    }
}

/// The third argument of `TX-PREPARE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepareHead {
    /// The attempt.
    pub id: TransactionId,
    /// Its purpose.
    pub kind: PrepareKind,
    /// How long a participant waits for the coordinator before it asks the others, in milliseconds.
    pub patience_ms: u64,
    /// The epoch of a cluster map that has all participants.
    pub epoch: u64,
    /// The participants.
    pub shards: Vec<ShardId>,
}

/// The point at which a participant has prepared a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreparePoint {
    /// The log index of the entry.
    pub index: u64,
    /// No earlier change record of the database on this shard has a later time, in Unix milliseconds.
    pub stamp_ms: u64,
    /// Whether the commit changes anything there.
    pub writes: bool,
    /// Whether the commit sends the messages of scripts, in the reply to a prepare.
    pub publishes: bool,
    /// The memory of the database there, in the reply to a prepare: 0 if it has room, 1 if the node is full, 2 at its own limit,
    /// and 3 far over it. Without `Feature::QuotaErrors`, 1 stands for either limit, and 2 for far over.
    pub fill: u64,
}

/// The facts of a commit on which all participants agree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The time of the transaction's change records on all shards, in Unix milliseconds.
    pub stamp_ms: u64,
    /// The participants that write, each with the log index of its prepare.
    pub writers: Vec<(ShardId, u64)>,
}

/// The argument of `TX-ORDER`. All orders are idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOrder {
    /// Applies the prepared writes, and unlocks. It is never refused.
    Commit(TransactionId, Decision),
    /// Unlocks, also for earlier attempts, or refuses a prepare that is yet to come.
    Abort(TransactionId),
    /// Asks for the state, and aborts the transaction unless it is prepared or committed.
    Status(TransactionId),
    /// Asks for the prepared transactions of all databases, like `TX-LIST` but through the log.
    ListPrepared,
    /// Drops the records of commits, because no participant is prepared any more.
    Forget(Vec<TransactionId>),
}

/// A shard's reply to a command of the protocol, unless that is an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParticipantReply<'a> {
    /// The order was carried out.
    Done,
    /// The transaction is prepared. For `TX-PREPARE`, with the length-prefixed replies to its commands.
    Prepared(PreparePoint, &'a [u8]),
    /// The transaction is committed.
    Committed(Decision),
    /// The transaction will never be prepared here.
    Aborted,
    /// Refused: an older transaction holds or awaits a lock, or the keys of a `TX-FETCH` exceed its allowance.
    Busy,
    /// Refused: a watched key has changed.
    WatchBroken,
    /// Refused: the id's expiry does not fit this time of the shard, in Unix milliseconds.
    Untimely(u64),
    /// Refused: this shard's share of a write for several shards has failed, with this error line.
    Failed(&'a [u8]),
    /// The reply to [`TransactionOrder::ListPrepared`].
    List(Vec<TransactionId>),
    /// The result of `TX-FETCH`, or the encoded [`ProgramResult`](super::ProgramResult) of `TX-RUN`.
    Data(&'a [u8]),
    /// `TX-RUN` has used the keys of this encoded [`KeySelection`](super::KeySelection), which it was not given.
    Missing(&'a [u8]),
    /// `TX-RUN` needs the receivers of these encoded [`ChannelCounts`](super::ChannelCounts).
    Uncounted(&'a [u8]),
}

pub(super) fn put(out: &mut Vec<u8>, numbers: impl IntoIterator<Item = u64>) {
    out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
}

pub(super) fn take(rest: &mut &[u8]) -> Option<u64> {
    let (number, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(u64::from_le_bytes(*number))
}

pub(super) fn take_shard(rest: &mut &[u8]) -> Option<ShardId> {
    u32::try_from(take(rest)?).ok().map(ShardId)
}

/// Reads items up to the end.
pub(super) fn take_all<T>(mut rest: &[u8], item: impl Fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    std::iter::from_fn(|| (!rest.is_empty()).then(|| item(&mut rest))).collect()
}

impl TransactionId {
    /// The id of the attempt that may inherit the locks of this one.
    #[must_use]
    pub fn successor(self) -> TransactionId {
        TransactionId { expires_ms: self.expires_ms.wrapping_add(1), ..self }
    }

    /// Appends the id.
    pub fn put(self, out: &mut Vec<u8>) {
        put(out, [self.age_ms, self.number, self.expires_ms]);
    }

    /// Reads an id from the front of `rest`.
    pub fn take(rest: &mut &[u8]) -> Option<TransactionId> {
        Some(TransactionId { age_ms: take(rest)?, number: take(rest)?, expires_ms: take(rest)? })
    }
}

impl PrepareHead {
    /// Encodes the head.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.id.put(&mut out);
        put(&mut out, [self.kind as u64, self.patience_ms, self.epoch]);
        put(&mut out, self.shards.iter().map(|shard| shard.0.into()));
        out
    }

    /// Decodes the output of [`PrepareHead::encode`].
    pub fn decode(mut rest: &[u8]) -> Option<PrepareHead> {
        let id = TransactionId::take(&mut rest)?;
        let kinds = [
            PrepareKind::Commands,
            PrepareKind::SharedLocks,
            PrepareKind::ExclusiveLocks,
            PrepareKind::UnderLocks,
            PrepareKind::Batch,
            PrepareKind::LongBatch,
            PrepareKind::WritePause,
        ];
        let kind = *kinds.get(usize::try_from(take(&mut rest)?).ok()?)?;
        let patience_ms = take(&mut rest)?;
        let epoch = take(&mut rest)?;
        Some(PrepareHead { id, kind, patience_ms, epoch, shards: take_all(rest, take_shard)? })
    }
}

impl Decision {
    /// The decision for a transaction that these participants have prepared.
    pub fn of(prepared: impl IntoIterator<Item = (ShardId, PreparePoint)>) -> Decision {
        let mut decision = Decision::default();
        for (shard, point) in prepared {
            decision.stamp_ms = decision.stamp_ms.max(point.stamp_ms);
            decision.writers.extend(point.writes.then_some((shard, point.index)));
        }
        decision.writers.sort_unstable();
        decision
    }

    /// Appends the decision. Nothing may follow it.
    pub fn put(&self, out: &mut Vec<u8>) {
        put(out, [self.stamp_ms]);
        put(out, self.writers.iter().flat_map(|(shard, index)| [shard.0.into(), *index]));
    }

    /// Decodes the output of [`Decision::put`].
    pub fn decode(mut rest: &[u8]) -> Option<Decision> {
        let stamp_ms = take(&mut rest)?;
        Some(Decision { stamp_ms, writers: take_all(rest, |rest| Some((take_shard(rest)?, take(rest)?)))? })
    }
}

impl TransactionOrder {
    /// Encodes the order as `kind u8`, followed by its fields.
    pub fn encode(&self) -> Vec<u8> {
        let (kind, ids) = match self {
            TransactionOrder::Commit(id, _) => (1, std::slice::from_ref(id)),
            TransactionOrder::Abort(id) => (2, std::slice::from_ref(id)),
            TransactionOrder::Status(id) => (3, std::slice::from_ref(id)),
            TransactionOrder::ListPrepared => (4, &[][..]),
            TransactionOrder::Forget(ids) => (5, &ids[..]),
        };
        let mut out = vec![kind];
        for id in ids.iter() {
            id.put(&mut out);
        }
        if let TransactionOrder::Commit(_, decision) = self {
            decision.put(&mut out);
        }
        out
    }

    /// Whether an encoded order is a commit or an abort.
    pub fn ends_transaction(bytes: &[u8]) -> bool {
        matches!(bytes.first(), Some(1 | 2))
    }

    /// Decodes the output of [`TransactionOrder::encode`].
    pub fn decode(bytes: &[u8]) -> Option<TransactionOrder> {
        let (kind, mut rest) = bytes.split_first()?;
        Some(match kind {
            1 => TransactionOrder::Commit(TransactionId::take(&mut rest)?, Decision::decode(rest)?),
            2 => TransactionOrder::Abort(TransactionId::take(&mut rest)?),
            3 => TransactionOrder::Status(TransactionId::take(&mut rest)?),
            4 => TransactionOrder::ListPrepared,
            5 => TransactionOrder::Forget(take_all(rest, TransactionId::take)?),
            _ => return None,
        })
    }
}

impl<'a> ParticipantReply<'a> {
    /// Encodes the reply.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![MARK, 0];
        out[1] = match self {
            ParticipantReply::Done => 1,
            ParticipantReply::Prepared(point, replies) => {
                let flags = u64::from(point.writes) | u64::from(point.publishes) << 1;
                put(&mut out, [point.index, point.stamp_ms, flags, point.fill]);
                out.extend_from_slice(replies);
                2
            }
            ParticipantReply::Committed(decision) => {
                decision.put(&mut out);
                3
            }
            ParticipantReply::Aborted => 4,
            ParticipantReply::Busy => 5,
            ParticipantReply::WatchBroken => 6,
            ParticipantReply::Untimely(time_ms) => {
                put(&mut out, [*time_ms]);
                7
            }
            ParticipantReply::Failed(line) => {
                out.extend_from_slice(line);
                8
            }
            ParticipantReply::List(ids) => {
                for id in ids.iter() {
                    id.put(&mut out);
                }
                9
            }
            ParticipantReply::Data(bytes) => {
                out.extend_from_slice(bytes);
                10
            }
            ParticipantReply::Uncounted(bytes) => {
                out.extend_from_slice(bytes);
                12
            }
            ParticipantReply::Missing(bytes) => {
                out.extend_from_slice(bytes);
                11
            }
        };
        out
    }

    /// Decodes the output of [`ParticipantReply::encode`]; `None` for any other reply.
    pub fn decode(reply: &'a [u8]) -> Option<ParticipantReply<'a>> {
        let (kind, mut rest) = reply.strip_prefix(&[MARK])?.split_first()?;
        Some(match kind {
            1 => ParticipantReply::Done,
            2 => {
                let index = take(&mut rest)?;
                let stamp_ms = take(&mut rest)?;
                let flags = take(&mut rest)?;
                let writes = flags & 1 != 0;
                let publishes = flags & 2 != 0;
                let fill = take(&mut rest)?;
                ParticipantReply::Prepared(PreparePoint { index, stamp_ms, writes, publishes, fill }, rest)
            }
            3 => ParticipantReply::Committed(Decision::decode(rest)?),
            4 => ParticipantReply::Aborted,
            5 => ParticipantReply::Busy,
            6 => ParticipantReply::WatchBroken,
            7 => ParticipantReply::Untimely(take(&mut rest)?),
            8 => ParticipantReply::Failed(rest),
            9 => ParticipantReply::List(take_all(rest, TransactionId::take)?),
            10 => ParticipantReply::Data(rest),
            11 => ParticipantReply::Missing(rest),
            12 => ParticipantReply::Uncounted(rest),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TransactionId = TransactionId { age_ms: 1, number: u64::MAX, expires_ms: 3 };

    #[test]
    fn messages_read_back() {
        let point =
            |index, stamp_ms, writes| PreparePoint { index, stamp_ms, writes, publishes: writes, fill: 1 };
        let prepared = [(ShardId(9), point(4, 10, true)), (ShardId(2), point(5, 30, false))];
        let decision = Decision::of(prepared);
        assert_eq!(decision, Decision { stamp_ms: 30, writers: vec![(ShardId(9), 4)] });
        let head = PrepareHead {
            id: ID,
            kind: PrepareKind::UnderLocks,
            patience_ms: 300,
            epoch: 7,
            shards: vec![ShardId(9), ShardId(2)],
        };
        assert_eq!(PrepareHead::decode(&head.encode()), Some(head.clone()));
        assert_eq!(PrepareHead::decode(&head.encode()[..50]), None);
        for order in [
            TransactionOrder::Commit(ID, decision.clone()),
            TransactionOrder::Abort(ID),
            TransactionOrder::Status(ID),
            TransactionOrder::ListPrepared,
            TransactionOrder::Forget(vec![ID, ID]),
        ] {
            assert_eq!(TransactionOrder::decode(&order.encode()), Some(order));
        }
        for reply in [
            ParticipantReply::Done,
            ParticipantReply::Prepared(point(1, 2, true), b"replies"),
            ParticipantReply::Committed(decision),
            ParticipantReply::Aborted,
            ParticipantReply::Busy,
            ParticipantReply::WatchBroken,
            ParticipantReply::Untimely(5),
            ParticipantReply::Failed(b"ERR no"),
            ParticipantReply::List(vec![ID]),
            ParticipantReply::Data(b"data"),
            ParticipantReply::Missing(b"keys"),
            ParticipantReply::Uncounted(b"channels"),
        ] {
            assert_eq!(ParticipantReply::decode(&reply.encode()), Some(reply.clone()));
        }
        assert_eq!(ParticipantReply::decode(b"+OK\r\n"), None);
    }
}
