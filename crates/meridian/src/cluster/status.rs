//! `meridian status`: shows the cluster's state as reported by its nodes.

mod certificates;
mod table;

use std::{collections::BTreeMap, time::Duration};

use meridian_admin::{
    ClusterClient, NodeClient,
    status::{ClusterStatus, StatusPoll, gather},
};
use meridian_doctor::{CheckScope, Finding};
use meridian_rt::{Backoff, Retry};

use crate::{
    cluster::target::{ClusterTarget, local_review},
    config::DurationSetting,
    failure::Failure,
    output, process, signals,
};

/// The polling interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a leaderless shard is given to fail over before it is reported as down. Most elections finish in this
/// time.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `--strict` waits for voters to catch up, and for a new meta leader to judge the liveness of all nodes.
const STRICT_TIMEOUT: Duration = Duration::from_secs(5);
/// The polling interval of `--wait`.
const HEALTH_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(500));
/// The polling interval while waiting for a failover.
const FAILOVER_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(100));

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArguments {
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON: one object, or one per second with `--watch`
    #[arg(long)]
    json: bool,
    /// Refresh every second
    #[arg(long)]
    watch: bool,
    /// Exit with code 3 if the cluster has a blocker or reduced redundancy
    #[arg(long, conflicts_with = "watch")]
    strict: bool,
    /// With --strict, first wait up to this long until the cluster passes
    #[arg(long, value_name = "DURATION", requires = "strict")]
    wait: Option<DurationSetting>,
}

/// A status, and the poll that it comes from.
type PolledStatus = (ClusterStatus, StatusPoll);

/// The output of `--json`.
#[derive(serde::Serialize)]
struct StatusReport<'s> {
    #[serde(flatten)]
    status: &'s ClusterStatus,
    /// The problems that `meridian doctor` finds.
    findings: Vec<Finding>,
}

/// Prints the status once or, with `--watch`, repeatedly until a signal arrives.
pub(crate) fn run(arguments: &StatusArguments) -> Result<(), Failure> {
    process::run_client(async {
        if let Some(wait) = arguments.wait {
            await_health(&arguments.target, wait).await?;
        }
        let stop = signals::watch().map_err(Failure::running)?;
        let seed = arguments.target.connect().await?;
        let polled = gather(&seed, &[], local_review).await?;
        if !arguments.watch {
            let polled =
                poll_while(&seed, polled, FAILOVER_TIMEOUT, |status| !status.down().is_empty()).await;
            let committed = polled.0.commit_indexes();
            let is_undecided = |status: &ClusterStatus| {
                arguments.strict
                    && (status.blockers.is_none()
                        || !status.down().is_empty()
                        || status.voter_behind(&committed).is_some())
            };
            let polled = poll_while(&seed, polled, STRICT_TIMEOUT, is_undecided).await;
            let status = show(arguments, &seed, polled).await?;
            judge(&status)?;
            let shortfall = if arguments.strict {
                status.shortfall().or_else(|| status.voter_behind(&committed))
            } else {
                None
            };
            return shortfall.map_or(Ok(()), |line| Err(Failure::blocked(line)));
        }
        let mut status = show(arguments, &seed, polled).await?;
        while stop.run_until_cancelled(tokio::time::sleep(WATCH_INTERVAL)).await.is_some() {
            let addresses = status.nodes.iter().map(|node| node.address.clone());
            let fallbacks: Vec<String> = addresses.filter(|address| address != seed.address()).collect();
            match gather(&seed, &fallbacks, local_review).await {
                Ok(next) => status = show(arguments, &seed, next).await?,
                // Nodes may stop and start during a watch, so only the first poll has to succeed.
                Err(error) => output::complain(&error.into()),
            }
        }
        Ok(())
    })
}

/// Returns once the cluster would pass `--strict`, or after `wait`. The node that is asked may itself be restarting.
async fn await_health(target: &ClusterTarget, wait: DurationSetting) -> Result<(), Failure> {
    let mut retry = Retry::within(HEALTH_POLL_BACKOFF, wait.0);
    let mut committed = BTreeMap::new();
    let mut has_noted = false;
    loop {
        let obstacle = match gather(&target.choose().await?.0, &[], local_review).await {
            Ok((status, _)) => {
                let behind = status.voter_behind(&std::mem::replace(&mut committed, status.commit_indexes()));
                judge(&status)
                    .err()
                    .map(|failure| failure.to_string())
                    .or_else(|| status.shortfall())
                    .or(behind)
            }
            Err(error) if error.is_refusal() => return Err(error.into()),
            Err(error) => Some(error.to_string()),
        };
        let Some(obstacle) = obstacle else { return Ok(()) };
        if !std::mem::replace(&mut has_noted, true) {
            output::note(&format!("waiting up to {wait}: {obstacle}"));
        }
        if retry.wait().await.is_err() {
            return Ok(());
        }
    }
}

/// Polls again while the status `is_pending`, for at most `timeout`.
async fn poll_while(
    seed: &NodeClient,
    mut polled: PolledStatus,
    timeout: Duration,
    is_pending: impl Fn(&ClusterStatus) -> bool,
) -> PolledStatus {
    let mut retry = Retry::within(FAILOVER_POLL_BACKOFF, timeout);
    while is_pending(&polled.0) && retry.next_poll().await.is_ok() {
        // If the seed has failed since, its last answer is the best available.
        let Ok(next) = gather(seed, &[], local_review).await else { break };
        polled = next;
    }
    polled
}

/// Fails if a shard is down or has diverged replicas, so that the exit code reflects the cluster's health in every
/// output format.
fn judge(status: &ClusterStatus) -> Result<(), Failure> {
    match status.down().as_slice() {
        [] if status.diverged().is_empty() => Ok(()),
        [] => Err(Failure::running(format!("replicas differ: shard {}", status.diverged().join(", ")))),
        [shard] => Err(Failure::running(format!("shard {shard} is down"))),
        shards => Err(Failure::running(format!("shards {} are down", shards.join(", ")))),
    }
}

/// Prints a status with its findings, and returns it.
async fn show(
    arguments: &StatusArguments,
    seed: &NodeClient,
    (status, poll): PolledStatus,
) -> Result<ClusterStatus, Failure> {
    let diagnosis =
        meridian_doctor::diagnose_poll(&ClusterClient::from(seed.clone()), &poll, CheckScope::Health).await;
    let mut findings = diagnosis.report(None, false).findings;
    findings.retain(Finding::is_problem);
    match (arguments.json, arguments.watch) {
        (true, _) => output::print_json(&StatusReport { status: &status, findings }),
        (false, true) => output::print_screen(&table::render(&status, &findings)),
        (false, false) => output::print(&table::render(&status, &findings)),
    }?;
    Ok(status)
}
