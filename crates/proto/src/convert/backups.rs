//! Converts [`Backups`] and its changes to and from their messages.

use meridian_topology::{
    BackupChange, BackupJob, BackupOutcome, BackupRecord, BackupResult, BackupSchedule, Backups, Creation,
    DatabaseId, DestinationCheck, DestinationSurvey, FormerDestination, RestorableRange, TestedBackup,
};

use super::{InvalidField, field::Field};
use crate::meta::{self, backup_result, change_backups::Change};

twins! { Creation = meta::Creation { time_ms, shards, is_closed, is_archived } }
twins! { BackupJob = meta::BackupJob { number, node, generation, begun_ms } }
twins! { TestedBackup = meta::TestedBackup { name, taken_ms, test_ms, archive_error } }
twins! { RestorableRange = meta::RestorableRange { from_ms, until_ms, is_growing } }
twins! { DestinationCheck = meta::DestinationCheck { destination, marker, error } }
twins! { DestinationSurvey = meta::DestinationSurvey { job, ranges, lost } }
entries! { DatabaseRange { database: DatabaseId, range: Option<RestorableRange> } }
entries! { LostBackup { database: DatabaseId, reason: String } }
twins! {
    BackupRecord = meta::BackupRecord {
        since_ms, tested, copy_error, test_error, is_archived, restorable, loss_ms, creation
    }
    encodes |_| { database: 0 }
    decodes |_| {}
}
entries! { DatabaseCreation { database: DatabaseId, creation: Creation } }
twins! {
    checked FormerDestination = meta::FormerDestination { generation, creations, until_ms }
    encodes |former| { schedule: Some(former.schedule.clone().into()) }
    decodes |message| {
        schedule: message.schedule.ok_or(InvalidField::at("FormerDestination.schedule"))?.try_into()?
    }
}
twins! {
    checked Backups = meta::Backups {
        last_job, running, next_ms, failures, error, archive_generation, needs_base, rested_ms, gap_ms, whole_job,
        destination_error, former
    }
    encodes |backups| {
        schedule: backups.schedule.clone().map(Into::into),
        databases: backups.databases.iter().map(|(id, one)| meta::BackupRecord { database: id.0, ..one.into() }).collect(),
    }
    decodes |message| {
        schedule: message.schedule.map(TryInto::try_into).transpose()?,
        databases: message.databases.into_iter().map(|one| (DatabaseId(one.database), one.into())).collect(),
    }
}

impl From<BackupSchedule> for meta::BackupSchedule {
    fn from(
        BackupSchedule { destination, every_ms, at_ms, keep, key, declines_key, archive_ms, marker }: BackupSchedule,
    ) -> Self {
        meta::BackupSchedule {
            destination,
            every_ms,
            at_ms,
            keep: keep.to_string(),
            key,
            declines_key,
            archive_ms,
            marker,
        }
    }
}

impl TryFrom<meta::BackupSchedule> for BackupSchedule {
    type Error = InvalidField;

    fn try_from(schedule: meta::BackupSchedule) -> Result<Self, InvalidField> {
        let meta::BackupSchedule {
            destination,
            every_ms,
            at_ms,
            keep,
            key,
            declines_key,
            archive_ms,
            marker,
        } = schedule;
        let keep = keep.parse().map_err(|_| InvalidField::at("BackupSchedule.keep"))?;
        let schedule =
            BackupSchedule { destination, every_ms, at_ms, keep, key, declines_key, archive_ms, marker };
        schedule.check().map(|()| schedule).map_err(|_| InvalidField::at("Backups.schedule"))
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
            BackupChange::HandOver(schedule) => Change::HandOver(schedule.into()),
            BackupChange::Release(destination) => Change::Release(destination),
            BackupChange::Gap => Change::Gap(true),
            BackupChange::Repair => Change::Repair(true),
            BackupChange::Check(check) => Change::Check(check.into()),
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
            Change::HandOver(schedule) => BackupChange::HandOver(schedule.try_into()?),
            Change::Release(destination) => BackupChange::Release(destination),
            Change::Gap(_) => BackupChange::Gap,
            Change::Repair(_) => BackupChange::Repair,
            Change::Check(check) => BackupChange::Check(check.into()),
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
