//! The report of skipped tests. The test runner hides the output of tests that pass, and a skipped test passes.

use std::{collections::BTreeSet, fs, process::Command};

use anyhow::{Context, Result};
use meridian_testkit::SKIP_REPORT_VARIABLE;

use crate::process::{step, target_directory};

/// Runs tests as a [`step`], then lists those that were skipped, with the reasons.
///
/// # Errors
/// If a test fails, or the report cannot be read.
pub(crate) fn step_with_report(name: &str, runner: &mut Command) -> Result<()> {
    let path = target_directory()?.join(format!("skipped-{}.txt", std::process::id()));
    fs::write(&path, "").with_context(|| format!("cannot write {}", path.display()))?;
    let outcome = step(name, runner.env(SKIP_REPORT_VARIABLE, &path));
    let report = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    fs::remove_file(&path)?;
    let lines: BTreeSet<&str> = report.lines().collect();
    if lines.is_empty() {
        eprintln!("=== skipped: nothing");
    } else {
        eprintln!("=== skipped, wholly or in part (with CI set, these tests fail):");
        for line in lines.iter() {
            eprintln!("{line}");
        }
    }
    outcome
}
