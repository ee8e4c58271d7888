//! Basic commands on keys of any type: DEL, UNLINK, EXISTS, TOUCH, TYPE, RANDOMKEY.

use meridian_command::{Args, ReplyWriter};
use meridian_topology::Feature;

use crate::{
    effect::EventClass,
    family::Outcome,
    keyspace::{Reader, Writer},
};

pub(crate) fn del(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut removed = 0;
    for key in args.iter() {
        let key = writer.key(key);
        if writer.delete(key) {
            writer.event(EventClass::Generic, "del", key);
            removed += 1;
        }
    }
    reply.integer(removed);
    Ok(())
}

pub(crate) fn exists(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.integer(args.iter().filter(|key| reader.look(key).is_some()).count() as i64);
    Ok(())
}

pub(crate) fn touch(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.integer(args.iter().filter(|key| reader.find(key).is_some()).count() as i64);
    Ok(())
}

pub(crate) fn type_of(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.simple(reader.look(&args[0]).map_or("none", |record| type_name(record.value().type_name(), reply)));
    Ok(())
}

/// Whether this reply's client knows JSON documents as `json`.
pub(super) fn names_json(reply: &ReplyWriter<'_>) -> bool {
    reply.is_lenient() && reply.format().has(Feature::LenientJsonType)
}

/// Returns the type name that this reply's client expects: Upstash calls JSON documents `json`.
pub(super) fn type_name(name: &'static str, reply: &ReplyWriter<'_>) -> &'static str {
    if name == "ReJSON-RL" && names_json(reply) { "json" } else { name }
}

pub(crate) fn randomkey(reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.bulk_or_null(reader.random_key().as_deref());
    Ok(())
}
