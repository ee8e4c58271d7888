//! The last phase: waits until every difference from the desired state has a blocker, follows a remedy, and waits again.

use std::time::Duration;

use meridian_proto::admin::Blocker;
use meridian_topology::{DatabaseChange, NodeState};
use tokio::time::{Instant, sleep};

use super::{
    operator::{Operator, POLL_INTERVAL, Survey},
    recovery,
    scenario::Action,
    world::{host_of, node_on},
};
use crate::invariants::{Violation, desired_state};

/// A state counts as the cluster's last word after this time: a new node has joined by then, a silent one is being replaced.
const STABLE_PERIOD: Duration = Duration::from_secs(8);
/// The same for a state without blockers.
const STABLE_AND_CLEAN: Duration = Duration::from_secs(2);
/// How long the cluster may take to get there.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// A meta group that is silent for so long has lost its quorum.
const NO_LEADER: Duration = Duration::from_secs(10);
/// More remedies than any scenario needs.
const REMEDIES_MAX: usize = 16;

/// Returns once the cluster is in its desired state.
pub(super) async fn follow(operator: &mut Operator) -> Result<(), Violation> {
    let mut spares = operator.world.scenario.hosts().skip(operator.world.scenario.nodes as usize);
    let mut blocker = None;
    for _ in 0..REMEDIES_MAX {
        let Some(survey) = settled(operator).await? else {
            restore_quorum(operator).await?;
            continue;
        };
        // Copies come last: a shard without a quorum may hold the others up.
        blocker = survey
            .review
            .blockers
            .iter()
            .min_by_key(|one| (one.why != "no_quorum", !one.shard_is_down))
            .cloned();
        let Some(blocker) = &blocker else { return Ok(()) };
        operator.world.note(format!("blocked: {}. {}", blocker.text, blocker.remedy));
        match blocker.why.as_str() {
            "no_quorum" => restore_quorum(operator).await?,
            "data_lost" => accept_losses(operator, &survey).await,
            _ if blocker.remedy.starts_with("Correct the firewall") => mend(operator),
            _ => {
                remove_destroyed(operator, &survey).await;
                spares
                    .next()
                    .map_or_else(|| mend(operator), |spare| operator.world.request(Action::Start(spare)));
            }
        }
    }
    let text = blocker.map(|Blocker { text, .. }| text);
    Err(Violation::new("remedies remove blockers", format!("the last one: {text:?}")))
}

/// The state in which the cluster has come to rest; `None` if the meta group does not answer.
async fn settled(operator: &Operator) -> Result<Option<Survey>, Violation> {
    let begun = Instant::now();
    let mut answered = Instant::now();
    let mut last = None;
    let mut since = begun;
    let mut open = String::new();
    while begun.elapsed() < CONVERGENCE_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        let Some(survey) = operator.survey.lock().clone() else {
            if answered.elapsed() >= NO_LEADER {
                return Ok(None);
            }
            continue;
        };
        answered = Instant::now();
        let is_destroyed = |node| {
            host_of(&survey.map, node).is_none_or(|host| operator.world.destroyed.lock().contains(&host))
        };
        let unexplained =
            desired_state::unexplained(&survey.map, &survey.review, &operator.desired, is_destroyed);
        let state = Some((survey.map.epoch, survey.review.clone()));
        if unexplained.is_some() || state != last {
            (last, since) = (state, answered);
            open = unexplained.unwrap_or_else(|| format!("the map keeps changing: {:?}", survey.review));
        } else if since.elapsed()
            >= if survey.review.blockers.is_empty() { STABLE_AND_CLEAN } else { STABLE_PERIOD }
        {
            return Ok(Some(survey));
        }
    }
    let map = operator.router.map();
    operator.world.note(format!(
        "{:#?}\n{:#?}\n{:#?}",
        map.nodes,
        map.shards,
        operator.survey.lock().as_ref().map(|last| &last.review)
    ));
    Err(Violation::new(desired_state::INVARIANT, open))
}

/// Brings nodes back, or recovers without those that are lost for good.
async fn restore_quorum(operator: &mut Operator) -> Result<(), Violation> {
    if operator.world.destroyed.lock().is_empty() {
        mend(operator);
        return Ok(());
    }
    Box::pin(recovery::recover(operator)).await
}

/// Ends the lasting fault, if it is one that can end and that a remedy may name.
fn mend(operator: &Operator) {
    for (_, action) in &operator.world.scenario.actions {
        match action {
            Action::FillDisk(host, _) => operator.world.request(Action::FillDisk(*host, false)),
            Action::Misadvertise(host, _) => operator.world.request(Action::Misadvertise(*host, false)),
            _ => {}
        }
    }
}

async fn remove_destroyed(operator: &Operator, survey: &Survey) {
    let hosts = operator.world.destroyed.lock().clone();
    let nodes = hosts.into_iter().filter_map(|host| node_on(&survey.map, host));
    for node in nodes.filter(|node| survey.map.is_active(*node)) {
        operator.mark(&[node], NodeState::Leaving).await;
    }
}

async fn accept_losses(operator: &Operator, Survey { map, .. }: &Survey) {
    for database in map.databases.values().filter(|one| one.uses().any(|shard| map.is_abandoned(shard))) {
        let outcome = operator
            .router
            .admin()
            .change_database(DatabaseChange::AcceptLoss { name: database.name.clone() })
            .await;
        operator.world.note(format!("{} accepts its loss: {outcome:?}", database.name));
    }
}
