//! Handlers of the commands for Bloom filters.

use meridian_command::{
    Args, Protocol, ReplyError, ReplyWriter,
    number::{parse_f64, parse_i64},
};

use super::Outcome;
use crate::{
    budget::{Meter, tally},
    keyspace::{Key, Reader, Writer},
    value::bloom::{BAD_DATA, BloomFilter, BloomLayer},
};

type Stored = Box<BloomFilter>;

const NOT_FOUND: ReplyError = ReplyError::new("ERR not found");
/// The largest chunk of BF.SCANDUMP.
const DUMP_BYTES: usize = 1 << 20;

/// The options of a new filter.
#[derive(Clone, Copy)]
struct FilterOptions {
    capacity: i64,
    error_rate: f64,
    expansion: i64,
    scales: bool,
}

impl FilterOptions {
    const DEFAULT: FilterOptions =
        FilterOptions { capacity: 100, error_rate: 0.01, expansion: 2, scales: true };

    fn check(self) -> Outcome {
        if self.error_rate <= 0.0 || self.error_rate >= 1.0 {
            Err(ReplyError::new("ERR (0 < error rate range < 1) "))
        } else if self.capacity < 1 {
            Err(ReplyError::new("ERR (capacity should be larger than 0)"))
        } else if self.expansion < 1 {
            Err(ReplyError::new("ERR expansion should be greater or equal to 1"))
        } else {
            Ok(())
        }
    }

    fn create(self, meter: &Meter) -> Result<Stored, ReplyError> {
        let expansion = u32::try_from(self.expansion).map_err(|_| ReplyError::new("ERR bad expansion"))?;
        let filter = BloomFilter::new(self.capacity as u64, self.error_rate, expansion, self.scales);
        allocated(meter, filter.ok_or(ReplyError::new("ERR could not create filter"))?)
    }
}

/// Charges for a filter that grows to `bytes`. All of them count, so that one RESTORE can afford the filter too.
fn pay_size(meter: &Meter, bytes: u64) -> Outcome {
    meter.allow_size(bytes as usize)?;
    meter.grow(bytes as usize)?;
    meter.spend(bytes as usize / 32)
}

fn allocated(meter: &Meter, mut filter: BloomFilter) -> Result<Stored, ReplyError> {
    pay_size(meter, filter.bytes())?;
    filter.allocate();
    Ok(Box::new(filter))
}

/// Charges for the layers that `items` need, and checks that the command can afford to add them.
fn pay_growth(meter: &Meter, filter: &BloomFilter, items: Args<'_>) -> Outcome {
    let mut price: usize = filter.layers.iter().map(BloomLayer::price).sum();
    let mut room = filter.room();
    if items.len() as u64 > room {
        let new = items.iter().filter(|item| !filter.contains(item)).count() as u64;
        let mut layers = filter.next_layers();
        let mut bytes = 0;
        while room < new
            && let Some(layer) = layers.next()
        {
            room += layer.capacity;
            bytes += layer.bytes;
            price += layer.price();
            tally::charge(layer.price());
        }
        if bytes > 0 {
            pay_size(meter, filter.bytes() + bytes)?;
        }
    }
    tally::afford(items.iter().map(|item| price + 2 * tally::hashing(item.len())).sum());
    Ok(())
}

/// Adds items, up to the first that fails. Without `options`, the filter must exist.
fn add_items(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    items: Args<'_>,
    options: Option<FilterOptions>,
) -> Result<Vec<Result<bool, ReplyError>>, ReplyError> {
    let meter = writer.meter();
    let mut results = Vec::new();
    let mut add = |filter: &mut Stored| {
        for item in items.iter() {
            results.push(filter.add(item));
            if results.last().is_some_and(Result::is_err) {
                break;
            }
        }
        results.contains(&Ok(true))
    };
    if let Some(filter) = writer.collection::<Stored>(key)? {
        pay_growth(meter, filter, items)?;
        writer.change_if(key, |filter, _| ((), add(filter)))?;
    } else {
        let mut filter = options.ok_or(NOT_FOUND)?.create(meter)?;
        pay_growth(meter, &filter, items)?;
        add(&mut filter);
        writer.put_collection(key, filter, None);
    }
    Ok(results)
}

fn reply_results(reply: &mut ReplyWriter<'_>, results: &[Result<bool, ReplyError>]) {
    reply.array(results.len());
    for result in results {
        match result {
            Ok(is_new) => reply.boolean(*is_new),
            Err(error) => reply.error(error),
        }
    }
}

pub(crate) fn reserve(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if args.len() > 6 {
        return Err(ReplyError::new("ERR wrong number of arguments for 'bf.reserve' command"));
    }
    let position = |name: &[u8]| (3..args.len()).find(|at| args[*at].eq_ignore_ascii_case(name));
    let mut options = FilterOptions {
        error_rate: parse_f64(&args[1]).ok_or(ReplyError::new("ERR bad error rate"))?,
        capacity: parse_i64(&args[2]).ok_or(ReplyError::new("ERR bad capacity"))?,
        scales: position(b"NONSCALING").is_none(),
        ..FilterOptions::DEFAULT
    };
    if let Some(at) = position(b"EXPANSION") {
        let text = args.get(at + 1).ok_or(ReplyError::new("ERR no expansion"))?;
        options.expansion = parse_i64(text).ok_or(ReplyError::new("ERR bad expansion"))?;
        if !options.scales {
            return Err(ReplyError::new("Nonscaling filters cannot expand"));
        }
    }
    options.check()?;
    let key = writer.key(&args[0]);
    if writer.collection::<Stored>(key)?.is_some() {
        return Err(ReplyError::new("ERR item exists"));
    }
    writer.put_collection(key, options.create(writer.meter())?, None);
    reply.ok();
    Ok(())
}

