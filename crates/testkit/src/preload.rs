//! Libraries that stand between a process and the system, compiled when they are wanted and loaded before all others.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use anyhow::{Context, Result, ensure};

/// Whether this test has compiled a library. Each test is a process of its own.
static IS_USED: AtomicBool = AtomicBool::new(false);

pub(crate) fn is_used() -> bool {
    IS_USED.load(Relaxed)
}

/// Whether a program honours `LD_PRELOAD`. A static one, such as that of the packages, silently ignores it.
///
/// # Errors
/// If `readelf` fails.
pub fn can_preload(program: &Path) -> Result<bool> {
    let output = Command::new("readelf")
        .arg("--program-headers")
        .arg(program)
        .output()
        .context("cannot run readelf")?;
    ensure!(output.status.success(), "readelf: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).contains("INTERP"))
}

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
    IS_USED.store(true, Relaxed);
    Ok(library)
}
