//! `meridian import`: copies keys and functions from a file or a server into a target server.

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
    sync::Arc,
};

use meridian_client::{RedisUrl, ServerTls};
use meridian_transfer::{
    Import, ImportCounts, ImportOptions, ImportReport, ImportSource, TransferError, TransferEvent,
    TransferReporter,
};

use crate::{failure::Failure, output, progress::ProgressDisplay};

const DEFAULT_TARGET: &str = "redis://127.0.0.1:6379";

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArguments {
    /// Source: the URL of a server, any cluster node or a sentinel (redis://user:password@host:port/number), a
    /// snapshot file (.rdb), an append-only file or directory, or JSON Lines. Files may be compressed with gzip; -
    /// reads standard input
    #[arg(value_name = "FILE|URL")]
    from: String,
    /// Target server; the user and password in the URL select the database. Defaults to REDIS_URL or else
    /// redis://127.0.0.1:6379, provided that it is a meridian server
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Overwrite existing keys and functions. By default, they are kept
    #[arg(long)]
    replace: bool,
    /// Import only this numbered database of the source
    #[arg(long, value_name = "NUMBER")]
    source_db: Option<u64>,
    #[command(flatten)]
    tls: TlsArguments,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TlsArguments {
    /// CA certificates, or a server's self-signed certificate, to trust for rediss:// in addition to the system's CAs.
    /// Can be repeated
    #[arg(long, value_name = "FILE")]
    ca: Vec<PathBuf>,
    /// Client certificate, for servers that require one
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate, unless it is in the same file
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Do not verify server certificates
    #[arg(long)]
    insecure: bool,
}

impl TlsArguments {
    pub(crate) fn settings(&self) -> ServerTls {
        let TlsArguments { ca, cert, key, insecure } = self;
        ServerTls { ca: ca.clone(), cert: cert.clone(), key: key.clone(), insecure: *insecure }
    }
}

pub(crate) fn run(arguments: &ImportArguments) -> Result<(), Failure> {
    let source = source(&arguments.from)?;
    let variable = std::env::var("REDIS_URL").ok().filter(|url| !url.trim().is_empty());
    let (origin, to) = match (&arguments.to, &variable) {
        (Some(to), _) => ("--to", to.as_str()),
        (None, Some(to)) => ("REDIS_URL", to.as_str()),
        (None, None) => ("the default of --to", DEFAULT_TARGET),
    };
    let options = ImportOptions {
        source,
        target: parse_url(origin, to)?,
        meridian_only: arguments.to.is_none(),
        replace: arguments.replace,
        source_db: arguments.source_db,
        tls: arguments.tls.settings(),
    };
    let progress = Arc::new(ProgressDisplay::new());
    let import = Import::prepare(options, reporter(&progress)).map_err(|error| match error {
        TransferError::NoMeridian { address } => Failure::usage(format!(
            "{origin} names {address}, which is not a meridian server: nothing was written. Name the target with --to"
        )),
        error => error.into(),
    })?;
    let ImportReport { counts, outcome } = import.run();
    progress.clear();
    output::print(&summary(&counts))?;
    let advice =
        "the import is incomplete; more keys than counted may have arrived, and a second run continues it";
    let omissions = outcome.map_err(|error| Failure::from(error).with_advice(advice))?;
    output::note(&format!("verified: {} keys of the source are equal in the target", counts.equal));
    Ok(omissions.into_result()?)
}

fn source(from: &str) -> Result<ImportSource, Failure> {
    match from {
        "-" if io::stdin().is_terminal() => {
            Err(Failure::usage("standard input is a terminal: pipe a file into the command"))
        }
        "-" => Ok(ImportSource::Stream { name: "standard input".to_owned(), reader: Box::new(io::stdin()) }),
        _ if from.contains("://") => parse_url("the source", from).map(ImportSource::Server),
        _ => Ok(ImportSource::Path(from.into())),
    }
}

fn parse_url(origin: &str, text: &str) -> Result<RedisUrl, Failure> {
    text.parse().map_err(|error| Failure::usage(format!("{origin}: {error}")))
}

fn summary(counts: &ImportCounts) -> String {
    let mut line = format!("{} keys imported", counts.written);
    for (count, text) in [
        (counts.libraries, "libraries"),
        (counts.expired, "had expired"),
        (counts.existing, "exist already and were kept (--replace overwrites them)"),
    ] {
        if count > 0 {
            line += &format!(", {count} {text}");
        }
    }
    line + "\n"
}

/// Creates a reporter that shows the progress of an import or export on standard error.
pub(crate) fn reporter(progress: &Arc<ProgressDisplay>) -> TransferReporter {
    let progress = Arc::clone(progress);
    Arc::new(move |event| match event {
        TransferEvent::Note(line) => progress.note(&line),
        TransferEvent::Copied { done, total } => progress.show(|| format!("{done} of {total} keys")),
        TransferEvent::Compared { done, total } => {
            progress.show(|| format!("{done} of {total} keys compared"))
        }
    })
}
