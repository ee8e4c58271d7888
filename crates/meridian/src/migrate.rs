//! `meridian migrate`: moves a live Redis into a database, and keeps the way back.

mod assess;
mod start;
mod status;

use std::{sync::Arc, time::Duration};

use meridian_migrate::{
    ComparisonReport, CutoverOptions, MigrateError, MigrateEvent, MigrateReporter, Outcome, Request,
    RollbackOptions, SourceAccess, TargetCluster, WayBackKind,
};
use meridian_topology::AdminRole;
use tokio::runtime::Builder;

use crate::{
    backup::cluster::ClusterConnection, cluster::target::ClusterTarget, config::DurationSetting,
    failure::Failure, import::TlsArguments, output, progress::ProgressDisplay,
};

/// The threads for the router and the way back. The source is read on threads of its own.
const WORKER_THREADS: usize = 2;

#[derive(Debug, clap::Args)]
pub(crate) struct MigrateArguments {
    #[command(subcommand)]
    verb: MigrateVerb,
}

#[derive(Debug, clap::Subcommand)]
enum MigrateVerb {
    /// Report the size of a source, the method of its migration, and all obstacles. Only reads
    Assess(assess::AssessArguments),
    /// Copy a source into an empty database and follow its writes, until the migration ends. Run it again to continue
    Start(start::StartArguments),
    /// Show the step and the lag of migrations
    Status(status::StatusArguments),
    /// Compare all keys of the source and the database, while both are in use
    Compare(CompareArguments),
    /// Make the source read-only, and open the database for writes
    Cutover(CutoverArguments),
    /// Make the database read-only, and give the writes back to the source
    Rollback(RollbackArguments),
    /// End the migration, and give up the way back
    Finish(FinishArguments),
}

/// The source of a migration, and its database.
#[derive(Debug, clap::Args)]
struct SourceArguments {
    /// URL of the source: a server, any node of a cluster, or a sentinel (redis://user:password@host:port)
    #[arg(value_name = "URL", env = "MERIDIAN_SOURCE", hide_env_values = true)]
    source: String,
    /// Database that gets the data
    #[arg(long = "db", value_name = "NAME", default_value = "default")]
    database: String,
    /// Read the source by scanning, even if it allows PSYNC
    #[arg(long)]
    scan: bool,
    #[command(flatten)]
    tls: TlsArguments,
    #[command(flatten)]
    target: ClusterTarget,
}

impl SourceArguments {
    /// The paths are absolute, because other commands may use them from another directory.
    fn access(&self) -> Result<SourceAccess, Failure> {
        let mut tls = self.tls.settings();
        for path in tls.ca.iter_mut().chain(&mut tls.cert).chain(&mut tls.key) {
            *path = std::path::absolute(&*path).map_err(Failure::usage)?;
        }
        Ok(SourceAccess { url: self.source.clone(), tls })
    }
}

