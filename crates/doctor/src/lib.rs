//! Diagnoses a cluster: gathers evidence from all nodes, and runs the checks on it. It needs no meta leader.
//!
//! These checks are the only judgement of health. `status`, `doctor`, `LATENCY DOCTOR`, the HTTP API, the log, the events, the
//! metrics and the webhook all show a [`Diagnosis`].

mod backups;
mod cache;
mod cluster;
mod databases;
mod diagnosis;
mod expiries;
mod faults;
mod indexes;
mod links;
mod logins;
mod machines;
mod older_tokens;
mod placement;
mod production;
mod secrets;
mod service;
mod splits;
#[cfg(test)]
mod tests;
mod tracker;
mod transactions;

use std::{sync::Arc, time::Duration};

use meridian_proto::{activity::DatabaseSample, admin::InspectRequest};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterMap, Database, DatabaseId, Money, NodeId, ShardId};

pub use diagnosis::{Diagnosis, HealthCheck};
pub use expiries::RENEW_CERTIFICATES;
pub use meridian_admin::findings::{
    DatabaseHealth, DatabaseVerdict, Finding, FindingReport, Severity, check_names,
};
use meridian_admin::findings::{checks, named, size};
use meridian_admin::{
    AdminError, ClusterClient,
    activity::Inspection,
    regions::RoundTrips,
    status::{ClusterStatus, ShardHealth, ShardSummary, StatusPoll},
    usage::{UsageQuery, UsageReport},
};
pub use secrets::{EXAMPLE_PASSWORD, EXAMPLE_SECRET};
pub use tracker::FindingTracker;

/// The checks look at the last minute, in steps of this length.
const STEP_MS: u64 = 5000;
const STEPS: u32 = 12;
/// How long the checks that need the meta leader or the planner may take.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// While all nodes answer, a shard without a leader may only be changing it. The status is then polled again.
const LEADER_RETRIES: u32 = 5;
const LEADER_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(200));

/// Which checks run. Each scope includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckScope {
    /// All that can find a problem.
    Health,
    /// Also the advice on placements, which calls the planner.
    Advice,
    /// Also the production checklist.
    Production,
}

/// The facts that the checks examine.
struct Evidence<'p> {
    poll: &'p StatusPoll,
    status: ClusterStatus,
    distances: RoundTrips,
    /// The activity of the last minute, and its sum for each database.
    recent: Inspection,
    minute: Vec<DatabaseSample>,
}

