//! The source of an import: a checked file or a server.

use std::{io::Read, path::PathBuf};

use super::{
    compare::TargetClock,
    scan::{self, RefusedKey, Scanned},
};
use crate::{
    DumpedKey, Inventory, Omissions, TransferError, TransferEvent, TransferReporter, VerifiedSnapshot,
};
use meridian_admin::admission::Footprint;
use meridian_client::{RedisUrl, RoutedRequest, ServerClient, ServerTls, info_field};

/// A batch ends with the key that reaches this many keys or bytes.
const BATCH_KEYS: usize = 500;
const BATCH_BYTES: usize = 1 << 20;

/// The origin of an import's data.
pub enum ImportSource {
    /// A server, any node of a cluster, or a sentinel.
    Server(RedisUrl),
    /// An RDB file, an append-only file or folder, or JSON Lines.
    Path(PathBuf),
    /// The bytes of such a file. Messages call it `name`.
    Stream { name: String, reader: Box<dyn Read + Send> },
}

pub(super) enum SourceReader {
    File(Box<VerifiedSnapshot>),
    Server(Box<ServerClient>),
}

impl SourceReader {
    /// Connects to the server, or reads and checks the file. Reports which it is.
    pub(super) fn open(
        source: ImportSource,
        tls: &ServerTls,
        reporter: &TransferReporter,
    ) -> Result<SourceReader, TransferError> {
        let report = |name: &dyn std::fmt::Display| reporter(TransferEvent::Note(format!("source: {name}")));
        match source {
            ImportSource::Path(path) => {
                report(&path.display());
                VerifiedSnapshot::from_path(&path).map(Box::new).map(SourceReader::File)
            }
            ImportSource::Stream { name, reader } => {
                report(&name);
                VerifiedSnapshot::from_stream(&name, reader).map(Box::new).map(SourceReader::File)
            }
            ImportSource::Server(url) => {
                let server = super::connect(url, tls, reporter)?;
                report(&server);
                Ok(SourceReader::Server(Box::new(server)))
            }
        }
    }

    /// The databases and functions of the source. Functions that it refuses to show are noted as left out.
    pub(super) fn contents(&mut self, omissions: &mut Omissions) -> Result<Inventory, TransferError> {
        match self {
            SourceReader::File(file) => Ok(std::mem::take(&mut file.contents)),
            SourceReader::Server(server) => {
                let mut contents = scan::contents(server)?;
                for node in server.masters() {
                    match scan::libraries(server, &node)? {
                        Ok(libraries) => contents.libraries.extend(libraries),
                        Err(refusal) => {
                            omissions.other(format!("functions, if the source has any: {refusal}"))
                        }
                    }
                }
                contents.libraries.sort();
                contents.libraries.dedup();
                Ok(contents)
            }
        }
    }

    /// An estimate that reads no key. Keys take less memory here than in Redis. `None` if a server does not report its own.
    pub(super) fn quick_footprint(&mut self) -> Result<Option<Footprint>, TransferError> {
        let server = match self {
            SourceReader::File(file) => return Ok(file.footprint.clone()),
            SourceReader::Server(server) => server,
        };
        let mut sum = Some(0);
        for node in server.masters() {
            let info = server.call(0, RoutedRequest::at(&node, &[b"INFO", b"memory"]))?;
            let number = |name| info_field(info.as_str()?, name)?.parse::<u64>().ok();
            // Another meridian may keep most of its data on disk.
            let used = number("used_memory").max(number("meridian_data_bytes"));
            sum = sum.zip(used).map(|(sum, used)| sum + used);
        }
        Ok(sum.map(Footprint::even))
    }

    /// Whether a server has hash templates or compressed bitmaps, for which [`SourceReader::quick_footprint`] is too low.
    pub(super) fn has_compressed_values(&mut self) -> Result<bool, TransferError> {
        let SourceReader::Server(server) = self else { return Ok(false) };
        for node in server.masters() {
            let info = server.call(0, RoutedRequest::at(&node, &[b"INFO", b"everything"]))?;
            let info = info.as_str().unwrap_or_default();
            if info_field(info, "hash_template_keys").is_some_and(|keys| keys != "0")
                || info.contains("_distrib_bitmaps_sizes:")
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Calls `take` with batches of keys of one numbered database each: of `only`, or of all.
    pub(super) fn each_batch(
        &mut self,
        only: Option<u64>,
        clock: TargetClock,
        omissions: &mut Omissions,
        mut take: impl FnMut(Vec<DumpedKey>, &mut Omissions) -> Result<(), TransferError>,
    ) -> Result<(), TransferError> {
        let mut batch = Vec::<DumpedKey>::new();
        let mut bytes = 0;
        let mut each = |scanned: Scanned| {
            match scanned {
                Err(RefusedKey { db, name, reason }) => omissions.key(db, &name, reason),
                Ok(key) if only.is_some_and(|only| only != key.db) || omissions.has(&key) => {}
                Ok(key) => {
                    if batch.last().is_some_and(|last| {
                        last.db != key.db || batch.len() >= BATCH_KEYS || bytes >= BATCH_BYTES
                    }) {
                        take(std::mem::replace(&mut batch, Vec::with_capacity(BATCH_KEYS)), omissions)?;
                        bytes = 0;
                    }
                    bytes += key.payload.len();
                    batch.push(key);
                }
            }
            Ok(())
        };
        match self {
            SourceReader::File(file) => file.each_key(|key| each(Ok(key)))?,
            SourceReader::Server(server) => {
                let mut databases = scan::contents(server)?.databases;
                databases.entry(0).or_default();
                for db in only.map_or(databases.into_keys().collect(), |only| vec![only]) {
                    scan::each_key(server, db, clock.0, &mut each)?;
                }
            }
        }
        if batch.is_empty() { Ok(()) } else { take(batch, omissions) }
    }
}
