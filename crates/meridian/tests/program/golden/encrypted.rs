//! Encrypted data directories, backups and archives of earlier versions open whole.
//!
//! `tests/golden/NAME.encrypted.txz` has a node's directory `d`, its backup destination `vault`, and their `contents`.

use std::{env, fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Dev, Setup, binary, contents, fill_with_string, until};
use serde_json::Value as Json;

use super::{GOLDEN, pack, unpack};
use crate::WITHIN;

/// The master key of both the directory and the backups.
const KEY: &str = "676f6c64656e20676f6c64656e20676f6c64656e20676f6c64656e20676f6c64";

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

/// Starts one node, whose key is the file `key` in `folder`.
fn start(folder: &Path) -> Result<Cluster> {
    let key = folder.join("key");
    fs::write(&key, KEY)?;
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600))?;
    let setup = Setup::new(1).shards(1).setting(&format!("key_file = {key:?}"));
    setup.setting(&format!("backup_key_file = {key:?}")).start()
}

fn backup(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[&["backup"], arguments, &["--address", &address]].concat())?;
    ensure!(output.status.success(), "{arguments:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    ensure!(Command::new("cp").arg("-a").args([from, to]).status()?.success(), "cp {}", from.display());
    Ok(())
}

/// Checks that the directory and the end of the archive in `folder` both have its contents.
fn check(folder: &Path) -> Result<()> {
    let wanted = fs::read_to_string(folder.join("contents"))?;
    let mut cluster = start(folder)?;
    cluster.node(0).stop(WITHIN)?;
    fs::remove_dir_all(cluster.nodes()[0].data())?;
    copy(&folder.join("d"), cluster.nodes()[0].data())?;
    cluster.start_node(0)?;
    cluster.wait_ready()?;
    let found = contents(&mut cluster.client(0)?, None)?;
    ensure!(found == wanted, "the directory held\n{wanted}\nand now holds\n{found}");

    let dev = Dev::start(&["--nodes", "1"])?;
    let vault = folder.join("vault");
    let key = folder.join("key");
    let point = ["--db", "default", "--at", "latest", "--backup-key-file", text(&key)?];
    dev.ask(&[&["backup", "restore", text(&vault)?], &point[..]].concat())?;
    // Backups do not contain these settings.
    dev.client()?.call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])?;
    dev.client()?.call(&["CONFIG", "SET", "hash-max-listpack-entries", "100"])?;
    let found = contents(&mut dev.client()?, None)?;
    ensure!(found == wanted, "the archive held\n{wanted}\nand restores to\n{found}");
    Ok(())
}

#[test]
fn those_of_earlier_versions_open_whole() -> Result<()> {
    let mut opened = 0;
    for entry in fs::read_dir(GOLDEN)? {
        let archive = entry?.path();
        if text(&archive)?.ends_with(".encrypted.txz") {
            let folder = unpack(&archive)?;
            check(folder.path()).with_context(|| archive.display().to_string())?;
            opened += 1;
        }
    }
    ensure!(opened > 0, "there is no encrypted archive");
    Ok(())
}

mod real_time {
    use super::*;

    #[test]
    fn those_of_this_version_open_whole() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let mut cluster = start(folder.path())?;
        let vault = folder.path().join("vault");
        cluster.client(0)?.call(&["SET", "in the backup", "1"])?;
        let options = ["--every", "24h", "--keep", "1d", "--archive", "1d", "--encrypt"];
        backup(&cluster, &[&["schedule", text(&vault)?], &options[..]].concat())?;
        let status = || {
            let status = backup(&cluster, &["status", "--json"]).unwrap_or_default();
            serde_json::from_str::<Json>(&status).unwrap_or_default()["databases"][0].clone()
        };
        until(WITHIN, "the first backup", || status()["backup"].is_string())?;
        // Encrypted files do not compress, and these go into the repository.
        fill_with_string(&mut cluster.client(0)?, 100)?;
        fs::write(folder.path().join("contents"), contents(&mut cluster.client(0)?, None)?)?;
        cluster.client(0)?.call(&["SWAPDB", "14", "15"])?;
        let mut events = Command::new(binary()?);
        events.args(["backup", "events"]).arg(&vault);
        until(WITHIN, "the last write in the archive", || {
            events.output().is_ok_and(|all| String::from_utf8_lossy(&all.stdout).contains("SWAPDB"))
        })?;
        // The destination will not exist when the directory is opened again.
        backup(&cluster, &["unschedule"])?;
        cluster.node(0).stop(WITHIN)?;
        copy(cluster.nodes()[0].data(), &folder.path().join("d"))?;
        if let Some(kept) = env::var_os("MERIDIAN_GOLDEN") {
            let archive = Path::new(&kept).join("new.encrypted.txz");
            pack(folder.path(), &archive, &["d", "vault", "contents"])?;
        }
        check(folder.path())
    }
}
