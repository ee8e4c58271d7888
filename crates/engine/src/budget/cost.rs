//! Prices commands in units of work (about 10 ns each), and limits the size of their replies.
//!
//! Every command is charged for its arguments before it runs, and for its reply afterwards. A command that iterates
//! over the values of its keys is charged for that here, in advance. Where only the handler knows the amount
//! (patterns, paths, ranges), the handler charges it. A price need not be exact, but it must be equal on all replicas
//! and in all later versions.

use meridian_command::{
    Access, Args, EngineCommand, EngineCommand as C, Flags, Group, ReplyError,
    number::{Extended, parse_i64},
};

use super::{Meter, REPLY_BYTES_MAX};
use crate::{
    dispatch::is_local,
    keyspace::{Keyspace, Reader, Record},
    value::{
        Amount, ValueRef,
        stream::{Producers, StreamId},
    },
};

/// Base price of a command: dispatch and one key lookup.
const COMMAND: usize = 50;
/// Price of adding or removing one element of a set or a hash.
pub(crate) const ELEMENT: usize = 25;
/// Price of adding or removing one element of a sorted set.
pub(crate) const RANKED: usize = 60;
/// Overhead of an element in bytes, besides its contents, in a keyspace or in temporary memory.
pub(crate) const ELEMENT_BYTES: usize = 32;
/// Collections of up to this many elements may need a linear search.
const PACKED_MAX: usize = 512;
/// Bytes of a stream node that a lookup scans per unit of work.
const NODE_BYTES_PER_UNIT: usize = 8;
/// Price of parsing and formatting a decimal number exactly.
const FLOAT: usize = 200;
/// A HyperLogLog of up to this many bytes is sparse, and needs a linear search for each element.
const SPARSE_BYTES_MAX: usize = 3000;
/// Regular expressions with more states do not compile.
const REGEX_STATES_MAX: usize = 50_000;
/// Bytes that a read's reply may take once earlier replies have used up the budget.
const SMALL_REPLY: usize = 1024;
/// Up to this many bytes of an error are priced as formatted text, and the rest as copied.
const ERROR_BYTES: usize = 1024;
/// Number of leading arguments of XADD and XTRIM that can be options.
const XADD_OPTIONS: usize = 11;
/// Fixed price of converting a reply to a Lua value, in addition to the price per byte.
const SCRIPT_REPLY: usize = 40;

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

/// Charges a command before it runs. `is_nested` is true for a command in a transaction or script.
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
) -> Result<(), ReplyError> {
    let spec = command.spec();
    meter.scratch.set(0);
    if !meter.is_enforced() || spec.is_internal() && command != C::RestorePiece {
        return Ok(());
    }
    if is_nested && spec.is_write() {
        match reply_of(command) {
            Reply::Removed if meter.replied.get() < REPLY_BYTES_MAX => {}
            Reply::Removed | Reply::Stored | Reply::OneValue => meter.hold(0)?,
            Reply::Other => {}
        }
    }
    let is_light = is_light(command);
    match is_light {
        true => meter.spend_reserve(of_arguments(command, args))?,
        false => meter.spend(of_arguments(command, args))?,
    }
    if spec.flags.contains(Flags::BLOCKING) {
        // The timeout is the first argument or the last.
        pay_floats(meter, args.iter().take(1).chain(args.iter().last()))?;
    }
    if spec.flags.contains(Flags::DENYOOM) && spec.group != Group::Scripting {
        meter.grow(bytes_of(args) + args.len() * 8)?;
    }
    // On its own such a command takes microseconds, and the size of an entry bounds how many there are. Linear
    // searches therefore need a price only in nested commands, or with many arguments.
    let searches =
        matches!(spec.group, Group::Hash | Group::Set | Group::SortedSet) && (is_nested || args.len() > 64);
    if is_light && !searches && !may_walk(command, args) {
        return Ok(());
    }
    let reader = reader();
    if searches {
        let elements = amount(&reader, args.get(0)).elements;
        meter.spend_reserve(if elements <= PACKED_MAX { elements * args.len() / 2 } else { 0 })?;
    }
    match of_data(meter, &reader, command, args)? {
        0 => Ok(()),
        units => meter.spend(units),
    }
}

