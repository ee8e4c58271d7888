//! Reads the JSON object of a request, as programs and people write it. Every error names its field.

use std::{fmt::Display, str::FromStr};

use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::{Map, Value};

use crate::AdminError;

/// The largest float up to which every integer is exact.
const EXACT_FLOAT_MAX: f64 = (1_u64 << 53) as f64;

/// The error of a malformed request.
pub(crate) fn invalid(reason: impl Display) -> AdminError {
    AdminError::Invalid(format!("invalid request: {reason}"))
}

/// Parses the body of a request. An empty one counts as an empty object, and a byte order mark is skipped.
///
/// # Errors
/// [`AdminError::Invalid`] if a field is missing, unknown or of the wrong type.
pub fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    read(object(body)?)
}

pub(crate) fn object(body: &[u8]) -> Result<Map<String, Value>, AdminError> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if body.trim_ascii().is_empty() { Ok(Map::new()) } else { serde_json::from_slice(body).map_err(invalid) }
}

pub(crate) fn read<T: DeserializeOwned>(mut fields: Map<String, Value>) -> Result<T, AdminError> {
    for value in fields.values_mut() {
        // A whole number may be written as a float, such as the result of `0.5 * 2**30` in Python.
        let is_whole = |float: &f64| float.fract() == 0.0 && (0.0..=EXACT_FLOAT_MAX).contains(float);
        if let Some(float) = value.as_f64().filter(is_whole)
            && value.is_f64()
        {
            *value = (float as u64).into();
        }
    }
    serde_path_to_error::deserialize(Value::Object(fields)).map_err(|error| {
        let reason = error.inner().to_string().replace("expected u64", "expected a whole number from 0");
        let reason = reason.replace("expected u32", "expected a whole number from 0 to 4294967295");
        match error.path().iter().next() {
            Some(field) if !reason.starts_with("unknown field") => invalid(format!("`{field}`: {reason}")),
            _ => invalid(reason),
        }
    })
}

/// For a field that counts as left out if it is `null`.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// For a field whose `null` differs from its absence.
pub(crate) fn nullable<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// For a field that is written as on the command line.
pub(crate) fn from_text<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(from: D) -> Result<T, D::Error> {
    String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
}
