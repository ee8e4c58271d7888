//! `meridian migrate start`.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use meridian_client::ServerAddress;
use meridian_migrate::{MigrateEvent, MigrateReporter, RunnerEnd, RunnerOptions, StopSignal};
use meridian_security::key_source::KeySource;
use meridian_topology::{ClusterId, LiveProgress, LiveStep};
use parking_lot::Mutex;

use super::{SourceArguments, status::describe, with_cluster};
use crate::{
    config::{ByteSize, DurationSetting},
    failure::Failure,
    output,
    progress::ProgressDisplay,
    signals,
};

const SPOOL_BYTES_MIN: u64 = 1 << 20;
/// How often `--json` prints a line while nothing changes but figures.
const JSON_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(super) struct StartArguments {
    #[command(flatten)]
    source: SourceArguments,
    /// Create the source's ACL users in the database, with their passwords
    #[arg(long)]
    users: bool,
    /// Folder for the source's snapshot, the spools and the source's credentials. Defaults to one in
    /// ~/.local/state/meridian
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
    /// Limit of the writes that wait on disk for the following side
    #[arg(long, value_name = "SIZE", default_value = "8GB")]
    spool: ByteSize,
    /// Time between two passes over a scanned source; 0s makes only the first. Every pass reads all keys
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    rescan: DurationSetting,
    /// Where to listen for the source after the cutover. Defaults to a free port on the interface that reaches it
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// The address at which the source reaches --listen, if it is another
    #[arg(long, value_name = "HOST:PORT", requires = "listen", value_parser = server_address)]
    advertise: Option<ServerAddress>,
    /// Replace all data of the following side by a new copy: the database's, or after the cutover the source's
    #[arg(long)]
    resync: bool,
    /// Encrypt the snapshot and the spools in the folder with the first key of this file
    #[arg(long, value_name = "FILE", env = "MERIDIAN_KEY_FILE", hide_env = true, value_parser = crate::config::path)]
    key_file: Option<PathBuf>,
    /// Print the progress as a line of JSON every second
    #[arg(long)]
    json: bool,
}

fn server_address(text: &str) -> Result<ServerAddress, &'static str> {
    ServerAddress::parse(text, 0).filter(|address| address.port > 0).ok_or("write HOST:PORT")
}

pub(super) fn run(arguments: &StartArguments) -> Result<(), Failure> {
    let source = &arguments.source;
    let display = Arc::new(ProgressDisplay::new());
    if arguments.spool.0 < SPOOL_BYTES_MIN {
        return Err(Failure::usage("--spool must be at least 1MB"));
    }
    let key_file = arguments.key_file.clone().filter(|path| !path.as_os_str().is_empty());
    let keys = key_file.map(|path| KeySource::File(path).load()).transpose()?;
    let ended = with_cluster(&source.target, |cluster, _| {
        let options = RunnerOptions {
            source: source.access()?,
            database: source.database.clone(),
            folder: arguments.dir.clone(),
            default_folder: default_folder(cluster.router.map().cluster, &source.database),
            host: host_name(),
            spool_bytes_max: arguments.spool.0,
            scans: source.scan,
            rescan: Some(arguments.rescan.0).filter(|time| !time.is_zero()),
            brings_users: arguments.users,
            resyncs: arguments.resync,
            keys,
            listen: arguments.listen,
            advertise: arguments.advertise.clone(),
        };
        let stop = StopSignal::default();
        let signal = cluster.runtime.block_on(async { signals::watch() });
        let raised = stop.clone();
        let signal = signal.map_err(Failure::running)?;
        cluster.runtime.spawn(async move {
            signal.cancelled().await;
            raised.raise();
        });
        let reporter = reporter(&display, &source.database, arguments.json);
        Ok(meridian_migrate::run(cluster, options, &reporter, &stop)?)
    })?;
    display.note(&match ended {
        RunnerEnd::Finished => "the migration has ended".to_owned(),
        RunnerEnd::RolledBack => {
            format!(
                "the migration was rolled back: end it with `meridian migrate finish {}`",
                source.database
            )
        }
        RunnerEnd::Stopped => "stopped: the same command continues the migration".to_owned(),
    });
    Ok(())
}

fn default_folder(cluster: ClusterId, database: &str) -> PathBuf {
    let variable = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    // A name may have any character here, because the cluster has not yet checked it.
    let database: String = database.chars().filter(|letter| !matches!(letter, '/' | '\0')).collect();
    state.unwrap_or_default().join("meridian").join(format!("migrate-{database}-{cluster}"))
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    name.map_or_else(|_| "another machine".to_owned(), |name| name.trim().to_owned())
}

/// Writes a permanent line for every new step or problem, and shows the figures in between.
fn reporter(display: &Arc<ProgressDisplay>, database: &str, json: bool) -> MigrateReporter {
    let display = Arc::clone(display);
    let database = database.to_owned();
    let shown = Mutex::new((None::<(LiveStep, Option<String>)>, Instant::now()));
    Arc::new(move |event| {
        let (step, progress) = match event {
            MigrateEvent::Note(line) => return display.note(&line),
            MigrateEvent::Progress(step, progress) => (step, progress),
            MigrateEvent::Read { .. } => return,
        };
        let LiveProgress { copied_keys, source_keys, lag_bytes, lag_ms, stale_keys, error, .. } = progress;
        let (state, printed) = &mut *shown.lock();
        let is_new = state.replace((step, error.clone())) != *state;
        if json {
            if is_new || printed.elapsed() >= JSON_INTERVAL {
                *printed = Instant::now();
                let line = serde_json::json!({
                    "database": database, "step": step.to_string(), "copied_keys": copied_keys, "source_keys": source_keys,
                    "lag_bytes": lag_bytes, "lag_ms": lag_ms, "stale_keys": stale_keys, "problem": error,
                });
                // The migration must go on when the reader of its progress has ended.
                drop(output::print(&format!("{line}\n")));
            }
            return;
        }
        let figures = describe(&step.to_string(), [copied_keys, source_keys], lag_bytes, lag_ms, stale_keys);
        let line =
            format!("{step}: {figures}{}", error.map(|error| format!("; {error}")).unwrap_or_default());
        if is_new { display.note(&line) } else { display.show(|| line) }
    })
}