/// Whether a command that Redis flags as fast may still iterate over its key's value, given these arguments.
#[inline]
fn may_walk(command: EngineCommand, args: Args<'_>) -> bool {
    match command {
        C::Spop | C::Zpopmin | C::Zpopmax | C::Lpop | C::Rpop => args.len() > 1,
        C::Pfadd => true,
        C::Set => args.len() > 3 && compares_digest(args.from(2)),
        C::Xadd => args.iter().take(XADD_OPTIONS).any(looks_at_groups),
        C::Xnack | C::Xidmprecord | C::Xcfgset => true,
        C::Digest | C::Delex | C::Xdel | C::Xdelex | C::Xackdel | C::Xclaim | C::Xautoclaim | C::Xsetid => {
            true
        }
        _ => matches!(command.spec().group, Group::Array | Group::Json),
    }
}

fn compares_digest(options: Args<'_>) -> bool {
    options.iter().any(|word| word.eq_ignore_ascii_case(b"IFDEQ") || word.eq_ignore_ascii_case(b"IFDNE"))
}

fn looks_at_groups(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"DELREF") || word.eq_ignore_ascii_case(b"ACKED")
}

fn amount(reader: &Reader<'_>, key: Option<&[u8]>) -> Amount {
    key.and_then(|key| reader.peek(key)).map_or_else(Amount::default, |record| record.value().amount())
}

/// The amounts of the keys that follow the key count at position `at`.
fn counted(reader: &Reader<'_>, args: Args<'_>, at: usize) -> Vec<Amount> {
    amounts(reader, args.iter().skip(at + 1).take(number(args.get(at))))
}

fn amounts<'k>(reader: &Reader<'_>, keys: impl Iterator<Item = &'k [u8]>) -> Vec<Amount> {
    keys.map(|key| amount(reader, Some(key))).collect()
}

/// The absolute value of an integer argument; 0 if it is not an integer, which the handler will report.
fn number(arg: Option<&[u8]>) -> usize {
    arg.and_then(parse_i64).map_or(0, |number| usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX))
}

/// The largest value that follows an option.
fn option(args: Args<'_>, name: &[u8]) -> Option<usize> {
    let pairs = args.as_slice().windows(2).filter(|pair| pair[0].eq_ignore_ascii_case(name));
    pairs.map(|pair| number(Some(pair[1]))).max()
}

/// Number of positions in the inclusive range between two indexes, if both count from the same end; otherwise
/// `usize::MAX`.
fn width(from: Option<&[u8]>, to: Option<&[u8]>) -> usize {
    match (from.and_then(parse_i64), to.and_then(parse_i64)) {
        (Some(from), Some(to)) if (from < 0) == (to < 0) => {
            usize::try_from(from.abs_diff(to)).unwrap_or(usize::MAX).saturating_add(1)
        }
        _ => usize::MAX,
    }
}

