//! Replicas that differ are found, quarantined and rebuilt. A debug build corrupts the replicas of a node with `CORRUPT_REPLICA`: they
//! apply `corrupt-mE` in place of `corrupt-me`.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Setup, Value, binary, test_build, until};

use crate::{WITHIN, read_back, waiting::leader_of_data, write};

/// Runs a command of the binary at a node. Returns its exit code and all that it has printed.
pub(crate) fn run(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<(Option<i32>, String)> {
    let address = cluster.nodes()[node].listen().to_string();
    // The cluster may have begun with the binary of a release.
    let output = Command::new(binary()?).args(arguments).args(["--address", &address]).output()?;
    Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

/// Runs it, and demands an exit code and a text.
pub(crate) fn expect(
    cluster: &Cluster,
    node: usize,
    arguments: &[&str],
    code: i32,
    text: &str,
) -> Result<()> {
    let (exit, said) = run(cluster, node, arguments)?;
    ensure!(exit == Some(code) && said.contains(text), "{arguments:?}: exit code {exit:?}\n{said}");
    Ok(())
}

/// Waits until the cluster has found all replicas equal by itself.
pub(crate) fn wait_equal(cluster: &Cluster) -> Result<()> {
    until(WITHIN, "equal replicas", || {
        run(cluster, 0, &["status", "--json"]).is_ok_and(|(code, said)| {
            code == Some(0) && !said.contains("not_compared") && said.contains("\"equal\"")
        })
    })
    .with_context(|| format!("{:?}", run(cluster, 0, &["status"])))?;
    expect(cluster, 0, &["check"], 0, "shard meta: equal")
}

/// The number of a node in the map.
pub(crate) fn number(cluster: &Cluster, node: usize) -> Result<String> {
    let address = cluster.nodes()[node].listen().to_string();
    Ok(cluster.status(node)?.node(&address).context("it is in the map")?.0.to_string())
}

/// Restarts a follower so that it corrupts its replica. Returns the leader and that follower.
pub(crate) fn with_corrupt_follower(cluster: &mut Cluster) -> Result<(usize, usize)> {
    write(&mut cluster.client(0)?, "a", 300)?;
    let leader = leader_of_data(cluster)?;
    let follower = (leader + 1) % 3;
    cluster.node(follower).stop(WITHIN)?;
    cluster.node(follower).set_environment([("CORRUPT_REPLICA", "1")]);
    cluster.start_node(follower)?;
    cluster.wait_ready()?;
    wait_equal(cluster)?;
    Ok((leader, follower))
}

fn follower_read(cluster: &Cluster, node: usize, key: &str) -> Result<Value> {
    let mut client = cluster.client(node)?;
    client.call(&["CLIENT", "CONSISTENCY", "EVENTUAL"])?;
    Ok(client.call(&["GET", key])?)
}

pub(crate) fn corruptible() -> Option<Setup> {
    if !cfg!(debug_assertions) {
        meridian_testkit::skip("only a debug build corrupts replicas").expect("the test may be skipped");
        return None;
    }
    let binary = test_build().expect("the tests are built with a binary");
    Some(Setup::new(3).shards(1).binary(binary).expect_error("meridian_node::consistency"))
}

#[test]
fn a_replica_with_another_outcome_is_found_and_rebuilt_unasked() {
    let Some(setup) = corruptible() else { return };
    setup.run(|cluster| {
        let (leader, follower) = with_corrupt_follower(cluster)?;
        cluster.client(leader)?.call(&["SET", "corrupt-me", "right"])?;
        let salvage = cluster.node(follower).data().join("salvage");
        until(WITHIN, "the differing keys to be saved", || {
            fs::read_dir(&salvage).is_ok_and(|files| files.count() > 0)
        })?;
        write(&mut cluster.client(follower)?, "b", 300)?;
        wait_equal(cluster)?;
        ensure!(follower_read(cluster, follower, "corrupt-me")?.as_str() == Some("right"));
        ensure!(follower_read(cluster, follower, "corrupt-mE")? == Value::Null);
        // It does not replay the entry again.
        cluster.node(follower).kill();
        cluster.start_node(follower)?;
        cluster.wait_ready()?;
        wait_equal(cluster)?;
        read_back(&mut cluster.client(follower)?, "b", 300)
    });
}

#[test]
fn a_difference_of_unknown_origin_is_quarantined_until_an_administrator_chooses() {
    let Some(setup) = corruptible() else { return };
    setup.run(|cluster| {
        let (first, follower) = with_corrupt_follower(cluster)?;
        let third = 3 - first - follower;
        cluster.client(first)?.call(&["SET", "key", "corrupt-me"])?;
        // The failover hides since when the replicas differ. A leader that stops hands over to the one that follows.
        cluster.node(follower).stop(WITHIN)?;
        write(&mut cluster.client(first)?, "b", 10)?;
        cluster.node(first).stop(WITHIN)?;
        cluster.start_node(first)?;
        until(WITHIN, "a leader", || {
            cluster.client(third).is_ok_and(|mut client| write(&mut client, "c", 10).is_ok())
        })?;
        expect(cluster, third, &["check", "--shard", "1"], 2, "not compared")?;
        cluster.start_node(follower)?;
        until(WITHIN, "DIVERGED", || {
            run(cluster, third, &["status"])
                .is_ok_and(|(code, said)| code == Some(1) && said.contains("DIVERGED"))
        })?;
        expect(
            cluster,
            third,
            &["check", "--keys"],
            1,
            "database default, db 0, key key: differs from the leader",
        )?;
        until(WITHIN, "the fence", || {
            follower_read(cluster, follower, "key").is_ok_and(|value| value.as_str() == Some("corrupt-me"))
        })?;
        write(&mut cluster.client(follower)?, "d", 100)?;
        expect(
            cluster,
            third,
            &["check", "--repair", "--from", &number(cluster, third)?],
            0,
            "shard 1: equal",
        )?;
        wait_equal(cluster)?;
        ensure!(follower_read(cluster, follower, "key")?.as_str() == Some("corrupt-me"));
        read_back(&mut cluster.client(follower)?, "d", 100)
    });
}

/// Waits until the cluster reports a difference by itself.
fn wait_diverged(cluster: &Cluster) -> Result<()> {
    let has_found = |log: String| log.contains("replicas differ");
    until(WITHIN, "a difference", || {
        cluster.nodes().iter().any(|node| fs::read_to_string(node.log()).is_ok_and(has_found))
    })
}

#[test]
fn a_value_that_changes_in_a_restart_is_found_unasked() {
    let Some(setup) = corruptible() else { return };
    setup.run(|cluster| {
        cluster.client(0)?.call(&["SET", "key", "corrupt-me"])?;
        wait_equal(cluster)?;
        // The replay of its log changes the value, which the rolling hash does not cover.
        let follower = (leader_of_data(cluster)? + 1) % 3;
        cluster.node(follower).kill();
        cluster.node(follower).set_environment([("CORRUPT_REPLICA", "1")]);
        cluster.start_node(follower)?;
        wait_diverged(cluster)
    });
}

#[test]
fn a_wrong_value_is_found_unasked_after_a_failover() {
    let Some(setup) = corruptible() else { return };
    setup.run(|cluster| {
        let (leader, _) = with_corrupt_follower(cluster)?;
        cluster.client(leader)?.call(&["SET", "key", "corrupt-me"])?;
        cluster.node(leader).kill();
        wait_diverged(cluster)
    });
}

#[test]
fn a_silent_replica_is_not_compared() {
    Setup::new(3).shards(2).run(|cluster| {
        write(&mut cluster.client(0)?, "a", 300)?;
        wait_equal(cluster)?;
        expect(cluster, 0, &["check", "--shard", "9"], 2, "there is no shard 9")?;
        expect(cluster, 0, &["check", "--repair", "--from", "9"], 2, "there is no node 9")?;
        cluster.node(2).kill();
        expect(cluster, 0, &["check", "--json"], 2, "\"outcome\":\"not_compared\"")?;
        cluster.start_node(2)?;
        cluster.wait_ready()?;
        wait_equal(cluster)
    });
}
