//! `meridian backup`: what was there comes back, and nothing that is damaged or was never finished passes for a backup.

mod archive;
mod disaster;
mod faults;
mod handover;
pub(crate) mod indexes;
mod jobs;
mod memory;
mod point_in_time;
mod races;
mod repetition;
mod restore;
pub(crate) mod s3;
mod schedule;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    thread,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, Setup, Tmpfs, binary, until};
use serde_json::Value as Json;

use crate::{WITHIN, databases::login, read_back, write};
use s3::{BUCKET, KEY, S3};

/// Runs `meridian backup` for a cluster, which `list` and `verify` do not ask.
fn command(dev: &Dev, arguments: &[&str]) -> Result<Command> {
    command_at(dev.node_address()?, arguments)
}

/// The same, through the node at this address.
fn command_at(address: &str, arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(binary()?);
    command.arg("backup").args(arguments).stdin(Stdio::null());
    // What this machine has for other purposes.
    for (name, _) in std::env::vars_os() {
        let upper = name.to_string_lossy().to_ascii_uppercase();
        if upper.starts_with("AWS_") || upper.ends_with("_PROXY") {
            command.env_remove(&name);
        }
    }
    if matches!(
        arguments.first(),
        Some(&("create" | "restore" | "schedule" | "unschedule" | "status" | "prune"))
    ) {
        command.args(["--address", address]);
    }
    Ok(command)
}

fn done(output: Output) -> Result<String> {
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// What it prints.
fn backup(dev: &Dev, arguments: &[&str]) -> Result<String> {
    done(command(dev, arguments)?.output()?).with_context(|| format!("{arguments:?}"))
}

/// It has to fail with this exit code. What it complains of.
fn refused(output: &Output, code: i32) -> Result<String> {
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.code() == Some(code), "{:?}: {said}", output.status);
    Ok(said)
}

/// The keys that a server holds and what its functions answer, without users and settings.
fn held(client: &mut Client) -> Result<Vec<String>> {
    let text = meridian_testkit::contents(client, None)?;
    let lines = text.lines().take_while(|line| !line.contains("maxmemory"));
    Ok(lines.map(str::to_owned).collect())
}

/// The only thing in a folder.
fn only(folder: &Path) -> Result<PathBuf> {
    let entries = fs::read_dir(folder)?.collect::<std::io::Result<Vec<_>>>()?;
    ensure!(entries.len() == 1, "{entries:?}");
    Ok(entries[0].path())
}

