//! Defines the backup schedule, and the state of its jobs in the cluster map.
//!
//! At most one job runs. It has a number, and the outcome of any other job is ignored. All times are Unix milliseconds.

mod handover;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeInclusive,
    str::FromStr,
};

use crate::{ClusterMap, Database, DatabaseId, Feature, Format, IdMap, NodeId, ShardId};
pub use handover::FormerDestination;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const INTERVALS_MS: RangeInclusive<u64> = 1000..=366 * DAY_MS;
const DESTINATION_BYTES_MAX: usize = 2048;
/// The map keeps at most this many characters of an error or a name.
const TEXT_CHARS_MAX: usize = 300;
/// The delay after a failed job. It doubles with every further failure, up to an hour.
const RETRY_MS: u64 = 4000;
/// A job that only makes a base for the archive waits for this many times the duration of the last job.
const REST_FACTOR: u64 = 3;

/// Why a change of the backup schedule was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupChangeError {
    /// The destination would mean something else on each node, or is too long.
    #[error(
        "the destination must be an absolute path or s3://BUCKET/PREFIX, of at most {DESTINATION_BYTES_MAX} bytes"
    )]
    Destination,
    /// The interval is out of range.
    #[error("the interval must be between 1s and 366d")]
    Interval,
    /// The time of day is invalid, or the interval would not meet it again.
    #[error("a time of day needs an interval that divides 24h, or is a number of days")]
    TimeOfDay,
    /// The retention is malformed or out of range.
    #[error(
        "write how many hourly, daily, weekly and monthly backups to keep, each once and from 1 to 1000, like 24h,7d,4w,12m"
    )]
    Retention,
    /// The id of the master key is too long.
    #[error("the id of the backup key is invalid")]
    Key,
    /// The archive's window is out of range.
    #[error("the archive must reach back between 1s and 366d")]
    Window,
    /// The job was planned from an earlier map.
    #[error("the scheduled backup is no longer due")]
    NotDue,
}

/// How many hourly, daily, weekly and monthly backups pruning keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention(pub [u32; 4]);

impl Retention {
    const UNITS: [char; 4] = ['h', 'd', 'w', 'm'];
    const PERIODS_MS: [u64; 4] = [HOUR_MS, DAY_MS, 7 * DAY_MS, 31 * DAY_MS];
    const COUNT_MAX: u32 = 1000;

    /// The time that the finest unit in use covers: seven days for `7d,4w`.
    pub fn finest_span_ms(self) -> u64 {
        let spans = self.0.into_iter().zip(Self::PERIODS_MS);
        spans.map(|(count, period)| u64::from(count) * period).find(|span| *span > 0).unwrap_or(0)
    }

    /// The counts with their units spelled out: `7 daily and 12 monthly backups`.
    pub fn in_words(self) -> String {
        let used =
            self.0.into_iter().zip(["hourly", "daily", "weekly", "monthly"]).filter(|(count, _)| *count > 0);
        let mut parts: Vec<String> = used.map(|(count, unit)| format!("{count} {unit}")).collect();
        let last = parts.pop().unwrap_or_default();
        let list = if parts.is_empty() { last } else { format!("{} and {last}", parts.join(", ")) };
        format!("{list} {}", if self.0.iter().sum::<u32>() == 1 { "backup" } else { "backups" })
    }

    fn is_valid(self) -> bool {
        self != Retention::default() && self.0.iter().all(|count| *count <= Self::COUNT_MAX)
    }
}

impl FromStr for Retention {
    type Err = BackupChangeError;

