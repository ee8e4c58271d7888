//! Releases before the previous one share no cluster with this version: all nodes are upgraded at once, and older processes
//! are told so.

use std::{path::Path, process::Command, thread};

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, Node, Release, Setup, binary, contents, fill, until};

use super::{there_is_no_way_back, upgrade_all_at_once, wait_for_newest_format};
use crate::{
    WITHIN,
    consistency::{run, wait_equal},
    databases::{Application, db},
    read_back, write,
};

fn names_both_ways(text: &str) -> bool {
    text.contains("0.7 first, or stop all nodes")
}

#[test]
fn a_cluster_of_release_0_1_is_upgraded_at_once() -> Result<()> {
    upgrade_from("ed043e0")
}

#[test]
fn a_cluster_of_release_0_4_is_upgraded_at_once() -> Result<()> {
    upgrade_from("0b414c3")
}

#[test]
fn a_cluster_of_release_0_5_is_upgraded_at_once() -> Result<()> {
    upgrade_from("eb39ebb")
}

#[test]
fn a_cluster_of_release_0_6_is_upgraded_at_once() -> Result<()> {
    upgrade_from("1eab70b")
}

#[test]
fn a_missing_node_holds_the_format_back_only_at_that_of_the_previous_release() -> Result<()> {
    let Some(release) = Release::find("0b414c3")? else { return Ok(()) };
    Setup::new(3).binary(release.binary().to_owned()).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let shop = Application::new(cluster, "shop")?;
        restart_two_with(cluster, &binary()?)?;
        until(WITHIN, "the database", || {
            shop.client(cluster, 0).is_ok_and(|mut client| client.call(&["DBSIZE"]).is_ok())
        })?;
        // The command fails, because the missing node cannot confirm it.
        until(WITHIN, "the revocation", || {
            run(cluster, 0, &["db", "token", "revoke", "shop", &shop.name]).is_ok()
                && shop.client(cluster, 0).is_err()
        })?;
        ensure!(cluster.status(0)?.format() == Some(7));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_node_waits_for_the_upgrade_to_the_previous_release_to_be_complete() -> Result<()> {
    let Some(older) = Release::find("1eab70b")? else { return Ok(()) };
    let Some(previous) = Release::find(Release::NEWEST)? else { return Ok(()) };
    Setup::new(3).binary(older.binary().to_owned()).expect_error("lost their majority").run(|cluster| {
        restart_two_with(cluster, previous.binary())?;
        cluster.client(1)?;
        cluster.node(0).stop(WITHIN)?;
        cluster.node(0).set_binary(&binary()?);
        cluster.start_node(0)?;
        let exit = cluster.node(0).wait_exit(WITHIN)?;
        ensure!(exit.code == Some(2) && exit.log.contains("runs 0.7 in format 6"), "{}", exit.log);
        Ok(())
    });
    Ok(())
}

#[test]
fn the_cluster_secret_is_required_before_the_format_has_risen() -> Result<()> {
    let Some(release) = Release::find("1eab70b")? else { return Ok(()) };
    let setup = Setup::new(3).binary(release.binary().to_owned()).expect_error("lost their majority");
    setup.setting("cluster_secret = \"9f8e7d6c5b4a39281706aabbccdd\"").run_unformed(|cluster| {
        cluster.set_environment(&[("MERIDIAN_CLUSTER_SECRET", "9f8e7d6c5b4a39281706aabbccdd")]);
        cluster.init()?;
        cluster.wait_ready()?;
        for node in 0..3 {
            cluster.node(node).kill();
        }
        cluster.node(0).set_binary(&binary()?);
        cluster.start_node(0)?;
        let mut status = Command::new(binary()?);
        status.args(["status", "--address", &cluster.nodes()[0].listen().to_string()]);
        until(WITHIN, "a refusal", || {
            status
                .output()
                .is_ok_and(|output| String::from_utf8_lossy(&output.stderr).contains("needs a credential"))
        })
    });
    Ok(())
}

/// That release logs the changes to moving slots, and no later one does.
#[test]
fn a_move_of_release_0_6_is_replayed() -> Result<()> {
    let Some(release) = Release::find("1eab70b")? else { return Ok(()) };
    Setup::new(3).shards(1).binary(release.binary().to_owned()).run(|cluster| {
        let address = cluster.nodes()[0].listen().to_string();
        let old = |line: &str| {
            let output = Command::new(release.binary())
                .args(line.split(' '))
                .args(["--address", &address])
                .output()?;
            ensure!(output.status.success(), "{line}: {output:?}");
            Ok(String::from_utf8(output.stdout)?)
        };
        old("db create game --spread 1")?;
        let game = Application::of(&old("db env game")?)?;
        let mut client = game.client(cluster, 0)?;
        write(&mut client, "key", 20_000)?;
        let mut count = 0;
        thread::scope(|scope| {
            let moving = scope.spawn(|| old("db alter game --spread 3"));
            while !moving.is_finished() {
                client.call(&["INCR", &format!("counter:{}", count % 50)])?;
                count += 1;
            }
            moving.join().expect("it does not panic")
        })?;
        upgrade_all_at_once(cluster)?;
        wait_for_newest_format(cluster)?;
        wait_equal(cluster)?;
        let mut client = game.client(cluster, 1)?;
        read_back(&mut client, "key", 20_000)?;
        let mut sum = 0;
        for counter in 0..50 {
            sum += client.call(&["INCRBY", &format!("counter:{counter}"), "0"])?.as_integer().unwrap_or(-1);
        }
        ensure!(sum == count, "{sum} of {count}");
        Ok(())
    });
    Ok(())
}

/// Stops all three nodes, and starts only two with this version.
fn restart_two_with(cluster: &mut Cluster, version: &Path) -> Result<()> {
    (0..3).for_each(|node| cluster.node(node).kill());
    (0..2).try_for_each(|node| {
        cluster.node(node).set_binary(version);
        cluster.start_node(node)
    })
}

fn upgrade_from(name: &str) -> Result<()> {
    let Some(release) = Release::find(name)? else { return Ok(()) };
    let old = release.binary();
    Setup::new(3).binary(old.to_owned()).run(|cluster| {
        fill(&mut cluster.client(0)?)?;
        let filled = contents(&mut cluster.client(0)?, None)?;
        one_node_cannot_go_ahead(cluster, old)?;
        upgrade_all_at_once(cluster)?;
        cluster.wait_ready()?;
        wait_for_newest_format(cluster)?;
        wait_equal(cluster)?;
        let found = contents(&mut cluster.client(0)?, None)?;
        ensure!(found == filled, "found\n{found}\ninstead of\n{filled}");
        older_processes_are_refused(cluster, old)?;
        there_is_no_way_back(cluster, old)
    });
    Ok(())
}

/// The refused node's directory still opens with the old release.
fn one_node_cannot_go_ahead(cluster: &mut Cluster, old: &Path) -> Result<()> {
    cluster.node(0).stop(WITHIN)?;
    cluster.node(0).set_binary(&binary()?);
    cluster.start_node(0)?;
    let exit = cluster.node(0).wait_exit(WITHIN)?;
    ensure!(exit.code == Some(2) && names_both_ways(&exit.log), "exit code {:?}\n{}", exit.code, exit.log);
    cluster.node(0).set_binary(old);
    cluster.start_node(0)?;
    cluster.wait_ready()
}

fn older_processes_are_refused(cluster: &mut Cluster, old: &Path) -> Result<()> {
    let address = cluster.nodes()[0].listen().to_string();
    let status = Command::new(old).args(["status", "--address", &address]).output()?;
    let said = String::from_utf8_lossy(&status.stderr);
    ensure!(!status.status.success() && names_both_ways(&said), "{status:?}");
    for roles in ["node", "proxy"] {
        let added = cluster.add_stopped_node("local");
        cluster.node(added).set_binary(old);
        cluster.node(added).set_environment([("MERIDIAN_ROLES", roles)]);
        cluster.start_node(added)?;
        // An old proxy gets no map, and drops the reason, so the nodes log it.
        let is_named = |node: &Node| {
            let log = node.log_of_run().unwrap_or_default();
            log.lines().any(|line| names_both_ways(line) && (roles == "node" || line.contains("WatchMap")))
        };
        let witnesses = if roles == "node" { added..added + 1 } else { 0..3 };
        until(WITHIN, &format!("the refusal of an old {roles}"), || {
            cluster.nodes()[witnesses.clone()].iter().any(is_named)
        })?;
        cluster.node(added).kill();
        let listen = cluster.nodes()[added].listen().to_string();
        ensure!(cluster.status(0)?.node(&listen).is_none(), "an old {roles} is in the map");
    }
    Ok(())
}
