//! Defines when a database's writes are acknowledged, and what the cluster map knows of their loss.

use std::{str::FromStr, time::Duration};

use crate::{ClusterMap, Database, Epoch, PlacementError, ShardInfo, units::variant_named};

/// The place where a majority of the voters holds a write when it is acknowledged.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display, strum::VariantArray,
)]
#[display(rename_all = "lowercase")]
pub enum Durability {
    /// Synced to disk.
    #[default]
    Disk,
    /// In memory. A crash of a majority may lose the writes of the last [`Durability::LOSS_WINDOW`].
    Memory,
}

impl Durability {
    /// A replica acknowledges nothing from memory while an entry has waited this long for its sync.
    pub const LOSS_WINDOW: Duration = Duration::from_millis(100);
    /// The risk of [`Durability::Memory`], for users.
    pub const RISK: &str =
        "the writes of the last 100 ms may be lost if a majority of its voters crashes or is cut off";

    /// `None` for the default.
    pub fn unless_default(self) -> Option<Durability> {
        (self != Durability::Disk).then_some(self)
    }
}

impl FromStr for Durability {
    type Err = PlacementError;

    fn from_str(text: &str) -> Result<Durability, PlacementError> {
        variant_named(text).ok_or_else(|| PlacementError::Durability(text.to_owned()))
    }
}

/// The last unclean election of a shard, which may have lost acknowledged writes. All zero if it has had none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteLoss {
    /// The term of the election.
    pub term: u64,
    /// The time of the last entry that has survived, in Unix milliseconds.
    pub kept_ms: u64,
}

/// How far a shard's log has followed the durability of its placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardDurability {
    /// The epoch of the last change; 0 if the shard has always had the default.
    pub changed_at: Epoch,
    /// The epoch of the last change that the shard has committed. No later leader goes back behind it.
    pub confirmed_at: Epoch,
    /// The last loss that its leaders have reported.
    pub loss: WriteLoss,
    /// The time of that report, in Unix milliseconds.
    pub reported_ms: u64,
}

impl ShardDurability {
    /// Whether the shard has committed the last change.
    pub fn is_confirmed(&self) -> bool {
        self.confirmed_at >= self.changed_at
    }
}

impl ShardInfo {
    /// The durability that the shard's writes are sure to have now.
    pub fn guaranteed_durability(&self) -> Durability {
        if self.durability.is_confirmed() { self.placement.durability } else { Durability::Memory }
    }
}

impl ClusterMap {
    /// The lowest durability that any of a database's shards guarantees.
    pub fn guaranteed_durability(&self, database: &Database) -> Durability {
        let shards = database.uses().filter_map(|shard| self.shards.get(&shard));
        shards.map(ShardInfo::guaranteed_durability).max().unwrap_or_default()
    }
}