    fn from_str(text: &str) -> Result<Retention, BackupChangeError> {
        let mut keep = Retention::default();
        for part in text.split(',').map(str::trim) {
            let part = if part.ends_with("mo") { &part[..part.len() - 1] } else { part };
            let count_of = |unit| part.strip_suffix(unit)?.parse::<u32>().ok().filter(|count| *count > 0);
            match keep.0.iter_mut().zip(Self::UNITS).find_map(|(kept, unit)| Some((kept, count_of(unit)?))) {
                Some((kept, count)) if *kept == 0 => *kept = count,
                _ => return Err(BackupChangeError::Retention),
            }
        }
        if keep.is_valid() { Ok(keep) } else { Err(BackupChangeError::Retention) }
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used = self.0.into_iter().zip(Self::UNITS).filter(|(count, _)| *count > 0);
        f.write_str(&used.map(|(count, unit)| format!("{count}{unit}")).collect::<Vec<_>>().join(","))
    }
}

/// Whether a destination means the same on every node, and fits into the map.
pub(crate) fn is_destination(text: &str) -> bool {
    (text.starts_with('/') || text.starts_with("s3://")) && text.len() <= DESTINATION_BYTES_MAX
}

/// When and where the cluster backs up its databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSchedule {
    /// An absolute path that all nodes share, or `s3://BUCKET/PREFIX`.
    pub destination: String,
    /// The interval between the starts of two jobs.
    pub every_ms: u64,
    /// A time of day at which a job starts, in milliseconds since midnight UTC.
    pub at_ms: Option<u64>,
    /// The backups that pruning keeps.
    pub keep: Retention,
    /// Set if backups are encrypted: the id of the master key that a node must have to make them.
    pub key: Option<String>,
    /// An option has turned encryption off. Any other schedule gets a key once the nodes have one.
    pub declines_key: bool,
    /// Set if changes are archived: how far back a database can be restored to any time.
    pub archive_ms: Option<u64>,
    /// The random id in the name of the object that identifies the destination. A schedule without one gets it with its
    /// first [`DestinationCheck`].
    pub marker: Option<u64>,
}

impl BackupSchedule {
    /// Checks the ranges of all fields.
    ///
    /// # Errors
    /// Names the first invalid field.
    pub fn check(&self) -> Result<(), BackupChangeError> {
        let BackupSchedule { destination, every_ms, at_ms, keep, key, .. } = self;
        let fits_days = DAY_MS.is_multiple_of(*every_ms) || every_ms.is_multiple_of(DAY_MS);
        if !is_destination(destination) {
            Err(BackupChangeError::Destination)
        } else if !INTERVALS_MS.contains(every_ms) {
            Err(BackupChangeError::Interval)
        } else if at_ms.is_some_and(|at_ms| at_ms >= DAY_MS || !fits_days) {
            Err(BackupChangeError::TimeOfDay)
        } else if self.archive_ms.is_some_and(|window_ms| !INTERVALS_MS.contains(&window_ms)) {
            Err(BackupChangeError::Window)
        } else if !keep.is_valid() {
            Err(BackupChangeError::Retention)
        } else if key.as_ref().is_some_and(|key| key.len() > TEXT_CHARS_MAX) {
            Err(BackupChangeError::Key)
        } else {
            Ok(())
        }
    }

    /// Whether both name the same place, and it has not been marked anew.
    pub fn has_destination_of(&self, other: &BackupSchedule) -> bool {
        self.destination == other.destination
            && self.marker.zip(other.marker).is_none_or(|(one, other)| one == other)
    }

    /// When the job is due that follows one that began at `begun_ms`: later, by one interval at most.
    fn next_after(&self, begun_ms: u64) -> u64 {
        let next_ms = begun_ms.saturating_add(self.every_ms);
        self.at_ms.map_or(next_ms, |at_ms| next_ms - (next_ms - at_ms % self.every_ms) % self.every_ms)
    }
}

/// One run of the schedule, on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupJob {
    /// Grows by one with every job of the cluster.
    pub number: u64,
    /// The node that does the work.
    pub node: NodeId,
    /// The [generation](crate::NodeInfo::generation) of that node. A restarted node never resumes a job.
    pub generation: u64,
    /// When the meta leader assigned the job, in cluster time.
    pub begun_ms: u64,
}

