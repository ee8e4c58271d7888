//! A database goes from shard to shard while it is used: nobody hears of it.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db},
    read_back,
    waiting::block,
    write,
};

/// Counts and appends, reading what it has written, until it is told to stop. How long each round took.
pub(crate) fn work(mut client: Client, name: &str, stop: &AtomicBool) -> Result<Vec<Duration>> {
    let mut rounds = 0;
    let mut took = Vec::new();
    let counter = format!("counter:{name}");
    let list = format!("list:{name}");
    while !stop.load(Ordering::Relaxed) {
        rounds += 1;
        let begun = Instant::now();
        let round = rounds.to_string();
        let replies = client.pipeline(&[
            vec!["INCR", &counter],
            vec!["GET", &counter],
            vec!["RPUSH", &list, &round],
            vec!["LINDEX", &list, "-1"],
        ])?;
        let wanted = [
            Value::Integer(rounds),
            Value::Bulk(round.clone().into()),
            Value::Integer(rounds),
            Value::Bulk(round.into()),
        ];
        ensure!(replies == wanted, "{name}: {replies:?}, not {wanted:?}");
        took.push(begun.elapsed());
    }
    Ok(took)
}

#[test]
fn a_database_moves_while_it_is_used_and_nothing_fails() {
    Setup::new(3).shards(2).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let shop = Application::new(cluster, "shop")?;
        let mut client = shop.client(cluster, 0)?;
        write(&mut client, "key", 5000)?;
        let sha = client.call(&["SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])"])?;
        let sha = sha.as_str().context("no SHA-1")?.to_owned();
        client.call(&["SET", "short", "x", "EX", "1000"])?;
        let mut watcher = shop.client(cluster, 1)?;
        watcher.call(&["WATCH", "key:1"])?;
        let stop = AtomicBool::new(false);
        let stop = &stop;
        let cluster = &*cluster;
        let worked = thread::scope(|scope| -> Result<Vec<Vec<Duration>>> {
            let names = ["a", "b", "c", "d", "e", "f"];
            let workers = names.into_iter().enumerate().map(|(n, name)| {
                let client = shop.client(cluster, n % 3)?;
                Ok(scope.spawn(move || work(client, name, stop)))
            });
            let workers = workers.collect::<Result<Vec<_>>>()?;
            let mut waits = shop.client(cluster, 2)?;
            waits.send(&["BLPOP", "queue", "0"])?;
            let moved = ["2", "1", "2"].into_iter().try_for_each(|shard| {
                let said = db(cluster, &["move", "shop", "--to", shard])?;
                ensure!(said.contains(&format!("shard {shard}")), "{said}");
                Ok(())
            });
            stop.store(true, Ordering::Relaxed);
            let worked = workers.into_iter().map(|worker| worker.join().expect("a worker does not panic"));
            let worked = worked.collect::<Result<Vec<_>>>()?;
            moved?;
            client.call(&["RPUSH", "queue", "late"])?;
            let late = waits.read()?;
            ensure!(
                late == Value::Array(vec![Value::Bulk("queue".into()), Value::Bulk("late".into())]),
                "{late:?}"
            );
            Ok(worked)
        })?;
        let mut took = worked.concat();
        took.sort_unstable();
        ensure!(!took.is_empty(), "nobody did anything");
        let count = took.len();
        let median = took[took.len() / 2];
        let longest = took[took.len() - 1];
        eprintln!("{count} rounds of 4 commands during 3 moves took {median:?}, the longest {longest:?}");
        read_back(&mut client, "key", 5000)?;
        let size = client.call(&["DBSIZE"])?;
        ensure!(size == Value::Integer(5001 + 12), "{size:?}");
        ensure!(client.call(&["EVALSHA", &sha, "1", "n"])? == Value::Integer(1), "the script is gone");
        let left = client.call(&["TTL", "short"])?;
        ensure!(matches!(left, Value::Integer(900..=1000)), "{left:?}");
        for words in [&["MULTI"][..], &["SET", "key:1", "y"]] {
            watcher.call(words)?;
        }
        let executed = watcher.call(&["EXEC"])?;
        ensure!(executed == Value::Null, "nobody knows whether the key has changed: {executed:?}");
        Ok(())
    });
}

