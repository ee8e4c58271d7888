//! Writes without pipelines on one shard, with the clients at its leader: what a queue feels that takes one job after the other.
//!
//! They are held against a peer that has a majority's disks before its reply too, if one is named, and otherwise against a
//! redis-server that syncs every write.

use std::{net::SocketAddr, path::Path};

use anyhow::{Context, Result};
use clap::Args;
use meridian_testkit::RedisServer;

use super::{
    Effort, open_loop, setup, shard_leader,
    table::{Goal, ResultTable, Spread},
    throughput::{Endpoint, Workload, compare},
};

/// The clusters: what the names of their rows end with, and their setting.
const CLUSTERS: [(&str, &str); 2] =
    [("", "surplus_delay = \"10ms\""), (", surplus_delay 0ms", "surplus_delay = \"0ms\"")];
/// Requests per second against the peer, and microseconds of CPU for each.
const GOALS: [(Workload, Goal, Goal); 2] = [
    (Workload::set(1, 1), Goal::at_least(1.0, 1.25), Goal::at_most(620.0, 400.0)),
    (Workload::set(50, 1), Goal::at_least(1.0, 1.8), Goal::at_most(42.0, 36.0)),
];

/// A replicated server that runs on this machine already.
#[derive(Args)]
pub(super) struct Peer {
    /// For one-shard: the leader of a replicated server on this machine to compare with, such as RedisRaft. Its keys `key:…` are
    /// overwritten.
    #[arg(long = "peer", value_name = "IP:PORT", requires = "processes")]
    address: Option<SocketAddr>,
    /// The ids of all its processes, whose CPU is counted.
    #[arg(long = "peer-processes", value_name = "ID,…", value_delimiter = ',', requires = "address")]
    processes: Vec<u32>,
}

/// Measures all of it, with and without entries that wait for the follower that no majority needs.
pub(super) fn measure(binary: &Path, peer: &Peer, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let (address, processes, server) = match peer.address {
        Some(address) => (address, peer.processes.clone(), None),
        None => {
            let server = RedisServer::start(&["--appendonly", "yes", "--appendfsync", "always"])?;
            let server = server.context("redis-server is not on PATH")?;
            (server.address(), vec![server.process_id()], Some(server))
        }
    };
    let mut theirs = Endpoint::new("peer", address, processes, server);
    for (variant, setting) in CLUSTERS {
        let cluster = setup(binary, 3, 1).setting(setting).start()?;
        let leader = shard_leader(&cluster)?;
        let mut ours = Endpoint::new("meridian", leader, cluster.process_ids(), ());
        // A single server has no goal: it waits for nobody.
        let against_peer = |goal| peer.address.map(|_| goal);
        for (workload, rate, cpu) in GOALS {
            let pair = compare(&mut ours, &mut theirs, workload, effort)?;
            let name = format!("{workload}, one shard{variant}");
            table.ratio(&name, against_peer(rate), &pair);
            let [ours, theirs] = pair.cpu_micros();
            table.noted(&format!("{name}: CPU µs"), cpu, ours, format!("against {:.0}", theirs.median));
        }
        let rounds =
            effort.in_turns(|| open_loop::round(leader, effort), || open_loop::round(address, effort))?;
        for (index, (part, goal)) in
            [("p50", Some(Goal::at_most(1.0, 1.0))), ("p99", None)].into_iter().enumerate()
        {
            let [ours, theirs] =
                [0, 1].map(|side| Spread::of(rounds.iter().map(|round| round[side][index]).collect()).median);
            table.noted(
                &format!("open loop, 1000 SET/s, one shard{variant}: {part}"),
                goal.and_then(against_peer),
                Spread::of(rounds.iter().map(|[ours, theirs]| ours[index] / theirs[index]).collect()),
                format!("{ours:.2} ms against {theirs:.2} ms"),
            );
        }
    }
    Ok(())
}
