//! One value of every kind, and what a server holds as text: for comparing servers, and what one holds before and after.

use std::fmt::Write as _;

use anyhow::{Context, Result, bail, ensure};
use sha2::{Digest as _, Sha256};

use crate::{Client, Value};

/// The year 2100.
const LATER: &str = "4102444800";
/// Numbered databases that are used.
const DATABASES: [&str; 2] = ["0", "3"];

const LIBRARY: &str = "#!lua name=lib\n\
    redis.register_function('hello', function(keys, args) return 'hi ' .. args[1] end)";

/// Fills an empty server, whose keys may live on several shards.
///
/// # Errors
/// If a command fails.
pub fn fill(client: &mut Client) -> Result<()> {
    fill_with_string(client, 300_000)
}

/// The same, with a largest string of this many bytes.
///
/// # Errors
/// If a command fails.
pub fn fill_with_string(client: &mut Client, bytes: usize) -> Result<()> {
    let big = "x".repeat(bytes);
    let calls: &[&[&str]] = &[
        &["SET", "s:plain", "hello"],
        &["SET", "s:int", "12345"],
        &["SET", "s:float", "3.25"],
        &["SETBIT", "s:bits", "1000", "1"],
        &["SET", "s:ttl", "later", "EXAT", LATER],
        &["SET", "s:big", &big],
        &["SET", "s:binary", "\0\u{1}\r\n\u{7f}"],
        &["HSET", "h:small", "a", "1", "b", "2", "c", "3"],
        &["HEXPIREAT", "h:small", LATER, "FIELDS", "1", "b"],
        &["RPUSH", "l:small", "a", "b", "c"],
        &["SADD", "set:int", "1", "2", "3", "40000000000"],
        &["SADD", "set:text", "x", "y", "z"],
        &["ZADD", "z:small", "1", "a", "2.5", "b", "-inf", "low", "+inf", "high"],
        &["GEOADD", "geo", "13.361389", "38.115556", "Palermo", "15.087269", "37.502669", "Catania"],
        &["JSON.SET", "j", "$", r#"{"list":[1,2.5,12345678901234567890,null,true],"deep":{"a":[{}]}}"#],
        &["FUNCTION", "LOAD", LIBRARY],
        &["SCRIPT", "LOAD", "return ARGV[1]"],
        &["ACL", "SETUSER", "reader", "on", ">pa ss", "~s:*", "%R~h:*", "&news", "+@read", "-@dangerous"],
        &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"],
        &["CONFIG", "SET", "hash-max-listpack-entries", "100"],
    ];
    for call in calls {
        client.call(call).with_context(|| format!("{} {}", call[0], call[1]))?;
    }
    let mut many = Vec::new();
    for n in 1..=600 {
        many.push(format!("HSET h:large f{n} v{n}"));
        many.push(format!("RPUSH l:large element-number-{n}-with-some-length-to-it"));
        many.push(format!("SADD set:large m{n}"));
        many.push(format!("ZADD z:large {n}.5 m{n}"));
        many.push(format!("PFADD hll e{n}"));
        many.push(format!("XADD st {n}-1 field value{n} n {n}"));
    }
    many.extend(
        [
            "XGROUP CREATE st g1 0",
            "XREADGROUP GROUP g1 alice COUNT 10 STREAMS st >",
            "XACK st g1 1-1 2-1",
            "XDEL st 5-1",
            "SELECT 3",
            "SET other:db three",
            "SELECT 0",
        ]
        .map(str::to_owned),
    );
    let many: Vec<Vec<&str>> = many.iter().map(|line| line.split(' ').collect()).collect();
    for (call, reply) in many.iter().zip(client.pipeline(&many)?) {
        ensure!(!matches!(reply, Value::Error(_)), "{call:?}: {reply:?}");
    }
    Ok(())
}

/// What a server holds, but for keys that begin with `but`: a line for every key with its type, its expiry and a hash of its
/// content, then functions, users and settings.
///
/// # Errors
/// If a command fails, or a key has an unknown type.
pub fn contents(client: &mut Client, but: Option<&str>) -> Result<String> {
    // Leaves its result in the value.
    client.call(&["PFCOUNT", "hll"])?;
    let mut text = String::new();
    for database in DATABASES {
        client.call(&["SELECT", database])?;
        let Value::Array(keys) = client.call(&["KEYS", "*"])? else { bail!("KEYS answers an array") };
        let mut keys: Vec<&str> = keys.iter().filter_map(Value::as_str).collect();
        keys.retain(|key| but.is_none_or(|but| !key.starts_with(but)));
        keys.sort_unstable();
        for key in keys {
            let kind = client.call(&["TYPE", key])?;
            let kind = kind.as_str().unwrap_or_default();
            let expiry = client.call(&["EXPIRETIME", key])?.as_integer().unwrap_or_default();
            let content = content(client, kind, key).with_context(|| format!("{kind} {key}"))?;
            writeln!(text, "{database} {key} {kind} {expiry} {content}")?;
        }
    }
    client.call(&["SELECT", "0"])?;
    for call in [
        &["FCALL", "hello", "0", "you"][..],
        &["CONFIG", "GET", "maxmemory-policy"],
        &["CONFIG", "GET", "hash-max-listpack-entries"],
    ] {
        writeln!(text, "{}", plain(&client.call(call)?))?;
    }
    let users = client.call(&["ACL", "LIST"])?;
    let mut users: Vec<String> =
        users.as_array().context("ACL LIST answers an array")?.iter().map(plain).collect();
    users.sort_unstable();
    Ok(text + &users.join("\n") + "\n")
}

/// The hash of all that a key holds.
fn content(client: &mut Client, kind: &str, key: &str) -> Result<String> {
    let calls: &[&[&str]] = match kind {
        "string" => &[&["GET", key]],
        "hash" => &[&["HGETALL", key], &["HEXPIRETIME", key, "FIELDS", "1", "b"]],
        "list" => &[&["LRANGE", key, "0", "-1"]],
        "set" => &[&["SMEMBERS", key]],
        "zset" => &[&["ZRANGE", key, "0", "-1", "WITHSCORES"]],
        "stream" => &[&["XRANGE", key, "-", "+"], &["XINFO", "GROUPS", key], &["XPENDING", key, "g1"]],
        "MBbloom--" => &[&["BF.INFO", key], &["BF.SCANDUMP", key, "1"]],
        "ReJSON-RL" => &[&["JSON.GET", key]],
        other => bail!("a key of type {other}"),
    };
    let mut hash = Sha256::new();
    for call in calls {
        let mut parts = match client.call(call)? {
            // In the order of the slot's table, which is another in every cluster.
            Value::Array(all) if call[0] == "HGETALL" => {
                all.chunks(2).map(|pair| pair.iter().map(plain).collect::<Vec<_>>().join("=")).collect()
            }
            Value::Array(all) => all.iter().map(plain).collect(),
            other => vec![plain(&other)],
        };
        if matches!(kind, "hash" | "set") {
            parts.sort_unstable();
        }
        for part in parts.iter() {
            hash.update(part);
        }
    }
    Ok(hash.finalize().iter().take(8).map(|byte| format!("{byte:02x}")).collect())
}

fn plain(value: &Value) -> String {
    match value {
        Value::Simple(bytes) | Value::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Value::Integer(number) => number.to_string(),
        Value::Null => "(none)".to_owned(),
        Value::Array(parts) => format!("[{}]", parts.iter().map(plain).collect::<Vec<_>>().join(" ")),
        other => format!("{other:?}"),
    }
}
