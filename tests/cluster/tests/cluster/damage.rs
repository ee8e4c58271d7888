//! Disks that are full.

mod refusals;

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use meridian_testkit::{Client, Setup, Tmpfs, until};
use tempfile::TempDir;

use crate::{WITHIN, read_back, write};

/// A disk on which a node starts, and soon finds no more room.
const DISK_BYTES: u64 = 40 << 20;
/// The same for three nodes.
const SHARED_DISK_BYTES: u64 = 120 << 20;
const ROOMY_BYTES: u64 = 2 << 30;
const VALUE_BYTES: usize = 256 << 10;

/// A disk and the folder that it is in; without the right to mount one it says so.
fn small_disk() -> Result<Option<(TempDir, Tmpfs)>> {
    let folder = tempfile::tempdir()?;
    let disk = Tmpfs::mount(&folder.path().join("disk"), DISK_BYTES)?;
    Ok(disk.map(|disk| (folder, disk)))
}

#[test]
fn a_node_alone_on_a_full_disk_refuses_writes_until_there_is_room() -> Result<()> {
    let Some((_folder, disk)) = small_disk()? else { return Ok(()) };
    // A snapshot may be due while the disk is full.
    Setup::new(1).expect_error("os error 28").run_unformed(|cluster| {
        cluster.node(0).kill();
        cluster.node(0).set_data(disk.path().join("data"));
        cluster.start_node(0)?;
        cluster.init()?;
        cluster.wait_ready()?;
        let mut client = cluster.client(0)?;
        let value = "f".repeat(VALUE_BYTES / 16);
        let mut written = 0;
        let error = loop {
            match client.call(&["SET", &format!("fill:{written}"), &value]) {
                Ok(_) => written += 1,
                Err(error) => break error.to_string(),
            }
            ensure!(written < DISK_BYTES as usize / value.len(), "a full disk is not noticed");
        };
        ensure!(error.starts_with("MISCONF No space left on the disk"), "{error}");
        // Reads go on, and nothing is lost, neither now nor by a restart.
        let last = format!("fill:{}", written - 1);
        ensure!(client.call(&["STRLEN", &last])?.as_integer() == i64::try_from(value.len()).ok(), "{last}");
        disk.resize(ROOMY_BYTES)?;
        until(WITHIN, "writes", || client.call(&["SET", "more", "1"]).is_ok())?;
        cluster.node(0).kill();
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let kept = cluster.client(0)?.call(&["DBSIZE"])?.as_integer();
        ensure!(kept == i64::try_from(written + 1).ok(), "{kept:?} keys of {written} and one");
        Ok(())
    });
    Ok(())
}

#[test]
fn a_full_disk_on_one_node_stops_only_that_node() -> Result<()> {
    let Some((_folder, disk)) = small_disk()? else { return Ok(()) };
    // What the node says when its log has failed, and what Raft says.
    let setup = Setup::new(3).expect_error("os error 28").expect_error(" openraft::");
    setup.run_unformed(|cluster| {
        cluster.node(2).kill();
        cluster.node(2).set_data(disk.path().join("data"));
        cluster.start_node(2)?;
        cluster.init()?;
        cluster.wait_ready()?;
        let mut client = cluster.client(0)?;
        write(&mut client, "a", 100)?;
        let value = "f".repeat(VALUE_BYTES);
        let filling = 2 * DISK_BYTES / VALUE_BYTES as u64;
        for index in 0..filling {
            // The value is overwritten: it is the log that fills the disk.
            client.call(&["SET", &format!("fill:{}", index % 8), &value])?;
        }
        write(&mut client, "b", 100)?;
        // With room again it begins anew by itself, and catches up.
        disk.resize(ROOMY_BYTES)?;
        cluster.wait_ready()?;
        until(WITHIN, "the node to catch up", || {
            let shards = cluster.status(0).and_then(|status| status.shards());
            shards.is_ok_and(|shards| {
                shards.iter().all(|shard| shard.voters.values().all(|lag| *lag == Some(0)))
            })
        })?;
        cluster.node(0).kill();
        let mut client = cluster.client(2)?;
        read_back(&mut client, "a", 100)?;
        read_back(&mut client, "b", 100)?;
        ensure!(
            client.call(&["STRLEN", "fill:0"])?.as_integer() == i64::try_from(VALUE_BYTES).ok(),
            "fill:0"
        );
        Ok(())
    });
    Ok(())
}

