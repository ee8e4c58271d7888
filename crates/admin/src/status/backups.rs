//! Judges the scheduled backups and the archive from the cluster map and the meta leader's review, for
//! `backup status`, `meridian status` and the metrics.

use meridian_proto::admin::{Review, ShardArchive};
use meridian_topology::{
    BackupRecord, BackupSchedule, ClusterMap, Database, DatabaseId, RestorableRange, ShardId,
};
use schemars::JsonSchema;
use serde::Serialize;

/// The least time by which a backup may exceed the schedule's interval, for its copy and its test.
const GRACE_MS_MIN: u64 = 10 * 60_000;
/// An archive that is further behind than this lags.
const LAG_MS_MAX: u64 = 60_000;
/// The lag in a shard's report may be this old.
const REPORT_AGE_MS_MAX: u64 = 3000;

/// The state of the scheduled backups. Fields that end in `_ms` are durations or Unix times, in milliseconds.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct BackupStatus {
    /// `None` if no backups are scheduled.
    pub schedule: Option<ScheduleSummary>,
    /// The scheduled backup in progress.
    pub running: Option<RunningBackup>,
    /// The time until the next scheduled backup, if none is running.
    pub next_in_ms: Option<u64>,
    /// Why the last scheduled backup has failed as a whole, or why its pruning has.
    pub error: Option<String>,
    /// Why the destination is not the one that the backups went to, or cannot be reached.
    pub destination_error: Option<String>,
    /// The earlier destinations that still get the archive, until the new one has a backup.
    pub former_destinations: Vec<String>,
    /// Why uploads to the archive fail, for one of the shards whose uploads do.
    pub archive_error: Option<String>,
    /// The archive has a gap, and some database has no good backup since.
    pub archive_gap: bool,
    /// All databases. Without a schedule, only those with an objective.
    pub databases: Vec<DatabaseBackups>,
}

/// The backup schedule.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ScheduleSummary {
    /// A folder or `s3://BUCKET/PREFIX`.
    pub destination: String,
    /// The interval between backups.
    pub every_ms: u64,
    /// The time of day in UTC, as `HH:MM`.
    pub at: Option<String>,
    /// The retention, such as `7d,4w`.
    pub keep: String,
    /// The id of the backup key, if backups are encrypted.
    pub key: Option<String>,
    /// The archive's window, if changes are archived.
    pub archive_ms: Option<u64>,
}

impl From<&BackupSchedule> for ScheduleSummary {
    fn from(schedule: &BackupSchedule) -> ScheduleSummary {
        ScheduleSummary {
            destination: schedule.destination.clone(),
            every_ms: schedule.every_ms,
            at: schedule.at_ms.map(|at_ms| format!("{:02}:{:02}", at_ms / 3_600_000, at_ms / 60_000 % 60)),
            keep: schedule.keep.to_string(),
            key: schedule.key.clone(),
            archive_ms: schedule.archive_ms,
        }
    }
}

/// A scheduled backup in progress.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RunningBackup {
    /// Its number.
    pub job: u64,
    /// The node that does the work.
    pub node: u64,
    /// The time since it began.
    pub elapsed_ms: u64,
}

/// The backups of one database.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DatabaseBackups {
    /// The name of the database.
    pub name: String,
    /// The name of its last good backup: the newest that has passed the restore test.
    pub backup: Option<String>,
    /// The age of that backup's snapshot. Without one, the time for which the schedule has covered the database.
    pub age_ms: Option<u64>,
    /// The duration of that backup's test.
    pub test_ms: Option<u64>,
    /// The age of its oldest change that is not archived. `None` if it has no archive, or the meta leader has no report
    /// from one of its shards.
    pub lag_ms: Option<u64>,
    /// The first and the last time of the latest range without a gap to which it can be restored.
    pub restorable_ms: Option<[u64; 2]>,
    /// If a restore was filling the database at the end of that range, the last time before that restore. Later times
    /// are refused.
    pub last_open_ms: Option<u64>,
    /// Its archive has a gap after its last good backup.
    pub archive_gap: bool,
    /// The recovery point objective.
    pub rpo_seconds: Option<u64>,
    /// The recovery time objective.
    pub rto_seconds: Option<u64>,
    /// Empty if all is well.
    #[schemars(with = "Vec<String>")]
    pub problems: Vec<BackupProblem>,
    /// Why its last copy or test has failed.
    pub error: Option<String>,
}

