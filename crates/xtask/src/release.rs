//! `cargo xtask release`: the binary for production, laid out by what it does under load.
//!
//! Profile-guided optimization, as the rustc book describes it: a build that counts where it comes by, the commands that
//! `cargo xtask bench` measures, and a second build that knows the counts. Without them the compiler cannot tell the few
//! paths of a command from all that could happen instead.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::SystemTime,
};

use anyhow::{Context, Result};

use crate::{
    bench,
    process::{cargo, output, step, target_directory},
};

/// Its settings in the workspace's Cargo.toml.
const PROFILE: &str = "production";

/// The C library as a part of the binary.
const STATIC: &str = "-Ctarget-feature=+crt-static";

#[derive(clap::Args)]
pub(crate) struct ReleaseOptions {
    /// One that needs no C library of the system, as for an image without one.
    #[arg(long = "static")]
    is_static: bool,
}

/// Builds it and says where it is.
///
/// # Errors
/// As [`build`].
pub(crate) fn run(options: &ReleaseOptions) -> Result<()> {
    eprintln!("=== it is {}", build(options.is_static)?.display());
    Ok(())
}

/// Builds the binary, with the C library inside if `is_static`; where it is.
///
/// # Errors
/// If it does not build, or fails under load.
pub(crate) fn build(is_static: bool) -> Result<PathBuf> {
    let folder = target_directory()?.join("tuned");
    let (counts, profile) = (folder.join("counts"), folder.join("meridian.profdata"));
    let tuned = [folder.join("build"), folder.join("static")];
    let rustc = |what: &[&str]| output(Command::new("rustc").args(what).stdin(Stdio::null()));
    let host = rustc(&["--print", "host-tuple"])?.trim().to_owned();
    let counting =
        compile("build that counts", &folder.join("counting"), &host, &flag("generate", &counts)?)?;
    if changed(&profile)? <= changed(&counting)? {
        remove(&counts)?;
        bench::exercise(&counting)?;
        let tools =
            Path::new(rustc(&["--print", "sysroot"])?.trim()).join("lib/rustlib").join(&host).join("bin");
        let merger = tools.join("llvm-profdata").with_extension(env::consts::EXE_EXTENSION);
        if !merger.is_file() {
            step("tools of the compiler", Command::new("rustup").args(["component", "add", "llvm-tools"]))?;
        }
        // Cargo does not see that a profile is another than it was.
        tuned.iter().try_for_each(|folder| remove(folder))?;
        step("counts", Command::new(merger).arg("merge").arg("--output").arg(&profile).arg(&counts))?;
    }
    let mut flags = flag("use", &profile)?;
    if is_static {
        // What separates flags there.
        flags = format!("{flags}\x1f{STATIC}");
    }
    compile("build that knows the counts", &tuned[usize::from(is_static)], &host, &flags)
}

/// The compiler's flag to `generate` or `use` a profile.
fn flag(verb: &str, path: &Path) -> Result<String> {
    let path = path.to_str().context("the target directory's name is no text")?;
    Ok(format!("-Cprofile-{verb}={path}"))
}

/// A build for production with further flags for the compiler. With its target named, Cargo keeps them from what only runs
/// while building.
fn compile(name: &str, into: &Path, host: &str, flags: &str) -> Result<PathBuf> {
    let mut cargo = cargo(&[
        "build",
        "--locked",
        "--profile",
        PROFILE,
        "--package",
        "meridian",
        "--target",
        host,
        "--target-dir",
    ])?;
    step(name, cargo.arg(into).env("CARGO_ENCODED_RUSTFLAGS", flags))?;
    Ok(into.join(host).join(PROFILE).join("meridian").with_extension(env::consts::EXE_EXTENSION))
}

/// When a file was last written; long ago if there is none.
fn changed(path: &Path) -> Result<SystemTime> {
    if !path.try_exists()? {
        return Ok(SystemTime::UNIX_EPOCH);
    }
    fs::metadata(path).and_then(|about| about.modified()).with_context(|| path.display().to_string())
}

fn remove(folder: &Path) -> Result<()> {
    if folder.try_exists()? {
        fs::remove_dir_all(folder).with_context(|| folder.display().to_string())?;
    }
    Ok(())
}
