//! Encodes commands as records, which are the same bytes from proxy to shard and in the Raft log.
//!
//! A record is `length u32 | command u16 | flags u8 | db_index u8 | count u32 | (length u32, bytes)*`, little endian,
//! where `length` counts the bytes after it. A batch is a concatenation of records. Decoding never allocates by a
//! declared length, and reports a malformed record as [`Unreadable`] instead of panicking.

mod attempt;
mod call;
pub mod deferred;
mod fenced;
mod follow;
mod once;
mod program;
mod receivers;
mod replies;
mod transaction;
mod watch;

use std::fmt;

pub use attempt::{Attempt, AttemptStep};
use bytes::Bytes;
pub use call::Call;
pub use fenced::{FencePass, HELD_WHILE_CLOSED, KeyNumber, fenced, needs_token, unfenced};
pub use follow::{FollowGroup, FollowHead, FollowPosition, FollowState, REPLICATION_ID_BYTES_MAX};
use meridian_topology::Format;
pub use once::{Once, fingerprint};
pub use program::{
    CopyAllowance, KeySelection, ProgramResult, ProgramWrites, RunHead, ScanRange, memory_error,
    prefix_pattern,
};
pub use receivers::{ChannelCounts, ReceiverCounts, SubscriptionKind};
pub use replies::Replies;
use smallvec::SmallVec;
pub use transaction::{
    Decision, ParticipantReply, PrepareHead, PrepareKind, PreparePoint, TransactionId, TransactionOrder,
};
pub use watch::WatchCondition;

use crate::{Args, EngineCommand, Protocol, Route};

/// Record flag: reply in RESP3.
const RESP3: u8 = 1;
/// Record flag for [`ExecutionMode::untouched`].
const UNTOUCHED: u8 = 2;
/// Record flag for [`ExecutionMode::lenient`].
const LENIENT: u8 = 4;
/// Record flag for [`ExecutionMode::is_trial`].
const TRIAL: u8 = 8;
/// Record flag: an [`Attempt`] follows the arguments.
const ATTEMPT: u8 = 16;
/// Record flag for [`ExecutionMode::counts_receivers`].
const COUNTS_RECEIVERS: u8 = 32;
/// The offset of the flags in a record.
const FLAGS_AT: usize = 6;

/// Why this build cannot decode a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The record is truncated, or its lengths are inconsistent.
    Malformed,
    /// The record has a command id that this build does not know, presumably from a later version.
    Command(u16),
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unreadable::Malformed => f.write_str("malformed command record"),
            Unreadable::Command(number) => write!(f, "unknown command {number}"),
        }
    }
}

impl std::error::Error for Unreadable {}

/// The header of a record: the command and the context that it runs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The command to execute.
    pub command: EngineCommand,
    /// The protocol its reply is written in.
    pub protocol: Protocol,
    /// 0 to 15: the numbered database of `SELECT`.
    pub db_index: u8,
}

/// The options with which a command is executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExecutionMode {
    /// Commands do not update the LRU or LFU data of the keys that they access (`CLIENT NO-TOUCH`).
    pub untouched: bool,
    /// Accept some calls that Redis rejects and Upstash accepts, because HTTP clients are written for Upstash.
    pub lenient: bool,
    /// A script or a transaction changes nothing if it turns out to need another shard.
    pub is_trial: bool,
    /// Only [`ExecutionMode::finish`] encodes it.
    pub attempt: Option<Attempt>,
    /// The sender counts the receivers of a script's messages if the shard asks for that.
    pub counts_receivers: bool,
}

impl ExecutionMode {
    /// Sets the flags for this mode in an encoded record.
    pub fn note(self, record: &mut [u8]) {
        if let Some(flags) = record.get_mut(FLAGS_AT) {
            *flags |= if self.untouched { UNTOUCHED } else { 0 }
                | if self.lenient { LENIENT } else { 0 }
                | if self.is_trial { TRIAL } else { 0 }
                | if self.counts_receivers { COUNTS_RECEIVERS } else { 0 };
        }
    }

    #[inline]
    fn of(flags: u8) -> ExecutionMode {
        ExecutionMode {
            untouched: flags & UNTOUCHED != 0,
            lenient: flags & LENIENT != 0,
            is_trial: flags & TRIAL != 0,
            attempt: None,
            counts_receivers: flags & COUNTS_RECEIVERS != 0,
        }
    }
}

