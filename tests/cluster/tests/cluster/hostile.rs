//! Twenty databases share three nodes with capped memory. One of them is hostile, and the others must not notice.
//!
//! `MERIDIAN_SEEDS=0..20` runs more seeds than the one of the CI.

pub(crate) mod calls;

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Load, LoadOptions, LoadRecord, memory};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    WITHIN,
    databases::{Application, SECRET, db},
};
use calls::{Call, Generator};

const NEIGHBOURS: usize = 19;
const NEIGHBOUR_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a write that matches a pattern may run, while its three replicas share an otherwise idle machine.
const BUDGET_TIME: Duration = Duration::from_millis(500);
/// The range of `command-max-work`. A debug build gets the least. The default itself would give scripts ten times as much.
const WORK_MIN: u64 = 10_000_000;
const WORK_DEFAULT: u64 = 50_000_000;
/// How long the attack of one seed lasts.
const ATTACK: Duration = Duration::from_secs(20);
/// The attacker leaves a connection that is silent for this long, with whatever still runs for it.
const IDLE_TIMEOUT: Duration = Duration::from_millis(150);
/// The reply that ends a round.
const END: &str = "end-of-the-round";

/// The hostile application.
struct Attacker {
    /// Its token that may write, and its read-only one.
    applications: [Application; 2],
    random: StdRng,
    /// Rounds that were answered to their end, and those with an error that names a budget.
    finished: usize,
    limited: usize,
    /// The most memory that a node has had after a round, in bytes.
    peak: u64,
}

impl Attacker {
    fn round(&mut self, cluster: &Cluster) -> Result<()> {
        let node = &cluster.nodes()[self.random.random_range(0..cluster.len())];
        let refills = self.finished == 0 || self.random.random_bool(0.05);
        let application = &self.applications[usize::from(!refills && self.random.random_bool(0.25))];
        let over_http = self.random.random_bool(0.3);
        let mut generator = Generator { random: &mut self.random };
        let (calls, is_atomic) = if refills { (calls::victims(), false) } else { generator.round() };
        let (address, request) = if over_http {
            (node.http_listen(), http_request(application, &calls, is_atomic))
        } else {
            (node.client_listen(), resp_request(application, &calls, is_atomic))
        };
        let answer = exchange(address, &request)?;
        let names = || calls.iter().map(|call| &call[0]).take(20).collect::<Vec<_>>();
        ensure!(!answer.contains(SECRET), "{:?} tell of a neighbour: {answer:.2000}", names());
        let used =
            cluster.process_ids().into_iter().filter_map(|process| memory(process).ok()).max().unwrap_or(0);
        self.peak = self.peak.max(used);
        self.finished += usize::from(answer.contains(END));
        self.limited += usize::from(answer.contains("(command-max-") || answer.contains("far beyond"));
        Ok(())
    }
}

fn resp_request(application: &Application, calls: &[Call], is_atomic: bool) -> Vec<u8> {
    let mut request = Vec::new();
    let mut add = |words: &[&str]| {
        request.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words.iter() {
            request.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
        }
    };
    add(&["AUTH", &application.name, &application.password]);
    if is_atomic {
        add(&["MULTI"]);
    }
    for call in calls {
        add(&call.iter().map(String::as_str).collect::<Vec<_>>());
    }
    if is_atomic {
        add(&["EXEC"]);
    }
    add(&["ECHO", END]);
    request
}

fn http_request(application: &Application, calls: &[Call], is_atomic: bool) -> Vec<u8> {
    let end = vec!["ECHO".to_owned(), END.to_owned()];
    let body = serde_json::json!(calls.iter().chain([&end]).collect::<Vec<_>>()).to_string();
    let path = if is_atomic { "/multi-exec" } else { "/pipeline" };
    let token = &application.token;
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nhost: test\r\nauthorization: Bearer {token}\r\nconnection: close\r\n\
         content-length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}

