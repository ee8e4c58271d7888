//! The dense HyperLogLog encoding: 6 bits per register, starting at the lowest bit of the first byte after the header.

use super::{HEADER_BYTES, REGISTERS};

const WIDTH: usize = 6;
const MASK: u16 = (1 << WIDTH) - 1;

/// The length of a dense HyperLogLog in bytes, including the header.
pub(super) const BYTES: usize = HEADER_BYTES + REGISTERS * WIDTH / 8;

/// The byte offset and bit offset at which a register starts.
fn locate(index: usize) -> (usize, usize) {
    (HEADER_BYTES + index * WIDTH / 8, index * WIDTH % 8)
}

/// Reads the two bytes that a register can span. The last register has no second byte, which reads as 0.
fn window(bytes: &[u8], at: usize) -> u16 {
    u16::from(bytes[at]) | u16::from(bytes.get(at + 1).copied().unwrap_or(0)) << 8
}

pub(super) fn get(bytes: &[u8], index: usize) -> u8 {
    let (at, shift) = locate(index);
    (window(bytes, at) >> shift & MASK) as u8
}

/// Raises a register to `value` if it is lower, and returns whether it changed.
pub(super) fn raise(bytes: &mut [u8], index: usize, value: u8) -> bool {
    if get(bytes, index) >= value {
        return false;
    }
    let (at, shift) = locate(index);
    let [low, high] = (window(bytes, at) & !(MASK << shift) | u16::from(value) << shift).to_le_bytes();
    bytes[at] = low;
    if let Some(byte) = bytes.get_mut(at + 1) {
        *byte = high;
    }
    true
}
