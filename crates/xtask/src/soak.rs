//! `cargo xtask soak`: what takes too long for every change, and for the check of a release.

use std::{ops::Range, process::Command};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};

use crate::{
    process::{cargo, root, step, target_directory},
    runner::{self, SimOptions, sim},
    test_build::{self, FEATURES_PACKAGE},
};

/// Seeds of the simulation for every hour.
const SIMULATED: u32 = 500;
pub(crate) const TWIN_TEST: &str = "the_same_entries_make_the_same_bytes";
pub(crate) const ORACLE_TEST: &str = "random_calls_are_answered_like_redis";

/// The parts of the soak, the quickest first.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// A debug and a release build reach the same state.
    Builds,
    /// Commands on collections of a million elements.
    Growth,
    /// The tests of the crates, with new cases for the property tests.
    Properties,
    /// Seeds of the simulation.
    Simulation,
    /// The twin test.
    Determinism,
    /// Random calls, compared with a redis-server.
    Oracle,
    /// Replicas move while other nodes fail.
    Moves,
    /// Nineteen databases beside a hostile one.
    Hostile,
    /// One cluster outlives its machines.
    Years,
    /// Ordinary workloads give no warning.
    Doctor,
    /// An hour with all features on five nodes.
    Together,
}

/// What `cargo xtask soak` takes.
#[derive(Args)]
pub(crate) struct SoakOptions {
    /// About how long the seeds may take, in hours, on two cores.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=1000))]
    hours: u32,
    /// Runs only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
}

/// Runs every chosen part, also after another has failed.
///
/// # Errors
/// If a part fails.
pub(crate) fn run(options: &SoakOptions) -> Result<()> {
    let parts = if options.only.is_empty() { Part::value_variants() } else { &options.only };
    let failures: Vec<String> = parts
        .iter()
        .filter_map(|part| part.run(options.hours).err().map(|error| format!("{part:?}: {error:#}")))
        .collect();
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

impl Part {
    fn run(self, hours: u32) -> Result<()> {
        match self {
            Part::Builds => builds_agree(),
            Part::Growth => {
                let growth =
                    ["--package", "meridian-engine", "--test", "engine", "growth", "--", "--nocapture"];
                step(
                    "commands on large collections",
                    release_test(&growth)?.env("MERIDIAN_GROWTH", "1000000"),
                )
            }
            Part::Properties => {
                let seed = rand::random::<u32>().to_string();
                let name = format!("PROPTEST_RNG_SEED={seed}");
                step(&name, Command::new(root()?.join("scripts/test")).env("PROPTEST_RNG_SEED", seed))
            }
            Part::Simulation => sim(&SimOptions { seeds: SIMULATED * hours, first: 0, args: Vec::new() }),
            Part::Determinism => seeded(TWIN_TEST, 0..200 * hours),
            Part::Oracle => seeded(ORACLE_TEST, 0..200 * hours),
            Part::Moves => seeded("replicas_move_to_nodes_that_join_while_others_break", 0..15 * hours),
            Part::Hostile => seeded("nineteen_databases_are_unharmed_by_the_twentieth", 0..10 * hours),
            Part::Years => seeded("a_cluster_outlives_its_machines", 0..20 * hours),
            Part::Doctor => seeded("ordinary_workloads_give_no_warning", 0..5 * hours),
            Part::Together => step("an hour with all features", &mut together(60)?),
        }
    }
}

/// The test runner for the scenario with all features under faults.
///
/// # Errors
/// If there is no workspace.
pub(crate) fn together(minutes: u32) -> Result<Command> {
    let mut runner = runner::command(&["everything_runs_together", "--no-capture"].map(str::to_owned))?;
    // Without root it fails, instead of being skipped.
    runner.env("MERIDIAN_MINUTES", minutes.to_string()).env("CI", "true");
    Ok(runner)
}

/// Runs a test with these seeds.
///
/// # Errors
/// If it fails.
pub(crate) fn seeded(test: &str, seeds: Range<u32>) -> Result<()> {
    let mut runner = runner::command(&[test.to_owned()])?;
    // A profile of the test runner that ends no test for taking long.
    runner.env("NEXTEST_PROFILE", "soak");
    step(test, runner.env("MERIDIAN_SEEDS", format!("{seeds:?}")))
}

/// A debug and a release build have to make the same state of the same entries.
fn builds_agree() -> Result<()> {
    let digests = target_directory()?.join("digests");
    if digests.try_exists()? {
        std::fs::remove_file(&digests)?;
    }
    let test = ["--package", "meridian-tests-compat", "--test", "oracle", "determinism"];
    let debug =
        test_build::cargo(&[&["test", "--locked", "--package", FEATURES_PACKAGE], &test[..]].concat())?;
    for (name, mut command) in
        [("digests of a debug build", debug), ("of a release build", release_test(&test)?)]
    {
        step(name, command.env("MERIDIAN_DIGESTS", &digests))?;
    }
    Ok(())
}

fn release_test(args: &[&str]) -> Result<Command> {
    cargo(&[&["test", "--locked", "--release"], args].concat())
}
