//! Runs seeds, each in a process of its own: those asked for, and those that once failed.
//!
//! `MERIDIAN_SIM_SEEDS` is how many, `MERIDIAN_SIM_FIRST` the first of them. Several seeds bring as many scenarios of the
//! control plane, of power failures, of ambushes and combined ones along, and fewer of point-in-time restore, search, transactions over shards
//! and keys on disk.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use meridian_tests_sim::{
    AMBUSH_SEEDS, FIRST_CROSS_SHARD_SEED, SEARCH_SEEDS,
    control::{
        FIRST_COMBINED_SEED, FIRST_LARGE_SEED, FIRST_POWER_SEED, FIRST_QUIET_SEED, FIRST_REGIONS_SEED,
        FIRST_RESTORE_SEED, FIRST_SEED, FIRST_SPREAD_SEED, FIRST_SWEEP_SEED, SpillingSchedule,
    },
};
use strum::VariantArray;

/// Seeds that run unless told otherwise.
const SEEDS: u64 = 2;
/// Of the seeds that are asked for, every so many is run twice.
const TWICE_EVERY: u64 = 10;
/// A scenario of point-in-time restore comes along with every so many seeds.
const SEEDS_PER_RESTORE: u64 = 4;
/// As many, for a scenario with transactions over shards.
const SEEDS_PER_CROSS_SHARD: u64 = 3;
/// As many, for a scenario of each kind with search indexes.
const SEEDS_PER_SEARCH: u64 = 4;
/// As many, for the scenario in which nothing may happen.
const SEEDS_PER_QUIET: u64 = 10;
/// As many, for two runs of each schedule with keys on disk, which are aimed at different caches.
const SEEDS_PER_SPILLING: u64 = 10;
/// A run takes seconds, or minutes on the largest cluster. One that takes so long goes in circles without simulated time passing.
const LIMIT: Duration = Duration::from_secs(1200);

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} is a number, not {value:?}")))
}

/// Runs a seed and returns what it says of itself.
fn simulate(seed: u64, trace: &Path) -> Result<String, String> {
    let (status, said) = run_process(seed, trace).map_err(|error| format!("seed {seed}: {error}"))?;
    match status {
        Some(status) if status.success() => Ok(said.trim_end().to_owned()),
        Some(status) => Err(format!("seed {seed}: {status}\n{said}trace: {}", trace.display())),
        None => Err(format!("seed {seed}: not finished after {LIMIT:?}\n{said}")),
    }
}

/// Returns how the process ended, if it did in time, and all that it wrote.
fn run_process(seed: u64, trace: &Path) -> io::Result<(Option<ExitStatus>, String)> {
    let (output, writer) = io::pipe()?;
    let mut child = Command::new(env!("CARGO_BIN_EXE_meridian-sim"))
        .arg(seed.to_string())
        .arg(trace)
        .stdin(Stdio::null())
        .stderr(writer.try_clone()?)
        .stdout(writer)
        .spawn()?;
    // The pipe ends with the process.
    let (sender, ended) = mpsc::channel();
    let reader = thread::spawn(move || {
        let said = io::read_to_string(output);
        // Nobody waits for it after the limit.
        let _ = sender.send(());
        said
    });
    let in_time = ended.recv_timeout(LIMIT).is_ok();
    if !in_time {
        child.kill()?;
    }
    let status = child.wait()?;
    let said = reader.join().map_err(|_| io::Error::other("the reader panicked"))??;
    Ok((in_time.then_some(status), said))
}

fn trace_path(seed: u64, run: &str) -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("seed-{seed}{run}.trace"))
}

fn forget(traces: &[PathBuf]) -> Result<(), String> {
    traces.iter().try_for_each(fs::remove_file).map_err(|error| error.to_string())
}

/// Runs seeds on all processors; returns what failed.
fn on_all_processors(seeds: &[u64], work: impl Fn(u64) -> Result<(), String> + Sync) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let failures = Mutex::new(Vec::new());
    let processors = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..processors.min(seeds.len()) {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if let Err(failure) = work(*seed) {
                        eprintln!("{failure}");
                        failures.lock().unwrap_or_else(PoisonError::into_inner).push(failure);
                    }
                }
            });
        }
    });
    failures.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn hold(seed: u64) -> Result<(), String> {
    let trace = trace_path(seed, "");
    let said = simulate(seed, &trace)?;
    eprintln!("seed {seed}: {said}");
    forget(&[trace])
}

