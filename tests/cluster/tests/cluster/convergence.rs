//! The cluster reaches the desired state, or names what blocks it.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Release, Setup, Value, WallClock, binary, until};

use crate::{
    WITHIN,
    consistency::{expect, number, run},
    databases::{Application, db},
    read_back, write,
};

fn wait_strict(cluster: &Cluster, node: usize) -> Result<()> {
    until(WITHIN, "no blocker", || {
        run(cluster, node, &["status", "--strict"]).is_ok_and(|(code, _)| code == Some(0))
    })
    .with_context(|| format!("{:?}", run(cluster, node, &["status"])))
}

#[test]
fn a_shard_that_is_created_while_a_node_is_down_has_two_copies_and_says_so() {
    Setup::new(3).shards(1).run(|cluster| {
        wait_strict(cluster, 0)?;
        expect(
            cluster,
            0,
            &["db", "create", "one", "--survive", "region", "--voters", "1"],
            1,
            "one voter cannot",
        )?;
        let down = (1..3)
            .find(|node| cluster.leaders().is_ok_and(|leaders| leaders[0] != *node))
            .context("a follower")?;
        let address = cluster.nodes()[down].listen().to_string();
        let id = number(cluster, down)?;
        cluster.node(down).kill();
        let blocker = format!("has 2 of 3 replicas: node {} ({address}) does not answer", id);
        until(WITHIN, "the blocker", || {
            run(cluster, 0, &["status"]).is_ok_and(|(_, said)| said.contains(&blocker))
        })?;
        expect(
            cluster,
            0,
            &["db", "create", "shop", "--spread", "1"],
            0,
            &format!("warning: shard 2 (shop) {blocker}"),
        )?;
        expect(cluster, 0, &["status", "--json"], 0, "\"why\":\"node_silent\"")?;
        expect(cluster, 0, &["status", "--strict"], 3, &blocker)?;
        let shop = Application::new(cluster, "shop")?;
        write(&mut shop.client(cluster, 0)?, "key", 50)?;
        cluster.start_node(down)?;
        wait_strict(cluster, 0)?;
        cluster.node(0).kill();
        read_back(&mut shop.client(cluster, down)?, "key", 50)
    });
}

#[test]
fn a_move_without_room_is_a_blocker_and_is_carried_out_once_there_is_room() {
    Setup::new(1).shards(1).replication(1).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let mut shop = Application::new(cluster, "shop")?.client(cluster, 0)?;
        shop.call(&["SET", "large", &"x".repeat(4 << 20)])?;
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "2mb"])?;
        expect(cluster, 0, &["db", "alter", "shop", "--spread", "1"], 3, "`maxmemory`")?;
        expect(cluster, 0, &["db", "show", "shop"], 0, "waits for memory")?;
        let mut alter = Command::new(binary()?);
        alter.args([
            "db",
            "alter",
            "shop",
            "--spread",
            "2",
            "--address",
            &cluster.nodes()[0].listen().to_string(),
        ]);
        let waiting = std::thread::spawn(move || alter.output());
        let is_recorded =
            || db(cluster, &["show", "shop", "--json"]).is_ok_and(|shown| shown.contains("\"spread\":2"));
        until(WITHIN, "the change", is_recorded)?;
        db(cluster, &["move", "shop", "--give-up"])?;
        let cancelled = waiting.join().expect("it does not panic")?;
        let said = String::from_utf8_lossy(&cancelled.stderr);
        ensure!(cancelled.status.code() == Some(3) && said.contains("has cancelled"), "{cancelled:?}");
        db(cluster, &["alter", "shop", "--spread", "1", "--no-wait"])?;
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "0"])?;
        db(cluster, &["alter", "shop", "--spread", "1"])?;
        expect(cluster, 0, &["db", "show", "shop"], 0, "on a shard of its own\n")?;
        ensure!(shop.call(&["STRLEN", "large"])? == Value::Integer(4 << 20));
        Ok(())
    });
}

