//! Numbers the keys of each slot in the order of their source, so that the shards can skip those that an earlier run has written.

use meridian_command::wire::KeyNumber;
use meridian_topology::{SLOT_COUNT, slot_of};

#[derive(Clone, Copy, Default)]
struct SlotCount {
    /// The number of the last key of the source, and of the last one that was sent.
    seen: u64,
    sent: u64,
}

/// The counts of all slots.
pub(super) struct Numbering(Vec<SlotCount>);

impl Numbering {
    pub(super) fn new() -> Numbering {
        Numbering(vec![SlotCount::default(); SLOT_COUNT.into()])
    }

    /// Passes over a key that has expired. It keeps its number, because an earlier run may have sent it.
    pub(super) fn skip(&mut self, key: &[u8]) {
        self.0[usize::from(slot_of(key).number())].seen += 1;
    }

    /// The number of a key that is sent.
    pub(super) fn number(&mut self, key: &[u8]) -> KeyNumber {
        let slot = slot_of(key);
        let count = &mut self.0[usize::from(slot.number())];
        count.seen += 1;
        KeyNumber { slot, previous: std::mem::replace(&mut count.sent, count.seen), number: count.seen }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_number_when_an_earlier_one_expires() {
        let mut numbering = Numbering::new();
        let first = numbering.number(b"{a}1");
        let other = numbering.number(b"{b}1");
        numbering.skip(b"{a}2");
        let third = numbering.number(b"{a}3");
        assert_eq!([first, other, third].map(|key| [key.previous, key.number]), [[0, 1], [0, 1], [1, 3]]);
    }
}
