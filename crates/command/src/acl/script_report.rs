//! What a shard tells the proxy of calls of scripts: those that it has refused to a restricted user, the errors that no
//! client gets, and where the proxy has asked for them, those that were executed.
//!
//! It stands before the reply: `2 u8 | length u32 | user | (kind u8, count u32, object)*`, where a text is
//! `length u32 | bytes`; `length` counts what follows it. Of what was executed the count is the numbered database, and the
//! object the words, as texts; of errors the object is their code. No reply begins with that byte, and where there is nothing to tell it is not there.

use std::collections::BTreeMap;

use super::{
    AclDenial,
    grant::{put, put_count, take, take_byte, take_count},
};

/// First byte of a reply that has this before it.
const MARK: u8 = 2;
/// So many different ones are told of one command at most.
const REPORTED_MAX: usize = 64;
/// Of what was executed so many bytes are told, about: whoever looks on needs no more.
const EXECUTED_BYTES: usize = 1 << 20;
/// Stands for a call that was executed.
const EXECUTED: u8 = 3;
/// Stands for errors.
const FAILED: u8 = 4;

/// Calls of one command's scripts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptReport {
    /// Whose scripts they were.
    pub user: Vec<u8>,
    /// What was refused, to what, and how often.
    pub refused: Vec<(AclDenial, Vec<u8>, u32)>,
    /// What was executed, in order: the numbered database, and the words.
    pub executed: Vec<(u8, Vec<Vec<u8>>)>,
    /// How often calls were answered by an error of each code, if no client gets it.
    pub errors: BTreeMap<String, u32>,
    /// Bytes of what was executed.
    bytes: usize,
}

impl ScriptReport {
    /// Notes that something was refused, so many times.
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

    /// Notes that something was executed.
    pub fn add_executed(&mut self, db_index: u8, words: &[&[u8]]) {
        self.bytes += words.iter().map(|word| word.len() + 4).sum::<usize>();
        if self.bytes <= EXECUTED_BYTES {
            self.executed.push((db_index, words.iter().map(|word| word.to_vec()).collect()));
        }
    }

    /// Notes that calls were answered by errors of that code.
    pub fn add_errors(&mut self, code: &str, count: u32) {
        if let Some(known) = self.errors.get_mut(code) {
            *known = known.saturating_add(count);
        } else if self.errors.len() < REPORTED_MAX {
            self.errors.insert(code.to_owned(), count);
        }
    }

    /// Adds what else there is to tell.
    pub fn merge(&mut self, other: ScriptReport) {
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

    /// Whether there is nothing to tell.
    pub fn is_empty(&self) -> bool {
        self.refused.is_empty() && self.executed.is_empty() && self.errors.is_empty()
    }

    /// The bytes that go before the reply.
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
        for (db_index, words) in &self.executed {
            body.push(EXECUTED);
            put_count(&mut body, usize::from(*db_index));
            let mut texts = Vec::new();
            words.iter().for_each(|word| put(&mut texts, word));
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

    /// Takes what is told off a reply; `None` if nothing is.
    pub fn split(reply: &[u8]) -> Option<(ScriptReport, &[u8])> {
        let mut rest = reply.strip_prefix(&[MARK])?;
        let mut body = take(&mut rest)?;
        let mut report = ScriptReport { user: take(&mut body)?.to_vec(), ..ScriptReport::default() };
        while !body.is_empty() {
            let kind = take_byte(&mut body)?;
            let (count, mut object) = (take_count(&mut body)?, take(&mut body)?);
            let reason = match kind {
                0 => AclDenial::Command,
                1 => AclDenial::Key,
                2 => AclDenial::Channel,
                EXECUTED => {
                    let mut words = Vec::new();
                    while !object.is_empty() {
                        words.push(take(&mut object)?);
                    }
                    report.add_executed(u8::try_from(count).ok()?, &words);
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
    fn what_is_told_comes_off_the_reply_again() {
        let mut report = ScriptReport::default();
        report.add(b"bob", AclDenial::Key, b"k".to_vec(), 1);
        report.add(b"bob", AclDenial::Key, b"k".to_vec(), 1);
        report.add(b"bob", AclDenial::Command, b"get".to_vec(), 1);
        report.add_executed(3, &[b"SET", b"k", b""]);
        report.add_errors("WRONGTYPE", 2);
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
