//! BITFIELD and BITFIELD_RO: integers of any width inside a string.

mod integer;

use integer::{FieldType, Overflow};
use meridian_command::{Args, ReplyError, ReplyWriter};
use smallvec::SmallVec;

use super::{
    bits, field_offset,
    write::{bytes_of, change},
};
use crate::{
    family::{Outcome, integer as integer_argument},
    keyspace::{Reader, Writer},
    settings::EngineSettings,
};

/// One operation on one field.
#[derive(Clone, Copy, Debug)]
struct FieldOperation {
    kind: FieldType,
    offset: u64,
    action: Action,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

type Operations = SmallVec<FieldOperation, 8>;

/// The result of each operation; `None` for one that `OVERFLOW FAIL` rejected.
type Answers = SmallVec<Option<i64>, 8>;

pub(crate) fn bitfield(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let operations = parse(writer.settings(), args.from(1))?;
    let key = writer.key(&args[0]);
    let writes = operations.iter().filter(|operation| operation.writes());
    let written: SmallVec<_, 8> = writes.map(|write| bytes_of(write.offset, write.last_bit())).collect();
    let answers = if written.is_empty() {
        writer.tell_if_missing(key);
        get_all(writer.string(key)?.unwrap_or_default(), &operations)
    } else {
        change(writer, key, &written, |string| execute_all(string, &operations))?
    };
    write_answers(&answers, reply);
    Ok(())
}

pub(crate) fn bitfield_ro(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let operations = parse(reader.settings(), args.from(1))?;
    if operations.iter().any(FieldOperation::writes) {
        return Err(ReplyError::BITFIELD_RO);
    }
    let string = reader.string(&args[0])?.unwrap_or_default();
    write_answers(&get_all(string, &operations), reply);
    Ok(())
}

fn parse(settings: &EngineSettings, args: Args<'_>) -> Result<Operations, ReplyError> {
    let mut operations = Operations::new();
    let mut overflow = Overflow::Wrap;
    let mut rest = args.as_slice();
    while let [name, after @ ..] = rest {
        let is = |known: &[u8]| name.eq_ignore_ascii_case(known);
        rest = match after {
            [kind, offset, after @ ..] if is(b"GET") => {
                operations.push(FieldOperation::parse(settings, kind, offset, || Ok(Action::Get))?);
                after
            }
            [kind, offset, value, after @ ..] if is(b"SET") => {
                let set = |value| Action::Set(value, overflow);
                operations.push(FieldOperation::parse(settings, kind, offset, || {
                    integer_argument(value).map(set)
                })?);
                after
            }
            [kind, offset, value, after @ ..] if is(b"INCRBY") => {
                let add = |value| Action::Add(value, overflow);
                operations.push(FieldOperation::parse(settings, kind, offset, || {
                    integer_argument(value).map(add)
                })?);
                after
            }
            [name, after @ ..] if is(b"OVERFLOW") => {
                overflow = Overflow::parse(name)?;
                after
            }
            _ => return Err(ReplyError::SYNTAX),
        };
    }
    Ok(operations)
}

impl FieldOperation {
    /// Parses the arguments in Redis' order (type, offset, value), so that the same error is reported first.
    fn parse(
        settings: &EngineSettings,
        kind: &[u8],
        offset: &[u8],
        action: impl FnOnce() -> Result<Action, ReplyError>,
    ) -> Result<FieldOperation, ReplyError> {
        let kind = FieldType::parse(kind).ok_or(ReplyError::BITFIELD_TYPE)?;
        let offset = field_offset(settings, offset, kind.width)?;
        Ok(FieldOperation { kind, offset, action: action()? })
    }

    fn writes(&self) -> bool {
        !matches!(self.action, Action::Get)
    }

    fn last_bit(&self) -> u64 {
        self.offset + u64::from(self.kind.width) - 1
    }

    fn get(&self, string: &[u8]) -> i64 {
        self.kind.extend(bits::field(string, self.offset, self.kind.width))
    }

    /// Executes the operation. Returns its result, and whether it changed the field.
    fn execute(&self, string: &mut [u8]) -> (Option<i64>, bool) {
        let old = self.get(string);
        let new = match self.action {
            Action::Get => return (Some(old), false),
            Action::Set(value, overflow) => self.kind.fit(value, overflow),
            Action::Add(value, overflow) => self.kind.add(old, value, overflow),
        };
        let Some(new) = new else { return (None, false) };
        bits::set_field(string, self.offset, self.kind.width, new as u64);
        let answer = if matches!(self.action, Action::Set(..)) { old } else { new };
        (Some(answer), old != new)
    }
}

fn get_all(string: &[u8], operations: &Operations) -> Answers {
    operations.iter().map(|operation| Some(operation.get(string))).collect()
}

fn execute_all(string: &mut [u8], operations: &Operations) -> (Answers, bool) {
    let mut any_changed = false;
    let mut execute = |operation: &FieldOperation| {
        let (answer, changed) = operation.execute(string);
        any_changed |= changed;
        answer
    };
    (operations.iter().map(&mut execute).collect(), any_changed)
}

fn write_answers(answers: &Answers, reply: &mut ReplyWriter<'_>) {
    reply.array(answers.len());
    for answer in answers {
        match answer {
            Some(value) => reply.integer(*value),
            None => reply.null(),
        }
    }
}