/// A copy of a database that has passed its restore test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestedBackup {
    /// The name of the backup that has it.
    pub name: String,
    /// The time of its snapshot.
    pub taken_ms: u64,
    /// The duration of the test.
    pub test_ms: u64,
    /// Why the previous backup and the archive since have not given this copy. The copy itself is good.
    pub archive_error: Option<String>,
}

/// The latest times without a gap to which a database can be restored, as a job has found them at the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorableRange {
    /// The first time.
    pub from_ms: u64,
    /// The last time. It is before the first if no segment had followed the backup yet.
    pub until_ms: u64,
    /// Whether later segments extend the range.
    pub is_growing: bool,
}

/// The outcome of a job for one database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupResult {
    /// The database was copied, and the copy has passed its test.
    Tested(TestedBackup),
    /// The database was not copied, for this reason.
    CopyFailed(String),
    /// The copy has not passed its test, for this reason.
    TestFailed(String),
}

/// The outcome of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupOutcome {
    /// The job's number.
    pub job: u64,
    /// Empty if the job has failed as a whole.
    pub databases: BTreeMap<DatabaseId, BackupResult>,
    /// The ranges that are left after pruning; empty if that has failed.
    pub ranges: BTreeMap<DatabaseId, RestorableRange>,
    /// Why the job has failed as a whole, or why pruning has.
    pub error: Option<String>,
    /// The job has copied [only some databases](Backups::only_due), and does not replace a job of the schedule.
    pub is_extra: bool,
}

impl BackupOutcome {
    /// Shortens the errors as the map would, so that the outcome for every database fits into one message.
    pub fn shorten(&mut self) {
        for result in self.databases.values_mut() {
            if let BackupResult::CopyFailed(error)
            | BackupResult::TestFailed(error)
            | BackupResult::Tested(TestedBackup { archive_error: Some(error), .. }) = result
            {
                *error = bounded(error);
            }
        }
    }
}

/// Whether the destination has its marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DestinationCheck {
    /// The destination that was checked.
    pub destination: String,
    /// The schedule's marker, or the one that was just written because the schedule has none.
    pub marker: Option<u64>,
    /// Why the destination cannot be used.
    pub error: Option<String>,
}

/// The contents of the destination between two jobs, where they differ from the records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DestinationSurvey {
    /// The number of the job that it has followed.
    pub job: u64,
    /// The new ranges; `None` for a database that has none left.
    pub ranges: BTreeMap<DatabaseId, Option<RestorableRange>>,
    /// The databases whose last good backup is no longer intact, each with the reason.
    pub lost: BTreeMap<DatabaseId, String>,
}

/// The empty state in which a database was created. Its archive starts from there, until it has a backup. Archives store
/// it as JSON, under the names of its fields.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Creation {
    /// In cluster time.
    pub time_ms: u64,
    /// The shards over which its slots were [spread](crate::SlotMap::spread), in their order.
    pub shards: Vec<ShardId>,
    /// A restore has created it.
    pub is_closed: bool,
    /// Whether its changes were archived from then on.
    pub is_archived: bool,
}

impl Creation {
    fn of(database: &Database, time_ms: u64) -> Creation {
        Creation {
            time_ms,
            shards: database.slots.ranges().iter().map(|(_, shard)| *shard).collect(),
            is_closed: database.fence.is_closed(),
            is_archived: !database.limits.is_unarchived,
        }
    }
}

/// The state of one database's scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupRecord {
    /// Since when the schedule has covered the database.
    pub since_ms: u64,
    /// Its last good backup.
    pub tested: Option<TestedBackup>,
    /// Why the last attempt to copy it has failed.
    pub copy_error: Option<String>,
    /// Why its last copy has failed the restore test.
    pub test_error: Option<String>,
    /// Whether its changes are archived.
    pub is_archived: bool,
    /// Its range in the archive, as of the last job that has made a backup, or of a survey since.
    pub restorable: Option<RestorableRange>,
    /// When one of its shards has last reported lost writes, which leave a gap in its archive.
    pub loss_ms: Option<u64>,
    /// Set if it was created while the cluster had an archive, until its first good backup.
    pub creation: Option<Creation>,
}

