//! Writes one database, as of one moment, into a file for another server or program.

mod fetch;

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use flate2::{Compression, write::GzEncoder};
use meridian_command::rdb::catalog_field;
use meridian_engine::{Dialect, Plain, library_needs_valkey};
use tempfile::NamedTempFile;

use crate::{
    DumpedKey, Omissions, TransferError, TransferReporter, VerifiedSnapshot,
    file::{jsonl, snapshot::RdbFileWriter},
};

/// The format of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportFormat {
    /// An RDB file. Keys that `consumer` cannot load are left out; `with_json` and `with_bloom` name its modules.
    Rdb { consumer: Option<RdbConsumer>, with_json: bool, with_bloom: bool },
    /// JSON Lines.
    JsonLines,
}

/// The kind of server that is to load an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbConsumer {
    /// Redis 7.0 and 7.2, Valkey 7 and 8.
    Redis70,
    /// Redis 7.4 to 8.6.
    Redis74,
    /// Redis 8.8 and 8.10.
    Redis88,
    /// Redis 8.12.
    Redis812,
    /// Valkey 9.
    Valkey9,
}

impl RdbConsumer {
    /// The reason why this server cannot load a value, if any.
    fn refusal(self, value: &Plain, with_json: bool, with_bloom: bool) -> Option<&'static str> {
        let has_redis_88 = matches!(self, RdbConsumer::Redis88 | RdbConsumer::Redis812);
        match value {
            Plain::ExpiringSet(_) if self != RdbConsumer::Redis812 => {
                Some("a set with expiring members needs Redis 8.12")
            }
            Plain::Json(_) if !with_json => Some("a JSON document needs a module (--with-json)"),
            Plain::Bloom(_) if !with_bloom => Some("a Bloom filter needs RedisBloom (--with-bloom)"),
            Plain::Array(_) if !has_redis_88 => Some("an array needs Redis 8.8"),
            Plain::Stream(stream) if stream.needs_redis_8() && !has_redis_88 => {
                Some("a stream with the state of XADD IDMP or XNACK needs Redis 8.8")
            }
            Plain::Hash(fields)
                if self == RdbConsumer::Redis70 && fields.iter().any(|(.., expiry)| expiry.is_some()) =>
            {
                Some("a hash with expiring fields needs Redis 7.4 or Valkey 9")
            }
            _ => None,
        }
    }
}

/// The outcome of an export whose file is whole.
#[must_use]
pub struct ExportReport {
    /// The number of keys in the file.
    pub keys: u64,
    /// The keys that its format cannot hold.
    pub omissions: Omissions,
}

/// The destination of an export.
pub struct ExportOutput {
    name: String,
    out: Box<dyn Write>,
    /// The temporary file behind `out`, and the path that it gets once it is whole.
    partial: Option<(NamedTempFile, PathBuf)>,
}

impl ExportOutput {
    /// Writes to a stream, which messages call `name`.
    pub fn stream(name: &str, out: Box<dyn Write>) -> ExportOutput {
        ExportOutput { name: name.to_owned(), out, partial: None }
    }

