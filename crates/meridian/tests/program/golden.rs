//! Directories that earlier versions wrote open whole.
//!
//! In `tests/golden`, `NAME.tar.xz` is what `meridian dev` of that version left, and `NAME.txt` what it held. `MERIDIAN_GOLDEN=FOLDER`
//! leaves such a pair of this build there, to be added when a new format is released. `NAME.backup.txz` is a backup that the
//! same version made of that directory.

mod encrypted;
mod limited;
mod spread;

use std::{
    env,
    fmt::Write as _,
    fs::{self, File},
    io::{self, BufReader},
    path::Path,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use lzma_rust2::XzReader;
use meridian_testkit::{Dev, contents, fill, login, within};
use tempfile::TempDir;

use crate::WITHIN;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden");
/// A user of the second database.
const OTHER_USER: &str = "golden";

/// Unpacks an archive into a new folder, also on a machine without xz.
fn unpack(archive: &Path) -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let mut plain = tempfile::NamedTempFile::new()?;
    io::copy(&mut XzReader::new(BufReader::new(File::open(archive)?), true), &mut plain)?;
    let status = Command::new("tar").arg("-xf").arg(plain.path()).current_dir(&folder).status();
    ensure!(status.context("cannot run tar")?.success(), "tar {}", archive.display());
    Ok(folder)
}

fn pack(folder: &Path, archive: &Path, members: &[&str]) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--xz", "--sparse", "--file"]).arg(archive).arg("--directory").arg(folder);
    ensure!(tar.args(members).status().context("cannot run tar")?.success(), "tar {}", archive.display());
    Ok(())
}

/// Makes a database besides the first, with data and a user.
fn fill_other(dev: &Dev) -> Result<()> {
    let environment = dev
        .ask(&["db", "create", "other", "--memory", "100MB"])
        .and_then(|_| dev.ask(&["db", "env", "other"]))?;
    let (name, password) = login(&environment)?;
    let mut client = dev.client()?;
    client.call(&["AUTH", &name, &password])?;
    client.call(&["ACL", "SETUSER", OTHER_USER, "on", ">secret", "~*", "+@all"])?;
    for key in 0..100 {
        client.call(&["SET", &format!("other:{key}"), &format!("value {key}")])?;
    }
    client.call(&["SELECT", "3"])?;
    client.call(&["RPUSH", "list", "a", "b"])?;
    client.call(&["SELECT", "5"])?;
    client.call(&["XADD", "produced", "9000000000000-0", "f", "v"])?;
    client.call(&["XADD", "produced", "IDMP", "p", "m", "*", "f", "v"])?;
    client.call(&["XGROUP", "CREATE", "produced", "g", "0"])?;
    client.call(&[
        "XNACK",
        "produced",
        "g",
        "FAIL",
        "IDS",
        "1",
        "9000000000000-0",
        "RETRYCOUNT",
        "3",
        "FORCE",
    ])?;
    dev.ask(&["endpoint", "set", "us-east", "rediss://kv.example.com:6380", "https://kv.example.com"])?;
    // It moves to a shard of its own.
    dev.ask(&["db", "alter", "other", "--home", "us-east", "--reads", "session"])?;
    Ok(())
}

/// Leaves a price list, a budget, and the usage history of a dropped database. A key names the month.
fn fill_usage(dev: &Dev) -> Result<()> {
    dev.ask(&["prices", "set", "--currency", "EUR", "--million-commands", "2"])?;
    dev.ask(&["db", "create", "gone", "--project", "web"])?;
    dev.ask(&["db", "alter", "other", "--budget", "50", "--budget-throttle", "9"])?;
    let (name, password) = login(&dev.ask(&["db", "env", "gone", "--host", "redis://localhost:6379"])?)?;
    let mut client = dev.client()?;
    client.call(&["AUTH", &name, &password])?;
    client.pipeline(&vec![vec!["INCR", "key"]; 7])?;
    let usage = within(WITHIN, "the commands", || {
        let usage: serde_json::Value =
            serde_json::from_str(&dev.ask(&["usage", "--db", "gone", "--json"]).ok()?).ok()?;
        (usage["total"]["commands"] == 7).then_some(usage)
    })?;
    dev.ask(&["db", "drop", "gone", "--yes"])?;
    client = dev.client()?;
    client.call(&["AUTH", OTHER_USER, "secret"])?;
    client.call(&["SET", "metered", usage["month"].as_str().context("a month")?])?;
    Ok(())
}

