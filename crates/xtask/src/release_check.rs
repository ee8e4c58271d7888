//! `cargo xtask release-check`: the package, long runs of a fixed duration, and the full tier with its binary.
//!
//! The check resumes: [`record`] keeps the result of each step under the hash of the product's [`sources`].

mod record;
mod sources;
mod tests_step;

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use meridian_testkit::Release;

use crate::{
    ci::Suite,
    fuzz::{self, FuzzOptions},
    instructions,
    package::{self, PackageOptions},
    process::{step, target_directory},
    release,
    runner::{self, SimOptions},
    soak, test_build,
};
use record::StepResults;

const TOGETHER_MINUTES: u32 = 30;
const SIMULATION_TIME: Duration = Duration::from_mins(15);
const COMPARISON_TIME: Duration = Duration::from_mins(4);
const FUZZ_SECONDS: u32 = 40;
/// Seeds in one call of the test runner. Each of the simulation's brings several scenarios along.
const BATCH: u32 = 4;

/// The arguments of `cargo xtask release-check`.
#[derive(Args)]
pub(crate) struct ReleaseCheckOptions {
    /// Forgets the results of earlier runs.
    #[arg(long)]
    restart: bool,
}

/// A step after the build.
#[derive(Clone, Copy, Debug)]
enum Step {
    FullTier(Suite),
    /// Instruction counts against the previous release.
    Previous,
    Simulation,
    /// The twin test, and random calls compared with a redis-server.
    Comparisons,
    Fuzz,
    /// All features under faults, and then the restore.
    Together,
}

impl Step {
    /// The full tier is last, because a fix for any other step repeats it.
    fn all() -> impl Iterator<Item = Step> {
        let long = [Step::Previous, Step::Simulation, Step::Comparisons, Step::Fuzz, Step::Together];
        long.into_iter().chain(Suite::ALL.map(Step::FullTier))
    }

    /// Its key in the record.
    fn name(self) -> String {
        format!("{self:?}")
    }

    /// Runs it with the package's `binary`. `seed` advances past the seeds that have passed.
    fn run(self, binary: &Path, seed: &mut u32) -> Result<()> {
        match self {
            Step::FullTier(Suite::Tests) => tests_step::run(binary),
            Step::FullTier(suite) => suite.run(true, Some(binary)),
            Step::Previous => instructions::check_against(binary, previous_release()?.binary()),
            Step::Simulation => in_batches(SIMULATION_TIME, seed, |seeds| {
                let args = vec!["seeds_hold_and_repeat".to_owned()];
                runner::sim(&SimOptions { seeds: BATCH, first: seeds.start.into(), args })
            }),
            Step::Comparisons => in_batches(COMPARISON_TIME, seed, |seeds| {
                soak::seeded(soak::TWIN_TEST, seeds.clone())?;
                soak::seeded(soak::ORACLE_TEST, seeds)
            }),
            Step::Fuzz => fuzz::run(&FuzzOptions { targets: Vec::new(), seconds: FUZZ_SECONDS }),
            Step::Together => {
                step("all features", soak::together(TOGETHER_MINUTES)?.env("MERIDIAN_BIN", binary))
            }
        }
    }
}

/// Runs the steps that have not passed yet, up to the first that fails, and prints all results.
///
/// # Errors
/// If a step fails, or a test could be skipped.
pub(crate) fn run(options: &ReleaseCheckOptions) -> Result<()> {
    ensure!(
        std::env::var_os("CI").is_some_and(|value| !value.is_empty()),
        "no test may be skipped: set CI=true, or run `.ci/run --release-check`, which also installs the tools"
    );
    previous_release()?;
    let folder = target_directory()?.join("release-check").join(env!("CARGO_PKG_VERSION"));
    if options.restart && folder.try_exists()? {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder)?;
    let path = folder.join("record.json");
    let mut record = StepResults::read(&path)?;
    let binary = build(&folder, &mut record)?;
    record.write(&path)?;
    let outcome = Step::all().try_for_each(|step| {
        let outcome = record.run(&step.name(), |seed| step.run(&binary, seed));
        record.write(&path).and(outcome)
    });
    eprint!("{}", record.report(Step::all().map(Step::name)));
    outcome
}

fn previous_release() -> Result<Release> {
    Release::find(Release::NEWEST)?.context("MERIDIAN_RELEASES lacks the previous release")
}

/// Builds the tests and the packages, and returns the product's binary. That is built only if its sources have changed.
fn build(folder: &Path, record: &mut StepResults) -> Result<PathBuf> {
    let began = Instant::now();
    test_build::everything()?;
    let inputs = folder.join("meridian.d");
    // The name ties a binary to its sources, wherever a run was interrupted.
    let binary_of = |hash: &str| folder.join(hash).join("meridian");
    if !inputs.try_exists()? || !binary_of(&sources::hash(&inputs)?).try_exists()? {
        let listed = release::build(true)?.with_extension("d");
        let hash = sources::hash(&listed)?;
        // Cargo has nothing to do, unless a source has changed during the build.
        let built = release::build(true)?;
        ensure!(sources::hash(&listed)? == hash, "the sources have changed during the build");
        fs::create_dir_all(folder.join(&hash))?;
        let unfinished = binary_of(&hash).with_extension("new");
        fs::copy(built, &unfinished)?;
        fs::rename(unfinished, binary_of(&hash))?;
        fs::copy(listed, &inputs)?;
    }
    let hash = sources::hash(&inputs)?;
    let binary = binary_of(&hash);
    record.change_sources(hash, &Suite::ALL.map(|suite| Step::FullTier(suite).name()));
    package::run(&PackageOptions::for_debian(&binary))?;
    record.add_build_time(began.elapsed());
    Ok(binary)
}

/// Runs batches of seeds for as long as another fits into `time`, and at least one.
fn in_batches(time: Duration, seed: &mut u32, run: impl Fn(Range<u32>) -> Result<()>) -> Result<()> {
    let began = Instant::now();
    for batches in 1.. {
        run(*seed..*seed + BATCH)?;
        *seed += BATCH;
        if began.elapsed() / batches * (batches + 1) > time {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_of_a_failed_batch_come_first_in_the_next_run() {
        let mut seed = 100;
        let fails_at_109 = |seeds: Range<u32>| {
            ensure!(!seeds.contains(&109));
            Ok(())
        };
        in_batches(Duration::MAX, &mut seed, fails_at_109).expect_err("a seed fails");
        assert_eq!(seed, 108);
        in_batches(Duration::MAX, &mut seed, fails_at_109).expect_err("it fails again");
        assert_eq!(seed, 108);
    }
}
