//! Transactions, pipelines and scripts over shards.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, HttpClient, Value, until};

use super::{
    Effort, scale, setup,
    table::{Goal, ResultTable, Spread},
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The process without a node.
const PROXY: usize = 3;
/// On four shards, each of these hash tags has its own.
const TAGS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];
/// The keys of a queue, and scripts with the calls of BullMQ's for a plain job. The job's own key is not declared.
const QUEUE_KEYS: [&str; 5] = ["id", "wait", "active", "completed", "events"];
const ADD_JOB: &str = "local id = redis.call('incr', KEYS[1]) redis.call('hset', ARGV[1] .. id, 'data', '{}') \
    redis.call('lpush', KEYS[2], id) redis.call('xadd', KEYS[5], 'maxlen', '~', 10000, '*', 'event', 'added') return id";
const TAKE_JOB: &str = "local id = redis.call('rpoplpush', KEYS[2], KEYS[3]) redis.call('hincrby', ARGV[1] .. id, 'attempts', 1) \
    redis.call('xadd', KEYS[5], '*', 'event', 'active') return id";
const FINISH_JOB: &str = "redis.call('lrem', KEYS[3], -1, ARGV[2]) redis.call('zadd', KEYS[4], ARGV[2], ARGV[2]) \
    redis.call('hset', ARGV[1] .. ARGV[2], 'result', 1) return redis.call('xadd', KEYS[5], '*', 'event', 'completed')";
/// The loop of `resetUsedTokens` in `@upstash/ratelimit`.
const RESET: &str = "local cursor = '0' repeat local found = redis.call('scan', cursor, 'match', KEYS[1]) cursor = found[1] \
    for _, key in ipairs(found[2]) do redis.call('del', key) end until cursor == '0' return 1";

type Pipeline = Vec<Vec<String>>;

/// A database of the cluster.
struct Database<'c> {
    cluster: &'c Cluster,
    login: (String, String),
}

/// The rounds that some clients have made in a run.
struct Run {
    per_second: f64,
    /// The time of each, ascending, in milliseconds.
    millis: Vec<f64>,
}

impl Run {
    fn of(
        connections: Vec<Client>,
        effort: Effort,
        round: impl Fn(&mut Client, u64) -> Result<()> + Sync,
    ) -> Result<Run> {
        let clients = connections.len() as u64;
        let begun = Instant::now();
        let work = |(number, mut client): (u64, Client)| {
            let mut millis = Vec::new();
            while begun.elapsed().as_secs_f64() < effort.seconds {
                let started = Instant::now();
                round(&mut client, millis.len() as u64 * clients + number)?;
                millis.push(started.elapsed().as_secs_f64() * 1e3);
            }
            Ok(millis)
        };
        let all: Result<Vec<Vec<f64>>> = thread::scope(|scope| {
            let threads: Vec<_> = (0..).zip(connections).map(|one| scope.spawn(|| work(one))).collect();
            threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
        });
        let mut millis = all?.concat();
        millis.sort_by(f64::total_cmp);
        Ok(Run { per_second: millis.len() as f64 / begun.elapsed().as_secs_f64(), millis })
    }
}

fn commands(text: &str) -> Pipeline {
    text.split("; ").map(|command| command.split(' ').map(str::to_owned).collect()).collect()
}

/// Sends a pipeline, and fails if any reply is an error.
fn send(client: &mut Client, commands: &Pipeline) -> Result<()> {
    let replies = client.pipeline(commands)?;
    ensure!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
    Ok(())
}

