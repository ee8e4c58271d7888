//! Libraries that stand between a process and the system, compiled when they are wanted and loaded before all others.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

/// Compiles a library called `name` into `folder`.
///
/// # Errors
/// If there is no C compiler, or the folder cannot be written to.
pub(crate) fn compile(folder: &Path, name: &str, source: &str) -> Result<PathBuf> {
    let library = folder.join(format!("{name}.so"));
    let file = folder.join(format!("{name}.c"));
    fs::write(&file, source)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&file);
    let status = compiler.stdin(Stdio::null()).status().context("cannot run cc")?;
    ensure!(status.success(), "cc: {status}");
    Ok(library)
}
