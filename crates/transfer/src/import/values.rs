//! Reads whole keys, in batches of bounded size: with DUMP where a server allows that, and otherwise with the commands of
//! each type.
//!
//! Without DUMP, a large value is read in pages, so a concurrent write can yield a value that the key never had.

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::{ErrorClass, RoutedRequest, ServerClient, TimedReply, Words, bytes_of, reply_bytes};
use meridian_engine::{BloomFilter, Dialect, Plain, PlainArray, PlainJson, PlainStream};
use meridian_resp::Value;

use super::{
    compare::TargetClock,
    pieces::{EntryId, id, words},
    scan::{Fetched, KeyServer},
    stream_state::{StreamReadError, StreamReader, each, entry_id, next_id},
};
use crate::{DumpedKey, TransferError};

/// Elements in one reply, unless the server refuses that as too large.
const PAGE_ELEMENTS: usize = 1000;
/// A string that is too large for one reply is read in parts of this many bytes for each element of a page.
const TEXT_ELEMENT_BYTES: usize = 2048;
/// A batch ends with the value that reaches this many bytes.
const BATCH_BYTES: usize = 8 << 20;
/// The keys that are requested together: before any size is known, and at most.
const WINDOW_FIRST: usize = 16;
const WINDOW_MAX: usize = 500;
/// The largest index of an array.
const ARRAY_INDEX_MAX: u64 = u64::MAX - 1;
/// The key of the commands that find out which of them a server allows.
const PROBE_KEY: &[u8] = b"meridian-probe";

/// A key that was read.
#[derive(Debug)]
pub struct ReadKey<'n> {
    /// Its name.
    pub name: &'n [u8],
    /// Its value, or the refusal.
    pub key: Fetched,
    /// Whether it was read with DUMP.
    pub is_dumped: bool,
}

/// Reads the keys of one server.
#[derive(Clone, Copy, Debug)]
pub struct ValueReader {
    /// Whether it allows DUMP.
    pub has_dump: bool,
    /// Whether it allows PEXPIRETIME, once that was tried. PTTL is off by the time that its reply takes.
    pub has_exact_expiry: Option<bool>,
    /// How far its clock is ahead of this machine's, in milliseconds.
    pub clock_offset_ms: i64,
    /// Whether it may have HPEXPIRETIME, and SPEXPIRETIME.
    has_field_expiry: bool,
    has_member_expiry: bool,
    /// Whether a key that it does not DUMP is read with the commands of its type.
    reads_by_type: bool,
    /// The keys of the next batch. It follows the sizes of the values, so that the server buffers few that are dropped.
    window: usize,
}

impl ValueReader {
    /// The refusal for a key that has changed between two of its pages.
    pub const CHANGED: &str = "it has changed while it was read";

    /// The reader for a [`KeyServer`] that has all commands, and knows the sizes of its keys.
    pub const DATABASE: ValueReader =
        ValueReader { has_exact_expiry: Some(true), window: WINDOW_MAX, ..ValueReader::untried(0, true) };

    pub(super) const fn untried(clock_offset_ms: i64, reads_by_type: bool) -> ValueReader {
        let window = WINDOW_FIRST;
        ValueReader {
            has_dump: true,
            has_exact_expiry: None,
            clock_offset_ms,
            has_field_expiry: true,
            has_member_expiry: true,
            reads_by_type,
            window,
        }
    }

    /// Tries the commands on a key of the server, since its user may be limited to some keys.
    ///
    /// # Errors
    /// If the server stays unavailable.
    pub fn of(server: &mut ServerClient) -> Result<ValueReader, TransferError> {
        let page = server.call(0, RoutedRequest::at(&server.entry, &[b"SCAN", b"0"]))?;
        let known = page.as_array().and_then(|page| bytes_of(page.get(1)?.as_array()?.first()?));
        let key = [known.unwrap_or_default(), PROBE_KEY].concat();
        let untried = ValueReader::untried(TargetClock::of(server).0, true);
        let mut reply = |words: &[&[u8]]| server.call(0, RoutedRequest::keyed(words));
        Ok(ValueReader {
            has_dump: !matches!(reply(&[b"DUMP", &key])?, Value::Error(_)),
            has_exact_expiry: Some(reply(&[b"PEXPIRETIME", &key])?.as_integer().is_some()),
            has_field_expiry: !is_lacking(&reply(&[b"HPEXPIRETIME", &key, b"FIELDS", b"1", b"f"])?),
            has_member_expiry: !is_lacking(&reply(&[b"SPEXPIRETIME", &key, b"MEMBERS", b"1", b"m"])?),
            ..untried
        })
    }

