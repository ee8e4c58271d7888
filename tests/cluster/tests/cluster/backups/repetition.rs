//! A restore that follows an interrupted one: what it leaves alone, and what it takes from which source.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use meridian_admin::ClusterClient;
use meridian_rt::net::{Dialer, Pool};
use meridian_testkit::{Dev, Value, until, within};
use tokio::runtime::Runtime;

use super::{
    command, done, refused,
    restore::{ask, await_archive, await_backups, connect, credentials, json_of, run, words},
};
use crate::{WITHIN, databases::login, read_back, write};

/// Runs a restore whose rate holds it up, and interrupts it once the condition holds.
fn interrupt(dev: &Dev, line: &str, has_begun: impl FnMut() -> bool) -> Result<()> {
    let slow = command(dev, &words(line))?.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let begun = until(WITHIN, "the restore", has_begun);
    ensure!(Command::new("kill").args(["-INT", &slow.id().to_string()]).status()?.success());
    let said = refused(&slow.wait_with_output()?, 1)?;
    ensure!(said.contains("repeat the command"), "{said}");
    begun
}

/// Runs a restore, and kills it when it has finished `default`. The rate holds up the larger file of the next database.
fn interrupt_after_the_first(dev: &Dev, line: &str) -> Result<()> {
    let mut slow = command(dev, &words(&format!("{line} --rate 50B")))?.stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(slow.stdout.as_mut().context("no output")?).lines();
    let has_first = lines.map_while(Result::ok).any(|line| line.starts_with("default: "));
    slow.kill()?;
    ensure!(!slow.wait()?.success() && has_first);
    Ok(())
}

#[test]
fn a_repeated_replace_keeps_newer_writes_and_needs_a_choice_after_a_later_backup() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop")?;
    let [mut first, mut second] = [dev.client()?, connect(&dev, &credentials(&dev, "shop")?)?];
    first.call(&["SET", "balance", "100"])?;
    write(&mut second, "key", 100)?;
    done(run(&dev, &format!("create {place}"))?)?;
    first.call(&["DEL", "balance"])?;
    second.call(&["FLUSHALL"])?;

    let restore = format!("restore {place} --replace --unchecked");
    interrupt_after_the_first(&dev, &restore)?;
    first.call(&["SET", "balance", "250"])?;
    let said = done(run(&dev, &restore)?)?;
    ensure!(said.contains("default: restored by an earlier run"), "{said}");
    ensure!(first.call(&["GET", "balance"])?.as_str() == Some("250"));
    read_back(&mut second, "key", 100)?;

    second.call(&["FLUSHALL"])?;
    interrupt_after_the_first(&dev, &restore)?;
    first.call(&["SET", "balance", "250"])?;
    second.call(&["FLUSHALL"])?;
    within(WITHIN, "a later backup", || done(run(&dev, &format!("create {place}")).ok()?).ok())?;

    // The same command may as well follow a new loss, with any option.
    let mut said = String::new();
    for option in ["--yes", "--missing", "--replace"] {
        said = refused(&run(&dev, &format!("restore {place} {option}"))?, 2)?;
    }
    let (_, selection) = said.trim_end().split_once("select only: ").with_context(|| said.clone())?;
    done(run(&dev, &format!("{restore} {selection}"))?)?;
    ensure!(first.call(&["GET", "balance"])?.as_str() == Some("250"));
    read_back(&mut second, "key", 100)?;

    first.call(&["SET", "balance", "300"])?;
    let newest = said.split_once("name it: ").and_then(|(_, rest)| rest.split_once(". "));
    done(run(&dev, &format!("{restore} {}", newest.with_context(|| said.clone())?.0))?)?;
    ensure!(first.call(&["GET", "balance"])?.as_str() == Some("250"), "that is the later backup");
    done(run(&dev, &restore)?).map(drop)
}

#[test]
fn a_finished_restore_does_not_stand_in_for_one_after_another_loss() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    write(&mut client, "key", 100)?;
    done(run(&dev, &format!("create {place}"))?)?;
    let restore = format!("restore {place} --db default");
    for _ in 0..2 {
        client.call(&["FLUSHALL"])?;
        done(run(&dev, &restore)?)?;
        read_back(&mut client, "key", 100)?;
    }
    client.call(&["FLUSHALL"])?;
    client.call(&["SET", "session", "1"])?;
    let said = refused(&run(&dev, &restore)?, 1)?;
    ensure!(said.contains("--missing"), "{said}");
    Ok(())
}

