//! Restores into memory limits: a restore gets all its keys and evicts none, or is refused before it writes.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, until};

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
fn a_copy_that_does_not_fit_beside_a_cache_is_refused_and_leaves_nothing() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop --memory 8mb")?;
    fill(&mut client(&dev, "shop")?, "key")?;
    done(run(&dev, &format!("create {place}"))?)?;
    dev.client()?.call(&words("CONFIG SET maxmemory 8mb maxmemory-policy allkeys-random"))?;
    fill(&mut dev.client()?, "cached")?;
    let before = count(&mut dev.client()?)?;
    let said = refused(&run(&dev, &format!("restore {place} --db shop --as copy"))?, 1)?;
    ensure!(said.contains("`maxmemory` is 8388608") && said.contains("nothing was restored"), "{said}");
    ensure!(ask(&dev, "db show copy").is_err());
    ensure!(count(&mut dev.client()?)? == before && count(&mut client(&dev, "shop")?)? == KEYS);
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
fn a_smaller_cluster_takes_the_keys_once_it_has_the_memory_and_reports_its_missing_shards() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let wide = Dev::start(&["--nodes", "1", "--shards", "2"])?;
    fill(&mut wide.client()?, "key")?;
    done(run(&wide, &format!("create {place}"))?)?;
    let small = Dev::start(&["--nodes", "1"])?;
    small.client()?.call(&words("CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru"))?;
    for options in ["", " --unchecked"] {
        let said = refused(&run(&small, &format!("restore {place}{options}"))?, 1)?;
        ensure!(said.contains("`maxmemory` is 1048576"), "{options}: {said}");
    }
    small.client()?.call(&words("CONFIG SET maxmemory 8mb"))?;
    let notes = refused(&run(&small, &format!("restore {place}"))?, 0)?;
    ensure!(notes.contains("its 2 shards") && count(&mut small.client()?)? == KEYS, "{notes}");
    Ok(())
}

#[test]
fn a_restore_into_an_open_cache_counts_only_its_growth_and_evicts_no_newer_key() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create cache --memory 4mb --eviction allkeys-lru")?;
    let mut cache = client(&dev, "cache")?;
    fill(&mut cache, "old")?;
    done(run(&dev, &format!("create {place}"))?)?;
    let restore = |how: &str| run(&dev, &format!("restore {place} --db cache {how}"));
    done(restore("--replace")?)?;
    ensure!(count(&mut cache)? == KEYS);
    cache.call(&["FLUSHALL"])?;
    fill(&mut cache, "new")?;
    for how in ["--replace", "--missing"] {
        let said = refused(&restore(how)?, 1)?;
        ensure!(said.contains("limited to 4194304") && count(&mut cache)? == KEYS, "{how}: {said}");
    }
    Ok(())
}

#[test]
fn a_rewind_above_maxmemory_is_refused_under_any_policy() -> Result<()> {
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
        let output = run(&dev, &format!("restore {place} --db {name} --rewind --yes"))?;
        ensure!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("maxmemory"),
            "{output:?}"
        );
        ensure!(count(&mut database)? == 1, "{name}");
    }
    Ok(())
}

#[test]
fn a_large_key_needs_room_beside_the_one_that_it_replaces_and_leaves_no_pieces() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop --memory 5mb")?;
    let mut shop = client(&dev, "shop")?;
    (0..KEYS).try_for_each(|_| shop.call(&["RPUSH", "large", &value()]).map(drop))?;
    done(run(&dev, &format!("create {place}"))?)?;
    for (options, complaint) in [("", "nothing was restored"), (" --unchecked", "OOM")] {
        let said = refused(&run(&dev, &format!("restore {place} --db shop --replace{options}"))?, 1)?;
        ensure!(said.contains(complaint) && count(&mut shop)? == 1, "{options}: {said}");
    }
    Ok(())
}
