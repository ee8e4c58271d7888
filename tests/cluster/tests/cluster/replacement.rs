//! Machines die for good, are replaced, drained and taken out, while clients write.

mod stale;

use std::{
    fs,
    path::Path,
    process::{Command, Output, Stdio},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Load, LoadOptions, Setup, binary, until};

use crate::{WITHIN, consistency::number};

/// Writes that are acknowledged before and after something happens.
pub(crate) const AROUND: u64 = 200;
/// Silent for so long a node is replaced. Longer than a busy machine lets a living one wait.
pub(crate) const REPLACE_AFTER: &str = "replace_after = \"6s\"";

/// Kills a node and removes everything that it had.
pub(crate) fn destroy(cluster: &mut Cluster, index: usize) -> Result<()> {
    cluster.node(index).kill();
    fs::remove_dir_all(cluster.node(index).data())?;
    Ok(())
}

/// Runs a command of an administrator at a node.
fn ask(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<Output> {
    let address = cluster.nodes()[node].listen().to_string();
    cluster.command(&[arguments, &["--address", &address]].concat())
}

fn text(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    format!("{out}{error}")
}

/// Waits until every shard has exactly these nodes as voters, and all of them follow.
pub(crate) fn wait_voters(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let addresses: Vec<String> =
        nodes.iter().map(|node| cluster.nodes()[*node].listen().to_string()).collect();
    let settled = || {
        let Ok(status) = cluster.status(nodes[0]) else { return false };
        let ids: Option<Vec<u64>> =
            addresses.iter().map(|address| status.node(address).map(|(id, _)| id)).collect();
        let (Some(mut ids), Ok(shards)) = (ids, status.shards()) else { return false };
        ids.sort_unstable();
        shards.iter().all(|shard| {
            shard.leader.is_some()
                && shard.voters.keys().copied().eq(ids.iter().copied())
                && shard.voters.values().all(Option::is_some)
        })
    };
    until(WITHIN, "the voters of every shard", settled)
}

#[test]
fn three_copies_are_back_after_every_lost_machine() {
    Setup::new(3).shards(2).setting(REPLACE_AFTER).run(|cluster| {
        let mut left = vec![0, 1, 2];
        for dies in [0, 1] {
            let load = Load::start(LoadOptions::new(
                left.iter()
                    .filter(|node| **node != dies)
                    .map(|node| cluster.client_addresses()[*node])
                    .collect(),
            ));
            load.wait_acknowledged(AROUND, WITHIN)?;
            destroy(cluster, dies)?;
            load.wait_acknowledged(AROUND, WITHIN)?;
            left.retain(|node| *node != dies);
            left.push(cluster.add_node("local")?);
            wait_voters(cluster, &left)?;
            load.wait_acknowledged(AROUND, WITHIN)?;
            let record = load.stop()?;
            ensure!(
                record.failures(&[0, 1]).is_empty(),
                "clients saw errors: {:#?}",
                record.failures(&[0, 1])
            );
            for node in &left {
                record.verify(&mut cluster.client(*node)?)?;
            }
        }
        Ok(())
    });
}

/// A machine that is restored from a copy has forgotten what it had confirmed since.
#[test]
fn a_node_that_comes_back_with_an_older_disk_is_built_anew() {
    Setup::new(3).shards(2).expect_error("the disk of this node has lost writes").run(|cluster| {
        let load = Load::start(LoadOptions::new(cluster.client_addresses()[..2].to_vec()));
        load.wait_acknowledged(AROUND, WITHIN)?;
        cluster.node(2).kill();
        let data = cluster.node(2).data().to_owned();
        let copy = data.with_extension("copy");
        copy_directory(&data, &copy)?;
        cluster.start_node(2)?;
        wait_voters(cluster, &[0, 1, 2])?;
        load.wait_acknowledged(10 * AROUND, WITHIN)?;
        cluster.node(2).kill();
        fs::remove_dir_all(&data)?;
        fs::rename(&copy, &data)?;
        cluster.start_node(2)?;
        wait_built_anew(cluster, 2, 1)?;
        wait_voters(cluster, &[0, 1, 2])?;
        let record = load.stop()?;
        ensure!(record.failures(&[0, 1]).is_empty(), "clients saw errors: {:#?}", record.failures(&[0, 1]));
        // It counts again: with it, one of the others may go.
        cluster.node(0).kill();
        record.verify(&mut cluster.client(2)?)
    });
}

/// Waits until the replicas of a node, two shards and meta, were removed for the given time because its disk was older.
pub(crate) fn wait_built_anew(cluster: &Cluster, node: usize, times: usize) -> Result<()> {
    let log = cluster.nodes()[node].log().to_owned();
    let removed = || {
        let log = fs::read_to_string(&log).unwrap_or_default();
        let since = log.split("the disk of this node has lost writes").skip(times);
        since.map(|log| log.matches("no longer placed here: removing it").count()).sum::<usize>() >= 3
    };
    until(WITHIN, "the replicas to be built anew", removed)
}

pub(crate) fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?
        } else {
            fs::copy(entry.path(), target).map(|_| ())?
        }
    }
    Ok(())
}

