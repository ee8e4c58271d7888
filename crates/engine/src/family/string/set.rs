//! Commands that set a whole string (SET, SETNX, SETEX, PSETEX, MSET, MSETNX, MSETEX), or return it and change the key
//! (GETSET, GETDEL, GETEX).

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, number::parse_i64};

use super::{compare::ValueCondition, expiry::Unit};
use crate::{
    effect::EventClass,
    family::Outcome,
    keyspace::{Key, StoredKey, Writer},
    real_time::ShardTime,
    value::StringForm,
};

/// The options of SET, GETEX and MSETEX.
#[derive(Debug, Default)]
struct StringSetOptions<'a> {
    not_if_exists: bool,
    only_if_exists: bool,
    comparison: Option<ValueCondition<'a>>,
    get: bool,
    keep_expiry: bool,
    persist: bool,
    expiry: Option<(Unit, &'a [u8])>,
}

impl<'a> StringSetOptions<'a> {
    fn read(args: Args<'a>, command: EngineCommand) -> Result<StringSetOptions<'a>, ReplyError> {
        let mut options = StringSetOptions::default();
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            if !options.take_word(option, command)
                && !options.take_pair(option, rest.next().ok_or(ReplyError::SYNTAX)?, command)
            {
                return Err(ReplyError::SYNTAX);
            }
        }
        Ok(options)
    }

    /// Parses an option without an argument. Returns false if the command has no such option, or it conflicts with an
    /// earlier one.
    fn take_word(&mut self, option: &[u8], command: EngineCommand) -> bool {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        let setting = command == EngineCommand::Set;
        let getting = command == EngineCommand::Getex;
        // NX and XX are accepted after a comparison such as IFEQ, but a comparison is rejected after them.
        if !getting && is(b"NX") && !self.only_if_exists {
            self.not_if_exists = true;
        } else if !getting && is(b"XX") && !self.not_if_exists {
            self.only_if_exists = true;
        } else if setting && is(b"GET") {
            self.get = true;
        } else if !getting && is(b"KEEPTTL") && self.expiry.is_none() {
            self.keep_expiry = true;
        } else if getting && is(b"PERSIST") && self.expiry.is_none() {
            self.persist = true;
        } else {
            return false;
        }
        true
    }

    /// Parses an option with one argument. Returns false if the command has no such option, or it conflicts with an
    /// earlier one.
    fn take_pair(&mut self, option: &[u8], value: &'a [u8], command: EngineCommand) -> bool {
        if let Some(unit) = Unit::of(option) {
            let fits = !self.keep_expiry && !self.persist;
            let fits = fits && self.expiry.is_none_or(|(other, _)| other == unit);
            self.expiry = Some((unit, value));
            return fits;
        }
        match ValueCondition::of(option, value) {
            Some(comparison) if command == EngineCommand::Set => {
                let fits = !self.not_if_exists && !self.only_if_exists;
                let fits = fits && self.comparison.is_none_or(|other| other.is_like(comparison));
                self.comparison = Some(comparison);
                fits
            }
            _ => false,
        }
    }

    fn at_ms(&self, time: ShardTime, command: EngineCommand) -> Result<Option<u64>, ReplyError> {
        self.expiry.map(|(unit, text)| unit.at_ms(text, time, command)).transpose()
    }
}

pub(crate) fn set(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    if args.len() == 2 {
        put(writer, key, &args[1], None);
        reply.ok();
        return Ok(());
    }
    let options = StringSetOptions::read(args.from(2), EngineCommand::Set)?;
    let mut expiry = options.at_ms(writer.time(), EngineCommand::Set)?;
    if options.get {
        reply_with_string(writer, key, reply)?;
    }
    if !may_set(writer, key, &options)? {
        if !options.get {
            reply.null();
        }
        return Ok(());
    }
    if options.keep_expiry {
        expiry = writer.find(key).and_then(StoredKey::expiry);
    }
    put(writer, key, &args[1], expiry);
    if options.expiry.is_some() {
        writer.event(EventClass::Generic, "expire", key);
    }
    if !options.get {
        reply.ok();
    }
    Ok(())
}

/// Whether the conditions of SET hold.
fn may_set(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    options: &StringSetOptions<'_>,
) -> Result<bool, ReplyError> {
    let refused = if writer.exists(key) { options.not_if_exists } else { options.only_if_exists };
    match options.comparison {
        Some(comparison) if !refused => match writer.string(key)? {
            Some(value) => comparison.holds(value),
            None => Ok(comparison.holds_without()),
        },
        _ => Ok(!refused),
    }
}

pub(crate) fn setnx(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let absent = !writer.exists(key);
    if absent {
        put(writer, key, &args[1], None);
    }
    reply.integer(i64::from(absent));
    Ok(())
}

