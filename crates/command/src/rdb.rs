//! The framing of Redis' RDB format, shared by files, `DUMP` payloads and `FUNCTION DUMP` payloads.
//!
//! The encodings of values are in the engine.

mod checksum;
mod file;
pub mod lzf;

pub use checksum::{ChecksumReader, crc64};
pub use file::{CATALOG_FIELD, RdbWriter, catalog_field};

/// The bytes that introduce the records of a file other than keys.
pub mod opcode {
    /// Redis Enterprise: the last access of a key in flash storage.
    pub const FLASH_USE: u8 = 107;
    /// Redis protects the next key from eviction.
    pub const NO_EVICT: u8 = 241;
    /// In Redis: the field names that hashes share.
    pub const HASH_TEMPLATE: u8 = 242;
    /// In Redis: what modules have attached to the next key. It may also begin a payload.
    pub const KEY_METADATA: u8 = 243;
    /// In Valkey: a slot that is being imported.
    pub const SLOT_IMPORT: u8 = 243;
    pub const SLOT_INFO: u8 = 244;
    pub const FUNCTION: u8 = 245;
    pub const MODULE: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const NOTE: u8 = 250;
    pub const SIZE: u8 = 251;
    pub const EXPIRY_MS: u8 = 252;
    pub const EXPIRY: u8 = 253;
    pub const DATABASE: u8 = 254;
    pub const END: u8 = 255;
}

/// Appends a length in its shortest encoding.
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.push(length as u8),
        0x40..0x4000 => out.extend([0x40 | (length >> 8) as u8, length as u8]),
        0x4000..=0xffff_ffff => {
            out.push(0x80);
            out.extend((length as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend(length.to_be_bytes());
        }
    }
}

/// Appends an uncompressed, length-prefixed string.
pub fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_length(out, text.len() as u64);
    out.extend_from_slice(text);
}

/// Completes a payload with its footer: the RDB version, and a CRC-64 of all bytes before the checksum.
pub fn sealed(mut payload: Vec<u8>, version: u16) -> Vec<u8> {
    payload.extend(version.to_le_bytes());
    let checksum = crc64(&payload);
    payload.extend(checksum.to_le_bytes());
    payload
}