#[test]
fn an_earlier_restore_does_not_choose_the_lost_cluster_over_the_backups_of_the_new_one() -> Result<()> {
    for option in ["--yes", "--at latest"] {
        let folder = tempfile::tempdir()?;
        let place = folder.path().display();
        let lost = Dev::start(&["--nodes", "1"])?;
        ask(&lost, "db create shop")?;
        let revoked = credentials(&lost, "shop")?;
        write(&mut connect(&lost, &revoked)?, "key", 100)?;
        done(run(&lost, &format!("create {place}"))?)?;
        drop(lost);

        let dev = Dev::start(&["--nodes", "1"])?;
        let restore = format!("restore {place} {option}");
        done(run(&dev, &restore)?)?;
        let current = login(&ask(&dev, "db rotate shop --yes")?)?;
        write(&mut connect(&dev, &current)?, "key", 600)?;
        within(WITHIN, "a later backup", || done(run(&dev, &format!("create {place}")).ok()?).ok())?;
        ask(&dev, "db drop shop --yes")?;

        let said = refused(&run(&dev, &restore)?, 2)?;
        ensure!(said.contains("--cluster") && said.contains("600 keys"), "{option}: {said}");
        ensure!(connect(&dev, &revoked).is_err());
    }
    Ok(())
}

#[test]
fn naming_the_lost_cluster_continues_its_restore_after_a_backup_of_the_new_one() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let lost = Dev::start(&["--nodes", "1"])?;
    ask(&lost, "db create shop")?;
    let shop = credentials(&lost, "shop")?;
    lost.client()?.call(&["SET", "balance", "100"])?;
    write(&mut connect(&lost, &shop)?, "key", 100)?;
    done(run(&lost, &format!("create {place}"))?)?;
    let cluster = json_of(&lost, &format!("backup list {place}"))?[0]["cluster"].take();
    let cluster = cluster.as_str().context("no cluster")?;
    drop(lost);

    let dev = Dev::start(&["--nodes", "1"])?;
    let restore = format!("restore {place} --unchecked");
    interrupt_after_the_first(&dev, &restore)?;
    dev.client()?.call(&["SET", "balance", "250"])?;
    let create = format!("create {place} --db default");
    within(WITHIN, "a later backup", || done(run(&dev, &create).ok()?).ok())?;

    let said = refused(&run(&dev, &restore)?, 2)?;
    ensure!(said.contains(cluster), "{said}");
    let said = done(run(&dev, &format!("{restore} --cluster {cluster}"))?)?;
    ensure!(said.contains("default: restored by an earlier run"), "{said}");
    ensure!(dev.client()?.call(&["GET", "balance"])?.as_str() == Some("250"));
    read_back(&mut connect(&dev, &shop)?, "key", 100)
}

#[test]
fn a_later_source_replaces_the_users_of_an_interrupted_restore() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("vault").display().to_string();
    let lost = Dev::start(&["--nodes", "1"])?;
    ask(&lost, "db create shop")?;
    let revoked = credentials(&lost, "shop")?;
    write(&mut connect(&lost, &revoked)?, "key", 100)?;
    let earlier = folder.path().join("earlier").display().to_string();
    ask(&lost, &format!("backup create {earlier}"))?;
    ask(&lost, &format!("backup schedule {place}"))?;
    await_backups(lost.node_address()?, 2)?;
    let first = json_of(&lost, "backup list")?[0]["backup"].take();
    let current = login(&ask(&lost, "db rotate shop --yes")?)?;
    write(&mut connect(&lost, &current)?, "key", 101)?;
    await_archive(&place, "shop", 101)?;
    drop(lost);

    let dev = Dev::start(&["--nodes", "1"])?;
    interrupt(&dev, &format!("restore {earlier} --db shop --unchecked --rate 1B"), || {
        connect(&dev, &revoked).is_ok()
    })?;
    done(run(&dev, &format!("restore {place} --db shop --at latest"))?)?;
    ensure!(connect(&dev, &revoked).is_err());
    read_back(&mut connect(&dev, &current)?, "key", 101)?;

    // An older backup gets the last users too.
    let dev = Dev::start(&["--nodes", "1"])?;
    done(run(&dev, &format!("restore {place} {} --db shop", first.as_str().context("no name")?))?)?;
    ensure!(connect(&dev, &revoked).is_err());
    read_back(&mut connect(&dev, &current)?, "key", 100)
}

