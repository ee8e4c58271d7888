//! Stores the values of the settings that have no effect ([`NO_EFFECT`](super::no_effect::NO_EFFECT)).
//!
//! A value is validated and normalised as in Redis, kept until the process exits, and shown by `CONFIG GET`, so that
//! setup code written for Redis does not fail.

use std::collections::BTreeMap;

use meridian_command::number::{parse_i64, parse_memory};

use super::table::{text, within};

/// The values of stored settings that differ from their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredSettings(BTreeMap<&'static str, String>);

/// The kind of value that a stored setting accepts.
#[derive(Clone, Copy, Debug)]
pub(super) enum ValueShape {
    Bool,
    Number {
        least: i64,
        most: i64,
    },
    /// A number that is clamped to its bounds instead of being refused.
    Clamped {
        least: i64,
        most: i64,
    },
    Memory {
        least: i64,
    },
    /// One of these words.
    Word(&'static [&'static str]),
    /// One or more of `default`, `save`, `nosave`, `now` and `force`.
    ShutdownWords,
    /// Pairs of seconds and changes.
    SavePoints,
    /// Three numbers.
    OomScores,
    Text,
}

/// One stored setting.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredSetting {
    /// The name under which the value is stored. An alias uses the current name of its setting.
    key: &'static str,
    default: &'static str,
    shape: ValueShape,
}

impl StoredSetting {
    /// `key` is the setting's name, or its current name if the setting is an alias.
    pub(super) const fn new(key: &'static str, default: &'static str, shape: ValueShape) -> StoredSetting {
        StoredSetting { key, default, shape }
    }

    pub(super) fn value(&self, stored: &StoredSettings) -> String {
        stored.0.get(self.key).cloned().unwrap_or_else(|| self.default.to_owned())
    }

    pub(super) fn set(&self, stored: &mut StoredSettings, value: &[u8]) -> Result<(), String> {
        let value = self.shape.normalised(value)?;
        if value == self.default {
            stored.0.remove(self.key);
        } else {
            stored.0.insert(self.key, value);
        }
        Ok(())
    }

    /// The name that the value is stored under.
    pub(super) fn key(&self) -> &'static str {
        self.key
    }
}

impl ValueShape {
    /// Returns the value in the form that `CONFIG GET` shows, or the reason why it is invalid.
    fn normalised(self, value: &[u8]) -> Result<String, String> {
        let number = || parse_i64(value).ok_or("argument couldn't be parsed into an integer");
        let memory = || text(value).and_then(parse_memory).and_then(|bytes| i64::try_from(bytes).ok());
        Ok(match self {
            ValueShape::Bool => match value.to_ascii_lowercase().as_slice() {
                b"yes" => "yes".to_owned(),
                b"no" => "no".to_owned(),
                _ => return Err("argument must be 'yes' or 'no'".to_owned()),
            },
            ValueShape::Number { least, most } => within(number()?, least, most)?.to_string(),
            ValueShape::Clamped { least, most } => number()?.clamp(least, most).to_string(),
            ValueShape::Memory { least } => {
                within(memory().ok_or("argument must be a memory value")?, least, i64::MAX)?.to_string()
            }
            ValueShape::Word(words) => {
                let word = words.iter().find(|word| value.eq_ignore_ascii_case(word.as_bytes()));
                (*word.ok_or_else(|| one_of(words))?).to_owned()
            }
            ValueShape::ShutdownWords => shutdown_words(value)?,
            ValueShape::SavePoints => save_points(value)?,
            ValueShape::OomScores => oom_scores(value)?,
            ValueShape::Text => text(value).ok_or("argument must be UTF-8")?.to_owned(),
        })
    }
}

fn one_of(words: &[&str]) -> String {
    format!("argument(s) must be one of the following: {}", words.join(", "))
}

fn words(value: &[u8]) -> Vec<&str> {
    text(value).unwrap_or("?").split(' ').filter(|word| !word.is_empty()).collect()
}

