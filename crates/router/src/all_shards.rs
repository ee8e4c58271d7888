//! Executes commands that write on every shard: those on whole databases, scripts and replicated settings.
//!
//! Such a command is sent only after every shard has committed a probe, which shows that it accepts writes. The probe
//! also holds off slot moves until the command has finished, so the command is executed exactly once for every
//! key, even one that is about to move. Once started, the command is retried until every shard has executed it,
//! even if its client disconnects: a SWAPDB on only some of the shards would mix two databases. Only the deadline of a
//! client's command ends the retries, because a late FLUSHDB would delete newer writes.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_rt::{Backoff, Retry, clock::Instant, random};
use meridian_topology::DatabaseId;
use tokio::sync::oneshot;

use crate::{
    BatchPart, Link, Router, RoutingTable, ShardCall,
    call::{CallWaiter, own_lane},
    deadline,
    limits::PART_BYTES,
    merge::failure,
    with_deadline,
};

/// Delays before the command is resent to a shard that has rejected it, for example because its disk is full.
const RESEND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(250));
/// Timeout of a started command without a deadline. In effect unlimited: it exceeds the lifetime of a process.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(1 << 30);
/// A command does not start with less than one part in this many of the command timeout left, so that its deadline
/// rarely falls between two shards.
const START_MARGIN_DIVISOR: u32 = 10;
/// How often the hold on slot moves is renewed while a command is in flight.
const HOLD_RENEW_INTERVAL: Duration = Duration::from_secs(4);
/// How long a hold outlasts the command timeout, which is the time that its renewal may take.
const HOLD_GRACE: Duration = Duration::from_secs(5);

/// Commands for all shards of a database.
#[derive(Clone, Debug)]
pub struct AllShardsCall {
    /// The database that the commands act on.
    pub database: DatabaseId,
    /// Also send the commands to shards that own no slots of the database.
    pub everywhere: bool,
    /// The id of the client connection in this process that sent the commands; 0 for none.
    pub client: u64,
    /// The number of commands.
    pub count: u32,
    /// The encoded command records.
    pub commands: Bytes,
}

impl AllShardsCall {
    /// Whether it is one command that a client may send, which can run as a transaction.
    fn is_of_client(&self) -> bool {
        let is_public = |call: wire::Record<'_>| {
            wire::unfenced(&call).is_none() && !wire::without_key(call).head.command.spec().is_internal()
        };
        self.count == 1 && !self.everywhere && wire::Records::new(&self.commands).flatten().all(is_public)
    }

    /// Shards with different functions would answer wrongly for good, so these are transactions in every mode.
    fn changes_functions(&self) -> bool {
        use EngineCommand as C;
        wire::Records::new(&self.commands).flatten().all(|call| {
            let command = wire::without_key(call).head.command;
            matches!(command, C::FunctionLoad | C::FunctionDelete | C::FunctionFlush | C::FunctionRestore)
        })
    }
}

type PendingShardReply = Result<Bytes, ReplyError>;

/// The target shards of a command, while their slot moves are held off.
struct HeldShards {
    /// The routing table from which the links were chosen.
    table: Arc<RoutingTable>,
    /// The links to all shards that execute the command.
    links: Vec<Arc<Link>>,
    /// The links to the shards that own slots of the database, and so have to hold them.
    owners: Vec<Arc<Link>>,
    token: u64,
}

