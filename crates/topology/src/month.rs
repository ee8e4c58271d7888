//! Defines calendar months in UTC, the periods of usage reports and budgets.

use std::str::FromStr;

use chrono::{DateTime, Datelike, Months};

/// Milliseconds in an hour.
pub const HOUR_MS: u64 = 3_600_000;

/// A month, counted from January 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{}-{:02}", 1970 + _0 / 12, _0 % 12 + 1)]
pub struct Month(pub u32);

/// The text is not a month.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a month like 2026-12")]
pub struct InvalidMonth;

impl Month {
    /// December 9999. Later times count towards it.
    pub const LAST: Month = Month((10_000 - 1970) * 12 - 1);

    /// The month of a Unix time in milliseconds.
    pub fn at(time_ms: u64) -> Month {
        let time = DateTime::from_timestamp_millis(time_ms.min(Month::LAST.start_ms()).cast_signed());
        time.map_or(Month::LAST, |time| Month((time.year().unsigned_abs() - 1970) * 12 + time.month0()))
    }

    /// The following month.
    #[must_use]
    pub fn next(self) -> Month {
        Month(self.0 + 1)
    }

    /// Its first hour, counted from 1970.
    pub fn first_hour(self) -> u32 {
        let start = DateTime::UNIX_EPOCH.checked_add_months(Months::new(self.0));
        start.and_then(|start| u32::try_from(start.timestamp() / 3600).ok()).unwrap_or(u32::MAX)
    }

    /// Its start as a Unix time in milliseconds.
    pub fn start_ms(self) -> u64 {
        u64::from(self.first_hour()) * HOUR_MS
    }
}

impl FromStr for Month {
    type Err = InvalidMonth;

    fn from_str(text: &str) -> Result<Month, InvalidMonth> {
        let (year, month) = text.trim().split_once('-').ok_or(InvalidMonth)?;
        match (year.parse::<u32>(), month.parse::<u32>()) {
            (Ok(year @ 1970..=9999), Ok(month @ 1..=12)) => Ok(Month((year - 1970) * 12 + month - 1)),
            _ => Err(InvalidMonth),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn months_follow_the_calendar() {
        for (text, seconds) in [("1970-01", 0), ("2026-12", 1_796_083_200), ("2028-03", 1_835_481_600)] {
            let month: Month = text.parse().unwrap();
            assert_eq!((month.start_ms(), month.to_string()), (seconds * 1000, text.to_owned()));
            assert_eq!(Month::at(month.start_ms()), month);
            assert_eq!(Month::at(month.next().start_ms() - 1), month);
        }
        assert_eq!(Month::at(u64::MAX), Month::LAST);
        for wrong in ["2026", "2026-13", "2026-0", "1969-12", "12-2026", "2026-12-01"] {
            assert_eq!(wrong.parse::<Month>(), Err(InvalidMonth), "{wrong}");
        }
    }
}
