//! A backup, a restored time and a Redis replica have all of a transaction or none of it, and skip no write of a key.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use meridian_engine::{Plain, RdbItem};
use meridian_testkit::{ListCommand, ListTransaction, TransactionOutcome};

use super::{Violation, bank};

pub(crate) const INVARIANT: &str = "a copy has whole transactions";

/// The accounts and lists of one copy of the database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DataCopy {
    balances: BTreeMap<String, i64>,
    pub(crate) lists: BTreeMap<String, Vec<u64>>,
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

impl DataCopy {
    /// The copy that an RDB file has.
    pub(crate) fn of(items: Vec<RdbItem>) -> Result<DataCopy, Violation> {
        let mut copy = DataCopy::default();
        for item in items {
            if let RdbItem::Key { key, payload, .. } = item {
                copy.apply(&[b"RESTORE", &key, b"0", &payload])?;
            }
        }
        Ok(copy)
    }

    /// Applies a command of a feed, and returns whether it concerns an account or a list.
    pub(crate) fn apply(&mut self, words: &[&[u8]]) -> Result<bool, Violation> {
        let key = String::from_utf8_lossy(words.get(1).copied().unwrap_or_default());
        if !key.starts_with("account-") && !key.starts_with("list-") {
            return Ok(false);
        }
        let unknown =
            || Violation::new(INVARIANT, format!("no client has sent {}", words.join(&b' ').escape_ascii()));
        self.change(key.into_owned(), words[0], &words[2..]).map(|()| true).ok_or_else(unknown)
    }

    fn change(&mut self, key: String, command: &[u8], args: &[&[u8]]) -> Option<()> {
        match (command, args) {
            (b"DEL", []) => _ = (self.balances.remove(&key), self.lists.remove(&key)),
            (b"SET", [value]) => _ = self.balances.insert(key, number(value)?),
            (b"RPUSH", [element]) => self.lists.entry(key).or_default().push(number(element)?),
            (b"RESTORE", [_, payload, ..]) => match Plain::of_payload(payload)? {
                Plain::Text(value) => _ = self.balances.insert(key, number(&value)?),
                Plain::List(all) => {
                    _ = self.lists.insert(key, all.iter().map(|one| number(one)).collect::<Option<_>>()?)
                }
                _ => return None,
            },
            _ => return None,
        }
        Some(())
    }

    /// Judges the accounts.
    pub(crate) fn judge_bank(&self) -> Result<(), String> {
        let balances: Vec<i64> = self.balances.values().copied().collect();
        bank::judge(&balances, balances.len()).map_err(|violation| violation.what)
    }

    /// Judges the lists of a copy that stands for one of the history's `times`. `last` is the database at the end.
    pub(crate) fn judge_lists(
        &self,
        times: &RangeInclusive<u64>,
        history: &[ListTransaction],
        last: &DataCopy,
    ) -> Result<(), String> {
        for (key, list) in &self.lists {
            if !last.lists.get(key).is_some_and(|whole| whole.starts_with(list)) {
                return Err(format!("{key} is {list:?}, but ends as {:?}", last.lists.get(key)));
            }
        }
        let elements: BTreeSet<u64> = self.lists.values().flatten().copied().collect();
        for transaction in history {
            let any_is = |is_present: bool| {
                transaction.commands.iter().any(|command| {
                    matches!(command, ListCommand::Append { element, .. } if elements.contains(element) == is_present)
                })
            };
            let is_earlier =
                matches!(transaction.outcome, TransactionOutcome::Committed(at) if at < *times.start());
            let fault = match (any_is(true), any_is(false)) {
                (true, true) => "has a part of",
                (true, false) if transaction.called > *times.end() => "has the later",
                (false, true) if is_earlier => "lacks the earlier",
                _ => continue,
            };
            return Err(format!("it {fault} {transaction:?}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(a: &[u64], b: &[u64]) -> DataCopy {
        DataCopy { lists: [("a".into(), a.into()), ("b".into(), b.into())].into(), ..DataCopy::default() }
    }

    #[test]
    fn a_part_a_skipped_write_and_a_wrong_time_are_found() {
        let commands =
            [("a", 1), ("b", 2)].map(|(key, element)| ListCommand::Append { key: key.into(), element });
        let history = [ListTransaction {
            called: 10,
            outcome: TransactionOutcome::Committed(20),
            commands: commands.into(),
        }];
        let holds =
            |a, b, time| copy(a, b).judge_lists(&(time..=time), &history, &copy(&[1, 3], &[2])).is_ok();
        assert!(holds(&[], &[], 15) && holds(&[1], &[2], 15));
        assert!(!holds(&[1], &[], 15) && !holds(&[3], &[], 15));
        assert!(!holds(&[1], &[2], 5) && !holds(&[], &[], 25));
    }
}