fn shutdown_words(value: &[u8]) -> Result<String, String> {
    const WORDS: [&str; 5] = ["default", "save", "nosave", "now", "force"];
    let given: Vec<String> = words(value).iter().map(|word| word.to_ascii_lowercase()).collect();
    if given.is_empty() || given.iter().any(|word| !WORDS.contains(&word.as_str())) {
        return Err(one_of(&WORDS));
    }
    let has = |word: &str| given.iter().any(|known| known == word);
    if has("save") && has("nosave") {
        return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".to_owned());
    }
    let shown: Vec<&str> = WORDS[1..].iter().copied().filter(|word| has(word)).collect();
    // `default` is the absence of the others.
    Ok(if shown.is_empty() { "default".to_owned() } else { shown.join(" ") })
}

fn save_points(value: &[u8]) -> Result<String, String> {
    if value.is_empty() {
        return Ok(String::new());
    }
    let invalid = || "Invalid save parameters".to_owned();
    let given = text(value).ok_or_else(invalid)?;
    let numbers = given.split(' ').map(|word| parse_i64(word.as_bytes()));
    let numbers = numbers.collect::<Option<Vec<i64>>>().ok_or_else(invalid)?;
    let (pairs, []) = numbers.as_chunks::<2>() else { return Err(invalid()) };
    if pairs.iter().any(|[seconds, changes]| *seconds < 1 || *changes < 0) {
        return Err(invalid());
    }
    Ok(numbers.iter().map(i64::to_string).collect::<Vec<_>>().join(" "))
}

fn oom_scores(value: &[u8]) -> Result<String, String> {
    let given = words(value);
    if given.len() != 3 {
        return Err("wrong number of arguments".to_owned());
    }
    let scores = given.iter().map(|word| parse_i64(word.as_bytes()).filter(|score| score.abs() <= 2000));
    let scores = scores.collect::<Option<Vec<i64>>>();
    let scores = scores.ok_or("Invalid oom-score-adj-values, elements must be between -2000 and 2000.")?;
    Ok(scores.iter().map(i64::to_string).collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::{
        super::{ListenInfo, table::find},
        *,
    };

    fn shown(shape: ValueShape, value: &str) -> Result<String, String> {
        shape.normalised(value.as_bytes())
    }

    #[test]
    fn values_are_shown_as_redis_shows_them() {
        assert_eq!(shown(ValueShape::Bool, "YES").as_deref(), Ok("yes"));
        assert_eq!(shown(ValueShape::Clamped { least: 1, most: 500 }, "100000").as_deref(), Ok("500"));
        assert_eq!(shown(ValueShape::Memory { least: 0 }, "10mb").as_deref(), Ok("10485760"));
        assert_eq!(shown(ValueShape::ShutdownWords, "NOW nosave").as_deref(), Ok("nosave now"));
        assert_eq!(shown(ValueShape::SavePoints, "3600 1 300 100").as_deref(), Ok("3600 1 300 100"));
        assert_eq!(shown(ValueShape::SavePoints, "").as_deref(), Ok(""));
        assert_eq!(shown(ValueShape::OomScores, "10 5 3").as_deref(), Ok("10 5 3"));
    }

    #[test]
    fn invalid_values_are_refused() {
        for (shape, value) in [
            (ValueShape::Bool, "maybe"),
            (ValueShape::Memory { least: 0 }, "-1"),
            (ValueShape::ShutdownWords, ""),
            (ValueShape::ShutdownWords, "save nosave"),
            (ValueShape::SavePoints, "0 1"),
            (ValueShape::SavePoints, "3600"),
            (ValueShape::SavePoints, "  "),
            (ValueShape::OomScores, "1 2"),
            (ValueShape::OomScores, "1 2 3000"),
        ] {
            shown(shape, value).expect_err(value);
        }
    }

    #[test]
    fn an_older_name_shows_the_same_value() {
        let find = |name: &[u8]| find(name).expect("stored");
        let mut settings = crate::ProcessSettings::default();
        find(b"lua-time-limit").set(&mut settings, b"100").expect("a number");
        assert_eq!(find(b"busy-reply-threshold").value(&settings, ListenInfo::USUAL), "100");
    }
}
