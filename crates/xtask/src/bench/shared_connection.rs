//! One connection with many requests in flight, as ioredis, Lettuce and StackExchange.Redis have, and 90 ms per commit.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Dev, Value, until};

use super::{
    Effort,
    table::{Goal, ResultTable, Spread},
};

const CLUSTER: [&str; 4] = ["--regions", "fra,iad,sin", "--wan", "fra:iad=90ms,fra:sin=160ms,iad:sin=215ms"];
/// In milliseconds.
const COMMIT: f64 = 90.0;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The length of a steady load.
const SECONDS: usize = 3;

/// The commands of the request with this number.
type Request = fn(usize) -> Vec<String>;

const PIPELINES: [(&str, usize, Request); 3] = [
    ("3,000 SET", 3000, |n| vec![format!("SET key:{n} 1")]),
    ("100 scripts", 100, |n| vec![format!("EVAL return(redis.call('INCR',KEYS[1])) 1 count:{n}")]),
    ("100 MULTI", 100, |n| vec!["MULTI".into(), format!("INCR count:{n}"), "EXEC".into()]),
];
const LOADS: [(&str, usize, Request, f64); 2] = [
    (
        "SET and PUBLISH, 30 a second",
        30,
        |n| vec![format!("SET key:{n} 1"), "PUBLISH news 1".into()],
        2.0 * COMMIT,
    ),
    (
        "GET, 200 a second, after one SET",
        200,
        |n| vec![if n == 0 { "SET key 1" } else { "GET key" }.into()],
        5.0,
    ),
];

/// Measures pipelines and steady loads in the home region, on one shard and on four.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let dev = Dev::of(binary.to_owned(), &CLUSTER, [])?;
    for shards in ["1", "4"] {
        let name = format!("on{shards}");
        dev.ask(&["db", "create", &name, "--home", "fra", "--survive", "region", "--spread", shards])?;
        let mut client = dev.client_in(0, &dev.variable(&name, "REDIS_URL")?)?;
        until(WAIT_TIMEOUT, "the leaders at home", || {
            let begun = Instant::now();
            client.call(&["MGET", "a", "b", "c", "d"]).is_ok() && milliseconds(begun) < COMMIT / 2.0
        })?;
        for (name, count, request) in PIPELINES {
            let commands: Vec<_> = (0..count).flat_map(request).map(|line| words(&line)).collect();
            let times =
                (0..effort.rounds).map(|_| pipeline(&mut client, &commands)).collect::<Result<_>>()?;
            let goal = Goal::at_most(2.0 * COMMIT, 1.3 * COMMIT);
            table.add(&format!("a pipeline of {name}, --spread {shards}: ms"), goal, Spread::of(times));
        }
        for (name, rate, request, goal) in LOADS {
            let waits =
                (0..effort.rounds).map(|_| steady(&mut client, rate, request)).collect::<Result<_>>()?;
            let name = format!("{name}, --spread {shards}: p50 of the last second, ms");
            table.add(&name, Goal::at_most(goal, goal), Spread::of(waits));
        }
    }
    Ok(())
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn milliseconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

fn pipeline(client: &mut Client, commands: &[Vec<String>]) -> Result<f64> {
    let begun = Instant::now();
    let replies = client.pipeline(commands)?;
    let took = milliseconds(begun);
    ensure!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
    Ok(took)
}

/// Sends requests at a fixed rate, whatever their replies do. Returns the median wait of the last second's, in milliseconds.
fn steady(client: &mut Client, rate: usize, request: Request) -> Result<f64> {
    let mut sender = client.second_handle()?;
    let begun = Instant::now();
    let due = |number: usize| begun + Duration::from_secs_f64(number as f64 / rate as f64);
    thread::scope(|scope| {
        let sent = scope.spawn(move || -> Result<()> {
            for number in 0..rate * SECONDS {
                thread::sleep(due(number).saturating_duration_since(Instant::now()));
                request(number).iter().try_for_each(|line| sender.send(&words(line)))?;
            }
            Ok(())
        });
        let mut waits = Vec::new();
        for number in 0..rate * SECONDS {
            request(number).iter().try_for_each(|_| client.read().map(drop))?;
            waits.push(milliseconds(due(number)));
        }
        sent.join().expect("it does not panic")?;
        Ok(Spread::of(waits.split_off(rate * (SECONDS - 1))).median)
    })
}
