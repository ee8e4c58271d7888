//! Jobs with their ledger, and surveys between them, while the time jumps and the destination loses objects.

use std::{sync::Arc, time::Duration};

use meridian_topology::{
    BackupChange, BackupJob, BackupOutcome, BackupResult, NodeId, RestorableRange, TestedBackup,
};
use object_store::path::Path;
use parking_lot::Mutex;
use proptest::prelude::*;

use super::{World, find};
use crate::{
    BackupReporter, BackupStore, PointInTime, Pruned, Surveyor,
    job::tests::faulty_store::{Fault, FaultyStore},
    prune::prune_after_job,
};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A world with hourly jobs.
struct Hourly {
    world: World,
    bucket: FaultyStore,
    store: BackupStore,
}

impl Hourly {
    fn new(window_hours: u64) -> Hourly {
        let mut world = World::new(false, window_hours * HOUR_MS);
        let schedule = world.map.backups.schedule.as_mut().unwrap();
        (schedule.every_ms, schedule.keep.0[0]) = (HOUR_MS, 100);
        let bucket = FaultyStore::over(Arc::clone(&world.bucket));
        let store = BackupStore::in_bucket(
            "s3://b",
            Arc::new(bucket.clone()),
            Path::default(),
            BackupReporter::new(|_| ()),
        );
        Hourly { world, bucket, store }
    }

    /// An hour with three segments per shard.
    async fn pass(&mut self) {
        for _ in 0..3 {
            self.world.write("INCR a;RPUSH b x");
            self.world.time_ms += HOUR_MS / 3;
            self.world.upload().await;
        }
    }

    async fn job(&mut self) -> Pruned {
        let name = self.world.back_up().await;
        self.prune(name).await
    }

    /// A world whose jobs run twice a day, and whose retention keeps less than its window does.
    async fn twice_daily(window_days: u64, days: u64) -> Hourly {
        let mut hourly = Hourly::new(24 * window_days);
        let schedule = hourly.world.map.backups.schedule.as_mut().unwrap();
        schedule.every_ms = DAY_MS / 2;
        schedule.keep.0[0] = 2;
        for _ in 0..2 * days {
            hourly.half_day().await;
            hourly.survey().await;
        }
        hourly
    }

    async fn half_day(&mut self) -> Pruned {
        self.world.time_ms += DAY_MS / 2 - HOUR_MS;
        self.pass().await;
        let name = self.world.back_up().await;
        assert_eq!(self.world.test_archive_in(&self.store, &name).await, None);
        self.prune(name).await
    }

    /// Ends the job that has made this backup.
    async fn prune(&mut self, name: String) -> Pruned {
        let World { map, id, time_ms, .. } = &mut self.world;
        let pruned = prune_after_job(&self.store, map, Duration::ZERO).await.unwrap();
        let job = map.backups.last_job;
        map.backups.running =
            Some(BackupJob { number: job, node: NodeId(1), generation: 1, begun_ms: *time_ms });
        let tested = TestedBackup { name, taken_ms: *time_ms, test_ms: 1, archive_error: None };
        let databases = [(*id, BackupResult::Tested(tested))].into();
        let outcome =
            BackupOutcome { job, databases, ranges: pruned.ranges.clone(), ..BackupOutcome::default() };
        map.backups.needs_base = false;
        map.backups.change(BackupChange::End(outcome), *time_ms).unwrap();
        pruned
    }

    async fn hours(&mut self, count: u64) {
        for _ in 0..count {
            self.pass().await;
            self.job().await;
        }
    }

    async fn survey(&mut self) {
        if let Some(survey) = Surveyor::default().step(&self.store, &self.world.map).await.unwrap() {
            self.world.map.backups.change(BackupChange::Survey(survey), self.world.time_ms).unwrap();
        }
    }

    fn range(&self) -> Option<RestorableRange> {
        self.world.map.backups.databases[&self.world.id].restorable
    }

    async fn delete(&self, path: &str) {
        self.store.delete(&path.split('/').collect::<Vec<_>>()).await.unwrap();
    }
}

#[tokio::test]
async fn a_jump_of_a_month_moves_the_window_by_one_interval_and_it_catches_up() {
    let mut hourly = Hourly::new(4);
    hourly.hours(6).await;
    let before = hourly.range().unwrap();
    hourly.world.time_ms += 720 * HOUR_MS;
    hourly.job().await;
    assert_eq!(hourly.range().unwrap().from_ms, before.from_ms + HOUR_MS);
    find(&hourly.world, PointInTime::At(before.from_ms + HOUR_MS)).await.unwrap();

    let mut hourly = Hourly::new(2);
    hourly.hours(3).await;
    hourly.world.time_ms += HOUR_MS;
    hourly.hours(6).await;
    assert!(hourly.range().unwrap().from_ms >= hourly.world.time_ms - 2 * HOUR_MS);
}

