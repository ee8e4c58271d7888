//! A shard's report to the proxy on the calls that scripts made: calls denied to a restricted user, errors that did
//! not reach the client and, if the proxy asked for them, executed calls.
//!
//! The report precedes the reply as `2 u8 | length u32 | user | (kind u8, count u32, object)*`, where a string is
//! `length u32 | bytes` and `length` counts the bytes after it. For an executed call, `count` is the numbered database
//! and `object` holds the call's words as strings. For errors, `object` is the error code. No reply begins with the
//! byte 2, and an empty report is omitted.
//!
//! A [`Stop`] has the form of an executed call in a numbered database that does not exist, with an empty word before its
//! text. Proxies of earlier versions skip that, whereas a new kind would make the reply unreadable to them.

use std::collections::BTreeMap;

use super::{
    AclDenial,
    grant::{put, put_count, take, take_byte, take_count},
};
use crate::Stop;

/// The first byte of a reply that is preceded by a report.
const MARK: u8 = 2;
/// The maximum number of distinct denials, and of distinct error codes, reported for one command.
const REPORTED_MAX: usize = 64;
/// The approximate maximum bytes of executed calls in a report. They are only for observers, which need no more.
const EXECUTED_BYTES: usize = 1 << 20;
/// The kind byte of an executed call.
const EXECUTED: u8 = 3;
/// The kind byte of an error count.
const FAILED: u8 = 4;
/// The numbered database that marks a stop.
const STOPPED: u8 = u8::MAX;

/// A report on the calls that the scripts of one command made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptReport {
    /// The user that ran the scripts.
    pub user: Vec<u8>,
    /// The denied calls: reason, object (command, key or channel) and count.
    pub refused: Vec<(AclDenial, Vec<u8>, u32)>,
    /// The executed calls in order: the numbered database and the call's words.
    pub executed: Vec<(u8, Vec<Vec<u8>>)>,
    /// The number of errors that did not reach the client, by error code.
    pub errors: BTreeMap<String, u32>,
    /// The first script or transaction that a limit has stopped.
    pub stop: Option<Stop>,
    /// Total bytes of the executed calls, including those dropped over the limit.
    bytes: usize,
}

impl ScriptReport {
    /// A report of nothing but a stop, if there is one.
    pub fn of_stop(stop: Option<Stop>) -> ScriptReport {
        ScriptReport { stop, ..ScriptReport::default() }
    }

    /// Records `count` denials.
    pub fn add(&mut self, user: &[u8], reason: AclDenial, object: Vec<u8>, count: u32) {
        if self.refused.is_empty() {
            self.user = user.to_vec();
        }
        let known = self.refused.iter().position(|known| known.0 == reason && known.1 == object);
        if let Some(known) = known {
            self.refused[known].2 = self.refused[known].2.saturating_add(count);
        } else if self.refused.len() < REPORTED_MAX {
            self.refused.push((reason, object, count));
        }
    }

    /// Records an executed call, unless the size limit is exceeded.
    pub fn add_executed(&mut self, db_index: u8, words: &[&[u8]]) {
        self.bytes += words.iter().map(|word| word.len() + 4).sum::<usize>();
        if self.bytes <= EXECUTED_BYTES {
            self.executed.push((db_index, words.iter().map(|word| word.to_vec()).collect()));
        }
    }

    /// Records `count` errors with the given code.
    pub fn add_errors(&mut self, code: &str, count: u32) {
        if let Some(known) = self.errors.get_mut(code) {
            *known = known.saturating_add(count);
        } else if self.errors.len() < REPORTED_MAX {
            self.errors.insert(code.to_owned(), count);
        }
    }

