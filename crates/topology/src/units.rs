//! Parses and formats the durations, sizes, counts and log entry ids in settings and flags.

use std::{fmt, str::FromStr, time::Duration};

use serde::Serialize;

/// A duration: `250ms`, `0.5s`, `10min`, `1h30m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "String")]
pub struct DurationSetting(pub Duration);

/// A number of bytes: `512B`, `64KB`, `64MB`, `1.5GB`. As in `redis.conf`, `KB`, `MB` and `GB` are powers of 1024, and `k`,
/// `m` and `g` powers of 1000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "String")]
pub struct ByteSize(pub u64);

/// Identifies an entry of a shard's Raft log as `SHARD:INDEX`, the form in which nodes report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(into = "String")]
#[display("{shard}:{index}")]
pub struct EntryName {
    pub shard: u32,
    pub index: u64,
}

/// A unit's names, and its value as a multiple of the base unit. The first name is used for output.
type UnitNames = (&'static [&'static str], u64);

const SPANS: [UnitNames; 5] = [
    (&["ms", "msec", "msecs", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
];
/// Long units, which are accepted as input but never printed. A month has 30 days, and a year 365.
const LONG_SPANS: [UnitNames; 3] = [
    (&["w", "week", "weeks"], 7 * 86_400_000),
    (&["mo", "month", "months"], 30 * 86_400_000),
    (&["y", "year", "years"], 365 * 86_400_000),
];
const SIZES: [UnitNames; 4] = [
    (&["B", "byte", "bytes"], 1),
    (&["KB", "KiB", "Ki"], 1 << 10),
    (&["MB", "MiB", "Mi"], 1 << 20),
    (&["GB", "GiB", "Gi"], 1 << 30),
];
/// The decimal and the very large units, which are accepted as input but never printed.
const OTHER_SIZES: [UnitNames; 7] = [
    (&["k"], 1000),
    (&["m"], 1_000_000),
    (&["g"], 1_000_000_000),
    (&["t"], 1_000_000_000_000),
    (&["p"], 1_000_000_000_000_000),
    (&["TB", "TiB", "Ti"], 1 << 40),
    (&["PB", "PiB", "Pi"], 1 << 50),
];

/// Parses a sequence of numbers with units, such as `1h30m`, and returns their sum in the base unit. Zero needs no
/// unit.
fn parse(text: &str, units: &[UnitNames]) -> Option<u64> {
    if text == "0" {
        return Some(0);
    }
    let mut rest = text;
    let mut total = 0_u64;
    while !rest.is_empty() {
        let end = rest.find(|character: char| !character.is_ascii_digit() && character != '.')?;
        let (number, tail) = rest.split_at(end);
        let tail = tail.trim_start();
        let end = tail.find(|character: char| !character.is_ascii_alphabetic()).unwrap_or(tail.len());
        let (name, next) = tail.split_at(end);
        let (_, factor) =
            units.iter().find(|(names, _)| names.iter().any(|known| known.eq_ignore_ascii_case(name)))?;
        total = total.checked_add(times(number, *factor)?)?;
        rest = next.trim_start();
    }
    (!text.is_empty()).then_some(total)
}

/// Multiplies a decimal number by a unit. Rounds up, because 0 often means no limit.
fn times(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from(digits.checked_mul(unit.into())?.div_ceil(scale)).ok()
}

fn lacks_unit(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') && times(text, 0).is_some()
}

/// The largest unit that divides `amount` evenly.
fn largest_unit(amount: u64, units: &[UnitNames]) -> UnitNames {
    let fits = units.iter().rev().find(|(_, unit)| amount >= *unit && amount.is_multiple_of(*unit));
    *fits.unwrap_or(&units[0])
}

fn write(amount: u64, units: &[UnitNames], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let (names, unit) = largest_unit(amount, units);
    write!(f, "{}{}", amount / unit, names[0])
}

impl DurationSetting {
    /// The duration with its unit spelled out: `3 minutes`.
    pub fn in_words(self) -> String {
        let millis = u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX);
        let (names, unit) = largest_unit(millis, &SPANS);
        // The last two names of a span are its singular and its plural.
        format!("{} {}", millis / unit, names[names.len() - 1 - usize::from(millis == unit)])
    }
}

/// The variant that is displayed as `text`, in any case and between any spaces.
pub fn variant_named<T: strum::VariantArray + fmt::Display + Copy>(text: &str) -> Option<T> {
    T::VARIANTS.iter().copied().find(|variant| variant.to_string().eq_ignore_ascii_case(text.trim()))
}

impl FromStr for DurationSetting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        match parse(text, &[&SPANS[..], &LONG_SPANS].concat()) {
            Some(millis) => Ok(DurationSetting(Duration::from_millis(millis))),
            None if lacks_unit(text) => Err(format!(
                "the unit is missing, write \"{text}s\" or \"{text}ms\", or \"{text}h\" or \"{text}d\""
            )),
            None => Err("write a duration like \"250ms\", \"5s\", \"10m\" or \"2h\"".to_owned()),
        }
    }
}

