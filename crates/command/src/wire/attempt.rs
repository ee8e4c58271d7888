//! Encodes the *attempt* that a record belongs to: one transmission of a request whose client marks its retries.
//!
//! It follows the record's arguments, as `request u64 | stamp u64 | step u8`, if the record has the flag [`ATTEMPT`]. So
//! it stays with its command in a batch, a transaction and a redirect, which a wrapper would not.

use super::{ATTEMPT, ExecutionMode, FLAGS_AT, take_u32};

/// The size of an encoded attempt.
const BYTES: usize = 17;
/// The low bits of a stamp, which are random.
const RANDOM_BITS: u32 = 20;

/// What an attempt asks of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptStep {
    /// Remember that the first attempt may be applied, or refuse it if a retry has taken its place.
    First,
    /// Fail if an earlier attempt may have been applied.
    Look,
    /// Like [`AttemptStep::Look`], and take the place of a first attempt that had reached a proxy before this retry.
    Claim,
    /// Like [`AttemptStep::Claim`], however late the first attempt arrives: no other client sends this request.
    ClaimOwn,
}

/// One transmission of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// A hash of the request. All its attempts have the same, and so have identical requests.
    pub request: u64,
    /// Tells the attempts apart, and orders them by their arrival at a proxy.
    pub stamp: u64,
    pub step: AttemptStep,
}

impl Attempt {
    /// The stamp of an attempt that has arrived at this Unix time.
    pub fn stamp(time_ms: u64, random: u64) -> u64 {
        time_ms << RANDOM_BITS | random >> (u64::BITS - RANDOM_BITS)
    }

    /// The attempts of the records of a batch, without those of nested ones. Consecutive records yield a common one once.
    pub fn all(batch: &[u8]) -> impl Iterator<Item = Attempt> {
        let mut rest = batch;
        let bodies = std::iter::from_fn(move || {
            let length = take_u32(&mut rest)? as usize;
            rest.split_off(..length)
        });
        let is_marked = |body: &&[u8]| body.get(FLAGS_AT - 4).is_some_and(|flags| flags & ATTEMPT != 0);
        let mut last = None;
        bodies
            .filter(is_marked)
            .filter_map(|body| Attempt::decode(body.last_chunk::<BYTES>()?))
            .filter(move |attempt| last.replace(*attempt) != Some(*attempt))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Attempt> {
        let (request, rest) = bytes.split_first_chunk()?;
        let (stamp, rest) = rest.split_first_chunk()?;
        let step = match rest {
            [0] => AttemptStep::First,
            [1] => AttemptStep::Look,
            [2] => AttemptStep::Claim,
            [3] => AttemptStep::ClaimOwn,
            _ => return None,
        };
        Some(Attempt { request: u64::from_le_bytes(*request), stamp: u64::from_le_bytes(*stamp), step })
    }

    fn append(self, buffer: &mut Vec<u8>, start: usize) {
        let mut bytes = [self.step as u8; BYTES];
        bytes[..8].copy_from_slice(&self.request.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.stamp.to_le_bytes());
        buffer.extend_from_slice(&bytes);
        let record = &mut buffer[start..];
        let length = (record.len() - 4) as u32;
        record[..4].copy_from_slice(&length.to_le_bytes());
        record[FLAGS_AT] |= ATTEMPT;
    }
}

impl ExecutionMode {
    /// Like [`ExecutionMode::note`] for the last record of `buffer`, which begins at `start`, and appends the attempt to it.
    #[inline]
    pub fn finish(self, buffer: &mut Vec<u8>, start: usize) {
        self.note(&mut buffer[start..]);
        if let Some(attempt) = self.attempt {
            attempt.append(buffer, start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        EngineCommand, Protocol,
        wire::{Head, Records, record, record_as},
    };

    #[test]
    fn an_attempt_stays_with_its_record() {
        let head = Head { command: EngineCommand::Incr, protocol: Protocol::Resp2, db_index: 0 };
        for step in [AttemptStep::First, AttemptStep::Look, AttemptStep::Claim, AttemptStep::ClaimOwn] {
            let attempt = Attempt { request: 1, stamp: Attempt::stamp(2, u64::MAX), step };
            let manner = ExecutionMode { attempt: Some(attempt), ..ExecutionMode::default() };
            let marked = record_as(head, manner, &[b"key"]);
            let batch = [&marked[..], &record(EngineCommand::Get, &[b"key"]), &marked].concat();
            let records: Vec<_> = Records::new(&batch).map(|record| record.expect("well formed")).collect();
            let attempts: Vec<_> = records.iter().map(|record| record.manner.attempt).collect();
            assert_eq!(attempts, [Some(attempt), None, Some(attempt)]);
            assert_eq!((records[0].args().as_slice(), records[0].bytes), (&[&b"key"[..]][..], &marked[..]));
            assert_eq!(Attempt::all(&batch).collect::<Vec<_>>(), [attempt]);
        }
        assert!(Attempt::stamp(2, u64::MAX) < Attempt::stamp(3, 0));
    }
}
