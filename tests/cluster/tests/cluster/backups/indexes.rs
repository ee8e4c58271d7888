//! Search indexes and Bloom filters come back from a backup and from the archive.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, Value, until};

use super::{
    backup,
    point_in_time::{connect, event, json_of, text},
};
use crate::WITHIN;

/// Creates an index with an alias and a document, and a filter that is serialized in pieces.
pub(crate) fn fill(client: &mut Client) -> Result<()> {
    for line in [
        "FT.CREATE books PREFIX 1 book: SCHEMA genre TAG",
        "FT.ALIASADD shelf books",
        "HSET book:1 genre poetry",
        "BF.INSERT seen CAPACITY 1000000 ITEMS one",
    ] {
        let reply = client.call(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
    }
    Ok(())
}

pub(crate) fn check(client: &mut Client) -> Result<()> {
    ensure!(
        client.call(&["BF.MEXISTS", "seen", "one", "two"])?
            == Value::Array(vec![Value::Integer(1), Value::Integer(0)])
    );
    finds_the_book(client, "shelf")
}

pub(crate) fn finds_the_book(client: &mut Client, index: &str) -> Result<()> {
    let found = client.call(&["FT.SEARCH", index, "@genre:{poetry}", "NOCONTENT"])?;
    ensure!(found.as_array().and_then(|found| found.get(1)?.as_str()) == Some("book:1"), "{found:?}");
    Ok(())
}

#[test]
fn indexes_and_filters_are_restored_from_a_backup_and_to_a_point_in_time() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let root = folder.path().to_str().context("a path")?;
    let [manual, archive] = ["manual", "archive"].map(|name| format!("{root}/{name}"));
    let dev = Dev::start(&["--nodes", "1"])?;
    dev.ask(&["db", "create", "shop"])?;
    let mut shop = connect(&dev, "shop")?;
    shop.call(&["SET", "early", "1"])?;
    backup(&dev, &["schedule", &archive, "--every", "24h", "--keep", "7d", "--archive", "7d"])?;
    until(WITHIN, "the first backup", || {
        json_of(&dev, &["status"]).is_ok_and(|status| status["databases"][1]["backup"].is_string())
    })?;
    fill(&mut shop)?;
    backup(&dev, &["create", &manual])?;
    shop.call(&["FLUSHALL"])?;

    backup(&dev, &["restore", &manual, "--db", "shop", "--as", "copy"])?;
    check(&mut connect(&dev, "copy")?)?;
    let flush = event(&dev, &archive, "shop", 0, |event| event["what"] == "flushall")?;
    backup(
        &dev,
        &["restore", &archive, "--db", "shop", "--before", text(&flush["event"])?, "--as", "before"],
    )?;
    check(&mut connect(&dev, "before")?)?;
    // The millisecond of an upload's last entry is complete only with the next upload.
    shop.call(&["SWAPDB", "1", "2"])?;
    event(&dev, &archive, "shop", 1, |event| event["what"] == "swapdb")?;
    backup(&dev, &["restore", &archive, "--db", "shop", "--at", "latest", "--as", "after"])?;
    ensure!(connect(&dev, "after")?.call(&["FT._LIST"])? == Value::Array(Vec::new()));
    Ok(())
}