#[test]
fn a_node_is_recovered_while_writes_wait_and_commands_outlast_a_failover() {
    Setup::new(3).shards(1).run(|cluster| {
        let meta = cluster.leaders()?[0];
        cluster.node(meta).kill();
        expect(cluster, (meta + 1) % 3, &["db", "create", "shop"], 0, "")?;
        cluster.start_node(meta)?;
        cluster.wait_ready()?;
        let left = cluster.leaders()?[1];
        let status = cluster.status(left)?;
        let mut lost = Vec::new();
        let mut writers = Vec::new();
        for node in 0..3 {
            writers.extend([cluster.client(left)?, cluster.client(left)?]);
            if node != left {
                let known = status.node(&cluster.nodes()[node].listen().to_string());
                lost.extend(known.map(|(id, _)| id.to_string()));
            }
        }
        (0..3).filter(|node| *node != left).for_each(|node| cluster.node(node).kill());
        writers.iter_mut().try_for_each(|writer| writer.send(&["SET", "k", "v"]))?;
        let lost = lost.join(",");
        let address = cluster.nodes()[left].listen().to_string();
        for command in [&["db", "create", "late"][..], &["node", "drain", "--yes", "1"]] {
            expect(cluster, left, command, 3, "the meta group has no quorum")?;
        }
        let report = cluster.command(&["recover", "--lost", &lost, "--address", &address])?;
        let report = String::from_utf8_lossy(&report.stdout).into_owned();
        let id = report.split_whitespace().last().unwrap_or_default();
        expect(cluster, left, &["recover", "--lost", &lost, "--confirm", id], 0, "has a leader")?;
        cluster.client(left)?.call(&["SET", "k", "w"])?;
        Ok(())
    });
}

#[test]
fn a_backup_without_a_quorum_does_not_call_the_surviving_node_lost() {
    Setup::new(3).shards(1).run(|cluster| {
        let left = cluster.leaders()?[0];
        let status = cluster.status(left)?;
        let mut lost = Vec::new();
        for node in (0..3).filter(|node| *node != left) {
            let known = status.node(&cluster.nodes()[node].listen().to_string());
            lost.extend(known.map(|(id, _)| id.to_string()));
            cluster.node(node).kill();
        }
        lost.sort();
        // Usually within the leader's lease, so that it logs the change and cannot commit it.
        expect(cluster, left, &["db", "create", "late"], 3, "the meta group has no quorum")?;
        let store = tempfile::tempdir()?;
        let backup = ["backup", "create", &store.path().to_string_lossy()];
        expect(cluster, left, &backup, 3, &format!("--lost {}`", lost.join(",")))?;
        Ok(())
    });
}

#[test]
fn concurrent_changes_of_a_database_all_hold_and_a_refused_one_changes_nothing() {
    Setup::new(1).shards(1).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let address = cluster.nodes()[0].listen().to_string();
        let changes = [
            ["--connections", "11"],
            ["--burst", "22"],
            ["--commands-per-day", "33"],
            ["--reads", "session"],
        ];
        let mut alters = Vec::new();
        for change in changes {
            alters.push(
                Command::new(binary()?)
                    .args(["db", "alter", "shop", "--address", &address])
                    .args(change)
                    .spawn()?,
            );
        }
        for mut alter in alters {
            ensure!(alter.wait()?.success());
        }
        expect(cluster, 0, &["db", "alter", "shop", "--burst", "44", "--home", "nowhere"], 1, "nowhere")?;
        let shown = db(cluster, &["show", "shop", "--json"])?;
        let wanted = ["\"connections\":11", "\"burst\":22", "\"commands_per_day\":33", "\"session\""];
        ensure!(wanted.iter().all(|part| shown.contains(part)), "{shown}");
        Ok(())
    });
}

#[test]
fn databases_that_have_lost_all_copies_are_restored_dropped_or_emptied() {
    Setup::new(4).shards(1).regions(&["a", "a", "a", "b"]).run(|cluster| {
        for name in ["restored", "dropped", "emptied"] {
            db(cluster, &["create", name, "--home", "b", "--voters", "1"])?;
        }
        let restored = Application::new(cluster, "restored")?;
        let emptied = Application::new(cluster, "emptied")?;
        write(&mut restored.client(cluster, 0)?, "key", 100)?;
        write(&mut emptied.client(cluster, 0)?, "key", 100)?;
        let backup = cluster.nodes()[0].folder().join("backup").display().to_string();
        expect(cluster, 0, &["backup", "create", &backup], 0, "")?;
        let lost = number(cluster, 3)?;
        let id = cluster.status(0)?.cluster().to_owned();
        cluster.node(3).kill();
        until(WITHIN, "the blocker", || {
            run(cluster, 0, &["status"]).is_ok_and(|(_, said)| said.contains("has no quorum"))
        })?;
        expect(cluster, 0, &["db", "create", "late", "--home", "b", "--voters", "1"], 1, "has no quorum")?;
        let new = cluster.add_node("b")?;
        until(WITHIN, "the new node", || cluster.status(new).is_ok_and(|status| status.nodes() == 5))?;
        expect(cluster, 0, &["recover", "--lost", &lost, "--confirm", &id], 0, "db accept-loss emptied")?;
        expect(cluster, 0, &["status"], 1, "has lost all replicas")?;
        expect(cluster, 0, &["db", "accept-loss", "default"], 1, "nothing was changed")?;
        db(cluster, &["drop", "dropped", "--yes"])?;
        expect(cluster, 0, &["backup", "restore", &backup, "--db", "restored"], 0, "")?;
        db(cluster, &["accept-loss", "emptied"])?;
        read_back(&mut restored.client(cluster, 1)?, "key", 100)?;
        ensure!(emptied.client(cluster, 1)?.call(&["DBSIZE"])? == Value::Integer(0));
        db(cluster, &["alter", "restored", "--spread", "2"])?;
        read_back(&mut restored.client(cluster, 2)?, "key", 100)?;
        wait_strict(cluster, 0)
    });
}

