//! What a process tells of the clients and commands it has seen.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{CallError, Client, Dev, Value, until, within};

use crate::WITHIN;

fn dev() -> Result<Dev> {
    Dev::start(&["--shards", "2"])
}

fn text(client: &mut Client, call: &[&str]) -> Result<String> {
    Ok(client.call(call)?.as_str().unwrap_or_default().to_owned())
}

/// The calls in the slow log, oldest first.
fn slow(client: &mut Client) -> Result<Vec<String>> {
    let Value::Array(entries) = client.call(&["SLOWLOG", "GET", "-1"])? else {
        anyhow::bail!("SLOWLOG GET answers an array")
    };
    let words = entries.iter().rev().map(|entry| {
        let Value::Array(entry) = entry else { return String::new() };
        let Some(Value::Array(words)) = entry.get(3) else { return String::new() };
        words.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
    });
    Ok(words.collect())
}

#[test]
fn the_slow_log_includes_commands_of_transactions_and_blocked_clients() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut other = dev.client()?;
    for call in [
        &["CONFIG", "SET", "slowlog-log-slower-than", "0"][..],
        &["SLOWLOG", "RESET"],
        &["MULTI"],
        &["Set", "{t}a", "1"],
        &["PING"],
        &["GET", "{t}a"],
        &["EXEC"],
        &["MULTI"],
        &["INCR", "{t}a"],
        &["EXEC"],
    ] {
        client.call(call)?;
    }
    client.send(&["BLPOP", "list", "0"])?;
    until(WITHIN, "a blocked client", || {
        text(&mut other, &["INFO", "clients"]).is_ok_and(|info| info.contains("blocked_clients:1\r"))
    })?;
    other.call(&["CONFIG", "SET", "slowlog-log-slower-than", "-1"])?;
    other.call(&["RPUSH", "list", "x"])?;
    client.read()?;
    let seen = slow(&mut other)?;
    let has = |call: &str| seen.iter().any(|seen| seen == call);
    for call in ["Set {t}a 1", "PING", "GET {t}a", "INCR {t}a"] {
        ensure!(has(call), "{call} is missing: {seen:?}");
    }
    // The wait itself is no work of the server's.
    client.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
    client.call(&["BRPOP", "none", "0.01"])?;
    let seen = slow(&mut other)?;
    ensure!(seen.iter().any(|seen| seen == "BRPOP none 0.01"), "{seen:?}");
    Ok(())
}

#[test]
fn info_counts_the_followers_and_lists_none_of_them() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    client.call(&["SET", "a", "1"])?;
    let line = |info: &str, name: &str| -> Result<String> {
        let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        Ok(line.with_context(|| format!("{name} in {info}"))?.to_owned())
    };
    let info = within(WITHIN, "two that follow", || {
        let info = text(&mut client, &["INFO", "replication"]).ok()?;
        info.contains("connected_slaves:2\r").then_some(info)
    })?;
    ensure!(line(&info, "master_repl_offset")?.parse::<u64>()? > 0, "{info}");
    // Their ports answer as masters too.
    ensure!(!info.contains("slave0"), "{info}");
    let role = client.call(&["ROLE"])?;
    let is_alone =
        matches!(role.as_array(), Some([_, Value::Integer(1..), Value::Array(all)]) if all.is_empty());
    ensure!(is_alone, "{role:?}");
    let memory = text(&mut client, &["INFO", "memory"])?;
    let used: u64 = line(&memory, "used_memory")?.parse()?;
    ensure!(used > 0 && used <= line(&memory, "used_memory_peak")?.parse()?, "{memory}");
    Ok(())
}

