//! The recorded history of a database, and the check of a restore against it. It knows nothing of change records.
//!
//! Keys with the same hash tag form a group, which one client changes, one command at a time. A group therefore has a
//! sequence of states. A restore to a time must give one of them: with every command that was acknowledged by then,
//! and without any that was invoked later. A part of a transaction or script is no such state.

use std::{collections::BTreeMap, ops::RangeInclusive};

use meridian_engine::{Plain, RdbItem};

/// The group of the function libraries.
pub(super) const FUNCTIONS: &str = "functions";

/// The keys of this name sum to zero over all groups, because only transactions change them.
pub(super) const BALANCE: &str = "balance";

/// A value as a list of texts, which is sorted for sets, hashes and sorted sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) parts: Vec<String>,
    pub(super) expiry_ms: Option<u64>,
}

/// The keys of a group, by numbered database and name without the hash tag.
pub(super) type Keys = BTreeMap<(u8, String), Entry>;

/// The keys of a database, by group.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents(BTreeMap<String, Keys>);

impl Contents {
    /// The items of an RDB file.
    pub(super) fn of(items: impl IntoIterator<Item = RdbItem>) -> Result<Contents, String> {
        let mut contents = Contents::default();
        let mut db_index = 0;
        for item in items {
            let (group, key, entry) = match item {
                RdbItem::Database(number) => {
                    db_index = number as u8;
                    continue;
                }
                RdbItem::Catalog(_) => continue,
                RdbItem::Library(code) => (
                    FUNCTIONS.to_owned(),
                    (0, String::new()),
                    Entry { parts: vec![text(&code)], expiry_ms: None },
                ),
                RdbItem::Key { key, payload, expires_at } => {
                    let key = text(&key);
                    let value = Plain::of_payload(&payload).and_then(parts);
                    let found = key.strip_prefix('{').and_then(|rest| rest.split_once('}')).zip(value);
                    let ((group, name), parts) = found.ok_or_else(|| format!("no client wrote {key}"))?;
                    (group.to_owned(), (db_index, name.to_owned()), Entry { parts, expiry_ms: expires_at })
                }
                RdbItem::Piece { key, .. } => return Err(format!("{} is not large", text(&key))),
            };
            if contents.0.entry(group.clone()).or_default().insert(key.clone(), entry).is_some() {
                return Err(format!("{key:?} of {group} is there twice"));
            }
        }
        Ok(contents)
    }

    /// The names of the groups that have keys, in order.
    pub(super) fn groups(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn parts(value: Plain) -> Option<Vec<String>> {
    let mut parts: Vec<String> = match value {
        Plain::Text(value) => return Some(vec![text(&value)]),
        Plain::List(elements) => return Some(elements.iter().map(|element| text(element)).collect()),
        Plain::Stream(stream) => {
            return Some(stream.entries.iter().map(|((ms, n), _)| format!("{ms}-{n}")).collect());
        }
        Plain::Set(members) => members.iter().map(|member| text(member)).collect(),
        Plain::Hash(fields) => {
            fields.iter().map(|(name, value, _)| format!("{}={}", text(name), text(value))).collect()
        }
        Plain::SortedSet(members) => {
            members.iter().map(|(name, score)| format!("{}={score}", text(name))).collect()
        }
        Plain::ExpiringSet(_) | Plain::Array(_) | Plain::Json(_) | Plain::Bloom(_) => return None,
    };
    parts.sort();
    Some(parts)
}

/// The states of each group, each with the shard's times at which its command may have been executed.
#[derive(Debug, Default)]
pub(super) struct History(BTreeMap<String, Vec<(RangeInclusive<u64>, Keys)>>);

impl History {
    /// Records a command that changed a group at one of `times_ms`.
    pub(super) fn record(
        &mut self,
        group: &str,
        times_ms: RangeInclusive<u64>,
        change: impl FnOnce(&mut Keys),
    ) {
        let states = self.0.entry(group.to_owned()).or_default();
        let mut keys = states.last().map(|(_, keys)| keys.clone()).unwrap_or_default();
        change(&mut keys);
        keys.retain(|_, entry| !entry.parts.is_empty());
        states.push((times_ms, keys));
    }

    /// The number of recorded changes.
    pub(super) fn len(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// Checks that the database may have had `contents` at `time_ms`. An expiry may be up to `delay_ms` later than recorded.
    pub(super) fn check(&self, time_ms: u64, contents: &Contents, delay_ms: u64) -> Result<(), String> {
        if let Some(group) = contents.0.keys().find(|group| !self.0.contains_key(*group)) {
            return Err(format!("no client wrote the group {group}"));
        }
        let balances = contents.0.values().flatten().filter(|((_, name), _)| name == BALANCE);
        let total: i64 = balances.filter_map(|(_, entry)| entry.parts.first()?.parse::<i64>().ok()).sum();
        if total != 0 {
            return Err(format!("the balances sum to {total}, so a transaction is there in part"));
        }
        for (group, states) in &self.0 {
            let found = contents.0.get(group).cloned().unwrap_or_default();
            let after = |count: usize| {
                let mut keys = count.checked_sub(1).map(|last| states[last].1.clone()).unwrap_or_default();
                for (key, entry) in &mut keys {
                    let found_ms = found.get(key).and_then(|entry| entry.expiry_ms);
                    if let Some((recorded_ms, at_ms)) = entry.expiry_ms.zip(found_ms)
                        && (recorded_ms..=recorded_ms + delay_ms).contains(&at_ms)
                    {
                        entry.expiry_ms = found_ms;
                    }
                }
                keys.retain(|_, entry| entry.expiry_ms.is_none_or(|at_ms| at_ms > time_ms));
                keys
            };
            let fewest = states.iter().rposition(|(times, _)| *times.end() <= time_ms).map_or(0, |at| at + 1);
            let most = states.iter().position(|(times, _)| *times.start() > time_ms).unwrap_or(states.len());
            if !(fewest..=most).any(|count| after(count) == found) {
                let like = (0..=states.len()).find(|count| after(*count) == found);
                return Err(format!(
                    "{group} must reflect {fewest} to {most} commands, but reflects {like:?}\nfound:  {found:?}\nwanted: {:?}",
                    after(fewest)
                ));
            }
        }
        Ok(())
    }
}
