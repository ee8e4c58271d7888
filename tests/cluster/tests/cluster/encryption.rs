//! Encryption at rest: no file shows a key name or a value, through every change of keys while clients write.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Load, LoadOptions, Release, Setup, binary, until, within};
use serde_json::Value as Json;

use crate::{
    WITHIN,
    consistency::{corruptible, expect, wait_equal, with_corrupt_follower},
    databases::{Application, db},
    metrics, read_back, write,
};

/// A part of every key name, value and user name that must not be readable.
const PLANTED: &str = "planted-text";

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

/// Runs a command that needs no cluster, and returns its output.
fn local(arguments: &[&str], code: i32) -> Result<String> {
    let output = Command::new(binary()?).args(arguments).output()?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.code() == Some(code), "{arguments:?}: {}\n{said}", output.status);
    Ok(said)
}

/// Creates a key file, and returns the key's id.
fn create_key(path: &Path) -> Result<String> {
    let said = local(&["key", "create", text(path)?], 0)?;
    Ok(said.split(' ').nth(4).context("no id")?.to_owned())
}

fn key_file(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes()[node].folder().join("node.key")
}

/// Stops a node if it runs, and starts it with these variables.
fn restart(cluster: &mut Cluster, node: usize, variables: &[(&str, &str)]) -> Result<()> {
    if cluster.node(node).is_running() {
        cluster.node(node).stop(WITHIN)?;
    }
    cluster.node(node).set_environment(variables.iter().copied());
    cluster.start_node(node)
}

/// Restarts a node with a new key file, and returns the key's id.
fn encrypt(cluster: &mut Cluster, node: usize) -> Result<String> {
    let path = key_file(cluster, node);
    let id = create_key(&path)?;
    restart(cluster, node, &[("MERIDIAN_KEY_FILE", text(&path)?)])?;
    cluster.wait_ready().map(|()| id)
}

/// Waits until the node with this master key has rewritten its files, and returns its status.
fn settled(cluster: &Cluster, master_key: &str) -> Result<Json> {
    let address = cluster.nodes()[0].listen().to_string();
    within(WITHIN, "rewritten files", || {
        let output =
            Command::new(binary().ok()?).args(["key", "status", "--json", "--address", &address]).output();
        let status: Json = serde_json::from_slice(&output.ok()?.stdout).ok()?;
        let is_it = |node: &&Json| node["master_key"] == master_key && node["is_rewriting"] == false;
        status["nodes"].as_array()?.iter().find(is_it).cloned()
    })
}

/// The names of a node's files that contain the planted text.
fn readable(cluster: &Cluster, node: usize) -> Result<Vec<String>> {
    // It is repeated if a file has vanished under it.
    within(WITHIN, "a complete search", || {
        let mut grep = Command::new("grep");
        let output =
            grep.args(["-rlF", PLANTED, "."]).current_dir(cluster.nodes()[node].data()).output().ok()?;
        let names = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
        matches!(output.status.code(), Some(0 | 1)).then_some(names)
    })
}

fn files(folder: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() { all.extend(files(&path)?) } else { all.extend([(path.clone(), fs::read(path)?)]) }
    }
    Ok(all)
}

/// Writes so much while node 2 is down that it needs a snapshot, and starts it again.
fn catch_up_by_snapshot(cluster: &mut Cluster) -> Result<()> {
    cluster.node(2).stop(WITHIN)?;
    let mut client = cluster.client(0)?;
    let value = PLANTED.repeat((1 << 20) / PLANTED.len());
    // The log's size is checked only every few entries.
    for _ in 0..130 {
        client.call(&["SET", "large", &value])?;
    }
    // A new key causes a snapshot too, but only a short log shows that the entries are gone.
    until(WITHIN, "a purge of the leader's log", || {
        let pages = [0, 1].into_iter().flat_map(|node| metrics::ask(cluster, node, "/metrics"));
        let mut sizes =
            pages.flat_map(|page| metrics::values(&page.body, "meridian_shard_log_bytes", &["shard=\"1\""]));
        client.call(&["INCR", "{large}count"]).is_ok() && sizes.any(|bytes| bytes < f64::from(100 << 20))
    })?;
    cluster.start_node(2)?;
    until(WITHIN, "the snapshot", || {
        cluster.node(2).log_of_run().is_ok_and(|log| log.contains("snapshot received"))
    })?;
    cluster.wait_ready()
}

