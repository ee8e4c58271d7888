//! Whatever a client experiences, the product reports within 20 %: under a random limit and a random fault, the metrics, the
//! findings, the status and a drill are compared with the client's record.
//!
//! `MERIDIAN_SEEDS=0..20` runs more seeds.

mod timed {
    use std::{
        sync::atomic::{AtomicBool, Ordering},
        thread,
        time::{Duration, Instant},
    };

    use anyhow::{Context, Result, ensure};
    use meridian_testkit::{Client, Cluster, Setup, Value, paced, seeds, until};
    use rand::{SeedableRng, rngs::StdRng, seq::IndexedRandom};
    use serde_json::Value as Json;

    use super::super::{
        agreement::{json, scrape},
        findings, finds,
    };
    use crate::{
        WITHIN,
        databases::{Application, db},
        metrics::values,
    };

    /// The flags of a limit that the client runs into, and the check that reports it.
    const LIMITS: [(&[&str], Option<&str>); 4] = [
        (&[], None),
        (&["--commands-per-second", "20"], Some("throttled")),
        (&["--request-size", "1kb"], Some("limit_reached")),
        (&["--memory", "200kb"], Some("memory_pressure")),
    ];
    const FAULTS: [&str; 3] = ["kill-node", "partition", "slow-disk"];
    /// The time of a command outside the server.
    const CLIENT_SECONDS: f64 = 0.0005;
    /// A drill neither sees a shorter pause, nor its start more exactly.
    const DRILL_SECONDS: f64 = 0.15;

    #[derive(Debug, Default)]
    struct Record {
        keys: u32,
        errors: u32,
        /// The waits of the commands that were not refused.
        waited: Duration,
        longest_wait: Duration,
    }

    /// Writes new keys, of which every tenth is large, while `goes_on`. The drill's own traffic has no `APPEND`.
    fn record(client: &mut Client, goes_on: impl Fn() -> bool) -> Result<Record> {
        let mut record = Record::default();
        for number in paced(Duration::from_millis(10)).take_while(|_| goes_on()) {
            let value = "x".repeat(if number % 10 == 0 { 20_000 } else { 10 });
            let begun = Instant::now();
            client.send(&["APPEND", &number.to_string(), &value])?;
            if matches!(client.read()?, Value::Error(_)) {
                record.errors += 1;
            } else {
                record.keys += 1;
                record.waited += begun.elapsed();
            }
            record.longest_wait = record.longest_wait.max(begun.elapsed());
        }
        Ok(record)
    }

    fn agree(reported: f64, seen: f64, margin: f64) -> bool {
        (reported - seen).abs() <= seen / 5.0 + margin
    }

    fn round(cluster: &Cluster, seed: u64) -> Result<()> {
        let random = &mut StdRng::seed_from_u64(seed);
        let (flags, check) = LIMITS[seed as usize % LIMITS.len()];
        let fault = FAULTS.choose(random).context("a fault")?;
        let name = &format!("seed{seed}");
        db(cluster, &[&["create", name, "--spread", "1"], flags].concat())?;
        let shard = || -> Result<Json> {
            let status = json(cluster, 0, &["status"])?;
            let shards = status["shards"].as_array().context("shards")?;
            shards.iter().find(|shard| shard["databases"][0] == **name).cloned().context("its shard")
        };
        until(WITHIN, "a leader", || shard().is_ok_and(|shard| shard["leader"].is_u64()))?;
        let leader = shard()?["leader"].as_u64().context("a leader")?;
        let target = *[leader, leader, leader % 3 + 1].choose(random).context("a node")?;
        let status = cluster.status(0)?;
        let id = |node: usize| status.node(&cluster.nodes()[node].listen().to_string()).map(|(id, _)| id);
        let own = (0..3).find(|node| id(*node) != Some(target)).context("another node")?;
        let mut client = Application::new(cluster, name)?.client(cluster, own)?;
        let waited = |metrics: &str| -> f64 {
            values(metrics, "meridian_command_duration_seconds_sum", &["command=\"append\""]).iter().sum()
        };
        let waited_before = waited(&scrape(cluster, own)?);
        let has_ended = AtomicBool::new(false);
        let (seen, drill) = thread::scope(|scope| {
            let seen = scope.spawn(|| record(&mut client, || !has_ended.load(Ordering::Relaxed)));
            let drill = json(cluster, own, &["drill", fault, &target.to_string(), "--for", "2s"]);
            has_ended.store(true, Ordering::Relaxed);
            (seen.join().expect("it does not panic"), drill)
        });
        let seen = seen?;
        let drill = drill?;
        let case = format!("seed {seed}, {flags:?}, {fault} of node {target}: {seen:?}");
        ensure!((seen.errors > 0) == check.is_some(), "{case}");

        let paused = drill["database_outages_ms"][name].as_f64().unwrap_or(0.0) / 1e3;
        // A client that is mostly refused does not wait for the whole pause.
        ensure!(
            check.is_some() || agree(paused, seen.longest_wait.as_secs_f64(), DRILL_SECONDS),
            "{case}: {drill}"
        );
        ensure!(paused + DRILL_SECONDS >= seen.longest_wait.as_secs_f64() * 0.8, "{case}: {drill}");

        let metrics = scrape(cluster, own)?;
        let errors: f64 =
            values(&metrics, "meridian_errors_total", &[&format!("database=\"{name}\"")]).iter().sum();
        ensure!(errors == f64::from(seen.errors), "{case}: {errors} errors");
        let waited = waited(&metrics) - waited_before;
        let margin = CLIENT_SECONDS * f64::from(seen.keys);
        ensure!(check.is_some() || agree(waited, seen.waited.as_secs_f64(), margin), "{case}: {waited} s");

        ensure!(shard()?["keys"] == seen.keys, "{case}: {}", shard()?);
        let subject = format!("database {name}");
        if let Some(check) = check {
            until(WITHIN, "a critical finding", || {
                finds(cluster, check, &subject, || Ok(()))
                    .is_ok_and(|finding| finding["severity"] == "critical")
            })?;
        }
        let status = json(cluster, own, &["status"])?;
        let is_critical = |one: &Json| one["subject"] == *subject && one["severity"] == "critical";
        ensure!(findings(&status).iter().any(is_critical) == check.is_some(), "{case}: {status}");
        db(cluster, &["drop", name, "--yes"]).map(drop)
    }

    #[test]
    fn the_reports_agree_with_a_recording_client() {
        Setup::timed(3)
            .metrics()
            .setting("drills = true")
            .run(|cluster| seeds().unwrap_or(0..4).try_for_each(|seed| round(cluster, seed)));
    }
}