/// A reason to look at a database's backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, Serialize)]
#[strum(serialize_all = "snake_case", const_into_str)]
#[serde(rename_all = "snake_case")]
pub enum BackupProblem {
    /// The destination lacks its marker or cannot be reached, so nothing is known to be restorable.
    DestinationLost,
    /// The last good backup is older than the interval allows.
    TooOld,
    /// The last attempt to copy the database has failed.
    Failed,
    /// The last copy has failed its restore test or was damaged since, or the archive before it has failed its test.
    TestFailed,
    /// The archive is more than a minute behind.
    ArchiveLags,
    /// The archive's lag, or else the age of the last good backup, exceeds the recovery point objective.
    RpoMissed,
    /// The last restore test took longer than the recovery time objective.
    RtoMissed,
}

impl BackupStatus {
    /// Shortens the list of databases to `limit` entries. Those with a problem come first.
    pub fn limit_databases(&mut self, limit: usize) {
        if self.databases.len() > limit {
            self.databases.sort_by_key(|database| database.problems.is_empty());
            self.databases.truncate(limit);
        }
    }

    /// The state at the Unix time `now_ms`.
    pub fn new(map: &ClusterMap, review: Option<&Review>, now_ms: u64) -> BackupStatus {
        let backups = &map.backups;
        let every_ms = backups.schedule.as_ref().map(|schedule| schedule.every_ms);
        let is_judged = |database: &Database| {
            every_ms.is_some()
                || backups.destination_error.is_some()
                || !backups.databases.is_empty()
                || database.limits.rpo_seconds.max(database.limits.rto_seconds) > 0
        };
        let existing = map.databases.iter().filter(|(_, database)| !database.dropped && is_judged(database));
        let archives = review.map_or(&[][..], |review| &review.archives);
        let archive_of = |shard: &ShardId| archives.iter().find(|archive| archive.shard == shard.0);
        // The map does not say which shards a database has left, and one of them may not have uploaded its last changes.
        let all_ms = uploaded_everywhere_ms(archives, now_ms);
        let databases = existing
            .map(|(id, database)| {
                let record = backups.databases.get(id);
                let reports: Option<Vec<_>> = record
                    .filter(|record| record.is_archived)
                    .and_then(|_| database.slots.shards().iter().map(archive_of).collect());
                let own_ms = reports.iter().flatten().map(|report| report.resolved_ms).min();
                let archive = ArchiveFacts {
                    lag_ms: reports.iter().flatten().map(|report| report.lag_ms).max(),
                    resolved_ms: own_ms
                        .map(|own_ms| if database.version > 1 { own_ms.min(all_ms) } else { own_ms }),
                    last_open_ms: reports.as_ref().and_then(|reports| last_open_ms(*id, database, reports)),
                    has_gap: record.is_some_and(|record| backups.has_gap(record)),
                };
                let mut found = DatabaseBackups::new(database, record.zip(every_ms), archive, now_ms);
                if backups.destination_error.is_some() {
                    (found.restorable_ms, found.last_open_ms) = (None, None);
                    found.problems.insert(0, BackupProblem::DestinationLost);
                }
                found
            })
            .filter(|database| every_ms.is_some() || !database.problems.is_empty());
        BackupStatus {
            schedule: backups.schedule.as_ref().map(ScheduleSummary::from),
            running: backups.running.map(|job| RunningBackup {
                job: job.number,
                node: job.node.0,
                elapsed_ms: now_ms.saturating_sub(job.begun_ms),
            }),
            next_in_ms: (every_ms.is_some() && backups.running.is_none())
                .then(|| map.backups.due_ms().saturating_sub(now_ms)),
            error: backups.error.clone(),
            destination_error: backups.destination_error.clone(),
            former_destinations: backups.former.iter().map(|one| one.schedule.destination.clone()).collect(),
            archive_error: archives.iter().find_map(|archive| archive.error.clone()),
            archive_gap: backups.databases.iter().any(|(_, record)| backups.has_gap(record)),
            databases: databases.collect(),
        }
    }
}

