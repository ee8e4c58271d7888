//! Converts the setting and the state of an automatic spread to and from their messages.

use meridian_topology::{AutoSpread, ClientLatency, DatabaseScaling, Probation, ShardId, Slot, SlotTarget};

use super::{InvalidField, field::Field};
use crate::meta;

impl From<AutoSpread> for meta::AutoSpread {
    fn from(bounds: AutoSpread) -> Self {
        meta::AutoSpread { min: bounds.min(), max: bounds.max() }
    }
}

impl meta::AutoSpread {
    /// The bounds; `None` if the message turns the automatic spread off.
    ///
    /// # Errors
    /// If they are invalid.
    pub fn parsed(self) -> Result<Option<AutoSpread>, InvalidField> {
        let bounds = || AutoSpread::new(self.min, self.max).ok_or(InvalidField::at("AutoSpread"));
        (self != meta::AutoSpread::default()).then(bounds).transpose()
    }
}

twins! { ClientLatency = meta::ClientLatency { commands_per_second, median_micros, p99_micros } }
twins! { Probation = meta::Probation { from, to, before } }
entries! { QuotaShare { shard: ShardId, millionths: u32 } }
twins! {
    checked SlotTarget = meta::SlotTarget { from, to }
    encodes |target| { first_slot: target.first.encode() }
    decodes |message| { first: Slot::decode(message.first_slot)? }
}
twins! { checked DatabaseScaling = meta::DatabaseScaling { target, probation, split_ms, undone, quota_shares } }
