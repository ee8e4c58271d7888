//! Sets, reads and removes the expiries of *parts*: the fields of a hash, or the members of a set. These commands reply
//! with an array of one integer per part.

mod options;

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, number::parse_i64};
use meridian_topology::Feature;
pub(crate) use options::in_order;

use crate::{
    changes::ShortForm,
    effect::EventClass,
    family::{Outcome, integer},
    keyspace::{Key, Reader, Writer},
    real_time::ShardTime,
    settings::EngineSettings,
    value::{Collection, FIELD_EXPIRY_MAX_MS},
};

/// A collection whose parts can expire.
pub(crate) trait Expirable: Collection + 'static {
    const TERMS: Terms;

    /// The expiry of a part, or `None` if it is absent at `at_ms`.
    fn expiry_of(&self, name: &[u8], at_ms: u64) -> Option<Option<u64>>;

    /// Sets or clears the expiry of an existing part.
    fn set_expiry(&mut self, name: &[u8], expiry: Option<u64>, settings: &EngineSettings);

    fn remove(&mut self, name: &[u8]);

    /// Records the absence or the expiry of these parts.
    fn record_expiries(&self, form: &mut ShortForm<'_>, names: Args<'_>);

    /// Aborts the command, before anything changes, unless it can afford to change the expiries of these parts.
    fn afford_expiries(writer: &mut Writer<'_>, key: Key<'_>, names: Args<'_>);
}

/// The words in which the commands of hashes and of sets differ.
#[derive(Debug)]
pub(crate) struct Terms {
    /// `FIELDS` or `MEMBERS`.
    pub(crate) keyword: &'static [u8],
    pub(crate) class: EventClass,
    /// The events for parts that get an expiry, lose it, or are removed.
    pub(crate) expire_event: &'static str,
    pub(crate) persist_event: &'static str,
    pub(crate) remove_event: &'static str,
    /// The options that make HSETEX or SADDEX depend on the absence or the presence of all parts.
    pub(crate) conditions: [&'static [u8]; 2],
    /// The errors for a keyword that is repeated, absent, without parts, or not in its fixed place.
    pub(crate) keyword_twice: ReplyError,
    pub(crate) keyword_absent: ReplyError,
    pub(crate) keyword_alone: ReplyError,
    pub(crate) keyword_misplaced: ReplyError,
    /// The errors for a count that is not the number of parts, or not positive in a command that sets expiries, that reads
    /// or removes them, or that also reads or writes the parts.
    pub(crate) count_mismatch: ReplyError,
    pub(crate) count_of_expire: ReplyError,
    pub(crate) count_of_ttl: ReplyError,
    pub(crate) count_of_exchange: ReplyError,
}

/// The reply code for a missing part. The following codes mean: no expiry, condition not met, expiry changed, and
/// part deleted because the time is in the past.
const ABSENT: i64 = -2;
const NO_EXPIRY: i64 = -1;
const NOT_MET: i64 = 0;
const DONE: i64 = 1;
const DELETED: i64 = 2;

/// The unit of a command's time value, and whether it is relative to the current time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measure {
    unit_ms: i64,
    relative: bool,
}

impl Measure {
    pub(crate) const SECONDS: Measure = Measure { unit_ms: 1000, relative: true };
    pub(crate) const MILLISECONDS: Measure = Measure { unit_ms: 1, relative: true };
    pub(crate) const AT_SECONDS: Measure = Measure { unit_ms: 1000, relative: false };
    pub(crate) const AT_MILLISECONDS: Measure = Measure { unit_ms: 1, relative: false };

    /// The measure of the time after EX, PX, EXAT or PXAT; `None` for any other option.
    pub(crate) fn of(option: &[u8]) -> Option<Measure> {
        let named = [
            (&b"EX"[..], Self::SECONDS),
            (b"PX", Self::MILLISECONDS),
            (b"EXAT", Self::AT_SECONDS),
            (b"PXAT", Self::AT_MILLISECONDS),
        ];
        named.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(option)).map(|(_, measure)| measure)
    }

    /// Parses a time argument, and converts it to the shard's time in milliseconds.
    pub(crate) fn at_ms(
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

/// The NX, XX, GT or LT condition for setting a part's expiry.
#[derive(Clone, Copy, Debug)]
enum ExpireCondition {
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
            ExpireCondition::WithoutExpiry => old.is_none(),
            ExpireCondition::WithExpiry => old.is_some(),
            ExpireCondition::Greater => old.is_some_and(|old| new > old),
            ExpireCondition::Less => old.is_none_or(|old| new < old),
        }
    }
}

/// Parses `FIELDS count name…` or `MEMBERS count name…`. Fails with `not_positive` if the count is not a positive integer.
pub(crate) fn names<'a>(
    args: Args<'a>,
    terms: Terms,
    not_positive: ReplyError,
) -> Result<Args<'a>, ReplyError> {
    let [keyword, count, names @ ..] = args.as_slice() else { return Err(terms.keyword_misplaced) };
    if !keyword.eq_ignore_ascii_case(terms.keyword) {
        return Err(terms.keyword_misplaced);
    }
    let count = parse_i64(count).filter(|count| *count > 0).ok_or(not_positive)?;
    if usize::try_from(count).ok() != Some(names.len()) {
        return Err(terms.count_mismatch);
    }
    Ok(Args::new(names))
}