impl BackupRecord {
    /// The time of the newest state from which its archive starts, if there is one.
    pub fn base_ms(&self) -> Option<u64> {
        let created = self.creation.as_ref().filter(|creation| creation.is_archived);
        self.tested.as_ref().map(|tested| tested.taken_ms).or(created.map(|creation| creation.time_ms))
    }

    /// Whether lost writes have left a gap in its archive since its base.
    pub fn has_lost_writes(&self) -> bool {
        self.is_archived && self.loss_ms > self.base_ms()
    }
}

/// The schedule and the state of its jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// Without a schedule, all other fields but `last_job` are empty.
    pub schedule: Option<BackupSchedule>,
    /// The number of the newest job.
    pub last_job: u64,
    /// The job in progress.
    pub running: Option<BackupJob>,
    /// When the next job is due by the schedule, or as a retry.
    pub next_ms: u64,
    /// The number of consecutive jobs that have failed for at least one database.
    pub failures: u32,
    /// The [error](BackupOutcome::error) of the last job.
    pub error: Option<String>,
    /// A record for every database that is not dropped.
    pub databases: IdMap<DatabaseId, BackupRecord>,
    /// The epoch in which the archive was switched on or changed its destination; 0 without an archive.
    pub archive_generation: u64,
    /// The archive of some database has no backup to start from, or replicas were repaired, and no job has begun since.
    pub needs_base: bool,
    /// The earliest time for a job that is due only because of `needs_base`.
    pub rested_ms: u64,
    /// When a shard has last reported a gap in the archive.
    pub gap_ms: Option<u64>,
    /// The jobs up to this number copy all databases. Always 0 without a marker.
    pub whole_job: u64,
    /// Why the last check has not found the destination's marker.
    pub destination_error: Option<String>,
    /// The earlier destinations that still get the archive.
    pub former: Vec<FormerDestination>,
}

/// A change of [`Backups`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupChange {
    /// Replaces or removes the schedule. A running job is abandoned, and a new one is due at once.
    Schedule(Option<BackupSchedule>),
    /// Like `Schedule`, but the archive also goes on in the previous destination. Like `Release`.
    HandOver(BackupSchedule),
    /// Ends the archive in the [former destination](FormerDestination) of this name, if there is one.
    Release(String),
    /// Assigns the next job.
    Begin(BackupJob),
    /// Ends the running job. Ignored for any other.
    End(BackupOutcome),
    /// Notes that a shard's archive has a gap, and asks for a job. Ignored without an archive.
    Gap,
    /// Like `Gap`, after a divergence of replicas, but asks for a job also without an archive.
    Repair,
    /// Records a check. Ignored for any other destination than the schedule's.
    Check(DestinationCheck),
    /// Records a survey, and asks for a job if something is lost. Ignored once another job has begun.
    Survey(DestinationSurvey),
}

/// The first `chars` characters of a text.
pub(crate) fn cut(text: &str, chars: usize) -> String {
    text.chars().take(chars).collect()
}

fn bounded(text: &str) -> String {
    cut(text, TEXT_CHARS_MAX)
}

