//! `meridian top`: shows the live load of databases and nodes.

use std::{io::IsTerminal, time::Duration};

use meridian_admin::{ClusterClient, activity::Load};

use crate::{
    cluster::target::ClusterTarget,
    failure::Failure,
    output::{self, columns, or_unknown, size},
    process, signals,
};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// A live table lists only the busiest databases, so that it fits on a screen.
const LIVE_DATABASES_MAX: usize = 20;

#[derive(Debug, clap::Args)]
pub(crate) struct TopArguments {
    /// Print the load once. This is the default if the output is not a terminal
    #[arg(long)]
    once: bool,
    /// Refresh every second, even if the output is not a terminal
    #[arg(long, conflicts_with = "once")]
    watch: bool,
    /// Print JSON: one object, or one per second
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

/// Prints the load once, or repeatedly until a signal arrives.
pub(crate) fn run(arguments: &TopArguments) -> Result<(), Failure> {
    let is_live = arguments.watch || !arguments.once && std::io::stdout().is_terminal();
    let show = |load: &Load| match (arguments.json, is_live) {
        (true, _) => output::print_json(load),
        (false, true) => output::print_screen(&text(load, LIVE_DATABASES_MAX)),
        (false, false) => output::print(&text(load, usize::MAX)),
    };
    process::run_client(async {
        let stop = signals::watch().map_err(Failure::running)?;
        let seed = arguments.target.connect().await?;
        let cluster = ClusterClient::from(seed.clone());
        show(&cluster.load(usize::MAX).await?)?;
        if !is_live {
            return Ok(());
        }
        // The first node may fail while it is being watched.
        let map = cluster.any_map().await?;
        let addresses = [seed.address()].into_iter().chain(map.nodes.values().map(|node| &*node.address));
        let cluster = ClusterClient::from_seeds(
            &addresses.map(str::to_owned).collect::<Vec<_>>(),
            seed.pool().clone(),
        )?;
        while stop.run_until_cancelled(tokio::time::sleep(REFRESH_INTERVAL)).await.is_some() {
            match cluster.load(usize::MAX).await {
                Ok(load) => show(&load)?,
                Err(error) => output::complain(&error.into()),
            }
        }
        Ok(())
    })
}

fn whole(value: f64) -> String {
    format!("{value:.0}")
}

fn millis(value: Option<f64>) -> String {
    or_unknown(value, |value| format!("{value:.2} ms"))
}

fn database_table(load: &Load, databases_max: usize) -> String {
    let mut databases = output::table([
        "DATABASE",
        "COMMANDS/S",
        "READS/S",
        "WRITES/S",
        "ERRORS/S",
        "P50",
        "P99",
        "HITS",
        "CLIENTS",
        "KEYS",
        "MEMORY",
    ]);
    for database in load.databases.iter().take(databases_max) {
        let rates = &database.rates;
        databases.push_record([
            database.name.clone(),
            whole(rates.commands_per_second),
            whole(rates.reads_per_second),
            whole(rates.writes_per_second),
            whole(rates.errors_per_second),
            millis(rates.p50_ms),
            millis(rates.p99_ms),
            or_unknown(rates.hit_rate, |share| format!("{:.0} %", share * 100.0)),
            whole(rates.clients),
            or_unknown(rates.keys, whole),
            or_unknown(rates.memory_bytes, |bytes| size(bytes as u64)),
        ]);
    }
    columns(databases)
}

/// The databases that have transactions over shards, after an empty line. Empty if there are none.
fn transaction_table(load: &Load, databases_max: usize) -> String {
    let mut table = output::table(["DATABASE", "OVER SHARDS/S", "RETRIES/S", "LOCK WAITS/S"]);
    for database in load.databases.iter().take(databases_max) {
        let rates = &database.rates;
        let figures = [
            rates.transactions_per_second,
            rates.transaction_retries_per_second,
            rates.lock_waits_per_second,
        ];
        if figures.iter().any(|figure| *figure > 0.0) {
            table.push_record([database.name.clone()].into_iter().chain(figures.map(whole)));
        }
    }
    if table.count_records() > 1 { format!("\n{}", columns(table)) } else { String::new() }
}

fn node_table(load: &Load) -> String {
    let mut nodes = output::table([
        "NODE",
        "REGION",
        "COMMANDS/S",
        "CLIENTS",
        "DATA",
        "QUEUE",
        "SYNC",
        "REPLICATION",
        "APPLY",
    ]);
    for node in &load.nodes {
        let stages = node
            .write_ms
            .as_ref()
            .map(|stages| [stages.queue, stages.sync, stages.replication, stages.apply]);
        let mut row = vec![node.node.to_string(), node.region.clone()];
        if node.up {
            row.extend([
                or_unknown(node.commands_per_second, whole),
                or_unknown(node.clients, whole),
                or_unknown(node.data_bytes, size),
            ]);
            row.extend((0..4).map(|at| millis(stages.map(|stages| stages[at]))));
        } else {
            row.push("no answer".to_owned());
        }
        nodes.push_record(row);
    }
    columns(nodes)
}

fn text(load: &Load, databases_max: usize) -> String {
    let more = match load.databases.len().saturating_sub(databases_max) {
        0 => String::new(),
        more => format!("and {more} more: --once lists all\n"),
    };
    let incomplete = if load.nodes.iter().all(|node| node.up) {
        ""
    } else {
        "the figures of databases lack the nodes with no answer, which are down or run an earlier version\n"
    };
    format!(
        "{}{more}{}\n{}\n{incomplete}averages of {} s; QUEUE to APPLY are the stages of the writes that a node leads\n",
        database_table(load, databases_max),
        transaction_table(load, databases_max),
        node_table(load),
        load.seconds
    )
}
