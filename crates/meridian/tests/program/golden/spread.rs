//! The features of format 6: transactions over shards, the durability `memory`, search indexes and Bloom filters.

use std::fmt::Write as _;

use anyhow::Result;
use meridian_testkit::{Dev, login};

const WRITES: [&str; 7] = [
    "ACL SETUSER spread on >secret ~* +@all",
    "FT.CREATE books PREFIX 1 book: SCHEMA text TEXT v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
    "FT.ALIASADD shelf books",
    "MSET a 1 b 2",
    "EVAL redis.call('HSET','book:{a}','text','running','v','ab');redis.call('INCR','b') 1 a",
    "COPY book:{a} book:{b}",
    "BF.MADD seen one two",
];
const READS: [&str; 4] =
    ["MGET a b", "FT.SEARCH shelf run LIMIT 0 0", "HGETALL book:{b}", "BF.MEXISTS seen two three"];

pub(super) fn fill(dev: &Dev) -> Result<()> {
    dev.ask(&["db", "create", "spread", "--spread", "auto:2-4", "--durability", "memory"])?;
    let (name, password) = login(&dev.ask(&["db", "env", "spread", "--host", "redis://localhost:6379"])?)?;
    let mut client = dev.client()?;
    client.call(&["AUTH", &name, &password])?;
    Ok(WRITES.iter().try_for_each(|line| client.call(&line.split(' ').collect::<Vec<_>>()).map(drop))?)
}

/// Empty for an earlier format.
pub(super) fn contents(dev: &Dev) -> Result<String> {
    let mut text = String::new();
    let mut client = dev.client()?;
    if client.call(&["AUTH", "spread", "secret"]).is_ok() {
        for line in READS {
            writeln!(text, "{line}: {:?}", client.call(&line.split(' ').collect::<Vec<_>>())?)?;
        }
        let shown: serde_json::Value = serde_json::from_str(&dev.ask(&["db", "show", "spread", "--json"])?)?;
        writeln!(text, "{}", shown["placement"]["durability"])?;
    }
    Ok(text)
}
