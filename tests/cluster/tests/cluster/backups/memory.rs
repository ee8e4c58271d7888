//! Restores into memory limits: a new database gets all its keys, and evicted keys are reported.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, until};
use serde_json::Value as Json;

use super::{
    done, refused,
    restore::{ask, connect, credentials, run, words},
};
use crate::WITHIN;

/// About 3 MB in all.
const KEYS: i64 = 300;

fn value() -> String {
    "x".repeat(10_000)
}

fn fill(client: &mut Client, prefix: &str) -> Result<()> {
    for index in 0..KEYS {
        client.call(&["SET", &format!("{prefix}{index}"), &value()])?;
    }
    Ok(())
}

fn client(dev: &Dev, database: &str) -> Result<Client> {
    connect(dev, &credentials(dev, database)?)
}

fn count(client: &mut Client) -> Result<i64> {
    client.call(&["DBSIZE"])?.as_integer().context("no number")
}

#[test]
fn a_database_over_its_quota_is_restored_whole_and_keeps_the_quota() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop")?;
    fill(&mut client(&dev, "shop")?, "key")?;
    ask(&dev, "db alter shop --memory 1mb")?;
    done(run(&dev, &format!("create {place}"))?)?;
    let notes = refused(&run(&dev, &format!("restore {place} --db shop --as copy"))?, 0)?;
    ensure!(notes.contains("its next write gets OOM"), "{notes}");
    let mut copy = client(&dev, "copy")?;
    ensure!(count(&mut copy)? == KEYS);
    let refused = copy.call(&["SET", "more", "value"]);
    ensure!(refused.as_ref().is_err_and(|error| format!("{error:#}").contains("OOM")), "{refused:?}");
    Ok(())
}

#[test]
fn a_full_cache_makes_room_for_a_database_with_a_quota() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop --memory 8mb")?;
    fill(&mut client(&dev, "shop")?, "key")?;
    done(run(&dev, &format!("create {place}"))?)?;
    dev.client()?.call(&words("CONFIG SET maxmemory 8mb maxmemory-policy allkeys-random"))?;
    ["first", "second"].into_iter().try_for_each(|prefix| fill(&mut dev.client()?, prefix))?;
    let notes = refused(&run(&dev, &format!("restore {place} --db shop --as copy"))?, 0)?;
    ensure!(notes.contains("near `maxmemory`"), "{notes}");
    ensure!(count(&mut client(&dev, "copy")?)? == KEYS);
    Ok(())
}

#[test]
fn a_quota_that_was_divided_by_size_still_is_after_a_restore() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop --spread auto:2-4")?;
    fill(&mut client(&dev, "shop")?, "{tag}")?;
    // On one shard, the keys exceed half of the quota.
    ask(&dev, "db alter shop --total-memory 4mb")?;
    ask(&dev, "db alter shop --spread 2")?;
    done(run(&dev, &format!("create {place}"))?)?;
    let said = done(run(&dev, &format!("restore {place} --db shop --as copy"))?)?;
    ensure!(said.contains("quota_by_size=true"), "{said}");
    let mut copy = client(&dev, "copy")?;
    ensure!(count(&mut copy)? == KEYS);
    until(WITHIN, "room on the large shard", || copy.call(&["SET", "{tag}more", "value"]).is_ok())
}

#[test]
fn evicted_keys_and_missing_shards_are_reported() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let wide = Dev::start(&["--nodes", "1", "--shards", "2"])?;
    fill(&mut wide.client()?, "key")?;
    done(run(&wide, &format!("create {place}"))?)?;
    let small = Dev::start(&["--nodes", "1"])?;
    small.client()?.call(&words("CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru"))?;
    let output = run(&small, &format!("restore {place} --json"))?;
    let notes = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(notes.contains("its 2 shards") && notes.contains("keys were evicted"), "{notes}");
    let restored: Json = serde_json::from_str(&done(output)?)?;
    let evicted = restored["databases"][0]["evicted"].as_i64().context("no count")?;
    ensure!(evicted > 0 && evicted + count(&mut small.client()?)? == KEYS, "{restored}");
    Ok(())
}

#[test]
fn evictions_from_an_open_database_are_counted_although_it_has_other_keys() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create cache --memory 4mb --eviction allkeys-lru")?;
    let mut cache = client(&dev, "cache")?;
    fill(&mut cache, "old")?;
    done(run(&dev, &format!("create {place}"))?)?;
    let restore = || -> Result<i64> {
        let output = done(run(&dev, &format!("restore {place} --db cache --replace --json"))?)?;
        serde_json::from_str::<Json>(&output)?["databases"][0]["evicted"].as_i64().context(output)
    };
    ensure!(restore()? == 0);
    cache.call(&["FLUSHALL"])?;
    // These evictions precede the restore, and the deletions end them.
    ["new", "newer"].into_iter().try_for_each(|prefix| fill(&mut cache, prefix))?;
    (0..10).try_for_each(|index| cache.call(&["DEL", &format!("newer{}", KEYS - 1 - index)]).map(drop))?;
    let before = count(&mut cache)?;
    let evicted = restore()?;
    let lost = before + KEYS - count(&mut cache)?;
    ensure!(evicted > 0 && evicted == lost, "{evicted} reported, {lost} lost");
    Ok(())
}

#[test]
fn a_rewind_is_refused_if_maxmemory_cannot_evict_the_keys_that_exceed_it() -> Result<()> {
    // `maxmemory` spares a database with a quota, and the quota of `default` evicts nothing.
    for (name, setup, policy) in [
        ("shop", "db create shop --memory 8mb", "allkeys-lru"),
        ("default", "db alter default --memory 1mb --eviction allkeys-lru", "noeviction"),
    ] {
        let folder = tempfile::tempdir()?;
        let place = folder.path().display();
        let dev = Dev::start(&["--nodes", "1"])?;
        ask(&dev, setup)?;
        let mut database = if name == "default" { dev.client()? } else { client(&dev, name)? };
        fill(&mut database, "key")?;
        done(run(&dev, &format!("create {place}"))?)?;
        database.call(&["FLUSHALL"])?;
        database.call(&["SET", "newer", "value"])?;
        dev.client()?.call(&["CONFIG", "SET", "maxmemory", "2mb", "maxmemory-policy", policy])?;
        let output = run(&dev, &format!("restore {place} --db {name} --rewind"))?;
        ensure!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("maxmemory"),
            "{output:?}"
        );
        ensure!(count(&mut database)? == 1, "{name}");
    }
    Ok(())
}
