//! Deduplication of stream messages by producer and message id: the IDMP and IDMPAUTO options of XADD, and the
//! commands XCFGSET and XIDMPRECORD.

use meridian_command::{
    Args, ReplyError, ReplyWriter,
    settings::{IDMP_DURATION_MAX, IDMP_SIZE_MAX},
};
use xxhash_rust::xxh3::Xxh3;

use super::{
    record::{record_message, record_producer_limits},
    syntax,
};
use crate::{
    family::{Outcome, integer},
    keyspace::{Key, Writer},
    value::stream::{Producers, Stream, StreamId},
};

/// The producer id and message id of an idempotent XADD. Without a message id (IDMPAUTO), the id is derived from the
/// message's contents.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    pub(super) producer: &'a [u8],
    message: Option<&'a [u8]>,
}

impl<'a> Sender<'a> {
    /// Parses IDMP or IDMPAUTO, if `words` begins with one. Also returns the number of the option's arguments.
    pub(super) fn read(words: &[&'a [u8]]) -> Option<(Result<Sender<'a>, ReplyError>, usize)> {
        let (name, producer, message) = match *words {
            [option, producer, ..] if option.eq_ignore_ascii_case(b"IDMPAUTO") => {
                ("IDMPAUTO", producer, None)
            }
            [option, producer, message, ..] if option.eq_ignore_ascii_case(b"IDMP") => {
                ("IDMP", producer, Some(message))
            }
            _ => return None,
        };
        let sender = match (producer, message) {
            ([], _) => Err(ReplyError::idmp_empty(name, "producer")),
            (_, Some([])) => Err(ReplyError::idmp_empty(name, "idempotent")),
            _ => Ok(Sender { producer, message }),
        };
        Some((sender, 1 + usize::from(message.is_some())))
    }

    /// Returns the explicit message id, or else a hash of the field-value pairs.
    pub(super) fn message(self, pairs: &[[&[u8]; 2]]) -> Vec<u8> {
        self.message.map_or_else(|| fingerprint(pairs), <[u8]>::to_vec)
    }
}

/// Hashes field-value pairs regardless of their order. The algorithm is that of Redis, so that ids imported from its
/// dumps still match.
fn fingerprint(pairs: &[[&[u8]; 2]]) -> Vec<u8> {
    let mut sums = [0_u64; 2];
    let mut parities = [0_u64; 2];
    for [field, value] in pairs {
        let mut hasher = Xxh3::new();
        for part in [field, &(field.len() as u64).to_le_bytes()[..], value].iter() {
            hasher.update(part);
        }
        let hash = hasher.digest128();
        for (half, bits) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[half] = sums[half].wrapping_add(bits);
            parities[half] ^= bits;
        }
    }
    [0, 1]
        .into_iter()
        .flat_map(|half| (sums[half] ^ parities[1 - half].rotate_left(1)).to_le_bytes())
        .collect()
}

/// If this message was added before, returns the id of its entry and increments the duplicate counter.
pub(super) fn duplicate(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    producer: &[u8],
    message: &[u8],
) -> Result<Option<StreamId>, ReplyError> {
    let now_ms = writer.time_ms();
    let stream = writer.collection::<Box<Stream>>(key)?;
    let entry = stream.and_then(|stream| stream.producers()?.find(producer, message, now_ms));
    if entry.is_some() {
        change(writer, key, |producers| producers.duplicates = producers.duplicates.wrapping_add(1))?;
        // No command sets this statistic, and Redis does not replicate it either.
        writer.record(key, |_| {});
    }
    Ok(entry)
}

fn change(writer: &mut Writer<'_>, key: Key<'_>, change: impl FnOnce(&mut Producers)) -> Outcome {
    writer.change_if(key, |stream: &mut Box<Stream>, settings| {
        (change(stream.producers_mut(settings)), false)
    })?;
    writer.changed_beside(key);
    Ok(())
}

pub(crate) fn xcfgset(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    const OPTIONS: [(&str, i64, &str); 2] =
        [("IDMP-DURATION", IDMP_DURATION_MAX, "seconds"), ("IDMP-MAXSIZE", IDMP_SIZE_MAX, "entries")];
    let key = writer.key(&args[0]);
    writer.collection::<Box<Stream>>(key)?.ok_or(ReplyError::NO_SUCH_KEY)?;
    let mut values = [None; 2];
    let mut rest = args.from(1).iter();
    while let Some(option) = rest.next() {
        let at = OPTIONS.iter().position(|(name, ..)| option.eq_ignore_ascii_case(name.as_bytes()));
        let (at, value) = at.zip(rest.next()).ok_or(ReplyError::SYNTAX)?;
        let (name, most, unit) = OPTIONS[at];
        if values[at].is_some() {
            return Err(ReplyError::xcfgset_twice(name));
        }
        let value = Some(integer(value)?).filter(|value| (1..=most).contains(value));
        values[at] = Some(value.ok_or_else(|| ReplyError::xcfgset_range(name, most, unit))?.cast_unsigned());
    }
    if values == [None; 2] {
        return Err(ReplyError::XCFGSET_NOTHING);
    }
    writer.afford::<Box<Stream>>(key, |stream| stream.producers().map_or(0, Producers::price_of_dropping));
    change(writer, key, |producers| producers.configure(values[0], values[1]))?;
    writer.record_from::<Box<Stream>>(key, |form, stream| record_producer_limits(form, stream));
    reply.ok();
    Ok(())
}

pub(crate) fn xidmprecord(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let producer = &args[1];
    let message = &args[2];
    let now_ms = writer.original_time_ms();
    let entry = syntax::id(&args[3])?;
    if producer.is_empty() || message.is_empty() {
        return Err(if producer.is_empty() {
            ReplyError::IDMP_NO_PRODUCER
        } else {
            ReplyError::IDMP_NO_MESSAGE
        });
    }
    let stream = writer.collection::<Box<Stream>>(key)?.ok_or(ReplyError::NO_SUCH_KEY)?;
    stream.get(entry).ok_or(ReplyError::IDMP_NO_ENTRY)?;
    let is_first = stream.producers().is_none();
    match stream.producers().and_then(|producers| producers.find(producer, message, now_ms)) {
        Some(known) if known == entry => {}
        // A change record states an outcome: a migration's source may forget a message id early, and accept it again.
        Some(_) if !writer.is_replaying() => return Err(ReplyError::IDMP_OTHER_ENTRY),
        _ => change(writer, key, |producers| producers.add(producer, message, entry, now_ms))?,
    }
    writer.record_from::<Box<Stream>>(key, |form, stream| {
        record_message(form, stream, is_first, [producer, message], entry);
    });
    reply.ok();
    Ok(())
}
