//! `cargo xtask instructions`: counts the instructions per command with callgrind, and compares them with the recorded counts.
//!
//! Times vary by a tenth or more between runs, so they cannot show a regression of a few percent; counts can. One node with one
//! shard runs under callgrind, and one connection sends it requests. The counts exclude the kernel.

use std::{
    collections::BTreeMap,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use meridian_testkit::{Client, Cluster, Setup, Value};

use crate::{
    bench::http,
    process::{output, root, step, target_directory},
    test_build,
};

/// The recorded counts, relative to the workspace's root.
const RECORDED: &str = "tests/instructions.txt";
const HEADER: &str = "\
# Instructions per command in the test build, on x86-64 with the workspace's rust-version.
# After an intended change, record them again: `cargo xtask instructions --write`.
";
/// A count may exceed the recorded one by this share.
const GROWTH_MAX: f64 = 0.05;
/// Background work only adds instructions, so the lowest of this many rounds counts.
const ROUNDS: usize = 7;
const REQUESTS_PER_ROUND: usize = 500;
/// How long the instructions of an idle node are counted.
const IDLE_WINDOW: Duration = Duration::from_secs(2);
const IDLE_ROUNDS: usize = 3;
/// The workload whose count is the same on a busy machine. In the others, timers and wake-ups have a larger share.
const STEADY_WORKLOAD: &str = "GET ×16";
/// The function in which a RESP connection's task runs.
const CONNECTION_TASK: &str = "connection::socket::poll_connection";
const VALUE: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const SCRIPT: &str = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])";

/// The arguments of `cargo xtask instructions`.
#[derive(Args)]
pub(crate) struct InstructionOptions {
    /// Records the counts instead of checking them.
    #[arg(long, conflicts_with = "binary")]
    write: bool,
    /// Only prints the counts of this binary. Without it, the test build is checked.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
}

/// Instructions per command, by the name of the workload.
type Counts = BTreeMap<String, u64>;

/// The instructions that count for a workload.
#[derive(Clone, Copy)]
enum Scope {
    /// Those of all threads, less those of an idle node.
    Process,
    /// Those of [`CONNECTION_TASK`], which runs all of a read. On a slow machine, the node's timers take more than the reads.
    Connection,
}

/// Counts, and then checks or records the counts.
///
/// # Errors
/// If valgrind is missing, a reply is wrong, or a count has grown by more than [`GROWTH_MAX`].
pub(crate) fn run(options: &InstructionOptions) -> Result<()> {
    if let Some(binary) = &options.binary {
        return count(binary, &|_| true).map(drop);
    }
    if !options.write {
        return check_test_build(true);
    }
    let mut text = HEADER.to_owned();
    count(&build()?, &|_| true)?.iter().try_for_each(|(name, count)| writeln!(text, "{name}: {count}"))?;
    fs::write(root()?.join(RECORDED), text).context(RECORDED)
}

/// Checks the counts of the test build.
///
/// Without `all_workloads`, it counts only [`STEADY_WORKLOAD`].
///
/// # Errors
/// As [`run`].
pub(crate) fn check_test_build(all_workloads: bool) -> Result<()> {
    let recorded = parse(&fs::read_to_string(root()?.join(RECORDED)).context(RECORDED)?)?;
    check(&count(&build()?, &|name| all_workloads || name == STEADY_WORKLOAD)?, &recorded)
        .with_context(|| format!("compared with {RECORDED}"))
}

/// Checks the counts of `binary` against those of the previous release's binary.
///
/// # Errors
/// As [`run`].
pub(crate) fn check_against(binary: &Path, previous: &Path) -> Result<()> {
    check(&count(binary, &|_| true)?, &count(previous, &|_| true)?)
        .context("compared with the previous release")
}

/// Incremental compilation inlines less, which adds several percent to the counts.
fn build() -> Result<PathBuf> {
    step("build of the binary", test_build::binary_command()?.env("CARGO_INCREMENTAL", "0"))?;
    test_binary()
}

fn test_binary() -> Result<PathBuf> {
    Ok(target_directory()?.join("debug/meridian"))
}

fn parse(text: &str) -> Result<Counts> {
    let row = |line: &str| {
        let (name, count) = line.split_once(':')?;
        Some((name.to_owned(), count.trim().parse().ok()?))
    };
    let lines = text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    lines
        .map(|line| row(line).with_context(|| format!("{RECORDED}: expected NAME: COUNT, not {line}")))
        .collect()
}

