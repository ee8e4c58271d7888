//! What distance and lost machines cost clients: three regions in one process, and `meridian drill`.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, until};
use serde_json::Value;

use super::{
    Effort,
    table::{Goal, ResultTable, Spread},
};

/// Three nodes and a proxy in each region.
const CLUSTER: [&str; 6] =
    ["--nodes", "9", "--regions", "fra,iad,sin", "--wan", "fra:iad=100ms,fra:sin=80ms,iad:sin=120ms"];
/// From `fra` to the nearest other region and back, in milliseconds.
const ROUND_TRIP: f64 = 80.0;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Commands of one round of a latency.
const COMMANDS: usize = 1000;

/// Clients that write in turns, each so often: together 100 times a second.
const WRITERS: u32 = 20;
const WRITE_EVERY: Duration = Duration::from_millis(200);

/// A database in `fra`, with the login of an application.
struct BenchDatabase {
    name: &'static str,
    url: String,
}

/// Measures latencies first, then how long clients wait while something is broken.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let dev = Dev::of(binary.to_owned(), &CLUSTER, [])?;
    let zone = ["--survive", "zone", "--read-regions", "iad", "--reads", "session"];
    let shop = BenchDatabase::create(&dev, "shop", &zone)?;
    let ledger = BenchDatabase::create(&dev, "ledger", &["--survive", "region"])?;
    latencies(&dev, &shop, &ledger, effort, table)?;

    let mut killed = Vec::new();
    for _ in 0..effort.rounds.min(3) {
        killed.push(gap_at_home(&dev, &shop)?);
    }
    let name = "leader killed, its database and clients in one region: gap ms";
    table.add(name, Goal::at_most(500.0, 450.0), Spread::of(killed));
    let mut home = Vec::new();
    let mut lost = Vec::new();
    for _ in 0..effort.rounds.min(3) {
        // The other database lives there alone, and is away meanwhile.
        lost.push(gap(&dev, &ledger, &["region-loss", "fra", "--force"])?);
        let begun = Instant::now();
        until(WAIT_TIMEOUT, "a leader at home", || {
            ledger.leader_region(&dev).is_ok_and(|region| region == "fra")
        })?;
        home.push(begun.elapsed().as_secs_f64());
    }
    let name = "region lost, 80 ms to the next: gap ms";
    table.add(name, Goal::at_most(1500.0, 1200.0), Spread::of(lost));
    let name = "leader at home after its region is back: s";
    table.add(name, Goal::at_most(30.0, 10.0), Spread::of(home));
    let name = "rolling restart of nine nodes, no command fails: gap ms";
    table.add(name, Goal::at_most(3000.0, 1000.0), gaps(&dev, &ledger, &["rolling-restart"], effort)?);
    Ok(())
}

fn latencies(
    dev: &Dev,
    shop: &BenchDatabase,
    ledger: &BenchDatabase,
    effort: Effort,
    table: &mut ResultTable,
) -> Result<()> {
    let [home, away] = [shop.client(dev, 0)?, shop.client(dev, 1)?];
    let mut home = home;
    let mut away = away;
    let mut writer = ledger.client(dev, 0)?;
    home.call(&["SET", "key", "value"])?;
    until(WAIT_TIMEOUT, "reads in the other region", || {
        let begun = Instant::now();
        away.call(&["GET", "key"]).is_ok() && begun.elapsed() < Duration::from_millis(20)
    })?;
    let mut reads = Vec::new();
    let mut writes = Vec::new();
    let mut among_others = Vec::new();
    for _ in 0..effort.rounds {
        let near = sorted(COMMANDS, || away.call(&["GET", "key"]).map(drop).map_err(Into::into))?;
        let local = sorted(COMMANDS, || home.call(&["GET", "key"]).map(drop).map_err(Into::into))?;
        reads.push(near[COMMANDS * 99 / 100] - local[COMMANDS * 99 / 100]);
        let write = sorted(20, || writer.call(&["SET", "key", "value"]).map(drop).map_err(Into::into))?;
        writes.push(write[10] - ROUND_TRIP);
        among_others.push(steady_writes(dev, ledger)? - ROUND_TRIP);
    }
    let name = "session read 100 ms from home: p99 above a GET at home, ms";
    table.add(name, Goal::at_most(2.0, 1.0), Spread::of(reads));
    let name = "write that survives a region: p50 above the round trip, ms";
    table.add(name, Goal::at_most(2.0, 1.0), Spread::of(writes));
    let name = "100 such writes a second: p50 above the round trip, ms";
    table.add(name, Goal::at_most(10.0, 5.0), Spread::of(among_others));
    Ok(())
}

