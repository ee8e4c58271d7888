//! Conditions on a string's value or digest, for DELEX, DELIFEQ and SET, and the DIGEST command.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    budget::tally,
    effect::EventClass,
    family::Outcome,
    keyspace::{Key, Reader, Writer},
};

/// How many hexadecimal digits a digest has.
const DIGEST_DIGITS: usize = 16;

/// Whether a condition compares the value itself or its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    /// `IFEQ`, `IFNE`.
    Value,
    /// `IFDEQ`, `IFDNE`.
    Digest,
}

/// A condition that a string, or its digest, must equal a given text or differ from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValueCondition<'a> {
    by: By,
    equal: bool,
    text: &'a [u8],
}

impl<'a> ValueCondition<'a> {
    /// Builds a comparison from an option name and its argument. Returns `None` if the option is not a comparison.
    pub(super) fn of(option: &[u8], text: &'a [u8]) -> Option<ValueCondition<'a>> {
        const NAMES: [(&[u8], By, bool); 4] = [
            (b"IFEQ", By::Value, true),
            (b"IFNE", By::Value, false),
            (b"IFDEQ", By::Digest, true),
            (b"IFDNE", By::Digest, false),
        ];
        let found = NAMES.iter().find(|(name, ..)| name.eq_ignore_ascii_case(option));
        found.map(|(_, by, equal)| ValueCondition { by: *by, equal: *equal, text })
    }

    /// Whether both comparisons use the same option, regardless of their arguments.
    pub(super) fn is_like(self, other: ValueCondition<'_>) -> bool {
        self.by == other.by && self.equal == other.equal
    }

    /// Whether the condition holds for a missing key.
    pub(super) fn holds_without(self) -> bool {
        !self.equal
    }

    /// Whether the condition holds for a value. Fails if the given digest has the wrong length.
    pub(super) fn holds(self, value: &[u8]) -> Result<bool, ReplyError> {
        let same = match self.by {
            By::Value => value == self.text,
            By::Digest if self.text.len() != DIGEST_DIGITS => return Err(ReplyError::DIGEST_LENGTH),
            By::Digest => digest_of(value).as_bytes().eq_ignore_ascii_case(self.text),
        };
        Ok(same == self.equal)
    }
}

/// Returns the 64-bit XXH3 hash of a value in hexadecimal.
fn digest_of(value: &[u8]) -> String {
    tally::charge(value.len() / 64);
    format!("{:016x}", xxh3_64(value))
}

pub(crate) fn digest(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let digest = reader.string(&args[0])?.map(digest_of);
    reply.bulk_or_null(digest.as_deref().map(str::as_bytes));
    Ok(())
}

pub(crate) fn delex(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let condition = match *args.as_slice() {
        [_] => None,
        [_, option, text] => Some((option, text)),
        _ => return Err(ReplyError::wrong_arity(EngineCommand::Delex.spec())),
    };
    let deletes = match condition {
        None => true,
        Some((option, text)) => holds_for(writer, key, option, text)?,
    };
    delete_if(writer, key, deletes, reply);
    Ok(())
}

pub(crate) fn delifeq(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let deletes = writer.string(key)? == Some(&args[1]);
    delete_if(writer, key, deletes, reply);
    Ok(())
}

fn delete_if(writer: &mut Writer<'_>, key: Key<'_>, deletes: bool, reply: &mut ReplyWriter<'_>) {
    let deleted = deletes && writer.delete(key);
    if deleted {
        writer.event(EventClass::Generic, "del", key);
    }
    reply.integer(i64::from(deleted));
}

fn holds_for(writer: &mut Writer<'_>, key: Key<'_>, option: &[u8], text: &[u8]) -> Result<bool, ReplyError> {
    match writer.string(key) {
        Err(_) => Err(ReplyError::DELEX_NO_STRING),
        Ok(None) => Ok(false),
        Ok(Some(value)) => ValueCondition::of(option, text).ok_or(ReplyError::DELEX_CONDITION)?.holds(value),
    }
}
