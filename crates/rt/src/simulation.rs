//! Chooses between the machine's clocks, sockets and threads and those of a turmoil simulation.
//!
//! The feature `sim` only adds the choice, so the simulation and all other tests share one build. Releases lack the
//! feature, and the compiler removes every branch on [`is_active`].

#[cfg(feature = "sim")]
thread_local! {
    static IS_ACTIVE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    static SCHEDULER: std::cell::OnceCell<Scheduler> = const { std::cell::OnceCell::new() };
}

/// A step of a replica that waits for a disk or a thread on a machine, and takes no time in a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Applying an entry.
    Apply,
    /// Reading the rows that were chosen for an entry.
    Fetch,
    /// Writing the first chunk of a snapshot that has begun.
    SnapshotWalk,
    /// Installing a snapshot whose chunks are written.
    SnapshotCommit,
    /// Reading a block of a snapshot for another replica.
    TransferBlock,
}

/// Gives the future for which a step of a shard has to wait on the calling host, if any.
#[cfg(feature = "sim")]
pub type Scheduler = Box<dyn Fn(u32, Step) -> Option<std::pin::Pin<Box<dyn Future<Output = ()> + Send>>>>;

/// Lets `scheduler` delay the steps of the calling thread's simulation. Only the first call has an effect.
#[cfg(feature = "sim")]
pub fn schedule_with(scheduler: Scheduler) {
    SCHEDULER.with(|known| _ = known.get_or_init(|| scheduler));
}

/// Waits until the simulation lets a step of a shard begin. Returns at once on a machine.
#[inline]
#[cfg_attr(not(feature = "sim"), expect(unused_variables, reason = "only a simulation has a scheduler"))]
pub async fn before(step: Step, shard: u32) {
    #[cfg(feature = "sim")]
    if let Some(delay) = SCHEDULER.with(|scheduler| scheduler.get()?(shard, step)) {
        delay.await;
    }
}

/// Lets every fourth read of a simulated disk take a few milliseconds, so that others overtake it. Returns at once on a machine.
#[inline]
pub async fn disk_latency() {
    if is_active() && crate::random::next_u64().is_multiple_of(4) {
        tokio::time::sleep(std::time::Duration::from_millis(crate::random::next_u64() % 4)).await;
    }
}

/// Makes the calling thread a simulation for the rest of its life, with random numbers that follow from `seed`.
///
/// That includes the code between the steps of the hosts, which must not see the machine's clock either.
#[cfg(feature = "sim")]
pub fn enter(seed: u64) {
    IS_ACTIVE.set(true);
    crate::random::reseed(seed);
}

/// Whether the calling thread runs a simulation.
#[inline]
pub(crate) fn is_active() -> bool {
    #[cfg(feature = "sim")]
    return IS_ACTIVE.get();
    #[cfg(not(feature = "sim"))]
    false
}

#[cfg(test)]
#[cfg(feature = "sim")]
mod tests {
    use crate::{clock, machine};

    #[test]
    fn only_the_thread_that_entered_is_simulated() {
        let simulated = std::thread::spawn(|| {
            super::enter(1);
            [clock::wall_micros(), clock::steady_micros(), machine::memory_bytes()]
        });
        assert_eq!(simulated.join().unwrap(), [1_790_000_000_000_000, 0, 16 << 30]);
        let real = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        assert!((clock::wall_ms() / 1000).abs_diff(real) < 600);
    }
}
