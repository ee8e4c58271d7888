//! Replicas that keep their keys on disk.

mod limits;

use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Cluster, Load, LoadOptions, Setup, Tmpfs, Value, binary, until};

use crate::{
    WITHIN,
    consistency::{expect, wait_equal},
};

const VARIABLE: &str = "MERIDIAN_CACHE";
const SMALL: &str = "1mb";
/// The default cache, which these tests never fill.
const LARGE: &str = "0";
/// With their values, ten times as much as [`SMALL`].
const KEYS: usize = 10_000;
const PLANTED: &str = "planted-text";

fn setup(nodes: usize) -> Setup {
    Setup::new(nodes).shards(1)
}

/// Forms a cluster whose nodes have these caches.
fn form(cluster: &mut Cluster, caches: &[&str]) -> Result<()> {
    for (node, cache) in caches.iter().enumerate() {
        cluster.node(node).kill();
        cluster.node(node).set_environment([(VARIABLE, cache)]);
        cluster.start_node(node)?;
    }
    cluster.init()?;
    cluster.wait_ready()
}

fn value(number: usize) -> String {
    format!("{PLANTED} {number:07} ").repeat(48)
}

fn fill(client: &mut Client) -> Result<()> {
    for first in (0..KEYS).step_by(500) {
        let set =
            |n: usize| vec!["SETEX".to_owned(), format!("{PLANTED}:{n}"), (10_000 + n).to_string(), value(n)];
        let replies = client.pipeline(&(first..first + 500).map(set).collect::<Vec<_>>())?;
        ensure!(replies.iter().all(|reply| *reply == Value::Simple("OK".into())), "{:?}", replies.last());
    }
    Ok(())
}

fn read_back(client: &mut Client) -> Result<()> {
    for first in (0..KEYS).step_by(500) {
        let gets: Vec<_> =
            (first..first + 500).map(|n| vec!["GET".into(), format!("{PLANTED}:{n}")]).collect();
        for (number, reply) in (first..).zip(client.pipeline(&gets)?) {
            ensure!(reply.as_str() == Some(&value(number)), "key {number}: {reply:?}");
        }
    }
    Ok(())
}

/// The files below a folder with their sizes. Those that vanish meanwhile are left out.
fn files(folder: &Path) -> Vec<(PathBuf, u64)> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let below = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_file() => vec![(entry.path(), metadata.len())],
        _ => files(&entry.path()),
    };
    entries.flat_map(below).collect()
}

fn tree_bytes(cluster: &Cluster, node: usize) -> u64 {
    files(&cluster.nodes()[node].data().join("trees")).iter().map(|(_, bytes)| bytes).sum()
}

fn wait_spilled(cluster: &Cluster, node: usize) -> Result<()> {
    until(WITHIN, "the keys on disk", || tree_bytes(cluster, node) > (KEYS * value(0).len() * 9 / 10) as u64)
}

fn load(cluster: &Cluster) -> Load {
    Load::start(LoadOptions { rate: 100.0, ..LoadOptions::new(cluster.client_addresses()) })
}

#[test]
fn spilled_replicas_survive_kills_equal_one_that_never_spills_and_free_their_disk() {
    let setup = setup(3);
    setup.run_unformed(|cluster| {
        form(cluster, &[SMALL, "2mb", LARGE])?;
        let load = load(cluster);
        fill(&mut cluster.client(0)?)?;
        wait_spilled(cluster, 0)?;
        wait_spilled(cluster, 1)?;
        for killed in [&[0][..], &[1], &[0, 1, 2]] {
            for node in killed {
                cluster.node(*node).kill();
            }
            killed.iter().try_for_each(|node| cluster.start_node(*node))?;
            cluster.wait_ready()?;
            load.wait_acknowledged(20, WITHIN)?;
        }
        load.stop()?.verify(&mut cluster.client(0)?)?;
        for node in 0..3 {
            let mut client = cluster.client(node)?;
            client.call(&["CLIENT", "CONSISTENCY", "EVENTUAL"])?;
            read_back(&mut client)?;
        }
        wait_equal(cluster)?;
        ensure!(tree_bytes(cluster, 2) == 0);
        cluster.client(0)?.call(&["FLUSHALL"])?;
        until(WITHIN, "a free disk", || tree_bytes(cluster, 0) < 100_000)
    });
}

