//! Clients: commands through a router, their replies as values, their outcomes as facts.

use std::{sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use meridian_command::{EngineCommand, Protocol, ReplyError, wire};
use meridian_resp::{Value, decode};
use meridian_router::{
    ForAll, Router,
    local::{NearAnswer, Shown, Wanted},
};
use meridian_topology::{DatabaseId, ShardId, slot_of};

use crate::{
    draw::Draw,
    invariants::Violation,
    workload,
    world::{AtWork, World, now},
};

/// Why a command has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoReply {
    /// It surely was not applied.
    NotApplied,
    /// It may have been applied, or be applied yet.
    Unknown,
}

/// One client of a router.
pub(crate) struct Client {
    pub(crate) world: Arc<World>,
    pub(crate) number: u32,
    pub(crate) draw: Draw,
    host: String,
    router: Arc<Router>,
    _at_work: AtWork,
}

/// Starts the clients of a host.
pub(crate) fn start(world: &Arc<World>, host: &str, router: &Arc<Router>) {
    let client = || Client::new(world, host, router);
    tokio::spawn(workload::registers(client()));
    tokio::spawn(workload::registers(client()));
    tokio::spawn(workload::journal(client()));
    tokio::spawn(workload::pairs(client()));
    tokio::spawn(workload::expiring(client()));
    tokio::spawn(workload::near(client()));
    if world.scenario.defers() {
        tokio::spawn(client().tighten_budget());
    }
    // Other runs stand for what they always did.
    if world.scenario.moves {
        tokio::spawn(workload::whole::spaces(client()));
        tokio::spawn(workload::whole::groups(client()));
    }
}

impl Client {
    pub(crate) fn new(world: &Arc<World>, host: &str, router: &Arc<Router>) -> Client {
        let number = world.number();
        Client {
            world: Arc::clone(world),
            number: number as u32,
            draw: Draw::new(world.scenario.seed, 1000 + number),
            host: host.to_owned(),
            router: Arc::clone(router),
            _at_work: world.at_work(),
        }
    }

    /// The first of two numbered databases that nobody else uses; none if this host has lived before: what its clients have sent then
    /// may still arrive.
    pub(crate) fn own_spaces(&self) -> Option<u8> {
        if self.world.has_restarted(&self.host) {
            return None;
        }
        let at = self.world.scenario.hosts().iter().position(|host| *host == self.host)?;
        u8::try_from(at * 2 + 1).ok()
    }

    /// Its number for the links, if shards are to defer its commands.
    fn lane(&self) -> u64 {
        if self.world.scenario.defers() { u64::from(self.number) + 1 } else { 0 }
    }

    /// Leaves every database one command in each entry, so that shards defer the others.
    async fn tighten_budget(self) {
        let commands = wire::record(EngineCommand::Setting, &[b"batch-max-work", b"1"]);
        let call = ForAll { database: DatabaseId::DEFAULT, everywhere: true, client: 0, count: 1, commands };
        let result = Arc::clone(&self.router).call_all(call).await;
        self.world.note(format!("{} tightens the budget: {result:?}", self.host));
    }

    /// Sends a command; its first argument is the key that says where to.
    pub(crate) async fn call(&self, command: EngineCommand, args: &[&[u8]]) -> Result<Value, NoReply> {
        self.send(0, args[0], command, args).await
    }

    /// The same in a numbered database.
    pub(crate) async fn call_in(
        &self,
        numbered: u8,
        command: EngineCommand,
        args: &[&[u8]],
    ) -> Result<Value, NoReply> {
        self.send(numbered, args[0], command, args).await
    }

    /// Sends a command where a key is.
    pub(crate) async fn call_keyed(
        &self,
        key: &[u8],
        command: EngineCommand,
        args: &[&[u8]],
    ) -> Result<Value, NoReply> {
        self.send(0, key, command, args).await
    }

    /// Calls a function with a key.
    pub(crate) async fn call_function(&self, name: &str, key: &[u8]) -> Result<Value, NoReply> {
        let (table, database) = (self.router.table(), self.world.scenario.database());
        let owner = table.owner(database, slot_of(key)).expect("the map has the database");
        let slots = table.slots_text(database, owner);
        self.send(0, key, EngineCommand::Fcall, &[slots.as_bytes(), name.as_bytes(), b"1", key]).await
    }

    /// Sends a command that all shards execute.
    pub(crate) async fn call_all(
        &self,
        numbered: u8,
        command: EngineCommand,
        args: &[&[u8]],
    ) -> Result<(), NoReply> {
        let mut record = Vec::new();
        let head = wire::Head { command, protocol: Protocol::Resp3, numbered };
        wire::encode(&mut record, head, args.iter().copied());
        let database = self.world.scenario.database();
        let call = ForAll { database, everywhere: false, client: 0, count: 1, commands: record.into() };
        let result = Arc::clone(&self.router).call_all(call).await;
        self.world.note(format!("{} client {} {command:?}: {result:?}", self.host, self.number));
        match result {
            Ok(answers) => {
                for answer in answers {
                    self.judge(command, Ok(answer))?;
                }
                Ok(())
            }
            Err(error) if error.is_not_applied() => Err(NoReply::NotApplied),
            Err(_) => Err(NoReply::Unknown),
        }
    }

