//! `meridian backup schedule` and `unschedule`. A schedule is recorded only after every node has probed its destination.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use meridian_admin::{AdminStub, ClusterClient, NodeClient};
use meridian_proto::{
    admin::{ProbeBackupsRequest, ProbeStep},
    convert::bytes_of_u128,
};
use meridian_rt::random;
use meridian_server::backup_worker::PROBE_TIMEOUT;
use meridian_topology::{
    BackupChange, BackupSchedule, ClusterMap, DatabaseChange, Feature, NodeInfo, Retention,
};

use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT, apply_change},
    config::DurationSetting,
    failure::Failure,
    output::{self, abbreviate_list},
};

#[derive(Debug, clap::Args)]
pub(super) struct ScheduleArguments {
    /// Backup location: the absolute path of a directory that all nodes share, or s3://BUCKET/PREFIX. Each node takes the
    /// AWS_ variables from its own environment
    destination: String,
    /// Interval between backups, such as 24h
    #[arg(long, value_name = "DURATION")]
    every: DurationSetting,
    /// Time of day in UTC at which a backup begins
    #[arg(long, value_name = "HH:MM", value_parser = time_of_day_ms)]
    at: Option<u64>,
    /// Numbers of hourly, daily, weekly and monthly backups to keep, such as 24h,7d,4w,12m. All others are deleted
    #[arg(long, value_name = "COUNTS")]
    keep: Retention,
    /// Also archive every change, so that a database can be restored to any time this far back, such as 7d
    #[arg(long, value_name = "DURATION")]
    archive: Option<DurationSetting>,
    /// Encrypt the backups and the archive with the key that the setting backup_key_file names on every node
    #[arg(long)]
    encrypt: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

fn time_of_day_ms(text: &str) -> Result<u64, String> {
    let below = |digits: &str, limit: u64| digits.parse::<u64>().ok().filter(|number| *number < limit);
    let minutes =
        text.split_once(':').and_then(|(hour, minute)| Some(below(hour, 24)? * 60 + below(minute, 60)?));
    minutes.map(|minutes| minutes * 60_000).ok_or_else(|| "write a time of day in UTC, like 02:30".to_owned())
}

pub(super) async fn set(arguments: &ScheduleArguments) -> Result<(), Failure> {
    let millis = |DurationSetting(time)| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let mut schedule = BackupSchedule {
        destination: arguments.destination.trim_end_matches('/').to_owned(),
        every_ms: millis(arguments.every),
        at_ms: arguments.at,
        keep: arguments.keep,
        key: None,
        archive_ms: arguments.archive.map(millis),
    };
    schedule.check().map_err(Failure::usage)?;
    let scheduled = arguments.target.run(async |seed| {
        let map = ClusterClient::from(seed.clone()).map().await?;
        if !map.format.has(Feature::BackupSchedule) {
            return Err(Failure::running(
                "a backup schedule needs all nodes to run this version: `meridian status` names the others",
            ));
        }
        let nodes: Vec<&NodeInfo> =
            map.nodes.values().filter(|node| !map.is_decommissioned(node.id)).collect();
        let request = ProbeBackupsRequest {
            cluster: bytes_of_u128(map.cluster.0),
            destination: schedule.destination.clone(),
            probe: random::next_u64(),
            nodes: nodes.iter().map(|node| node.id.0).collect(),
            encrypt: arguments.encrypt,
            ..ProbeBackupsRequest::default()
        };
        schedule.key = probe(seed, &nodes, &request)
            .await
            .map_err(|failure| failure.with_advice("the schedule is unchanged"))?;
        apply_change(seed, DatabaseChange::Backups(BackupChange::Schedule(Some(schedule.clone())))).await?;
        warn(&map, &schedule);
        Ok(nodes.len())
    });
    let count = Box::pin(scheduled).await?;
    output::print(&format!(
        "all {count} nodes can write, read, list and delete there; the first backup begins now\n"
    ))?;
    let key = schedule.key.map(|key| {
        format!("without the master key {key}, nothing can be restored: keep a copy outside the cluster\n")
    });
    output::print(&key.unwrap_or_default())
}

/// Takes all nodes through the steps of a probe. Returns the id of their backup key, if the request asks for it.
async fn probe(
    seed: &NodeClient,
    nodes: &[&NodeInfo],
    request: &ProbeBackupsRequest,
) -> Result<Option<String>, Failure> {
    let on_all = async |step: ProbeStep| {
        let calls = nodes.iter().map(|node| async move {
            let request = ProbeBackupsRequest { node: node.id.0, step: step.into(), ..request.clone() };
            let call = |mut stub: AdminStub| async move { stub.probe_backups(request).await };
            let answer = async { seed.to(&node.address)?.call(PROBE_TIMEOUT + RPC_TIMEOUT, call).await };
            answer
                .await
                .map(|answer| answer.key)
                .map_err(|error| Failure::running(format!("node {}: {error}", node.id)))
        });
        join_all(calls).await.into_iter().collect::<Result<BTreeSet<_>, _>>()
    };
    let checked = async {
        on_all(ProbeStep::Write).await?;
        on_all(ProbeStep::Read).await
    };
    // The probes are deleted after a failure too.
    let keys = checked.await;
    let deleted = on_all(ProbeStep::Delete).await;
    let keys: Vec<String> = keys.and_then(|keys| deleted.map(|_| keys))?.into_iter().flatten().collect();
    if keys.len() > 1 {
        return Err(Failure::running(format!(
            "the nodes' backup_key_file begin with different keys: {}",
            keys.join(", ")
        )));
    }
    Ok(keys.into_iter().next())
}

/// Warns of objectives that a new schedule cannot meet, and of the end of encryption or of the archive.
fn warn(before: &ClusterMap, schedule: &BackupSchedule) {
    let every = Duration::from_millis(schedule.every_ms);
    let existing = before.databases.values().filter(|database| !database.dropped);
    let existing = existing.filter(|database| schedule.archive_ms.is_none() || database.limits.is_unarchived);
    let too_strict = existing.filter(|database| (1..=every.as_secs()).contains(&database.limits.rpo_seconds));
    let names: Vec<&str> = too_strict.map(|database| database.name.as_str()).collect();
    if !names.is_empty() {
        output::note(&format!("warning: this interval cannot meet the --rpo of {}", abbreviate_list(&names)));
    }
    if schedule.key.is_none() && before.backups.schedule.as_ref().is_some_and(|before| before.key.is_some()) {
        output::note("warning: without --encrypt, new backups are no longer encrypted");
    }
    if schedule.archive_ms.is_none() && before.backups.archive_generation != 0 {
        output::note("warning: without --archive, changes are no longer archived");
    }
}

pub(super) async fn remove(target: &ClusterTarget) -> Result<(), Failure> {
    target.change(DatabaseChange::Backups(BackupChange::Schedule(None))).await?;
    output::print("no more backups are scheduled; the existing ones are kept\n")
}
