//! HTTP against a server that does nothing else than speak it, and against RESP; and what connections cost that do nothing.
//!
//! All of it at the process that leads the only shard: what is measured is the way in, not the way to another process.

use std::{
    io::{BufRead, BufReader},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, HttpClient, allow_many_files, memory, within};

use super::{
    Effort, setup,
    table::{Goal, ResultTable, Spread},
};
use crate::process::{cargo, output, step, target_directory};

/// The user `rest` with the password `secret`, as a token.
const TOKEN: &str = "cmVzdDpzZWNyZXQ=";
const VALUE_BYTES: usize = 64;
/// Connections that send requests at the same time.
const CLIENTS: usize = 50;
const STREAMS: usize = 1000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const MEGABYTE: f64 = 1e6;

/// Measures all of it.
pub(super) fn measure(binary: &Path, quick: bool, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let program = program(binary, quick)?;
    let cluster = setup(binary, 3, 1).http().start()?;
    // The first is that of the meta group.
    let leader = *cluster.leaders()?.get(1).context("no shard")?;
    let node = &cluster.nodes()[leader];
    let resp = node.client_listen();
    let http = node.http_listen();
    let value = "x".repeat(VALUE_BYTES);
    log_in(&cluster, leader)?;
    cluster.client(leader)?.call(&["SET", "key", &value])?;
    let constant = Constant::start(&program, &format!(r#"[{{"result":"{value}"}}]"#))?;

    let get = HttpLoad::http(r#"[["GET","key"]]"#, &format!(r#"[{{"result":"{value}"}}]"#));
    let set = HttpLoad::http(&format!(r#"[["SET","key","{value}"]]"#), r#"[{"result":"OK"}]"#);
    let get_resp = HttpLoad::resp(&["GET", "key"], &format!("${VALUE_BYTES}\r\n{value}\r\n"));
    let set_resp = HttpLoad::resp(&["SET", "key", &value], "+OK\r\n");
    let run = |load: &HttpLoad, address, clients| load.run(&program, address, clients, effort.seconds);
    let pairs =
        alternate(effort.rounds, || run(&get, http, CLIENTS), || run(&get, constant.address, CLIENTS))?;
    table.noted("HTTP: GET against a bare server", Goal::at_least(0.5, 0.7), ratio(&pairs), rates(&pairs));
    let pairs = alternate(effort.rounds, || run(&set, http, CLIENTS), || run(&set_resp, resp, CLIENTS))?;
    table.noted("HTTP: SET against RESP", Goal::at_least(0.6, 0.8), ratio(&pairs), rates(&pairs));
    let pairs = alternate(effort.rounds, || run(&get, http, 1), || run(&get_resp, resp, 1))?;
    let above = Spread::of(pairs.iter().map(|[ours, theirs]| ours.median - theirs.median).collect());
    let name = "HTTP: GET over one connection, p50 above RESP, µs";
    table.noted(name, Goal::at_most(100.0, 50.0), above, rates(&pairs));
    idle(&cluster, leader, effort.rounds, if quick { 500 } else { 10_000 }, table)
}

/// What connections leave behind, and what they take that only listen.
fn idle(
    cluster: &Cluster,
    leader: usize,
    rounds: usize,
    connections: usize,
    table: &mut ResultTable,
) -> Result<()> {
    allow_many_files()?;
    let address = cluster.nodes()[leader].http_listen();
    let process = cluster.nodes()[leader].process_id().context("it runs")?;
    let short = || -> Result<f64> {
        for _ in 0..connections {
            let reply = connect(address)?.post("/", &[], r#"["GET","none"]"#)?;
            ensure!(reply.status == 200, "{reply:?}");
        }
        Ok(memory(process)? as f64 / MEGABYTE)
    };
    let mut before = short()?;
    let mut grown = Vec::new();
    for _ in 0..rounds {
        let after = short()?;
        grown.push(after - before);
        before = after;
    }
    let name = format!("HTTP: {connections} short connections leave, MB");
    table.add(&name, Goal::at_most(1.0, 0.3), Spread::of(grown));
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let mut stream = connect(address)?;
        stream.send("GET", "/subscribe/channel", &[], "")?;
        while !stream.line()?.starts_with("data: subscribe,") {}
        streams.push(stream);
    }
    let taken = memory(process)? as f64 / MEGABYTE - before;
    let name = format!("HTTP: {STREAMS} idle event streams take, MB");
    table.add(&name, Goal::at_most(30.0, 15.0), Spread::of(vec![taken]));
    Ok(())
}

/// Creates the user of [`TOKEN`], and returns a connection once the node accepts that token.
pub(crate) fn log_in(cluster: &Cluster, node: usize) -> Result<HttpClient> {
    cluster.client(node)?.call(&["ACL", "SETUSER", "rest", "on", ">secret", "~*", "&*", "+@all"])?;
    within(WAIT_TIMEOUT, "the user for HTTP", || {
        let mut client = connect(cluster.nodes()[node].http_listen()).ok()?;
        client.post("/", &[], r#"["PING"]"#).is_ok_and(|reply| reply.status == 200).then_some(client)
    })
}

fn connect(address: SocketAddr) -> Result<HttpClient> {
    HttpClient::connect(address, TOKEN, WAIT_TIMEOUT)
}

/// The program that makes the load, `crates/http/examples/load.rs`: the one beside the binary, if that was built by hand.
fn program(binary: &Path, quick: bool) -> Result<PathBuf> {
    let beside = binary.with_file_name("examples").join("load");
    if beside.is_file() {
        return Ok(beside);
    }
    let profile = if quick { "quick" } else { "release" };
    let mut build = cargo(&[
        "build",
        "--locked",
        "--profile",
        profile,
        "--package",
        "meridian-http",
        "--example",
        "load",
    ])?;
    step("load", &mut build)?;
    Ok(target_directory()?.join(profile).join("examples/load"))
}

/// A server that answers everything with the same body. It ends with this.
struct Constant {
    process: Child,
    address: SocketAddr,
}

impl Constant {
    fn start(program: &Path, body: &str) -> Result<Constant> {
        let mut command = Command::new(program);
        let mut process =
            command.args(["constant", body]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        let said = process.stdout.take().context("its output is a pipe")?;
        BufReader::new(said).read_line(&mut line)?;
        Ok(Constant { process, address: line.trim().parse()? })
    }
}

impl Drop for Constant {
    fn drop(&mut self) {
        // It may have ended by itself.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// A request, and the only answer that counts.
struct HttpLoad {
    protocol: &'static str,
    request: String,
    reply: String,
}

/// What came of it.
#[derive(Clone, Copy, Debug)]
struct Speed {
    /// Requests per second.
    rate: f64,
    /// The median latency, in microseconds.
    median: f64,
}

impl HttpLoad {
    fn http(body: &str, reply: &str) -> HttpLoad {
        let head = format!(
            "POST /pipeline HTTP/1.1\r\nhost: bench\r\nauthorization: Bearer {TOKEN}\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        HttpLoad { protocol: "http", request: head + body, reply: reply.to_owned() }
    }

    fn resp(words: &[&str], reply: &str) -> HttpLoad {
        let count = words.len();
        let words: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        HttpLoad { protocol: "resp", request: format!("*{count}\r\n{words}"), reply: reply.to_owned() }
    }

    fn run(&self, program: &Path, address: SocketAddr, clients: usize, seconds: f64) -> Result<Speed> {
        let words = ["run", self.protocol, &address.to_string(), &clients.to_string(), &seconds.to_string()];
        let mut command = Command::new(program);
        let said = output(command.args(words).args([&self.request, &self.reply]).stdin(Stdio::null()))?;
        let (rate, median) = said.trim().split_once(' ').with_context(|| format!("the load said {said}"))?;
        Ok(Speed { rate: rate.parse()?, median: median.parse()? })
    }
}

/// Runs both in every round, in alternating order.
fn alternate(
    rounds: usize,
    ours: impl Fn() -> Result<Speed>,
    theirs: impl Fn() -> Result<Speed>,
) -> Result<Vec<[Speed; 2]>> {
    let round = |round: usize| {
        if round.is_multiple_of(2) {
            let first = ours()?;
            Ok([first, theirs()?])
        } else {
            let first = theirs()?;
            Ok([ours()?, first])
        }
    };
    (0..rounds).map(round).collect()
}

fn ratio(pairs: &[[Speed; 2]]) -> Spread {
    Spread::of(pairs.iter().map(|[ours, theirs]| ours.rate / theirs.rate).collect())
}

fn rates(pairs: &[[Speed; 2]]) -> String {
    let [ours, theirs] = [0, 1].map(|at| Spread::of(pairs.iter().map(|pair| pair[at].rate).collect()).median);
    format!("{ours:.0}/s against {theirs:.0}/s")
}
