//! Usage: a known load is metered through failures, and the history outlives processes, moves and databases.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Addresses, Client, Cluster, Setup, until, within};
use serde_json::Value as Json;

use crate::{
    WITHIN,
    databases::{Application, db, meridian},
    elsewhere::start_proxy,
};

const VALUE_BYTES: usize = 1000;
/// `SET key VALUE` in RESP, and its reply.
const REQUEST_BYTES: u64 = 1031;
const REPLY_BYTES: u64 = 5;
/// The same command between nodes, where it has a binary encoding.
const ENCODED_BYTES: u64 = 1022;

fn usage(cluster: &Cluster, node: usize, flags: &[&str]) -> Result<Json> {
    Ok(serde_json::from_str(&meridian(cluster, node, &[&["usage", "--json"], flags].concat())?)?)
}

fn total(cluster: &Cluster, node: usize, name: &str) -> Result<Json> {
    Ok(usage(cluster, node, &["--db", name])?["total"].take())
}

/// Sends `count` writes, and returns how many were acknowledged.
fn send(client: &mut Client, count: usize) -> Result<u64> {
    // Random values keep their size between regions.
    let set = |_| vec![b"SET".to_vec(), b"key".to_vec(), rand::random::<[u8; VALUE_BYTES]>().to_vec()];
    let replies = client.pipeline(&(0..count).map(set).collect::<Vec<_>>())?;
    Ok(replies.iter().filter(|reply| reply.as_str() == Some("OK")).count() as u64)
}

fn ensure_near(what: &str, metered: &Json, known: u64, share: f64) -> Result<()> {
    let error = metered.as_f64().context("a number")? / known as f64 - 1.0;
    eprintln!("{what}: metered {metered}, known {known}, error {:.3} %", error * 100.0);
    ensure!(error.abs() <= share, "{what}: {metered} instead of {known}");
    Ok(())
}

/// The headers of log entries cross too, and add up to a hundredth.
fn await_region_bytes(cluster: &Cluster, node: usize, name: &str, known: u64) -> Result<()> {
    let is_near =
        |used: Json| ensure_near("bytes between regions", &used["region_bytes"], known, 0.02).is_ok();
    until(WITHIN, "the bytes between regions", || total(cluster, node, name).is_ok_and(is_near))
}

/// The hours add up to the total.
fn check_hours(cluster: &Cluster, node: usize) -> Result<()> {
    let all = usage(cluster, node, &["--interval", "hour"])?;
    let databases = all["databases"].as_array().context("databases")?;
    for field in ["commands", "input_bytes", "output_bytes", "region_bytes"] {
        let hours = databases.iter().flat_map(|database| database["periods"].as_array()).flatten();
        let sum: u64 = hours.filter_map(|hour| hour[field].as_u64()).sum();
        ensure!(all["total"][field] == sum, "{field}: {all}");
    }
    Ok(())
}

#[test]
fn a_known_load_over_three_regions_is_metered_through_a_failover() {
    Setup::new(3).regions(&["a", "b", "c"]).run(|cluster| {
        let names = ["shop", "blog"];
        let mut clients = Vec::new();
        for (database, name) in names.into_iter().enumerate() {
            db(cluster, &["create", name])?;
            let application = Application::new(cluster, name)?;
            for node in 0..3 {
                clients.push((database, node, application.client(cluster, node)?));
            }
        }
        // The acknowledged writes, and their bytes on the way to the leader and to the running followers.
        let mut known = [0, 0];
        let mut crossed = [0, 0];
        let mut run = |cluster: &Cluster, leader: usize, time: Duration| -> Result<()> {
            let followers = cluster.nodes().iter().filter(|node| node.is_running()).count() as u64 - 1;
            let begun = Instant::now();
            while begun.elapsed() < time {
                for (database, node, client) in
                    clients.iter_mut().filter(|(_, node, _)| cluster.nodes()[*node].is_running())
                {
                    let acknowledged = send(client, 10 + 20 * *database)?;
                    known[*database] += acknowledged;
                    let forwarded = if *node == leader { 0 } else { ENCODED_BYTES + REPLY_BYTES };
                    crossed[*database] += acknowledged * (forwarded + followers * ENCODED_BYTES);
                }
            }
            Ok(())
        };
        // The meta leader holds the counts that are not recorded yet, and dies with its clients in mid-load.
        let [victim, leader] = cluster.leaders()?[..] else { anyhow::bail!("one shard and the meta group") };
        run(cluster, leader, Duration::from_secs(8))?;
        cluster.node(victim).kill();
        let other = (victim + 1) % 3;
        let leader = within(WITHIN, "a new leader", || {
            cluster.leaders().ok().map(|all| all[1]).filter(|node| *node != victim)
        })?;
        run(cluster, leader, Duration::from_secs(8))?;

        let has_all = || {
            total(cluster, other, "blog")
                .is_ok_and(|used| used["commands"].as_u64() > Some(known[1] * 995 / 1000))
        };
        until(WITHIN, "the last counts", has_all)?;
        // The victim's return adds the entries that it has missed, some of which are sent more than once.
        names
            .into_iter()
            .zip(crossed)
            .try_for_each(|(name, bytes)| await_region_bytes(cluster, other, name, bytes))?;
        // A stopping process has its counters recorded.
        cluster.start_node(victim)?;
        for node in [other, (victim + 2) % 3] {
            cluster.wait_ready()?;
            cluster.node(node).stop(WITHIN)?;
            cluster.start_node(node)?;
            cluster.wait_ready()?;
        }
        for (database, name) in names.into_iter().enumerate() {
            let used = total(cluster, other, name)?;
            ensure_near("commands", &used["commands"], known[database], 0.01)?;
            ensure_near("bytes in", &used["input_bytes"], known[database] * REQUEST_BYTES, 0.01)?;
            ensure_near("bytes out", &used["output_bytes"], known[database] * REPLY_BYTES, 0.01)?;
            let replicated = 2 * known[database] * VALUE_BYTES as u64;
            ensure!(used["region_bytes"].as_u64() > Some(crossed[database].max(replicated)), "{used}");
            ensure!(
                used["memory_gb_hours"].as_f64() > Some(0.0) && used["storage_gb_hours"].as_f64() > Some(0.0),
                "{used}"
            );
        }
        check_hours(cluster, other)
    });
}