#[test]
fn info_counts_values_that_are_freed_in_the_background() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    // A script's trial would free a set of its own.
    let members: Vec<String> = (1..=5000).map(|member: u32| member.to_string()).collect();
    client
        .call(&["SADD", "large"].into_iter().chain(members.iter().map(String::as_str)).collect::<Vec<_>>())?;
    client.call(&["SET", "small", "v"])?;
    client.call(&["UNLINK", "large", "small"])?;
    let memory = within(WITHIN, "nothing to free", || {
        let memory = text(&mut client, &["INFO", "memory"]).ok()?;
        memory.contains("\r\nlazyfree_pending_objects:0\r").then_some(memory)
    })?;
    ensure!(memory.contains("\r\nlazyfreed_objects:1\r"), "{memory}");
    Ok(())
}

#[test]
fn info_reports_avg_ttl_over_all_shards() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    client.call(&["SET", "stays", "v"])?;
    ensure!(text(&mut client, &["INFO", "keyspace"])?.contains("db0:keys=1,expires=0,avg_ttl=0,"));
    // Slots 3300 and 15495: one in each shard.
    client.call(&["SET", "b", "v", "PX", "1000000"])?;
    client.call(&["SET", "a", "v", "PX", "3000000"])?;
    let info = text(&mut client, &["INFO", "keyspace"])?;
    let average = info.split_once("db0:keys=3,expires=2,avg_ttl=").and_then(|(_, rest)| rest.split_once(','));
    let average: u64 = average.with_context(|| info.clone())?.0.parse()?;
    ensure!((1_900_000..=2_000_000).contains(&average), "{info}");
    Ok(())
}

/// The fields of a map that came as an array.
fn fields(reply: &Value) -> Vec<(&str, &Value)> {
    let Value::Array(parts) = reply else { return Vec::new() };
    let pairs = parts.as_chunks::<2>().0.iter().map(|pair| (pair[0].as_str().unwrap_or_default(), &pair[1]));
    pairs.collect()
}

#[test]
fn memory_stats_are_broken_down_by_database_and_use() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    client.call(&["SET", "a", "1"])?;
    client.call(&["SET", "b", "1", "EX", "100"])?;
    // A slow node is represented by its last report.
    let mut reply = Value::Null;
    until(WITHIN, "both keys", || {
        reply = client.call(&["MEMORY", "STATS"]).unwrap_or(Value::Null);
        fields(&reply).contains(&("keys.count", &Value::Integer(2)))
    })?;
    let stats = fields(&reply);
    let number = |fields: &[(&str, &Value)], name: &str| match fields.iter().find(|field| field.0 == name) {
        Some((_, Value::Integer(number))) => Ok(*number),
        _ => Err(anyhow::anyhow!("{name} is missing: {reply:?}")),
    };
    let databases: Vec<_> = stats.iter().filter(|field| field.0.starts_with("db.0")).collect();
    ensure!(databases.len() == 1, "{reply:?}");
    let own = fields(databases[0].1);
    let tables = number(&own, "overhead.hashtable.main")?;
    ensure!(tables > 0 && number(&own, "overhead.hashtable.expires")? > 0, "{reply:?}");
    ensure!(tables == number(&stats, "overhead.db.hashtable.lut")?, "{reply:?}");
    let parts = number(&stats, "overhead.total")? + number(&stats, "dataset.bytes")?;
    ensure!(parts == number(&stats, "total.allocated")?, "{reply:?}");
    Ok(())
}

