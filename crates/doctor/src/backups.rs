//! The checks of the scheduled backups and of the archive.

use std::collections::BTreeSet;

use super::{
    Evidence, Finding,
    Severity::{self, Critical, Warning},
};
use meridian_admin::status::{BackupProblem, BackupStatus, DatabaseBackups};

const REMEDY: &str =
    "`meridian backup status` has the details; check the destination, its credentials and its free space";
/// The evidence mentions a job that has run for longer.
const LONG_JOB_MS: u64 = 60_000;

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let status = &evidence.status.backups;
    // All other findings would follow from this one.
    if let Some(error) = &status.destination_error {
        let remedy = "mount or repair the destination; if its contents are gone, begin anew with `meridian backup schedule DESTINATION`";
        let finding = Finding::new("backup_failed", Critical, "backups", error, remedy);
        return vec![
            status.databases.iter().fold(finding, |finding, one| finding.affecting_database(&one.name)),
        ];
    }
    let is_explained = |database: &DatabaseBackups, problem: BackupProblem| {
        let copies_fail = status.error.is_some() || database.problems.contains(&BackupProblem::Failed);
        match problem {
            BackupProblem::Failed | BackupProblem::TooOld => copies_fail,
            BackupProblem::ArchiveLags => status.archive_error.is_some(),
            BackupProblem::RpoMissed => copies_fail || status.archive_error.is_some(),
            BackupProblem::DestinationLost | BackupProblem::TestFailed | BackupProblem::RtoMissed => false,
        }
    };
    let mut effects = Vec::new();
    let mut findings = Vec::new();
    for database in &status.databases {
        let (explained, own): (Vec<_>, Vec<_>) =
            database.problems.iter().partition(|problem| is_explained(database, **problem));
        effects.extend((!explained.is_empty()).then_some((database, explained)));
        let (old, failed): (Vec<_>, Vec<_>) = own.into_iter().partition(|problem| {
            matches!(problem, BackupProblem::TooOld | BackupProblem::RpoMissed | BackupProblem::ArchiveLags)
        });
        findings.extend(of_database(status, database, "backup_failed", &failed));
        findings.extend(of_database(status, database, "old_backup", &old));
    }
    failure(status, &effects).into_iter().chain(findings).collect()
}

/// The ids of the findings about archives whose lag is unknown, as without a leader.
pub(crate) fn unjudged(Evidence { poll, status, .. }: &Evidence<'_>) -> BTreeSet<String> {
    let records = poll.map.backups.databases.iter().filter(|(_, record)| record.is_archived);
    let archived: BTreeSet<&str> =
        records.filter_map(|(id, _)| Some(&*poll.map.databases.get(id)?.name)).collect();
    let unknown =
        status.backups.databases.iter().filter(|one| one.lag_ms.is_none() && archived.contains(&*one.name));
    unknown.map(|one| Finding::of_database("old_backup", Warning, &one.name, "", "").id).collect()
}

fn severity(problems: &[BackupProblem]) -> Severity {
    let is_at_risk =
        |problem: &BackupProblem| matches!(problem, BackupProblem::TooOld | BackupProblem::TestFailed);
    if problems.iter().any(is_at_risk) { Critical } else { Warning }
}

/// The one finding for all writes to the destination that fail, with the problems of databases that follow from it.
fn failure(status: &BackupStatus, effects: &[(&DatabaseBackups, Vec<BackupProblem>)]) -> Option<Finding> {
    let failed = effects.iter().find(|(_, problems)| problems.contains(&BackupProblem::Failed));
    let copy_error = failed.and_then(|(database, _)| database.error.as_ref()).or(status.error.as_ref());
    let archive = status.archive_error.as_ref().map(|error| format!("the archive: {error}"));
    let mut texts: Vec<String> = copy_error.cloned().into_iter().chain(archive).collect();
    let worst = effects.iter().min_by_key(|(_, problems)| severity(problems));
    texts.extend(
        worst.map(|(database, problems)| format!("{}: {}", database.name, describe_all(database, problems))),
    );
    let severity = worst.map_or(Warning, |(_, problems)| severity(problems));
    let finding = Finding::new("backup_failed", severity, "backups", texts.join("; "), REMEDY);
    (!texts.is_empty())
        .then(|| effects.iter().fold(finding, |finding, (one, _)| finding.affecting_database(&one.name)))
}

fn of_database(
    status: &BackupStatus,
    database: &DatabaseBackups,
    check: &'static str,
    problems: &[BackupProblem],
) -> Option<Finding> {
    let mut text = describe_all(database, problems);
    if let Some(job) = status.running.as_ref().filter(|job| job.elapsed_ms > LONG_JOB_MS) {
        text += &format!("; a backup has been running for {} s", job.elapsed_ms / 1000);
    }
    let remedy =
        if status.schedule.is_some() { REMEDY } else { "schedule backups with `meridian backup schedule`" };
    (!problems.is_empty())
        .then(|| Finding::of_database(check, severity(problems), &database.name, text, remedy))
}

fn describe_all(database: &DatabaseBackups, problems: &[BackupProblem]) -> String {
    problems.iter().map(|problem| describe(database, *problem)).collect::<Vec<_>>().join("; ")
}

fn describe(database: &DatabaseBackups, problem: BackupProblem) -> String {
    let seconds = |millis: Option<u64>| millis.unwrap_or(0) / 1000;
    let age = match database.backup {
        Some(_) => format!("its last good backup is {} s old", seconds(database.age_ms)),
        None => "it has no good backup".to_owned(),
    };
    match problem {
        BackupProblem::DestinationLost => "the destination of its backups is lost".to_owned(),
        BackupProblem::TooOld => age,
        BackupProblem::Failed => "its last backup has failed".to_owned(),
        BackupProblem::TestFailed => "its last backup has failed the restore test".to_owned(),
        BackupProblem::ArchiveLags => format!("its archive is {} s behind", seconds(database.lag_ms)),
        BackupProblem::RpoMissed => {
            format!(
                "it misses its recovery point objective of {} s ({age})",
                database.rpo_seconds.unwrap_or(0)
            )
        }
        BackupProblem::RtoMissed => {
            format!("it misses its recovery time objective of {} s", database.rto_seconds.unwrap_or(0))
        }
    }
}