#[test]
fn a_cluster_shrinks_to_two_nodes_that_both_have_everything() {
    Setup::new(4).shards(2).run(|cluster| {
        let load = Load::start(LoadOptions::new(cluster.client_addresses()[..2].to_vec()));
        load.wait_acknowledged(AROUND, WITHIN)?;
        for (leaves, left) in [(3, vec![0, 1, 2]), (2, vec![0, 1])] {
            let address = cluster.nodes()[leaves].listen().to_string();
            let (id, _) = cluster.status(0)?.node(&address).context("it is of the cluster")?;
            let removed = ask(cluster, leaves, &["node", "remove", "--yes", &id.to_string()])?;
            ensure!(removed.status.success() && removed.stdout.ends_with(b"removed\n"), "{}", text(&removed));
            wait_voters(cluster, &left)?;
            let exit = cluster.node(leaves).wait_exit(WITHIN)?;
            ensure!(
                exit.code == Some(2) && exit.log.contains("was permanently removed from the cluster"),
                "{exit:?}"
            );
        }
        load.wait_acknowledged(AROUND, WITHIN)?;
        let record = load.stop()?;
        ensure!(record.failures(&[0, 1]).is_empty(), "clients saw errors: {:#?}", record.failures(&[0, 1]));
        // Two nodes hold two copies: what one of them had acknowledged, the other has.
        destroy(cluster, 0)?;
        recover(cluster, 1, "No acknowledged write is lost")?;
        record.verify(&mut cluster.client(1)?)
    });
}

#[test]
fn a_drain_just_after_a_crash_keeps_the_quorum() {
    Setup::new(3).shards(1).run(|cluster| {
        let leader = cluster.leaders()?[0];
        let [drained, crashed] = [1, 2].map(|offset| (leader + offset) % 3);
        let id = number(cluster, drained)?;
        cluster.node(crashed).kill();
        let blocked = ask(cluster, leader, &["node", "drain", "--yes", &id])?;
        ensure!(
            blocked.status.code() == Some(3) && !text(&blocked).contains("no quorum"),
            "{}",
            text(&blocked)
        );
        let status = text(&ask(cluster, leader, &["status"])?);
        ensure!(status.contains("being drained") && !status.contains("DOWN"), "{status}");
        crate::call_until_acknowledged(&mut cluster.client(leader)?, &["SET", "key", "value"])?;
        let undone = ask(cluster, leader, &["node", "drain", "--undo", &id])?;
        ensure!(undone.status.success(), "{}", text(&undone));
        Ok(())
    });
}

