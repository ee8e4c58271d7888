//! Every report agrees with the figures of an independent client, and the first finding names the cause.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Setup, until, within};
use serde_json::{Value as Json, json};

use super::{findings, finds, report};
use crate::{
    WITHIN,
    databases::{Application, db, http, meridian},
    metrics::values,
    write,
};

pub(super) fn json(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<Json> {
    let address = cluster.nodes()[node].listen().to_string();
    let output = cluster.command(&[arguments, &["--json", "--address", &address]].concat())?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))
}

fn named(list: &Json, name: &str) -> Json {
    list.as_array().and_then(|list| list.iter().find(|one| one["name"] == name)).cloned().unwrap_or_default()
}

pub(super) fn scrape(cluster: &Cluster, node: usize) -> Result<String> {
    Ok(HttpClient::connect(cluster.nodes()[node].metrics_listen(), "", WITHIN)?.get("/metrics")?.body)
}

/// Reads from the management API of a node.
fn reader(cluster: &Cluster, node: usize) -> Result<impl Fn(&str) -> Result<Json> + use<>> {
    let token = meridian(cluster, node, &["admin", "token", "create", "reader", "--role", "view"])?;
    let url = format!("http://{}", cluster.nodes()[node].http_listen());
    Ok(move |path: &str| {
        let (status, body) = http(&url, token.trim(), "GET", path, "")?;
        ensure!(status == 200, "{path}: {status} {body}");
        Ok(body)
    })
}

#[test]
fn a_lost_region_is_one_finding_in_every_report_and_no_size_is_0() {
    Setup::new(3).regions(&["fra", "iad", "sin"]).http().metrics().run(|cluster| {
        db(cluster, &["create", "local", "--home", "sin", "--survive", "zone", "--voters", "1"])?;
        db(cluster, &["create", "shop"])?;
        let mut client = Application::new(cluster, "local")?.client(cluster, 0)?;
        write(&mut client, "key", 50)?;
        let get = reader(cluster, 0)?;
        until(WITHIN, "50 keys", || {
            get("/v1/databases/local").is_ok_and(|local| local["usage"]["keys"] == 50)
        })?;
        // A mute does not cover an outage.
        meridian(cluster, 0, &["mute", "region_down"])?;
        cluster.node(2).kill();

        let lost = finds(cluster, "region_down", "region sin", || Ok(()))?;
        ensure!(client.call(&["GET", "key"]).is_err(), "the client finds the database down");
        let all = report(cluster, &[])?;
        ensure!(findings(&all).len() == 1 && lost["severity"] == "critical", "{all}");
        ensure!(
            lost["title"] == "region sin is down" && lost["databases"] == json!(["default", "local", "shop"]),
            "{lost}"
        );
        for other in [json(cluster, 0, &["status"])?, get("/v1/findings")?] {
            ensure!(findings(&other).len() == 1 && other["findings"][0]["id"] == lost["id"], "{other}");
        }
        for listed in [json(cluster, 0, &["db", "list"])?, get("/v1/databases")?] {
            let local = named(&listed, "local");
            ensure!(local["state"] == "down" && named(&listed, "shop")["state"] == "degraded", "{listed}");
            let usage = &local["usage"];
            ensure!(usage["keys"].is_null() || usage["keys"] == 50 && usage["age_ms"].is_u64(), "{local}");
        }
        until(WITHIN, "an unknown size in top", || {
            json(cluster, 0, &["top"])
                .is_ok_and(|top| named(&top["databases"], "local").get("keys") == Some(&Json::Null))
        })?;
        until(WITHIN, "the metrics", || {
            let text: String = (0..2).filter_map(|node| scrape(cluster, node).ok()).collect();
            values(&text, "meridian_finding", &[]) == [1.0]
                && values(&text, "meridian_finding", &["check=\"region_down\"", "severity=\"critical\""])
                    == [1.0]
                && values(&text, "meridian_database_state", &["database=\"local\"", "state=\"down\""])
                    == [1.0]
        })?;
        let has_event = |text: &str| get("/v1/events").is_ok_and(|events| events.to_string().contains(text));
        until(WITHIN, "the event", || has_event("critical: region sin is down"))?;

        ensure!(has_event(&format!("\"shards\":{}", lost["shards"])), "the event names the finding's shards");

        cluster.node(1).kill();
        let shop = within(WITHIN, "the list without a quorum", || {
            Some(named(&get("/v1/databases").ok()?, "shop"))
                .filter(|shop| shop["usage"]["keys"].is_null() || shop["usage"]["age_ms"].is_u64())
        })?;
        ensure!(shop["usage"]["commands_per_second"].is_null(), "{shop}");
        ensure!(shop["state"] == "down" && has_event("database shop was created"), "{shop}");
        until(WITHIN, "the finding without a quorum", || {
            scrape(cluster, 0).is_ok_and(|text| values(&text, "meridian_finding", &[]).len() == 2)
        })?;
        (1..3).try_for_each(|node| cluster.start_node(node))?;
        until(WITHIN, "the findings' end", || {
            has_event("resolved: region sin is down") && has_event("resolved: region iad is down")
        })?;
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory-samples", "7"])?;
        until(WITHIN, "the setting", || has_event("the cluster was changed: maxmemory-samples is now 7"))
    });
}

