//! Diagnoses a cluster: gathers evidence from all nodes, and runs the checks on it. It needs no meta leader.
//!
//! `meridian doctor`, `LATENCY DOCTOR`, the HTTP API and the webhook all show a [`Diagnosis`].

mod cluster;
mod databases;
mod finding;
mod logins;
mod machines;
mod placement;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use meridian_proto::admin::InspectRequest;
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterMap, Feature, Money, NodeId};

use crate::{
    AdminError, ClusterClient,
    activity::Inspection,
    regions::RoundTrips,
    status::{ClusterStatus, ShardHealth, StatusPoll},
    usage::{UsageQuery, UsageReport},
};
pub use finding::{Finding, FindingReport, Severity};

/// The checks look at the last minute, in steps of this length.
const STEP_MS: u64 = 5000;
const STEPS: u32 = 12;
/// How long the checks that need the meta leader or the planner may take.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// While all nodes answer, a shard without a leader may only be changing it. The status is then polled again.
const LEADER_RETRIES: u32 = 5;
const LEADER_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(200));

/// The result of all checks.
#[derive(Debug)]
pub struct Diagnosis {
    findings: Vec<Finding>,
    /// The names of the databases that have slots on a shard without a leader.
    unavailable: BTreeSet<String>,
    /// The node that should call the webhook: of those that have one, the one that has been up for longest.
    pub notifier: Option<NodeId>,
}

impl Diagnosis {
    /// The findings, worst first; with `database`, only those about it. They name keys only with `shows_keys`.
    pub fn report(&self, database: Option<&str>, shows_keys: bool) -> FindingReport {
        let wanted =
            self.findings.iter().filter(|one| database.is_none() || one.database.as_deref() == database);
        let wanted = wanted.map(|finding| finding.shown(shows_keys));
        FindingReport::new(
            wanted.chain(database.into_iter().flat_map(|name| self.effects_on(name))).collect(),
        )
    }

    /// The findings about the cluster that affect a database, without the details that its tenants may not see.
    fn effects_on(&self, name: &str) -> Vec<Finding> {
        const REMEDY: &str = "an administrator of the cluster finds the cause with `meridian doctor`";
        let mut effects = Vec::new();
        if self.unavailable.contains(name) {
            let text = "its keys, or some of them, are unavailable: their shard has no leader";
            effects.push(Finding::of_database("shard_down", Severity::Critical, name, text, REMEDY));
        }
        if self.findings.iter().any(|finding| finding.check == "unchecked" && finding.database.is_none()) {
            let text = "some checks could not run";
            effects.push(Finding::of_database("unchecked", Severity::Warning, name, text, REMEDY));
        }
        effects
    }
}

/// The facts that the checks examine.
struct Evidence {
    map: Arc<ClusterMap>,
    status: ClusterStatus,
    distances: RoundTrips,
    /// The activity of the last minute.
    recent: Inspection,
}

impl ClusterClient {
    /// Runs all checks.
    ///
    /// # Errors
    /// If no seed answers.
    #[meridian_rt::boxed]
    pub async fn diagnose(&self) -> Result<Diagnosis, AdminError> {
        let map = self.any_map().await?;
        let recent = InspectRequest {
            step_ms: STEP_MS,
            steps: STEPS,
            with_details: true,
            ..InspectRequest::default()
        };
        let hour = InspectRequest { step_ms: 600_000, steps: 6, ..InspectRequest::default() };
        let has_regions = map.regions().len() > 1;
        let (poll, recent, hour, usage) = tokio::join!(
            self.poll_past_leader_changes(&map),
            self.inspect(Arc::clone(&map), recent),
            async { if has_regions { Some(self.inspect(Arc::clone(&map), hour).await) } else { None } },
            self.budgeted_usage(&map),
        );
        let evidence =
            Evidence { map, status: poll.status(), distances: RoundTrips::of(&poll.statuses), recent };
        let mut findings = cluster::check(&evidence);
        // Advice that takes a failure for the normal state would mislead.
        let is_whole = evidence.status.fault(u64::MAX).is_none();
        findings.extend(machines::check(&evidence));
        findings.extend(logins::check(&evidence));
        findings.extend(databases::check(&evidence, usage));
        if let Some(hour) = hour.filter(|_| is_whole) {
            let advice = tokio::time::timeout(QUERY_TIMEOUT, placement::advise(self, &evidence, &hour)).await;
            findings.extend(advice.unwrap_or_default());
        }
        let with_webhook = evidence.status.nodes.iter().filter(|node| {
            evidence.recent.answers.get(&NodeId(node.id)).is_some_and(|answer| answer.has_webhook)
        });
        // Uptimes are read at slightly different moments, so the nodes compare their announced start times.
        let start = |node: &NodeId| (evidence.map.nodes.get(node).map(|info| info.generation), *node);
        let notifier = with_webhook.map(|node| NodeId(node.id)).min_by_key(start);
        let down = evidence.status.shards.iter().filter(|shard| shard.state == ShardHealth::Down);
        let unavailable = down.flat_map(|shard| shard.databases.iter().cloned()).collect();
        Ok(Diagnosis { findings, unavailable, notifier })
    }

    async fn poll_past_leader_changes(&self, map: &ClusterMap) -> StatusPoll {
        let mut retry = Retry::times(LEADER_BACKOFF, LEADER_RETRIES);
        loop {
            let poll = StatusPoll::of(map.clone(), &self.pool).await;
            let status = poll.status();
            let lacks_leader = cluster::in_use(&status, map).any(|shard| shard.state == ShardHealth::Down);
            if !lacks_leader || status.nodes.iter().any(|node| !node.up) || retry.wait().await.is_err() {
                return poll;
            }
        }
    }

    /// This month's usage, if a database has a budget.
    async fn budgeted_usage(&self, map: &ClusterMap) -> Option<Result<UsageReport, AdminError>> {
        let has_budget = map.databases.values().any(|database| database.limits.budget > Money(0));
        if !has_budget || !map.format.has(Feature::UsageHistory) {
            return None;
        }
        let usage = tokio::time::timeout(QUERY_TIMEOUT, self.usage(&UsageQuery::default())).await;
        Some(usage.unwrap_or_else(|_| Err(AdminError::Unknown("the meta leader does not answer".to_owned()))))
    }
}

/// A size for a sentence.
fn size(bytes: u64) -> String {
    match bytes {
        ..1_048_576 => format!("{} KB", bytes >> 10),
        1_048_576..1_073_741_824 => format!("{:.1} MB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.1} GB", bytes as f64 / f64::from(1 << 30)),
    }
}
