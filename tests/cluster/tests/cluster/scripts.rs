//! Scripts, functions and what they publish, over shards and changes of leader.

mod receivers;

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{CallError, Client, Cluster, Setup, Value, until};

use crate::{WITHIN, waiting::leader_of_data};

/// Enough keys for every shard to have some.
const KEYS: usize = 40;

/// The SHA-1 of a script, without making it known.
fn sha_of(client: &mut Client, script: &str) -> Result<String> {
    let sha = client.call(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", script])?;
    Ok(sha.as_str().context("a SHA-1")?.to_owned())
}

/// Calls a script by its SHA-1 with keys of every shard.
fn call_everywhere(client: &mut Client, name: &str, sha: &str) -> Result<()> {
    for index in 0..KEYS {
        let key = format!("key:{index}");
        let reply = client.call(&[name, sha, "1", &key]).with_context(|| format!("{name} with {key}"))?;
        ensure!(reply.as_str() == Some(&key), "{name} with {key}: {reply:?}");
    }
    Ok(())
}

/// The same at once, among other commands.
fn pipeline_everywhere(client: &mut Client, sha: &str) -> Result<()> {
    let words = |words: &[&str]| words.iter().map(ToString::to_string).collect::<Vec<String>>();
    let mut commands = Vec::new();
    for index in 0..KEYS {
        let key = format!("key:{index}");
        commands.push(words(&["SET", &key, "x"]));
        commands.push(words(&["EVALSHA", sha, "1", &key]));
        commands.push(words(&["GET", &key]));
    }
    for (index, replies) in client.pipeline(&commands)?.chunks(3).enumerate() {
        let key = format!("key:{index}");
        let came: Vec<_> = replies.iter().map(Value::as_str).collect();
        ensure!(came == [Some("OK"), Some(&key[..]), Some("x")], "{key}: {replies:?}");
    }
    Ok(())
}

#[test]
fn a_script_that_was_run_once_is_known_to_every_shard_through_every_node() {
    Setup::new(3).shards(4).run(|cluster| {
        let scripts: Vec<String> =
            (0..4).map(|number| format!("local number = {number} return KEYS[1]")).collect();
        let mut shas = Vec::new();
        for script in &scripts {
            let mut client = cluster.client(0)?;
            shas.push(sha_of(&mut client, script)?);
            client.call(&["EVAL", script, "1", "key:0"])?;
        }
        for node in 0..3 {
            call_everywhere(&mut cluster.client(node)?, "EVALSHA", &shas[0])?;
            call_everywhere(&mut cluster.client(node)?, "EVALSHA_RO", &shas[1])?;
            pipeline_everywhere(&mut cluster.client(node)?, &shas[2])?;
        }
        let mut client = cluster.client(2)?;
        for index in 0..KEYS {
            let key = format!("key:{index}");
            client.call(&["MULTI"])?;
            client.call(&["SET", &key, "1"])?;
            client.call(&["EVALSHA", &shas[3], "1", &key])?;
            let replies = client.call(&["EXEC"])?;
            let replies = replies.as_array().context("EXEC answers an array")?;
            ensure!(replies[1].as_str() == Some(&key), "{key}: {replies:?}");
        }
        // Flushed, it is known to nobody; run again anywhere, it is known everywhere, though node 0 found it there before.
        cluster.client(1)?.call(&["SCRIPT", "FLUSH"])?;
        let refused = cluster.client(0)?.call(&["EVALSHA", &shas[0], "1", "key:1"]);
        ensure!(
            matches!(&refused, Err(CallError::Refused(text)) if text.starts_with("NOSCRIPT ")),
            "{refused:?}"
        );
        cluster.client(2)?.call(&["EVAL", &scripts[2], "1", "key:0"])?;
        pipeline_everywhere(&mut cluster.client(0)?, &shas[2])?;
        cluster.client(2)?.call(&["EVAL", &scripts[1], "1", "key:0"])?;
        call_everywhere(&mut cluster.client(0)?, "EVALSHA_RO", &shas[1])
    });
}

#[test]
fn a_script_that_a_shard_has_lost_never_runs_after_a_later_write() {
    Setup::new(2).run(|cluster| {
        for mode in ["refuse", "atomic"] {
            crate::databases::db(cluster, &["create", mode, "--spread", "4", "--cross-shard", mode])?;
            let application = crate::databases::Application::new(cluster, mode)?;
            until(WITHIN, "the database", || (0..2).all(|node| application.client(cluster, node).is_ok()))?;
            let mut client = application.client(cluster, 0)?;
            let mut other = application.client(cluster, 1)?;
            let script = "return redis.call('set', KEYS[1], 'script')";
            let sha = sha_of(&mut client, script)?;
            let call = vec!["EVALSHA", &sha, "1", "a"];
            client.call(&["SCRIPT", "LOAD", script])?;
            client.call(&call)?;
            other.call(&["SCRIPT", "FLUSH"])?;
            other.call(&["EVAL", script, "1", "b"])?;
            client.pipeline(&[call.clone(), vec!["SET", "a", "later"]])?;
            ensure!(client.call(&["GET", "a"])?.as_str() == Some("later"), "{mode}");
            client.call(&call)?;
        }
        Ok(())
    });
}

/// The channel and payload of the next message.
fn message(subscriber: &mut Client) -> Result<(String, String)> {
    let came = subscriber.read()?;
    let parts = came.as_array().context("a message")?;
    let words: Vec<&str> = parts.iter().filter_map(Value::as_str).collect();
    ensure!(words.len() == 3 && words[0].ends_with("message"), "{came:?}");
    Ok((words[1].to_owned(), words[2].to_owned()))
}

#[test]
fn a_client_gets_what_its_script_publishes_behind_the_reply() {
    Setup::new(3).run(|cluster| {
        for node in 0..3 {
            let mut client = cluster.client(node)?;
            client.call(&["HELLO", "3"])?;
            client.call(&["SUBSCRIBE", "ch"])?;
            for _ in 0..20 {
                let reply =
                    client.call(&["EVAL", "redis.call('PUBLISH', 'ch', 'a') return 'b'", "1", "k"])?;
                ensure!(reply.as_str() == Some("b"), "{reply:?}");
                ensure!(message(&mut client)? == ("ch".to_owned(), "a".to_owned()));
            }
        }
        Ok(())
    });
}

#[test]
fn messages_of_scripts_and_transactions_arrive_once_and_in_order() {
    const PUBLISHES: &str = "redis.call('SET', KEYS[1], 1) redis.call('PUBLISH', 'ch', ARGV[1] .. ':1') \
         redis.call('SPUBLISH', 'sch', ARGV[1] .. ':2') redis.call('PUBLISH', 'ch', ARGV[1] .. ':3') return 1";
    Setup::new(3).shards(4).run(|cluster| {
        let mut subscriber = cluster.client(0)?;
        for call in [["SUBSCRIBE", "ch"], ["SSUBSCRIBE", "sch"]] {
            subscriber.call(&call)?;
        }
        let mut sent = 0;
        for node in 0..3 {
            let mut client = cluster.client(node)?;
            for index in 0..KEYS / 2 {
                client.call(&[
                    "EVAL",
                    PUBLISHES,
                    "1",
                    &format!("key:{index}"),
                    &format!("{node}-{index}"),
                ])?;
                sent += 1;
            }
        }
        let mut seen: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for _ in 0..sent * 3 {
            let (channel, payload) = message(&mut subscriber)?;
            let (script, number) = payload.split_once(':').context("a number")?;
            ensure!((channel == "sch") == (number == "2"), "{payload} on {channel}");
            seen.entry(script.to_owned()).or_default().push(number.to_owned());
        }
        ensure!(seen.len() == sent && seen.values().all(|order| order == &["1", "2", "3"]), "{seen:?}");

        let mut client = cluster.client(1)?;
        for command in [&["MULTI"][..], &["SET", "k", "1"], &["PUBLISH", "ch", "a"], &["PUBLISH", "ch", "b"]]
        {
            client.call(command)?;
        }
        let replies = client.call(&["EXEC"])?;
        let counts: Vec<_> =
            replies.as_array().context("an array")?[1..].iter().map(Value::as_integer).collect();
        ensure!(counts == [Some(1), Some(1)], "{replies:?}");
        // A transaction that comes to nothing publishes nothing.
        client.call(&["WATCH", "k"])?;
        cluster.client(2)?.call(&["SET", "k", "2"])?;
        for command in [&["MULTI"][..], &["PUBLISH", "ch", "never"], &["EVAL", PUBLISHES, "1", "k", "never"]]
        {
            client.call(command)?;
        }
        ensure!(client.call(&["EXEC"])? == Value::Null);
        client.call(&["PUBLISH", "ch", "c"])?;
        for wanted in ["a", "b", "c"] {
            let (_, payload) = message(&mut subscriber)?;
            ensure!(payload == wanted, "{payload} instead of {wanted}");
        }
        Ok(())
    });
}

const COUNTS: &str = "local n = redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[2], n) return n";

/// Sends calls of a script and a function through survivors before and after their leader goes. All are answered, and
/// happened once.
fn count_around(
    cluster: &mut Cluster,
    sha: &str,
    leave: impl FnOnce(&mut Cluster, usize) -> Result<()>,
) -> Result<()> {
    const CLIENTS: usize = 6;
    const CALLS: usize = 5;
    let leader = leader_of_data(cluster)?;
    let mut clients = Vec::new();
    for node in (0..cluster.len()).filter(|node| *node != leader) {
        for _ in 0..CLIENTS {
            clients.push(cluster.client(node)?);
        }
    }
    clients[0].call(&["DEL", "{t}n", "{t}l"])?;
    let send = |clients: &mut Vec<Client>| -> Result<()> {
        for client in clients {
            for _ in 0..CALLS {
                client.send(&["EVALSHA", sha, "2", "{t}n", "{t}l"])?;
                client.send(&["FCALL", "count", "2", "{t}n", "{t}l"])?;
            }
        }
        Ok(())
    };
    send(&mut clients)?;
    leave(cluster, leader)?;
    send(&mut clients)?;
    let mut counts = Vec::new();
    for client in &mut clients {
        for _ in 0..CALLS * 4 {
            let reply = client.read()?;
            counts.push(reply.as_integer().with_context(|| format!("{reply:?}"))?);
        }
    }
    counts.sort_unstable();
    let all = i64::try_from(counts.len())?;
    ensure!(counts.iter().copied().eq(1..=all), "every call happened once: {counts:?}");
    let pushed = clients[0].call(&["LLEN", "{t}l"])?;
    ensure!(pushed.as_integer() == Some(all), "{pushed:?} of {all} were pushed");
    cluster.start_node(leader)?;
    cluster.wait_ready()
}

#[test]
fn scripts_and_functions_happen_once_through_changes_of_their_leader() {
    Setup::new(3).run(|cluster| {
        let mut client = cluster.client(0)?;
        let sha = client.call(&["SCRIPT", "LOAD", COUNTS])?;
        let sha = sha.as_str().context("a SHA-1")?.to_owned();
        let library = format!(
            "#!lua name=counting\nredis.register_function('count', function(KEYS, ARGV) {COUNTS} end)"
        );
        client.call(&["FUNCTION", "LOAD", &library])?;
        drop(client);
        count_around(cluster, &sha, |cluster, leader| {
            cluster.node(leader).kill();
            Ok(())
        })?;
        count_around(cluster, &sha, |cluster, leader| {
            let exit = cluster.node(leader).stop(WITHIN)?;
            ensure!(exit.code == Some(0), "exit code {:?}\n{}", exit.code, exit.log);
            Ok(())
        })
    });
}

/// A script that only reads, and says so.
const READS: &str = "#!lua flags=no-writes\nreturn redis.call('GET', KEYS[1])";

/// Pipelines of writes with scripts between them that only read: each sees the write before it and none behind it.
pub(crate) fn see_what_stands_before_them(client: &mut Client) -> Result<()> {
    const ROUNDS: usize = 20;
    let words = |words: &[&str]| words.iter().map(ToString::to_string).collect::<Vec<String>>();
    let sha = client.call(&["SCRIPT", "LOAD", "return redis.call('GET', KEYS[1])"])?;
    let sha = sha.as_str().context("a SHA-1")?.to_owned();
    let mut commands = Vec::new();
    for index in 0..ROUNDS * 4 {
        let key = format!("place:{}", index % 4);
        commands.push(words(&["SET", &key, &index.to_string()]));
        commands.push(words(&["EVAL_RO", "return redis.call('GET', KEYS[1])", "1", &key]));
        commands.push(words(&["EVAL", READS, "1", &key]));
        commands.push(words(&["GET", &key]));
        commands.push(words(&["SET", &key, "no script may see this one"]));
        commands.push(words(&["SET", &key, &index.to_string()]));
        commands.push(words(&["EVALSHA_RO", &sha, "1", &key]));
    }
    // In several pipelines: each script takes a round trip, and the writes of a pipeline share one deadline.
    let replies = commands.chunks(7 * ROUNDS).map(|commands| client.pipeline(commands));
    for (index, replies) in replies.collect::<Result<Vec<_>, _>>()?.concat().chunks(7).enumerate() {
        let came: Vec<_> = replies.iter().map(Value::as_str).collect();
        let ok = Some("OK");
        let value = index.to_string();
        let value = Some(&value[..]);
        ensure!(came == [ok, value, value, value, ok, ok, value], "round {index}: {replies:?}");
    }
    Ok(())
}

#[test]
fn scripts_that_only_read_keep_their_place_among_writes() {
    Setup::new(3).shards(2).run(|cluster| {
        for node in 0..3 {
            see_what_stands_before_them(&mut cluster.client(node)?)?;
        }
        Ok(())
    });
}

/// A library with a function that never ends.
const ENDLESS: &str = "#!lua name=endless\nredis.register_function{function_name='endless', \
     callback=function() while true do end end, flags={'no-writes'}}";

/// Lets scripts run for hours; the node that leads the shard.
fn with_endless_scripts(cluster: &Cluster) -> Result<usize> {
    let mut client = cluster.client(0)?;
    client.call(&["CONFIG", "SET", "script-max-instructions", "1000000000000000"])?;
    client.call(&["FUNCTION", "LOAD", ENDLESS])?;
    leader_of_data(cluster)
}

/// For how many milliseconds a function has been running, if there is one.
fn function_ms(client: &mut Client) -> Result<Option<i64>> {
    let stats = client.call(&["FUNCTION", "STATS"])?;
    Ok(stats.as_array().context("an array")?[1].as_array().and_then(|running| running[5].as_integer()))
}

/// Calls the function through a node, between two writes or alone, and waits until it runs.
fn begin_endless(cluster: &Cluster, node: usize, among_writes: bool) -> Result<Client> {
    let mut other = cluster.client(node)?;
    let mut is_running = || function_ms(&mut other).ok().map(|running| running.is_some());
    until(WITHIN, "the end of earlier functions", || is_running() == Some(false))?;
    let mut client = cluster.client(node)?;
    if among_writes {
        client.send(&["SET", "k", "1"])?;
    }
    client.send(&["FCALL_RO", "endless", "1", "k"])?;
    if among_writes {
        client.send(&["INCR", "k"])?;
    }
    until(WITHIN, "a function that runs", || is_running() == Some(true))?;
    Ok(client)
}

/// What a node says that ends scripts by itself.
const ENDED: &str = "killing read-only scripts: this node no longer leads, or is partitioned";

fn killed(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.contains("killed by user"))
}

