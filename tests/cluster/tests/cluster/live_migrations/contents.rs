//! Reads everything that a server holds with ordinary commands, and so compares two servers independently of `migrate`.

use std::{collections::BTreeMap, net::SocketAddr};

use anyhow::{Context, Result, bail};
use meridian_testkit::{Client, Value};

use super::rig::application;

/// One of everything, small and beyond one page, with a prefix before each name. Newer servers also get their own features.
const FILL: &str = r"
local p = ARGV[1]
for i = 1, 20 do redis.call('SET', p .. 'text:' .. i, string.rep('long text ', i)) end
redis.call('SET', p .. 'soon', 'x', 'EX', 5000)
redis.call('PFADD', p .. 'visitors', 'a', 'b')
for _, count in ipairs({3, 1100}) do
  for i = 1, count do
    redis.call('RPUSH', p .. 'list:' .. count, 'e' .. i)
    redis.call('SADD', p .. 'set:' .. count, i)
    redis.call('ZADD', p .. 'scores:' .. count, i / 3, 'm' .. i)
    redis.call('HSET', p .. 'hash:' .. count, 'f' .. i, i)
    redis.call('XADD', p .. 'stream:' .. count, i .. '-1', 'f', i)
  end
end
redis.call('XGROUP', 'CREATE', p .. 'stream:3', 'group', '0')
redis.call('XREADGROUP', 'GROUP', 'group', 'me', 'COUNT', 2, 'STREAMS', p .. 'stream:3', '>')
redis.pcall('HEXPIRE', p .. 'hash:3', 5000, 'FIELDS', 1, 'f1')
redis.pcall('ARSET', p .. 'array', 7, 'seven')
";

/// Adds the keys of [`FILL`]. In a Redis Cluster, `prefix` must be a hash tag of this master.
pub(super) fn fill(client: &mut Client, prefix: &str) -> Result<()> {
    Ok(client.call(&["EVAL", FILL, "0", prefix]).map(drop)?)
}

/// The value and expiry of each key, by numbered database and name.
pub(super) type Contents = BTreeMap<(u8, String), Vec<String>>;

/// The keys of these servers together, without the bookkeeping of the way back.
pub(super) fn read(servers: &[SocketAddr]) -> Result<Contents> {
    let mut contents = Contents::new();
    for server in servers {
        let mut client = application(*server)?;
        // A Redis Cluster has only the first.
        for db in [0, 4] {
            if client.call(&["SELECT", &db.to_string()]).is_err() {
                break;
            }
            let keys = client.call(&["KEYS", "*"])?;
            for key in keys.as_array().context("keys")?.iter().filter_map(Value::as_str) {
                if !key.starts_with("meridian:way-back:") {
                    contents.insert((db, key.to_owned()), value(&mut client, key)?);
                }
            }
        }
    }
    Ok(contents)
}

/// The first key in which the contents differ.
pub(super) fn difference(source: &Contents, meridian: &Contents) -> Option<String> {
    let key = source.keys().chain(meridian.keys()).find(|key| source.get(key) != meridian.get(key))?;
    let (Some(one), Some(other)) = (source.get(key), meridian.get(key)) else {
        return Some(format!("{key:?}: the source has it: {}", source.contains_key(key)));
    };
    let at = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    Some(format!("{key:?}, part {at}: the source has {:?}, meridian {:?}", one.get(at), other.get(at)))
}

fn value(client: &mut Client, key: &str) -> Result<Vec<String>> {
    let mut parts = |words: &[&str]| -> Result<Vec<String>> {
        let reply = client.call(words)?;
        Ok(reply.as_array().unwrap_or(std::slice::from_ref(&reply)).iter().map(text).collect())
    };
    let head = [parts(&["TYPE", key])?, parts(&["PEXPIRETIME", key])?].concat();
    let sorted = |mut parts: Vec<String>| {
        parts.sort();
        parts
    };
    let value = match head[0].as_str() {
        "none" => Vec::new(),
        "string" if key.ends_with("visitors") => parts(&["PFCOUNT", key])?,
        "string" => parts(&["GET", key])?,
        "list" => parts(&["LRANGE", key, "0", "-1"])?,
        "set" => sorted(parts(&["SMEMBERS", key])?),
        // Servers print scores with different digits.
        "zset" => parts(&["ZRANGE", key, "0", "-1", "WITHSCORES"])?
            .into_iter()
            .map(|part| part.parse::<f64>().map_or(part, |score| score.to_string()))
            .collect(),
        "hash" => {
            let expiry = parts(&["HPEXPIRETIME", key, "FIELDS", "1", "f1"]).unwrap_or_default();
            let pairs = sorted(parts(&["HGETALL", key])?.chunks(2).map(|pair| pair.join("=")).collect());
            pairs.into_iter().chain(expiry.into_iter().filter(|at| !at.starts_with('-'))).collect()
        }
        "array" => parts(&["ARSCAN", key, "0", "100"])?,
        "stream" => [parts(&["XRANGE", key, "-", "+"])?, groups(client, key)?].concat(),
        other => bail!("{key} is a {other}"),
    };
    Ok([head, value].concat())
}

/// The state of a stream's groups, and their pending entries without idle times.
fn groups(client: &mut Client, key: &str) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for group in client.call(&["XINFO", "GROUPS", key])?.as_array().context("groups")? {
        let fields: Vec<String> = group.as_array().context("a group")?.iter().map(text).collect();
        let pending = client.call(&["XPENDING", key, &fields[1], "-", "+", "100000"])?;
        // The name, the consumers, the pending entries and the last id.
        lines.push(fields[..8].join(" "));
        for entry in pending.as_array().context("pending entries")? {
            let [id, consumer, _, deliveries] = entry.as_array().context("an entry")? else {
                bail!("{entry:?}")
            };
            lines.push([id, consumer, deliveries].map(text).join(" "));
        }
    }
    Ok(lines)
}

/// The number of entries that the first group of a stream has read.
pub(super) fn entries_read(client: &mut Client, key: &str) -> Result<Option<i64>> {
    let groups = client.call(&["XINFO", "GROUPS", key])?;
    Ok(groups
        .as_array()
        .and_then(|groups| groups.first()?.as_array()?.get(9))
        .context("no group")?
        .as_integer())
}

fn text(value: &Value) -> String {
    match value {
        Value::Integer(number) => number.to_string(),
        other => other.as_str().map_or_else(|| format!("{other:?}"), str::to_owned),
    }
}
