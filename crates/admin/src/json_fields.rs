//! Reads the JSON object of a request field by field, so that every error names its field.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::AdminError;

/// The largest float up to which every integer is exact.
const EXACT_FLOAT_MAX: f64 = (1_u64 << 53) as f64;

/// The fields of an object that were not read yet. A field that is `null` counts as left out.
#[derive(Debug, Default)]
pub(crate) struct JsonFields {
    rest: Map<String, Value>,
    /// The names that were read, for the message about an unknown field.
    known: Vec<&'static str>,
}

/// The error of a malformed request.
pub(crate) fn invalid(reason: impl std::fmt::Display) -> AdminError {
    AdminError::Invalid(format!("invalid request: {reason}"))
}

impl JsonFields {
    /// An empty body counts as an empty object, and a byte order mark is skipped.
    pub(crate) fn parse(body: &[u8]) -> Result<JsonFields, AdminError> {
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
        if body.trim_ascii().is_empty() {
            return Ok(JsonFields::default());
        }
        Ok(JsonFields { rest: serde_json::from_slice(body).map_err(invalid)?, known: Vec::new() })
    }

    pub(crate) fn is_null(&self, name: &str) -> bool {
        self.rest.get(name).is_some_and(Value::is_null)
    }

    pub(crate) fn take<T: DeserializeOwned>(&mut self, name: &'static str) -> Result<Option<T>, AdminError> {
        self.known.push(name);
        let value = self.rest.remove(name).unwrap_or_default();
        serde_json::from_value(value).map_err(|error| invalid(format!("`{name}`: {error}")))
    }

    /// A nested object; an empty one if it is left out.
    pub(crate) fn object(&mut self, name: &'static str) -> Result<JsonFields, AdminError> {
        Ok(JsonFields { rest: self.take(name)?.unwrap_or_default(), known: Vec::new() })
    }

    /// A whole number. It may be written as a float, such as the result of `0.5 * 2**30` in Python.
    pub(crate) fn count<T: TryFrom<u64>>(&mut self, name: &'static str) -> Result<Option<T>, AdminError> {
        let Some(value) = self.take::<Value>(name)? else { return Ok(None) };
        let is_whole = |float: &f64| float.fract() == 0.0 && (0.0..=EXACT_FLOAT_MAX).contains(float);
        let whole = value.as_u64().or_else(|| value.as_f64().filter(is_whole).map(|float| float as u64));
        let whole =
            whole.ok_or_else(|| invalid(format!("`{name}`: expected a whole number from 0, not {value}")))?;
        T::try_from(whole).map(Some).map_err(|_| invalid(format!("`{name}`: {whole} is too large")))
    }

    /// Moves the fields of these names into `nested`.
    ///
    /// # Errors
    /// If both objects have one, with different values.
    pub(crate) fn nest(&mut self, names: &[&'static str], nested: &mut JsonFields) -> Result<(), AdminError> {
        for name in names {
            let Some(value) = self.take::<Value>(name)? else { continue };
            if nested
                .rest
                .insert((*name).to_owned(), value.clone())
                .is_some_and(|other| other != value && !other.is_null())
            {
                return Err(invalid(format!("`{name}` is given twice, with different values")));
            }
        }
        Ok(())
    }

    /// Fails if a field was not read, which means that it is unknown.
    pub(crate) fn finish(self) -> Result<(), AdminError> {
        match self.rest.keys().next() {
            Some(name) => {
                Err(invalid(format!("unknown field `{name}`, expected one of `{}`", self.known.join("`, `"))))
            }
            None => Ok(()),
        }
    }
}