#[test]
fn functions_that_only_read_can_be_ended_from_everywhere_wherever_they_run() {
    Setup::new(3).run(|cluster| {
        let leader = with_endless_scripts(cluster)?;
        for (caller, killer) in [(leader, leader), (leader + 1, leader + 1), (leader, leader + 2)] {
            let mut other = cluster.client(killer % 3)?;
            for among_writes in [false, true] {
                let idle = other.call(&["FUNCTION", "KILL"]);
                ensure!(matches!(&idle, Err(CallError::Refused(text)) if text.starts_with("NOTBUSY ")));
                let mut client = begin_endless(cluster, caller % 3, among_writes)?;
                ensure!(other.call(&["SCRIPT", "KILL"]).is_err(), "it is no script");
                // Nothing runs between the function's trial run and the run with the full budget.
                until(WITHIN, "an acknowledged kill", || {
                    other.call(&["FUNCTION", "KILL"]).is_ok_and(|reply| reply.as_str() == Some("OK"))
                })?;
                if among_writes {
                    ensure!(client.read()?.as_str() == Some("OK"));
                }
                let reply = client.read()?;
                ensure!(killed(&reply), "{reply:?}");
                ensure!(!among_writes || client.read()? == Value::Integer(2));
            }
        }
        Ok(())
    });
}

