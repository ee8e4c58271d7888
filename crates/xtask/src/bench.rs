//! `cargo xtask bench`: how fast a cluster of real processes is, against a plain redis-server on the same machine.
//!
//! Three processes on loopback with fsync on, one endpoint; over four shards, two thirds of the commands are forwarded.
//! Figures are ratios within one round, medians over rounds that alternate between the two servers, because a machine's
//! speed drifts more between rounds than a change of ours matters. What is written is read back: errors buy no speed.

mod against;
mod archive;
mod backup;
mod cluster;
mod databases;
mod disk;
mod durability;
mod encryption;
mod expiry;
mod faults;
pub(crate) mod http;
mod leader;
mod memory;
mod migration;
mod one_shard;
mod open_loop;
mod regions;
mod scale;
mod scaling;
mod search;
mod shared_connection;
mod stalls;
mod table;
mod throughput;
mod transactions;
mod types;
mod vectors;

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use meridian_testkit::{Cluster, RedisServer, Setup};

use crate::process::{cargo, output, root, step, target_directory};
use table::{Goal, ResultTable};
use throughput::{Endpoint, Workload};

/// Parts of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// SET against redis, at every depth.
    Set,
    /// GET against redis, at every depth.
    Get,
    /// Commands of every data type, scripts and transactions, against redis.
    Types,
    /// SET without pipelines at the leader of one shard, against a peer.
    OneShard,
    /// Reads, pipelined writes and scripts at the leader of one shard, against redis.
    Leader,
    /// The durability `memory` against `disk`, and against redis.
    Durability,
    /// SET over 64 shards against 4.
    Shards,
    /// Latency at 1000 SET/s.
    OpenLoop,
    /// Memory per key, of strings and of small collections.
    Memory,
    /// Memory and latency while keys and fields of hashes fall due.
    Expiry,
    /// Gaps around a kill and around a graceful stop.
    Failover,
    /// Restart of a node with many keys.
    Restart,
    /// CPU of an idle cluster.
    Idle,
    /// HTTP against a bare server and against RESP; what its connections cost.
    Http,
    /// A thousand databases against one.
    Databases,
    /// The control plane with a hundred thousand databases.
    Scale,
    /// Waits of clients while the cluster moves a database or a replica.
    Scaling,
    /// Transactions, pipelines and scripts over shards.
    Transactions,
    /// Reads, writes and drills on nine nodes in three regions.
    Regions,
    /// Many requests in flight on one connection, with 90 ms per commit.
    SharedConnection,
    /// Clients for Redis Cluster against one process that forwards.
    Cluster,
    /// Pipelined SET with encryption at rest against without.
    Encryption,
    /// Latency of one database while another is backed up and tested.
    Backup,
    /// Pipelined SET with a continuous archive against without.
    Archive,
    /// Following a redis-server, and the pauses of cutover and rollback.
    Migration,
    /// Writes, queries, builds and a failover with search indexes.
    Search,
    /// Vector search against faiss; needs `--vectors`.
    Vectors,
    /// Ten times the memory, against Kvrocks and the last release. Only if named; needs root and `--kvrocks`.
    Disk,
    /// How memory, checkpoints and failovers depend on the cold keys. Only if named; needs root.
    DiskGrowth,
    /// Backups, restores, checks, moves and more at ten times the memory. Only if named; needs root.
    DiskOperations,
}

/// What `cargo xtask bench` takes.
#[derive(Args)]
pub(crate) struct BenchOptions {
    /// Rounds of every measurement; the median counts.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Short runs, few keys and a build of the profile `quick`: to see that it works, not how fast.
    #[arg(long)]
    quick: bool,
    /// Shards that commands of every data type are measured over; the default is that of `meridian init`.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    shards: u32,
    /// The binary to measure, instead of a release build of this checkout.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Compares SET and GET with another meridian binary, such as a release. Other parts then run only if `--only` names them.
    #[arg(long, value_name = "BINARY")]
    against: Option<PathBuf>,
    /// Also writes the table to this file, as Markdown.
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
    #[command(flatten)]
    peer: one_shard::Peer,
    #[command(flatten)]
    vectors: vectors::VectorOptions,
    #[command(flatten)]
    disk: disk::DiskOptions,
}

/// How long and how often things are measured.
#[derive(Clone, Copy, Debug)]
struct Effort {
    rounds: usize,
    /// Seconds that one run takes.
    seconds: f64,
    /// Keys of the memory and restart measurements.
    keys: u64,
}

impl Effort {
    /// What both have shown in each round. Who begins changes from round to round.
    fn in_turns<T>(
        self,
        mut ours: impl FnMut() -> Result<T>,
        mut theirs: impl FnMut() -> Result<T>,
    ) -> Result<Vec<[T; 2]>> {
        let mut rounds = Vec::new();
        for round in 0..self.rounds {
            rounds.push(if round % 2 == 0 {
                [ours()?, theirs()?]
            } else {
                let first = theirs()?;
                [ours()?, first]
            });
        }
        Ok(rounds)
    }
}

