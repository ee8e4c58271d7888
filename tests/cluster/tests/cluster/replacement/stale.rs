//! `recover` with a survivor that was down while the cluster changed.

use std::{fs, ops::Range, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Setup, Value, until};

use super::{recover, text, wait_voters};
use crate::{
    WITHIN, call_until_acknowledged,
    databases::{Application, meridian},
};

const REMOVAL: &str = "the replica is no longer placed here";

fn id_of(cluster: &Cluster, node: usize, asked: usize) -> Result<String> {
    let address = cluster.nodes()[node].listen().to_string();
    Ok(cluster.status(asked)?.node(&address).context("no such node")?.0.to_string())
}

/// Writes four keys, and kills the first node once it has them.
fn leave_behind(cluster: &mut Cluster) -> Result<()> {
    let mut client = cluster.client(0)?;
    client.call(&["CLIENT", "CONSISTENCY", "EVENTUAL"])?;
    for key in ["a", "b", "c", "d"] {
        call_until_acknowledged(&mut client, &["SET", key, "old"])?;
        until(WITHIN, key, || client.call(&["GET", key]).is_ok_and(|value| value != Value::Null))?;
    }
    wait_voters(cluster, &[0, 1, 2])?;
    cluster.node(0).kill();
    Ok(())
}

/// Leaves only the fourth node with the newest value, and the first without any knowledge of it.
fn with_unknown_survivor(cluster: &mut Cluster) -> Result<()> {
    leave_behind(cluster)?;
    call_until_acknowledged(&mut cluster.client(1)?, &["SET", "a", "new"])?;
    cluster.add_node("local")?;
    until(WITHIN, "the join", || id_of(cluster, 3, 1).is_ok())?;
    meridian(cluster, 1, &["node", "drain", "--yes", &id_of(cluster, 0, 1)?])?;
    wait_voters(cluster, &[1, 2, 3])?;
    (1..3).for_each(|node| cluster.node(node).kill());
    cluster.node(0).join(Vec::new());
    Ok(())
}

#[test]
fn a_survivor_that_has_joined_later_is_found() {
    Setup::new(3).run(|cluster| {
        with_unknown_survivor(cluster)?;
        cluster.start_node(0)?;
        until(WITHIN, "the newer map", || id_of(cluster, 3, 0).is_ok())?;
        recover(cluster, 0, "continues with the replica of node 4")?;
        ensure!(cluster.client(0)?.call(&["GET", "a"])?.as_str() == Some("new"));
        Ok(())
    });
}

#[test]
fn a_node_that_a_recovery_has_missed_keeps_its_data() {
    Setup::new(3).run(|cluster| {
        with_unknown_survivor(cluster)?;
        cluster.node(3).kill();
        cluster.start_node(0)?;
        until(WITHIN, "the survivor", || cluster.status(0).is_ok())?;
        recover(cluster, 0, "continues with the replica of node 1")?;
        cluster.add_node("local")?;
        until(WITHIN, "a node with a new id", || id_of(cluster, 4, 0).is_ok_and(|id| id != "4"))?;
        for _ in 0..2 {
            cluster.start_node(3)?;
            let exit = cluster.node(3).wait_exit(WITHIN)?;
            // The new map may arrive first, or the refusal of its announcement.
            let has_reason =
                ["recovered without node 4", "has no node 4"].iter().any(|text| exit.log.contains(text));
            ensure!(exit.code == Some(2) && has_reason, "{exit:?}");
            ensure!(!exit.log.contains("removing"), "{exit:?}");
        }
        Ok(())
    });
}

/// It holds only the map.
fn add_drained_node(cluster: &mut Cluster) -> Result<()> {
    cluster.add_node("local")?;
    until(WITHIN, "the join", || id_of(cluster, 3, 1).is_ok())?;
    meridian(cluster, 1, &["node", "drain", "--yes", "4"]).map(drop)
}

/// Merges two shards while the first node is down.
fn merge_without_first(cluster: &mut Cluster) -> Result<()> {
    add_drained_node(cluster)?;
    leave_behind(cluster)?;
    meridian(cluster, 3, &["db", "alter", "default", "--spread", "1"]).map(drop)
}

fn leave_only_first(cluster: &mut Cluster) -> Result<()> {
    // Only the fourth node can then tell the first of the last change.
    for node in (1..3).filter(|node| cluster.nodes()[*node].is_running()) {
        let epoch = cluster.status(node)?.epoch();
        until(WITHIN, "the map", || cluster.status(3).is_ok_and(|status| status.epoch() >= epoch))?;
    }
    (1..3).for_each(|node| cluster.node(node).kill());
    cluster.start_node(0)?;
    let epoch = cluster.status(3)?.epoch();
    until(WITHIN, "the map", || cluster.status(0).is_ok_and(|status| status.epoch() >= epoch))
}

fn until_logged(cluster: &Cluster, nodes: Range<usize>, text: &str) -> Result<()> {
    // An unused shard stays for a minute.
    until(WITHIN + Duration::from_mins(1), text, || {
        nodes
            .clone()
            .any(|node| fs::read_to_string(cluster.nodes()[node].log()).is_ok_and(|log| log.contains(text)))
    })
}

