//! Defines how a spread database treats commands whose keys are on several shards.

use std::str::FromStr;

use strum::VariantArray as _;

use crate::{Feature, Format, units::variant_named};

/// The behaviour of commands, transactions and scripts over several shards. Its number is stored.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display, strum::VariantArray,
)]
#[display(rename_all = "lowercase")]
pub enum CrossShard {
    /// They are refused with `CROSSSLOT`, or split without atomicity, as MSET is.
    Refuse = 0,
    /// They are atomic. The commands of a pipeline for different shards run in parallel.
    Unordered = 1,
    /// They are atomic, and the commands of a pipeline take effect in their order.
    #[default]
    Atomic = 2,
}

impl CrossShard {
    /// The mode with this number.
    pub fn from_number(number: u32) -> Option<CrossShard> {
        CrossShard::VARIANTS.iter().copied().find(|mode| *mode as u32 == number)
    }

    /// Whether commands over several shards run as transactions.
    pub fn has_transactions(self) -> bool {
        self != CrossShard::Refuse
    }

    /// The mode that is in effect in a cluster of this format.
    #[must_use]
    pub fn in_format(self, format: Format) -> CrossShard {
        if format.has(Feature::Transactions) { self } else { CrossShard::Refuse }
    }

    /// The mode, unless it is the default.
    pub fn unless_default(self) -> Option<CrossShard> {
        (self != CrossShard::default()).then_some(self)
    }
}

impl FromStr for CrossShard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<CrossShard, &'static str> {
        variant_named(text).ok_or("the cross-shard mode is atomic, unordered or refuse")
    }
}
