//! Commands that write on every shard: those about whole databases, scripts, functions and replicated settings.
//!
//! No shard gets such a command before each of them has just taken something through its log. That also keeps slots where they are
//! until the command is over: it is executed once for every key, wherever that is about to go. Once it is begun it goes on until
//! every shard has executed it, whatever becomes of its client: a SWAPDB on some of the shards would mix two databases.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_rt::{clock::Instant, random};
use meridian_topology::{DatabaseId, Format};
use tokio::sync::oneshot;

use crate::{
    Link, Part, Router, ShardCall, Table, call::CallWaiter, limits::PART_BYTES, merge::failure,
    peer::PeerEvents,
};

/// Pause before a shard gets its part again that has refused it, as one whose disk is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a shard may take that has to execute its part: longer than a process runs.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(1 << 30);
/// Pause before this process says again that a command is under way.
const HOLD_RENEW_INTERVAL: Duration = Duration::from_secs(4);
/// For so long slots stay where they are after it has last said so, beyond the time that it may take to say it.
const HOLD_GRACE: Duration = Duration::from_secs(5);

/// Commands for all shards of a database.
#[derive(Clone, Debug)]
pub struct AllShardsCall {
    /// The database.
    pub database: DatabaseId,
    /// Shards without slots of the database get them too.
    pub everywhere: bool,
    /// The client of this process whose commands they are; 0 for none.
    pub client: u64,
    /// How many commands there are.
    pub count: u32,
    /// Their records.
    pub commands: Bytes,
}

type PendingShardReply = Result<Bytes, ReplyError>;

/// The shards of a database, which hand no slots over.
struct HeldShards {
    /// With which the links were found.
    table: Arc<Table>,
    /// All that execute the command.
    links: Vec<Arc<Link>>,
    /// Those that were told to keep their slots.
    owners: Vec<Arc<Link>>,
    token: u64,
}

impl Router {
    /// Executes commands that write on all shards or on none. Answers what every shard has replied to them.
    ///
    /// # Errors
    /// If a shard takes no writes until the deadline: nothing is applied then. Once they are begun they have the same time
    /// again; if a shard needs longer, the error says that they go on.
    pub async fn call_all(self: Arc<Router>, call: AllShardsCall) -> Result<Vec<Bytes>, ReplyError> {
        let (table, links, _) = self.links_for(&call);
        if let [link] = &links[..] {
            // Whichever shard has all slots: if it has not by now, it says so.
            let version = table.version_on(call.database, link.shard());
            let commands = ShardCall::encoded(call.database, true, call.count, call.commands.to_vec());
            return Ok(vec![
                self.execute(link, commands.for_client(call.client).planned_at(version)).await?.0,
            ]);
        }
        if call.commands.len() > PART_BYTES {
            return Err(ReplyError::TOO_LARGE);
        }
        let held = self.hold(&call).await?;
        let deadline = self.deadline();
        // A task of its own: whoever waits here may go away.
        let task = tokio::spawn(carry_out(self, call, held, deadline));
        match tokio::time::timeout_at(deadline, task).await {
            Ok(answered) => answered.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN)),
            Err(_) => Err(ReplyError::NOT_EVERYWHERE_YET),
        }
    }

    /// The links to the shards that get the commands, and to those that have slots of the database; with the table that says so,
    /// as only its versions go with them.
    fn links_for(&self, call: &AllShardsCall) -> (Arc<Table>, Vec<Arc<Link>>, Vec<Arc<Link>>) {
        let table = self.table();
        let owners: Vec<Arc<Link>> =
            table.owners(call.database).map(|link| Arc::clone(table.link(link))).collect();
        let links = if call.everywhere { self.data_links() } else { owners.clone() };
        (table, links, owners)
    }

    /// Has every shard take a command through its log that changes nothing, and keep its slots from there on.
    async fn hold(&self, call: &AllShardsCall) -> Result<HeldShards, ReplyError> {
        let deadline = self.deadline();
        loop {
            let (table, links, owners) = self.links_for(call);
            let held = HeldShards { table, links, owners, token: random::next_u64() };
            let asked = held.links.iter().map(|link| self.probe(link, call.database, &held, self.held()));
            let answers = join_all(asked).await;
            let failed = answers.iter().find_map(|answer| answer.as_ref().err()).cloned();
            let refused = answers
                .iter()
                .position(|answer| answer.as_ref().is_ok_and(|reply| reply.get(4) == Some(&b'-')));
            let Some(refused) = refused.filter(|_| failed.is_none()) else {
                return match failed {
                    None => Ok(held),
                    Some(error) => {
                        self.release(call.database, &held).await;
                        // Whether the probe was executed is all the same.
                        Err(if error.is_not_applied() { error } else { ReplyError::NOT_APPLIED_NO_LEADER })
                    }
                };
            };
            self.release(call.database, &held).await;
            if Instant::now() >= deadline {
                return Err(ReplyError::NOT_APPLIED_NO_LEADER);
            }
            // Slots have moved: any command for them finds out where to.
            self.call(&held.links[refused], call.database, true, 1, wire::record(EngineCommand::Dbsize, &[]))
                .await?;
        }
    }

    /// For how long slots stay where they are if this process says no more.
    fn held(&self) -> Duration {
        self.deadline + HOLD_GRACE
    }

    /// Has a shard keep its slots for so long, if it has any and knows how.
    async fn probe(
        &self,
        link: &Link,
        database: DatabaseId,
        held: &HeldShards,
        time: Duration,
    ) -> PendingShardReply {
        let is_owner = held.owners.iter().any(|owner| owner.shard() == link.shard());
        let record = if is_owner && PeerEvents::format(self) >= Format::REGIONS {
            let version = held.table.version_on(database, link.shard());
            let numbers = [version, held.token, time.as_millis() as u64].map(u64::to_le_bytes);
            wire::record(EngineCommand::HoldSlots, &numbers.each_ref().map(|number| &number[..]))
        } else {
            wire::record(EngineCommand::Dbsize, &[])
        };
        self.call(link, database, true, 1, record).await
    }

    /// Says again and again that the command is under way.
    async fn renew(&self, database: DatabaseId, held: &HeldShards) -> Infallible {
        loop {
            tokio::time::sleep(HOLD_RENEW_INTERVAL).await;
            let probes = held.owners.iter().map(|link| self.probe(link, database, held, self.held()));
            for error in join_all(probes).await.into_iter().filter_map(Result::err) {
                tracing::debug!(%database, error = %error.text(), "a shard was not told that its slots have to stay");
            }
        }
    }

    /// The command is over: slots may move again. A shard that is not told finds out after a while.
    async fn release(&self, database: DatabaseId, held: &HeldShards) {
        let probes = held.owners.iter().map(|link| self.probe(link, database, held, Duration::ZERO));
        for answer in join_all(probes).await {
            if let Err(error) = answer {
                tracing::debug!(%database, error = %error.text(), "a shard was not told that its slots may move");
            }
        }
    }

    fn submit(&self, link: &Link, call: &AllShardsCall) -> oneshot::Receiver<PendingShardReply> {
        let (waiter, answer) = CallWaiter::new();
        link.submit(Part {
            database: call.database,
            logged: true,
            placed: false,
            count: call.count,
            commands: call.commands.clone(),
            slot_version: self.table().version_on(call.database, link.shard()),
            deadline: Instant::now() + COMPLETION_TIMEOUT,
            client: call.client,
            waiter,
        });
        answer
    }
}

