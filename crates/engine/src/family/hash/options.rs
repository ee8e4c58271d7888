//! Normalizes the options of hash commands, which since Redis 8.4 may come before or after `FIELDS`.
//!
//! The options are validated and moved before `FIELDS`. Handlers therefore parse a single order, the one that log
//! entries before format 5 use.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, number::parse_i64};

use crate::family::integer;

const TIMES: [&[u8]; 4] = [b"EX", b"PX", b"EXAT", b"PXAT"];
const CONDITIONS: [&[u8]; 4] = [b"NX", b"XX", b"GT", b"LT"];

/// Reorders a command's arguments so that its options precede the field list. `args` starts at the first argument that
/// can be an option or `FIELDS`.
pub(super) fn in_order<'a>(
    args: Args<'a>,
    command: EngineCommand,
    reply: &ReplyWriter<'_>,
) -> Result<Vec<&'a [u8]>, ReplyError> {
    if reply.is_legacy() {
        return Ok(args.as_slice().to_vec());
    }
    let gets = command == EngineCommand::Hgetex;
    let sets = command == EngineCommand::Hsetex;
    let mut options = Vec::with_capacity(args.len());
    let mut fields = None;
    let mut rest = args.as_slice();
    let mut condition = None;
    let mut has_expiry = false;
    while let [option, ..] = rest {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        let takes_time = (gets || sets) && TIMES.into_iter().any(is);
        let (words, after) = if is(b"FIELDS") {
            if fields.is_some() {
                return Err(ReplyError::FIELDS_TWICE);
            }
            let (list, after) = split_fields(rest, command)?;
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
        } else if sets && (is(b"FNX") || is(b"FXX")) {
            rest.split_at(1)
        } else if !gets && !sets && CONDITIONS.into_iter().any(is) {
            if !is(condition.get_or_insert(*option)) {
                return Err(ReplyError::FIELDS_CONDITIONS);
            }
            (&[][..], &rest[1..])
        } else {
            return Err(ReplyError::unknown_argument(option));
        };
        options.extend(words);
        rest = after;
    }
    options.extend(condition);
    options.extend(fields.ok_or(ReplyError::FIELDS_ABSENT)?);
    Ok(options)
}

type OptionWords<'a> = &'a [&'a [u8]];

/// Splits `FIELDS count field…` from the arguments after it.
fn split_fields(
    words: OptionWords<'_>,
    command: EngineCommand,
) -> Result<(OptionWords<'_>, OptionWords<'_>), ReplyError> {
    let exchanges = matches!(command, EngineCommand::Hgetex | EngineCommand::Hsetex);
    let count = match words {
        [_, count, ..] if exchanges => count,
        [_, count, _, ..] => count,
        _ if exchanges => return Err(ReplyError::wrong_arity(command.spec())),
        _ => return Err(ReplyError::FIELDS_EMPTY),
    };
    let count = parse_i64(count).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or(if exchanges {
        ReplyError::INVALID_FIELD_COUNT
    } else {
        ReplyError::NUMFIELDS_NOT_POSITIVE
    })?;
    let width = if command == EngineCommand::Hsetex { 2 } else { 1 };
    words.split_at_checked(2 + width * count as usize).ok_or(ReplyError::FIELDS_TOO_FEW)
}
