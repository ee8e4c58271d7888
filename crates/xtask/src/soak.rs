//! `cargo xtask soak`: what takes too long for every change, and is run before a release.

use std::process::Command;

use anyhow::Result;
use clap::Args;

use crate::{
    process::{cargo, step, target_directory},
    runner::{self, SimOptions, sim},
    test_build::{self, FEATURES_PACKAGE},
};

/// Tests that draw from seeds, and the last seed that each of them takes for every hour that it may last.
const SEEDED: &[(&str, u32)] = &[
    ("the_same_entries_make_the_same_bytes", 200),
    ("random_calls_are_answered_like_redis", 200),
    ("replicas_move_to_nodes_that_join_while_others_break", 15),
    ("nineteen_databases_are_unharmed_by_the_twentieth", 10),
    ("a_cluster_outlives_its_machines", 20),
    ("ordinary_workloads_give_no_warning", 5),
];
/// Seeds of the simulation for every hour.
const SIMULATED: u32 = 500;

/// What `cargo xtask soak` takes.
#[derive(Args)]
pub(crate) struct SoakOptions {
    /// About how long the seeds may take, in hours, on two cores.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=1000))]
    hours: u32,
    /// Runs only the hour with all features on five nodes.
    #[arg(long, conflicts_with = "hours")]
    together: bool,
}

/// Runs it all, the quickest first.
///
/// # Errors
/// If a step fails.
pub(crate) fn run(options: &SoakOptions) -> Result<()> {
    if !options.together {
        seeds(options)?;
    }
    let mut runner = runner::command(&["everything_runs_together", "--no-capture"].map(str::to_owned))?;
    // Without root it fails, instead of being skipped.
    step("an hour with all features", runner.env("MERIDIAN_MINUTES", "60").env("CI", "true"))
}

fn seeds(options: &SoakOptions) -> Result<()> {
    builds_agree()?;
    let growth = ["--package", "meridian-engine", "--test", "engine", "growth", "--", "--nocapture"];
    let mut growth = release_test(&growth)?;
    step("commands on large collections", growth.env("MERIDIAN_GROWTH", "1000000"))?;
    sim(&SimOptions { seeds: SIMULATED * options.hours, first: 0, args: Vec::new() })?;
    for (test, seeds) in SEEDED {
        let mut runner = runner::command(&[(*test).to_owned()])?;
        // A profile of the test runner that ends no test for taking long.
        runner.env("NEXTEST_PROFILE", "soak");
        step(test, runner.env("MERIDIAN_SEEDS", format!("0..{}", seeds * options.hours)))?;
    }
    Ok(())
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