    /// Adds the contents of another report.
    pub fn merge(&mut self, other: ScriptReport) {
        self.stop = self.stop.take().or(other.stop);
        for (db_index, words) in other.executed {
            self.add_executed(db_index, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
        for (reason, object, count) in other.refused {
            self.add(&other.user, reason, object, count);
        }
        for (code, count) in other.errors {
            self.add_errors(&code, count);
        }
    }

    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.refused.is_empty() && self.executed.is_empty() && self.errors.is_empty() && self.stop.is_none()
    }

    /// Encodes the report as the prefix of a reply.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        put(&mut body, &self.user);
        for (reason, object, count) in &self.refused {
            body.push(match reason {
                AclDenial::Command => 0,
                AclDenial::Key => 1,
                AclDenial::Channel => 2,
            });
            put_count(&mut body, *count as usize);
            put(&mut body, object);
        }
        let stop = self.stop.as_ref().map(|stop| (STOPPED, vec![Vec::new(), stop.encode().into_bytes()]));
        for (db_index, words) in self.executed.iter().chain(&stop) {
            body.push(EXECUTED);
            put_count(&mut body, usize::from(*db_index));
            let mut texts = Vec::new();
            for word in words.iter() {
                put(&mut texts, word);
            }
            put(&mut body, &texts);
        }
        for (code, count) in &self.errors {
            body.push(FAILED);
            put_count(&mut body, *count as usize);
            put(&mut body, code.as_bytes());
        }
        let mut bytes = vec![MARK];
        put(&mut bytes, &body);
        bytes
    }

    /// Splits the report off the front of a reply. Returns `None` if there is no well-formed report.
    pub fn split(reply: &[u8]) -> Option<(ScriptReport, &[u8])> {
        let mut rest = reply.strip_prefix(&[MARK])?;
        let mut body = take(&mut rest)?;
        let mut report = ScriptReport { user: take(&mut body)?.to_vec(), ..ScriptReport::default() };
        while !body.is_empty() {
            let kind = take_byte(&mut body)?;
            let count = take_count(&mut body)?;
            let mut object = take(&mut body)?;
            let reason = match kind {
                0 => AclDenial::Command,
                1 => AclDenial::Key,
                2 => AclDenial::Channel,
                EXECUTED => {
                    let mut words = Vec::new();
                    while !object.is_empty() {
                        words.push(take(&mut object)?);
                    }
                    match (u8::try_from(count).ok()?, &words[..]) {
                        (STOPPED, [_, text]) => {
                            report.stop = str::from_utf8(text).ok().and_then(Stop::decode)
                        }
                        (db_index, _) => report.add_executed(db_index, &words),
                    }
                    continue;
                }
                FAILED => {
                    report.add_errors(std::str::from_utf8(object).ok()?, u32::try_from(count).ok()?);
                    continue;
                }
                _ => return None,
            };
            report.refused.push((reason, object.to_vec(), u32::try_from(count).ok()?));
        }
        Some((report, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_report_round_trips_as_a_reply_prefix() {
        let mut report = ScriptReport::default();
        report.add(b"bob", AclDenial::Key, b"k".to_vec(), 1);
        report.add(b"bob", AclDenial::Key, b"k".to_vec(), 1);
        report.add(b"bob", AclDenial::Command, b"get".to_vec(), 1);
        report.add_executed(3, &[b"SET", b"k", b""]);
        report.add_errors("WRONGTYPE", 2);
        report.merge(ScriptReport::of_stop(Some(Stop::new(crate::Limit::Memory, "f"))));
        let reply = [report.encode(), b"+OK\r\n".to_vec()].concat();
        assert_eq!(ScriptReport::split(&reply), Some((report.clone(), &b"+OK\r\n"[..])));
        assert_eq!(report.refused[0].2, 2);
        assert_eq!(ScriptReport::split(b"+OK\r\n"), None);
        for cut in 1..reply.len() - 5 {
            assert_eq!(ScriptReport::split(&reply[..cut]), None);
        }
        for number in 0..200 {
            report.add(b"bob", AclDenial::Channel, vec![number], 1);
        }
        assert_eq!(report.refused.len(), REPORTED_MAX);
        let long = vec![b'x'; EXECUTED_BYTES / 2];
        (0..3).for_each(|_| report.add_executed(0, &[b"SET", b"k", &long]));
        assert_eq!(report.executed.len(), 2);
    }
}