/// Encodes a command that the cluster itself issues, with RESP2 and numbered database 0.
pub fn record(command: EngineCommand, args: &[&[u8]]) -> Bytes {
    record_as(Head { command, protocol: Protocol::Resp2, db_index: 0 }, ExecutionMode::default(), args).into()
}

/// Encodes one record.
pub fn record_as(head: Head, manner: ExecutionMode, args: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::new();
    encode(&mut record, head, args.iter().copied());
    manner.finish(&mut record, 0);
    record
}

/// Appends one record.
pub fn encode<'a>(buffer: &mut Vec<u8>, head: Head, args: impl ExactSizeIterator<Item = &'a [u8]> + Clone) {
    let body: usize = args.clone().map(|arg| arg.len() + 4).sum::<usize>() + 8;
    buffer.reserve(body + 4);
    let mut start = [0; 12];
    start[..4].copy_from_slice(&(body as u32).to_le_bytes());
    start[4..FLAGS_AT].copy_from_slice(&head.command.id().to_le_bytes());
    start[FLAGS_AT] = if head.protocol == Protocol::Resp3 { RESP3 } else { 0 };
    start[7] = head.db_index;
    start[8..].copy_from_slice(&(args.len() as u32).to_le_bytes());
    buffer.extend_from_slice(&start);
    for arg in args {
        buffer.extend_from_slice(&(arg.len() as u32).to_le_bytes());
        buffer.extend_from_slice(arg);
    }
}

/// Wraps the last record of `buffer`, which begins at `start`, with an idempotency key, so that it is executed only
/// once within `keep_ms` milliseconds.
pub fn put_under_key(buffer: &mut Vec<u8>, start: usize, key: &[u8], keep_ms: u64) {
    Once { key, keep_ms, whole: None }.put(buffer, start);
}

/// Unwraps a record that [`put_under_key`] or [`fenced()`] has wrapped. Returns any other record unchanged.
#[inline]
pub fn without_key(record: Record<'_>) -> Record<'_> {
    if let Some((_, inner)) = unfenced(&record) {
        return inner;
    }
    if record.head.command != EngineCommand::ExecuteOnce {
        return record;
    }
    let inner = record.parts.get(2).copied().and_then(|inner| Records::new(inner).next()?.ok());
    inner.unwrap_or(record)
}

/// One record, its arguments borrowed from the batch.
#[derive(Clone, Debug)]
pub struct Record<'a> {
    pub head: Head,
    pub manner: ExecutionMode,
    parts: SmallVec<&'a [u8], 8>,
    /// The whole record as it was encoded, length included.
    pub bytes: &'a [u8],
}

impl<'a> Record<'a> {
    /// A record of decoded arguments. Its [`Record::bytes`] are empty.
    pub fn of(head: Head, args: &[&'a [u8]]) -> Record<'a> {
        Record { head, manner: ExecutionMode::default(), parts: args.into(), bytes: &[] }
    }

    /// The arguments, without the command name.
    #[inline]
    pub fn args(&self) -> Args<'_> {
        Args::new(&self.parts)
    }
}

/// Iterates over the commands of a batch without decoding their arguments. Stops at the first malformed record.
pub fn commands(batch: &[u8]) -> impl Iterator<Item = EngineCommand> {
    let mut rest = batch;
    std::iter::from_fn(move || {
        let length = take_u32(&mut rest)? as usize;
        let (body, after) = rest.split_at_checked(length)?;
        rest = after;
        EngineCommand::from_id(u16::from_le_bytes(*body.first_chunk()?))
    })
}

/// Whether a record of a batch has an idempotency key.
pub fn has_idempotency_key(batch: &[u8]) -> bool {
    commands(batch).any(|command| command == EngineCommand::ExecuteOnce)
}

/// Whether a record of a batch is a transaction with an idempotency key. Only a program can run such a batch.
pub fn has_keyed_transaction(batch: &[u8]) -> bool {
    has_idempotency_key(batch)
        && Records::new(batch)
            .flatten()
            .any(|record| without_key(record).head.command == EngineCommand::ExecuteAll)
}

/// Whether a record of a batch is a script, with or without an idempotency key.
pub fn has_script(batch: &[u8]) -> bool {
    let is_script = |command: EngineCommand| command.spec().route == Route::Script;
    commands(batch).any(is_script)
        || has_idempotency_key(batch)
            && Records::new(batch).flatten().any(|record| is_script(without_key(record).head.command))
}

/// Bytes of the first `count` records of a batch, or of all that are well-formed.
#[inline]
pub fn bytes_of_first(batch: &[u8], count: u32) -> usize {
    let mut rest = batch;
    for _ in 0..count {
        let mut next = rest;
        let Some(behind) = take_u32(&mut next).and_then(|length| next.get(length as usize..)) else { break };
        rest = behind;
    }
    batch.len() - rest.len()
}

/// Whether the second argument of a command is a batch of records.
fn has_inner_records(command: EngineCommand) -> bool {
    use EngineCommand as C;
    matches!(command, C::ExecuteAll | C::TxPrepare | C::TxVersion | C::TxFirst)
}

/// The batch of records that a command wraps, if it has one.
pub fn inner_batch<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    let place = match record.head.command {
        command if has_inner_records(command) => 1,
        EngineCommand::ExecuteOnce => 2,
        _ => return None,
    };
    record.parts.get(place).copied()
}