#[test]
fn a_waiting_drain_ends_when_it_is_undone() {
    Setup::new(3).shards(1).run(|cluster| {
        let leader = cluster.leaders()?[0];
        let id = number(cluster, (leader + 1) % 3)?;
        cluster.node((leader + 2) % 3).kill();
        let address = cluster.nodes()[leader].listen().to_string();
        let mut drain = Command::new(binary()?);
        let drain = drain.args(["node", "drain", "--yes", &id, "--address", &address]).stdin(Stdio::null());
        let mut waiting = drain.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        until(WITHIN, "the end of the drain", || {
            ask(cluster, leader, &["node", "drain", "--undo", &id]).is_ok()
                && waiting.try_wait().is_ok_and(|exit| exit.is_some())
        })?;
        let waited = waiting.wait_with_output()?;
        ensure!(
            waited.status.code() == Some(1) && text(&waited).contains("active again"),
            "{}",
            text(&waited)
        );
        Ok(())
    });
}

/// Declares everybody lost who does not run, and goes on at this node.
pub(crate) fn recover(cluster: &Cluster, node: usize, expected: &str) -> Result<()> {
    let status = cluster.status(node)?;
    let ids = cluster.nodes().iter().filter_map(|node| status.node(&node.listen().to_string()));
    let lost: Vec<String> = ids.filter(|(_, up)| !up).map(|(id, _)| id.to_string()).collect();
    let lost = lost.join(",");
    let report = ask(cluster, node, &["recover", "--lost", &lost])?;
    ensure!(report.status.success() && text(&report).contains(expected), "{}", text(&report));
    let wrong = ask(cluster, node, &["recover", "--lost", &lost, "--confirm", &"0".repeat(32)])?;
    ensure!(wrong.status.code() == Some(2), "another cluster's id confirms nothing: {}", text(&wrong));
    let done = ask(cluster, node, &["recover", "--lost", &lost, "--confirm", status.cluster()])?;
    ensure!(done.status.success(), "{}", text(&done));
    Ok(())
}

#[test]
fn one_of_three_goes_on_and_the_others_do_not_come_back() {
    Setup::timed(3).shards(2).setting("command_timeout = \"2s\"").run(|cluster| {
        let mut watcher = cluster.client(0)?;
        crate::call_until_acknowledged(&mut watcher, &["WATCH", "watched"])?;
        let load = Load::start(LoadOptions::new(cluster.client_addresses()));
        load.wait_acknowledged(AROUND, WITHIN)?;
        let before = load.stop()?;
        // Everybody has applied everything: nothing is lost with the two.
        for node in 0..3 {
            before.verify(&mut cluster.client(node)?)?;
        }
        wait_voters(cluster, &[0, 1, 2])?;
        cluster.node(1).kill();
        cluster.node(2).kill();
        recover(cluster, 0, "are lost, even acknowledged ones")?;
        let replies = watcher.pipeline(&[vec!["MULTI"], vec!["INCR", "watched"], vec!["EXEC"]])?;
        ensure!(replies[2].as_array().is_none(), "a watch has outlived the recovery: {replies:?}");
        before.verify(&mut cluster.client(0)?)?;
        crate::call_until_acknowledged(&mut cluster.client(0)?, &["SET", "after", "1"])?;
        // With their old data they are a majority of the groups as they knew them.
        for node in [1, 2] {
            cluster.start_node(node)?;
        }
        for node in [1, 2] {
            let exit = cluster.node(node).wait_exit(WITHIN)?;
            ensure!(
                exit.code == Some(2) && exit.log.contains("was permanently removed from the cluster"),
                "{exit:?}"
            );
        }
        ensure!(cluster.client(0)?.call(&["GET", "after"])?.as_str() == Some("1"));
        // Without it they are new nodes.
        for node in [1, 2] {
            fs::remove_dir_all(cluster.node(node).data())?;
            cluster.start_node(node)?;
        }
        wait_voters(cluster, &[0, 1, 2])?;
        for node in 0..3 {
            before.verify(&mut cluster.client(node)?)?;
        }
        Ok(())
    });
}
