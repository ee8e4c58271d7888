//! Waits until the cluster has converged on the desired state, or names the blocker that prevents it.

use std::{collections::BTreeSet, time::Duration};

use meridian_proto::admin::{Blocker, Review, blocker::Subject};
use meridian_rt::{Backoff, Retry, clock::Instant, retry::Expired};
use meridian_topology::{ClusterMap, Database, NodeState, ShardId};

use crate::{AdminError, LeaderView, NodeClient, Reviewer, node_client::ELECTION_BACKOFF, status};

/// How long a node may take to return the meta leader's view.
const LEADER_VIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// The delays between two surveys.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(200));
/// How long a blocker must last to end the wait. A node that restarts is back sooner.
const BLOCKER_GRACE_PERIOD: Duration = Duration::from_secs(8);
/// How long the meta group may be without a leader.
const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The part of the cluster that a change affects.
#[derive(Clone, Debug, Default)]
pub struct ChangeScope {
    /// The affected shards.
    pub shards: BTreeSet<ShardId>,
    /// The name of the affected database.
    pub database: Option<String>,
}

impl ChangeScope {
    /// A database, with all shards that it uses.
    pub fn of_database(database: &Database) -> ChangeScope {
        ChangeScope { shards: database.uses().collect(), database: Some(database.name.clone()) }
    }

    /// The blockers of the review that concern this scope.
    pub fn blockers<'r>(&self, review: &'r Review) -> impl Iterator<Item = &'r Blocker> {
        review.blockers.iter().filter(|blocker| match &blocker.subject {
            Some(Subject::Shard(shard)) => self.shards.contains(&ShardId(*shard)),
            Some(Subject::Database(name)) => self.database.as_ref() == Some(name),
            None => false,
        })
    }

    /// Whether no step is pending for the shards, and at most their redundancy differs from the desired state.
    pub fn is_settled(&self, review: &Review) -> bool {
        !review.pending.iter().any(|shard| self.shards.contains(&ShardId(*shard)))
            && self.blockers(review).all(|blocker| blocker.only_redundancy)
    }
}

/// How a [`wait`] has ended.
#[derive(Clone, Debug)]
pub enum Convergence {
    /// The change is complete.
    Done {
        /// The blockers that remain in its scope, such as reduced redundancy.
        warnings: Vec<Blocker>,
    },
    /// The timeout has passed while the cluster was still making progress.
    TimedOut,
    /// A blocker in the scope has outlasted the grace period.
    Blocked(Blocker),
    /// No meta leader has answered for too long, for this reason.
    Unavailable(String),
}

/// A blocker with its remedy, in one line.
pub fn describe_blocker(blocker: &Blocker) -> String {
    format!("{}. {}", blocker.text, blocker.remedy)
}

/// Polls the meta leader until a change is complete. For each view, `check` returns the scope of the change and
/// whether it is complete.
///
/// # Errors
/// The first error of `check`.
pub async fn wait<E>(
    seed: &NodeClient,
    reviewer: Reviewer,
    timeout: Option<Duration>,
    mut check: impl FnMut(&ClusterMap, &Review) -> Result<(ChangeScope, bool), E>,
) -> Result<Convergence, E> {
    let mut poller = LeaderViewPoller { node: seed.clone(), fallbacks: Vec::new() };
    let begun = Instant::now();
    let mut blocked_since = None;
    // `timeout` is no deadline of the polls: a blocker gets its whole grace period.
    let mut retry = Retry::forever(POLL_BACKOFF);
    loop {
        let leader_view = match poller.leader_view().await {
            Ok(leader_view) => leader_view,
            Err(error) => return Ok(Convergence::Unavailable(poller.explain(&error, reviewer).await)),
        };
        // A new leader sends no review.
        let review =
            leader_view.review.clone().unwrap_or_else(|| reviewer(&leader_view.map, &leader_view.present()));
        let (scope, is_done) = check(&leader_view.map, &review)?;
        if is_done {
            return Ok(Convergence::Done { warnings: scope.blockers(&review).cloned().collect() });
        }
        match scope.blockers(&review).find(|blocker| !blocker.only_redundancy) {
            Some(blocker) => {
                if blocked_since.get_or_insert_with(Instant::now).elapsed() >= BLOCKER_GRACE_PERIOD {
                    // A meta leader that has lost its quorum gets no heartbeats, not even its own, and would name every
                    // node as lost. So the nodes are asked directly.
                    let lost_quorum = status::meta_quorum_blocker(&poller.node, reviewer).await;
                    return Ok(Convergence::Blocked(lost_quorum.unwrap_or_else(|| blocker.clone())));
                }
            }
            None if timeout.is_some_and(|timeout| begun.elapsed() >= timeout) => {
                return Ok(Convergence::TimedOut);
            }
            None => blocked_since = None,
        }
        retry.wait().await;
    }
}

/// Fails over to other nodes, because the seed may be among the nodes that are being removed.
struct LeaderViewPoller {
    node: NodeClient,
    /// The addresses of the active nodes in the last view.
    fallbacks: Vec<String>,
}

impl LeaderViewPoller {
    async fn leader_view(&mut self) -> Result<LeaderView, AdminError> {
        let mut retry = Retry::within(ELECTION_BACKOFF, NO_LEADER_TIMEOUT);
        loop {
            match self.node.leader_view(LEADER_VIEW_TIMEOUT).await {
                Ok(leader_view) => {
                    let active =
                        leader_view.map.nodes.values().filter(|node| node.state == NodeState::Active);
                    self.fallbacks = active.map(|node| node.address.clone()).collect();
                    return Ok(leader_view);
                }
                Err(error) => retry.wait().await.map_err(|Expired| error)?,
            }
            if let Some(next) = self.fallbacks.pop() {
                self.node = self.node.to(&next)?;
                self.fallbacks.insert(0, next);
            }
        }
    }

    async fn explain(&self, error: &AdminError, reviewer: Reviewer) -> String {
        let blocker = match error {
            AdminError::NoLeader(_) => status::meta_quorum_blocker(&self.node, reviewer).await,
            _ => None,
        };
        blocker.map_or_else(|| error.to_string(), |blocker| describe_blocker(&blocker))
    }
}