/// The first cluster format whose replicas know all commands of a batch, including nested ones.
pub fn format(batch: &[u8]) -> Format {
    let formats = Records::new(batch).flatten().map(|record| {
        record.head.command.spec().format.raised_to(inner_batch(&record).map_or(Format::FIRST, format))
    });
    formats.fold(Format::FIRST, Format::raised_to)
}

/// The number of arguments before the keys in a script's record: the slots, the script and `numkeys`.
const BEFORE_SCRIPT_KEYS: u32 = 3;

/// Iterates over the numbered database and the first argument of each command of a batch, which is usually its first
/// key. For scripts, it yields the argument after `numkeys`. Skips commands without such an argument, and stops at the
/// first malformed record.
pub fn first_keys(batch: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = batch;
    let next = move || {
        let length = take_u32(&mut rest)? as usize;
        let (body, after) = rest.split_at_checked(length)?;
        rest = after;
        let ([id @ .., _, db_index], mut args) = body.split_first_chunk::<4>()?;
        let command = EngineCommand::from_id(u16::from_le_bytes(*id))?;
        let before = if command.spec().route == Route::Script { BEFORE_SCRIPT_KEYS } else { 0 };
        if take_u32(&mut args)? <= before {
            return Some(None);
        }
        for _ in 0..before {
            let length = take_u32(&mut args)? as usize;
            args = args.get(length..)?;
        }
        let length = take_u32(&mut args)? as usize;
        Some(Some((*db_index, args.get(..length)?)))
    };
    std::iter::from_fn(next).flatten()
}

/// Iterates over the records of a batch. After an error it yields nothing more.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    /// Reads the records that `batch` holds.
    pub fn new(batch: &'a [u8]) -> Records<'a> {
        Records { rest: batch }
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, Unreadable>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let before = self.rest;
        let record = decode(&mut self.rest).ok_or_else(|| why(before));
        if record.is_err() {
            self.rest = &[];
        }
        Some(record)
    }
}

#[inline]
fn decode<'a>(rest: &mut &'a [u8]) -> Option<Record<'a>> {
    let whole = *rest;
    let length = take_u32(rest)? as usize;
    let (mut body, after) = rest.split_at_checked(length)?;
    *rest = after;
    let (head, tail) = body.split_first_chunk::<4>()?;
    body = tail;
    let command = EngineCommand::from_id(u16::from_le_bytes([head[0], head[1]]))?;
    let protocol = if head[2] & RESP3 != 0 { Protocol::Resp3 } else { Protocol::Resp2 };
    let count = take_u32(&mut body)?;
    let mut parts = SmallVec::new();
    for _ in 0..count {
        let length = take_u32(&mut body)? as usize;
        let (arg, tail) = body.split_at_checked(length)?;
        body = tail;
        parts.push(arg);
    }
    let bytes = &whole[..4 + length];
    let mut manner = ExecutionMode::of(head[2]);
    if head[2] & ATTEMPT != 0 {
        manner.attempt = Some(Attempt::decode(std::mem::take(&mut body))?);
    }
    let head = Head { command, protocol, db_index: head[3] };
    body.is_empty().then_some(Record { head, manner, parts, bytes })
}

/// Determines why the first record of a batch cannot be decoded.
#[cold]
fn why(mut batch: &[u8]) -> Unreadable {
    let id = take_u32(&mut batch).and_then(|_| batch.first_chunk()).map(|id| u16::from_le_bytes(*id));
    match id {
        Some(id) if EngineCommand::from_id(id).is_none() => Unreadable::Command(id),
        _ => Unreadable::Malformed,
    }
}

