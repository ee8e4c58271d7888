//! JSON Lines: one object for each key, library or search index, between a first and a last line that show a file to be whole.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, Read, Write},
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use meridian_command::search::Catalog;
use meridian_engine::{Dialect, Plain, PlainArray, PlainJson, PlainStream};
use serde::{Deserialize, Serialize};

use super::snapshot::{InputFile, VerifiedSnapshot, spool};
use crate::{SearchIndexes, TransferError, import::indexes::define};

pub(super) const BOM: &[u8] = b"\xef\xbb\xbf";
const VERSION: u32 = 1;
const LINE_BYTES_MAX: u64 = 8 << 30;

/// A byte string in JSON: a plain string if it is UTF-8, otherwise base64.
#[derive(Debug, Deserialize, Serialize)]
#[serde(untagged, expecting = "a string or {\"base64\": …}")]
enum Text {
    Plain(String),
    Binary { base64: String },
}

impl From<Vec<u8>> for Text {
    fn from(bytes: Vec<u8>) -> Text {
        String::from_utf8(bytes)
            .map_or_else(|error| Text::Binary { base64: BASE64.encode(error.as_bytes()) }, Text::Plain)
    }
}

impl Text {
    fn bytes(self) -> Result<Vec<u8>, String> {
        match self {
            Text::Plain(text) => Ok(text.into_bytes()),
            Text::Binary { base64 } => BASE64.decode(base64).map_err(|error| format!("base64: {error}")),
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct KeyLine<T> {
    #[serde(default)]
    db: u64,
    key: Text,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
    value: T,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum JsonlLine {
    Begin {
        version: u32,
    },
    End,
    Function {
        value: Text,
    },
    /// The value has the arguments of FT.CREATE after the name.
    Index {
        name: Text,
        #[serde(default)]
        aliases: Vec<Text>,
        value: Vec<Text>,
    },
    String(KeyLine<Text>),
    List(KeyLine<Vec<Text>>),
    Set(KeyLine<Members>),
    Hash(KeyLine<Hash>),
    Zset(KeyLine<Vec<(Text, Score)>>),
    Stream(KeyLine<JsonlStream>),
    Array(KeyLine<Array>),
    /// The document as a string, which keeps the order of its members.
    Json(KeyLine<String>),
    /// The payload of DUMP.
    Bloom(KeyLine<Text>),
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(untagged, expecting = "a list of strings, or of {\"member\", \"expires_at\"}")]
enum Members {
    Texts(Vec<Text>),
    Expiring(Vec<Member>),
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Member {
    member: Text,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

impl Members {
    fn into_plain(self) -> Result<Plain, String> {
        match self {
            Members::Texts(members) => bytes(members).map(Plain::Set),
            Members::Expiring(members) => {
                let members = members.into_iter().map(|one| Ok((one.member.bytes()?, one.expires_at)));
                members.collect::<Result<_, String>>().map(Plain::set_of)
            }
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(untagged, expecting = "an object of strings, or a list of {\"field\", \"value\", \"expires_at\"}")]
enum Hash {
    Object(BTreeMap<String, Text>),
    Fields(Vec<Field>),
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Field {
    field: Text,
    value: Text,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

/// JSON has no number for `inf` and `-inf`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(untagged, expecting = "a score")]
enum Score {
    Number(f64),
    Text(String),
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct JsonlStream {
    /// Ids, with their fields and values in turn.
    entries: Vec<(String, Vec<Text>)>,
    /// The last id, groups and producers: the payload of DUMP of the stream without its entries, in base64.
    #[serde(default)]
    state: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Array {
    #[serde(default)]
    next: u64,
    elements: Vec<(u64, Text)>,
}

fn texts(all: Vec<Vec<u8>>) -> Vec<Text> {
    all.into_iter().map(Text::from).collect()
}

fn bytes(all: Vec<Text>) -> Result<Vec<Vec<u8>>, String> {
    all.into_iter().map(Text::bytes).collect()
}

fn put(out: &mut dyn Write, line: &JsonlLine) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

/// Writes the first line, the search indexes and the libraries of functions.
pub(crate) fn begin(out: &mut dyn Write, libraries: &[Bytes], catalog: &Catalog) -> io::Result<()> {
    put(out, &JsonlLine::Begin { version: VERSION })?;
    for index in catalog.indexes().iter().cloned() {
        put(
            out,
            &JsonlLine::Index {
                name: index.name.into(),
                aliases: texts(index.aliases),
                value: texts(index.arguments),
            },
        )?;
    }
    libraries.iter().try_for_each(|library| put(out, &JsonlLine::Function { value: library.to_vec().into() }))
}

/// Writes the last line.
pub(crate) fn end(out: &mut dyn Write) -> io::Result<()> {
    put(out, &JsonlLine::End)
}

/// Writes the line of a key.
pub(crate) fn write(out: &mut dyn Write, key: &super::DumpedKey, value: Plain) -> io::Result<()> {
    fn keyed<T>(key: &super::DumpedKey, value: T) -> KeyLine<T> {
        KeyLine { db: key.db, key: key.name.clone().into(), expires_at: key.expires_at, value }
    }
    let line = match value {
        Plain::Text(text) => JsonlLine::String(keyed(key, text.into())),
        Plain::List(elements) => JsonlLine::List(keyed(key, texts(elements))),
        Plain::Set(members) => JsonlLine::Set(keyed(key, Members::Texts(texts(members)))),
        Plain::ExpiringSet(members) => {
            let members =
                members.into_iter().map(|(member, expires_at)| Member { member: member.into(), expires_at });
            JsonlLine::Set(keyed(key, Members::Expiring(members.collect())))
        }
        Plain::Hash(fields) => {
            let is_simple =
                fields.iter().all(|(name, _, expiry)| expiry.is_none() && std::str::from_utf8(name).is_ok());
            let fields = fields.into_iter();
            JsonlLine::Hash(keyed(
                key,
                if is_simple {
                    Hash::Object(
                        fields
                            .map(|(name, value, _)| {
                                (String::from_utf8_lossy(&name).into_owned(), value.into())
                            })
                            .collect(),
                    )
                } else {
                    Hash::Fields(
                        fields
                            .map(|(name, value, expires_at)| Field {
                                field: name.into(),
                                value: value.into(),
                                expires_at,
                            })
                            .collect(),
                    )
                },
            ))
        }
        Plain::SortedSet(members) => {
            let score = |score: f64| {
                if score.is_finite() { Score::Number(score) } else { Score::Text(score.to_string()) }
            };
            JsonlLine::Zset(keyed(
                key,
                members.into_iter().map(|(member, number)| (member.into(), score(number))).collect(),
            ))
        }
        Plain::Stream(mut stream) => {
            let entries = std::mem::take(&mut stream.entries).into_iter();
            let entries =
                entries.map(|((ms, sequence), fields)| (format!("{ms}-{sequence}"), texts(fields))).collect();
            let state = Some(BASE64.encode(Plain::Stream(stream).payload(Dialect::Redis)));
            JsonlLine::Stream(keyed(key, JsonlStream { entries, state }))
        }
        Plain::Array(PlainArray { next, elements }) => {
            let elements = elements.into_iter().map(|(index, text)| (index, text.into())).collect();
            JsonlLine::Array(keyed(key, Array { next, elements }))
        }
        filter @ Plain::Bloom(_) => JsonlLine::Bloom(keyed(key, filter.payload(Dialect::Redis).into())),
        Plain::Json(document) => {
            JsonlLine::Json(keyed(key, String::from_utf8_lossy(&document.text()).into_owned()))
        }
    };
    put(out, &line)
}

/// Refuses an expiry that is evidently in seconds: its key would be skipped as expired.
fn expiry(expires_at: Option<u64>) -> Result<Option<u64>, String> {
    /// As seconds, from the year 2000 on. As milliseconds, up to that year.
    const SECONDS: std::ops::Range<u64> = 946_684_800..946_684_800_000;
    match expires_at.filter(|at| SECONDS.contains(at)) {
        Some(at) => {
            Err(format!("expires_at is in milliseconds, and {at} is evidently in seconds: write {at}000"))
        }
        None => Ok(expires_at),
    }
}

/// Encodes a key's line as an RDB item.
fn item<T>(keyed: KeyLine<T>, plain: impl FnOnce(T) -> Result<Plain, String>) -> Result<Vec<u8>, String> {
    let value = Plain::of_payload(&plain(keyed.value)?.payload(Dialect::Redis));
    let value = value.ok_or("the value is empty, has a member twice, or has entries out of order")?;
    Ok(value.item(Dialect::Redis, keyed.db, &keyed.key.bytes()?, expiry(keyed.expires_at)?))
}

fn hash(hash: Hash) -> Result<Plain, String> {
    let fields: Result<_, String> = match hash {
        Hash::Object(fields) => {
            fields.into_iter().map(|(name, value)| Ok((name.into_bytes(), value.bytes()?, None))).collect()
        }
        Hash::Fields(fields) => fields
            .into_iter()
            .map(|one| Ok((one.field.bytes()?, one.value.bytes()?, expiry(one.expires_at)?)))
            .collect(),
    };
    fields.map(Plain::Hash)
}

fn sorted_set(members: Vec<(Text, Score)>) -> Result<Plain, String> {
    let members = members.into_iter().map(|(member, score)| match score {
        Score::Number(score) => Ok((member.bytes()?, score)),
        Score::Text(text) => {
            Ok((member.bytes()?, text.parse().map_err(|_| format!("{text:?} is not a valid score"))?))
        }
    });
    members.collect::<Result<_, String>>().map(Plain::SortedSet)
}

fn stream(JsonlStream { entries, state }: JsonlStream) -> Result<Plain, String> {
    let mut stream = match state.map(|state| Plain::of_payload(&BASE64.decode(state).ok()?)) {
        None => PlainStream::default(),
        Some(Some(Plain::Stream(stream))) => stream,
        Some(_) => return Err("the state of the stream is damaged".to_owned()),
    };
    for (text, fields) in entries {
        let id =
            text.split_once('-').and_then(|(ms, sequence)| Some((ms.parse().ok()?, sequence.parse().ok()?)));
        let id = if !fields.is_empty() && fields.len().is_multiple_of(2) { id } else { None };
        let id = id.ok_or_else(|| {
            format!("the entry {text:?} needs an id such as 1-0, and fields with their values")
        })?;
        stream.last_id = stream.last_id.max(id);
        stream.entries.push((id, bytes(fields)?));
    }
    stream.entries_added = stream.entries_added.max(stream.entries.len() as u64);
    Ok(Plain::Stream(stream))
}

fn array(Array { next, elements }: Array) -> Result<Plain, String> {
    let elements = elements
        .into_iter()
        .map(|(index, text)| Ok((index, text.bytes()?)))
        .collect::<Result<_, String>>()?;
    Ok(Plain::Array(PlainArray { next, elements }))
}

fn bloom(payload: Text) -> Result<Plain, String> {
    let filter = Plain::of_payload(&payload.bytes()?).filter(|value| matches!(value, Plain::Bloom(_)));
    filter.ok_or_else(|| "the value is not a Bloom filter".to_owned())
}

/// The state of reading a file.
#[derive(Default)]
struct JsonlReader {
    libraries: Vec<Bytes>,
    indexes: SearchIndexes,
    needs_end: bool,
}

impl JsonlReader {
    /// Parses a line, and returns its RDB item. The result is empty unless the line is a key.
    fn take(&mut self, text: &[u8]) -> Result<Vec<u8>, String> {
        match serde_json::from_slice(text)
            .map_err(|error| error.to_string().replace(" at line 1 column", " at column"))?
        {
            JsonlLine::Begin { .. } if self.needs_end => {
                return Err("the export before this one is cut short".to_owned());
            }
            JsonlLine::Begin { version: VERSION } => self.needs_end = true,
            JsonlLine::Begin { version } => return Err(format!("version {version} needs a later meridian")),
            JsonlLine::End => self.needs_end = false,
            JsonlLine::Function { value } => self.libraries.push(value.bytes()?.into()),
            JsonlLine::Index { name, aliases, value } => {
                self.indexes.add(define(&name.bytes()?, &bytes(value)?, bytes(aliases)?)?)?
            }
            JsonlLine::String(key) => return item(key, |text| text.bytes().map(Plain::Text)),
            JsonlLine::List(key) => return item(key, |elements| bytes(elements).map(Plain::List)),
            JsonlLine::Set(key) => return item(key, Members::into_plain),
            JsonlLine::Hash(key) => return item(key, hash),
            JsonlLine::Zset(key) => return item(key, sorted_set),
            JsonlLine::Stream(key) => return item(key, stream),
            JsonlLine::Array(key) => return item(key, array),
            JsonlLine::Bloom(key) => return item(key, bloom),
            JsonlLine::Json(key) => {
                return item(key, |text| {
                    PlainJson::parse(text.as_bytes())
                        .map(Plain::Json)
                        .ok_or("the value is not valid JSON".to_owned())
                });
            }
        }
        Ok(Vec::new())
    }
}

/// Converts a JSON Lines file into a verified snapshot.
///
/// # Errors
/// At the first invalid line, with its number; or if the last line of an export is missing.
pub(super) fn read(input: &InputFile) -> Result<VerifiedSnapshot, TransferError> {
    let mut reading = JsonlReader::default();
    let mut reader = input.reader()?;
    let mut line = Vec::new();
    let mut keys = spool(input.scratch(&input.name)?, &[], |add| {
        for number in 1_u64.. {
            line.clear();
            if (&mut reader)
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)
                .map_err(|error| input.failed(error))?
                == 0
            {
                break;
            }
            let text = line.strip_prefix(BOM).unwrap_or(&line).trim_ascii();
            if !text.is_empty() {
                add(&reading.take(text).map_err(|error| input.failed(format!("line {number}: {error}")))?)?;
            }
        }
        Ok(())
    })?;
    if reading.needs_end {
        return Err(input.failed("the file is cut short: its last line {\"type\":\"end\"} is missing"));
    }
    keys.contents.libraries = reading.libraries;
    keys.contents.indexes = reading.indexes;
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DumpedKey;

    #[test]
    fn every_type_comes_back_from_its_line() {
        let binary = || vec![0xff, 0, b'\n'];
        let stream = PlainStream {
            entries: vec![((1, 2), vec![binary(), b"v".to_vec()])],
            last_id: (9, 0),
            entries_added: 5,
            ..PlainStream::default()
        };
        for value in [
            Plain::Text(binary()),
            Plain::List(vec![b"a".to_vec(), binary()]),
            Plain::Set(vec![b"a".to_vec(), binary()]),
            Plain::ExpiringSet(vec![(b"a".to_vec(), None), (binary(), Some(4_102_444_800_000))]),
            Plain::Hash(vec![(b"base64".to_vec(), binary(), None)]),
            Plain::Hash(vec![(binary(), b"v".to_vec(), Some(7))]),
            Plain::SortedSet(vec![(b"a".to_vec(), 0.1 + 0.2)]),
            Plain::SortedSet(vec![(binary(), f64::NEG_INFINITY)]),
            Plain::Stream(stream),
            Plain::Array(PlainArray { next: 3, elements: vec![(1 << 60, binary())] }),
            Plain::Json(PlainJson::parse(br#"{"b":1.0,"a":[null]}"#).unwrap()),
        ] {
            let key = DumpedKey { db: 3, name: binary(), payload: Vec::new(), expires_at: Some(99) };
            let mut line = Vec::new();
            write(&mut line, &key, value.clone()).unwrap();
            assert_eq!(
                JsonlReader::default().take(&line),
                Ok(value.item(Dialect::Redis, 3, &binary(), Some(99))),
                "{value:?}"
            );
        }
    }

    #[test]
    fn a_line_that_would_lose_something_is_refused() {
        for line in [
            r#"{"type":"string","key":"k","value":"v","ttl":5}"#,
            r#"{"type":"string","key":"k","value":"v","expires_at":1900000000}"#,
            r#"{"type":"hash","key":"k","value":[{"field":"f","value":"v","expires_at":1900000000}]}"#,
            r#"{"type":"set","key":"k","value":["a","a"]}"#,
            r#"{"type":"list","key":"k","value":[]}"#,
            r#"{"type":"zset","key":"k","value":[["a","nan"]]}"#,
            r#"{"type":"stream","key":"k","value":{"entries":[["1-0",["f"]]]}}"#,
            r#"{"type":"begin","version":2}"#,
        ] {
            assert!(JsonlReader::default().take(line.as_bytes()).is_err(), "{line}");
        }
    }
}
