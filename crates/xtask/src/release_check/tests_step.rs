//! Runs the tests of the full tier that have not passed with a binary yet, so that a corrected test repeats no other.

use std::{collections::BTreeSet, fs, io, path::Path};

use anyhow::{Context, Result, ensure};

use crate::{
    ci,
    process::{output, root},
    runner, test_build,
};

/// The file beside the binary that has a line for each passed test, as the test runner lists them.
const PASSED_FILE: &str = "passed-tests";
/// The test runner's report, which `.config/nextest.toml` asks for.
const REPORT: &str = "target/nextest/default/junit.xml";

/// # Errors
/// If the tests do not build, or one fails.
pub(super) fn run(binary: &Path) -> Result<()> {
    let [file, report] = [binary.with_file_name(PASSED_FILE), root()?.join(REPORT)];
    let passed = read(&file)?;
    let mut filters = Vec::new();
    if !passed.is_empty() {
        filters = remaining(&list()?, &passed);
        if filters.is_empty() {
            return Ok(());
        }
    }
    // The report of another run must not count if this one writes none.
    if report.try_exists()? {
        fs::remove_file(&report)?;
    }
    let outcome = ci::rust_tests(true, Some(binary), &filters);
    fs::write(&file, passed + &passed_in(&read(&report)?))?;
    outcome
}

/// A file that is missing counts as empty.
fn read(path: &Path) -> Result<String> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read.with_context(|| path.display().to_string()),
    }
}

/// A line for each test, with the id of its program and its name.
fn list() -> Result<String> {
    let mut list = test_build::cargo(&["nextest", "list", "--profile=default", "--message-format=oneline"])?;
    let listed = output(list.args(runner::selection(&[])))?;
    ensure!(!listed.is_empty(), "the test runner lists no test");
    Ok(listed)
}

/// The arguments that select the `listed` tests which have not `passed`.
fn remaining(listed: &str, passed: &str) -> Vec<String> {
    let passed: BTreeSet<&str> = passed.lines().collect();
    let tests = listed.lines().filter(|line| !passed.contains(line)).filter_map(|line| line.split_once(' '));
    tests.map(|(program, name)| format!("--filterset=binary_id(={program}) & test(={name})")).collect()
}

/// The lines of the tests that have passed in a JUnit report.
fn passed_in(report: &str) -> String {
    let line = |case: &str| {
        let attribute = |start: &str| case.split_once(start)?.1.split('"').next();
        let has_passed = !["<failure", "<error", "<skipped"].iter().any(|tag| case.contains(tag));
        has_passed.then_some(format!("{} {}\n", attribute(" classname=\"")?, attribute(" name=\"")?))
    };
    report.split("<testcase").skip(1).filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_new_and_renamed_tests_remain() {
        let passed = passed_in(
            r#"<testsuite name="a"><testcase name="good" classname="a" time="1"/>
            <testcase name="bad" classname="a"><failure type="test failure">&lt;testcase</failure></testcase>
            <testcase name="m::good" classname="a::b"></testcase></testsuite>"#,
        );
        assert_eq!(passed, "a good\na::b m::good\n");
        assert_eq!(
            remaining("a bad\na good\na::b m::good\nc good\n", &passed),
            ["--filterset=binary_id(=a) & test(=bad)", "--filterset=binary_id(=c) & test(=good)"]
        );
    }
}
