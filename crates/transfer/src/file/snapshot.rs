//! Snapshot files of Redis (RDB) that can be read several times, and a writer for them.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write},
};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use meridian_admin::admission::Footprint;
use meridian_command::REDIS_VERSION;
use meridian_command::rdb::RdbWriter;
use meridian_command::search::Catalog;
use meridian_engine::{RdbError, RdbFile, RdbItem};
use meridian_rt::clock::wall_ms;
use meridian_topology::slot_of;

use super::DumpedKey;
use crate::{FootprintMeter, Sampling, TransferError, key_weight};

const GZIP: [u8; 2] = [0x1f, 0x8b];
/// The length of the hexadecimal mark that ends a replication stream. `redis-cli --rdb -` cannot remove it from its
/// output.
const END_MARK_BYTES: usize = 40;
/// The RDB version of temporary files, which supports every type.
const TEMPORARY_VERSION: u32 = 14;

/// The storage of an [`InputFile`].
#[derive(Debug)]
pub(crate) enum InputBacking {
    Disk(File),
    /// Snapshots that are made from this input stay in memory too.
    Memory(Vec<u8>),
}

/// A file that may be compressed with gzip.
#[derive(Debug)]
pub(crate) struct InputFile {
    pub(crate) name: String,
    pub(crate) backing: InputBacking,
}

impl InputFile {
    pub(crate) fn on_disk(name: &str, file: File) -> InputFile {
        InputFile { name: name.to_owned(), backing: InputBacking::Disk(file) }
    }

    pub(crate) fn in_memory(bytes: &[u8]) -> InputFile {
        InputFile { name: "the input".to_owned(), backing: InputBacking::Memory(bytes.to_vec()) }
    }

    /// Its bytes from the beginning, decompressed.
    pub(crate) fn reader(&self) -> Result<Box<dyn BufRead + '_>, TransferError> {
        let mut raw: Box<dyn BufRead> = match &self.backing {
            InputBacking::Memory(bytes) => Box::new(&bytes[..]),
            InputBacking::Disk(file) => {
                let mut file = BufReader::new(file);
                file.rewind().map_err(|error| self.failed(error))?;
                Box::new(file)
            }
        };
        let is_gzip = raw.fill_buf().map_err(|error| self.failed(error))?.starts_with(&GZIP);
        Ok(if is_gzip { Box::new(BufReader::new(MultiGzDecoder::new(raw))) } else { raw })
    }

    /// An empty temporary file, on disk or in memory as this one is.
    pub(crate) fn scratch(&self, name: &str) -> Result<InputFile, TransferError> {
        let backing = match self.backing {
            InputBacking::Disk(_) => InputBacking::Disk(temporary()?),
            InputBacking::Memory(_) => InputBacking::Memory(Vec::new()),
        };
        Ok(InputFile { name: name.to_owned(), backing })
    }

    pub(crate) fn failed(&self, error: impl std::fmt::Display) -> TransferError {
        TransferError::input(&self.name, error)
    }

    /// Calls `each` for the keys of the snapshot that the file begins with. Returns the rest of the snapshot's contents, and
    /// the bytes behind it.
    ///
    /// # Errors
    /// If the snapshot is damaged, which shows only at its end; or the error of `each`.
    pub(crate) fn read_snapshot(
        &self,
        mut each: impl FnMut(DumpedKey) -> Result<(), TransferError>,
    ) -> Result<(Inventory, Box<dyn BufRead + '_>), TransferError> {
        let failed = |error| match error {
            RdbError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.failed("the file is cut short")
            }
            error => self.failed(error),
        };
        let mut file = RdbFile::open(self.reader()?).map_err(failed)?;
        let mut db = 0;
        let mut contents = Inventory::default();
        while let Some(item) = file.next_item().map_err(failed)? {
            match item {
                RdbItem::Database(number) => db = number,
                RdbItem::Catalog(encoded) => {
                    let unknown = || self.failed("its search indexes are damaged, or need a later meridian");
                    contents.indexes.catalog = Catalog::decode(&encoded).ok_or_else(unknown)?;
                }
                RdbItem::Library(text) => contents.libraries.push(text.into()),
                RdbItem::Key { key, payload, expires_at } => {
                    *contents.databases.entry(db).or_default() += 1;
                    each(DumpedKey { db, name: key, payload, expires_at })?;
                }
                RdbItem::Piece { .. } => unreachable!("the file is read in whole keys"),
            }
        }
        contents.modules = file.modules().to_vec();
        Ok((contents, file.into_rest()))
    }
}

/// An inventory of a file or a server.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The number of keys in each numbered database.
    pub databases: BTreeMap<u64, u64>,
    /// The source code of each library of functions.
    pub libraries: Vec<Bytes>,
    /// The definitions of search indexes.
    pub indexes: crate::SearchIndexes,
    /// Modules with data besides keys, such as search indexes.
    pub modules: Vec<String>,
}

