//! A script gets the number of receivers from `PUBLISH`.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, HttpClient, Setup, Value, until};

use super::message;
use crate::{WITHIN, waiting::leader_of_data};

/// Returns 100 times the number of its runs, plus the receivers.
const COUNTS: &str = "local n = redis.call('INCR', KEYS[1]) return 100 * n + redis.call(ARGV[1], ARGV[2], n)";

fn subscribed(cluster: &Cluster, node: usize, call: [&str; 2]) -> Result<Client> {
    let mut client = cluster.client(node)?;
    client.call(&call)?;
    Ok(client)
}

fn calls(lines: &[&[&str]]) -> Vec<Vec<String>> {
    lines.iter().map(|line| line.iter().map(ToString::to_string).collect()).collect()
}

/// The last reply to a pipeline, or the last of that transaction.
fn last(client: &mut Client, lines: &[&[&str]]) -> Result<Value> {
    let reply = client.pipeline(&calls(lines))?.pop().context("a reply")?;
    Ok(reply.as_array().and_then(<[Value]>::last).unwrap_or(&reply).clone())
}

fn in_every_form(cluster: &mut Cluster) -> Result<()> {
    let mut subscriber = subscribed(cluster, 0, ["SUBSCRIBE", "news"])?;
    let others = [(1, ["SUBSCRIBE", "news"]), (2, ["PSUBSCRIBE", "n*"]), (2, ["SSUBSCRIBE", "news"])];
    let _others =
        others.map(|(node, call)| subscribed(cluster, node, call)).into_iter().collect::<Result<Vec<_>>>()?;
    let library = format!("#!lua name=l\nredis.register_function('f', function(KEYS, ARGV) {COUNTS} end)");
    cluster.client(0)?.call(&["FUNCTION", "LOAD", &library])?;
    cluster.client(0)?.call(&["ACL", "SETUSER", "rest", "on", ">secret", "~*", "&*", "+@all"])?;
    let script = ["EVAL", COUNTS, "1", "n", "PUBLISH", "news"];
    let strays = format!("redis.call('MSET', 'a', 1, 'b', 1, 'c', 1) {COUNTS}");
    let mut runs = 0;
    for node in 0..3 {
        let client = &mut cluster.client(node)?;
        let key = format!("key{node}");
        let once = ["CLIENT", "IDEMPOTENCY", &key];
        let forms: [&[&[&str]]; 8] = [
            &[&script],
            &[&["FCALL", "f", "1", "n", "PUBLISH", "news"]],
            &[&["EVAL", &strays, "1", "n", "PUBLISH", "news"]],
            &[&["WATCH", "n"], &["MULTI"], &script, &["EXEC"]],
            &[&["MULTI"], &["PING"], &script, &["EXEC"]],
            &[&["MULTI"], &["MSET", "a", "1", "b", "1"], &script, &["EXEC"]],
            &[&["SET", "a", "1"], &["SET", "b", "1"], &["SET", "c", "1"], &script],
            &[&once, &script, &once, &script],
        ];
        for form in forms {
            runs += 1;
            let reply = last(client, form)?;
            ensure!(reply == Value::Integer(100 * runs + 3), "{form:?} at node {node}: {reply:?}");
        }
        runs += 1;
        let body = serde_json::to_string(&script)?;
        let mut http = HttpClient::connect(cluster.nodes()[node].http_listen(), "cmVzdDpzZWNyZXQ=", WITHIN)?;
        until(WITHIN, "a user that the node knows", || {
            http.post("/", &[], r#"["PING"]"#).is_ok_and(|reply| reply.status == 200)
        })?;
        for _ in 0..2 {
            let reply = http.post("/", &[("idempotency-key", &format!("http{node}"))], &body)?;
            ensure!(reply.body.contains(&(100 * runs + 3).to_string()), "{reply:?}");
        }
        for (command, channel, receivers) in
            [("SPUBLISH", "news", 1), ("PUBLISH", "now", 1), ("PUBLISH", "x", 0)]
        {
            let reply = client.call(&["EVAL", COUNTS, "1", "other", command, channel])?;
            ensure!(reply.as_integer().is_some_and(|sum| sum % 100 == receivers), "{channel}: {reply:?}");
        }
    }
    cluster.client(0)?.call(&["PUBLISH", "news", "end"])?;
    let mut heard = (0..=runs).map(|_| Ok(message(&mut subscriber)?.1)).collect::<Result<Vec<_>>>()?;
    heard.sort_by_key(|payload| payload.parse::<i64>().ok());
    let sent = ["end".to_owned()].into_iter().chain((1..=runs).map(|run| run.to_string()));
    ensure!(heard == sent.collect::<Vec<_>>(), "{heard:?}");
    Ok(())
}

/// The channel is a new one in every run, so only the list of all subscriptions has its count.
fn to_random_channels(cluster: &mut Cluster) -> Result<()> {
    let _subscriber = subscribed(cluster, 1, ["PSUBSCRIBE", "random:*"])?;
    let script = "return redis.call('PUBLISH', 'random:' .. math.random(1e9) .. redis.call('TIME')[2], 1)";
    let reply = cluster.client(0)?.call(&["EVAL", script, "1", "k"])?;
    ensure!(reply == Value::Integer(1), "{reply:?}");
    let names = (0..20_000).map(|number| format!("user:{number}"));
    let mut crowd = cluster.client(1)?;
    crowd.call(&["SUBSCRIBE".to_owned()].into_iter().chain(names).collect::<Vec<_>>())?;
    for _ in 1..20_000 {
        crowd.read()?;
    }
    let known = ["EVAL", COUNTS, "1", "k", "PUBLISH", "user:7"];
    let replies = cluster.client(0)?.pipeline(&calls(&[&["EVAL", script, "1", "k"], &known]))?;
    ensure!(format!("{:?}", replies[0]).contains("its channels change"), "{replies:?}");
    ensure!(replies[1] == Value::Integer(101), "{replies:?}");
    Ok(())
}

#[test]
fn on_one_shard() {
    Setup::new(3).http().run(|cluster| in_every_form(cluster).and_then(|()| to_random_channels(cluster)));
}

#[test]
fn on_several_shards() {
    Setup::new(3).shards(4).http().run(in_every_form);
}

#[test]
fn the_calls_of_a_shared_connection_run_once_and_in_order_through_a_failover() {
    const CALLS: i64 = 200;
    Setup::new(3).run(|cluster| {
        let leader = leader_of_data(cluster)?;
        let _subscriber = subscribed(cluster, (leader + 1) % 3, ["PSUBSCRIBE", "user:*"])?;
        let mut client = cluster.client((leader + 2) % 3)?;
        for call in 1..=CALLS {
            client.send(&["EVAL", COUNTS, "1", "n", "PUBLISH", &format!("user:{call}")])?;
            client.send(&["GET", "n"])?;
            if call == CALLS / 2 {
                cluster.node(leader).kill();
            }
        }
        for call in 1..=CALLS {
            let replies = [client.read()?, client.read()?];
            ensure!(replies[0] == Value::Integer(100 * call + 1), "call {call}: {replies:?}");
            ensure!(replies[1].as_str() == Some(&call.to_string()), "call {call}: {replies:?}");
        }
        Ok(())
    });
}
