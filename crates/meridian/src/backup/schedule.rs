//! `meridian backup schedule` and `unschedule`. A schedule is recorded only after every node has probed its destination.

mod options;

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use meridian_admin::{AdminStub, ClusterClient, NodeClient};
use meridian_proto::{
    admin::{ProbeBackupsRequest, ProbeBackupsResponse, ProbeStep},
    convert::bytes_of_u128,
};
use meridian_rt::random;
use meridian_server::backup_worker::PROBE_TIMEOUT;
use meridian_topology::{BackupChange, BackupSchedule, ClusterMap, DatabaseChange, Feature, NodeInfo};

use super::status::describe;
use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT, apply_change},
    failure::Failure,
    output::{self, abbreviate_list},
};
use options::{ScheduleOptions, losses};

#[derive(Debug, clap::Args)]
pub(super) struct ScheduleArguments {
    #[command(flatten)]
    options: ScheduleOptions,
    /// Do not ask before less is kept or encryption ends. Only a terminal is asked
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(super) async fn set(arguments: &ScheduleArguments) -> Result<(), Failure> {
    let options = &arguments.options;
    if options.is_whole() {
        // A slip is reported even if no node answers.
        options.applied_to(None)?;
    }
    let scheduled = arguments.target.run(async |seed| {
        let map = ClusterClient::from(seed.clone()).map().await?;
        if !map.format.has(Feature::BackupSchedule) {
            return Err(Failure::running(
                "a backup schedule needs all nodes to run this version: `meridian status` names the others",
            ));
        }
        let (mut schedule, encrypt) = options.applied_to(map.backups.schedule.as_ref())?;
        let nodes: Vec<&NodeInfo> =
            map.nodes.values().filter(|node| !map.is_decommissioned(node.id)).collect();
        let request = ProbeBackupsRequest {
            cluster: bytes_of_u128(map.cluster.0),
            destination: schedule.destination.clone(),
            probe: random::next_u64(),
            nodes: nodes.iter().map(|node| node.id.0).collect(),
            encrypt,
            ..ProbeBackupsRequest::default()
        };
        let mut probe = Probe { seed, nodes: &nodes, request };
        Box::pin(prepare(arguments, &map, &mut schedule, &mut probe))
            .await
            .map_err(|failure| failure.with_advice("the schedule is unchanged"))?;
        // The question may have waited for long, and the new schedule has the other options from before it.
        let unmarked =
            |map: &ClusterMap| map.backups.schedule.clone().map(|one| BackupSchedule { marker: None, ..one });
        if unmarked(&*ClusterClient::from(seed.clone()).map().await?) != unmarked(&map) {
            return Err(Failure::running(
                "another request has changed the schedule meanwhile: run the command again",
            ));
        }
        apply_change(seed, DatabaseChange::Backups(BackupChange::Schedule(Some(schedule.clone())))).await?;
        Ok((nodes.len(), schedule.key))
    });
    let (count, key) = Box::pin(scheduled).await?;
    output::print(&format!(
        "all {count} nodes can write, read, list and delete there; the first backup begins now\n"
    ))?;
    let key = key.map(|key| {
        format!("without the master key {key}, nothing can be restored: keep a copy outside the cluster\n")
    });
    output::print(&key.unwrap_or_default())
}

/// Says what the schedule means, asks before anything is lost, probes the destination, and fills in the key and the marker.
async fn prepare(
    arguments: &ScheduleArguments,
    map: &ClusterMap,
    schedule: &mut BackupSchedule,
    probe: &mut Probe<'_>,
) -> Result<(), Failure> {
    let before = map.backups.schedule.as_ref();
    let mut losses = losses(before, schedule, probe.request.encrypt);
    let same_place = before.filter(|before| before.destination == schedule.destination);
    if let Some(marker) = same_place.and_then(|before| before.marker) {
        probe.request.marker = marker;
        let answers = probe.on_all(ProbeStep::FindMarker).await?;
        let lacking = probe.nodes.iter().zip(answers).filter(|(_, answer)| answer.lacks_marker);
        let lacking: Vec<String> = lacking.map(|(node, _)| format!("node {}", node.id)).collect();
        let lost = format!("{} lacks its marker on {}", schedule.destination, abbreviate_list(&lacking));
        if lacking.is_empty() {
            schedule.marker = Some(marker);
        } else if lacking.len() < probe.nodes.len() {
            return Err(Failure::running(format!("{lost}: mount it there")));
        } else if arguments.options.destination.is_none() {
            return Err(Failure::running(format!(
                "{lost}: mount it, or name the DESTINATION to begin anew there"
            )));
        } else {
            losses.push(format!(
                "{lost}, so it is not mounted or was emptied: the backups and the archive begin anew"
            ));
        }
    }
    output::note(&format!("backups will go to {}", describe(&(&*schedule).into())));
    warn_of_objectives(map, schedule);
    losses.iter().for_each(|loss| output::note(&format!("warning: {loss}")));
    if !losses.is_empty() && !arguments.yes {
        // On a thread, so that Ctrl-C still ends the command.
        tokio::task::spawn_blocking(output::confirm).await.map_err(Failure::running)??;
    }
    schedule.key = probe.check_access().await?;
    if schedule.marker.is_none() && map.format.has(Feature::DestinationMarkers) {
        probe.request.marker = *schedule.marker.insert(random::next_u64());
        probe.on_all(ProbeStep::WriteMarker).await?;
    }
    Ok(())
}

/// The check of a destination by all nodes.
struct Probe<'p> {
    seed: &'p NodeClient,
    nodes: &'p [&'p NodeInfo],
    request: ProbeBackupsRequest,
}