/// The price of the stored data that a command iterates over.
fn of_data(meter: &Meter, reader: &Reader<'_>, command: C, args: Args<'_>) -> Result<usize, ReplyError> {
    let first = || amount(reader, args.get(0));
    let keys = || reader.keyspace().map_or(0, Keyspace::keys);
    let at_most = |count: usize| count.min(first().elements);
    Ok(match command {
        C::Keys => keys() * 8,
        C::Scan => option(args, b"COUNT").unwrap_or(0).min(keys()) * 8,
        C::Hscan | C::Sscan | C::Zscan => at_most(option(args, b"COUNT").unwrap_or(0)) * 8,
        C::Hgetall | C::Hkeys | C::Hvals | C::Smembers => first().elements * 4,
        C::Set if !compares_digest(args.from(2)) => 0,
        C::Set | C::Digest | C::Delex => first().bytes / 64,
        C::Bitcount => first().bytes.min(width(args.get(1), args.get(2))) / 64,
        C::Bitpos => first().bytes.min(width(args.get(2), args.get(3))) / 64,
        C::Bitop => {
            let longest = args.iter().skip(2).map(|key| amount(reader, Some(key)).bytes).max().unwrap_or(0);
            meter.grow(longest)?;
            longest.saturating_mul(args.len()) / 32
        }
        C::Pfadd => match first().bytes {
            dense if dense > 4 * SPARSE_BYTES_MAX => 0,
            sparse => (sparse + 2 * args.len()).min(SPARSE_BYTES_MAX) / 8 * args.len(),
        },
        C::Pfcount if args.len() == 1 => 1000,
        C::Pfcount | C::Pfmerge | C::Pfdebug => args.len() * 5000,
        C::Pfselftest => 20_000_000,
        C::Copy | C::Dump => {
            let whole = whole(reader, args.get(0));
            if command == C::Copy {
                meter.grow(whole.bytes)?
            } else {
                meter.reserve(whole.bytes)?
            }
            // The fields of a stream's entries do not count as elements, but are encoded one by one.
            let is_stream = |record: &Record| matches!(record.value(), ValueRef::Stream(_));
            let has_fields =
                command == C::Dump && args.get(0).and_then(|key| reader.peek(key)).is_some_and(is_stream);
            whole.elements * ELEMENT + if has_fields { whole.bytes } else { whole.bytes / 8 }
        }
        C::Lpos | C::Linsert | C::Lrem => {
            let list = first();
            list.elements * 2 + list.bytes / 64
        }
        C::Lindex | C::Lset | C::Lrange | C::Ltrim => first().bytes / 8192,
        C::Lmove | C::Rpoplpush | C::Blmove | C::Brpoplpush => first().elements.min(PACKED_MAX) / 4,
        C::Lpop | C::Rpop => at_most(number(args.get(1))) * 4,
        C::Spop | C::Zpopmin | C::Zpopmax => at_most(number(args.get(1))) * RANKED,
        C::Zmpop | C::Bzmpop => {
            let sets = counted(reader, args, usize::from(command == C::Bzmpop));
            let largest = sets.iter().map(|set| set.elements).max().unwrap_or(0);
            option(args, b"COUNT").unwrap_or(0).min(largest) * RANKED
        }
        _ => match command.spec().group {
            Group::Set | Group::SortedSet => of_combining(reader, command, args),
            Group::Stream => of_stream(reader, command, args),
            Group::Array => of_array(reader, command, args),
            Group::Json => pay_json_arguments(meter, args).map(|()| 0)?,
            _ => 0,
        },
    })
}

/// The amount of a key of any type. For a stream or a JSON document, this iterates over the value.
pub(crate) fn whole(reader: &Reader<'_>, key: Option<&[u8]>) -> Amount {
    key.and_then(|key| reader.peek(key)).map_or_else(Amount::default, |record| record.value().whole_amount())
}

fn of_combining(reader: &Reader<'_>, command: C, args: Args<'_>) -> usize {
    let (sets, each) = match command {
        C::Sinter | C::Sunion | C::Sdiff => (amounts(reader, args.iter()), ELEMENT),
        C::Sinterstore | C::Sunionstore | C::Sdiffstore => (amounts(reader, args.iter().skip(1)), ELEMENT),
        C::Sintercard | C::Zintercard => (counted(reader, args, 0), 0),
        C::Zinter | C::Zunion | C::Zdiff => (counted(reader, args, 0), RANKED),
        C::Zinterstore | C::Zunionstore | C::Zdiffstore => (counted(reader, args, 1), 2 * RANKED),
        _ => return 0,
    };
    let price = |set: &Amount, each: usize| set.elements * each + set.bytes / 8;
    let walked = match command {
        C::Sunion | C::Sunionstore | C::Zunion | C::Zunionstore => {
            return sets.iter().map(|set| price(set, each)).fold(0, usize::saturating_add);
        }
        C::Sdiff | C::Sdiffstore | C::Zdiff | C::Zdiffstore => sets.first(),
        _ => sets.iter().min_by_key(|set| set.elements),
    };
    let Some(walked) = walked else { return 0 };
    let look_up = |set: &Amount| if set.elements <= PACKED_MAX { 2 + set.elements / 4 } else { 12 };
    sets.iter().map(|set| price(walked, look_up(set))).fold(price(walked, each), usize::saturating_add)
}

