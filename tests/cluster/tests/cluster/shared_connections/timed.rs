//! The waits of one connection in the home region, with 90 ms per commit.

use std::{
    sync::RwLock,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, HttpClient, Setup, Value, paced, until};

use super::requests::{self, LIBRARY, SCRIPT};
use crate::{
    WITHIN,
    cross_shard::{pipeline, spread},
};

const COMMIT: Duration = Duration::from_millis(90);
/// Room for the machine. A further commit exceeds it.
const SLACK: Duration = Duration::from_millis(70);

fn three_regions() -> Result<Dev> {
    Dev::start(&["--regions", "fra,iad,sin", "--wan", "fra:iad=90ms,fra:sin=160ms,iad:sin=215ms"])
}

/// Creates a database whose leaders are in `fra`. Returns its `REDIS_URL`.
fn at_home(dev: &Dev, name: &str, shards: &str) -> Result<String> {
    dev.ask(&["db", "create", name, "--home", "fra", "--survive", "region", "--spread", shards])?;
    let url = dev.variable(name, "REDIS_URL")?;
    let mut client = dev.client_in(0, &url)?;
    until(WITHIN, "the leaders at home", || {
        timed(|| Ok(client.call(&["MGET", "a", "b", "c", "d"])?)).is_ok_and(|took| took < COMMIT / 2)
    })?;
    Ok(url)
}

fn timed<T>(run: impl FnOnce() -> Result<T>) -> Result<Duration> {
    let begun = Instant::now();
    run().map(|_| begun.elapsed())
}

/// The requests of which a hundred take more than twice as long as one, by the fastest of three samples. A report takes
/// `cores` alone, because its CPU time would delay the requests that other threads measure.
fn slow_requests(dev: &Dev, cores: &RwLock<()>, shards: &str, is_http: bool) -> Result<Vec<String>> {
    let name = format!("on{shards}{is_http}");
    let url = at_home(dev, &name, shards)?;
    let mut client = dev.client_in(0, &url)?;
    let mut subscriber = dev.client_in(2, &url)?;
    subscriber.call(&["SUBSCRIBE", "news"])?;
    let sha = client.call(&["SCRIPT", "LOAD", SCRIPT])?.as_str().context("a SHA-1")?.to_owned();
    client.call(&["FUNCTION", "LOAD", LIBRARY])?;
    client.call(&["FT.CREATE", "index", "PREFIX", "1", "document:", "SCHEMA", "tag", "TAG"])?;
    for tag in ["a", "b", "c", "d"] {
        client.call(&["XGROUP", "CREATE", &format!("{{{tag}}}stream"), "group", "0", "MKSTREAM"])?;
    }
    let address = dev.variable(&name, "KV_REST_API_URL")?.trim_start_matches("http://").parse()?;
    let mut http = HttpClient::connect(address, &dev.variable(&name, "KV_REST_API_TOKEN")?, WITHIN)?;
    let mut next = 0;
    let mut slow = Vec::new();
    for request in requests::all().into_iter().filter(|request| !is_http || request.suits_http()) {
        let mut run = |count| {
            let commands = request.commands(count, &sha, &mut next);
            if is_http {
                timed(|| http.post("/pipeline", &[], &serde_json::to_string(&commands)?))
            } else {
                timed(|| Ok(client.pipeline(&commands)?))
            }
        };
        let _turn =
            if request.is_report() { (None, Some(cores.write())) } else { (Some(cores.read()), None) };
        // A lone pop of nothing is answered under the lease, and several share one commit.
        let one = run(1)?.max(if request.is_pop() { COMMIT * 2 / 3 } else { Duration::ZERO });
        let hundred = run(100)?.min(run(100)?).min(run(100)?);
        let is_computed = request.is_report() && hundred < COMMIT * 20 && one < COMMIT / 2;
        if hundred > (one * 2).max(one + SLACK) && !is_computed {
            slow.push(format!("{name}: {}: {hundred:.0?} against {one:.0?}", request.name()));
        }
    }
    Ok(slow)
}

