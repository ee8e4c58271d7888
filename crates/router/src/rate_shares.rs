//! Divides the rate limit of a database among the processes that serve it.
//!
//! Five times a second, every process that has recently had commands for a rate-limited database reports its demand to
//! one node and gets its share back. All processes use the same node, so the shares add up to the limit. That node
//! holds only soft state, which another node can rebuild from the next requests. A process that reaches no node keeps
//! its share.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_proto::exec::{
    RateDemand, RateShare, ShareRatesRequest, ShareRatesResponse, exec_service_client::ExecServiceClient,
};
use meridian_rt::{clock::Instant, random};
use meridian_topology::{DatabaseId, NodeId, ShardId};
use parking_lot::Mutex;

use crate::{Router, peer::with_cluster_id};

const REBALANCE_INTERVAL: Duration = Duration::from_millis(200);
/// How long a node may take to answer.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// The demand of a process is discarded after this long without a report.
const DEMAND_TTL: Duration = Duration::from_millis(1500);
/// A process keeps requesting a share for this long after its last command.
const DEMAND_LINGER: Duration = Duration::from_secs(30);
/// The fraction of the limit that every process may use, however busy the others are.
const SHARE_MIN: f64 = 0.001;

/// The fractions of a database's rate and burst that one process may use, between 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LimitShare {
    /// The fraction of the rate. These add up to 1 over all processes.
    pub rate: f64,
    /// The fraction of the burst. It includes capacity that the other processes do not use.
    pub burst: f64,
}

impl LimitShare {
    /// The share of a process that serves the database alone.
    pub const WHOLE: LimitShare = LimitShare { rate: 1.0, burst: 1.0 };
}

/// The rate limiter of one database in this process.
pub trait RateLimited: Send + Sync + Debug {
    /// Returns the number of commands admitted or rejected since the last call, and the limit per second. `None` if
    /// there is no limit.
    fn take_asked(&self) -> Option<(u64, u64)>;

    /// Applies a new share.
    fn set_share(&self, share: LimitShare);
}

/// The shares of the databases' rate limits.
#[derive(Debug, Default)]
pub struct RateShares {
    own: Mutex<BTreeMap<DatabaseId, LocalLimiter>>,
    /// Used on the coordinating node: by database and process, the demand as a fraction of the limit and when it was
    /// reported.
    demands: Mutex<BTreeMap<(u32, u64), (f64, Instant)>>,
}

#[derive(Debug)]
struct LocalLimiter {
    limiter: Weak<dyn RateLimited>,
    /// The moving average of the demand, and the time of the last command.
    demand: Option<(f64, Instant)>,
}

impl RateShares {
    /// Registers a limiter, whose share is kept up to date until it is dropped.
    pub fn add(&self, database: DatabaseId, limiter: Weak<dyn RateLimited>) {
        self.own.lock().insert(database, LocalLimiter { limiter, demand: None });
    }

    /// The demands of this process over the last `elapsed`.
    fn measure(&self, elapsed: Duration, now: Instant) -> Vec<RateDemand> {
        let mut demands = Vec::new();
        self.own.lock().retain(|database, own| {
            let Some(limiter) = own.limiter.upgrade() else { return false };
            let Some((asked, limit)) = limiter.take_asked() else { return true };
            let part = (asked as f64 / elapsed.as_secs_f64() / limit as f64).min(2.0);
            own.demand = match own.demand {
                None if asked == 0 => None,
                None => Some((part, now)),
                Some((_, last)) if asked == 0 && now > last + DEMAND_LINGER => {
                    limiter.set_share(LimitShare::WHOLE);
                    None
                }
                Some((before, last)) => {
                    Some((f64::midpoint(before, part), if asked > 0 { now } else { last }))
                }
            };
            demands.extend(own.demand.map(|(demand, _)| RateDemand { database: database.0, demand }));
            true
        });
        demands
    }

