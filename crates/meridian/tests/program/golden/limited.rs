//! The features of format 7: settings of the cluster, the work quota, a stopped script in the log, and options of an index.

use std::fmt::Write as _;

use anyhow::{Result, ensure};
use meridian_testkit::{Dev, login};

const WRITES: [&str; 5] = [
    "ACL SETUSER limited on >secret ~* +@all",
    "FT.CREATE notes PREFIX 1 note: LANGUAGE greek SCORE_FIELD rank SCHEMA text TEXT",
    "WATCH note:1",
    "HSET note:1 text one—two rank 0.5",
    "SET counter 1",
];
const ENDLESS: &str = "while true do redis.call('INCR', KEYS[1]) end";
const READS: [&str; 2] = ["GET counter", "FT.SEARCH notes two NOCONTENT WITHSCORES"];

pub(super) fn fill(dev: &Dev) -> Result<()> {
    dev.ask(&["config", "set", "replace_after", "20m"])?;
    dev.ask(&["db", "create", "limited", "--max-work", "1000000"])?;
    let (name, password) = login(&dev.ask(&["db", "env", "limited", "--host", "redis://localhost:6379"])?)?;
    let mut client = dev.client()?;
    client.call(&["AUTH", &name, &password])?;
    WRITES.iter().try_for_each(|line| client.call(&line.split(' ').collect::<Vec<_>>()).map(drop))?;
    ensure!(client.call(&["EVAL", ENDLESS, "1", "counter"]).is_err(), "the quota stops the script");
    Ok(())
}

/// Empty for an earlier format.
pub(super) fn contents(dev: &Dev) -> Result<String> {
    let mut text = String::new();
    let mut client = dev.client()?;
    if client.call(&["AUTH", "limited", "secret"]).is_ok() {
        for line in READS {
            writeln!(text, "{line}: {:?}", client.call(&line.split(' ').collect::<Vec<_>>())?)?;
        }
        let shown: serde_json::Value = serde_json::from_str(&dev.ask(&["db", "show", "limited", "--json"])?)?;
        let setting = dev.ask(&["config", "get", "replace_after"])?;
        writeln!(text, "{} {}", shown["limits"]["max_work"], setting.trim_end())?;
    }
    Ok(text)
}
