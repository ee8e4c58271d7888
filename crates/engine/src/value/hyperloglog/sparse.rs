//! The sparse HyperLogLog encoding: runs of equal registers, in one or two bytes per run.
//!
//! `00llllll`: up to 64 zeroes; `01llllll llllllll`: up to 16384 zeroes; `1vvvvvll`: up to 4 registers with a value
//! from 1 to 32. Lengths and values are stored minus one.

use super::{Fault, HEADER_BYTES, REGISTERS};
use crate::budget::tally;

/// The runs of an empty HyperLogLog.
pub(super) const NO_ELEMENTS: [u8; 2] = [0x7F, 0xFF];

const VALUE_MAX: u8 = 32;
const VALUES_MAX: usize = 4;
const SHORT_ZEROES_MAX: usize = 64;

/// The number of steps spent merging adjacent runs after a change, as in Redis.
const MERGE_STEPS: usize = 5;

/// Consecutive registers with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RegisterRun {
    pub(crate) len: usize,
    pub(crate) value: u8,
    /// The encoded length of the run, in bytes.
    pub(crate) bytes: usize,
}

impl RegisterRun {
    fn read(bytes: &[u8]) -> Option<RegisterRun> {
        match *bytes {
            [code, ..] if code & 0x80 != 0 => {
                Some(RegisterRun { len: usize::from(code & 3) + 1, value: (code >> 2 & 31) + 1, bytes: 1 })
            }
            [code, ..] if code & 0x40 == 0 => {
                Some(RegisterRun { len: usize::from(code) + 1, value: 0, bytes: 1 })
            }
            [code, low, ..] => Some(RegisterRun {
                len: usize::from(u16::from_be_bytes([code & 0x3F, low])) + 1,
                value: 0,
                bytes: 2,
            }),
            _ => None,
        }
    }
}

/// Writes a run, unless it is empty.
fn write(out: &mut Vec<u8>, value: u8, len: usize) {
    match (value, len) {
        (_, 0) => {}
        (0, 1..=SHORT_ZEROES_MAX) => out.push((len - 1) as u8),
        (0, _) => out.extend(((len - 1) as u16 | 0x4000).to_be_bytes()),
        (value, _) => out.push(0x80 | (value - 1) << 2 | (len - 1) as u8),
    }
}

/// Iterates over the runs until the input ends or is truncated.
pub(super) fn runs(mut bytes: &[u8]) -> impl Iterator<Item = RegisterRun> {
    std::iter::from_fn(move || {
        let run = RegisterRun::read(bytes)?;
        bytes = &bytes[run.bytes..];
        Some(run)
    })
}

/// Raises each of `registers` to at least its value in the runs.
pub(super) fn merge(bytes: &[u8], registers: &mut [u8]) -> Result<(), Fault> {
    let mut rest = registers;
    let mut read = 0;
    for run in runs(bytes) {
        let (covered, behind) = rest.split_at_mut_checked(run.len).ok_or(Fault::Corrupt)?;
        for register in covered.iter_mut() {
            *register = (*register).max(run.value);
        }
        (rest, read) = (behind, read + run.bytes);
    }
    if rest.is_empty() && read == bytes.len() { Ok(()) } else { Err(Fault::Corrupt) }
}

/// The result of raising a sparse register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Raised {
    /// The register was already at least that high.
    No,
    Yes,
    /// The register must be raised, but that requires the dense encoding: the value or the resulting size is too
    /// large.
    Full,
}

/// Raises a register to `value` if it is lower. `bytes` holds the header and the runs.
pub(super) fn raise(bytes: &mut Vec<u8>, index: usize, value: u8, bytes_max: usize) -> Result<Raised, Fault> {
    if value > VALUE_MAX {
        return Ok(Raised::Full);
    }
    let mut at = HEADER_BYTES;
    let mut first = 0;
    let mut before = HEADER_BYTES;
    let run = loop {
        let run = RegisterRun::read(&bytes[at..]).ok_or(Fault::Corrupt)?;
        if index < first + run.len {
            break run;
        }
        (before, at, first) = (at, at + run.bytes, first + run.len);
    };
    tally::charge(at / 4);
    if run.value >= value {
        return Ok(Raised::No);
    }
    let mut split = Vec::with_capacity(MERGE_STEPS);
    write(&mut split, run.value, index - first);
    write(&mut split, value, 1);
    write(&mut split, run.value, first + run.len - 1 - index);
    if split.len() > run.bytes && bytes.len() + split.len() - run.bytes > bytes_max {
        return Ok(Raised::Full);
    }
    tally::charge(10 + tally::copying(bytes.len()));
    bytes.splice(at..at + run.bytes, split);
    put_together(bytes, before);
    // Redis marks the count as stale with every change. Callers that add several elements do so once more at the end.
    super::make_stale(bytes);
    Ok(Raised::Yes)
}

/// Merges adjacent runs of the same value, to the same extent as Redis.
fn put_together(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGE_STEPS {
        let Some(run) = RegisterRun::read(&bytes[at..]) else { return };
        let next = RegisterRun::read(&bytes[at + run.bytes..]);
        match next.filter(|next| run.value > 0 && next.value == run.value) {
            Some(next) if run.len + next.len <= VALUES_MAX => {
                let mut joined = Vec::with_capacity(1);
                write(&mut joined, run.value, run.len + next.len);
                bytes.splice(at..at + 2, joined);
            }
            _ => at += run.bytes,
        }
    }
}

const _: () = assert!(REGISTERS - 1 <= 0x3FFF, "the longest run of zeroes is all registers");
