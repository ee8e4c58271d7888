//! Ensures that only one process bootstraps a new cluster.
//!
//! All processes may have the same `join` list, and any of them may be asked to create the cluster, even several at
//! once. A process first publishes its intent, and only then asks the others whether they have a cluster or are
//! creating one. So of two concurrent attempts, at least one sees the other.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{
    admin::{StatusRequest, StatusResponse},
    convert::{bytes_of_u128, u128_of_bytes},
};
use meridian_rt::{Backoff, Retry, random};
use meridian_topology::{ClusterId, ClusterMap};
use parking_lot::Mutex;

use crate::{
    cluster_map::current::CurrentMap,
    grpc::peers::{PeerClients, within},
    node::{InitError, NodeProcess},
};

/// Timeout for asking a node whether it belongs to a cluster.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before polling again while a competing process has yet to back off.
const RIVAL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(50));

/// Publishes that this process is creating the cluster. Held until the cluster exists.
pub(crate) struct BootstrapGuard<'a> {
    shown: &'a Mutex<Option<u128>>,
    pub(crate) nodes: SeedNodes,
}

/// Counts the nodes in `join`, including this one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeedNodes {
    pub(crate) all: u32,
    /// The number that responded.
    pub(crate) up: u32,
}

impl SeedNodes {
    fn of(own: u128, answers: &[(&str, Option<StatusResponse>)]) -> SeedNodes {
        let is_other = |answer: &&Option<StatusResponse>| {
            answer.as_ref().is_none_or(|status| status.founding != bytes_of_u128(own))
        };
        let others = answers.iter().map(|(_, answer)| answer).filter(is_other);
        let with_this = |others: usize| u32::try_from(others + 1).unwrap_or(u32::MAX);
        SeedNodes { all: with_this(others.clone().count()), up: with_this(others.flatten().count()) }
    }
}

impl Drop for BootstrapGuard<'_> {
    fn drop(&mut self) {
        *self.shown.lock() = None;
    }
}

/// Waits until this process may create the cluster.
///
/// # Errors
/// If another node belongs to a cluster or is creating one, or if no majority of the nodes in `join` responds: they
/// may already have a cluster.
pub(crate) async fn begin(process: &NodeProcess) -> Result<BootstrapGuard<'_>, InitError> {
    let join = &process.options.join;
    let mut bootstrap_guard =
        BootstrapGuard { shown: &process.bootstrap_guard, nodes: SeedNodes { all: 1, up: 1 } };
    if join.is_empty() {
        return Ok(bootstrap_guard);
    }
    let own = random::next_u128();
    *process.bootstrap_guard.lock() = Some(own);
    let peers =
        PeerClients::new(Arc::new(CurrentMap::new(ClusterMap::default())), process.options.dialer.clone());
    let peers = &peers;
    let mut retry = Retry::forever(RIVAL_BACKOFF);
    loop {
        let answers = join_all(join.iter().map(|address| async move {
            let status = async {
                within(
                    RPC_TIMEOUT,
                    peers.at(address)?.status(StatusRequest { of_node: None, omits_databases: true }),
                )
                .await
            };
            (address.as_str(), status.await.ok())
        }));
        let answers = answers.await;
        bootstrap_guard.nodes = SeedNodes::of(own, &answers);
        if judge(own, &answers)? { return Ok(bootstrap_guard) } else { retry.wait().await }
    }
}

/// Whether this process may create the cluster. `false` means that a competitor has yet to back off, and the caller
/// should poll again.
fn judge(own: u128, answers: &[(&str, Option<StatusResponse>)]) -> Result<bool, InitError> {
    let mut others = 0;
    let mut silent = Vec::new();
    let mut is_contested = false;
    for (address, answer) in answers {
        let Some(status) = answer else {
            others += 1;
            silent.push(*address);
            continue;
        };
        // Recognize this process by its guard: the list may name it by an alias of its address.
        if status.founding == bytes_of_u128(own) {
            continue;
        }
        others += 1;
        match &status.map {
            Some(map) if map.epoch > 0 => {
                return Err(InitError::Member(
                    u128_of_bytes(&status.cluster).map(ClusterId).unwrap_or_default(),
                ));
            }
            Some(_) => {
                return Err(InitError::Undecided(format!(
                    "{address} has begun to create the cluster. If that was interrupted, run `meridian init --address \
                     {address}` to complete it"
                )));
            }
            None => {}
        }
        match u128_of_bytes(&status.founding) {
            Some(other) if other < own => {
                return Err(InitError::Undecided(format!("the cluster is being created at {address}")));
            }
            Some(_) => is_contested = true,
            None => {}
        }
    }
    let answered = others - silent.len() + 1;
    let nodes = others + 1;
    if answered <= nodes / 2 {
        return Err(InitError::Undecided(format!(
            "no answer from {}. The majority of the nodes in `join` has to run, as they may have a cluster already",
            silent.join(", ")
        )));
    }
    Ok(!is_contested)
}

#[cfg(test)]
mod tests {
    use meridian_proto::meta;

    use super::*;

    const OWN: u128 = 5;

    fn fresh() -> Option<StatusResponse> {
        Some(StatusResponse::default())
    }

    fn bootstrap_guard(number: u128) -> Option<StatusResponse> {
        Some(StatusResponse { founding: bytes_of_u128(number), ..StatusResponse::default() })
    }

    fn member(epoch: u64) -> Option<StatusResponse> {
        let map = meta::ClusterMap { epoch, ..meta::ClusterMap::default() };
        Some(StatusResponse { cluster: bytes_of_u128(9), map: Some(map), ..StatusResponse::default() })
    }

    fn judged(answers: impl IntoIterator<Item = Option<StatusResponse>>) -> Result<bool, InitError> {
        judge(OWN, &answers.into_iter().map(|answer| ("a:1", answer)).collect::<Vec<_>>())
    }

    #[test]
    fn a_cluster_is_made_only_if_most_nodes_have_none() {
        assert!(judged([fresh(), fresh()]).unwrap());
        assert!(judged([fresh(), None]).unwrap());
        assert!(matches!(judged([None, None]), Err(InitError::Undecided(_))));
        assert!(matches!(judged([None]), Err(InitError::Undecided(_))));
        assert!(matches!(judged([None, member(3)]), Err(InitError::Member(ClusterId(9)))));
        assert!(matches!(judged([fresh(), member(0)]), Err(InitError::Undecided(_))));
    }

    #[test]
    fn a_process_that_is_in_its_own_list_does_not_count_as_another() {
        assert!(judged([bootstrap_guard(OWN)]).unwrap());
        assert!(matches!(judged([bootstrap_guard(OWN), None]), Err(InitError::Undecided(_))));
    }

    #[test]
    fn of_two_that_begin_together_one_gives_way_and_the_other_waits_for_that() {
        assert!(matches!(judged([bootstrap_guard(OWN - 1), fresh()]), Err(InitError::Undecided(_))));
        assert!(!judged([bootstrap_guard(OWN + 1), fresh()]).unwrap());
    }
}
