//! `cargo xtask test` and `cargo xtask sim`: build the chosen packages, and call cargo-nextest.

use std::process::Command;

use anyhow::Result;
use clap::Args;

use crate::{
    skipped,
    test_build::{self, FEATURES_PACKAGE},
};

/// The packages whose tests start the `meridian` binary without Cargo knowing it.
const NEED_BINARY: [&str; 1] = ["meridian-tests-cluster"];
/// Cargo's options that choose targets.
const TARGET_OPTIONS: [&str; 6] = ["--lib", "--bin", "--bins", "--test", "--tests", "--all-targets"];
/// Seeds of the simulation in the full tier: in them every kind of fault occurs. `cargo xtask soak` runs more.
pub(crate) const FULL_SEEDS: u32 = 25;
/// From this many seeds on, the longer build of the profile `soak` pays off.
const SOAK_SEEDS: u32 = 300;

/// The arguments of `cargo xtask sim`.
#[derive(Args)]
pub(crate) struct SimOptions {
    /// How many seeds to run.
    #[arg(long, default_value_t = FULL_SEEDS)]
    pub(crate) seeds: u32,
    /// The first of them: with `--seeds 1` it repeats one run.
    #[arg(long, default_value_t = 0)]
    pub(crate) first: u64,
    /// Further arguments for the test runner.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) args: Vec<String>,
}

/// Runs the tests that the arguments choose, and lists those that were skipped.
///
/// # Errors
/// If something does not build or a test fails.
pub(crate) fn test(args: &[String]) -> Result<()> {
    skipped::step_with_report("tests", &mut command(args)?)
}

/// Runs seeds of the simulation.
///
/// # Errors
/// If it does not build or a seed fails.
pub(crate) fn sim(options: &SimOptions) -> Result<()> {
    let mut args = vec!["--package".to_owned(), "meridian-tests-sim".to_owned()];
    if options.seeds >= SOAK_SEEDS {
        args.push("--cargo-profile=soak".to_owned());
    }
    args.extend_from_slice(&options.args);
    let mut runner = command(&args)?;
    runner.env("MERIDIAN_SIM_SEEDS", options.seeds.to_string());
    runner.env("MERIDIAN_SIM_FIRST", options.first.to_string());
    skipped::step_with_report("simulation", &mut runner)
}

/// The test runner for the tests that the arguments choose. Builds the binary first if they start it.
///
/// # Errors
/// If the binary does not build.
pub(crate) fn command(args: &[String]) -> Result<Command> {
    // In the whole workspace, the binary's own tests make Cargo build it.
    if packages(args).iter().any(|package| NEED_BINARY.contains(package) || package.contains('*')) {
        test_build::binary()?;
    }
    let mut runner = test_build::cargo(&["nextest", "run"])?;
    runner.args(selection(args)).args(args);
    Ok(runner)
}

/// The options that Cargo needs besides `args`. It would ignore `--package` beside `--workspace`.
pub(crate) fn selection(args: &[String]) -> Vec<&'static str> {
    let mut options = vec!["--locked"];
    if packages(args).is_empty() {
        options.extend(options_of(args).all(|arg| arg != "--workspace").then_some("--workspace"));
    } else {
        options.extend(["--package", FEATURES_PACKAGE]);
    }
    if !options_of(args).any(|arg| TARGET_OPTIONS.contains(&arg.split('=').next().unwrap_or(arg))) {
        options.push("--tests");
    }
    options
}

/// The packages that `args` name, in any of Cargo's spellings.
fn packages(args: &[String]) -> Vec<&str> {
    let mut names = Vec::new();
    let mut rest = options_of(args);
    while let Some(arg) = rest.next() {
        names.extend(match arg {
            "-p" | "--package" => rest.next(),
            _ => ["--package=", "-p=", "-p"].iter().find_map(|prefix| arg.strip_prefix(prefix)),
        });
    }
    names
}

/// The arguments before `--`; the others belong to the test programs.
fn options_of(args: &[String]) -> impl Iterator<Item = &str> {
    args.iter().map(String::as_str).take_while(|arg| *arg != "--")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn packages_are_found_in_every_spelling() {
        let args = words("-p a -pb -p=c --package d --package=e --profile f -- -p g");
        assert_eq!(packages(&args), ["a", "b", "c", "d", "e"]);
    }

    #[test]
    fn a_named_package_replaces_the_workspace() {
        assert_eq!(selection(&words("-E test(a)")), ["--locked", "--workspace", "--tests"]);
        assert_eq!(selection(&words("--workspace")), ["--locked", "--tests"]);
        assert_eq!(selection(&words("-p a")), ["--locked", "--package", FEATURES_PACKAGE, "--tests"]);
        assert_eq!(selection(&words("-p a --test=b")), ["--locked", "--package", FEATURES_PACKAGE]);
    }
}
