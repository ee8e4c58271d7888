//! Reads this process's memory and CPU usage from the operating system. Unavailable values are zero.

use std::sync::LazyLock;

use meridian_rt::machine::{TICKS, stat_fields as fields};

use crate::KeyspaceContents;

/// Size of the pages that `/proc` counts in.
const PAGE_BYTES: u64 = 4096;

/// A snapshot of the process's resource usage.
#[derive(Clone, Debug, Default)]
pub struct ProcessStats {
    pub(crate) id: u32,
    pub(crate) system: String,
    pub(crate) executable: String,
    /// Resident memory, in bytes.
    pub resident: u64,
    pub(crate) resident_peak: u64,
    /// Total memory of the machine, in bytes.
    pub(crate) machine_memory: u64,
    /// Seconds of processor time.
    pub(crate) cpu_system: f64,
    pub(crate) cpu_user: f64,
    pub(crate) cpu_system_children: f64,
    pub(crate) cpu_user_children: f64,
    /// Processor time of the main thread alone, in seconds.
    pub(crate) cpu_system_main: f64,
    pub(crate) cpu_user_main: f64,
}

impl ProcessStats {
    /// Reads the current values.
    pub fn read() -> ProcessStats {
        let mut process = ProcessStats {
            id: std::process::id(),
            system: system(),
            executable: std::env::current_exe()
                .map_or_else(|_| String::new(), |path| path.display().to_string()),
            ..ProcessStats::default()
        };
        process.read_stat(&proc_file("self/stat"));
        let main = proc_file(&format!("self/task/{}/stat", process.id));
        [process.cpu_user_main, process.cpu_system_main] = fields(&main, [11, 12]).map(seconds);
        let status = proc_file("self/status");
        process.resident_peak = kilobytes(&status, "VmHWM:").max(process.resident);
        process.machine_memory = machine_memory();
        process
    }

    /// The values for the users of a database other than the first. They must not see each other's usage, so their own data
    /// and work stand for those of the process. Nor do they learn paths, or the kernel's release.
    pub(crate) fn of_tenant(contents: &KeyspaceContents) -> ProcessStats {
        ProcessStats {
            id: std::process::id(),
            // Redisson derives the width of the integers in its scripts from this.
            system: format!("{} {}", system_name(), std::env::consts::ARCH),
            resident: contents.memory.used,
            machine_memory: machine_memory(),
            cpu_user: contents.busy.as_secs_f64(),
            cpu_user_main: contents.busy.as_secs_f64(),
            ..ProcessStats::default()
        }
    }

    /// User and system processor time, in seconds.
    pub fn cpu_seconds(&self) -> f64 {
        self.cpu_user + self.cpu_system
    }

    fn read_stat(&mut self, stat: &str) {
        let [user, system, user_children, system_children, pages] = fields(stat, [11, 12, 13, 14, 21]);
        self.cpu_user = seconds(user);
        self.cpu_system = seconds(system);
        self.cpu_user_children = seconds(user_children);
        self.cpu_system_children = seconds(system_children);
        self.resident = pages * PAGE_BYTES;
    }
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / TICKS as f64
}

fn proc_file(name: &str) -> String {
    std::fs::read_to_string(format!("/proc/{name}")).unwrap_or_default()
}

/// The value after `name`, which `/proc` gives in units of 1024 bytes.
fn kilobytes(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) * 1024
}

fn machine_memory() -> u64 {
    static BYTES: LazyLock<u64> = LazyLock::new(|| kilobytes(&proc_file("meminfo"), "MemTotal:"));
    *BYTES
}

/// As `uname` writes it.
fn system_name() -> &'static str {
    if cfg!(target_os = "linux") { "Linux" } else { std::env::consts::OS }
}

fn system() -> String {
    match proc_file("sys/kernel/osrelease").trim() {
        "" => format!("{} {}", system_name(), std::env::consts::ARCH),
        release => format!("{} {release} {}", system_name(), std::env::consts::ARCH),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_spaces_and_parentheses_does_not_shift_the_fields() {
        let mut process = ProcessStats::default();
        process.read_stat("7 (a b) c) S 1 2 3 4 5 6 7 8 9 10 250 50 3 4 0 0 0 0 0 0 5 0");
        assert_eq!((process.cpu_user, process.cpu_system), (2.5, 0.5));
        assert_eq!(process.resident, 5 * PAGE_BYTES);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_process_has_memory() {
        let process = ProcessStats::read();
        assert!(process.resident > 0 && process.resident_peak >= process.resident);
        assert!(process.machine_memory > process.resident);
    }
}
