//! Checks the memory and the log entries that scripts, transactions and blocking pops over shards take.

use std::{collections::BTreeSet, thread};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Setup, Value, until};

use super::{on_four_shards, on_one_and_four_shards, pipeline, spread};
use crate::{WITHIN, databases::db};

/// Runs a test with a client of four shards, on which a command may copy only 32 MB.
fn with_little_memory(test: impl FnOnce(&mut Client) -> Result<()>) {
    on_four_shards(|cluster, four| {
        cluster.client(0)?.call(&["CONFIG", "SET", "command-max-memory", "32mb"])?;
        test(&mut four.client(cluster, 0)?)
    });
}

/// Sets `count` keys that are just small enough to be copied.
fn fill(client: &mut Client, count: usize) -> Result<()> {
    let sets: Vec<_> =
        (0..count).map(|n| vec!["SET".into(), format!("page:{n}"), "x".repeat(3900)]).collect();
    ensure!(client.pipeline(&sets)?.iter().all(|reply| reply.as_str() == Some("OK")));
    Ok(())
}

#[test]
fn a_script_scans_without_copying_values() {
    with_little_memory(|client| {
        fill(client, 12_000)?;
        let step = "return redis.call('SCAN', ARGV[1], 'MATCH', 'page:*', 'COUNT', 100)";
        let mut cursor = "0".to_owned();
        let mut found = BTreeSet::new();
        while cursor != "0" || found.is_empty() {
            let reply = client.call(&["EVAL", step, "0", &cursor])?;
            let Some([next, Value::Array(keys)]) = reply.as_array() else { anyhow::bail!("{reply:?}") };
            ensure!(keys.len() <= 200, "a page of {}", keys.len());
            ensure!(keys.iter().all(|key| found.insert(key.as_str().map(str::to_owned))), "a key came twice");
            cursor = next.as_str().context("a cursor")?.to_owned();
        }
        ensure!(found.len() == 12_000, "{} keys", found.len());
        let all = "local cursor, count = '0', 0 repeat local step = redis.call('SCAN', cursor, 'COUNT', 7) \
            cursor, count = step[1], count + #step[2] until cursor == '0' return count";
        ensure!(client.call(&["EVAL", all, "0"])? == Value::Integer(12_000));
        Ok(())
    });
}

#[test]
fn a_scan_in_a_script_sees_the_scripts_own_changes() {
    let script = "for i = 1, 40 do redis.call('DEL', 'page:' .. i * 3) redis.call('SET', 'page:new' .. i, 1) end \
        redis.call('DEL', '{b}large') redis.call('APPEND', '{c}large', 'x') \
        local cursor, all = '0', {} repeat local step = redis.call('SCAN', cursor, 'COUNT', 9, 'TYPE', 'string') \
        for _, key in ipairs(step[2]) do all[#all + 1] = key if #key == 8 then redis.call('DEL', key) end end \
        cursor = step[1] until cursor == '0' table.sort(all) return all";
    on_one_and_four_shards(|clients| {
        let [wanted, found] = clients.each_mut().map(|client| -> Result<_> {
            fill(client, 300)?;
            pipeline(
                client,
                "SETRANGE {b}large 9000 x; SETRANGE {c}large 9000 x; SETRANGE {d}large 9000 x; LPUSH b x",
            )?;
            Ok((client.call(&["EVAL", script, "1", "a"])?, client.call(&["DBSIZE"])?))
        });
        let wanted = wanted?;
        let found = found?;
        ensure!(found == wanted, "{found:?}, not\n{wanted:?}");
        Ok(())
    });
}

#[test]
fn a_script_takes_elements_without_copying_their_list() {
    with_little_memory(|client| {
        let push = |n| vec!["RPUSH".into(), "{b}queue".into(), format!("{n:012000}")];
        client.pipeline(&(0..3000).map(push).collect::<Vec<_>>())?;
        // Each job is a further key, so the script locks the whole database.
        let script = "for i = 1, ARGV[1] do local id = redis.call('LPOP', KEYS[2]) if not id then break end \
            redis.call('HSET', 'job:' .. tonumber(id), 'state', 'active') end return redis.call('LLEN', KEYS[2])";
        ensure!(client.call(&["EVAL", script, "2", "a", "{b}queue", "10"])? == Value::Integer(2990));
        ensure!(client.call(&["EVAL", script, "2", "a", "{b}queue", "90"])? == Value::Integer(2900));
        let script = "return #redis.call('LMPOP', 2, KEYS[1], KEYS[2], 'LEFT', 'COUNT', 10)[2]";
        ensure!(client.call(&["EVAL", script, "2", "a", "{b}queue"])? == Value::Integer(10));
        let counts = pipeline(client, "LLEN {b}queue; DBSIZE")?;
        ensure!(counts == [2890, 101].map(Value::Integer), "{counts:?}");
        Ok(())
    });
}

#[test]
fn the_copies_of_all_shards_share_one_limit() {
    with_little_memory(|client| {
        let script = "return #redis.call('KEYS', '*')";
        let pages =
            |tag| (0..5000).map(|n| format!("SETRANGE {{{tag}}}{n} 3900 x")).collect::<Vec<_>>().join("; ");
        pipeline(client, &pages("c"))?;
        ensure!(
            client.call(&["EVAL", script, "1", "a"])? == Value::Integer(5000),
            "one shard may use all of it"
        );
        pipeline(client, &pages("d"))?;
        let refused = format!("{:?}", client.call(&["EVAL", script, "1", "a"]));
        ensure!(refused.contains("command-max-memory"), "{refused}");
        Ok(())
    });
}