#[test]
fn every_node_reports_a_function_and_its_status_while_a_write_waits_for_it() {
    Setup::new(3).run(|cluster| {
        let leader = with_endless_scripts(cluster)?;
        let mut clients = (0..3).map(|node| cluster.client(node)).collect::<Result<Vec<_>>>()?;
        let mut writer = cluster.client(leader)?;
        let mut caller = begin_endless(cluster, leader, false)?;
        let has_run = |client: &mut Client, ms| function_ms(client).is_ok_and(|running| running >= Some(ms));
        until(WITHIN, "the run with the full budget", || has_run(&mut writer, 500))?;
        writer.send(&["SET", "k", "1"])?;
        let address = cluster.nodes()[leader].listen().to_string();
        for (node, client) in clients.iter_mut().enumerate() {
            until(WITHIN, "a function that runs on", || has_run(client, 1000))?;
            ensure!(cluster.status(node)?.node(&address).is_some_and(|(_, up)| up), "node {node}");
        }
        until(WITHIN, "an acknowledged kill", || clients[0].call(&["FUNCTION", "KILL"]).is_ok())?;
        ensure!(killed(&caller.read()?) && writer.read()?.as_str() == Some("OK"));
        Ok(())
    });
}

#[test]
fn a_deposed_leader_with_a_running_function_reports_no_stale_libraries() {
    Setup::new(3).run(|cluster| {
        let leader = with_endless_scripts(cluster)?;
        let mut asker = cluster.client(leader)?;
        let _caller = begin_endless(cluster, leader, false)?;
        until(WITHIN, "the run with the full budget", || {
            function_ms(&mut asker).is_ok_and(|ms| ms >= Some(500))
        })?;
        cluster.node(leader).pause()?;
        let mut writer = cluster.client((leader + 1) % 3)?;
        let library = "#!lua name=second\nredis.register_function('second', function() end)";
        until(WITHIN, "a second library", || writer.call(&["FUNCTION", "LOAD", "REPLACE", library]).is_ok())?;
        asker.send(&["FUNCTION", "STATS"])?;
        cluster.node(leader).resume()?;
        let stats = asker.read()?;
        let libraries = || stats.as_array()?[3].as_array()?[1].as_array()?[1].as_integer();
        ensure!(libraries() == Some(2), "{stats:?}");
        Ok(())
    });
}