fn check(counts: &Counts, recorded: &Counts) -> Result<()> {
    let mut grown = Vec::new();
    for (name, &count) in counts {
        let before = *recorded.get(name).with_context(|| format!("{RECORDED} has no count for {name}"))?;
        let growth = count as f64 / before as f64 - 1.0;
        if growth > GROWTH_MAX {
            grown.push(format!("{name} from {before} to {count} (+{:.1} %)", growth * 100.0));
        }
    }
    ensure!(grown.is_empty(), "instructions per command have grown: {}", grown.join(", "));
    Ok(())
}

fn count(binary: &Path, is_wanted: &dyn Fn(&str) -> bool) -> Result<Counts> {
    output(Command::new("valgrind").arg("--version"))
        .context("valgrind is needed: scripts/setup installs it")?;
    // An optimized binary has no function of the connection's own.
    let read_scope = if binary == test_binary()? { Scope::Connection } else { Scope::Process };
    let binary = binary.canonicalize().with_context(|| binary.display().to_string())?;
    let folder = tempfile::tempdir()?;
    let dumps = folder.path().join("callgrind");
    let file = format!("--callgrind-out-file={}", dumps.display());
    let valgrind =
        ["valgrind", "--quiet", "--tool=callgrind", "--dump-line=no", "--trace-children=yes", &file];
    // The number of threads would otherwise depend on the machine.
    let setup = Setup::timed(1).binary(binary).http().setting("threads = 1").setting("log = \"warn\"");
    let cluster = setup.wrapper(&valgrind).start()?;
    let mut counter = Counter::new(&cluster, dumps)?;
    let mut client = cluster.client(0)?;
    let mut counts = Counts::new();
    let ok = Value::Simple("OK".into());
    let value = Value::Bulk(VALUE.into());
    let workloads = [
        ("SET", &["SET", "key", VALUE][..], 1, &ok),
        ("SET ×16", &["SET", "key", VALUE], 16, &ok),
        ("GET", &["GET", "key"], 1, &value),
        ("GET ×16", &["GET", "key"], 16, &value),
        ("EVAL", &["EVAL", SCRIPT, "1", "key", VALUE], 1, &value),
    ];
    request(&mut client, &[vec!["SET", "key", VALUE]], &ok)?;
    for (name, command, depth, expected) in workloads {
        if !is_wanted(name) {
            continue;
        }
        let pipeline = vec![command.to_vec(); depth];
        let scope = if command[0] == "GET" { read_scope } else { Scope::Process };
        let count = counter.per_request(scope, || request(&mut client, &pipeline, expected)).context(name)?;
        counts.insert(name.to_owned(), count / depth as u64);
    }
    counts.extend(count_http(&cluster, &mut counter, is_wanted)?);
    for (name, count) in &counts {
        eprintln!("instructions: {name}: {count}");
    }
    Ok(counts)
}