/// A key among a million, drawn by a number.
fn some_key(number: u64) -> String {
    format!("key:{}", (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % 1_000_000)
}

impl<'c> Database<'c> {
    fn create(cluster: &'c Cluster, name: &str, spread: u32, mode: &str) -> Result<Database<'c>> {
        let body = serde_json::json!({"name": name, "placement": {"spread": spread}, "limits": {"cross_shard": mode}});
        let database =
            Database { cluster, login: scale::create_as(&mut scale::administrator(cluster)?, &body)? };
        database.client(0)?.call(&["DBSIZE"])?;
        Ok(database)
    }

    fn client(&self, process: usize) -> Result<Client> {
        let mut client = self.cluster.client(process)?;
        until(WAIT_TIMEOUT, "the login", || client.call(&["AUTH", &self.login.0, &self.login.1]).is_ok())?;
        Ok(client)
    }

    /// Lets clients at the first node repeat `round`, which gets a number of its own each time.
    fn run(
        &self,
        clients: u64,
        effort: Effort,
        round: impl Fn(&mut Client, u64) -> Result<()> + Sync,
    ) -> Result<Run> {
        Run::of(self.clients(clients)?, effort, round)
    }

    fn clients(&self, count: u64) -> Result<Vec<Client>> {
        (0..count).map(|_| self.client(0)).collect()
    }

    /// Sends the command `head`, with the words of `element` for each number up to `count`, in pieces.
    fn fill(&self, head: &[&str], count: u64, element: impl Fn(u64) -> Vec<String>) -> Result<()> {
        let mut client = self.client(0)?;
        for first in (0..count).step_by(2000) {
            let words = head
                .iter()
                .map(|word| (*word).to_owned())
                .chain((first..count.min(first + 2000)).flat_map(&element));
            send(&mut client, &vec![words.collect()])?;
        }
        Ok(())
    }

    /// The jobs per second in the queue whose keys begin with `prefix`. A client at each of `nodes` adds, takes and finishes them.
    fn jobs(&self, prefix: &str, nodes: &[usize], effort: Effort) -> Result<f64> {
        let keys = QUEUE_KEYS.map(|key| format!("{prefix}{key}"));
        let call = |client: &mut Client, script: &str, job: &str| {
            let keys = keys.iter().map(String::as_str);
            client
                .call(&["EVAL", script, "5"].into_iter().chain(keys).chain([prefix, job]).collect::<Vec<_>>())
        };
        let clients = nodes.iter().map(|node| self.client(*node)).collect::<Result<_>>()?;
        let run = Run::of(clients, effort, |client, _| {
            call(client, ADD_JOB, "")?;
            let job = call(client, TAKE_JOB, "")?;
            call(client, FINISH_JOB, job.as_str().context("no job")?)?;
            Ok(())
        });
        Ok(run?.per_second)
    }
}

/// Measures all of it on three nodes and a proxy.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let mut cluster = setup(binary, 3, 1).http().metrics().start()?;
    let proxy = cluster.add_stopped_node("local");
    cluster.node(proxy).set_environment([("MERIDIAN_ROLES", "proxy")]);
    let four = Database::create(&cluster, "four", 4, "atomic")?;
    latency(&four, effort, table)?;
    pipelines(&four, effort, table)?;
    hot_keys(&four, effort, table)?;
    queues(&four, effort, table)?;
    four.fill(&["MSET"], effort.keys, |number| vec![format!("key:{number}"), "v".to_owned()])?;
    cuts(&four, effort, table)?;
    let seconds = (0..effort.rounds).map(|_| reset(&four)).collect::<Result<_>>()?;
    table.add(
        &format!("the rate limiter's reset among {} keys: s", effort.keys),
        Goal::at_most(1.0, 1.0),
        Spread::of(seconds),
    );
    let login = four.login;
    let seconds =
        (0..effort.rounds).map(|_| locks_after_kill(&mut cluster, &login)).collect::<Result<_>>()?;
    table.add("locks after kill -9 of a proxy: s", Goal::at_most(0.5, 0.5), Spread::of(seconds));
    Ok(())
}

fn ratios(rounds: &[[f64; 2]]) -> (Spread, [f64; 2]) {
    let medians = [0, 1].map(|side| Spread::of(rounds.iter().map(|round| round[side]).collect()).median);
    (Spread::of(rounds.iter().map(|[ours, theirs]| ours / theirs).collect()), medians)
}

fn latency(four: &Database<'_>, effort: Effort, table: &mut ResultTable) -> Result<()> {
    for (name, text) in [("MSET", "MSET @x 1 #y 1"), ("MULTI", "MULTI; INCR @x; INCR #y; EXEC")] {
        // Both sides take turns over all shards, because the client's node leads only some. A turn is long, so that the
        // commits at the shards of the last one rarely compete for the cores.
        let median = |apart: usize| {
            let of_tag =
                |at: usize| commands(&text.replace('@', TAGS[at]).replace('#', TAGS[(at + apart) % 4]));
            let all = [0, 1, 2, 3].map(of_tag);
            let run = four.run(1, effort, |client, number| send(client, &all[number as usize / 50 % 4]))?;
            Ok(run.millis[run.millis.len() / 2])
        };
        let (ratio, [two, one]) = ratios(&effort.in_turns(|| median(1), || median(0))?);
        let note = format!("{two:.2} ms against {one:.2} ms");
        table.noted(
            &format!("{name} over two shards against one: p50"),
            Goal::at_most(1.5, 1.5),
            ratio,
            note,
        );
    }
    Ok(())
}

fn pipelines(four: &Database<'_>, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let unordered = Database::create(four.cluster, "unordered", 4, "unordered")?;
    let rate = |database: &Database<'_>| {
        let set = |number| vec!["SET".to_owned(), some_key(number), "v".to_owned()];
        let run = database.run(50, effort, |client, round| {
            send(client, &(16 * round..16 * round + 16).map(set).collect())
        })?;
        Ok(16.0 * run.per_second)
    };
    let (ratio, [ours, theirs]) = ratios(&effort.in_turns(|| rate(four), || rate(&unordered))?);
    let note = format!("{ours:.0}/s against {theirs:.0}/s");
    table.noted("SET at 16 on four shards, atomic against unordered", Goal::at_least(0.4, 0.6), ratio, note);
    Ok(())
}

