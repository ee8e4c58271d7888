//! Records the wall and CPU time of each step, for the report at the end of a tier.

use std::{
    fs,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::Result;

/// How many steps the report names.
const REPORTED: usize = 8;
/// Clock ticks per second in `/proc`, which is fixed for user space on Linux.
const TICKS: u64 = 100;

struct Timing {
    name: String,
    wall: Duration,
    /// `None` on systems without `/proc`.
    cpu: Option<Duration>,
}

static TIMINGS: Mutex<Vec<Timing>> = Mutex::new(Vec::new());

/// Runs a step, says how it ended, and records its times.
///
/// # Errors
/// Those of `work`.
pub(crate) fn record(name: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    eprintln!("=== {name}");
    let began = Instant::now();
    let cpu_before = cpu_time();
    let outcome = work();
    let wall = began.elapsed();
    let cpu = cpu_time().zip(cpu_before).map(|(after, before)| after.saturating_sub(before));
    eprintln!("=== {name}: {} after {} s", if outcome.is_ok() { "ok" } else { "FAILED" }, wall.as_secs());
    TIMINGS.lock().unwrap_or_else(PoisonError::into_inner).push(Timing { name: name.to_owned(), wall, cpu });
    outcome
}

/// Prints the slowest steps so far, and the total of all.
pub(crate) fn print_slowest() {
    eprint!("{}", report(&mut TIMINGS.lock().unwrap_or_else(PoisonError::into_inner)));
}

fn report(timings: &mut [Timing]) -> String {
    timings.sort_by_key(|timing| std::cmp::Reverse(timing.wall));
    let total = Timing {
        name: "all steps".to_owned(),
        wall: timings.iter().map(|timing| timing.wall).sum(),
        cpu: timings.iter().map(|timing| timing.cpu).sum(),
    };
    let row = |timing: &Timing| {
        let cpu = timing.cpu.map_or("?".to_owned(), |cpu| cpu.as_secs().to_string());
        format!("{:>6} s {cpu:>6} CPU-s  {}\n", timing.wall.as_secs(), timing.name)
    };
    let rows: String = timings.iter().take(REPORTED).chain([&total]).map(row).collect();
    format!("=== slowest steps\n{rows}")
}

/// The CPU time of this process and of all descendants that were waited for.
fn cpu_time() -> Option<Duration> {
    parse_cpu_time(&fs::read_to_string("/proc/self/stat").ok()?)
}

fn parse_cpu_time(stat: &str) -> Option<Duration> {
    // The name in parentheses may contain anything. utime, stime, cutime and cstime follow it from the 12th field on.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks: Option<u64> = fields.get(11..15)?.iter().map(|field| field.parse::<u64>().ok()).sum();
    Some(Duration::from_millis(ticks? * 1000 / TICKS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_children_counts() {
        let stat = "7 (a) b) R 1 7 7 0 -1 0 5 0 0 0 100 20 3000 400 20 0 1";
        assert_eq!(parse_cpu_time(stat), Some(Duration::from_millis(35_200)));
        assert_eq!(parse_cpu_time("7 (a) R 1"), None);
    }

    #[test]
    fn the_slowest_step_comes_first_and_an_unknown_time_is_not_zero() {
        let timing = |name: &str, wall, cpu: Option<u64>| Timing {
            name: name.to_owned(),
            wall: Duration::from_secs(wall),
            cpu: cpu.map(Duration::from_secs),
        };
        let report = report(&mut [timing("lint", 5, None), timing("build", 60, Some(110))]);
        let rows: Vec<String> =
            report.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(rows, ["60 s 110 CPU-s build", "5 s ? CPU-s lint", "65 s ? CPU-s all steps"]);
    }
}
