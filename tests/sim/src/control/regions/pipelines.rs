//! Holds that pipelines over shards get no errors through contention, resharding and a failover. At a commit per command, none
//! of them would finish within its deadline.

use std::{collections::VecDeque, io, time::Duration};

use futures_util::FutureExt;
use meridian_resp::Value;
use meridian_router::Router;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{
    FAR, HOME, NEAR, TIMEOUT, ask, check,
    failover::cut_home,
    leaders,
    spread::{Clients, reshard},
    until,
};
use crate::{
    control::{TICK, world::World},
    draw::Draw,
    invariants::Violation,
    proxy::{self, Connection},
};

const DEPTH: usize = 200;
/// The connections of one process whose transactions use the same keys.
const RIVALS: u64 = 60;
/// The clients that are blocked on a queue while a pipeline fills it.
const WORKERS: usize = 20;
/// No request may come close to its deadline.
const WAIT_MAX: Duration = TIMEOUT.saturating_sub(Duration::from_secs(3));
const SCRIPT: &str = "EVAL return(redis.call('INCR',KEYS[1])) 1";

/// Fails unless the next reply is this count, so every command is applied once.
fn expect_count(reply: &Value, count: usize) -> io::Result<()> {
    match reply {
        Value::Integer(found) if *found == count as i64 => Ok(()),
        _ => Err(io::Error::other(format!("{reply:?} in place of {count}"))),
    }
}

/// Sends pipelines that count once in a shared key, and then in keys of their own. Returns the longest wait.
async fn pipelines(
    name: String,
    command: &str,
    mut draw: Draw,
    end: CancellationToken,
) -> io::Result<Duration> {
    let mut connection = Connection::of_tenant().await?;
    let lines = (0..DEPTH).map(|key| format!("{command} {name}:{key}"));
    let calls: Vec<_> =
        ["INCR total".to_owned()].into_iter().chain(lines).map(|line| proxy::call(line.split(' '))).collect();
    let mut longest = Duration::ZERO;
    for round in (1..).take_while(|_| !end.is_cancelled()) {
        let begun = Instant::now();
        connection.send(&calls).await?;
        connection.receive().await?;
        for _ in 0..DEPTH {
            expect_count(&connection.receive().await?, round)?;
        }
        longest = longest.max(begun.elapsed());
        sleep(Duration::from_millis(draw.between(0, 300))).await;
    }
    Ok(longest)
}

/// Sends a command at every tick without waiting for replies, as on a shared connection. Returns the longest wait.
async fn trickle(command: &str, end: CancellationToken) -> io::Result<Duration> {
    const KEYS: usize = 16;
    let mut connection = Connection::of_tenant().await?;
    let mut unanswered = VecDeque::new();
    let mut longest = Duration::ZERO;
    let mut numbers = (0..).take_while(|_| !end.is_cancelled());
    loop {
        if let Some(number) = numbers.next() {
            let line = format!("{command}:{}", number % KEYS);
            connection.send(&[proxy::call(line.split(' '))]).await?;
            unanswered.push_back((number / KEYS + 1, Instant::now()));
        } else if unanswered.is_empty() {
            return Ok(longest);
        }
        let next = Instant::now() + TICK;
        while let Ok(reply) = timeout_at(next, connection.receive()).await {
            let (count, sent) = unanswered.pop_front().ok_or(io::ErrorKind::InvalidData)?;
            expect_count(&reply?, count)?;
            longest = longest.max(sent.elapsed());
        }
    }
}

/// Repeats a request. Returns the longest wait.
async fn repeat(request: String, end: CancellationToken) -> io::Result<Duration> {
    let mut connection = Connection::of_tenant().await?;
    let mut longest = Duration::ZERO;
    while !end.is_cancelled() {
        let begun = Instant::now();
        ask(&mut connection, &request).await?;
        longest = longest.max(begun.elapsed());
    }
    Ok(longest)
}

fn judge(world: &World, phase: &str, waits: &[Duration]) -> Result<(), Violation> {
    let longest = waits.iter().max().copied().unwrap_or_default();
    world.summary.lock().get_or_insert_default().push_str(&format!("{phase} {longest:?}; "));
    check("a pipeline takes no commit per command", longest <= WAIT_MAX, format!("{phase}: {waits:?}"))
}

pub(super) async fn keep_finishing(world: &World, router: &Router) -> Result<(), Violation> {
    let draw = |number: u64| Draw::new(world.scenario.seed, 10 + number);
    let mut clients = Clients::new(world);
    for (number, (host, command)) in
        (0..).zip([(HOME, "INCR"), (HOME, SCRIPT), (NEAR, "INCR"), (FAR, "INCR")])
    {
        clients.start(host, |end| pipelines(format!("moved:{number}"), command, draw(number), end));
    }
    clients.start(FAR, |end| trickle("INCR trickle", end));
    let reshardings = async {
        for spread in [2, 4, 3] {
            reshard(world, router, spread).await?;
        }
        until("the leaders are at home", || leaders(world) == [HOME]).await
    };
    judge(world, "resharding", &clients.run_during(reshardings).await?)?;

    let mut clients = Clients::new(world);
    // Each script declares a key of the same shard, and uses one of any.
    clients.start(NEAR, |end| trickle("EVAL return(redis.call('INCR',ARGV[1])) 1 a stray", end));
    judge(world, "strays", &clients.run_during(sleep(Duration::from_secs(2)).map(Ok)).await?)?;

    for push in ["LPUSH jobs 1", "EVAL redis.call('LPUSH',KEYS[1],redis.call('INCR',KEYS[2])) 2 jobs b"] {
        let mut clients = Clients::new(world);
        for _ in 0..WORKERS {
            clients.start(HOME, |end| repeat("BRPOP jobs 1".to_owned(), end));
        }
        let jobs: Vec<_> = (0..DEPTH).map(|job| format!("SET job:{job} 1; {push}")).collect();
        clients.start(HOME, |end| async move {
            sleep(Duration::from_millis(500)).await;
            repeat(jobs.join("; ") + "; DEL jobs", end).await
        });
        judge(world, "workers", &clients.run_during(sleep(Duration::from_secs(1)).map(Ok)).await?)?;
    }

    let mut clients = Clients::new(world);
    for (number, host) in (4..).zip([NEAR, FAR]) {
        clients.start(host, |end| pipelines(format!("cut:{number}"), "INCR", draw(number), end));
    }
    for number in 0..RIVALS {
        let request = ["MSET a 1 b 1 c 1", "INCR a; INCR b; INCR c"][number as usize % 2];
        clients.start(NEAR, |end| repeat(request.to_owned(), end));
    }
    let failover = async {
        sleep(Duration::from_millis(draw(6).between(2000, 3000))).await;
        cut_home(world, true);
        sleep(Duration::from_secs(5)).await;
        Ok(())
    };
    judge(world, "failover", &clients.run_during(failover).await?)?;
    cut_home(world, false);
    Ok(())
}
