//! Holds the manual's table of round trips.

use std::{io, time::Duration};

use tokio::time::{Instant, sleep};

use super::{FAR, HOME, ROUND_TRIPS_MS, ask, check, run_on};
use crate::{control::world::World, invariants::Violation, proxy::Connection};

/// The latency allowed beyond the round trips, for loopback and the pacing of entries. Twice this slack is less than a commit.
const SLACK: Duration = Duration::from_millis(40);
const READS: &str = "return(redis.call('GET',KEYS[1])) 1 a";
const WRITES: &str = "return(redis.call('INCR',KEYS[1])) 1 n";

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
    check("commands take the round trips of the manual", wrong.is_empty(), wrong.join("\n"))
}
