//! `meridian export`: one database, as of one moment, in a file for another server or program.

use std::{
    fs::File,
    io::{self, BufWriter, IsTerminal, Write},
    path::Path,
};

use flate2::{Compression, write::GzEncoder};
use meridian_engine::{Dialect, Plain};
use meridian_proxy::Snapshot;
use meridian_topology::AdminRole;

use crate::{
    admin::Target,
    backup::cluster::{Cluster, chosen},
    failure::Failure,
    output, process,
    progress::Progress,
    transfer::{
        Key, Omissions, jsonl,
        snapshot::{Input, SnapshotWriter, Verified, no_room, temporary},
    },
};

/// How often the copy begins, if a shard loses its leader meanwhile.
const ATTEMPTS: u32 = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// File to write, or - for standard output. A name that ends in .gz is compressed
    #[arg(value_name = "FILE")]
    to: String,
    /// The database
    #[arg(long = "db", value_name = "NAME", default_value = "default")]
    database: String,
    /// By default jsonl for names with .jsonl, .ndjson or .json, and otherwise rdb
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// The server that is to load the snapshot file. Keys that it cannot take are left out and named
    #[arg(long = "for", value_enum, value_name = "SERVER")]
    reader: Option<Reader>,
    /// The server of --for has a module for JSON documents
    #[arg(long, requires = "reader")]
    with_json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// A snapshot file of Redis
    Rdb,
    /// JSON Lines
    Jsonl,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Reader {
    #[value(name = "redis-7.0", aliases = ["redis-7", "redis-7.2", "valkey-7", "valkey-8"])]
    Redis70,
    #[value(name = "redis-7.4", aliases = ["redis-8.0", "redis-8.2", "redis-8.4", "redis-8.6"])]
    Redis74,
    #[value(name = "redis-8.8")]
    Redis88,
    #[value(name = "valkey-9", aliases = ["valkey-9.0", "valkey-9.1"])]
    Valkey9,
}

impl Reader {
    /// Why this server cannot take a value, if it cannot.
    fn refusal(self, value: &Plain, with_json: bool) -> Option<&'static str> {
        match value {
            Plain::Json(_) if !with_json => Some("a JSON document needs a module (--with-json)"),
            Plain::Array(_) if self != Reader::Redis88 => Some("an array needs Redis 8.8"),
            Plain::Stream(stream) if stream.needs_redis_8() && self != Reader::Redis88 => {
                Some("a stream with the state of XADD IDMP or XNACK needs Redis 8.8")
            }
            Plain::Hash(fields)
                if self == Reader::Redis70 && fields.iter().any(|(.., expiry)| expiry.is_some()) =>
            {
                Some("a hash with expiring fields needs Redis 7.4 or Valkey 9")
            }
            _ => None,
        }
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let to = arguments.to.as_str();
    let name = to.to_ascii_lowercase();
    let (name, is_gzip) = name.strip_suffix(".gz").map_or((name.as_str(), false), |name| (name, true));
    let is_json = [".jsonl", ".ndjson", ".json"].iter().any(|end| name.ends_with(end));
    let format = arguments.format.unwrap_or(if is_json { Format::Jsonl } else { Format::Rdb });
    if format == Format::Jsonl && arguments.reader.is_some() {
        return Err(Failure::usage("--for is for snapshot files, not for JSON Lines"));
    }
    if to == "-" && format == Format::Rdb && io::stdout().is_terminal() {
        return Err(Failure::usage(
            "a snapshot file is not for a terminal: name a file, or add --format jsonl",
        ));
    }
    let failed = |error: io::Error| Failure::running(format!("{to}: {error}"));
    // A link stays, and the file that it names is replaced.
    let path = std::fs::canonicalize(to).unwrap_or_else(|_| to.into());
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // A device or pipe is written in place. A file appears only when it is whole, and only its owner reads it.
    let in_place = to == "-" || Path::new(to).metadata().is_ok_and(|there| !there.is_file());
    let partial = (!in_place).then(|| tempfile::NamedTempFile::new_in(folder)).transpose().map_err(failed)?;
    let out: Box<dyn Write> = match &partial {
        Some(partial) => Box::new(partial.reopen().map_err(failed)?),
        None if to == "-" => Box::new(io::stdout().lock()),
        None => Box::new(File::options().write(true).open(to).map_err(failed)?),
    };
    let copy = temporary()?;
    process::run_client(fetch(arguments, &copy))?;
    let data = Verified::own(Input { name: "the copy of the database".to_owned(), file: copy })?;
    let mut export = Export { arguments, data, keys: 0, omissions: Omissions::default() };
    let mut out = BufWriter::new(out);
    if is_gzip {
        let mut compressed = BufWriter::new(GzEncoder::new(&mut out, Compression::default()));
        export.write(format, &mut compressed)?;
        compressed.into_inner().map_err(io::Error::from).and_then(GzEncoder::finish).map_err(failed)?;
    } else {
        export.write(format, &mut out)?;
    }
    out.flush().map_err(failed)?;
    if let Some(partial) = partial {
        partial.as_file().sync_all().map_err(failed)?;
        partial.persist(&path).map_err(|error| failed(error.error))?;
        File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
    }
    let summary = format!("{} keys of {} exported", export.keys, arguments.database);
    if in_place {
        output::note(&summary)
    } else {
        output::print(&format!("{summary} to {to}\n"))?
    }
    export.omissions.into_result()
}