#[test]
fn monitor_shows_commands_called_by_scripts() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut monitor = dev.client()?;
    monitor.call(&["MONITOR"])?;
    let script = "redis.call('SET', KEYS[1], 'v') return redis.call('GET', KEYS[1])";
    client.call(&["EVAL", script, "1", "k"])?;
    client.call(&["MULTI"])?;
    client.call(&["EVAL_RO", "return redis.call('GET', KEYS[1])", "1", "k"])?;
    client.call(&["EXEC"])?;
    let mut shown = 0;
    let mut called = Vec::new();
    while called.len() < 3 {
        let line = monitor.read()?;
        let line = line.as_str().unwrap_or_default();
        shown += usize::from(line.contains("] \"EVAL"));
        called.extend(line.split_once(" [0 lua] ").map(|(_, call)| (shown, call.to_owned())));
    }
    let expected = [(1, r#""SET" "k" "v""#), (1, r#""GET" "k""#), (2, r#""GET" "k""#)];
    ensure!(called == expected.map(|(shown, call)| (shown, call.to_owned())), "{called:?}");
    Ok(())
}

#[test]
fn errors_that_scripts_catch_are_counted_once() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    client.call(&["SET", "k", "text"])?;
    client.call(&["CONFIG", "RESETSTAT"])?;
    let caught = "redis.pcall('INCR', KEYS[1]) redis.pcall('LPOP', KEYS[1]) return 1";
    client.call(&["EVAL", caught, "1", "k"])?;
    for call in
        ["redis.call('LPOP', KEYS[1])", "return redis.pcall('LPOP', KEYS[1])", "return redis.pcall('NOPE')"]
    {
        ensure!(client.call(&["EVAL", call, "1", "k"]).is_err(), "{call}");
    }
    let info = text(&mut client, &["INFO", "errorstats"])?;
    ensure!(
        info.contains("errorstat_ERR:count=2\r") && info.contains("errorstat_WRONGTYPE:count=3\r"),
        "{info}"
    );
    Ok(())
}

#[test]
fn a_monitor_may_not_use_the_data() -> Result<()> {
    let dev = dev()?;
    let mut monitor = dev.client()?;
    monitor.call(&["MONITOR"])?;
    for call in [&["GET", "k"][..], &["SET", "k", "v"], &["EVAL", "return 1", "0"], &["PUBLISH", "c", "m"]] {
        match monitor.call(call) {
            Err(CallError::Refused(error)) if error == "ERR Replica can't interact with the keyspace" => {}
            other => anyhow::bail!("{call:?}: {other:?}"),
        }
    }
    monitor.call(&["RESET"])?;
    ensure!(monitor.call(&["GET", "k"])? == Value::Null);
    Ok(())
}

#[test]
fn a_monitor_sees_a_transaction_when_it_is_executed() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut monitor = dev.client()?;
    monitor.call(&["MONITOR"])?;
    for call in
        [&["MULTI"][..], &["SET", "{t}a", "1"], &["SELECT", "3"], &["SET", "{t}b", "2"], &["EXEC"], &["PING"]]
    {
        client.call(call)?;
    }
    let mut shown = Vec::new();
    while shown.last().is_none_or(|line: &String| !line.ends_with("\"PING\"")) {
        let line = monitor.read()?;
        let line = line.as_str().unwrap_or_default().to_owned();
        shown.push(line);
    }
    let calls: Vec<String> = shown
        .iter()
        .filter_map(|line| {
            let (head, call) = line.split_once("] ")?;
            let db_index = head.split_once('[')?.1.split(' ').next()?;
            Some(format!("{db_index} {call}"))
        })
        .collect();
    ensure!(
        calls
            == [
                r#"0 "MULTI""#,
                r#"0 "SET" "{t}a" "1""#,
                r#"3 "SELECT" "3""#,
                r#"3 "SET" "{t}b" "2""#,
                r#"0 "EXEC""#,
                r#"3 "PING""#
            ],
        "{calls:?}"
    );
    Ok(())
}

#[test]
fn the_list_of_clients_counts_watched_keys_and_old_ones_are_killed_by_age() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut other = dev.client()?;
    client.call(&["WATCH", "{t}a", "{t}b"])?;
    ensure!(text(&mut client, &["CLIENT", "INFO"])?.contains(" watch=2 "));
    client.call(&["UNWATCH"])?;
    ensure!(text(&mut client, &["CLIENT", "INFO"])?.contains(" watch=0 "));
    for (age, refused) in
        [("x", "ERR maxage is not an integer or out of range"), ("0", "ERR maxage should be greater than 0")]
    {
        let answer = other.call(&["CLIENT", "KILL", "MAXAGE", age]);
        ensure!(answer.as_ref().is_err_and(|error| error.to_string() == refused), "{answer:?}");
    }
    ensure!(other.call(&["CLIENT", "KILL", "MAXAGE", "100000"])? == Value::Integer(0));
    until(WITHIN, "a client to be a second old", || {
        other.call(&["CLIENT", "KILL", "MAXAGE", "1"]).is_ok_and(|killed| killed == Value::Integer(1))
    })?;
    client.wait_closed()?;
    Ok(())
}

