//! `meridian export`: writes a point-in-time snapshot of one database to a file for another server or program.

use std::{
    io::{self, IsTerminal},
    path::Path,
    sync::Arc,
};

use meridian_backup::select_databases;
use meridian_topology::AdminRole;
use meridian_transfer::{
    ExportFormat, ExportOutput, ExportReport, RdbConsumer, TransferReporter, VerifiedSnapshot,
};

use crate::{
    backup::cluster::ClusterConnection, cluster::target::ClusterTarget, failure::Failure, import::reporter,
    output, process, progress::ProgressDisplay,
};

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArguments {
    /// Output file, or - for standard output. A name that ends in .gz enables gzip compression
    #[arg(value_name = "FILE")]
    to: String,
    /// Database to export
    #[arg(long = "db", value_name = "NAME", default_value = "default")]
    database: String,
    /// Output format. Defaults to jsonl for names that end in .jsonl, .ndjson or .json, and to rdb otherwise
    #[arg(long, value_enum)]
    format: Option<FormatArgument>,
    /// Server that will load the snapshot file. Keys that it does not support are skipped and reported
    #[arg(long = "for", value_enum, value_name = "SERVER")]
    reader: Option<ConsumerArgument>,
    /// Assume that the --for server has a JSON module
    #[arg(long, requires = "reader")]
    with_json: bool,
    /// Assume that the --for server has RedisBloom
    #[arg(long, requires = "reader")]
    with_bloom: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum FormatArgument {
    /// Redis snapshot file (RDB)
    Rdb,
    /// JSON Lines
    Jsonl,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum ConsumerArgument {
    #[value(name = "redis-7.0")]
    Redis70,
    #[value(name = "redis-7.4")]
    Redis74,
    #[value(name = "redis-8.8")]
    Redis88,
    #[value(name = "redis-8.12")]
    Redis812,
    #[value(name = "valkey-9")]
    Valkey9,
}

impl From<ConsumerArgument> for RdbConsumer {
    fn from(reader: ConsumerArgument) -> RdbConsumer {
        match reader {
            ConsumerArgument::Redis70 => RdbConsumer::Redis70,
            ConsumerArgument::Redis74 => RdbConsumer::Redis74,
            ConsumerArgument::Redis88 => RdbConsumer::Redis88,
            ConsumerArgument::Redis812 => RdbConsumer::Redis812,
            ConsumerArgument::Valkey9 => RdbConsumer::Valkey9,
        }
    }
}

pub(crate) fn run(arguments: &ExportArguments) -> Result<(), Failure> {
    let to = arguments.to.as_str();
    let name = to.to_ascii_lowercase();
    let (name, is_gzip) = name.strip_suffix(".gz").map_or((name.as_str(), false), |name| (name, true));
    let is_json = [".jsonl", ".ndjson", ".json"].iter().any(|end| name.ends_with(end));
    let format =
        arguments.format.unwrap_or(if is_json { FormatArgument::Jsonl } else { FormatArgument::Rdb });
    if format == FormatArgument::Jsonl && arguments.reader.is_some() {
        return Err(Failure::usage("--for is for snapshot files, not for JSON Lines"));
    }
    if to == "-" && format == FormatArgument::Rdb && io::stdout().is_terminal() {
        return Err(Failure::usage(
            "cannot write a snapshot file to a terminal: name a file, or add --format jsonl",
        ));
    }
    let format = match format {
        FormatArgument::Rdb => ExportFormat::Rdb {
            consumer: arguments.reader.map(Into::into),
            with_json: arguments.with_json,
            with_bloom: arguments.with_bloom,
        },
        FormatArgument::Jsonl => ExportFormat::JsonLines,
    };
    let out = match to {
        "-" => ExportOutput::stream(to, Box::new(io::stdout().lock())),
        _ => ExportOutput::create(Path::new(to))?,
    };
    let is_stream = out.is_stream();
    let progress = Arc::new(ProgressDisplay::new());
    let data = process::run_client(fetch(arguments, &reporter(&progress)))?;
    progress.clear();
    let ExportReport { keys, omissions } = out.write(&data, format, is_gzip, reporter(&progress))?;
    let summary = format!("{keys} keys of {} exported", arguments.database);
    if is_stream {
        output::note(&summary)
    } else {
        output::print(&format!("{summary} to {to}\n"))?
    }
    Ok(omissions.into_result()?)
}

async fn fetch(
    arguments: &ExportArguments,
    reporter: &TransferReporter,
) -> Result<VerifiedSnapshot, Failure> {
    let connection = ClusterConnection::open(&arguments.target, AdminRole::Backup).await?;
    let names = std::slice::from_ref(&arguments.database);
    let databases = select_databases(connection.databases().await?, names, |listed| &listed.database.name)?;
    Box::pin(connection.wait_serving(&[arguments.database.as_str()], false)).await?;
    Ok(VerifiedSnapshot::from_database(&connection.cluster.router, &databases[0], reporter).await?)
}
