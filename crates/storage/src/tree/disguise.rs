//! Disguises the slots and hashes in the keys of an encrypted tree, which would otherwise confirm a guessed name: anybody can
//! compute its slot, and a `SCAN` cursor shows its hash.
//!
//! Slots are permuted. Hashes must keep their order within a slot, so each slot of each space has a secret offset and scale.
//! That hides one or two hashes, but not the proportions between three.

use std::hash::Hasher;

use meridian_cipher::FileKey;
use meridian_topology::{RowKey, SLOT_COUNT, Slot};
use siphasher::sip::SipHasher24;

/// A secret order of the slots, and the secret of their hashes.
pub(super) struct Disguise {
    stored: Vec<u16>,
    real: Vec<u16>,
    secret: SipHasher24,
}

impl Disguise {
    /// Takes its secrets from the key stream of `key`, which must have no other use.
    pub(super) fn new(key: &FileKey) -> Disguise {
        let mut stream = vec![0; usize::from(SLOT_COUNT) * size_of::<u64>()];
        key.seal_record(0, &[], &mut stream);
        let (weights, _) = stream.as_chunks::<8>();
        let mut real: Vec<u16> = (0..SLOT_COUNT).collect();
        real.sort_by_key(|slot| u64::from_le_bytes(weights[usize::from(*slot)]));
        let mut stored = vec![0; real.len()];
        for (position, slot) in (0..).zip(&real) {
            stored[usize::from(*slot)] = position;
        }
        let mut secret = [0; 16];
        key.seal_record(1, &[], &mut secret);
        Disguise { stored, real, secret: SipHasher24::new_with_key(&secret) }
    }

    pub(super) fn stored_slot(&self, slot: Slot) -> u16 {
        self.stored[slot.index()]
    }

    pub(super) fn real_slot(&self, stored: u16) -> Option<Slot> {
        Slot::new(*self.real.get(usize::from(stored))?)
    }

    /// Grows with `key.hash`.
    pub(super) fn stored_hash(&self, key: &RowKey) -> u64 {
        let (offset, scale) = self.offset_and_scale(key);
        // Without noise, the scale would divide every difference.
        offset + scale * u64::from(key.hash) + self.random(key, 2 + u64::from(key.hash)) % scale
    }

    /// The inverse of [`Disguise::stored_hash`] in the space and slot of `key`.
    pub(super) fn real_hash(&self, key: &RowKey, stored: u64) -> Option<u32> {
        let (offset, scale) = self.offset_and_scale(key);
        u32::try_from(stored.checked_sub(offset)? / scale).ok()
    }

    /// An offset of 63 bits, and a scale of 8 to 23 bits.
    fn offset_and_scale(&self, key: &RowKey) -> (u64, u64) {
        let bits = self.random(key, 1);
        (self.random(key, 0) >> 1, (bits | 1 << 63) >> (41 + bits % 16))
    }

    fn random(&self, key: &RowKey, number: u64) -> u64 {
        let mut hasher = self.secret;
        for word in [key.space, key.slot.map_or(0, |slot| u64::from(slot.number()) + 1), number] {
            hasher.write(&word.to_le_bytes());
        }
        hasher.finish()
    }
}