#[test]
fn the_total_memory_holds_on_any_number_of_shards() {
    const LIMIT: u64 = 3 << 20;
    const VALUE_BYTES: u64 = 10_000;
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "shop", "--total-memory", "3mb"])?;
        let mut client = Application::new(cluster, "shop")?.client(cluster, 0)?;
        let value = "x".repeat(VALUE_BYTES as usize);
        for spread in ["1", "3", "2"] {
            db(cluster, &["alter", "shop", "--spread", spread])?;
            let mut stored = 0;
            // A shard lowers its limit once it has freed the slots that have left.
            let held = until(WITHIN, "the limit", || {
                drop(client.call(&["FLUSHALL", "SYNC"]));
                stored = (0..800)
                    .filter(|key| client.call(&["SET", &key.to_string(), &value]).is_ok())
                    .count() as u64
                    * VALUE_BYTES;
                (LIMIT * 8 / 10..=LIMIT * 102 / 100).contains(&stored)
            });
            held.with_context(|| format!("{stored} bytes on {spread} shards"))?;
            until(WITHIN, "a report that agrees", || {
                json(cluster, 0, &["db", "show", "shop"]).is_ok_and(|shop| {
                    shop["memory_limit_bytes"] == LIMIT
                        && shop["usage"]["memory_bytes"]
                            .as_u64()
                            .is_some_and(|used| used.abs_diff(stored) < stored / 5)
                })
            })?;
            let info = format!("{:?}", client.call(&["INFO", "memory"])?);
            ensure!(info.contains(&format!("maxmemory:{LIMIT}")), "{info}");
        }
        Ok(())
    });
}

#[test]
fn one_full_shard_of_a_spread_database_is_found_before_a_write_is_refused() {
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "shop", "--total-memory", "4mb", "--spread", "4"])?;
        let mut client = Application::new(cluster, "shop")?.client(cluster, 0)?;
        let value = "x".repeat(97_000);
        (0..10).try_for_each(|key| client.call(&["SET", &format!("{{tag}}{key}"), &value]).map(drop))?;
        let full = finds(cluster, "memory_pressure", "shop", || Ok(()))?;
        ensure!(full["severity"] == "warning" && super::evidence(&full).contains("on one shard"), "{full}");
        Ok(())
    });
}

#[test]
fn a_mute_hides_one_finding_of_one_database_and_outlasts_a_restart() {
    Setup::new(1).run(|cluster| {
        for name in ["one", "two"] {
            db(cluster, &["create", name, "--rpo", "1s"])?;
            finds(cluster, "old_backup", name, || Ok(()))?;
        }
        meridian(cluster, 0, &["mute", "old_backup", "--db", "one", "--for", "1h", "--reason", "a cache"])?;
        cluster.node(0).kill();
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        finds(cluster, "old_backup", "two", || Ok(()))?;
        let all = report(cluster, &[])?;
        ensure!(
            findings(&all).iter().all(|one| one["database"] != "one") && all["muted"][0]["database"] == "one",
            "{all}"
        );
        ensure!(named(&all["databases"], "one")["state"] == "ok", "{all}");
        ensure!(
            meridian(cluster, 0, &["mute"])?.contains("a cache")
                && meridian(cluster, 0, &["events", "--db", "one"])?.contains("is muted until")
        );
        ensure!(meridian(cluster, 0, &["mute", "no_such_check"]).is_err());

        meridian(cluster, 0, &["mute", "old_backup", "--db", "one", "--undo"])?;
        meridian(cluster, 0, &["mute", "old_backup", "--for", "3s"])?;
        ensure!(report(cluster, &[])?["muted"].as_array().map(Vec::len) == Some(2));
        finds(cluster, "old_backup", "one", || Ok(()))?;
        let production = report(cluster, &["--production"])?;
        ensure!(
            findings(&production).iter().any(|one| one["id"] == "not_for_production:backups"),
            "{production}"
        );
        Ok(())
    });
}

