//! Commands that search an area for members: GEOSEARCH, GEOSEARCHSTORE, GEORADIUS, GEORADIUSBYMEMBER and the _RO
//! forms.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};

use super::{
    grid::Coordinates,
    options::{GeoSearchOptions, Sort},
    shape::Shape,
    write_distance, write_place,
};
use crate::{
    budget::{Meter, cost::RANKED, tally},
    family::{Outcome, zset::store},
    keyspace::{Reader, Writer},
    value::SortedSet,
};

/// A member found in the search area.
#[derive(Debug)]
struct GeoMatch {
    member: Vec<u8>,
    score: f64,
    metres: f64,
}

/// The cost of computing one member's distance and sorting it, in units of work.
const MEASURE: usize = 80;

/// Returns the members inside a shape, at most `limit` of them (0 for no limit).
fn inside(meter: &Meter, set: &SortedSet, shape: &Shape, limit: usize) -> Result<Vec<GeoMatch>, ReplyError> {
    let mut found = Vec::new();
    let mut paid = Ok(());
    for cell in shape.cells() {
        tally::charge(MEASURE);
        let (low, high) = cell.scores();
        let start = set.rank_where(|score, _| score < low);
        let end = set.rank_where(|score, _| score < high);
        if limit > 0 && found.len() >= limit {
            break;
        }
        set.visit(start..end, false, |member, score| {
            paid = meter.spend(MEASURE + member.len() / 16 + shape.vertex_count());
            if let Some(metres) = shape.distance(Coordinates::of_score(score)) {
                found.push(GeoMatch { member: member.to_vec(), score, metres });
            }
            paid.is_ok() && (limit == 0 || found.len() < limit)
        });
        paid.clone()?;
    }
    Ok(found)
}

fn search(
    meter: &Meter,
    set: Option<&SortedSet>,
    options: &GeoSearchOptions<'_>,
) -> Result<Vec<GeoMatch>, ReplyError> {
    let (Some(set), Some(shape)) = (set, &options.shape) else { return Ok(Vec::new()) };
    let mut found = inside(meter, set, shape, if options.any { options.count } else { 0 })?;
    match options.sort {
        Sort::Not => {}
        Sort::Nearest => found.sort_by(|one, other| one.metres.total_cmp(&other.metres)),
        Sort::Farthest => found.sort_by(|one, other| other.metres.total_cmp(&one.metres)),
    }
    if options.count > 0 {
        found.truncate(options.count);
    }
    Ok(found)
}

fn answer(found: &[GeoMatch], options: &GeoSearchOptions<'_>, reply: &mut ReplyWriter<'_>) {
    let unit = options.shape.as_ref().map_or(1.0, |shape| shape.unit);
    let with = [options.with_distance, options.with_hash, options.with_place];
    let extras = with.into_iter().filter(|with| *with).count();
    reply.array(found.len());
    for place in found {
        if extras > 0 {
            reply.array(1 + extras);
        }
        reply.bulk(&place.member);
        if options.with_distance {
            write_distance(reply, place.metres, unit);
        }
        if options.with_hash {
            reply.integer(place.score as i64);
        }
        if options.with_place {
            write_place(reply, Coordinates::of_score(place.score));
        }
    }
}

fn read(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, command: EngineCommand) -> Outcome {
    let set = reader.collection::<SortedSet>(&args[0])?;
    let options = GeoSearchOptions::read(args.from(1), set.as_deref(), command, reader.format())?;
    answer(&search(reader.meter(), set.as_deref(), &options)?, &options, reply);
    Ok(())
}

/// Searches a key. Stores the results in `destination` or in the key of a STORE or STOREDIST option, and otherwise
/// replies with them.
fn write(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    destination: Option<&[u8]>,
    reply: &mut ReplyWriter<'_>,
    command: EngineCommand,
) -> Outcome {
    let (options, found) = writer.reading(|reader| {
        let set = reader.collection::<SortedSet>(&args[0])?;
        let options = GeoSearchOptions::read(args.from(1), set.as_deref(), command, reader.format())?;
        let found = search(reader.meter(), set.as_deref(), &options)?;
        Ok::<_, ReplyError>((options, found))
    })?;
    let Some(destination) = destination.or(options.store) else {
        answer(&found, &options, reply);
        return Ok(());
    };
    let unit = options.shape.as_ref().map_or(1.0, |shape| shape.unit);
    writer.meter().expect(found.len() * RANKED)?;
    let mut result = SortedSet::default();
    for place in found {
        let score = if options.store_distance { place.metres / unit } else { place.score };
        result.set(&place.member, score, writer.settings());
    }
    let event = if command == EngineCommand::Geosearchstore { "geosearchstore" } else { "georadiusstore" };
    let key = writer.key(destination);
    store(writer, key, result, event, reply)
}

pub(crate) fn geosearch(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    read(reader, args, reply, EngineCommand::Geosearch)
}

pub(crate) fn georadius_ro(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    read(reader, args, reply, EngineCommand::GeoradiusRo)
}

pub(crate) fn georadiusbymember_ro(
    reader: &Reader<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    read(reader, args, reply, EngineCommand::GeoradiusbymemberRo)
}

pub(crate) fn geosearchstore(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    write(writer, args.from(1), Some(&args[0]), reply, EngineCommand::Geosearchstore)
}

pub(crate) fn georadius(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    write(writer, args, None, reply, EngineCommand::Georadius)
}

pub(crate) fn georadiusbymember(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    write(writer, args, None, reply, EngineCommand::Georadiusbymember)
}
