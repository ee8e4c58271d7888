//! What a drill is doing, on standard error: one line that changes on a terminal, otherwise a line for every step.

use meridian_rt::clock::Instant;
use tokio::time::interval;

use super::traffic::Traffic;
use crate::{
    output,
    progress::{self, REDRAW_INTERVAL},
};

pub(super) struct Progress(progress::Progress);

impl Progress {
    pub(super) fn new() -> Progress {
        Progress(progress::Progress::new())
    }

    /// Says what goes on until it is done.
    pub(super) async fn during<T>(&self, step: &str, traffic: &Traffic, done: impl Future<Output = T>) -> T {
        if !self.0.is_terminal() {
            output::note(step);
            return done.await;
        }
        let (began, mut ticks) = (Instant::now(), interval(REDRAW_INTERVAL));
        let mut done = std::pin::pin!(done);
        loop {
            tokio::select! {
                done = &mut done => return done,
                _ = ticks.tick() => {
                    let (seconds, answered) = (began.elapsed().as_secs_f64(), traffic.answered());
                    self.0.draw(&format!("{step}: {seconds:.0} s, {answered} commands answered"));
                }
            }
        }
    }
}