    /// Reads at least one key of the numbered database `db`, and about 8 MB at most, and removes them from `names`.
    /// `None` if that is empty.
    ///
    /// # Errors
    /// If the server stays unavailable.
    pub fn take<'n>(
        &mut self,
        server: &mut dyn KeyServer,
        db: u64,
        names: &mut Vec<&'n [u8]>,
    ) -> Result<Option<Vec<ReadKey<'n>>>, TransferError> {
        let Some(first) = names.first() else { return Ok(None) };
        if self.has_exact_expiry.is_none() {
            let replies = server.run(db, &[RoutedRequest::keyed(&[b"PEXPIRETIME", first])], usize::MAX)?;
            self.has_exact_expiry = Some(replies.iter().all(|reply| reply.value.as_integer().is_some()));
        }
        let count = server.fitting(db, &names[..names.len().min(self.window)], BATCH_BYTES)?;
        let asked: Vec<&[u8]> = names.drain(..count).collect();
        let mut batch = Vec::new();
        let mut undumped = Vec::new();
        if self.has_dump {
            for (name, key) in asked.iter().copied().zip(self.dumps(server, db, &asked)?) {
                match key {
                    None => names.push(name),
                    // A value may be too large for one reply.
                    Some(Err(_)) if self.reads_by_type => undumped.push(name),
                    Some(key) => batch.push(ReadKey { name, key, is_dumped: true }),
                }
            }
        } else {
            undumped = asked;
        }
        for (name, key) in undumped.iter().copied().zip(self.by_type(server, db, &undumped)?) {
            match key {
                None => names.push(name),
                Some(key) => batch.push(ReadKey { name, key, is_dumped: false }),
            }
        }
        let bytes: usize =
            batch.iter().flat_map(|read| &read.key).flatten().map(|key| key.payload.len()).sum();
        let fitting = BATCH_BYTES * batch.len() / bytes.max(1);
        self.window = self.window.max(2 * count).min(fitting).clamp(1, WINDOW_MAX);
        Ok(Some(batch))
    }

    /// Requests the expiry times of keys, and then `command` for each: behind large values, the times would be read late.
    fn with_expiries(&self, command: &[u8], names: &[&[u8]]) -> Vec<RoutedRequest> {
        let expiry: &[u8] = if self.has_exact_expiry == Some(true) { b"PEXPIRETIME" } else { b"PTTL" };
        let on_all = |command| names.iter().map(move |name| RoutedRequest::keyed(&[command, name]));
        on_all(expiry).chain(on_all(command)).collect()
    }

    /// The Unix time in milliseconds that a reply to PEXPIRETIME or PTTL stands for.
    fn expiry_in(&self, time: &TimedReply) -> Option<u64> {
        let is_absolute = self.has_exact_expiry == Some(true);
        let base = if is_absolute { 0 } else { time.at_ms.saturating_add_signed(self.clock_offset_ms) };
        Some(base.saturating_add(u64::try_from(time.value.as_integer()?).ok()?))
    }

    /// `None` for the keys that do not fit into the batch.
    fn dumps(
        &self,
        server: &mut dyn KeyServer,
        db: u64,
        names: &[&[u8]],
    ) -> Result<Vec<Option<Fetched>>, TransferError> {
        let mut times = server.run(db, &self.with_expiries(b"DUMP", names), BATCH_BYTES)?;
        let dumps = times.split_off(names.len());
        let keys = names.iter().zip(times).zip(dumps).map(|((name, time), dump)| {
            Some(match (&time.value, &dump.value) {
                _ if dump.is_dropped() => return None,
                (Value::Error(refusal), _) | (_, Value::Error(refusal)) => Err(refusal.clone()),
                (Value::Integer(-2), _) | (_, Value::Null) => Ok(None),
                (Value::Integer(_), Value::Bulk(payload)) => {
                    let expires_at = self.expiry_in(&time);
                    Ok(Some(DumpedKey { db, name: name.to_vec(), payload: payload.to_vec(), expires_at }))
                }
                _ => Err("the reply to PTTL or DUMP is not understood".to_owned()),
            })
        });
        Ok(keys.collect())
    }

    /// `None` for the keys that do not fit into the batch.
    fn by_type(
        &self,
        server: &mut dyn KeyServer,
        db: u64,
        names: &[&[u8]],
    ) -> Result<Vec<Option<Fetched>>, TransferError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let replies = server.run(db, &self.with_expiries(b"TYPE", names), usize::MAX)?;
        let (times, kinds) = replies.split_at(names.len());
        let mut values: Vec<(PagedValue, usize)> =
            kinds.iter().map(|kind| (PagedValue::of_type(&kind.value), PAGE_ELEMENTS)).collect();
        self.read_pages(server, db, names, &mut values)?;
        let keys = names.iter().zip(times).zip(values).map(|((name, time), (value, _))| {
            let value = match (value, &time.value) {
                (_, Value::Error(refusal)) => Err(refusal.clone()),
                (PagedValue::Done(Ok(Some(_))), Value::Integer(-2)) => Err(ValueReader::CHANGED.to_owned()),
                (PagedValue::Done(Ok(Some(Plain::Stream(stream)))), _) => {
                    self.with_groups(server, db, name, stream)?.map(Some)
                }
                (PagedValue::Done(value), _) => value,
                _ => return Ok(None),
            };
            let key = |value: Plain| DumpedKey {
                db,
                name: name.to_vec(),
                payload: value.payload(Dialect::Redis),
                expires_at: self.expiry_in(time),
            };
            Ok(Some(value.map(|value| value.map(key))))
        });
        keys.collect()
    }

    /// Reads the next page of every unfinished value in one pipeline, until all are done. Once the batch is full, only one
    /// more is finished. Each value has the number of elements in its pages.
    fn read_pages(
        &self,
        server: &mut dyn KeyServer,
        db: u64,
        names: &[&[u8]],
        values: &mut [(PagedValue, usize)],
    ) -> Result<(), TransferError> {
        let mut bytes = 0;
        loop {
            let mut open = Vec::new();
            let mut requests = Vec::new();
            for (name, (value, count)) in names.iter().zip(values.iter_mut()) {
                let Some(command) = value.next_command(name, *count) else { continue };
                if bytes >= BATCH_BYTES && !open.is_empty() {
                    *value = PagedValue::Deferred;
                    continue;
                }
                requests.push(RoutedRequest::keyed(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()));
                open.push((value, count));
            }
            if open.is_empty() {
                return Ok(());
            }
            for ((value, count), reply) in open.into_iter().zip(server.run(db, &requests, BATCH_BYTES)?) {
                bytes += reply_bytes(&reply.value);
                *value = match (std::mem::replace(value, PagedValue::Deferred), &reply.value) {
                    _ if reply.is_dropped() => PagedValue::Deferred,
                    (before, Value::Error(error))
                        if ErrorClass::of(error) == ErrorClass::TooLarge && *count > 1 =>
                    {
                        *count = count.div_ceil(4);
                        if matches!(before, PagedValue::Text) {
                            PagedValue::TextParts(Vec::new())
                        } else {
                            before
                        }
                    }
                    (PagedValue::FieldExpiries { fields, is_set, .. }, refusal) if is_lacking(refusal) => {
                        let times = vec![-1; fields.len()];
                        PagedValue::expiring(fields, times, is_set)
                    }
                    (_, Value::Error(error)) if error.starts_with("WRONGTYPE") => {
                        PagedValue::failed(ValueReader::CHANGED)
                    }
                    (_, Value::Error(refusal)) => PagedValue::failed(refusal),
                    (before, page) => before
                        .with_page(page, *count, self)
                        .unwrap_or_else(|| PagedValue::failed("a reply is not understood")),
                };
            }
        }
    }

    /// Adds the counters and groups to the entries of a stream.
    fn with_groups(
        &self,
        target: &mut dyn KeyServer,
        db: u64,
        key: &[u8],
        stream: PlainStream,
    ) -> Result<Result<Plain, String>, TransferError> {
        let clock = TargetClock(self.clock_offset_ms);
        let changed = || ValueReader::CHANGED.to_owned();
        match (StreamReader { target, db, key, clock }).stream_state() {
            Ok(state) => {
                // Decoding checks that the parts, which were read at different times, fit together.
                let whole = Plain::Stream(PlainStream { entries: stream.entries, ..state });
                Ok(Plain::of_payload(&whole.payload(Dialect::Redis)).ok_or_else(changed))
            }
            Err(StreamReadError::Mismatch) => Ok(Err(changed())),
            Err(StreamReadError::Refused(refusal)) => Ok(Err(refusal)),
            Err(StreamReadError::Server(error)) => Err(error),
        }
    }
}