impl Backups {
    /// Applies a change that was proposed at `time_ms`.
    ///
    /// # Errors
    /// If a schedule is invalid, or a job is not the next. Nothing has changed then.
    pub fn change(&mut self, change: BackupChange, time_ms: u64) -> Result<(), BackupChangeError> {
        match change {
            BackupChange::Schedule(schedule) => self.set_schedule(schedule)?,
            BackupChange::HandOver(schedule) => self.hand_over(schedule)?,
            BackupChange::Release(name) => self.former.retain(|one| one.schedule.destination != name),
            BackupChange::Begin(job) => {
                if self.schedule.is_none() || self.running.is_some() || job.number != self.last_job + 1 {
                    return Err(BackupChangeError::NotDue);
                }
                (self.last_job, self.running, self.needs_base) = (job.number, Some(job), false);
            }
            BackupChange::End(outcome) => self.end(outcome, time_ms),
            BackupChange::Gap => self.note_gap(time_ms),
            BackupChange::Repair if self.schedule.is_none() => {}
            BackupChange::Repair => {
                self.note_gap(time_ms);
                self.request_whole_job();
            }
            BackupChange::Check(check) => self.note_check(check),
            BackupChange::Survey(survey) => self.note_survey(survey, time_ms),
        }
        Ok(())
    }

    fn set_schedule(&mut self, mut schedule: Option<BackupSchedule>) -> Result<(), BackupChangeError> {
        schedule.as_ref().map_or(Ok(()), BackupSchedule::check)?;
        let Backups { schedule: before, last_job, databases, archive_generation, gap_ms, former, .. } =
            std::mem::take(self);
        if let Some((before, after)) = before.as_ref().zip(schedule.as_mut())
            && before.has_destination_of(after)
        {
            // The command of an earlier version knows no marker.
            (self.databases, after.marker) = (databases, after.marker.or(before.marker));
            if after.archive_ms.is_some() {
                (self.archive_generation, self.gap_ms, self.former) = (archive_generation, gap_ms, former);
            }
        }
        (self.schedule, self.last_job) = (schedule, last_job);
        Ok(())
    }

    /// Notes a gap in the archive, if there is one.
    pub fn note_gap(&mut self, time_ms: u64) {
        if self.archive_generation != 0 {
            self.gap_ms = Some(time_ms);
            self.request_base();
        }
    }

    /// Notes a gap in the archives of the `databases` of a shard that has lost writes.
    pub fn note_loss(&mut self, databases: impl Iterator<Item = DatabaseId>, time_ms: u64, format: Format) {
        if self.archive_generation == 0 {
            return;
        }
        for id in databases {
            if let Some(record) = self.databases.get_mut(&id) {
                record.loss_ms = Some(time_ms);
                self.needs_base |= record.is_archived;
            }
        }
        // A survey finds the gap of a database that has left the shard since its last upload.
        if !format.has(Feature::ExtraBackups) {
            self.request_base();
        }
    }

    /// The databases that the running job must copy, if it is due only because of lost writes: those whose archive has no
    /// base. `None` if it must copy all.
    pub fn only_due(&self) -> Option<BTreeSet<DatabaseId>> {
        let (schedule, job) = self.schedule.as_ref().zip(self.running)?;
        let is_early = (1..=schedule.every_ms).contains(&self.next_ms.saturating_sub(job.begun_ms));
        let is_extra = is_early
            && schedule.marker.is_some()
            && self.failures == 0
            && job.number > self.whole_job
            && self.databases.values().any(BackupRecord::has_lost_writes);
        let lacks_base = |record: &BackupRecord| {
            self.has_gap(record)
                || record.is_archived && !record.restorable.is_some_and(|range| range.is_growing)
        };
        let due: BTreeSet<DatabaseId> =
            self.databases.iter().filter(|(_, record)| lacks_base(record)).map(|(id, _)| *id).collect();
        (is_extra && due.len() < self.databases.len()).then_some(due)
    }

    /// Makes a backup of all databases due, as a new base for the archive, if there is one.
    pub fn request_base(&mut self) {
        if self.archive_generation != 0 {
            self.request_whole_job();
        }
    }

    fn request_whole_job(&mut self) {
        self.needs_base = true;
        if self.schedule.as_ref().is_some_and(|schedule| schedule.marker.is_some()) {
            self.whole_job = self.last_job + 1;
        }
    }

    /// Whether a database's archive has a gap after its last good backup.
    pub fn has_gap(&self, record: &BackupRecord) -> bool {
        record.is_archived && self.gap_ms.max(record.loss_ms) > record.base_ms()
    }

