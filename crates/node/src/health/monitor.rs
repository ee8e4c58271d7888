//! Runs the doctor's checks every few seconds, for the log, the events, the metrics and the webhook.
//!
//! The meta leader runs them, and so does every node that has a webhook or sees no meta leader. Only the meta leader can
//! record findings as events. The others keep theirs, in case they become the leader when the quorum returns.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use meridian_admin::doctor::{CheckScope, Finding, FindingTracker, HealthCheck, Severity};
use meridian_proto::meta::{RecordFindings, RecordedFinding};
use meridian_topology::Feature;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::Member;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// The most sets of findings that wait for a quorum. Beyond that, the newest is replaced.
const UNRECORDED_MAX: usize = 16;

/// The state of an unbroken series of checks.
#[derive(Default)]
struct HealthMonitor {
    tracker: FindingTracker,
    has_checked: bool,
    /// Each differs from the one before it.
    unrecorded: VecDeque<RecordFindings>,
}

impl Member {
    /// Checks the cluster's health until the member stops. Call it once.
    pub fn attach_monitor(self: &Arc<Member>) {
        let member = Arc::clone(self);
        self.tasks.spawn("health monitor", async move {
            let mut monitor = HealthMonitor::default();
            loop {
                sleep(CHECK_INTERVAL).await;
                if member.lacks_other_monitor() || member.shards.has_webhook() {
                    Box::pin(monitor.check(&member)).await;
                } else {
                    monitor = HealthMonitor::default();
                    member.health.send_replace(None);
                }
            }
        });
    }

    /// The latest health check; `None` while other nodes are responsible for them.
    pub fn health(&self) -> watch::Receiver<Option<Arc<HealthCheck>>> {
        self.health.subscribe()
    }

    fn lacks_other_monitor(&self) -> bool {
        let conditions = self.local_replicas.conditions.watch();
        let is_other = |leader| leader != self.id && !conditions.borrow().silent.contains(&leader);
        // A leader of an earlier version runs no checks.
        !self.meta_leader().is_some_and(is_other) || !self.current_map.map().format.has(Feature::Journal)
    }
}

impl HealthMonitor {
    async fn check(&mut self, member: &Member) {
        let scope = if member.shards.has_webhook() { CheckScope::Advice } else { CheckScope::Health };
        let diagnosis = match member.admin().diagnose(scope).await {
            Ok(diagnosis) => diagnosis,
            Err(error) => return tracing::warn!(%error, "the cluster's health cannot be checked"),
        };
        for (finding, is_firing) in self.tracker.update(&diagnosis.report(None, false).findings) {
            log(&finding, is_firing);
        }
        // No finding holds before a second check agrees, so the first would end those of the previous leader.
        if !std::mem::replace(&mut self.has_checked, true) {
            return;
        }
        let firing = self.tracker.firing();
        let problems = firing.iter().filter(|finding| finding.is_problem());
        let record = RecordFindings { at_ms: diagnosis.time_ms, findings: problems.map(recorded).collect() };
        member.health.send_replace(Some(Arc::new(HealthCheck { diagnosis, firing })));
        if member.lacks_other_monitor() {
            self.record(member, record).await;
        } else {
            self.unrecorded.clear();
        }
    }

    async fn record(&mut self, member: &Member, record: RecordFindings) {
        let identities = |record: &RecordFindings| -> Vec<_> {
            record
                .findings
                .iter()
                .map(|one| (one.check.clone(), one.subject.clone(), one.is_critical))
                .collect()
        };
        if self.unrecorded.back().is_none_or(|last| identities(last) != identities(&record)) {
            self.unrecorded.truncate(UNRECORDED_MAX - 1);
            self.unrecorded.push_back(record);
        }
        while let (Some(control), Some(next)) = (member.control(), self.unrecorded.front()) {
            match timeout(RECORD_TIMEOUT, control.record_findings(next.clone())).await {
                Ok(Ok(())) => drop(self.unrecorded.pop_front()),
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }
}

fn recorded(finding: &Finding) -> RecordedFinding {
    RecordedFinding {
        check: finding.check.to_owned(),
        subject: finding.subject.clone(),
        is_critical: finding.severity == Severity::Critical,
        evidence: finding.evidence.clone(),
        nodes: finding.nodes.clone(),
        databases: finding.databases.clone(),
        since_ms: 0,
    }
}

fn log(finding: &Finding, is_firing: bool) {
    let Finding { check, severity, subject, evidence, remedy, .. } = finding;
    match (severity, is_firing) {
        (Severity::Advice, _) => {}
        (_, true) => {
            tracing::warn!(check, %severity, subject, evidence, remedy, "a health check has a finding")
        }
        (_, false) => tracing::info!(check, subject, "a finding is resolved"),
    }
}
