//! The cost of search indexes: for writes, for reads, for their builds, in a failover, and for another database.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Value, until, within};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    Effort,
    backup::administer,
    open_loop, setup,
    table::{Goal, ResultTable, Spread},
    throughput::{Pair, ThroughputRun, benchmark},
};

const BUILD_TIMEOUT: Duration = Duration::from_secs(900);
const DIMENSIONS: usize = 384;
const TAGS: &str = "PREFIX 1 doc: SCHEMA id TAG kind TAG n NUMERIC";

type Call = Vec<Vec<u8>>;

fn words(line: &str) -> Call {
    line.split(' ').map(Vec::from).collect()
}

pub(super) fn once(figure: f64) -> Spread {
    Spread::of(vec![figure])
}

pub(super) fn at_rate(rate: f64) -> ThroughputRun {
    ThroughputRun { rate, cpu_micros: 0.0 }
}

pub(super) fn fill(client: &mut Client, count: usize, write: impl Fn(usize) -> Call) -> Result<()> {
    for first in (0..count).step_by(500) {
        let replies = client.pipeline(&(first..count.min(first + 500)).map(&write).collect::<Vec<_>>())?;
        ensure!(replies.iter().all(|reply| reply.as_integer().is_some()), "{replies:?}");
    }
    Ok(())
}

pub(super) fn set_vector(key: usize, vector: &[u8]) -> Call {
    [words(&format!("HSET {key} n {} v", key % 100)), vec![vector.to_vec()]].concat()
}

pub(super) fn vector_schema(algorithm: &str, dimensions: usize) -> String {
    format!("SCHEMA n NUMERIC v VECTOR {algorithm} 6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC COSINE")
}

pub(super) fn nearest(filter: &str, vector: &[u8]) -> Call {
    let query = format!("{filter}=>[KNN 10 @v $q]").into_bytes();
    [words("FT.SEARCH index"), vec![query], words("NOCONTENT DIALECT 2 PARAMS 2 q"), vec![vector.to_vec()]]
        .concat()
}

fn info(client: &mut Client, name: &str) -> Result<f64> {
    let reply = client.call(&["FT.INFO", "index"])?;
    let pair = reply.as_array().unwrap_or_default().chunks(2).find(|pair| pair[0].as_str() == Some(name));
    match &pair.with_context(|| format!("FT.INFO lacks {name}"))?[1] {
        Value::Integer(number) => Ok(*number as f64),
        other => Ok(other.as_str().unwrap_or_default().parse()?),
    }
}

/// Waits until the index and its graph are complete, and returns their bytes.
pub(super) fn settle(client: &mut Client, documents: usize) -> Result<f64> {
    for name in ["indexing", "unlinked_vectors"] {
        within(BUILD_TIMEOUT, name, || {
            info(client, name).map(|left| (left == 0.0).then_some(())).transpose()
        })??;
    }
    ensure!(info(client, "num_docs")? == documents as f64, "the index lacks documents");
    Ok(info(client, "total_index_memory_sz_mb")? * 1_048_576.0)
}

/// Creates the index, and returns the documents per second.
pub(super) fn build(client: &mut Client, definition: &str, documents: usize) -> Result<f64> {
    let begun = Instant::now();
    client.call(&words(&format!("FT.CREATE index {definition}")))?;
    settle(client, documents)?;
    Ok(documents as f64 / begun.elapsed().as_secs_f64())
}

/// A scan costs the same for any vectors.
fn random_vector(seed: usize) -> Vec<u8> {
    let mut random = StdRng::seed_from_u64(seed as u64);
    (0..DIMENSIONS).flat_map(|_| f32::to_le_bytes(random.random_range(-1.0..1.0))).collect()
}

pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let effort = Effort { rounds: effort.rounds.min(3), ..effort };
    tags(binary, effort, table)?;
    neighbour(binary, effort, table)?;
    failover(binary, effort.keys as usize / 10, table)
}