pub(crate) fn add(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut results = add_items(writer, writer.key(&args[0]), args.from(1), Some(FilterOptions::DEFAULT))?;
    reply.boolean(results.remove(0)?);
    Ok(())
}

pub(crate) fn madd(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let results = add_items(writer, writer.key(&args[0]), args.from(1), Some(FilterOptions::DEFAULT))?;
    reply_results(reply, &results);
    Ok(())
}

pub(crate) fn insert(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    const ARITY: ReplyError = ReplyError::new("ERR wrong number of arguments for 'bf.insert' command");
    let mut options = FilterOptions::DEFAULT;
    let mut creates = true;
    let mut words = args.from(1).iter();
    let mut next = || words.next().ok_or(ARITY);
    loop {
        match &next()?.to_ascii_uppercase()[..] {
            b"ITEMS" => break,
            b"NOCREATE" => creates = false,
            b"NONSCALING" => options.scales = false,
            b"CAPACITY" => options.capacity = parse_i64(next()?).ok_or(ReplyError::new("Bad capacity"))?,
            b"ERROR" => options.error_rate = parse_f64(next()?).ok_or(ReplyError::new("Bad error rate"))?,
            b"EXPANSION" => options.expansion = parse_i64(next()?).ok_or(ReplyError::new("Bad expansion"))?,
            _ => return Err(ReplyError::new("Unknown argument received")),
        }
    }
    let items = args.from(args.len() - words.len());
    if items.is_empty() {
        return Err(ARITY);
    }
    options.check().map_err(|_| ReplyError::new("Bad argument received"))?;
    reply_results(reply, &add_items(writer, writer.key(&args[0]), items, creates.then_some(options))?);
    Ok(())
}

fn find<'a>(reader: &Reader<'a>, key: &[u8]) -> Result<Option<&'a BloomFilter>, ReplyError> {
    Ok(reader
        .collection::<Stored>(key)?
        .map(|filter| &**filter)
        .inspect(|filter| tally::charge(filter.layers.len())))
}

/// A key of another type contains nothing, as in RedisBloom.
pub(crate) fn exists(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let filter = find(reader, &args[0]).unwrap_or_default();
    args.from(1).iter().for_each(|item| reply.boolean(filter.is_some_and(|filter| filter.contains(item))));
    Ok(())
}

pub(crate) fn mexists(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.array(args.len() - 1);
    exists(reader, args, reply)
}

pub(crate) fn card(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.unsigned(find(reader, &args[0])?.map_or(0, BloomFilter::items));
    Ok(())
}

pub(crate) fn info(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if args.len() > 2 {
        return Err(ReplyError::new("ERR wrong number of arguments for 'bf.info' command"));
    }
    let filter = find(reader, &args[0])?.ok_or(NOT_FOUND)?;
    let layers = filter.layers.len() as u64;
    let mut fields = vec![
        ("CAPACITY", "Capacity", Some(filter.layers.iter().map(|layer| layer.capacity).sum())),
        // The size that the filter has in RedisBloom.
        ("SIZE", "Size", Some(32 + 64 * layers + filter.bytes())),
        ("FILTERS", "Number of filters", Some(layers)),
        ("ITEMS", "Number of items inserted", Some(filter.items())),
        ("EXPANSION", "Expansion rate", filter.scales().then_some(filter.expansion.into())),
    ];
    fields.retain(|(word, ..)| args.get(1).is_none_or(|wanted| wanted.eq_ignore_ascii_case(word.as_bytes())));
    let has_names = args.len() == 1 || reply.protocol() == Protocol::Resp3;
    match fields.len() {
        0 => return Err(ReplyError::new("Invalid information value")),
        count if has_names => reply.map(count),
        count => reply.array(count),
    }
    for (_, name, value) in fields {
        if has_names {
            reply.simple(name);
        }
        match value {
            Some(value) => reply.unsigned(value),
            None => reply.null(),
        }
    }
    Ok(())
}

pub(crate) fn scandump(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let filter = find(reader, &args[0])?.ok_or(NOT_FOUND)?;
    let cursor = parse_i64(&args[1]).ok_or(ReplyError::new("Second argument must be numeric"))?;
    let chunk = u64::try_from(cursor).ok().and_then(|cursor| filter.dump_chunk(cursor, DUMP_BYTES));
    let (next, data) = chunk.unwrap_or_default();
    reply.array(2);
    reply.unsigned(next);
    reply.bulk(&data);
    Ok(())
}

pub(crate) fn loadchunk(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let cursor = parse_i64(&args[1]).ok_or(ReplyError::new("ERR Second argument must be numeric"))?;
    let key = writer.key(&args[0]);
    if cursor == 1 && !writer.exists(key) {
        let filter = BloomFilter::parse_header(&args[2]).map_err(|_| BAD_DATA)?;
        writer.put_collection(key, allocated(writer.meter(), filter)?, None);
    } else {
        let loaded = writer.change_if(key, |filter: &mut Stored, _| {
            tally::charge(filter.layers.len());
            let loaded = filter.load_chunk(cursor.max(0) as u64, &args[2]);
            let has_changed = loaded.is_ok();
            (loaded, has_changed)
        })?;
        loaded.ok_or(NOT_FOUND)??;
    }
    reply.ok();
    Ok(())
}