#[test]
fn reports_have_the_figures_from_before_a_long_write() {
    Setup::new(1).metrics().run(|cluster| {
        with_endless_scripts(cluster)?;
        let mut client = cluster.client(0)?;
        client.call(&["CONFIG", "SET", "command-max-work", "1000000000000000"])?;
        client.call(&["SET", "first", "1"])?;
        let keys = || -> Result<serde_json::Value> {
            let (_, said) = crate::consistency::run(cluster, 0, &["status", "--json"])?;
            let status: serde_json::Value = serde_json::from_str(&said)?;
            let shard = status["shards"].as_array().and_then(|shards| shards.last()).context("a shard")?;
            ensure!(!shard["leader"].is_null(), "{said}");
            Ok(shard["keys"].clone())
        };
        ensure!(keys()? == 1);
        client.send(&["EVAL", "redis.call('SET', 'second', 1) while true do end", "0"])?;
        let mut other = cluster.client(0)?;
        until(WITHIN, "the script", || {
            let impatient = Client::connect(cluster.nodes()[0].client_listen(), WITHIN / 30);
            impatient.is_ok_and(|mut client| client.call(&["GET", "first"]).is_err())
        })?;
        ensure!(keys()? == 1);
        ensure!(other.call(&["INFO", "keyspace"])?.as_str().is_some_and(|text| text.contains("db0:keys=1,")));
        ensure!(crate::metrics::ask(cluster, 0, "/metrics")?.body.contains("meridian_keys{"));
        cluster.node(0).kill();
        Ok(())
    });
}

