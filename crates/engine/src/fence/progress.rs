//! Remembers which keys a restore has written into an open database, so that its repetition undoes no client's write.
//!
//! The restore [numbers](KeyNumber) the keys of each slot, and a shard writes them in that order. One number per slot is
//! therefore enough, and it moves with its slot. It lasts while the fence has the same [run](meridian_topology::Fence::run).

use std::collections::BTreeMap;

use meridian_command::{ReplyError, wire::KeyNumber};
use meridian_topology::Slot;

use crate::snapshot::{CorruptSnapshot, Input, put_varint};

/// The number of the last key that was restored in each slot.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestoreProgress(BTreeMap<Slot, u64>);

impl RestoreProgress {
    /// The error for a key that is not the next one of its slot.
    pub(crate) fn refusal(&self, key: KeyNumber) -> Option<ReplyError> {
        match self.0.get(&key.slot).copied().unwrap_or(0) {
            last if last >= key.number => Some(ReplyError::RESTORED_BEFORE),
            last if last < key.previous => Some(ReplyError::RESTORE_OVERTAKES),
            _ => None,
        }
    }

    /// Notes a key that was written, or has yielded to an existing one, as its reply shows. Any other may be sent again.
    pub(crate) fn note(&mut self, key: KeyNumber, reply: &[u8]) {
        // The replies to a restore have no bulk strings, so each line is one.
        let is_failure = |line: &[u8]| {
            line.strip_prefix(b"-")
                .is_some_and(|error| !error.starts_with(ReplyError::BUSY_KEY.text().as_bytes()))
        };
        if !reply.split(|byte| *byte == b'\n').any(is_failure) {
            self.advance(key.slot, key.number);
        }
    }

    fn advance(&mut self, slot: Slot, number: u64) {
        let last = self.0.entry(slot).or_default();
        *last = number.max(*last);
    }

    /// Appends a count, and then each slot with its number, all in LEB128.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for (slot, number) in &self.0 {
            put_varint(out, slot.number().into());
            put_varint(out, *number);
        }
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<RestoreProgress, CorruptSnapshot> {
        let mut progress = RestoreProgress::default();
        for _ in 0..input.varint()? {
            let slot = u16::try_from(input.varint()?).ok().and_then(Slot::new);
            progress.advance(slot.ok_or(CorruptSnapshot::Malformed)?, input.varint()?);
        }
        Ok(progress)
    }

    /// Adds the progress of the same run on another shard.
    pub(crate) fn merge(&mut self, other: &RestoreProgress) {
        other.0.iter().for_each(|(slot, number)| self.advance(*slot, *number));
    }
}