/// Whether a reply says that the server lacks the command. One that it has and forbids is a refusal.
fn is_lacking(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("ERR") && ErrorClass::of(text) == ErrorClass::Final)
}

/// A value that is being read. A scan may return an element twice, so sets and maps collect its pages.
enum PagedValue {
    Text,
    TextParts(Vec<u8>),
    Json,
    Bloom {
        cursor: u64,
        filter: Option<BloomFilter>,
    },
    List(Words),
    Set {
        cursor: Vec<u8>,
        members: BTreeSet<Vec<u8>>,
    },
    SortedSet {
        cursor: Vec<u8>,
        members: BTreeMap<Vec<u8>, f64>,
    },
    Hash {
        cursor: Vec<u8>,
        fields: BTreeMap<Vec<u8>, Vec<u8>>,
    },
    /// The fields of a hash or the members of a set, of which the first have their replies to HPEXPIRETIME or SPEXPIRETIME.
    FieldExpiries {
        is_set: bool,
        fields: Vec<(Vec<u8>, Vec<u8>)>,
        times: Vec<i64>,
    },
    Stream {
        from: EntryId,
        stream: PlainStream,
    },
    Array {
        from: u64,
        elements: Vec<(u64, Vec<u8>)>,
    },
    /// The elements of an array, without its insertion cursor.
    ArrayNext(Vec<(u64, Vec<u8>)>),
    /// The value, `None` if the key does not exist, or the refusal.
    Done(Result<Option<Plain>, String>),
    /// It is left for a later batch.
    Deferred,
}

