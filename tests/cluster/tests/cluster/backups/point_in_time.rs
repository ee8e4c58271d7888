//! Restores to a point in time, after mistakes in a running cluster.

use std::{fs, process::Stdio};

use anyhow::{Context, Result, ensure};
use meridian_admin::time::format_time;
use meridian_rt::clock::wall_ms;
use meridian_testkit::{Client, Dev, until, within};
use serde_json::{Value as Json, json};

use super::{backup, command, refused};
use crate::{WITHIN, databases::login, read_back, write};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
/// The length of a list that is restored in pieces.
const LONG: usize = 9000;
/// The keys of `shop` before the mistake: the orders, `long`, `other-long` and `late`.
const KEYS: i64 = 203;

pub(super) fn connect(dev: &Dev, database: &str) -> Result<Client> {
    let (user, password) = login(&dev.ask(&["db", "env", database])?)?;
    let mut client = dev.client()?;
    client.call(&["AUTH", &user, &password])?;
    Ok(client)
}

fn number(client: &mut Client, words: &[&str]) -> Result<i64> {
    client.call(words)?.as_integer().with_context(|| format!("{words:?}"))
}

pub(super) fn json_of(dev: &Dev, arguments: &[&str]) -> Result<Json> {
    Ok(serde_json::from_str(&backup(dev, &[arguments, &["--json"]].concat())?)?)
}

/// Waits until a database's event with this position satisfies the condition.
pub(super) fn event(
    dev: &Dev,
    place: &str,
    database: &str,
    at: usize,
    condition: impl Fn(&Json) -> bool,
) -> Result<Json> {
    within(WITHIN, "an event in the archive", || {
        json_of(dev, &["events", place, "--db", database]).ok()?.get(at).cloned().filter(&condition)
    })
}

pub(super) fn text(value: &Json) -> Result<&str> {
    value.as_str().with_context(|| format!("{value} is no text"))
}

#[test]
fn a_flush_a_drop_and_a_rewind_are_undone() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let place = vault.to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "1"])?;
    dev.ask(&["db", "create", "shop"])?;
    dev.ask(&["db", "create", "gone", "--memory", "64mb"])?;
    let mut shop = connect(&dev, "shop")?;
    write(&mut shop, "order", 100)?;
    shop.call(&[&["RPUSH", "long"][..], &["x"; LONG]].concat())?;
    shop.call(&["ACL", "SETUSER", "revoked", "on", ">secret"])?;
    backup(&dev, &["schedule", place, "--every", "24h", "--keep", "7d", "--archive", "7d"])?;
    until(WITHIN, "the first backup", || {
        json_of(&dev, &["status"]).is_ok_and(|status| status["databases"][2]["backup"].is_string())
    })?;

    // Only the archive has these, and half of the slots change their shard twice.
    shop.call(&["COPY", "long", "other-long"])?;
    shop.call(&["FUNCTION", "LOAD", LIBRARY])?;
    dev.ask(&["db", "alter", "shop", "--spread", "2"])?;
    until(WITHIN, "the migration", || {
        let shown = dev
            .ask(&["db", "show", "shop", "--json"])
            .ok()
            .and_then(|text| serde_json::from_str::<Json>(&text).ok());
        shown.is_some_and(|shown| shown["slots"] == json!({ "moving": 0, "shards": 2 }))
    })?;
    write(&mut shop, "order", 200)?;
    shop.call(&["ACL", "DELUSER", "revoked"])?;
    shop.call(&["SET", "late", "1"])?;
    shop.call(&["FLUSHALL"])?;
    for key in ["order:0", "long", "new"] {
        shop.call(&["SET", key, "since"])?;
    }
    connect(&dev, "gone")?.call(&["SET", "old", "1"])?;
    dev.ask(&["db", "drop", "gone", "--yes"])?;
    let said = backup(&dev, &["restore", place, "--db", "gone", "--at", "latest", "--as", "at-once"])?;
    ensure!(said.contains("created, 1 keys"), "{said}");
    dev.ask(&["db", "create", "gone"])?;

    let flush = event(&dev, place, "shop", 0, |event| event["keys_before"] == KEYS)?;
    ensure!(flush["what"] == "flushall", "{flush}");
    restore_beside_and_into(&dev, place, &flush, &mut shop)?;
    let drop = event(&dev, place, "gone", 0, |event| event["what"] == "drop")?;
    backup(&dev, &["restore", place, "--db", "gone", "--before", text(&drop["event"])?, "--as", "back"])?;
    ensure!(number(&mut connect(&dev, "back")?, &["EXISTS", "old"])? == 1);
    ensure!(dev.ask(&["db", "show", "back", "--json"])?.contains(&(64 << 20).to_string()));
    rewind_and_undo(&dev, place, text(&flush["event"])?, &mut shop)?;

    // The next job tests the archive across the slot move.
    backup(&dev, &["schedule", place])?;
    let flushed = text(&flush["time"])?;
    // A time at which a rewind had closed the database is refused.
    let reopened = format_time(wall_ms());
    let shown = within(WITHIN, "a later backup, and a range from before the flush to the present", || {
        let begins_before =
            |line: &str| line.split_whitespace().nth(3).is_some_and(|from| ("2"..flushed).contains(&from));
        let ends_after = |line: &str| line.split_whitespace().nth(5).is_some_and(|to| to > reopened.as_str());
        let is_later = |line: &str| {
            line.starts_with("shop ") && !line.contains("-1 ") && begins_before(line) && ends_after(line)
        };
        backup(&dev, &["status"]).ok().filter(|shown| shown.lines().any(is_later))
    })?;
    for entry in fs::read_dir(&vault)? {
        let manifest = fs::read_to_string(entry?.path().join("manifest.json")).unwrap_or_default();
        ensure!(!manifest.contains("archive_error"), "{manifest}");
    }
    let line = shown.lines().find(|line| line.starts_with("shop ")).context("no line")?;
    let words: Vec<&str> = line.split_whitespace().collect();
    ensure!(words[4] == "to", "{shown}");
    let file = format!("{place}.rdb");
    for time in [words[3], words[5]] {
        backup(&dev, &["restore", place, "--db", "shop", "--at", time, "--to-file", &file])?;
    }
    Ok(())
}

