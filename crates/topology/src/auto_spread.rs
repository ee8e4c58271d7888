//! Defines the setting and the state of a database that the cluster splits and merges by itself.

use std::{collections::BTreeMap, str::FromStr};

use crate::{Limits, SLOT_COUNT, ShardId, Slot, SlotMap, SlotRange};

/// The numbers of shards between which the cluster splits and merges a database: `1 <= min <= max <= SLOT_COUNT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("auto:{min}-{max}")]
pub struct AutoSpread {
    min: u32,
    max: u32,
}

impl AutoSpread {
    /// `None` unless the bounds are valid.
    pub fn new(min: u32, max: u32) -> Option<AutoSpread> {
        (1 <= min && min <= max && max <= SLOT_COUNT.into()).then_some(AutoSpread { min, max })
    }

    /// The fewest shards.
    pub fn min(self) -> u32 {
        self.min
    }

    /// The most shards.
    pub fn max(self) -> u32 {
        self.max
    }

    /// The number within the bounds that is nearest to `spread`.
    pub fn nearest(self, spread: u32) -> u32 {
        spread.clamp(self.min, self.max)
    }
}

impl Default for AutoSpread {
    fn default() -> AutoSpread {
        AutoSpread { min: 1, max: 16 }
    }
}

impl FromStr for AutoSpread {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<AutoSpread, &'static str> {
        let text = text.trim().to_ascii_lowercase();
        let bounded = || {
            let (min, max) = text.strip_prefix("auto:")?.split_once('-')?;
            AutoSpread::new(min.parse().ok()?, max.parse().ok()?)
        };
        let parsed = if text == "auto" { Some(AutoSpread::default()) } else { bounded() };
        parsed.ok_or("an automatic spread is `auto` or `auto:MIN-MAX`, with 1 <= MIN <= MAX <= 16384")
    }
}

impl Limits {
    /// Checks that an automatic split would change neither a command's meaning nor a quota.
    ///
    /// # Errors
    /// Names the setting that conflicts with the automatic spread.
    pub fn check_auto_spread(&self) -> Result<(), &'static str> {
        match self.auto_spread {
            Some(_) if !self.cross_shard.has_transactions() => {
                Err("an automatic spread needs the cross-shard mode atomic or unordered")
            }
            Some(_) if self.memory_bytes > 0 => Err(
                "an automatic spread would multiply the memory limit per shard: set that to 0, and limit the total memory",
            ),
            _ => Ok(()),
        }
    }
}

/// The state of a database with an [`AutoSpread`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseScaling {
    /// The split or merge in progress.
    pub target: Option<SlotTarget>,
    /// Only in replayed entries: the last split, until it is kept or undone.
    pub probation: Option<Probation>,
    /// When the last split began, in Unix milliseconds; 0: never.
    pub split_ms: u64,
    /// Only in replayed entries: the number of splits in a row that were undone.
    pub undone: u32,
    /// Each shard's share of the total memory limit, of [`WHOLE_QUOTA`](crate::WHOLE_QUOTA). Empty: the shares follow the slots.
    /// From the start of a split until its shards are measured, both have the share of the old one.
    pub quota_shares: BTreeMap<ShardId, u32>,
}

/// The desired state of a split or a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotTarget {
    /// The shard that gives up slots.
    pub from: ShardId,
    /// The shard that takes them.
    pub to: ShardId,
    /// The slots below this one stay. For a merge it is the first of all.
    pub first: Slot,
}

impl SlotTarget {
    /// The slots that have yet to move.
    pub fn remaining(self, slots: &SlotMap) -> Vec<SlotRange> {
        let runs = slots.runs_of(self.from).into_iter().filter(|run| run.last >= self.first);
        runs.map(|run| SlotRange { first: run.first.max(self.first), ..run }).collect()
    }
}

/// A split whose effect has yet to be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probation {
    /// The shard that was split.
    pub from: ShardId,
    /// The new shard.
    pub to: ShardId,
    /// The service before the split.
    pub before: ClientLatency,
}

/// The service that a database's clients get, as the proxies measure it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientLatency {
    /// The traffic.
    pub commands_per_second: u64,
    /// The median latency; 0 if there were too few commands, like the next field.
    pub median_micros: u32,
    /// The 99th percentile.
    pub p99_micros: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_parsed_and_checked() {
        let parse = |text: &str| text.parse::<AutoSpread>().map(|bounds| bounds.to_string());
        assert_eq!(parse(" Auto").as_deref(), Ok("auto:1-16"));
        assert_eq!(parse("auto:2-2").as_deref(), Ok("auto:2-2"));
        for text in ["", "3", "auto:", "auto:4", "auto:0-4", "auto:3-2", "auto:1-16385", "auto:1-2-3"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