fn hot_keys(four: &Database<'_>, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let transaction = commands("MULTI; INCR {a}hot; INCR {b}hot; EXEC");
    let runs = (0..effort.rounds).map(|_| four.run(50, effort, |client, _| send(client, &transaction)));
    let runs = runs.collect::<Result<Vec<Run>>>()?;
    let name = "50 clients, MULTI on two hot keys";
    let rates = Spread::of(runs.iter().map(|run| run.per_second).collect());
    table.add(&format!("{name}: per second"), Goal::at_least(3000.0, 3000.0), rates);
    let longest = Spread::of(runs.iter().filter_map(|run| run.millis.last().copied()).collect());
    table.add(&format!("{name}: the longest wait, ms"), Goal::at_most(100.0, 50.0), longest);
    Ok(())
}

fn queues(four: &Database<'_>, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let one = Database::create(four.cluster, "one", 1, "atomic")?;
    let count = effort.keys;
    // The two queues may have their leaders on different nodes.
    let all = &[0, 1, 2].repeat(3);
    for database in [four, &one] {
        database
            .fill(&["ZADD", "{q}completed"], count, |number| vec!["0".to_owned(), format!("old{number}")])?;
    }
    let (ratio, [ours, theirs]) =
        ratios(&effort.in_turns(|| four.jobs("{q}", all, effort), || one.jobs("{q}", all, effort))?);
    let name = format!("a queue with a hash tag and {count} finished jobs, four shards against one");
    table.noted(&name, Goal::at_least(0.75, 0.75), ratio, format!("{ours:.0}/s against {theirs:.0}/s"));
    four.fill(&["LPUSH", "bull:q:wait"], count, |number| vec![(count + number).to_string()])?;
    for (clients, name) in [(8, "8 clients"), (1, "one client")] {
        let rates = (0..effort.rounds)
            .map(|_| four.jobs("bull:q:", &vec![0; clients], effort))
            .collect::<Result<_>>()?;
        let name = format!("a queue without one, with {count} waiting jobs and {name}: per second");
        table.add(&name, Goal::at_least(100.0, 100.0), Spread::of(rates));
    }
    Ok(())
}

