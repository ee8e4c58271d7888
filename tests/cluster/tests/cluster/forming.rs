//! Clusters form, grow, move and stay apart from each other.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Load, LoadOptions, Node, Setup, binary, until};

use crate::{WITHIN, read_back, write};

#[test]
fn three_nodes_serve_every_key_at_every_node() {
    Setup::new(3).shards(4).run(|cluster| {
        write(&mut cluster.client(0)?, "a", 200)?;
        for node in 0..3 {
            read_back(&mut cluster.client(node)?, "a", 200)?;
        }
        let shards = cluster.status(1)?.shards()?;
        let slots: usize =
            shards.iter().flat_map(|shard| &shard.slots).map(|(a, b)| usize::from(b - a) + 1).sum();
        ensure!(slots == 16384, "{slots} slots have a shard");
        // The cluster is ready by the map of node 0, which reaches this node a moment later.
        until(WITHIN, "three voters of each shard", || {
            let shards = cluster.status(1).and_then(|status| status.shards());
            shards.is_ok_and(|shards| shards.iter().all(|shard| shard.voters.len() == 3))
        })
    });
}

#[test]
fn five_nodes_survive_the_loss_of_two() {
    Setup::new(5).regions(&["r1", "r2", "r3"]).run(|cluster| {
        write(&mut cluster.client(4)?, "a", 100)?;
        let leader = cluster.busiest()?;
        let other = (leader + 1) % 5;
        cluster.node(leader).kill();
        cluster.node(other).kill();
        let survivor = (leader + 2) % 5;
        let mut client = cluster.client(survivor)?;
        read_back(&mut client, "a", 100)?;
        write(&mut client, "b", 100)?;
        cluster.start_node(leader)?;
        cluster.start_node(other)?;
        cluster.wait_ready()?;
        read_back(&mut cluster.client(other)?, "b", 100)
    });
}

#[test]
fn a_node_alone_grows_to_three_with_its_data() {
    Setup::new(1).replication(3).run(|cluster| {
        write(&mut cluster.client(0)?, "alone", 500)?;
        cluster.add_node("local")?;
        cluster.add_node("local")?;
        cluster.wait_ready()?;
        let first = cluster.status(0)?;
        write(&mut cluster.client(2)?, "grown", 100)?;
        cluster.node(0).kill();
        let mut client = cluster.client(1)?;
        read_back(&mut client, "alone", 500)?;
        read_back(&mut client, "grown", 100)?;
        ensure!(cluster.status(1)?.cluster() == first.cluster(), "it is the same cluster");
        ensure!(cluster.status(1)?.epoch() >= first.epoch(), "the epoch never runs back");
        Ok(())
    });
}

#[test]
fn nodes_join_under_load_without_client_errors() {
    Setup::new(1).replication(3).shards(3).run(|cluster| {
        let load = Load::start(LoadOptions::new(cluster.client_addresses()));
        load.wait_acknowledged(200, WITHIN)?;
        // One alone, then three voters, then more nodes than voters: replicas and leaders move.
        for joining in [2, 1] {
            for _ in 0..joining {
                cluster.add_node("local")?;
            }
            cluster.wait_ready()?;
            load.wait_acknowledged(200, WITHIN)?;
        }
        let record = load.stop()?;
        let failures = record.failures(&[0]);
        ensure!(failures.is_empty(), "clients saw errors: {failures:#?}");
        for node in 0..4 {
            record.verify(&mut cluster.client(node)?)?;
        }
        Ok(())
    });
}

/// The others tell a replica of meta nothing any more once they have voted it out.
#[test]
fn a_node_that_stood_still_learns_that_the_cluster_map_is_kept_elsewhere_now() {
    Setup::new(3).regions(&["r1"]).run(|cluster| {
        let leader = cluster.leaders()?[0];
        let still = (leader + 1) % 3;
        cluster.node(still).pause()?;
        let new = [cluster.add_node("r2")?, cluster.add_node("r3")?];
        until(WITHIN, "the new regions to vote in the meta group", || {
            let Ok(status) = cluster.status(leader) else { return false };
            let id = |node: &usize| Some(status.node(&cluster.nodes()[*node].listen().to_string())?.0);
            let voters = status.shards().map(|shards| shards[0].voters.clone()).unwrap_or_default();
            new.iter().all(|node| id(node).is_some_and(|id| voters.contains_key(&id)))
        })?;
        cluster.node(still).resume()?;
        let newest = cluster.status(leader)?.epoch();
        until(WITHIN, "the newest map", || {
            cluster.status(still).is_ok_and(|status| status.epoch() >= newest)
        })?;
        cluster.wait_ready()
    });
}

#[test]
fn a_cluster_is_made_only_once() {
    Setup::new(1).run(|cluster| {
        let address = cluster.node(0).listen().to_string();
        let again = cluster.command(&["init", "--address", &address, "--shards", "2"])?;
        let said = String::from_utf8(again.stdout)?;
        let expected = format!("cluster {}: already exists, with --shards 1", cluster.status(0)?.cluster());
        ensure!(again.status.success() && said.starts_with(&expected), "{said}");
        write(&mut cluster.client(0)?, "a", 1)
    });
}