    async fn send(
        &self,
        numbered: u8,
        key: &[u8],
        command: EngineCommand,
        args: &[&[u8]],
    ) -> Result<Value, NoReply> {
        let called = now();
        let table = self.router.table();
        let database = self.world.scenario.database();
        let owner = table.owner(database, slot_of(key)).expect("the map has the database");
        let link = table.link(owner);
        let head = wire::Head { command, protocol: Protocol::Resp3, numbered };
        let mut record = Vec::new();
        wire::encode(&mut record, head, args.iter().copied());
        let logged = !matches!(command, EngineCommand::Get | EngineCommand::Mget);
        let way = (&**link, table.version_on(database, link.shard()));
        let result = self.router.call_for(self.lane(), way, database, logged, 1, record.into()).await;
        self.world.note(format!(
            "{} client {} {command:?} {} -> {}",
            self.host,
            self.number,
            key.escape_ascii(),
            match &result {
                Ok(reply) => reply.escape_ascii().to_string(),
                Err(error) => error.code().to_owned(),
            }
        ));
        let outcome = self.judge(command, result);
        if outcome.is_ok() {
            let mut progress = self.world.progress.lock();
            if self.world.scenario.moves {
                // It is on one shard only, and may have come through the other.
                let shards = self.world.scenario.shards.iter();
                shards.for_each(|shard| progress.made(&self.host, *shard, called));
            } else {
                progress.made(&self.host, link.shard(), called);
            }
        }
        outcome
    }

    /// Reads a counter near this host, as new as is wanted; from the leader if no replica can tell.
    pub(crate) async fn read_near(&self, key: &Bytes, wanted: Wanted) -> Result<(i64, Shown), NoReply> {
        let table = self.router.table();
        let database = self.world.scenario.database();
        let owner = table.owner(database, slot_of(key)).expect("the map has the database");
        let link = table.link(owner);
        let wanted = Wanted { slot_version: table.version_on(database, link.shard()), ..wanted };
        let head = wire::Head { command: EngineCommand::Get, protocol: Protocol::Resp3, numbered: 0 };
        let mut record = Vec::new();
        wire::encode(&mut record, head, [&key[..]].into_iter());
        let mut replies = Vec::new();
        // As a proxy does: while the database moves, its leaders know where it is.
        let is_still = self.router.newest_slot_version(database) <= table.slot_version(database);
        let near = is_still.then(|| self.router.read_near(link, database, wanted, &record, &mut replies));
        let answer = match near.unwrap_or(NearAnswer::Behind) {
            NearAnswer::Done(shown) => Some((Bytes::from(replies), shown)),
            NearAnswer::Later => self.router.read_nearest(link, database, wanted, 1, record.into()).await,
            NearAnswer::Behind => None,
        };
        let Some((replies, shown)) = answer else {
            let value = self.call(EngineCommand::Get, &[key]).await?;
            return Ok((number(&value), Shown { index: link.index(), age: Duration::ZERO }));
        };
        let value = single(replies).ok_or(NoReply::Unknown)?;
        let (host, id) = (&self.host, self.number);
        self.world.note(format!(
            "{host} client {id} near {} {wanted:?} -> {value:?} {shown:?}",
            key.escape_ascii()
        ));
        Ok((number(&value), shown))
    }

    /// The shard of a key, and up to where its log is contained in what this host was answered.
    pub(crate) fn position(&self, key: &[u8]) -> (ShardId, u64) {
        let table = self.router.table();
        let database = self.world.scenario.database();
        let owner = table.owner(database, slot_of(key)).expect("the map has the database");
        let link = table.link(owner);
        (link.shard(), link.index())
    }

    fn judge(&self, command: EngineCommand, result: Result<Bytes, ReplyError>) -> Result<Value, NoReply> {
        let strange = |what: String| {
            let what = format!("{} client {}: {command:?}: {what}", self.host, self.number);
            self.world.demand(Err(Violation::new("errors are honest", what)));
        };
        let error = match result.map(single) {
            Ok(Some(Value::Error(text))) => {
                // What was split because slots had moved has its errors as replies.
                ReplyError::from_text(text)
            }
            Ok(Some(value)) => return Ok(value),
            Ok(None) => {
                strange("the reply is no reply".to_owned());
                return Err(NoReply::Unknown);
            }
            Err(error) => error,
        };
        if error == ReplyError::NOT_APPLIED_NO_LEADER {
            return Err(NoReply::NotApplied);
        }
        if error != ReplyError::OUTCOME_UNKNOWN {
            strange(error.text().into_owned());
        }
        Err(NoReply::Unknown)
    }
}

/// What a counter says; 0 if there is none yet.
fn number(value: &Value) -> i64 {
    match value {
        Value::Bulk(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(-1),
        _ => 0,
    }
}

/// The only reply in a part's replies.
fn single(mut replies: Bytes) -> Option<Value> {
    let length = replies.try_get_u32_le().ok()? as usize;
    if length != replies.len() {
        return None;
    }
    let (value, read) = decode(&replies).ok()??;
    (read == length).then_some(value)
}
