//! The clocks: a monotonic one for timeouts and leases, and the wall clock for Redis' current time.

use std::{mem::MaybeUninit, time::Duration};

use chrono::{DateTime, SecondsFormat, Utc};
pub use tokio::time::Instant;

/// A reading of all clocks of the machine, for deadlines that must hold even if the machine is suspended.
///
/// [`Instant`] does not advance during a suspension. In a virtual machine that is paused or migrated, possibly no
/// clock does, until the wall clock is corrected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The monotonic clock.
    pub instant: Instant,
    /// The time since boot, including suspensions.
    since_boot: Duration,
    wall_micros: u64,
}

impl Moment {
    /// Reads all clocks.
    pub fn now() -> Moment {
        Moment { instant: Instant::now(), since_boot: since_boot(), wall_micros: wall_micros() }
    }

    /// The time since `earlier`, by the clock that has advanced most.
    pub fn longest_since(&self, earlier: &Moment) -> Duration {
        let monotonic = self.instant.saturating_duration_since(earlier.instant);
        let boot = self.since_boot.saturating_sub(earlier.since_boot);
        let wall = Duration::from_micros(self.wall_micros.saturating_sub(earlier.wall_micros));
        monotonic.max(boot).max(wall)
    }
}

impl std::ops::Add<Duration> for Moment {
    type Output = Moment;

    /// Advances all clocks by the same duration.
    fn add(self, later: Duration) -> Moment {
        let micros = u64::try_from(later.as_micros()).unwrap_or(u64::MAX);
        Moment {
            instant: self.instant + later,
            since_boot: self.since_boot + later,
            wall_micros: self.wall_micros.saturating_add(micros),
        }
    }
}

#[cfg(target_os = "linux")]
fn since_boot() -> Duration {
    if crate::simulation::is_active() {
        return Duration::ZERO;
    }
    let time = read(libc::CLOCK_BOOTTIME);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or_default())
}

/// Without a boot clock, only the wall clock reveals a suspension.
#[cfg(not(target_os = "linux"))]
fn since_boot() -> Duration {
    Duration::ZERO
}

/// Unix time in milliseconds, by this node's wall clock. It may jump, so callers that need monotonic time keep their
/// own maximum.
pub fn wall_ms() -> u64 {
    wall_micros() / 1000
}

/// Unix time in microseconds, by this node's wall clock.
pub fn wall_micros() -> u64 {
    #[cfg(feature = "sim")]
    if crate::simulation::is_active() {
        return simulated::wall_micros();
    }
    let time = read(libc::CLOCK_REALTIME);
    let Ok(seconds) = u64::try_from(time.tv_sec) else { return 0 };
    seconds.saturating_mul(1_000_000).saturating_add(u64::try_from(time.tv_nsec).unwrap_or(0) / 1000)
}

/// Every read takes the wall clock twice, and `SystemTime` needs three times the instructions. This goes through the C
/// library, as `SystemTime` does, so that a preloaded library can shift the clock.
#[expect(unsafe_code, reason = "the safe wrappers are slower, or bypass the C library")]
fn read(clock: libc::clockid_t) -> libc::timespec {
    let mut time = MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: the call writes one timespec, and all zeros are a valid one too.
    unsafe {
        assert_eq!(libc::clock_gettime(clock, time.as_mut_ptr()), 0, "every system has this clock");
        time.assume_init()
    }
}

/// Formats a Unix time in microseconds as RFC 3339: `2026-03-01T12:00:00.000000Z`.
pub fn rfc3339(micros: u64) -> String {
    let time = i64::try_from(micros).ok().and_then(DateTime::from_timestamp_micros);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Micros, true)
}

mod steady;

#[cfg(feature = "sim")]
pub use simulated::Skew;
pub use steady::{both_micros, steady_micros};

#[cfg(feature = "sim")]
mod simulated {
    use std::{
        cell::RefCell,
        sync::{
            Arc, Weak,
            atomic::{AtomicI64, Ordering},
        },
    };

    use tokio::runtime::{Handle, Id};

    /// The Unix time in milliseconds at which every simulation starts, in 2026.
    const START_MS: i64 = 1_790_000_000_000;

    thread_local! {
        /// The skew of each host, by the id of its runtime. A simulated host gets a new runtime at every restart.
        static SKEWS: RefCell<Vec<(Id, Weak<AtomicI64>)>> = const { RefCell::new(Vec::new()) };
    }

    /// The offset of a simulated host's wall clock. Clones share the offset, which survives crashes of the host.
    #[derive(Clone, Debug, Default)]
    pub struct Skew(Arc<AtomicI64>);

    impl Skew {
        /// Sets the offset, in milliseconds.
        pub fn set_ms(&self, skew: i64) {
            self.0.store(skew, Ordering::Relaxed);
        }

        /// The offset, in milliseconds.
        pub fn ms(&self) -> i64 {
            self.0.load(Ordering::Relaxed)
        }

        /// Applies this skew to the calling host, until that host restarts.
        pub fn use_here(&self) {
            let skew = Arc::downgrade(&self.0);
            SKEWS.with_borrow_mut(|skews| {
                // Removes the entries of this host's earlier runtimes, and of finished simulations on this thread.
                skews.retain(|(_, other)| other.strong_count() > 0 && !other.ptr_eq(&skew));
                skews.push((Handle::current().id(), skew));
            });
        }
    }

    /// Unix time in microseconds on the simulated host, including its skew.
    pub(super) fn wall_micros() -> u64 {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default().as_micros() as i64;
        let skew = Handle::try_current().map_or(0, |here| skew_of(here.id()));
        ((START_MS + skew) * 1000 + elapsed).max(0) as u64
    }

    fn skew_of(host: Id) -> i64 {
        SKEWS.with_borrow(|skews| {
            let skew = skews.iter().find(|(of, _)| *of == host).and_then(|(_, skew)| skew.upgrade());
            skew.map_or(0, |skew| skew.load(Ordering::Relaxed))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_that_counts_most_tells_how_long_it_was() {
        let earlier = Moment::now();
        let second = Duration::from_secs(1);
        let later = earlier + second;
        assert_eq!(later.longest_since(&earlier), second);
        let suspended = Moment { since_boot: earlier.since_boot + 60 * second, ..later };
        assert_eq!(suspended.longest_since(&earlier), 60 * second);
        let set_right = Moment { wall_micros: earlier.wall_micros + 7_000_000, ..later };
        assert_eq!(set_right.longest_since(&earlier), 7 * second);
        let set_back = Moment { wall_micros: 5, ..later };
        assert_eq!(set_back.longest_since(&earlier), second);
        assert!(Moment::now().longest_since(&earlier) >= Moment::now().longest_since(&Moment::now()));
    }

    #[test]
    fn times_are_those_of_the_calendar() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.000007Z"),
            (951_782_400, "2000-02-29T00:00:00.000007Z"),
            (951_868_800, "2000-03-01T00:00:00.000007Z"),
            (1_798_761_599, "2026-12-31T23:59:59.000007Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000007Z"),
        ] {
            assert_eq!(rfc3339(seconds * 1_000_000 + 7), text);
        }
    }
}