impl fmt::Display for DurationSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write(u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX), &SPANS, f)
    }
}

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        match parse(text, &[&SIZES[..], &OTHER_SIZES].concat()) {
            Some(bytes) => Ok(ByteSize(bytes)),
            None if lacks_unit(text) => {
                Err(format!("the unit is missing, write \"{text}MB\", or \"{text}B\" for bytes"))
            }
            None => Err("write a size like \"512B\", \"64KB\", \"64MB\" or \"1GB\"".to_owned()),
        }
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write(self.0, &SIZES, f)
    }
}

impl FromStr for EntryName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.trim().split_once(':');
        let name = parts.and_then(|(shard, index)| {
            Some(EntryName { shard: shard.parse().ok()?, index: index.parse().ok()? })
        });
        name.ok_or_else(|| "write an entry as SHARD:INDEX, like \"3:12345\"".to_owned())
    }
}

/// Parses a count.
///
/// # Errors
/// Fails if the text is not a whole number, or the number is too large.
pub fn count<T: FromStr>(text: &str) -> Result<T, String> {
    text.trim().parse().map_err(|_| "write a whole number, like 10000".to_owned())
}

macro_rules! into_text {
    ($($name:ident),+) => {$(
        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.to_string()
            }
        }
    )+};
}

into_text!(DurationSetting, ByteSize, EntryName);

/// Formats a byte count for display: exactly if it is a multiple of 1 KB, otherwise with at most one decimal.
pub fn size(bytes: u64) -> String {
    const UNITS: [(&str, u64); 3] = [("GB", 1 << 30), ("MB", 1 << 20), ("KB", 1 << 10)];
    if bytes.is_multiple_of(1 << 10) {
        return ByteSize(bytes).to_string();
    }
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1}{name}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

/// A number with its noun: `1 node`, `3 nodes`, `2 retries`.
pub fn counted(count: impl fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    let has_vowel = |stem: &str| stem.ends_with(['a', 'e', 'o', 'u']);
    match noun.strip_suffix('y').filter(|stem| !has_vowel(stem)) {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) => format!("{count} {stem}ies"),
        None => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_survive_text() {
        for text in ["250ms", "5s", "10m", "2h", "0ms"] {
            assert_eq!(text.parse::<DurationSetting>().unwrap().to_string(), text);
        }
        for text in ["512B", "64KB", "3MB", "1GB"] {
            assert_eq!(text.parse::<ByteSize>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn a_noun_agrees_with_its_number() {
        assert_eq!(
            [counted(1, "retry"), counted(0, "retry"), counted(2, "key")],
            ["1 retry", "0 retries", "2 keys"]
        );
    }

    #[test]
    fn minutes_and_months_are_told_apart_in_words() {
        for (text, words) in
            [("3m", "3 minutes"), ("3mo", "90 days"), ("24h", "1 day"), ("1w", "7 days"), ("1y", "365 days")]
        {
            assert_eq!(text.parse().map(DurationSetting::in_words), Ok(words.to_owned()));
        }
    }

    #[test]
    fn units_are_understood_as_others_write_them() {
        for (text, millis) in [
            ("10sec", 10_000),
            ("10 Seconds", 10_000),
            ("5min", 300_000),
            ("1h30m", 5_400_000),
            ("1m 5s", 65_000),
            ("1d", 86_400_000),
            ("0", 0),
            ("0.5s", 500),
            ("1.5h", 5_400_000),
            ("0.1ms", 1),
        ] {
            assert_eq!(text.parse(), Ok(DurationSetting(Duration::from_millis(millis))), "{text}");
        }
        for (text, bytes) in [
            ("64mb", 64 << 20),
            ("64MiB", 64 << 20),
            ("512Mi", 512 << 20),
            ("512M", 512_000_000),
            ("1g", 1_000_000_000),
            ("1 GB", 1 << 30),
            ("1.5gb", 3 << 29),
            (".1k", 100),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
        }
    }

    #[test]
    fn an_entry_is_named_by_its_shard_and_index() {
        assert_eq!("3:12345".parse(), Ok(EntryName { shard: 3, index: 12345 }));
        for text in ["", "3", "3:", ":5", "3:x", "-1:5"] {
            assert!(text.parse::<EntryName>().is_err(), "{text}");
        }
    }

    #[test]
    fn invalid_durations_and_sizes_are_refused() {
        for text in [
            "",
            "5",
            "s",
            "5 parsecs",
            "-1s",
            "1.5",
            "1.2.3m",
            ".m",
            "1,5m",
            "5s5",
            "99999999999999999999h",
            "99999999999999h",
        ] {
            assert!(text.parse::<DurationSetting>().is_err(), "{text}");
            assert!(text.parse::<ByteSize>().is_err(), "{text}");
        }
        assert!("10".parse::<DurationSetting>().unwrap_err().contains("\"10s\""));
        assert!("64".parse::<ByteSize>().unwrap_err().contains("\"64MB\""));
    }

    #[test]
    fn sizes_mean_the_same_as_in_the_console() {
        for (text, bytes) in [
            ("512M", 512_000_000),
            ("512Mi", 512 << 20),
            ("1.5 GB", 3 << 29),
            ("3 TB", 3 << 40),
            ("1t", 10_u64.pow(12)),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
        }
    }

    #[test]
    fn sizes_are_short() {
        for (bytes, text) in [(0, "0B"), (1000, "1000B"), (512 << 20, "512MB"), (1_500_000, "1.4MB")] {
            assert_eq!(size(bytes), text);
        }
    }
}
