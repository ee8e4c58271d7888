//! SORT and SORT_RO: sort the elements of a list, set or sorted set.
//!
//! The keys and fields that BY and GET patterns name are looked up in this shard; the router ensures that they belong
//! to it.

use std::cmp::Ordering;

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_f64};

use crate::{
    budget::cost::{ELEMENT, ELEMENT_BYTES, RANKED},
    effect::EventClass,
    family::{Outcome, integer},
    keyspace::{Reader, StoredKey, Writer},
    value::{Amount, End, Hash, List, ValueRef},
};

/// The options of SORT.
#[derive(Debug, Default)]
struct SortOptions<'a> {
    descending: bool,
    alpha: bool,
    /// Offset and count.
    limit: Option<(i64, i64)>,
    by: Option<&'a [u8]>,
    get: Vec<&'a [u8]>,
    store: Option<&'a [u8]>,
}

impl<'a> SortOptions<'a> {
    fn read(args: Args<'a>, may_store: bool) -> Result<SortOptions<'a>, ReplyError> {
        let mut options = SortOptions::default();
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            if is(b"ASC") {
                options.descending = false;
            } else if is(b"DESC") {
                options.descending = true;
            } else if is(b"ALPHA") {
                options.alpha = true;
            } else if is(b"LIMIT") && rest.len() >= 2 {
                let offset = rest.next().unwrap_or_default();
                let count = rest.next().unwrap_or_default();
                options.limit = Some((integer(offset)?, integer(count)?));
            } else if may_store && is(b"STORE") && rest.len() > 0 {
                options.store = rest.next();
            } else if is(b"BY") && rest.len() > 0 {
                options.by = rest.next();
            } else if is(b"GET") && rest.len() > 0 {
                options.get.extend(rest.next());
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        Ok(options)
    }

    /// Whether sorting is skipped: a BY pattern without `*` gives all elements the same weight, so they keep their
    /// order.
    fn keeps_order(&self) -> bool {
        self.by.is_some_and(|by| !by.contains(&b'*'))
    }
}

/// Returns the elements of a key in their stored order, and whether that order is meaningful (it is not for a set).
fn elements(reader: &Reader<'_>, key: &[u8]) -> Result<(Vec<Vec<u8>>, bool), ReplyError> {
    let mut elements = Vec::new();
    let mut is_ordered = true;
    let value = reader.find(key).map(StoredKey::value);
    if let Some(value @ (ValueRef::List(_) | ValueRef::Set(_) | ValueRef::SortedSet(_))) = &value {
        let Amount { elements, bytes } = value.amount();
        reader.meter().spend(elements * RANKED + bytes / 2)?;
        reader.meter().reserve(elements * 2 * ELEMENT_BYTES + 2 * bytes)?;
    }
    match value {
        None => {}
        Some(ValueRef::List(list)) => {
            list.walk(0..list.len(), |_, item| elements.push(item.text().to_vec()));
        }
        Some(ValueRef::Set(set)) => {
            elements.extend(set.members(reader.entry_ms()).map(|member| member.to_vec()));
            is_ordered = false;
        }
        Some(ValueRef::SortedSet(set)) => set.visit(0..set.len(), false, |member, _| {
            elements.push(member.to_vec());
            true
        }),
        Some(_) => return Err(ReplyError::WRONG_TYPE),
    }
    Ok((elements, is_ordered))
}

/// Resolves a BY or GET pattern for an element to a string value, or to a hash field after `->`, and charges for the
/// work.
fn looked_up(reader: &Reader<'_>, pattern: &[u8], element: &[u8]) -> Result<Option<Vec<u8>>, ReplyError> {
    let value = look_up(reader, pattern, element)?;
    reader
        .meter()
        .spend(ELEMENT + (pattern.len() + element.len()) / 2 + value.as_ref().map_or(0, Vec::len) / 8)?;
    Ok(value)
}

/// Like `looked_up`, but also reserves memory for a value that is held until the command ends.
fn kept(reader: &Reader<'_>, pattern: &[u8], element: &[u8]) -> Result<Option<Vec<u8>>, ReplyError> {
    let value = looked_up(reader, pattern, element)?;
    reader.meter().reserve(ELEMENT_BYTES + value.as_ref().map_or(0, Vec::len))?;
    Ok(value)
}

fn look_up(reader: &Reader<'_>, pattern: &[u8], element: &[u8]) -> Result<Option<Vec<u8>>, ReplyError> {
    if pattern == b"#" {
        return Ok(Some(element.to_vec()));
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let before = &pattern[..star];
    let behind = &pattern[star + 1..];
    let arrow = behind.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < behind.len());
    let (behind, field) = match arrow {
        Some(arrow) => (&behind[..arrow], Some(&behind[arrow + 2..])),
        None => (behind, None),
    };
    let key = [before, element, behind].concat();
    reader.meter().open(reader, reader.db_index(), &key)?;
    // A key of another type counts as missing.
    Ok(match field {
        Some(field) => {
            let hash = reader.collection::<Hash>(&key).ok().flatten();
            hash.and_then(|hash| Some(hash.get(field, reader.now_ms())?.value.to_vec()))
        }
        None => reader.string(&key).ok().flatten().map(<[u8]>::to_vec),
    })
}

/// The sort key of an element.
enum Weight {
    Text(Option<Vec<u8>>),
    Number(f64),
}

/// Parses a weight like C's `strtod`. The number must span the whole text up to the first NUL byte; an empty text is 0.
///
fn number(text: &[u8]) -> Result<f64, ReplyError> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Ok(0.0);
    }
    let spaces = text.iter().take_while(|byte| matches!(byte, b'\t'..=b'\r' | b' ')).count();
    parse_f64(&text[spaces..]).ok_or(ReplyError::SORT_SCORES)
}

