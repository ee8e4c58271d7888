//! `meridian backup status`, and the lines on backups in `meridian status`.

use std::time::Duration;

use meridian_admin::{
    ClusterClient,
    status::{BackupProblem, BackupStatus, DatabaseBackups, ScheduleSummary},
};
use meridian_backup::format_time;
use meridian_command::quotes::printable;
use meridian_rt::clock::wall_ms;
use meridian_topology::Retention;

use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT},
    config::DurationSetting,
    failure::Failure,
    output::{self, abbreviate_list},
};

#[derive(Debug, clap::Args)]
pub(super) struct BackupStatusArguments {
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: &BackupStatusArguments) -> Result<(), Failure> {
    let status = arguments.target.run(async |seed| {
        let map = ClusterClient::from(seed.clone()).map().await?;
        // Only the meta leader knows the archive's lag.
        let review = match map.backups.archive_generation {
            0 => None,
            _ => seed.leader_members(RPC_TIMEOUT).await?.review,
        };
        Ok(BackupStatus::new(&map, review.as_ref(), wall_ms()))
    });
    let status = Box::pin(status).await?;
    let json = || serde_json::to_string(&status).map(|json| json + "\n").map_err(Failure::running);
    output::print(&if arguments.json { json()? } else { text(&status) })?;
    match problems(&status) {
        Some(problems) => Err(Failure::running(problems)),
        None if status.schedule.is_none() => Err(Failure::running(NO_SCHEDULE)),
        None => Ok(()),
    }
}

const NO_SCHEDULE: &str = "no backups are scheduled";

/// The paragraph of `meridian status`. Empty without a schedule or an objective.
pub(crate) fn summary(status: &BackupStatus) -> String {
    let line = match (&status.schedule, problems(status)) {
        (_, Some(problems)) => format!("warning: {problems}. See `meridian backup status`"),
        (Some(schedule), None) => {
            let lag_ms = status.databases.iter().filter_map(|database| database.lag_ms).max();
            let lag = lag_ms
                .map(|ms| format!("; the archive is {} behind", output::age(Duration::from_millis(ms))));
            format!("backups go to {}{}", describe(schedule), lag.unwrap_or_default())
        }
        (None, None) => return String::new(),
    };
    format!("\n{}\n", printable(line.as_bytes()))
}

/// All problems in one line, if there are any.
fn problems(status: &BackupStatus) -> Option<String> {
    // All other problems would follow from this one.
    if let Some(error) = &status.destination_error {
        return Some(format!(
            "the destination of backups is lost: {error}; bring it back, or begin anew with `meridian backup schedule DESTINATION`"
        ));
    }
    let affected = status.databases.iter().filter(|database| !database.problems.is_empty());
    let affected: Vec<String> =
        affected.map(|database| format!("{} ({})", database.name, state(database))).collect();
    let parts = [
        (status.schedule.is_none() && !affected.is_empty()).then(|| NO_SCHEDULE.to_owned()),
        status.error.as_ref().map(|error| format!("the last scheduled backup has failed: {error}")),
        status.archive_error.as_ref().map(|error| format!("changes cannot be archived: {error}")),
        status.archive_gap.then(|| "the archive has a gap, and no backup has been made since".to_owned()),
        (!affected.is_empty()).then(|| format!("backups have problems: {}", abbreviate_list(&affected))),
    ];
    parts.into_iter().flatten().reduce(|line, part| format!("{line}; {part}"))
}

/// The schedule in one line. Units are spelled out, because `m` means months in `--keep` and minutes elsewhere.
pub(crate) fn describe(
    ScheduleSummary { destination, every_ms, at, keep, key, archive_ms }: &ScheduleSummary,
) -> String {
    let at = at.as_ref().map(|at| format!(" at {at} UTC")).unwrap_or_default();
    let key = key.as_ref().map(|key| format!(", encrypted with the backup key {key}")).unwrap_or_default();
    let duration = |ms| DurationSetting(Duration::from_millis(ms)).in_words();
    let keep = keep.parse().map_or(keep.clone(), Retention::in_words);
    let archive = archive_ms.map(|ms| format!(", and {} of changes", duration(ms))).unwrap_or_default();
    format!("{destination} every {}{at}, keeping {keep}{archive}{key}", duration(*every_ms))
}

fn state(database: &DatabaseBackups) -> String {
    let words = database.problems.iter().map(|problem| match problem {
        BackupProblem::DestinationLost => "destination lost",
        BackupProblem::TooOld => "too old",
        BackupProblem::Failed => "failed",
        BackupProblem::TestFailed => "test failed",
        BackupProblem::ArchiveLags => "archive lags",
        BackupProblem::RpoMissed => "RPO missed",
        BackupProblem::RtoMissed => "RTO missed",
    });
    let has_gap = database.archive_gap && (database.backup.is_some() || database.restorable_ms.is_some());
    match words.chain(has_gap.then_some("gap")).collect::<Vec<_>>().as_slice() {
        [] if database.backup.is_none() && database.open_range_ms().is_none() => "waiting".to_owned(),
        [] => "ok".to_owned(),
        words => words.join(", "),
    }
}

fn text(status: &BackupStatus) -> String {
    let Some(schedule) = &status.schedule else { return String::new() };
    let age = |ms: u64| output::age(Duration::from_millis(ms));
    let job = match &status.running {
        Some(job) => format!("node {} has been making a backup for {}", job.node, age(job.elapsed_ms)),
        None => format!("the next backup begins in {}", age(status.next_in_ms.unwrap_or(0))),
    };
    let mut table = output::table([
        "DATABASE",
        "LAST GOOD BACKUP",
        "AGE",
        "CAN BE RESTORED TO",
        "LAG",
        "RPO",
        "TEST TOOK",
        "RTO",
        "STATE",
    ]);
    for database in &status.databases {
        let objective = |seconds: Option<u64>| {
            seconds.map(|seconds| DurationSetting(Duration::from_secs(seconds)).to_string())
        };
        let cells = [
            Some(database.name.clone()),
            database.backup.clone(),
            if database.backup.is_some() { database.age_ms.map(age) } else { None },
            database.open_range_ms().map(|range| range.map(format_time).join(" to ")),
            database.lag_ms.map(age),
            objective(database.rpo_seconds),
            database.test_ms.map(|ms| if ms < 10_000 { format!("{ms}ms") } else { age(ms) }),
            objective(database.rto_seconds),
            Some(state(database)),
        ];
        table.push_record(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
    }
    let errors = status.databases.iter().filter_map(|database| {
        Some(format!("\n{}: {}\n", database.name, printable(database.error.as_ref()?.as_bytes())))
    });
    let schedule = printable(describe(schedule).as_bytes());
    let former = status.former_destinations.iter().map(|name| {
        format!(
            "{} also gets the archive, until it has all changes up to the first backup\n",
            printable(name.as_bytes())
        )
    });
    let former: String = former.collect();
    format!("{schedule}\n{former}{job}\n\n{}{}", output::columns(table), errors.collect::<String>())
}