fn tags(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let cluster = setup(binary, 1, 1).start()?;
    let client = &mut cluster.client(0)?;
    build(client, TAGS, 0)?;
    table.add("an empty index, KB", Goal::at_most(8.0, 8.0), once(settle(client, 0)? / 1024.0));
    client.call(&["FT.DROPINDEX", "index"])?;
    let count = effort.keys as usize;
    fill(client, count, |at| words(&format!("HSET doc:{at:012} id {at:012} kind k{} n {at}", at % 10)))?;
    table.add("build with tags, documents/s", Goal::at_least(1e5, 1e5), once(build(client, TAGS, count)?));
    let requests = 100_000.0 * effort.seconds;
    let run = |depth, line: &str| -> Result<ThroughputRun> {
        let line = format!("-r {count} {}", line.replace('#', "__rand_int__"));
        let rate = benchmark(
            cluster.client_addresses()[0],
            [50, depth],
            requests as u64,
            &line.split(' ').collect::<Vec<_>>(),
        )?;
        // The indexing that is left counts too.
        let ended = Instant::now();
        settle(&mut cluster.client(0)?, count)?;
        Ok(at_rate(requests / (requests / rate + ended.elapsed().as_secs_f64())))
    };
    for depth in [1, 16] {
        let rounds =
            effort.in_turns(|| run(depth, "FT.SEARCH index @id:{#}"), || run(depth, "HGETALL doc:#"))?;
        table.ratio(
            &format!("a tag query with one hit at {depth}, against HGETALL"),
            Goal::at_least(0.5, 0.5),
            &Pair::of(rounds),
        );
    }
    fill(client, count, |at| words(&format!("HSET raw:{at:012} id {at:012} kind k{} n {at}", at % 10)))?;
    let rounds = effort
        .in_turns(|| run(16, "HSET doc:# id # kind k0 n #"), || run(16, "HSET raw:# id # kind k0 n #"))?;
    table.ratio("HSET at 16, indexed against not", Goal::at_least(0.7, 0.7), &Pair::of(rounds));
    Ok(())
}

fn neighbour(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let cluster = setup(binary, 1, 1).start()?;
    administer(&cluster, &["db", "create", "vectors"])?;
    let variables = administer(&cluster, &["db", "env", "vectors"])?;
    let login = variables.split_once("redis://").and_then(|(_, url)| url.split_once('@')?.0.split_once(':'));
    let (user, password) = login.context("`db env` has printed no credentials")?;
    let client = &mut cluster.client(0)?;
    client.call(&["AUTH", user, password])?;
    let count = effort.keys as usize / 10;
    fill(client, count, |key| set_vector(key, &random_vector(key)))?;
    let schema = vector_schema("FLAT", DIMENSIONS);
    table.add(
        "build with vectors, documents/s",
        Goal::at_least(2e4, 2e4),
        once(build(client, &schema, count)?),
    );
    let address = cluster.client_addresses()[0];
    let latencies = move || open_loop::round(address, effort);
    for (work, builds) in [("builds", true), ("scans", false)] {
        let disturbed = || -> Result<[f64; 2]> {
            let writer = thread::spawn(latencies);
            while !writer.is_finished() {
                if builds {
                    client.call(&["FT.DROPINDEX", "index"])?;
                    build(client, &schema, count)?;
                } else {
                    client.call(&nearest("*", &random_vector(count)))?;
                }
            }
            writer.join().expect("the writer does not panic")
        };
        let added =
            effort.in_turns(disturbed, latencies)?.iter().map(|[busy, calm]| busy[1] - calm[1]).collect();
        table.add(
            &format!("another database's SET during {work}: p99 ms more"),
            Goal::at_most(5.0, 5.0),
            Spread::of(added),
        );
    }
    Ok(())
}

fn failover(binary: &Path, count: usize, table: &mut ResultTable) -> Result<()> {
    let mut cluster = setup(binary, 3, 1).start()?;
    let client = &mut cluster.client(0)?;
    build(client, &vector_schema("FLAT", DIMENSIONS), 0)?;
    fill(client, count, |key| set_vector(key, &random_vector(key)))?;
    settle(client, count)?;
    let leader = cluster.leaders()?[1];
    let mut survivor = cluster.client((leader + 1) % 3)?;
    cluster.node(leader).kill();
    until(BUILD_TIMEOUT, "the first GET", || survivor.call(&["GET", "key"]).is_ok())?;
    let begun = Instant::now();
    survivor.call(&nearest("*", &random_vector(count)))?;
    let delay = once(begun.elapsed().as_secs_f64() * 1e3);
    table.add("first query after a failover, ms after the first GET", Goal::at_most(100.0, 100.0), delay);
    Ok(())
}