/// Measures, prints the table.
///
/// # Errors
/// If something cannot be started, or a server answers wrongly.
pub(crate) fn run(options: &BenchOptions) -> Result<()> {
    ensure!(options.rounds > 0, "at least one round is needed");
    let resolve = |path: &PathBuf| path.canonicalize().with_context(|| path.display().to_string());
    let other = options.against.as_ref().map(resolve).transpose()?;
    let binary = match &options.binary {
        Some(path) => resolve(path)?,
        None => build(if options.quick { "quick" } else { "release" })?,
    };
    let effort = if options.quick {
        Effort { rounds: options.rounds.min(2), seconds: 0.3, keys: 100_000 }
    } else {
        Effort { rounds: options.rounds, seconds: 1.5, keys: 1_000_000 }
    };
    let wanted = |part| options.only.is_empty() && other.is_none() || options.only.contains(&part);
    let mut table = ResultTable::default();
    if let Some(other) = &other {
        table.forwarded("none");
        against::measure(&binary, other, effort, &mut table)?;
    }
    measure_parts(&binary, options, effort, wanted, &mut table)?;
    disk::measure(&binary, options, effort, &mut table)?;
    let text = format!("{}\n{}", conditions(options, effort), table.markdown());
    table::print(&text)?;
    if let Some(path) = &options.write {
        fs::write(path, &text).with_context(|| path.display().to_string())?;
    }
    Ok(())
}

fn measure_parts(
    binary: &Path,
    options: &BenchOptions,
    effort: Effort,
    wanted: impl Fn(Part) -> bool,
    table: &mut ResultTable,
) -> Result<()> {
    if [Part::Set, Part::Get, Part::Shards, Part::OpenLoop].into_iter().any(&wanted) {
        under_load(binary, effort, &wanted, table)?;
    }
    if wanted(Part::Types) {
        types::measure(binary, options.shards, effort, table)?;
    }
    if wanted(Part::OneShard) {
        table.forwarded("none");
        one_shard::measure(binary, &options.peer, effort, table)?;
    }
    if wanted(Part::Leader) {
        table.forwarded("none");
        leader::measure(binary, effort, table)?;
    }
    if wanted(Part::Memory) {
        table.forwarded("none");
        memory::measure(binary, effort, table)?;
    }
    if wanted(Part::Expiry) {
        table.forwarded(FORWARDED);
        expiry::measure(binary, effort, table)?;
    }
    if wanted(Part::Failover) {
        table.forwarded(FORWARDED);
        faults::failover(binary, effort, table)?;
    }
    if wanted(Part::Restart) {
        table.forwarded("–");
        faults::restart(binary, effort, table)?;
    }
    if wanted(Part::Idle) {
        table.forwarded("–");
        faults::idle(binary, effort, table)?;
    }
    if wanted(Part::Http) {
        table.forwarded("none");
        http::measure(binary, options.quick, effort, table)?;
    }
    if wanted(Part::Databases) {
        table.forwarded("none");
        databases::measure(binary, if options.quick { 50 } else { 1000 }, effort, table)?;
    }
    measure_features(binary, options, effort, wanted, table)
}

/// The parts that measure a feature against the same cluster without it, or against its goals.
fn measure_features(
    binary: &Path,
    options: &BenchOptions,
    effort: Effort,
    wanted: impl Fn(Part) -> bool,
    table: &mut ResultTable,
) -> Result<()> {
    if wanted(Part::Scale) {
        table.forwarded("all");
        scale::measure(binary, if options.quick { 2500 } else { 100_000 }, effort, table)?;
    }
    if wanted(Part::Scaling) {
        scaling::measure(binary, effort, table)?;
    }
    if wanted(Part::Transactions) {
        table.forwarded(FORWARDED);
        transactions::measure(binary, effort, table)?;
    }
    if wanted(Part::Regions) {
        table.forwarded("if another node of the region leads");
        regions::measure(binary, effort, table)?;
    }
    if wanted(Part::SharedConnection) {
        shared_connection::measure(binary, effort, table)?;
    }
    if wanted(Part::Cluster) {
        table.forwarded("none, against 2 of 3");
        cluster::measure(binary, effort, table)?;
    }
    if wanted(Part::Durability) {
        table.forwarded("none");
        durability::measure(binary, effort, table)?;
    }
    if wanted(Part::Encryption) {
        table.forwarded("none");
        encryption::measure(binary, effort, table)?;
    }
    if wanted(Part::Archive) {
        table.forwarded("none");
        archive::measure(binary, effort, table)?;
    }
    if wanted(Part::Migration) {
        table.forwarded("none");
        migration::measure(binary, effort, table)?;
    }
    if wanted(Part::Search) {
        table.forwarded("none");
        search::measure(binary, effort, table)?;
    }
    if wanted(Part::Vectors) {
        table.forwarded("none");
        vectors::measure(binary, &options.vectors, effort, table)?;
    }
    if wanted(Part::Backup) {
        table.forwarded("none");
        backup::measure(binary, effort, table)?;
    }
    Ok(())
}

