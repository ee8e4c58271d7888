//! Calls the leader of a Raft group, without knowing which node leads.

use std::{fmt::Display, time::Duration};

use meridian_rt::Retry;
use meridian_topology::{ClusterMap, NodeId, ShardId};
use tonic::Status;

use crate::ErrorKind;

/// Whether a request may be sent again after an attempt with an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resend {
    /// The request only reads, is idempotent, or has a request id that the cluster's format honours.
    Always,
    /// A second copy would count as a new request, so only attempts that were certainly not applied are followed by another.
    IfNotApplied,
}

/// When [`call`] makes another attempt.
#[derive(Clone, Copy, Debug)]
pub struct RetryPolicy {
    /// Whether the request may arrive twice.
    pub resend: Resend,
    /// An attempt that takes longer ends the call. To try the next candidate instead, time out inside the attempt.
    pub timeout: Option<Duration>,
    /// Further rounds through the candidates, to outlast an election. `None`: every candidate is tried once.
    pub retry: Option<Retry>,
    /// Whether an error ends the call.
    pub is_final: fn(&Status) -> bool,
}

impl RetryPolicy {
    /// One round without a timeout, which a [refusal](ErrorKind::is_refusal) ends.
    pub fn new(resend: Resend) -> RetryPolicy {
        RetryPolicy {
            resend,
            timeout: None,
            retry: None,
            is_final: |status| ErrorKind::of(status).is_refusal(),
        }
    }
}

/// The replicas of a shard in the order to try them: `last_leader`, the map's leader hint, then the others.
pub fn candidates(map: &ClusterMap, shard: ShardId, last_leader: Option<NodeId>) -> Vec<NodeId> {
    let info = map.shards.get(&shard);
    let replicas = info.into_iter().flat_map(|info| info.replicas.keys().copied());
    distinct(last_leader.into_iter().chain(info.and_then(|info| info.leader_hint)).chain(replicas))
}

/// The first occurrence of each node, in order.
pub(crate) fn distinct(nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
    let mut seen = std::collections::BTreeSet::new();
    nodes.filter(|node| seen.insert(*node)).collect()
}

/// Makes `attempt` on one candidate after the other, and returns the first that succeeds with its answer.
///
/// `candidates` is called once per round, so that a retry sees a newer map.
///
/// # Errors
/// The error of the last attempt. Its [`ErrorKind`] is `NotApplied` or `WrongCluster` only if no attempt can take effect.
pub async fn call<N: Clone + Display, T, F>(
    mut policy: RetryPolicy,
    mut candidates: impl FnMut() -> Vec<N>,
    mut attempt: impl FnMut(N) -> F,
) -> Result<(N, T), Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let mut last = ErrorKind::NotApplied.attach(Status::unavailable("no node is known"));
    let mut may_be_applied = false;
    loop {
        for node in candidates() {
            let answer = attempt(node.clone());
            let answer = match policy.timeout {
                Some(timeout) => tokio::time::timeout(timeout, answer).await,
                None => Ok(answer.await),
            };
            last = match answer {
                Ok(Ok(answer)) => return Ok((node, answer)),
                Ok(Err(status)) => status,
                Err(_) => return Err(Status::deadline_exceeded(format!("node {node} is silent"))),
            };
            let kind = ErrorKind::of(&last);
            may_be_applied |= kind == ErrorKind::Unknown;
            if may_be_applied && !kind.is_refusal() {
                last = ErrorKind::Unknown.attach(last);
            }
            let must_not_resend = may_be_applied && policy.resend == Resend::IfNotApplied;
            let is_late = policy.retry.is_some_and(|retry| retry.is_expired());
            if must_not_resend || (policy.is_final)(&last) || is_late {
                return Err(last);
            }
        }
        let Some(retry) = &mut policy.retry else { return Err(last) };
        if retry.wait().await.is_err() {
            return Err(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_rt::Backoff;

    use super::*;

    /// Calls the nodes 0, 1 and 2, whose attempts fail with these kinds and then succeed. Also returns the nodes that were tried.
    async fn run(policy: RetryPolicy, failures: &[ErrorKind]) -> (Result<u8, ErrorKind>, Vec<u8>) {
        let mut tried = Vec::new();
        let attempt = |node| {
            let failure = failures.get(tried.len()).map(|kind| kind.attach(Status::unavailable("failed")));
            tried.push(node);
            std::future::ready(failure.map_or(Ok(()), Err))
        };
        let result = call(policy, || vec![0, 1, 2], attempt).await;
        (result.map(|(node, ())| node).map_err(|status| ErrorKind::of(&status)), tried)
    }

    #[tokio::test]
    async fn an_unknown_outcome_is_resent_only_if_that_is_safe() {
        let failures = [ErrorKind::NotApplied, ErrorKind::Unknown];
        assert_eq!(run(RetryPolicy::new(Resend::Always), &failures).await, (Ok(2), vec![0, 1, 2]));
        let once = run(RetryPolicy::new(Resend::IfNotApplied), &failures).await;
        assert_eq!(once, (Err(ErrorKind::Unknown), vec![0, 1]));
    }

    #[tokio::test]
    async fn a_refusal_ends_the_call() {
        let refused = run(RetryPolicy::new(Resend::Always), &[ErrorKind::Exists]).await;
        assert_eq!(refused, (Err(ErrorKind::Exists), vec![0]));
    }

    #[tokio::test]
    async fn one_unknown_attempt_makes_the_outcome_unknown() {
        let failures = [ErrorKind::Unknown, ErrorKind::NotApplied, ErrorKind::NotApplied];
        assert_eq!(run(RetryPolicy::new(Resend::Always), &failures).await.0, Err(ErrorKind::Unknown));
        let none = [ErrorKind::NotApplied; 3];
        assert_eq!(run(RetryPolicy::new(Resend::Always), &none).await.0, Err(ErrorKind::NotApplied));
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_are_repeated_until_the_deadline() {
        let policy = || {
            let retry = Retry::within(Backoff::fixed(Duration::from_millis(200)), Duration::from_secs(1));
            RetryPolicy { retry: Some(retry), ..RetryPolicy::new(Resend::IfNotApplied) }
        };
        assert_eq!(run(policy(), &[ErrorKind::NotApplied; 4]).await, (Ok(1), vec![0, 1, 2, 0, 1]));
        assert_eq!(run(policy(), &[ErrorKind::NotApplied; 100]).await.0, Err(ErrorKind::NotApplied));
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_ends_the_call_with_an_unknown_outcome() {
        let policy =
            RetryPolicy { timeout: Some(Duration::from_secs(1)), ..RetryPolicy::new(Resend::Always) };
        let silent = call(policy, || vec![1, 2], |_| std::future::pending::<Result<(), Status>>()).await;
        let status = silent.unwrap_err();
        assert_eq!((ErrorKind::of(&status), status.message()), (ErrorKind::Unknown, "node 1 is silent"));
    }
}