/// HEXPIRE, SEXPIRE and their forms for other measures.
pub(crate) fn expire<T: Expirable>(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    measure: Measure,
    command: EngineCommand,
) -> Outcome {
    let key = writer.key(&args[0]);
    let now_ms = writer.expired_ms();
    writer.collection::<T>(key)?;
    let at_ms = measure.at_ms(&args[1], writer.time(), command)?;
    let ordered = in_order(args.from(2), command, T::TERMS, writer.format(), reply)?;
    let conditions_max = if writer.format().has(Feature::Redis812) { 2 } else { 1 };
    let conditions: Vec<_> =
        ordered.iter().take(conditions_max).map_while(|option| ExpireCondition::of(option)).collect();
    let names = names(Args::new(&ordered).from(conditions.len()), T::TERMS, T::TERMS.count_of_expire)?;
    T::afford_expiries(writer, key, names);
    let answers = writer.change_if(key, |parts: &mut T, settings| {
        let mut set = |name: &[u8]| {
            let Some(old) = parts.expiry_of(name, now_ms) else { return ABSENT };
            if !conditions.iter().all(|condition| condition.holds(old, at_ms)) {
                return NOT_MET;
            }
            if at_ms <= now_ms {
                parts.remove(name);
                return DELETED;
            }
            parts.set_expiry(name, Some(at_ms), settings);
            DONE
        };
        let answers: Vec<i64> = names.iter().map(&mut set).collect();
        let changed = answers.iter().any(|answer| *answer > NOT_MET);
        (answers, changed)
    })?;
    writer.record_from(key, |form, parts: &T| parts.record_expiries(form, names));
    let answers = answers.unwrap_or_else(|| vec![ABSENT; names.len()]);
    if answers.contains(&DONE) {
        writer.event_of(T::TERMS.class, T::TERMS.expire_event, key, answered(names, &answers, DONE));
    }
    if answers.contains(&DELETED) {
        tell_removed::<T>(writer, key, answered(names, &answers, DELETED))?;
    }
    write_answers(&answers, reply);
    Ok(())
}

/// The names that have got this answer.
fn answered<'a>(names: Args<'a>, answers: &[i64], wanted: i64) -> impl Iterator<Item = &'a [u8]> {
    names.iter().zip(answers).filter_map(move |(name, answer)| (*answer == wanted).then_some(name))
}

/// Emits the `hdel` or `srem` event, followed by `del` if no part is left.
pub(crate) fn tell_removed<'a, T: Expirable>(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    names: impl Iterator<Item = &'a [u8]>,
) -> Outcome {
    writer.event_of(T::TERMS.class, T::TERMS.remove_event, key, names);
    if writer.collection::<T>(key)?.is_none() {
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

/// HPERSIST and SPERSIST.
pub(crate) fn persist<T: Expirable>(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let key = writer.key(&args[0]);
    let now_ms = writer.expired_ms();
    writer.collection::<T>(key)?;
    let names = names(args.from(1), T::TERMS, T::TERMS.count_of_ttl)?;
    T::afford_expiries(writer, key, names);
    let answers = writer.change_if(key, |parts: &mut T, settings| {
        let mut persist = |name: &[u8]| match parts.expiry_of(name, now_ms) {
            None => ABSENT,
            Some(None) => NO_EXPIRY,
            Some(Some(_)) => {
                parts.set_expiry(name, None, settings);
                DONE
            }
        };
        let answers: Vec<i64> = names.iter().map(&mut persist).collect();
        let changed = answers.contains(&DONE);
        (answers, changed)
    })?;
    writer.record_from(key, |form, parts: &T| parts.record_expiries(form, names));
    let answers = answers.unwrap_or_else(|| vec![ABSENT; names.len()]);
    if answers.contains(&DONE) {
        writer.event_of(T::TERMS.class, T::TERMS.persist_event, key, answered(names, &answers, DONE));
    }
    write_answers(&answers, reply);
    Ok(())
}

/// HTTL, STTL and their forms for other measures.
pub(crate) fn ttl<T: Expirable>(
    reader: &Reader<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    measure: Measure,
) -> Outcome {
    let parts = reader.collection::<T>(&args[0])?;
    let names = names(args.from(1), T::TERMS, T::TERMS.count_of_ttl)?;
    let answer =
        |name: &[u8]| match parts.as_deref().and_then(|parts| parts.expiry_of(name, reader.entry_ms())) {
            None => ABSENT,
            Some(None) => NO_EXPIRY,
            Some(Some(at_ms)) => {
                let ms = reader.time().reply_ms(at_ms, measure.relative) as i64;
                (ms + measure.unit_ms - 1) / measure.unit_ms
            }
        };
    let answers: Vec<i64> = names.iter().map(answer).collect();
    write_answers(&answers, reply);
    Ok(())
}
