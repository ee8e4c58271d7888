//! Ends the overdue transactions of the shards that this node leads, and makes them forget their commits. The router has the
//! rules. Forgetting takes no log entry of its own: it waits for the shard's next one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use meridian_command::{
    EngineCommand,
    wire::{self, PrepareHead, TransactionId, TransactionOrder},
};
use meridian_engine::entry::{Builder, SectionHead};
use meridian_router::{Router, RouterOptions, limits::ENTRY_ROOM, local::LocalNode};
use meridian_rt::net::Dialer;
use meridian_topology::{ClusterMap, DatabaseId, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Shard, ShardState, Shards};

/// How often the shards are looked at. A slot move waits for about that long, until the commits are forgotten.
const INTERVAL: Duration = Duration::from_millis(100);
/// How long another shard may take to answer.
const ORDER_TIMEOUT: Duration = Duration::from_secs(3);
/// The most transactions of a shard that one look resolves, and the most commits that it checks.
const RESOLVED_MAX: usize = 1024;
const CHECKED_MAX: usize = 100_000;
/// The most commits that one entry forgets.
const FORGOTTEN_MAX: usize = ENTRY_ROOM / 8 / size_of::<TransactionId>();

/// The commits of a shard that no other participant can ask for any more.
#[derive(Debug, Default)]
pub(super) struct FinishedCommits(Mutex<BTreeSet<TransactionId>>);

impl FinishedCommits {
    /// Lets an entry forget them. Returns the number of sections that this takes. If the entry is lost, they are found again.
    #[inline]
    pub(super) fn forget_in(&self, builder: &mut Builder) -> usize {
        let mut finished = self.0.lock();
        if finished.is_empty() {
            return 0;
        }
        let ids = std::iter::from_fn(|| finished.pop_first()).take(FORGOTTEN_MAX).collect();
        let order = wire::record(EngineCommand::TxOrder, &[&TransactionOrder::Forget(ids).encode()]);
        builder.section(
            SectionHead { database: DatabaseId::DEFAULT, count: 1, ..SectionHead::default() },
            &order,
        );
        1
    }
}

/// The work for one shard.
enum Task {
    Resolve(DatabaseId, PrepareHead),
    Forget(Weak<ShardState>, Vec<PrepareHead>),
}

/// Tells apart the running tasks of a shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TaskKind {
    Resolve(TransactionId),
    /// The commits with a participant that did not answer last time have their own task, so that they hold up no others.
    Forget {
        is_slow: bool,
    },
}

type TaskName = (ShardId, TaskKind);

/// A task that has ended.
struct Ended {
    name: TaskName,
    /// Whether each shard that it has asked has answered.
    answered: BTreeMap<ShardId, bool>,
}

/// Resolves the transactions of a node's shards, for ever.
pub async fn resolve_transactions(
    node: NodeId,
    shards: Arc<Shards>,
    map: watch::Receiver<Arc<ClusterMap>>,
    dialer: Dialer,
) {
    // Most nodes never need one.
    let mut router = None;
    let new_router = || {
        let local = Some(LocalNode { id: node, replicas: Arc::clone(&shards) as _ });
        Router::without_clients(RouterOptions {
            map: map.clone(),
            local,
            dialer: dialer.clone(),
            deadline: ORDER_TIMEOUT,
        })
    };
    let mut names = BTreeSet::new();
    let mut silent = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let ended = tokio::select! {
            biased;
            Some(ended) = running.next() => Some(ended),
            _ = ticks.tick() => None,
        };
        if let Some(Ended { name, answered }) = ended {
            names.remove(&name);
            silent.retain(|shard| !answered.contains_key(shard));
            silent.extend(answered.into_iter().filter(|(_, has)| !has).map(|(shard, _)| shard));
            continue;
        }
        for shard in shards.all() {
            for (name, task) in tasks_of(&shard, &names, &silent) {
                names.insert(name);
                running.push(run(Arc::clone(router.get_or_insert_with(new_router)), name, task));
            }
        }
    }
}

/// The work of a shard that is due and not `running`.
fn tasks_of(
    shard: &Shard,
    running: &BTreeSet<TaskName>,
    silent: &BTreeSet<ShardId>,
) -> Vec<(TaskName, Task)> {
    let tasks = shard.try_with_engine(|engine| {
        if !engine.has_transactions() || !shard.group.can_propose() {
            return Vec::new();
        }
        let name_of = |head: &PrepareHead| (shard.id, TaskKind::Resolve(head.id));
        let overdue = engine.overdue_transactions(shard.now_ms());
        let overdue = overdue.filter(|(_, head)| !running.contains(&name_of(head))).take(RESOLVED_MAX);
        let mut tasks: Vec<_> =
            overdue.map(|(database, head)| (name_of(head), Task::Resolve(database, head.clone()))).collect();
        for is_slow in [false, true] {
            let name = (shard.id, TaskKind::Forget { is_slow });
            if running.contains(&name) {
                continue;
            }
            let finished = shard.state.finished_commits.0.lock();
            let is_own = |head: &&PrepareHead| {
                !finished.contains(&head.id)
                    && is_slow == head.shards.iter().any(|other| *other != shard.id && silent.contains(other))
            };
            let commits: Vec<_> =
                engine.committed_transactions().filter(is_own).take(CHECKED_MAX).cloned().collect();
            if !commits.is_empty() {
                tasks.push((name, Task::Forget(Arc::downgrade(&shard.state), commits)));
            }
        }
        tasks
    });
    tasks.unwrap_or_default()
}

fn run(router: Arc<Router>, name: TaskName, task: Task) -> BoxFuture<'static, Ended> {
    let (shard, _) = name;
    Box::pin(async move {
        let mut answered = BTreeMap::new();
        match task {
            Task::Resolve(database, head) => {
                if let Err(error) = router.resolve(shard, database, &head).await {
                    let shards = &head.shards;
                    tracing::info!(%shard, %database, ?shards, %error, "keys stay locked until all shards of their transaction answer");
                }
            }
            Task::Forget(state, commits) => {
                let (finished, asked) = router.finished_commits(shard, &commits).await;
                if let Some(state) = state.upgrade() {
                    state.finished_commits.0.lock().extend(finished);
                }
                answered = asked;
            }
        }
        Ended { name, answered }
    })
}