/// All that comes back. The server may close the connection or fall silent at any time: the attacker has asked for it.
fn exchange(address: SocketAddr, request: &[u8]) -> Result<String> {
    let mut stream = TcpStream::connect(address).with_context(|| format!("{address} is gone"))?;
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    let mut answer = Vec::new();
    let mut buffer = vec![0; 1 << 16];
    let is_sent = stream.write_all(request).is_ok();
    let is_whole = |answer: &[u8]| answer.ends_with(format!("{END}\r\n").as_bytes());
    while is_sent && answer.len() < 64 << 20 && !is_whole(&answer) {
        let Ok(length @ 1..) = stream.read(&mut buffer) else { break };
        answer.extend_from_slice(&buffer[..length]);
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

fn terms(cluster: &Cluster) -> Result<Vec<Option<u64>>> {
    Ok(cluster.status(0)?.shards()?.iter().map(|shard| shard.term).collect())
}

fn start_load(cluster: &Cluster, index: usize, neighbour: &Application) -> Load {
    let mut options = LoadOptions::new(vec![cluster.nodes()[index % cluster.len()].client_listen()]);
    options.prefix = format!("{SECRET}-{}", options.prefix);
    options.login = Some((neighbour.name.clone(), neighbour.password.clone()));
    (options.writers, options.rate) = (1, 20.0);
    Load::start(options)
}

/// Every write was acknowledged, and in time. Returns the longest wait.
fn check_unharmed(record: &LoadRecord) -> Result<Duration> {
    ensure!(record.failures(&[0]).is_empty(), "{:?}", record.failures(&[0]).first());
    let waits = record.writes().iter().map(|write| write.answered - write.sent);
    let longest = waits.max().context("nothing was written")?;
    ensure!(longest <= NEIGHBOUR_WAIT_MAX, "a neighbour has waited {longest:?}");
    Ok(longest)
}

fn attack(cluster: &mut Cluster, seed: u64, neighbours: &[Application]) -> Result<()> {
    let name = format!("hostile-{seed}");
    db(cluster, &["create", &name, "--memory", "20MB"])?;
    let applications = Application::pair(cluster, &name)?;
    let mut attacker =
        Attacker { applications, random: StdRng::seed_from_u64(seed), finished: 0, limited: 0, peak: 0 };
    let before = terms(cluster)?;
    let loads: Vec<Load> = neighbours
        .iter()
        .enumerate()
        .map(|(index, neighbour)| start_load(cluster, index, neighbour))
        .collect();
    let began = Instant::now();
    let mut rounds = 0;
    while began.elapsed() < ATTACK {
        attacker.round(cluster).with_context(|| format!("round {rounds}"))?;
        rounds += 1;
    }
    let records = loads.into_iter().map(Load::stop).collect::<Result<Vec<LoadRecord>>>()?;
    let longest = records.iter().map(check_unharmed).collect::<Result<Vec<_>>>()?.into_iter().max();
    let finished = attacker.finished;
    let limited = attacker.limited;
    let peak = attacker.peak >> 20;
    eprintln!(
        "seed {seed}: {rounds} rounds, {finished} finished, {limited} limited, {peak} MB, longest wait {longest:?}"
    );
    ensure!(finished >= 10, "only {finished} of {rounds} rounds were answered: the attack tests nothing");
    ensure!(terms(cluster)? == before, "there was an election: {before:?}, then {:?}", terms(cluster)?);
    for node in 0..cluster.len() {
        ensure!(!cluster.node(node).has_ended(), "node {node} has died");
        cluster.node(node).kill();
    }
    // All of it is in the logs, and is applied again.
    for node in 0..cluster.len() {
        cluster.start_node(node)?;
    }
    cluster.wait_ready()?;
    for (index, (record, neighbour)) in records.iter().zip(neighbours).enumerate() {
        record.verify(&mut neighbour.client(cluster, index % cluster.len())?)?;
    }
    let load = start_load(cluster, 0, &neighbours[0]);
    load.wait_acknowledged(10, WITHIN)?;
    check_unharmed(&load.stop()?).context("after the restart")?;
    db(cluster, &["drop", &name, "--yes"]).map(drop)
}

/// The `command-max-work` with which pattern matching ends after [`BUDGET_TIME`], as the manual advises for slow machines.
/// The slowest sample counts, because the speed of a virtual machine varies.
fn work_for_this_machine(cluster: &Cluster, samplers: &[Application]) -> Result<u64> {
    if crate::is_debug_build() {
        return Ok(WORK_MIN);
    }
    let key = "a".repeat(120_000);
    let pattern = format!("*{}b", &key[..key.len() / 2]);
    let work = WORK_DEFAULT - 1;
    cluster.client(0)?.call(&["CONFIG", "SET", "command-max-work", &work.to_string()])?;
    let mut slowest = Duration::ZERO;
    // A second sample of the same database would include its cooldown.
    for sampler in samplers {
        let mut client = sampler.client(cluster, 0)?;
        client.call(&["SET", &key, ""])?;
        let began = Instant::now();
        let refused = client.call(&["EVAL", "return redis.call('KEYS', ARGV[1])", "0", &pattern]);
        slowest = slowest.max(began.elapsed());
        ensure!(format!("{refused:?}").contains(&format!("limit of {work} ")), "{refused:?}");
        client.call(&["DEL", &key])?;
    }
    let share = BUDGET_TIME.div_duration_f64(slowest);
    Ok(((work as f64 * share) as u64).clamp(WORK_MIN, work))
}

mod timed {
    use meridian_testkit::{Setup, seeds};

    use super::*;

    #[test]
    fn nineteen_databases_are_unharmed_by_the_twentieth() {
        Setup::timed(3).shards(2).http().memory_cap(1 << 30).run(|cluster| {
            let mut admin = cluster.client(0)?;
            admin.call(&["CONFIG", "SET", "maxmemory", "200mb"])?;
            // The hostile tenant must share its shard, and automatic scaling may give a heavy database its own.
            let address = cluster.nodes()[0].listen().to_string();
            let fixed = cluster.command(&["scaling", "set", "basic", "--address", &address])?;
            ensure!(fixed.status.success(), "{fixed:?}");
            let mut neighbours = Vec::new();
            for index in 0..NEIGHBOURS {
                let name = format!("{SECRET}-{index}");
                db(cluster, &["create", &name])?;
                neighbours.push(Application::new(cluster, &name)?);
            }
            let work = work_for_this_machine(cluster, &neighbours[..5])?;
            eprintln!("command-max-work: {work}");
            admin.call(&["CONFIG", "SET", "command-max-work", &work.to_string()])?;
            for seed in seeds().unwrap_or(0..1) {
                attack(cluster, seed, &neighbours).with_context(|| format!("MERIDIAN_SEEDS={seed}"))?;
            }
            Ok(())
        });
    }
}
