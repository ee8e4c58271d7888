//! Defines the quantities that a database consumes, the price list, and amounts of money.

use std::{iter::Sum, ops::AddAssign, str::FromStr};

use crate::{ClusterMap, Feature, Month};

/// The map keeps this many past price lists, which is more than the months of the usage history.
const PAST_PRICES_MAX: usize = 24;
/// Bytes in the GB of prices and reports.
pub const GB: f64 = (1_u64 << 30) as f64;
/// KB-seconds in a GB-hour.
const GB_HOUR: f64 = GB / 1024.0 * 3600.0;

/// An amount of the price list's currency, in billionths. An integer, so that replicas agree on it.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    derive_more::Display,
    serde::Serialize,
    serde::Deserialize,
)]
#[display("{}", self.units())]
pub struct Money(pub u64);

/// The text or number is not an amount of money.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write an amount like 12.50, without a currency: 0, or from 0.000000001 to 1000000000")]
pub struct InvalidMoney;

impl Money {
    /// The amount in whole units of the currency.
    pub fn units(self) -> f64 {
        self.0 as f64 / 1e9
    }
}

impl TryFrom<f64> for Money {
    type Error = InvalidMoney;

    fn try_from(units: f64) -> Result<Money, InvalidMoney> {
        let is_valid = units == 0.0 || (1e-9..=1e9).contains(&units);
        is_valid.then(|| Money((units * 1e9).round() as u64)).ok_or(InvalidMoney)
    }
}

impl FromStr for Money {
    type Err = InvalidMoney;

    fn from_str(text: &str) -> Result<Money, InvalidMoney> {
        text.trim().parse::<f64>().map_err(|_| InvalidMoney)?.try_into()
    }
}

/// The resources that a database has used in a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Consumption {
    /// The number of commands.
    pub commands: u64,
    /// Bytes of commands.
    pub input_bytes: u64,
    /// Bytes of replies.
    pub output_bytes: u64,
    /// Bytes that went from one region to another.
    pub region_bytes: u64,
    /// The memory of all copies in KB, times the seconds for which it was used.
    pub memory_kb_seconds: u64,
    /// The same for their size on disk.
    pub storage_kb_seconds: u64,
}

impl Consumption {
    /// The consumption of data that has these sizes for `millis`.
    pub fn of_sizes(memory_bytes: u64, storage_bytes: u64, millis: u64) -> Consumption {
        const BYTE_MS: u128 = 1024 * 1000;
        let kb_seconds = |bytes: u64| {
            u64::try_from((u128::from(bytes) * u128::from(millis) + BYTE_MS / 2) / BYTE_MS)
                .unwrap_or(u64::MAX)
        };
        Consumption {
            memory_kb_seconds: kb_seconds(memory_bytes),
            storage_kb_seconds: kb_seconds(storage_bytes),
            ..Consumption::default()
        }
    }

    /// The memory in GB-hours.
    pub fn memory_gb_hours(&self) -> f64 {
        self.memory_kb_seconds as f64 / GB_HOUR
    }

    /// The storage in GB-hours.
    pub fn storage_gb_hours(&self) -> f64 {
        self.storage_kb_seconds as f64 / GB_HOUR
    }
}

impl AddAssign for Consumption {
    fn add_assign(&mut self, more: Consumption) {
        self.commands = self.commands.saturating_add(more.commands);
        self.input_bytes = self.input_bytes.saturating_add(more.input_bytes);
        self.output_bytes = self.output_bytes.saturating_add(more.output_bytes);
        self.region_bytes = self.region_bytes.saturating_add(more.region_bytes);
        self.memory_kb_seconds = self.memory_kb_seconds.saturating_add(more.memory_kb_seconds);
        self.storage_kb_seconds = self.storage_kb_seconds.saturating_add(more.storage_kb_seconds);
    }
}

impl Sum for Consumption {
    fn sum<I: Iterator<Item = Consumption>>(all: I) -> Consumption {
        let mut sum = Consumption::default();
        all.for_each(|one| sum += one);
        sum
    }
}