impl Probe<'_> {
    /// Has all nodes take a step, and returns their answers in their order.
    async fn on_all(&self, step: ProbeStep) -> Result<Vec<ProbeBackupsResponse>, Failure> {
        let calls = self.nodes.iter().map(|node| async move {
            let request = ProbeBackupsRequest { node: node.id.0, step: step.into(), ..self.request.clone() };
            let call = |mut stub: AdminStub| async move { stub.probe_backups(request).await };
            let answer = async { self.seed.to(&node.address)?.call(PROBE_TIMEOUT + RPC_TIMEOUT, call).await };
            answer.await.map_err(|error| Failure::running(format!("node {}: {error}", node.id)))
        });
        join_all(calls).await.into_iter().collect()
    }

    /// Has all nodes write, read and delete. Returns the id of their backup key, if the request asks for it.
    async fn check_access(&self) -> Result<Option<String>, Failure> {
        let checked = async {
            self.on_all(ProbeStep::Write).await?;
            self.on_all(ProbeStep::Read).await
        };
        // The probes are deleted after a failure too.
        let answers = checked.await;
        let deleted = self.on_all(ProbeStep::Delete).await;
        let answers = answers.and_then(|answers| deleted.map(|_| answers))?;
        let keys: BTreeSet<String> = answers.into_iter().filter_map(|answer| answer.key).collect();
        if keys.len() > 1 {
            return Err(Failure::running(format!(
                "the nodes' backup_key_file begin with different keys: {}",
                Vec::from_iter(keys).join(", ")
            )));
        }
        Ok(keys.into_iter().next())
    }
}

/// Warns of objectives that a new schedule cannot meet.
fn warn_of_objectives(before: &ClusterMap, schedule: &BackupSchedule) {
    let every = Duration::from_millis(schedule.every_ms);
    let existing = before.databases.values().filter(|database| !database.dropped);
    let existing = existing.filter(|database| schedule.archive_ms.is_none() || database.limits.is_unarchived);
    let too_strict = existing.filter(|database| (1..=every.as_secs()).contains(&database.limits.rpo_seconds));
    let names: Vec<&str> = too_strict.map(|database| database.name.as_str()).collect();
    if !names.is_empty() {
        output::note(&format!("warning: this interval cannot meet the --rpo of {}", abbreviate_list(&names)));
    }
}

pub(super) async fn remove(target: &ClusterTarget) -> Result<(), Failure> {
    target.change(DatabaseChange::Backups(BackupChange::Schedule(None))).await?;
    output::print("no more backups are scheduled; the existing ones are kept\n")
}
