//! Reads the memory limit and the CPU usage of this process from the operating system.

use std::{sync::OnceLock, time::Duration};

use crate::simulation;

/// The memory available to this process, in bytes: the machine's, or the container's limit if that is lower. Constant
/// in a simulation.
pub fn memory_bytes() -> u64 {
    static BYTES: OnceLock<u64> = OnceLock::new();
    if simulation::is_active() { SIMULATED } else { *BYTES.get_or_init(read) }
}

static TRIM_MEMORY: OnceLock<fn()> = OnceLock::new();

/// Names the allocator's function for [`trim_memory`]. Only the first call counts.
pub fn trim_memory_with(trim: fn()) {
    TRIM_MEMORY.get_or_init(|| trim);
}

/// Returns freed memory to the operating system now. The allocator would wait, and meanwhile take new memory beside it.
pub fn trim_memory() {
    if let Some(trim) = TRIM_MEMORY.get() {
        trim();
    }
}

/// The processor cores that this process may use, within its container's limit. Constant in a simulation.
pub fn cores() -> u32 {
    static CORES: OnceLock<u32> = OnceLock::new();
    let read = || {
        std::thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(u32::MAX))
    };
    if simulation::is_active() { SIMULATED_CORES } else { *CORES.get_or_init(read) }
}

const SIMULATED_CORES: u32 = 4;
const SIMULATED: u64 = 16 << 30;

/// Clock ticks per second in `/proc`, which is fixed for user space on Linux.
pub const TICKS: u64 = 100;

/// The user and system CPU time of this process. Zero in a simulation, and on systems without `/proc`.
pub fn processor_time() -> [Duration; 2] {
    if simulation::is_active() {
        return [Duration::ZERO; 2];
    }
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    stat_fields(&stat, [11, 12]).map(|ticks| Duration::from_millis(ticks * 1000 / TICKS))
}

/// Parses numeric fields of a `stat` file in `/proc`. `places` count from 0 after the parenthesized name, which may
/// contain any characters. A missing field is 0.
pub fn stat_fields<const N: usize>(stat: &str, places: [usize; N]) -> [u64; N] {
    let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let fields: Vec<&str> = rest.split_whitespace().collect();
    places.map(|at| fields.get(at).and_then(|text| text.parse().ok()).unwrap_or(0))
}

fn read() -> u64 {
    let machine = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let container = std::fs::read_to_string("/sys/fs/cgroup/memory.max").unwrap_or_default();
    total(&machine).unwrap_or(u64::MAX).min(container.trim().parse().unwrap_or(u64::MAX))
}

fn total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kilobytes << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_says_what_there_is() {
        assert_eq!(total("MemTotal:       24105000 kB\nMemFree:  5 kB\n"), Some(24_105_000 << 10));
        assert_eq!(total("MemFree:  5 kB\n"), None);
        assert!(memory_bytes() > 1 << 20);
    }
}