/// A snapshot file that was read to its end without an error.
#[derive(Debug)]
pub struct VerifiedSnapshot {
    input: InputFile,
    /// Its numbered databases, functions and modules.
    pub contents: Inventory,
    /// A quick estimate of the memory that its keys take; `None` for bytes in memory, which are never imported.
    pub(crate) footprint: Option<Footprint>,
    /// Expiry times below this are durations, in milliseconds.
    relative_below_ms: u64,
    /// The start of these durations, in milliseconds since 1970.
    relative_from_ms: u64,
}

impl VerifiedSnapshot {
    /// Reads and verifies a snapshot file. Returns `Ok(Err(input))` if commands follow the snapshot, as in an
    /// append-only file.
    ///
    /// # Errors
    /// If the file is damaged, or other bytes follow.
    pub(crate) fn check(input: InputFile) -> Result<Result<VerifiedSnapshot, InputFile>, TransferError> {
        let mut meter =
            matches!(input.backing, InputBacking::Disk(_)).then(|| FootprintMeter::new(Sampling::QUICK));
        let (contents, rest) = input.read_snapshot(|DumpedKey { name, payload, expires_at, .. }| {
            // A key that cannot be restored takes no memory. The import names it.
            if let Some(meter) = &mut meter
                && meter.offer(&name, &payload, expires_at).is_ok()
            {
                meter.count(slot_of(&name), key_weight(&name, &payload), 0);
            }
            Ok(())
        })?;
        let footprint = meter.map(|meter| meter.footprint());
        let mut behind = Vec::new();
        rest.take(END_MARK_BYTES as u64 + 1).read_to_end(&mut behind).map_err(|error| input.failed(error))?;
        let is_mark = behind.len() == END_MARK_BYTES && behind.iter().all(u8::is_ascii_hexdigit);
        match behind.first() {
            Some(b'*' | b'#') => Ok(Err(input)),
            Some(_) if !is_mark => Err(input.failed("unknown bytes follow the end of the snapshot")),
            _ => Ok(Ok(VerifiedSnapshot {
                input,
                contents,
                footprint,
                relative_below_ms: 0,
                relative_from_ms: 0,
            })),
        }
    }

    /// Verifies a file that this program has written, in which no commands may follow the snapshot.
    pub(crate) fn own(input: InputFile) -> Result<VerifiedSnapshot, TransferError> {
        VerifiedSnapshot::check(input)?.map_err(|input| input.failed("commands follow the snapshot"))
    }

    /// Expiry times below `below_ms` are durations that begin at `from_ms`.
    pub(super) fn with_relative_times(self, below_ms: u64, from_ms: u64) -> VerifiedSnapshot {
        VerifiedSnapshot { relative_below_ms: below_ms, relative_from_ms: from_ms, ..self }
    }

    /// Calls `each` for every key, in the order of the file.
    ///
    /// # Errors
    /// If the file can no longer be read; or the error of `each`.
    pub fn each_key(
        &self,
        mut each: impl FnMut(DumpedKey) -> Result<(), TransferError>,
    ) -> Result<(), TransferError> {
        let absolute = |at| if at < self.relative_below_ms { at + self.relative_from_ms } else { at };
        self.input
            .read_snapshot(|key| each(DumpedKey { expires_at: key.expires_at.map(absolute), ..key }))
            .map(drop)
    }
}

/// Writes a snapshot file.
pub(crate) struct RdbFileWriter<W> {
    out: W,
    frame: RdbWriter,
}

impl<W: Write> RdbFileWriter<W> {
    pub(crate) fn begin(mut out: W, version: u32, libraries: &[Bytes]) -> io::Result<RdbFileWriter<W>> {
        let mut frame = RdbWriter::new(version);
        out.write_all(&frame.begin(wall_ms() / 1000, REDIS_VERSION, libraries))?;
        Ok(RdbFileWriter { out, frame })
    }

    pub(crate) fn add(&mut self, items: &[u8]) -> io::Result<()> {
        self.frame.add(items);
        self.out.write_all(items)
    }

    pub(crate) fn end(mut self) -> io::Result<()> {
        self.out.write_all(&self.frame.end())?;
        self.out.flush()
    }
}

/// A file without a name in the folder of `TMPDIR`.
pub(crate) fn temporary() -> Result<File, TransferError> {
    tempfile::tempfile().map_err(no_room)
}

pub(crate) fn no_room(cause: io::Error) -> TransferError {
    TransferError::TemporaryFile { cause }
}

/// Writes a snapshot with the keys that `fill` adds into the empty file `scratch`.
pub(crate) fn spool(
    mut scratch: InputFile,
    libraries: &[Bytes],
    fill: impl FnOnce(&mut dyn FnMut(&[u8]) -> Result<(), TransferError>) -> Result<(), TransferError>,
) -> Result<VerifiedSnapshot, TransferError> {
    let out: &mut dyn Write = match &mut scratch.backing {
        InputBacking::Disk(file) => file,
        InputBacking::Memory(bytes) => bytes,
    };
    let mut writer =
        RdbFileWriter::begin(BufWriter::new(out), TEMPORARY_VERSION, libraries).map_err(no_room)?;
    fill(&mut |items| writer.add(items).map_err(no_room))?;
    writer.end().map_err(no_room)?;
    VerifiedSnapshot::own(scratch)
}