#[test]
fn a_pause_of_writes_holds_transactions_that_write_and_no_others() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut other = dev.client()?;
    client.call(&["SET", "a", "1"])?;
    other.call(&["CLIENT", "PAUSE", "600000", "WRITE"])?;
    for call in [&["MULTI"][..], &["GET", "a"]] {
        client.call(call)?;
    }
    ensure!(
        client.call(&["EXEC"])? == Value::Array(vec![Value::Bulk("1".into())]),
        "a transaction that reads"
    );
    for call in [&["MULTI"][..], &["GET", "a"], &["INCR", "a"]] {
        client.call(call)?;
    }
    client.send(&["EXEC"])?;
    until(WITHIN, "a client that is held", || {
        text(&mut other, &["INFO", "clients"]).is_ok_and(|info| info.contains("blocked_clients:1\r"))
    })?;
    ensure!(other.call(&["GET", "a"])? == Value::Bulk("1".into()), "nothing is executed yet");
    other.call(&["CLIENT", "UNPAUSE"])?;
    ensure!(client.read()? == Value::Array(vec![Value::Bulk("1".into()), Value::Integer(2)]));
    Ok(())
}

/// EVAL shows what its script says of itself; a shard is asked about scripts and functions that are called by a name.
#[test]
fn a_pause_of_writes_lets_scripts_through_that_do_not_write() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut other = dev.client()?;
    let library = "#!lua name=l\nredis.register_function('writes', function() return 1 end) \
                   redis.register_function{function_name='reads', callback=function() return 2 end, \
                   flags={'no-writes'}}";
    client.call(&["FUNCTION", "LOAD", library])?;
    let reading = "#!lua flags=no-writes\nreturn 3";
    let Value::Bulk(sha) = client.call(&["SCRIPT", "LOAD", reading])? else { anyhow::bail!("no SHA-1") };
    let sha = std::str::from_utf8(&sha)?;
    other.call(&["CLIENT", "PAUSE", "600000", "WRITE"])?;
    for (call, reply) in [
        (&["EVAL", reading, "0"][..], 3),
        (&["EVALSHA", sha, "0"], 3),
        (&["FCALL", "reads", "0"], 2),
        (&["EVAL_RO", "return 4", "0"], 4),
    ] {
        ensure!(client.call(call)? == Value::Integer(reply), "{call:?}");
    }
    ensure!(matches!(client.call(&["SCRIPT", "LOAD", "return 6"])?, Value::Bulk(_)), "a script is no write");
    for call in [&["MULTI"][..], &["EVALSHA", sha, "0"], &["FCALL", "reads", "0"]] {
        client.call(call)?;
    }
    ensure!(client.call(&["EXEC"])? == Value::Array(vec![Value::Integer(3), Value::Integer(2)]));
    ensure!(text(&mut other, &["INFO", "clients"])?.contains("blocked_clients:0\r"), "nobody is held");
    let mut held = Vec::new();
    for call in [
        &["EVAL", "return 5", "0"][..],
        &["EVALSHA", "0000000000000000000000000000000000000000", "0"],
        &["FCALL", "writes", "0"],
        &["FCALL", "unknown", "0"],
    ] {
        let mut client = dev.client()?;
        client.send(call)?;
        held.push(client);
    }
    until(WITHIN, "clients that are held", || {
        text(&mut other, &["INFO", "clients"]).is_ok_and(|info| info.contains("blocked_clients:4\r"))
    })?;
    other.call(&["CLIENT", "UNPAUSE"])?;
    let replies = held.iter_mut().map(|client| client.read()).collect::<Result<Vec<Value>, _>>()?;
    ensure!(replies[0] == Value::Integer(5) && replies[2] == Value::Integer(1), "{replies:?}");
    Ok(())
}

