//! Linters and type checkers for the files that are not Rust. `scripts/setup` installs them.
//!
//! Every JavaScript, TypeScript, Python and shell file is linted unless [`EXEMPT_LIST`] names it, and type-checked unless it is
//! a test. Errors in an exempt file do not count when a checked file imports it. Ruby and PHP files are linted only in the full
//! tier, so that the first needs neither language.
//!
//! The web console runs in a browser and has its own configuration. Its check also fails if the committed build is stale.

use std::{
    fs::{self, File},
    io::Read,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::process::{files, root, step, target_directory};

const CONSOLE: &str = "crates/http/console";
const EXEMPT_LIST: &str = ".config/lint/exempt.txt";
const TSC_FLAGS: &str = "--noEmit --allowJs --checkJs --strict --skipLibCheck --allowImportingTsExtensions \
    --module nodenext --target es2025 --lib es2025 --types node";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    /// TypeScript too.
    JavaScript,
    Php,
    Python,
    Ruby,
    Shell,
}

struct SourceFile {
    path: PathBuf,
    language: Language,
    is_exempt: bool,
}

/// Runs every tool that has files to check; those for Ruby and PHP only if `is_full`.
///
/// # Errors
/// If a tool is not installed or has findings.
pub(crate) fn run(is_full: bool) -> Result<()> {
    let root = root()?;
    let target = target_directory()?;
    let linters = target.join("linters");
    let clients = target.join("clients");
    let console = target.join("console/node");
    let is_installed = linters.join("node").exists() && console.exists();
    ensure!(is_installed, "the linters are not installed: run scripts/setup");
    let sources = sources(&root)?;
    let check = |name: &str, command: &mut Command, language: Language, with_tests: bool| {
        let chosen = sources.iter().filter(|file| file.language == language && !file.is_exempt);
        let paths: Vec<&Path> =
            chosen.map(|file| &*file.path).filter(|path| with_tests || !is_test(path)).collect();
        if paths.is_empty() { Ok(()) } else { step(name, command.args(paths)) }
    };
    let tool = |program: &Path, folder: &Path| {
        let mut command = Command::new(program);
        command.current_dir(folder);
        command
    };

    check("shellcheck", &mut tool(Path::new("shellcheck"), &root), Language::Shell, true)?;
    if is_full {
        let is_installed = |program| Command::new(program).arg("--version").output().is_ok();
        ensure!(
            is_installed("rubocop") && is_installed("phpcs"),
            "a linter is missing: run scripts/setup --full"
        );
        let mut rubocop = tool(Path::new("rubocop"), &root);
        rubocop.args(["--cache", "false", "--format", "quiet", "--config", ".config/lint/rubocop.yml"]);
        check("rubocop", &mut rubocop, Language::Ruby, true)?;
        let mut phpcs = tool(Path::new("phpcs"), &root);
        check("phpcs", phpcs.arg("--standard=PSR12"), Language::Php, true)?;
    }

    let mut ruff = tool(&linters.join("python/bin/ruff"), &root);
    ruff.args(["check", "--no-cache", "--config", ".config/lint/ruff.toml"]);
    check("ruff", &mut ruff, Language::Python, true)?;
    let mut mypy = tool(&linters.join("python/bin/mypy"), &root);
    mypy.args(["--strict", "--follow-imports=silent", "--scripts-are-modules"]);
    mypy.arg("--cache-dir").arg(linters.join("mypy-cache"));
    mypy.arg("--python-executable").arg(clients.join("python/bin/python"));
    check("mypy", &mut mypy, Language::Python, false)?;

    let copy = linters.join("node/checkout");
    copy_javascript(&root, &sources, &copy)?;
    symlink(clients.join("node/node_modules"), copy.join("node_modules"))?;
    let mut eslint = tool(&linters.join("node/node_modules/.bin/eslint"), &copy);
    eslint.args(["--max-warnings", "0", "--config", ".config/lint/eslint.config.mjs"]);
    check("eslint", &mut eslint, Language::JavaScript, true)?;
    let mut tsc = tool(&linters.join("node/node_modules/.bin/tsc"), &copy);
    check("tsc", tsc.args(TSC_FLAGS.split_whitespace()), Language::JavaScript, false)?;

    check_console(&root, &console)
}