#[test]
fn a_cluster_comes_back_with_its_databases_and_users() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("new/vault");
    let place = vault.to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "3", "--shards", "4"])?;
    meridian_testkit::fill(&mut dev.client()?)?;
    let wanted = held(&mut dev.client()?)?;
    dev.ask(&[
        "db",
        "create",
        "shop",
        "--memory",
        "64mb",
        "--eviction",
        "allkeys-lru",
        "--reads",
        "session",
    ])?;
    dev.ask(&["db", "create", "empty"])?;
    let (user, password) = login(&dev.ask(&["db", "env", "shop"])?)?;
    let mut shop = dev.client()?;
    shop.call(&["AUTH", &user, &password])?;
    write(&mut shop, "order", 700)?;
    shop.call(&["SET", "short", "x", "PX", "1"])?;

    let said = backup(&dev, &["create", place])?;
    ensure!(said.contains(": 3 databases, "), "{said}");
    let listed: Json = serde_json::from_str(&backup(&dev, &["list", place, "--json"])?)?;
    ensure!(listed[0]["state"] == "complete" && listed[0]["databases"][1]["name"] == "shop", "{listed}");
    ensure!(backup(&dev, &["verify", place])?.matches(" ok").count() == 3);
    let refusal = refused(&command(&dev, &["restore", place])?.output()?, 1)?;
    ensure!(refusal.contains("\"default\" has") && refusal.contains("--replace"), "{refusal}");

    // Into a cluster that is new and has another shape.
    let other = Dev::start(&["--nodes", "1"])?;
    let said = backup(&other, &["restore", place])?;
    ensure!(said.contains("default: ") && said.contains("shop: created, 700 keys, 2 users"), "{said}");
    ensure!(held(&mut other.client()?)? == wanted);
    let mut shop = other.client()?;
    shop.call(&["AUTH", &user, &password]).context("an application goes on with what it has")?;
    read_back(&mut shop, "order", 700)?;
    let shown: Json = serde_json::from_str(&other.ask(&["db", "show", "shop", "--json"])?)?;
    let limits = &shown["limits"];
    ensure!(limits["memory_bytes"] == 64 << 20 && limits["eviction"] == "allkeys-lru", "{shown}");
    ensure!(shown["reads"] == "session", "{shown}");

    // One database, beside the one that is there, and over it.
    shop.call(&["SET", "order:0", "changed"])?;
    shop.call(&["SET", "mine", "stays"])?;
    let said = backup(&other, &["restore", place, "--db", "shop", "--as", "copy"])?;
    ensure!(said.contains("copy: created, 700 keys") && !said.contains("were kept"), "{said}");
    shop.call(&["ACL", "SETUSER", &user, "-flushall"])?;
    let said = backup(&other, &["restore", place, "--db", "shop", "--replace", "--unchecked"])?;
    ensure!(said.ends_with(&format!("were kept: {user}\n")), "{said}");
    read_back(&mut shop, "order", 700)?;
    ensure!(shop.call(&["GET", "mine"])?.as_str() == Some("stays"));
    for (arguments, complaint) in [
        (&["restore", place, "--db", "nothing"][..], "no database \"nothing\", only default, shop, empty"),
        (&["restore", place, "--db", "shop", "--as", "No Name"], "not a valid database name"),
        (&["restore", place, "--as", "x"], "--db"),
    ] {
        let said = refused(&command(&other, arguments)?.output()?, 2)?;
        ensure!(said.contains(complaint), "{arguments:?}: {said}");
    }
    Ok(())
}

#[test]
fn a_corrupt_or_incomplete_backup_is_not_restored() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    client.call(&["SET", "small", "x"])?;
    dev.ask(&["db", "create", "large"])?;
    let (user, password) = login(&dev.ask(&["db", "env", "large"])?)?;
    client.call(&["AUTH", &user, &password])?;
    let value = "v".repeat(1 << 20);
    for number in 0..20 {
        client.call(&["SET", &format!("key:{number}"), &value])?;
    }
    // Asked to stop, it leaves nothing. Killed, it leaves the database that was finished, which is no backup.
    for signal in ["-TERM", "-KILL"] {
        let mut slow =
            command(&dev, &["create", place, "--rate", "100KB"])?.stderr(Stdio::piped()).spawn()?;
        until(WITHIN, "the backup begins", || fs::read_dir(place).is_ok_and(|found| found.count() > 0))?;
        ensure!(Command::new("kill").args([signal, &slow.id().to_string()]).status()?.success());
        ensure!(!slow.wait()?.success());
        let left = fs::read_dir(place)?.count();
        ensure!(left == usize::from(signal == "-KILL"), "{signal} leaves {left}");
    }
    let listed = backup(&dev, &["list", place])?;
    ensure!(listed.contains("incomplete"), "{listed}");
    let said = refused(&command(&dev, &["verify", place])?.output()?, 1)?;
    ensure!(said.contains("no complete backup"), "{said}");
    fs::remove_dir_all(only(folder.path())?)?;

    backup(&dev, &["create", place])?;
    let file = only(folder.path())?.join("large.rdb");
    let whole = fs::read(&file)?;
    client.call(&["FLUSHALL"])?;
    let mut changed = whole.clone();
    let middle = whole.len() / 2;
    changed[middle] ^= 1;
    for (damaged, complaint) in [
        (Some(&changed[..]), "checksum is wrong"),
        (Some(&whole[..middle]), "bytes instead of"),
        (None, "the file is missing"),
    ] {
        match damaged {
            Some(bytes) => fs::write(&file, bytes)?,
            None => fs::remove_file(&file)?,
        }
        let listed = backup(&dev, &["list", place])?;
        let is_seen = damaged.is_none_or(|bytes| bytes.len() != whole.len());
        ensure!(listed.contains("damaged") == is_seen, "{listed}");
        let output = command(&dev, &["verify", place])?.output()?;
        refused(&output, 1)?;
        let said = String::from_utf8(output.stdout)?;
        ensure!(said.contains(complaint), "{said}");
        let said = refused(&command(&dev, &["restore", place, "--db", "large"])?.output()?, 1)?;
        ensure!(said.contains(complaint) && said.contains("nothing was restored"), "{said}");
        ensure!(client.call(&["DBSIZE"])?.as_integer() == Some(0));
    }
    fs::write(&file, &whole)?;
    backup(&dev, &["restore", place, "--db", "large"])?;
    ensure!(client.call(&["GET", "key:19"])?.as_str() == Some(value.as_str()));
    Ok(())
}