pub(crate) fn setex(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    set_with_expiry(writer, args, reply, Unit::Seconds, EngineCommand::Setex)
}

pub(crate) fn psetex(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    set_with_expiry(writer, args, reply, Unit::Milliseconds, EngineCommand::Psetex)
}

fn set_with_expiry(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    unit: Unit,
    command: EngineCommand,
) -> Outcome {
    let at_ms = unit.at_ms(&args[1], writer.time(), command)?;
    let key = writer.key(&args[0]);
    put(writer, key, &args[2], Some(at_ms));
    writer.event(EventClass::Generic, "expire", key);
    reply.ok();
    Ok(())
}

pub(crate) fn mset(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let pairs = pairs(args, EngineCommand::Mset)?;
    put_pairs(writer, pairs);
    reply.ok();
    Ok(())
}

pub(crate) fn msetnx(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let pairs = pairs(args, EngineCommand::Msetnx)?;
    let all_absent = pairs.iter().all(|[key, _]| !writer.exists(writer.key(key)));
    if all_absent {
        put_pairs(writer, pairs);
    }
    reply.integer(i64::from(all_absent));
    Ok(())
}

pub(crate) fn msetex(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let count = parse_i64(&args[0]).and_then(|count| i32::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(ReplyError::MSETEX_COUNT)? as usize;
    let (pairs, _) = args.as_slice()[1..].as_chunks::<2>();
    let pairs = pairs.get(..count).ok_or(ReplyError::MSETEX_PAIRS)?;
    let options = StringSetOptions::read(args.from(1 + 2 * count), EngineCommand::Msetex)?;
    let at_ms = options.at_ms(writer.time(), EngineCommand::Msetex)?;
    let may_set = pairs.iter().all(|[key, _]| {
        let exists = (options.not_if_exists || options.only_if_exists) && writer.exists(writer.key(key));
        if exists { !options.not_if_exists } else { !options.only_if_exists }
    });
    if may_set {
        for [name, value] in pairs {
            let key = writer.key(name);
            let old = if options.keep_expiry { writer.find(key).and_then(StoredKey::expiry) } else { None };
            put(writer, key, value, at_ms.or(old));
            if at_ms.is_some() {
                writer.event(EventClass::Generic, "expire", key);
            }
        }
    }
    reply.integer(i64::from(may_set));
    Ok(())
}

/// Splits the arguments into key-value pairs. Fails with an arity error if their number is odd.
fn pairs<'a>(args: Args<'a>, command: EngineCommand) -> Result<&'a [[&'a [u8]; 2]], ReplyError> {
    match args.as_slice().as_chunks::<2>() {
        (pairs, []) => Ok(pairs),
        _ => Err(ReplyError::wrong_arity(command.spec())),
    }
}

fn put_pairs(writer: &mut Writer<'_>, pairs: &[[&[u8]; 2]]) {
    for [key, value] in pairs {
        put(writer, writer.key(key), value, None);
    }
}

pub(crate) fn getset(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    reply_with_string(writer, key, reply)?;
    put(writer, key, &args[1], None);
    Ok(())
}

pub(crate) fn getdel(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    reply_with_string(writer, key, reply)?;
    if writer.delete(key) {
        writer.event(EventClass::Generic, "del", key);
    }
    Ok(())
}

pub(crate) fn getex(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = StringSetOptions::read(args.from(1), EngineCommand::Getex)?;
    let key = writer.key(&args[0]);
    if writer.string(key)?.is_none() {
        writer.missed(key);
        reply.null();
        return Ok(());
    }
    let at_ms = options.at_ms(writer.time(), EngineCommand::Getex)?;
    reply_with_string(writer, key, reply)?;
    let has_expiry = writer.find(key).is_some_and(|record| record.expiry().is_some());
    let event = match at_ms {
        Some(at_ms) if at_ms <= writer.expired_ms() => {
            writer.delete(key);
            "del"
        }
        Some(at_ms) => {
            writer.set_expiry(key, Some(at_ms));
            "expire"
        }
        None if options.persist && has_expiry => {
            writer.set_expiry(key, None);
            "persist"
        }
        None => return Ok(()),
    };
    writer.event(EventClass::Generic, event, key);
    Ok(())
}

/// Sets a string, and emits the keyspace events for it.
fn put(writer: &mut Writer<'_>, key: Key<'_>, value: &[u8], expiry: Option<u64>) {
    let replaced = writer.replaced(key);
    writer.put_string(key, value, StringForm::Auto, expiry);
    writer.tell_replaced(key, replaced);
    writer.event(EventClass::String, "set", key);
}

/// Replies with a key's string, or with null if the key is missing.
fn reply_with_string(writer: &mut Writer<'_>, key: Key<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let value = writer.string(key)?;
    let found = value.is_some();
    reply.bulk_or_null(value);
    if !found {
        writer.missed(key);
    }
    Ok(())
}
