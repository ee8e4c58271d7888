//! Prices the stored data that a command iterates over, in log entries of format 5. Later formats let the data
//! structures charge for it (`budget/tally.rs`).

use meridian_command::{Args, EngineCommand, EngineCommand as C, Group, ReplyError, number::parse_i64};

use crate::{
    budget::{
        Meter,
        cost::{ELEMENT, RANKED, is_light, number, pay_json_arguments, whole},
    },
    keyspace::{Keyspace, Reader, StoredKey},
    value::{
        Amount, ValueRef,
        stream::{Producers, StreamId},
    },
};

/// Collections of up to this many elements may need a linear search.
const PACKED_MAX: usize = 512;
/// Bytes of a stream node that a lookup scans per unit of work.
const NODE_BYTES_PER_UNIT: usize = 8;
/// A HyperLogLog of up to this many bytes is sparse, and needs a linear search for each element.
const SPARSE_BYTES_MAX: usize = 3000;
/// Number of leading arguments of XADD and XTRIM that can be options.
const XADD_OPTIONS: usize = 11;

/// Charges a command for its data, before it runs. `is_nested` is true for a command in a transaction or script.
///
/// # Errors
/// Fails if the command exceeds the budget.
#[inline(never)]
pub(crate) fn pay<'r>(
    meter: &Meter,
    command: EngineCommand,
    args: Args<'_>,
    is_nested: bool,
    reader: impl FnOnce() -> Reader<'r>,
) -> Result<(), ReplyError> {
    let spec = command.spec();
    // On its own such a command takes microseconds, and the size of an entry bounds how many there are. Linear
    // searches therefore need a price only in nested commands, or with many arguments.
    let searches =
        matches!(spec.group, Group::Hash | Group::Set | Group::SortedSet) && (is_nested || args.len() > 64);
    if is_light(command) && !searches && !may_walk(command, args) {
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
            let is_stream = |record: &StoredKey| matches!(record.value(), ValueRef::Stream(_));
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
    let Some(ValueRef::Stream(stream)) = key.map(StoredKey::value) else { return 0 };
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
