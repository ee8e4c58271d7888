//! INCREX: increments a counter within optional bounds, and can set its expiry.

use std::cmp::Ordering;

use meridian_command::{
    Args, EngineCommand, ReplyError, ReplyWriter,
    number::{Extended, parse_i64},
};
use meridian_topology::{Feature, Format};

use super::{expiry::Unit, increment::string_with_expiry};
use crate::{
    budget::{Meter, cost::pay_floats},
    effect::EventClass,
    family::Outcome,
    keyspace::Writer,
    value::StringForm,
};

/// The arithmetic of INCREX, implemented for integers and floats.
trait Number: Copy {
    const IS_FLOAT: bool;
    const BOUNDS: [Self; 2];
    /// The error for a stored value that is not a number of this type. `NO_DIFFERENCE` is the error for an applied
    /// increment that overflows.
    const NO_VALUE: ReplyError;
    const NO_DIFFERENCE: ReplyError;

    fn of(number: i64) -> Self;
    fn parse(text: &[u8]) -> Option<Self>;
    fn is_infinite(self) -> bool;
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn order(self, other: Self) -> Ordering;
    fn text(self) -> Vec<u8>;
    fn reply(self, reply: &mut ReplyWriter<'_>);
}

impl Number for i64 {
    const IS_FLOAT: bool = false;
    const BOUNDS: [i64; 2] = [i64::MIN, i64::MAX];
    const NO_VALUE: ReplyError = ReplyError::NOT_AN_INTEGER;
    const NO_DIFFERENCE: ReplyError = ReplyError::INCREX_OVERFLOW;

    fn of(number: i64) -> i64 {
        number
    }

    fn parse(text: &[u8]) -> Option<i64> {
        parse_i64(text)
    }

    fn is_infinite(self) -> bool {
        false
    }

    fn plus(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }

    fn minus(self, other: i64) -> Option<i64> {
        self.checked_sub(other)
    }

    fn order(self, other: i64) -> Ordering {
        self.cmp(&other)
    }

    fn text(self) -> Vec<u8> {
        self.to_string().into_bytes()
    }

    fn reply(self, reply: &mut ReplyWriter<'_>) {
        reply.integer(self);
    }
}

impl Number for Extended {
    const IS_FLOAT: bool = true;
    const BOUNDS: [Extended; 2] = [Extended::MAX.negated(), Extended::MAX];
    const NO_VALUE: ReplyError = ReplyError::NOT_A_FLOAT;
    const NO_DIFFERENCE: ReplyError = ReplyError::INCREX_APPLIED_INFINITE;

    fn of(number: i64) -> Extended {
        Extended::from_i64(number)
    }

    fn parse(text: &[u8]) -> Option<Extended> {
        Extended::parse(text)
    }

    fn is_infinite(self) -> bool {
        Extended::is_infinite(self)
    }

    fn plus(self, other: Extended) -> Option<Extended> {
        self.checked_add(other)
    }

    fn minus(self, other: Extended) -> Option<Extended> {
        self.checked_add(other.negated())
    }

    fn order(self, other: Extended) -> Ordering {
        self.compare(other)
    }

    fn text(self) -> Vec<u8> {
        let mut text = Vec::new();
        self.write(&mut text);
        text
    }