#[test]
fn a_node_with_a_full_disk_transfers_leadership_it_wins() -> Result<()> {
    let Some((_folder, disk)) = small_disk()? else { return Ok(()) };
    // A snapshot may meet the disk when it is full to the last byte.
    Setup::new(3).shards(8).expect_error("no snapshot could be written").run_unformed(|cluster| {
        cluster.node(2).kill();
        cluster.node(2).set_data(disk.path().join("data"));
        cluster.start_node(2)?;
        cluster.init()?;
        cluster.wait_ready()?;
        let address = cluster.nodes()[2].listen().to_string();
        let (full, _) = cluster.status(2)?.node(&address).context("the node is known")?;
        let mut client = cluster.client(1)?;
        let value = "f".repeat(VALUE_BYTES);
        let mut index = 0;
        while !cluster.status(2)?.is_draining(full) {
            client.call(&["SET", &format!("fill:{index}"), &value])?;
            index += 1;
        }
        // About half of what it led goes to the node without room.
        cluster.node(0).kill();
        until(WITHIN, "writes to all shards", || write(&mut client, "a", 100).is_ok())?;
        read_back(&mut client, "a", 100)
    });
    Ok(())
}

#[test]
fn nodes_that_share_a_full_disk_keep_serving_reads_and_reuse_freed_space() -> Result<()> {
    let Some((_folder, disk)) = small_disk()? else { return Ok(()) };
    disk.resize(SHARED_DISK_BYTES)?;
    // A snapshot may meet the disk when it is full to the last byte.
    Setup::new(3).shards(2).expect_error("no snapshot could be written").run_unformed(|cluster| {
        for index in 0..3 {
            cluster.node(index).kill();
            cluster.node(index).set_data(disk.path().join(format!("data-{index}")));
            cluster.start_node(index)?;
        }
        cluster.init()?;
        cluster.wait_ready()?;
        let mut client = cluster.client(0)?;
        let value = "f".repeat(VALUE_BYTES / 16);
        let address = cluster.nodes()[0].listen().to_string();
        let mut count = 0;
        let full_since = Instant::now();
        loop {
            let (written, error) = fill(&mut client, &value)?;
            ensure!(error.starts_with("MISCONF No space left on the disk"), "{error}");
            count = count.max(written);
            let table = cluster.command(&["status", "--address", &address])?;
            if String::from_utf8_lossy(&table.stdout).contains("disk full") {
                break;
            }
            // Snapshots have made room once more.
            ensure!(full_since.elapsed() < WITHIN, "the status does not say so");
        }
        // The simulation shows that the leaders stay where they are meanwhile.
        for index in 0..count.min(50) {
            let length = client.call(&["STRLEN", &format!("fill:{index}")])?.as_integer();
            ensure!(length == i64::try_from(value.len()).ok(), "fill:{index}: {length:?}");
        }
        // Most of it goes key by key, and there is room for others.
        for index in 0..count * 3 / 4 {
            client.call(&["DEL", &format!("fill:{index}")])?;
        }
        until(WITHIN, "writes after DEL", || client.call(&["SET", "more", &value]).is_ok())?;
        // The same with all of it, again and again.
        for _ in 0..2 {
            fill(&mut client, &value)?;
            client.call(&["FLUSHALL"])?;
            until(WITHIN, "writes after FLUSHALL", || client.call(&["SET", "more", &value]).is_ok())?;
        }
        Ok(())
    });
    Ok(())
}

/// Sets keys until one is refused; how many there are, and the error.
fn fill(client: &mut Client, value: &str) -> Result<(usize, String)> {
    for written in 0..SHARED_DISK_BYTES as usize / value.len() {
        match client.call(&["SET", &format!("fill:{written}"), value]) {
            // It was under way while the leader changed to a node that has no room either.
            Err(error) if !error.to_string().starts_with("TIMEOUT") => {
                return Ok((written, error.to_string()));
            }
            _ => {}
        }
    }
    bail!("a full disk is not noticed")
}
