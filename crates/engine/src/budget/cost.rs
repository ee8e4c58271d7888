//! Prices the arguments and the reply of a command in units of work (about 10 ns each), and limits the reply's size.
//!
//! Every command is charged for its arguments before it runs, and for its reply afterwards. In between, the data
//! structures charge for their work (`tally.rs`), and handlers for their own algorithms, such as matching and sorting.
//! A price need not be exact, but it must be equal on all replicas and in all later versions.

use meridian_command::{
    Access, Args, EngineCommand, EngineCommand as C, Flags, Group, ReplyError,
    number::{Extended, parse_i64},
};
use meridian_topology::Feature;

use super::{Admission, Admitted, Meter, REPLY_BYTES_MAX, opened};
use crate::{dispatch::is_local, keyspace::Reader, legacy, value::Amount};

/// Base price of a command: dispatch and one key lookup.
const COMMAND: usize = 50;
/// Price of adding or removing one element of a set or a hash.
pub(crate) const ELEMENT: usize = 25;
/// Price of adding or removing one element of a sorted set.
pub(crate) const RANKED: usize = 60;
/// Overhead of an element in bytes, besides its contents, in a keyspace or in temporary memory.
pub(crate) const ELEMENT_BYTES: usize = 32;
/// Price of parsing and formatting a decimal number exactly.
const FLOAT: usize = 200;
/// Regular expressions with more states do not compile.
const REGEX_STATES_MAX: usize = 50_000;
/// Bytes that a read's reply may take once earlier replies have used up the budget.
const SMALL_REPLY: usize = 1024;
/// Up to this many bytes of an error are priced as formatted text, and the rest as copied.
const ERROR_BYTES: usize = 1024;
/// Fixed price of converting a reply to a Lua value, in addition to the price per byte.
const SCRIPT_REPLY: usize = 40;
/// A reply to a script of more bytes costs at most [`LINE`] units for each of its lines, besides the copy.
const LONG_SCRIPT_REPLY: usize = 4096;
const LINE: usize = 25;

/// Whether a command takes no longer than reading its arguments and writing its reply.
#[inline]
pub(crate) fn is_light(command: EngineCommand) -> bool {
    command.spec().flags.contains(Flags::FAST)
        || matches!(command, C::Set | C::Setex | C::Psetex | C::Mset | C::Msetnx | C::Msetex | C::Del)
}

/// The price of a command's arguments.
#[inline]
pub(crate) fn of_arguments(command: EngineCommand, args: Args<'_>) -> usize {
    let spec = command.spec();
    let each = match spec.group {
        Group::SortedSet | Group::Geo if spec.access == Access::Write => RANKED / 2,
        Group::SortedSet | Group::Geo => ELEMENT,
        Group::HyperLogLog => 100,
        Group::Bitmap => ELEMENT,
        _ => ELEMENT / 2,
    };
    let floats = if spec.flags.contains(Flags::BLOCKING) || command == C::Zincrby { FLOAT } else { 0 };
    COMMAND + floats + args.len() * each + bytes_of(args) / 64
}

#[inline]
fn bytes_of(args: Args<'_>) -> usize {
    args.iter().map(<[u8]>::len).sum()
}

/// Charges a command before it runs. `is_nested` is true for a command in a transaction or script. Its handler must
/// then be called through [`Meter::run`].
///
/// # Errors
/// Fails if the command exceeds the budget, in which case it must not run.
#[inline]
pub(crate) fn admit<'r>(
    meter: &Meter,
    command: EngineCommand,
    args: Args<'_>,
    is_nested: bool,
    reader: impl FnOnce() -> Reader<'r>,
) -> Result<Admitted, ReplyError> {
    let spec = command.spec();
    meter.scratch.set(0);
    let counts_opened = meter.counts_opened();
    if counts_opened && !is_nested {
        meter.begin_opening();
    }
    if !meter.is_enforced() || spec.is_internal() && command != C::RestorePiece {
        return Ok(Admitted(None));
    }
    if is_nested && spec.is_write() {
        match reply_of(command) {
            Reply::Removed if meter.replied.get() < REPLY_BYTES_MAX => {}
            Reply::Removed | Reply::Stored | Reply::OneValue => meter.hold(0)?,
            Reply::Other => {}
        }
    }
    let is_light = is_light(command);
    if is_light {
        meter.spend_reserve(of_arguments(command, args))?
    } else {
        meter.spend(of_arguments(command, args))?
    }
    if spec.flags.contains(Flags::BLOCKING) {
        // The timeout is the first argument or the last.
        pay_floats(meter, args.iter().take(1).chain(args.iter().last()))?;
    }
    let grown = meter.grown.get();
    if spec.flags.contains(Flags::DENYOOM) && spec.group != Group::Scripting {
        meter.grow(bytes_of(args) + args.len() * 8)?;
    }
    if !meter.format().has(Feature::MeteredData) {
        return legacy::price_list::pay(meter, command, args, is_nested, reader).map(|()| Admitted(None));
    }
    match spec.group {
        // The commands of a script are admitted one by one.
        Group::Scripting => return Ok(Admitted(None)),
        Group::Json => pay_json_arguments(meter, args)?,
        _ => {}
    }
    // A deletion frees each value before it loads the next, unless a trial keeps them.
    if counts_opened && (is_nested || !matches!(command, C::Del | C::Unlink)) {
        opened::admit(meter, &reader(), command, args)?;
    }
    Ok(Admitted(Some(Admission { is_light, is_write: spec.is_write(), arguments: args.len(), grown })))
}