/// The last time before a restore of the database whose end is not archived; 0 if the reports do not tell it. `None`
/// without such a restore.
fn last_open_ms(id: DatabaseId, database: &Database, reports: &[&ShardArchive]) -> Option<u64> {
    let closed = reports.iter().flat_map(|report| &report.closed).filter(|closed| closed.database == id.0);
    closed.map(|closed| closed.last_open_ms).min().or(database.fence.is_closed().then_some(0))
}

/// A time up to which no shard has changes that are not uploaded.
fn uploaded_everywhere_ms(archives: &[ShardArchive], now_ms: u64) -> u64 {
    let uploaded_ms = |report: &ShardArchive| {
        report.resolved_ms.max(now_ms.saturating_sub(report.lag_ms.saturating_add(REPORT_AGE_MS_MAX)))
    };
    archives.iter().filter(|report| report.lag_ms > 0).map(uploaded_ms).min().unwrap_or(u64::MAX)
}

/// The state of one database's archive.
#[derive(Clone, Copy, Default)]
struct ArchiveFacts {
    lag_ms: Option<u64>,
    /// The time up to which all its shards have archived their changes.
    resolved_ms: Option<u64>,
    /// See [`last_open_ms`].
    last_open_ms: Option<u64>,
    /// Its last good backup may not roll forward to the present.
    has_gap: bool,
}

impl DatabaseBackups {
    /// The first and the last time of [`DatabaseBackups::restorable_ms`] at which no restore was filling the database.
    pub fn open_range_ms(&self) -> Option<[u64; 2]> {
        let [from_ms, until_ms] = self.restorable_ms?;
        Some([from_ms, self.last_open_ms.unwrap_or(until_ms)])
            .filter(|[from_ms, until_ms]| from_ms <= until_ms)
    }