#[test]
fn the_history_outlives_a_move_a_restart_and_the_drop() {
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "shop", "--project", "=cmd|' /c calc'!A1"])?;
        let application = Application::new(cluster, "shop")?;
        let address = Addresses::new()?.take();
        let data = tempfile::tempdir()?;
        let proxy = start_proxy(cluster, address, &data)?;
        let mut far = Client::connect(address, WITHIN)?;
        far.call(&["AUTH", &application.name, &application.password])?;
        let mut near = application.client(cluster, 0)?;
        let mut known = send(&mut far, 300)? + send(&mut near, 200)?;
        until(WITHIN, "the clients and commands of both processes in INFO", || {
            let info = format!("{:?}", far.call(&["INFO", "clients"]));
            known += 1;
            info.contains(r"database_connected_clients:2\r")
                && !info.contains(r"database_commands_processed:0\r")
        })?;
        db(cluster, &["alter", "shop", "--spread", "2"])?;
        known += send(&mut far, 300)?;
        let is_known = |used: Json| used["commands"] == known;
        until(WITHIN, "all commands", || total(cluster, 0, "shop").is_ok_and(is_known))?;
        drop((proxy, near));

        db(cluster, &["drop", "shop", "--yes"])?;
        cluster.node(0).stop(WITHIN)?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        db(cluster, &["create", "shop"])?;
        let mut report = usage(cluster, 0, &["--db", "shop"])?;
        let [new, old] = [0, 1].map(|at| report["databases"][at].take());
        ensure!(old["dropped"] == true && is_known(old["total"].clone()), "{old} instead of {known}");
        ensure!(new["dropped"] == false && new["total"]["commands"] == 0, "{new}");
        let csv = meridian(cluster, 0, &["usage", "--csv"])?;
        ensure!(csv.contains(",'=cmd|' /c calc'!A1,shop,true,"), "{csv}");
        ensure!(usage(cluster, 0, &["--month", "2020-01"])?["databases"] == Json::Array(Vec::new()));
        Ok(())
    });
}

#[test]
fn a_graceful_stop_of_all_nodes_loses_nothing_and_logins_are_free() {
    Setup::new(3).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let application = Application::new(cluster, "shop")?;
        let mut known = 0;
        let commands_of_default = total(cluster, 0, "default")?["commands"].take();
        for node in (0..3).cycle().take(30) {
            known += send(&mut application.client(cluster, node)?, 10)?;
        }
        let ids = cluster.process_ids().into_iter().map(|id| id.to_string());
        ensure!(std::process::Command::new("kill").args(ids).status()?.success());
        (0..3).try_for_each(|node| cluster.node(node).wait_exit(WITHIN).map(drop))?;
        (0..3).try_for_each(|node| cluster.start_node(node))?;
        within(WITHIN, "the meta group", || total(cluster, 0, "shop").ok())?;
        let used = total(cluster, 0, "shop")?;
        let first = total(cluster, 0, "default")?;
        ensure!(used["commands"] == known, "{used} instead of {known}");
        // The probes of the test's start may have been on their way.
        ensure!(
            first["commands"].as_u64() < commands_of_default.as_u64().map(|before| before + 30),
            "{first}"
        );
        cluster.wait_ready()
    });
}

#[test]
fn a_spent_budget_alerts_and_throttles_until_it_is_raised() {
    Setup::new(1).metrics().run(|cluster| {
        meridian(cluster, 0, &["prices", "set", "--million-commands", "10000"])?;
        db(cluster, &["create", "shop", "--budget", "1", "--budget-throttle", "5"])?;
        let mut client = Application::new(cluster, "shop")?.client(cluster, 0)?;
        ensure!(send(&mut client, 150)? == 150);
        until(WITHIN, "the cost", || {
            total(cluster, 0, "shop").is_ok_and(|used| used["cost"].as_f64() >= Some(1.5))
        })?;
        until(WITHIN, "the throttle", || send(&mut client, 20).is_ok_and(|acknowledged| acknowledged <= 6))?;
        let doctor = format!("{:?}", cluster.client(0)?.call(&["LATENCY", "DOCTOR"])?);
        ensure!(doctor.contains("warning: over_budget, database shop"), "{doctor}");
        let mut metrics =
            meridian_testkit::HttpClient::connect(cluster.nodes()[0].metrics_listen(), "", WITHIN)?;
        let metrics = metrics.get("/metrics")?.body;
        ensure!(
            metrics.contains("meridian_budget{database=\"shop\"} 1")
                && metrics.contains("meridian_month_cost{")
        );
        db(cluster, &["alter", "shop", "--budget", "1000000"])?;
        until(WITHIN, "the end of the throttle", || {
            send(&mut client, 50).is_ok_and(|acknowledged| acknowledged == 50)
        })
    });
}
