//! From the previous release to this version, as `docs/guide/upgrade.md` says: one node after the other, while clients write.

mod administration;
mod older;
mod slot_moves;

use std::{path::Path, process::Command};

use anyhow::{Context, Result, bail, ensure};
use meridian_testkit::{Client, Cluster, LoadRecord, Release, Setup, Value, binary, contents, fill, until};
use meridian_topology::Format;

use crate::{
    WITHIN,
    consistency::{expect, wait_equal},
    faults::around,
    scripts::see_what_stands_before_them,
    waiting::{DATA, META, block, leader_of},
};

#[test]
fn a_cluster_is_upgraded_node_by_node() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    let new = binary()?;
    Setup::new(3).binary(release.binary().to_owned()).run(|cluster| upgrade(cluster, release.binary(), &new));
    Ok(())
}

/// Each version leads and follows the other, and reads the other's log after a restart.
#[test]
fn the_newest_release_shares_a_cluster_with_this_version_and_is_gone_back_to() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    let old = release.binary();
    let new = &binary()?;
    Setup::new(3).binary(old.to_owned()).run(|cluster| {
        fill(&mut cluster.client(0)?)?;
        let mut written = Written { filled: contents(&mut cluster.client(0)?, None)?, records: Vec::new() };
        for node in [0, 1] {
            written.restart(cluster, node, new)?;
        }
        written.is_on_every_replica(cluster)?;
        written.restart(cluster, 0, old)?;
        // The versions hold the same data. Meta replicas are compared only within one version.
        until(WITHIN, "equal data on both versions", || {
            expect(cluster, 0, &["check"], 2, "shard 1: equal").is_ok()
        })?;
        expect(cluster, 0, &["check"], 2, "shard meta: not compared")?;
        for node in [0, 2] {
            written.restart(cluster, node, new)?;
        }
        wait_equal(cluster)?;
        written.is_read_by(&mut cluster.client(0)?)
    });
    Ok(())
}

fn upgrade(cluster: &mut Cluster, old: &Path, new: &Path) -> Result<()> {
    fill(&mut cluster.client(0)?)?;
    let mut written = Written { filled: contents(&mut cluster.client(0)?, None)?, records: Vec::new() };
    for node in [0, 1] {
        written.restart(cluster, node, new)?;
    }
    let address = cluster.nodes()[0].listen().to_string();
    let last = cluster.nodes()[2].listen().to_string();
    let (last, _) = cluster.status(0)?.node(&last).context("it is in the map")?;
    let status = Command::new(new).args(["status", "--address", &address]).output()?.stdout;
    let wanted = format!("format {}, until these nodes are upgraded: {last}\n", Format::PREVIOUS);
    ensure!(String::from_utf8_lossy(&status).contains(&wanted), "{}", String::from_utf8_lossy(&status));
    for meta_leader in [0, 2] {
        let_lead(cluster, META, meta_leader)?;
        new_settings_are_refused(cluster, new).with_context(|| format!("node {meta_leader} leads"))?;
    }
    written.is_on_every_replica(cluster)?;
    // One goes back before all go on.
    for (node, version) in [(0, old), (0, new), (2, new)] {
        written.restart(cluster, node, version)?;
    }
    wait_for_newest_format(cluster)?;
    wait_equal(cluster)?;
    // Entries of both formats are in the logs now, and replayed by whoever starts.
    for node in 0..3 {
        written.restart(cluster, node, new)?;
    }
    written.is_on_every_replica(cluster)?;
    there_is_no_way_back(cluster, old)
}

fn wait_for_newest_format(cluster: &Cluster) -> Result<()> {
    until(WITHIN, "the new format", || {
        cluster.status(0).is_ok_and(|status| status.format() == Some(Format::NEWEST.number().into()))
    })
}

/// Stops all nodes, and starts them with this version.
pub(crate) fn upgrade_all_at_once(cluster: &mut Cluster) -> Result<()> {
    for node in 0..cluster.len() {
        cluster.node(node).stop(WITHIN)?;
        cluster.node(node).set_binary(&binary()?);
    }
    (0..cluster.len()).try_for_each(|node| cluster.start_node(node))
}

