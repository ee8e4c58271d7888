//! Several clients of a database on four shards.

use std::thread;

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Cluster, Value, until};

use super::{pipeline, until_blocked};
use crate::{WITHIN, databases::Application};

/// All readers of a stream get an entry, one consumer of a group does, and the end of the group ends a wait.
pub(super) fn readers_wait_on_several_streams(cluster: &Cluster, application: &Application) -> Result<()> {
    let mut producer = application.client(cluster, 0)?;
    pipeline(
        &mut producer,
        "XADD {b}s 1-1 old entry; XGROUP CREATE {a}s g $ MKSTREAM; XGROUP CREATE {b}s g $",
    )?;
    let group = "XREADGROUP GROUP g me BLOCK 0 STREAMS {a}s {b}s > >";
    let mut readers = Vec::new();
    for line in
        ["XREAD BLOCK 0 STREAMS {a}s {b}s {c}s $ $ $", "XREAD BLOCK 0 STREAMS {c}s {b}s + 1-1", group, group]
    {
        let mut reader = application.client(cluster, 1)?;
        reader.send(&line.split(' ').collect::<Vec<_>>())?;
        readers.push(reader);
        until_blocked(cluster, application, readers.len())?;
    }
    producer.call(&["XADD", "{b}s", "2-1", "new", "entry"])?;
    let wanted = producer.call(&["XREAD", "STREAMS", "{b}s", "1-1"])?;
    for reader in &mut readers[..3] {
        let found = reader.read()?;
        ensure!(found == wanted, "{found:?}");
    }
    until_blocked(cluster, application, 1)?;
    producer.call(&["DEL", "{a}s"])?;
    let ended = format!("{:?}", readers[3].read());
    ensure!(ended.contains("NOGROUP"), "{ended}");
    Ok(())
}

/// The next messages up to the reply to a write of `sync`, which every shard has had time to precede.
fn messages(client: &mut Client) -> Result<String> {
    client.send(&["EVAL", "return redis.call('dbsize') and 'sync'", "0"])?;
    let mut all = String::new();
    loop {
        match client.read()? {
            reply if reply.as_str() == Some("sync") => return Ok(all),
            message => all += &format!("{message:?}"),
        }
    }
}

/// A caching client is told of a key that its script has read on another shard, and not again at the commit.
pub(super) fn a_cache_learns_of_each_change_once(cluster: &Cluster, application: &Application) -> Result<()> {
    let mut writer = application.client(cluster, 2)?;
    let mut cache = application.client(cluster, 2)?;
    cache.call(&["HELLO", "3"])?;
    cache.call(&["CLIENT", "TRACKING", "ON", "NOLOOP"])?;
    cache.call(&["EVAL", "return redis.call('get', '{b}cached')", "1", "{a}"])?;
    writer.call(&["MSET", "{a}other", "1", "{b}cached", "1"])?;
    let message = format!("{:?}", cache.read()?);
    ensure!(message.contains("invalidate") && message.contains("{b}cached"), "{message}");
    ensure!(cache.call(&["GET", "{b}cached"])?.as_str() == Some("1"));
    cache.call(&["MSET", "{a}other", "2", "{b}cached", "2"])?;
    let later = messages(&mut cache)?;
    ensure!(!later.contains("cached"), "{later}");
    Ok(())
}

