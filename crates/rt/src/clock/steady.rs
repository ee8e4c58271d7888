//! A monotonic clock that is unaffected by adjustments of the wall clock.

use super::wall_micros;

/// Microseconds since an arbitrary start: on Linux the boot, and in a simulation its beginning, on all hosts alike.
/// Unaffected by adjustments of the wall clock. On Linux it advances while the machine is suspended.
pub fn steady_micros() -> u64 {
    #[cfg(feature = "sim")]
    if crate::simulation::is_active() {
        return turmoil::sim_elapsed().unwrap_or_default().as_micros() as u64;
    }
    machine_micros()
}

#[cfg(target_os = "linux")]
fn machine_micros() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    // Neither field is negative.
    time.tv_sec.cast_unsigned() * 1_000_000 + time.tv_nsec.cast_unsigned() / 1000
}

#[cfg(not(target_os = "linux"))]
fn machine_micros() -> u64 {
    static BEGAN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    let passed = BEGAN.get_or_init(std::time::Instant::now).elapsed();
    u64::try_from(passed.as_micros()).unwrap_or(u64::MAX)
}

/// How far apart two clock readings may be to count as simultaneous, in microseconds. Longer than a reading takes, and
/// too short to matter.
const MOMENT: u64 = 10_000;

/// Simultaneous readings of [`steady_micros`] and [`wall_micros`].
pub fn both_micros() -> (u64, u64) {
    loop {
        let steady = steady_micros();
        let wall = wall_micros();
        // Retries if the thread was descheduled between the readings.
        if steady_micros().saturating_sub(steady) < MOMENT {
            return (steady, wall);
        }
    }
}
