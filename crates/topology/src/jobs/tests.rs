//! Tests the life of jobs in the cluster map.

use super::*;
use crate::{Database, DatabaseMode, ShardId, SlotMap};

const SHOP: DatabaseId = DatabaseId(1);
const WORKER: JobWorker = JobWorker { node: NodeId(1), generation: 1 };

fn restore(request: RestoreRequest) -> JobRequest {
    JobRequest { destination: "/b".to_owned(), rate: 0, work: JobWork::Restore(Box::new(request)) }
}

fn of(database: &str) -> RestoreRequest {
    RestoreRequest { database: database.to_owned(), ..RestoreRequest::default() }
}

fn attempt(number: u32) -> JobAttempt {
    JobAttempt { job: JobId(1), number }
}

/// A map in which the first attempt of a restore into `shop` runs.
fn running() -> ClusterMap {
    let shop = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
    let mut map = ClusterMap { databases: [(SHOP, shop.into())].into(), ..ClusterMap::default() };
    map.change_job(JobChange::Request(JobId(1), restore(of("shop"))), 0).unwrap();
    map.change_job(JobChange::Assign(attempt(1), WORKER), 0).unwrap();
    map
}

fn set_fence(map: &mut ClusterMap, mode: DatabaseMode) {
    let seen = map.databases[&SHOP].fence.token;
    map.set_fence(SHOP, seen, Fence::new(mode, seen + 1), None).unwrap();
}

#[test]
fn only_the_running_attempt_changes_anything() {
    let mut map = running();
    assert_eq!(map.check_attempt(attempt(1)), Ok(()));
    map.change_job(JobChange::End(attempt(1), AttemptEnd::Retry("stopped".to_owned())), 0).unwrap();
    assert_eq!(map.check_attempt(attempt(1)), Err(JobError::Superseded));
    map.change_job(JobChange::Assign(attempt(2), WORKER), 0).unwrap();
    let before = map.clone();
    let report = Box::new(JobReport { revision: 9, ..JobReport::default() });
    assert_eq!(map.change_job(JobChange::Report(attempt(1), report), 0), Err(JobError::Superseded));
    map.change_job(JobChange::End(attempt(1), AttemptEnd::Done), 0).unwrap();
    assert_eq!(map, before);
}

#[test]
fn a_job_leaves_a_database_alone_that_another_request_has_opened_or_dropped() {
    let mut map = running();
    set_fence(&mut map, DatabaseMode::Loading);
    map.note_change_by(attempt(1));
    assert_eq!(map.check_attempt(attempt(1)), Ok(()));
    let mut dropped = map.clone();
    dropped.drop_database("shop").unwrap();
    set_fence(&mut map, DatabaseMode::Open);
    for map in [map, dropped] {
        assert_eq!(map.check_attempt(attempt(1)), Err(JobError::TakenOver("shop".to_owned())));
    }
}

#[test]
fn a_late_report_replaces_no_newer_one_and_a_finished_job_is_not_cancelled() {
    let mut map = running();
    for (revision, result) in [(2, Some(JobResult::default())), (1, None)] {
        let report = JobReport { revision, result, ..JobReport::default() };
        map.change_job(JobChange::Report(attempt(1), Box::new(report)), 0).unwrap();
    }
    assert_eq!(map.change_job(JobChange::Cancel(JobId(1)), 0), Err(JobError::Ended));
}

#[test]
fn a_cancelled_job_loses_its_token_and_opens_no_database() {
    for mode in [DatabaseMode::Open, DatabaseMode::Loading] {
        let mut map = running();
        set_fence(&mut map, mode);
        map.note_change_by(attempt(1));
        map.change_job(JobChange::Cancel(JobId(1)), 0).unwrap();
        let fence = map.databases[&SHOP].fence;
        assert_eq!((fence.mode, fence.token > 1), (mode, mode == DatabaseMode::Open));
    }
}

#[test]
fn attempts_and_jobs_are_limited() {
    let mut map = running();
    let request = |map: &mut ClusterMap, id: u64, name: &str| {
        map.change_job(JobChange::Request(JobId(id), restore(of(name))), 0)
    };
    assert_eq!(request(&mut map, 2, "shop"), Err(JobError::Busy(JobId(1))));
    for id in 2..100 {
        request(&mut map, id, "other").unwrap();
        map.change_job(JobChange::Cancel(JobId(id)), 0).unwrap();
    }
    assert_eq!(map.jobs.len(), ENDED_MAX + 1);
    let added = ["a", "b", "c", "d"].into_iter().zip(100..).map(|(name, id)| request(&mut map, id, name));
    assert_eq!(added.collect::<Vec<_>>(), [Ok(()), Ok(()), Ok(()), Err(JobError::TooMany)]);
    for number in 1..=ATTEMPTS_MAX {
        map.change_job(JobChange::End(attempt(number), AttemptEnd::Retry("lost".to_owned())), 7).unwrap();
        let next = map.change_job(JobChange::Assign(attempt(number + 1), WORKER), 7);
        assert_eq!(next.is_ok(), number < ATTEMPTS_MAX);
    }
    assert_eq!(map.job(JobId(1)).unwrap().end, Some((JobOutcome::Failed, 7)));
}

#[test]
fn contradicting_options_are_refused() {
    let text = || Some("x".to_owned());
    let existing = ExistingKeys::Rewind;
    for request in [
        RestoreRequest { existing, pattern: text(), ..of("shop") },
        RestoreRequest { existing, point: Some(RequestedPoint::Latest), ..of("shop") },
        RestoreRequest { users: true, rename_to: text(), ..of("shop") },
        RestoreRequest { cluster: text(), point: Some(RequestedPoint::At(1)), ..of("shop") },
        RestoreRequest { pattern: Some("x".repeat(257)), ..of("shop") },
        of("No Name"),
    ] {
        assert!(restore(request.clone()).check().is_err(), "{request:?}");
    }
    assert!(JobRequest { destination: "relative".to_owned(), ..restore(of("shop")) }.check().is_err());
}
