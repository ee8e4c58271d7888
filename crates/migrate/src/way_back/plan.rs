//! Turns spooled commands into calls of the script that applies each of them once at another server.
//!
//! The script stores the offset of the last command in a marker key, atomically with the commands. A Redis Cluster has a
//! marker in each slot, since a script cannot span slots. So a call may be repeated, or arrive late from a killed process.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_command::number::parse_u64;
use meridian_engine::Plain;
use meridian_resp::{Value, decode};
use meridian_topology::Slot;
use meridian_transfer::building_commands;

use super::{WayBackError, bookkeeping};

pub(super) const SCRIPT: &str = concat!(include_str!("digest.lua"), include_str!("apply.lua"));

/// A call ends with the transaction that reaches this many commands or bytes.
const CALL_COMMANDS: usize = 1000;
const CALL_BYTES: usize = 256 << 10;
/// Lua passes fewer than 8000 arguments. This number keeps pairs and triples together.
const ELEMENTS_MAX: usize = 6000;
/// A call that marks a key has at most this many bytes of its name.
const MARKED_BYTES_MAX: usize = 64 << 10;

/// The properties of a server that decide which commands it gets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServerKind {
    pub(super) is_cluster: bool,
    /// It is older than Redis 7.0, and so rejects the counters of streams.
    pub(super) is_before_7: bool,
}

pub(super) type Words = Vec<Bytes>;

/// One command of the spool.
#[derive(Debug)]
pub(super) struct Change {
    /// The offset after it.
    pub(super) offset: u64,
    pub(super) db: u64,
    /// Its key, and the new name in a RENAME.
    pub(super) keys: Words,
    /// The commands that stand for it, each with whether its key must exist.
    pub(super) commands: Vec<(bool, Words)>,
}

impl Change {
    fn bytes(&self) -> usize {
        self.commands.iter().flat_map(|(_, words)| words).map(Bytes::len).sum()
    }
}

/// One call of the script.
#[derive(Debug, Default)]
pub(super) struct Call {
    /// At least one.
    pub(super) changes: Vec<Change>,
    /// It only marks keys as stale.
    pub(super) is_mark: bool,
    commands: usize,
    pub(super) bytes: usize,
    /// The number of the transaction, or lone command, that was added last.
    group: u64,
}

impl Call {
    fn of(changes: Vec<Change>) -> Call {
        Call { bytes: changes.iter().map(Change::bytes).sum(), changes, ..Call::default() }
    }

    /// The offset after its last command.
    pub(super) fn end(&self) -> u64 {
        self.changes.last().map_or(0, |change| change.offset)
    }

    pub(super) fn keys(&self) -> Words {
        self.changes.iter().flat_map(|change| &change.keys).cloned().collect()
    }

    /// The script's arguments after the first four.
    pub(super) fn args(&self) -> Words {
        let mut args = Words::new();
        for Change { offset, db, commands, .. } in &self.changes {
            for (must_exist, words) in commands {
                let numbers =
                    [*offset, *db, key_place(&words[0]) as u64, u64::from(*must_exist), words.len() as u64];
                args.extend(numbers.map(|number| Bytes::from(number.to_string())));
                args.extend(words.iter().cloned());
            }
        }
        args
    }

    /// The calls that replace one which the server refuses as a whole: its halves, or for a single change a call that marks
    /// its keys as stale.
    pub(super) fn replacements(mut self) -> Vec<Call> {
        if self.changes.len() > 1 {
            let second = self.changes.split_off(self.changes.len() / 2);
            return vec![Call::of(self.changes), Call::of(second)];
        }
        for change in &mut self.changes {
            // The name itself may be the reason for the refusal.
            let keys = std::mem::take(&mut change.keys)
                .into_iter()
                .map(|key| key.slice(..key.len().min(MARKED_BYTES_MAX)));
            change.commands = keys.map(|key| (false, vec![Bytes::new(), key])).collect();
        }
        vec![Call { is_mark: true, ..Call::of(self.changes) }]
    }
}