/// Has a cluster of a binary do what is measured, and ends it gracefully, which is when counts are written.
///
/// # Errors
/// If it cannot be started, answers wrongly, or does not end.
pub(crate) fn exercise(binary: &Path) -> Result<()> {
    let mut cluster = setup(binary, 3, 4).start()?;
    types::exercise(cluster.client_addresses()[0])?;
    (0..cluster.len()).try_for_each(|node| faults::stop(&mut cluster, node))
}

fn build(profile: &str) -> Result<PathBuf> {
    step("build", &mut cargo(&["build", "--locked", "--profile", profile, "--package", "meridian"])?)?;
    Ok(target_directory()?.join(profile).join("meridian"))
}

/// How many commands go to another process first: clients connect to one of three, and each leads about as many shards.
const FORWARDED: &str = "2 of 3";

/// What is measured on one running cluster.
fn under_load(
    binary: &Path,
    effort: Effort,
    wanted: impl Fn(Part) -> bool,
    table: &mut ResultTable,
) -> Result<()> {
    table.forwarded(FORWARDED);
    let cluster = setup(binary, 3, 4).start()?;
    let mut ours = endpoint("meridian", &cluster);
    if wanted(Part::Set) || wanted(Part::Get) {
        let Some(redis) = RedisServer::start(&[])? else { bail!("redis-server is not on PATH") };
        let mut redis = Endpoint::new("redis", redis.address(), vec![redis.process_id()], Some(redis));
        for goals in throughput::GOALS {
            if wanted(if goals.workload.is_write() { Part::Set } else { Part::Get }) {
                let pair = throughput::compare(&mut ours, &mut redis, goals.workload, effort)?;
                table.ratio(&goals.workload.to_string(), goals.ratio, &pair);
                if let Some(goal) = goals.cpu {
                    let [cpu, _] = pair.cpu_micros();
                    table.add(&format!("{}, CPU µs per request", goals.workload), goal, cpu);
                }
            }
        }
    }
    if wanted(Part::OpenLoop) {
        let [median, tail] = open_loop::measure(cluster.client_addresses()[0], effort)?;
        table.add("open loop, 1000 SET/s: p50 ms", Goal::at_most(0.65, 0.45), median);
        table.add("open loop, 1000 SET/s: p99 ms", Goal::at_most(8.0, 4.0), tail);
    }
    if wanted(Part::Shards) {
        let many = setup(binary, 3, 64).start()?;
        let mut many = endpoint("64 shards", &many).keeping(many);
        let pair = throughput::compare(&mut many, &mut ours, Workload::set(50, 16), effort)?;
        table.ratio("SET at 16, 64 shards against 4", Goal::at_least(0.35, 0.50), &pair);
    }
    Ok(())
}

fn setup(binary: &Path, nodes: usize, shards: u32) -> Setup {
    Setup::timed(nodes).binary(binary.to_owned()).shards(shards).setting("log = \"warn\"")
}

/// Where clients reach the leader of a cluster's only shard.
fn shard_leader(cluster: &Cluster) -> Result<SocketAddr> {
    // The meta group comes first.
    let leader = *cluster.leaders()?.get(1).context("the cluster has no shard")?;
    Ok(cluster.client_addresses()[leader])
}

/// The process of the node that clients reach at `address`.
fn process_at(cluster: &Cluster, address: SocketAddr) -> Result<u32> {
    let node = cluster.client_addresses().iter().position(|own| *own == address);
    node.and_then(|node| cluster.process_ids().get(node).copied()).context("no node has this address")
}

/// Clients connect to the first node.
fn endpoint(name: &'static str, cluster: &Cluster) -> Endpoint<()> {
    Endpoint::new(name, cluster.client_addresses()[0], cluster.process_ids(), ())
}

/// Where and how it was measured.
fn conditions(options: &BenchOptions, effort: Effort) -> String {
    let git = |arguments: &[&str]| {
        let mut command = std::process::Command::new("git");
        let said = root().and_then(|root| output(command.args(arguments).current_dir(root)));
        said.map(|text| text.trim().to_owned()).unwrap_or_default()
    };
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    format!(
        "Commit {}, {cores} cores, everything on one machine, {} rounds{}.\n",
        git(&["describe", "--always", "--dirty"]),
        effort.rounds,
        if options.quick { ", quick: no measure of speed" } else { "" },
    )
}
