//! Clients that speak HTTP, or send their writes again: what they were answered holds through every process.

mod events;
mod retries;

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, HttpClient, HttpReply, Setup, Value, memory, until};

use crate::{WITHIN, waiting::leader_of_data};

/// The user `rest` with the password `secret`, as a token.
const TOKEN: &str = "cmVzdDpzZWNyZXQ=";
const SYNC_TOKEN: &str = "upstash-sync-token";

/// Lets that user in, and waits until every process does.
fn let_in(cluster: &Cluster) -> Result<()> {
    cluster.client(0)?.call(&["ACL", "SETUSER", "rest", "on", ">secret", "~*", "&*", "+@all"])?;
    until(WITHIN, "a user that every process knows", || {
        (0..cluster.len()).all(|node| {
            let answered = connect(cluster, node).and_then(|mut client| client.post("/", &[], r#"["PING"]"#));
            answered.is_ok_and(|reply| reply.status == 200)
        })
    })
}

fn connect(cluster: &Cluster, node: usize) -> Result<HttpClient> {
    HttpClient::connect(cluster.nodes()[node].http_listen(), TOKEN, WITHIN)
}

/// Sends a request to a node under an idempotency key.
fn post_once(cluster: &Cluster, node: usize, path: &str, key: &str, body: &str) -> Result<HttpReply> {
    connect(cluster, node)?.post(path, &[("idempotency-key", key)], body)
}

/// The same over RESP, where the key goes ahead.
fn call_once(client: &mut Client, key: &str, command: &[&str]) -> Result<Value> {
    let calls = [vec!["CLIENT", "IDEMPOTENCY", key], command.to_vec()];
    let mut replies = client.pipeline(&calls)?;
    ensure!(replies[0] == Value::Simple("OK".into()), "CLIENT IDEMPOTENCY: {replies:?}");
    replies.pop().context("two commands have two replies")
}

#[test]
fn a_write_that_is_sent_again_is_answered_again_by_every_process_after_its_leader_died() {
    // With several shards MSET is cut up, and each of them remembers its part.
    Setup::new(3).shards(4).http().run(|cluster| {
        let_in(cluster)?;
        let requests = [
            ("/", "one", r#"["INCR","n"]"#, r#"{"result":1}"#),
            ("/incrby/m/5", "two", "", r#"{"result":5}"#),
            ("/pipeline", "three", r#"[["INCR","p"],["INCR","p"],["GET","n"]]"#, ""),
            ("/multi-exec", "four", r#"[["INCR","{t}a"],["APPEND","{t}b","x"]]"#, ""),
            ("/", "five", r#"["DEL","p","q","r","n","m"]"#, r#"{"result":3}"#),
        ];
        let send = |cluster: &Cluster, node: usize| -> Result<Vec<String>> {
            let answers = requests.iter().map(|(path, key, body, _)| {
                let reply = post_once(cluster, node, path, key, body)?;
                ensure!(reply.status == 200, "{path} {body}: {reply:?}");
                Ok(reply.body)
            });
            answers.collect()
        };
        let first = send(cluster, 0)?;
        for (answer, (.., body, expected)) in first.iter().zip(&requests) {
            ensure!(expected.is_empty() || answer == expected, "{body}: {answer}");
        }
        ensure!(first[2].starts_with(r#"[{"result":1},{"result":2},"#), "{}", first[2]);
        ensure!(first[3] == r#"[{"result":1},{"result":1}]"#, "{}", first[3]);
        let dies = leader_of_data(cluster)?;
        cluster.node(dies).kill();
        for node in (0..3).filter(|node| *node != dies) {
            let mut again = send(cluster, node)?;
            // What only reads is read again.
            ensure!(again[2] == r#"[{"result":1},{"result":2},{"result":null}]"#, "{}", again[2]);
            again[2].clone_from(&first[2]);
            ensure!(again == first, "{again:?} instead of {first:?}");
            let mut client = cluster.client(node)?;
            let same = call_once(&mut client, "one", &["incr", "n"])?;
            ensure!(same == Value::Integer(1), "over RESP: {same:?}");
            let left = client.call(&["EXISTS", "n", "m", "p"])?;
            ensure!(left == Value::Integer(0), "something was executed again: {left:?}");
            let other = post_once(cluster, node, "/", "one", r#"["INCRBY","n","7"]"#)?;
            ensure!(other.status == 422 && other.body.contains("IDEMPOTENCY"), "{other:?}");
        }
        Ok(())
    });
}

#[test]
fn a_scan_of_several_shards_calls_documents_json() {
    Setup::new(1).shards(4).http().run(|cluster| {
        let_in(cluster)?;
        let mut client = connect(cluster, 0)?;
        client.post("/pipeline", &[], r#"[["JSON.SET","document","$","{}"],["SET","text","x"]]"#)?;
        let page = client.post("/", &[], r#"["SCAN",0,"TYPE","json","WITHTYPE"]"#)?.body;
        ensure!(page.contains(r#"["document","json"]"#), "{page}");
        Ok(())
    });
}

#[test]
fn a_key_belongs_to_the_command_behind_it() {
    Setup::new(1).run(|cluster| {
        let mut client = cluster.client(0)?;
        for _ in 0..2 {
            ensure!(call_once(&mut client, "k", &["INCR", "a"])? == Value::Integer(1));
        }
        ensure!(client.call(&["INCR", "a"])? == Value::Integer(2), "the next one has no key");
        for _ in 0..2 {
            let calls = [
                vec!["CLIENT", "IDEMPOTENCY", "t"],
                vec!["MULTI"],
                vec!["INCR", "a"],
                vec!["PING"],
                vec!["EXEC"],
            ];
            let replies = client.pipeline(&calls)?;
            let expected = Value::Array(vec![Value::Integer(3), Value::Simple("PONG".into())]);
            ensure!(replies[4] == expected, "{replies:?}");
        }
        ensure!(client.call(&["GET", "a"])?.as_str() == Some("3"));
        for (command, expected) in [
            (vec!["BLPOP", "l", "1"], "a command that may wait"),
            (vec!["INCR", "other"], "used with another command"),
        ] {
            let refused = call_once(&mut client, "k", &command)?;
            ensure!(matches!(&refused, Value::Error(text) if text.contains(expected)), "{refused:?}");
        }
        let long = "x".repeat(256);
        for key in ["", &long] {
            let refused = client.call(&["CLIENT", "IDEMPOTENCY", key]);
            ensure!(refused.is_err_and(|error| error.to_string().contains("1 to 255 bytes")));
        }
        Ok(())
    });
}

/// Bytes of all files in a folder, and in those inside it.
fn size(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(about) if about.is_dir() => size(&entry.path()),
        about => about.map_or(0, |about| about.len()),
    });
    sizes.sum()
}

#[test]
fn keys_are_known_after_a_snapshot_and_a_power_cut() {
    Setup::new(1).run(|cluster| {
        let mut client = cluster.client(0)?;
        ensure!(call_once(&mut client, "k", &["INCR", "n"])? == Value::Integer(1));
        // A snapshot takes the place of a log of more than 128 MB.
        let large = "x".repeat(30 << 20);
        for _ in 0..6 {
            client.call(&["SET", "large", &large])?;
        }
        let snapshots = cluster.nodes()[0].data().join("snapshots");
        until(WITHIN, "a snapshot", || {
            // The length of a log is looked at when it has so many more entries.
            let entries = (0..256).try_for_each(|_| client.call(&["INCR", "entries"]).map(drop));
            entries.is_ok() && size(&snapshots) > large.len() as u64
        })?;
        client.call(&["DEL", "large"])?;
        cluster.node(0).kill();
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let mut client = cluster.client(0)?;
        ensure!(call_once(&mut client, "k", &["INCR", "n"])? == Value::Integer(1));
        ensure!(client.call(&["GET", "n"])?.as_str() == Some("1"));
        Ok(())
    });
}

#[test]
fn every_answer_to_a_user_says_how_far_it_has_seen_the_data() {
    Setup::new(3).shards(2).http().run(|cluster| {
        let_in(cluster)?;
        let mut client = connect(cluster, 0)?;
        let mut last = String::new();
        let requests = [
            ("/", r#"["SET","a","1"]"#, 200),
            ("/", r#"["SET","a","2"]"#, 200),
            ("/pipeline", r#"[["SET","a","3"],["SET","b","3"]]"#, 200),
            ("/multi-exec", r#"[["SET","a","4"]]"#, 200),
            ("/", r#"["EVAL","return redis.call('SET',KEYS[1],'5')","1","a"]"#, 200),
            ("/", r#"["SET","a"]"#, 400),
            ("/", "no json", 400),
            ("/nonsense", "", 400),
        ];
        for (path, body, status) in requests {
            let reply = client.post(path, &[(SYNC_TOKEN, &last)], body)?;
            let token = reply.header(SYNC_TOKEN).unwrap_or_default();
            let is_text = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            ensure!(reply.status == status && is_text && token.len() <= 256, "{body}: {reply:?}");
            ensure!(!token.is_empty() && token != last, "{body}: {token} after {last}");
            ensure!(reply.header("access-control-expose-headers") == Some(SYNC_TOKEN), "{reply:?}");
            token.clone_into(&mut last);
        }
        // Whatever a client makes of it, and wherever it goes with it.
        for token in [last.as_str(), "", "my-new-sync-token", "%%%", &"A".repeat(4000)] {
            for node in 0..3 {
                let reply = connect(cluster, node)?.post("/get/a", &[(SYNC_TOKEN, token)], "")?;
                ensure!(reply.body == r#"{"result":"5"}"#, "{token}: {reply:?}");
            }
        }
        let refused = HttpClient::connect(cluster.nodes()[0].http_listen(), "wrong", WITHIN)?.post(
            "/",
            &[],
            r#"["PING"]"#,
        )?;
        ensure!(refused.status == 401 && refused.header(SYNC_TOKEN).is_none(), "{refused:?}");
        Ok(())
    });
}

#[test]
fn a_large_reply_is_whole_and_short_connections_leave_nothing() {
    const CONNECTIONS: usize = 5000;
    Setup::new(1).http().run(|cluster| {
        let_in(cluster)?;
        let mut client = connect(cluster, 0)?;
        let value = "é\"x".repeat(1 << 20);
        cluster.client(0)?.call(&["SET", "large", &value])?;
        let reply = client.post("/pipeline", &[], r#"[["GET","large"],["GET","none"]]"#)?;
        let expected = format!(r#"[{{"result":"{}"}},{{"result":null}}]"#, value.replace('"', "\\\""));
        ensure!(reply.status == 200 && reply.body == expected, "{} bytes", reply.body.len());
        let process = cluster.nodes()[0].process_id().context("it runs")?;
        let files = || fs::read_dir(format!("/proc/{process}/fd")).map_or(0, Iterator::count);
        let clients = || -> Result<usize> {
            let list = cluster.client(0)?.call(&["CLIENT", "LIST"])?;
            Ok(list.as_str().unwrap_or_default().lines().count())
        };
        let mut left = Vec::new();
        for _ in 0..3 {
            for _ in 0..CONNECTIONS {
                let reply = connect(cluster, 0)?.post("/", &[], r#"["GET","none"]"#)?;
                ensure!(reply.body == r#"{"result":null}"#, "{reply:?}");
            }
            // One is that of `client`, the other asks.
            until(WITHIN, "the end of all connections", || clients().is_ok_and(|clients| clients == 2))?;
            left.push((files(), memory(process)?));
        }
        let [(files, first), (_, second), (files_after, third)] = left[..] else {
            unreachable!("three rounds")
        };
        // The node's first health check may fall between the counts, and keeps both ends of a connection open.
        ensure!(files_after <= files + 4, "{files} files, then {files_after}");
        // A leak grows in every round, whereas the allocator takes several megabytes from the system only now and then.
        let grown = second.saturating_sub(first).min(third.saturating_sub(second));
        ensure!(grown < CONNECTIONS as u64 * 1000, "{grown} bytes more after {CONNECTIONS} connections");
        Ok(())
    });
}