/// A part of the spool. The next may begin once all of it is applied.
#[derive(Debug)]
pub(super) enum Step {
    /// Calls that are in order within each slot.
    Calls(BTreeMap<Slot, VecDeque<Call>>),
    /// Commands for every master, each with its numbered database. They may be repeated as long as nothing has followed them.
    Everywhere(Vec<(u64, Words)>),
}

/// Plans the commands of whole frames, which begin at the offset `start`. Returns the steps after `confirmed`, each with the
/// offset at its end.
pub(super) fn plan(
    start: u64,
    mut rest: Bytes,
    confirmed: u64,
    server: ServerKind,
) -> Result<Vec<(Step, u64)>, WayBackError> {
    let mut planner = Planner { server, ..Planner::default() };
    let mut offset = start;
    let mut is_in_multi = false;
    let mut deleted = None;
    while !rest.is_empty() {
        let (words, length) =
            next_command(&rest).ok_or_else(|| WayBackError::Spool("a command is malformed".into()))?;
        (rest, offset) = (rest.slice(length..), offset + length as u64);
        match &words[0][..] {
            b"MULTI" | b"EXEC" => is_in_multi = words[0] == "MULTI",
            b"SELECT" => planner.db = words.get(1).and_then(|number| parse_u64(number)).unwrap_or(0),
            b"PING" | b"REPLCONF" => {}
            _ => {
                // A feed deletes a key right before a command that creates it.
                let created = std::mem::replace(
                    &mut deleted,
                    if words[0] == "DEL" { words.get(1).cloned() } else { None },
                );
                if offset > confirmed {
                    planner.add(words, offset, created.as_ref())?;
                }
            }
        }
        planner.group += u64::from(!is_in_multi);
    }
    match planner.steps.last_mut() {
        Some((_, end)) => *end = offset,
        None => planner.steps.push((Step::Calls(BTreeMap::new()), offset)),
    }
    Ok(planner.steps)
}

/// The place of the key among the words of a command; 0 if it has none.
fn key_place(name: &[u8]) -> usize {
    match name {
        b"FUNCTION" | b"FLUSHALL" | b"FLUSHDB" | b"SWAPDB" => 0,
        b"XGROUP" => 2,
        _ => 1,
    }
}

fn next_command(bytes: &Bytes) -> Option<(Words, usize)> {
    let (Value::Array(values), length) = decode(bytes).ok()?? else { return None };
    let words = values.into_iter().map(|value| if let Value::Bulk(word) = value { Some(word) } else { None });
    Some((words.collect::<Option<Words>>().filter(|words| !words.is_empty())?, length))
}

#[derive(Default)]
struct Planner {
    server: ServerKind,
    db: u64,
    group: u64,
    steps: Vec<(Step, u64)>,
}

impl Planner {
    fn add(&mut self, words: Words, offset: u64, created: Option<&Bytes>) -> Result<(), WayBackError> {
        let name = words[0].clone();
        let place = key_place(&name);
        if name == "FUNCTION" || place == 0 && self.server.is_cluster {
            match self.steps.last_mut() {
                Some((Step::Everywhere(commands), end)) => {
                    commands.push((self.db, words));
                    *end = offset;
                }
                _ => self.steps.push((Step::Everywhere(vec![(self.db, words)]), offset)),
            }
            return Ok(());
        }
        let key = if place > 0 { words.get(place).cloned() } else { None };
        let slot = bookkeeping::slot_for(self.server.is_cluster, key.as_deref().unwrap_or_default());
        let is_whole = place == 0 || [&b"SET"[..], b"DEL", b"RESTORE"].contains(&&name[..]);
        let is_created = created == key.as_ref();
        let keys =
            key.into_iter().chain(if name == "RENAME" { words.get(2).cloned() } else { None }).collect();
        let commands = if name == "RESTORE" { rebuilt(&words)? } else { vec![words] };
        let commands = commands.into_iter().map(|words| adapted(words, self.server)).flat_map(split);
        let commands =
            commands.enumerate().map(|(number, words)| (!is_whole && (number > 0 || !is_created), words));
        let change = Change { offset, db: self.db, keys, commands: commands.collect() };
        let call = self.call(slot, offset);
        call.commands += change.commands.len();
        call.bytes += change.bytes();
        call.changes.push(change);
        Ok(())
    }

