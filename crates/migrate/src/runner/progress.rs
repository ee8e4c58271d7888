//! Shows the runner's progress, and publishes it in the cluster map for `status` and the metrics.
//!
//! Threads of their own do that, so that it goes on during a long request.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use meridian_topology::{LiveProgress, LiveStep};
use parking_lot::Mutex;

use crate::{
    MigrateEvent, MigrateReporter,
    record::MigrationRecord,
    worker::{Problem, Workers},
};

const SHOW_INTERVAL: Duration = Duration::from_millis(100);
/// A new step or problem is published after this long, ahead of the usual interval.
const PUBLISH_INTERVAL_MIN: Duration = Duration::from_millis(250);

type Gauge = Box<dyn FnMut() -> LiveProgress + Send>;

pub(super) struct ProgressBoard {
    record: MigrationRecord,
    gauge: Arc<Mutex<Option<Gauge>>>,
    /// The failure that the runner itself is retrying.
    pub(super) problem: Problem,
    workers: Workers,
}

impl ProgressBoard {
    pub(super) fn start(record: &MigrationRecord, reporter: &MigrateReporter) -> ProgressBoard {
        let gauge = Arc::<Mutex<Option<Gauge>>>::default();
        let problem = Problem::default();
        let read = {
            let record = record.clone();
            let gauge = Arc::clone(&gauge);
            let problem = problem.clone();
            move || -> (LiveStep, LiveProgress) {
                let progress = gauge.lock().as_mut().map(|gauge| gauge()).unwrap_or_default();
                (record.step(), LiveProgress { error: problem.get().or(progress.error.clone()), ..progress })
            }
        };
        let mut workers = Workers::default();
        let shown = read.clone();
        let reporter = reporter.clone();
        let own = record.clone();
        workers.spawn(move |stop| {
            loop {
                let (step, progress) = shown();
                reporter(MigrateEvent::Progress(step, progress));
                stop.sleep(SHOW_INTERVAL)?;
            }
        });
        workers.spawn(move |stop| {
            let mut published = None;
            let mut at = Instant::now();
            loop {
                let (step, progress) = read();
                let state = Some((step, progress.error.is_some()));
                let is_due =
                    state != published || at.elapsed() >= Duration::from_millis(LiveProgress::INTERVAL_MS);
                // A report fails during an election or a change of the step, and the next round repeats it.
                if is_due && !step.is_switching() && own.report(progress).is_ok() {
                    (published, at) = (state, Instant::now());
                }
                stop.sleep(PUBLISH_INTERVAL_MIN)?;
            }
        });
        ProgressBoard { record: record.clone(), gauge, problem, workers }
    }

    pub(super) fn show(&self, gauge: impl FnMut() -> LiveProgress + Send + 'static) {
        *self.gauge.lock() = Some(Box::new(gauge));
    }

    pub(super) fn show_nothing(&self) {
        *self.gauge.lock() = None;
    }

    /// Publishes that the runner has failed. Viewers can read the report, so it does not repeat an error that may name a key.
    pub(super) fn publish_failure(&mut self) {
        self.workers = Workers::default();
        let error = Some("`meridian migrate start` has stopped with an error: see its output".to_owned());
        // If this fails too, the runner's silence is reported instead.
        drop(self.record.report(LiveProgress { error, ..LiveProgress::default() }));
    }
}