#[test]
fn a_database_is_spread_and_made_compact_again_while_it_is_used() {
    Setup::new(3).shards(1).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let shop = Application::new(cluster, "shop")?;
        let mut client = shop.client(cluster, 0)?;
        write(&mut client, "key", 3000)?;
        client.call(&[
            "FUNCTION",
            "LOAD",
            "#!lua name=lib\nredis.register_function('f', function() return 7 end)",
        ])?;
        let stop = AtomicBool::new(false);
        let stop = &stop;
        let cluster = &*cluster;
        let worked = thread::scope(|scope| -> Result<Vec<Vec<Duration>>> {
            let names = ["a", "b", "c", "d", "e", "f"];
            let workers = names.into_iter().enumerate().map(|(n, name)| {
                let client = shop.client(cluster, n % 3)?;
                Ok(scope.spawn(move || work(client, name, stop)))
            });
            let workers = workers.collect::<Result<Vec<_>>>()?;
            let mut waits = shop.client(cluster, 2)?;
            waits.send(&["BLPOP", "queue", "0"])?;
            let spread = ["3", "2", "1"].into_iter().try_for_each(|count| -> Result<()> {
                db(cluster, &["alter", "shop", "--spread", count])?;
                let shown = db(cluster, &["show", "shop"])?;
                let wanted = if count == "1" {
                    "on a shard of its own\n".to_owned()
                } else {
                    format!("spread over {count} shards\n")
                };
                ensure!(shown.contains(&wanted), "{shown}");
                // What is about all keys counts each once, wherever it is.
                let size = client.call(&["DBSIZE"])?;
                ensure!(matches!(size, Value::Integer(3000..=3012)), "{size:?}");
                let Value::Array(keys) = client.call(&["KEYS", "key:*"])? else { anyhow::bail!("no keys") };
                ensure!(keys.len() == 3000, "{} keys", keys.len());
                ensure!(client.call(&["FCALL", "f", "0"])? == Value::Integer(7), "the function is gone");
                Ok(())
            });
            stop.store(true, Ordering::Relaxed);
            let worked = workers.into_iter().map(|worker| worker.join().expect("a worker does not panic"));
            let worked = worked.collect::<Result<Vec<_>>>()?;
            spread?;
            client.call(&["RPUSH", "queue", "late"])?;
            let late = waits.read()?;
            ensure!(
                late == Value::Array(vec![Value::Bulk("queue".into()), Value::Bulk("late".into())]),
                "{late:?}"
            );
            Ok(worked)
        })?;
        let mut took = worked.concat();
        took.sort_unstable();
        ensure!(!took.is_empty(), "nobody did anything");
        let count = took.len();
        let median = took[took.len() / 2];
        let longest = took[took.len() - 1];
        eprintln!("{count} rounds of 4 commands meanwhile took {median:?}, the longest {longest:?}");
        read_back(&mut client, "key", 3000)?;
        client.call(&["FLUSHDB"])?;
        ensure!(client.call(&["DBSIZE"])? == Value::Integer(0), "it is not empty");
        Ok(())
    });
}

#[test]
fn a_database_leaves_a_shard_that_holds_too_much() {
    // One more node than there are copies.
    Setup::new(4).shards(1).setting("rebalance_after = \"1s\"").run(|cluster| {
        let shards = |cluster: &Cluster| Ok::<_, anyhow::Error>(cluster.status(0)?.shards()?.len());
        let before = shards(cluster)?;
        for name in ["a", "b"] {
            db(cluster, &["create", name])?;
            let mut client = Application::new(cluster, name)?.client(cluster, 0)?;
            client.call(&["SET", "large", &"x".repeat(4 << 20)])?;
            write(&mut client, "key", 500)?;
        }
        // Its data fill more than a quarter of this.
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "28mb"])?;
        until(WITHIN, "a shard for one of them", || shards(cluster).is_ok_and(|now| now == before + 1))?;
        until(WITHIN, "a database that has moved there", || {
            let shown = ["a", "b"].map(|name| db(cluster, &["explain", name]).unwrap_or_default());
            shown[0] != shown[1].replace("database b", "database a")
        })?;
        for name in ["a", "b"] {
            read_back(&mut Application::new(cluster, name)?.client(cluster, 1)?, "key", 500)?;
        }
        Ok(())
    });
}

#[test]
fn idempotency_keys_scripts_and_the_order_of_blocked_clients_survive_a_spread() {
    Setup::new(3).shards(1).run(|cluster| {
        db(cluster, &["alter", "default", "--cross-shard", "refuse"])?;
        let mut client = cluster.client(0)?;
        let keys: Vec<String> = (0..20).map(|number| format!("key:{number}")).collect();
        let delete = [
            vec!["CLIENT", "IDEMPOTENCY", "order-1"],
            ["DEL"].into_iter().chain(keys.iter().map(String::as_str)).collect(),
        ];
        write(&mut client, "key", 15)?;
        ensure!(client.pipeline(&delete)?[1] == Value::Integer(15));
        write(&mut client, "key", 20)?;
        let sha = client.call(&["SCRIPT", "LOAD", "return redis.call('EXISTS', KEYS[1])"])?;
        let sha = sha.as_str().context("no SHA-1")?.to_owned();
        // The slots of these lists lie in different halves, so one of them moves.
        let lists = ["{a}", "{b}"];
        let mut blocked = Vec::new();
        for (list, node) in lists.into_iter().flat_map(|list| [2, 0, 1].map(|node| (list, node))) {
            blocked.push(block(cluster, node, &["BLPOP", list, "0"])?);
        }
        db(cluster, &["alter", "default", "--spread", "2"])?;
        until(WITHIN, "two shards", || {
            client
                .call(&["SUNION", lists[0], lists[1]])
                .is_err_and(|error| error.to_string().contains("CROSSSLOT"))
        })?;
        // These arrive before the clients have blocked again at the new shard.
        for list in lists {
            client.call(&["RPUSH", list, "0", "1", "2"])?;
        }
        ensure!(client.pipeline(&delete)?[1] == Value::Integer(15));
        for key in &keys {
            ensure!(client.call(&["EVALSHA", &sha, "1", key])? == Value::Integer(1), "{key}");
        }
        for script in [
            "return redis.call('KEYS', 'key:*')",
            "return redis.call('DBSIZE')",
            "return redis.call('FLUSHDB')",
        ] {
            let refused = client.call(&["EVAL", script, "1", "{a}"]);
            ensure!(
                refused.as_ref().is_err_and(|error| error.to_string().contains("shard")),
                "{script}: {refused:?}"
            );
        }
        client.call(&["EVAL", "return redis.call('KEYS', '{a}*')", "1", "{a}"])?;
        for (at, waiter) in blocked.iter_mut().enumerate() {
            let reply = waiter.read()?;
            let element = reply.as_array().and_then(|pair| pair.get(1)?.as_str());
            ensure!(element == Some(&(at % 3).to_string()), "client {at} got {reply:?}");
        }
        read_back(&mut client, "key", 20)
    });
}
