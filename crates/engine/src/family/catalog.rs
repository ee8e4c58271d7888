//! Handlers of the internal commands behind search: SET-CATALOG, COPY-CATALOG, RESTORE-CATALOG, UNLINK-DOCUMENTS.

use meridian_command::{
    Args, ReplyError, ReplyWriter,
    search::{Catalog, DocumentType},
};
use meridian_topology::Feature;

use super::Outcome;
use crate::{
    effect::EventClass,
    keyspace::{Reader, Writer},
    value::{Hash, json::Document},
};

/// The handler of a QUERY-INDEX that was not sent alone. The node answers the others.
pub(crate) fn query(_: &Reader<'_>, _: Args<'_>, _: &mut ReplyWriter<'_>) -> Outcome {
    Err(ReplyError::INTERNAL_MALFORMED)
}

/// Charges a change of the catalog, which copies and hashes all of it, and decodes its argument.
fn decode(writer: &Writer<'_>, encoded: &[u8]) -> Result<Catalog, ReplyError> {
    writer.meter().spend(encoded.len() + writer.indexed().map_or(0, |indexed| indexed.encoded.len()))?;
    Catalog::decode(encoded)
        .filter(|catalog| catalog.check(writer.format()).is_ok())
        .ok_or(ReplyError::INTERNAL_MALFORMED)
}

/// SET-CATALOG and COPY-CATALOG.
pub(crate) fn replace(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let catalog = decode(writer, &args[1])?;
    let stamp = writer.indexed().map(|indexed| indexed.stamp).unwrap_or_default();
    let applies = stamp == args[0];
    if applies {
        writer.set_catalog(catalog);
    }
    reply.integer(applies.into());
    Ok(())
}

pub(crate) fn restore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let restored = decode(writer, &args[0])?;
    let mut catalog = match &args[1] {
        b"ONLY" => Catalog::default(),
        b"KEEP" | b"REPLACE" => writer.indexed().map(|indexed| indexed.catalog.clone()).unwrap_or_default(),
        _ => return Err(ReplyError::INTERNAL_MALFORMED),
    };
    // The largest catalog must fit the default budget.
    let names_per_unit = if writer.format().has(Feature::LiveSearch) { 4 } else { 1 };
    for mut index in restored.indexes().iter().cloned() {
        let names: usize = catalog.indexes().iter().map(|other| 1 + other.aliases.len()).sum();
        writer.meter().spend(names * (1 + index.aliases.len()) / names_per_unit)?;
        if &args[1] == b"KEEP" {
            if catalog.find(&index.name).is_some() {
                continue;
            }
            index.aliases.retain(|alias| catalog.find(alias).is_none());
        }
        catalog.insert(index);
    }
    catalog.check(writer.format())?;
    writer.set_catalog(catalog);
    reply.ok();
    Ok(())
}

pub(crate) fn unlink_documents(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let indexed = writer.indexed().filter(|indexed| indexed.stamp == args[0]);
    let document_type =
        indexed.and_then(|indexed| indexed.catalog.find(&args[1])).map(|index| index.document_type);
    for key in args.from(2).iter() {
        let key = writer.key(key);
        let is_document = writer.find(key).is_some_and(|record| match document_type {
            Some(DocumentType::Hash) => record.is::<Hash>(),
            Some(DocumentType::Json) => record.is::<Document>(),
            None => false,
        });
        if is_document && writer.delete(key) {
            writer.event(EventClass::Generic, "del", key);
        }
    }
    reply.integer(document_type.is_some().into());
    Ok(())
}