#[test]
fn a_move_to_a_lost_shard_has_ended_when_the_recovery_returns() {
    Setup::new(4).shards(1).regions(&["a", "a", "a", "b"]).run(|cluster| {
        db(cluster, &["create", "far", "--home", "b", "--voters", "1"])?;
        db(cluster, &["create", "shop"])?;
        let mut client = Application::new(cluster, "shop")?.client(cluster, 0)?;
        write(&mut client, "key", 100)?;
        let lost = number(cluster, 3)?;
        let id = cluster.status(0)?.cluster().to_owned();
        cluster.node(3).kill();
        let is_moving =
            || db(cluster, &["show", "shop", "--json"]).map(|shown| !shown.contains("\"moving\":0"));
        ensure!(!is_moving()?);
        let address = cluster.nodes()[0].listen().to_string();
        let mut mover = Command::new(binary()?)
            .args(["db", "move", "shop", "--to", "2", "--address", &address])
            .spawn()?;
        until(WITHIN, "the move", || is_moving().is_ok_and(|is_moving| is_moving))?;
        expect(cluster, 0, &["recover", "--lost", &lost, "--confirm", &id], 0, "shop")?;
        ensure!(!is_moving()?);
        ensure!(!mover.wait()?.success());
        ensure!(client.call(&["DBSIZE"])? == Value::Integer(100));
        read_back(&mut client, "key", 100)
    });
}

/// The output of `meridian status`, from the binary that started the cluster.
fn status_by_the_release(cluster: &Cluster, node: usize) -> Result<String> {
    let output = cluster.command(&["status", "--address", &cluster.nodes()[node].listen().to_string()])?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

#[test]
fn a_shard_that_a_release_has_left_without_a_leader_gets_one_after_the_upgrade() -> Result<()> {
    let Some(release) = Release::find("0b414c3")? else { return Ok(()) };
    Setup::new(3).shards(1).regions(&["a", "b", "c"]).binary(release.binary().to_owned()).run(|cluster| {
        let meta = cluster.leaders()?[0];
        let (founder, home) = if meta == 2 { (1, "b") } else { (2, "c") };
        // It misses the only map in which it is the shard's single replica.
        cluster.node(founder).kill();
        let address = cluster.nodes()[meta].listen().to_string();
        let mut create = Command::new(release.binary())
            .args(["db", "create", "shop", "--home", home, "--address", &address])
            .spawn()?;
        let is_placed = until(WITHIN, "all replicas of the new shard", || {
            status_by_the_release(cluster, meta).is_ok_and(|said| {
                said.lines().any(|line| line.starts_with("2 ") && line.matches("learner").count() == 2)
            })
        });
        create.kill()?;
        create.wait()?;
        is_placed?;
        cluster.start_node(founder)?;
        until(WITHIN, "the founder", || cluster.status(founder).is_ok())?;
        ensure!(status_by_the_release(cluster, meta)?.contains("DOWN"));
        crate::upgrade::upgrade_all_at_once(cluster)?;
        wait_strict(cluster, 0)
    });
    Ok(())
}

#[test]
fn a_cluster_that_a_wrong_clock_has_left_with_one_copy_gets_three_after_the_upgrade() -> Result<()> {
    let Some(release) = Release::find("0b414c3")? else { return Ok(()) };
    let folder = tempfile::tempdir()?;
    let clock = WallClock::new(folder.path(), 2)?;
    Setup::new(3).shards(1).binary(release.binary().to_owned()).run_unformed(|cluster| {
        cluster.node(2).kill();
        cluster.node(2).set_environment(clock.environment());
        cluster.start_node(2)?;
        cluster.init()?;
        until(WITHIN, "a wrong clock", || {
            status_by_the_release(cluster, 0).is_ok_and(|said| said.contains("clock"))
        })?;
        write(&mut cluster.client(0)?, "key", 10)?;
        let voters = cluster.status(0)?.shards()?[1].voters.len();
        // The release gets stuck if it places the node before it has judged the clock, which it nearly always does.
        eprintln!("the release has left {voters} of 3 voters");
        crate::upgrade::upgrade_all_at_once(cluster)?;
        cluster.wait_ready()?;
        wait_strict(cluster, 0)?;
        cluster.node(0).kill();
        read_back(&mut cluster.client(1)?, "key", 10)
    });
    Ok(())
}
