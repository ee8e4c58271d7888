//! The strings of a database after its acknowledged writes, and the replies that follow from them. It shares no code with the
//! engine.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_resp::Value;

/// The numbered databases that schedules use.
pub(super) const NUMBERED: usize = 2;

#[derive(Clone, Debug)]
struct Text {
    value: String,
    expires_ms: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    numbered: [BTreeMap<String, Text>; NUMBERED],
    /// Every key that was ever set. A deleted one must stay absent.
    names: BTreeSet<String>,
}

fn ok() -> Value {
    Value::Simple(Bytes::from_static(b"OK"))
}

fn count(number: usize) -> Value {
    Value::Integer(number as i64)
}

fn number<T: std::str::FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("{word} is no number"))
}

impl Model {
    /// Executes the pipeline of a new connection, and returns its replies.
    pub(super) fn execute(&mut self, lines: &[String]) -> Vec<Value> {
        let mut selected = 0;
        lines.iter().map(|line| self.execute_one(&mut selected, line)).collect()
    }

    fn execute_one(&mut self, selected: &mut usize, line: &str) -> Value {
        let keys = &mut self.numbered[*selected];
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["GET", key] => {
                return keys.get(key).map_or(Value::Null, |text| Value::Bulk(text.value.clone().into()));
            }
            ["DBSIZE"] => return count(keys.len()),
            ["DEL", key] => return count(keys.remove(key).iter().len()),
            ["APPEND", key, more] => {
                self.names.insert(key.to_owned());
                let text =
                    keys.entry(key.to_owned()).or_insert(Text { value: String::new(), expires_ms: None });
                text.value.push_str(more);
                return count(text.value.len());
            }
            ["PEXPIREAT", key, at] => {
                return count(keys.get_mut(key).map(|text| text.expires_ms = Some(number(at))).iter().len());
            }
            ["SET", key, value, ref expiry @ ..] => {
                let expires_ms = match expiry {
                    ["PXAT", at] => Some(number(at)),
                    _ => None,
                };
                self.names.insert(key.to_owned());
                keys.insert(key.to_owned(), Text { value: value.to_owned(), expires_ms });
            }
            ["SELECT", index] => *selected = number(index),
            ["FLUSHDB"] => keys.clear(),
            ["FLUSHALL"] => self.numbered = Default::default(),
            ["SWAPDB", "0", "1"] => self.numbered.swap(0, 1),
            ["CLIENT", "CONSISTENCY", _] => {}
            _ => panic!("the model does not know {line:.60}"),
        }
        ok()
    }

    /// Removes the keys that have expired at a Unix time.
    pub(super) fn expire(&mut self, now_ms: u64) {
        for keys in &mut self.numbered {
            keys.retain(|_, text| text.expires_ms.is_none_or(|at_ms| at_ms > now_ms));
        }
    }

    /// The number of keys that expire at a Unix time or later.
    pub(super) fn expiring_from(&self, from_ms: u64) -> usize {
        self.numbered
            .iter()
            .flat_map(BTreeMap::values)
            .filter(|text| text.expires_ms >= Some(from_ms))
            .count()
    }

    /// The number of keys.
    pub(super) fn len(&self) -> usize {
        self.numbered.iter().map(BTreeMap::len).sum()
    }

    /// The keys of a numbered database with their values, in order.
    pub(super) fn keys(&self, index: usize) -> impl Iterator<Item = (&str, &str)> {
        self.numbered[index].iter().map(|(key, text)| (key.as_str(), text.value.as_str()))
    }

    /// Up to about `count` of the keys that were ever set, evenly spaced.
    pub(super) fn names(&self, count: usize) -> impl Iterator<Item = &String> {
        self.names.iter().step_by(self.names.len().div_ceil(count).max(1))
    }
}
