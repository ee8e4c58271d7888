//! Estimates the memory that keys will take in a database, by restoring a sample of them into a scratch engine.

use meridian_admin::admission::Footprint;
use meridian_command::EngineCommand;
use meridian_engine::{Dialect, Plain};
use meridian_topology::Slot;

use crate::BareEngine;

/// About the memory that a key takes besides its name and its value.
const KEY_OVERHEAD_BYTES: u64 = 48;
/// The scratch engine is replaced once its data exceeds this many bytes.
const SCRATCH_BYTES_MAX: usize = 32 << 20;

/// The encoded size of a key, or of a piece of it. A [compressed](Plain::is_compressed) value counts as the plain one.
pub fn key_weight(name: &[u8], payload: &[u8]) -> u64 {
    let expanded = if Plain::is_compressed(payload) { Plain::of_payload(payload) } else { None };
    let bytes = expanded.map_or(payload.len(), |value| value.payload(Dialect::Redis).len());
    (name.len() + bytes) as u64 + KEY_OVERHEAD_BYTES
}

/// The keys that are restored: all up to a weight, and from there on one part in `divisor`.
#[derive(Clone, Copy, Debug)]
pub struct Sampling {
    weight_min: u64,
    divisor: u64,
}

impl Sampling {
    /// For an estimate that may refuse the keys.
    pub const THOROUGH: Sampling = Sampling { weight_min: 8 << 20, divisor: 8 };
    /// For an estimate that only decides whether a thorough one is needed.
    pub const QUICK: Sampling = Sampling { weight_min: 128 << 10, divisor: 128 };
}

/// Sums up the weights of keys, and converts them to memory by the ratio in its sample.
#[derive(Debug)]
pub struct FootprintMeter {
    sampling: Sampling,
    /// Created on first use.
    scratch: Option<BareEngine>,
    /// The memory of the keys in the engines that were replaced.
    earlier_bytes: u64,
    /// The weight of all keys that were offered, and the weight and the number of those that were restored.
    offered: u64,
    sampled: u64,
    sampled_keys: u64,
    weights: Footprint,
    freed: Footprint,
}

impl FootprintMeter {
    /// A meter without keys.
    pub fn new(sampling: Sampling) -> FootprintMeter {
        FootprintMeter {
            sampling,
            scratch: None,
            earlier_bytes: 0,
            offered: 0,
            sampled: 0,
            sampled_keys: 0,
            weights: Footprint::default(),
            freed: Footprint::default(),
        }
    }

    /// Offers a key for the sample, or a piece as a value of its own.
    ///
    /// # Errors
    /// If it belongs to the sample and cannot be restored. The text does not name the key, and the meter stays usable.
    pub fn offer(&mut self, name: &[u8], payload: &[u8], expires_at: Option<u64>) -> Result<(), String> {
        let weight = key_weight(name, payload);
        self.offered += weight;
        if self.sampled >= self.sampling.weight_min + self.offered / self.sampling.divisor {
            return Ok(());
        }
        if let Some(full) = self.scratch.take_if(|bare| bare.engine.data_bytes() > SCRATCH_BYTES_MAX) {
            self.earlier_bytes += full.engine.data_bytes() as u64;
        }
        // Pieces, and keys of different numbered databases, may share a name.
        let name = [name, &self.sampled_keys.to_le_bytes()[..3]].concat();
        let time = expires_at.map_or(0, |at_ms| at_ms.max(BareEngine::TIME_MS + 1)).to_string();
        let args: [&[u8]; 5] = [&name, time.as_bytes(), payload, b"ABSTTL", b"REPLACE"];
        self.scratch.get_or_insert_with(BareEngine::without_budgets).call(
            EngineCommand::Restore,
            0,
            &args,
        )?;
        (self.sampled, self.sampled_keys) = (self.sampled + weight, self.sampled_keys + 1);
        Ok(())
    }

    /// Counts a key that will be written in place of one with `freed_bytes` of memory.
    pub fn count(&mut self, slot: Slot, weight: u64, freed_bytes: u64) {
        self.weights.add(slot, weight);
        self.freed.add(slot, freed_bytes);
    }

    /// The bytes of memory that keys of this weight take.
    pub fn memory_of(&self, weight: u64) -> u64 {
        let bytes =
            self.earlier_bytes + self.scratch.as_ref().map_or(0, |bare| bare.engine.data_bytes() as u64);
        u64::try_from(u128::from(weight) * u128::from(bytes) / u128::from(self.sampled.max(1)))
            .unwrap_or(u64::MAX)
    }

    /// The growth by the keys that were counted.
    pub fn footprint(&self) -> Footprint {
        self.weights.scaled_to(self.memory_of(self.weights.bytes())).without(&self.freed)
    }
}
