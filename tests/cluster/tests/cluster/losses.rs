//! What an operator hears of nodes that are lost: from any node's log, and from `meridian status`.

use std::fs;

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, Setup, until};

use crate::{WITHIN, write};

const LOST: &str = "a node is lost";
const BACK: &str = "a node is back";
const DOWN: &str = "shards have lost their majority";
const OVER: &str = "shards have their majority again";

/// How often a node's log says something.
fn said(cluster: &Cluster, node: usize, text: &str) -> usize {
    let log = fs::read_to_string(cluster.nodes()[node].log()).unwrap_or_default();
    log.lines().filter(|line| line.contains(text)).count()
}

/// What `meridian status` answers, and its exit code.
fn status(cluster: &Cluster, arguments: &[&str]) -> Result<(Option<i32>, String, String)> {
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[&["status", "--address", &address], arguments].concat())?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
}

#[test]
fn a_lost_node_and_a_lost_majority_are_said_once_in_every_log() {
    Setup::new(3).shards(2).run(|cluster| {
        cluster.node(2).kill();
        until(WITHIN, "the loss in both logs", || (0..2).all(|node| said(cluster, node, LOST) == 1))?;
        let (code, table, _) = status(cluster, &[])?;
        ensure!(code == Some(0) && table.contains("2 of 3 replicas") && !table.contains("DOWN"), "{table}");
        write(&mut cluster.client(0)?, "a", 10)?;

        cluster.node(1).kill();
        until(WITHIN, "the lost majority", || said(cluster, 0, DOWN) == 1)?;
        let (code, table, complaint) = status(cluster, &[])?;
        ensure!(code == Some(1) && table.matches("DOWN").count() == 3, "{code:?} {table}");
        ensure!(complaint == "meridian: shards meta, 1, 2 are down\n", "{complaint}");
        let (code, json, _) = status(cluster, &["--json"])?;
        ensure!(code == Some(1) && json.matches("\"state\":\"down\"").count() == 3, "{code:?} {json}");
        ensure!(cluster.status(0)?.shards()?.iter().all(|shard| shard.leader.is_none()), "{json}");

        cluster.start_node(1)?;
        cluster.start_node(2)?;
        cluster.wait_ready()?;
        until(WITHIN, "the end of it", || said(cluster, 0, OVER) > 0 && said(cluster, 0, BACK) == 2)?;
        let counts = [LOST, DOWN, OVER, " ERROR "].map(|text| said(cluster, 0, text));
        ensure!(counts == [2, 1, 1, 1], "{counts:?}");
        Ok(())
    });
}
