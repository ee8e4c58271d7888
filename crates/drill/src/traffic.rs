//! The traffic of a drill: writes, increments and reads on keys of its own, each of which can be checked.
//!
//! Every proxy gets one connection that writes and one that reads. Each has one command in flight, and visits all shards.
//! Before a fault, the connections leave the proxies that it takes down ([`DrillTraffic::avoid`]).

mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use meridian_client::ClientTls;
use meridian_resp::Value;
use meridian_rt::{clock::Instant, random};
use meridian_topology::{ClusterMap, DatabaseId, NodeId, ShardId, slot_of};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use crate::{
    DrillError, DrillLogin,
    connection::{CommandFailure, ProxyConnection, connect},
    history::{DrillHistory, TrafficOperation},
};
use worker::TrafficWorker;

/// How often a connection sends a command, if the replies come in time.
const COMMAND_INTERVAL: Duration = Duration::from_millis(20);
/// More proxies would add load, but no information.
const PROXIES_MAX: usize = 8;
/// Replies after which a connection counts as served.
const STEADY_REPLIES: u64 = 5;
/// Keys expire, in case the drill is killed before it deletes them.
const KEY_TTL_SECONDS: &str = "3600";
/// Commands in one pipeline when keys are read back or deleted.
const PIPELINE_LENGTH: usize = 256;

/// A node, and the address at which its proxy serves Redis clients.
#[derive(Clone, Debug)]
pub(crate) struct ProxyAddress {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) tls: Option<ClientTls>,
}

/// Running traffic.
pub(crate) struct DrillTraffic {
    context: Arc<TrafficContext>,
    workers: Vec<JoinHandle<Vec<TrafficOperation>>>,
}

/// The state that all connections share.
struct TrafficContext {
    began: Instant,
    proxies: Vec<ProxyAddress>,
    login: DrillLogin,
    /// The key prefix of each shard.
    prefixes: Vec<(ShardId, String)>,
    /// One entry per writing connection.
    writers: Vec<Mutex<WriterState>>,
    state: watch::Sender<TrafficState>,
    stop: CancellationToken,
}

#[derive(Clone, Debug, Default)]
struct TrafficState {
    /// The nodes whose proxies must not be used.
    avoided: BTreeSet<NodeId>,
    /// The node whose proxy each connection uses.
    nodes_in_use: Vec<Option<NodeId>>,
    /// The number of successful replies of each connection.
    answers: Vec<u64>,
}

/// The newest state of a writer's keys that any client has seen. Later reads must not return an older one.
#[derive(Debug, Default)]
struct WriterState {
    /// The highest value seen of its counter.
    count: u64,
    /// The last key that was acknowledged.
    last: Option<AcknowledgedKey>,
}

#[derive(Clone, Debug)]
struct AcknowledgedKey {
    shard: ShardId,
    key: String,
    value: String,
}

impl DrillTraffic {
    /// Starts the connections, in the database of the user who logs in.
    ///
    /// # Errors
    /// If the user may not write there, or no proxy answers.
    pub(crate) async fn start(
        map: &ClusterMap,
        proxies: Vec<ProxyAddress>,
        login: DrillLogin,
    ) -> Result<DrillTraffic, DrillError> {
        let database = map.database_of_user(login.user.as_bytes()).unwrap_or(DatabaseId::DEFAULT);
        let pairs = proxies.len().clamp(2, PROXIES_MAX);
        let context = Arc::new(TrafficContext {
            began: Instant::now(),
            proxies,
            login,
            prefixes: prefixes(map, database),
            writers: (0..pairs).map(|_| Mutex::default()).collect(),
            state: watch::Sender::new(TrafficState {
                nodes_in_use: vec![None; pairs * 2],
                answers: vec![0; pairs * 2],
                ..TrafficState::default()
            }),
            stop: CancellationToken::new(),
        });
        context.prepare().await?;
        let workers =
            (0..pairs * 2).map(|number| tokio::spawn(TrafficWorker::new(number, Arc::clone(&context)).run()));
        let workers = workers.collect();
        Ok(DrillTraffic { context, workers })
    }

    /// The time since the traffic started.
    pub(crate) fn now(&self) -> Duration {
        self.context.began.elapsed()
    }

    /// How many commands were answered.
    pub(crate) fn answered(&self) -> u64 {
        self.context.state.borrow().answers.iter().sum()
    }

    /// Moves all connections off the proxies of these nodes, and allows all others again. Returns once they have moved.
    pub(crate) async fn avoid(&self, nodes: &BTreeSet<NodeId>) {
        self.context.state.send_modify(|state| state.avoided.clone_from(nodes));
        let left =
            |state: &TrafficState| state.nodes_in_use.iter().flatten().all(|node| !nodes.contains(node));
        // Cannot fail: `self` holds the sender.
        drop(self.context.state.subscribe().wait_for(left).await);
    }

    /// Returns once the proxies of these nodes accept connections.
    pub(crate) async fn wait_listening(&self, nodes: &BTreeSet<NodeId>) {
        for proxy in self.context.proxies.iter().filter(|proxy| nodes.contains(&proxy.node)) {
            while connect(proxy).await.is_err() {
                tokio::time::sleep(COMMAND_INTERVAL).await;
            }
        }
    }