#[test]
fn a_replica_whose_rows_are_damaged_stops_and_is_rebuilt_from_spilled_peers() {
    let setup = setup(3);
    let errors = ["the replica has stopped", "keys on disk cannot be read", "lsm_tree", "openraft"];
    errors.into_iter().fold(setup, Setup::expect_error).run_unformed(|cluster| {
        form(cluster, &[SMALL; 3])?;
        fill(&mut cluster.client(0)?)?;
        (0..3).try_for_each(|node| wait_spilled(cluster, node))?;
        // A restart empties the cache of blocks.
        for node in 0..3 {
            cluster.node(node).stop(WITHIN)?;
            cluster.start_node(node)?;
            cluster.wait_ready()?;
        }
        wait_equal(cluster)?;
        let leader = cluster.leaders()?[0];
        let load = load(cluster);
        cluster.node(leader).stop(WITHIN)?;
        for (path, bytes) in files(&cluster.nodes()[leader].data().join("trees")) {
            if bytes > 100_000 {
                fs::OpenOptions::new().write(true).open(path)?.write_all_at(b"damaged", bytes / 2)?;
            }
        }
        cluster.start_node(leader)?;
        let mut client = cluster.client(leader)?;
        client.call(&["CLIENT", "CONSISTENCY", "EVENTUAL"])?;
        let has_said = |cluster: &mut Cluster, text| {
            cluster.node(leader).log_of_run().is_ok_and(|log| log.contains(text))
        };
        let mut reads = Ok(());
        until(WITHIN, "the damage to be found", || {
            reads = read_back(&mut client);
            reads.is_err() || has_said(cluster, "rebuilding it from the other replicas")
        })?;
        reads?;
        until(WITHIN, "a new replica", || has_said(cluster, "snapshot received"))?;
        cluster.wait_ready()?;
        wait_spilled(cluster, leader)?;
        load.stop()?.verify(&mut cluster.client(0)?)?;
        read_back(&mut client)?;
        wait_equal(cluster)
    });
}

#[test]
fn a_tree_is_encrypted_and_changes_its_key_by_a_rebuild() {
    let setup = setup(1);
    setup.run_unformed(|cluster| {
        form(cluster, &[SMALL])?;
        fill(&mut cluster.client(0)?)?;
        wait_spilled(cluster, 0)?;
        let data = cluster.nodes()[0].data().to_owned();
        let search = || Command::new("grep").args(["-rqF", PLANTED]).arg(data.join("trees")).status();
        ensure!(search()?.code() == Some(0));
        let key = cluster.nodes()[0].folder().join("node.key");
        ensure!(Command::new(binary()?).args(["key", "create"]).arg(&key).output()?.status.success());
        cluster.node(0).stop(WITHIN)?;
        cluster.node(0).set_environment([(VARIABLE, Path::new(SMALL)), ("MERIDIAN_KEY_FILE", &key)]);
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let load = load(cluster);
        expect(cluster, 0, &["key", "rotate", "--data"], 0, "rewritten with data key 2")?;
        until(WITHIN, "no readable text", || search().is_ok_and(|status| status.code() == Some(1)))?;
        load.wait_acknowledged(20, WITHIN)?;
        let load = load.stop()?;
        cluster.node(0).kill();
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        load.verify(&mut cluster.client(0)?)?;
        read_back(&mut cluster.client(0)?)
    });
}

#[test]
fn a_flush_brings_back_a_node_whose_disk_is_full() -> Result<()> {
    let setup = setup(1);
    let folder = tempfile::tempdir()?;
    let Some(disk) = Tmpfs::mount(&folder.path().join("disk"), 60 << 20)? else { return Ok(()) };
    setup.expect_error("os error 28").expect_error("StorageFull").run_unformed(|cluster| {
        cluster.node(0).kill();
        cluster.node(0).set_data(disk.path().join("data"));
        form(cluster, &[SMALL])?;
        let mut client = cluster.client(0)?;
        fill(&mut client)?;
        // A replica that reads nothing holds an export open.
        let mut stalled = cluster.client(0)?;
        stalled.send(&["SYNC"])?;
        let large = |number: usize| (0..16).map(|part| value(number * 16 + part)).collect::<String>();
        let refusal = (0..10_000).find_map(|n| client.call(&["SET", &format!("fill:{n}"), &large(n)]).err());
        ensure!(
            refusal.as_ref().is_some_and(|error| error.to_string().starts_with("MISCONF")),
            "{refusal:?}"
        );
        read_back(&mut client)?;
        client.call(&["FLUSHALL"])?;
        until(WITHIN, "writes", || client.call(&["SET", "more", "1"]).is_ok())?;
        until(WITHIN, "a free disk", || tree_bytes(cluster, 0) < 100_000)?;
        cluster.node(0).kill();
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        ensure!(cluster.client(0)?.call(&["DBSIZE"])?.as_integer() == Some(1));
        Ok(())
    });
    Ok(())
}
