//! Lets only one attempt of a request run, for clients that mark their retries but send no idempotency key.
//!
//! Every write of a first attempt notes its request before it runs, even in a trial that is undone. A retry first *claims* the
//! request at all shards, and fails where it is noted. Identical requests cannot be told apart, so first attempts never
//! exclude each other. A claim refuses one that arrives late, since only one can be its own.

use meridian_command::{
    EngineCommand, Protocol, ReplyError,
    wire::{self, Attempt, AttemptStep, ExecutionMode, Head},
};

use super::once::make_room;
use crate::{
    family::Outcome,
    idempotency::{IdempotencyKey, IdempotencyRecord, attempts::KEEP_MS},
    keyspace::Writer,
};

/// The keys of claims begin with it. No command of a client has this position.
const CLAIM_PREFIX: [u8; 5] = [u8::MAX, u8::MAX, u8::MAX, u8::MAX, 0];
/// The first byte of a claim's reply. A stamp might begin like the results of a split command, which a slot move joins.
const CLAIM_MARK: u8 = 0;
/// Units of work for a step of a retry.
const RETRY_WORK: u64 = 500;

/// The idempotency record of a retry that may run.
#[derive(Clone, Copy)]
struct Claim {
    retry: u64,
    /// The stamp of the first attempt that it has refused; 0 for none.
    refused: u64,
    /// A first attempt with a later stamp belongs to another request.
    stamp_max: u64,
    until_ms: u64,
}

impl Claim {
    fn key(writer: &Writer<'_>, request: u64) -> IdempotencyKey {
        IdempotencyKey::new(writer.database(), &[&CLAIM_PREFIX[..], &request.to_le_bytes()].concat())
    }

    fn of(writer: &mut Writer<'_>, request: u64) -> Option<Claim> {
        let database = writer.database();
        if writer.answers().bytes_of(database) == 0 {
            return None;
        }
        let key = Claim::key(writer, request);
        let now_ms = writer.time_ms();
        let record = writer.answers().get(&key, now_ms)?;
        let stamps = record.reply.as_deref()?.strip_prefix(&[CLAIM_MARK])?.as_chunks::<8>().0;
        let [retry, refused, stamp_max] = <[[u8; 8]; 3]>::try_from(stamps).ok()?.map(u64::from_le_bytes);
        Some(Claim { retry, refused, stamp_max, until_ms: record.until_ms })
    }

    fn record(self, since_ms: u64) -> IdempotencyRecord {
        let Claim { retry, refused, stamp_max, until_ms } = self;
        let stamps = [retry, refused, stamp_max].map(u64::to_le_bytes);
        let reply = Some([&[CLAIM_MARK], stamps.as_flattened()].concat().into());
        IdempotencyRecord { fingerprint: 0, since_ms, until_ms, protocol: Protocol::Resp2, reply }
    }

    fn keep(self, writer: &mut Writer<'_>, request: u64) {
        let record = self.record(writer.time_ms());
        writer.keep_answer(Claim::key(writer, request), record);
    }
}

/// Takes a step of an attempt. Taking it again gives the same result, because a write may be tried several times.
///
/// # Errors
/// Fails if another attempt may be applied, or there is no room for a claim.
pub(crate) fn admit(writer: &mut Writer<'_>, Attempt { request, stamp, step }: Attempt) -> Outcome {
    // A program is admitted with its writes.
    if writer.is_scratch() {
        return Ok(());
    }
    if step == AttemptStep::First && writer.admitted == Some((request, stamp)) {
        return Ok(());
    }
    let claim = Claim::of(writer, request);
    if step == AttemptStep::First {
        let is_late =
            |claim: &Claim| claim.refused == stamp || claim.refused == 0 && stamp <= claim.stamp_max;
        if let Some(claim) = claim.filter(is_late) {
            Claim { refused: stamp, ..claim }.keep(writer, request);
            return Err(ReplyError::OTHER_ATTEMPT);
        }
        writer.note_attempt(request);
        writer.admitted = Some((request, stamp));
        return Ok(());
    }
    writer.meter().note(RETRY_WORK);
    let database = writer.database();
    let now_ms = writer.time_ms();
    let is_own = claim.is_some_and(|claim| claim.retry == stamp);
    let pages = &writer.answers().attempts;
    // A retry is noted too, under the inverted hash, because its claim may be evicted.
    if pages.may_have(database, request, now_ms) || !is_own && pages.may_have(database, !request, now_ms) {
        return Err(ReplyError::OTHER_ATTEMPT);
    }
    if step != AttemptStep::Look && !is_own {
        make_room(writer)?;
        let stamp_max = if step == AttemptStep::ClaimOwn { u64::MAX } else { stamp };
        let until_ms = now_ms.saturating_add(KEEP_MS);
        Claim { retry: stamp, refused: 0, stamp_max, until_ms }.keep(writer, request);
        writer.note_attempt(!request);
    }
    Ok(())
}

/// Admits the attempts of the records that a transaction over shards prepares here.
///
/// # Errors
/// As [`admit`]. None of the records may run then.
pub(super) fn admit_all(writer: &mut Writer<'_>, records: &[u8]) -> Outcome {
    Attempt::all(records).try_for_each(|attempt| admit(writer, attempt))
}

/// The records that stand for the attempts of a program among its writes, for [`admit_all`].
pub(super) fn records_of(program: &wire::Record<'_>) -> impl Iterator<Item = Vec<u8>> {
    let inner = Attempt::all(wire::inner_batch(program).unwrap_or_default());
    program.manner.attempt.into_iter().chain(inner).map(|attempt| {
        let head = Head { command: EngineCommand::Answer, protocol: Protocol::Resp2, db_index: 0 };
        wire::record_as(head, ExecutionMode { attempt: Some(attempt), ..ExecutionMode::default() }, &[b""])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::idempotency::IdempotencyRecords;

    #[test]
    fn a_claim_that_a_slot_move_brings_again_stays_whole_with_any_stamp() {
        let name = IdempotencyKey::new(1, &CLAIM_PREFIX);
        for retry in 0..=255 {
            let record = Claim { retry, refused: 0, stamp_max: u64::MAX, until_ms: 9 }.record(1);
            let mut records = IdempotencyRecords::default();
            records.keep(name.clone(), record.clone());
            records.merge(name.clone(), record.clone(), 1);
            assert!(records.get(&name, 1) == Some(&record), "{retry}");
        }
    }
}