/// Copies the database into a snapshot file.
async fn fetch(arguments: &Arguments, mut file: &File) -> Result<(), Failure> {
    let cluster = Cluster::reach(&arguments.target, AdminRole::Backup).await?;
    let names = std::slice::from_ref(&arguments.database);
    let databases = chosen(cluster.databases().await?, names, |listed| &listed.database.name)?;
    Box::pin(cluster.wait_serving(&[&arguments.database], false)).await?;
    let mut progress = Progress::new();
    for listed in databases {
        for attempt in 1.. {
            file.set_len(0).and_then(|()| io::Seek::rewind(&mut file)).map_err(no_room)?;
            let copied = async {
                let mut snapshot = Snapshot::begin(&cluster.router, listed.id).await?;
                while let Some(piece) = snapshot.next().await? {
                    if let Err(error) = file.write_all(&piece) {
                        return Ok(Err(no_room(error)));
                    }
                    progress.show(|| format!("{} of {} keys", snapshot.keys, listed.keys));
                }
                Ok::<_, meridian_router::CopyError>(Ok(()))
            };
            match copied.await {
                Ok(written) => return written,
                Err(error) if attempt < ATTEMPTS => progress.note(&format!("{error}; the copy is retried")),
                Err(error) => return Err(Failure::running(error)),
            }
        }
    }
    Ok(())
}

struct Export<'a> {
    arguments: &'a Arguments,
    data: Verified,
    keys: u64,
    omissions: Omissions,
}

impl Export<'_> {
    fn write(&mut self, format: Format, out: &mut dyn Write) -> Result<(), Failure> {
        let to = &self.arguments.to;
        let failed = |error: io::Error| Failure::running(format!("{to}: {error}"));
        let libraries = self.data.contents.libraries.clone();
        if format == Format::Jsonl {
            jsonl::begin(out, &libraries).map_err(failed)?;
            self.each(|key, value| jsonl::write(out, key, value).map_err(failed))?;
            return jsonl::end(out).map_err(failed);
        }
        let dialect =
            if self.arguments.reader == Some(Reader::Valkey9) { Dialect::Valkey } else { Dialect::Redis };
        let mut version = 0;
        self.each(|_, value| {
            version = version.max(value.version(dialect));
            Ok(())
        })?;
        let mut file = SnapshotWriter::begin(out, version.into(), &libraries).map_err(failed)?;
        self.each(|key, value| {
            file.add(&value.item(dialect, key.db, &key.name, key.expires_at)).map_err(failed)
        })?;
        file.end().map_err(failed)
    }

    /// Calls `take` for the keys that go into the file, and counts them.
    fn each(&mut self, mut take: impl FnMut(&Key, Plain) -> Result<(), Failure>) -> Result<(), Failure> {
        let Arguments { reader, with_json, .. } = *self.arguments;
        self.keys = 0;
        self.data.each_key(|key| {
            let value = Plain::of_payload(&key.payload).ok_or("its type needs a later meridian");
            match value.and_then(|value| {
                reader.and_then(|reader| reader.refusal(&value, with_json)).map_or(Ok(value), Err)
            }) {
                Ok(value) => {
                    self.keys += 1;
                    take(&key, value)?;
                }
                Err(reason) => self.omissions.key(key.db, &key.name, reason),
            }
            Ok(())
        })
    }
}