/// Transactions and pipelines that commit together each get the replies to their own commands.
pub(super) fn transactions_on_hot_keys_each_get_their_own_reply(
    cluster: &Cluster,
    application: &Application,
) -> Result<()> {
    const CLIENTS: usize = 12;
    const ROUNDS: i64 = 20;
    const SCRIPT: &str = "return {redis.call('incr', KEYS[1]), redis.call('incrby', KEYS[2], ARGV[1]), redis.call('incr', KEYS[3])}";
    let work = |(number, mut client): (usize, Client)| -> Result<()> {
        let own = format!("INCRBY {{c}}own{number} {number}");
        for round in 1..=ROUNDS {
            let replies = match round % 3 {
                2 => client
                    .call(&[
                        "EVAL",
                        SCRIPT,
                        "3",
                        "{a}hot",
                        &format!("{{c}}own{number}"),
                        "{b}hot",
                        &number.to_string(),
                    ])?
                    .as_array()
                    .unwrap_or_default()
                    .to_vec(),
                0 => pipeline(&mut client, &format!("INCR {{a}}hot; {own}; INCR {{b}}hot"))?,
                _ => pipeline(&mut client, &format!("MULTI; INCR {{a}}hot; {own}; INCR {{b}}hot; EXEC"))?[4]
                    .as_array()
                    .unwrap_or_default()
                    .to_vec(),
            };
            ensure!(replies.len() == 3 && replies[1] == Value::Integer(round * number as i64), "{replies:?}");
        }
        Ok(())
    };
    let clients =
        (0..CLIENTS).map(|number| application.client(cluster, number % 2)).collect::<Result<Vec<_>>>()?;
    thread::scope(|scope| {
        let threads: Vec<_> =
            clients.into_iter().enumerate().map(|one| scope.spawn(move || work(one))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
    })?;
    let totals = application.client(cluster, 2)?.call(&["MGET", "{a}hot", "{b}hot"])?;
    let total = Value::Bulk((CLIENTS as i64 * ROUNDS).to_string().into());
    ensure!(totals == Value::Array(vec![total.clone(), total]), "{totals:?}");
    Ok(())
}

/// Scripts that run as one program see the same time. One after the other, each would take several writes.
pub(super) fn a_pipeline_of_scripts_is_one_transaction(client: &mut Client, declared: &str) -> Result<()> {
    client.call(&["DEL", "{a}calls"])?;
    let script = "redis.call('incr', '{b}calls') return {redis.call('incr', KEYS[1]), table.concat(redis.call('time'))}";
    let sha = client.call(&["SCRIPT", "LOAD", script])?;
    let call = vec!["EVALSHA", sha.as_str().unwrap_or_default(), declared, "{a}calls", "{b}calls"];
    let mut times = Vec::new();
    for (number, reply) in (1..).zip(client.pipeline(&vec![call; 100])?) {
        let parts = reply.as_array().unwrap_or_default();
        ensure!(parts.first() == Some(&Value::Integer(number)), "{reply:?}");
        times.push(parts[1].clone());
    }
    times.dedup();
    ensure!(times.len() <= 10, "{times:?}");
    Ok(())
}

/// A subscriber finds the writes that precede a message in its pipeline.
pub(super) fn a_message_follows_earlier_commands(cluster: &Cluster, application: &Application) -> Result<()> {
    let mut publisher = application.client(cluster, 0)?;
    let mut subscriber = application.client(cluster, 0)?;
    let mut reader = application.client(cluster, 1)?;
    subscriber.call(&["SUBSCRIBE", "news"])?;
    let mut next =
        || -> Result<Option<Value>> { Ok(subscriber.read()?.as_array().and_then(<[Value]>::last).cloned()) };
    for round in 0..10 {
        thread::scope(|scope| {
            let sent =
                scope.spawn(|| pipeline(&mut publisher, &format!("SET c {round}; PUBLISH news {round}")));
            ensure!(next()? == Some(reader.call(&["GET", "c"])?), "round {round}");
            sent.join().expect("it does not panic")
        })?;
    }
    Ok(())
}

/// A script may reply with the very error after which a proxy repeats the call.
pub(super) fn a_script_that_replies_noscript_runs_once(client: &mut Client) -> Result<()> {
    let error = "NOSCRIPT No matching script. Please use EVAL.";
    let script = format!("redis.call('incr', KEYS[1]) return redis.error_reply('{error}')");
    let sha = client.call(&["SCRIPT", "LOAD", &script])?;
    for declared in [1, 1, 2, 2] {
        let replies = pipeline(
            client,
            &format!("EVALSHA {} {declared} {{a}}runs b", sha.as_str().unwrap_or_default()),
        )?;
        ensure!(replies == [Value::Error(error.into())], "{replies:?}");
    }
    ensure!(client.call(&["GET", "{a}runs"])?.as_str() == Some("4"));
    Ok(())
}

/// A wait over shards that has been served, or whose client has left, takes no later element.
pub(super) fn ended_waits_leave_nothing_behind(cluster: &Cluster, application: &Application) -> Result<()> {
    let mut producer = application.client(cluster, 0)?;
    let mut worker = application.client(cluster, 1)?;
    for round in 0..10 {
        let [first, second] = ["a", "b"].map(|tag| format!("{{{tag}}}round{round}"));
        let wait = ["BRPOP", &first, &second, "0"];
        worker.send(&wait)?;
        until_blocked(cluster, application, 1)?;
        producer.call(&["LPUSH", &first, "job"])?;
        worker.read()?;
        for _ in 0..4 {
            let mut leaver = application.client(cluster, 1)?;
            leaver.call(&["CLIENT", "SETNAME", "leaver"])?;
            leaver.send(&wait)?;
        }
        until(WITHIN, "the disconnects", || {
            worker
                .call(&["CLIENT", "LIST"])
                .is_ok_and(|list| list.as_str().is_some_and(|list| !list.contains("leaver")))
        })?;
        worker.send(&["BRPOP", &second, "0"])?;
        until_blocked(cluster, application, 1)?;
        producer.call(&["LPUSH", &second, "job"])?;
        ensure!(worker.read()?.as_array().is_some());
    }
    Ok(())
}
