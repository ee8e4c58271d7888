//! Reads the compressed bitmaps of Redis 8.12 as strings.

use roaring::RoaringTreemap;

use super::{
    Corrupt,
    input::{Input, UNPACKED_MAX},
};

/// Reads the length in bytes, and then the offsets of the set bits as a 64-bit Roaring bitmap in its portable format.
pub(super) fn read(input: &mut Input<'_>) -> Result<Vec<u8>, Corrupt> {
    let length = input.length()?;
    let bytes = usize::try_from(length)
        .ok()
        .filter(|bytes| *bytes <= UNPACKED_MAX)
        .ok_or(Corrupt::LongBitmap(length))?;
    let portable = input.text()?;
    input.charge(portable.len() / 8, bytes + portable.len())?;
    let mut rest = &portable[..];
    let offsets = RoaringTreemap::deserialize_from(&mut rest).map_err(|_| Corrupt::Value)?;
    if !rest.is_empty() || offsets.max().is_some_and(|last| last / 8 >= length) {
        return Err(Corrupt::Value);
    }
    let mut string = vec![0; bytes];
    // Below 512 MB, all offsets have 32 bits.
    for (_, low) in offsets.bitmaps() {
        let mut runs = low.iter();
        while let Some(run) = runs.next_range() {
            input.spend(1)?;
            set_bits(&mut string, *run.start() as usize, *run.end() as usize);
        }
    }
    Ok(string)
}

/// Sets the bits from `first` to `last`. Bit 0 is the highest of the first byte.
fn set_bits(string: &mut [u8], first: usize, last: usize) {
    let head = 0xff >> (first % 8);
    let tail = 0xff << (7 - last % 8);
    match &mut string[first / 8..=last / 8] {
        [only] => *only |= head & tail,
        [start, middle @ .., end] => {
            *start |= head;
            middle.fill(0xff);
            *end |= tail;
        }
        [] => {}
    }
}