fn recover_and_import(cluster: &mut Cluster) -> Result<()> {
    recover(cluster, 0, "may predate a slot move of default")?;
    let mut client = cluster.client(0)?;
    ensure!(client.call(&["DBSIZE"])? == Value::Integer(2));
    let file = cluster.node(0).data().join("salvage").read_dir()?.next().context("no file")??.path();
    let target = format!("redis://{}", cluster.client_addresses()[0]);
    let imported = cluster.command(&["import", &file.to_string_lossy(), "--to", &target])?;
    ensure!(imported.status.success(), "{}", text(&imported));
    meridian(cluster, 0, &["db", "alter", "default", "--spread", "2"])?;
    ensure!(client.call(&["EXISTS", "a", "b", "c", "d"])? == Value::Integer(4));
    Ok(())
}

#[test]
fn copies_from_before_a_slot_move_are_reported_and_their_keys_saved() {
    Setup::new(3).shards(2).run(|cluster| {
        merge_without_first(cluster)?;
        leave_only_first(cluster)?;
        recover_and_import(cluster)
    });
}

#[test]
fn the_last_copy_of_a_removed_shard_is_kept_until_its_keys_are_saved() {
    Setup::new(3).shards(2).run(|cluster| {
        merge_without_first(cluster)?;
        // Before its drain, the fourth node may have taken a replica from one of them.
        (1..3).try_for_each(|node| until_logged(cluster, node..node + 1, REMOVAL))?;
        let obstacle = cluster.node(0).data().join("salvage");
        fs::write(&obstacle, "no folder")?;
        leave_only_first(cluster)?;
        until_logged(cluster, 0..1, "its keys cannot be saved")?;
        cluster.node(0).kill();
        fs::remove_file(obstacle)?;
        leave_only_first(cluster)?;
        recover_and_import(cluster)
    });
}

#[test]
fn a_removed_shard_leaves_no_file_in_a_healthy_cluster() {
    Setup::new(3).shards(2).run(|cluster| {
        merge_without_first(cluster)?;
        until_logged(cluster, 1..3, REMOVAL)?;
        cluster.start_node(0)?;
        until_logged(cluster, 0..1, REMOVAL)?;
        ensure!(!cluster.node(0).data().join("salvage").exists());
        Ok(())
    });
}

/// Takes the first node's replica from it while it is down.
fn drain_first(cluster: &mut Cluster) -> Result<()> {
    add_drained_node(cluster)?;
    leave_behind(cluster)?;
    meridian(cluster, 3, &["node", "drain", "--yes", &id_of(cluster, 0, 1)?])?;
    wait_voters(cluster, &[1, 2])
}

fn until_saved(cluster: &Cluster) -> Result<()> {
    until_logged(cluster, 0..1, "they may be the last copy")?;
    ensure!(fs::read_to_string(cluster.nodes()[0].log())?.contains("keys=4"));
    Ok(())
}

fn damage_snapshot(cluster: &mut Cluster) -> Result<PathBuf> {
    let path = cluster.node(0).data().join("snapshots/0000000001-0000000000000099.snapshot");
    fs::write(&path, "garbage")?;
    Ok(path)
}

#[test]
fn a_replaced_replica_saves_the_last_copy() {
    Setup::new(3).run(|cluster| {
        drain_first(cluster)?;
        leave_only_first(cluster)?;
        until_saved(cluster)
    });
}

#[test]
fn a_replaced_replica_saves_a_database_that_has_left_its_shard() {
    Setup::new(3).run(|cluster| {
        meridian(cluster, 0, &["db", "create", "shop"])?;
        call_until_acknowledged(
            &mut Application::new(cluster, "shop")?.client(cluster, 0)?,
            &["SET", "cart", "1"],
        )?;
        drain_first(cluster)?;
        meridian(cluster, 3, &["db", "alter", "shop", "--voters", "1"])?;
        leave_only_first(cluster)?;
        until_logged(cluster, 0..1, "database=\"shop\" keys=1")?;
        until_logged(cluster, 0..1, REMOVAL)?;
        // The meta group has lost all its replicas too.
        let address = cluster.nodes()[0].listen().to_string();
        let id = cluster.status(0)?.cluster().to_owned();
        let lost = [id_of(cluster, 1, 0)?, id_of(cluster, 2, 0)?].join(",");
        let output =
            cluster.command(&["recover", "--address", &address, "--lost", &lost, "--confirm", &id])?;
        let said = text(&output);
        ensure!(output.status.code() == Some(1), "{said}");
        ensure!(said.contains("Start a new cluster") && said.contains("stray-shard-1-"), "{said}");
        Ok(())
    });
}

#[test]
fn a_damaged_last_copy_is_kept_until_it_is_mended() {
    Setup::new(3).expect_error("a replica cannot be opened").run(|cluster| {
        drain_first(cluster)?;
        let snapshot = damage_snapshot(cluster)?;
        // The second start has the map without the replica on its disk.
        for _ in 0..2 {
            leave_only_first(cluster)?;
            until(WITHIN, "the warning", || {
                cluster.node(0).log_of_run().is_ok_and(|log| log.contains("its keys cannot be saved"))
            })?;
            cluster.node(0).kill();
        }
        fs::remove_file(snapshot)?;
        leave_only_first(cluster)?;
        until_saved(cluster)
    });
}

#[test]
fn a_damaged_replica_is_rebuilt_in_a_healthy_cluster() {
    Setup::new(3).expect_error("a replica cannot be opened").run(|cluster| {
        leave_behind(cluster)?;
        let snapshot = damage_snapshot(cluster)?;
        cluster.start_node(0)?;
        until(WITHIN, "the removal", || !snapshot.exists())?;
        cluster.wait_ready()?;
        ensure!(!cluster.node(0).data().join("salvage").exists());
        Ok(())
    });
}