#[test]
fn a_repetition_writes_no_key_again_and_the_next_restore_writes_all() -> Result<()> {
    const QUEUES: usize = 50;
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    // Only a file above 4 MB is restored while it is read. Compression cannot shrink these values.
    for number in 0..600 {
        let value: Vec<u8> = (0..20_000).map(|_| rand::random()).collect();
        client.call(&[b"SET", format!("filler:{number}").as_bytes(), &value])?;
    }
    let queues: Vec<String> = (0..QUEUES).map(|number| format!("queue:{number}")).collect();
    for (number, queue) in queues.iter().enumerate() {
        // Every fifth one is restored in pieces.
        let jobs = vec!["job"; if number.is_multiple_of(5) { 9000 } else { 1 }];
        client.call(&[&["RPUSH", queue][..], &jobs].concat())?;
    }
    done(run(&dev, &format!("create {place}"))?)?;
    let delete = [&["DEL"][..], &queues.iter().map(String::as_str).collect::<Vec<_>>()].concat();
    for how in ["--missing", "--replace"] {
        client.call(&["FLUSHALL"])?;
        client.call(&["SET", "new", "1"])?;
        let restore = format!("restore {place} --db default {how} --unchecked");
        let mut taken = 0;
        interrupt(&dev, &format!("{restore} --rate 1MB"), || {
            taken += client.call(&delete).ok().and_then(|count| count.as_integer()).unwrap_or(0);
            taken > 10
        })?;
        let said = done(run(&dev, &restore)?)?;
        ensure!(said.contains("keys were restored by an earlier run"), "{how}: {said}");
        ensure!(client.call(&delete)? == Value::Integer(QUEUES as i64 - taken), "{how}: {said}");
        ensure!(client.call(&["DBSIZE"])? == Value::Integer(601), "{how}");
        done(run(&dev, &restore)?)?;
        ensure!(client.call(&delete)? == Value::Integer(QUEUES as i64), "{how}");
    }
    Ok(())
}

#[test]
fn a_backup_does_not_stand_in_for_the_successor_of_its_database() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("vault").display().to_string();
    let lost = Dev::start(&["--nodes", "1"])?;
    ["db create shop", "db create gone", &format!("backup schedule {place}")]
        .into_iter()
        .try_for_each(|line| ask(&lost, line).map(drop))?;
    await_backups(lost.node_address()?, 3)?;
    ["db drop shop --yes", "db drop gone --yes", "db create shop"]
        .into_iter()
        .try_for_each(|line| ask(&lost, line).map(drop))?;
    let shop = credentials(&lost, "shop")?;
    write(&mut connect(&lost, &shop)?, "key", 5)?;
    connect(&lost, &shop)?.call(&["SWAPDB", "1", "2"])?;
    until(WITHIN, "the archive", || json_of(&lost, "backup events").is_ok_and(|all| all.get(2).is_some()))?;
    drop(lost);

    let dev = Dev::start(&["--nodes", "1"])?;
    let said = refused(&run(&dev, &format!("restore {place}"))?, 0)?;
    ensure!(said.contains("gone was dropped") && ask(&dev, "db show gone").is_err(), "{said}");
    ensure!(connect(&dev, &shop)?.call(&["DBSIZE"])? == Value::Integer(5));
    Ok(())
}

#[test]
fn a_user_that_was_changed_after_the_last_backup_is_not_left_out_silently() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop")?;
    let mut shop = connect(&dev, &credentials(&dev, "shop")?)?;
    write(&mut shop, "key", 10)?;
    shop.call(&["ACL", "SETUSER", "reports", "on", ">first"])?;
    done(run(&dev, &format!("create {place}"))?)?;
    shop.call(&["ACL", "SETUSER", "reports", "resetpass", ">second"])?;
    ask(&dev, "db drop shop --yes")?;
    // Until the drop has ended, the cluster map has the last users.
    let runtime = Runtime::new()?;
    let _entered = runtime.enter();
    let admin = ClusterClient::from_seeds(&[dev.node_address()?.to_owned()], Pool::new(Dialer::direct()))?;
    until(WITHIN, "the end of the drop", || {
        runtime.block_on(admin.map()).is_ok_and(|map| map.databases.len() == 1)
    })?;
    let restore = format!("restore {place} --db shop");
    let said = refused(&run(&dev, &restore)?, 1)?;
    ensure!(said.contains("reports were changed"), "{said}");

    ask(&dev, "db create shop")?;
    done(run(&dev, &restore)?)?;
    ensure!(dev.client()?.call(&["AUTH", "reports", "first"]).is_err());
    read_back(&mut connect(&dev, &credentials(&dev, "shop")?)?, "key", 10)
}
