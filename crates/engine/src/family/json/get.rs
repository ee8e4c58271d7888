//! Commands that return values: JSON.GET, JSON.MGET, JSON.RESP, JSON.TYPE.

use std::{borrow::Cow, collections::BTreeMap};

use meridian_command::{Args, EngineCommand, Protocol, ReplyError, ReplyWriter};

use super::{PathMatches, find, other_type, path, path_or_root, select, text};
use crate::{
    budget::{Meter, REPLY_BYTES_MAX},
    family::Outcome,
    keyspace::Reader,
    value::json::{Document, Json, Layout, path::Path},
};

/// The FORMAT option: how values are represented in the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JsonFormat {
    /// As serialized JSON.
    Text,
    /// Strings, arrays and objects as serialized JSON, other values as RESP3 types.
    Expand1,
    /// As RESP3 types, recursively.
    Expand,
}

impl JsonFormat {
    /// Parses a format name. `text` is the command's name for serialized JSON: `STRING` or `STRINGS`.
    pub(super) fn read(name: &str, text: &str) -> Result<JsonFormat, ReplyError> {
        match name {
            "EXPAND1" => Ok(JsonFormat::Expand1),
            "EXPAND" => Ok(JsonFormat::Expand),
            _ if name == text => Ok(JsonFormat::Text),
            _ => Err(ReplyError::JSON_FORMAT),
        }
    }

    /// Writes one value.
    pub(super) fn write(self, value: &Json, layout: &Layout<'_>, reply: &mut ReplyWriter<'_>) {
        if reply.is_over() {
            return;
        }
        let is_text = match value {
            Json::Array(_) | Json::Object(_) | Json::Text(_) => self != JsonFormat::Expand,
            _ => self == JsonFormat::Text,
        };
        if is_text {
            let mut text = Vec::new();
            value.write(&mut text, layout, 0);
            reply.bulk(&text);
        } else {
            expand(value, reply);
        }
    }
}

/// The default layout: compact JSON without whitespace.
const LAYOUT: Layout<'static> = Layout { indent: b"", newline: b"", space: b"", bytes_max: REPLY_BYTES_MAX };

/// The options and paths of JSON.GET.
struct Request<'a> {
    layout: Layout<'a>,
    format: JsonFormat,
    /// The paths exactly as the client sent them.
    paths: Vec<&'a str>,
}

