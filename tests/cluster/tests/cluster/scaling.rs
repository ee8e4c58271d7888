//! The cluster balances itself by load and memory, and lists many databases in pages.

mod splits;

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, HttpClient, Setup, until};
use serde_json::{Value, json};

use crate::{
    WITHIN,
    databases::{Application, db, meridian},
    read_back,
    slot_moves::work,
    write,
};

/// The user `rest` with the password `secret`, as a token.
const TOKEN: &str = "cmVzdDpzZWNyZXQ=";
const DECISION_WITHIN: Duration = Duration::from_secs(60);

fn scaling(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let seed = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[&["scaling"], arguments, &["--address", &seed]].concat())?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// The decisions with this action and outcome, newest first.
fn decisions(cluster: &Cluster, action: &str, outcome: &str) -> Result<Vec<Value>> {
    let log: Value = serde_json::from_str(&scaling(cluster, &["log", "--json"])?)?;
    let all = log["decisions"].as_array().context("no decisions")?;
    Ok(all.iter().filter(|one| one["action"] == action && one["outcome"] == outcome).cloned().collect())
}

fn until_decided(cluster: &Cluster, action: &str, outcome: &str) -> Result<()> {
    until(DECISION_WITHIN, "a decision", || {
        decisions(cluster, action, outcome).is_ok_and(|found| !found.is_empty())
    })
    .with_context(|| scaling(cluster, &["log"]).unwrap_or_default())
}

/// Runs `scene` while each client checks its own writes. Returns the longest that a client has waited.
fn while_used(clients: Vec<Client>, scene: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let workers = clients.into_iter().enumerate();
        let workers: Vec<_> =
            workers.map(|(at, client)| scope.spawn(move || work(client, &at.to_string(), stop))).collect();
        let played = scene();
        stop.store(true, Ordering::Relaxed);
        let waits = workers.into_iter().map(|worker| worker.join().expect("it does not panic"));
        let longest =
            waits.collect::<Result<Vec<_>>>()?.into_iter().flatten().max().context("no client has worked")?;
        played.map(|()| longest)
    })
}

pub(crate) fn administrator(cluster: &Cluster) -> Result<HttpClient> {
    cluster.client(0)?.call(&["ACL", "SETUSER", "rest", "on", ">secret", "~*", "&*", "+@all"])?;
    HttpClient::connect(cluster.nodes()[0].http_listen(), TOKEN, WITHIN)
}

/// The bytes of data on each node, and its capacity.
pub(crate) fn memory_of_nodes(cluster: &Cluster) -> Result<Vec<[u64; 2]>> {
    let load: Value = serde_json::from_str(&administrator(cluster)?.get("/v1/load")?.body)?;
    let nodes = load["nodes"].as_array().with_context(|| load.to_string())?;
    let figures = |node: &Value| Some([node["data_bytes"].as_u64()?, node["memory_limit_bytes"].as_u64()?]);
    nodes.iter().map(|node| figures(node).with_context(|| node.to_string())).collect()
}

#[test]
fn the_heavy_writer_leaves_its_readers_and_the_log_says_why() {
    const HEAVY: &str =
        "local sum = 0 for i = 1, 300000 do sum = sum + i end return redis.call('INCR', KEYS[1])";
    Setup::new(1).shards(1).replication(1).setting("rebalance_after = \"3s\"").run(|cluster| {
        let cluster = &*cluster;
        let client = |name| {
            db(cluster, &["create", name])?;
            Application::new(cluster, name)
        };
        let reader = client("reader")?;
        let heavy = client("heavy")?;
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let repeat = |mut client: Client, command: &'static [&'static str]| {
                let stop = &stop;
                scope.spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        client.pipeline(&vec![command.to_vec(); 8])?;
                    }
                    anyhow::Ok(())
                })
            };
            let mut clients = vec![repeat(reader.client(cluster, 0)?, &["GET", "key"])];
            for _ in 0..2 {
                clients.push(repeat(heavy.client(cluster, 0)?, &["EVAL", HEAVY, "1", "count"]));
            }
            let decided = until_decided(cluster, "move_database", "done");
            stop.store(true, Ordering::Relaxed);
            clients.into_iter().try_for_each(|client| client.join().expect("it does not panic")).and(decided)
        })?;
        let moved = decisions(cluster, "move_database", "done")?;
        ensure!(moved.len() == 1 && moved[0]["database"] == "heavy", "{moved:?}");
        let log = scaling(cluster, &["log", "--db", "heavy"])?;
        ensure!(
            log.starts_with("mode: on\n")
                && log.contains("heavy: from shard 1 to shard 2")
                && log.contains("% busy"),
            "{log}"
        );
        let audit = std::fs::read_to_string(cluster.nodes()[0].data().join("audit.log"))?;
        ensure!(audit.contains("heavy: from shard 1"), "{audit}");
        Ok(())
    });
}

