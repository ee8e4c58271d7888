//! The price list as JSON.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

use meridian_topology::{Money, Prices, is_label};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{
    AdminError,
    json_body::{self, invalid},
};

/// An amount of money, as a number in the currency of the price list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema)]
#[schemars(inline, with = "f64")]
pub struct Amount(pub Money);

impl Serialize for Amount {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(self.0.units())
    }
}

impl<'de> Deserialize<'de> for Amount {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Amount, D::Error> {
        let null = || serde::de::Error::custom("expected a price, not null; write 0 or leave it out");
        Option::<f64>::deserialize(deserializer)?
            .ok_or_else(null)?
            .try_into()
            .map(Amount)
            .map_err(serde::de::Error::custom)
    }
}

/// The price list. An omitted price is 0. A GB is 2^30 bytes.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Prices", extend("required" = ["currency"]))]
pub struct PriceList {
    /// The name of the currency, such as USD.
    currency: String,
    /// The price of a million commands.
    million_commands: Amount,
    /// The price of a GB from clients.
    input_gb: Amount,
    /// The price of a GB to clients.
    output_gb: Amount,
    /// The price of a GB between regions.
    region_gb: Amount,
    /// The price of a GB of memory for an hour. Every replica counts.
    memory_gb_hour: Amount,
    /// The price of a GB on disk for an hour. Every replica counts.
    storage_gb_hour: Amount,
}

impl From<&Prices> for PriceList {
    fn from(prices: &Prices) -> PriceList {
        PriceList {
            currency: prices.currency.clone(),
            million_commands: Amount(prices.million_commands),
            input_gb: Amount(prices.input_gb),
            output_gb: Amount(prices.output_gb),
            region_gb: Amount(prices.region_gb),
            memory_gb_hour: Amount(prices.memory_gb_hour),
            storage_gb_hour: Amount(prices.storage_gb_hour),
        }
    }
}

impl PriceList {
    /// Parses and validates the body of a request.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if a field is unknown or has a wrong value, or the currency is missing.
    pub fn parse(body: &[u8]) -> Result<Prices, AdminError> {
        let list: PriceList = json_body::parse(body)?;
        Ok(Prices {
            currency: PriceList::currency(&list.currency)
                .map_err(|error| invalid(format!("`currency`: {error}")))?,
            million_commands: list.million_commands.0,
            input_gb: list.input_gb.0,
            output_gb: list.output_gb.0,
            region_gb: list.region_gb.0,
            memory_gb_hour: list.memory_gb_hour.0,
            storage_gb_hour: list.storage_gb_hour.0,
        })
    }

    /// Validates the name of a currency.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if it is empty, too long or not printable.
    pub fn currency(text: &str) -> Result<String, AdminError> {
        let name = Some(text.trim()).filter(|name| !name.is_empty() && is_label(name));
        name.map(str::to_owned)
            .ok_or_else(|| AdminError::invalid("write the name of a currency, such as USD"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_price_may_be_left_out_but_not_be_null() {
        assert!(PriceList::parse(br#"{"currency":"EUR","million_commands":0.25}"#).is_ok());
        let error = PriceList::parse(br#"{"currency":"EUR","million_commands":null}"#).unwrap_err();
        assert!(error.to_string().contains("`million_commands`: expected a price, not null"), "{error}");
    }
}
