//! A disk that takes long holds up those who need it, and nobody else.

use std::time::Duration;

use anyhow::{Context, Result};
use meridian_testkit::{Client, Cluster, Setup, SlowSync, within};

use crate::WITHIN;

/// A key of every shard, with the node that leads it.
fn keys_by_leader(cluster: &Cluster) -> Result<Vec<(String, usize)>> {
    let shards = cluster.status(0)?.shards()?;
    // The meta group comes first.
    let leaders = cluster.leaders()?;
    let mut client = cluster.client(0)?;
    let mut keys = Vec::new();
    for (shard, leader) in shards.iter().zip(leaders).skip(1) {
        let (first, last) = *shard.slots.first().context("a shard without slots")?;
        for number in 0.. {
            let key = format!("key:{number}");
            let slot = client.call(&["CLUSTER", "KEYSLOT", &key])?.as_integer().context("a slot")?;
            if (i64::from(first)..=i64::from(last)).contains(&slot) {
                keys.push((key, leader));
                break;
            }
        }
    }
    Ok(keys)
}

/// Slows every sync of one node down by `delay`, and then calls `write` with a key of each shard that another node leads.
/// It does so through every node, the slow one too.
fn beside_a_slow_disk(delay: Duration, write: impl Fn(&mut Client, &str) -> Result<()>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let slow = SlowSync::new(folder.path())?;
    Setup::new(3).shards(6).run_unformed(|cluster| {
        let node = 2;
        cluster.node(node).kill();
        cluster.node(node).set_environment(slow.environment());
        cluster.start_node(node)?;
        cluster.init()?;
        cluster.wait_ready()?;
        // Once it has its share, no further shard is handed to it.
        let keys = within(WITHIN, "two shards for the slow node to lead", || {
            let keys = keys_by_leader(cluster).ok()?;
            (keys.iter().filter(|(_, leader)| *leader == node).count() >= 2).then_some(keys)
        })?;
        slow.set(delay)?;
        for through in 0..3 {
            let mut client = cluster.client(through)?;
            for (key, leader) in keys.iter().filter(|(_, leader)| *leader != node) {
                write(&mut client, key)
                    .with_context(|| format!("through node {through}, led by node {leader}"))?;
            }
        }
        // A sync that hangs cannot be released.
        if delay < WITHIN {
            slow.set(Duration::ZERO)?;
            for (key, _) in &keys {
                cluster.client(node)?.call(&["SET", key, "value"])?;
            }
            cluster.wait_ready()?;
        }
        Ok(())
    });
    Ok(())
}

#[test]
fn a_disk_that_hangs_holds_up_no_shard_of_another_node() -> Result<()> {
    beside_a_slow_disk(10 * WITHIN, |client, key| {
        client.call(&["SET", key, "value"])?;
        Ok(())
    })
}

#[test]
fn voters_whose_syncs_outlast_an_election_still_elect_a_leader() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let slow = SlowSync::new(folder.path())?;
    Setup::new(3).shards(1).run_unformed(|cluster| {
        slow.form(cluster)?;
        let leader = *cluster.leaders()?.last().context("a shard")?;
        let mut client = cluster.client((leader + 1) % 3)?;
        slow.set(Duration::from_millis(250))?;
        cluster.node(leader).kill();
        within(WITHIN, "a write", || client.call(&["SET", "key", "value"]).ok())?;
        slow.set(Duration::ZERO)
    });
    Ok(())
}

mod timed {
    use anyhow::ensure;

    use super::*;

    /// How long a sync takes on the slow disk.
    const SLOW: Duration = Duration::from_millis(400);
    /// Writes whose median is looked at.
    const WRITES: usize = 15;

    /// The median time of a write.
    fn median(client: &mut Client, key: &str) -> Result<Duration> {
        let mut times = Vec::new();
        for _ in 0..WRITES {
            let begun = std::time::Instant::now();
            client.call(&["SET", key, "value"])?;
            times.push(begun.elapsed());
        }
        times.sort_unstable();
        Ok(times[WRITES / 2])
    }

    #[test]
    fn a_slow_disk_holds_up_no_shard_of_another_node() -> Result<()> {
        beside_a_slow_disk(SLOW, |client, key| {
            let median = median(client, key)?;
            ensure!(median < SLOW / 2, "a write takes {median:?}");
            Ok(())
        })
    }
}