impl Router {
    /// Executes commands that write on all shards or on none, and returns the replies of each shard. In a database with
    /// transactions over shards, a client's command runs as one, and has a single reply. So does any change of functions.
    ///
    /// # Errors
    /// Fails with nothing applied if a shard accepts no writes before the deadline. Inside [`with_deadline`], a shard
    /// that has not logged the commands by then never does, and the error says how many shards have. Otherwise started
    /// commands get a second command timeout; if a shard needs longer, the error says that they continue in the
    /// background.
    pub async fn call_all(self: Arc<Router>, call: AllShardsCall) -> Result<Vec<Bytes>, ReplyError> {
        let (table, links, _) = self.links_for(&call);
        if let [link] = &links[..] {
            // A single shard needs no hold: if its slots have moved meanwhile, it redirects the commands.
            let version = table.version_on(call.database, link.shard());
            let commands = ShardCall::encoded(call.database, true, call.count, call.commands.to_vec());
            return Ok(vec![
                self.execute(link, commands.for_client(call.client).planned_at(version)).await?.0,
            ]);
        }
        let is_transaction = table.cross_shard(call.database).has_transactions() || call.changes_functions();
        if is_transaction && call.is_of_client() {
            let reply =
                self.transact_framed((call.database, call.client), &call.commands, deadline::current()).await;
            return Ok(vec![reply?]);
        }
        let call = match call.client {
            0 if self.has_transactions(call.database) => AllShardsCall { client: own_lane(), ..call },
            _ => call,
        };
        if call.commands.len() > PART_BYTES {
            return Err(ReplyError::TOO_LARGE);
        }
        let held = self.hold(&call).await?;
        let limit = deadline::current();
        if limit.is_some_and(|limit| limit < Instant::now() + self.deadline / START_MARGIN_DIVISOR) {
            self.release(call.database, &held).await;
            return Err(deadline::DEADLINE_PASSED);
        }
        let deadline = self.deadline();
        let until = limit.unwrap_or_else(|| Instant::now() + COMPLETION_TIMEOUT);
        // Spawned, so that the commands complete even if the caller is cancelled.
        let task = tokio::spawn(carry_out(self, call, held, until));
        if limit.is_some() {
            return task.await.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN));
        }
        match tokio::time::timeout_at(deadline, task).await {
            Ok(answered) => answered.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN)),
            Err(_) => Err(ReplyError::NOT_EVERYWHERE_YET),
        }
    }

    /// Returns the current table, the links to the shards that get the commands, and the links to the owners of the
    /// database's slots. The table is included because only its slot versions match these links.
    fn links_for(&self, call: &AllShardsCall) -> (Arc<RoutingTable>, Vec<Arc<Link>>, Vec<Arc<Link>>) {
        let table = self.table();
        let owners: Vec<Arc<Link>> =
            table.owners(call.database).map(|link| Arc::clone(table.link(link))).collect();
        let links = if call.everywhere { self.data_links() } else { owners.clone() };
        (table, links, owners)
    }

    /// Commits a no-op probe on every shard, which also holds off the shard's slot moves from then on.
    async fn hold(&self, call: &AllShardsCall) -> Result<HeldShards, ReplyError> {
        let deadline = self.deadline();
        loop {
            let (table, links, owners) = self.links_for(call);
            let held = HeldShards { table, links, owners, token: random::next_u64() };
            let asked = held.links.iter().map(|link| self.probe(link, call.database, &held, self.held()));
            let answers = join_all(asked).await;
            // Shards are reopened one by one, and the command must not run on only some of them.
            let is_closed = answers.iter().flatten().any(|reply| reply.ends_with(wire::HELD_WHILE_CLOSED));
            if is_closed && wire::commands(&call.commands).any(wire::needs_token) {
                self.release(call.database, &held).await;
                return Err(ReplyError::LOADING);
            }
            let failed = answers.iter().find_map(|answer| answer.as_ref().err()).cloned();
            let refused = answers
                .iter()
                .position(|answer| answer.as_ref().is_ok_and(|reply| reply.get(4) == Some(&b'-')));
            let refused = if failed.is_none() { refused } else { None };
            let Some(refused) = refused else {
                return match failed {
                    None => Ok(held),
                    Some(error) => {
                        self.release(call.database, &held).await;
                        // The command itself was not sent, so it is not applied even if the probe's outcome is
                        // unknown.
                        Err(if error.is_not_applied() { error } else { deadline::DEADLINE_PASSED })
                    }
                };
            };
            self.release(call.database, &held).await;
            if Instant::now() >= deadline {
                return Err(deadline::DEADLINE_PASSED);
            }
            // Slots have moved. Any command sent to the old owner is redirected, which updates the table.
            let dbsize = ShardCall::of(call.database, EngineCommand::Dbsize, std::iter::empty());
            self.execute(&held.links[refused], dbsize.logged(true)).await?;
        }
    }

    /// How long a hold lasts unless this process renews it.
    fn held(&self) -> Duration {
        self.deadline + HOLD_GRACE
    }

    /// Asks a shard to hold its slots for `time`. A shard without slots of the database, or in a cluster whose format
    /// has no holds, gets a logged DBSIZE instead.
    async fn probe(
        &self,
        link: &Link,
        database: DatabaseId,
        held: &HeldShards,
        time: Duration,
    ) -> PendingShardReply {
        let is_owner = held.owners.iter().any(|owner| owner.shard() == link.shard());
        let record = if is_owner {
            let version = held.table.version_on(database, link.shard());
            let numbers = [version, held.token, time.as_millis() as u64].map(u64::to_le_bytes);
            wire::record(EngineCommand::HoldSlots, &numbers.each_ref().map(|number| &number[..]))
        } else {
            wire::record(EngineCommand::Dbsize, &[])
        };
        Ok(self.execute(link, ShardCall::encoded(database, true, 1, record.into())).await?.0)
    }

    /// Renews the hold periodically, until the future is dropped.
    async fn renew(&self, database: DatabaseId, held: &HeldShards) -> Infallible {
        loop {
            tokio::time::sleep(HOLD_RENEW_INTERVAL).await;
            let probes = held.owners.iter().map(|link| self.probe(link, database, held, self.held()));
            for error in join_all(probes).await.into_iter().filter_map(Result::err) {
                tracing::debug!(%database, error = %error.text(), "failed to renew the hold on a shard's slots");
            }
        }
    }

    /// Releases the hold, so that slots may move again. On a shard that cannot be reached, the hold expires.
    async fn release(&self, database: DatabaseId, held: &HeldShards) {
        let probes = held.owners.iter().map(|link| self.probe(link, database, held, Duration::ZERO));
        // The command's own deadline may have passed.
        for answer in with_deadline(self.deadline(), join_all(probes)).await {
            if let Err(error) = answer {
                tracing::debug!(%database, error = %error.text(), "failed to release the hold on a shard's slots");
            }
        }
    }

    fn submit(
        &self,
        link: &Link,
        call: &AllShardsCall,
        deadline: Instant,
    ) -> oneshot::Receiver<PendingShardReply> {
        let (waiter, answer) = CallWaiter::new(Some(deadline));
        link.submit(BatchPart {
            database: call.database,
            logged: true,
            placed: false,
            count: call.count,
            commands: call.commands.clone(),
            slot_version: self.table().version_on(call.database, link.shard()),
            deadline,
            client: call.client,
            waiter,
        });
        answer
    }
}

