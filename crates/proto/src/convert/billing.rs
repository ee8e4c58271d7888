//! Converts price lists and periods of usage to and from their messages.

use meridian_topology::{Consumption, Money, Prices};

use crate::meta;

impl From<Prices> for meta::Prices {
    fn from(prices: Prices) -> meta::Prices {
        meta::Prices {
            currency: prices.currency,
            million_commands: prices.million_commands.0,
            input_gb: prices.input_gb.0,
            output_gb: prices.output_gb.0,
            region_gb: prices.region_gb.0,
            memory_gb_hour: prices.memory_gb_hour.0,
            storage_gb_hour: prices.storage_gb_hour.0,
        }
    }
}

impl From<meta::Prices> for Prices {
    fn from(prices: meta::Prices) -> Prices {
        Prices {
            currency: prices.currency,
            million_commands: Money(prices.million_commands),
            input_gb: Money(prices.input_gb),
            output_gb: Money(prices.output_gb),
            region_gb: Money(prices.region_gb),
            memory_gb_hour: Money(prices.memory_gb_hour),
            storage_gb_hour: Money(prices.storage_gb_hour),
        }
    }
}

impl meta::UsagePeriod {
    /// The message for the period that begins at `hour`.
    pub fn of(hour: u32, used: Consumption) -> meta::UsagePeriod {
        let Consumption {
            commands,
            input_bytes,
            output_bytes,
            region_bytes,
            memory_kb_seconds,
            storage_kb_seconds,
        } = used;
        meta::UsagePeriod {
            hour,
            commands,
            input_bytes,
            output_bytes,
            region_bytes,
            memory_kb_seconds,
            storage_kb_seconds,
        }
    }
}

impl From<&meta::UsagePeriod> for Consumption {
    fn from(period: &meta::UsagePeriod) -> Consumption {
        let meta::UsagePeriod {
            commands,
            input_bytes,
            output_bytes,
            region_bytes,
            memory_kb_seconds,
            storage_kb_seconds,
            ..
        } = *period;
        Consumption {
            commands,
            input_bytes,
            output_bytes,
            region_bytes,
            memory_kb_seconds,
            storage_kb_seconds,
        }
    }
}
