//! Waits until the cluster has carried out a command, or names what blocks it.

use std::{collections::BTreeSet, time::Duration};

use meridian_proto::admin::{Blocker, Review, blocker::Subject};
use meridian_topology::{ClusterMap, Database, NodeState, ShardId};
use tokio::time::Instant;

use crate::{
    admin::{Admin, Survey},
    failure::Failure,
    output,
};

/// How long a node may take to answer.
const ANSWER: Duration = Duration::from_secs(5);
/// How often the cluster is asked: first, and at most.
const LOOK_FIRST: Duration = Duration::from_millis(20);
const LOOK_LAST: Duration = Duration::from_millis(200);
/// A blocker ends the wait once it has lasted so long: a node that restarts is back sooner.
const LASTING: Duration = Duration::from_secs(8);
/// How long the meta group may be without a leader.
const NO_LEADER: Duration = Duration::from_secs(30);

/// The part of the cluster that a command is about.
#[derive(Default)]
pub(crate) struct Scope {
    pub(crate) shards: BTreeSet<ShardId>,
    pub(crate) database: Option<String>,
}

impl Scope {
    pub(crate) fn of_database(database: &Database) -> Scope {
        Scope { shards: database.uses().collect(), database: Some(database.name.clone()) }
    }

    pub(crate) fn blockers<'r>(&self, review: &'r Review) -> impl Iterator<Item = &'r Blocker> {
        review.blockers.iter().filter(|blocker| match &blocker.subject {
            Some(Subject::Shard(shard)) => self.shards.contains(&ShardId(*shard)),
            Some(Subject::Database(name)) => self.database.as_ref() == Some(name),
            None => false,
        })
    }

    /// Whether no step is left for its shards, and nothing but their redundancy differs from the desired state.
    pub(crate) fn is_settled(&self, review: &Review) -> bool {
        !review.pending.iter().any(|shard| self.shards.contains(&ShardId(*shard)))
            && self.blockers(review).all(|blocker| blocker.only_redundancy)
    }
}

/// A blocker with its remedy.
pub(crate) fn line(blocker: &Blocker) -> String {
    format!("{}. {}", blocker.text, blocker.remedy)
}

/// Asks the cluster until `look` says that the command is done, and warns of reduced redundancy in the scope that it returns.
/// Returns false if `patience` runs out while the cluster makes progress.
///
/// # Errors
/// A lasting blocker in the scope, introduced by `unfinished`; or if nobody answers for long.
pub(crate) async fn wait(
    admin: &Admin,
    (unfinished, patience): (&str, Option<Duration>),
    mut look: impl FnMut(&ClusterMap, &Review) -> Result<(Scope, bool), Failure>,
) -> Result<bool, Failure> {
    let (begun, mut asker) = (Instant::now(), Asker { admin: admin.clone(), others: Vec::new() });
    let (mut blocked_since, mut pause) = (None, LOOK_FIRST);
    loop {
        let survey = asker.survey().await.map_err(|failure| {
            Failure::blocked(format!("{unfinished} the cluster does not say how far it is: {failure}"))
        })?;
        let review = survey.review();
        let (scope, is_done) = look(&survey.map, &review)?;
        if is_done {
            warn(scope.blockers(&review));
            return Ok(true);
        }
        match scope.blockers(&review).find(|blocker| !blocker.only_redundancy) {
            Some(blocker) if blocked_since.get_or_insert_with(Instant::now).elapsed() >= LASTING => {
                return Err(Failure::blocked(format!("{unfinished} {}", line(blocker))));
            }
            Some(_) => {}
            None if patience.is_some_and(|patience| begun.elapsed() >= patience) => return Ok(false),
            None => blocked_since = None,
        }
        tokio::time::sleep(pause).await;
        pause = (pause + LOOK_FIRST / 2).min(LOOK_LAST);
    }
}

/// Notes the first blocker of each remedy: one node affects many shards.
fn warn<'b>(blockers: impl Iterator<Item = &'b Blocker>) {
    let mut remedies = BTreeSet::new();
    for blocker in blockers.filter(|blocker| remedies.insert(&blocker.remedy)) {
        output::note(&format!("warning: {}", line(blocker)));
    }
}

/// Turns to other nodes: the one that was asked may be among those that leave.
struct Asker {
    admin: Admin,
    others: Vec<String>,
}

impl Asker {
    async fn survey(&mut self) -> Result<Survey, Failure> {
        let deadline = Instant::now() + NO_LEADER;
        loop {
            match self.admin.survey(ANSWER).await {
                Ok(survey) => {
                    let staying = survey.map.nodes.values().filter(|node| node.state == NodeState::Active);
                    self.others = staying.map(|node| node.address.clone()).collect();
                    return Ok(survey);
                }
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                Err(_) => tokio::time::sleep(LOOK_LAST).await,
            }
            if let Some(other) = self.others.pop() {
                self.admin = self.admin.to(&other)?;
                self.others.insert(0, other);
            }
        }
    }
}