#[tokio::test]
async fn a_job_reads_as_many_indexes_for_a_long_window_as_for_a_short_one() {
    let mut counts = Vec::new();
    for window_hours in [3, 9] {
        let mut hourly = Hourly::new(window_hours);
        hourly.hours(11).await;
        let reads = Arc::new(Mutex::new(0));
        let counted = Arc::clone(&reads);
        hourly.bucket.inject(move |request| {
            *counted.lock() += u32::from(request.starts_with("GET archive/"));
            None
        });
        hourly.hours(1).await;
        assert_eq!(hourly.range().unwrap().from_ms, hourly.world.time_ms - window_hours * HOUR_MS);
        counts.push(*reads.lock());
    }
    assert!(counts[0] == counts[1] && (3..=7).contains(&counts[0]), "{counts:?}");
}

#[tokio::test]
async fn a_job_sends_as_many_requests_for_a_long_window_as_for_a_short_one() {
    let mut counts = Vec::new();
    for window_days in [3, 8] {
        let mut hourly = Hourly::twice_daily(window_days, 10).await;
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let noted = Arc::clone(&requests);
        hourly.bucket.inject(move |request| {
            noted.lock().push(request.to_owned());
            None
        });
        let count = || std::mem::take(&mut *requests.lock()).len();
        let mut segments = 0;
        for _ in 0..2 {
            segments += hourly.half_day().await.segments;
            let job = count();
            hourly.survey().await;
            counts.push([job, count()]);
        }
        let from_ms = hourly.range().unwrap().from_ms;
        assert_eq!((segments, (hourly.world.time_ms - from_ms) / DAY_MS), (12, window_days));
    }
    for ([short_job, short_survey], [long_job, long_survey]) in
        [(counts[0], counts[2]), (counts[1], counts[3])]
    {
        assert!(short_job == long_job && short_survey < long_survey, "{counts:?}");
    }
}

#[tokio::test]
async fn a_hole_in_the_middle_is_found_by_the_survey_and_hidden_by_no_job() {
    let mut hourly = Hourly::twice_daily(8, 6).await;
    let segments = hourly.world.segments(0).await;
    let (lost, path) = &segments[segments.len() / 2];
    hourly.delete(path.as_ref()).await;
    hourly.survey().await;
    let from_ms = hourly.range().unwrap().from_ms;
    assert!(from_ms >= lost.resolved_ms);
    assert_eq!(hourly.half_day().await.ranges[&hourly.world.id].from_ms, from_ms);
}

#[tokio::test]
async fn jobs_find_a_hole_themselves_if_no_survey_runs() {
    let mut hourly = Hourly::twice_daily(8, 5).await;
    let (lost, path) = hourly.world.segments(0).await.remove(10);
    hourly.delete(path.as_ref()).await;
    for _ in 0..3 {
        hourly.half_day().await;
    }
    assert!(hourly.range().unwrap().from_ms >= lost.resolved_ms);
}

#[tokio::test]
async fn a_job_deletes_nothing_that_a_loss_since_the_last_survey_has_made_necessary() {
    for lost in 0.. {
        // The first lists everything, and the second recalls the survey.
        let mut left = Vec::new();
        for is_recalled in [false, true] {
            let mut hourly = Hourly::twice_daily(3, 4).await;
            // Each of the next two jobs deletes another kind of backup.
            if lost % 2 == 1 {
                hourly.half_day().await;
                hourly.survey().await;
            }
            let names = hourly.store.names().await.unwrap();
            let files = names.iter().map(|name| format!("{name}/shop.rdb"));
            let segments = hourly.world.segments(0).await.into_iter().map(|(_, path)| path.to_string());
            let Some(path) = files.chain(segments.skip(1).step_by(3)).nth(lost / 2) else { return };
            hourly.delete(&path).await;
            if !is_recalled {
                hourly.delete(&format!("listing.{}", hourly.world.map.cluster)).await;
            }
            hourly.world.time_ms += DAY_MS / 2 - HOUR_MS;
            hourly.hours(1).await;
            left.push((hourly.store.names().await.unwrap(), hourly.world.segments(0).await));
        }
        let [(needed_backups, needed_segments), (backups, segments)] = &left[..] else { unreachable!() };
        assert!(needed_backups.iter().all(|name| backups.contains(name)), "{lost}: {left:?}");
        assert!(needed_segments.iter().all(|segment| segments.contains(segment)), "{lost}: {left:?}");
    }
}

#[tokio::test]
async fn a_segment_that_cannot_be_deleted_keeps_no_other_nor_hides_the_range() {
    let mut hourly = Hourly::new(2);
    hourly.hours(1).await;
    let (_, held) = hourly.world.segments(0).await.remove(0);
    hourly.bucket.inject(move |request| (request == format!("DELETE {held}")).then_some(Fault::Fail));
    hourly.hours(5).await;
    hourly.pass().await;
    let pruned = hourly.job().await;
    assert!(pruned.error().is_some() && pruned.segments == 6, "{pruned:?}");
    assert_eq!(hourly.range().unwrap().from_ms, hourly.world.time_ms - 2 * HOUR_MS);
}

