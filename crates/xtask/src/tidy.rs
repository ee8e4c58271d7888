//! Style rules that no other tool knows, checked over the files that git knows.
//!
//! Each rule yields findings, `path:line: what`; one finding fails the run. Long files short of the limit are only
//! listed. Nothing is written.

mod features;
mod layers;
mod manual;
mod optimized;
mod paths;
mod source;
mod text;
mod tuples;

use std::{
    fmt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};

pub(crate) use self::source::blank_out;
use crate::process::{cargo, files, output, root};

/// Longer files are refused.
const LINES_MAX: usize = 1000;
/// Longer files are listed: is that one idea?
const LINES_THINK: usize = 600;
/// Files that may be longer than [`LINES_MAX`], each with its reason; this list may only shrink.
const LONG_FILES: &[(&str, &str)] = &[];
/// All that may stand at the top of the tree, besides dot-files.
const TOP: &[&str] = &[
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "crates",
    "deploy",
    "docs",
    "proto",
    "scripts",
    "tests",
];
/// Endings of files that people write and read.
const TEXT_ENDINGS: &[&str] = &[
    "rs", "c", "proto", "py", "js", "mjs", "cjs", "ts", "sh", "toml", "yml", "yaml", "md", "json", "csv",
    "txt", "conf", "case", "cfg", "service", "tsx",
];

/// Something that breaks a rule.
#[derive(Debug, PartialEq, Eq)]
struct Finding {
    path: PathBuf,
    /// Counted from one; zero for the file as a whole.
    line: usize,
    what: String,
}

impl Finding {
    fn new(path: &Path, line: usize, what: impl Into<String>) -> Finding {
        Finding { path: path.to_owned(), line, what: what.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path.display())?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        write!(f, ": {}", self.what)
    }
}

/// Checks every rule.
///
/// # Errors
/// If a rule is broken, or a file or the dependency graph cannot be read.
pub(crate) fn run(verbose: bool) -> Result<()> {
    let root = root()?;
    let mut findings = Vec::new();
    let paths = files(&root)?;
    let mut words = Vec::new();
    let linked = |path: &Path| {
        let file = root.join(path);
        // A folder or a picture has no headings.
        file.exists().then(|| std::fs::read_to_string(&file).unwrap_or_default())
    };
    for path in &paths {
        check_top(path, &mut findings);
        let Some(content) = read(&root, path)? else { continue };
        let lines = content.lines().count();
        if lines > LINES_MAX && is_source(path) && !LONG_FILES.iter().any(|(name, _)| path == Path::new(name))
        {
            findings.push(Finding::new(path, 0, format!("{lines} lines, {LINES_MAX} are allowed: split it")));
        } else if lines > LINES_THINK && is_source(path) && verbose {
            eprintln!("tidy: {}: {lines} lines: is that one idea?", path.display());
        }
        text::check(path, &content, &mut findings);
        manual::check_links(path, &content, &linked, &mut findings);
        words.push((path.as_path(), manual::written_words(path, &content)));
        if path.extension().is_some_and(|ending| ending == "rs") {
            source::check(path, &content, &mut findings);
        }
        if path.starts_with("crates") && path.extension().is_some_and(|ending| ending == "md") {
            paths::check(path, &content, &|named| root.join(named).exists(), &mut findings);
        }
    }
    manual::check_size(&words, &mut findings);
    let metadata = output(&mut cargo(&["metadata", "--format-version", "1", "--no-deps", "--offline"])?)?;
    let metadata = serde_json::from_str(&metadata).context("cargo metadata")?;
    layers::check(&metadata, &mut findings)?;
    features::check(&metadata, &mut findings)?;
    optimized::check(&read(&root, Path::new("Cargo.toml"))?.context("Cargo.toml")?, &mut findings)?;
    for finding in &findings {
        eprintln!("tidy: {finding}");
    }
    if !findings.is_empty() {
        bail!("tidy: {} findings", findings.len());
    }
    eprintln!("tidy: no findings in {} files", paths.len());
    Ok(())
}

/// The content of a text file; `None` for others and for those just removed.
fn read(root: &Path, path: &Path) -> Result<Option<String>> {
    let ending = path.extension().and_then(|ending| ending.to_str());
    let file = root.join(path);
    if !file.is_file() || !ending.is_none_or(|ending| TEXT_ENDINGS.contains(&ending)) {
        return Ok(None);
    }
    let bytes = std::fs::read(&file).with_context(|| format!("cannot read {}", path.display()))?;
    match String::from_utf8(bytes) {
        Ok(content) => Ok(Some(content)),
        Err(_) if ending.is_none() => Ok(None),
        Err(_) => bail!("{} is not UTF-8", path.display()),
    }
}

/// Whether a file is written by hand in a programming language.
fn is_source(path: &Path) -> bool {
    path.extension()
        .is_some_and(|ending| ["rs", "proto", "py", "js", "mjs", "ts", "sh"].iter().any(|s| ending == *s))
}

fn check_top(path: &Path, findings: &mut Vec<Finding>) {
    let Some(first) = path.iter().next().and_then(|name| name.to_str()) else { return };
    if !first.starts_with('.') && !TOP.contains(&first) {
        findings.push(Finding::new(path, 0, format!("`{first}` does not belong at the top of the tree")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_names_stand_at_the_top() {
        let mut findings = Vec::new();
        for path in ["crates/a/src/lib.rs", ".ci/run", "Cargo.toml", "README.md"] {
            check_top(Path::new(path), &mut findings);
        }
        assert!(findings.is_empty());
        check_top(Path::new("notes/a.md"), &mut findings);
        assert_eq!(findings.len(), 1);
    }

    #[test]
    fn this_checkout_is_tidy() {
        run(false).expect("cargo xtask tidy");
    }
}