impl PagedValue {
    fn of_type(reply: &Value) -> PagedValue {
        let cursor = b"0".to_vec();
        match (reply, reply.as_str().unwrap_or_default()) {
            (Value::Error(refusal), _) => PagedValue::failed(refusal),
            (_, "none") => PagedValue::Done(Ok(None)),
            (_, "string") => PagedValue::Text,
            (_, "ReJSON-RL" | "json") => PagedValue::Json,
            (_, "MBbloom--") => PagedValue::Bloom { cursor: 0, filter: None },
            (_, "list") => PagedValue::List(Vec::new()),
            (_, "set") => PagedValue::Set { cursor, members: BTreeSet::new() },
            (_, "zset") => PagedValue::SortedSet { cursor, members: BTreeMap::new() },
            (_, "hash") => PagedValue::Hash { cursor, fields: BTreeMap::new() },
            (_, "stream") => PagedValue::Stream { from: (0, 0), stream: PlainStream::default() },
            (_, "array") => PagedValue::Array { from: 0, elements: Vec::new() },
            (_, "bitmap") => PagedValue::failed("a compressed bitmap can be read only with DUMP"),
            (_, other) => PagedValue::failed(&format!("it has the type {other}, which meridian lacks")),
        }
    }

    fn failed(reason: &str) -> PagedValue {
        PagedValue::Done(Err(reason.to_owned()))
    }

    /// A collection without elements is a key that was deleted meanwhile.
    fn done(is_empty: bool, value: Plain) -> PagedValue {
        PagedValue::Done(Ok((!is_empty).then_some(value)))
    }

