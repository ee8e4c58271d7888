//! Reads whole keys with DUMP where a server allows that, and otherwise with the commands of each type.
//!
//! Without DUMP, a large value is read in pages, so a concurrent write can yield a value that the key never had.

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::{RoutedRequest, ServerClient, Words, bytes_of};
use meridian_engine::{Dialect, Plain, PlainArray, PlainJson, PlainStream};
use meridian_resp::Value;

use super::{
    compare::TargetClock,
    pieces::{EntryId, id, words},
    read_back::{KeyReader, ReadBackError, each, entry_id, next_id},
    scan::{self, Fetched, KeyServer},
};
use crate::{DumpedKey, TransferError};

/// Elements in one reply.
const PAGE_ELEMENTS: usize = 1000;
/// The largest index of an array.
const ARRAY_INDEX_MAX: u64 = u64::MAX - 1;
/// The key of the commands that find out which of them a server allows.
const PROBE_KEY: &[u8] = b"meridian-probe";

/// The means by which the keys of one server are read.
#[derive(Clone, Copy, Debug)]
pub struct ValueReader {
    /// Whether it allows DUMP.
    pub has_dump: bool,
    /// Whether it allows PEXPIRETIME. PTTL is off by the time that its reply takes.
    pub has_exact_expiry: bool,
    /// Whether it allows HPEXPIRETIME.
    pub has_field_expiry: bool,
    /// How far its clock is ahead of this machine's, in milliseconds.
    pub clock_offset_ms: i64,
}

impl ValueReader {
    /// The refusal for a key that has changed between two of its pages.
    pub const CHANGED: &str = "it has changed while it was read";

    /// Tries the commands on a key of the server, since its user may be limited to some keys.
    ///
    /// # Errors
    /// If the server stays unavailable.
    pub fn of(server: &mut ServerClient) -> Result<ValueReader, TransferError> {
        let page = server.call(0, RoutedRequest::at(&server.entry, &[b"SCAN", b"0"]))?;
        let known = page.as_array().and_then(|page| bytes_of(page.get(1)?.as_array()?.first()?));
        let key = [known.unwrap_or_default(), PROBE_KEY].concat();
        let mut allows = |words: &[&[u8]]| {
            Ok::<_, TransferError>(!matches!(server.call(0, RoutedRequest::keyed(words))?, Value::Error(_)))
        };
        Ok(ValueReader {
            has_dump: allows(&[b"DUMP", &key])?,
            has_exact_expiry: allows(&[b"PEXPIRETIME", &key])?,
            has_field_expiry: allows(&[b"HPEXPIRETIME", &key, b"FIELDS", b"1", b"f"])?,
            clock_offset_ms: TargetClock::of(server).0,
        })
    }

    /// The values and expiry times of keys in the numbered database `db`.
    ///
    /// # Errors
    /// If the server stays unavailable.
    pub fn fetch(
        &self,
        server: &mut dyn KeyServer,
        db: u64,
        names: &[&[u8]],
    ) -> Result<Vec<Fetched>, TransferError> {
        if !self.has_dump {
            return self.by_type(server, db, names);
        }
        let mut keys = scan::dumps(server, db, names, self.has_exact_expiry, self.clock_offset_ms)?;
        // A value may be too large for one reply.
        for (key, name) in keys.iter_mut().zip(names).filter(|(key, _)| key.is_err()) {
            *key = self.by_type(server, db, &[name])?.remove(0);
        }
        Ok(keys)
    }

    fn by_type(
        &self,
        server: &mut dyn KeyServer,
        db: u64,
        names: &[&[u8]],
    ) -> Result<Vec<Fetched>, TransferError> {
        let expiry: &[u8] = if self.has_exact_expiry { b"PEXPIRETIME" } else { b"PTTL" };
        let requests = [expiry, b"TYPE"]
            .into_iter()
            .flat_map(|command| names.iter().map(move |name| RoutedRequest::keyed(&[command, name])));
        let replies = server.run(db, &requests.collect::<Vec<_>>())?;
        let (times, kinds) = replies.split_at(names.len());
        let mut values: Vec<PagedValue> = kinds.iter().map(|kind| PagedValue::of_type(&kind.value)).collect();
        self.read_pages(server, db, names, &mut values)?;
        let keys = names.iter().zip(times).zip(values).map(|((name, time), value)| {
            let value = match (value, &time.value) {
                (_, Value::Error(refusal)) => Err(refusal.clone()),
                (PagedValue::Done(Ok(Some(_))), Value::Integer(-2)) => Err(ValueReader::CHANGED.to_owned()),
                (PagedValue::Done(Ok(Some(Plain::Stream(stream)))), _) => {
                    self.with_groups(server, db, name, stream)?.map(Some)
                }
                (PagedValue::Done(value), _) => value,
                _ => unreachable!("all pages are read"),
            };
            let base = if self.has_exact_expiry {
                0
            } else {
                time.at_ms.saturating_add_signed(self.clock_offset_ms)
            };
            let left = time.value.as_integer().and_then(|left| u64::try_from(left).ok());
            let key = |value: Plain| DumpedKey {
                db,
                name: name.to_vec(),
                payload: value.payload(Dialect::Redis),
                expires_at: left.map(|left| base.saturating_add(left)),
            };
            Ok(value.map(|value| value.map(key)))
        });
        keys.collect()
    }

