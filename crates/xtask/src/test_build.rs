//! The one build that `cargo xtask test`, `cargo xtask sim` and the CI share. Outside the CI, `scripts/test` shares only its
//! dependencies.
//!
//! Cargo compiles a crate again if its flags, its compiler or the features of a dependency differ. All three are fixed here
//! and in `scripts/cargo-for-tests`, whichever packages a command selects.

use std::{collections::BTreeSet, process::Command};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::process::{self, output, root, step};

/// The package that turns on the features of the whole workspace when it is selected. It has nothing to build.
pub(crate) const FEATURES_PACKAGE: &str = "meridian-tests-features";
const EVERYTHING: [&str; 6] = ["build", "--locked", "--workspace", "--all-targets", "--profile", "test"];

/// Cargo, set up for the test build.
///
/// # Errors
/// If there is no workspace.
pub(crate) fn cargo(args: &[&str]) -> Result<Command> {
    process::cargo_by(root()?.join("scripts/cargo-for-tests"), args)
}

/// Builds the `meridian` binary, which the process tests start.
///
/// # Errors
/// If it does not build.
pub(crate) fn binary() -> Result<()> {
    step("build of the binary", &mut binary_command()?)
}

/// The command of [`binary`].
///
/// # Errors
/// If there is no workspace.
pub(crate) fn binary_command() -> Result<Command> {
    let args = ["build", "--locked", "--profile", "test", "--package", "meridian", "--bin", "meridian"];
    cargo(&[&args[..], &["--package", FEATURES_PACKAGE]].concat())
}

/// Builds all targets of all packages.
///
/// # Errors
/// If one does not build, or has a warning of the compiler or of clippy.
pub(crate) fn everything() -> Result<()> {
    step("build and clippy", &mut cargo(&EVERYTHING)?)?;
    // Cargo repeats the warnings of finished targets. Denying them in the build would also stop the tests of unfinished work.
    let warnings = warnings(&output(cargo(&EVERYTHING)?.args(["--quiet", "--message-format", "json"]))?)?;
    for warning in warnings.iter() {
        eprintln!("{warning}");
    }
    ensure!(warnings.is_empty(), "clippy: {} warnings", warnings.len());
    Ok(())
}

/// The rendered diagnostics among Cargo's JSON messages.
fn warnings(messages: &str) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for line in messages.lines() {
        let message: Value = serde_json::from_str(line).with_context(|| format!("cargo printed {line}"))?;
        if message["reason"] == "compiler-message" {
            found.insert(message["message"]["rendered"].as_str().unwrap_or(line).to_owned());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_of_a_library_and_of_its_tests_counts_once() {
        let warning = r#"{"reason":"compiler-message","message":{"rendered":"warning: unused"}}"#;
        let messages = [warning, r#"{"reason":"compiler-artifact"}"#, warning].join("\n");
        assert_eq!(warnings(&messages).unwrap(), BTreeSet::from(["warning: unused".to_owned()]));
        warnings("not JSON").expect_err("unknown output is no success");
    }
}