/// The operator's price list. Manifests store it as JSON, under the names of its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Prices {
    /// The name of the currency; see [`is_label`].
    pub currency: String,
    /// The price of a million commands.
    pub million_commands: Money,
    /// The price of a GB from clients.
    pub input_gb: Money,
    /// The price of a GB to clients.
    pub output_gb: Money,
    /// The price of a GB between regions.
    pub region_gb: Money,
    /// The price of a GB of memory for an hour.
    pub memory_gb_hour: Money,
    /// The price of a GB on disk for an hour.
    pub storage_gb_hour: Money,
}

impl Prices {
    /// The cost of a consumption.
    pub fn cost(&self, used: &Consumption) -> Money {
        let parts = [
            (used.commands as f64 / 1e6, self.million_commands),
            (used.input_bytes as f64 / GB, self.input_gb),
            (used.output_bytes as f64 / GB, self.output_gb),
            (used.region_bytes as f64 / GB, self.region_gb),
            (used.memory_gb_hours(), self.memory_gb_hour),
            (used.storage_gb_hours(), self.storage_gb_hour),
        ];
        Money(parts.iter().map(|(amount, price)| amount * price.0 as f64).sum::<f64>().round() as u64)
    }
}

impl ClusterMap {
    /// The price list of a month: the last one that was set before its end.
    pub fn prices_of(&self, month: Month) -> Option<&Prices> {
        let replaced_later = self.past_prices.range(month.next()..).next();
        replaced_later.map_or(&self.prices, |(_, prices)| prices).as_ref()
    }

    /// Replaces or removes the price list from the start of `month` on.
    pub fn set_prices(&mut self, prices: Option<Prices>, month: Month) {
        if self.format.has(Feature::PastPrices) {
            let before = self.prices_of(Month(month.0.saturating_sub(1))).cloned();
            // A later month comes from a clock that was ahead.
            self.past_prices.retain(|replaced, _| *replaced < month);
            if before != prices {
                self.past_prices.insert(month, before);
            }
            if self.past_prices.len() > PAST_PRICES_MAX {
                self.past_prices.pop_first();
            }
        }
        self.prices = prices;
    }
}

/// Whether a text may name a project or a currency: at most 63 characters, none of them a control character.
pub fn is_label(text: &str) -> bool {
    text.chars().count() <= 63 && !text.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Format;

    #[test]
    fn a_price_list_applies_from_its_month_on() {
        let mut map = ClusterMap { format: Format::NEWEST, ..ClusterMap::default() };
        let mut set = |price: Option<u64>, month| {
            map.set_prices(
                price.map(|price| Prices { input_gb: Money(price), ..Prices::default() }),
                Month(month),
            );
            [9, 10, 11, 12, 13].map(|month| map.prices_of(Month(month)).map_or(0, |prices| prices.input_gb.0))
        };
        assert_eq!(set(Some(1), 10), [0, 1, 1, 1, 1]);
        assert_eq!(set(Some(2), 12), [0, 1, 1, 2, 2]);
        assert_eq!(set(Some(3), 12), [0, 1, 1, 3, 3]);
        assert_eq!(set(None, 13), [0, 1, 1, 3, 0]);
        assert_eq!(set(Some(4), 11), [0, 1, 4, 4, 4], "the clock was ahead");
    }

    #[test]
    fn every_quantity_has_its_price() {
        let price = |text: &str| text.parse::<Money>().unwrap();
        let prices = Prices {
            currency: "USD".to_owned(),
            million_commands: price("2"),
            input_gb: price("0.1"),
            output_gb: price("0.02"),
            region_gb: price("0.003"),
            memory_gb_hour: price("0.0004"),
            storage_gb_hour: price("0.00005"),
        };
        let mut used = Consumption::of_sizes(2 << 30, 2 << 30, 1_800_000);
        used += Consumption {
            commands: 500_000,
            input_bytes: 1 << 30,
            output_bytes: 1 << 30,
            region_bytes: 1 << 30,
            ..Consumption::default()
        };
        assert_eq!(prices.cost(&used).to_string(), "1.12345");
    }

    #[test]
    fn an_amount_is_never_rounded_to_no_limit() {
        for wrong in ["-1", "NaN", "inf", "1e10", "1e-10", "$5", "1,50", ""] {
            assert_eq!(wrong.parse::<Money>(), Err(InvalidMoney), "{wrong}");
        }
        assert_eq!(" 0 ".parse(), Ok(Money(0)));
    }
}
