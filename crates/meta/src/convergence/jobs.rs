//! Requested jobs in the property test: a worker changes a database only in its own attempt, and only as the job has left
//! it. Whatever has happened, every job gets a node that is alive.

use meridian_proto::meta::{self, command::Kind};
use meridian_topology::{
    AttemptEnd, DatabaseMode, ExistingKeys, Fence, JobAttempt, JobChange, JobId, JobReport, JobRequest,
    JobResult, JobWork, RequestedPoint, RestoreRequest,
};
use proptest::prelude::*;

use super::{ClusterModel, NAMES};
use crate::jobs::next_step;

/// Each event is about the job of one database.
#[derive(Clone, Copy, Debug)]
pub(super) enum JobEvent {
    Request,
    /// The meta leader takes its step.
    Step,
    /// The worker creates the database, or else closes it or claims it open.
    Claim {
        closes: bool,
    },
    Report {
        is_finished: bool,
    },
    End(u8),
    Cancel,
}

/// The place of the database's name, the event, and whether it comes from an earlier attempt.
pub(super) fn event() -> impl Strategy<Value = (usize, JobEvent, bool)> {
    let event = prop_oneof![
        3 => Just(JobEvent::Request),
        4 => Just(JobEvent::Step),
        4 => any::<bool>().prop_map(|closes| JobEvent::Claim { closes }),
        1 => any::<bool>().prop_map(|is_finished| JobEvent::Report { is_finished }),
        2 => (0_u8..4).prop_map(JobEvent::End),
        1 => Just(JobEvent::Cancel),
    ];
    (0_usize..2, event, prop::bool::weighted(0.2))
}

fn restore(name: &str) -> Box<RestoreRequest> {
    let point = Some(RequestedPoint::At(5));
    let existing = ExistingKeys::Rewind;
    Box::new(RestoreRequest { database: name.to_owned(), point, existing, ..RestoreRequest::default() })
}

impl ClusterModel {
    fn change_job(&mut self, change: JobChange) -> bool {
        self.apply(Kind::ChangeJob(change.into()))
    }

    fn take_job_step(&mut self) -> bool {
        let Some(change) = next_step(self.map(), &self.present().nodes) else { return false };
        assert!(self.change_job(change.clone()), "{change:?} was refused");
        let after = self.state.clone();
        self.change_job(change);
        assert_eq!(self.state, after, "a repeated step has an effect");
        true
    }

    fn claim(&mut self, name: &'static str, attempt: JobAttempt, closes: bool) {
        let found = self.map().database_named(name).map(|(id, database)| (id, database.fence));
        let is_entitled = self.map().job(attempt.job).is_some_and(|job| {
            job.attempt() == attempt
                && job.worker.is_some()
                && job.target.map(|target| (target.database, target.fence)) == found
        });
        let mode = if closes { DatabaseMode::Loading } else { DatabaseMode::Open };
        let kind = match found {
            Some((id, Fence { token, .. })) => {
                let fence = Some(Fence::new(mode, token + 1).into());
                Kind::SetFence(meta::SetFence { database: id.0, seen: token, fence, restore: None })
            }
            None => Kind::CreateDatabase(meta::CreateDatabase {
                name: name.into(),
                closed: closes,
                quota_by_size: true,
                restore: Some(meta::RestoreMark { request: attempt.job.0, ..Default::default() }),
                memory_bytes: self.time_ms % 3 * (1 << 30),
                capacities: vec![meta::NodeCapacity { node: 1, cores: 2, memory_bytes: 8 << 30 }],
                ..Default::default()
            }),
        };
        let before = self.state.clone();
        let job = Some(attempt.into());
        let command = meta::Command { kind: Some(kind), time_ms: self.time_ms, job, ..Default::default() };
        if self.state.apply(command).is_err() {
            return assert_eq!(self.state, before);
        }
        assert!(is_entitled && self.map().check_attempt(attempt).is_ok(), "{:?}", self.map().jobs);
        assert_eq!(self.map().database_named(name).unwrap().1.fence.mode, mode);
        self.desired.entry(name).or_default();
    }

    pub(super) fn happen_to_job(&mut self, (name, event, is_stale): (usize, JobEvent, bool)) {
        let name = NAMES[name];
        let last = self.map().jobs.iter().rfind(|job| job.request.target_name() == Some(name));
        let attempt = last.map_or(JobAttempt { job: JobId(0), number: 0 }, |job| JobAttempt {
            job: job.id,
            number: job.attempts.saturating_sub(is_stale.into()),
        });
        let epoch = self.map().epoch.0;
        let change = match event {
            JobEvent::Request => {
                let work = JobWork::Restore(restore(name));
                Some(JobChange::Request(JobId(epoch), JobRequest { destination: "/b".into(), rate: 1, work }))
            }
            JobEvent::Step => {
                self.take_job_step();
                None
            }
            JobEvent::Claim { closes } => {
                self.claim(name, attempt, closes);
                None
            }
            JobEvent::Report { is_finished } => {
                let report = JobReport {
                    revision: epoch,
                    finish: Some(restore(name)),
                    result: is_finished.then_some(JobResult { keys: 1, expired: 2, kept: 3, bytes: 4 }),
                    notes: vec!["note".to_owned()],
                    ..JobReport::default()
                };
                Some(JobChange::Report(attempt, Box::new(report)))
            }
            JobEvent::End(0) => Some(JobChange::End(attempt, AttemptEnd::Done)),
            JobEvent::End(1) => Some(JobChange::End(attempt, AttemptEnd::Failed("failed".to_owned()))),
            JobEvent::End(_) => Some(JobChange::End(attempt, AttemptEnd::Retry("lost".to_owned()))),
            JobEvent::Cancel => Some(JobChange::Cancel(attempt.job)),
        };
        if let Some(change) = change {
            self.change_job(change);
        }
        let fence = self.map().database_named(name).map(|(_, database)| database.fence);
        self.fences.extend(fence.map(|fence| (name, fence)));
    }

    pub(super) fn check_jobs(&mut self) {
        while self.take_job_step() {}
        let present = self.present().nodes;
        for job in self.map().jobs.iter().filter(|job| job.is_active() && !present.is_empty()) {
            assert!(job.worker.is_some_and(|worker| present.contains(&worker.node)), "{job:?}");
        }
        for name in NAMES {
            let fence = self.map().database_named(name).map(|(_, database)| database.fence);
            self.fences.extend(fence.map(|fence| (name, fence)));
        }
    }
}