#[test]
fn the_errors_of_a_script_name_no_key_and_outlast_a_lost_node() {
    Setup::new(3).run(|cluster| {
        db(cluster, &["create", "shop", "--total-memory", "4mb"])?;
        let mut client = Application::new(cluster, "shop")?.client(cluster, 0)?;
        cluster.node(2).kill();
        let failing = ["secret:key", "OOM"]
            .map(|text| vec!["EVAL", "return redis.error_reply(ARGV[1] .. ' x')", "0", text]);
        finds(cluster, "error_rate", "database shop", || {
            (0..50).try_for_each(|_| Ok(client.pipeline(&failing).map(drop)?))
        })?;
        let all = report(cluster, &[])?.to_string();
        ensure!(
            all.contains("node_down") && !all.contains("secret:key") && !all.contains("memory_pressure"),
            "{all}"
        );
        Ok(())
    });
}

mod timed {
    use std::time::{Duration, Instant};

    use meridian_testkit::SlowSync;

    use super::*;

    fn agrees(report: &str, reported: Option<f64>, measured: f64) -> Result<()> {
        ensure!(
            reported.is_some_and(|reported| (reported / measured - 1.0).abs() <= 0.2),
            "{report}: {reported:?}, the client: {measured}"
        );
        Ok(())
    }

    #[test]
    fn latency_is_the_wait_of_a_client_that_pipelines() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let slow = SlowSync::new(folder.path())?;
        Setup::timed(1).http().metrics().run_unformed(|cluster| {
            cluster.node(0).kill();
            cluster.node(0).set_environment(slow.environment());
            cluster.start_node(0)?;
            cluster.init()?;
            cluster.wait_ready()?;
            db(cluster, &["create", "shop"])?;
            let get = reader(cluster, 0)?;
            let mut client = Application::new(cluster, "shop")?.http(cluster, 0)?;
            let pipeline = json!(vec![["SET", "key", "value"]; 20]).to_string();
            slow.set(Duration::from_millis(60))?;
            let begun = Instant::now();
            let mut pipelines = 0.0;
            while begun.elapsed() < Duration::from_secs(9) {
                ensure!(client.post("/pipeline", &[], &pipeline)?.status == 200);
                pipelines += 1.0;
            }
            let waited_ms = begun.elapsed().as_secs_f64() * 1e3 / pipelines;
            let shop = named(&json(cluster, 0, &["top"])?["databases"], "shop");
            agrees("top", shop["p50_ms"].as_f64(), waited_ms)?;
            agrees("the rate in top", shop["commands_per_second"].as_f64(), 20e3 / waited_ms)?;
            let activity = get("/v1/databases/shop/activity")?;
            let point = activity["points"].as_array().and_then(|points| points.last()).context("no point")?;
            agrees("the chart", point["p50_ms"].as_f64(), waited_ms)?;
            ensure!(point["commands"]["SET"].as_f64() > Some(0.0), "{point}");
            let text = scrape(cluster, 0)?;
            let [sum, count] = ["sum", "count"].map(|part| {
                values(&text, &format!("meridian_command_duration_seconds_{part}"), &["command=\"set\""])
            });
            agrees(
                "the metric",
                sum.first().zip(count.first()).map(|(sum, count)| sum * 1e3 / count),
                waited_ms,
            )?;
            let info = client.post("/", &[], r#"["INFO","commandstats"]"#)?.body;
            let share = info
                .split("cmdstat_set:")
                .nth(1)
                .and_then(|line| line.split("usec_per_call=").nth(1)?.split(',').next()?.parse().ok());
            agrees("commandstats", share, waited_ms * 1e3 / 20.0)?;
            let all = report(cluster, &[])?;
            ensure!(all["findings"][0]["check"] == "slow_disk", "{all}");
            slow.set(Duration::ZERO)
        });
        Ok(())
    }

    #[test]
    fn the_error_rate_is_that_of_a_client() {
        Setup::timed(1).run(|cluster| {
            db(cluster, &["create", "shop"])?;
            let mut client = Application::new(cluster, "shop")?.client(cluster, 0)?;
            let mixed =
                [vec!["SET", "key", "text"], vec!["GET", "key"], vec!["GET", "key"], vec!["LLEN", "key"]];
            let failing = finds(cluster, "error_rate", "database shop", || {
                (0..50).try_for_each(|_| Ok(client.pipeline(&mixed).map(drop)?))
            })?;
            let text = crate::doctor::evidence(&failing);
            ensure!(text.ends_with("WRONGTYPE"), "{text}");
            agrees("the finding", text.split(' ').next().and_then(|percent| percent.parse().ok()), 25.0)
        });
    }
}
