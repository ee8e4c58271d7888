//! Writes keys into a database, through the logs of its shards.
//!
//! Every key replaces the one of its name. So what has no answer, because a shard has changed its leader, is sent again.
//! A large key is built piece by piece under another name in its slot, and renamed when it is whole.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use meridian_command::{
    EngineCommand, Protocol, ReplyError,
    wire::{Head, Records, encode},
};
use meridian_engine::RdbItem;
use meridian_router::{AllShardsCall, Link, Router};
use meridian_rt::{
    clock::{Instant, wall_ms},
    random,
};
use meridian_topology::{DatabaseId, ShardId, slot_of};

use crate::failure::Failure;

/// What travels together to a shard: so many bytes or keys, and the key that makes it so many.
const PART_BYTES: usize = 1 << 20;
const PART_KEYS: u32 = 500;
/// How many of them wait for their replies.
const IN_FLIGHT: usize = 8;
/// How long a shard may take no writes.
const PATIENCE: Duration = Duration::from_secs(60);
/// Pause before something is sent again.
const AGAIN: Duration = Duration::from_millis(250);
/// The restore is a client like others, so shards defer its commands where other databases would wait for them.
const CLIENT: u64 = 1;
/// Numbered databases of `SELECT`.
const DB_INDEX: u8 = 16;

/// What was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) keys: u64,
    /// Keys whose time was over: they were left out.
    pub(super) expired: u64,
    /// Libraries of functions.
    pub(super) libraries: u64,
}

/// See the module.
pub(super) struct Writer<'r> {
    router: &'r Arc<Router>,
    database: DatabaseId,
    db_index: u8,
    /// What is gathered for each shard, and with which version of its slots that was planned: they may move meanwhile, and then
    /// the shard has to be told that these keys were for it before.
    parts: BTreeMap<Way, Part>,
    in_flight: FuturesUnordered<BoxFuture<'r, Result<(), Failure>>>,
    /// The large key that is being built.
    staged: Option<Staged>,
    pub(super) written: Written,
}

struct Staged {
    name: Vec<u8>,
    /// The shard's reply to the last piece.
    length: Vec<u8>,
}

impl Staged {
    fn for_key(key: &[u8]) -> Staged {
        let (slot, drawn) = (slot_of(key), random::next_u64());
        let mut names =
            (0_u64..).map(|number| format!("meridian-restore:{drawn:016x}:{number}").into_bytes());
        Staged {
            name: names.find(|name| slot_of(name) == slot).expect("every slot has names"),
            length: b"0".to_vec(),
        }
    }
}

/// A shard, and the version of the slots in which it had the keys.
type Way = (ShardId, u64);

struct Part {
    link: Arc<Link>,
    count: u32,
    commands: Vec<u8>,
}

