//! The checksum of Redis' snapshots.

use std::{
    fmt,
    io::{self, Read},
};

use crc::{CRC_64_REDIS, Crc, Digest};

static REDIS: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

pub(super) fn crc64(bytes: &[u8]) -> u64 {
    REDIS.checksum(bytes)
}

/// An input with the checksum of all that was read from it.
pub(super) struct Summed<R> {
    from: R,
    sum: Digest<'static, u64>,
}

impl<R> Summed<R> {
    pub(super) fn new(from: R) -> Summed<R> {
        Summed { from, sum: REDIS.digest() }
    }

    pub(super) fn sum(&self) -> u64 {
        self.sum.clone().finalize()
    }

    pub(super) fn into_inner(self) -> R {
        self.from
    }
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        self.sum.update(&into[..count]);
        Ok(count)
    }
}

impl<R> fmt::Debug for Summed<R> {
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
