//! The backup schedule in the property test: whatever has happened, the next job starts within one interval on a node
//! that is alive, and the outcome of an abandoned job changes nothing.

use meridian_proto::meta::command::Kind;
use meridian_topology::{
    BackupChange, BackupOutcome, BackupResult, BackupSchedule, DestinationCheck, DestinationSurvey,
    RestorableRange, Retention, TestedBackup,
};
use proptest::prelude::*;

use super::ClusterModel;
use crate::{
    backups::{BackupStep, next_step},
    state::MetaState,
};

const EVERY_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum BackupEvent {
    /// Sets the schedule with this destination, of which some are invalid, or removes it.
    Schedule(Option<&'static str>),
    /// Ends the archive in this former destination.
    Release(&'static str),
    /// Sets the meta leader's clock, and lets it take its step.
    Tick(u64),
    /// The node of the job that is this much older than the newest reports, with results drawn from a number.
    Report(u64, u32),
    /// A shard reports a gap in the archive.
    Gap,
    /// A shard reports the end of a divergence.
    Repair,
    /// A check of this destination finds this marker, or reports it as lost.
    Check(&'static str, Option<u64>, bool),
    /// A survey after the job that is this much older than the newest finds that nothing is left.
    Survey(u64),
}

pub(super) fn event() -> impl Strategy<Value = BackupEvent> {
    let destinations = vec![Some("/a"), Some("/a"), Some("s3://b"), Some("relative"), None];
    prop_oneof![
        1 => prop::sample::select(destinations).prop_map(BackupEvent::Schedule),
        1 => prop::sample::select(vec!["/a", "s3://b"]).prop_map(BackupEvent::Release),
        1 => Just(BackupEvent::Gap),
        1 => Just(BackupEvent::Repair),
        1 => (prop::sample::select(vec!["/a", "s3://b"]), prop::option::of(0_u64..2), any::<bool>())
            .prop_map(|(destination, marker, is_lost)| BackupEvent::Check(destination, marker, is_lost)),
        1 => (0_u64..2).prop_map(BackupEvent::Survey),
        2 => (0..30 * EVERY_MS).prop_map(BackupEvent::Tick),
        2 => (0_u64..2, 0_u32..4).prop_map(|(age, results)| BackupEvent::Report(age, results)),
    ]
}

impl ClusterModel {
    fn change_backups(&mut self, change: BackupChange) -> bool {
        self.apply(Kind::ChangeBackups(change.into()))
    }

    fn take_backup_step(&mut self) {
        match next_step(self.map(), &self.present().nodes, self.time_ms) {
            Some(BackupStep::Propose(change)) => {
                assert!(self.change_backups(change.clone()), "{change:?} was refused");
                let after = self.state.clone();
                self.change_backups(change);
                assert_eq!(self.state, after, "a repeated step has an effect");
            }
            Some(BackupStep::Wait(pause)) => self.time_ms += pause.as_millis() as u64,
            None => {}
        }
    }

    fn check_destination(&mut self, destination: &str, marker: Option<u64>, is_lost: bool) {
        let before = self.map().backups.clone();
        let error = is_lost.then(|| "lost".to_owned());
        let check = DestinationCheck { destination: destination.to_owned(), marker, error };
        assert!(self.change_backups(BackupChange::Check(check)));
        let is_current = before.schedule.as_ref().is_some_and(|schedule| {
            schedule.destination == destination && (schedule.marker.is_none() || schedule.marker == marker)
        });
        let after = &self.map().backups;
        assert!(if is_current { after.destination_error.is_some() == is_lost } else { *after == before });
    }

    fn lose_everything(&mut self, age: u64) {
        let before = self.map().backups.clone();
        let job = before.last_job.saturating_sub(age);
        let ranges = before.databases.keys().map(|id| (*id, None)).collect();
        let lost = before.databases.keys().map(|id| (*id, "lost".to_owned())).collect();
        assert!(self.change_backups(BackupChange::Survey(DestinationSurvey { job, ranges, lost })));
        let after = &self.map().backups;
        if job == before.last_job && before.is_between_jobs() {
            assert!(
                after.databases.values().all(|record| record.tested.is_none() && record.restorable.is_none())
            );
        } else {
            assert_eq!(*after, before);
        }
    }

    pub(super) fn happen_to_backups(&mut self, event: BackupEvent) {
        match event {
            BackupEvent::Schedule(destination) => {
                let schedule = destination.map(|destination| BackupSchedule {
                    destination: destination.to_owned(),
                    every_ms: EVERY_MS,
                    at_ms: self.time_ms.is_multiple_of(2).then_some(5),
                    keep: Retention([0, 7, 4, 0]),
                    key: self.time_ms.is_multiple_of(3).then(|| "key".to_owned()),
                    declines_key: self.time_ms % 3 == 1,
                    archive_ms: (!self.time_ms.is_multiple_of(5)).then_some(EVERY_MS),
                    marker: (!self.time_ms.is_multiple_of(7)).then_some(self.time_ms % 2),
                });
                let is_valid = destination != Some("relative");
                let change = match schedule {
                    Some(schedule) if !self.time_ms.is_multiple_of(11) => BackupChange::HandOver(schedule),
                    schedule => BackupChange::Schedule(schedule),
                };
                assert_eq!(self.change_backups(change), is_valid);
            }
            BackupEvent::Release(name) => {
                assert!(self.change_backups(BackupChange::Release(name.to_owned())))
            }
            BackupEvent::Gap => {
                let was_due = self.map().backups.needs_base;
                assert!(self.change_backups(BackupChange::Gap));
                assert_eq!(
                    self.map().backups.needs_base,
                    was_due || self.map().backups.archive_generation != 0
                );
            }
            BackupEvent::Repair => {
                assert!(self.change_backups(BackupChange::Repair));
                assert_eq!(self.map().backups.needs_base, self.map().backups.schedule.is_some());
            }
            BackupEvent::Check(destination, marker, is_lost) => {
                self.check_destination(destination, marker, is_lost)
            }
            BackupEvent::Survey(age) => self.lose_everything(age),
            BackupEvent::Tick(time_ms) => {
                self.time_ms = time_ms;
                self.take_backup_step();
            }
            BackupEvent::Report(age, results) => {
                let before = self.map().backups.clone();
                let job = before.last_job.saturating_sub(age);
                let archive_error = self.time_ms.is_multiple_of(3).then(|| "archive".to_owned());
                let tested =
                    TestedBackup { name: job.to_string(), taken_ms: self.time_ms, test_ms: 1, archive_error };
                let range = RestorableRange { from_ms: age, until_ms: self.time_ms, is_growing: results > 1 };
                let ranges = self.map().databases.keys().map(|id| (*id, range)).collect();
                let copied: Vec<_> =
                    if results > 0 { self.map().databases.keys().collect() } else { Vec::new() };
                let databases = copied.into_iter().map(|id| match (id.0 + results) % 4 {
                    0 => (*id, BackupResult::CopyFailed("copy".to_owned())),
                    1 => (*id, BackupResult::TestFailed("test".to_owned())),
                    _ => (*id, BackupResult::Tested(tested.clone())),
                });
                let error = (results == 0).then(|| "job".to_owned());
                let is_extra = self.time_ms.is_multiple_of(4);
                let outcome = BackupOutcome { job, databases: databases.collect(), ranges, error, is_extra };
                assert!(self.change_backups(BackupChange::End(outcome)));
                let after = &self.map().backups;
                assert_eq!(*after != before, before.running.is_some_and(|running| running.number == job));
                let mut records = before.databases.values().zip(after.databases.values());
                assert!(records.all(|(before, after)| before.tested.is_none() || after.tested.is_some()));
            }
        }
    }

    pub(super) fn check_backups(&mut self) {
        let map = self.map();
        let covered = map.databases.iter().filter(|(_, one)| !one.dropped && map.backups.schedule.is_some());
        assert!(covered.map(|(id, _)| id).eq(map.backups.databases.keys()), "{:?}", map.backups);
        assert!(
            map.backups.databases.values().all(|record| record.is_archived || record.restorable.is_none())
        );
        assert!(
            map.backups.databases.values().all(|record| record.tested.is_none() || record.creation.is_none())
        );
        let has_archive = map.backups.schedule.as_ref().is_some_and(|schedule| schedule.archive_ms.is_some());
        assert_eq!((1..=map.epoch.0).contains(&map.backups.archive_generation), has_archive);
        let current = map.backups.schedule.as_ref().map(|schedule| &schedule.destination);
        for former in &map.backups.former {
            assert!((1..=map.backups.archive_generation).contains(&former.generation), "{:?}", map.backups);
            assert_ne!(Some(&former.schedule.destination), current);
        }
        assert_eq!(MetaState::decode(&self.state.encode()).unwrap(), self.state);
        if map.backups.schedule.is_none() || self.present().nodes.is_empty() {
            return;
        }
        let deadline_ms = self.time_ms + 2 * EVERY_MS;
        while !self.map().backups.running.is_some_and(|job| self.present().nodes.contains(&job.node)) {
            assert!(self.time_ms <= deadline_ms, "no job starts: {:?}", self.map().backups);
            self.take_backup_step();
        }
    }
}
