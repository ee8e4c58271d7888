//! The steps of the CI, and their writing twin.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
    thread,
};

use anyhow::{Context, Result};
use clap::Args;

use crate::{
    lint,
    process::{cargo, root, step},
    skipped, tidy,
};

/// Private items are documented too, so links to them lead somewhere. Examples are, because dependencies then have the
/// features that they have for tests, with which clippy has checked them already.
const DOC: [&str; 9] = [
    "doc",
    "--locked",
    "--workspace",
    "--no-deps",
    "--document-private-items",
    "--quiet",
    "--lib",
    "--bins",
    "--examples",
];
const DOC_FLAGS: &str = "--deny warnings --allow rustdoc::private_intra_doc_links";

/// How code is linted, in both workspaces.
const LINT: [&str; 7] = ["clippy", "--locked", "--workspace", "--all-targets", "--", "--deny", "warnings"];

/// Seeds of the simulation that the CI runs: in them every kind of fault occurs. `cargo xtask soak` runs more.
const CI_SEEDS: u32 = 25;
/// From this many seeds on, the longer build of the profile `soak` pays off.
const SOAK_SEEDS: u32 = 300;

/// What `cargo xtask ci` takes.
#[derive(Args)]
pub(crate) struct CiOptions {
    /// Only the checks, no tests.
    #[arg(long)]
    no_tests: bool,
    /// Clippy has compiled all targets already, as in `scripts/test`. Leaves out its own pass, and rustdoc, which would check
    /// every dependency again.
    #[arg(long)]
    linted: bool,
    /// Seeds of the simulation.
    #[arg(long, default_value_t = CI_SEEDS)]
    seeds: u32,
    /// A program to run while the simulation builds and runs. That step only computes, so a test that mostly waits is free.
    #[arg(long, value_name = "PROGRAM")]
    beside_simulation: Option<PathBuf>,
}

/// What `cargo xtask sim` takes.
#[derive(Args)]
pub(crate) struct SimOptions {
    /// How many seeds to run.
    #[arg(long, default_value_t = CI_SEEDS)]
    pub(crate) seeds: u32,
    /// The first of them: with `--seeds 1` it repeats one run.
    #[arg(long, default_value_t = 0)]
    pub(crate) first: u64,
    /// Further arguments for the test runner.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) args: Vec<String>,
}

/// Everything the CI checks, in the order of what fails fastest.
///
/// # Errors
/// If a step fails.
pub(crate) fn run(options: &CiOptions) -> Result<()> {
    step("format", &mut cargo(&["fmt", "--all", "--check"])?)?;
    step("format of the simulation", &mut in_sim(&["fmt", "--check"])?)?;
    tidy::run(true)?;
    lint::run()?;
    if options.no_tests || !options.linted {
        // `cargo clippy` sets the wrapper itself, and rustdoc needs none.
        step("clippy", cargo(&LINT)?.env_remove("RUSTC_WORKSPACE_WRAPPER"))?;
        step("doc", cargo(&DOC)?.env_remove("RUSTC_WORKSPACE_WRAPPER").env("RUSTDOCFLAGS", DOC_FLAGS))?;
    }
    if options.no_tests {
        return step("clippy of the simulation", &mut in_sim(&LINT)?);
    }
    let mut sim = simulate(&SimOptions { seeds: options.seeds, first: 0, args: Vec::new() })?;
    // Clippy compiles it, with its lints: to check all that it depends on once more would take minutes.
    sim.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    thread::scope(|scope| {
        let beside = options.beside_simulation.as_ref().map(|program| {
            scope.spawn(move || step(&program.to_string_lossy(), Command::new(program).stdin(Stdio::null())))
        });
        step("clippy and seeds of the simulation", &mut sim)?;
        beside.map_or(Ok(()), |thread| thread.join().expect("a step does not panic"))
    })?;
    let outcome = test(&[]);
    if options.beside_simulation.is_none() {
        eprintln!(
            "=== not run here, as they need root: the Helm chart and the Docker files (.ci/deployment)"
        );
    }
    if options.linted {
        eprintln!("=== not run here, as it compiles everything again: rustdoc (cargo xtask ci --no-tests)");
    }
    outcome
}

/// Formats and lets clippy mend what it can.
///
/// # Errors
/// If a step fails.
pub(crate) fn fix() -> Result<()> {
    let clippy = ["clippy", "--fix", "--allow-dirty", "--allow-staged", "--workspace", "--all-targets"];
    step("clippy --fix", &mut cargo(&clippy)?)?;
    step("clippy --fix of the simulation", &mut in_sim(&clippy)?)?;
    step("format", &mut cargo(&["fmt", "--all"])?)?;
    step("format of the simulation", &mut in_sim(&["fmt"])?)
}

/// Builds the binaries that the process tests start, then runs all tests of the workspace.
///
/// Built together, binaries and tests share all features, so nothing is compiled twice.
///
/// # Errors
/// If something does not build or a test fails.
pub(crate) fn test(args: &[String]) -> Result<()> {
    skipped::step_with_report("tests", &mut runner(args)?)
}

/// Builds all tests and what they start; the test runner, ready to run those that the arguments choose.
///
/// # Errors
/// If something does not build.
pub(crate) fn runner(args: &[String]) -> Result<Command> {
    step(
        "build",
        &mut cargo(&["build", "--locked", "--workspace", "--bins", "--tests", "--profile", "test"])?,
    )?;
    // Examples are not built: clippy has looked at them.
    let targets = ["--locked", "--workspace", "--lib", "--bins", "--tests"];
    let mut runner = cargo(if nextest()? { &["nextest", "run"] } else { &["test"] })?;
    runner.args(targets).args(args);
    Ok(runner)
}

/// Runs the simulation's own workspace, which is built with other flags in its own target directory.
///
/// # Errors
/// If it does not build or a seed fails.
pub(crate) fn sim(options: &SimOptions) -> Result<()> {
    step("sim", &mut simulate(options)?)
}

fn simulate(options: &SimOptions) -> Result<Command> {
    let profile = if options.seeds >= SOAK_SEEDS { "soak" } else { "test" };
    let mut runner = if nextest()? {
        in_sim(&["nextest", "run", "--locked", "--no-fail-fast", "--cargo-profile", profile])?
    } else {
        in_sim(&["test", "--locked", "--no-fail-fast", "--profile", profile])?
    };
    runner.env("MERIDIAN_SIM_SEEDS", options.seeds.to_string());
    runner.env("MERIDIAN_SIM_FIRST", options.first.to_string());
    runner.args(&options.args);
    Ok(runner)
}

/// Cargo in the simulation's workspace.
///
/// Cargo reads the simulation's flags from the folder it is started in; a variable would override them, and its own
/// target directory keeps the two builds from evicting each other.
fn in_sim(args: &[&str]) -> Result<Command> {
    let mut command = cargo(args)?;
    command.current_dir(root()?.join("tests/sim")).env_remove("RUSTFLAGS").env_remove("CARGO_TARGET_DIR");
    Ok(command)
}

/// Whether the test runner of choice is installed.
fn nextest() -> Result<bool> {
    let status = cargo(&["nextest", "--version"])?.stdout(Stdio::null()).stderr(Stdio::null()).status();
    Ok(status.context("cannot run cargo")?.success())
}
