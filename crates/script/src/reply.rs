//! Converts command replies to Lua values, and a script's return value to a reply.

use meridian_command::{Protocol, ReplyError, ReplyWriter};
use mlua::{Lua, Table, Value};

use crate::{
    float,
    legacy::prices,
    order::{self, OrderedKey},
    raise, work,
};

/// Values nested deeper than this are replaced by an error, as in Redis when its Lua stack is full.
const DEPTH_MAX: usize = 1000;

/// The cost of converting a reply to a table, or of determining a table's reply type, in units of [`work`].
const TABLE_WORK: usize = 10 * work::VALUE;

/// The Lua value of a null reply: `false` in RESP2, `nil` in RESP3.
fn nil(protocol: Protocol) -> Value {
    match protocol {
        Protocol::Resp2 => Value::Boolean(false),
        Protocol::Resp3 => Value::Nil,
    }
}

/// A reply that is a single value, as nearly all replies to writes are.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scalar<'a> {
    Number(f64),
    Text(&'a [u8]),
    /// A status reply, which becomes a table with the field `ok`.
    Status(&'a [u8]),
    /// RESP2's null, which becomes `false`.
    False,
}

impl<'a> Scalar<'a> {
    /// Consumes the first reply in `resp` if it is a scalar. Otherwise `resp` is unchanged.
    pub(crate) fn take(resp: &mut &'a [u8], protocol: Protocol) -> Option<Scalar<'a>> {
        let kind = *resp.first()?;
        if !matches!(kind, b'+' | b':' | b'$') {
            return None;
        }
        let end = resp.iter().position(|byte| *byte == b'\r')?;
        let line = &resp[1..end];
        let mut rest = resp.get(end + 2..)?;
        let scalar = match kind {
            b'+' => Scalar::Status(line),
            b':' => Scalar::Number(number(line)?),
            _ => match take_bulk(&mut rest, line)? {
                Some(text) => Scalar::Text(text),
                None if protocol == Protocol::Resp2 => Scalar::False,
                None => return None,
            },
        };
        *resp = rest;
        Some(scalar)
    }

    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        Ok(match self {
            Scalar::Number(number) => Value::Number(number),
            Scalar::Text(text) => Value::String(lua.create_string(text)?),
            Scalar::Status(text) => field(lua, "ok", lua.create_string(text)?)?,
            Scalar::False => Value::Boolean(false),
        })
    }
}

/// Consumes the first reply in `resp` and converts it. Returns `None` if it is malformed.
pub(crate) fn to_lua(lua: &Lua, resp: &mut &[u8], protocol: Protocol) -> mlua::Result<Option<Value>> {
    work::spend(work::VALUE)?;
    let is_table = matches!(resp.first(), Some(b'*' | b'%' | b'~' | b'+'));
    prices::spend_if_full_prices(if is_table { TABLE_WORK } else { 2 * work::VALUE })?;
    if let Some(scalar) = Scalar::take(resp, protocol) {
        return scalar.into_lua(lua).map(Some);
    }
    let Some(end) = resp.windows(2).position(|pair| pair == b"\r\n") else { return Ok(None) };
    let Some((&kind, line)) = resp[..end].split_first() else { return Ok(None) };
    *resp = &resp[end + 2..];
    let value = match kind {
        b'-' => raise::error_table(lua, lua.create_string(line)?)?,
        b'_' => nil(protocol),
        b'#' => Value::Boolean(line == b"t"),
        b',' => match number(line) {
            Some(number) => field(lua, "double", number)?,
            None => return Ok(None),
        },
        b'(' => field(lua, "big_number", lua.create_string(line)?)?,
        b'$' if line == b"-1" => nil(protocol),
        b'=' => match take_bulk(resp, line) {
            Some(Some(bytes)) => verbatim(lua, bytes)?,
            _ => return Ok(None),
        },
        b'*' | b'>' if line == b"-1" => nil(protocol),
        b'*' | b'>' | b'~' | b'%' => return aggregate(lua, kind, line, resp, protocol),
        _ => return Ok(None),
    };
    Ok(Some(value))
}

fn aggregate(
    lua: &Lua,
    kind: u8,
    line: &[u8],
    resp: &mut &[u8],
    protocol: Protocol,
) -> mlua::Result<Option<Value>> {
    let Some(count) = std::str::from_utf8(line).ok().and_then(|line| line.parse::<u64>().ok()) else {
        return Ok(None);
    };
    let table = lua.create_table()?;
    for index in 1..=count {
        let Some(first) = to_lua(lua, resp, protocol)? else { return Ok(None) };
        match kind {
            b'~' => table.raw_set(first, true)?,
            b'%' => {
                let Some(second) = to_lua(lua, resp, protocol)? else { return Ok(None) };
                if !first.is_nil() {
                    table.raw_set(first, second)?;
                }
            }
            _ => table.raw_set(index, first)?,
        }
    }
    Ok(Some(match kind {
        b'~' => field(lua, "set", table)?,
        b'%' => field(lua, "map", table)?,
        _ => Value::Table(table),
    }))
}

fn field(lua: &Lua, name: &str, value: impl mlua::IntoLua) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}

fn verbatim(lua: &Lua, bytes: &[u8]) -> mlua::Result<Value> {
    let (format, text) = bytes.split_at(bytes.len().min(4));
    let inner = lua.create_table()?;
    inner.raw_set("format", lua.create_string(format.get(..3).unwrap_or_default())?)?;
    inner.raw_set("string", lua.create_string(text)?)?;
    field(lua, "verbatim_string", inner)
}

