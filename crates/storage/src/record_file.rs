//! Keeps a file that is replaced atomically like a [`durable`] one, and then grows by appended records.
//!
//! The file has a magic number, a random salt, and records of a length, a CRC-32 and the contents. Once a record is synced, a
//! *seal* follows it. An unreadable record without a later seal was torn by a crash, and is ignored. With one, it is damaged.

use std::{io, path::Path};

use meridian_rt::{disk::Disk, random};

use crate::durable;

const MAGIC: &[u8; 8] = b"MRDRECS1";
const HEADER_BYTES: usize = 16;
/// Larger than any such file. A record may take a quarter of it.
const FILE_BYTES_MAX: u64 = 2 << 30;
/// The length and the checksum of a record, or a whole seal.
const HEAD_BYTES: usize = 8;
const SEAL_LENGTH: u32 = u32::MAX;

/// The end of a file to which records can be appended.
#[derive(Clone, Copy, Debug)]
pub struct RecordFile {
    /// Keeps the contents of a record from imitating a seal.
    salt: [u8; 8],
    bytes: u64,
}

impl RecordFile {
    /// The head of a record or a seal at `offset`.
    fn head(&self, offset: u64, length: u32, contents: &[u8]) -> [u8; HEAD_BYTES] {
        let mut hasher = crc32fast::Hasher::new();
        for part in [&self.salt[..], &offset.to_le_bytes(), &length.to_le_bytes(), contents].iter() {
            hasher.update(part);
        }
        (u64::from(length) | u64::from(hasher.finalize()) << 32).to_le_bytes()
    }

    /// A record at the end of the file, and its seal.
    fn frame(&self, contents: &[u8]) -> io::Result<(Vec<u8>, [u8; HEAD_BYTES])> {
        let length =
            u32::try_from(contents.len()).ok().filter(|length| u64::from(*length) < FILE_BYTES_MAX / 4);
        let length =
            length.ok_or_else(|| io::Error::new(io::ErrorKind::FileTooLarge, "the record is too large"))?;
        let record = [&self.head(self.bytes, length, contents), contents].concat();
        let seal = self.head(self.bytes + record.len() as u64, SEAL_LENGTH, &[]);
        Ok((record, seal))
    }

    /// Replaces the file `name` in `directory` by one with a single record.
    ///
    /// # Errors
    /// If the disk fails; the file holds the old or the new records then.
    pub fn create(disk: &dyn Disk, directory: &Path, name: &str, first: &[u8]) -> io::Result<RecordFile> {
        let empty = RecordFile { salt: random::next_u64().to_le_bytes(), bytes: HEADER_BYTES as u64 };
        let (record, seal) = empty.frame(first)?;
        let bytes = [&MAGIC[..], &empty.salt, &record, &seal].concat();
        durable::replace(disk, directory, name, &bytes)?;
        Ok(RecordFile { bytes: bytes.len() as u64, ..empty })
    }

    /// Appends a record durably.
    ///
    /// # Errors
    /// If the disk fails. The file may then have the record or a part of it, and must be created anew.
    pub fn append(
        self,
        disk: &dyn Disk,
        directory: &Path,
        name: &str,
        contents: &[u8],
    ) -> io::Result<RecordFile> {
        let (record, seal) = self.frame(contents)?;
        let file = disk.open(&directory.join(name), false)?;
        if file.len()? != self.bytes {
            return Err(io::Error::other(format!(
                "{} was changed by another program",
                directory.join(name).display()
            )));
        }
        let end = self.bytes + record.len() as u64;
        file.write_at(&record, self.bytes)?;
        file.sync()?;
        file.write_at(&seal, end)?;
        Ok(RecordFile { bytes: end + HEAD_BYTES as u64, ..self })
    }

    /// The size of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The records of a file, at least one; `None` if it was never written. A [`durable`] file has a single record.
    ///
    /// # Errors
    /// If the disk fails or the file is damaged.
    pub fn read(disk: &dyn Disk, directory: &Path, name: &str) -> io::Result<Option<Vec<Vec<u8>>>> {
        let path = directory.join(name);
        let Some(bytes) = durable::read_bytes(disk, &path, FILE_BYTES_MAX)? else { return Ok(None) };
        let records = match bytes.strip_prefix(MAGIC).and_then(|rest| rest.first_chunk()) {
            Some(salt) => RecordFile { salt: *salt, bytes: 0 }.parse(&bytes),
            None => durable::checked(&bytes).map(|contents| vec![contents.to_vec()]),
        };
        records.map(Some).ok_or_else(|| durable::damaged(&path))
    }

    fn parse(&self, bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
        let is_seal = |at: usize| {
            bytes[at..].starts_with(&SEAL_LENGTH.to_le_bytes())
                && bytes[at..].starts_with(&self.head(at as u64, SEAL_LENGTH, &[]))
        };
        let record_at = |at: usize| {
            let (head, rest) = bytes[at..].split_first_chunk::<HEAD_BYTES>()?;
            let length = u32::from_le_bytes(*head.first_chunk()?);
            rest.get(..length as usize).filter(|contents| *head == self.head(at as u64, length, contents))
        };
        let mut records = Vec::new();
        let mut at = HEADER_BYTES;
        while let Some(contents) = record_at(at) {
            records.push(contents.to_vec());
            at += HEAD_BYTES + contents.len();
            if !is_seal(at) {
                break;
            }
            at += HEAD_BYTES;
        }
        (!records.is_empty() && !(at..bytes.len()).any(is_seal)).then_some(records)
    }
}

#[cfg(test)]
mod tests {
    use meridian_rt::disk::RealDisk;

    use super::*;

    const RECORDS: [&[u8]; 3] = [b"first", b"", b"third record"];

    #[test]
    fn a_torn_record_is_ignored_and_a_damaged_one_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let mut ends = vec![RecordFile::create(&RealDisk, path, "map", RECORDS[0]).unwrap()];
        for record in &RECORDS[1..] {
            ends.push(ends[ends.len() - 1].append(&RealDisk, path, "map", record).unwrap());
        }
        let whole = std::fs::read(path.join("map")).unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(path.join("map"), bytes).unwrap();
            RecordFile::read(&RealDisk, path, "map").ok().flatten()
        };
        for cut in 0..=whole.len() {
            let complete = ends.iter().filter(|end| end.bytes() as usize - HEAD_BYTES <= cut).count();
            let expected =
                (complete > 0).then(|| RECORDS[..complete].iter().map(|record| record.to_vec()).collect());
            assert_eq!(read(&whole[..cut]), expected, "cut at {cut}");
        }
        for at in 0..whole.len() - HEAD_BYTES {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert_eq!(read(&flipped), None, "byte {at}");
        }
        assert!(ends[0].append(&RealDisk, path, "map", b"late").is_err(), "the file has another end");
    }
}
