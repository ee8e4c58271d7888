//! The checks of nodes and of the links between them.

use std::{path::Path, process::Command, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, Load, LoadOptions, Network, Setup, SlowSync, WallClock, until, within};
use serde_json::Value as Json;

use super::{evidence, finds};
use crate::{
    WITHIN,
    databases::{Application, db, meridian},
    write,
};

#[test]
fn a_slow_disk_a_wrong_clock_and_a_lost_node_are_found() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let slow = SlowSync::new(folder.path())?;
    let clock = WallClock::new(folder.path(), 0)?;
    Setup::new(3).run_unformed(|cluster| {
        for (node, environment) in
            [(0, slow.environment()), (1, slow.environment()), (2, clock.environment())]
        {
            cluster.node(node).kill();
            cluster.node(node).set_environment(environment);
            cluster.start_node(node)?;
        }
        cluster.init()?;
        cluster.wait_ready()?;
        slow.set(Duration::from_millis(250))?;
        let mut client = cluster.client(0)?;
        finds(cluster, "slow_disk", "node 1", || write(&mut client, "key", 1))?;
        (0..8).try_for_each(|_| write(&mut client, "key", 1))?;
        let top: Json = serde_json::from_str(&meridian(cluster, 0, &["top", "--json"])?)?;
        let stages = &top["nodes"][cluster.leaders()?[1]]["write_ms"];
        let waited =
            stages["sync"].as_f64().zip(stages["replication"].as_f64()).map(|(own, others)| own + others);
        ensure!(waited > Some(100.0) && stages["apply"].as_f64() < Some(50.0), "{top}");
        let doctor = format!("{:?}", client.call(&["LATENCY", "DOCTOR"])?);
        ensure!(doctor.contains("warning: slow_disk, node 1"), "{doctor}");
        // A muted cause does not hide its effect on the clients.
        meridian(cluster, 0, &["mute", "slow_disk"])?;
        slow.set(Duration::from_millis(400))?;
        finds(cluster, "high_latency", "default", || write(&mut client, "key", 1))?;
        slow.set(Duration::ZERO)?;

        clock.set(3600)?;
        let wrong = finds(cluster, "wrong_clock", "node", || Ok(()))?;
        ensure!(evidence(&wrong).contains("ahead of"), "{wrong}");

        db(cluster, &["create", "shop"])?;
        let mut tenant = Application::new(cluster, "shop")?.client(cluster, 0)?;
        cluster.node(2).kill();
        let lost = finds(cluster, "node_down", "node", || Ok(()))?;
        ensure!(evidence(&lost).contains("shard"), "{lost}");
        cluster.node(1).kill();
        within(WITHIN, "the lost quorum", || {
            let down = finds(cluster, "node_down", "node", || Ok(())).ok()?;
            (down["severity"] == "critical" && evidence(&down).contains("no leader in shards meta"))
                .then_some(())
        })?;
        within(WITHIN, "the tenant's finding", || {
            let said = format!("{:?}", tenant.call(&["LATENCY", "DOCTOR"]));
            (said.contains("critical: shard_down, database shop") && !said.contains("node ")).then_some(())
        })?;
        Ok(())
    });
    Ok(())
}

#[test]
fn a_slow_link_is_found_and_needs_no_round_trip_setting() {
    let setup = Setup::timed(2).replication(3).regions(&["near", "far"]).setting("wan = \"near:far=410ms\"");
    setup.run_unformed(|cluster| {
        cluster.init()?;
        let link = finds(cluster, "slow_link", "nodes 1 and 2", || Ok(()))?;
        ensure!(evidence(&link).contains("between near and far"), "{link}");
        // After a restart of all nodes, no leader has told them the distance.
        cluster.wait_ready()?;
        (0..2).for_each(|node| cluster.node(node).kill());
        (0..2).try_for_each(|node| cluster.start_node(node))?;
        cluster.wait_ready()?;
        write(&mut cluster.client(0)?, "key", 1)
    });
}

#[test]
fn a_lossy_link_and_an_open_administration_port_are_found() -> Result<()> {
    let Some(network) = Network::new(3)?.map(Arc::new) else { return Ok(()) };
    if Command::new("nft").arg("--version").output().is_err() {
        return crate::clients::missing("nft");
    }
    Setup::new(3).network(&network).run(|cluster| {
        let open = finds(cluster, "open_admin_port", "nodes 1, 2, 3", || Ok(()))?;
        ensure!(open["severity"] == "critical", "{open}");
        let leader = cluster.leaders()?[1];
        let follower = (leader + 1) % 3;
        let rules = format!(
            "add table ip loss; add chain ip loss in {{ type filter hook input priority 0; }}; \
             add rule ip loss in ip saddr {} numgen random mod 100 < 25 drop",
            network.address(leader)
        );
        let added = network.command(follower, Path::new("nft")).arg(rules).output()?;
        ensure!(added.status.success(), "{added:?}");
        let load = Load::start(LoadOptions::new(vec![cluster.client_addresses()[leader]]));
        finds(cluster, "lossy_link", "link between", || Ok(()))?;
        load.stop().map(drop)
    });
    Ok(())
}

