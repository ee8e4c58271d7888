//! Reads near the client: replicas answer them, and nobody reads anything older than it may.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{CallError, Client, Cluster, HttpClient, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db},
    waiting::leader_of_data,
};

/// What `CLIENT CONSISTENCY GET` says: the level, the age of what was read last in milliseconds, and the token.
fn shown(client: &mut Client) -> Result<(String, i64, String)> {
    let answer = client.call(&["CLIENT", "CONSISTENCY", "GET"])?;
    let Value::Array(fields) = &answer else { anyhow::bail!("{answer:?}") };
    let text = |at: usize| fields.get(at).and_then(Value::as_str).context("a text").map(str::to_owned);
    let Some(Value::Integer(age)) = fields.get(3) else { anyhow::bail!("{answer:?}") };
    Ok((text(1)?, *age, text(5)?))
}

fn read_at(client: &mut Client, level: &[&str]) -> Result<()> {
    let chosen = client.call(&[&["CLIENT", "CONSISTENCY"], level].concat())?;
    ensure!(chosen == Value::Simple("OK".into()), "{level:?}: {chosen:?}");
    Ok(())
}

fn get(client: &mut Client, key: &str) -> Result<Option<String>> {
    Ok(client.call(&["GET", key])?.as_str().map(str::to_owned))
}

/// A key of the first shard, however many there are.
const OF_THE_FIRST_SHARD: &str = "b";

/// Waits until a replica that follows answers reads, and tells its node: one that has just started asks how old it is
/// first. The leader may still change until then.
fn until_replica_answers(cluster: &Cluster) -> Result<usize> {
    let mut answering = None;
    until(WITHIN, "a read that a replica answers", || {
        let read = || {
            let node = (leader_of_data(cluster)? + 1) % 3;
            let mut client = cluster.client(node)?;
            read_at(&mut client, &["EVENTUAL"])?;
            get(&mut client, OF_THE_FIRST_SHARD)?;
            Ok::<_, anyhow::Error>((shown(&mut client)?.1 > 0).then_some(node))
        };
        answering = read().ok().flatten();
        answering.is_some()
    })?;
    answering.context("no replica")
}

#[test]
fn a_session_token_gives_read_your_writes_across_processes() {
    Setup::new(3).shards(2).http().run(|cluster| {
        let mut clients = (0..3).map(|node| cluster.client(node)).collect::<Result<Vec<_>>>()?;
        until_replica_answers(cluster)?;
        let mut token = shown(&mut clients[0])?.2;
        let begun = Instant::now();
        let mut near = 0;
        for round in 0_usize.. {
            // A replica that has let a read wait is passed over for a while, which may outlast the first rounds.
            if round >= 200 && near > 0 {
                break;
            }
            ensure!(round < 200 || begun.elapsed() < WITHIN, "no replica has answered any of {round} reads");
            let client = &mut clients[round % 3];
            read_at(client, &["SESSION", &token])?;
            let key = format!("k{}", round % 5);
            let before = round.checked_sub(5);
            let seen = get(client, &key)?;
            near += usize::from(shown(client)?.1 > 0);
            ensure!(seen == before.map(|before| before.to_string()), "round {round}: {key} is {seen:?}");
            client.call(&["SET", &key, &round.to_string()])?;
            ensure!(get(client, &key)? == Some(round.to_string()), "round {round}: its own write is missing");
            token = shown(client)?.2;
        }
        let refused = clients[0].call(&["CLIENT", "CONSISTENCY", "SESSION", "%%%"]);
        ensure!(matches!(refused, Err(CallError::Refused(_))), "{refused:?}");
        over_http(cluster, &mut clients[0])
    });
}

/// The token of a Redis client counts there too, and the level belongs to the request.
fn over_http(cluster: &Cluster, client: &mut Client) -> Result<()> {
    client.call(&["ACL", "SETUSER", "rest", "on", ">secret", "~*", "+@all"])?;
    let connect =
        |node: usize| HttpClient::connect(cluster.nodes()[node].http_listen(), "cmVzdDpzZWNyZXQ=", WITHIN);
    for node in 0..3 {
        let known = || connect(node).and_then(|mut http| http.post("/", &[], r#"["PING"]"#));
        until(WITHIN, "a user that the process knows", || known().is_ok_and(|reply| reply.status == 200))?;
        for round in 0..20 {
            let value = format!("{node}-{round}");
            client.call(&["SET", "over-http", &value])?;
            let token = shown(client)?.2;
            let headers = [("upstash-sync-token", token.as_str()), ("meridian-consistency", "session")];
            let reply = connect(node)?.post("/", &headers, r#"["GET","over-http"]"#)?;
            ensure!(reply.body == format!(r#"{{"result":"{value}"}}"#), "{reply:?} instead of {value}");
        }
    }
    let wrong = connect(0)?.post("/", &[("meridian-consistency", "strong")], r#"["GET","k"]"#)?;
    ensure!(wrong.status == 400 && wrong.body.contains("bounded=500ms"), "{wrong:?}");
    Ok(())
}

#[test]
fn a_session_continues_when_its_connection_logs_in_again_after_a_reset() {
    Setup::new(3).shards(1).run(|cluster| {
        db(cluster, &["create", "shop", "--reads", "session"])?;
        let shop = Application::new(cluster, "shop")?;
        for node in 0..3 {
            let mut client = shop.client(cluster, node)?;
            for round in (0..30).map(|round| format!("{node}-{round}")) {
                client.call(&["SET", "k", &round])?;
                client.pipeline(&[vec!["RESET"], vec!["AUTH", &shop.name, &shop.password]])?;
                ensure!(get(&mut client, "k")?.as_ref() == Some(&round), "the write {round} is missing");
            }
        }
        Ok(())
    });
}

#[test]
fn without_a_quorum_replicas_still_serve_stale_reads() {
    Setup::timed(3).setting("command_timeout = \"2s\"").run(|cluster| {
        crate::call_until_acknowledged(&mut cluster.client(0)?, &["SET", "k", "v"])?;
        let address = cluster.nodes()[0].listen().to_string();
        let alter = ["db", "alter", "default", "--reads", "bounded=3s", "--address", &address];
        let altered = cluster.command(&alter)?;
        ensure!(altered.status.success(), "{}", String::from_utf8_lossy(&altered.stderr));
        let left = until_replica_answers(cluster)?;
        let mut client = cluster.client(left)?;
        until(WITHIN, "the level of the database", || {
            shown(&mut client).is_ok_and(|(level, ..)| level == "bounded=3000ms")
        })?;
        // The age is 0 if the replica was slow and the leader has answered.
        until(WITHIN, "the write at the replica", || {
            get(&mut client, "k").is_ok_and(|value| value.as_deref() == Some("v"))
                && shown(&mut client).is_ok_and(|(_, age, _)| age > 0)
        })?;
        let (_, age, _) = shown(&mut client)?;
        ensure!((1..=3000).contains(&age), "an age of {age} ms");
        for node in (0..3).filter(|node| *node != left) {
            cluster.node(node).kill();
        }
        until(WITHIN, "a state that is too old", || get(&mut client, "k").is_err())?;
        for level in ["EVENTUAL", "SESSION"] {
            read_at(&mut client, &[level])?;
            ensure!(get(&mut client, "k")?.as_deref() == Some("v"), "{level}");
            ensure!(shown(&mut client)?.1 > 3000, "{level} is as old as it is");
        }
        client.call(&["READWRITE"])?;
        ensure!(get(&mut client, "k").is_err(), "the newest is not to be had");
        Ok(())
    });
}
