//! Hides the machine's monotonic clock from the simulated hosts.
//!
//! Libraries read it without going through `rt` or tokio. h2, for example, forgets a reset stream after one second, so
//! a run would depend on the speed of the machine. Between the steps the clock is real: the checkers' limits need it.

use std::cell::Cell;

thread_local! {
    static IS_HIDDEN: Cell<bool> = const { Cell::new(false) };
}

/// Runs `step`, during which this thread's monotonic clock advances by one microsecond per reading. Only on Linux.
pub(crate) fn hidden<T>(step: impl FnOnce() -> T) -> T {
    IS_HIDDEN.set(true);
    let outcome = step();
    IS_HIDDEN.set(false);
    outcome
}

/// Replaces the C library's function for the whole program.
///
/// # Safety
///
/// `time` must be valid for writing.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library has no other way to replace its clock")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    thread_local! {
        static MICROS: Cell<i64> = const { Cell::new(0) };
    }
    if clock != libc::CLOCK_MONOTONIC || !IS_HIDDEN.get() {
        // SAFETY: the system call has the same contract as this function.
        let status = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
        return if status == 0 { 0 } else { -1 };
    }
    let micros = MICROS.get() + 1;
    MICROS.set(micros);
    // SAFETY: the caller guarantees that `time` is valid for writing.
    unsafe { time.write(libc::timespec { tv_sec: micros / 1_000_000, tv_nsec: micros % 1_000_000 * 1000 }) };
    0
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::time::{Duration, Instant};

    #[test]
    fn time_passes_between_steps_but_not_within_them() {
        let pause = Duration::from_millis(5);
        let measure = || {
            let begun = Instant::now();
            std::thread::sleep(pause);
            begun.elapsed()
        };
        assert_eq!(super::hidden(measure), Duration::from_micros(1));
        assert!(measure() >= pause);
    }
}
