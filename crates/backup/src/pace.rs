//! Keeps the computations of a scheduled job from delaying clients.
//!
//! A low priority is not enough: while a thread occupies a core, the kernel queues the threads that serve clients behind
//! each other on the other cores. So a job computes in short bursts, and rests in between.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use meridian_rt::clock;
use tokio::task::spawn_blocking;

use crate::BackupError;

const BURST: Duration = Duration::from_micros(200);
/// A rest lasts this many times as long as the burst before it.
const REST_FACTOR: u32 = 3;
/// A long burst has mostly waited for a core, and needs no longer rest for that.
const REST_MAX: Duration = Duration::from_millis(3);

/// The pace of computations. The default never rests. Clones share the sum of the rests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pace {
    rested_micros: Option<Arc<AtomicU64>>,
}

impl Pace {
    pub(crate) fn background() -> Pace {
        Pace { rested_micros: Some(Arc::default()) }
    }

    /// Returns a function for the time since now, less the rests. A restore does not rest, so it would take that long.
    pub(crate) fn stopwatch(&self) -> impl Fn() -> Duration {
        let begun = clock::Instant::now();
        let rested = self.rested();
        move || begun.elapsed().saturating_sub(self.rested().saturating_sub(rested))
    }

    fn rested(&self) -> Duration {
        Duration::from_micros(self.rested_micros.as_ref().map_or(0, |micros| micros.load(Relaxed)))
    }

    /// Runs `work` on a blocking thread if it `is_large`, and otherwise in place and without rests.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        is_large: bool,
        work: impl FnOnce(&mut Burst) -> T + Send + 'static,
    ) -> Result<T, BackupError> {
        if !is_large {
            return Ok(work(&mut Burst(None)));
        }
        let rested_micros = self.rested_micros.clone();
        Ok(spawn_blocking(move || work(&mut Burst(rested_micros.map(|sum| (sum, Instant::now()))))).await?)
    }
}

/// The work since the last rest: the sum of the rests, and its start. `None` if the work never rests.
pub(crate) struct Burst(Option<(Arc<AtomicU64>, Instant)>);

impl Burst {
    /// Sleeps if the burst has lasted long enough. Call it between small pieces of work.
    pub(crate) fn rest_if_due(&mut self) {
        let Some((rested_micros, begun)) = &mut self.0 else { return };
        let ended = Instant::now();
        if ended - *begun >= BURST {
            thread::sleep(REST_MAX.min((ended - *begun) * REST_FACTOR));
            *begun = Instant::now();
            rested_micros.fetch_add((*begun - ended).as_micros() as u64, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_large_work_in_the_background_rests() {
        let work = |burst: &mut Burst| {
            let begun = Instant::now();
            while begun.elapsed() < BURST {}
            burst.rest_if_due();
        };
        let foreground = Pace::default();
        let background = Pace::background();
        foreground.compute(true, work).await.unwrap();
        background.compute(false, work).await.unwrap();
        assert_eq!([foreground.rested(), background.rested()], [Duration::ZERO; 2]);
        background.compute(true, work).await.unwrap();
        assert!(background.rested() >= BURST * REST_FACTOR);
    }
}