/// The absolute value of an integer argument; 0 if it is not an integer, which the handler will report.
pub(crate) fn number(arg: Option<&[u8]>) -> usize {
    arg.and_then(parse_i64).map_or(0, |number| usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX))
}

/// The amount of a key of any type. For a stream or a JSON document, this iterates over the value.
pub(crate) fn whole(reader: &Reader<'_>, key: Option<&[u8]>) -> Amount {
    key.and_then(|key| reader.peek(key)).map_or_else(Amount::default, |record| record.value().whole_amount())
}

/// Charges for parsing JSON values and paths. A parsed value takes far more memory than its text.
pub(crate) fn pay_json_arguments(meter: &Meter, args: Args<'_>) -> Result<(), ReplyError> {
    pay_json_texts(meter, args.iter().skip(1))
}

/// Like [`pay_json_arguments`], without a key.
pub(crate) fn pay_json_texts<'t>(
    meter: &Meter,
    texts: impl Iterator<Item = &'t [u8]>,
) -> Result<(), ReplyError> {
    for text in texts {
        meter.spend(text.len() / 2)?;
        let values = memchr::memchr3_iter(b',', b'[', b'{', text).count();
        meter.reserve(text.len() + values * ELEMENT_BYTES)?;
        meter.spend(values * 8)?;
        if !matches!(text.first(), Some(b'"' | b'{')) && text.contains(&b'?') {
            let starts: Vec<usize> = memchr::memmem::find_iter(text, b"=~").chain([text.len()]).collect();
            starts.windows(2).try_for_each(|pattern| pay_regex(meter, &text[pattern[0]..pattern[1]]))?;
        }
    }
    Ok(())
}

/// Charges for parsing `texts` as [`Extended`] numbers.
///
/// # Errors
/// Fails if that exceeds the budget.
pub(crate) fn pay_floats<'t>(
    meter: &Meter,
    texts: impl IntoIterator<Item = &'t [u8]>,
) -> Result<(), ReplyError> {
    match texts.into_iter().map(Extended::work).sum() {
        0 => Ok(()),
        units => meter.spend(units),
    }
}

/// An upper bound on the simultaneously active states of a regular expression: its length times its repetition counts.
pub(crate) fn regex_width(pattern: &[u8]) -> usize {
    let counts = pattern.split(|byte| *byte == b'{').skip(1).map(|behind| {
        let count = behind.split(|byte| *byte == b'}').next().unwrap_or_default();
        count.split(|byte| *byte == b',').map(|bound| number(Some(bound))).max().unwrap_or(0).max(1)
    });
    counts.fold(pattern.len(), usize::saturating_mul).min(REGEX_STATES_MAX)
}

/// Charges for compiling a regular expression.
///
/// # Errors
/// Fails if that exceeds the budget.
pub(crate) fn pay_regex(meter: &Meter, pattern: &[u8]) -> Result<(), ReplyError> {
    meter.spend(regex_work(pattern))?;
    meter.reserve(16_384 + regex_states(pattern) * 64)
}

/// Units of work to compile a regular expression.
pub(crate) fn regex_work(pattern: &[u8]) -> usize {
    5000 + regex_states(pattern) * 50 + pattern.len()
}

/// Estimates the states of a compiled regular expression. Unicode classes make even a short pattern large, and
/// repeated classes take it to the size limit.
fn regex_states(pattern: &[u8]) -> usize {
    let width = regex_width(pattern);
    width + if pattern.contains(&b'\\') { (width * 100).clamp(2000, 10_000) } else { 0 }
}