#[inline]
pub(crate) fn take_u32(rest: &mut &[u8]) -> Option<u32> {
    let (head, tail) = rest.split_first_chunk::<4>()?;
    *rest = tail;
    Some(u32::from_le_bytes(*head))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_under_a_key_is_found_again() {
        let head = Head { command: EngineCommand::Set, protocol: Protocol::Resp3, db_index: 3 };
        let mut batch = Vec::new();
        encode(&mut batch, head, [&b"key"[..], b"value"].into_iter());
        let start = batch.len();
        encode(&mut batch, head, [&b"k"[..]].into_iter());
        put_under_key(&mut batch, start, b"its key", 5);
        let records: Vec<_> = Records::new(&batch).map(|record| record.expect("well formed")).collect();
        assert_eq!(records[1].head, Head { command: EngineCommand::ExecuteOnce, ..head });
        assert_eq!(records[1].args().as_slice()[..2], [&b"its key"[..], &5_u64.to_le_bytes()]);
        assert_eq!(without_key(records[1].clone()).args().as_slice(), [&b"k"[..]]);
        assert_eq!(without_key(records[0].clone()).args().as_slice(), [&b"key"[..], b"value"]);
    }

    #[test]
    fn the_newest_command_determines_the_format_of_a_batch() {
        let batch = |command, args: &[&[u8]]| {
            let mut batch = Vec::new();
            let head = Head { command, protocol: Protocol::Resp2, db_index: 0 };
            encode(&mut batch, head, args.iter().copied());
            batch
        };
        let old = batch(EngineCommand::Get, &[b"k"]);
        let new = batch(EngineCommand::Arget, &[b"k", b"0"]);
        let newest = EngineCommand::Arget.spec().format;
        assert_eq!(
            [format(b""), format(&old), format(&[&old[..], &new].concat())],
            [Format::FIRST, Format::FIRST, newest]
        );
        assert_eq!(format(&batch(EngineCommand::ExecuteAll, &[b"", &new])), newest);
        assert_eq!(format(&batch(EngineCommand::ExecuteOnce, &[b"key", b"", &old])), Format::from(3));
        assert_eq!(format(&batch(EngineCommand::ExecuteOnce, &[b"key", b"", &new])), newest);
    }

    #[test]
    fn a_batch_reads_back_and_a_cut_one_is_malformed() {
        let head = Head { command: EngineCommand::Set, protocol: Protocol::Resp3, db_index: 3 };
        let mut batch = Vec::new();
        encode(&mut batch, head, [&b"key"[..], b"value"].into_iter());
        let second = batch.len();
        encode(&mut batch, head, [&b"k"[..]].into_iter());
        let manner = ExecutionMode {
            untouched: true,
            lenient: true,
            is_trial: true,
            counts_receivers: true,
            attempt: None,
        };
        manner.note(&mut batch[second..]);
        encode(&mut batch, head, [].into_iter());
        let first: Vec<_> = first_keys(&batch).collect();
        assert_eq!(first, [(3, &b"key"[..]), (3, b"k")]);
        let mut scripts = Vec::new();
        for words in [&["0-9", "return 1", "0"][..], &["0-9", "return 1", "1", "its key", "word"]] {
            let head = Head { command: EngineCommand::Eval, ..head };
            encode(&mut scripts, head, words.iter().map(|word| word.as_bytes()));
        }
        assert_eq!(first_keys(&scripts).collect::<Vec<_>>(), [(3, &b"its key"[..])]);
        let records: Vec<_> = Records::new(&batch).map(|record| record.expect("well formed")).collect();
        assert_eq!(records.len(), 3);
        assert_eq!((records[0].head, records[1].head), (head, head));
        assert_eq!((records[0].manner, records[1].manner), (ExecutionMode::default(), manner));
        assert_eq!(records[0].args().as_slice(), [&b"key"[..], b"value"]);
        for cut in 1..batch.len() {
            assert!(first_keys(&batch[..cut]).count() <= 2, "cut at {cut}");
            let whole = Records::new(&batch[..cut]).filter(Result::is_ok).count();
            assert!(whole <= 2, "cut at {cut}");
        }
        drop(records);
        batch[4..6].copy_from_slice(&60_000_u16.to_le_bytes());
        let unknown = Records::new(&batch).next().expect("a record");
        assert_eq!(unknown.map(|record| record.head), Err(Unreadable::Command(60_000)));
    }
}