fn restore_beside_and_into(dev: &Dev, place: &str, flush: &Json, shop: &mut Client) -> Result<()> {
    let all = ["restore", place, "--db", "shop"];
    let id = text(&flush["event"])?;
    let restore = |more: &[&str]| {
        Ok::<_, anyhow::Error>(
            json_of(dev, &[&all, &["--before", id][..], more].concat())?["databases"][0].take(),
        )
    };
    for (more, code, complaint) in [
        (&["--before", id][..], 1, "--missing"),
        (&["--before", "e9.9.9"], 2, "has no event"),
        (&["--before", id, "--missing", "--users"], 2, "leave out --users"),
        (&["--before", id, "--rewind", "--match", "a*"], 2, "cannot be used with"),
        (&["--at", "latest", "--rewind"], 2, "fixed point"),
        (&["--rewind"], 2, "--yes"),
        (&["--at", "2030-01-01T00:00:00"], 2, "time zone"),
        (&["--at", "2000-01-01T00:00:00Z", "--rewind"], 1, "the nearest time that works is 2"),
        (&["--at", "9000-01-01T00:00:00+01:00", "--rewind"], 1, "has not uploaded"),
    ] {
        let said = refused(&command(dev, &[&all, more].concat())?.output()?, code)?;
        ensure!(said.contains(complaint), "{more:?}: {said}");
    }
    ensure!(number(shop, &["DBSIZE"])? == 3);

    ensure!(restore(&["--as", "copy"])?["keys"] == KEYS);
    let mut copy = connect(dev, "copy")?;
    read_back(&mut copy, "order", 200)?;
    ensure!(
        number(&mut copy, &["LLEN", "other-long"])? == LONG as i64
            && number(&mut copy, &["FCALL", "one", "0"])? == 1
    );

    let file = format!("{place}.rdb");
    ensure!(restore(&["--to-file", &file, "--match", "la?e"])?["keys"] == 1);
    ensure!(fs::read(&file)?.windows(4).any(|text| text == b"late"));
    // Without a point in time, the options apply to the first backup.
    let first = json_of(dev, &["list", place])?[0]["backup"].take();
    let said = backup(dev, &[&all, &[text(&first)?, "--missing", "--match", "order:?"][..]].concat())?;
    ensure!(said.contains("shop: 9 keys, 1 existing keys were kept"), "{said}");

    let missing = restore(&["--missing"])?;
    ensure!(
        missing["keys"] == KEYS - 11 && missing["kept"] == 11 && missing["users"] == json!([]),
        "{missing}"
    );
    ensure!(number(shop, &["DBSIZE"])? == KEYS + 1 && number(shop, &["LLEN", "other-long"])? == LONG as i64);
    for key in ["order:0", "long"] {
        ensure!(shop.call(&["GET", key])?.as_str() == Some("since"));
    }
    Ok(())
}