    /// Records the demands of a process and returns its shares.
    pub fn share(&self, request: &ShareRatesRequest) -> ShareRatesResponse {
        let mut all = self.demands.lock();
        let now = Instant::now();
        all.retain(|_, (_, reported_at)| now < *reported_at + DEMAND_TTL);
        let shares = request.demands.iter().map(|RateDemand { database, demand }| {
            all.remove(&(*database, request.process));
            let others = all.range((*database, 0)..=(*database, u64::MAX)).map(|(_, (demand, _))| *demand);
            let LimitShare { rate, burst } = fair_share(*demand, others.collect());
            all.insert((*database, request.process), (*demand, now));
            RateShare { database: *database, rate, burst }
        });
        ShareRatesResponse { shares: shares.collect() }
    }

    fn take(&self, response: ShareRatesResponse) {
        let own = self.own.lock();
        for RateShare { database, rate, burst } in response.shares {
            if let Some(limiter) = own.get(&DatabaseId(database)).and_then(|own| own.limiter.upgrade()) {
                limiter.set_share(LimitShare { rate, burst });
            }
        }
    }
}

/// Max-min fairness: no process gets more than another with a higher demand. Spare capacity is split evenly.
fn fair_share(own: f64, others: Vec<f64>) -> LimitShare {
    let mut all = others;
    all.push(own);
    all.sort_by(f64::total_cmp);
    let mut left = 1.0;
    let count = all.len() as f64;
    for (served, demand) in all.iter().enumerate() {
        let level = left / (count - served as f64);
        if *demand >= level {
            let rate = own.min(level).max(SHARE_MIN);
            // A process with low demand may burst up to the fair level at once.
            return LimitShare { rate, burst: level.max(rate) };
        }
        left -= demand;
    }
    LimitShare { rate: (own + left / count).max(SHARE_MIN), burst: own + left }
}

/// Keeps the shares of this process up to date for as long as the router lives.
pub(crate) async fn follow(router: Weak<Router>) {
    let process = random::next_u64();
    let mut measured = Instant::now();
    loop {
        tokio::time::sleep(REBALANCE_INTERVAL).await;
        let Some(router) = router.upgrade() else { return };
        let now = Instant::now();
        let demands = router.served().rates().measure(now - std::mem::replace(&mut measured, now), now);
        if !demands.is_empty()
            && let Some(response) = ask(&router, ShareRatesRequest { process, demands }).await
        {
            router.served().rates().take(response);
        }
    }
}

/// Requests shares from the leader of the meta group, or else from the first node that responds.
async fn ask(router: &Arc<Router>, request: ShareRatesRequest) -> Option<ShareRatesResponse> {
    let map = router.map();
    let leader = map.shards.get(&ShardId::META).and_then(|meta| meta.leader_hint);
    let nodes: Vec<NodeId> = leader.into_iter().chain(map.nodes.keys().copied()).collect();
    for node in nodes.into_iter().filter(|node| !router.is_lost(*node)) {
        if router.node() == Some(node) {
            return Some(router.served().rates().share(&request));
        }
        let Some(mut client) = router.channel(node).map(ExecServiceClient::new) else { continue };
        match tokio::time::timeout(
            RPC_TIMEOUT,
            client.share_rates(with_cluster_id(map.cluster, request.clone())),
        )
        .await
        {
            Ok(Ok(response)) => return Some(response.into_inner()),
            _ => tracing::debug!(%node, "failed to get rate limit shares from this node"),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_add_up_to_the_limit() {
        for (demands, expected) in [
            ([2.0, 2.0, 2.0], [1.0 / 3.0; 3]),
            ([0.1, 2.0, 0.7], [0.1, 0.45, 0.45]),
            ([0.1, 0.2, 0.4], [0.2, 0.3, 0.5]),
        ] {
            for (at, expected) in expected.into_iter().enumerate() {
                let mut others = demands.to_vec();
                let share = fair_share(others.remove(at), others);
                assert!((share.rate - expected).abs() < 1e-9, "{demands:?} at {at}: {share:?}");
            }
        }
    }
}