/// The others stand still, so nobody leads.
#[test]
fn a_function_ends_on_a_leader_that_is_cut_off_by_itself_or_by_its_user() {
    Setup::new(3).run(|cluster| {
        with_endless_scripts(cluster)?;
        for (among_writes, by_user) in [(false, true), (false, false), (true, false)] {
            let leader = leader_of_data(cluster)?;
            let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
            let ended = cluster.nodes()[leader].log_of_run()?.matches(ENDED).count();
            let mut client = begin_endless(cluster, leader, among_writes)?;
            others.iter().try_for_each(|other| cluster.node(*other).pause())?;
            if by_user {
                ensure!(cluster.client(leader)?.call(&["FUNCTION", "KILL"])?.as_str() == Some("OK"));
                let reply = client.read()?;
                ensure!(killed(&reply), "{reply:?}");
            } else {
                until(WITHIN, "the end of the function", || {
                    cluster.nodes()[leader].log_of_run().is_ok_and(|log| log.matches(ENDED).count() > ended)
                })?;
                // The next leader would begin it anew, so nobody says that a user has ended it.
                let reply =
                    if among_writes { client.read().and_then(|_| client.read())? } else { client.read()? };
                ensure!(
                    matches!(&reply, Value::Error(text) if text.starts_with("CLUSTERDOWN ")),
                    "{reply:?}"
                );
            }
            others.iter().try_for_each(|other| cluster.node(*other).resume())?;
            cluster.wait_ready()?;
            ensure!(cluster.client(leader)?.call(&["SET", "k", "1"])?.as_str() == Some("OK"));
        }
        Ok(())
    });
}

