//! `cargo xtask fuzz`: builds the targets of `tests/fuzz` with coverage counters, and runs them one on each core.

use std::{
    fs::{self, File},
    panic::resume_unwind,
    path::Path,
    process::{Command, Stdio},
    thread,
};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::{
    process::{root, step, target_directory},
    test_build::cargo,
};

/// An input that takes more memory, in megabytes, or more time, in seconds, is a finding.
const LIMITS: [&str; 2] = ["-rss_limit_mb=1024", "-timeout=30"];

/// The arguments of `cargo xtask fuzz`.
#[derive(Args)]
pub(crate) struct FuzzOptions {
    /// The targets to run; all of them by default.
    #[arg(value_name = "TARGET")]
    pub(crate) targets: Vec<String>,
    /// How long each target runs.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) seconds: u32,
}

/// Runs every chosen target, also after another has failed.
///
/// # Errors
/// If a target is unknown, does not build, or finds a failing input.
pub(crate) fn run(options: &FuzzOptions) -> Result<()> {
    let sources = root()?.join("tests/fuzz");
    let known = known_targets(&sources)?;
    for name in &options.targets {
        ensure!(known.contains(name), "there is no target {name}; there are: {}", known.join(", "));
    }
    // With `--workspace`, dependencies have the features that they have in tests, and are not compiled again. Cargo keeps
    // the crates that went through a wrapper apart from the plain ones.
    let build =
        ["build", "--locked", "--workspace", "--example", "fuzz", "--features", "meridian-fuzz/libfuzzer"];
    step("build", cargo(&build)?.env("RUSTC_WORKSPACE_WRAPPER", sources.join("instrument")))?;
    let target_directory = target_directory()?;
    let chosen = if options.targets.is_empty() { &known } else { &options.targets };
    let mut failed = Vec::new();
    for names in chosen.chunks(thread::available_parallelism()?.get()) {
        let fuzz = |name| fuzz(name, options.seconds, &sources, &target_directory);
        thread::scope(|scope| {
            let runs: Vec<_> = names.iter().map(|name| scope.spawn(move || fuzz(name))).collect();
            let outcomes =
                runs.into_iter().map(|run| run.join().unwrap_or_else(|panic| resume_unwind(panic)));
            failed.extend(outcomes.filter_map(Result::err).map(|error| format!("{error:#}")));
        });
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

/// Runs one target. Its folder gets the corpus and the fuzzer's output.
fn fuzz(name: &str, seconds: u32, sources: &Path, target_directory: &Path) -> Result<()> {
    let folder = target_directory.join("fuzz").join(name);
    let corpus = folder.join("corpus");
    fs::create_dir_all(&corpus)?;
    let mut fuzzer = Command::new(target_directory.join("debug/examples/fuzz"));
    fuzzer.env("MERIDIAN_FUZZ_TARGET", name).env("MERIDIAN_FUZZ_SEEDS", &corpus).stdin(Stdio::null());
    fuzzer.arg(&corpus).args(LIMITS).args(["-print_final_stats=1", "-print_funcs=0"]);
    fuzzer.arg(format!("-max_total_time={seconds}"));
    // A failing input joins the corpus, so every later run tries it first.
    fuzzer.arg(format!("-artifact_prefix={}/", corpus.display()));
    let dictionary = sources.join(name).with_extension("dict");
    if dictionary.exists() {
        fuzzer.arg(format!("-dict={}", dictionary.display()));
    }
    let log = folder.join("log");
    step(name, fuzzer.stderr(File::create(&log)?)).with_context(|| format!("see {}", log.display()))
}

/// Every target is a module of its name.
fn known_targets(sources: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(sources.join("src/targets"))? {
        names.extend(entry?.file_name().to_string_lossy().strip_suffix(".rs").map(str::to_owned));
    }
    names.sort();
    Ok(names)
}