/// The share of reads over shards whose first attempt succeeds, while keys of the same range are written as fast as possible.
fn cuts(four: &Database<'_>, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let retries = || -> Result<f64> {
        let page = HttpClient::connect(four.cluster.nodes()[0].metrics_listen(), "", WAIT_TIMEOUT)?
            .get("/metrics")?
            .body;
        let line = page
            .lines()
            .find(|line| line.starts_with("meridian_cross_shard_retries_total"))
            .context("no such metric")?;
        Ok(line.rsplit(' ').next().unwrap_or_default().parse()?)
    };
    // A pipeline of writes has one shard, so that only the reads are retried.
    let tagged = |tag: u64, number: u64| format!("{}{}", TAGS[tag as usize % 4], some_key(number));
    let write = |client: &mut Client, round: u64| {
        let set = |number| vec!["SET".to_owned(), tagged(round, number), "v".to_owned()];
        send(client, &(64 * round..64 * round + 64).map(set).collect())
    };
    let read = |client: &mut Client, round: u64| {
        send(
            client,
            &vec![
                ["MGET".to_owned()]
                    .into_iter()
                    .chain((10 * round..10 * round + 10).map(|number| tagged(number, !number)))
                    .collect(),
            ],
        )
    };
    let mut writes = Vec::new();
    let mut shares = Vec::new();
    for _ in 0..effort.rounds {
        let before = retries()?;
        let writers = four.clients(2)?;
        let (written, reads) = thread::scope(|scope| {
            let writers = scope.spawn(|| Run::of(writers, effort, write));
            let reads = four.run(1, effort, read);
            (writers.join().expect("it does not panic"), reads)
        });
        writes.push(64.0 * written?.per_second);
        shares.push(100.0 - 100.0 * (retries()? - before) / reads?.millis.len() as f64);
    }
    let note = format!("beside {:.0} writes per second", Spread::of(writes).median);
    table.noted(
        "MGET of 10 keys: % that need no retry",
        Goal::at_least(95.0, 95.0),
        Spread::of(shares),
        note,
    );
    Ok(())
}

/// The seconds that the rate limiter takes to delete the keys of one user.
fn reset(four: &Database<'_>) -> Result<f64> {
    let mut client = four.client(0)?;
    client.call(&["MSET", "limit:user:1", "1", "limit:user:2", "1"])?;
    let begun = Instant::now();
    client.call(&["EVAL", RESET, "1", "limit:user:*"])?;
    let seconds = begun.elapsed().as_secs_f64();
    ensure!(
        client.call(&["EXISTS", "limit:user:1", "limit:user:2"])? == Value::Integer(0),
        "the reset has left a key"
    );
    Ok(seconds)
}

/// The seconds from the kill of a proxy that runs transactions until their keys can be written.
fn locks_after_kill(cluster: &mut Cluster, login: &(String, String)) -> Result<f64> {
    cluster.start_node(PROXY)?;
    let database = Database { cluster, login: login.clone() };
    let mut witness = database.client(0)?;
    let doomed = (0..8).map(|_| database.client(PROXY)).collect::<Result<Vec<_>>>()?;
    let transaction = commands("MSET {a}doomed 1 {b}doomed 1");
    let has_begun = AtomicBool::new(false);
    thread::scope(|scope| {
        for mut client in doomed {
            let transaction = &transaction;
            let has_begun = &has_begun;
            scope.spawn(move || {
                while send(&mut client, transaction).is_ok() {
                    has_begun.store(true, Relaxed);
                }
            });
        }
        let waited = until(WAIT_TIMEOUT, "transactions", || has_begun.load(Relaxed));
        cluster.node(PROXY).kill();
        let killed = Instant::now();
        waited.and_then(|()| send(&mut witness, &commands("DEL {a}doomed; DEL {b}doomed")))?;
        Ok(killed.elapsed().as_secs_f64())
    })
}
