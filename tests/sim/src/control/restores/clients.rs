//! Clients that change their groups of keys, and record each change in the history.
//!
//! Their router outlives every fault and retries for longer than any outage, so every outcome is known. Each client has
//! two numbered databases of its own, which it flushes and swaps.

use std::{
    ops::RangeInclusive,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use meridian_command::{
    EngineCommand as C, Protocol, ReplyError,
    wire::{self, Head, Replies},
};
use meridian_resp::{Value, decode};
use meridian_router::{AllShardsCall, ShardCall};
use meridian_rt::clock::wall_ms;
use meridian_topology::{DatabaseId, slot_of};
use tokio::time::sleep;

use super::{
    Run,
    history::{BALANCE, Entry, FUNCTIONS, Keys},
};
use crate::draw::Draw;

/// The groups of one client. They are in different slots, and so mostly on several shards.
const GROUPS: u64 = 4;
/// Lists and streams are trimmed to this length.
const LENGTH_MAX: usize = 5;
/// Part of the name of every key, and of the library.
pub(super) const PLANTED: &str = "planted";
/// Returns the shard's time, at which it counts and takes a lease.
const SCRIPT: &str = "local now = redis.call('TIME') redis.call('INCR', KEYS[1]) \
    redis.call('SET', KEYS[2], ARGV[1], 'PX', ARGV[2]) return now[1] * 1000 + math.floor(now[2] / 1000)";

/// Ends a step early.
enum Stopped {
    NotApplied,
    Failed(String),
}

impl From<ReplyError> for Stopped {
    fn from(error: ReplyError) -> Stopped {
        if error.is_not_applied() { Stopped::NotApplied } else { Stopped::Failed(error.to_string()) }
    }
}

pub(super) struct Client {
    run: Arc<Run>,
    database: DatabaseId,
    /// Its number among the clients of the database.
    number: u8,
    /// It is the only client of its database.
    is_alone: bool,
    draw: Draw,
    /// The group, the numbered database and the start of the current command.
    group: String,
    db_index: u8,
    invoked_ms: u64,
}

impl Client {
    pub(super) fn new(run: &Arc<Run>, database: DatabaseId, number: u8, is_alone: bool) -> Client {
        let draw = Draw::new(run.world.scenario.seed, 100 + 10 * u64::from(database.0) + u64::from(number));
        let run = Arc::clone(run);
        let group = String::new();
        Client { run, database, number, is_alone, draw, group, db_index: 0, invoked_ms: 0 }
    }

    /// Works until the load ends.
    pub(super) async fn work(mut self) -> Result<(), String> {
        for serial in 0_u64.. {
            if self.run.is_ending.load(Ordering::Relaxed) {
                break;
            }
            let group = self.draw.between(1, GROUPS);
            self.group = self.group_name(group);
            self.db_index = 2 * self.number + u8::from(self.draw.percent(25));
            self.invoked_ms = wall_ms();
            let stepped = match self.draw.between(0, 99) {
                0..3 => self.change_all(serial).await,
                3..12 => self.transfer(group, serial as i64).await,
                12..40 => self.change_lease(&serial.to_string()).await,
                _ => self.change_value(&serial.to_string()).await,
            };
            if let Err(Stopped::Failed(why)) = stepped {
                return Err(format!("{} of database {}: {why}", self.group, self.database));
            }
            sleep(Duration::from_millis(self.draw.between(5, 200))).await;
        }
        Ok(())
    }

    async fn change_value(&mut self, value: &str) -> Result<(), Stopped> {
        let part = value.to_owned();
        match self.draw.between(0, 7) {
            0 => {
                self.call(C::Incr, "count", &[]).await?;
                self.record(|keys| add(keys.entry("count"), 1));
            }
            1 | 2 => {
                let from = self.key("from");
                let to = self.key("to");
                let log = self.key("log");
                let queued = [
                    self.encode(C::Decrby, &[&from, value]),
                    self.encode(C::Incrby, &[&to, value]),
                    self.encode(C::Rpush, &[&log, value]),
                    self.encode(C::Ltrim, &[&log, &format!("-{LENGTH_MAX}"), "-1"]),
                ];
                self.send(wire::record(C::ExecuteAll, &[b"", &queued.concat()]).into()).await?;
                let amount: i64 = value.parse().expect("a number");
                self.record(|keys| {
                    add(keys.entry("from"), -amount);
                    add(keys.entry("to"), amount);
                    push(keys.entry("log"), part);
                });
            }
            3 => {
                self.call(C::Sadd, "set", &[value]).await?;
                self.record(|keys| insert(keys.entry("set"), "-", part));
            }
            4 => {
                let popped = text(&self.call(C::Spop, "set", &[]).await?);
                self.record(|keys| keys.entry("set").parts.retain(|member| *member != popped));
            }
            5 => {
                let id = self
                    .call(C::Xadd, "stream", &["MAXLEN", &LENGTH_MAX.to_string(), "*", "f", value])
                    .await?;
                self.record(|keys| push(keys.entry("stream"), text(&id)));
            }
            kind => {
                let field = format!("f{}", self.draw.between(1, 3));
                let (command, name, args) = if kind == 6 {
                    (C::Hset, "hash", [&field, value])
                } else {
                    (C::Zadd, "sorted", [value, &field])
                };
                self.call(command, name, &args).await?;
                self.record(|keys| insert(keys.entry(name), &field, format!("{field}={value}")));
            }
        }
        Ok(())
    }

    /// Moves an amount to the next group, which may be on another shard.
    async fn transfer(&mut self, group: u64, amount: i64) -> Result<(), Stopped> {
        let groups = [group, group % GROUPS + 1].map(|group| self.group_name(group));
        let changes = [(&groups[0], -amount), (&groups[1], amount)];
        let queued = changes.map(|(group, amount)| {
            self.encode(C::Incrby, &[&format!("{{{group}}}{BALANCE}"), &amount.to_string()])
        });
        let record = wire::record(C::ExecuteAll, &[b"", &queued.concat()]);
        let reply = self.run.router.transact((self.database, 0), &record).await;
        self.judge(&record, &reply)?;
        for (group, amount) in changes {
            self.record_in(group, self.window(), |keys| add(keys.entry(BALANCE), amount));
        }
        Ok(())
    }

    /// Sets, extends and appends to a key that often expires first. The reply tells whether it had.
    async fn change_lease(&mut self, value: &str) -> Result<(), Stopped> {
        let span_ms = self.draw.between(100, 6000);
        let expiry_ms = self.invoked_ms + span_ms;
        let parts = vec![value.to_owned()];
        match self.draw.between(0, 5) {
            0 => {
                self.call(C::Set, "lease", &[value, "PXAT", &expiry_ms.to_string()]).await?;
                self.record(|keys| *keys.entry("lease") = Entry { parts, expiry_ms: Some(expiry_ms) });
            }
            1 => {
                if self.call(C::Pexpireat, "lease", &[&expiry_ms.to_string()]).await? == Value::Integer(1) {
                    self.record(|keys| keys.entry("lease").expiry_ms = Some(expiry_ms));
                }
            }
            2 => {
                if self.call(C::Append, "lease", &[value]).await? == Value::Integer(value.len() as i64) {
                    self.record(|keys| *keys.entry("lease") = Entry { parts, expiry_ms: None })
                } else {
                    self.record(|keys| keys.entry("lease").parts[0] += value)
                }
            }
            _ => {
                let count = self.key("count");
                let lease = self.key("lease");
                let span = span_ms.to_string();
                let record = self.encode(C::Eval, &["0-16383", SCRIPT, "2", &count, &lease, value, &span]);
                let transactions = || self.run.router.transaction_counts().executed.load(Ordering::Relaxed);
                let before = transactions();
                let reply = self.send(record).await?;
                // A redirected script runs as a program, which commits later than the time that it sees. The router's map
                // need not show the move yet.
                let may_be_program = transactions() != before;
                let time_ms = if let Value::Integer(time_ms) = reply { time_ms.unsigned_abs() } else { 0 };
                if !self.window().contains(&time_ms) {
                    return Err(Stopped::Failed(format!(
                        "a script ran at {reply:?}, not in {:?}",
                        self.window()
                    )));
                }
                // No write is recorded before an earlier transaction, which has the time of the fastest clock among its shards.
                let may_be_later = may_be_program || self.run.shared.plan.skew_ms > 0;
                let latest_ms = if may_be_later { *self.window().end() } else { time_ms };
                self.record_in(&self.group, time_ms..=latest_ms, |keys| {
                    add(keys.entry("count"), 1);
                    *keys.entry("lease") = Entry { parts, expiry_ms: Some(time_ms + span_ms) };
                });
            }
        }
        Ok(())
    }

    /// Sends a command to all shards. Each executes it at its own time, so each group records it separately.
    async fn change_all(&mut self, serial: u64) -> Result<(), Stopped> {
        let one = self.db_index;
        let other = self.db_index ^ 1;
        let change: &dyn Fn(&mut Keys) = match self.draw.between(0, 3) {
            0 if self.number == 0 => {
                let code = format!(
                    "#!lua name={PLANTED}\nredis.register_function('f', function() return {serial} end)"
                );
                self.broadcast(C::FunctionLoad, &["REPLACE", &code]).await?;
                let library = Entry { parts: vec![code], expiry_ms: None };
                self.record_in(FUNCTIONS, self.window(), |keys| {
                    drop(keys.keys.insert((0, String::new()), library))
                });
                return Ok(());
            }
            1 if self.is_alone => {
                self.broadcast(C::Flushall, &[]).await?;
                &Keys::clear
            }
            2 => {
                self.broadcast(C::Flushdb, &[]).await?;
                &|keys| keys.retain(|(db_index, _), _| *db_index != one)
            }
            _ => {
                self.broadcast(C::Swapdb, &[&one.to_string(), &other.to_string()]).await?;
                &|keys| {
                    let swapped = std::mem::take(keys).into_iter();
                    keys.extend(swapped.map(|((db_index, name), entry)| ((db_index ^ 1, name), entry)));
                }
            }
        };
        for group in 1..=GROUPS {
            self.record_in(&self.group_name(group), self.window(), |keys| change(keys.keys));
        }
        Ok(())
    }

    fn group_name(&self, group: u64) -> String {
        format!("{PLANTED}{}.{group}", self.number)
    }

    fn key(&self, name: &str) -> String {
        format!("{{{}}}{name}", self.group)
    }

    /// The shard's times at which the command that has just been answered may have been executed.
    fn window(&self) -> RangeInclusive<u64> {
        self.invoked_ms - self.run.shared.plan.slack_ms()..=wall_ms() + self.run.shared.plan.slack_ms()
    }

    fn record(&self, change: impl FnOnce(&mut Selected<'_>)) {
        self.record_in(&self.group, self.window(), change);
    }

    fn record_in(&self, group: &str, times_ms: RangeInclusive<u64>, change: impl FnOnce(&mut Selected<'_>)) {
        let mut histories = self.run.histories.lock();
        let db_index = self.db_index;
        histories
            .entry(self.database)
            .or_default()
            .record(group, times_ms, |keys| change(&mut Selected { keys, db_index }));
    }

    fn encode(&self, command: C, args: &[&str]) -> Vec<u8> {
        let mut record = Vec::new();
        let head = Head { command, protocol: Protocol::Resp2, db_index: self.db_index };
        wire::encode(&mut record, head, args.iter().map(|arg| arg.as_bytes()));
        record
    }

    async fn call(&self, command: C, name: &str, args: &[&str]) -> Result<Value, Stopped> {
        self.send(self.encode(command, &[&[&*self.key(name)], args].concat())).await
    }

    /// Sends a record to the shard of the current group.
    async fn send(&self, record: Vec<u8>) -> Result<Value, Stopped> {
        let router = &self.run.router;
        let database = self.database;
        let table = router.table();
        let link =
            table.link(table.owner(database, slot_of(self.group.as_bytes())).ok_or(ReplyError::NO_MAP)?);
        let call = ShardCall::encoded(database, true, 1, record.clone())
            .planned_at(table.version_on(database, link.shard()));
        self.judge(&record, router.execute(link, call).await?.first()?)
    }

    async fn broadcast(&self, command: C, args: &[&str]) -> Result<(), Stopped> {
        let database = self.database;
        let record = self.encode(command, args);
        let call = AllShardsCall {
            database,
            everywhere: false,
            client: 0,
            count: 1,
            commands: record.clone().into(),
        };
        let frames = Arc::clone(&self.run.router).call_all(call).await?;
        frames
            .iter()
            .flat_map(|frames| Replies::new(frames))
            .try_for_each(|reply| self.judge(&record, reply).map(drop))
    }

    fn judge(&self, record: &[u8], reply: &[u8]) -> Result<Value, Stopped> {
        let Client { database, group, db_index, .. } = self;
        let command = wire::commands(record).next();
        self.run.world.note(format!("{database}/{db_index} {group} {command:?}: {}", reply.escape_ascii()));
        match decode(&Bytes::copy_from_slice(reply)) {
            Ok(Some((value, _))) if !matches!(value, Value::Error(_)) => Ok(value),
            _ if reply
                .strip_prefix(b"-")
                .is_some_and(|line| ReplyError::from_bytes(line.to_vec()).is_not_applied()) =>
            {
                Err(Stopped::NotApplied)
            }
            _ => Err(Stopped::Failed(format!("{command:?}: {}", reply.escape_ascii()))),
        }
    }
}

/// The keys of a group, with the numbered database of the current command.
struct Selected<'k> {
    keys: &'k mut Keys,
    db_index: u8,
}

impl Selected<'_> {
    fn entry(&mut self, name: &str) -> &mut Entry {
        self.keys.entry((self.db_index, name.to_owned())).or_default()
    }
}

fn text(reply: &Value) -> String {
    reply.as_str().unwrap_or_default().to_owned()
}

fn add(counter: &mut Entry, amount: i64) {
    let before: i64 = counter.parts.first().map_or(0, |text| text.parse().expect("a number"));
    counter.parts = vec![(before + amount).to_string()];
}

fn push(list: &mut Entry, element: String) {
    list.parts.push(element);
    list.parts.drain(..list.parts.len().saturating_sub(LENGTH_MAX));
}

/// Adds a part to a sorted value, in place of the one that begins with `field`.
fn insert(value: &mut Entry, field: &str, part: String) {
    value.parts.retain(|part| !part.starts_with(field));
    value.parts.push(part);
    value.parts.sort();
}
