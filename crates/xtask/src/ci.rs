//! The checks that `.ci/run` adds to `scripts/test`, the full tier, and `cargo xtask fix`.
//!
//! The CI tier has a short form of every kind of check, and none that measures time. The full tier has every check.
//! `.config/nextest.toml` says which tests belong to the CI tier.

use std::{
    env,
    path::Path,
    process::{Command, Stdio},
    thread,
};

use anyhow::{Result, ensure};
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

/// The test runner's profile that selects the CI tier.
const CI_PROFILE: &str = "ci";
const THREADS_VARIABLE: &str = "NEXTEST_TEST_THREADS";

/// The arguments of `cargo xtask ci`.
#[derive(Args)]
pub(crate) struct CiOptions {
    /// Runs the full tier: all tests, also those that measure time, and rustdoc.
    #[arg(long)]
    full: bool,
    /// Only the static checks of the full tier.
    #[arg(long)]
    no_tests: bool,
}

/// A part of a tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Suite {
    Static,
    Tests,
    Helm,
    Docker,
    Instructions,
}

impl Suite {
    pub(crate) const ALL: [Suite; 5] =
        [Suite::Static, Suite::Tests, Suite::Helm, Suite::Docker, Suite::Instructions];

    /// Runs it in the full or the short form. Tests start `binary` instead of the test build, if there is one.
    ///
    /// # Errors
    /// If a check fails.
    pub(crate) fn run(self, is_full: bool, binary: Option<&Path>) -> Result<()> {
        let script = |name, path| {
            let mut script = Command::new(root()?.join(path));
            // A skipped lab must not count as a passed step of a release.
            script.envs(binary.map(|_| ("NEEDS_DOCKER", "1")));
            step(name, script.args((!is_full).then_some("--short")).args(binary).stdin(Stdio::null()))
        };
        match self {
            Suite::Static => static_checks(is_full),
            Suite::Tests => rust_tests(is_full, binary, &[]),
            Suite::Helm => script("Helm chart", "scripts/helm-test"),
            Suite::Docker => script("Docker files", "scripts/lab-test"),
            Suite::Instructions => {
                timings::record("instruction counts", || instructions::check_test_build(is_full))
            }
        }
    }
}

/// Runs every suite of a tier, also after another has failed, and prints the slowest steps. Changes no source file.
///
/// # Errors
/// If a step fails.
pub(crate) fn run(options: &CiOptions) -> Result<()> {
    let suites = if options.no_tests { &[Suite::Static][..] } else { &Suite::ALL };
    let outcomes = suites.iter().map(|suite| suite.run(options.full || options.no_tests, None));
    let failures: Vec<String> = outcomes.filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    timings::print_slowest();
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

/// In the order of the fastest failure.
fn static_checks(is_full: bool) -> Result<()> {
    step("format", &mut cargo(&["fmt", "--all", "--check"])?)?;
    timings::record("tidy", || tidy::run(true))?;
    timings::record("licences", licenses::check)?;
    lint::run(is_full)?;
    test_build::everything()?;
    timings::record("inventory of the tests", inventory::check)?;
    if is_full {
        step("clippy of the released features", &mut cargo(&LINT_AS_RELEASED)?)?;
        step("rustdoc", cargo(&DOC)?.env("RUSTDOCFLAGS", DOC_FLAGS))?;
    }
    Ok(())
}

/// Runs the tests of a tier, or those of them that the test runner's `filters` select.
///
/// # Errors
/// If something does not build or a test fails.
pub(crate) fn rust_tests(is_full: bool, binary: Option<&Path>, filters: &[String]) -> Result<()> {
    let mut tests = runner::command(filters)?;
    tests.envs(binary.map(|binary| ("MERIDIAN_BIN", binary)));
    // Tests of clusters spend much of their time waiting for timeouts.
    if env::var_os(THREADS_VARIABLE).is_none() {
        tests.env(THREADS_VARIABLE, (thread::available_parallelism()?.get() + 2).to_string());
    }
    if is_full {
        tests.env("NEXTEST_PROFILE", "default").env("MERIDIAN_SIM_SEEDS", runner::FULL_SEEDS.to_string());
    } else {
        tests.env("NEXTEST_PROFILE", CI_PROFILE);
    }
    skipped::step_with_report("tests", &mut tests)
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
