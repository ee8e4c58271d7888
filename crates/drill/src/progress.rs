//! The progress events of a drill.

use std::time::Duration;

use meridian_rt::clock::Instant;
use tokio::time::interval;

use crate::traffic::DrillTraffic;

const TICK_INTERVAL: Duration = Duration::from_millis(200);

/// The progress of a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrillEvent<'a> {
    /// A step begins.
    Step(&'a str),
    /// A step is in progress; sent five times a second. `answered` counts the commands of the whole drill.
    Tick { step: &'a str, elapsed: Duration, answered: u64 },
    /// A line for the operator.
    Note(&'a str),
}

/// Reports the steps of a drill to its callback.
pub(crate) struct StepReporter<'r> {
    pub(crate) report: &'r dyn Fn(DrillEvent<'_>),
    pub(crate) traffic: &'r DrillTraffic,
}

impl StepReporter<'_> {
    /// Runs `work`, and reports it as a step.
    pub(crate) async fn during<T>(&self, step: &str, work: impl Future<Output = T>) -> T {
        (self.report)(DrillEvent::Step(step));
        let began = Instant::now();
        let mut ticks = interval(TICK_INTERVAL);
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                output = &mut work => return output,
                _ = ticks.tick() => {
                    let elapsed = began.elapsed();
                    let answered = self.traffic.answered();
                    (self.report)(DrillEvent::Tick { step, elapsed, answered });
                }
            }
        }
    }
}
