//! Converts [`Backups`] and its changes to and from their messages.

use meridian_topology::{
    BackupChange, BackupJob, BackupOutcome, BackupRecord, BackupResult, BackupSchedule, Backups, Creation,
    DatabaseId, DestinationCheck, DestinationSurvey, NodeId, RestorableRange, ShardId, TestedBackup,
};

use super::InvalidField;
use crate::meta::{self, backup_result, change_backups::Change};

impl From<Backups> for meta::Backups {
    fn from(backups: Backups) -> Self {
        let Backups {
            schedule,
            last_job,
            running,
            next_ms,
            failures,
            error,
            databases,
            archive_generation,
            needs_base,
            rested_ms,
            gap_ms,
            whole_job,
            destination_error,
        } = backups;
        let databases = databases.iter().map(|(id, record)| (*id, record.clone())).map(|(id, record)| {
            let BackupRecord {
                since_ms,
                tested,
                copy_error,
                test_error,
                is_archived,
                restorable,
                loss_ms,
                creation,
            } = record;
            meta::BackupRecord {
                database: id.0,
                since_ms,
                tested: tested.map(Into::into),
                copy_error,
                test_error,
                is_archived,
                restorable: restorable.map(Into::into),
                loss_ms,
                creation: creation.map(Into::into),
            }
        });
        let schedule = schedule.map(Into::into);
        let running = running.map(Into::into);
        let databases = databases.collect();
        meta::Backups {
            schedule,
            last_job,
            running,
            next_ms,
            failures,
            error,
            databases,
            archive_generation,
            needs_base,
            rested_ms,
            gap_ms,
            whole_job,
            destination_error,
        }
    }
}

impl TryFrom<meta::Backups> for Backups {
    type Error = InvalidField;

    fn try_from(backups: meta::Backups) -> Result<Self, InvalidField> {
        let meta::Backups {
            schedule,
            last_job,
            running,
            next_ms,
            failures,
            error,
            databases,
            archive_generation,
            needs_base,
            rested_ms,
            gap_ms,
            whole_job,
            destination_error,
        } = backups;
        let databases = databases.into_iter().map(|record| {
            let meta::BackupRecord {
                database,
                since_ms,
                tested,
                copy_error,
                test_error,
                is_archived,
                restorable,
                loss_ms,
                creation,
            } = record;
            (
                DatabaseId(database),
                BackupRecord {
                    since_ms,
                    tested: tested.map(Into::into),
                    copy_error,
                    test_error,
                    is_archived,
                    restorable: restorable.map(Into::into),
                    loss_ms,
                    creation: creation.map(Into::into),
                },
            )
        });
        let schedule = schedule.map(TryInto::try_into).transpose()?;
        let running = running.map(Into::into);
        let databases = databases.collect();
        Ok(Backups {
            schedule,
            last_job,
            running,
            next_ms,
            failures,
            error,
            databases,
            archive_generation,
            needs_base,
            rested_ms,
            gap_ms,
            whole_job,
            destination_error,
        })
    }
}

impl From<Creation> for meta::Creation {
    fn from(Creation { time_ms, shards, is_closed, is_archived }: Creation) -> Self {
        meta::Creation {
            time_ms,
            shards: shards.into_iter().map(|shard| shard.0).collect(),
            is_closed,
            is_archived,
        }
    }
}

impl From<meta::Creation> for Creation {
    fn from(meta::Creation { time_ms, shards, is_closed, is_archived }: meta::Creation) -> Self {
        Creation { time_ms, shards: shards.into_iter().map(ShardId).collect(), is_closed, is_archived }
    }
}

impl From<BackupSchedule> for meta::BackupSchedule {
    fn from(
        BackupSchedule { destination, every_ms, at_ms, keep, key, archive_ms, marker }: BackupSchedule,
    ) -> Self {
        meta::BackupSchedule { destination, every_ms, at_ms, keep: keep.to_string(), key, archive_ms, marker }
    }
}

impl TryFrom<meta::BackupSchedule> for BackupSchedule {
    type Error = InvalidField;

    fn try_from(schedule: meta::BackupSchedule) -> Result<Self, InvalidField> {
        let meta::BackupSchedule { destination, every_ms, at_ms, keep, key, archive_ms, marker } = schedule;
        let keep = keep.parse().map_err(|_| InvalidField::at("BackupSchedule.keep"))?;
        let schedule = BackupSchedule { destination, every_ms, at_ms, keep, key, archive_ms, marker };
        schedule.check().map(|()| schedule).map_err(|_| InvalidField::at("Backups.schedule"))
    }
}

impl From<BackupJob> for meta::BackupJob {
    fn from(BackupJob { number, node, generation, begun_ms }: BackupJob) -> Self {
        meta::BackupJob { number, node: node.0, generation, begun_ms }
    }
}

impl From<meta::BackupJob> for BackupJob {
    fn from(meta::BackupJob { number, node, generation, begun_ms }: meta::BackupJob) -> Self {
        BackupJob { number, node: NodeId(node), generation, begun_ms }
    }
}

impl From<TestedBackup> for meta::TestedBackup {
    fn from(TestedBackup { name, taken_ms, test_ms, archive_error }: TestedBackup) -> Self {
        meta::TestedBackup { name, taken_ms, test_ms, archive_error }
    }
}

