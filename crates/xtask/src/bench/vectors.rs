//! Vector search on one node, against faiss on one thread. Both graphs have M 16, and are searched with 64 candidates.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Instant,
};

use anyhow::{Context, Result};
use clap::Args;
use meridian_testkit::{Client, memory};
use serde_json::{Value as Json, json};

use super::{
    Effort,
    search::{at_rate, build, fill, nearest, once, set_vector, settle, vector_schema},
    setup,
    table::{Goal, ResultTable},
    throughput::{Pair, ThroughputRun},
};
use crate::process::root;

const QUERIES: usize = 500;
const PIPELINE: usize = 20;

/// The data and the peer of the part `vectors`.
#[derive(Args)]
pub(super) struct VectorOptions {
    /// Embeddings as `scripts/embed_glosses.py` writes them: float32, of length 1. The last 500 are the queries.
    #[arg(long, value_name = "FILE.npy", required_if_eq("only", "vectors"))]
    vectors: Option<PathBuf>,
    /// A Python with numpy and faiss-cpu.
    #[arg(long, value_name = "PROGRAM", default_value = "python3")]
    python: PathBuf,
}

/// `scripts/faiss_peer.py`, which ends with its input.
struct Faiss(Child);

impl Faiss {
    fn ask(&mut self, request: Json) -> Result<f64> {
        writeln!(self.0.stdin.as_mut().context("no pipe")?, "{request}")?;
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().context("no pipe")?).read_line(&mut line)?;
        line.trim().parse().context("faiss has not answered")
    }
}

struct Contest<'a> {
    faiss: Faiss,
    stored: &'a [&'a [u8]],
    queries: &'a [&'a [u8]],
    effort: Effort,
    table: &'a mut ResultTable,
}

/// Does nothing without `--vectors`.
pub(super) fn measure(
    binary: &Path,
    options: &VectorOptions,
    effort: Effort,
    table: &mut ResultTable,
) -> Result<()> {
    let Some(path) = &options.vectors else { return Ok(()) };
    let file = fs::read(path).with_context(|| path.display().to_string())?;
    let mut command = Command::new(&options.python);
    command.arg(root()?.join("scripts/faiss_peer.py")).arg(path).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut faiss = Faiss(command.spawn().context("cannot start Python")?);
    let dimensions = faiss.ask(json!(["dimensions"]))? as usize;
    let count = faiss.ask(json!(["count"]))? as usize;
    let rows: Vec<&[u8]> =
        file[file.len() - (count + QUERIES) * dimensions * 4..].chunks(dimensions * 4).collect();
    let (stored, queries) = rows.split_at(count);
    let effort = Effort { rounds: effort.rounds.min(3), ..effort };
    let mut contest = Contest { faiss, stored, queries, effort, table };
    for (algorithm, bytes_max, speed, recall) in [("FLAT", 550.0, 1.5, 100.0), ("HNSW", 700.0, 0.8, 99.0)] {
        let cluster = setup(binary, 1, 1).start()?;
        let client = &mut cluster.client(0)?;
        let resident = || memory(cluster.process_ids()[0]).map(|bytes| bytes as f64);
        fill(client, count, |key| set_vector(key, stored[key]))?;
        // The node finishes its snapshot meanwhile.
        let theirs = contest.faiss.ask(json!(["build", algorithm]))?;
        let before = resident()?;
        let ours = build(client, &vector_schema(algorithm, dimensions), count)?;
        let bytes = settle(client, count)?;
        let note = format!("the process grows by {:.0}", (resident()? - before) / count as f64);
        let goal = Goal::at_most(bytes_max, bytes_max);
        contest.table.noted(
            &format!("{algorithm}, bytes per vector"),
            goal,
            once(bytes / count as f64),
            note,
        );
        contest.race(client, algorithm, speed, recall)?;
        if algorithm == "HNSW" {
            let linking = Pair::of(vec![[ours, theirs].map(at_rate)]);
            contest.table.ratio("HNSW, linking against faiss", Goal::at_least(1.0, 1.0), &linking);
            contest.filter(client, &mut cluster.client(0)?)?;
            contest.replace(client, bytes)?;
        }
    }
    contest.faiss.0.wait()?;
    Ok(())
}

/// Searches among `percent` of the vectors, and leaves the keys of each query in `found`.
fn search(
    client: &mut Client,
    queries: &[&[u8]],
    percent: u32,
    found: &mut Vec<Vec<usize>>,
) -> Result<ThroughputRun> {
    let filter = if percent == 100 { "*".to_owned() } else { format!("@n:[0 ({percent}]") };
    let calls: Vec<_> = queries.iter().map(|query| nearest(&filter, query)).collect();
    found.clear();
    let begun = Instant::now();
    for pipeline in calls.chunks(PIPELINE) {
        for reply in client.pipeline(pipeline)? {
            let keys = reply.as_array().with_context(|| format!("{reply:?}"))?;
            found.push(keys.iter().filter_map(|key| key.as_str()?.parse().ok()).collect());
        }
    }
    Ok(at_rate(queries.len() as f64 / begun.elapsed().as_secs_f64()))
}

impl Contest<'_> {
    fn race(&mut self, client: &mut Client, name: &str, speed: f64, recall: f64) -> Result<()> {
        let mut found = Vec::new();
        let rounds = self.effort.in_turns(
            || search(client, self.queries, 100, &mut found),
            || self.faiss.ask(json!(["search"])).map(at_rate),
        )?;
        self.table.ratio(
            &format!("{name}, queries against faiss"),
            Goal::at_least(speed, speed),
            &Pair::of(rounds),
        );
        let ours = once(self.faiss.ask(json!(["recall", found, 100]))?);
        let note = format!("faiss {:.1}", self.faiss.ask(json!(["recall"]))?);
        self.table.noted(&format!("{name}, recall %"), Goal::at_least(recall, recall), ours, note);
        Ok(())
    }

    fn filter(&mut self, client: &mut Client, other: &mut Client) -> Result<()> {
        let mut found = Vec::new();
        for percent in [50, 10, 1] {
            let name = format!("HNSW, a filter passes {percent} %");
            let rounds = self.effort.in_turns(
                || search(client, self.queries, percent, &mut found),
                || search(other, self.queries, 100, &mut Vec::new()),
            )?;
            self.table.ratio(&format!("{name}: against none"), Goal::at_least(0.33, 0.33), &Pair::of(rounds));
            let recall = once(self.faiss.ask(json!(["recall", found, percent]))?);
            self.table.add(&format!("{name}: recall %"), Goal::at_least(98.0, 98.0), recall);
        }
        Ok(())
    }

    /// Gives every key the vector of the next one.
    fn replace(&mut self, client: &mut Client, bytes_before: f64) -> Result<()> {
        let count = self.stored.len();
        fill(client, count, |key| set_vector(key, self.stored[(key + 1) % count]))?;
        let growth = once(settle(client, count)? / bytes_before);
        self.table.add("HNSW, all replaced: memory against before", Goal::at_most(1.2, 1.2), growth);
        let mut found = Vec::new();
        search(client, self.queries, 100, &mut found)?;
        found.iter_mut().flatten().for_each(|key| *key = (*key + 1) % count);
        let recall = once(self.faiss.ask(json!(["recall", found, 100]))?);
        self.table.add("HNSW, all replaced: recall %", Goal::at_least(98.0, 98.0), recall);
        Ok(())
    }
}
