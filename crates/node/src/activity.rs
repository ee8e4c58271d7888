//! The recent activity of this node and of the proxies that report to it, for charts and diagnosis.
//!
//! All of it is in memory and bounded. A restarted node begins with an empty history.

mod big_keys;
mod history;
mod sampler;
mod sizes;
mod slow_log;

use meridian_proto::{
    activity::{BigKey, ProxyActivity},
    admin::{InspectRequest, InspectResponse},
    exec::RefusedCommands,
    meta::UnrecordedFindings,
};
use meridian_router::local::Replicas;
use meridian_rt::{clock::Instant, machine};
use meridian_topology::{DatabaseId, NodeId};
use parking_lot::Mutex;

use crate::Shards;
use big_keys::BigKeys;
use history::ActivityHistory;
pub(crate) use sampler::run;
use slow_log::ClusterSlowLog;

/// A node counts as monitored for this long after its metrics were read.
const MONITORED_AGE_MAX: std::time::Duration = std::time::Duration::from_secs(600);

/// The activity that a node keeps.
#[derive(Debug, Default)]
pub(crate) struct NodeActivity {
    history: Mutex<ActivityHistory>,
    slow_log: Mutex<ClusterSlowLog>,
    /// The commands that have executed for long on this node.
    executions: Mutex<ClusterSlowLog>,
    big_keys: Mutex<BigKeys>,
    /// When the metrics were last scraped or pushed.
    monitored_at: Mutex<Option<Instant>>,
    /// See [`InspectResponse::failing_channels`].
    failing_channels: Mutex<std::collections::BTreeMap<String, String>>,
    unrecorded: Mutex<Option<UnrecordedFindings>>,
}

impl NodeActivity {
    /// The largest keys of a database in the shards that this node leads.
    pub(crate) fn big_keys_of(&self, database: DatabaseId) -> Vec<BigKey> {
        self.big_keys.lock().list(|id| id == database.0)
    }
}

impl Shards {
    /// Stores the report of a proxy without a node.
    pub(crate) fn add_proxy_report(&self, activity: Option<ProxyActivity>, refused: Option<RefusedCommands>) {
        for activity in activity.into_iter() {
            self.add_activity(activity);
        }
        for refused in refused.into_iter() {
            self.served().cross_slot().record_report(refused);
        }
    }

    /// Stores the samples of a proxy, except those that have arrived before.
    fn add_activity(&self, ProxyActivity { source, samples }: ProxyActivity) {
        let (Some(source), now_ms) = (source, self.clock().now_ms()) else { return };
        for one in samples {
            let at_ms = now_ms.saturating_sub(one.age_ms);
            let sample = one.sample.unwrap_or_default();
            if self.activity().history.lock().add(&source, one.sequence, at_ms, &sample) {
                self.activity().slow_log.lock().add(&source, at_ms, one.slow);
            }
        }
    }

    /// Stores the new samples of the proxy in this process.
    fn collect_own_activity(&self) {
        let served = self.served();
        let Some(activity) = served.activity().pending() else { return };
        let last = activity.samples.last().map_or(0, |last| last.sequence);
        self.add_activity(activity);
        served.activity().delivered(last);
    }

    /// Tells the callers of `Inspect` that the metrics have just been scraped or pushed.
    pub fn announce_monitoring(&self) {
        *self.activity().monitored_at.lock() = Some(Instant::now());
    }

    /// Tells them whether the receiver that a setting names has failed at the last attempt, and why.
    pub fn announce_channel(&self, setting: &str, failure: Option<&str>) {
        let mut failing = self.activity().failing_channels.lock();
        failing.remove(setting);
        failing.extend(failure.map(|reason| (setting.to_owned(), reason.to_owned())));
    }

    /// The findings of the latest time in which this node saw no meta leader.
    pub(crate) fn unrecorded_findings(&self) -> &Mutex<Option<UnrecordedFindings>> {
        &self.activity().unrecorded
    }

    /// Answers a query. Without `shows_keys`, keys and arguments are left out. Blocks for up to some 100 ms.
    pub(crate) fn inspect(
        &self,
        node: NodeId,
        request: &InspectRequest,
        shows_keys: bool,
    ) -> InspectResponse {
        self.collect_own_activity();
        let activity = self.activity();
        let now_ms = self.clock().now_ms();
        let stored = activity.history.lock().select(request, now_ms);
        let maxmemory = self.maxmemory();
        let mut response = InspectResponse {
            node: node.0,
            now_ms,
            lead_ms: self.clock().lead_us().unwrap_or(0).div_ceil(1000),
            series: stored.series(request),
            is_redacted: !shows_keys,
            data_bytes: self.memory().pinned_bytes() as u64,
            cache: Some(self.cache_figures()),
            memory_limit_bytes: self.memory_limit(),
            machine_memory_bytes: machine::memory_bytes(),
            is_monitored: activity.monitored_at.lock().is_some_and(|at| at.elapsed() < MONITORED_AGE_MAX),
            failing_channels: activity.failing_channels.lock().clone(),
            has_maxmemory: maxmemory.is_some(),
            evicts_any_key: maxmemory.is_some_and(|setting| setting.evicts_any_key),
            ..InspectResponse::default()
        };
        if request.with_details {
            let is_wanted = |database: u32| request.database.is_none_or(|wanted| wanted == database);
            response.slow_log = activity.slow_log.lock().list(is_wanted);
            response.executions = activity.executions.lock().list(is_wanted);
            response.big_keys = activity.big_keys.lock().list(is_wanted);
            (response.hot_keys, response.all_keys) = self.hot_keys().sampler.hottest(is_wanted);
        }
        if !shows_keys {
            response
                .slow_log
                .iter_mut()
                .chain(&mut response.executions)
                .for_each(|entry| entry.words.truncate(1));
            response.big_keys.iter_mut().for_each(|big| big.key.clear());
            response.hot_keys.iter_mut().for_each(|hot| hot.key.clear());
        }
        response
    }
}
