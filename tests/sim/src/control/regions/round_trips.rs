//! Holds the manual's table of round trips.

use std::{io, time::Duration};

use meridian_resp::Value;
use tokio::time::{Instant, sleep};

use super::{FAR, HOME, ROUND_TRIPS_MS, ask, check, run_on};
use crate::{
    control::world::World,
    invariants::Violation,
    proxy::{Connection, call},
};

/// The latency allowed beyond the round trips, for loopback and the pacing of entries. Twice this slack is less than a commit.
const SLACK: Duration = Duration::from_millis(40);
const READS: &str = "return(redis.call('GET',KEYS[1])) 1 a";
const WRITES: &str = "return(redis.call('INCR',KEYS[1])) 1 n";
const ANNOUNCES: &str = "redis.call('PUBLISH','news',1) 1 n";
const COUNTS: &str = "return(redis.call('PUBLISH',ARGV[1],1)) 1 n";
const COUNTS_MANY: &str = "for\ti=1,500\tdo\tassert(redis.call('PUBLISH',i,1)>=0)end 1 n";

/// One row of the table.
struct Row {
    level: &'static str,
    /// Each waits for the reply to the one before.
    requests: Vec<String>,
    trips_to_leader: u64,
    commits: u64,
}

fn table() -> Vec<Row> {
    let row = |level, requests: &[&str], trips_to_leader, commits| Row {
        level,
        requests: requests.iter().map(|&request| request.to_owned()).collect(),
        trips_to_leader,
        commits,
    };
    let counts = format!("EVAL {COUNTS} news");
    let times = |count, line| vec![line; count].join("; ");
    let strict = "linearizable";
    vec![
        row(strict, &["GET a"], 1, 0),
        row(strict, &[&format!("EVAL_RO {READS}")], 1, 0),
        row(strict, &["MULTI; GET a; GET n; EXEC"], 1, 0),
        row(strict, &[&format!("EVAL {READS}")], 1, 0),
        row(strict, &["RPOP nothing"], 1, 0),
        row(strict, &["LMOVE nothing a LEFT RIGHT"], 1, 0),
        row(strict, &[&times(1000, "GET a")], 1, 0),
        row(strict, &["SET a 1"], 1, 1),
        row(strict, &["MULTI; INCR n; INCR n; EXEC"], 1, 1),
        row(strict, &[&format!("EVAL {WRITES}")], 1, 1),
        row(strict, &[&format!("EVAL {ANNOUNCES}")], 1, 1),
        row(strict, &[&format!("EVAL {COUNTS} news")], 2, 2),
        row(strict, &[&format!("EVAL {COUNTS_MANY}")], 2, 2),
        row(strict, &[&times(100, &counts)], 2, 2),
        row(
            strict,
            &[&(0..100).map(|user| format!("EVAL {COUNTS} {user}")).collect::<Vec<_>>().join("; ")],
            3,
            3,
        ),
        row(strict, &["RPUSH jobs 1", "RPOP jobs"], 2, 2),
        row(strict, &[&times(10, "SET a 1; PUBLISH news 1")], 1, 1),
        row(strict, &[&times(3000, "SET a 1")], 1, 1),
        row(strict, &["WATCH a", "GET a", "MULTI; SET a 2; EXEC"], 3, 1),
        row(strict, &["SUBSCRIBE elsewhere"], 0, 0),
        row("session", &["GET a"], 0, 0),
        row("session", &[&format!("EVAL_RO {READS}")], 0, 0),
        row("session", &["MULTI; GET a; GET n; EXEC"], 0, 0),
    ]
}

/// The time of a row's second run on a connection. The first teaches the shard its scripts, and that keys are watched.
async fn measure(level: &str, requests: &[String]) -> io::Result<Duration> {
    let mut connection = Connection::of_tenant().await?;
    ask(&mut connection, &format!("CLIENT CONSISTENCY {level}")).await?;
    let mut took = Duration::ZERO;
    for _ in 0..2 {
        sleep(Duration::from_millis(500)).await;
        let begun = Instant::now();
        for request in requests {
            ask(&mut connection, request).await?;
        }
        took = begun.elapsed();
    }
    Ok(took)
}

/// The time from the last of a hundred scripts on one connection to its reply. They are sent one by one, and each counts the
/// receivers of another channel.
async fn share_connection() -> io::Result<Duration> {
    let mut subscriber = Connection::of_tenant().await?;
    ask(&mut subscriber, "PSUBSCRIBE user:*").await?;
    let mut connection = Connection::of_tenant().await?;
    for user in 0..100 {
        sleep(Duration::from_millis(5)).await;
        connection.send(&[call(format!("EVAL {COUNTS} user:{user}").split(' '))]).await?;
    }
    let sent = Instant::now();
    for _ in 0..100 {
        let reply = connection.receive().await?;
        if reply != Value::Integer(1) {
            return Err(io::Error::other(format!("{reply:?} receivers for one subscriber")));
        }
    }
    Ok(sent.elapsed())
}

pub(super) async fn check_table(world: &World) -> Result<(), Violation> {
    let [commit_ms, far_ms, _] = ROUND_TRIPS_MS;
    let mut wrong = Vec::new();
    for (host, leader_ms) in [(HOME, 0), (FAR, far_ms)] {
        for Row { level, requests, trips_to_leader, commits } in table() {
            let least = Duration::from_millis(trips_to_leader * leader_ms + commits * commit_ms);
            let most = least + SLACK + Duration::from_millis(15) * (requests.len() as u32 - 1);
            let name = format!("{:.50} as {level} on host {host}", requests.join(", "));
            let took = run_on(world, host, async move { measure(level, &requests).await }).await?;
            if !(least..=most).contains(&took) {
                wrong.push(format!("{name}: {took:?}, for {least:?}"));
            }
        }
    }
    // The scripts that arrive during the three rounds of the earlier ones take three more.
    let took = run_on(world, HOME, share_connection()).await?;
    if took > 6 * Duration::from_millis(commit_ms) + 2 * SLACK {
        wrong.push(format!("scripts that count receivers on a shared connection: {took:?}"));
    }
    check("commands take the round trips of the manual", wrong.is_empty(), wrong.join("\n"))
}
