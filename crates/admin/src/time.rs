//! Parses and formats the times of a point-in-time restore, which are exact to the millisecond.

use chrono::NaiveDateTime;
use meridian_rt::clock::rfc3339;

use crate::AdminError;

const FORM: &str = "0000-00-00T00:00:00";
/// The lengths of [`FORM`] up to its day and up to its minute.
const DATE_BYTES: usize = 10;
const MINUTE_BYTES: usize = 16;
/// The last millisecond of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// A Unix time in milliseconds in RFC 3339, as [`parse_time`] reads it: `2026-12-25T09:14:07.312Z`.
pub fn format_time(time_ms: u64) -> String {
    format!("{}Z", &rfc3339(time_ms.min(TIME_MS_MAX) * 1000)[..FORM.len() + ".000".len()])
}

/// Parses a time in RFC 3339, and returns it in Unix milliseconds. Finer digits are dropped. It may also have spaces
/// between its parts, no seconds, `UTC` for `Z`, and an offset like `+0100` or `+01`.
///
/// # Errors
/// [`AdminError::Invalid`] if it is malformed, is before 1970, or has no time zone.
pub fn parse_time(text: &str) -> Result<u64, AdminError> {
    let invalid = |why: &str| AdminError::Invalid(why.to_owned());
    let malformed = || invalid("write a time like 2026-12-25T09:00:00Z or \"2026-12-25 10:00 +01:00\"");
    let mut text = text.trim().to_ascii_uppercase();
    if text.as_bytes().get(DATE_BYTES) == Some(&b' ') {
        text.replace_range(DATE_BYTES..=DATE_BYTES, "T");
    }
    if text.split_at_checked(MINUTE_BYTES).is_some_and(|(_, rest)| !rest.starts_with([':', '.'])) {
        text.insert_str(MINUTE_BYTES, ":00");
    }
    let (local, rest) = text.split_at_checked(FORM.len()).ok_or_else(malformed)?;
    let local_ms = local_ms(local).ok_or_else(malformed)?;
    let zone =
        rest.strip_prefix('.').map_or(rest, |rest| rest.trim_start_matches(|one: char| one.is_ascii_digit()));
    let fraction_ms = match &rest[..rest.len() - zone.len()] {
        "" => 0,
        "." => return Err(malformed()),
        fraction => number(&format!("{fraction}00")[1..4]).ok_or_else(malformed)?,
    };
    if zone.is_empty() {
        return Err(invalid("the time zone is missing: append Z for UTC, or an offset such as +01:00"));
    }
    offset_ms(zone.trim_start())
        .and_then(|offset| (local_ms + fraction_ms).checked_add_signed(-offset))
        .ok_or_else(malformed)
}

fn number(digits: &str) -> Option<u64> {
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
}

/// The inverse of [`rfc3339`], which rejects leap seconds and other spellings.
fn local_ms(text: &str) -> Option<u64> {
    let time = NaiveDateTime::parse_from_str(text, "%Y-%m-%dT%H:%M:%S").ok()?;
    let time_ms = u64::try_from(time.and_utc().timestamp_millis()).ok()?;
    format_time(time_ms).starts_with(text).then_some(time_ms)
}

fn offset_ms(zone: &str) -> Option<i64> {
    let (sign, rest) = match zone.split_at_checked(1)? {
        ("Z", "") | ("U", "TC") | ("G", "MT") => return Some(0),
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let (hours, minutes) = match rest.split_at_checked(2)? {
        (hours, "") => (hours, "00"),
        (hours, rest) => {
            (hours, Some(rest.strip_prefix(':').unwrap_or(rest)).filter(|rest| rest.len() == 2)?)
        }
    };
    let hours = number(hours).filter(|hours| *hours < 24)?;
    let minutes = number(minutes).filter(|minutes| *minutes < 60)?;
    Some(sign * i64::try_from((hours * 60 + minutes) * 60_000).ok()?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_time_needs_its_zone_and_must_exist() {
        for text in
            ["2000-02-29T00:00:00.25Z", "2000-02-29 01:30:00.250999+01:30", "2000-02-28t23:00:00.250-01:00"]
        {
            assert_eq!(parse_time(text).unwrap(), 951_782_400_250, "{text}");
        }
        for text in ["2026-12-25T09:00:00", "2026-12-25 09:00:00.5"] {
            assert!(parse_time(text).unwrap_err().to_string().contains("time zone"), "{text}");
        }
        let malformed = "09:00;2026-02-29T00:00:00Z;2026-13-01T00:00:00Z;2026-01-01T24:00:00Z;2026-01-01T00:00:00.Z;\
            2026-01-01T00:00:00+1:00;2026-01-01T00:00:00CET;1970-01-01T00:00:00+01:00;0000-01-01T00:00:00Z;2026-01-01T00:00:0äZ";
        for text in malformed.split(';') {
            assert!(parse_time(text).unwrap_err().to_string().contains("write a time like"), "{text}");
        }
    }

    #[test]
    fn times_are_accepted_as_people_and_the_console_write_them() {
        let texts = "2000-02-29 06:45:00 UTC;2000-02-29T06:45Z; 2000-02-29 06:45 gmt ;2000-02-29 07:45+0100;\
            2000-02-29 07:45:00.0 +01;2000-02-29T01:15-05:30";
        for text in texts.split(';') {
            assert_eq!(format_time(parse_time(text).unwrap()), "2000-02-29T06:45:00.000Z", "{text}");
        }
        assert!(parse_time("2000-02-29 06:45").unwrap_err().to_string().contains("time zone"));
        for text in ["2000-02-29 06:45.5Z", "2000-02-29 06:45+010", "2000-02-29 06:45+01:", "2000-02-29 06Z"]
        {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_printed_time_can_be_typed(time_ms in 0..=TIME_MS_MAX) {
            prop_assert_eq!(parse_time(&format_time(time_ms)).unwrap(), time_ms);
        }
    }
}
