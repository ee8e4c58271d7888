//! Computes the checksum of RDB files and payloads.

use std::{
    fmt,
    io::{self, Read},
};

use crc::{CRC_64_REDIS, Crc, Digest, Table};

pub(super) static REDIS: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// CRC-64 (Jones), as Redis computes it.
pub fn crc64(bytes: &[u8]) -> u64 {
    REDIS.checksum(bytes)
}

/// A reader that computes the checksum of all bytes read through it.
pub struct ChecksumReader<R> {
    from: R,
    sum: Digest<'static, u64, Table<16>>,
}

impl<R> ChecksumReader<R> {
    pub fn new(from: R) -> ChecksumReader<R> {
        ChecksumReader { from, sum: REDIS.digest() }
    }

    pub fn sum(&self) -> u64 {
        self.sum.clone().finalize()
    }

    pub fn into_inner(self) -> R {
        self.from
    }
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        self.sum.update(&into[..count]);
        Ok(count)
    }
}

impl<R> fmt::Debug for ChecksumReader<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "checksum {:016x}", self.sum())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_check_value_is_right() {
        assert_eq!(super::crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
