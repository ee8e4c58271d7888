//! Ordinary commands that build a value piece by piece, for keys too large for RESTORE.

use meridian_client::Words;
use meridian_engine::{Plain, PlainGroup, PlainJson, PlainProducers, PlainStream};

/// Elements in one command, well below every server's limit of arguments.
const ELEMENTS_MAX: usize = 5000;

macro_rules! words {
    ($($word:expr),+) => { vec![$(AsRef::<[u8]>::as_ref(&$word).to_vec()),+] };
}
pub(super) use words;

/// Splits elements into runs of about `piece` bytes, with at least one element each.
fn runs<T>(mut elements: &[T], piece: usize, size: impl Fn(&T) -> usize) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = elements.iter().take(ELEMENTS_MAX).take_while(|element| {
            bytes += size(element);
            bytes <= piece
        });
        let run;
        (run, elements) = elements.split_at_checked(fitting.count().max(1))?;
        Some(run)
    })
}

fn size(words: &Words) -> usize {
    words.iter().map(Vec::len).sum()
}

/// Commands that begin with `head`, and together have all elements.
fn spread(head: &Words, elements: impl Iterator<Item = Words>, piece: usize) -> Vec<Words> {
    let elements: Vec<Words> = elements.collect();
    runs(&elements, piece, size)
        .map(|run| head.iter().chain(run.iter().flatten()).cloned().collect())
        .collect()
}

/// The first commands that fit into one transaction.
pub(super) fn next_transaction(commands: &[Words], piece: usize, count_max: usize) -> &[Words] {
    runs(&commands[..commands.len().min(count_max)], piece, size).next().unwrap_or_default()
}

/// The id of a stream entry: milliseconds and a sequence number.
pub(crate) type EntryId = (u64, u64);

pub(super) fn id(entry: EntryId) -> String {
    format!("{}-{}", entry.0, entry.1)
}

/// The commands, of about `piece` bytes, that build `value` at a key that does not exist.
pub fn commands(key: &[u8], value: &Plain, piece: usize) -> Vec<Vec<Vec<u8>>> {
    match value {
        Plain::Text(text) => std::iter::once(words!["SET", key, ""])
            .chain(text.chunks(piece).map(|part| words!["APPEND", key, part]))
            .collect(),
        Plain::List(elements) => {
            spread(&words!["RPUSH", key], elements.iter().map(|element| words![element]), piece)
        }
        Plain::Set(members) => {
            spread(&words!["SADD", key], members.iter().map(|member| words![member]), piece)
        }
        Plain::ExpiringSet(members) => {
            let mut commands =
                spread(&words!["SADD", key], members.iter().map(|(member, _)| words![member]), piece);
            let expiring = members.iter().filter_map(|(member, expiry)| Some((member, (*expiry)?)));
            commands.extend(
                expiring
                    .map(|(member, at)| words!["SPEXPIREAT", key, at.to_string(), "MEMBERS", "1", member]),
            );
            commands
        }
        Plain::SortedSet(members) => spread(
            &words!["ZADD", key],
            members.iter().map(|(member, score)| words![format!("{score:e}"), member]),
            piece,
        ),
        Plain::Hash(fields) => {
            let mut commands = spread(
                &words!["HSET", key],
                fields.iter().map(|(name, value, _)| words![name, value]),
                piece,
            );
            let expiring = fields.iter().filter_map(|(name, _, expiry)| Some((name, (*expiry)?)));
            commands.extend(
                expiring.map(|(name, at)| words!["HPEXPIREAT", key, at.to_string(), "FIELDS", "1", name]),
            );
            commands
        }
        Plain::Array(array) => {
            let mut commands = spread(
                &words!["ARMSET", key],
                array.elements.iter().map(|(index, text)| words![index.to_string(), text]),
                piece,
            );
            commands.push(words!["ARSEEK", key, array.next.to_string()]);
            commands
        }
        Plain::Stream(value) => stream(key, value),
        Plain::Bloom(filter) => std::iter::successors(filter.dump_chunk(0, piece), |(cursor, _)| {
            filter.dump_chunk(*cursor, piece.max(1))
        })
        .map(|(cursor, data)| words!["BF.LOADCHUNK", key, cursor.to_string(), data])
        .collect(),
        Plain::Json(document) => {
            let mut commands = Vec::new();
            json(&mut commands, key, "$", document, piece);
            commands
        }
    }
}

fn json(commands: &mut Vec<Words>, key: &[u8], path: &str, document: &PlainJson, piece: usize) {
    let text = document.text();
    if let Some(members) = document.members()
        && text.len() > piece
    {
        commands.push(words!["JSON.SET", key, path, "{}"]);
        for (name, member) in members {
            json(commands, key, &format!("{path}[{}]", serde_json::Value::from(name)), &member, piece);
        }
    } else if let Some(elements) = document.elements()
        && text.len() > piece
    {
        commands.push(words!["JSON.SET", key, path, "[]"]);
        let mut large = Vec::new();
        let small = elements.enumerate().map(|(index, element)| match element.text() {
            text if text.len() <= piece => vec![text],
            _ => {
                large.push((index, element));
                words!["null"]
            }
        });
        commands.extend(spread(&words!["JSON.ARRAPPEND", key, path], small, piece));
        for (index, element) in large {
            json(commands, key, &format!("{path}[{index}]"), &element, piece);
        }
    } else {
        commands.push(words!["JSON.SET", key, path, text]);
    }
}