#[test]
fn encryption_is_switched_on_rotated_and_switched_off_while_clients_write() {
    Setup::new(3).shards(2).expect_error("the master keys were not reloaded").run(|cluster| {
        let mut client = cluster.client(0)?;
        write(&mut client, PLANTED, 200)?;
        client.call(&["ACL", "SETUSER", PLANTED, "on"])?;
        client.call(&["SAVE"])?;
        db(cluster, &["create", "shop"])?;
        let shop = Application::new(cluster, "shop")?;
        shop.client(cluster, 0)?.call(&["SET", "key", PLANTED])?;
        let load = Load::start(LoadOptions {
            prefix: format!("{PLANTED}-load"),
            rate: 100.0,
            ..LoadOptions::new(cluster.client_addresses())
        });
        let mut ids = vec![encrypt(cluster, 0)?, encrypt(cluster, 1)?];
        expect(cluster, 0, &["key", "rotate", "--data"], 1, "started without key_file")?;
        expect(cluster, 0, &["key", "status"], 0, "all new data")?;
        ensure!(readable(cluster, 2)?.iter().any(|name| name.starts_with("./log/")));
        ids.push(encrypt(cluster, 2)?);
        for (node, id) in ids.iter().enumerate() {
            // The status lists the old audit logs and dump.rdb, which are the operator's to remove.
            for file in settled(cluster, id)?["other_files"].as_array().context("no files")? {
                fs::remove_file(file["path"].as_str().context("no path")?)?;
            }
            ensure!(readable(cluster, node)?.is_empty(), "{:?}", readable(cluster, node));
        }
        let refused = cluster.client(1)?.call(&["BGSAVE"]).err().context("it saves")?.to_string();
        ensure!(refused.contains("the data directory is encrypted"), "{refused}");
        for shard in ["2", "1"] {
            db(cluster, &["move", "shop", "--to", shard])?;
        }
        cluster.client(0)?.call(&["ACL", "DELUSER", PLANTED])?;
        expect(cluster, 0, &["key", "rotate", "--data"], 0, "node 3: rewritten with data key 2")?;
        ids[0] = the_master_key_is_rotated(cluster, &ids[0])?;
        a_wrong_key_changes_nothing(cluster, &ids[0])?;
        load.wait_acknowledged(20, WITHIN)?;
        for node in 0..3 {
            ensure!(readable(cluster, node)?.is_empty(), "{:?}", readable(cluster, node));
        }
        expect(cluster, 0, &["key", "rotate", "--plain"], 0, "node 3: not encrypted")?;
        for node in 0..3 {
            restart(cluster, node, &[])?;
            cluster.wait_ready()?;
        }
        load.wait_acknowledged(20, WITHIN)?;
        load.stop()?.verify(&mut cluster.client(1)?)?;
        ensure!(shop.client(cluster, 2)?.call(&["GET", "key"])?.as_str() == Some(PLANTED));
        read_back(&mut cluster.client(2)?, PLANTED, 200)?;
        wait_equal(cluster)
    });
}

/// Gives node 0 a new master key by SIGHUP, and returns its id. The key file is left with only that key.
fn the_master_key_is_rotated(cluster: &mut Cluster, old_id: &str) -> Result<String> {
    let path = key_file(cluster, 0);
    let data = cluster.node(0).data().to_owned();
    ensure!(local(&["key", "create", text(&path)?], 2)?.contains("exists already"));
    let old = fs::read_to_string(&path)?;
    fs::remove_file(&path)?;
    let id = create_key(&path)?;
    let new = fs::read_to_string(&path)?;
    cluster.node(0).hang_up()?;
    let refusal = format!("the master key {old_id} is in use");
    until(WITHIN, "the refusal", || cluster.node(0).log_of_run().is_ok_and(|log| log.contains(&refusal)))?;
    fs::write(&path, format!("{new}{old}"))?;
    cluster.node(0).hang_up()?;
    settled(cluster, &id)?;
    expect(cluster, 0, &["key", "status"], 0, &format!("encrypted with the master key {old_id}: "))?;
    let show = ["audit", "show", text(&data)?, "--key-file", text(&path)?];
    until(WITHIN, "the record", || local(&show, 0).is_ok_and(|shown| shown.contains("key rotate master")))?;
    let shown = local(&show, 0)?;
    ensure!(shown.contains(PLANTED) && shown.contains("key rotate --data"), "{shown}");
    ensure!(local(&show[..3], 2)?.contains(old_id));
    ensure!(local(&["audit", "verify", text(&data)?], 0)?.contains("intact"));
    fs::write(&path, new)?;
    Ok(id)
}

/// Leaves node 0 running with a key command.
fn a_wrong_key_changes_nothing(cluster: &mut Cluster, id: &str) -> Result<()> {
    cluster.node(0).stop(WITHIN)?;
    let before = files(cluster.node(0).data())?;
    let other = key_file(cluster, 1);
    for (variables, reason) in [
        (&[][..], id),
        (&[("MERIDIAN_KEY_FILE", text(&other)?)], id),
        (&[("MERIDIAN_KEY_FILE", "missing.key")], "key_file: missing.key: No such file"),
        (&[("MERIDIAN_KEY_COMMAND", "exit 7")], "key_command: it failed"),
    ] {
        restart(cluster, 0, variables)?;
        let exit = cluster.node(0).wait_exit(WITHIN)?;
        let last = exit.log.lines().last().unwrap_or_default();
        ensure!(exit.code == Some(2) && last.contains(reason), "{variables:?}: {:?} {last}", exit.code);
    }
    ensure!(files(cluster.node(0).data())? == before, "the directory has changed");
    expect(cluster, 1, &["key", "status"], 1, "node 1: nobody answers")?;
    let command = format!("cat {}", text(&key_file(cluster, 0))?);
    restart(cluster, 0, &[("MERIDIAN_KEY_COMMAND", &command)])?;
    cluster.wait_ready()
}

