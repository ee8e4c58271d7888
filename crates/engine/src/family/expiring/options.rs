//! Normalizes the options of commands on fields or members, which since Redis 8.4 may come before or after `FIELDS` or `MEMBERS`.
//!
//! The options are validated and moved before that keyword. Handlers therefore parse a single order.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, number::parse_i64};
use meridian_topology::{Feature, Format};

use super::Terms;
use crate::family::integer;

const TIMES: [&[u8]; 4] = [b"EX", b"PX", b"EXAT", b"PXAT"];
const CONDITIONS: [&[u8]; 4] = [b"NX", b"XX", b"GT", b"LT"];

/// Reorders a command's arguments so that its options precede the field list. `args` starts at the first argument that
/// can be an option or `FIELDS`.
pub(crate) fn in_order<'a>(
    args: Args<'a>,
    command: EngineCommand,
    terms: Terms,
    format: Format,
    reply: &ReplyWriter<'_>,
) -> Result<Vec<&'a [u8]>, ReplyError> {
    if !reply.format().has(Feature::Redis88) {
        return Ok(args.as_slice().to_vec());
    }
    let gets = command == EngineCommand::Hgetex;
    let sets = matches!(command, EngineCommand::Hsetex | EngineCommand::Saddex);
    let is_as_valkey = terms.keyword == b"FIELDS" && format.has(Feature::Redis812);
    let mut options = Vec::with_capacity(args.len());
    let mut fields = None;
    let mut rest = args.as_slice();
    let mut conditions = [false; CONDITIONS.len()];
    let mut has_expiry = false;
    while let [option, ..] = rest {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        let takes_time = (gets || sets) && TIMES.into_iter().any(is);
        let (words, after) = if is(terms.keyword) {
            if fields.is_some() {
                return Err(terms.keyword_twice);
            }
            let (list, after) = split_fields(rest, command, &terms)?;
            fields = Some(list);
            (&[][..], after)
        } else if takes_time || gets && is(b"PERSIST") || sets && is(b"KEEPTTL") {
            if std::mem::replace(&mut has_expiry, true) {
                return Err(if gets { ReplyError::HGETEX_EXPIRIES } else { ReplyError::HSETEX_EXPIRIES });
            }
            let split =
                rest.split_at_checked(1 + usize::from(takes_time)).ok_or(ReplyError::FIELDS_NO_TIME)?;
            if let [_, time] = split.0 {
                integer(time)?;
            }
            split
        } else if sets && (terms.conditions.into_iter().any(is) || is_as_valkey && (is(b"NX") || is(b"XX"))) {
            rest.split_at(1)
        } else if !gets
            && !sets
            && let Some(at) = CONDITIONS.into_iter().position(is)
        {
            conditions[at] = true;
            let [nx, xx, gt, lt] = conditions.map(u8::from);
            let is_allowed_pair = is_as_valkey && [nx, xx, gt + lt] == [0, 1, 1];
            if nx + xx + gt + lt > 1 && !is_allowed_pair {
                return Err(ReplyError::FIELDS_CONDITIONS);
            }
            (&[][..], &rest[1..])
        } else {
            return Err(ReplyError::unknown_argument(option));
        };
        options.extend(words);
        rest = after;
    }
    options.extend(
        CONDITIONS.into_iter().zip(conditions).filter_map(|(name, is_given)| is_given.then_some(name)),
    );
    options.extend(fields.ok_or(terms.keyword_absent)?);
    Ok(options)
}

type OptionWords<'a> = &'a [&'a [u8]];

/// Splits `FIELDS count field…` from the arguments after it.
fn split_fields<'a>(
    words: OptionWords<'a>,
    command: EngineCommand,
    terms: &Terms,
) -> Result<(OptionWords<'a>, OptionWords<'a>), ReplyError> {
    let exchanges = matches!(command, EngineCommand::Hgetex | EngineCommand::Hsetex | EngineCommand::Saddex);
    let count = match words {
        [_, count, ..] if exchanges => count,
        [_, count, _, ..] => count,
        _ if exchanges => return Err(ReplyError::wrong_arity(command.spec())),
        _ => return Err(terms.keyword_alone.clone()),
    };
    let count = parse_i64(count).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count
        .ok_or_else(|| if exchanges { &terms.count_of_exchange } else { &terms.count_of_expire }.clone())?;
    let width = if command == EngineCommand::Hsetex { 2 } else { 1 };
    words.split_at_checked(2 + width * count as usize).ok_or(ReplyError::FIELDS_TOO_FEW)
}
