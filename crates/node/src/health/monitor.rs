//! Runs the doctor's checks every few seconds, for the log, the events, the metrics and the webhook.
//!
//! The meta leader runs them, and so does every node that has a webhook or sees no meta leader. Only the meta leader can
//! record findings as events. While there is none, each node keeps its findings, and the next leader collects them.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_doctor::{CheckScope, Finding, FindingTracker, HealthCheck, Severity};
use meridian_meta::control::Control;
use meridian_proto::{
    admin::InspectResponse,
    meta::{ObservedSettings, RecordFindings, RecordedFinding, UnrecordedFindings},
};
use meridian_router::local::Replica;
use meridian_topology::{ClusterSettings, DatabaseId};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::Member;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// The most sets of findings that wait for a quorum. Beyond that, the newest is replaced.
const UNRECORDED_MAX: usize = 16;
/// A leader records the findings of a time without one only if that has ended so shortly before it began to lead.
const UNRECORDED_AGE_MS_MAX: u64 = 120_000;

/// Tries a value of a setting on this node. The error is the message for the administrator.
pub type SettingTest = Box<
    dyn Fn(meridian_topology::ClusterSetting, String) -> BoxFuture<'static, Result<(), String>> + Send + Sync,
>;

/// The state of an unbroken series of checks.
#[derive(Default)]
struct HealthMonitor {
    tracker: FindingTracker,
    has_checked: bool,
    /// The time of the first of the latest checks that found no meta leader.
    unled_since_ms: Option<u64>,
    /// The time of the first of the latest checks that this node ran as the meta leader.
    leads_since_ms: Option<u64>,
}

