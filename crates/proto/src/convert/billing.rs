//! Converts price lists and periods of usage to and from their messages.

use meridian_topology::{Consumption, Month, Prices};

use super::field::Field;
use crate::meta;

twins! {
    Prices = meta::Prices { currency, million_commands, input_gb, output_gb, region_gb, memory_gb_hour, storage_gb_hour }
}
field!(Month = u32, std::convert::Infallible, |month| month.0, |number| Ok(Month(number)));
entries! { PastPrices { replaced: Month, prices: Option<Prices> } }
twins! {
    Consumption = meta::UsagePeriod {
        commands, input_bytes, output_bytes, region_bytes, memory_kb_seconds, storage_kb_seconds
    }
    encodes |_| { hour: 0 }
    decodes |_| {}
}

impl meta::UsagePeriod {
    /// The message for the period that begins at `hour`.
    pub fn of(hour: u32, used: Consumption) -> meta::UsagePeriod {
        meta::UsagePeriod { hour, ..used.into() }
    }
}

impl From<&meta::UsagePeriod> for Consumption {
    fn from(period: &meta::UsagePeriod) -> Consumption {
        (*period).into()
    }
}
