//! PFSELFTEST: checks that the sparse and dense encodings agree, and that they estimate within the expected error.

use meridian_command::{Args, ReplyError, ReplyWriter};

use crate::{
    family::Outcome,
    keyspace::Reader,
    value::hyperloglog::{Fault, HyperLogLog, Registers, count},
};

const ELEMENTS: u64 = 20_000;

/// The tolerated relative error is 1 / `PARTS`: about four times the standard error of 1.04 / sqrt(16384).
const PARTS: u64 = 30;

pub(crate) fn pfselftest(_: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    match counts_well() {
        Ok(true) => reply.ok(),
        Ok(false) | Err(_) => return Err(ReplyError::PFSELFTEST_FAILED),
    }
    Ok(())
}

fn counts_well() -> Result<bool, Fault> {
    let mut sparse = HyperLogLog::new(usize::MAX);
    let mut dense = HyperLogLog::new(0);
    dense.make_dense()?;
    for number in 1..=ELEMENTS {
        let element = number.to_le_bytes();
        if sparse.add(&element)? != dense.add(&element)? {
            return Ok(false);
        }
        if number.is_power_of_two() || number == ELEMENTS {
            sparse.make_stale();
            dense.make_stale();
            let one = count(sparse.bytes())?;
            let other = count(dense.bytes())?;
            if one != other || one.abs_diff(number) > number / PARTS + 1 {
                return Ok(false);
            }
        }
    }
    let mut one = Registers::default();
    let mut other = Registers::default();
    one.merge(sparse.bytes())?;
    other.merge(dense.bytes())?;
    Ok(one.iter().eq(other.iter()))
}