fn rewind_and_undo(dev: &Dev, place: &str, flush: &str, shop: &mut Client) -> Result<()> {
    let restore = ["restore", place, "--db", "shop"];
    // A rewind that cannot fit deletes nothing, with or without the archive.
    dev.ask(&["db", "alter", "shop", "--memory", "10kb"])?;
    let first = json_of(dev, &["list", place])?[0]["backup"].take();
    for point in [&["--before", flush][..], &[text(&first)?]] {
        let said = refused(&command(dev, &[&restore[..], point, &["--rewind"]].concat())?.output()?, 1)?;
        ensure!(said.contains("is limited to 10240") && number(shop, &["DBSIZE"])? == KEYS + 1, "{said}");
    }
    dev.ask(&["db", "alter", "shop", "--memory", "64mb"])?;
    let begun_ms = wall_ms();
    // The rate holds the command up between its check and its first key.
    let mut slow =
        command(dev, &[&restore[..], &[text(&first)?, "--rewind", "--yes", "--rate", "1B"]].concat())?
            .stdout(Stdio::null())
            .spawn()?;
    let is_loading = |shop: &mut Client| {
        shop.call(&["GET", "late"]).is_err_and(|error| error.to_string().contains("LOADING"))
    };
    let rewind = event(dev, place, "shop", 1, |event| event["keys_before"] == KEYS + 1);
    slow.kill()?;
    slow.wait()?;
    let rewind = rewind?;
    ensure!(is_loading(shop));
    let closed = text(&rewind["time"])?;
    let end = within(WITHIN, "a range that ends with the last time before the rewind", || {
        let shown = command(dev, &["status", "--json"]).ok()?.output().ok()?.stdout;
        let status: Json = serde_json::from_slice(&shown).ok()?;
        let end = format_time(status["databases"][1]["last_open_ms"].as_u64()?);
        (end > format_time(begun_ms)).then_some(end)
    })?;
    ensure!(end.as_str() < closed, "{end} is after {closed}");
    backup(dev, &[&restore[..], &["--at", &end, "--to-file", &format!("{place}.rdb")]].concat())?;
    let said =
        refused(&command(dev, &[&restore[..], &["--before", flush, "--missing"]].concat())?.output()?, 1)?;
    ensure!(said.contains("--rewind"), "{said}");
    // The latest state is the work of the interrupted rewind.
    let said = refused(&command(dev, &[&restore[..], &["--rewind", "--yes"]].concat())?.output()?, 1)?;
    ensure!(said.contains("had not finished filling it"), "{said}");

    backup(dev, &[&restore[..], &["--before", flush, "--rewind", "--yes"]].concat())?;
    read_back(shop, "order", 200)?;
    ensure!(number(shop, &["DBSIZE"])? == KEYS && number(shop, &["FCALL", "one", "0"])? == 1);
    ensure!(dev.client()?.call(&["AUTH", "revoked", "secret"]).is_err());
    backup(dev, &[&restore[..], &["--before", text(&rewind["event"])?, "--rewind", "--yes"]].concat())?;
    ensure!(number(shop, &["DBSIZE"])? == KEYS + 1 && shop.call(&["GET", "long"])?.as_str() == Some("since"));
    Ok(())
}

#[test]
fn an_unchanged_database_is_skipped_and_still_restores() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let place = vault.to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "1"])?;
    for (name, flags) in [("idle", &[][..]), ("busy", &[]), ("wide", &["--spread", "2"])] {
        dev.ask(&[&["db", "create", name][..], flags].concat())?;
        write(&mut connect(&dev, name)?, "key", 50)?;
    }
    // Every new schedule begins a backup at once. Returns the databases that it has skipped.
    let back_up = |job: u32| -> Result<Vec<String>> {
        backup(&dev, &["schedule", place, "--every", "24h", "--keep", "7d", "--archive", "7d"])?;
        let name = within(WITHIN, "the backup", || {
            let status = json_of(&dev, &["status"]).ok()?;
            Some(status["databases"][1]["backup"].as_str()?.to_owned())
                .filter(|name| name.ends_with(&format!("-{job}")))
        })?;
        let manifest: Json = serde_json::from_slice(&fs::read(vault.join(name).join("manifest.json"))?)?;
        let copies = manifest["databases"].as_array().context("no databases")?.iter();
        let skipped = copies.filter(|copy| copy["unchanged"] == true && copy["name"] != "default");
        skipped.map(|copy| Ok(text(&copy["name"])?.to_owned())).collect()
    };
    ensure!(back_up(1)?.is_empty());
    connect(&dev, "busy")?.call(&["SET", "more", "1"])?;
    read_back(&mut connect(&dev, "idle")?, "key", 50)?;
    for (job, expected) in [(2, &["idle", "wide"][..]), (3, &["idle", "busy", "wide"])] {
        let skipped = back_up(job)?;
        ensure!(skipped == expected, "job {job}: {skipped:?}");
    }
    backup(&dev, &["prune"])?;
    backup(&dev, &["verify", place])?;
    // The repeated file is a base for the archive.
    for name in ["idle", "wide"] {
        connect(&dev, name)?.pipeline(&[vec!["SET", "late", "1"], vec!["FLUSHALL"]])?;
    }
    for name in ["idle", "wide"] {
        let flush = event(&dev, place, name, 0, |_| true)?;
        let copy = format!("{name}-copy");
        let restore = ["restore", place, "--db", name, "--before", text(&flush["event"])?, "--as", &copy];
        // The event is listed once one shard has uploaded it.
        until(WITHIN, "the uploads of all shards", || backup(&dev, &restore).is_ok())?;
        let mut copy = connect(&dev, &copy)?;
        read_back(&mut copy, "key", 50)?;
        ensure!(number(&mut copy, &["DBSIZE"])? == 51, "{name}");
    }
    Ok(())
}