/// Truncates a text at its first NUL byte.
fn before_zero(mut text: Vec<u8>) -> Vec<u8> {
    text.truncate(text.iter().position(|byte| *byte == 0).unwrap_or(text.len()));
    text
}

fn sort_elements(
    reader: &Reader<'_>,
    elements: Vec<Vec<u8>>,
    options: &SortOptions<'_>,
    by: Option<&[u8]>,
    alpha: bool,
) -> Result<Vec<Vec<u8>>, ReplyError> {
    let mut weighted = Vec::with_capacity(elements.len());
    let mut failure = None;
    for element in elements {
        let text = by.map_or_else(|| Ok(Some(element.clone())), |by| kept(reader, by, &element))?;
        let weight = match text {
            // With STORE, strings are compared in full. Otherwise they are compared as C strings, up to the first NUL.
            text if alpha && options.store.is_some() => Weight::Text(text),
            text if alpha => Weight::Text(text.map(before_zero)),
            // After a parse error, the remaining weights are still looked up, as in Redis, so that missing keys are
            // reported as misses.
            Some(text) => Weight::Number(number(&text).unwrap_or_else(|error| {
                failure = Some(error);
                0.0
            })),
            None => Weight::Number(0.0),
        };
        weighted.push((weight, element));
    }
    if let Some(failure) = failure {
        return Err(failure);
    }
    weighted.sort_by(|(a, first), (b, second)| {
        let order = match (a, b) {
            (Weight::Number(a), Weight::Number(b)) => {
                a.partial_cmp(b).unwrap_or(Ordering::Equal).then_with(|| first.cmp(second))
            }
            (Weight::Text(a), Weight::Text(b)) => a.cmp(b),
            _ => Ordering::Equal,
        };
        if options.descending { order.reverse() } else { order }
    });
    Ok(weighted.into_iter().map(|(_, element)| element).collect())
}

/// Applies the offset and count of LIMIT.
fn limited(elements: Vec<Vec<u8>>, limit: Option<(i64, i64)>) -> Vec<Vec<u8>> {
    let Some((offset, count)) = limit else { return elements };
    let offset = usize::try_from(offset.max(0)).unwrap_or(usize::MAX);
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    elements.into_iter().skip(offset).take(count).collect()
}

/// Returns the sorted elements that LIMIT selects.
fn ordered(
    reader: &Reader<'_>,
    key: &[u8],
    options: &SortOptions<'_>,
    must_be_ordered: bool,
) -> Result<Vec<Vec<u8>>, ReplyError> {
    let (mut elements, is_ordered) = elements(reader, key)?;
    if !options.keeps_order() {
        elements = sort_elements(reader, elements, options, options.by, options.alpha)?;
    } else if !is_ordered && must_be_ordered {
        // A stored result must not depend on the set's memory layout.
        elements = sort_elements(reader, elements, options, None, true)?;
    } else if is_ordered && options.descending {
        elements.reverse();
    }
    Ok(limited(elements, options.limit))
}

/// Replies with the sorted elements or, with GET, the value of each pattern for each element.
fn answer(
    reader: &Reader<'_>,
    key: &[u8],
    options: &SortOptions<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let elements = ordered(reader, key, options, false)?;
    reply.array(elements.len() * options.get.len().max(1));
    for element in elements {
        if options.get.is_empty() {
            reply.bulk(&element);
        }
        for pattern in &options.get {
            reply.bulk_or_null(looked_up(reader, pattern, &element)?.as_deref());
        }
        if reply.is_over() {
            break;
        }
    }
    Ok(())
}

/// Returns the values for STORE: the sorted elements or, with GET, the value of each pattern for each element.
fn to_store(reader: &Reader<'_>, key: &[u8], options: &SortOptions<'_>) -> Result<Vec<Vec<u8>>, ReplyError> {
    let elements = ordered(reader, key, options, true)?;
    if options.get.is_empty() {
        return Ok(elements);
    }
    let mut stored = Vec::new();
    for element in &elements {
        for pattern in &options.get {
            stored.push(kept(reader, pattern, element)?.unwrap_or_default());
        }
    }
    Ok(stored)
}

pub(crate) fn sort_ro(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = SortOptions::read(args.from(1), false)?;
    answer(reader, &args[0], &options, reply)
}

pub(crate) fn sort(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = SortOptions::read(args.from(1), true)?;
    let Some(destination) = options.store else {
        return writer.reading(|reader| answer(reader, &args[0], &options, reply));
    };
    let stored = writer.reading(|reader| to_store(reader, &args[0], &options))?;
    writer.meter().grow(stored.iter().map(|text| text.len() + 2).sum())?;
    let key = writer.key(destination);
    let texts: Vec<&[u8]> = stored.iter().map(Vec::as_slice).collect();
    if texts.is_empty() {
        if writer.delete(key) {
            writer.event(EventClass::Generic, "del", key);
        }
    } else {
        let mut list = List::default();
        list.prepare(&texts, writer.settings());
        for text in &texts {
            list.push(End::Back, text);
        }
        let replaced = writer.replaced(key);
        writer.put_collection(key, list, None);
        writer.tell_replaced(key, replaced);
        writer.event(EventClass::List, "sortstore", key);
    }
    reply.integer(texts.len() as i64);
    Ok(())
}
