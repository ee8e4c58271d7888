//! Databases live where they are told, and move with all that they hold when that changes.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, Value, until};

use crate::{WITHIN, databases::login};

/// The line of `db explain` on the one shard of a database.
fn shard(dev: &Dev, name: &str) -> Result<String> {
    let text = dev.ask(&["db", "explain", name])?;
    let mut lines = text.lines().skip_while(|line| !line.starts_with("SHARD")).skip(1);
    Ok(lines.next().with_context(|| format!("no shard in {text}"))?.to_owned())
}

/// How often a region is named there: by the leader too.
fn count(line: &str, region: &str) -> usize {
    line.matches(&format!("({region}/")).count()
}

fn user(dev: &Dev, database: &str) -> Result<Client> {
    let (name, password) = login(&dev.ask(&["db", "env", database])?)?;
    let mut client = dev.client()?;
    client.call(&["AUTH", &name, &password])?;
    Ok(client)
}

#[test]
fn a_database_follows_its_placement_and_moves_when_that_changes() -> Result<()> {
    let dev = Dev::start(&["--regions", "fra,iad,sin", "--nodes", "9"])?;
    let unknown = dev.ask(&["db", "create", "shop", "--home", "mars"]);
    ensure!(unknown.is_err_and(|error| error.to_string().contains("only in fra, iad, sin")));
    dev.client()?.call(&["CONFIG", "SET", "set-max-intset-entries", "77"])?;
    let create = ["db", "create", "shop", "--home", "fra", "--read-regions", "iad"];
    let shown = dev.ask(&[&create[..], &["--dry-run"]].concat())?;
    ensure!(shown.contains("home fra") && !dev.ask(&["db", "list"])?.contains("shop"), "{shown}");
    dev.ask(&create)?;
    let line = shard(&dev, "shop")?;
    ensure!(count(&line, "fra") == 4 && count(&line, "iad") == 1 && count(&line, "sin") == 0, "{line}");

    // Another with the same wish shares its shard, and stays there when this one moves.
    let same = ["db", "create", "shop2", "--home", "fra", "--read-regions", "iad"];
    dev.ask(&same)?;
    let number = |line: &str| line.split_whitespace().next().map(str::to_owned);
    ensure!(number(&shard(&dev, "shop2")?) == number(&line));
    // It has the settings of the cluster, those from before too.
    let mut client = user(&dev, "shop")?;
    until(WITHIN, "the settings", || {
        let limit = client.call(&["CONFIG", "GET", "set-max-intset-entries"]);
        limit.is_ok_and(|limit| limit.as_array().and_then(|pair| pair.get(1)?.as_str()) == Some("77"))
    })?;
    for number in 0..200 {
        client.call(&["SET", &format!("key:{number}"), &number.to_string()])?;
    }
    dev.ask(&["db", "alter", "shop", "--home", "sin", "--survive", "region"])?;
    ensure!(number(&shard(&dev, "shop2")?) == number(&line), "the other one stays");
    let line = shard(&dev, "shop")?;
    ensure!(count(&line, "sin") == 3 && count(&line, "fra") + count(&line, "iad") == 3, "{line}");
    for number in 0..200 {
        let value = client.call(&["GET", &format!("key:{number}")])?;
        ensure!(value == Value::Bulk(number.to_string().into()), "key {number}: {value:?}");
    }
    // Its shard goes with it.
    let shards = || dev.ask(&["status", "--json"]).map(|text| text.matches("\"copies_wanted\"").count());
    let before = shards()?;
    dev.ask(&["db", "drop", "shop", "--yes"])?;
    until(WITHIN, "its shard to be gone", || shards().is_ok_and(|now| now + 1 == before))
}