/// Runs the console's own `check` script in a copy, beside the packages that `scripts/setup` has put into `installed`.
fn check_console(root: &Path, installed: &Path) -> Result<()> {
    let copy = installed.join("checkout");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    for path in files(root)?.into_iter().filter(|path| root.join(path).is_file()) {
        let Ok(inside) = path.strip_prefix(CONSOLE) else { continue };
        let to = copy.join(inside);
        fs::create_dir_all(to.parent().unwrap_or(&copy))?;
        fs::copy(root.join(&path), to)?;
    }
    symlink(installed.join("node_modules"), copy.join("node_modules"))?;
    step("console", Command::new("npm").args(["run", "--silent", "check"]).current_dir(&copy))
}

fn sources(root: &Path) -> Result<Vec<SourceFile>> {
    let list = fs::read_to_string(root.join(EXEMPT_LIST)).context(EXEMPT_LIST)?;
    let exempt: Vec<&Path> = list.lines().filter(|line| !line.starts_with('#')).map(Path::new).collect();
    for path in &exempt {
        ensure!(root.join(path).is_file(), "{EXEMPT_LIST}: {} is gone: remove its line", path.display());
    }
    let mut sources = Vec::new();
    for path in files(root)?.into_iter().filter(|path| root.join(path).is_file()) {
        if path.starts_with(CONSOLE) {
            continue;
        }
        let mut start = Vec::new();
        if path.extension().is_none() {
            File::open(root.join(&path))?.take(100).read_to_end(&mut start)?;
        }
        if let Some(language) = language(&path, &String::from_utf8_lossy(&start)) {
            sources.push(SourceFile { is_exempt: exempt.contains(&&*path), path, language });
        }
    }
    Ok(sources)
}

/// By the extension, or else by the interpreter in the first line of `start`.
fn language(path: &Path, start: &str) -> Option<Language> {
    let interpreter =
        || start.lines().next()?.strip_prefix("#!")?.rsplit(['/', ' ']).find(|word| !word.starts_with('-'));
    match path.extension().map_or_else(interpreter, |extension| extension.to_str())? {
        "js" | "mjs" | "cjs" | "ts" | "mts" | "cts" => Some(Language::JavaScript),
        "php" => Some(Language::Php),
        "py" | "python" | "python3" => Some(Language::Python),
        "rb" | "ruby" => Some(Language::Ruby),
        "sh" | "bash" => Some(Language::Shell),
        _ => None,
    }
}

/// The example application is source code, although it lies among the tests.
fn is_test(path: &Path) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let is_among_tests = path.starts_with("tests") && !path.starts_with("tests/rest/app");
    is_among_tests || stem.ends_with(".test") || stem.ends_with("_test") || stem.starts_with("test_")
}

/// Node.js looks for packages in the folders above a file, so its tools check a copy below the installed packages. There,
/// exempt files are marked so that tsc infers their types and reports no errors in them.
fn copy_javascript(root: &Path, sources: &[SourceFile], copy: &Path) -> Result<()> {
    if copy.exists() {
        fs::remove_dir_all(copy)?;
    }
    fs::create_dir_all(copy)?;
    for path in files(root)?.into_iter().filter(|path| root.join(path).is_file()) {
        let source = sources.iter().find(|file| file.path == path && file.language == Language::JavaScript);
        if source.is_none() && !path.ends_with("package.json") {
            continue;
        }
        let mark = if source.is_some_and(|file| file.is_exempt) { "// @ts-nocheck\n" } else { "" };
        let to = copy.join(&path);
        fs::create_dir_all(to.parent().unwrap_or(copy))?;
        fs::write(to, mark.to_owned() + &fs::read_to_string(root.join(&path))?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_extension_or_the_interpreter_gives_the_language() {
        for (path, start, expected) in [
            ("a.test.mjs", "", Some(Language::JavaScript)),
            ("a.py", "", Some(Language::Python)),
            ("run", "#!/usr/bin/env bash\nset -e", Some(Language::Shell)),
            ("run", "#!/bin/sh -e\n", Some(Language::Shell)),
            ("run", "#!/usr/bin/env python3\n", Some(Language::Python)),
            ("a.php", "", Some(Language::Php)),
            ("run", "#!/usr/bin/env ruby\n", Some(Language::Ruby)),
            ("LICENSE", "bash", None),
            ("a.rs", "#!/bin/sh", None),
        ] {
            assert_eq!(language(Path::new(path), start), expected, "{path}: {start}");
        }
    }

    #[test]
    fn examples_are_type_checked_and_tests_are_not() {
        let is = |path| is_test(Path::new(path));
        assert!(is("tests/rest/app/a.test.js") && is("tests/cluster/clients/a.py") && is("deploy/test_a.py"));
        assert!(!is("tests/rest/app/a.js") && !is("deploy/a.py"));
    }
}