/// The sum of the metrics whose lines begin with `name`, without those of the meta group.
fn total(cluster: &meridian_testkit::Cluster, name: &str) -> Result<f64> {
    let mut http = meridian_testkit::HttpClient::connect(cluster.nodes()[0].metrics_listen(), "", WITHIN)?;
    let text = http.get("/metrics")?.body;
    let lines = text.lines().filter(|line| line.starts_with(name) && !line.contains("shard=\"0\""));
    Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}

#[test]
fn a_hundred_workers_take_their_jobs_without_locks() {
    const JOBS: usize = 3000;
    Setup::new(1).metrics().run(|cluster| {
        let four = spread(cluster, "four", "4")?;
        let ids = (0..JOBS).map(|id| id.to_string());
        four.client(cluster, 0)?
            .call(&["LPUSH".to_owned(), "c".to_owned()].into_iter().chain(ids).collect::<Vec<_>>())?;
        let before = total(cluster, "meridian_cross_shard_transactions")?;
        let work = |mut client: Client, first: usize| -> Result<Vec<String>> {
            let mut call = ["a", "b", "c"];
            call.rotate_left(first % 3);
            let call = [&["BRPOP"], &call[..], &["0.2"]].concat();
            let mut jobs = Vec::new();
            while let Some([_, job]) = client.call(&call)?.as_array() {
                jobs.extend(job.as_str().map(str::to_owned));
            }
            Ok(jobs)
        };
        let clients: Vec<Client> = (0..100).map(|_| four.client(cluster, 0)).collect::<Result<_>>()?;
        let jobs: Vec<Vec<String>> = thread::scope(|scope| {
            let workers: Vec<_> = clients
                .into_iter()
                .zip(0..)
                .map(|(client, n)| scope.spawn(move || work(client, n)))
                .collect();
            workers.into_iter().map(|worker| worker.join().expect("it does not panic")).collect::<Result<_>>()
        })?;
        let jobs = jobs.concat();
        ensure!(
            jobs.len() == JOBS && jobs.iter().collect::<BTreeSet<_>>().len() == JOBS,
            "{} jobs",
            jobs.len()
        );
        ensure!(total(cluster, "meridian_cross_shard_transactions")? == before, "a pop was a transaction");
        Ok(())
    });
}

#[test]
fn a_transaction_takes_two_entries_on_each_shard_and_its_slots_still_move() {
    Setup::new(1).metrics().run(|cluster| {
        let mut client = spread(cluster, "four", "4")?.client(cluster, 0)?;
        let entries = || total(cluster, "meridian_replica_last_index");
        let script = |tag| format!("EVAL return~redis.call('incr',KEYS[1]) 1 {{{tag}}}n");
        let scripts: Vec<String> = ["a", "b", "c", "d"].into_iter().cycle().take(100).map(script).collect();
        for line in ["MSET a 1 b 1 c 1 d 1".to_owned(), scripts.join("; ")] {
            let first = entries()?;
            for _ in 0..50 {
                let before = entries()?;
                pipeline(&mut client, &line)?;
                until(WITHIN, "the commits", || entries().is_ok_and(|now| now >= before + 8.0))?;
            }
            // A shard also logs checks and settings.
            let each = (entries()? - first) / 50.0;
            ensure!(each < 9.0, "{each} entries for {line:.40}");
        }
        db(cluster, &["alter", "four", "--spread", "1"])?;
        ensure!(client.call(&["GET", "{d}n"])?.as_str() == Some("1250"));
        Ok(())
    });
}

#[test]
fn a_scan_in_a_script_finds_a_new_key_whose_name_is_large_elsewhere() {
    on_four_shards(|cluster, four| {
        let mut client = four.client(cluster, 0)?;
        pipeline(&mut client, "SELECT 1; SETRANGE {b}large 9000 x; SELECT 0")?;
        let script = "redis.call('SET', '{b}large', 1) return #redis.call('SCAN', 0, 'COUNT', 1000)[2]";
        ensure!(client.call(&["EVAL", script, "1", "a"])? == Value::Integer(1));
        Ok(())
    });
}

#[test]
fn a_pop_that_loses_its_first_key_takes_from_the_next() {
    on_four_shards(|cluster, four| {
        let mut producer = four.client(cluster, 0)?;
        producer.call(&[&["LPUSH", "b"][..], &["job"; 2000]].concat())?;
        let clients: Vec<Client> = (0..16).map(|_| four.client(cluster, 0)).collect::<Result<_>>()?;
        let work = |mut client: Client| -> Result<()> {
            for _ in 0..100 {
                ensure!(client.call(&["BRPOP", "a", "b", "0.001"])? != Value::Null, "nil beside a full list");
            }
            Ok(())
        };
        thread::scope(|scope| {
            let workers: Vec<_> =
                clients.into_iter().map(|client| scope.spawn(move || work(client))).collect();
            while !workers.iter().all(thread::ScopedJoinHandle::is_finished) {
                producer.call(&["LPUSH", "a", "job"])?;
            }
            workers.into_iter().try_for_each(|worker| worker.join().expect("it does not panic"))
        })
    });
}