#[test]
fn a_new_node_reports_maxmemory_and_takes_replicas_once_the_mode_is_not_paused() {
    Setup::new(3).shards(1).http().setting("rebalance_after = \"1s\"").run(|cluster| {
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "32mb"])?;
        let mut applications = Vec::new();
        for name in ["a", "b", "c", "d"] {
            db(cluster, &["create", name, "--spread", "1"])?;
            let application = Application::new(cluster, name)?;
            let mut client = application.client(cluster, 0)?;
            client.call(&["SET", "large", &"x".repeat(3 << 20)])?;
            write(&mut client, "key", 200)?;
            applications.push(application);
        }
        scaling(cluster, &["set", "paused"])?;
        cluster.add_node("local")?;
        let new_node = || memory_of_nodes(cluster).ok()?.get(3).copied();
        until(WITHIN, "an empty node's capacity", || new_node() == Some([0, 32 << 20]))
            .with_context(|| format!("{:?}", memory_of_nodes(cluster)))?;
        let clients =
            applications.iter().map(|application| application.client(cluster, 1)).collect::<Result<_>>()?;
        while_used(clients, || {
            scaling(cluster, &["set", "on"])?;
            until(WITHIN, "its share", || new_node().is_some_and(|[bytes, _]| bytes > 9 << 20))
        })?;
        applications
            .iter()
            .try_for_each(|application| read_back(&mut application.client(cluster, 3)?, "key", 200))
    });
}

#[test]
fn databases_are_listed_in_pages_and_the_mode_is_set_over_http() {
    Setup::new(1).shards(1).replication(1).http().run(|cluster| {
        let mut http = administrator(cluster)?;
        for (name, project) in [("shop", ""), ("blog", ""), ("api", "Web shop"), ("shop-test", "")] {
            let body = json!({"name": name, "project": project});
            let reply = http.post("/v1/databases", &[], &body.to_string())?;
            ensure!(reply.status == 201, "{reply:?}");
        }
        let names = |text: &str| -> Result<Vec<String>> {
            let listed: Vec<Value> = serde_json::from_str(text).context(text.to_owned())?;
            Ok(listed.iter().filter_map(|one| Some(one["name"].as_str()?.to_owned())).collect())
        };
        for (query, arguments, expected) in [
            ("", &[][..], &["default", "shop", "blog", "api", "shop-test"][..]),
            ("?limit=2", &["--count", "2"], &["api", "blog"]),
            ("?limit=2&after=blog", &["--count", "2", "--after", "blog"], &["default", "shop"]),
            ("?limit=9&search=SHOP", &["--count", "9", "--search", "SHOP"], &["api", "shop", "shop-test"]),
        ] {
            ensure!(names(&http.get(&format!("/v1/databases{query}"))?.body)? == expected, "{query}");
            let mut printed = names(&db(cluster, &[&["list", "--json"], arguments].concat())?)?;
            let mut expected = expected.to_vec();
            printed.sort();
            expected.sort_unstable();
            ensure!(printed == expected, "{arguments:?}: {printed:?}");
        }
        let usage: Value = serde_json::from_str(&http.get("/v1/usage?limit=2&after=api")?.body)?;
        let listed = names(&usage["databases"].to_string())?;
        ensure!(listed == ["blog", "default"] && usage["has_more"] == true, "{usage}");
        let seed = cluster.nodes()[0].listen().to_string();
        let csv = cluster.command(&["usage", "--csv", "--count", "2", "--address", &seed])?;
        ensure!(String::from_utf8_lossy(&csv.stderr).contains("`--after blog`"), "{csv:?}");
        ensure!(http.get("/v1/databases?limit=0")?.status == 400);
        let status: Value = serde_json::from_str(&http.get("/v1/cluster?limit=2")?.body)?;
        let shard = status["shards"]
            .as_array()
            .and_then(|shards| shards.iter().find(|shard| shard["id"] == 1))
            .context("no shard")?;
        ensure!(shard["databases"] == json!(["default", "shop"]) && shard["database_count"] == 5, "{shard}");

        ensure!(http.request("PATCH", "/v1/scaling", &[], r#"{"mode":"of"}"#)?.status == 400);
        ensure!(http.request("PATCH", "/v1/scaling", &[], r#"{"mode":"advise"}"#)?.status < 300);
        let report: Value = serde_json::from_str(&http.get("/v1/scaling")?.body)?;
        ensure!(report["mode"] == "advise" && report["decisions"][0]["action"] == "set_mode", "{report}");
        Ok(())
    });
}