    /// Returns once every connection has had a few more answers.
    pub(crate) async fn wait_steady(&self) {
        let before = self.context.state.borrow().answers.clone();
        let served = |state: &TrafficState| {
            state.answers.iter().zip(&before).all(|(answers, before)| *answers >= before + STEADY_REPLIES)
        };
        // Cannot fail: `self` holds the sender.
        drop(self.context.state.subscribe().wait_for(served).await);
    }

    /// Ends the connections once they have their last replies.
    pub(crate) async fn stop(&mut self) -> Result<DrillHistory, DrillError> {
        self.context.stop.cancel();
        let mut operations = Vec::new();
        for worker in self.workers.drain(..) {
            operations.extend(worker.await?);
        }
        Ok(DrillHistory { operations, duration: self.now() })
    }

    /// The current values of the keys that were written.
    pub(crate) async fn read_back<'a>(
        &self,
        history: &'a DrillHistory,
    ) -> Result<BTreeMap<&'a str, String>, DrillError> {
        let keys: Vec<&str> = history.keys().into_iter().collect();
        let replies = self.context.pipeline("GET", &keys).await?;
        let found = keys.into_iter().zip(replies);
        Ok(found.filter_map(|(key, value)| Some((key, value.as_str()?.to_owned()))).collect())
    }

    /// Deletes all keys of the drill.
    pub(crate) async fn delete_keys(&self, history: &DrillHistory) -> Result<(), DrillError> {
        let mut keys = history.keys();
        let counters: Vec<String> =
            (0..self.context.writers.len()).map(|at| self.context.counter(at).1).collect();
        keys.extend(counters.iter().map(String::as_str));
        self.context.pipeline("UNLINK", &keys.into_iter().collect::<Vec<_>>()).await.map(drop)
    }
}

/// A key prefix for each shard of a database, with a hash tag in one of its slots.
fn prefixes(map: &ClusterMap, database: DatabaseId) -> Vec<(ShardId, String)> {
    let id = random::next_u64() as u32;
    let shards = map.databases.get(&database).map(|database| database.slots.shards()).unwrap_or_default();
    let mut found = BTreeMap::new();
    for tag in 0_u64.. {
        if found.len() == shards.len() {
            break;
        }
        if let Some(shard) = map.shard_of(database, slot_of(tag.to_string().as_bytes())) {
            found.entry(shard).or_insert_with(|| format!("drill:{id:08x}:{{{tag}}}"));
        }
    }
    found.into_iter().collect()
}

impl TrafficContext {
    /// The key of a writer's counter, and its shard.
    fn counter(&self, writer: usize) -> (ShardId, String) {
        let (shard, prefix) = &self.prefixes[writer % self.prefixes.len()];
        (*shard, format!("{prefix}:{writer}:count"))
    }

    /// Creates the counters, which also checks that the user may write.
    async fn prepare(&self) -> Result<(), DrillError> {
        let mut connection = self.connect().await?;
        for writer in 0..self.writers.len() {
            let set = connection.call(&["SET", &self.counter(writer).1, "0", "EX", KEY_TTL_SECONDS]).await;
            set.map_err(|failure| self.failed(&failure))?;
        }
        Ok(())
    }

    /// Connects to the first usable proxy.
    async fn connect(&self) -> Result<ProxyConnection, DrillError> {
        let mut error = DrillError::Unavailable("no node serves Redis clients".to_owned());
        let avoided = self.state.borrow().avoided.clone();
        for proxy in self.proxies.iter().filter(|proxy| !avoided.contains(&proxy.node)) {
            match ProxyConnection::open(proxy, &self.login).await {
                Ok(connection) => return Ok(connection),
                Err(CommandFailure::NotSent(_)) => {
                    error = DrillError::Unavailable(format!("the proxy at {} is unreachable", proxy.address));
                }
                Err(failure) => error = self.failed(&failure),
            }
        }
        Err(error)
    }

    fn failed(&self, failure: &CommandFailure) -> DrillError {
        let user = self.login.user.clone();
        let reason = failure.text().to_owned();
        match failure.kind() {
            "NOAUTH" | "WRONGPASS" => DrillError::Login { user, reason },
            _ => DrillError::Traffic { user, reason },
        }
    }

    /// Sends the same command with each of the keys.
    async fn pipeline(&self, command: &'static str, keys: &[&str]) -> Result<Vec<Value>, DrillError> {
        let mut connection = self.connect().await?;
        let mut replies = Vec::new();
        for batch in keys.chunks(PIPELINE_LENGTH) {
            replies
                .extend(connection.pipeline(command, batch).await.map_err(|failure| self.failed(&failure))?);
        }
        match replies.iter().find_map(|reply| if let Value::Error(text) = reply { Some(text) } else { None })
        {
            Some(text) => Err(DrillError::Command { command, reason: text.clone() }),
            None => Ok(replies),
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Database, SlotMap};

    use super::*;

    #[test]
    fn every_shard_has_keys() {
        let shards: Vec<ShardId> = (1..=7).map(ShardId).collect();
        let database = Database::new("default", SlotMap::spread(&shards));
        let map = ClusterMap {
            databases: [(DatabaseId::DEFAULT, database.into())].into(),
            ..ClusterMap::default()
        };
        let prefixes = prefixes(&map, DatabaseId::DEFAULT);
        assert_eq!(prefixes.iter().map(|(shard, _)| *shard).collect::<Vec<_>>(), shards);
        for (shard, prefix) in prefixes {
            let key = format!("{prefix}:1:count");
            assert_eq!(map.shard_of(DatabaseId::DEFAULT, slot_of(key.as_bytes())), Some(shard));
        }
    }
}