    fn next_command(&self, key: &[u8], page_elements: usize) -> Option<Words> {
        let count = page_elements.to_string();
        Some(match self {
            PagedValue::Text => words!["GET", key],
            PagedValue::TextParts(read) => {
                let last = read.len() + page_elements * TEXT_ELEMENT_BYTES - 1;
                words!["GETRANGE", key, read.len().to_string(), last.to_string()]
            }
            PagedValue::Json => words!["JSON.GET", key],
            PagedValue::Bloom { cursor, .. } => words!["BF.SCANDUMP", key, cursor.to_string()],
            PagedValue::List(read) => {
                words!["LRANGE", key, read.len().to_string(), (read.len() + page_elements - 1).to_string()]
            }
            PagedValue::Set { cursor, .. } => words!["SSCAN", key, cursor, "COUNT", count],
            PagedValue::SortedSet { cursor, .. } => words!["ZSCAN", key, cursor, "COUNT", count],
            PagedValue::Hash { cursor, .. } => words!["HSCAN", key, cursor, "COUNT", count],
            PagedValue::FieldExpiries { fields, times, is_set } => {
                let [command, keyword] =
                    if *is_set { ["SPEXPIRETIME", "MEMBERS"] } else { ["HPEXPIRETIME", "FIELDS"] };
                let names = fields[times.len()..].iter().take(page_elements).map(|(name, _)| name.clone());
                let head = words![command, key, keyword, names.len().to_string()];
                head.into_iter().chain(names).collect()
            }
            PagedValue::Stream { from, .. } => words!["XRANGE", key, id(*from), "+", "COUNT", count],
            PagedValue::Array { from, .. } => {
                words!["ARSCAN", key, from.to_string(), ARRAY_INDEX_MAX.to_string(), "LIMIT", count]
            }
            PagedValue::ArrayNext(_) => words!["ARNEXT", key],
            PagedValue::Done(_) | PagedValue::Deferred => return None,
        })
    }

    /// Adds the reply to [`PagedValue::next_command`]. `None` if it is not understood.
    fn with_page(self, page: &Value, page_elements: usize, reader: &ValueReader) -> Option<PagedValue> {
        Some(match self {
            PagedValue::Text | PagedValue::Json if *page == Value::Null => PagedValue::Done(Ok(None)),
            PagedValue::Text => PagedValue::done(false, Plain::Text(text(page)?)),
            PagedValue::TextParts(mut read) => {
                let part = bytes_of(page)?;
                read.extend_from_slice(part);
                if part.len() < page_elements * TEXT_ELEMENT_BYTES {
                    PagedValue::done(read.is_empty(), Plain::Text(read))
                } else {
                    PagedValue::TextParts(read)
                }
            }
            PagedValue::Json => PagedValue::done(false, Plain::Json(PlainJson::parse(bytes_of(page)?)?)),
            PagedValue::Bloom { filter, .. } => PagedValue::with_chunk(filter, page)?,
            PagedValue::List(mut read) => {
                let elements = each(page, text)?;
                let is_last = elements.len() < page_elements;
                read.extend(elements);
                if is_last {
                    PagedValue::done(read.is_empty(), Plain::List(read))
                } else {
                    PagedValue::List(read)
                }
            }
            PagedValue::FieldExpiries { fields, mut times, is_set } => {
                times.extend(each(page, Value::as_integer).filter(|page| !page.is_empty())?);
                PagedValue::expiring(fields, times, is_set)
            }
            PagedValue::Stream { mut stream, .. } => {
                let entries = each(page, |entry| {
                    let [id, fields] = entry.as_array()? else { return None };
                    Some((entry_id(id)?, each(fields, text)?))
                })?;
                let from = entries.get(page_elements - 1).and_then(|(last, _)| next_id(*last));
                stream.entries.extend(entries);
                match from {
                    Some(from) => PagedValue::Stream { from, stream },
                    None => PagedValue::done(false, Plain::Stream(stream)),
                }
            }
            PagedValue::Array { mut elements, .. } => {
                let found = each(page, |element| {
                    let [index, value] = element.as_array()? else { return None };
                    Some((array_index(index)?, text(value)?))
                })?;
                let from = found
                    .get(page_elements - 1)
                    .map(|(last, _)| *last)
                    .filter(|last| *last < ARRAY_INDEX_MAX);
                elements.extend(found);
                match from {
                    Some(last) => PagedValue::Array { from: last + 1, elements },
                    None => PagedValue::ArrayNext(elements),
                }
            }
            PagedValue::ArrayNext(elements) => {
                let next = array_index(page).unwrap_or(u64::MAX);
                PagedValue::done(elements.is_empty(), Plain::Array(PlainArray { next, elements }))
            }
            scanned => {
                let [cursor, found] = page.as_array()? else { return None };
                scanned.with_scanned(text(cursor)?, each(found, text)?, reader)?
            }
        })
    }

