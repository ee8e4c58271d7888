//! The column of the command table that says which writes are *repeatable*: a second execution leaves the data of the first.
//!
//! A command that is not listed is not repeatable, so a new one is safe. Neither is a form with a condition, such as `SET … NX`:
//! it would report a failure that the first execution has caused.

use std::collections::BTreeMap;

use crate::EngineCommand;

/// What a repeatable write does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repeatable {
    /// It sets or removes values, whatever they were, in its first argument.
    Data,
    /// The same in every `step`th argument.
    Keys { step: usize },
    /// It sets or removes expiries in its first argument.
    Expiry,
    /// It names no key.
    Whole,
}

fn repeatable(command: EngineCommand, args: &[&[u8]]) -> Option<Repeatable> {
    use EngineCommand as C;
    let is =
        |word: &[u8], names: &[&str]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
    match (command, args) {
        (C::Set, [_, _]) => Some(Repeatable::Data),
        (C::Set, [_, _, option]) if is(option, &["KEEPTTL"]) => Some(Repeatable::Data),
        (C::Set, [_, _, unit, _]) if is(unit, &["EX", "PX", "EXAT", "PXAT"]) => Some(Repeatable::Data),
        (C::Zadd | C::Geoadd, [_, first, ..]) if !is(first, &["NX", "XX", "GT", "LT", "CH", "INCR"]) => {
            Some(Repeatable::Data)
        }
        // Another path may select by the values that it changes.
        (C::JsonSet, [_, b"$" | b".", _]) => Some(Repeatable::Data),
        (C::Setex | C::Psetex | C::Setrange | C::Setbit | C::Lset | C::Pfadd | C::Pfcount, _)
        | (C::Hset | C::Hmset | C::Hdel | C::Sadd | C::Srem | C::Xack | C::Xdel, _)
        | (C::Zrem | C::Zremrangebyscore | C::Zremrangebylex, _) => Some(Repeatable::Data),
        (C::Del | C::Unlink, _) => Some(Repeatable::Keys { step: 1 }),
        (C::Mset, _) => Some(Repeatable::Keys { step: 2 }),
        (C::Expire | C::Pexpire | C::Expireat | C::Pexpireat, [_, _])
        | (C::Persist | C::Hpersist | C::Spersist, _) => Some(Repeatable::Expiry),
        (C::Hexpire | C::Hpexpire | C::Hexpireat | C::Hpexpireat, [_, _, next, ..])
            if is(next, &["FIELDS"]) =>
        {
            Some(Repeatable::Expiry)
        }
        (C::Sexpire | C::Spexpire | C::Sexpireat | C::Spexpireat, [_, _, next, count, members @ ..])
            if is(next, &["MEMBERS"]) && crate::number::parse_u64(count) == Some(members.len() as u64) =>
        {
            Some(Repeatable::Expiry)
        }
        (C::Flushdb | C::Flushall | C::ScriptLoad | C::ScriptFlush, _) => Some(Repeatable::Whole),
        _ => None,
    }
}

/// Decides whether a sequence of writes is repeatable.
///
/// Repeatable writes need not be so together: `EXPIRE` before `HSET` finds the key only the second time. So the data of a key
/// may be written by only one command, any number of times, and before its expiries.
#[derive(Debug, Default)]
pub struct Repetition<'a> {
    /// The command that has written each key; `None` once it has got an expiry.
    writers: BTreeMap<&'a [u8], Option<EngineCommand>>,
}

impl<'a> Repetition<'a> {
    /// Whether one write is repeatable. `args` follow its name.
    pub fn allows_alone(command: EngineCommand, args: &[&[u8]]) -> bool {
        repeatable(command, args).is_some()
    }

    /// Appends a write, and returns whether the sequence, which has been repeatable so far, still is.
    pub fn allows(&mut self, command: EngineCommand, args: &[&'a [u8]]) -> bool {
        let step = match repeatable(command, args) {
            None => return false,
            Some(Repeatable::Whole) => return true,
            Some(Repeatable::Expiry) => {
                self.writers.extend(args.first().map(|key| (*key, None)));
                return true;
            }
            Some(Repeatable::Data) => usize::MAX,
            Some(Repeatable::Keys { step }) => step,
        };
        let own = Some(command);
        args.iter().step_by(step).all(|key| *self.writers.entry(key).or_insert(own) == own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, resolve};

    fn allows(lines: &str) -> bool {
        let mut repetition = Repetition::default();
        lines.split("; ").all(|line| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let Ok((Command::Engine(command), name)) = resolve(&words) else { panic!("{line}") };
            repetition.allows(command, &words[name..])
        })
    }

    #[test]
    fn only_writes_that_ignore_the_old_data_are_repeatable() {
        for lines in [
            "SET a 1",
            "SET a 1 ex 5; SET a 2",
            "ZADD a 1 m",
            "JSON.SET a $ 1",
            "HSET a f 1; HSET a g 1; EXPIRE a 5; DEL b c",
            "MSET a b; SADD b m",
        ] {
            assert!(allows(lines), "{lines}");
        }
        for lines in [
            "INCR a",
            "SET a 1 NX",
            "SET a 1 EX 5 NX",
            "SET a 1 GET",
            "ZADD a INCR 1 m",
            "ZADD a CH INCR 1 m",
            "LTRIM a 1 -1",
            "JSON.SET a $[?(@>1)] 1",
            "EVAL return 0",
            "SET a 1; LPUSH b 1",
            "EXPIRE a 5; HSET a f 1",
            "SADD b m; DEL a b",
        ] {
            assert!(!allows(lines), "{lines}");
        }
    }
}