impl From<meta::TestedBackup> for TestedBackup {
    fn from(meta::TestedBackup { name, taken_ms, test_ms, archive_error }: meta::TestedBackup) -> Self {
        TestedBackup { name, taken_ms, test_ms, archive_error }
    }
}

impl From<RestorableRange> for meta::RestorableRange {
    fn from(RestorableRange { from_ms, until_ms, is_growing }: RestorableRange) -> Self {
        meta::RestorableRange { from_ms, until_ms, is_growing }
    }
}

impl From<meta::RestorableRange> for RestorableRange {
    fn from(meta::RestorableRange { from_ms, until_ms, is_growing }: meta::RestorableRange) -> Self {
        RestorableRange { from_ms, until_ms, is_growing }
    }
}

impl From<DestinationSurvey> for meta::DestinationSurvey {
    fn from(DestinationSurvey { job, ranges, lost }: DestinationSurvey) -> Self {
        let ranges = ranges
            .into_iter()
            .map(|(id, range)| meta::DatabaseRange { database: id.0, range: range.map(Into::into) });
        let lost = lost.into_iter().map(|(id, reason)| meta::LostBackup { database: id.0, reason });
        meta::DestinationSurvey { job, ranges: ranges.collect(), lost: lost.collect() }
    }
}

impl From<meta::DestinationSurvey> for DestinationSurvey {
    fn from(meta::DestinationSurvey { job, ranges, lost }: meta::DestinationSurvey) -> Self {
        let ranges = ranges.into_iter().map(|one| (DatabaseId(one.database), one.range.map(Into::into)));
        let lost = lost.into_iter().map(|one| (DatabaseId(one.database), one.reason));
        DestinationSurvey { job, ranges: ranges.collect(), lost: lost.collect() }
    }
}

impl From<BackupChange> for meta::ChangeBackups {
    fn from(change: BackupChange) -> Self {
        let result = |(id, result): (DatabaseId, BackupResult)| meta::BackupResult {
            database: id.0,
            result: Some(match result {
                BackupResult::Tested(tested) => backup_result::Result::Tested(tested.into()),
                BackupResult::CopyFailed(error) => backup_result::Result::CopyError(error),
                BackupResult::TestFailed(error) => backup_result::Result::TestError(error),
            }),
        };
        let range = |(id, range): (DatabaseId, RestorableRange)| meta::DatabaseRange {
            database: id.0,
            range: Some(range.into()),
        };
        let change = match change {
            BackupChange::Schedule(Some(schedule)) => Change::Schedule(schedule.into()),
            BackupChange::Schedule(None) => Change::Unschedule(true),
            BackupChange::Gap => Change::Gap(true),
            BackupChange::Repair => Change::Repair(true),
            BackupChange::Check(DestinationCheck { destination, marker, error }) => {
                Change::Check(meta::DestinationCheck { destination, marker, error })
            }
            BackupChange::Survey(survey) => Change::Survey(survey.into()),
            BackupChange::Begin(job) => Change::Begin(job.into()),
            BackupChange::End(BackupOutcome { job, databases, ranges, error, is_extra }) => {
                Change::End(meta::BackupOutcome {
                    job,
                    ranges: ranges.into_iter().map(range).collect(),
                    databases: databases.into_iter().map(result).collect(),
                    error,
                    is_extra,
                })
            }
        };
        meta::ChangeBackups { change: Some(change) }
    }
}

impl TryFrom<meta::ChangeBackups> for BackupChange {
    type Error = InvalidField;

    fn try_from(command: meta::ChangeBackups) -> Result<Self, InvalidField> {
        let result = |one: meta::BackupResult| {
            let result = match one.result.ok_or(InvalidField::at("BackupResult.result"))? {
                backup_result::Result::Tested(tested) => BackupResult::Tested(tested.into()),
                backup_result::Result::CopyError(error) => BackupResult::CopyFailed(error),
                backup_result::Result::TestError(error) => BackupResult::TestFailed(error),
            };
            Ok((DatabaseId(one.database), result))
        };
        Ok(match command.change.ok_or(InvalidField::at("ChangeBackups.change"))? {
            Change::Schedule(schedule) => BackupChange::Schedule(Some(schedule.try_into()?)),
            Change::Unschedule(_) => BackupChange::Schedule(None),
            Change::Gap(_) => BackupChange::Gap,
            Change::Repair(_) => BackupChange::Repair,
            Change::Check(meta::DestinationCheck { destination, marker, error }) => {
                BackupChange::Check(DestinationCheck { destination, marker, error })
            }
            Change::Survey(survey) => BackupChange::Survey(survey.into()),
            Change::Begin(job) => BackupChange::Begin(job.into()),
            Change::End(meta::BackupOutcome { job, databases, ranges, error, is_extra }) => {
                let ranges =
                    ranges.into_iter().filter_map(|one| Some((DatabaseId(one.database), one.range?.into())));
                let databases = databases.into_iter().map(result).collect::<Result<_, InvalidField>>()?;
                BackupChange::End(BackupOutcome { job, databases, ranges: ranges.collect(), error, is_extra })
            }
        })
    }
}
