//! The one way to skip a test, or a part of one, that the machine cannot run.

use std::{env, fmt::Display, fs::OpenOptions, io::Write, path::Path, thread};

use anyhow::{Context, Result, ensure};

/// The variable that names the file to which [`skip()`] appends a line. `cargo xtask` prints that file after the tests.
pub const SKIP_REPORT_VARIABLE: &str = "TEST_SKIP_REPORT";

/// Records that the calling test leaves something out, and why.
///
/// # Errors
/// If the variable `CI` is set: nothing may be skipped there. Also if the report cannot be written.
pub fn skip(reason: impl Display) -> Result<()> {
    let is_ci = env::var_os("CI").is_some_and(|value| !value.is_empty());
    record(&reason, is_ci, env::var_os(SKIP_REPORT_VARIABLE).as_deref().map(Path::new))
}

fn record(reason: &dyn Display, is_ci: bool, report: Option<&Path>) -> Result<()> {
    ensure!(!is_ci, "{reason}; CI is set, so the test fails instead of being skipped");
    eprintln!("SKIPPED: {reason}");
    let Some(report) = report else { return Ok(()) };
    // One write, so that the lines of concurrent tests do not mix.
    let line = format!("{}: {reason}\n", thread::current().name().unwrap_or("a test"));
    let file = OpenOptions::new().append(true).create(true).open(report);
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .with_context(|| format!("cannot write {}", report.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_fails_in_ci_and_is_reported_elsewhere() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let report = folder.path().join("report");
        assert!(record(&"an example", true, Some(&report)).is_err() && !report.exists());
        record(&"one example", false, Some(&report))?;
        record(&"another example", false, Some(&report))?;
        let text = std::fs::read_to_string(report)?;
        let reasons: Vec<_> = text.lines().filter_map(|line| line.rsplit(": ").next()).collect();
        assert_eq!(reasons, ["one example", "another example"]);
        Ok(())
    }
}