#[derive(Debug, clap::Args)]
struct NamedArguments {
    /// Name of the database
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Debug, clap::Args)]
struct CompareArguments {
    #[command(flatten)]
    named: NamedArguments,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct CutoverArguments {
    #[command(flatten)]
    named: NamedArguments,
    /// How the source gets the database's writes afterwards. Defaults to the first that it allows
    #[arg(long, value_enum, value_name = "KIND")]
    way_back: Option<WayBackArgument>,
    /// Confirm that no client writes to a source that cannot be made read-only
    #[arg(long)]
    writers_stopped: bool,
    /// Give the source back if writes have paused this long. Defaults to 5s, and to no limit for a scanned source
    #[arg(long, value_name = "DURATION")]
    max_pause: Option<DurationSetting>,
    /// Cut over although the comparison has found differences
    #[arg(long)]
    accept_differences: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum WayBackArgument {
    /// The source is a replica of `meridian migrate start`
    Replica,
    /// `meridian migrate start` writes to the source
    Client,
    /// The source gets no writes, so there is no rollback
    None,
}

#[derive(Debug, clap::Args)]
struct RollbackArguments {
    #[command(flatten)]
    named: NamedArguments,
    /// Open the database again if writes have paused this long
    #[arg(long, value_name = "DURATION", default_value = "5s")]
    max_pause: DurationSetting,
    /// Roll back although the comparison has found differences. A source that is written to as a client gets the
    /// database's keys
    #[arg(long)]
    accept_differences: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct FinishArguments {
    #[command(flatten)]
    named: NamedArguments,
    /// End a migration that is not cut over. The database becomes read-only
    #[arg(long)]
    abandon: bool,
}

pub(crate) fn run(arguments: &MigrateArguments) -> Result<(), Failure> {
    match &arguments.verb {
        MigrateVerb::Assess(arguments) => assess::run(arguments),
        MigrateVerb::Start(arguments) => start::run(arguments),
        MigrateVerb::Status(arguments) => status::run(arguments),
        MigrateVerb::Compare(CompareArguments { named, json }) => request(named, Request::Compare, *json),
        MigrateVerb::Cutover(arguments) => {
            let options = CutoverOptions {
                way_back: arguments.way_back.map(|kind| match kind {
                    WayBackArgument::Replica => WayBackKind::Replica,
                    WayBackArgument::Client => WayBackKind::Client,
                    WayBackArgument::None => WayBackKind::None,
                }),
                writers_stopped: arguments.writers_stopped,
                pause_max: arguments.max_pause.as_ref().map(pause_max).transpose()?,
                accepts_differences: arguments.accept_differences,
            };
            request(&arguments.named, Request::Cutover(options), arguments.json)
        }
        MigrateVerb::Rollback(RollbackArguments { named, max_pause, accept_differences, json }) => {
            let options = RollbackOptions {
                pause_max: pause_max(max_pause)?,
                accepts_differences: *accept_differences,
            };
            request(named, Request::Rollback(options), *json)
        }
        MigrateVerb::Finish(FinishArguments { named, abandon }) => {
            request(named, Request::Finish { abandon: *abandon }, false)
        }
    }
}

fn pause_max(setting: &DurationSetting) -> Result<Duration, Failure> {
    let is_valid = (Duration::from_millis(1)..=Duration::from_secs(86_400)).contains(&setting.0);
    is_valid.then_some(setting.0).ok_or_else(|| Failure::usage("--max-pause must be between 1ms and 24h"))
}

/// Runs blocking work with the clients of a cluster.
fn with_cluster<T>(
    target: &ClusterTarget,
    work: impl FnOnce(&TargetCluster, &ClusterConnection) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let runtime = Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build();
    let runtime = runtime.map_err(Failure::running)?;
    let outcome =
        runtime.block_on(ClusterConnection::open(target, AdminRole::Admin)).and_then(|connection| {
            let router = Arc::clone(&connection.cluster.router);
            let admin = connection.cluster.admin.clone();
            work(&TargetCluster { router, admin, runtime: runtime.handle().clone() }, &connection)
        });
    // As in `process::run_client`, a DNS lookup may still be running.
    runtime.shutdown_background();
    outcome
}

/// Shows notes, and the keys that were read, on standard error.
fn reporter(display: &Arc<ProgressDisplay>) -> MigrateReporter {
    let display = Arc::clone(display);
    Arc::new(move |event| match event {
        MigrateEvent::Note(line) => display.note(&line),
        MigrateEvent::Read { done, total } => display.show(|| format!("{done} of {total} keys read")),
        MigrateEvent::Progress(..) => {}
    })
}

fn request(named: &NamedArguments, request: Request, json: bool) -> Result<(), Failure> {
    let display = Arc::new(ProgressDisplay::new());
    let outcome = with_cluster(&named.target, |cluster, _| {
        Ok(meridian_migrate::request(cluster, &named.name, request, &reporter(&display))?)
    })?;
    display.clear();
    let name = &named.name;
    let (text, fields) = match &outcome {
        Outcome::Compared(report) => {
            (comparison(report), serde_json::to_value(report).map_err(Failure::running)?)
        }
        Outcome::CutOver { pause, way_back } => {
            let follows = if *way_back == WayBackKind::None { "does not follow it" } else { "follows it" };
            let text = format!(
                "{name} takes the writes, and the source {follows}{}. Point the applications to meridian\n",
                paused(*pause)
            );
            (text, serde_json::json!({"step": "cut-over", "pause_ms": millis(*pause), "way_back": way_back}))
        }
        Outcome::RolledBack { pause } => {
            let text = format!(
                "the source takes the writes, and {name} is read-only{}. Point the applications to the source\n",
                paused(*pause)
            );
            (text, serde_json::json!({"step": "rolled-back", "pause_ms": millis(*pause)}))
        }
        Outcome::Finished { is_open } => {
            let state = if *is_open {
                "takes the writes".to_owned()
            } else {
                format!("is read-only until `meridian db open {name}`")
            };
            return output::print(&format!("the migration has ended, and {name} {state}\n"));
        }
    };
    output::print(&if json { format!("{fields}\n") } else { text })?;
    match outcome {
        Outcome::Compared(report) if report.first_difference().is_some() => {
            Err(Failure::running("the sides differ"))
        }
        _ => Ok(()),
    }
}

fn millis(pause: Option<Duration>) -> Option<u64> {
    pause.map(|pause| pause.as_millis() as u64)
}

fn paused(pause: Option<Duration>) -> String {
    millis(pause).map(|ms| format!("; writes paused for {ms} ms")).unwrap_or_default()
}

fn comparison(report: &ComparisonReport) -> String {
    let mut text = format!("{} keys are equal, {} differ", report.equal, report.differing);
    if report.changing > 0 {
        text += &format!(", {} change all the time and are compared when writes pause", report.changing);
    }
    text += "\n";
    for difference in &report.differences {
        text += &format!("  {}\n", meridian_command::quotes::printable(difference.to_string().as_bytes()));
    }
    if report.functions_differ {
        text += "the libraries of functions differ\n";
    }
    text
}

impl From<MigrateError> for Failure {
    fn from(error: MigrateError) -> Failure {
        match error {
            MigrateError::Invalid(_) => Failure::usage(error),
            MigrateError::Server(error) => error.into(),
            _ => Failure::running(error),
        }
    }
}