/// Executes the commands on every shard, however long that takes.
async fn carry_out(
    router: Arc<Router>,
    call: AllShardsCall,
    held: HeldShards,
    deadline: Instant,
) -> Result<Vec<Bytes>, ReplyError> {
    let submitted: Vec<_> = {
        let _order = router.submits_to_all.lock();
        held.links.iter().map(|link| router.submit(link, &call)).collect()
    };
    let shards = held.links.iter().zip(submitted);
    let answers = join_all(shards.map(|(link, answer)| until_done(&router, link, &call, answer)));
    let answers = tokio::select! {
        answers = answers => answers,
        never = router.renew(call.database, &held) => match never {},
    };
    let (router, database) = (Arc::clone(&router), call.database);
    tokio::spawn(async move { router.release(database, &held).await });
    if Instant::now() > deadline {
        tracing::info!("a command for all shards is over that not every shard had executed in time");
    }
    let executed = answers.iter().map(|answer| answer.as_ref().map(|_| &b"+OK\r\n"[..]));
    match failure(true, &executed.collect::<Vec<_>>()) {
        Some(error) => Err(error),
        None => Ok(answers.into_iter().flatten().collect()),
    }
}

/// The answer of one shard, which gets its part again for as long as it refuses it.
async fn until_done(
    router: &Router,
    link: &Link,
    call: &AllShardsCall,
    mut answer: oneshot::Receiver<PendingShardReply>,
) -> PendingShardReply {
    loop {
        match answer.await.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN)) {
            Err(error) if error.is_not_applied() => {
                tracing::warn!(shard = %link.shard(), %error, "a command for all shards is missing here, and sent again");
                tokio::time::sleep(RETRY_INTERVAL).await;
                answer = router.submit(link, call);
            }
            Err(error) => {
                tracing::error!(
                    shard = %link.shard(), %error,
                    "a command that the other shards have executed may be missing here"
                );
                return Err(error);
            }
            done => return done,
        }
    }
}
