//! Other programs, and where the workspace is.

use std::{
    env,
    ffi::OsStr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail, ensure};

use crate::timings;

/// The root of the workspace.
///
/// # Errors
/// If the task runs neither under cargo nor inside the checkout.
pub(crate) fn root() -> Result<PathBuf> {
    let start = env::current_dir().context("no working directory")?;
    start
        .ancestors()
        .find(|folder| folder.join("crates/xtask/Cargo.toml").is_file())
        .map(PathBuf::from)
        .context("not inside a checkout of meridian")
}

/// The files of the checkout, new ones included, ignored ones not.
///
/// # Errors
/// If git fails.
pub(crate) fn files(root: &Path) -> Result<Vec<PathBuf>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "--cached", "--others", "--exclude-standard", "-z"]).current_dir(root);
    let names = output(&mut git)?;
    Ok(names.split('\0').filter(|name| !name.is_empty()).map(PathBuf::from).collect())
}

/// Cargo itself, in the workspace's root.
///
/// # Errors
/// If there is no workspace.
pub(crate) fn cargo(args: &[&str]) -> Result<Command> {
    cargo_by(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()), args)
}

/// Like [`cargo`], through a program that stands for it.
///
/// # Errors
/// If there is no workspace.
pub(crate) fn cargo_by(program: impl AsRef<OsStr>, args: &[&str]) -> Result<Command> {
    let mut command = Command::new(program);
    command.args(args).current_dir(root()?).stdin(Stdio::null());
    // `cargo run` describes this package to it. Build scripts would take that for a change, and half of all crates would be
    // built again whenever somebody goes from `cargo xtask` to `cargo build` and back.
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&*name);
        }
    }
    Ok(command)
}

/// Where Cargo puts what it builds.
///
/// # Errors
/// If Cargo does not say.
pub(crate) fn target_directory() -> Result<PathBuf> {
    let metadata = output(&mut cargo(&["metadata", "--format-version", "1", "--no-deps", "--offline"])?)?;
    let metadata: serde_json::Value = serde_json::from_str(&metadata)?;
    metadata["target_directory"].as_str().map(PathBuf::from).context("cargo metadata: no target directory")
}

/// Runs one step to its end, saying what and how long.
///
/// # Errors
/// If it cannot be started or fails.
pub(crate) fn step(name: &str, command: &mut Command) -> Result<()> {
    timings::record(name, || {
        let status = command.status().with_context(|| format!("{name}: cannot run {command:?}"))?;
        ensure!(status.success(), "{name} failed ({status})");
        Ok(())
    })
}

/// What a program prints.
///
/// # Errors
/// If it cannot be started, fails, or prints something else than text.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    String::from_utf8(output.stdout).with_context(|| format!("{command:?} printed something else than text"))
}
