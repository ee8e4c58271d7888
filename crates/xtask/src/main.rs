//! The project's own tasks: `cargo xtask ci|fix|tidy|lint|test|sim|fuzz|soak|bench|instructions|release|package|release-check`.
//!
//! `.ci/run` runs `ci`, which never writes to a source file; `fix` is its writing twin. Everything here works
//! without network once the dependencies are there.

mod bench;
mod ci;
mod fuzz;
mod instructions;
mod inventory;
mod licenses;
mod lint;
mod package;
mod process;
mod release;
mod release_check;
mod runner;
mod skipped;
mod soak;
mod test_build;
mod tidy;
mod timings;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Checks, tests and measurements of meridian")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// The checks that the CI adds to scripts/test, or the full tier. Changes no source file.
    Ci(ci::CiOptions),
    /// Formats, and applies what clippy can mend by itself.
    Fix,
    /// Style rules that no other tool knows: file sizes, module docs, layers, leftovers.
    Tidy {
        /// Also lists the files that are long enough to think about.
        #[arg(long)]
        verbose: bool,
    },
    /// Lints and type-checks JavaScript, TypeScript, Python and shell files.
    Lint {
        /// Also lints Ruby and PHP files, after `scripts/setup --full`.
        #[arg(long)]
        full: bool,
    },
    /// Builds and runs all tests, or those of `-p PACKAGE`; further arguments go to the test runner.
    Test {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Whole clusters in simulated time, one run per seed.
    Sim(runner::SimOptions),
    /// Runs the fuzz targets of tests/fuzz.
    Fuzz(fuzz::FuzzOptions),
    /// Many seeds and long runs of the tests, for hours.
    Soak(soak::SoakOptions),
    /// How fast a cluster is, against a plain redis-server.
    Bench(bench::BenchOptions),
    /// Counts the instructions per command, and fails if a count has grown.
    Instructions(instructions::InstructionOptions),
    /// Builds the binary for production: twice, the second time for what the first did under load.
    Release(release::ReleaseOptions),
    /// Builds the artifacts of a release, with checksums: a tarball, a Debian package, an image and the Helm chart.
    Package(package::PackageOptions),
    /// Checks a release with its package, and resumes an earlier check.
    ReleaseCheck(release_check::ReleaseCheckOptions),
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().task {
        Task::Ci(options) => ci::run(&options),
        Task::Fix => ci::fix(),
        Task::Tidy { verbose } => tidy::run(verbose),
        Task::Lint { full } => lint::run(full),
        Task::Test { args } => runner::test(&args),
        Task::Sim(options) => runner::sim(&options),
        Task::Fuzz(options) => fuzz::run(&options),
        Task::Soak(options) => soak::run(&options),
        Task::Bench(options) => bench::run(&options),
        Task::Instructions(options) => instructions::run(&options),
        Task::Release(options) => release::run(&options),
        Task::Package(options) => package::run(&options),
        Task::ReleaseCheck(options) => release_check::run(&options),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
