//! Writes the header and the trailer of an RDB file.

use bytes::Bytes;
use crc::Digest;

use super::{checksum::REDIS, opcode};

/// The RDB version of Redis 7.0, which is the lowest that is written.
const VERSION_MIN: u32 = 10;
/// RDB versions from this one on are Valkey's.
const VALKEY: u32 = 80;

/// Writes the header and the trailer of a file, and keeps the checksum of the bytes between them.
pub struct RdbWriter {
    version: u32,
    sum: Digest<'static, u64, crc::Table<16>>,
}

impl RdbWriter {
    /// Creates a writer for a file whose values need RDB version `version`.
    pub fn new(version: u32) -> RdbWriter {
        RdbWriter { version: version.max(VERSION_MIN), sum: REDIS.digest() }
    }

    /// Returns the start of the file: the header, the Redis `version`, the creation time `now_s` in Unix seconds, and
    /// the function libraries.
    pub fn begin(&mut self, now_s: u64, version: &str, libraries: &[Bytes]) -> Vec<u8> {
        let number = self.version;
        let mut out =
            if number < VALKEY { format!("REDIS{number:04}") } else { format!("VALKEY{number:03}") }
                .into_bytes();
        for (name, value) in [("redis-ver", version), ("redis-bits", "64"), ("ctime", &now_s.to_string())] {
            out.push(opcode::NOTE);
            put_wide_text(&mut out, name.as_bytes());
            put_wide_text(&mut out, value.as_bytes());
        }
        for library in libraries {
            out.push(opcode::FUNCTION);
            put_wide_text(&mut out, library);
        }
        self.add(&out);
        out
    }

    /// Adds written bytes to the checksum.
    pub fn add(&mut self, bytes: &[u8]) {
        self.sum.update(bytes);
    }

    /// Returns the trailer: the end opcode and the checksum.
    pub fn end(mut self) -> Vec<u8> {
        let mut out = vec![opcode::END];
        self.add(&out);
        out.extend(self.sum.finalize().to_le_bytes());
        out
    }
}

/// The name of the auxiliary field with the catalog of search indexes. Redis ignores it.
pub const CATALOG_FIELD: &[u8] = b"meridian-search-indexes";

/// The auxiliary field for an encoded catalog. An empty catalog has none.
pub fn catalog_field(encoded: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    if !encoded.is_empty() {
        out.push(opcode::NOTE);
        put_wide_text(&mut out, CATALOG_FIELD);
        put_wide_text(&mut out, encoded);
    }
    out
}

/// Appends a string with a length prefix in RDB's 64-bit form.
fn put_wide_text(out: &mut Vec<u8>, text: &[u8]) {
    out.push(0x81);
    out.extend((text.len() as u64).to_be_bytes());
    out.extend_from_slice(text);
}
