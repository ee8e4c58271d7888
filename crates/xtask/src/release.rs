//! `cargo xtask release`: the binary for production.
//!
//! Profile-guided optimization is optional, and as the rustc book describes it: a build that counts where it comes by, the commands that
//! `cargo xtask bench` measures, and a second build that knows the counts. Without them the compiler cannot tell the few
//! paths of a command from all that could happen instead.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::SystemTime,
};

use anyhow::{Context, Result, anyhow};

use crate::{
    bench,
    process::{cargo, output, step, target_directory},
};

/// Its settings in the workspace's Cargo.toml.
const PROFILE: &str = "production";

/// Links the C library into the binary. rustix then finds no vDSO by itself, and each check of a lease would be a system call.
const STATIC: [&str; 2] = ["-Ctarget-feature=+crt-static", "--cfg=rustix_use_libc"];

#[derive(clap::Args)]
pub(crate) struct ReleaseOptions {
    /// One that needs no C library of the system, as for an image without one.
    #[arg(long = "static")]
    is_static: bool,
    /// Builds twice, with a minute of load in between.
    #[arg(long)]
    profile_guided: bool,
}

/// Builds it and says where it is.
///
/// # Errors
/// As [`build`].
pub(crate) fn run(options: &ReleaseOptions) -> Result<()> {
    let build = if options.profile_guided { build_with_profile } else { build };
    eprintln!("=== it is {}", build(options.is_static)?.display());
    Ok(())
}

/// Builds the binary, with the C library inside if `is_static`, and returns its path.
///
/// # Errors
/// If it does not build.
pub(crate) fn build(is_static: bool) -> Result<PathBuf> {
    let flags = linkage(is_static);
    compile("build", &target_directory()?.join("tuned/plain"), &rustc(&["--print", "host-tuple"])?, &flags)
}

/// Like [`build`]. Also fails if a tool is missing, or the binary fails under load.
fn build_with_profile(is_static: bool) -> Result<PathBuf> {
    let folder = target_directory()?.join("tuned");
    let counts = folder.join("counts");
    let profile = folder.join("meridian.profdata");
    let tuned = [folder.join("build"), folder.join("static")];
    let host = rustc(&["--print", "host-tuple"])?;
    let merger = profiling_tools(&host)
        .map_err(|missing| anyhow!("profile guidance needs:\n{}", missing.join("\n")))?;
    let counting =
        compile("build that counts", &folder.join("counting"), &host, &[flag("generate", &counts)?])?;
    if changed(&profile)? <= changed(&counting)? {
        remove(&counts)?;
        bench::exercise(&counting)?;
        // Cargo does not see that a profile is another than it was.
        tuned.iter().try_for_each(|folder| remove(folder))?;
        step("counts", Command::new(merger).arg("merge").arg("--output").arg(&profile).arg(&counts))?;
    }
    let flags: Vec<String> = [flag("use", &profile)?].into_iter().chain(linkage(is_static)).collect();
    compile("build that knows the counts", &tuned[usize::from(is_static)], &host, &flags)
}

fn linkage(is_static: bool) -> Vec<String> {
    if is_static { STATIC.map(str::to_owned).into() } else { Vec::new() }
}

/// The trimmed output of the compiler.
fn rustc(arguments: &[&str]) -> Result<String> {
    Ok(output(Command::new("rustc").args(arguments).stdin(Stdio::null()))?.trim().to_owned())
}

/// The path of the compiler's `llvm-profdata`, if all tools for profile guidance are installed. Otherwise one line for each
/// missing tool, which says how to install it.
fn profiling_tools(host: &str) -> Result<PathBuf, Vec<&'static str>> {
    // One from another LLVM version cannot read the compiler's counts, so the PATH is not searched.
    let in_sysroot = |sysroot| Path::new(&sysroot).join("lib/rustlib").join(host).join("bin/llvm-profdata");
    let merger = rustc(&["--print", "sysroot"]).map(in_sysroot).unwrap_or_default();
    let runs = |program: &Path| output(Command::new(program).arg("--version").stdin(Stdio::null())).is_ok();
    let tools = [
        (merger.as_path(), "  llvm-profdata: rustup component add llvm-tools"),
        (
            Path::new("redis-benchmark"),
            "  redis-benchmark: apt-get install redis-tools, or brew install redis",
        ),
    ];
    let missing: Vec<_> =
        tools.iter().filter(|(program, _)| !runs(program)).map(|(_, advice)| *advice).collect();
    if missing.is_empty() { Ok(merger) } else { Err(missing) }
}

/// The compiler's flag to `generate` or `use` a profile.
fn flag(verb: &str, path: &Path) -> Result<String> {
    let path = path.to_str().context("the target directory's name is no text")?;
    Ok(format!("-Cprofile-{verb}={path}"))
}

/// A build for production with further flags for the compiler. With its target named, Cargo keeps them from what only runs
/// while building.
fn compile(name: &str, into: &Path, host: &str, flags: &[String]) -> Result<PathBuf> {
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
    // Cargo adds these to the flags in `.cargo/config.toml`. Either variable would replace both.
    cargo.arg(into).arg(format!("--config=target.{host}.rustflags={}", serde_json::to_string(flags)?));
    step(name, cargo.env_remove("RUSTFLAGS").env_remove("CARGO_ENCODED_RUSTFLAGS"))?;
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
