//! Writes the short form of RESTORE-PIECE, with commands that Redis has. Recording the staging key's value instead
//! would take quadratic time and space.

use meridian_command::{EngineCommand, number::shortest};

use crate::{
    changes::ShortForm,
    family::{hash::record::record_fields, set::expire::record_members},
    keyspace::{Key, Writer},
    rdb::{Plain, PlainStream},
    value::{
        Hash, Set,
        stream::{Stream, StreamId},
    },
};

/// Records that a piece was added to the collection at a key.
pub(super) fn record_piece(writer: &mut Writer<'_>, key: Key<'_>, piece: &Plain) {
    match piece {
        Plain::List(items) => writer.record(key, |form| {
            form.command(EngineCommand::Rpush).args(items.iter().map(Vec::as_slice));
        }),
        Plain::Set(members) => writer.record(key, |form| {
            form.command(EngineCommand::Sadd).args(members.iter().map(Vec::as_slice));
        }),
        Plain::ExpiringSet(members) => writer.record_from::<Set>(key, |form, set| {
            record_members(form, set, members.iter().map(|(member, _)| &member[..]), true);
        }),
        Plain::SortedSet(members) => writer.record(key, |form| {
            form.command(EngineCommand::Zadd);
            for (member, score) in members {
                form.arg(shortest(*score).as_bytes()).arg(member);
            }
        }),
        Plain::Hash(fields) => writer.record_from::<Hash>(key, |form, hash| {
            record_fields(form, hash, fields.iter().map(|(name, ..)| &name[..]), true);
        }),
        Plain::Array(array) => writer.record(key, |form| {
            if !array.elements.is_empty() {
                form.command(EngineCommand::Armset);
            }
            for (index, value) in &array.elements {
                form.number(*index).arg(value);
            }
            form.command(EngineCommand::Arseek).number(array.next);
        }),
        Plain::Stream(piece) => {
            writer.record_from::<Box<Stream>>(key, |form, stream| record_entries(form, stream, piece));
        }
        Plain::Text(_) | Plain::Json(_) | Plain::Bloom(_) => {}
    }
}

fn record_entries(form: &mut ShortForm<'_>, stream: &Stream, piece: &PlainStream) {
    let is_settable = (stream.len() as u64..=i64::MAX as u64).contains(&stream.entries_added())
        && stream.last_entry().is_none_or(|last| last.id <= stream.last_id());
    // Only a stream's last piece has groups or producers.
    if !piece.groups.is_empty() || piece.producers.is_some() || !is_settable {
        return form.fall_back_to_value();
    }
    for ((ms, seq), parts) in &piece.entries {
        form.command(EngineCommand::Xadd).id(StreamId::new(*ms, *seq)).args(parts.iter().map(Vec::as_slice));
    }
    form.command(EngineCommand::Xsetid)
        .id(stream.last_id())
        .arg(b"ENTRIESADDED")
        .number(stream.entries_added());
    form.arg(b"MAXDELETEDID").id(stream.max_deleted_id());
}
