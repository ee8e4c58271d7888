//! Changes the archive's destination so that one of the two can restore every moment.
//!
//! The new destination can restore nothing before its first backup. The shards therefore keep their timelines, and upload
//! each segment to both, until the former destination has all changes up to that backup.

use std::collections::BTreeMap;

use super::{BackupChangeError, BackupRecord, BackupSchedule, Backups, Creation};
use crate::DatabaseId;

/// An earlier destination that still gets the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerDestination {
    /// The last schedule that had it.
    pub schedule: BackupSchedule,
    /// The [generation](Backups::archive_generation) in which the timelines that it continues have begun.
    pub generation: u64,
    /// The bases of the databases that have no backup there.
    pub creations: BTreeMap<DatabaseId, Creation>,
    /// Set once the new destination has a base for every database: the time up to which this one needs the changes.
    pub until_ms: Option<u64>,
}

impl Backups {
    /// Whether a shard that records changes for this generation keeps its timeline in the current one.
    pub fn continues(&self, generation: u64) -> bool {
        self.former.iter().any(|former| former.generation <= generation)
    }

    pub(super) fn hand_over(&mut self, schedule: BackupSchedule) -> Result<(), BackupChangeError> {
        let mut former = self.former.clone();
        if let Some(before) = self.schedule.clone().filter(|before| before.archive_ms.is_some()) {
            let created = |(id, record): (&DatabaseId, &BackupRecord)| Some((*id, record.creation.clone()?));
            former.push(FormerDestination {
                schedule: before,
                generation: former.iter().map(|one| one.generation).fold(self.archive_generation, u64::min),
                creations: self.databases.iter().filter_map(created).collect(),
                until_ms: None,
            });
        }
        former
            .retain(|one| schedule.archive_ms.is_some() && one.schedule.destination != schedule.destination);
        self.set_schedule(Some(schedule))?;
        self.former = former;
        Ok(())
    }

    /// Sets the end of the former destinations, if the job that has ended at `time_ms` leaves no archive without a base.
    pub(super) fn limit_former(&mut self, time_ms: u64) {
        let archived = self.databases.values().filter(|record| record.is_archived);
        let mut bases_ms = archived.map(BackupRecord::base_ms);
        let until_ms = bases_ms.try_fold(time_ms, |latest_ms, base_ms| Some(latest_ms.max(base_ms?)));
        for former in &mut self.former {
            former.until_ms = former.until_ms.or(until_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        BackupChange, BackupJob, BackupOutcome, BackupResult, NodeId, TestedBackup, backups::tests::schedule,
    };

    fn archiving(destination: &str) -> BackupSchedule {
        BackupSchedule { destination: destination.to_owned(), archive_ms: Some(1000), ..schedule(1000, None) }
    }

    /// Applies a change, and completes it as the cluster map would. Returns the former destinations.
    fn change(backups: &mut Backups, change: BackupChange, epoch: u64) -> Vec<(&str, u64, Option<u64>)> {
        backups.change(change, epoch).unwrap();
        if backups.archive_generation == 0 {
            backups.archive_generation = epoch;
            backups
                .databases
                .insert(DatabaseId(1), BackupRecord { is_archived: true, ..BackupRecord::default() });
        }
        backups
            .former
            .iter()
            .map(|one| (one.schedule.destination.as_str(), one.generation, one.until_ms))
            .collect()
    }

    fn job(backups: &mut Backups, result: BackupResult) -> BackupChange {
        let job = backups.last_job + 1;
        let begin =
            BackupChange::Begin(BackupJob { number: job, node: NodeId(1), generation: 1, begun_ms: 0 });
        backups.change(begin, 0).unwrap();
        BackupChange::End(BackupOutcome {
            job,
            databases: [(DatabaseId(1), result)].into(),
            ..BackupOutcome::default()
        })
    }

    #[test]
    fn a_former_destination_is_needed_up_to_the_first_good_backup_in_the_new_one() {
        let backups = &mut Backups::default();
        assert_eq!(change(backups, BackupChange::HandOver(archiving("/a")), 2), []);
        assert_eq!(change(backups, BackupChange::HandOver(archiving("/b")), 3), [("/a", 2, None)]);
        assert_eq!([0, 1, 2].map(|generation| backups.continues(generation)), [false, false, true]);
        assert_eq!(change(backups, BackupChange::Schedule(Some(archiving("/b"))), 4), [("/a", 2, None)]);
        let failed = job(backups, BackupResult::CopyFailed(String::new()));
        assert_eq!(change(backups, failed, 5), [("/a", 2, None)]);
        let tested = TestedBackup { name: String::new(), taken_ms: 9, test_ms: 1, archive_error: None };
        let good = job(backups, BackupResult::Tested(tested));
        assert_eq!(change(backups, good, 6), [("/a", 2, Some(9))]);
        assert_eq!(
            change(backups, BackupChange::HandOver(archiving("/c")), 7),
            [("/a", 2, Some(9)), ("/b", 2, None)]
        );
        assert_eq!(change(backups, BackupChange::Release("/a".to_owned()), 8), [("/b", 2, None)]);
        assert_eq!(change(backups, BackupChange::HandOver(archiving("/b")), 9), [("/c", 2, None)]);
        assert_eq!(change(backups, BackupChange::HandOver(schedule(1000, None)), 10), []);
    }
}