#[test]
fn keys_that_are_looked_for_watched_and_waited_for_are_counted() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut other = dev.client()?;
    client.call(&["SET", "a", "1"])?;
    client.call(&["CONFIG", "RESETSTAT"])?;
    for key in ["a", "a", "none"] {
        client.call(&["GET", key])?;
    }
    // A node that is slow to tell is left out.
    let mut told = |section: &str, fields: &[&str]| {
        let what = format!("INFO {section} with {fields:?}");
        until(WITHIN, &what, || {
            text(&mut other, &["INFO", section])
                .is_ok_and(|info| fields.iter().all(|field| info.contains(&format!("{field}\r"))))
        })
    };
    told("stats", &["keyspace_hits:2", "keyspace_misses:1"])?;
    told("persistence", &["rdb_changes_since_last_save:1"])?;
    client.call(&["WATCH", "{t}a", "{t}b", "{t}a"])?;
    other.call(&["WATCH", "{t}a"])?;
    let clients = text(&mut other, &["INFO", "clients"])?;
    ensure!(
        clients.contains("watching_clients:2\r") && clients.contains("total_watched_keys:2\r"),
        "{clients}"
    );
    client.send(&["BLPOP", "{t}x", "{t}y", "0"])?;
    until(WITHIN, "two keys that a client waits for", || {
        text(&mut other, &["INFO", "clients"]).is_ok_and(|info| info.contains("total_blocking_keys:2\r"))
    })?;
    other.call(&["RPUSH", "{t}y", "1"])?;
    client.read()?;
    ensure!(text(&mut other, &["INFO", "clients"])?.contains("total_blocking_keys:0\r"));
    Ok(())
}

#[test]
fn client_unblock_returns_after_the_blocked_command_is_finished_and_counted() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut other = dev.client()?;
    let Value::Integer(id) = client.call(&["CLIENT", "ID"])? else {
        anyhow::bail!("CLIENT ID answers a number")
    };
    let number = id.to_string();
    let id = number.as_str();
    ensure!(other.call(&["CLIENT", "UNBLOCK", id])? == Value::Integer(0), "it does not wait");
    for reason in ["TIMEOUT", "ERROR"] {
        other.call(&["CONFIG", "RESETSTAT"])?;
        client.send(&["BLPOP", "list", "0"])?;
        until(WITHIN, "a blocked client", || {
            text(&mut other, &["INFO", "clients"]).is_ok_and(|info| info.contains("blocked_clients:1\r"))
        })?;
        ensure!(other.call(&["CLIENT", "UNBLOCK", id, reason])? == Value::Integer(1), "{reason}");
        let counted = text(&mut other, &["INFO", "commandstats"])?;
        ensure!(counted.contains("cmdstat_blpop:calls=1,"), "{reason}: {counted}");
        ensure!(text(&mut other, &["INFO", "clients"])?.contains("blocked_clients:0\r"));
        ensure!(other.call(&["CLIENT", "UNBLOCK", id])? == Value::Integer(0), "it waits no more");
        let reply = client.read()?;
        let error = matches!(&reply, Value::Error(text) if text.starts_with("UNBLOCKED "));
        ensure!(error == (reason == "ERROR") && (error || reply == Value::Null), "{reason}: {reply:?}");
    }
    Ok(())
}

