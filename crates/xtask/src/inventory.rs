//! Checks that every Rust test in the sources is compiled. A file that no module names, or a `cfg` that no build sets, would
//! otherwise hide tests for good.

use std::{collections::BTreeMap, fs, path::PathBuf};

use anyhow::{Context, Result, ensure};

use crate::{
    process::{files, output, root},
    runner, test_build,
    tidy::blank_out,
};

/// Compares the tests of the sources with those that the test programs list.
///
/// # Errors
/// If a test is in no program, or is ignored.
pub(crate) fn check() -> Result<()> {
    if !cfg!(target_os = "linux") {
        eprintln!("SKIPPED: some tests are compiled only for Linux");
        return Ok(());
    }
    let root = root()?;
    let mut declared = Vec::new();
    for path in files(&root)? {
        if path.extension().is_some_and(|ending| ending == "rs") && root.join(&path).is_file() {
            let source = fs::read_to_string(root.join(&path)).with_context(|| path.display().to_string())?;
            declared.extend(test_names(&source).into_iter().map(|name| (name, path.clone())));
        }
    }
    let list = |filter: &[&str]| {
        output(test_build::cargo(&["test"])?.args(runner::selection(&[])).args(["--", "--list"]).args(filter))
    };
    let missing = missing(&declared, &list(&[])?);
    ensure!(missing.is_empty(), "no build has these tests: {}", missing.join(", "));
    let ignored = list(&["--ignored"])?;
    let ignored: Vec<&str> = listed_names(&ignored).collect();
    ensure!(ignored.is_empty(), "no command runs these ignored tests: {}", ignored.join(", "));
    Ok(())
}

/// The functions that follow a test attribute. Those that a macro names are left out.
fn test_names(source: &str) -> Vec<String> {
    let code = blank_out(source);
    let starts = code.match_indices("#[test]").chain(code.match_indices("#[tokio::test"));
    let name = |(start, _)| {
        let (_, rest) = code.get(start..)?.split_once("fn ")?;
        let name = rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next()?;
        (!name.is_empty()).then(|| name.to_owned())
    };
    starts.filter_map(name).collect()
}

/// The names in the output of `--list`, without their modules.
fn listed_names(list: &str) -> impl Iterator<Item = &str> {
    list.lines().filter_map(|line| line.strip_suffix(": test")?.rsplit("::").next())
}

/// The tests whose name is declared more often than it is listed, with their files.
fn missing(declared: &[(String, PathBuf)], list: &str) -> Vec<String> {
    let mut unlisted: BTreeMap<&str, isize> = BTreeMap::new();
    for (name, _) in declared.iter() {
        *unlisted.entry(name).or_default() += 1;
    }
    listed_names(list).for_each(|name| *unlisted.entry(name).or_default() -= 1);
    let lacking = declared.iter().filter(|(name, _)| unlisted[name.as_str()] > 0);
    lacking.map(|(name, path)| format!("{name} in {}", path.display())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_found_in_code_only() {
        let source = "#[test]\n#[should_panic]\nfn a() {}\n#[tokio::test(start_paused = true)]\nasync fn b() {}\n\
                      // #[test] fn c() {}\nfn d() {}\n#[test] fn $name() {}";
        assert_eq!(test_names(source), ["a", "b"]);
    }

    #[test]
    fn a_test_does_not_hide_behind_another_of_its_name() {
        let declared =
            [("a", "x.rs"), ("b", "x.rs"), ("b", "y.rs")].map(|(name, path)| (name.into(), path.into()));
        assert_eq!(missing(&declared, "x::a: test\nx::b: test\n\n2 tests"), ["b in x.rs", "b in y.rs"]);
        assert_eq!(missing(&declared, "x::a: test\nx::b: test\ny::b: test"), [""; 0]);
    }
}
