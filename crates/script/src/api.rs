//! Builds the `redis` table that scripts use: `redis.call`, `redis.log`, the reply helpers and the constants.

use std::rc::Rc;

use meridian_command::Protocol;
use meridian_topology::{Feature, Format};
use mlua::{Lua, MultiValue, Table, Value};

use crate::{
    call::{self, Gate, acl_check},
    log::LINE_BYTES,
    order, raise, work,
};

/// Levels of `redis.log`.
const LEVELS: [(&str, i64); 4] =
    [("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)];
/// Flags of `redis.set_repl`.
const REPLICATION: [(&str, i64); 5] =
    [("REPL_NONE", 0), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_AOF", 1), ("REPL_ALL", 3)];

/// The cost of one `redis.log` line, in instructions.
const LOG_INSTRUCTIONS: usize = 1000;

/// The Redis version that scripts see in a log entry of this format. Another value needs a new format, because every replica
/// must replay a script with the same one.
pub(crate) fn version(format: Format) -> &'static str {
    if format.has(Feature::ScriptServer) {
        "8.10.0"
    } else if format.has(Feature::ScriptVersion) {
        "8.8.0"
    } else {
        "7.4.0"
    }
}

/// Creates the `redis` table, for a result of [`version`].
pub(crate) fn table(lua: &Lua, gate: &Rc<Gate>, version: &str) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for (name, value) in LEVELS.into_iter().chain(REPLICATION) {
        table.raw_set(name, value)?;
    }
    table.raw_set("REDIS_VERSION", version)?;
    table.raw_set("REDIS_VERSION_NUM", version_number(version))?;
    table.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    table.raw_set("error_reply", lua.create_function(error_reply)?)?;
    table.raw_set("status_reply", lua.create_function(status_reply)?)?;
    let own = Rc::clone(gate);
    table.raw_set("log", lua.create_function(move |lua, args| log(lua, &own, &args))?)?;
    table.raw_set("set_repl", lua.create_function(set_repl)?)?;
    // A no-op: every replica executes the script, so there is no replication mode to choose.
    table.raw_set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    table.raw_set("breakpoint", lua.create_function(|_, ()| Ok(false))?)?;
    table.raw_set("debug", lua.create_function(|_, _: MultiValue| Ok(()))?)?;
    for (name, protected) in [("call", false), ("pcall", true)] {
        table.raw_set(name, call::function(lua, gate, protected)?)?;
    }
    let own = Rc::clone(gate);
    table.raw_set("setresp", lua.create_function(move |lua, args| setresp(lua, &own, &args))?)?;
    let own = Rc::clone(gate);
    let acl = move |_: &Lua, args: MultiValue| acl_check(&own, &args).map_err(raise::table);
    table.raw_set("acl_check_cmd", lua.create_function(acl)?)?;
    Ok(table)
}

/// Encodes the version `1.2.3` as 0x010203.
fn version_number(version: &str) -> i64 {
    version
        .split('.')
        .fold(0, |number, part| number << 8 | part.parse::<i64>().expect("the version has numbers"))
}

fn setresp(lua: &Lua, gate: &Gate, args: &MultiValue) -> mlua::Result<()> {
    if args.len() != 1 {
        return Err(raise::table("ERR redis.setresp() requires one argument."));
    }
    let version = args.front().cloned().map(|version| lua.coerce_integer(version)).transpose()?;
    let protocol = match version.flatten() {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        _ => return Err(raise::table("ERR RESP version must be 2 or 3.")),
    };
    gate.protocol.set(protocol);
    Ok(())
}

fn sha1hex(_: &Lua, args: MultiValue) -> mlua::Result<String> {
    match (args.len(), args.front()) {
        (1, Some(Value::String(text))) => {
            let text = text.as_bytes();
            work::add(100 + text.len() / 4);
            Ok(crate::sha1_hex(&text))
        }
        (1, Some(value)) => match order::number(value) {
            Some(number) => Ok(crate::sha1_hex(crate::float::general(number, 14).as_bytes())),
            None => Ok(crate::sha1_hex(b"")),
        },
        _ => Err(raise::table("ERR wrong number of arguments")),
    }
}

/// The only argument, if it is a string.
fn only_text(args: &MultiValue) -> Option<mlua::String> {
    match (args.len(), args.front()) {
        (1, Some(Value::String(text))) => Some(text.clone()),
        _ => None,
    }
}

const BAD_SINGLE: &str = "ERR wrong number or type of arguments";

fn error_reply(lua: &Lua, args: MultiValue) -> mlua::Result<Value> {
    let Some(text) = only_text(&args) else {
        return raise::error_table(lua, lua.create_string(BAD_SINGLE)?);
    };
    let text = text.as_bytes();
    work::add(work::VALUE + text.len() / 32);
    let line = text.strip_prefix(b"-").unwrap_or(&text);
    let end = line.len() - line.iter().rev().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
    let line = &line[..end];
    let whole = if line.contains(&b' ') { line.to_vec() } else { [b"ERR ", line].concat() };
    let table = lua.create_table()?;
    table.raw_set("err", lua.create_string(whole)?)?;
    Ok(Value::Table(table))
}

fn status_reply(lua: &Lua, args: MultiValue) -> mlua::Result<Value> {
    let Some(text) = only_text(&args) else {
        return raise::error_table(lua, lua.create_string(BAD_SINGLE)?);
    };
    work::add(4 * work::VALUE);
    let table = lua.create_table()?;
    table.raw_set("ok", text)?;
    Ok(Value::Table(table))
}

fn log(lua: &Lua, gate: &Gate, args: &MultiValue) -> mlua::Result<()> {
    if args.len() < 2 {
        return Err(raise::table("ERR redis.log() requires two arguments or more."));
    }
    let Some(level) = args.front().and_then(order::number) else {
        return Err(raise::table("ERR First argument must be a number (log level)."));
    };
    if !(0.0..=3.0).contains(&level) {
        return Err(raise::table("ERR Invalid log level."));
    }
    let mut line = Vec::new();
    for value in args.iter().skip(1) {
        if let Some(text) = lua.coerce_string(value.clone())? {
            let text = text.as_bytes();
            work::add(text.len());
            if !line.is_empty() {
                line.push(b' ');
            }
            // Keeps one byte more than is logged, so that the log can mark the line as truncated.
            line.extend(text.iter().take((LINE_BYTES + 1).saturating_sub(line.len())));
        }
    }
    work::add(LOG_INSTRUCTIONS);
    if let Some(log) = &*gate.log.borrow() {
        log.write(level as u8, &line);
    }
    Ok(())
}

fn set_repl(lua: &Lua, args: MultiValue) -> mlua::Result<()> {
    if args.len() != 1 {
        return Err(raise::table("ERR redis.set_repl() requires one argument."));
    }
    let flags = lua.coerce_number(args.front().cloned().unwrap_or(Value::Nil))?.unwrap_or_default();
    if flags as i64 & !3 != 0 {
        return Err(raise::table(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(())
}