/// All that there is, with the second database if there is one.
fn everything(dev: &Dev) -> Result<String> {
    let mut text = contents(&mut dev.client()?, None)?;
    let mut client = dev.client()?;
    if client.call(&["AUTH", OTHER_USER, "secret"]).is_err() {
        return Ok(text);
    }
    for key in 0..100 {
        let value = client.call(&["GET", &format!("other:{key}")])?;
        writeln!(text, "other:{key} {}", value.as_str().unwrap_or("(none)"))?;
    }
    client.call(&["SELECT", "3"])?;
    writeln!(text, "{:?} {:?}", client.call(&["DBSIZE"])?, client.call(&["LRANGE", "list", "0", "-1"])?)?;
    writeln!(text, "{:?}", client.call(&["CONFIG", "GET", "maxmemory"])?)?;
    client.call(&["SELECT", "0"])?;
    if let Some(month) = client.call(&["GET", "metered"])?.as_str() {
        let json =
            |words: &[&str]| Ok::<serde_json::Value, anyhow::Error>(serde_json::from_str(&dev.ask(words)?)?);
        let gone = json(&["usage", "--db", "gone", "--month", month, "--json"])?["databases"][0].take();
        let limits = json(&["db", "show", "other", "--json"])?["limits"].take();
        let prices = json(&["prices", "show", "--json"])?;
        let commands = &gone["total"]["commands"];
        let budget = &limits["budget"];
        let throttle = &limits["budget_throttle"];
        writeln!(text, "{} {commands} {budget} {throttle} {}", gone["project"], prices["million_commands"])?;
    }
    client.call(&["SELECT", "5"])?;
    if client.call(&["EXISTS", "produced"])?.as_integer() == Some(1) {
        writeln!(text, "{:?}", client.call(&["XADD", "produced", "IDMP", "p", "m", "*", "f", "v"])?)?;
        writeln!(text, "{:?}", client.call(&["XPENDING", "produced", "g", "-", "+", "9"])?)?;
        let listed = dev.ask(&["endpoint", "list"])?;
        writeln!(
            text,
            "{:?}",
            listed.split_whitespace().filter(|word| word.contains("://")).collect::<Vec<_>>()
        )?;
    }
    Ok(text + &spread::contents(dev)? + &limited::contents(dev)?)
}

#[test]
fn directories_of_earlier_versions_open_whole() -> Result<()> {
    let golden = Path::new(GOLDEN);
    let mut opened = 0;
    for entry in fs::read_dir(golden)? {
        let archive = entry?.path();
        let Some(name) = archive.to_str().and_then(|path| path.strip_suffix(".tar.xz")) else { continue };
        let folder = unpack(&archive)?;
        let data = folder.path().join("d");
        // Twice: what this version makes of it opens too.
        for _ in 0..2 {
            let mut dev = Dev::start(&["--data", data.to_str().context("a path")?])?;
            let found = everything(&dev)?;
            let wanted = fs::read_to_string(format!("{name}.txt"))?;
            ensure!(found == wanted, "{name} held\n{wanted}\nand now holds\n{found}");
            dev.interrupt(WITHIN)?;
        }
        opened += 1;
    }
    ensure!(opened > 0, "{} has no archives", golden.display());
    Ok(())
}

#[test]
fn a_format_that_rises_leaves_a_snapshot_of_every_replica() -> Result<()> {
    for name in ["format-5", "format-7"] {
        let folder = unpack(&Path::new(GOLDEN).join(format!("{name}.tar.xz")))?;
        let data = folder.path().join("d");
        let mut dev = Dev::start(&["--data", data.to_str().context("a path")?])?;
        within(WITHIN, "the snapshots", || {
            let status: serde_json::Value =
                serde_json::from_str(&dev.ask(&["status", "--json"]).ok()?).ok()?;
            let replicas: usize = status["shards"]
                .as_array()?
                .iter()
                .filter_map(|shard| shard["replicas"].as_array())
                .map(Vec::len)
                .sum();
            let folders =
                (1..=3).filter_map(|node| fs::read_dir(data.join(format!("node-{node}/snapshots"))).ok());
            (replicas > 0 && folders.flatten().count() >= replicas).then_some(())
        })?;
        dev.interrupt(WITHIN)?;
        let found = everything(&Dev::start(&["--data", data.to_str().context("a path")?])?)?;
        ensure!(found == fs::read_to_string(format!("{GOLDEN}/{name}.txt"))?, "{name} now holds\n{found}");
    }
    Ok(())
}

#[test]
fn a_backup_of_format_4_restores_whole() -> Result<()> {
    let golden = Path::new(GOLDEN);
    let folder = unpack(&golden.join("format-4.backup.txz"))?;
    let dev = Dev::start(&[])?;
    dev.ask(&["backup", "restore", folder.path().join("b").to_str().context("a path")?])?;
    // Backups do not contain these settings.
    dev.client()?.call(&[
        "CONFIG",
        "SET",
        "maxmemory-policy",
        "allkeys-lru",
        "hash-max-listpack-entries",
        "100",
    ])?;
    let found = everything(&dev)?;
    let wanted = fs::read_to_string(golden.join("format-4.txt"))?;
    ensure!(found == wanted, "the backup held\n{wanted}\nand restores to\n{found}");
    Ok(())
}

mod real_time {
    use super::*;

    #[test]
    fn a_directory_of_this_version_opens_whole() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let data = folder.path().join("d");
        let open = || Dev::start(&["--data", data.to_str().context("a path")?]);
        let mut dev = open()?;
        fill(&mut dev.client()?)?;
        fill_other(&dev)?;
        fill_usage(&dev)?;
        spread::fill(&dev)?;
        limited::fill(&dev)?;
        let wanted = everything(&dev)?;
        dev.interrupt(WITHIN)?;
        if let Some(kept) = env::var_os("MERIDIAN_GOLDEN") {
            let name = Path::new(&kept).join("new");
            fs::write(name.with_extension("txt"), &wanted)?;
            pack(folder.path(), &name.with_extension("tar.xz"), &["d"])?;
        }
        let found = everything(&open()?)?;
        ensure!(found == wanted, "it held\n{wanted}\nand now holds\n{found}");
        Ok(())
    }
}
