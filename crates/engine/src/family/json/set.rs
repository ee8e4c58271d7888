//! Commands that set or merge whole JSON values: JSON.SET, JSON.MSET, JSON.MERGE.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};
use meridian_topology::{Feature, Format};

use super::{path, pay_copies, pay_walks, text, value};
use crate::{
    budget::Meter,
    effect::EventClass,
    family::Outcome,
    keyspace::{Key, Writer},
    value::json::{
        Document, Json, Location,
        path::{Last, Path},
    },
};

/// The NX or XX condition of JSON.SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JsonSetCondition {
    Always,
    /// NX: set only if the path does not exist.
    Absent,
    /// XX: set only if the path exists.
    Present,
}

/// The places in a document where a new value is stored.
#[derive(Debug)]
enum Target {
    /// The value becomes the whole document.
    Root,
    /// The value replaces the values at these locations.
    Values(Vec<Location>),
    /// The value is added to the objects at these locations, as a member with this name.
    Members(Vec<Location>, Box<str>),
    /// Nothing is stored: the condition is not met, or there is no parent object to add the value to.
    Nowhere,
}

impl Target {
    /// The number of copies of the value that are stored.
    fn places(&self) -> usize {
        match self {
            Target::Root => 1,
            Target::Values(places) | Target::Members(places, _) => places.len(),
            Target::Nowhere => 0,
        }
    }
}

/// Determines where a value is stored. If the key has no document, the path is not parsed, only compared with the
/// root.
fn target(
    meter: &Meter,
    document: Option<&Document>,
    path: &[u8],
    value: &Json,
    condition: JsonSetCondition,
) -> Result<Target, ReplyError> {
    let Some(document) = document else {
        return match condition {
            JsonSetCondition::Present => Ok(Target::Nowhere),
            _ if matches!(path, b"$" | b".") => Ok(Target::Root),
            _ => Err(ReplyError::JSON_NOT_AT_ROOT),
        };
    };
    let path = &self::path(meter, path)?;
    if path.is_root() {
        return Ok(if condition == JsonSetCondition::Absent { Target::Nowhere } else { Target::Root });
    }
    let locations = path.locations(document.root(), meter)?;
    if condition != JsonSetCondition::Absent && !locations.is_empty() {
        return fitting(value, locations.iter().map(Location::len)).map(|()| Target::Values(locations));
    }
    if condition == JsonSetCondition::Present {
        return Ok(Target::Nowhere);
    }
    let name = match path.last().ok_or(ReplyError::JSON_DYNAMIC_PATH)? {
        Last::Root => return Ok(Target::Nowhere),
        Last::Index if locations.is_empty() => return Err(ReplyError::JSON_ARRAY_INDEX),
        Last::Index => return Ok(Target::Nowhere),
        Last::Name(name) => name,
    };
    let mut parents = path.parents(document.root(), meter)?;
    parents.retain(|parent| match document.root().container_at(parent) {
        Some(Json::Object(object)) => object.get(name).is_none(),
        _ => false,
    });
    if parents.is_empty() {
        return Ok(Target::Nowhere);
    }
    fitting(value, parents.iter().map(|parent| parent.len() + 1))
        .map(|()| Target::Members(parents, name.into()))
}

/// Rejects a value that would exceed the maximum nesting depth when stored at any of the depths in `steps`.
fn fitting(value: &Json, mut steps: impl Iterator<Item = usize>) -> Outcome {
    let depth = value.depth();
    let fits = steps.all(|steps| steps + depth <= crate::value::json::DEPTH_MAX);
    if fits { Ok(()) } else { Err(ReplyError::JSON_TOO_DEEP) }
}

/// Stores a value below the root of a document. Returns whether that has changed it.
fn put_inside(document: &mut Document, target: &Target, value: &Json) -> bool {
    match target {
        Target::Root | Target::Nowhere => false,
        Target::Values(locations) => {
            document.each(locations, |document, at| document.replace(at, value.clone())) > 0
        }
        Target::Members(parents, name) => {
            parents.iter().filter(|at| document.set_member(at, name, value.clone())).count() > 0
        }
    }
}

/// Stores a value at its target. Returns false if there is no target.
fn put(writer: &mut Writer<'_>, key: Key<'_>, target: Target, value: Json) -> Result<bool, ReplyError> {
    let set = match target {
        Target::Nowhere => return Ok(false),
        Target::Root => {
            let expiry = writer.find(key).and_then(crate::keyspace::StoredKey::expiry);
            writer.put_collection(key, Document::new(value), expiry);
            return Ok(true);
        }
        inside => {
            writer.change_if::<Document, _>(key, |document, _| ((), put_inside(document, &inside, &value)))?
        }
    };
    Ok(set.is_some())
}

pub(crate) fn set(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut condition = JsonSetCondition::Always;
    for option in args.from(3).iter() {
        condition = match text(option)? {
            nx if nx.eq_ignore_ascii_case("NX") && condition == JsonSetCondition::Always => {
                JsonSetCondition::Absent
            }
            xx if xx.eq_ignore_ascii_case("XX") && condition == JsonSetCondition::Always => {
                JsonSetCondition::Present
            }
            _ => return Err(ReplyError::SYNTAX),
        };
    }
    text(&args[1])?;
    let key = writer.key(&args[0]);
    let meter = writer.meter();
    let document = super::document(writer, key)?;
    let value = value(&args[2])?;
    let target = target(meter, document, &args[1], &value, condition)?;
    pay_copies(meter, &value, target.places())?;
    if put(writer, key, target, value)? {
        writer.event(EventClass::Module, "json.set", key);
        reply.ok();
    } else {
        reply.null();
    }
    Ok(())
}