fn hold_and_repeat(seed: u64) -> Result<(), String> {
    let first = trace_path(seed, "-first");
    let second = trace_path(seed, "-second");
    let said = simulate(seed, &first)?;
    let said_again = simulate(seed, &second)?;
    if said != said_again {
        return Err(format!(
            "seed {seed} does not repeat: compare {} and {}",
            first.display(),
            second.display()
        ));
    }
    eprintln!("seed {seed}: {said}, twice");
    forget(&[first, second])
}

/// The seeds that the variables ask for.
fn requested_seeds() -> Vec<u64> {
    let first = variable("MERIDIAN_SIM_FIRST").unwrap_or(0);
    let count = variable("MERIDIAN_SIM_SEEDS").unwrap_or(SEEDS);
    let mut seeds: Vec<u64> = (first..first + count).collect();
    if count > 1 && first < SEARCH_SEEDS[0].start {
        for range in SEARCH_SEEDS {
            seeds.extend((range.start + first..range.end).take(count.div_ceil(SEEDS_PER_SEARCH) as usize));
        }
        seeds.extend((FIRST_CROSS_SHARD_SEED + first..).take(count.div_ceil(SEEDS_PER_CROSS_SHARD) as usize));
        seeds.extend((AMBUSH_SEEDS.start + first..AMBUSH_SEEDS.end).take(count as usize));
        seeds.extend(FIRST_SEED + first..FIRST_SEED + first + count);
        seeds.extend((FIRST_COMBINED_SEED + first..).take(count as usize));
        seeds.extend((FIRST_POWER_SEED + first..).take(count as usize));
        seeds.extend((FIRST_SWEEP_SEED + first..).take(count as usize));
        seeds.extend((FIRST_QUIET_SEED + first..).take(count.div_ceil(SEEDS_PER_QUIET) as usize));
        seeds.extend((FIRST_REGIONS_SEED + first..).take(count.div_ceil(SEEDS_PER_QUIET) as usize));
        seeds.extend((FIRST_SPREAD_SEED + first..).take(2 * count.div_ceil(SEEDS_PER_QUIET) as usize));
        seeds.extend((FIRST_RESTORE_SEED + first..).take(count.div_ceil(SEEDS_PER_RESTORE) as usize));
        for schedule in SpillingSchedule::VARIANTS {
            seeds.extend(
                (schedule.first_seed() + first..).take(2 * count.div_ceil(SEEDS_PER_SPILLING) as usize),
            );
        }
    }
    seeds
}

#[test]
fn seeds_hold_and_repeat() {
    let seeds = requested_seeds();
    // Each kind of scenario begins at a round number, so a short run would repeat most of its seeds.
    let is_short = variable("MERIDIAN_SIM_SEEDS").unwrap_or(SEEDS) < TWICE_EVERY;
    let twice = |seed: u64| {
        if is_short {
            seed == seeds[0]
                || seed == FIRST_COMBINED_SEED
                || seed == SpillingSchedule::DelayedFetch.first_seed()
        } else {
            seed.is_multiple_of(TWICE_EVERY)
        }
    };
    let failures =
        on_all_processors(&seeds, |seed| if twice(seed) { hold_and_repeat(seed) } else { hold(seed) });
    assert!(failures.is_empty(), "{} of {} seeds fail", failures.len(), seeds.len());
}

mod long_running {
    use super::*;

    #[test]
    fn fifty_nodes_hold() {
        assert_eq!(on_all_processors(&[FIRST_LARGE_SEED], hold), Vec::<String>::new());
    }

    #[test]
    fn seeds_that_once_failed_hold() {
        let requested = requested_seeds();
        let known: Vec<u64> = include_str!("../seeds.txt")
            .lines()
            .filter_map(|line| line.split('#').next())
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .map(|line| line.parse().expect("seeds.txt has a number in each line"))
            .filter(|seed| !requested.contains(seed))
            .collect();
        assert_eq!(on_all_processors(&known, hold), Vec::<String>::new());
    }
}
