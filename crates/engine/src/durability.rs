//! Holds a shard's durability and its last loss of writes. They are replicated, so that a new leader with a stale cluster
//! map neither lowers the one nor omits to report the other.

use meridian_topology::{Durability, Epoch, WriteLoss};

use crate::snapshot::{CorruptSnapshot, Input, put_varint};

/// The replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurabilityState {
    /// The lowest durability with which the leader may propose writes.
    pub level: Durability,
    /// The epoch in which the cluster map has asked for it.
    pub epoch: Epoch,
    /// The last unclean election.
    pub loss: WriteLoss,
}

/// The argument of the internal command `DURABILITY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityOrder {
    /// Sets the level, unless it follows a later epoch already.
    Set(Durability, Epoch),
    /// Begins a new history after the unclean election of this term.
    Resume(u64),
    /// Breaks all watches after a forced recovery, which may have lost the entries that began them.
    Recover,
}

impl DurabilityOrder {
    /// Encodes the order as the argument of `DURABILITY`.
    pub fn encode(self) -> Vec<u8> {
        let (tag, number) = match self {
            DurabilityOrder::Set(Durability::Disk, epoch) => (0, epoch.0),
            DurabilityOrder::Set(Durability::Memory, epoch) => (1, epoch.0),
            DurabilityOrder::Resume(term) => (2, term),
            DurabilityOrder::Recover => (3, 0),
        };
        let mut out = vec![tag];
        put_varint(&mut out, number);
        out
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<DurabilityOrder, CorruptSnapshot> {
        match (input.byte()?, input.varint()?) {
            (0, epoch) => Ok(DurabilityOrder::Set(Durability::Disk, Epoch(epoch))),
            (1, epoch) => Ok(DurabilityOrder::Set(Durability::Memory, Epoch(epoch))),
            (2, term) => Ok(DurabilityOrder::Resume(term)),
            (3, 0) => Ok(DurabilityOrder::Recover),
            _ => Err(CorruptSnapshot::Malformed),
        }
    }
}

impl DurabilityState {
    pub(crate) fn is_default(&self) -> bool {
        *self == DurabilityState::default()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(DurabilityOrder::Set(self.level, self.epoch).encode());
        put_varint(out, self.loss.term);
        put_varint(out, self.loss.kept_ms);
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<DurabilityState, CorruptSnapshot> {
        let DurabilityOrder::Set(level, epoch) = DurabilityOrder::decode(input)? else {
            return Err(CorruptSnapshot::Malformed);
        };
        Ok(DurabilityState {
            level,
            epoch,
            loss: WriteLoss { term: input.varint()?, kept_ms: input.varint()? },
        })
    }
}