fn of_stream(reader: &Reader<'_>, command: C, args: Args<'_>) -> usize {
    let key = args.get(0).and_then(|key| reader.peek(key));
    let Some(ValueRef::Stream(stream)) = key.map(Record::value) else { return 0 };
    let groups = stream.groups().len();
    let group = || args.get(1).and_then(|name| stream.group(name));
    let pending = || group().map_or(0, |group| group.pending_count());
    let id = |word: &[u8]| StreamId::parse(word.strip_prefix(b"(").unwrap_or(word), 0);
    let walk = |id: StreamId| stream.node_bytes_at(id) / NODE_BYTES_PER_UNIT;
    let look_ups = || args.iter().skip(1).filter_map(id).map(walk).sum::<usize>();
    match command {
        C::Xdel | C::Xclaim | C::Xrange | C::Xrevrange | C::Xidmprecord => look_ups(),
        C::Xnack => look_ups() + args.len() * ELEMENT,
        C::Xcfgset => stream.producers().map_or(0, Producers::len) * ELEMENT,
        C::Xsetid => walk(StreamId::MAX),
        C::Xtrim | C::Xadd if args.iter().take(XADD_OPTIONS).any(looks_at_groups) => {
            // An approximate trim stops after a hundred nodes.
            let entries =
                if args.iter().take(XADD_OPTIONS).any(|word| word == b"~") { 10_000 } else { usize::MAX };
            entries.min(stream.len()).saturating_mul(groups) / 4 + walk(StreamId::MIN)
        }
        C::Xdelex | C::Xackdel => args.len().saturating_mul(groups) * 4 + look_ups(),
        C::Xpending if args.iter().any(|word| word.eq_ignore_ascii_case(b"IDLE")) => pending() * 2,
        C::Xpending => group().map_or(0, |group| group.consumers().len()) * 2,
        C::Xautoclaim => {
            let start = args.get(4).and_then(id).unwrap_or(StreamId::MIN);
            let count = option(args, b"COUNT").unwrap_or(100);
            let claimed = group().into_iter().flat_map(|group| group.pending_from(start)).take(count);
            count.saturating_mul(10).min(pending()) * ELEMENT + claimed.map(|(id, _)| walk(id)).sum::<usize>()
        }
        C::Xtrim => walk(StreamId::MIN),
        C::XinfoStream => {
            stream.node_count().min(1000) * 20
                + groups * 20
                + stream.producers().map_or(0, Producers::len) * 2
        }
        _ => 0,
    }
}

fn of_array(reader: &Reader<'_>, command: C, args: Args<'_>) -> usize {
    let array = || amount(reader, args.get(0));
    let range = || width(args.get(1), args.get(2));
    match command {
        C::Arscan => range().min(option(args, b"LIMIT").unwrap_or(usize::MAX)).min(array().elements) * 8,
        C::Argetrange => range().min(1 << 20) * 2,
        C::Arop => {
            let array = array();
            range().min(array.elements) * (40 + array.bytes / array.elements.max(1) / 4)
        }
        C::Arlastitems => number(args.get(1)).min(array().elements.max(1 << 20)) * 8,
        C::Arinfo => array().elements / 8,
        _ => 0,
    }
}

/// Charges for parsing JSON values and paths. A parsed value takes far more memory than its text.
fn pay_json_arguments(meter: &Meter, args: Args<'_>) -> Result<(), ReplyError> {
    for text in args.iter().skip(1) {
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
        _ if matches!(command, C::ExecuteAll | C::ExecuteOnce) => 3 * REPLY_BYTES_MAX,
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
    if matches!(command, C::ExecuteAll | C::ExecuteOnce) || is_local(command) {
        return;
    }
    meter.note(of_reply(command, reply, is_kept) as u64);
    if is_kept {
        meter.replied.set(meter.replied.get().saturating_add(reply.len()));
    }
    if command == C::Xreadgroup {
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