fn new_settings_are_refused(cluster: &Cluster, new: &Path) -> Result<()> {
    let address = cluster.nodes()[0].listen().to_string();
    let change = ["config", "set", "quorum_reads", "yes", "--address", &address];
    let refused = Command::new(new).args(change).output()?;
    let said = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && said.contains("all nodes to run this version"), "{refused:?}");
    Ok(())
}

/// What the cluster has to hold.
struct Written {
    filled: String,
    records: Vec<LoadRecord>,
}

impl Written {
    /// Restarts a node with this version, while clients write through the others and see no error.
    fn restart(&mut self, cluster: &mut Cluster, node: usize, version: &Path) -> Result<()> {
        let (record, gap) = around(cluster, node, |cluster| {
            let exit = cluster.node(node).stop(WITHIN)?;
            ensure!(exit.code == Some(0), "exit code {:?}\n{}", exit.code, exit.log);
            cluster.node(node).set_binary(version);
            cluster.start_node(node)?;
            cluster.wait_ready()
        })?;
        eprintln!("node {node}: longest gap {} ms", gap.as_millis());
        self.records.push(record);
        Ok(())
    }

    /// Clients see the state of the replica that leads: each does in turn.
    fn is_on_every_replica(&self, cluster: &mut Cluster) -> Result<()> {
        for node in 0..3 {
            let_lead(cluster, DATA, node)?;
            let mut client = cluster.client(node)?;
            // Whichever version leads, and whichever the command comes through.
            for proxy in 0..3 {
                see_what_stands_before_them(&mut cluster.client(proxy)?)
                    .with_context(|| format!("node {node} leads, asked through node {proxy}"))?;
                let mut blocked = block(cluster, proxy, &["BLPOP", "awaited", "0"])?;
                client.call(&["RPUSH", "awaited", "element"])?;
                ensure!(matches!(blocked.read()?, Value::Array(_)), "node {node} leads, node {proxy} waits");
            }
            client.call(&["DEL", "place:0", "place:1", "place:2", "place:3"])?;
            self.is_read_by(&mut client).with_context(|| format!("on node {node}"))?;
        }
        Ok(())
    }

    fn is_read_by(&self, client: &mut Client) -> Result<()> {
        let found = contents(client, Some("load-"))?;
        ensure!(found == self.filled, "found\n{found}\ninstead of\n{}", self.filled);
        self.records.iter().try_for_each(|record| record.verify(client))
    }
}

/// Makes `node` the leader of a shard. Placement or an election may choose another, so it takes several attempts.
fn let_lead(cluster: &mut Cluster, shard: usize, node: usize) -> Result<()> {
    for _ in 0..5 {
        match leader_of(cluster, shard)? {
            leader if leader == node => return Ok(()),
            leader => hand_over(cluster, leader, node)?,
        }
    }
    bail!("node {node} does not come to lead shard {shard}")
}

/// A leader that stops hands over to a live follower, so the third node is paused meanwhile.
fn hand_over(cluster: &mut Cluster, leader: usize, successor: usize) -> Result<()> {
    let third = 3 - leader - successor;
    cluster.node(third).pause()?;
    let mut client = cluster.client(leader)?;
    until(WITHIN, "one that follows", || {
        let info = client.call(&["INFO", "replication"]);
        info.is_ok_and(|info| info.as_str().is_some_and(|info| info.contains("connected_slaves:1\r")))
    })?;
    cluster.node(leader).stop(WITHIN)?;
    cluster.node(third).resume()?;
    cluster.start_node(leader)?;
    cluster.wait_ready()
}

fn there_is_no_way_back(cluster: &mut Cluster, old: &Path) -> Result<()> {
    cluster.node(0).stop(WITHIN)?;
    cluster.node(0).set_binary(old);
    cluster.start_node(0)?;
    let exit = cluster.node(0).wait_exit(WITHIN)?;
    let said = exit.log.lines().find(|line| line.starts_with("meridian: ")).context("it says why")?;
    let is_newer = said.contains("has format ") && said.contains("but this version reads at most format ");
    ensure!(exit.code == Some(2) && is_newer, "exit code {:?}\n{}", exit.code, exit.log);
    Ok(())
}