#[test]
fn a_region_that_is_cut_off_from_the_others_is_one_finding() -> Result<()> {
    let Some(network) = Network::new(3)?.map(Arc::new) else { return Ok(()) };
    Setup::new(3).regions(&["a", "b", "c"]).network(&network).run(|cluster| {
        meridian(cluster, 0, &["mute", "open_admin_port"])?;
        (0..2).try_for_each(|other| network.cut(2, other).and_then(|()| network.cut(other, 2)))?;
        let cut_off = finds(cluster, "region_cut_off", "region c", || Ok(()))?;
        until(WITHIN, "no other finding", || {
            super::report(cluster, &[])
                .is_ok_and(|all| matches!(super::findings(&all), [one] if one["id"] == cut_off["id"]))
        })?;
        (0..2).try_for_each(|other| network.mend(2, other).and_then(|()| network.mend(other, 2)))?;
        until(WITHIN, "the finding's end", || {
            super::report(cluster, &[]).is_ok_and(|all| !all.to_string().contains("region_cut_off"))
        })
    });
    Ok(())
}

#[test]
fn a_broken_link_to_a_leader_is_found_and_is_no_outage() -> Result<()> {
    let Some(network) = Network::new(3)?.map(Arc::new) else { return Ok(()) };
    Setup::new(3).shards(3).network(&network).run(|cluster| {
        let events = || meridian(cluster, 0, &["events"]).unwrap_or_default();
        let meta = cluster.leaders()?[0];
        // The first link avoids the meta leader, and the second keeps its check from a leader.
        for (number, other) in [(meta + 2) % 3, meta].into_iter().enumerate() {
            let leader = (meta + 1) % 3;
            network.cut(leader, other).and_then(|()| network.cut(other, leader))?;
            let broken = finds(cluster, "link_down", "link between", || Ok(()))?;
            let title = broken["title"].as_str().unwrap_or_default();
            until(WITHIN, "the event", || events().contains(&format!("warning: {title}")))?;
            network.mend(leader, other).and_then(|()| network.mend(other, leader))?;
            until(WITHIN, "its end", || events().matches("resolved: the link between").count() > number)?;
        }
        ensure!(!events().contains("no leader in"), "{}", events());
        Ok(())
    });
    Ok(())
}

/// Runs `test` on three nodes and a fourth, whose disk it can make hang.
fn with_a_fourth_node(test: impl FnOnce(&mut Cluster, &SlowSync) -> Result<()>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let slow = SlowSync::new(folder.path())?;
    Setup::new(3).shards(1).run(|cluster| {
        let fourth = cluster.add_stopped_node("local");
        cluster.node(fourth).set_environment(slow.environment());
        cluster.start_node(fourth)?;
        cluster.wait_ready()?;
        test(cluster, &slow)
    });
    Ok(())
}

#[test]
fn a_hung_disk_of_a_follower_is_the_first_finding() -> Result<()> {
    with_a_fourth_node(|cluster, slow| {
        meridian(cluster, 0, &["node", "drain", "--yes", "3"])?;
        slow.set(10 * WITHIN)?;
        let mut client = cluster.client(0)?;
        let stalled = finds(cluster, "disk_stalled", "node 4", || {
            drop(client.call(&["INCR", "n"]));
            Ok(())
        })?;
        let all = super::report(cluster, &[])?;
        ensure!(all["findings"][0]["id"] == stalled["id"] && stalled["databases"][0] == "default", "{all}");
        ensure!(meridian(cluster, 0, &["status"])?.contains("disk stalled"));
        Ok(())
    })
}

/// The voters of the first shard.
fn voters(cluster: &Cluster) -> Option<Vec<u64>> {
    let status: Json = serde_json::from_str(&meridian(cluster, 0, &["status", "--json"]).ok()?).ok()?;
    let replicas = status["shards"][1]["replicas"].as_array()?;
    replicas.iter().filter(|one| one["voter"] == true).map(|one| one["node"].as_u64()).collect()
}

#[test]
fn a_drain_keeps_its_voter_while_the_disk_of_the_successor_hangs() -> Result<()> {
    with_a_fourth_node(|cluster, slow| {
        slow.set(10 * WITHIN)?;
        let drained = cluster.command(&[
            "node",
            "drain",
            "--yes",
            "3",
            "--address",
            &cluster.nodes()[0].listen().to_string(),
        ])?;
        let said = String::from_utf8_lossy(&drained.stderr);
        ensure!(drained.status.code() == Some(3) && said.contains("the disk of node 4"), "{drained:?}");
        finds(cluster, "disk_stalled", "node 4", || Ok(()))?;
        ensure!(voters(cluster) == Some(vec![1, 2, 3]));
        cluster.add_node("local")?;
        until(WITHIN, "the third voter on the fifth node", || voters(cluster) == Some(vec![1, 2, 5]))?;
        write(&mut cluster.client(0)?, "key", 1)
    })
}

#[test]
fn the_placeholders_of_the_manual_are_critical() {
    let setup =
        Setup::new(1).setting("password = \"s3cret\"").setting("cluster_secret = \"change-this-secret\"");
    setup.run_unformed(|cluster| {
        cluster.set_environment(&[("MERIDIAN_CLUSTER_SECRET", "change-this-secret")]);
        cluster.init()?;
        for subject in ["cluster secret", "password"] {
            let finding = finds(cluster, "example_secret", subject, || Ok(()))?;
            ensure!(finding["severity"] == "critical", "{finding}");
        }
        Ok(())
    });
}
