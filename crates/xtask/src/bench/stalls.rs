//! When the disk itself keeps everybody waiting, whatever the server does.
//!
//! Virtual disks stop for tens of milliseconds now and then, which takes more of the time than the hundredth part that a
//! 99th percentile forgives. Whoever asks what a server adds to a latency must leave those moments out.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow};

use super::open_loop::TimedReply;

/// A sync that takes so long has met a stall: the usual one takes a few tenths of a millisecond.
const STALL: Duration = Duration::from_millis(5);
const SYNC_EVERY: Duration = Duration::from_millis(2);

/// Syncs a file of its own beside the server's, all the time.
pub(super) struct Watch {
    ended: Arc<AtomicBool>,
    thread: JoinHandle<io::Result<Stalls>>,
}

impl Watch {
    pub(super) fn start(folder: &Path) -> Result<Watch> {
        let file = File::create(folder.join("watched"))?;
        let ended = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&ended);
        let watch = move || {
            let mut stalls = Vec::new();
            while !until.load(Relaxed) {
                let begun = Instant::now();
                file.write_all_at(&[1; 512], 0)?;
                file.sync_data()?;
                if begun.elapsed() >= STALL {
                    stalls.push(begun..Instant::now());
                }
                thread::sleep(SYNC_EVERY);
            }
            Ok(Stalls(stalls))
        };
        Ok(Watch { ended, thread: thread::spawn(watch) })
    }

    pub(super) fn finish(self) -> Result<Stalls> {
        self.ended.store(true, Relaxed);
        Ok(self.thread.join().map_err(|_| anyhow!("the watch over the disk panicked"))??)
    }
}

/// When the disk has stalled, in order.
pub(super) struct Stalls(Vec<Range<Instant>>);

impl Stalls {
    /// Whether the disk stalled while the answer was waited for.
    pub(super) fn met(&self, answer: &TimedReply) -> bool {
        let answered = answer.due + answer.latency;
        self.0.iter().any(|stall| stall.start < answered && answer.due < stall.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_meets_the_stalls_of_its_time() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let stalls = Stalls(vec![at(10)..at(20), at(50)..at(60)]);
        let met = |due, ms| stalls.met(&TimedReply { due: at(due), latency: Duration::from_millis(ms) });
        assert_eq!(
            [met(0, 10), met(0, 11), met(19, 1), met(20, 30), met(20, 31)],
            [false, true, true, false, true]
        );
    }
}
