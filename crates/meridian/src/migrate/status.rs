//! `meridian migrate status`.

use meridian_admin::{ClusterClient, status::MigrationSummary};
use meridian_rt::clock::wall_ms;
use meridian_topology::LiveStep;

use crate::{cluster::target::ClusterTarget, failure::Failure, output, process};

#[derive(Debug, clap::Args)]
pub(super) struct StatusArguments {
    /// Name of the database. Defaults to all that have a migration
    name: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON: an object for a named database, and otherwise an array
    #[arg(long)]
    json: bool,
}

pub(super) fn run(StatusArguments { name, target, json }: &StatusArguments) -> Result<(), Failure> {
    let map =
        process::run_client(target.run(async |seed| Ok(ClusterClient::from(seed.clone()).map().await?)))?;
    let mut migrations = MigrationSummary::all(&map, wall_ms());
    let as_json = match name {
        Some(name) => {
            migrations.retain(|migration| migration.database == *name);
            let missing = || Failure::running(format!("there is no migration of a database \"{name}\""));
            serde_json::to_string(migrations.first().ok_or_else(missing)?)
        }
        None => serde_json::to_string(&migrations),
    };
    output::print(&if *json { as_json.map_err(Failure::running)? + "\n" } else { text(&migrations) })?;
    match migrations.iter().find_map(|migration| Some((&migration.database, migration.problem.as_ref()?))) {
        Some((database, problem)) => {
            Err(Failure::running(format!("the migration of {database} does not advance: {problem}")))
        }
        None => Ok(()),
    }
}

fn text(migrations: &[MigrationSummary]) -> String {
    if migrations.is_empty() {
        return "no database is being migrated\n".to_owned();
    }
    let mut table = output::table(["DATABASE", "SOURCE", "METHOD", "STEP", "PROGRESS"]);
    for one in migrations {
        let progress = describe(
            &one.step,
            [one.copied_keys, one.source_keys],
            one.lag_bytes,
            one.lag_ms,
            one.stale_keys,
        );
        table.push_record([&one.database, &one.source, &one.method, &one.step, &progress]);
    }
    output::columns(table)
}

/// The figures that matter at a step.
pub(super) fn describe(
    step: &str,
    [copied_keys, source_keys]: [u64; 2],
    lag_bytes: u64,
    lag_ms: u64,
    stale_keys: Option<u64>,
) -> String {
    if step == LiveStep::Copying.to_string() {
        format!("{copied_keys} of {source_keys} keys")
    } else if step == LiveStep::RolledBack.to_string() {
        "-".to_owned()
    } else {
        let stale =
            stale_keys.filter(|keys| *keys > 0).map(|keys| format!(", stale keys at the source: {keys}"));
        format!("lag {lag_ms} ms ({}){}", output::size(lag_bytes), stale.unwrap_or_default())
    }
}
