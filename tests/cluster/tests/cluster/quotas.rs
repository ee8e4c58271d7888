//! Rate limits and memory limits are exact, and have no way around them.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{CallError, Client, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db},
    durability::ask,
};

#[test]
fn a_rate_limit_tears_no_transaction_and_loses_no_select() {
    Setup::new(1).http().run(|cluster| {
        db(cluster, &["create", "team", "--commands-per-second", "2000"])?;
        let team = Application::new(cluster, "team")?;
        let mut client = team.client(cluster, 0)?;
        let round = ["SELECT 1", "MULTI", "DECR a", "INCR b", "EXEC", "SELECT 0", "INCR c"];
        let round: Vec<Vec<&str>> = round.iter().map(|call| call.split(' ').collect()).collect();
        // A client that awaits every round stays below the limit on a slow disk.
        let rounds = vec![round.clone(); 100].concat();
        let mut applied = 0;
        let mut refused = 0;
        while applied < 1000 || refused < 1000 {
            for replies in client.pipeline(&rounds)?.chunks(round.len()) {
                match replies[4] {
                    Value::Array(_) => applied += 1,
                    _ => refused += 1,
                }
            }
        }
        let reply = team.http(cluster, 0)?.get("/ping")?;
        ensure!(reply.header("x-ratelimit-limit") == Some("2000"), "{reply:?}");
        for name in ["x-ratelimit-remaining", "x-ratelimit-reset"] {
            reply.header(name).context(name)?.parse::<u32>()?;
        }
        db(cluster, &["alter", "team", "--commands-per-second", "0"])?;
        ensure!(client.call(&["EXISTS", "a", "b"])? == Value::Integer(0));
        client.call(&["SELECT", "1"])?;
        let found = client.call(&["MGET", "a", "b", "c"])?;
        let wanted = [
            Value::Bulk((-applied).to_string().into()),
            Value::Bulk(applied.to_string().into()),
            Value::Null,
        ];
        ensure!(found == Value::Array(wanted.into()), "{found:?} after {applied} transactions");
        Ok(())
    });
}

#[test]
fn a_memory_quota_without_effect_gets_a_warning() {
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "team"])?;
        for (line, warns) in [
            ("default --memory 8mb", true),
            ("default --eviction allkeys-lru", true),
            ("default --memory 0", false),
            ("team --memory 8mb", false),
        ] {
            let (code, said) = ask(cluster, 0, &format!("db alter {line}"))?;
            ensure!(code == Some(0) && said.contains("maxmemory") == warns, "{line}: {said}");
        }
        Ok(())
    });
}

#[test]
fn scripts_and_functions_count_as_memory() {
    Setup::new(1).shards(2).run(|cluster| {
        let padding = "x".repeat(50_000);
        for kind in ["SCRIPT", "FUNCTION"] {
            let name = kind.to_lowercase();
            db(cluster, &["create", &name, "--memory", "1MB"])?;
            let mut client = Application::new(cluster, &name)?.client(cluster, 0)?;
            let mut loaded = 0;
            until(WITHIN, "a full database", || {
                loaded += 1;
                let function =
                    format!("#!lua name=l{loaded}\nredis.register_function('f{loaded}', function() end)");
                let code = if kind == "SCRIPT" { format!("return {loaded}") } else { function };
                let reply = client.call(&[kind, "LOAD", &format!("{code} --{padding}")]);
                matches!(reply, Err(CallError::Refused(text)) if text.starts_with("OOM"))
            })?;
            ensure!((5..100).contains(&loaded), "{kind}: {loaded} were loaded");
        }
        Ok(())
    });
}

#[test]
fn an_out_of_memory_error_says_which_limit_is_reached() {
    const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
    const QUOTA: &str = "The database has reached its memory quota.";
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "full", "--memory", "1MB"])?;
        db(cluster, &["create", "roomy", "--memory", "1GB"])?;
        let mut full = Application::new(cluster, "full")?.client(cluster, 0)?;
        let mut roomy = Application::new(cluster, "roomy")?.client(cluster, 0)?;
        let refusal = |client: &mut Client, call: &[&str]| match client.call(call) {
            Err(CallError::Refused(text)) => text,
            _ => String::new(),
        };
        let of_quota = format!("{OOM} {QUOTA}");
        full.call(&["SETRANGE", "large", "1100000", "x"])?;
        until(WITHIN, "a full database", || refusal(&mut full, &["SET", "k", "1"]) == of_quota)?;
        for script in ["return redis.call('set', KEYS[1], 1)", "#!lua\nreturn 1"] {
            let text = refusal(&mut full, &["EVAL", script, "1", "k"]);
            ensure!(text.starts_with("OOM ") && text.contains(QUOTA), "{text}");
        }
        full.call(&["MULTI"])?;
        full.call(&["SET", "k", "1"])?;
        let text = refusal(&mut full, &["EXEC"]);
        ensure!(text == format!("EXECABORT Transaction discarded because of: {of_quota}"), "{text}");
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "500kb"])?;
        until(WITHIN, "a full node", || refusal(&mut roomy, &["SET", "k", "1"]) == OOM)
    });
}

mod timed {
    use std::{
        thread,
        time::{Duration, Instant},
    };

    use super::*;

    const SECONDS: usize = 7;

    #[test]
    fn a_rate_limit_is_met_in_every_second_over_three_processes() {
        Setup::timed(3).run(|cluster| {
            db(cluster, &["create", "team", "--commands-per-second", "500"])?;
            let team = Application::new(cluster, "team")?;
            let clients = (0..3).map(|node| team.client(cluster, node)).collect::<Result<Vec<_>>>()?;
            let began = Instant::now();
            let count = |mut client: Client| {
                let mut passed = [0; SECONDS];
                while began.elapsed() < Duration::from_secs(SECONDS as u64) {
                    let is_passed = client.call(&["PING"]).is_ok();
                    if let Some(second) = passed.get_mut(began.elapsed().as_secs() as usize) {
                        *second += usize::from(is_passed);
                    }
                }
                passed
            };
            let counts: Vec<[usize; SECONDS]> = thread::scope(|scope| {
                let threads: Vec<_> =
                    clients.into_iter().map(|client| scope.spawn(|| count(client))).collect();
                threads.into_iter().map(|thread| thread.join().expect("it counts")).collect()
            });
            let sums: Vec<usize> =
                (0..SECONDS).map(|second| counts.iter().map(|of| of[second]).sum()).collect();
            ensure!(sums[2..].iter().all(|sum| (450..=550).contains(sum)), "{sums:?}: {counts:?}");
            Ok(())
        });
    }
}
