//! Defines a figure that may be old or unknown, so that no report shows 0 in its place.

/// A measurement. It has no default, and yields its value only as an `Option`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measured<T> {
    /// Its source reports it regularly.
    Current(T),
    /// Its source has stopped reporting.
    Old {
        /// The last report.
        value: T,
        /// The time since that report.
        age_ms: u64,
    },
    /// Its source, or a part of it, has not reported.
    Unknown,
}

impl<T> Measured<T> {
    /// The value, however old it is.
    pub fn value(self) -> Option<T> {
        match self {
            Measured::Current(value) | Measured::Old { value, .. } => Some(value),
            Measured::Unknown => None,
        }
    }

    /// The age of an old value.
    pub fn age_ms(&self) -> Option<u64> {
        match self {
            Measured::Old { age_ms, .. } => Some(*age_ms),
            Measured::Current(_) | Measured::Unknown => None,
        }
    }
}
