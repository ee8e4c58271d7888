//! `meridian drill`: argument parsing and output for the `drill` crate.

mod expect;

use meridian_drill::{Drill, DrillEvent, DrillKind, DrillLogin, DrillOptions, DrillReport};

use crate::{
    cluster::target::ClusterTarget, config::DurationSetting, failure::Failure, import::TlsArguments, output,
    process, progress::ProgressDisplay, signals,
};
use expect::DrillObjectives;

#[derive(Debug, clap::Args)]
pub(crate) struct DrillArguments {
    /// The fault to inject
    #[arg(value_name = "DRILL")]
    kind: DrillKind,
    /// Target of the fault: a shard for kill-leader, a node for kill-node, a region for region-loss, and a region or a
    /// node for partition and slow-disk. Defaults to the leader of the first shard, or its region
    target: Option<String>,
    #[command(flatten)]
    cluster: ClusterTarget,
    /// Exit with code 1 if an objective is missed: rto limits the longest outage, rpo the period of lost writes,
    /// errors the number of failed commands, and stale the number of stale reads
    #[arg(long, value_name = "rto=3s,rpo=0,…")]
    expect: Option<DrillObjectives>,
    /// How long the fault lasts [default: 5s; 0 for rolling-restart, which restarts each node immediately]
    #[arg(long = "for", value_name = "DURATION")]
    duration: Option<DurationSetting>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Run the drill even if it makes the cluster unavailable
    #[arg(long)]
    force: bool,
    /// Redis user whose database receives the test traffic. The password is read from REDISCLI_AUTH
    #[arg(long, value_name = "NAME", default_value = "default")]
    user: String,
    #[command(flatten)]
    tls: TlsArguments,
}

/// Runs the drill, prints its report, and fails if the report misses `--expect` or a database's objective.
pub(crate) fn run(arguments: &DrillArguments) -> Result<(), Failure> {
    let mut report = process::run_client(Box::pin(run_drill(arguments)))?;
    let missed = arguments.expect.as_ref().map(|expect| expect.missed(&report));
    report.missed.extend(missed.unwrap_or_default());
    output::print(&if arguments.json {
        serde_json::to_string(&report).map_err(Failure::running)? + "\n"
    } else {
        table(&report)
    })?;
    if report.missed.is_empty() { Ok(()) } else { Err(Failure::running(report.missed.join("; "))) }
}

async fn run_drill(arguments: &DrillArguments) -> Result<DrillReport, Failure> {
    let stop = signals::watch().map_err(Failure::running)?;
    let seed = arguments.cluster.connect().await?;
    let mut tls = arguments.tls.settings();
    // The same authority often signs the certificates for nodes and for clients.
    tls.ca.extend(arguments.cluster.resolve()?.access.authority());
    let options = DrillOptions {
        kind: arguments.kind,
        target: arguments.target.clone(),
        duration: arguments.duration.map(|span| span.0),
        force: arguments.force,
        tls,
    };
    let drill = Drill::prepare(&options, seed).await?;
    let password = std::env::var("REDISCLI_AUTH").unwrap_or_default();
    let login = DrillLogin { user: arguments.user.clone(), password };
    let progress = ProgressDisplay::new();
    Ok(drill.run(login, &|event| show(&progress, event), &stop).await?)
}

/// Shows a drill event: as one redrawn line on a terminal, or as one line per step in a file or pipe.
fn show(progress: &ProgressDisplay, event: DrillEvent<'_>) {
    match event {
        DrillEvent::Note(line) => progress.note(line),
        DrillEvent::Step(step) if !progress.is_terminal() => progress.note(step),
        DrillEvent::Tick { step, elapsed, answered } if progress.is_terminal() => {
            progress.draw(&format!("{step}: {:.0} s, {answered} commands answered", elapsed.as_secs_f64()));
        }
        DrillEvent::Step(_) | DrillEvent::Tick { .. } => {}
    }
}

fn table(report: &DrillReport) -> String {
    let seconds = |millis: u64| format!("{:.2} s", millis as f64 / 1e3);
    let errors: Vec<String> = report.errors.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    let unwanted = match report.unwanted_writes {
        0 => String::new(),
        count => format!(", {count} took effect that should not have"),
    };
    let mut outages: Vec<_> = report.database_outages_ms.iter().collect();
    outages.sort_by_key(|(_, millis)| std::cmp::Reverse(**millis));
    let outages: Vec<String> =
        outages.into_iter().map(|(name, millis)| format!("{name} {}", seconds(*millis))).collect();
    let rows = [
        ("longest write gap", seconds(report.write_gap_ms)),
        ("longest read gap", seconds(report.read_gap_ms)),
        ("recovery time", seconds(report.recovery_ms)),
        (
            "databases paused",
            if outages.is_empty() { "no database".to_owned() } else { output::abbreviate_list(&outages) },
        ),
        ("all replicas again", format!("{} after the end of the fault", seconds(report.whole_ms))),
        ("writes", format!("{}, {} lost{unwanted}", report.writes, report.lost_writes)),
        ("reads", format!("{}, {} stale", report.reads, report.stale_reads)),
        ("errors", if errors.is_empty() { "none".to_owned() } else { errors.join(", ") }),
    ];
    let rows = rows.iter().map(|(name, value)| format!("{name:<19}{value}\n"));
    format!("{} of {}\n\n{}", report.drill, report.target, rows.collect::<String>())
}
