//! Retries that an SDK marks: they apply no write twice.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Node, Setup, Value};

use super::SYNC_TOKEN;
use crate::{
    WITHIN,
    cross_shard::spread,
    databases::{Application, db},
    waiting::leader_of_data,
};

/// Requests that each add 1 to the keys `a` and `b`. Those are on different shards, if there are several.
const WRITES: [(&str, &str); 6] = [
    ("/pipeline", r#"[["INCR","a"],["INCR","b"]]"#),
    ("/pipeline", r#"[["SET","c","x"],["INCR","a"],["GET","d"],["INCR","b"],["MSET","c",1,"d",2]]"#),
    ("/multi-exec", r#"[["INCR","a"],["INCR","b"]]"#),
    ("/", r#"["EVAL","redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])",2,"a","b"]"#),
    ("/", r#"["EVAL","redis.call('INCR', KEYS[1]) redis.call('INCR', 'b')",1,"a"]"#),
    ("/pipeline", r#"[["EVAL","redis.call('INCR', 'a') redis.call('INCR', 'b')",0],["SET","c",1]]"#),
];

/// A client of the database `shop` with the headers of an SDK.
struct Sdk {
    application: Application,
    name: &'static str,
    nodes: Vec<SocketAddr>,
}

impl Sdk {
    fn new(cluster: &Cluster, shards: &str) -> Result<Sdk> {
        let nodes = cluster.nodes().iter().map(Node::http_listen).collect();
        Ok(Sdk { nodes, application: spread(cluster, "shop", shards)?, name: "@upstash/redis@v1.41.1" })
    }

    /// Sends an attempt, where 0 is the first, and returns whether it has run.
    fn runs(&self, node: usize, token: &str, attempt: u32, request: (&str, &str)) -> Result<bool> {
        let number = attempt.to_string();
        let headers =
            [("upstash-telemetry-sdk", self.name), (SYNC_TOKEN, token), ("upstash-telemetry-retry", &number)];
        let mut client = HttpClient::connect(self.nodes[node], &self.application.token, WITHIN)?;
        let reply = client.post(request.0, &headers[..if attempt == 0 { 2 } else { 3 }], request.1)?;
        let is_refused = reply.body.contains("TIMEOUT The SDK has sent this request more than once");
        ensure!(is_refused || reply.status == 200 && !reply.body.contains("error"), "{request:?}: {reply:?}");
        ensure!(attempt == 0 || is_refused == (reply.status == 504), "{request:?}: {reply:?}");
        Ok(!is_refused)
    }

    fn expect_counts(&self, cluster: &Cluster, node: usize, count: usize) -> Result<()> {
        let counts = self.application.client(cluster, node)?.call(&["MGET", "a", "b"])?;
        ensure!(
            counts == Value::Array(vec![Value::Bulk(count.to_string().into()); 2]),
            "{counts:?}, not {count}"
        );
        Ok(())
    }
}

fn one_attempt_runs(shards: &str) {
    Setup::new(3).http().run(|cluster| {
        let sdk = Sdk::new(cluster, shards)?;
        for write in WRITES {
            ensure!(sdk.runs(0, "unanswered", 0, write)?);
            ensure!(!sdk.runs(1, "unanswered", 1, write)?, "{write:?}");
            ensure!(sdk.runs(1, "overtaken", 1, write)?, "{write:?}");
            ensure!(!sdk.runs(2, "overtaken", 0, write)?, "{write:?}");
            ensure!(!sdk.runs(0, "overtaken", 2, write)?, "{write:?}");
        }
        sdk.expect_counts(cluster, 0, 2 * WRITES.len())?;
        let dies = leader_of_data(cluster)?;
        cluster.node(dies).kill();
        let node = (dies + 1) % 3;
        for write in WRITES {
            ensure!(!sdk.runs(node, "unanswered", 2, write)?, "{write:?}");
            ensure!(sdk.runs(node, "unsent", 1, write)?, "{write:?}");
        }
        sdk.expect_counts(cluster, node, 3 * WRITES.len())
    });
}

#[test]
fn one_attempt_runs_through_any_node_and_after_a_failover() {
    one_attempt_runs("1");
}

#[test]
fn one_attempt_runs_over_several_shards() {
    one_attempt_runs("4");
}

#[test]
fn identical_first_attempts_and_repeatable_requests_all_run() {
    Setup::new(1).shards(2).http().run(|cluster| {
        let cluster = &*cluster;
        let sdk = Sdk::new(cluster, "2")?;
        let write = WRITES[0];
        ensure!(sdk.runs(0, "", 1, write)?, "the first attempt was lost");
        thread::scope(|scope| {
            let others: Vec<_> = (0..8).map(|_| scope.spawn(|| sdk.runs(0, "", 0, write))).collect();
            others.into_iter().try_for_each(|other| other.join().expect("no panic").map(drop))
        })?;
        sdk.expect_counts(cluster, 0, 9)?;
        sdk.application.client(cluster, 0)?.call(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"])?;
        for (body, is_repeatable) in [
            (r#"[["SET","c","x","ex",100],["GET","c"]]"#, true),
            (r#"[["HSET","h","f",1],["EXPIRE","h",100]]"#, true),
            (r#"[["GET","other"],["SET","c","x"]]"#, true),
            (r#"[["LRANGE","jobs",0,-1],["DEL","jobs"]]"#, false),
            (r#"[["SET","lock",1,"nx"]]"#, false),
            (r#"[["SWAPDB",1,2]]"#, false),
            (r#"[["XREADGROUP","GROUP","g","c","BLOCK",1,"STREAMS","s",">"]]"#, false),
        ] {
            ensure!(sdk.runs(0, "token", 0, ("/pipeline", body))?);
            ensure!(sdk.runs(0, "token", 1, ("/pipeline", body))? == is_repeatable, "{body}");
        }
        let python = Sdk { name: "py-upstash-redis@v1.8.0", ..sdk };
        ensure!(python.runs(0, "token", 0, ("/incr/n", ""))?);
        ensure!(!python.runs(0, "a later token", 1, ("/incr/n", ""))?);
        Ok(())
    });
}

#[test]
fn attempts_follow_their_slots() {
    Setup::new(1).shards(3).http().run(|cluster| {
        let cluster = &*cluster;
        let sdk = Sdk::new(cluster, "0")?;
        let stop = AtomicBool::new(false);
        let write = |number: usize| WRITES[number % WRITES.len()];
        let rounds = thread::scope(|scope| {
            let worker = scope.spawn(|| {
                let mut rounds = 0;
                while !stop.load(Ordering::Relaxed) {
                    let attempts = if rounds % 5 < 3 { [0, 1] } else { [1, 0] };
                    let send = |attempt| sdk.runs(0, &rounds.to_string(), attempt, write(rounds));
                    ensure!(send(attempts[0])? && !send(attempts[1])?, "{attempts:?} {:?}", write(rounds));
                    rounds += 1;
                }
                Ok(rounds)
            });
            let changes: [&[&str]; 4] = [
                &["move", "shop", "--to", "2"],
                &["move", "shop", "--to", "3"],
                &["alter", "shop", "--spread", "3"],
                &["alter", "shop", "--spread", "1"],
            ];
            let moved = changes.into_iter().try_for_each(|change| db(cluster, change).map(drop));
            stop.store(true, Ordering::Relaxed);
            moved.and(worker.join().expect("no panic"))
        })?;
        for round in 0..rounds {
            ensure!(!sdk.runs(0, &round.to_string(), 2, write(round))?, "round {round}");
        }
        sdk.expect_counts(cluster, 0, rounds)
    });
}