    fn note_check(&mut self, DestinationCheck { destination, marker, error }: DestinationCheck) {
        let Some(schedule) = self.schedule.as_mut().filter(|schedule| schedule.destination == destination)
        else {
            return;
        };
        if schedule.marker.is_none() && marker.is_some() {
            // A base may be due for a gap from before.
            (schedule.marker, self.whole_job) = (marker, self.last_job + u64::from(self.needs_base));
        }
        if schedule.marker == marker {
            self.destination_error = error.as_deref().map(bounded);
        }
    }

    /// Whether a job has ended since the schedule was set, and none is running.
    pub fn is_between_jobs(&self) -> bool {
        self.running.is_none() && self.next_ms != 0
    }

    fn note_survey(&mut self, DestinationSurvey { job, ranges, lost }: DestinationSurvey, time_ms: u64) {
        if job != self.last_job || !self.is_between_jobs() {
            return;
        }
        let grows = |range: Option<RestorableRange>| range.is_some_and(|range| range.is_growing);
        for (id, range) in ranges {
            let Some(record) = self.databases.get_mut(&id).filter(|record| record.is_archived) else {
                continue;
            };
            if grows(std::mem::replace(&mut record.restorable, range)) && !grows(range) {
                self.note_gap(time_ms);
            }
        }
        for (id, reason) in lost {
            let Some(record) = self.databases.get_mut(&id) else { continue };
            (record.tested, record.test_error) = (None, Some(bounded(&reason)));
            self.next_ms = self.next_ms.min(self.rested_ms);
        }
    }

    /// When the next job is due, once none is running.
    pub fn due_ms(&self) -> u64 {
        if self.needs_base { self.next_ms.min(self.rested_ms) } else { self.next_ms }
    }

    fn end(&mut self, outcome: BackupOutcome, time_ms: u64) {
        let Some(job) = self.running.take_if(|job| job.number == outcome.job) else { return };
        let mut has_failed = outcome.databases.is_empty();
        if outcome.databases.values().any(|result| !matches!(result, BackupResult::CopyFailed(_))) {
            // A database may have been created during the job.
            let is_covered = |(id, record): &(&DatabaseId, &BackupRecord)| {
                outcome.databases.contains_key(id) || !outcome.is_extra && record.creation.is_none()
            };
            for (id, record) in self.databases.clone().iter().filter(is_covered) {
                let restorable = if record.is_archived { outcome.ranges.get(id).copied() } else { None };
                if restorable != record.restorable {
                    self.databases.insert(*id, BackupRecord { restorable, ..record.clone() });
                }
            }
        }
        for (id, result) in outcome.databases {
            let Some(record) = self.databases.get_mut(&id) else { continue };
            has_failed |= !matches!(result, BackupResult::Tested(_));
            record.copy_error = None;
            match result {
                BackupResult::Tested(tested) => {
                    let archive_error = tested.archive_error.as_deref().map(bounded);
                    record.tested =
                        Some(TestedBackup { name: bounded(&tested.name), archive_error, ..tested });
                    (record.test_error, record.creation) = (None, None);
                }
                BackupResult::CopyFailed(error) => record.copy_error = Some(bounded(&error)),
                BackupResult::TestFailed(error) => record.test_error = Some(bounded(&error)),
            }
        }
        let earlier = if outcome.is_extra { self.error.take() } else { None };
        self.error = outcome.error.as_deref().map(bounded).or(earlier);
        if !outcome.is_extra {
            self.next_ms = self.schedule.as_ref().map_or(0, |schedule| schedule.next_after(job.begun_ms));
        }
        let rest_ms = time_ms.saturating_sub(job.begun_ms).saturating_mul(REST_FACTOR);
        self.rested_ms = time_ms.saturating_add(rest_ms.min(HOUR_MS));
        if has_failed {
            let delay_ms = (RETRY_MS << self.failures.min(16)).min(HOUR_MS);
            self.next_ms = self.next_ms.min(time_ms.saturating_add(delay_ms));
        }
        self.failures = if has_failed { self.failures.saturating_add(1) } else { 0 };
        self.limit_former(time_ms);
    }
}

