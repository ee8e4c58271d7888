//! What replicas answer is as new as its reader was promised.
//!
//! Judged by counters that only rise, with the simulator's own clock: a session never sees one fall, and a read that may be so
//! old sees at least what had been acknowledged so long before it began.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_topology::ShardId;

use super::Violation;

const NAME: &str = "reads near the client";

/// What a session has seen. It can be carried to another client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// Up to where, by shard.
    pub(crate) indexes: BTreeMap<ShardId, u64>,
    /// The last value of every counter.
    values: BTreeMap<Bytes, i64>,
}

impl Session {
    /// The session has written or read a value.
    pub(crate) fn sees(&mut self, key: &Bytes, value: i64) -> Result<(), Violation> {
        match self.values.insert(key.clone(), value) {
            Some(before) if before > value => {
                let what = format!("{} fell from {before} to {value} in a session", key.escape_ascii());
                Err(Violation::new(NAME, what))
            }
            _ => Ok(()),
        }
    }
}

/// When which values were acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged(BTreeMap<Bytes, BTreeMap<u64, i64>>);

impl Acknowledged {
    /// A client was told at this time, in microseconds, that a counter has this value.
    pub(crate) fn note(&mut self, key: &Bytes, value: i64, at: u64) {
        let times = self.0.entry(key.clone()).or_default();
        let before = times.range(..=at).next_back().map_or(0, |(_, highest)| *highest);
        times.insert(at, value.max(before));
    }

    /// A read that began at `began` and may be `age` microseconds old has shown this value.
    pub(crate) fn judge(&self, key: &Bytes, value: i64, began: u64, age: u64) -> Result<(), Violation> {
        let Some(since) = began.checked_sub(age) else { return Ok(()) };
        let newest = self.0.get(key).and_then(|times| times.range(..since).next_back());
        match newest {
            Some((at, least)) if *least > value => {
                let what = format!(
                    "{} was {value} to a read that began at {began} and may be {age} us old, but {least} at {at}",
                    key.escape_ascii()
                );
                Err(Violation::new(NAME, what))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static KEY: Bytes = Bytes::from_static(b"k");

    #[test]
    fn a_counter_that_falls_is_found() {
        let mut session = Session::default();
        assert!([1, 3, 3].into_iter().all(|value| session.sees(&KEY, value).is_ok()));
        assert!(session.clone().sees(&KEY, 2).is_err(), "wherever the session is carried to");
    }

    #[test]
    fn a_read_that_is_older_than_it_may_be_is_found() {
        let mut acknowledged = Acknowledged::default();
        acknowledged.note(&KEY, 5, 1000);
        // The answer to an earlier command may come later.
        acknowledged.note(&KEY, 4, 1100);
        let judge = |value, began| acknowledged.judge(&KEY, value, began, 500);
        assert!(judge(0, 1500).is_ok() && judge(5, 9000).is_ok());
        assert!(judge(4, 1501).is_err() && judge(4, 1700).is_err());
    }
}