impl Member {
    /// Checks the cluster's health until the member stops. Call it once.
    pub fn attach_monitor(self: &Arc<Member>, setting_test: SettingTest) {
        self.setting_test.get_or_init(|| setting_test);
        let member = Arc::clone(self);
        self.tasks.spawn("health monitor", async move {
            let mut monitor = HealthMonitor::default();
            loop {
                sleep(CHECK_INTERVAL).await;
                if member.lacks_other_monitor() || member.settings().webhook().is_some() {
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

    /// Adds the settings, and the facts from which the meta leader's checks derive events.
    pub(crate) fn add_journal_facts(&self, response: &mut InspectResponse) {
        response.has_webhook = self.settings().webhook().is_some();
        response.own_settings.clone_from(&self.local_replicas.own_settings.0);
        ClusterSettings::hide_secrets(&mut response.own_settings);
        response.findings = self.control().map(|control| control.findings()).unwrap_or_default();
        response.unrecorded.clone_from(&self.shards.unrecorded_findings().lock());
        let map = self.current_map.map();
        let first =
            map.databases.get(&DatabaseId::DEFAULT).and_then(|one| one.slots.shards().first().copied());
        let led = first.and_then(|shard| self.shards.get(shard)).filter(|shard| shard.leads().is_ok());
        let values = led.and_then(|shard| Some(shard.figures()?.changed_settings.clone()));
        response.settings = values.map(|values| ObservedSettings { values });
    }

    fn lacks_other_monitor(&self) -> bool {
        let conditions = self.local_replicas.conditions.watch();
        let is_other = |leader| leader != self.id && !conditions.borrow().silent.contains(&leader);
        !self.meta_leader().is_some_and(is_other)
    }
}

impl HealthMonitor {
    async fn check(&mut self, member: &Member) {
        let scope =
            if member.settings().webhook().is_some() { CheckScope::Advice } else { CheckScope::Health };
        let admin = member.admin();
        // With many databases the checks compute for long, which must not delay heartbeats.
        let diagnosis =
            match meridian_rt::blocking::drive(async move { meridian_doctor::diagnose(&admin, scope).await })
                .await
            {
                Ok(diagnosis) => diagnosis,
                Err(error) => return tracing::warn!(%error, "the cluster's health cannot be checked"),
            };
        let report = diagnosis.findings(false);
        for (finding, is_firing) in self.tracker.update(&report.findings, &diagnosis.unjudged) {
            log(&finding, is_firing);
        }
        let at_ms = diagnosis.time_ms;
        let is_led = diagnosis.has_meta_leader();
        let leads = is_led && member.meta_leader() == Some(member.id);
        self.unled_since_ms = (!is_led).then(|| self.unled_since_ms.unwrap_or(at_ms));
        self.leads_since_ms = leads.then(|| self.leads_since_ms.unwrap_or(at_ms));
        // No finding holds before a second check agrees, so the first would end those of the previous leader.
        if !std::mem::replace(&mut self.has_checked, true) {
            return;
        }
        let firing = self.tracker.firing();
        // A mute does not resolve a finding that is recorded.
        let is_new = |muted: &&Finding| firing.iter().all(|finding| finding.id != muted.id);
        let muted = report.muted.iter().filter(|muted| muted.since_ms.is_some()).filter(is_new);
        let findings =
            firing.iter().filter(|finding| finding.is_problem()).chain(muted).map(recorded).collect();
        let record = RecordFindings { at_ms, findings, settings: diagnosis.settings.clone() };
        let check = Arc::new(HealthCheck { diagnosis, firing });
        member.health.send_replace(Some(Arc::clone(&check)));
        if let Some(since_ms) = self.unled_since_ms {
            keep(&mut member.shards.unrecorded_findings().lock(), since_ms, record);
        } else if let (Some(since_ms), Some(control)) = (self.leads_since_ms, member.control()) {
            let missed = missed(&check.diagnosis.unrecorded, since_ms, control.last_finding_ms());
            record_all(&control, missed.iter().cloned().chain([record]).collect()).await;
        }
    }
}

/// Stops at the first failure. The next check records the findings that hold then.
async fn record_all(control: &Control, records: Vec<RecordFindings>) {
    for record in records {
        if !matches!(timeout(RECORD_TIMEOUT, control.record_findings(record)).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Adds a record to those of the time without a meta leader that has begun at `since_ms`.
fn keep(kept: &mut Option<UnrecordedFindings>, since_ms: u64, record: RecordFindings) {
    let identities = |record: &RecordFindings| -> Vec<_> {
        record.findings.iter().map(|one| (one.check.clone(), one.subject.clone(), one.is_critical)).collect()
    };
    kept.take_if(|kept| kept.since_ms != since_ms);
    let kept = kept.get_or_insert_with(|| UnrecordedFindings { since_ms, ..UnrecordedFindings::default() });
    kept.until_ms = record.at_ms;
    if kept.records.last().is_none_or(|last| identities(last) != identities(&record)) {
        kept.records.truncate(UNRECORDED_MAX - 1);
        kept.records.push(record);
    }
}

/// The records of the node that has watched the time before this leader for longest. A node that was only cut off does not
/// count: a leader has recorded that meanwhile, or leads still.
fn missed(kept: &[UnrecordedFindings], leads_since_ms: u64, last_finding_ms: u64) -> &[RecordFindings] {
    let is_missed = |kept: &&UnrecordedFindings| {
        (last_finding_ms + 1..leads_since_ms).contains(&kept.since_ms)
            && kept.until_ms.saturating_add(UNRECORDED_AGE_MS_MAX) > leads_since_ms
    };
    kept.iter().filter(is_missed).min_by_key(|kept| kept.since_ms).map_or(&[], |kept| &kept.records)
}

fn recorded(finding: &Finding) -> RecordedFinding {
    RecordedFinding {
        check: finding.check.to_owned(),
        subject: finding.subject.clone(),
        is_critical: finding.severity == Severity::Critical,
        evidence: finding.evidence.clone(),
        nodes: finding.nodes.clone(),
        shards: finding.shards.clone(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_records_the_time_without_one_once() {
        let mut kept = None;
        for (since_ms, at_ms, check) in [(1, 6, "old"), (20, 25, "a"), (20, 30, "a"), (20, 35, "b")] {
            let findings = vec![RecordedFinding { check: check.to_owned(), ..RecordedFinding::default() }];
            keep(&mut kept, since_ms, RecordFindings { at_ms, findings, settings: None });
        }
        let kept = Vec::from_iter(kept);
        let times = |leads_since_ms, last_finding_ms| -> Vec<u64> {
            missed(&kept, leads_since_ms, last_finding_ms).iter().map(|record| record.at_ms).collect()
        };
        assert_eq!(times(40, 10), [25, 35]);
        assert!(times(40, 35).is_empty(), "they are recorded");
        assert!(times(15, 10).is_empty(), "the node was cut off from this leader");
        assert!(times(35 + UNRECORDED_AGE_MS_MAX, 10).is_empty());
    }
}