#[test]
fn init_outlasts_a_node_that_stalls() {
    Setup::new(1).run_unformed(|cluster| {
        let address = cluster.node(0).listen();
        until(WITHIN, "a listener", || TcpStream::connect(address).is_ok())?;
        cluster.node(0).pause()?;
        let mut init = Command::new(binary()?);
        init.args(["init", "--address", &address.to_string()]).stdin(Stdio::null());
        let mut init = init.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let mut notes = BufReader::new(init.stderr.take().context("it is piped")?).lines();
        let first = notes.next().context("init ended without a word")??;
        cluster.node(0).resume()?;
        let later = notes.collect::<Result<Vec<_>, _>>()?;
        ensure!(init.wait()?.success() && first.contains("waiting up to"), "{first} {later:?}");
        write(&mut cluster.client(0)?, "a", 1)
    });
}

/// As templates make them: every node has the same list, and a script on every machine creates the cluster.
#[test]
fn nodes_with_the_same_join_list_form_one_cluster_on_init_at_any_node() {
    Setup::new(3).run_unformed(|cluster| {
        let everybody: Vec<_> = cluster.nodes().iter().map(Node::listen).collect();
        for node in 0..3 {
            cluster.node(node).kill();
            cluster.node(node).join(everybody.clone());
        }
        // Asked before anybody runs.
        let ask = |node: usize| {
            let mut init = Command::new(binary()?);
            init.args(["init", "--address", &everybody[node].to_string()]).stdin(Stdio::null());
            Ok::<_, anyhow::Error>(init.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
        };
        let asked = [ask(1)?, ask(2)?];
        for node in 0..3 {
            cluster.start_node(node)?;
        }
        let mut created = 0;
        for init in asked {
            let output = init.wait_with_output()?;
            let said = String::from_utf8(output.stdout)?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            created += usize::from(said.contains(": created; "));
        }
        ensure!(created == 1, "{created} clusters were created");
        let again = cluster.command(&["init", "--address", &everybody[0].to_string()])?;
        ensure!(again.status.success(), "{}", String::from_utf8_lossy(&again.stderr));
        cluster.wait_ready()?;
        ensure!(cluster.status(0)?.nodes() == 3, "not all are in the cluster");
        let log = cluster.node(0).log_of_run()?;
        let command = format!("meridian init --address {}", everybody[0]);
        ensure!(log.contains(&command), "the log does not tell how to create the cluster: {log}");
        Ok(())
    });
}

#[test]
fn a_node_outlives_a_hangup_and_keeps_its_data_to_itself() {
    Setup::new(1).run(|cluster| {
        write(&mut cluster.client(0)?, "a", 10)?;
        cluster.node(0).hang_up()?;
        until(WITHIN, "the hangup in the log", || {
            cluster.node(0).log_of_run().is_ok_and(|log| log.contains("SIGHUP"))
        })?;
        read_back(&mut cluster.client(0)?, "a", 10)?;
        let data = cluster.node(0).data().to_owned();
        let rights = || Ok::<_, anyhow::Error>(fs::metadata(&data)?.permissions().mode() & 0o777);
        ensure!(rights()? == 0o700, "{:o}", rights()?);
        // As earlier versions left it.
        cluster.node(0).kill();
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755))?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        ensure!(rights()? == 0o700, "{:o}", rights()?);
        read_back(&mut cluster.client(0)?, "a", 10)
    });
}

#[test]
fn all_restart_in_any_order_at_other_addresses() {
    Setup::new(3).shards(2).run(|cluster| {
        write(&mut cluster.client(0)?, "a", 100)?;
        let before = cluster.status(0)?.cluster().to_owned();
        for node in 0..3 {
            cluster.node(node).kill();
        }
        for node in 0..3 {
            cluster.move_node(node);
        }
        for node in [2, 0, 1] {
            cluster.start_node(node)?;
        }
        cluster.wait_ready()?;
        ensure!(cluster.status(2)?.cluster() == before, "it is the same cluster");
        ensure!(cluster.status(2)?.nodes() == 3, "no node was counted twice");
        read_back(&mut cluster.client(1)?, "a", 100)
    });
}

#[test]
fn one_node_moves_while_the_others_serve() {
    Setup::new(3).run(|cluster| {
        cluster.node(1).stop(WITHIN)?;
        write(&mut cluster.client(0)?, "a", 100)?;
        cluster.move_node(1);
        cluster.start_node(1)?;
        cluster.wait_ready()?;
        read_back(&mut cluster.client(1)?, "a", 100)
    });
}

#[test]
fn the_data_of_another_cluster_is_refused() -> Result<()> {
    let mut strangers = Setup::new(1).start()?;
    write(&mut strangers.client(0)?, "theirs", 1)?;
    strangers.node(0).kill();
    Setup::new(1).run(|cluster| {
        let address = cluster.node(0).listen();
        strangers.node(0).join(vec![address]);
        strangers.start_node(0)?;
        let exit = strangers.node(0).wait_exit(WITHIN)?;
        ensure!(exit.code == Some(2), "exit code {:?}\n{}", exit.code, exit.log);
        let complaint = exit.log.lines().filter(|line| line.starts_with("meridian: ")).count();
        ensure!(complaint == 1, "{}", exit.log);
        ensure!(cluster.status(0)?.nodes() == 1, "the stranger was not let in");
        write(&mut cluster.client(0)?, "ours", 1)
    });
    Ok(())
}

#[test]
fn a_data_directory_has_one_process() {
    Setup::new(2).replication(1).run_unformed(|cluster| {
        let data = cluster.node(0).data().to_owned();
        // The first has opened its data when it answers.
        cluster.init()?;
        cluster.node(1).kill();
        cluster.node(1).set_data(data);
        cluster.start_node(1)?;
        let exit = cluster.node(1).wait_exit(WITHIN)?;
        ensure!(exit.code == Some(2), "exit code {:?}\n{}", exit.code, exit.log);
        write(&mut cluster.client(0)?, "a", 1)
    });
}