/// The relation of a command's reply to the stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    /// The reply is the only copy of data that the command removes, so it must never be dropped.
    Removed,
    /// The reply is one stored value, which must always be readable.
    OneValue,
    /// The command is a write that returns stored data.
    Stored,
    Other,
}

#[inline]
fn reply_of(command: C) -> Reply {
    match command {
        C::Set | C::Getset | C::Getdel | C::Hgetdel | C::JsonArrpop | C::Spop => Reply::Removed,
        C::Lpop | C::Rpop | C::Lmpop | C::Blpop | C::Brpop | C::Blmpop => Reply::Removed,
        C::Zpopmin | C::Zpopmax | C::Zmpop | C::Bzpopmin | C::Bzpopmax | C::Bzmpop => Reply::Removed,
        C::Get | C::Getex | C::Getrange | C::Substr | C::Hget | C::Lindex | C::Arget => Reply::OneValue,
        C::Lmove | C::Blmove | C::Rpoplpush | C::Brpoplpush => Reply::OneValue,
        C::Lmovem | C::Blmovem | C::Zmove | C::Bzmove | C::Zmovemember => Reply::Removed,
        C::Hgetex | C::Xreadgroup | C::Xclaim | C::Xautoclaim => Reply::Stored,
        _ => Reply::Other,
    }
}

/// Bytes that the reply of a command may take.
#[inline]
pub(crate) fn room(meter: &Meter, command: C) -> usize {
    if !meter.is_enforced() {
        return REPLY_BYTES_MAX;
    }
    let spec = command.spec();
    let limits = meter.limits();
    match reply_of(command) {
        // Each inner command is bounded separately, and the sum of their replies by twice the maximum reply size.
        _ if matches!(command, C::ExecuteAll | C::ExecuteOnce | C::TxPrepare) => 3 * REPLY_BYTES_MAX,
        _ if spec.is_internal() => REPLY_BYTES_MAX,
        Reply::Removed => REPLY_BYTES_MAX,
        _ if meter.replied.get() >= limits.memory && !spec.is_write() => SMALL_REPLY,
        Reply::OneValue if limits.work != super::QUICK_READ_WORK => REPLY_BYTES_MAX,
        _ => limits.memory.saturating_add(1024).min(REPLY_BYTES_MAX),
    }
}

/// Charges a command for its reply. `is_kept` is true if the reply goes to the client, and false if it goes to a
/// script.
#[inline]
pub(crate) fn replied(meter: &Meter, command: C, reply: &[u8], is_kept: bool) {
    // Inner commands have already been charged. Replica-local replies differ between replicas, so they must not affect
    // the budget.
    if matches!(command, C::ExecuteAll | C::ExecuteOnce | C::TxPrepare) || is_local(command) {
        return;
    }
    let mut units = of_reply(command, reply, is_kept);
    if !is_kept && reply.len() > LONG_SCRIPT_REPLY && meter.format().has(Feature::AtomicStops) {
        // The prices per byte are those of short elements. Long ones, such as the jobs of a queue, are only copied.
        units = units.min(memchr::memchr_iter(b'\n', reply).count() * LINE + reply.len() / 16);
    }
    meter.add(units as u64);
    if is_kept {
        meter.replied.set(meter.replied.get().saturating_add(reply.len()));
    }
    if command == C::Xreadgroup && !meter.format().has(Feature::MeteredData) {
        // Every entry that it returns becomes pending.
        meter.note_growth(reply.len());
    }
}

#[inline]
fn of_reply(command: C, reply: &[u8], is_kept: bool) -> usize {
    let group = command.spec().group;
    let bytes = reply.len();
    let is_bulk = reply.first() == Some(&b'$') || command == C::Mget;
    let written = match group {
        // Some errors quote a float with all its digits.
        _ if reply.first() == Some(&b'-') => bytes / 4 + bytes.min(ERROR_BYTES) * 3,
        Group::Json => bytes,
        _ if is_bulk => bytes / 32,
        // Scores and coordinates must be formatted as decimals.
        Group::SortedSet | Group::Geo => bytes,
        _ => bytes / 4,
    };
    match (is_kept, is_bulk) {
        (true, _) => written,
        (false, true) => written + SCRIPT_REPLY,
        (false, false) => written + SCRIPT_REPLY + bytes / 3,
    }
}

/// The error for a command whose reply has exceeded `room` bytes.
pub(crate) fn overflow(meter: &Meter, room: usize) -> ReplyError {
    if !meter.is_enforced() {
        return ReplyError::REPLY_TOO_LONG;
    }
    let error = meter.out_of_memory();
    if room >= REPLY_BYTES_MAX { ReplyError::REPLY_TOO_LONG } else { error }
}
