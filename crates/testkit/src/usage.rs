//! What processes use, as the kernel counts it.

use std::{fs, time::Duration};

use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The time that these processes have spent on a CPU until now.
///
/// # Errors
/// If one of them is gone.
pub fn cpu_time(processes: &[u32]) -> Result<Duration> {
    let mut ticks = 0;
    for process in processes {
        let path = format!("/proc/{process}/stat");
        let stat = fs::read_to_string(&path).with_context(|| path.clone())?;
        // The second field is the name in parentheses, which may contain anything.
        let (_, fields) = stat.rsplit_once(") ").with_context(|| path.clone())?;
        let mut fields = fields.split(' ').skip(11).map(str::parse::<u64>);
        for _ in 0..2 {
            ticks += fields.next().with_context(|| path.clone())??;
        }
    }
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// The memory of a process that is its own, in bytes: not what it shares with the page cache.
///
/// # Errors
/// If it is gone.
pub fn memory(process: u32) -> Result<u64> {
    Ok(field(process, "status", "RssAnon:")? << 10)
}

/// The most memory that a process has had, in bytes.
///
/// # Errors
/// If it is gone.
pub fn peak_memory(process: u32) -> Result<u64> {
    Ok(field(process, "status", "VmHWM:")? << 10)
}

/// The bytes that a process has read from devices, and written to them.
///
/// # Errors
/// If it is gone.
pub fn disk_traffic(process: u32) -> Result<[u64; 2]> {
    Ok([field(process, "io", "read_bytes:")?, field(process, "io", "write_bytes:")?])
}

fn field(process: u32, file: &str, name: &str) -> Result<u64> {
    let path = format!("/proc/{process}/{file}");
    let text = fs::read_to_string(&path).with_context(|| path.clone())?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)).with_context(|| path.clone())?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}

/// Lets this process open as many files and connections as the system allows.
///
/// # Errors
/// If the system does not keep its word.
pub fn allow_many_files() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).context("the limit of open files")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_something() {
        let before = cpu_time(&[std::process::id()]).expect("it runs");
        let mut sum = 0_u64;
        while cpu_time(&[std::process::id()]).expect("it runs") == before {
            sum = sum.wrapping_add(std::hint::black_box(1));
        }
        assert!(memory(std::process::id()).expect("it runs") > 100_000);
    }
}