fn number(line: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(line).ok()?;
    text.parse::<i64>().map(|integer| integer as f64).or_else(|_| text.parse()).ok()
}

/// The bytes of a bulk string; `Some(None)` for nil.
fn take_bulk<'a>(resp: &mut &'a [u8], line: &[u8]) -> Option<Option<&'a [u8]>> {
    if line == b"-1" {
        return Some(None);
    }
    let length: usize = std::str::from_utf8(line).ok()?.parse().ok()?;
    let (bytes, rest) = resp.split_at_checked(length)?;
    *resp = rest.strip_prefix(b"\r\n")?;
    Some(Some(bytes))
}

/// The error reply that a value represents, if it is a table with a string field `err`.
pub(crate) fn error_of(value: &Value) -> mlua::Result<Option<ReplyError>> {
    let Value::Table(table) = value else { return Ok(None) };
    Ok(match table.raw_get("err")? {
        Value::String(text) => {
            prices::add_if_bounded(text.as_bytes().len() / 4);
            Some(ReplyError::from_bytes(text.as_bytes().to_vec()))
        }
        _ => None,
    })
}

/// Writes a script's return value as a reply. `spoken` is the protocol that the script selected with `redis.setresp`.
pub(crate) fn from_lua(value: &Value, spoken: Protocol, out: &mut ReplyWriter<'_>) -> mlua::Result<()> {
    write(value, spoken, out, 0)
}

fn write(value: &Value, spoken: Protocol, out: &mut ReplyWriter<'_>, depth: usize) -> mlua::Result<()> {
    work::spend(work::VALUE)?;
    if out.is_over() {
        // Tables that repeatedly share subtables expand exponentially, so the traversal stops at the reply's size
        // limit.
        return Ok(());
    }
    match value {
        Value::String(text) => out.bulk(&text.as_bytes()),
        Value::Integer(integer) => out.integer(*integer),
        Value::Number(number) => out.integer(float::truncated(*number)),
        Value::Boolean(value) => match (spoken, value) {
            (Protocol::Resp3, _) => out.boolean(*value),
            (Protocol::Resp2, true) => out.integer(1),
            (Protocol::Resp2, false) => out.null(),
        },
        Value::Table(_) if depth >= DEPTH_MAX => out.error(&ReplyError::SCRIPT_STACK),
        Value::Table(table) => match error_of(value)? {
            Some(error) => out.error(&error),
            None => return write_table(table, spoken, out, depth),
        },
        _ => out.null(),
    }
    Ok(())
}

fn write_table(table: &Table, spoken: Protocol, out: &mut ReplyWriter<'_>, depth: usize) -> mlua::Result<()> {
    prices::spend_if_full_prices(TABLE_WORK)?;
    if let Value::String(text) = table.raw_get("ok")? {
        out.raw(&[b"+", &one_line(&text.as_bytes())[..], b"\r\n"].concat());
        return Ok(());
    }
    if let Some(number) = order::number(&table.raw_get("double")?) {
        out.double_text(&float::exact(number));
        return Ok(());
    }
    for (name, is_map) in [("map", true), ("set", false)] {
        if let Value::Table(inner) = table.raw_get(name)? {
            return write_pairs(&inner, is_map, spoken, out, depth);
        }
    }
    if let Value::String(text) = table.raw_get("big_number")? {
        let line = one_line(&text.as_bytes());
        match out.protocol() {
            Protocol::Resp2 => out.bulk(&line),
            Protocol::Resp3 => out.raw(&[b"(", &line[..], b"\r\n"].concat()),
        }
        return Ok(());
    }
    if let Value::Table(inner) = table.raw_get("verbatim_string")?
        && let (Value::String(format), Value::String(text)) =
            (inner.raw_get("format")?, inner.raw_get("string")?)
    {
        prices::spend_if_bounded(format.as_bytes().len())?;
        let mut three = String::from_utf8_lossy(&format.as_bytes()).into_owned();
        three.retain(|letter| letter.is_ascii());
        out.verbatim(&format!("{three:<3}")[..3], &text.as_bytes());
        return Ok(());
    }
    // The elements are counted first, because `mlua` cannot hold references to all of them at once.
    let mut length = 0;
    while !table.raw_get::<Value>(length + 1)?.is_nil() {
        prices::add_if_long_runs(4);
        prices::spend_if_bounded(3)?;
        length += 1;
    }
    out.array(length);
    (1..=length).try_for_each(|index| write(&table.raw_get(index)?, spoken, out, depth + 1))
}

fn write_pairs(
    table: &Table,
    is_map: bool,
    spoken: Protocol,
    out: &mut ReplyWriter<'_>,
    depth: usize,
) -> mlua::Result<()> {
    let Some(keys) = order::sorted_keys(table)? else {
        out.error(&ReplyError::SCRIPT_UNORDERED);
        return Ok(());
    };
    if is_map {
        out.map(keys.len());
    } else {
        out.set(keys.len());
    }
    for key in &keys {
        match key {
            OrderedKey::Number(number) => out.integer(float::truncated(*number)),
            OrderedKey::Text(text) => out.bulk(text),
            OrderedKey::Boolean(value) => write(&Value::Boolean(*value), spoken, out, depth + 1)?,
        }
        if is_map {
            write(&table.raw_get(key)?, spoken, out, depth + 1)?;
        }
    }
    Ok(())
}

fn one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect()
}