    /// Reads the next page of every unfinished value in one pipeline, until all are done.
    fn read_pages(
        &self,
        server: &mut dyn KeyServer,
        db: u64,
        names: &[&[u8]],
        values: &mut [PagedValue],
    ) -> Result<(), TransferError> {
        loop {
            let mut open = Vec::new();
            let mut requests = Vec::new();
            for (name, value) in names.iter().zip(values.iter_mut()) {
                let Some(command) = value.next_command(name) else { continue };
                requests.push(RoutedRequest::keyed(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()));
                open.push(value);
            }
            if open.is_empty() {
                return Ok(());
            }
            for (value, reply) in open.into_iter().zip(server.run(db, &requests)?) {
                let before = std::mem::replace(value, PagedValue::Done(Ok(None)));
                *value = match reply.value {
                    Value::Error(error) if error.starts_with("WRONGTYPE") => {
                        PagedValue::failed(ValueReader::CHANGED)
                    }
                    Value::Error(refusal) => PagedValue::failed(&refusal),
                    page => before
                        .with_page(&page, self.has_field_expiry)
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
        match (KeyReader { target, db, key, piece: usize::MAX, clock }).stream_state() {
            Ok(state) => {
                // Decoding checks that the parts, which were read at different times, fit together.
                let whole = Plain::Stream(PlainStream { entries: stream.entries, ..state });
                Ok(Plain::of_payload(&whole.payload(Dialect::Redis)).ok_or_else(changed))
            }
            Err(ReadBackError::Mismatch) => Ok(Err(changed())),
            Err(ReadBackError::Refused(refusal)) => Ok(Err(refusal)),
            Err(ReadBackError::Server(error)) => Err(error),
        }
    }
}

/// A value that is being read. A scan may return an element twice, so sets and maps collect its pages.
enum PagedValue {
    Text,
    Json,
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
    /// The fields of a hash, of which the first have their replies to HPEXPIRETIME.
    FieldExpiries {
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
}

impl PagedValue {
    fn of_type(reply: &Value) -> PagedValue {
        let cursor = b"0".to_vec();
        match (reply, reply.as_str().unwrap_or_default()) {
            (Value::Error(refusal), _) => PagedValue::failed(refusal),
            (_, "none") => PagedValue::Done(Ok(None)),
            (_, "string") => PagedValue::Text,
            (_, "ReJSON-RL" | "json") => PagedValue::Json,
            (_, "list") => PagedValue::List(Vec::new()),
            (_, "set") => PagedValue::Set { cursor, members: BTreeSet::new() },
            (_, "zset") => PagedValue::SortedSet { cursor, members: BTreeMap::new() },
            (_, "hash") => PagedValue::Hash { cursor, fields: BTreeMap::new() },
            (_, "stream") => PagedValue::Stream { from: (0, 0), stream: PlainStream::default() },
            (_, "array") => PagedValue::Array { from: 0, elements: Vec::new() },
            (_, other) => PagedValue::failed(&format!("meridian lacks the type {other}")),
        }
    }

    fn failed(reason: &str) -> PagedValue {
        PagedValue::Done(Err(reason.to_owned()))
    }

    /// A collection without elements is a key that was deleted meanwhile.
    fn done(is_empty: bool, value: Plain) -> PagedValue {
        PagedValue::Done(Ok((!is_empty).then_some(value)))
    }

    fn next_command(&self, key: &[u8]) -> Option<Words> {
        let count = PAGE_ELEMENTS.to_string();
        Some(match self {
            PagedValue::Text => words!["GET", key],
            PagedValue::Json => words!["JSON.GET", key],
            PagedValue::List(read) => {
                words!["LRANGE", key, read.len().to_string(), (read.len() + PAGE_ELEMENTS - 1).to_string()]
            }
            PagedValue::Set { cursor, .. } => words!["SSCAN", key, cursor, "COUNT", count],
            PagedValue::SortedSet { cursor, .. } => words!["ZSCAN", key, cursor, "COUNT", count],
            PagedValue::Hash { cursor, .. } => words!["HSCAN", key, cursor, "COUNT", count],
            PagedValue::FieldExpiries { fields, times } => {
                let names = fields[times.len()..].iter().take(PAGE_ELEMENTS).map(|(name, _)| name.clone());
                let head = words!["HPEXPIRETIME", key, "FIELDS", names.len().to_string()];
                head.into_iter().chain(names).collect()
            }
            PagedValue::Stream { from, .. } => words!["XRANGE", key, id(*from), "+", "COUNT", count],
            PagedValue::Array { from, .. } => {
                words!["ARSCAN", key, from.to_string(), ARRAY_INDEX_MAX.to_string(), "LIMIT", count]
            }
            PagedValue::ArrayNext(_) => words!["ARNEXT", key],
            PagedValue::Done(_) => return None,
        })
    }

    /// Adds the reply to [`PagedValue::next_command`]. `None` if it is not understood.
    fn with_page(self, page: &Value, has_field_expiry: bool) -> Option<PagedValue> {
        Some(match self {
            PagedValue::Text | PagedValue::Json if *page == Value::Null => PagedValue::Done(Ok(None)),
            PagedValue::Text => PagedValue::done(false, Plain::Text(text(page)?)),
            PagedValue::Json => PagedValue::done(false, Plain::Json(PlainJson::parse(bytes_of(page)?)?)),
            PagedValue::List(mut read) => {
                let elements = each(page, text)?;
                let is_last = elements.len() < PAGE_ELEMENTS;
                read.extend(elements);
                if is_last {
                    PagedValue::done(read.is_empty(), Plain::List(read))
                } else {
                    PagedValue::List(read)
                }
            }
            PagedValue::FieldExpiries { fields, mut times } => {
                times.extend(each(page, Value::as_integer).filter(|page| !page.is_empty())?);
                PagedValue::hash(fields, times)
            }
            PagedValue::Stream { mut stream, .. } => {
                let entries = each(page, |entry| {
                    let [id, fields] = entry.as_array()? else { return None };
                    Some((entry_id(id)?, each(fields, text)?))
                })?;
                let from = entries.get(PAGE_ELEMENTS - 1).and_then(|(last, _)| next_id(*last));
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
                    .get(PAGE_ELEMENTS - 1)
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
                scanned.with_scanned(text(cursor)?, each(found, text)?, has_field_expiry)?
            }
        })
    }

    fn with_scanned(self, cursor: Vec<u8>, found: Words, has_field_expiry: bool) -> Option<PagedValue> {
        let is_last = cursor == b"0";
        let mut found = found.into_iter();
        Some(match self {
            PagedValue::Set { mut members, .. } => {
                members.extend(found);
                match is_last {
                    true => PagedValue::done(members.is_empty(), Plain::Set(members.into_iter().collect())),
                    false => PagedValue::Set { cursor, members },
                }
            }
            PagedValue::SortedSet { mut members, .. } => {
                while let Some(member) = found.next() {
                    members.insert(member, std::str::from_utf8(&found.next()?).ok()?.parse().ok()?);
                }
                match is_last {
                    true => {
                        PagedValue::done(members.is_empty(), Plain::SortedSet(members.into_iter().collect()))
                    }
                    false => PagedValue::SortedSet { cursor, members },
                }
            }
            PagedValue::Hash { mut fields, .. } => {
                while let Some(name) = found.next() {
                    fields.insert(name, found.next()?);
                }
                let times = if has_field_expiry { Vec::new() } else { vec![-1; fields.len()] };
                match is_last {
                    true => PagedValue::hash(fields.into_iter().collect(), times),
                    false => PagedValue::Hash { cursor, fields },
                }
            }
            _ => return None,
        })
    }

    /// A hash is done once every field has its reply to HPEXPIRETIME: -1 without an expiry, -2 if it is gone.
    fn hash(fields: Vec<(Vec<u8>, Vec<u8>)>, times: Vec<i64>) -> PagedValue {
        if times.len() < fields.len() {
            return PagedValue::FieldExpiries { fields, times };
        }
        let fields = fields.into_iter().zip(times).filter(|(_, time)| *time != -2);
        let fields: Vec<_> =
            fields.map(|((name, value), time)| (name, value, u64::try_from(time).ok())).collect();
        PagedValue::done(fields.is_empty(), Plain::Hash(fields))
    }
}

/// An index beyond the range of RESP's integers comes as a string.
fn array_index(value: &Value) -> Option<u64> {
    value.as_integer().map(i64::cast_unsigned).or_else(|| value.as_str()?.parse().ok())
}

fn text(value: &Value) -> Option<Vec<u8>> {
    bytes_of(value).map(<[u8]>::to_vec)
}