#[test]
fn info_counts_commands_called_by_scripts_and_cached_scripts() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    client.call(&["CONFIG", "RESETSTAT"])?;
    client.call(&["SCRIPT", "LOAD", "return 1"])?;
    client.call(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=l\nredis.register_function('f', function() return 2 end)",
    ])?;
    for script in ["return redis.call('INCR', KEYS[1])", "return redis.pcall('LPUSH', KEYS[1], 'x')"] {
        client.send(&["EVAL", script, "1", "counter"])?;
        client.read()?;
    }
    let stats = text(&mut client, &["INFO", "commandstats"])?;
    for (name, calls, failed) in [("eval", 2, 1), ("incr", 1, 0), ("lpush", 1, 1)] {
        let line = stats.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:calls={calls},")));
        ensure!(
            line.is_some_and(|line| line.ends_with(&format!("failed_calls={failed}"))),
            "{name}: {stats}"
        );
    }
    let memory = text(&mut client, &["INFO", "memory"])?;
    for line in ["number_of_cached_scripts:3", "number_of_libraries:1", "number_of_functions:1"] {
        ensure!(memory.lines().any(|found| found == line), "{line}: {memory}");
    }
    client.call(&["CONFIG", "RESETSTAT"])?;
    ensure!(!text(&mut client, &["INFO", "commandstats"])?.contains("cmdstat_incr"), "counted from anew");
    Ok(())
}

#[test]
fn waiting_for_replicas_can_be_ended() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    let mut other = dev.client()?;
    let Value::Integer(id) = client.call(&["CLIENT", "ID"])? else {
        anyhow::bail!("CLIENT ID answers a number")
    };
    let id = id.to_string();
    client.call(&["SET", "key", "value"])?;
    // The reply to SET has waited for one follower only.
    ensure!(client.call(&["WAIT", "2", "0"])? == Value::Integer(2), "both followers get it");
    for (wait, have_it) in [
        (&["WAIT", "9", "0"][..], Value::Integer(2)),
        (&["WAITAOF", "0", "9", "0"], Value::Array(vec![Value::Integer(1), Value::Integer(2)])),
    ] {
        for reason in ["TIMEOUT", "ERROR"] {
            client.send(wait)?;
            until(WITHIN, "a blocked client", || {
                text(&mut other, &["INFO", "clients"]).is_ok_and(|info| info.contains("blocked_clients:1\r"))
            })?;
            ensure!(
                other.call(&["CLIENT", "UNBLOCK", &id, reason])? == Value::Integer(1),
                "{wait:?} {reason}"
            );
            let reply = client.read()?;
            if reason == "ERROR" {
                ensure!(matches!(&reply, Value::Error(text) if text.starts_with("UNBLOCKED ")), "{reply:?}");
            } else {
                ensure!(reply == have_it, "{wait:?}: {reply:?}");
            }
        }
    }
    Ok(())
}

#[test]
fn debug_object_reports_the_encoding() -> Result<()> {
    let dev = dev()?;
    let mut client = dev.client()?;
    client.call(&["SELECT", "3"])?;
    client.call(&["SET", "key", "12"])?;
    let line = client.call(&["DEBUG", "OBJECT", "key"])?;
    let line = line.as_str().context("a line")?;
    // A length and two digits.
    ensure!(line.starts_with("Value at:0x0 refcount:1 encoding:int serializedlength:3 "), "{line}");
    let absent = client.call(&["DEBUG", "OBJECT", "absent"]);
    ensure!(matches!(&absent, Err(CallError::Refused(text)) if text == "ERR no such key"), "{absent:?}");
    Ok(())
}

#[test]
fn the_query_buffer_of_an_idle_client_shrinks() -> Result<()> {
    let dev = dev()?;
    let mut idle = dev.client()?;
    let mut asking = dev.client()?;
    idle.call(&["CLIENT", "SETNAME", "idle"])?;
    for length in [1, 5_000, 500_000] {
        let value = "x".repeat(length);
        ensure!(text(&mut idle, &["ECHO", &value])? == value, "{length} bytes have changed");
        until(WITHIN, "a small buffer", || {
            let list = text(&mut asking, &["CLIENT", "LIST"]).unwrap_or_default();
            let mut fields =
                list.lines().filter(|line| line.contains(" name=idle ")).flat_map(str::split_whitespace);
            let free = fields.find_map(|field| field.strip_prefix("qbuf-free=")?.parse::<usize>().ok());
            free.is_some_and(|free| free <= 1024)
        })?;
    }
    Ok(())
}