    fn reply(self, reply: &mut ReplyWriter<'_>) {
        reply.double_text(&String::from_utf8_lossy(&self.text()));
    }
}

#[derive(Debug, Default)]
struct BoundedOptions<'a> {
    increment: Option<&'a [u8]>,
    is_float: bool,
    bounds: [Option<&'a [u8]>; 2],
    saturates: bool,
    expiry: Option<(Unit, &'a [u8])>,
    persists: bool,
    /// ENX: set the expiry only if the key has none.
    keeps_expiry: bool,
    /// XX or NX: whether the key must exist or be absent.
    key_exists: Option<bool>,
}

impl<'a> BoundedOptions<'a> {
    fn read(args: Args<'a>, format: Format) -> Result<BoundedOptions<'a>, ReplyError> {
        let mut options = BoundedOptions::default();
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            let mut value = || rest.next().ok_or(ReplyError::SYNTAX);
            let may_expire = options.expiry.is_none() && !options.persists;
            if (is(b"BYINT") || is(b"BYFLOAT")) && options.increment.is_none() {
                (options.increment, options.is_float) = (Some(value()?), is(b"BYFLOAT"));
            } else if is(b"LBOUND") && options.bounds[0].is_none() {
                options.bounds[0] = Some(value()?);
            } else if is(b"UBOUND") && options.bounds[1].is_none() {
                options.bounds[1] = Some(value()?);
            } else if is(b"SATURATE") && !options.saturates {
                options.saturates = true;
            } else if is(b"ENX") && !options.keeps_expiry && !options.persists {
                options.keeps_expiry = true;
            } else if is(b"PERSIST") && may_expire && !options.keeps_expiry {
                options.persists = true;
            } else if (is(b"NX") || is(b"XX"))
                && options.key_exists != Some(is(b"NX"))
                && format.has(Feature::Redis812)
            {
                options.key_exists = Some(is(b"XX"));
            } else if may_expire && let Some(unit) = Unit::of(option) {
                options.expiry = Some((unit, value()?));
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        Ok(options)
    }

    /// Parses the increment, the lower bound and the upper bound.
    fn numbers<N: Number>(&self, meter: &Meter) -> Result<[N; 3], ReplyError> {
        pay_floats(meter, [self.increment, self.bounds[0], self.bounds[1]].into_iter().flatten())?;
        let number = |text: Option<&[u8]>, name: &str, absent: N| {
            text.map_or(Some(absent), N::parse).ok_or_else(|| ReplyError::increx_number(name, N::IS_FLOAT))
        };
        let increment = number(self.increment, "Increment", N::of(1))?;
        if increment.is_infinite() {
            return Err(ReplyError::INCREX_INFINITE);
        }
        let lower = number(self.bounds[0], "LBOUND", N::BOUNDS[0])?;
        let upper = number(self.bounds[1], "UBOUND", N::BOUNDS[1])?;
        if lower.order(upper).is_gt() {
            Err(ReplyError::INCREX_BOUNDS)
        } else {
            Ok([increment, lower, upper])
        }
    }
}

pub(crate) fn increx(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = BoundedOptions::read(args.from(1), writer.format())?;
    let add = if options.is_float { add::<Extended> } else { add::<i64> };
    add(writer, &args[0], &options, reply)
}

fn add<N: Number>(
    writer: &mut Writer<'_>,
    key: &[u8],
    options: &BoundedOptions<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let key = writer.key(key);
    let meter = writer.meter();
    let time = writer.time();
    let [increment, lower, upper] = options.numbers::<N>(meter)?;
    if options.keeps_expiry && options.expiry.is_none() {
        return Err(ReplyError::INCREX_ENX);
    }
    let at_ms =
        options.expiry.map(|(unit, text)| unit.at_ms(text, time, EngineCommand::Increx)).transpose()?;
    let found = string_with_expiry(writer, key)?;
    let is_prevented = options.key_exists == Some(found.is_none());
    let (old, expiry) = found.unwrap_or((b"0", None));
    pay_floats(meter, [old])?;
    let old = N::parse(old).ok_or(N::NO_VALUE)?;
    if old.is_infinite() {
        return Err(ReplyError::INCREX_VALUE_INFINITE);
    }
    let new = match old.plus(increment) {
        Some(sum) if !is_prevented && sum.order(lower).is_ge() && sum.order(upper).is_le() => sum,
        _ if is_prevented || !options.saturates => {
            reply.array(2);
            old.reply(reply);
            N::of(0).reply(reply);
            return Ok(());
        }
        Some(sum) if sum.order(upper).is_gt() => upper,
        None if increment.order(N::of(0)).is_ge() => upper,
        _ => lower,
    };
    let applied = new.minus(old).ok_or(N::NO_DIFFERENCE)?;
    reply.array(2);
    new.reply(reply);
    applied.reply(reply);
    let at_ms = if !options.keeps_expiry || expiry.is_none() { at_ms } else { None };
    if at_ms.is_some_and(|at_ms| at_ms <= writer.expired_ms()) {
        if writer.delete(key) {
            writer.event(EventClass::Generic, "del", key);
        }
        return Ok(());
    }
    let (form, event) =
        if N::IS_FLOAT { (StringForm::Text, "incrbyfloat") } else { (StringForm::Auto, "incrby") };
    writer.put_string(key, &new.text(), form, if !options.persists { at_ms.or(expiry) } else { None });
    writer.event(EventClass::String, event, key);
    if at_ms.is_some() {
        writer.event(EventClass::Generic, "expire", key);
    } else if options.persists && expiry.is_some() {
        writer.event(EventClass::Generic, "persist", key);
    }
    Ok(())
}
