//! `meridian backup schedule` and `unschedule`. A schedule is recorded only after every node has probed its destination.

mod options;

use meridian_admin::ClusterClient;
use meridian_topology::{BackupChange, DatabaseChange};

use super::status::describe;
use crate::{
    cluster::target::{ClusterTarget, note_unconfirmed},
    consent::Consent,
    failure::Failure,
    output,
};
use options::ScheduleOptions;

#[derive(Debug, clap::Args)]
pub(super) struct ScheduleArguments {
    #[command(flatten)]
    options: ScheduleOptions,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(super) async fn set(arguments: &ScheduleArguments) -> Result<(), Failure> {
    let change = arguments.options.change();
    if change.destination.is_some() && change.every_ms.is_some() {
        // A slip is reported even if no node answers.
        change.applied_to(None).map_err(Failure::usage)?;
    }
    let unchanged = |failure: Failure| failure.with_advice("the schedule is unchanged");
    let scheduled = arguments.target.run(async |seed| {
        let cluster = ClusterClient::from(seed.clone());
        let map = cluster.map().await?;
        change.applied_to(map.backups.schedule.as_ref()).map_err(Failure::usage)?;
        let mut plan =
            cluster.plan_schedule(&map, &change).await.map_err(|error| unchanged(Failure::running(error)))?;
        output::note(&format!("backups will go to {}", describe(&(&plan.schedule).into())));
        plan.warnings.iter().for_each(|line| output::note(&format!("warning: {line}")));
        if !plan.losses.is_empty() {
            arguments.consent.confirm_async(plan.losses.join("; ")).await.map_err(unchanged)?;
        }
        let count = cluster
            .probe_schedule(&map, &mut plan)
            .await
            .map_err(|error| unchanged(Failure::running(error)))?;
        note_unconfirmed(&cluster.record_schedule(&map, &plan).await?);
        Ok((count, plan.schedule.key))
    });
    let (count, key) = Box::pin(scheduled).await?;
    output::print(&format!(
        "all {count} nodes can write, read, list and delete there; the first backup begins now\n"
    ))?;
    let key = key.map(|key| {
        format!("without the backup key {key}, nothing can be restored: keep a copy outside the cluster\n")
    });
    output::print(&key.unwrap_or_default())
}

pub(super) async fn remove(target: &ClusterTarget) -> Result<(), Failure> {
    target.change(DatabaseChange::Backups(BackupChange::Schedule(None))).await?;
    output::print("no more backups are scheduled; the existing ones are kept\n")
}
