//! `meridian import`: copies the keys and functions of a file or a server to a server.

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
    sync::Arc,
};

use meridian_transfer::{
    Import, ImportCounts, ImportOptions, ImportReport, ImportSource, ImportTls, RedisUrl, TransferError,
    TransferEvent, TransferReporter,
};

use crate::{failure::Failure, output, progress::Progress};

const DEFAULT_TARGET: &str = "redis://127.0.0.1:6379";

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// A server, any node of a cluster, or a sentinel: redis://user:password@host:port/number. Or a snapshot file (.rdb), an
    /// append-only file or folder, or JSON Lines, which may be compressed with gzip; - is standard input
    #[arg(value_name = "FILE|URL")]
    from: String,
    /// The target; with user and password of a database, that database. Default: REDIS_URL, or redis://127.0.0.1:6379, if
    /// that is a meridian
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Overwrite keys and functions that exist. Without it, they stay as they are
    #[arg(long)]
    replace: bool,
    /// Import only this numbered database of the source
    #[arg(long, value_name = "NUMBER")]
    source_db: Option<u64>,
    #[command(flatten)]
    tls: TlsArguments,
}

#[derive(Debug, clap::Args)]
struct TlsArguments {
    /// File with authorities (CA), or a server's self-signed certificate, to trust with rediss:// besides those of the system.
    /// Can be given several times
    #[arg(long, value_name = "FILE", alias = "cacert")]
    ca: Vec<PathBuf>,
    /// Client certificate, for a server that asks for one
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate, unless it is in the same file
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Do not verify the certificates of servers
    #[arg(long)]
    insecure: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let source = source(&arguments.from)?;
    let variable = std::env::var("REDIS_URL").ok().filter(|url| !url.trim().is_empty());
    let (origin, to) = match (&arguments.to, &variable) {
        (Some(to), _) => ("--to", to.as_str()),
        (None, Some(to)) => ("REDIS_URL", to.as_str()),
        (None, None) => ("the default of --to", DEFAULT_TARGET),
    };
    let TlsArguments { ca, cert, key, insecure } = &arguments.tls;
    let options = ImportOptions {
        source,
        target: parse_url(origin, to)?,
        meridian_only: arguments.to.is_none(),
        replace: arguments.replace,
        source_db: arguments.source_db,
        tls: ImportTls { ca: ca.clone(), cert: cert.clone(), key: key.clone(), insecure: *insecure },
    };
    let progress = Arc::new(Progress::new());
    let import = Import::prepare(options, reporter(&progress)).map_err(|error| match error {
        TransferError::NoMeridian { address } => Failure::usage(format!(
            "{origin} names {address}, which is no meridian: nothing was written. Name the target with --to"
        )),
        error => error.into(),
    })?;
    let ImportReport { counts, outcome } = import.run();
    progress.clear();
    output::print(&summary(&counts))?;
    let advice =
        "the import is incomplete; more keys than counted may have arrived, and a second run continues it";
    let omissions = outcome.map_err(|error| Failure::from(error).with_advice(advice))?;
    output::note(&format!("compared: {} keys of the source are equal in the target", counts.equal));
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
        (counts.libraries, "libraries of functions"),
        (counts.expired, "had expired"),
        (counts.existing, "exist already and stay as they are (--replace overwrites them)"),
    ] {
        if count > 0 {
            line += &format!(", {count} {text}");
        }
    }
    line + "\n"
}

/// Shows the events of an import or export on standard error.
pub(crate) fn reporter(progress: &Arc<Progress>) -> TransferReporter {
    let progress = Arc::clone(progress);
    Arc::new(move |event| match event {
        TransferEvent::Note(line) => progress.note(&line),
        TransferEvent::Copied { done, total } => progress.show(|| format!("{done} of {total} keys")),
        TransferEvent::Compared { done, total } => {
            progress.show(|| format!("{done} of {total} keys compared"))
        }
    })
}

impl From<TransferError> for Failure {
    fn from(error: TransferError) -> Failure {
        match error {
            TransferError::Invalid(_) | TransferError::NoMeridian { .. } => Failure::usage(error),
            _ => Failure::running(error),
        }
    }
}
