//! Reads the memory limit and the CPU usage of this process from the operating system.

use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use crate::simulation;

/// The memory available to this process, in bytes: the machine's, or the limit of its container or unit if that is lower. Constant
/// in a simulation.
pub fn memory_bytes() -> u64 {
    static BYTES: OnceLock<u64> = OnceLock::new();
    if simulation::is_active() { SIMULATED } else { *BYTES.get_or_init(read) }
}

static TRIM_MEMORY: OnceLock<fn()> = OnceLock::new();

/// The most data that a node keeps in this much memory: two thirds of what its fixed needs leave, which are those of the log, the
/// checkpoints and the threads.
pub fn room_for_data(memory_bytes: u64) -> u64 {
    const FIXED_BYTES: u64 = 400 << 20;
    memory_bytes.saturating_sub(FIXED_BYTES).max(memory_bytes / 4) / 3 * 2
}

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
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits =
        limit_files(&cgroups).filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok());
    limits.chain(total(&machine)).min().unwrap_or(u64::MAX)
}

/// The files that may hold a memory limit of the cgroups in `/proc/self/cgroup` or of their ancestors, in both versions.
fn limit_files(cgroups: &str) -> impl Iterator<Item = PathBuf> {
    let memory = cgroups.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        match controllers {
            "" => Some(("/sys/fs/cgroup", path, "memory.max")),
            "memory" => Some(("/sys/fs/cgroup/memory", path, "memory.limit_in_bytes")),
            _ => None,
        }
    });
    memory.flat_map(|(root, path, file)| {
        Path::new(path).ancestors().map(move |group| Path::new(root).join(group).join(file))
    })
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
    fn a_limit_is_looked_for_in_the_cgroup_and_its_ancestors() {
        let files: Vec<_> = limit_files("4:cpu:/a\n3:memory:/\n0::/system.slice/kv.service\n").collect();
        let expected = [
            "memory/memory.limit_in_bytes",
            "system.slice/kv.service/memory.max",
            "system.slice/memory.max",
            "memory.max",
        ];
        assert_eq!(files, expected.map(|file| Path::new("/sys/fs/cgroup").join(file)));
    }

    #[test]
    fn the_first_line_says_what_there_is() {
        assert_eq!(total("MemTotal:       24105000 kB\nMemFree:  5 kB\n"), Some(24_105_000 << 10));
        assert_eq!(total("MemFree:  5 kB\n"), None);
        assert!(memory_bytes() > 1 << 20);
    }
}