impl<'p> Evidence<'p> {
    fn new(poll: &'p StatusPoll, status: ClusterStatus, recent: Inspection) -> Evidence<'p> {
        Evidence {
            poll,
            status,
            distances: RoundTrips::of(&poll.statuses),
            minute: recent.by_database(),
            recent,
        }
    }

    /// The findings of the checks of [`CheckScope::Health`]. `usage` is `None` if no database has a budget.
    fn problems(&self, usage: Option<Result<UsageReport, AdminError>>) -> Vec<Finding> {
        let checks = [
            faults::check,
            cluster::check,
            older_tokens::check,
            backups::check,
            indexes::check,
            machines::check,
            machines::shortages,
            secrets::check,
            splits::check,
            transactions::check,
        ];
        let of_cluster = checks.into_iter().flat_map(|check| check(self));
        of_cluster.chain(logins::check(self)).chain(databases::check(self, usage)).collect()
    }

    /// The existing databases that were active in the last minute.
    fn databases(&self) -> impl Iterator<Item = (&Database, &DatabaseSample)> {
        self.minute.iter().filter_map(|sample| {
            let database = self.poll.map.databases.get(&DatabaseId(sample.database))?;
            (!database.dropped).then_some((&**database, sample))
        })
    }

    /// The shards in use that have a replica on one of these nodes.
    fn shards_on(&self, nodes: &[u64]) -> Vec<&ShardSummary> {
        let used = faults::in_use(&self.status, &self.poll.map);
        used.filter(|shard| nodes.iter().any(|node| shard.hosted_by(NodeId(*node)))).collect()
    }
}

/// Polls the nodes, and runs the checks.
///
/// # Errors
/// If no seed answers.
#[meridian_rt::boxed]
pub async fn diagnose(admin: &ClusterClient, scope: CheckScope) -> Result<Diagnosis, AdminError> {
    let map = admin.any_map().await?;
    Ok(diagnose_poll(admin, &poll_past_leader_changes(admin, &map).await, scope).await)
}

/// Runs the checks on a poll, and on the recent activity of the nodes that have answered it.
#[meridian_rt::boxed]
pub async fn diagnose_poll(admin: &ClusterClient, poll: &StatusPoll, scope: CheckScope) -> Diagnosis {
    let map = Arc::new(poll.map.clone());
    let status = poll.status();
    let up: Vec<NodeId> = status.nodes.iter().filter(|node| node.up).map(|node| NodeId(node.id)).collect();
    let recent =
        InspectRequest { step_ms: STEP_MS, steps: STEPS, with_details: true, ..InspectRequest::default() };
    let hour = InspectRequest { step_ms: 600_000, steps: 6, ..InspectRequest::default() };
    // Advice that takes a failure for the normal state would mislead.
    let advises = scope >= CheckScope::Advice && map.regions().len() > 1 && status.fault(u64::MAX).is_none();
    let has_leader = status.leader(ShardId::META).is_some();
    let (recent, hour, usage, expiring) = tokio::join!(
        admin.inspect_nodes(Arc::clone(&map), &up, recent),
        async { if advises { Some(admin.inspect(Arc::clone(&map), hour).await) } else { None } },
        async { if has_leader { budgeted_usage(admin, &map).await } else { None } },
        async { if has_leader { expiries::with_expiring_tokens(admin, &map).await } else { Ok(Vec::new()) } },
    );
    let evidence = Evidence::new(poll, status, recent);
    let mut findings = evidence.problems(usage);
    findings.extend(expiries::check(&evidence, expiring));
    if let Some(hour) = hour {
        let advice = tokio::time::timeout(QUERY_TIMEOUT, placement::advise(admin, &evidence, &hour)).await;
        findings.extend(advice.unwrap_or_default());
    }
    if scope == CheckScope::Production {
        let allows_drills = !admin.complete_status(poll).await.breakable.is_empty();
        findings.extend(production::check(&evidence, allows_drills));
    }
    Diagnosis::new(&evidence, findings)
}

async fn poll_past_leader_changes(admin: &ClusterClient, map: &ClusterMap) -> StatusPoll {
    let mut retry = Retry::times(LEADER_BACKOFF, LEADER_RETRIES);
    loop {
        let mut poll = StatusPoll::of(map.clone(), admin.pool()).await;
        // A process of the cluster is at one end of its links.
        if admin.follows_map() {
            poll.complete_through_others(admin.pool()).await;
        }
        // Listing very many databases would take longer than the poll.
        let status = ClusterStatus::new(&map.without_databases(), &poll.statuses);
        let lacks_leader = faults::in_use(&status, map).any(|shard| shard.state == ShardHealth::Down);
        if !lacks_leader || status.nodes.iter().any(|node| !node.up) || retry.wait().await.is_err() {
            return poll;
        }
    }
}

/// This month's usage, if a database has a budget.
async fn budgeted_usage(admin: &ClusterClient, map: &ClusterMap) -> Option<Result<UsageReport, AdminError>> {
    let has_budget = map.databases.values().any(|database| database.limits.budget > Money(0));
    if !has_budget {
        return None;
    }
    let usage = tokio::time::timeout(QUERY_TIMEOUT, admin.usage(&UsageQuery::default())).await;
    Some(usage.unwrap_or_else(|_| Err(AdminError::Unknown("the meta leader does not answer".to_owned()))))
}