#[test]
fn a_lagging_node_of_the_previous_release_gets_a_snapshot_from_an_encrypted_one() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    Setup::new(3).metrics().binary(release.binary().to_owned()).run(|cluster| {
        write(&mut cluster.client(0)?, PLANTED, 200)?;
        for node in [0, 1] {
            cluster.node(node).set_binary(&binary()?);
            encrypt(cluster, node)?;
        }
        catch_up_by_snapshot(cluster)?;
        expect(cluster, 0, &["key", "status"], 0, "all new data")?;
        // The previous release can take the directory back, but not without its key.
        cluster.node(1).set_binary(release.binary());
        restart(cluster, 1, &[])?;
        let exit = cluster.node(1).wait_exit(WITHIN)?;
        ensure!(exit.code == Some(2) && exit.log.contains("master key"), "{}", exit.log);
        cluster.node(1).set_binary(&binary()?);
        restart(cluster, 1, &[("MERIDIAN_KEY_FILE", text(&key_file(cluster, 1))?)])?;
        cluster.wait_ready()?;
        cluster.node(2).set_binary(&binary()?);
        ensure!(readable(cluster, 2)?.iter().any(|name| name.starts_with("./snapshots/")));
        let id = encrypt(cluster, 2)?;
        settled(cluster, &id)?;
        for node in 0..3 {
            ensure!(readable(cluster, node)?.is_empty(), "{:?}", readable(cluster, node));
        }
        read_back(&mut cluster.client(2)?, PLANTED, 200)?;
        wait_equal(cluster)
    });
    Ok(())
}

#[test]
fn a_diverged_replica_is_salvaged_and_rebuilt_without_a_readable_file() -> Result<()> {
    let Some(setup) = corruptible() else { return Ok(()) };
    let folder = tempfile::tempdir()?;
    let key = folder.path().join("node.key");
    let rdb = folder.path().join("salvaged.rdb");
    create_key(&key)?;
    setup.setting(&format!("key_file = {:?}", text(&key)?)).run(|cluster| {
        let (leader, follower) = with_corrupt_follower(cluster)?;
        cluster.client(leader)?.call(&["SET", "corrupt-me", PLANTED])?;
        until(WITHIN, "the snapshot", || {
            cluster.node(follower).log_of_run().is_ok_and(|log| log.contains("snapshot received"))
        })?;
        wait_equal(cluster)?;
        for node in 0..3 {
            ensure!(readable(cluster, node)?.is_empty(), "{:?}", readable(cluster, node));
        }
        let salvaged =
            files(&cluster.node(leader).data().join("salvage"))?.into_keys().next().context("no file")?;
        expect(cluster, leader, &["status"], 0, text(&salvaged)?)?;
        local(&["key", "decrypt", text(&salvaged)?, text(&rdb)?, "--key-file", text(&key)?], 0)?;
        let plain = fs::read(&rdb)?;
        ensure!(plain.starts_with(b"REDIS") && String::from_utf8_lossy(&plain).contains(PLANTED));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_standalone_proxy_encrypts_its_map_and_audit_log() {
    Setup::new(1).run(|cluster| {
        cluster.client(0)?.call(&["ACL", "SETUSER", PLANTED, "on"])?;
        let proxy = cluster.add_stopped_node("local");
        fs::create_dir_all(cluster.node(proxy).folder())?;
        let path = key_file(cluster, proxy);
        let role = ("MERIDIAN_ROLES", "proxy");
        let id = create_key(&path)?;
        restart(cluster, proxy, &[role])?;
        until(WITHIN, "a plain map", || cluster.node(proxy).data().join("map").exists())?;
        ensure!(readable(cluster, proxy)? == ["./map"]);
        restart(cluster, proxy, &[role, ("MERIDIAN_KEY_FILE", text(&path)?)])?;
        cluster.client(proxy)?.call(&["ACL", "SETUSER", PLANTED, "off"])?;
        until(WITHIN, "no readable file", || readable(cluster, proxy).is_ok_and(|names| names.is_empty()))?;
        restart(cluster, proxy, &[role])?;
        let exit = cluster.node(proxy).wait_exit(WITHIN)?;
        ensure!(
            exit.code == Some(2) && exit.log.contains(&format!("with the master key {id}")),
            "{}",
            exit.log
        );
        Ok(())
    });
}