    /// `scheduled` is the database's record and the schedule's interval.
    fn new(
        database: &Database,
        scheduled: Option<(&BackupRecord, u64)>,
        ArchiveFacts { lag_ms, resolved_ms, last_open_ms, has_gap }: ArchiveFacts,
        now_ms: u64,
    ) -> DatabaseBackups {
        let (record, every_ms) = scheduled.unzip();
        let tested = record.and_then(|record| record.tested.as_ref());
        // A time in the future comes from a wrong clock, and must not pass for a recent backup.
        let age_ms =
            record.map(|record| now_ms.abs_diff(tested.map_or(record.since_ms, |tested| tested.taken_ms)));
        let test_ms = tested.map(|tested| tested.test_ms);
        let copy_error = record.and_then(|record| record.copy_error.clone());
        let test_error = record.and_then(|record| record.test_error.clone());
        let test_error = test_error.or(tested.and_then(|tested| tested.archive_error.clone()));
        let restorable_ms = record.and_then(|record| record.restorable).and_then(|range| {
            let RestorableRange { from_ms, until_ms, is_growing } = range;
            let until_ms = until_ms.max(if is_growing && !has_gap { resolved_ms.unwrap_or(0) } else { 0 });
            (from_ms <= until_ms).then_some([from_ms, until_ms])
        });
        // The range of the last job or survey ends before a restore too.
        let examined_ms = record.and_then(|record| record.restorable).map(|range| range.until_ms);
        let last_open_ms =
            last_open_ms.zip(examined_ms).map(|(open_ms, examined_ms)| open_ms.max(examined_ms));
        let last_open_ms =
            last_open_ms.filter(|open_ms| restorable_ms.is_some_and(|[_, until_ms]| *open_ms < until_ms));
        let [rpo_seconds, rto_seconds] = [database.limits.rpo_seconds, database.limits.rto_seconds]
            .map(|seconds| (seconds > 0).then_some(seconds));
        let is_missed = |objective: Option<u64>, measured_ms: Option<u64>| {
            objective
                .is_some_and(|seconds| record.is_none() || measured_ms > Some(seconds.saturating_mul(1000)))
        };
        let rolls_forward =
            record.is_some_and(|record| record.is_archived && record.base_ms().is_some()) && !has_gap;
        let problems = [
            (
                BackupProblem::TooOld,
                age_ms > every_ms.map(|every_ms| every_ms + GRACE_MS_MIN.max(every_ms / 2)),
            ),
            (BackupProblem::Failed, copy_error.is_some()),
            (BackupProblem::TestFailed, test_error.is_some()),
            (BackupProblem::ArchiveLags, lag_ms > Some(LAG_MS_MAX)),
            (BackupProblem::RpoMissed, is_missed(rpo_seconds, if rolls_forward { lag_ms } else { age_ms })),
            (BackupProblem::RtoMissed, is_missed(rto_seconds, test_ms)),
        ];
        DatabaseBackups {
            name: database.name.clone(),
            backup: tested.map(|tested| tested.name.clone()),
            age_ms,
            test_ms,
            lag_ms,
            restorable_ms,
            last_open_ms,
            archive_gap: has_gap,
            rpo_seconds,
            rto_seconds,
            problems: problems
                .into_iter()
                .filter_map(|(problem, applies)| applies.then_some(problem))
                .collect(),
            error: copy_error.or(test_error),
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::admin::ClosedArchive;
    use meridian_topology::{DatabaseMode, Fence, ShardId, SlotMap, TestedBackup};

    use super::{BackupProblem::*, *};

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn with_an_unbroken_archive_the_objective_is_compared_with_its_lag() {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        database.limits.rpo_seconds = 30;
        let tested = Some(TestedBackup { name: String::new(), taken_ms: 0, test_ms: 1, archive_error: None });
        let record = BackupRecord { tested, is_archived: true, ..BackupRecord::default() };
        let problems = |lag_ms, has_gap| {
            let archive = ArchiveFacts { lag_ms: Some(lag_ms), has_gap, ..ArchiveFacts::default() };
            DatabaseBackups::new(&database, Some((&record, 24 * HOUR_MS)), archive, HOUR_MS).problems
        };
        assert_eq!(problems(30_000, false), []);
        assert_eq!(problems(30_001, false), [RpoMissed]);
        assert_eq!(problems(60_001, false), [ArchiveLags, RpoMissed]);
        assert_eq!(problems(0, true), [RpoMissed], "only the backup is left");
    }

    #[test]
    fn the_restorable_range_grows_with_the_archive_up_to_a_gap() {
        let database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        let range = |until_ms, is_growing, has_gap| {
            let restorable = Some(RestorableRange { from_ms: 10, until_ms, is_growing });
            let record = BackupRecord { restorable, ..BackupRecord::default() };
            let archive =
                ArchiveFacts { lag_ms: Some(0), resolved_ms: Some(30), last_open_ms: None, has_gap };
            DatabaseBackups::new(&database, Some((&record, HOUR_MS)), archive, 40).restorable_ms
        };
        assert_eq!(range(9, true, false), Some([10, 30]));
        assert_eq!([range(20, true, true), range(20, false, false)], [Some([10, 20]); 2]);
        assert_eq!(range(9, true, true), None);
    }

    #[test]
    fn the_range_ends_before_a_restore_until_its_end_is_archived() {
        let until_ms = |mode, closed: &[(u32, u64)]| {
            let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
            database.fence = Fence::new(mode, 5);
            let closed =
                closed.iter().map(|&(database, last_open_ms)| ClosedArchive { database, last_open_ms });
            let report = ShardArchive { closed: closed.collect(), ..ShardArchive::default() };
            let last_open_ms = last_open_ms(DatabaseId(1), &database, &[&report]);
            let archive = ArchiveFacts { resolved_ms: Some(30), last_open_ms, ..ArchiveFacts::default() };
            let restorable = Some(RestorableRange { from_ms: 1, until_ms: 10, is_growing: true });
            let record = BackupRecord { restorable, ..BackupRecord::default() };
            let found = DatabaseBackups::new(&database, Some((&record, HOUR_MS)), archive, 40);
            assert_eq!(found.restorable_ms, Some([1, 30]));
            found.open_range_ms().unwrap()[1]
        };
        for mode in [DatabaseMode::Open, DatabaseMode::Loading] {
            assert_eq!([until_ms(mode, &[(1, 20)]), until_ms(mode, &[(1, 40)])], [20, 30]);
        }
        assert_eq!(until_ms(DatabaseMode::Open, &[(2, 20)]), 30);
        assert_eq!(until_ms(DatabaseMode::Loading, &[]), 10);
    }

    #[test]
    fn the_range_of_a_moved_database_waits_for_the_shard_that_it_has_left() {
        let report = |shard, resolved_ms, lag_ms| ShardArchive {
            shard,
            resolved_ms,
            lag_ms,
            ..ShardArchive::default()
        };
        let until_ms = |version, left: ShardArchive| {
            let id = DatabaseId(1);
            let database = Database { version, ..Database::new("shop", SlotMap::spread(&[ShardId(2)])) };
            let mut map = ClusterMap { databases: [(id, database.into())].into(), ..ClusterMap::default() };
            let restorable = Some(RestorableRange { from_ms: 1, until_ms: 1, is_growing: true });
            let record = BackupRecord { restorable, is_archived: true, ..BackupRecord::default() };
            map.backups.databases.insert(id, record);
            map.backups.schedule = Some(BackupSchedule {
                destination: "/b".to_owned(),
                every_ms: HOUR_MS,
                at_ms: None,
                keep: "1d".parse().unwrap(),
                key: None,
                declines_key: false,
                archive_ms: Some(HOUR_MS),
                marker: None,
            });
            let review = Review { archives: vec![left, report(2, 90_000, 0)], ..Review::default() };
            BackupStatus::new(&map, Some(&review), 91_000).databases[0].restorable_ms.unwrap()[1]
        };
        assert_eq!(until_ms(2, report(1, 60_000, 30_000)), 60_000);
        assert_eq!(until_ms(2, report(1, 60_000, 0)), 90_000);
        assert_eq!(until_ms(1, report(1, 60_000, 30_000)), 90_000);
    }

    #[test]
    fn problems_go_by_the_last_good_backup() {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        let mut record = BackupRecord { since_ms: 100 * HOUR_MS, ..BackupRecord::default() };
        let problems = |database: &Database, record: &BackupRecord, hour: u64| {
            DatabaseBackups::new(
                database,
                Some((record, 24 * HOUR_MS)),
                ArchiveFacts::default(),
                hour * HOUR_MS,
            )
            .problems
        };
        assert_eq!(problems(&database, &record, 136), []);
        assert_eq!(problems(&database, &record, 137), [TooOld], "it never had a backup");
        record.tested = Some(TestedBackup {
            name: String::new(),
            taken_ms: 130 * HOUR_MS,
            test_ms: 5001,
            archive_error: None,
        });
        assert_eq!(problems(&database, &record, 137), []);
        assert_eq!(problems(&database, &record, 1), [TooOld], "its time is in the future");
        (database.limits.rpo_seconds, database.limits.rto_seconds) = (7 * 3600, 6);
        assert_eq!(problems(&database, &record, 137), []);
        (database.limits.rto_seconds, record.test_error) = (5, Some(String::new()));
        assert_eq!(problems(&database, &record, 138), [TestFailed, RpoMissed, RtoMissed]);
        assert_eq!(
            DatabaseBackups::new(&database, None, ArchiveFacts::default(), 0).problems,
            [RpoMissed, RtoMissed],
            "there is no schedule"
        );
    }
}