    fn with_chunk(filter: Option<BloomFilter>, page: &Value) -> Option<PagedValue> {
        let [cursor, data] = page.as_array()? else { return None };
        let cursor = u64::try_from(cursor.as_integer()?).ok()?;
        let filter = match filter {
            None => BloomFilter::from_header(bytes_of(data)?)?,
            Some(filter) if cursor == 0 => return Some(PagedValue::done(false, Plain::Bloom(filter))),
            Some(mut filter) => {
                filter.load_chunk(cursor, bytes_of(data)?).ok()?;
                filter
            }
        };
        Some(PagedValue::Bloom { cursor, filter: Some(filter) })
    }

    fn with_scanned(self, cursor: Vec<u8>, found: Words, reader: &ValueReader) -> Option<PagedValue> {
        let is_last = cursor == b"0";
        let mut found = found.into_iter();
        Some(match self {
            PagedValue::Set { mut members, .. } => {
                members.extend(found);
                if is_last {
                    let times = if reader.has_member_expiry { Vec::new() } else { vec![-1; members.len()] };
                    PagedValue::expiring(
                        members.into_iter().map(|member| (member, Vec::new())).collect(),
                        times,
                        true,
                    )
                } else {
                    PagedValue::Set { cursor, members }
                }
            }
            PagedValue::SortedSet { mut members, .. } => {
                while let Some(member) = found.next() {
                    members.insert(member, std::str::from_utf8(&found.next()?).ok()?.parse().ok()?);
                }
                if is_last {
                    PagedValue::done(members.is_empty(), Plain::SortedSet(members.into_iter().collect()))
                } else {
                    PagedValue::SortedSet { cursor, members }
                }
            }
            PagedValue::Hash { mut fields, .. } => {
                while let Some(name) = found.next() {
                    fields.insert(name, found.next()?);
                }
                let times = if reader.has_field_expiry { Vec::new() } else { vec![-1; fields.len()] };
                if is_last {
                    PagedValue::expiring(fields.into_iter().collect(), times, false)
                } else {
                    PagedValue::Hash { cursor, fields }
                }
            }
            _ => return None,
        })
    }

    /// A hash or a set is done once every field or member has its time: -1 without an expiry, -2 if it is gone.
    fn expiring(fields: Vec<(Vec<u8>, Vec<u8>)>, times: Vec<i64>, is_set: bool) -> PagedValue {
        if times.len() < fields.len() {
            return PagedValue::FieldExpiries { is_set, fields, times };
        }
        let fields = fields.into_iter().zip(times).filter(|(_, time)| *time != -2);
        let fields: Vec<_> =
            fields.map(|((name, value), time)| (name, value, u64::try_from(time).ok())).collect();
        let is_empty = fields.is_empty();
        let value = if is_set {
            Plain::set_of(fields.into_iter().map(|(member, _, expiry)| (member, expiry)).collect())
        } else {
            Plain::Hash(fields)
        };
        PagedValue::done(is_empty, value)
    }
}

/// An index beyond the range of RESP's integers comes as a string.
fn array_index(value: &Value) -> Option<u64> {
    value.as_integer().map(i64::cast_unsigned).or_else(|| value.as_str()?.parse().ok())
}

fn text(value: &Value) -> Option<Vec<u8>> {
    bytes_of(value).map(<[u8]>::to_vec)
}