    /// The call that takes a slot's command with this offset.
    fn call(&mut self, slot: Slot, offset: u64) -> &mut Call {
        if !matches!(self.steps.last(), Some((Step::Calls(_), _))) {
            self.steps.push((Step::Calls(BTreeMap::new()), offset));
        }
        let Some((Step::Calls(slots), end)) = self.steps.last_mut() else {
            unreachable!("it was just added")
        };
        let calls = slots.entry(slot).or_default();
        let group = self.group;
        let is_full =
            |call: &Call| call.group != group && (call.commands >= CALL_COMMANDS || call.bytes >= CALL_BYTES);
        if calls.back().is_none_or(is_full) {
            calls.push_back(Call::default());
        }
        let call = calls.back_mut().expect("it was just added");
        *end = offset;
        call.group = group;
        call
    }
}

/// Ordinary commands for `RESTORE key expiry payload …`, since services may forbid it or read other payloads.
fn rebuilt(words: &Words) -> Result<Vec<Words>, WayBackError> {
    let damaged = || WayBackError::Spool("a value is damaged".into());
    let [_, key, expires_at, payload, ..] = &words[..] else { return Err(damaged()) };
    let value = Plain::of_payload(payload).ok_or_else(damaged)?;
    let mut commands = vec![vec![Bytes::from_static(b"DEL"), key.clone()]];
    let built = building_commands(key, &value, CALL_BYTES).into_iter();
    commands.extend(built.map(|words| words.into_iter().map(Bytes::from).collect()));
    commands.extend(
        (expires_at != "0").then(|| vec![Bytes::from_static(b"PEXPIREAT"), key.clone(), expires_at.clone()]),
    );
    Ok(commands)
}

/// Removes the options that the server lacks. They set only statistics, which it does not keep.
fn adapted(mut words: Words, server: ServerKind) -> Words {
    if server.is_before_7 && words[0] == "XSETID" {
        words.truncate(3);
    } else if server.is_before_7 && words[0] == "XGROUP" {
        // The options follow the subcommand, the key, the group and the id.
        let counter = words.iter().skip(5).position(|word| word == "ENTRIESREAD");
        words.truncate(counter.map_or(words.len(), |at| 5 + at));
    }
    words
}

/// Splits a command that has too many elements for Lua, if it has the same effect in parts. Any other fails in the script,
/// which marks its key as stale.
fn split(words: Words) -> Vec<Words> {
    let is_option = |word: &&Bytes| {
        ["NX", "XX", "GT", "LT", "CH"].iter().any(|one| word.eq_ignore_ascii_case(one.as_bytes()))
    };
    let head = match &words[0][..] {
        _ if words.len() <= ELEMENTS_MAX => return vec![words],
        b"RPUSH" | b"LPUSH" | b"RPUSHX" | b"LPUSHX" | b"SADD" | b"SREM" | b"HSET" | b"HMSET" | b"HDEL"
        | b"ZREM" | b"PFADD" | b"XDEL" | b"ARMSET" | b"BF.MADD" => 2,
        b"XACK" | b"JSON.ARRAPPEND" => 3,
        b"ZADD" | b"GEOADD" => 2 + words[2..].iter().take_while(is_option).count(),
        _ => return vec![words],
    };
    words[head..].chunks(ELEMENTS_MAX).map(|part| [&words[..head], part].concat()).collect()
}