#[tokio::test]
async fn a_segment_that_cannot_be_read_is_passed_by_the_window() {
    let mut hourly = Hourly::new(2);
    hourly.hours(1).await;
    hourly.pass().await;
    let (_, denied) = hourly.world.segments(0).await.pop().unwrap();
    hourly.bucket.inject(move |request| (request == format!("GET {denied}")).then_some(Fault::Deny));
    hourly.hours(5).await;
    assert_eq!(hourly.range().unwrap().from_ms, hourly.world.time_ms - 2 * HOUR_MS);
}

#[tokio::test]
async fn a_survey_finds_a_segment_that_was_truncated_after_it_has_read_it() {
    let mut hourly = Hourly::new(24);
    hourly.hours(1).await;
    hourly.pass().await;
    let mut surveyor = Surveyor::default();
    surveyor.step(&hourly.store, &hourly.world.map).await.unwrap();
    let (_, path) = hourly.world.segments(0).await.pop().unwrap();
    hourly.store.put(&path.as_ref().split('/').collect::<Vec<_>>(), vec![0; 5]).await.unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(3600)).await;
    let survey = surveyor.step(&hourly.store, &hourly.world.map).await.unwrap().unwrap();
    assert!(survey.ranges[&hourly.world.id].is_none_or(|range| !range.is_growing), "{survey:?}");
}

#[tokio::test]
async fn a_base_whose_file_is_put_back_still_has_its_segments() {
    let mut hourly = Hourly::new(24);
    hourly.hours(2).await;
    let first = hourly.store.names().await.unwrap().remove(0);
    let before = hourly.range().unwrap();
    let file = hourly.store.get(&[&first, "shop.rdb"]).await.unwrap().unwrap();
    hourly.delete(&format!("{first}/shop.rdb")).await;
    hourly.world.map.backups.schedule.as_mut().unwrap().keep.0[0] = 1;
    hourly.hours(2).await;
    assert!(hourly.range().unwrap().from_ms > before.from_ms);
    hourly.store.put(&[&first, "shop.rdb"], file).await.unwrap();
    hourly.survey().await;
    assert_eq!(hourly.range().unwrap().from_ms, before.from_ms);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Hour,
    Job,
    Jump,
    LoseSegment(usize),
    LoseFile(usize),
}

async fn follow(steps: Vec<Step>) {
    let mut hourly = Hourly::new(3);
    hourly.hours(4).await;
    let mut has_jumped = false;
    for step in steps {
        match step {
            Step::Hour => hourly.pass().await,
            Step::Job => hourly.hours(1).await,
            Step::Jump => {
                let before = hourly.range().filter(|range| range.is_growing && !has_jumped);
                has_jumped = true;
                hourly.world.time_ms += 720 * HOUR_MS;
                hourly.job().await;
                // The time just before the first jump is within the window, which has moved by about an hour.
                if let Some(range) = before.filter(|range| range.from_ms <= range.until_ms) {
                    find(&hourly.world, PointInTime::At(range.until_ms)).await.unwrap();
                }
            }
            Step::LoseSegment(number) => {
                let segments = hourly.world.segments(0).await;
                hourly.delete(segments[number % segments.len()].1.as_ref()).await;
                hourly.pass().await;
            }
            Step::LoseFile(number) => {
                let names = hourly.store.names().await.unwrap();
                hourly.delete(&format!("{}/shop.rdb", names[number % names.len()])).await;
            }
        }
        hourly.survey().await;
        let range = hourly.range().filter(|range| range.from_ms <= range.until_ms);
        for time_ms in range
            .iter()
            .flat_map(|range| [range.from_ms, range.from_ms.midpoint(range.until_ms), range.until_ms])
        {
            let found = find(&hourly.world, PointInTime::At(time_ms)).await;
            assert!(found.is_ok(), "{step:?}, {range:?}: {:?}", found.err());
        }
        let backups = &hourly.world.map.backups;
        assert!(
            hourly.range().is_some_and(|range| range.is_growing) || backups.needs_base,
            "{step:?}: {backups:?}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, ..ProptestConfig::default() })]

    #[test]
    fn the_map_offers_only_times_that_the_destination_holds(
        steps in prop::collection::vec(
            prop_oneof![
                2 => Just(Step::Hour),
                4 => Just(Step::Job),
                1 => Just(Step::Jump),
                2 => (0..100_usize).prop_map(Step::LoseSegment),
                1 => (0..100_usize).prop_map(Step::LoseFile),
            ],
            12,
        ),
    ) {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(follow(steps));
    }
}
