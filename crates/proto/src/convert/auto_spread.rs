//! Converts the setting and the state of an automatic spread to and from their messages.

use meridian_topology::{AutoSpread, ClientLatency, DatabaseScaling, Probation, ShardId, Slot, SlotTarget};

use super::InvalidField;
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

impl From<ClientLatency> for meta::ClientLatency {
    fn from(ClientLatency { commands_per_second, median_micros, p99_micros }: ClientLatency) -> Self {
        meta::ClientLatency { commands_per_second, median_micros, p99_micros }
    }
}

impl From<meta::ClientLatency> for ClientLatency {
    fn from(latency: meta::ClientLatency) -> Self {
        let meta::ClientLatency { commands_per_second, median_micros, p99_micros } = latency;
        ClientLatency { commands_per_second, median_micros, p99_micros }
    }
}

impl TryFrom<meta::SlotTarget> for SlotTarget {
    type Error = InvalidField;

    fn try_from(meta::SlotTarget { from, to, first_slot }: meta::SlotTarget) -> Result<Self, InvalidField> {
        let first = u16::try_from(first_slot).ok().and_then(Slot::new);
        let first = first.ok_or(InvalidField::at("SlotTarget.first_slot"))?;
        Ok(SlotTarget { from: ShardId(from), to: ShardId(to), first })
    }
}

impl From<&DatabaseScaling> for meta::DatabaseScaling {
    fn from(scaling: &DatabaseScaling) -> Self {
        let shares = scaling.quota_shares.iter();
        meta::DatabaseScaling {
            target: scaling.target.map(|SlotTarget { from, to, first }| meta::SlotTarget {
                from: from.0,
                to: to.0,
                first_slot: first.number().into(),
            }),
            probation: scaling.probation.map(|Probation { from, to, before }| meta::Probation {
                from: from.0,
                to: to.0,
                before: Some(before.into()),
            }),
            split_ms: scaling.split_ms,
            undone: scaling.undone,
            quota_shares: shares
                .map(|(shard, share)| meta::QuotaShare { shard: shard.0, millionths: *share })
                .collect(),
        }
    }
}

impl TryFrom<meta::DatabaseScaling> for DatabaseScaling {
    type Error = InvalidField;

    fn try_from(scaling: meta::DatabaseScaling) -> Result<Self, InvalidField> {
        Ok(DatabaseScaling {
            target: scaling.target.map(TryInto::try_into).transpose()?,
            probation: scaling.probation.map(|meta::Probation { from, to, before }| Probation {
                from: ShardId(from),
                to: ShardId(to),
                before: before.unwrap_or_default().into(),
            }),
            split_ms: scaling.split_ms,
            undone: scaling.undone,
            quota_shares: scaling
                .quota_shares
                .iter()
                .map(|one| (ShardId(one.shard), one.millionths))
                .collect(),
        })
    }
}