    /// A device or pipe is written in place. A file appears only when it is whole, and only its owner reads it.
    ///
    /// # Errors
    /// If the path cannot be written.
    pub fn create(path: &Path) -> Result<ExportOutput, TransferError> {
        let name = path.display().to_string();
        let failed = |cause| TransferError::Output { name: name.clone(), cause };
        if path.metadata().is_ok_and(|there| !there.is_file()) {
            return Ok(ExportOutput::stream(
                &name,
                Box::new(File::options().write(true).open(path).map_err(failed)?),
            ));
        }
        // A symbolic link is kept, and its target is replaced.
        let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.into());
        let partial = NamedTempFile::new_in(folder_of(&path)).map_err(failed)?;
        let out = Box::new(partial.reopen().map_err(failed)?);
        Ok(ExportOutput { name, out, partial: Some((partial, path)) })
    }

    /// Whether the destination is a stream, not a regular file.
    pub fn is_stream(&self) -> bool {
        self.partial.is_none()
    }

    /// Writes all keys and functions of `data`, and makes a file durable.
    ///
    /// # Errors
    /// If the destination cannot be written. An existing file is replaced only by a whole one.
    pub fn write(
        self,
        data: &VerifiedSnapshot,
        format: ExportFormat,
        gzip: bool,
        reporter: TransferReporter,
    ) -> Result<ExportReport, TransferError> {
        let ExportOutput { name, out, partial } = self;
        let failed = |cause| TransferError::Output { name: name.clone(), cause };
        let report = ExportReport { keys: 0, omissions: Omissions::new(reporter) };
        let mut encoder = ExportEncoder { name: &name, data, format, report };
        let mut out = BufWriter::new(out);
        if gzip {
            let mut compressed = BufWriter::new(GzEncoder::new(&mut out, Compression::default()));
            encoder.write(&mut compressed)?;
            compressed.into_inner().map_err(io::Error::from).and_then(GzEncoder::finish).map_err(failed)?;
        } else {
            encoder.write(&mut out)?;
        }
        out.flush().map_err(failed)?;
        if let Some((partial, path)) = partial {
            partial.as_file().sync_all().map_err(failed)?;
            partial.persist(&path).map_err(|error| failed(error.error))?;
            File::open(folder_of(&path)).and_then(|folder| folder.sync_all()).map_err(failed)?;
        }
        Ok(encoder.report)
    }
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

struct ExportEncoder<'a> {
    name: &'a str,
    data: &'a VerifiedSnapshot,
    format: ExportFormat,
    report: ExportReport,
}

impl ExportEncoder<'_> {
    fn write(&mut self, out: &mut dyn Write) -> Result<(), TransferError> {
        let name = self.name;
        let libraries = &self.data.contents.libraries;
        let catalog = &self.data.contents.indexes.catalog;
        let failed = |cause| TransferError::Output { name: name.to_owned(), cause };
        let ExportFormat::Rdb { consumer, .. } = self.format else {
            jsonl::begin(out, libraries, catalog).map_err(failed)?;
            self.each(|key, value| jsonl::write(out, key, value).map_err(failed))?;
            return jsonl::end(out).map_err(failed);
        };
        let dialect = if consumer == Some(RdbConsumer::Valkey9) { Dialect::Valkey } else { Dialect::Redis };
        let mut version = 0;
        self.each(|_, value| {
            version = version.max(value.version(dialect));
            Ok(())
        })?;
        let is_for_redis = consumer.is_some_and(|consumer| consumer != RdbConsumer::Valkey9);
        let (refused, libraries): (Vec<_>, Vec<_>) =
            libraries.iter().cloned().partition(|code| is_for_redis && library_needs_valkey(code));
        for code in refused {
            let head = code.split(|byte| *byte == b'\n').next().unwrap_or_default().escape_ascii();
            self.report
                .omissions
                .other(format!("the library of functions \"{head}\": Redis lacks the name `server`"));
        }
        let mut file = RdbFileWriter::begin(out, version.into(), &libraries).map_err(failed)?;
        file.add(&catalog_field(&catalog.encode())).map_err(failed)?;
        self.each(|key, value| {
            file.add(&value.item(dialect, key.db, &key.name, key.expires_at)).map_err(failed)
        })?;
        file.end().map_err(failed)
    }

    /// Calls `take` for the keys that go into the file, and counts them.
    fn each(
        &mut self,
        mut take: impl FnMut(&DumpedKey, Plain) -> Result<(), TransferError>,
    ) -> Result<(), TransferError> {
        let refusal = |value: &Plain| match self.format {
            ExportFormat::Rdb { consumer, with_json, with_bloom } => {
                consumer?.refusal(value, with_json, with_bloom)
            }
            ExportFormat::JsonLines => None,
        };
        self.report.keys = 0;
        self.data.each_key(|key| {
            let value = Plain::of_payload(&key.payload).ok_or("its type needs a later meridian");
            match value.and_then(|value| refusal(&value).map_or(Ok(value), Err)) {
                Ok(value) => {
                    self.report.keys += 1;
                    take(&key, value)?;
                }
                Err(reason) => self.report.omissions.key(key.db, &key.name, reason),
            }
            Ok(())
        })
    }
}
