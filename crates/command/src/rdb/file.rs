//! What stands around the keys in a snapshot file of Redis.

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Digest};

/// The version of files that Redis 7.0 reads.
const VERSION_MIN: u32 = 10;
/// From this version on, files are those of Valkey.
const VALKEY: u32 = 80;
/// What follows, by the byte in front of it.
const FUNCTION: u8 = 245;
const NOTE: u8 = 250;
const END: u8 = 255;

static SUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

/// Makes the beginning and the end of a file, and sums up what comes in between.
pub struct RdbWriter {
    version: u32,
    sum: Digest<'static, u64>,
}

impl RdbWriter {
    /// For a file whose keys need this version.
    pub fn new(version: u32) -> RdbWriter {
        RdbWriter { version: version.max(VERSION_MIN), sum: SUM.digest() }
    }

    /// The beginning of a file that is made at a time, in seconds since 1970: with the version of Redis, and libraries of functions.
    pub fn begin(&mut self, now_s: u64, version: &str, libraries: &[Bytes]) -> Vec<u8> {
        let number = self.version;
        let mut out =
            if number < VALKEY { format!("REDIS{number:04}") } else { format!("VALKEY{number:03}") }
                .into_bytes();
        for (name, value) in [("redis-ver", version), ("redis-bits", "64"), ("ctime", &now_s.to_string())] {
            out.push(NOTE);
            put_text(&mut out, name.as_bytes());
            put_text(&mut out, value.as_bytes());
        }
        for library in libraries {
            out.push(FUNCTION);
            put_text(&mut out, library);
        }
        self.add(&out);
        out
    }

    /// Counts what was written behind the rest.
    pub fn add(&mut self, bytes: &[u8]) {
        self.sum.update(bytes);
    }

    /// The end of the file.
    pub fn end(mut self) -> Vec<u8> {
        let mut out = vec![END];
        self.add(&out);
        out.extend(self.sum.finalize().to_le_bytes());
        out
    }
}

/// A text behind its length, in the longest of Redis' forms.
fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    out.push(0x81);
    out.extend((text.len() as u64).to_be_bytes());
    out.extend_from_slice(text);
}