impl<'a> Request<'a> {
    /// Parses the arguments after the key. As in RedisJSON, parsing stops at the first one that is not UTF-8.
    fn read(options: Args<'a>, protocol: Protocol) -> Result<Request<'a>, ReplyError> {
        let mut request = Request { layout: LAYOUT, format: JsonFormat::Text, paths: Vec::new() };
        let mut rest = options.as_slice().iter();
        while let Some(option) = rest.next().and_then(|option| std::str::from_utf8(option).ok()) {
            let is = |name: &str| option.eq_ignore_ascii_case(name);
            if is("FORMAT") && protocol == Protocol::Resp2 && request.paths.is_empty() {
                return Err(ReplyError::JSON_FORMAT_IN_RESP2);
            }
            let mut following = || {
                let argument = rest.next();
                text(argument.ok_or_else(|| ReplyError::wrong_arity(EngineCommand::JsonGet.spec()))?)
            };
            if is("INDENT") {
                request.layout.indent = following()?.as_bytes();
            } else if is("NEWLINE") {
                request.layout.newline = following()?.as_bytes();
            } else if is("SPACE") {
                request.layout.space = following()?.as_bytes();
            } else if is("FORMAT") {
                request.format = JsonFormat::read(following()?, "STRING")?;
            } else if !is("NOESCAPE") {
                // NOESCAPE, which old clients send, is accepted and ignored.
                request.paths.push(option);
            }
        }
        // In RESP2, FORMAT is accepted after a path, but has no effect.
        if protocol == Protocol::Resp2 {
            request.format = JsonFormat::Text;
        }
        Ok(request)
    }
}

pub(crate) fn get(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut request = Request::read(args.from(1), reply.protocol())?;
    let meter = reader.meter();
    // The serialized text ends up in memory twice: in the local buffer and in the reply.
    request.layout.bytes_max = if meter.is_enforced() { reply.room() / 2 } else { reply.room() };
    let document = reader.collection::<Document>(&args[0]).map_err(other_type)?;
    let Some(document) = document else {
        reply.null();
        return Ok(());
    };
    if request.format != JsonFormat::Text {
        return write_expanded(meter, document, &request, reply);
    }
    let mut text = Vec::new();
    match request.paths.as_slice() {
        [] => document.root().write(&mut text, &request.layout, 0),
        [sent] => {
            let path = path(meter, sent.as_bytes())?;
            write_selected(
                select(meter, document, &path)?,
                path.text(),
                path.has_dot_syntax(),
                &request.layout,
                0,
                &mut text,
            )?;
        }
        _ => write_paths(meter, document, &request, &mut text)?,
    }
    if meter.is_enforced() && text.len() >= request.layout.bytes_max {
        return Err(ReplyError::REPLY_TOO_LONG);
    }
    reply.bulk(&text);
    Ok(())
}

/// Writes a JSON object that maps each path, as the client sent it, to the selected values. Invalid paths are skipped.
fn write_paths(meter: &Meter, document: &Document, request: &Request<'_>, out: &mut Vec<u8>) -> Outcome {
    let legacy = request.paths.iter().all(|sent| Path::is_legacy_text(sent));
    let mut texts = BTreeMap::new();
    let mut bytes = 0;
    for sent in &request.paths {
        let Some(path) = Path::read_if_valid(sent.as_bytes(), meter)? else { continue };
        let mut text = Vec::new();
        write_selected(select(meter, document, &path)?, sent, legacy, &request.layout, 1, &mut text)?;
        bytes += text.len();
        if bytes > request.layout.bytes_max {
            return Err(ReplyError::REPLY_TOO_LONG);
        }
        texts.insert(*sent, text);
    }
    request.layout.object(out, 0, texts.into_iter(), |out, text: Vec<u8>| out.extend_from_slice(&text));
    Ok(())
}

/// Replies with one array per path, which holds the selected values in the requested RESP3 format.
fn write_expanded(
    meter: &Meter,
    document: &Document,
    request: &Request<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let paths = match request.paths.as_slice() {
        [] => vec![path_or_root(meter, None)?],
        sent => {
            sent.iter().map(|sent| path(meter, sent.as_bytes())).collect::<Result<Vec<Path>, ReplyError>>()?
        }
    };
    let all = paths.iter().map(|path| select(meter, document, path)).collect::<Result<Vec<_>, _>>()?;
    reply.array(all.len());
    for values in all {
        reply.array(values.len());
        for value in values {
            request.format.write(&value, &request.layout, reply);
        }
    }
    Ok(())
}

/// Writes a value as RESP3 types, recursively.
fn expand(value: &Json, reply: &mut ReplyWriter<'_>) {
    match value {
        Json::Null => reply.null(),
        Json::Bool(value) => reply.boolean(*value),
        Json::Int(value) => reply.integer(*value),
        Json::BigInt(_) | Json::Float(_) => write_double(value.number().unwrap_or_default(), reply),
        Json::Text(text) => reply.bulk(text.as_bytes()),
        Json::Array(elements) => {
            reply.array(elements.len());
            for element in elements.iter() {
                expand(&element, reply);
            }
        }
        Json::Object(object) => {
            reply.map(object.len());
            for member in object.iter() {
                reply.bulk(member.name.as_bytes());
                expand(&member.value, reply);
            }
        }
    }
}

/// Serializes the first selected value if `first` is set, otherwise an array of all of them.
fn write_selected(
    values: Vec<Cow<'_, Json>>,
    quoted: &str,
    first: bool,
    layout: &Layout<'_>,
    level: usize,
    out: &mut Vec<u8>,
) -> Outcome {
    if first {
        let value = values.first().ok_or_else(|| ReplyError::json_no_path(quoted))?;
        value.write(out, layout, level);
    } else {
        layout.array(out, level, values.into_iter());
    }
    Ok(())
}

pub(crate) fn mget(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let Some((last, keys)) = args.as_slice().split_last() else { return Ok(()) };
    // An invalid path is not an error: it gives null for every key.
    let path = Path::read_if_valid(last, reader.meter())?;
    reply.array(keys.len());
    for key in keys {
        if reply.is_over() {
            break;
        }
        // A key of another type, or one that lacks the path, is treated as missing.
        let document = reader.collection::<Document>(key).unwrap_or(None);
        let mut text = Vec::new();
        let layout = Layout { bytes_max: reply.room(), ..LAYOUT };
        let written = document.zip(path.as_ref()).map(|(document, path)| {
            let values = select(reader.meter(), document, path)?;
            Ok::<_, ReplyError>(
                write_selected(values, path.text(), path.has_dot_syntax(), &layout, 0, &mut text).is_ok(),
            )
        });
        let text = (written.transpose()? == Some(true)).then_some(text);
        reply.bulk_or_null(text.as_deref());
    }
    Ok(())
}

pub(crate) fn resp(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let path = path_or_root(reader.meter(), args.get(1))?;
    match find(reader, &args[0], &path)? {
        PathMatches::NoKey => reply.null(),
        PathMatches::First(None) => return Err(ReplyError::json_no_path(path.text())),
        PathMatches::First(Some(value)) => write_resp(&value, reply),
        PathMatches::All(values) => {
            reply.array(values.len());
            for value in values {
                if reply.is_over() {
                    break;
                }
                write_resp(&value, reply);
            }
        }
    }
    Ok(())
}

/// Writes a value for JSON.RESP: arrays and objects become RESP arrays whose first element is the opening bracket.
fn write_resp(value: &Json, reply: &mut ReplyWriter<'_>) {
    match value {
        Json::Null => reply.null(),
        Json::Bool(value) => reply.simple(if *value { "true" } else { "false" }),
        Json::Int(value) => reply.integer(*value),
        Json::BigInt(value) => reply.bulk(itoa::Buffer::new().format(*value).as_bytes()),
        Json::Float(value) => write_double(*value, reply),
        Json::Text(text) => reply.bulk(text.as_bytes()),
        Json::Array(elements) => {
            reply.array(elements.len() + 1);
            reply.simple("[");
            for element in elements.iter() {
                write_resp(&element, reply);
            }
        }
        Json::Object(object) => {
            reply.array(object.len() * 2 + 1);
            reply.simple("{");
            for member in object.iter() {
                reply.bulk(member.name.as_bytes());
                write_resp(&member.value, reply);
            }
        }
    }
}

/// Writes a double without a trailing `.0`, and with an explicit sign in the exponent.
pub(super) fn write_double(value: f64, reply: &mut ReplyWriter<'_>) {
    let mut buffer = ryu::Buffer::new();
    let text = buffer.format_finite(value);
    match text.split_once('e') {
        Some((digits, power)) if !power.starts_with('-') => reply.double_text(&format!("{digits}e+{power}")),
        _ => reply.double_text(text.strip_suffix(".0").unwrap_or(text)),
    }
}

pub(crate) fn type_of(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let path = path_or_root(reader.meter(), args.get(1))?;
    let found = find(reader, &args[0], &path)?;
    // RESP3 wraps the RESP2 reply in an extra array.
    if reply.protocol() == Protocol::Resp3 {
        reply.array(1);
    }
    match found {
        PathMatches::NoKey | PathMatches::First(None) => reply.null(),
        PathMatches::First(Some(value)) => reply.bulk(value.kind().as_bytes()),
        PathMatches::All(values) => {
            reply.array(values.len());
            for value in values {
                reply.bulk(value.kind().as_bytes());
            }
        }
    }
    Ok(())
}
