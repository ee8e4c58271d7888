//! Commands for the expiry of hash fields: HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT, HTTL, HPTTL, HEXPIRETIME,
//! HPEXPIRETIME, HPERSIST. Each replies with an array of one integer per field.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, number::parse_i64};

use super::{afford_rewrite, exists, options::in_order, record::record_fields};
use crate::{
    effect::EventClass,
    family::{Outcome, integer},
    keyspace::{Key, Reader, Writer},
    real_time::ShardTime,
    value::{FIELD_EXPIRY_MAX_MS, Hash},
};

/// The reply code for a missing field. The following codes mean: no expiry, condition not met, expiry changed, and
/// field deleted because the time is in the past.
const ABSENT: i64 = -2;
const NO_EXPIRY: i64 = -1;
const NOT_MET: i64 = 0;
const DONE: i64 = 1;
const DELETED: i64 = 2;

/// The unit of a command's time value, and whether it is relative to the current time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measure {
    pub(super) unit_ms: i64,
    pub(super) relative: bool,
}

impl Measure {
    /// Parses a time argument, and converts it to the shard's time in milliseconds.
    pub(super) fn at_ms(
        self,
        text: &[u8],
        time: ShardTime,
        command: EngineCommand,
    ) -> Result<u64, ReplyError> {
        let invalid = || ReplyError::invalid_expire(command.spec());
        let number = integer(text)?;
        if number < 0 {
            return Err(ReplyError::EXPIRE_NEGATIVE);
        }
        let at_ms = number.checked_mul(self.unit_ms).and_then(|ms| time.at_ms(ms, self.relative));
        let at_ms = at_ms.and_then(|at_ms| u64::try_from(at_ms).ok());
        at_ms.filter(|at_ms| *at_ms <= FIELD_EXPIRY_MAX_MS).ok_or_else(invalid)
    }
}

/// The NX, XX, GT or LT condition for setting a field's expiry.
#[derive(Clone, Copy, Debug)]
enum ExpireCondition {
    Always,
    WithoutExpiry,
    WithExpiry,
    Greater,
    Less,
}

impl ExpireCondition {
    fn of(option: &[u8]) -> Option<ExpireCondition> {
        let named = [
            (&b"NX"[..], ExpireCondition::WithoutExpiry),
            (b"XX", ExpireCondition::WithExpiry),
            (b"GT", ExpireCondition::Greater),
            (b"LT", ExpireCondition::Less),
        ];
        let found = named.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(option));
        found.map(|(_, condition)| condition)
    }

    /// Whether the condition allows replacing the expiry `old` by `new`. For GT and LT, no expiry counts as infinite.
    fn holds(self, old: Option<u64>, new: u64) -> bool {
        match self {
            ExpireCondition::Always => true,
            ExpireCondition::WithoutExpiry => old.is_none(),
            ExpireCondition::WithExpiry => old.is_some(),
            ExpireCondition::Greater => old.is_some_and(|old| new > old),
            ExpireCondition::Less => old.is_none_or(|old| new < old),
        }
    }
}

/// Parses `FIELDS numfields field ...`. Fails with `not_positive` if `numfields` is not a positive integer.
pub(super) fn fields<'a>(args: Args<'a>, not_positive: ReplyError) -> Result<Args<'a>, ReplyError> {
    let [keyword, count, fields @ ..] = args.as_slice() else { return Err(ReplyError::FIELDS_MISSING) };
    if !keyword.eq_ignore_ascii_case(b"FIELDS") {
        return Err(ReplyError::FIELDS_MISSING);
    }
    let count = parse_i64(count).filter(|count| *count > 0).ok_or(not_positive)?;
    if usize::try_from(count).ok() != Some(fields.len()) {
        return Err(ReplyError::NUMFIELDS_MISMATCH);
    }
    Ok(Args::new(fields))
}

pub(crate) fn hexpire(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    set(writer, args, reply, Measure { unit_ms: 1000, relative: true }, EngineCommand::Hexpire)
}

pub(crate) fn hpexpire(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    set(writer, args, reply, Measure { unit_ms: 1, relative: true }, EngineCommand::Hpexpire)
}

pub(crate) fn hexpireat(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    set(writer, args, reply, Measure { unit_ms: 1000, relative: false }, EngineCommand::Hexpireat)
}

pub(crate) fn hpexpireat(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    set(writer, args, reply, Measure { unit_ms: 1, relative: false }, EngineCommand::Hpexpireat)
}

