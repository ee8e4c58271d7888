//! The checks of databases, each provoked in a database of its own.

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, until};
use serde_json::Value as Json;

use super::{evidence, findings, finds, report};
use crate::{
    WITHIN,
    databases::{Application, db, meridian},
    metrics::{ask, values},
};

fn tenant(cluster: &Cluster, name: &str, flags: &[&str]) -> Result<Client> {
    db(cluster, &[&["create", name], flags].concat())?;
    Application::new(cluster, name)?.client(cluster, 0)
}

/// Writes 2 MB. Some of the writes may be rejected.
fn fill(client: &mut Client) -> Result<()> {
    let value = "x".repeat(20_000);
    let writes: Vec<Vec<String>> =
        (0..100).map(|key| vec!["SET".into(), key.to_string(), value.clone()]).collect();
    for write in writes.chunks(10) {
        client.pipeline(write)?;
    }
    Ok(())
}

#[test]
fn an_index_that_does_not_fit_shows_in_findings_metrics_and_info() {
    Setup::new(1).metrics().run(|cluster| {
        let mut shop = tenant(cluster, "shop", &["--memory", "2mb"])?;
        // Unique words take far more memory in an index than in their keys.
        for key in 0..200 {
            let words: Vec<String> = (0..600).map(|word| format!("k{key}w{word}")).collect();
            shop.call(&["HSET", &key.to_string(), "text", &words.join(" ")])?;
        }
        shop.call(&["FT.CREATE", "words\x1b", "SCHEMA", "text", "TEXT"])?;
        let paused = finds(cluster, "index_paused", "database shop", || Ok(()))?;
        ensure!(!evidence(&paused).contains('\x1b'), "{paused}");
        let status = meridian(cluster, 0, &["status"])?;
        ensure!(status.contains("a search index of database shop waits for memory"), "{status}");
        let page = ask(cluster, 0, "/metrics")?.body;
        ensure!(values(&page, "meridian_search_indexes_paused", &[]) == [1.0], "{page}");
        let bytes: f64 = values(&page, "meridian_search_memory_bytes", &[]).iter().sum();
        ensure!(bytes > 0.0, "{page}");
        for (mut client, count, bytes) in [(shop, 1, bytes), (cluster.client(0)?, 0, 0.0)] {
            let info = client.call(&["INFO", "search"])?;
            let fields =
                format!("search_number_of_indexes:{count}\r\nsearch_used_memory_indexes:{bytes}\r\n");
            ensure!(info.as_str().is_some_and(|text| text.contains(&fields)), "{info:?}");
        }
        Ok(())
    });
}

#[test]
fn memory_quotas_and_churn_are_found() {
    Setup::new(1).run(|cluster| {
        let mut full = tenant(cluster, "full", &["--memory", "1mb"])?;
        let mut cache = tenant(cluster, "cache", &["--memory", "1mb", "--eviction", "allkeys-lru"])?;
        let mut eager = tenant(cluster, "eager", &["--commands-per-second", "5"])?;
        db(cluster, &["create", "churn"])?;
        let churn = Application::new(cluster, "churn")?;
        for _ in 0..320 {
            churn.client(cluster, 0)?.call(&["GET", "key"])?;
        }
        fill(&mut cache)?;
        finds(cluster, "memory_pressure", "database full", || fill(&mut full))?;
        let burst = vec![vec!["GET", "key"]; 20];
        let throttled =
            finds(cluster, "throttled", "database eager", || Ok(eager.pipeline(&burst).map(drop)?))?;
        ensure!(evidence(&throttled).contains("5 commands per second"), "{throttled}");
        finds(cluster, "connection_churn", "database churn", || Ok(()))?;
        let all = report(cluster, &[])?;
        ensure!(
            findings(&all).iter().all(|one| one["database"] != "cache"),
            "a cache is meant to evict: {all}"
        );
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "1mb"])?;
        finds(cluster, "memory_pressure", "node 1", || Ok(()))?;
        // No shard refuses a read, so only the queue of the transaction can have counted it.
        let mut queuing = cluster.client(0)?;
        until(WITHIN, "a refusal in a transaction", || {
            queuing.pipeline(&[vec!["MULTI"], vec!["GET", "key"], vec!["EXEC"]]).is_ok()
                && report(cluster, &[]).is_ok_and(|all| all.to_string().contains("because of maxmemory"))
        })?;

        let all = report(cluster, &[])?;
        ensure!(findings(&all)[0]["severity"] == "critical", "the worst comes first: {all}");
        let is_misplaced = |one: &Json| one["check"] == "connection_churn" && one["database"] != "churn";
        ensure!(!findings(&all).iter().any(is_misplaced), "{all}");
        let own = format!("{:?}", churn.client(cluster, 0)?.call(&["LATENCY", "DOCTOR"])?);
        ensure!(
            own.contains("connection_churn") && !own.contains("eager") && !own.contains("node 1"),
            "{own}"
        );
        Ok(())
    });
}

#[test]
fn hot_keys_big_keys_and_slow_commands_are_found() {
    Setup::new(1).run(|cluster| {
        let mut client = tenant(cluster, "shop", &[])?;
        client.call(&["SETRANGE", "blob\n", "9000000", "x"])?;
        let big = finds(cluster, "big_key", "database shop", || Ok(()))?;
        ensure!(big["severity"] == "advice" && evidence(&big).ends_with(r#""blob\n""#), "{big}");
        client.call(&["DEL", "blob\n"])?;

        let reads: Vec<Vec<String>> = (0..100)
            .map(|at| vec!["GET".into(), if at % 2 == 0 { "hot".into() } else { at.to_string() }])
            .collect();
        let hammer = || (0..100).try_for_each(|_| Ok(client.pipeline(&reads).map(drop)?));
        let hot = finds(cluster, "hot_key", "database shop", hammer)?;
        ensure!(evidence(&hot).ends_with(r#" % of all: "hot""#), "{hot}");

        let script = "redis.call('SET', KEYS[1], 1) local n = 0 for i = 1, 2e7 do n = n + i end return 1";
        finds(cluster, "slow_commands", "database shop", || {
            // A script that exhausts its budget has occupied the shard as well.
            Ok(client.pipeline(&[vec!["EVAL", script, "1", "key"], vec!["SET", "victim", "1"]]).map(drop)?)
        })?;
        until(WITHIN, "the script at the top of the slow log", || {
            let log = meridian(cluster, 0, &["slowlog", "--db", "shop"]);
            log.is_ok_and(|log| {
                log.lines()
                    .nth(1)
                    .is_some_and(|first| first.contains("node 1") && first.contains("EVAL redis.call"))
            })
        })?;
        until(WITHIN, "the end of the deleted key's finding", || {
            report(cluster, &[]).is_ok_and(|all| findings(&all).iter().all(|one| one["check"] != "big_key"))
        })
    });
}

#[test]
fn an_old_backup_is_found() {
    Setup::new(1).run(|cluster| {
        let folder = tempfile::tempdir()?;
        db(cluster, &["create", "shop", "--rpo", "1s"])?;
        meridian(
            cluster,
            0,
            &["backup", "schedule", &folder.path().display().to_string(), "--archive", "off"],
        )?;
        let mut old = Json::Null;
        until(WITHIN, "a backup that is older than the objective", || {
            old = finds(cluster, "old_backup", "database shop", || Ok(())).unwrap_or_default();
            evidence(&old).contains("its last good backup is")
        })
    });
}
