//! Clients: commands through the proxy of their host, their replies as values, their outcomes as facts.

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, ReplyError, wire};
use meridian_proxy::DatabaseState;
use meridian_resp::{Value, decode};
use meridian_router::{
    AllShardsCall, Router,
    local::{FollowerReadReply, ReadBound, ReadPoint},
};
use meridian_topology::{ClusterMap, CrossShard, DatabaseId, ShardId, slot_of};
use tokio::sync::Mutex;

use crate::{
    draw::Draw,
    invariants::Violation,
    proxy::{self, Call, Connection, call},
    scenario::node_name,
    workload,
    world::{AtWork, World, now},
};

/// The most words of a command that the trace shows.
const SHOWN_WORDS_MAX: usize = 100;

/// The errors of a database that is at a limit or closed.
const REFUSALS: [&str; 4] = ["OOM ", "ERR max requests per second", "LOADING ", "EXECABORT "];

/// Why a command has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoReply {
    /// It surely was not applied.
    NotApplied,
    /// It may have been applied, or be applied yet.
    Unknown,
}

/// One client of a proxy.
pub(crate) struct Client {
    pub(crate) world: Arc<World>,
    pub(crate) number: u32,
    pub(crate) draw: Draw,
    host: String,
    router: Arc<Router>,
    /// Set if the client hands its commands to a caller of this proxy, and not to a socket.
    caller_of: Option<Arc<DatabaseState>>,
    /// Opened by the first command.
    connection: Mutex<Option<Connection>>,
    _at_work: AtWork,
}

/// Starts the proxy and the clients of a host.
pub(crate) async fn start(world: &Arc<World>, host: &str, router: &Arc<Router>) {
    let mode = world.scenario.cross_shard();
    if mode.has_transactions() {
        let has_mode = |map: &Arc<ClusterMap>| {
            map.databases.get(&world.scenario.database()).is_some_and(|one| one.limits.cross_shard == mode)
        };
        let epoch = router.map_changes().wait_for(has_mode).await.map(|map| map.epoch);
        router.follows(epoch.unwrap_or_default()).await;
    }
    let database = proxy::start(router).await;
    let client = || Client::new(world, host, router);
    tokio::spawn(workload::registers(client()));
    tokio::spawn(workload::registers(client()));
    tokio::spawn(workload::journal(client()));
    tokio::spawn(workload::pairs(client()));
    tokio::spawn(workload::expiring(client()));
    tokio::spawn(workload::follower_reads(client()));
    if world.scenario.defers() {
        tokio::spawn(client().tighten_budget());
    }

    // A host has numbered databases for one model only, so the seed chooses its transport.
    let mut modelled = client();
    modelled.caller_of = modelled.draw.percent(50).then(|| Arc::clone(&database));
    tokio::spawn(workload::pipelines::run(modelled));
    tokio::spawn(workload::transactions::run(Client { caller_of: Some(Arc::clone(&database)), ..client() }));
    tokio::spawn(workload::queues::idempotent(client()));
    tokio::spawn(workload::queues::blocking(client()));
    tokio::spawn(workload::queues::groups(client()));
    if world.scenario.node_ids().any(|node| node_name(node) == host) {
        workload::dead_waiters::start_waiters(host, client);
    }
    if world.scenario.seed.is_multiple_of(4) {
        tokio::spawn(workload::queues::producer(client()));
    }
    if world.scenario.seed % 4 == 1 {
        tokio::spawn(workload::budgets::run(client()));
    }
    if world.scenario.seed % 4 == 2 {
        let caller = || Client { caller_of: Some(Arc::clone(&database)), ..client() };
        tokio::spawn(workload::attempts::run(caller(), caller()));
    }
    if world.scenario.searches() {
        tokio::spawn(workload::search::run(client()));
    }
    let runs = |remainder| mode.has_transactions() || world.scenario.seed % 3 == remainder;
    if runs(0) {
        tokio::spawn(workload::bank::run(client()));
    }
    if runs(1) {
        tokio::spawn(workload::lists::run(client()));
    }
    if runs(2) && mode != CrossShard::Unordered {
        tokio::spawn(workload::jobs::run(client()));
    }
    if world.scenario.moves || mode.has_transactions() {
        workload::sessions::start(&database, client);
    }
}

