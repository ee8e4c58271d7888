//! Hands the usage counters of this process to a node elsewhere, so that they are billed even if the process dies.
//!
//! That node, the relay, repeats them in its reports. Counters are cumulative, so the meta leader may get them by
//! any number of ways. The same message has the activity and the rejected commands of a proxy without a node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_admin::ClusterClient;
use meridian_proto::{
    admin::ReportUsageRequest,
    meta::{DatabaseUsage, ProcessUsage},
};
use meridian_rt::{
    clock::{Instant, wall_ms},
    random::mix,
};
use meridian_topology::{ClusterMap, NodeId};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::ServedUsage;

/// A process that is killed loses the usage of at most this time, and of one trip to its relay.
const PUSH_INTERVAL: Duration = Duration::from_millis(100);
/// How long counters wait for a meta leader. After two days it could take them for the baseline of a forgotten process.
const RELAY_TTL: Duration = Duration::from_secs(24 * 3600);
/// After this long with a relay in its own region, a process tries those of other regions again.
const NEAR_RELAY_TIME: Duration = Duration::from_secs(30);
/// Further counters are not relayed.
const COUNTERS_MAX: usize = 50_000;

/// The counters that other processes have handed to this node, by process and database, each with the time of its
/// arrival.
#[derive(Debug, Default)]
pub struct RelayedUsage(Mutex<BTreeMap<(u64, u32), (DatabaseUsage, Instant)>>);

impl RelayedUsage {
    /// Replaces the counters of the databases that `process` names.
    pub fn insert(&self, process: &ProcessUsage) {
        let mut counters = self.0.lock();
        for usage in &process.databases {
            let key = (process.process, usage.database);
            if counters.len() < COUNTERS_MAX || counters.contains_key(&key) {
                counters.insert(key, (*usage, Instant::now()));
            }
        }
    }

    /// The counters that may not be recorded yet.
    pub(crate) fn unrecorded(&self) -> Vec<ProcessUsage> {
        let mut counters = self.0.lock();
        let now = Instant::now();
        counters.retain(|_, (_, arrived)| now < *arrived + RELAY_TTL);
        let mut processes: BTreeMap<u64, Vec<DatabaseUsage>> = BTreeMap::new();
        counters
            .iter()
            .for_each(|((process, _), (usage, _))| processes.entry(*process).or_default().push(*usage));
        processes.into_iter().map(|(process, databases)| ProcessUsage { process, databases }).collect()
    }

    /// Drops the counters that have arrived before `time`, because the meta leader has recorded them.
    pub(crate) fn forget_before(&self, time: Instant) {
        self.0.lock().retain(|_, (_, arrived)| *arrived >= time);
    }
}

/// Sends the counters that have changed to a relay, for as long as `served` lives. `own` is this process's node.
pub async fn push_usage(
    served: Weak<ServedUsage>,
    own: Option<NodeId>,
    maps: watch::Receiver<Arc<ClusterMap>>,
    cluster: ClusterClient,
) {
    let mut sent = BTreeMap::new();
    let mut failures = 0_usize;
    let mut failed_at = Instant::now();
    loop {
        tokio::time::sleep(PUSH_INTERVAL).await;
        let Some(served) = served.upgrade() else { return };
        let map = Arc::clone(&maps.borrow());
        served.retire_dropped(&map);
        served.renew_id_if_cut_off(wall_ms());
        let all = served.counters();
        let is_new = |usage: &&DatabaseUsage| sent.get(&usage.database) != Some(*usage);
        let databases: Vec<DatabaseUsage> = all.databases.iter().filter(is_new).copied().collect();
        let activity = if own.is_none() { served.activity().pending() } else { None };
        if databases.is_empty() && activity.is_none() {
            continue;
        }
        // Nodes of other regions come first, so that the counters survive the loss of this one.
        let mut others: Vec<_> = map.nodes.values().filter(|node| Some(node.id) != own).collect();
        // The order within each group depends on the process, so that no node relays for all.
        others.sort_by_key(|node| (Some(&node.region) == served.region(), mix(all.process ^ node.id.0)));
        let is_near = |at: usize| Some(&others[at].region) == served.region();
        if failures.checked_rem(others.len()).is_some_and(|at| is_near(at) && !is_near(0))
            && failed_at.elapsed() >= NEAR_RELAY_TIME
        {
            (failures, sent) = (0, BTreeMap::new());
            continue;
        }
        let Some(usage_relay) = failures.checked_rem(others.len()).map(|at| others[at].id) else { continue };
        let last_sample =
            activity.iter().flat_map(|activity| &activity.samples).last().map(|last| last.sequence);
        let report = ReportUsageRequest {
            usage: Some(ProcessUsage { process: all.process, databases }),
            refused: activity.is_some().then(|| served.cross_slot().own()),
            activity,
            ..ReportUsageRequest::default()
        };
        match cluster.hand_over_usage(usage_relay, report).await {
            Ok(()) => {
                sent = all.databases.into_iter().map(|usage| (usage.database, usage)).collect();
                served.activity().delivered(last_sample.unwrap_or(0));
            }
            Err(error) => {
                tracing::debug!(%usage_relay, %error, "usage counters were not handed over");
                // The relay may have died with the counters that it had.
                sent.clear();
                failures = failures.wrapping_add(1);
                failed_at = Instant::now();
            }
        }
    }
}
