//! Encodes plain values as DUMP payloads, in the simplest encoding that Redis 7.0 reads. Redis packs small values
//! itself when it loads them.

use meridian_command::rdb::{put_length, put_text, sealed};

use super::{Dialect, Plain, PlainField, array, bloom, kind, module, stream};

/// Encodes a value as a payload, including the footer.
pub(crate) fn write(value: &Plain) -> Vec<u8> {
    let mut out = Vec::new();
    match value {
        Plain::Text(text) => {
            out.push(kind::STRING);
            put_text(&mut out, text);
        }
        Plain::List(elements) => {
            out.push(kind::LIST);
            put_texts(&mut out, elements);
        }
        Plain::Set(members) => {
            out.push(kind::SET);
            put_texts(&mut out, members);
        }
        Plain::ExpiringSet(members) => {
            let earliest = members.iter().filter_map(|(_, expiry)| *expiry).min().unwrap_or(0);
            out.push(kind::SET_METADATA);
            out.extend(earliest.to_le_bytes());
            put_length(&mut out, members.len() as u64);
            for (member, expiry) in members {
                put_length(&mut out, expiry.map_or(0, |at_ms| at_ms - earliest + 1));
                put_text(&mut out, member);
            }
        }
        Plain::SortedSet(members) => {
            out.push(kind::ZSET_2);
            put_length(&mut out, members.len() as u64);
            // Write the highest score first, as Redis does, although it can load any order.
            for (member, score) in members.iter().rev() {
                put_text(&mut out, member);
                out.extend(score.to_le_bytes());
            }
        }
        Plain::Hash(fields) => match fields.iter().filter_map(|(.., expiry)| *expiry).min() {
            None => {
                out.push(kind::HASH);
                put_length(&mut out, fields.len() as u64);
                put_fields(&mut out, fields, |_, _| {});
            }
            Some(earliest) => {
                out.push(kind::HASH_METADATA);
                out.extend(earliest.to_le_bytes());
                put_length(&mut out, fields.len() as u64);
                put_fields(&mut out, fields, |out, expiry| {
                    put_length(out, expiry.map_or(0, |at_ms| at_ms - earliest + 1));
                });
            }
        },
        Plain::Stream(stream) => {
            out.push(stream::kind_of(stream.needs_redis_8()));
            stream::write(&mut out, stream);
        }
        Plain::Array(elements) => {
            out.push(kind::ARRAY);
            array::write(&mut out, elements);
        }
        Plain::Bloom(filter) => {
            out.push(kind::MODULE_2);
            put_length(&mut out, module::BLOOM);
            std::iter::successors(Some(0), |offset| bloom::write_piece(&mut out, filter, *offset))
                .for_each(drop);
        }
        Plain::Json(json) => {
            out.push(kind::MODULE_2);
            put_length(&mut out, module::json(module::FORM));
            put_length(&mut out, module::STRING);
            put_text(&mut out, &json.text());
            put_length(&mut out, module::END);
        }
    }
    sealed(out, value.version(Dialect::Redis))
}

fn put_fields(out: &mut Vec<u8>, fields: &[PlainField], mut before: impl FnMut(&mut Vec<u8>, Option<u64>)) {
    for (name, value, expiry) in fields {
        before(out, *expiry);
        put_text(out, name);
        put_text(out, value);
    }
}

fn put_texts(out: &mut Vec<u8>, texts: &[Vec<u8>]) {
    put_length(out, texts.len() as u64);
    for text in texts {
        put_text(out, text);
    }
}