/// Executes the commands on every shard that accepts them before `deadline`.
async fn carry_out(
    router: Arc<Router>,
    call: AllShardsCall,
    held: HeldShards,
    deadline: Instant,
) -> Result<Vec<Bytes>, ReplyError> {
    let submitted: Vec<_> = {
        let _order = router.submits_to_all.lock();
        held.links.iter().map(|link| router.submit(link, &call, deadline)).collect()
    };
    let shards = held.links.iter().zip(submitted);
    let answers = join_all(shards.map(|(link, answer)| until_done(&router, link, &call, deadline, answer)));
    let answers = tokio::select! {
        answers = answers => answers,
        never = router.renew(call.database, &held) => match never {},
    };
    let router = Arc::clone(&router);
    let database = call.database;
    tokio::spawn(async move { router.release(database, &held).await });
    let executed = answers.iter().map(|answer| answer.as_ref().map(|_| &b"+OK\r\n"[..]));
    match failure(true, &executed.collect::<Vec<_>>()) {
        Some(error) => Err(error),
        None => Ok(answers.into_iter().flatten().collect()),
    }
}

/// Awaits the reply of one shard, and resends the commands until `deadline` if the shard rejects them as not applied.
async fn until_done(
    router: &Router,
    link: &Link,
    call: &AllShardsCall,
    deadline: Instant,
    mut answer: oneshot::Receiver<PendingShardReply>,
) -> PendingShardReply {
    let mut retry = Retry::new(RESEND_BACKOFF, Some(deadline));
    loop {
        match answer.await.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN)) {
            Err(error) if error.is_not_applied() && retry.wait().await.is_ok() => {
                tracing::warn!(shard = %link.shard(), %error, "this shard rejected a command for all shards; retrying");
                answer = router.submit(link, call, deadline);
            }
            Err(error) => {
                tracing::error!(
                    shard = %link.shard(), %error,
                    "a command that the other shards have executed may not have been applied on this shard"
                );
                return Err(error);
            }
            done => return done,
        }
    }
}