#[test]
fn a_full_disk_leaves_nothing_and_says_so() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let Some(small) = Tmpfs::mount(&folder.path().join("small"), 1 << 20)? else {
        return Ok(());
    };
    let dev = Dev::start(&["--nodes", "1"])?;
    let value = "v".repeat(2 << 20);
    dev.client()?.call(&["SET", "large", &value])?;
    let place = small.path().to_str().context("a path")?;
    let said = refused(&command(&dev, &["create", place])?.output()?, 1)?;
    ensure!(said.contains("default.rdb: No space left on device"), "{said}");
    ensure!(fs::read_dir(place)?.count() == 0);
    let said = refused(&command(&dev, &["create", "/dev/null/vault"])?.output()?, 2)?;
    ensure!(said.contains("/dev/null/vault: Not a directory"), "{said}");
    Ok(())
}

/// Counters on all shards that one client raises in turns: a copy of one moment has them equal, but for the one that is next.
#[test]
fn a_backup_is_of_one_moment_on_all_shards() -> Result<()> {
    const COUNTERS: usize = 12;
    let folder = tempfile::tempdir()?;
    let place = folder.path().to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "3", "--shards", "4"])?;
    let mut writer = dev.client()?;
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let writes = thread::spawn(move || -> Result<()> {
        while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            for counter in 0..COUNTERS {
                writer.call(&["INCR", &format!("counter:{counter}")])?;
            }
        }
        Ok(())
    });
    let mut seen = Vec::new();
    for round in 0..3 {
        // One backup is begun in a second.
        until(WITHIN, "a backup", || {
            command(&dev, &["create", place])
                .is_ok_and(|mut it| it.output().is_ok_and(|output| output.status.success()))
        })?;
        let name = format!("moment-{round}");
        backup(&dev, &["restore", place, "--db", "default", "--as", &name])?;
        let (user, password) = login(&dev.ask(&["db", "env", &name])?)?;
        let mut copy = dev.client()?;
        copy.call(&["AUTH", &user, &password])?;
        let mut counts = Vec::new();
        for counter in 0..COUNTERS {
            let count = copy.call(&["GET", &format!("counter:{counter}")])?;
            counts.push(count.as_str().map_or(Ok(0), str::parse::<u64>)?);
        }
        // Each was raised before the one behind it.
        let is_one = counts.is_sorted_by(|one, next| one >= next) && counts[0] <= counts[COUNTERS - 1] + 1;
        ensure!(is_one, "{counts:?}");
        seen.push(counts[0]);
    }
    drop(stop);
    writes.join().map_err(|_| anyhow::anyhow!("the writer panicked"))??;
    ensure!(seen.is_sorted_by(|one, next| one < next), "{seen:?}");
    Ok(())
}