fn set(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    measure: Measure,
    command: EngineCommand,
) -> Outcome {
    let key = writer.key(&args[0]);
    let now_ms = writer.expired_ms();
    exists(writer, key)?;
    let at_ms = measure.at_ms(&args[1], writer.time(), command)?;
    let ordered = in_order(args.from(2), command, reply)?;
    let condition = ordered.first().and_then(|option| ExpireCondition::of(option));
    let rest = Args::new(&ordered).from(usize::from(condition.is_some()));
    let names = fields(rest, ReplyError::NUMFIELDS_NOT_POSITIVE)?;
    let condition = condition.unwrap_or(ExpireCondition::Always);
    afford_rewrite(writer, key, names);
    let answers = writer.change_if(key, |hash: &mut Hash, settings| {
        let mut set = |name: &[u8]| {
            let Some(old) = hash.get(name, now_ms).map(|field| field.expiry) else { return ABSENT };
            if !condition.holds(old, at_ms) {
                return NOT_MET;
            }
            if at_ms <= now_ms {
                hash.remove(name);
                return DELETED;
            }
            hash.set_expiry(name, Some(at_ms), settings);
            DONE
        };
        let answers: Vec<i64> = names.iter().map(&mut set).collect();
        let changed = answers.iter().any(|answer| *answer > NOT_MET);
        (answers, changed)
    })?;
    writer.record_from(key, |form, hash| record_fields(form, hash, names.iter(), false));
    let answers = answers.unwrap_or_else(|| vec![ABSENT; names.len()]);
    if answers.contains(&DONE) {
        writer.event(EventClass::Hash, "hexpire", key);
    }
    if answers.contains(&DELETED) {
        tell_deleted(writer, key)?;
    }
    write_answers(&answers, reply);
    Ok(())
}

/// Emits the `hdel` event, followed by `del` if the hash's last field was deleted.
pub(super) fn tell_deleted(writer: &mut Writer<'_>, key: Key<'_>) -> Outcome {
    writer.event(EventClass::Hash, "hdel", key);
    if !exists(writer, key)? {
        writer.event(EventClass::Generic, "del", key);
    }
    Ok(())
}

fn write_answers(answers: &[i64], reply: &mut ReplyWriter<'_>) {
    reply.array(answers.len());
    for answer in answers {
        reply.integer(*answer);
    }
}

pub(crate) fn hpersist(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let now_ms = writer.expired_ms();
    exists(writer, key)?;
    let names = fields(args.from(1), ReplyError::FIELD_COUNT_NOT_POSITIVE)?;
    afford_rewrite(writer, key, names);
    let answers = writer.change_if(key, |hash: &mut Hash, settings| {
        let mut persist = |name: &[u8]| match hash.get(name, now_ms).map(|field| field.expiry) {
            None => ABSENT,
            Some(None) => NO_EXPIRY,
            Some(Some(_)) => {
                hash.set_expiry(name, None, settings);
                DONE
            }
        };
        let answers: Vec<i64> = names.iter().map(&mut persist).collect();
        let changed = answers.contains(&DONE);
        (answers, changed)
    })?;
    writer.record_from(key, |form, hash| record_fields(form, hash, names.iter(), false));
    let answers = answers.unwrap_or_else(|| vec![ABSENT; names.len()]);
    if answers.contains(&DONE) {
        writer.event(EventClass::Hash, "hpersist", key);
    }
    write_answers(&answers, reply);
    Ok(())
}

pub(crate) fn httl(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    get(reader, args, reply, Measure { unit_ms: 1000, relative: true })
}

pub(crate) fn hpttl(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    get(reader, args, reply, Measure { unit_ms: 1, relative: true })
}

pub(crate) fn hexpiretime(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    get(reader, args, reply, Measure { unit_ms: 1000, relative: false })
}

pub(crate) fn hpexpiretime(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    get(reader, args, reply, Measure { unit_ms: 1, relative: false })
}

fn get(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, measure: Measure) -> Outcome {
    let hash = reader.collection::<Hash>(&args[0])?;
    let names = fields(args.from(1), ReplyError::FIELD_COUNT_NOT_POSITIVE)?;
    let answer = |name: &[u8]| {
        let field = hash.as_deref().and_then(|hash| hash.get(name, reader.entry_ms()));
        match field.map(|field| field.expiry) {
            None => ABSENT,
            Some(None) => NO_EXPIRY,
            Some(Some(at_ms)) => {
                let ms = reader.time().reply_ms(at_ms, measure.relative) as i64;
                (ms + measure.unit_ms - 1) / measure.unit_ms
            }
        }
    };
    let answers: Vec<i64> = names.iter().map(answer).collect();
    write_answers(&answers, reply);
    Ok(())
}