/// Starts only clients with transactions, on a host that has a proxy. They differ with the host's `number`.
pub(crate) fn start_transactions(world: &Arc<World>, host: &str, router: &Arc<Router>, number: u64) {
    let client = || Client::new(world, host, router);
    tokio::spawn(workload::lists::run(client()));
    if world.scenario.searches() {
        tokio::spawn(workload::search::run(client()));
    }
    match (world.scenario.seed + number) % 4 {
        0 if world.scenario.cross_shard() == CrossShard::Atomic => {
            tokio::spawn(workload::jobs::run(client()))
        }
        1 => tokio::spawn(workload::leases::run(client())),
        2 if world.scenario.seed % 8 >= 4 => tokio::spawn(workload::moves::run(client())),
        3 if world.scenario.seed % 8 >= 4 => tokio::spawn(workload::conditions::run(client())),
        _ => tokio::spawn(workload::bank::run(client())),
    };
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
            caller_of: None,
            connection: Mutex::default(),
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

    /// Leaves every database one command in each entry, so that shards defer the others. Also sets `maxdata`, with which they
    /// count the values that commands open.
    pub(crate) async fn tighten_budget(self) {
        let settings = [["batch-max-work", "1"], ["maxmemory", "16gb"], ["maxdata", "17gb"]];
        let commands = settings.map(|words| wire::record(EngineCommand::Setting, &words.map(str::as_bytes)));
        let commands = commands.concat().into();
        let call =
            AllShardsCall { database: DatabaseId::DEFAULT, everywhere: true, client: 0, count: 3, commands };
        let result = Arc::clone(&self.router).call_all(call).await;
        self.world.note(format!("{} tightens the budget: {result:?}", self.host));
    }

    /// Sends a command; its first argument is a key.
    pub(crate) async fn call(&self, command: EngineCommand, args: &[&[u8]]) -> Result<Value, NoReply> {
        let called = now();
        let mut words = call(command.spec().name.split('|'));
        words.extend(args.iter().map(|arg| Bytes::copy_from_slice(arg)));
        let outcome = self.pipeline(&[words]).await.remove(0);
        if outcome.is_ok() {
            let mut progress = self.world.progress.lock();
            if self.world.scenario.moves {
                // It is on one shard only, and may have come through the other.
                let shards = self.world.scenario.shards.iter();
                shards.for_each(|shard| progress.made(&self.host, *shard, called));
            } else {
                progress.made(&self.host, self.position(args[0]).0, called);
            }
        }
        outcome
    }

    /// Sends commands at once, and returns the outcome of each.
    pub(crate) async fn pipeline(&self, calls: &[Call]) -> Vec<Result<Value, NoReply>> {
        let mut connection = self.connection.lock().await;
        let exchange = async {
            let connection = self.opened(&mut connection).await?;
            connection.send(calls).await?;
            let mut outcomes = Vec::new();
            for call in calls {
                outcomes.push(self.judge(call, connection.receive().await?));
            }
            std::io::Result::Ok(outcomes)
        };
        exchange.await.unwrap_or_else(|error| {
            let what = format!("{} client {}: {error}", self.host, self.number);
            self.world.demand(Err(Violation::new("connections stay open", what)));
            vec![Err(NoReply::Unknown); calls.len()]
        })
    }

    /// Like [`Client::pipeline`], as an attempt of an SDK's request. The client must be a caller.
    pub(crate) async fn attempt(
        &self,
        request: u64,
        step: wire::AttemptStep,
        calls: &[Call],
    ) -> Vec<Result<Value, NoReply>> {
        let admit = async {
            let mut connection = self.connection.lock().await;
            let connection = self.opened(&mut connection).await.ok()?;
            let attempt = connection.caller()?.attempt(request, step)?;
            if step == wire::AttemptStep::First {
                connection.attempt = Some(attempt);
                return Some(());
            }
            Box::pin(connection.caller()?.admit(attempt)).await.ok()
        };
        if admit.await.is_some() {
            self.pipeline(calls).await
        } else {
            vec![Err(NoReply::Unknown); calls.len()]
        }
    }

    async fn opened<'c>(
        &self,
        connection: &'c mut Option<Connection>,
    ) -> std::io::Result<&'c mut Connection> {
        Ok(match connection {
            Some(connection) => connection,
            closed => closed.insert(Connection::open(&self.world, self.caller_of.as_ref()).await?),
        })
    }

    /// Like [`Client::pipeline`], in the session of a token, unless that is empty. Also returns the next token. `None` if
    /// the proxy has refused the first token or the second.
    pub(crate) async fn pipeline_in_session(
        &self,
        token: &Bytes,
        calls: &[Call],
    ) -> Option<(Vec<Result<Value, NoReply>>, Bytes)> {
        if self.caller_of.is_some() {
            let bytes = URL_SAFE_NO_PAD.decode(token).expect("a proxy has issued it");
            self.opened(&mut *self.connection.lock().await).await.ok()?.caller()?.follow(&bytes);
            let outcomes = self.pipeline(calls).await;
            let token = self.connection.lock().await.as_mut()?.caller()?.token();
            return Some((outcomes, URL_SAFE_NO_PAD.encode(token).into()));
        }
        let mut follow = call(["CLIENT", "CONSISTENCY", "SESSION"]);
        follow.extend((!token.is_empty()).then(|| token.clone()));
        let show = call(["CLIENT", "CONSISTENCY", "GET"]);
        let mut outcomes = self.pipeline(&[&[follow][..], calls, &[show]].concat()).await;
        outcomes.remove(0).ok()?;
        let Value::Map(fields) = outcomes.pop()?.ok()? else { return None };
        let (_, Value::Bulk(token)) = fields.last()? else { return None };
        Some((outcomes, token.clone()))
    }

    /// Closes the connection. The next one is a caller of `caller_of`, or else a socket.
    pub(crate) fn reconnect(&mut self, caller_of: Option<Arc<DatabaseState>>) {
        *self.connection.get_mut() = None;
        self.caller_of = caller_of;
    }

    /// One more client on this host.
    pub(crate) fn another(&self) -> Client {
        Client::new(&self.world, &self.host, &self.router)
    }

    /// Reads a counter near this host, as new as is wanted; from the leader if no replica can tell.
    pub(crate) async fn follower_read(
        &self,
        key: &Bytes,
        wanted: ReadBound,
    ) -> Result<(i64, ReadPoint), NoReply> {
        let table = self.router.table();
        let database = self.world.scenario.database();
        let owner = table.owner(database, slot_of(key)).expect("the map has the database");
        let link = table.link(owner);
        let wanted = ReadBound { slot_version: table.version_on(database, link.shard()), ..wanted };
        let head = wire::Head { command: EngineCommand::Get, protocol: Protocol::Resp3, db_index: 0 };
        let mut record = Vec::new();
        wire::encode(&mut record, head, [&key[..]].into_iter());
        let mut replies = Vec::new();
        // As a proxy does: if the table is known to be old, the leaders know where the database is.
        let is_still = self.router.newest_slot_version(database) <= table.slot_version(database);
        let near = is_still.then(|| self.router.follower_read(link, database, wanted, &record, &mut replies));
        let answer = match near.unwrap_or(FollowerReadReply::Behind) {
            FollowerReadReply::Done(shown) => Some((Bytes::from(replies), shown)),
            FollowerReadReply::Later => {
                self.router.read_nearest_replica(link, database, wanted, 1, record.into()).await
            }
            FollowerReadReply::Behind => None,
        };
        let Some((replies, shown)) = answer else {
            let value = self.call(EngineCommand::Get, &[key]).await?;
            return Ok((number(&value), ReadPoint { index: link.index(), age: Duration::ZERO }));
        };
        let value = single(&replies).ok_or(NoReply::Unknown)?;
        let host = &self.host;
        let id = self.number;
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

    fn judge(&self, call: &Call, reply: Value) -> Result<Value, NoReply> {
        let shown = &call[..call.len().min(SHOWN_WORDS_MAX)];
        let what = format!("{} client {} {shown:?} -> {reply:?}", self.host, self.number);
        self.world.note(&what);
        let Value::Error(text) = reply else { return Ok(reply) };
        // A workload exceeds the budget on purpose, and judges the refusal itself.
        if call[0] == "BITOP" && text.contains("command-max-work")
            || call.get(1).is_some_and(|script| script == workload::budgets::IS_STOPPED)
                && text.contains("was stopped at its limit")
        {
            return Ok(Value::Error(text));
        }
        if workload::search::ANSWERS.contains(&text.as_str()) {
            return Ok(Value::Error(text));
        }
        if call[0].starts_with(b"FT.") && (text.starts_with("LOADING ") || text.starts_with("TRYAGAIN ")) {
            return Err(NoReply::NotApplied);
        }
        if self.world.scenario.has_limits() && REFUSALS.iter().any(|refusal| text.starts_with(refusal)) {
            return Err(NoReply::NotApplied);
        }
        match ReplyError::from_text(text).code() {
            "CLUSTERDOWN" => return Err(NoReply::NotApplied),
            "TIMEOUT" => {}
            _ => self.world.demand(Err(Violation::new("errors are honest", what))),
        }
        Err(NoReply::Unknown)
    }
}

/// What a counter says; 0 if there is none yet.
pub(crate) fn number(value: &Value) -> i64 {
    match value {
        Value::Bulk(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(-1),
        _ => 0,
    }
}

/// The only reply in a part's replies.
fn single(replies: &[u8]) -> Option<Value> {
    let mut replies = wire::Replies::new(replies);
    let (Some(reply), []) = (replies.next(), replies.rest()) else { return None };
    let (value, read) = decode(&Bytes::copy_from_slice(reply)).ok()??;
    (read == reply.len()).then_some(value)
}