mod timed {
    use std::time::Duration;

    use meridian_testkit::cpu_time;

    use super::*;

    #[test]
    fn scripts_that_only_read_keep_no_replica_busy_but_the_leader() {
        Setup::timed(3).run(|cluster| {
            let leader = leader_of_data(cluster)?;
            let mut client = cluster.client(leader)?;
            let processes = cluster.process_ids();
            let used = || -> Result<Vec<Duration>> {
                processes.iter().map(|process| cpu_time(std::slice::from_ref(process))).collect()
            };
            let before = used()?;
            for flags in ["", "#!lua flags=no-writes\n"] {
                let script = format!("{flags}for i = 1, 3e7 do end return redis.call('GET', KEYS[1])");
                let name = if flags.is_empty() { "EVAL_RO" } else { "EVAL" };
                for value in ["1", "2", "3"] {
                    client.send(&["SET", "k", value])?;
                    client.send(&[name, &script, "1", "k"])?;
                    client.send(&["SET", "k", "behind"])?;
                    let replies = [client.read()?, client.read()?, client.read()?];
                    ensure!(replies[1].as_str() == Some(value), "{name}: {replies:?}");
                }
            }
            let used: Vec<Duration> =
                used()?.into_iter().zip(before).map(|(now, before)| now - before).collect();
            eprintln!("node {leader} leads, they have used {used:?}");
            let others = (0..3).filter(|node| *node != leader);
            ensure!(
                others.into_iter().all(|other| used[other] * 4 < used[leader]),
                "{used:?}, {leader} leads"
            );
            Ok(())
        });
    }
}