#[test]
fn a_hundred_requests_take_at_most_twice_as_long_as_one() -> Result<()> {
    let dev = &three_regions()?;
    let cores = &RwLock::new(());
    let slow: Vec<Vec<String>> = thread::scope(|scope| {
        let cases = [("1", false), ("1", true), ("4", false), ("4", true)];
        let runs =
            cases.map(|(shards, is_http)| scope.spawn(move || slow_requests(dev, cores, shards, is_http)));
        runs.into_iter().map(|run| run.join().expect("it does not panic")).collect::<Result<_>>()
    })?;
    ensure!(slow.concat().is_empty(), "{:#?}", slow.concat());
    Ok(())
}

/// Sends a request every 10 ms for two seconds, without waiting. Returns the longest wait of those of the last second.
fn longest_late_wait(client: &mut Client, request: impl Fn(u32) -> String + Sync) -> Result<Duration> {
    const INTERVAL: Duration = Duration::from_millis(10);
    let mut sender = client.second_handle()?;
    let begun = Instant::now();
    let due = |number| begun + INTERVAL * number;
    thread::scope(|scope| {
        let sent = scope.spawn(|| {
            paced(INTERVAL).take(200).try_for_each(|number| {
                request(number)
                    .split("; ")
                    .try_for_each(|one| sender.send(&one.split(' ').collect::<Vec<_>>()))
            })
        });
        let mut waits = Vec::new();
        for number in 0..200 {
            for _ in request(number).split("; ") {
                ensure!(!matches!(client.read()?, Value::Error(_)));
            }
            waits.push(due(number).elapsed());
        }
        sent.join().expect("it does not panic")?;
        waits[100..].iter().copied().max().context("no waits")
    })
}

#[test]
fn a_steady_load_does_not_fall_behind() -> Result<()> {
    let dev = three_regions()?;
    for shards in ["1", "4"] {
        let mut client = dev.client_in(0, &at_home(&dev, &format!("on{shards}"), shards)?)?;
        let wait = longest_late_wait(&mut client, |n| if n == 0 { "SET a 1" } else { "GET a" }.to_owned())?;
        ensure!(wait < SLACK, "on {shards}: a second after a write, a read waits {wait:?}");
        let mixed = |n| format!("SET key:{n} 1; PUBLISH news 1; EVAL {SCRIPT} 1 count:{n}; GET key:{n}");
        let wait = longest_late_wait(&mut client, mixed)?;
        ensure!(wait < COMMIT * 2 + SLACK, "on {shards}: a request waits {wait:?}");
        let sets = (0..3000).map(|n| format!("SET key:{n} 1")).collect::<Vec<_>>().join("; ");
        let took = timed(|| pipeline(&mut client, &sets))?.min(timed(|| pipeline(&mut client, &sets))?);
        ensure!(took < COMMIT * 2 + SLACK, "on {shards}: 3,000 SET take {took:?}");
    }
    Ok(())
}

#[test]
fn a_new_client_waits_for_no_other_region() -> Result<()> {
    let dev = three_regions()?;
    let url = at_home(&dev, "shop", "1")?;
    for line in ["INFO", "SUBSCRIBE channel"] {
        // The process has to learn how far the others are.
        let mut number = 0;
        until(WITHIN, line, || {
            number += 1;
            let line = line.replace("channel", &format!("channel:{number}"));
            let took = dev.client_in(0, &url).and_then(|mut client| timed(|| pipeline(&mut client, &line)));
            took.is_ok_and(|took| took < COMMIT / 2)
        })?;
    }
    Ok(())
}

#[test]
fn a_reader_that_has_met_a_lock_holds_up_no_later_transaction() {
    Setup::new(1).run(|cluster| {
        let four = spread(cluster, "four", "4")?;
        let [mut writer, mut reader] = [four.client(cluster, 0)?, four.client(cluster, 0)?];
        thread::scope(|scope| {
            let writes = scope.spawn(move || {
                let mut write = || timed(|| pipeline(&mut writer, "MULTI; SET a 1; LPUSH b 1; EXEC"));
                (0..1000).try_fold(Duration::ZERO, |longest, _| write().map(|took| took.max(longest)))
            });
            while !writes.is_finished() {
                reader.call(&["EXISTS", "a", "b"])?;
            }
            let longest = writes.join().expect("it does not panic")?;
            ensure!(longest < Duration::from_millis(800), "a transaction has waited {longest:?}");
            Ok(())
        })
    });
}