#[test]
fn a_lost_leader_delays_a_backup() {
    Setup::new(3).run(|cluster| {
        let folder = tempfile::tempdir()?;
        let place = folder.path().to_str().context("a path")?;
        let mut client = cluster.client(0)?;
        let value = "v".repeat(1 << 20);
        for number in 0..40 {
            client.call(&["SET", &format!("key:{number}"), &value])?;
        }
        let leader = cluster.busiest()?;
        let other = cluster.nodes()[(leader + 1) % 3].listen().to_string();
        let mut slow = command_at(&other, &["create", place, "--rate", "10MB"])?;
        let slow = slow.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // The first part of the file is written there, and more is to come.
        until(WITHIN, "the copy begins", || fs::read_dir(place).is_ok_and(|found| found.count() > 0))?;
        cluster.node(leader).kill();
        let log = fs::read_to_string(cluster.nodes()[leader].data().join("audit.log"))?;
        ensure!(log.contains("copy database"), "{log}");
        let output = slow.wait_with_output()?;
        let complained = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(complained.contains("retrying the copy"), "{complained}");
        let said = done(output)?;
        ensure!(said.contains(": 1 database, 40 keys, "), "{said}");
        ensure!(done(command_at(&other, &["verify", place])?.output()?)?.contains(" ok"));
        Ok(())
    });
}

#[test]
fn backups_go_to_s3_and_come_back() -> Result<()> {
    let s3 = S3::start()?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    // More than one part.
    let value = "v".repeat(1 << 20);
    for number in 0..40 {
        client.call(&["SET", &format!("key:{number}"), &format!("{value}{number}")])?;
    }
    let place = format!("s3://{BUCKET}/nightly/east");
    let run = |arguments: &[&str], changed: &[(&str, &str)]| -> Result<Output> {
        let mut command = command(&dev, arguments)?;
        command.envs(s3.environment()).envs(changed.iter().copied());
        Ok(command.output()?)
    };
    // A service that is busy now and then is asked again.
    s3.state().busy = 2;
    done(run(&["create", &place], &[])?)?;
    ensure!(s3.state().in_parts == 1 && s3.state().uploads.is_empty());
    let manifest = s3.state().objects.keys().find(|key| key.ends_with("/manifest.json")).cloned();
    ensure!(manifest.is_some_and(|key| key.starts_with("nightly/east/2")));
    // Remains of others, more than are listed at once, and things that are no backups.
    for name in ["2020-01-01T00-00-00Z", "2020-01-02T00-00-00Z", "2020-01-03T00-00-00Z", "notes"] {
        s3.state().objects.insert(format!("nightly/east/{name}/default.rdb"), Vec::new());
    }
    let listed = done(run(&["list", &place], &[])?)?;
    ensure!(
        listed.matches("incomplete").count() == 3 && listed.matches(" complete").count() == 1,
        "{listed}"
    );
    ensure!(done(run(&["verify", &place], &[])?)?.contains(" ok"));
    client.call(&["FLUSHALL"])?;
    let said = done(run(&["restore", &place], &[])?)?;
    ensure!(said.contains("default: 40 keys"), "{said}");
    ensure!(client.call(&["GET", "key:39"])?.as_str() == Some(format!("{value}39").as_str()));

    let before = s3.state().objects.len();
    for (place, changed, code, complaint) in [
        (
            place.as_str(),
            ("AWS_ACCESS_KEY_ID", "other"),
            1,
            "does not exist in our records. (InvalidAccessKeyId)",
        ),
        (place.as_str(), ("AWS_ACCESS_KEY_ID", ""), 2, "there are no credentials"),
        ("s3://elsewhere/x", ("AWS_ACCESS_KEY_ID", KEY), 1, "The specified bucket does not exist"),
        ("s3://", ("AWS_ACCESS_KEY_ID", KEY), 2, "the bucket is missing"),
    ] {
        let mut command = command(&dev, &["create", place])?;
        command.envs(s3.environment()).env(changed.0, changed.1);
        if changed.1.is_empty() {
            command.env_remove(changed.0).env_remove("AWS_SECRET_ACCESS_KEY");
        }
        let said = refused(&command.output()?, code)?;
        ensure!(said.contains(complaint) && said.contains("s3://"), "{said}");
    }
    ensure!(s3.state().objects.len() == before);
    Ok(())
}
