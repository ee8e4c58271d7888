//! Checks whether this process is ready to serve clients, for load balancers and operators.

use std::{collections::BTreeSet, time::Duration};

use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::ShardId;
use tokio::sync::Mutex;

use crate::ProcessState;

/// How long a shard may lack a leader before the check fails. A failover completes within this time; without the wait,
/// all processes would report unready during it.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay before the leaders are probed again.
const LEADER_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(50));
/// How long a result is cached. The check is open to any caller, and each run probes all leaders.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// The condition of a readiness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadinessLevel {
    /// The process can serve some of the data. For a load balancer that never fails open, such as a Kubernetes Service.
    AnyShard,
    /// No other process would serve clients better.
    Strict,
}

/// The last result, and when it was obtained.
#[derive(Debug, Default)]
pub(crate) struct Readiness(Mutex<Option<(Instant, Result<(), Shortfall>)>>);

/// Why the strict check fails.
#[derive(Clone, Debug)]
struct Shortfall {
    reason: String,
    reaches_any_shard: bool,
}

impl ProcessState {
    /// Checks that this process reaches the leaders of the shards that own slots: of any, or of all with
    /// [`ReadinessLevel::Strict`]. Shards that are down for the whole cluster are ignored, because removing this process
    /// from a load balancer would not help.
    ///
    /// # Errors
    /// Returns a short reason if the process is not ready.
    pub async fn ready(&self, level: ReadinessLevel) -> Result<(), String> {
        if self.is_stopping() || self.drain.is_cancelled() {
            return Err("the process is stopping".to_owned());
        }
        self.certificates
            .get()
            .into_iter()
            .flatten()
            .try_for_each(|credentials| credentials.check_unexpired())?;
        let mut last = self.readiness.0.lock().await;
        let answer = match &*last {
            Some((found, answer)) if found.elapsed() < CACHE_TTL => answer.clone(),
            _ => {
                let answer = self.reach_leaders().await;
                last.insert((Instant::now(), answer)).1.clone()
            }
        };
        match answer {
            Err(shortfall) if level == ReadinessLevel::Strict || !shortfall.reaches_any_shard => {
                Err(shortfall.reason)
            }
            _ => Ok(()),
        }
    }

    async fn reach_leaders(&self) -> Result<(), Shortfall> {
        let map = self.router.map();
        let mut needed: BTreeSet<ShardId> = map.serving_shards().collect();
        needed.retain(|shard| map.shards.get(shard).is_some_and(|info| info.leader_term > 0));
        if needed.is_empty() {
            return Err(Shortfall {
                reason: "the cluster has no shards yet".to_owned(),
                reaches_any_shard: false,
            });
        }
        let mut retry = Retry::within(LEADER_BACKOFF, LEADER_TIMEOUT);
        let mut missing = loop {
            let mut missing = self.router.without_leader().await;
            missing.retain(|shard| needed.contains(shard) && !map.is_abandoned(*shard));
            if missing.is_empty() {
                return Ok(());
            }
            if retry.next_poll().await.is_err() {
                break missing;
            }
        };
        let reaches_any_shard =
            needed.iter().any(|shard| !missing.contains(shard) && !map.is_abandoned(*shard));
        // If the cluster does not answer, this process may be the partitioned one, so the shards still count as missing.
        if let Ok(Ok(down)) = tokio::time::timeout(LEADER_TIMEOUT, self.admin().shards_down()).await {
            missing.retain(|shard| !down.contains(shard));
        }
        if missing.is_empty() {
            return Ok(());
        }
        let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
        let reason = format!("no leader answers for these shards: {}", missing.join(", "));
        Err(Shortfall { reason, reaches_any_shard })
    }
}
