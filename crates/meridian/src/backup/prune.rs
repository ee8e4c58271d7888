//! `meridian backup prune`: deletes the backups and segments that the cluster's schedule does not keep, or lists them.

use meridian_admin::ClusterClient;
use meridian_backup::{BackupReporter, BackupStore, Pruned};
use serde_json::json;

use super::RETRY_TIMEOUT;
use crate::{cluster::target::ClusterTarget, failure::Failure, output};

#[derive(Debug, clap::Args)]
pub(super) struct PruneArguments {
    /// Delete nothing; list the backups, and count the segments of the archive, that would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: &PruneArguments, reporter: BackupReporter) -> Result<(), Failure> {
    let map = arguments.target.run(async |seed| Ok(ClusterClient::from(seed.clone()).map().await?)).await?;
    let schedule =
        map.backups.schedule.as_ref().ok_or_else(|| Failure::running("no backups are scheduled"))?;
    let variables = super::secrets::variables(&schedule.destination, &arguments.target)?;
    let store = BackupStore::open_with(&schedule.destination, variables, RETRY_TIMEOUT, reporter)?
        .expecting(schedule.marker);
    let pruned = Box::pin(meridian_backup::prune(&store, &map, arguments.dry_run)).await?;
    let error = pruned.error();
    let Pruned { backups, segments, .. } = pruned;
    let verb = if arguments.dry_run { "would delete" } else { "deleted" };
    let text = if arguments.json {
        format!("{}\n", json!({ "dry_run": arguments.dry_run, "backups": backups, "segments": segments }))
    } else {
        let segments = (segments > 0).then(|| format!("{segments} segments of the archive"));
        backups.into_iter().chain(segments).map(|name| format!("{verb} {name}\n")).collect()
    };
    output::print(if text.is_empty() && error.is_none() { "nothing to delete\n" } else { &text })?;
    error.map_or(Ok(()), |error| Err(Failure::running(error)))
}