#[cfg(test)]
mod tests {
    use meridian_resp::write_command;

    use super::*;

    /// The steps for commands, each on one line, with `@` for an offset.
    fn planned(commands: &[&str], confirmed: usize, is_cluster: bool) -> Result<Vec<String>, WayBackError> {
        let mut bytes = Vec::new();
        let mut offsets = vec![100];
        for command in commands {
            write_command(&mut bytes, command.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
            offsets.push(100 + bytes.len() as u64);
        }
        let show = |words: &Words| {
            let is_offset = |word: &str| word.parse().is_ok_and(|number| offsets.contains(&number));
            let words = words.iter().map(|word| std::str::from_utf8(word).unwrap());
            words.map(|word| if is_offset(word) { "@" } else { word }).collect::<Vec<_>>().join(" ")
        };
        let steps =
            plan(100, bytes.into(), offsets[confirmed], ServerKind { is_cluster, is_before_7: true })?;
        assert_eq!(steps.last().map(|(_, end)| end), offsets.last());
        let lines = steps.iter().map(|(step, _)| match step {
            Step::Calls(slots) => {
                slots.values().flatten().map(|call| show(&call.args())).collect::<Vec<_>>().join(" | ")
            }
            Step::Everywhere(commands) => {
                commands.iter().map(|(_, words)| show(words)).collect::<Vec<_>>().join(", ")
            }
        });
        Ok(lines.collect())
    }

    #[test]
    fn a_cluster_gets_a_call_per_slot_and_a_flush_between_them() {
        let commands =
            ["SELECT 0", "SET a 1", "MULTI", "DEL b", "RPUSH b x", "EXEC", "FLUSHALL", "XGROUP DESTROY a g"];
        let steps = [
            "@ 0 1 0 2 DEL b @ 0 1 0 3 RPUSH b x | @ 0 1 0 3 SET a 1",
            "FLUSHALL",
            "@ 0 2 1 4 XGROUP DESTROY a g",
        ];
        assert_eq!(planned(&commands, 0, true).unwrap(), steps);
        assert_eq!(planned(&commands, 7, true).unwrap(), steps[2..]);
        assert_eq!(
            planned(&commands, 4, false).unwrap(),
            ["@ 0 1 0 3 RPUSH b x @ 0 0 0 1 FLUSHALL @ 0 2 1 4 XGROUP DESTROY a g"]
        );
        assert_eq!(planned(&["SELECT 1", "DEL a"], 0, true).unwrap(), ["@ 1 1 0 2 DEL a"]);
    }

    #[test]
    fn redis_6_gets_streams_without_their_counters() {
        let commands = [
            "XGROUP CREATE s ENTRIESREAD 1-0 MKSTREAM ENTRIESREAD 1",
            "XGROUP SETID s g 2-0",
            "XSETID s 2-0 ENTRIESADDED 2 MAXDELETEDID 0-0",
        ];
        let sent = "@ 0 2 1 6 XGROUP CREATE s ENTRIESREAD 1-0 MKSTREAM @ 0 2 1 5 XGROUP SETID s g 2-0 @ 0 1 1 3 XSETID s 2-0";
        assert_eq!(planned(&commands, 0, false).unwrap(), [sent]);
    }

    #[test]
    fn a_long_command_is_split_and_a_long_transaction_is_not() {
        let long = format!("ZADD z GT{}", " 1 m".repeat(3001));
        assert!(planned(&[&long], 0, false).unwrap()[0].ends_with("1 m @ 0 1 1 5 ZADD z GT 1 m"));
        let commands = [vec!["MULTI"], vec!["DEL a"; 1500], vec!["EXEC", "DEL b"]].concat();
        assert!(
            planned(&commands, 0, false).unwrap()[0]
                .split_once(" | ")
                .is_some_and(|(_, last)| last == "@ 0 1 0 2 DEL b")
        );
    }
}
