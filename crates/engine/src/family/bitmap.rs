//! Commands that treat a string as an array of bits. Bit 0 is the most significant bit of the first byte.

mod bits;
pub(crate) mod field;
mod range;
pub(crate) mod read;
pub(crate) mod write;

use meridian_command::{ReplyError, number::parse_i64};

use super::string::longest_string;
use crate::settings::EngineSettings;

/// Parses a bit offset, which must lie within the maximum string length.
fn bit_offset(settings: &EngineSettings, text: &[u8]) -> Result<u64, ReplyError> {
    checked_offset(settings, parse_i64(text))
}

/// Parses a BITFIELD offset: a bit offset, or `#n` for the offset of the n-th field of `width` bits.
fn field_offset(settings: &EngineSettings, text: &[u8], width: u32) -> Result<u64, ReplyError> {
    match text {
        [b'#', index @ ..] => {
            checked_offset(settings, parse_i64(index).and_then(|index| index.checked_mul(width.into())))
        }
        offset => bit_offset(settings, offset),
    }
}

fn checked_offset(settings: &EngineSettings, offset: Option<i64>) -> Result<u64, ReplyError> {
    let offset = offset.and_then(|offset| u64::try_from(offset).ok());
    offset.filter(|offset| offset / 8 < longest_string(settings) as u64).ok_or(ReplyError::BIT_OFFSET)
}