/// A key, a path and a value of JSON.MSET.
struct Triplet<'a> {
    key: Key<'a>,
    path: &'a [u8],
    text: &'a [u8],
    value: Json,
    /// The copies of the value that were charged, for the document as it was before the command.
    paid: usize,
}

impl Triplet<'_> {
    /// The target after the earlier triplets. Fails only for the budget and, for the limits of a path.
    fn target(&self, meter: &Meter, document: Option<&Document>) -> Result<Target, ReplyError> {
        match target(meter, document, self.path, &self.value, JsonSetCondition::Always) {
            Err(error)
                if meter.left() == 0
                    || meter.format().has(Feature::MeteredData) && Path::is_limit(&error) =>
            {
                Err(error)
            }
            target => Ok(target.unwrap_or(Target::Nowhere)),
        }
    }

    /// Like [`Triplet::target`], and charges for the copies that are not paid yet.
    fn pay_target(&self, meter: &Meter, document: Option<&Document>) -> Result<Target, ReplyError> {
        let target = self.target(meter, document)?;
        if target.places() > self.paid.max(1) {
            pay_copies(meter, &self.value, target.places() - self.paid)?;
        }
        Ok(target)
    }
}

/// Charges the paths whose matches an earlier triplet can multiply, before anything changes. It applies the triplets of their
/// keys to copies of the documents.
fn rehearse(writer: &mut Writer<'_>, triplets: &[Triplet<'_>]) -> Outcome {
    let meter = writer.meter();
    let mut seen = BTreeSet::new();
    let mut copies: BTreeMap<&[u8], Option<Document>> = BTreeMap::new();
    for Triplet { key, path: text, .. } in triplets {
        let is_dynamic = || path(meter, text).is_ok_and(|path| path.last().is_none());
        if !seen.insert(key.bytes) && !copies.contains_key(key.bytes) && is_dynamic() {
            let document = super::document(writer, *key)?;
            let amount = document.map(|document| document.root().amount()).unwrap_or_default();
            meter.reserve(amount.stored_bytes())?;
            meter.spend(amount.elements * 4 + amount.bytes / 128)?;
            copies.insert(key.bytes, document.cloned());
        }
    }
    for triplet in triplets {
        let Some(copy) = copies.get_mut(triplet.key.bytes) else { continue };
        match (triplet.pay_target(meter, copy.as_ref())?, copy) {
            (Target::Root, copy) => *copy = Some(Document::new(triplet.value.clone())),
            (inside, Some(document)) => _ = put_inside(document, &inside, &triplet.value),
            (_, None) => {}
        }
    }
    Ok(())
}

pub(crate) fn mset(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (triplets, rest) = args.as_slice().as_chunks::<3>();
    if !rest.is_empty() {
        return Err(ReplyError::wrong_arity(EngineCommand::JsonMset.spec()));
    }
    let mut read = Vec::with_capacity(triplets.len());
    let meter = writer.meter();
    for [key, path, text] in triplets {
        let key = writer.key(key);
        let value = value(text)?;
        // Validate every triplet before writing, so that an error in one rejects the whole command.
        let places =
            target(meter, super::document(writer, key)?, path, &value, JsonSetCondition::Always)?.places();
        pay_copies(meter, &value, places)?;
        read.push(Triplet { key, path, text, value, paid: places });
    }
    if meter.format().has(Feature::MeteredData) {
        rehearse(writer, &read)?;
    }
    for triplet in read {
        // An earlier triplet may have changed the same key.
        let document = super::document(writer, triplet.key)?;
        let target = if meter.format().has(Feature::MeteredData) {
            // The command has afforded this evaluation once, and must not fail after its first change.
            let own = Meter::new(Format::NEWEST, meter.limits(), None);
            let target = triplet.target(&own, document)?;
            meter.note(own.work());
            target
        } else {
            triplet.pay_target(meter, document)?
        };
        let Triplet { key, path, text, value, .. } = triplet;
        if put(writer, key, target, value)? {
            writer.record(key, |form| _ = form.command(EngineCommand::JsonSet).arg(path).arg(text));
            writer.event(EventClass::Module, "json.mset", key);
        }
    }
    reply.ok();
    Ok(())
}

pub(crate) fn merge(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(ReplyError::SYNTAX);
    }
    let key = writer.key(&args[0]);
    let meter = writer.meter();
    let document = super::document(writer, key)?;
    let exists = document.is_some();
    let patch = value(&args[2])?;
    let target = target(meter, document, &args[1], &patch, JsonSetCondition::Always)?;
    let root = || vec![Location::new()];
    let merged = match target {
        Target::Root if exists => merge_into(writer, key, &root(), &patch)?,
        Target::Values(locations) => merge_into(writer, key, &locations, &patch)?,
        target => {
            pay_copies(meter, &patch, target.places())?;
            put(writer, key, target, patch)?
        }
    };
    if merged {
        writer.event(EventClass::Module, "json.merge", key);
        reply.ok();
    } else {
        reply.null();
    }
    Ok(())
}

fn merge_into(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    locations: &[Location],
    patch: &Json,
) -> Result<bool, ReplyError> {
    let meter = writer.meter();
    pay_copies(meter, patch, locations.len())?;
    if let Some(document) = super::document(writer, key)? {
        pay_walks(meter, locations.iter().filter_map(|at| document.root().at(at)))?;
    }
    let merged = writer.change_if::<Document, _>(key, |document, _| {
        let done = document.each(locations, |document, at| document.merge(at, patch)) > 0;
        (done, done)
    })?;
    Ok(merged == Some(true))
}
