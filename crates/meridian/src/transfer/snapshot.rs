//! Snapshot files of Redis (RDB) that can be read several times, and a writer for them.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write},
};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use meridian_command::REDIS_VERSION;
use meridian_command::rdb::RdbWriter;
use meridian_engine::{RdbError, RdbFile, RdbItem};
use meridian_rt::clock::wall_ms;

use super::Key;
use crate::failure::Failure;

const GZIP: [u8; 2] = [0x1f, 0x8b];
/// `redis-cli --rdb -` cannot take the mark that ends a replication stream back, which has so many hex digits.
const END_MARK: usize = 40;
/// The version of temporary files: one that holds every type.
const TEMPORARY_VERSION: u32 = 14;

/// A file that may be compressed with gzip.
#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) name: String,
    pub(crate) file: File,
}

impl Input {
    /// Its bytes from the beginning, decompressed.
    pub(crate) fn reader(&self) -> Result<Box<dyn BufRead + '_>, Failure> {
        let mut file = BufReader::new(&self.file);
        file.rewind().map_err(|error| self.failed(error))?;
        let is_gzip = file.fill_buf().map_err(|error| self.failed(error))?.starts_with(&GZIP);
        Ok(if is_gzip { Box::new(BufReader::new(MultiGzDecoder::new(file))) } else { Box::new(file) })
    }

    pub(crate) fn failed(&self, error: impl std::fmt::Display) -> Failure {
        Failure::running(format!("{}: {error}", self.name))
    }

    /// Calls `each` for the keys of the snapshot that the file begins with. Returns the rest of the snapshot's contents, and
    /// the bytes behind it.
    ///
    /// # Errors
    /// If the snapshot is damaged, which shows only at its end; or the error of `each`.
    pub(crate) fn read_snapshot(
        &self,
        mut each: impl FnMut(Key) -> Result<(), Failure>,
    ) -> Result<(Contents, Box<dyn BufRead + '_>), Failure> {
        let failed = |error| match error {
            RdbError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.failed("the file is cut short")
            }
            error => self.failed(error),
        };
        let mut file = RdbFile::open(self.reader()?).map_err(failed)?;
        let (mut db, mut contents) = (0, Contents::default());
        while let Some(item) = file.next_item().map_err(failed)? {
            match item {
                RdbItem::Database(number) => db = number,
                RdbItem::Library(text) => contents.libraries.push(text.into()),
                RdbItem::Key { key, payload, expires_at } => {
                    *contents.databases.entry(db).or_default() += 1;
                    each(Key { db, name: key, payload, expires_at })?;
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
pub(crate) struct Contents {
    /// The number of keys in each numbered database.
    pub(crate) databases: BTreeMap<u64, u64>,
    /// The source code of each library of functions.
    pub(crate) libraries: Vec<Bytes>,
    /// Modules with data besides keys, such as search indexes.
    pub(crate) modules: Vec<String>,
}

/// A snapshot file that was read to its end without an error.
#[derive(Debug)]
pub(crate) struct Verified {
    input: Input,
    pub(crate) contents: Contents,
    /// Expiry times below the first number count from the second, in milliseconds.
    relative: (u64, u64),
}

impl Verified {
    /// `Ok(Err(input))` if commands follow the snapshot, as in an append-only file.
    ///
    /// # Errors
    /// If the file is damaged, or other bytes follow.
    pub(crate) fn check(input: Input) -> Result<Result<Verified, Input>, Failure> {
        let (contents, rest) = input.read_snapshot(|_| Ok(()))?;
        let mut behind = Vec::new();
        rest.take(END_MARK as u64 + 1).read_to_end(&mut behind).map_err(|error| input.failed(error))?;
        let is_mark = behind.len() == END_MARK && behind.iter().all(u8::is_ascii_hexdigit);
        match behind.first() {
            Some(b'*' | b'#') => Ok(Err(input)),
            Some(_) if !is_mark => Err(input.failed("unknown bytes follow the end of the snapshot")),
            _ => Ok(Ok(Verified { input, contents, relative: (0, 0) })),
        }
    }

    /// For a file that this program has written.
    pub(crate) fn own(input: Input) -> Result<Verified, Failure> {
        Verified::check(input)?.map_err(|input| input.failed("commands follow the snapshot"))
    }

    /// Expiry times below `below_ms` are durations that begin at `from_ms`.
    pub(super) fn with_relative_times(self, below_ms: u64, from_ms: u64) -> Verified {
        Verified { relative: (below_ms, from_ms), ..self }
    }

    pub(crate) fn each_key(&self, mut each: impl FnMut(Key) -> Result<(), Failure>) -> Result<(), Failure> {
        let (below, from) = self.relative;
        let absolute = |at| if at < below { at + from } else { at };
        self.input
            .read_snapshot(|key| each(Key { expires_at: key.expires_at.map(absolute), ..key }))
            .map(drop)
    }
}

/// Writes a snapshot file.
pub(crate) struct SnapshotWriter<W> {
    out: W,
    frame: RdbWriter,
}

impl<W: Write> SnapshotWriter<W> {
    pub(crate) fn begin(mut out: W, version: u32, libraries: &[Bytes]) -> io::Result<SnapshotWriter<W>> {
        let mut frame = RdbWriter::new(version);
        out.write_all(&frame.begin(wall_ms() / 1000, REDIS_VERSION, libraries))?;
        Ok(SnapshotWriter { out, frame })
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
pub(crate) fn temporary() -> Result<File, Failure> {
    tempfile::tempfile().map_err(no_room)
}

pub(crate) fn no_room(error: io::Error) -> Failure {
    let folder = std::env::temp_dir();
    Failure::running(format!("a temporary file in {}: {error}; TMPDIR chooses the folder", folder.display()))
}

/// A temporary snapshot file with the keys that `fill` adds.
pub(crate) fn spool(
    name: &str,
    libraries: &[Bytes],
    fill: impl FnOnce(&mut dyn FnMut(&[u8]) -> Result<(), Failure>) -> Result<(), Failure>,
) -> Result<Verified, Failure> {
    let file = temporary()?;
    let mut writer =
        SnapshotWriter::begin(BufWriter::new(&file), TEMPORARY_VERSION, libraries).map_err(no_room)?;
    fill(&mut |items| writer.add(items).map_err(no_room))?;
    writer.end().map_err(no_room)?;
    Verified::own(Input { name: name.to_owned(), file })
}
