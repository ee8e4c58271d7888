//! The two tiers of `scripts/test`, and `cargo xtask fix`.
//!
//! The first tier has a short form of every kind of check, and none that depends on the machine's speed. The full tier has
//! every check. `.config/nextest.toml` says which tests belong to the first.

use std::{
    env,
    process::{Command, Stdio},
    thread,
};

use anyhow::{Result, bail};
use clap::Args;

use crate::{
    instructions, inventory, licenses, lint,
    process::{cargo, root, step},
    runner, skipped, test_build, tidy, timings,
};

/// Private items are documented too, so links to them lead somewhere.
const DOC: [&str; 8] =
    ["doc", "--locked", "--workspace", "--no-deps", "--document-private-items", "--quiet", "--lib", "--bins"];
const DOC_FLAGS: &str = "--deny warnings --allow rustdoc::private_intra_doc_links";
/// Releases lack the features of the tests, such as the simulation's sockets.
const LINT_AS_RELEASED: [&str; 8] =
    ["clippy", "--locked", "--quiet", "--package", "meridian", "--", "--deny", "warnings"];

/// Seeds of the simulation in the first tier.
const FIRST_TIER_SEEDS: u32 = 2;
/// The test runner's profile that selects the first tier.
const FIRST_TIER_PROFILE: &str = "first-tier";
const THREADS_VARIABLE: &str = "NEXTEST_TEST_THREADS";

/// The arguments of `cargo xtask ci`.
#[derive(Args)]
pub(crate) struct CiOptions {
    /// Runs the full tier: all tests, also those that measure time, and rustdoc.
    #[arg(long)]
    full: bool,
    /// Only the static checks, with rustdoc.
    #[arg(long)]
    no_tests: bool,
    /// Seeds of the simulation [default: 2, or 25 with --full]
    #[arg(long)]
    seeds: Option<u32>,
}

/// Runs a tier, and prints its slowest steps. Changes no source file.
///
/// # Errors
/// If a step fails.
pub(crate) fn run(options: &CiOptions) -> Result<()> {
    let outcome =
        static_checks(options).and_then(|()| if options.no_tests { Ok(()) } else { tests(options) });
    timings::print_slowest();
    outcome
}

/// In the order of the fastest failure.
fn static_checks(options: &CiOptions) -> Result<()> {
    step("format", &mut cargo(&["fmt", "--all", "--check"])?)?;
    timings::record("tidy", || tidy::run(true))?;
    timings::record("licences", licenses::check)?;
    lint::run(options.full)?;
    test_build::everything()?;
    if options.full || options.no_tests {
        step("clippy of the released features", &mut cargo(&LINT_AS_RELEASED)?)?;
        step("rustdoc", cargo(&DOC)?.env("RUSTDOCFLAGS", DOC_FLAGS))?;
    }
    Ok(())
}

/// Runs every suite, also after another has failed.
fn tests(options: &CiOptions) -> Result<()> {
    let outcomes = [
        timings::record("inventory of the tests", inventory::check),
        rust_tests(options),
        script("Helm chart", "scripts/helm-test", options),
        script("Docker files", "scripts/lab-test", options),
        timings::record("instruction counts", || instructions::check_test_build(options.full)),
    ];
    let failures: Vec<String> =
        outcomes.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    if !failures.is_empty() {
        bail!("{}", failures.join("; "));
    }
    Ok(())
}

fn rust_tests(options: &CiOptions) -> Result<()> {
    let mut tests = runner::command(&[])?;
    let seeds = options.seeds.unwrap_or(if options.full { runner::FULL_SEEDS } else { FIRST_TIER_SEEDS });
    tests.env("MERIDIAN_SIM_SEEDS", seeds.to_string());
    // Tests of clusters spend much of their time waiting for timeouts. Those of the first tier tolerate a busy machine.
    if env::var_os(THREADS_VARIABLE).is_none() {
        let extra = if options.full { 1 } else { 2 };
        tests.env(THREADS_VARIABLE, (thread::available_parallelism()?.get() + extra).to_string());
    }
    if !options.full {
        tests.env("NEXTEST_PROFILE", FIRST_TIER_PROFILE);
    }
    skipped::step_with_report("tests", &mut tests)
}

/// Runs a script that tests the built binary from outside.
fn script(name: &str, path: &str, options: &CiOptions) -> Result<()> {
    let mut script = Command::new(root()?.join(path));
    step(name, script.args((!options.full).then_some("--short")).stdin(Stdio::null()))
}

/// Formats, and applies clippy's automatic fixes.
///
/// # Errors
/// If a step fails.
pub(crate) fn fix() -> Result<()> {
    let clippy = ["clippy", "--fix", "--allow-dirty", "--allow-staged", "--workspace", "--all-targets"];
    step("clippy --fix", &mut cargo(&clippy)?)?;
    step("format", &mut cargo(&["fmt", "--all"])?)
}