/// Counts the workloads over HTTP. Those of the SDK send its headers, so the shard notes each request as a first attempt.
fn count_http(cluster: &Cluster, counter: &mut Counter, is_wanted: &dyn Fn(&str) -> bool) -> Result<Counts> {
    let mut counts = Counts::new();
    let value = format!(r#"[{{"result":"{VALUE}"}}]"#);
    let workloads = [
        ("HTTP GET", r#"["GET","key"]"#, 1, false, &value[..]),
        ("SDK INCR", r#"["INCR","number"]"#, 1, true, r#"[{"result":"#),
        ("SDK INCR ×16", r#"["INCR","number"]"#, 16, true, r#"[{"result":"#),
    ];
    for (name, command, depth, is_sdk, expected) in workloads.into_iter().filter(|row| is_wanted(row.0)) {
        let mut rest = http::log_in(cluster, 0)?;
        let body = format!("[{}]", vec![command; depth].join(","));
        let mut token = String::new();
        let count = counter.per_request(Scope::Process, || {
            let headers = [
                ("content-type", "application/json"),
                ("upstash-telemetry-sdk", "@upstash/redis@v1.41.1"),
                ("upstash-sync-token", token.as_str()),
            ];
            let reply = rest.post("/pipeline", &headers[..if is_sdk { headers.len() } else { 1 }], &body)?;
            ensure!(reply.body.starts_with(expected) && !reply.body.contains("error"), "{name}: {reply:?}");
            reply.header("upstash-sync-token").unwrap_or_default().clone_into(&mut token);
            Ok(())
        })?;
        counts.insert(name.to_owned(), count / depth as u64);
    }
    Ok(counts)
}

fn request(client: &mut Client, pipeline: &[Vec<&str>], expected: &Value) -> Result<()> {
    let replies = client.pipeline(pipeline)?;
    ensure!(replies.iter().all(|reply| reply == expected), "unexpected replies: {replies:?}");
    Ok(())
}

/// Reads the instruction counter of a process that runs under callgrind.
struct Counter {
    process: u32,
    /// Callgrind appends the number of each dump to this path.
    dumps: PathBuf,
    dumped: u32,
    /// Instructions per second of an idle node: its timers run however few requests arrive.
    idle_rate: f64,
}

impl Counter {
    fn new(cluster: &Cluster, dumps: PathBuf) -> Result<Counter> {
        let process = *cluster.process_ids().first().context("the node has ended")?;
        let mut counter = Counter { process, dumps, dumped: 0, idle_rate: 0.0 };
        let mut rates = Vec::new();
        for _ in 0..IDLE_ROUNDS {
            let (count, took) = counter.during(|| {
                std::thread::sleep(IDLE_WINDOW);
                Ok(())
            })?;
            rates.push(count as f64 / took.as_secs_f64());
        }
        counter.idle_rate = rates.into_iter().fold(f64::MAX, f64::min);
        Ok(counter)
    }

    /// The instructions that one call of `request` causes.
    fn per_request(&mut self, scope: Scope, mut request: impl FnMut() -> Result<()>) -> Result<u64> {
        let mut round = || (0..REQUESTS_PER_ROUND).try_for_each(|_| request());
        // Fills the caches, and lets valgrind translate the code.
        round()?;
        let mut lowest = f64::MAX;
        for _ in 0..ROUNDS {
            let (count, took) = self.during(&mut round)?;
            lowest = lowest.min(match scope {
                Scope::Process => count as f64 - self.idle_rate * took.as_secs_f64(),
                Scope::Connection => self.in_connection()? as f64,
            });
        }
        Ok((lowest / REQUESTS_PER_ROUND as f64).round() as u64)
    }

    /// The instructions that the process executes during `work`, and its duration.
    fn during(&mut self, work: impl FnOnce() -> Result<()>) -> Result<(u64, Duration)> {
        self.send("zero")?;
        let began = Instant::now();
        work()?;
        let took = began.elapsed();
        self.send("dump")?;
        self.dumped += 1;
        let path = self.last_dump();
        let dump = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let total = dump.lines().rev().find_map(|line| line.strip_prefix("totals:"));
        Ok((total.context("callgrind's dump has no totals")?.trim().parse()?, took))
    }

    fn last_dump(&self) -> PathBuf {
        self.dumps.with_extension(self.dumped.to_string())
    }

    /// The instructions of [`CONNECTION_TASK`] and its callees in the last dump.
    fn in_connection(&self) -> Result<u64> {
        let table = output(
            Command::new("callgrind_annotate").args(["--inclusive=yes", "--auto=no"]).arg(self.last_dump()),
        )?;
        let row = table.lines().find(|row| row.contains(CONNECTION_TASK));
        let count = row.and_then(|row| row.split_whitespace().next());
        Ok(count
            .with_context(|| format!("callgrind has not seen {CONNECTION_TASK}"))?
            .replace(',', "")
            .parse()?)
    }

    /// Runs a monitor command of callgrind.
    fn send(&self, command: &str) -> Result<()> {
        let process = format!("--pid={}", self.process);
        output(Command::new("vgdb").args([&process, command]).stdin(Stdio::null())).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_beyond_the_limit_fails_and_is_named() {
        let recorded = parse("# comment\nGET: 1000\n\nSET ×16: 2000\n").expect("two rows");
        let counts = |get, set| Counts::from([("GET".to_owned(), get), ("SET ×16".to_owned(), set)]);
        check(&counts(1049, 100), &recorded).expect("within the limit");
        let error = check(&counts(1000, 2200), &recorded).expect_err("a tenth more").to_string();
        assert!(error.contains("SET ×16 from 2000 to 2200 (+10.0 %)") && !error.contains("GET"), "{error}");
        check(&Counts::from([("EVAL".to_owned(), 1)]), &recorded).expect_err("no recorded count");
        parse("GET 1000").expect_err("no colon");
    }
}
