//! All keys of a server, read in bulk, without what differs between two runs: expiry times, the ids of stream entries, and
//! the order of hashes, sets and the members of JSON objects.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use meridian_testkit::{Client, Value};

/// How many of a stream's newest entries count. `MAXLEN ~` keeps more, depending on the ids; BullMQ asks for this many.
const STREAM_ENTRIES: &[u8] = b"10000";

/// The keys of the numbered database 0.
pub(super) struct Data(BTreeMap<Bytes, Content>);

struct Content {
    kind: String,
    expires: bool,
    elements: Vec<Value>,
}

impl Data {
    /// Reads through a client that speaks RESP3, in which scores are numbers. Nobody may write meanwhile.
    pub(super) fn read(client: &mut Client) -> Result<Data> {
        let mut data = Data(BTreeMap::new());
        let mut cursor = "0".to_owned();
        loop {
            let page = client.call(&["SCAN", &cursor, "COUNT", "1000"])?;
            let Some([next, Value::Array(keys)]) = page.as_array() else { bail!("SCAN: {page:?}") };
            let keys: Option<Vec<Bytes>> = keys.iter().map(|key| bulk(key).cloned()).collect();
            data.read_keys(client, &keys.context("a key that is no string")?)?;
            next.as_str().context("a cursor")?.clone_into(&mut cursor);
            if cursor == "0" {
                break;
            }
        }
        let size = client.call(&["DBSIZE"])?;
        ensure!(size == Value::Integer(data.0.len().try_into()?), "DBSIZE is {size:?}, not {}", data.0.len());
        Ok(data)
    }

    fn read_keys(&mut self, client: &mut Client, keys: &[Bytes]) -> Result<()> {
        let of_each = |command: &'static [u8]| keys.iter().map(|key| vec![command, key]).collect::<Vec<_>>();
        let kinds = client.pipeline(&of_each(b"TYPE"))?;
        let kinds = kinds.iter().map(|kind| kind.as_str().context("a type")).collect::<Result<Vec<_>>>()?;
        let expiries = client.pipeline(&of_each(b"TTL"))?;
        let reads = keys.iter().zip(&kinds).map(|(key, kind)| read_command(key, kind));
        let replies = client.pipeline(&reads.collect::<Result<Vec<_>>>()?)?;
        for (index, reply) in replies.into_iter().enumerate() {
            let kind = kinds[index];
            let expires = expiries[index].as_integer().context("a TTL")? >= 0;
            let content = Content { kind: kind.to_owned(), expires, elements: elements(kind, reply)? };
            self.0.insert(keys[index].clone(), content);
        }
        Ok(())
    }

    /// Leaves out the keys that begin like this.
    pub(super) fn without(mut self, prefix: &str) -> Data {
        self.0.retain(|key, _| !key.starts_with(prefix.as_bytes()));
        self
    }

    /// Fails with the first difference.
    pub(super) fn ensure_equals(&self, redis: &Data) -> Result<()> {
        let counts = format!("{} keys, and {} in Redis", self.0.len(), redis.0.len());
        for (key, wanted) in &redis.0 {
            let found = self.0.get(key).with_context(|| format!("{key:?} is missing: {counts}"))?;
            found.ensure_equals(wanted).with_context(|| format!("{key:?}"))?;
        }
        match self.0.keys().find(|key| !redis.0.contains_key(*key)) {
            Some(key) => bail!("{key:?} is not in Redis: {counts}"),
            None => Ok(()),
        }
    }
}

impl Content {
    fn ensure_equals(&self, redis: &Content) -> Result<()> {
        ensure!(self.kind == redis.kind, "a {}, and a {} in Redis", self.kind, redis.kind);
        ensure!(self.expires == redis.expires, "expires: {}, and in Redis: {}", self.expires, redis.expires);
        let [length, redis_length] = [self, redis].map(|content| content.elements.len());
        ensure!(length == redis_length, "{length} elements, and {redis_length} in Redis");
        for (index, (found, wanted)) in self.elements.iter().zip(&redis.elements).enumerate() {
            ensure!(is_same(found, wanted), "element {index} is {found:?}, and in Redis {wanted:?}");
        }
        Ok(())
    }
}

/// `cjson.encode` sorts an object's members, and in Redis leaves them in the order of a Lua table.
fn is_same(one: &Value, other: &Value) -> bool {
    let object =
        |text: &[u8]| serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(text).ok();
    match (one, other) {
        (Value::Array(ones), Value::Array(others)) => {
            ones.len() == others.len() && ones.iter().zip(others).all(|(one, other)| is_same(one, other))
        }
        (Value::Bulk(one), Value::Bulk(other)) if one != other => {
            object(one).is_some_and(|one| Some(one) == object(other))
        }
        _ => one == other,
    }
}

fn read_command<'k>(key: &'k [u8], kind: &str) -> Result<Vec<&'k [u8]>> {
    Ok(match kind {
        "string" => vec![b"GET", key],
        "hash" => vec![b"HGETALL", key],
        "list" => vec![b"LRANGE", key, b"0", b"-1"],
        "set" => vec![b"SMEMBERS", key],
        "zset" => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
        "stream" => vec![b"XREVRANGE", key, b"+", b"-", b"COUNT", STREAM_ENTRIES],
        other => bail!("{} has the type {other}", key.escape_ascii()),
    })
}

/// The elements in the reply to [`read_command`], in an order that is the same on every server.
fn elements(kind: &str, reply: Value) -> Result<Vec<Value>> {
    Ok(match reply {
        Value::Bulk(_) => vec![reply],
        Value::Array(entries) if kind == "stream" => {
            let fields = |entry: &Value| entry.as_array()?.get(1).cloned();
            entries.iter().map(fields).collect::<Option<_>>().context("a stream entry without fields")?
        }
        Value::Array(elements) => elements,
        Value::Map(mut pairs) => {
            pairs.sort_unstable_by(|(one, _), (other, _)| bulk(one).cmp(&bulk(other)));
            pairs.into_iter().map(|(field, value)| Value::Array(vec![field, value])).collect()
        }
        Value::Set(mut members) => {
            members.sort_unstable_by(|one, other| bulk(one).cmp(&bulk(other)));
            members
        }
        other => bail!("reading a {kind}: {other:?}"),
    })
}

fn bulk(value: &Value) -> Option<&Bytes> {
    if let Value::Bulk(bytes) = value { Some(bytes) } else { None }
}