impl<'r> Writer<'r> {
    pub(super) fn new(router: &'r Arc<Router>, database: DatabaseId) -> Writer<'r> {
        Writer {
            router,
            database,
            db_index: 0,
            parts: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
            staged: None,
            written: Written::default(),
        }
    }

    /// Takes the next of what a snapshot file holds.
    ///
    /// # Errors
    /// If the cluster refuses something, as when its memory is full, or a shard takes no writes for a minute.
    pub(super) async fn take(&mut self, item: RdbItem) -> Result<(), Failure> {
        match item {
            RdbItem::Database(number) => {
                let known = u8::try_from(number).ok().filter(|number| *number < DB_INDEX);
                self.db_index = known
                    .ok_or_else(|| Failure::running(format!("there is no numbered database {number}")))?;
                Ok(())
            }
            RdbItem::Library(text) => self.load(&text).await,
            RdbItem::Piece { key, payload, expires_at, is_last } => {
                let mut staged = self.staged.take().unwrap_or_else(|| Staged::for_key(&key));
                let piece =
                    self.record(EngineCommand::RestorePiece, &[&staged.name, &payload, &staged.length]);
                staged.length =
                    self.call(&key, piece).await?.get(1..).unwrap_or_default().trim_ascii().to_vec();
                if is_last {
                    return self.put_in_place(&staged, &key, expires_at).await;
                }
                self.staged = Some(staged);
                Ok(())
            }
            RdbItem::Key { expires_at, .. } if expires_at.is_some_and(|at| at <= wall_ms()) => {
                self.written.expired += 1;
                Ok(())
            }
            RdbItem::Key { key, payload, expires_at } => {
                let time = expires_at.unwrap_or(0).to_string();
                let words: [&[u8]; 5] = [&key, time.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
                let table = self.router.table();
                let link = table.link(table.owner(self.database, slot_of(&key)).ok_or_else(gone)?);
                let way = (link.shard(), table.version_on(self.database, link.shard()));
                let begin = || Part { link: Arc::clone(link), count: 0, commands: Vec::new() };
                let part = self.parts.entry(way).or_insert_with(begin);
                encode(&mut part.commands, head(EngineCommand::Restore, self.db_index), words.into_iter());
                part.count += 1;
                self.written.keys += 1;
                if part.commands.len() >= PART_BYTES || part.count >= PART_KEYS {
                    self.send(way).await?;
                }
                Ok(())
            }
        }
    }

    /// Gives a large key that is whole its name and its expiry, in one transaction.
    async fn put_in_place(
        &mut self,
        staged: &Staged,
        key: &[u8],
        expires_at: Option<u64>,
    ) -> Result<(), Failure> {
        // All of its fields may have expired, too.
        if staged.length == b"0" || expires_at.is_some_and(|at| at <= wall_ms()) {
            self.written.expired += 1;
            return self.call(key, self.record(EngineCommand::Unlink, &[&staged.name])).await.map(drop);
        }
        let expiry = match expires_at {
            Some(at) => self.record(EngineCommand::Pexpireat, &[&staged.name, at.to_string().as_bytes()]),
            None => self.record(EngineCommand::Persist, &[&staged.name]),
        };
        let both = [expiry, self.record(EngineCommand::Rename, &[&staged.name, key])].concat();
        let reply = self.call(key, self.record(EngineCommand::ExecuteAll, &[b"", &both])).await?;
        if !reply.ends_with(b"+OK\r\n") {
            return Err(not_taken(key, "its pieces were removed meanwhile"));
        }
        self.written.keys += 1;
        Ok(())
    }

    fn record(&self, command: EngineCommand, words: &[&[u8]]) -> Vec<u8> {
        let mut record = Vec::new();
        encode(&mut record, head(command, self.db_index), words.iter().copied());
        record
    }

    /// Executes one command, at most once, on the shard of a key. Returns its reply.
    async fn call(&self, key: &[u8], record: Vec<u8>) -> Result<Vec<u8>, Failure> {
        let (record, give_up_at) = (Bytes::from(record), Instant::now() + PATIENCE);
        loop {
            let table = self.router.table();
            let link = table.link(table.owner(self.database, slot_of(key)).ok_or_else(gone)?);
            let way = (&**link, table.version_on(self.database, link.shard()));
            match self.router.call_for(CLIENT, way, self.database, true, 1, record.clone()).await {
                Ok(answer) => match first_error(&answer) {
                    Some((_, error)) => return Err(not_taken(key, &error)),
                    None => return Ok(replies(&answer).next().unwrap_or_default().to_vec()),
                },
                Err(error) if error.is_not_applied() => again(&error, give_up_at).await?,
                Err(error) => return Err(not_taken(key, &error.text())),
            }
        }
    }

    /// Waits until all is written.
    ///
    /// # Errors
    /// As [`Writer::take`].
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        let ways: Vec<Way> = self.parts.keys().copied().collect();
        for way in ways {
            self.send(way).await?;
        }
        while let Some(answered) = self.in_flight.next().await {
            answered?;
        }
        Ok(())
    }

    async fn send(&mut self, way: Way) -> Result<(), Failure> {
        let Some(part) = self.parts.remove(&way) else { return Ok(()) };
        while self.in_flight.len() >= IN_FLIGHT {
            self.in_flight.next().await.transpose()?;
        }
        self.in_flight.push(Box::pin(write(self.router, self.database, way.1, part)));
        Ok(())
    }

    /// Makes a library of functions known to all shards.
    async fn load(&mut self, text: &[u8]) -> Result<(), Failure> {
        let mut record = Vec::new();
        let words: [&[u8]; 2] = [b"REPLACE", text];
        encode(&mut record, head(EngineCommand::FunctionLoad, 0), words.into_iter());
        let record = Bytes::from(record);
        let give_up_at = Instant::now() + PATIENCE;
        let replies = loop {
            let (database, commands) = (self.database, record.clone());
            let call = AllShardsCall { database, everywhere: false, client: 0, count: 1, commands };
            match Arc::clone(self.router).call_all(call).await {
                Ok(replies) => break replies,
                Err(error) => again(&error, give_up_at).await?,
            }
        };
        for reply in replies {
            if let Some((_, error)) = first_error(&reply) {
                return Err(Failure::running(format!("a library of functions is not taken: {error}")));
            }
        }
        self.written.libraries += 1;
        Ok(())
    }
}

/// How many keys a database has now, in all numbered databases.
///
/// # Errors
/// If a shard does not answer.
pub(super) async fn count(router: &Router, database: DatabaseId) -> Result<u64, Failure> {
    let mut questions = Vec::new();
    for db_index in 0..DB_INDEX {
        encode(&mut questions, head(EngineCommand::Dbsize, db_index), std::iter::empty());
    }
    let (questions, table, mut keys) = (Bytes::from(questions), router.table(), 0);
    for link in table.owners(database) {
        let answer = router.call(table.link(link), database, false, DB_INDEX.into(), questions.clone()).await;
        let answer = answer.map_err(|error| Failure::running(error.text()))?;
        for reply in replies(&answer) {
            let count = reply
                .strip_prefix(b":")
                .and_then(|line| std::str::from_utf8(line).ok()?.trim().parse::<u64>().ok());
            keys += count.ok_or_else(|| Failure::running("a shard does not say how many keys it has"))?;
        }
    }
    Ok(keys)
}

fn head(command: EngineCommand, db_index: u8) -> Head {
    Head { command, protocol: Protocol::Resp2, db_index }
}

fn gone() -> Failure {
    Failure::running("the database was dropped meanwhile")
}

/// Writes until the shard has answered.
async fn write(
    router: &Router,
    database: DatabaseId,
    slot_version: u64,
    Part { link, count, commands }: Part,
) -> Result<(), Failure> {
    let commands = Bytes::from(commands);
    let give_up_at = Instant::now() + PATIENCE;
    let answer = loop {
        let way = (&*link, slot_version);
        match router.call_for(CLIENT, way, database, true, count, commands.clone()).await {
            Ok(answer) => break answer,
            Err(error) => again(&error, give_up_at).await?,
        }
    };
    let Some((at, error)) = first_error(&answer) else { return Ok(()) };
    let refused = Records::new(&commands).nth(at).and_then(Result::ok);
    Err(not_taken(&refused.map(|record| record.args()[0].to_vec()).unwrap_or_default(), &error))
}

fn not_taken(key: &[u8], reason: &str) -> Failure {
    Failure::running(format!("the key \"{}\" is not taken: {reason}", key.escape_ascii()))
}

/// Waits for a moment before something is sent again.
async fn again(error: &ReplyError, give_up_at: Instant) -> Result<(), Failure> {
    if Instant::now() >= give_up_at {
        return Err(Failure::running(error.text()));
    }
    tokio::time::sleep(AGAIN).await;
    Ok(())
}

/// The replies of a part: each stands behind its length.
fn replies(mut answer: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = answer.split_first_chunk::<4>()?;
        let (reply, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        answer = rest;
        Some(reply)
    })
}

/// The first of the replies that is an error, and what it says.
fn first_error(answer: &[u8]) -> Option<(usize, String)> {
    let said = |reply: &[u8]| Some(String::from_utf8_lossy(reply.strip_prefix(b"-")?).trim_end().to_owned());
    replies(answer).enumerate().find_map(|(at, reply)| Some((at, said(reply)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_error_among_replies_is_found() {
        let answer = |replies: &[&str]| {
            let bytes = |reply: &&str| [&(reply.len() as u32).to_le_bytes()[..], reply.as_bytes()].concat();
            replies.iter().flat_map(bytes).collect::<Vec<u8>>()
        };
        assert_eq!(first_error(&answer(&["+OK\r\n", ":3\r\n"])), None);
        let found = first_error(&answer(&["+OK\r\n", "-OOM no room\r\n", "-ERR x\r\n"]));
        assert_eq!(found, Some((1, "OOM no room".to_owned())));
    }
}