impl ClusterMap {
    /// Completes a change of the map `before`, once its epoch is raised. Gives new databases a [`BackupRecord`] that starts at
    /// `time_ms`, removes those of dropped ones, and asks for a base if the archive of an existing database has begun.
    pub fn update_backup_records(&mut self, before: &ClusterMap, time_ms: u64) {
        let Some(schedule) = &self.backups.schedule else { return };
        let has_archive = schedule.archive_ms.is_some();
        if has_archive && self.backups.archive_generation == 0 {
            self.backups.archive_generation = self.epoch.0;
        }
        let changed =
            if before.backups.schedule == self.backups.schedule && !self.backups.databases.is_empty() {
                self.databases.changed_since(&before.databases)
            } else {
                self.databases.keys().chain(self.backups.databases.keys()).copied().collect()
            };
        for id in changed {
            let existing = self.databases.get(&id).filter(|database| !database.dropped);
            let is_archived = existing.map(|database| has_archive && !database.limits.is_unarchived);
            let record = self.backups.databases.get(&id);
            if is_archived == record.map(|record| record.is_archived) {
                continue;
            }
            let mut record =
                record.cloned().unwrap_or(BackupRecord { since_ms: time_ms, ..BackupRecord::default() });
            let starts_empty =
                has_archive && self.format.has(Feature::CreationBases) && !before.databases.contains_key(&id);
            if let Some(database) = existing
                && starts_empty
            {
                record.creation = Some(Creation::of(database, time_ms));
                record.restorable = Some(RestorableRange {
                    from_ms: time_ms,
                    until_ms: time_ms.saturating_sub(1),
                    is_growing: true,
                });
            } else {
                self.backups.needs_base |= is_archived == Some(true);
            }
            let restorable = if is_archived == Some(true) { record.restorable } else { None };
            self.backups
                .databases
                .set(id, is_archived.map(|is_archived| BackupRecord { is_archived, restorable, ..record }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_MS: u64 = 5 * HOUR_MS / 2;

    #[test]
    fn a_loss_leaves_a_gap_for_its_databases_until_their_next_backup() {
        let tested =
            |taken_ms| Some(TestedBackup { name: String::new(), taken_ms, test_ms: 1, archive_error: None });
        let mut backups = Backups { archive_generation: 1, ..Backups::default() };
        let ids = [DatabaseId(1), DatabaseId(2)];
        for id in ids {
            backups
                .databases
                .insert(id, BackupRecord { tested: tested(1), is_archived: true, ..BackupRecord::default() });
        }
        backups.note_loss([ids[0]].into_iter(), 2, Format::NEWEST);
        let [lost, other] = ids.map(|id| backups.databases.get(&id).unwrap().clone());
        assert!(backups.needs_base && backups.has_gap(&lost) && !backups.has_gap(&other));
        assert!(!backups.has_gap(&BackupRecord { tested: tested(3), ..lost }));
    }

    #[test]
    fn a_loss_makes_only_the_backup_of_its_archived_databases_due() {
        let [cache, unarchived, orders] = [1, 2, 3].map(DatabaseId);
        let mut before = Backups {
            schedule: Some(BackupSchedule { marker: Some(1), ..schedule(DAY_MS, None) }),
            next_ms: DAY_MS,
            archive_generation: 1,
            ..Backups::default()
        };
        for id in [cache, unarchived, orders] {
            let record = BackupRecord {
                tested: Some(TestedBackup {
                    name: String::new(),
                    taken_ms: 1,
                    test_ms: 1,
                    archive_error: None,
                }),
                is_archived: id != unarchived,
                restorable: Some(RestorableRange { from_ms: 1, until_ms: 1, is_growing: true }),
                ..BackupRecord::default()
            };
            before.databases.insert(id, record);
        }
        let due = |lost, format, begun_ms| {
            let mut backups = before.clone();
            backups.note_loss([lost].into_iter(), 2, format);
            let running = Some(BackupJob { number: 1, node: NodeId(1), generation: 1, begun_ms });
            backups.needs_base.then(|| Backups { running, ..backups.clone() }.only_due())
        };
        assert_eq!(due(unarchived, Format::NEWEST, 3), None);
        assert_eq!(due(cache, Format::NEWEST, 3), Some(Some([cache].into())));
        assert_eq!(due(cache, Format::NEWEST, DAY_MS), Some(None), "the schedule's job is due");
        assert_eq!(due(unarchived, Format::from(7), 3), Some(None));
    }

    pub(super) fn schedule(every_ms: u64, at_ms: Option<u64>) -> BackupSchedule {
        BackupSchedule {
            destination: "/b".to_owned(),
            every_ms,
            at_ms,
            keep: Retention([0, 7, 0, 0]),
            key: None,
            declines_key: false,
            archive_ms: None,
            marker: None,
        }
    }

    #[test]
    fn a_retention_survives_text_and_nonsense_is_refused() {
        let keep: Retention = "12m, 7d,4w".parse().unwrap();
        assert_eq!((keep.to_string(), keep.finest_span_ms()), ("7d,4w,12m".to_owned(), 7 * DAY_MS));
        assert_eq!(keep.in_words(), "7 daily, 4 weekly and 12 monthly backups");
        assert_eq!("1mo".parse().map(Retention::in_words), Ok("1 monthly backup".to_owned()));
        for text in ["", "mo", "7", "d", "0d", "7d,", "7d,8d", "1001d", "-1d", "1y", "7ä"] {
            assert_eq!(text.parse::<Retention>(), Err(BackupChangeError::Retention), "{text}");
        }
    }

    #[test]
    fn jobs_keep_to_their_time_of_day() {
        let day = 20_000 * DAY_MS;
        for (every_ms, at_ms, begun_ms, next_ms) in [
            (DAY_MS, None, day + 5, day + DAY_MS + 5),
            (DAY_MS, Some(AT_MS), day, day + AT_MS),
            (DAY_MS, Some(AT_MS), day + AT_MS, day + DAY_MS + AT_MS),
            (HOUR_MS, Some(AT_MS), day + 7, day + HOUR_MS / 2),
            (2 * DAY_MS, Some(AT_MS), day + AT_MS + 9, day + 2 * DAY_MS + AT_MS),
        ] {
            assert_eq!(schedule(every_ms, at_ms).next_after(begun_ms), next_ms, "{every_ms} {begun_ms}");
        }
        assert_eq!(schedule(7 * HOUR_MS, Some(AT_MS)).check(), Err(BackupChangeError::TimeOfDay));
        assert_eq!(schedule(0, Some(AT_MS)).check(), Err(BackupChangeError::Interval));
    }

    #[test]
    fn failed_jobs_are_retried_for_ever_and_at_least_hourly() {
        let mut backups = Backups::default();
        backups.change(BackupChange::Schedule(Some(schedule(DAY_MS, None))), 0).unwrap();
        let mut delays = Vec::new();
        for number in 1..=100 {
            let begun_ms = backups.next_ms;
            let job = BackupJob { number, node: NodeId(1), generation: 1, begun_ms };
            backups.change(BackupChange::Begin(job), begun_ms).unwrap();
            let failed = BackupOutcome { job: number, ..BackupOutcome::default() };
            backups.change(BackupChange::End(failed), begun_ms).unwrap();
            delays.push(backups.next_ms - begun_ms);
        }
        assert_eq!((delays[0], delays[1], delays[99]), (RETRY_MS, 2 * RETRY_MS, HOUR_MS));
    }
}