fn stream(key: &[u8], stream: &PlainStream) -> Vec<Words> {
    let add = |entry, fields: &Words| [words!["XADD", key, id(entry)], fields.clone()].concat();
    let mut entries: Vec<(EntryId, Words)> =
        stream.entries.iter().map(|(entry, fields)| (*entry, add(*entry, fields))).collect();
    // Only an existing entry can be made pending or get a message id, so placeholders stand in for deleted entries until
    // the groups and producers are built.
    let pending = stream.groups.iter().flat_map(|group| {
        group.pending.iter().map(|one| one.id).chain(group.released.iter().map(|one| one.0))
    });
    let producers = stream.producers.iter().flat_map(|producers| &producers.ids);
    let produced = producers.flat_map(|(_, messages)| messages.iter().map(|(_, entry)| *entry));
    let mut deleted: Vec<_> = pending
        .chain(produced)
        .filter(|entry| stream.entries.binary_search_by_key(entry, |(id, _)| *id).is_err())
        .collect();
    deleted.sort_unstable();
    deleted.dedup();
    entries.extend(deleted.iter().map(|entry| (*entry, add(*entry, &words!["", ""]))));
    entries.sort_by_key(|(entry, _)| *entry);
    // Only a group can make a stream without entries.
    let mut commands =
        vec![words!["XGROUP", "CREATE", key, "g", "0", "MKSTREAM"], words!["XGROUP", "DESTROY", key, "g"]];
    commands.extend(entries.into_iter().map(|(_, command)| command));
    commands.extend(stream.groups.iter().flat_map(|one| group(key, one)));
    commands.extend(stream.producers.iter().flat_map(|producers| producer_commands(key, producers)));
    // XDEL raises the largest deleted id, which XSETID cannot reset to zero. Trimming leaves it as it is.
    let trimmed =
        deleted.partition_point(|entry| stream.entries.first().is_none_or(|(first, _)| entry < first));
    if trimmed > 0 {
        let kept = stream.entries.len() + deleted.len() - trimmed;
        commands.push(words!["XTRIM", key, "MAXLEN", kept.to_string()]);
    }
    commands.extend(deleted[trimmed..].iter().map(|entry| words!["XDEL", key, id(*entry)]));
    let added = stream.entries_added.to_string();
    commands.push(words![
        "XSETID",
        key,
        id(stream.last_id),
        "ENTRIESADDED",
        added,
        "MAXDELETEDID",
        id(stream.max_deleted_id)
    ]);
    // Only now: servers limit the entries that a group has read to the entries that were added.
    commands.extend(stream.groups.iter().filter_map(|group| {
        Some(words![
            "XGROUP",
            "SETID",
            key,
            group.name,
            id(group.last_id),
            "ENTRIESREAD",
            group.entries_read?.to_string()
        ])
    }));
    commands
}

fn producer_commands(key: &[u8], producers: &PlainProducers) -> Vec<Words> {
    let duration = producers.duration_s.to_string();
    let size = producers.size_max.to_string();
    let mut commands = vec![words!["XCFGSET", key, "IDMP-DURATION", duration, "IDMP-MAXSIZE", size]];
    for (producer, messages) in &producers.ids {
        commands.extend(
            messages.iter().map(|(message, entry)| words!["XIDMPRECORD", key, producer, message, id(*entry)]),
        );
    }
    commands
}

fn group(key: &[u8], group: &PlainGroup) -> Vec<Words> {
    let name = &group.name;
    let mut commands = vec![words!["XGROUP", "CREATE", key, name, id(group.last_id)]];
    commands.extend(
        group.consumers.iter().map(|consumer| words!["XGROUP", "CREATECONSUMER", key, name, consumer.name]),
    );
    commands.extend(group.pending.iter().map(|one| {
        let consumer = &group.consumers[one.consumer].name;
        let time = one.delivered_ms.to_string();
        let count = one.deliveries.to_string();
        words![
            "XCLAIM",
            key,
            name,
            consumer,
            "0",
            id(one.id),
            "TIME",
            time,
            "RETRYCOUNT",
            count,
            "FORCE",
            "JUSTID"
        ]
    }));
    let released = group.released.iter();
    commands.extend(released.map(|(entry, count)| {
        words!["XNACK", key, name, "FAIL", "IDS", "1", id(*entry), "RETRYCOUNT", count.to_string(), "FORCE"]
    }));
    commands
}

/// The command that reads a value's length, and its reply. A JSON document has none, and a hash or set whose parts expire has no fixed one.
pub(super) fn length_check(value: &Plain) -> Option<(&'static str, usize)> {
    Some(match value {
        Plain::Text(text) => ("STRLEN", text.len()),
        Plain::List(elements) => ("LLEN", elements.len()),
        Plain::Set(members) => ("SCARD", members.len()),
        Plain::SortedSet(members) => ("ZCARD", members.len()),
        Plain::Hash(fields) if fields.iter().all(|(.., expiry)| expiry.is_none()) => ("HLEN", fields.len()),
        Plain::Stream(stream) => ("XLEN", stream.entries.len()),
        Plain::Array(array) => ("ARCOUNT", array.elements.len()),
        Plain::Hash(_) | Plain::ExpiringSet(_) | Plain::Json(_) | Plain::Bloom(_) => return None,
    })
}