/// The median of writes that begin while others are on their way, in milliseconds.
fn steady_writes(dev: &Dev, database: &BenchDatabase) -> Result<f64> {
    let clients: Vec<Client> = (0..WRITERS).map(|_| database.client(dev, 0)).collect::<Result<_>>()?;
    let begun = Instant::now();
    let write = |mut client: Client, place: u32| -> Result<Vec<f64>> {
        let due = (0..20).map(|turn| begun + WRITE_EVERY * turn + WRITE_EVERY * place / WRITERS);
        due.map(|due| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            client.call(&["SET", &format!("key:{place}"), "value"])?;
            Ok(due.elapsed().as_secs_f64() * 1e3)
        })
        .collect()
    };
    let mut times = Vec::new();
    thread::scope(|scope| -> Result<()> {
        let write = &write;
        let writers: Vec<_> = clients
            .into_iter()
            .zip(0..)
            .map(|(client, place)| scope.spawn(move || write(client, place)))
            .collect();
        for writer in writers {
            times.extend(writer.join().expect("it does not panic")?);
        }
        Ok(())
    })?;
    times.sort_by(f64::total_cmp);
    Ok(times[times.len() / 2])
}

/// How long each of so many calls takes, in milliseconds, the shortest first.
fn sorted(count: usize, mut call: impl FnMut() -> Result<()>) -> Result<Vec<f64>> {
    let mut times = Vec::with_capacity(count);
    for _ in 0..count {
        let begun = Instant::now();
        call()?;
        times.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    times.sort_by(f64::total_cmp);
    Ok(times)
}

fn gaps(dev: &Dev, database: &BenchDatabase, drill: &[&str], effort: Effort) -> Result<Spread> {
    let gaps = (0..effort.rounds.min(3)).map(|_| gap(dev, database, drill));
    Ok(Spread::of(gaps.collect::<Result<_>>()?))
}

/// The longest time without an answer to a write, in milliseconds. Nothing may be lost, and no command fail.
fn gap(dev: &Dev, database: &BenchDatabase, drill: &[&str]) -> Result<f64> {
    let url = database.url.strip_prefix("redis://").context("a URL")?;
    let (user, password) =
        url.split_once('@').and_then(|(login, _)| login.split_once(':')).context("a login")?;
    let expected = ["--json", "--expect", "rpo=0,stale=0,errors=0", "--user", user];
    let arguments = [&["drill"], drill, &expected].concat();
    let said = dev.ask_with(&arguments, &[("REDISCLI_AUTH", password)])?;
    let report: Value = serde_json::from_str(&said)?;
    report["write_gap_ms"].as_f64().with_context(|| format!("no gap: {said}"))
}

/// The longest time in milliseconds for which a client in the home region waits when its database loses its leader. Clients
/// elsewhere wait for two round trips more.
fn gap_at_home(dev: &Dev, database: &BenchDatabase) -> Result<f64> {
    // Its connection would end with the first node, which has the proxy.
    while database.row(dev)?.split_whitespace().nth(1) == Some("1") {
        gap(dev, database, &["kill-leader", &database.shard(dev)?])?;
    }
    let mut client = database.client(dev, 0)?;
    let ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let writes = scope.spawn(|| -> Result<f64> {
            let mut longest = Duration::ZERO;
            let mut last = Instant::now();
            while !ended.load(Ordering::Relaxed) {
                client.call(&["INCR", "written"])?;
                longest = longest.max(last.elapsed());
                last = Instant::now();
                thread::sleep(Duration::from_millis(1));
            }
            Ok(longest.as_secs_f64() * 1e3)
        });
        let drilled = gap(dev, database, &["kill-leader", &database.shard(dev)?]);
        ended.store(true, Ordering::Relaxed);
        let longest = writes.join().expect("it does not panic");
        drilled.and(longest)
    })
}

impl BenchDatabase {
    fn create(dev: &Dev, name: &'static str, placement: &[&str]) -> Result<BenchDatabase> {
        dev.ask(&[&["db", "create", name, "--home", "fra", "--spread", "1"], placement].concat())?;
        Ok(BenchDatabase { name, url: dev.variable(name, "REDIS_URL")? })
    }

    /// A client in the region of that number.
    fn client(&self, dev: &Dev, region: usize) -> Result<Client> {
        dev.client_in(region, &self.url)
    }

    /// Number, leader and voters of its only shard.
    fn row(&self, dev: &Dev) -> Result<String> {
        let said = dev.ask(&["db", "explain", self.name])?;
        let row = said.lines().find(|line| line.starts_with(|first: char| first.is_ascii_digit()));
        Ok(row.with_context(|| format!("no shard: {said}"))?.to_owned())
    }

    fn shard(&self, dev: &Dev) -> Result<String> {
        let row = self.row(dev)?;
        Ok(row.split_whitespace().next().context("a number")?.to_owned())
    }

    fn leader_region(&self, dev: &Dev) -> Result<String> {
        let row = self.row(dev)?;
        let leader = row.split_whitespace().nth(2).context("no leader")?;
        let region = leader.strip_prefix('(').and_then(|leader| leader.split('/').next());
        let region = region.with_context(|| format!("no leader: {row}"))?;
        ensure!(!region.is_empty(), "no leader: {row}");
        Ok(region.to_owned())
    }
}
