//! `meridian doctor` finds each fault that is injected, and none in a healthy cluster.

mod databases;
mod machines;
mod placement;
mod way;
mod webhook;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Load, LoadOptions, Setup, within};
use serde_json::Value as Json;

use crate::{WITHIN, databases::meridian};

/// The report of `doctor --json`, whose exit code must agree with it.
fn report(cluster: &Cluster, arguments: &[&str]) -> Result<Json> {
    let node = cluster.nodes().iter().find(|node| node.is_running()).context("no node runs")?;
    let output = cluster
        .command(&[&["doctor", "--json", "--address", &node.listen().to_string()], arguments].concat())?;
    let report: Json = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    ensure!(output.status.code() == Some(i32::from(report["healthy"] != true)), "{output:?}");
    Ok(report)
}

fn findings(report: &Json) -> &[Json] {
    report["findings"].as_array().map_or(&[], Vec::as_slice)
}

/// Runs `provoke` until a check has a finding about `subject`, and returns it.
fn finds(
    cluster: &Cluster,
    check: &str,
    subject: &str,
    mut provoke: impl FnMut() -> Result<()>,
) -> Result<Json> {
    let mut last = Json::Null;
    let found = within(WITHIN, check, || {
        let mut look = || {
            provoke()?;
            last = report(cluster, &[])?;
            let is_it = |one: &&Json| {
                one["check"] == check && one["subject"].as_str().is_some_and(|text| text.contains(subject))
            };
            Ok::<_, anyhow::Error>(findings(&last).iter().find(is_it).cloned())
        };
        look().transpose()
    });
    let finding = found.with_context(|| last.to_string())??;
    ensure!(finding["evidence"] != "" && finding["remedy"] != "", "{finding}");
    ensure!(last["healthy"] == false || finding["severity"] == "advice", "{last}");
    Ok(finding)
}

fn evidence(finding: &Json) -> &str {
    finding["evidence"].as_str().unwrap_or_default()
}

/// By itself, because a machine that other tests keep busy has slow disks.
mod timed {
    use super::*;

    #[test]
    fn a_healthy_cluster_under_load_gives_no_finding() {
        Setup::new(3).shards(2).regions(&["a", "b", "c"]).run(|cluster| {
            let load = Load::start(LoadOptions::new(cluster.client_addresses()));
            let begun = std::time::Instant::now();
            while begun.elapsed().as_secs() < 7 {
                load.wait_acknowledged(1000, WITHIN)?;
                let report = report(cluster, &[])?;
                ensure!(findings(&report).is_empty(), "{report}");
            }
            let top: Json = serde_json::from_str(&meridian(cluster, 0, &["top", "--json"])?)?;
            ensure!(top["databases"][0]["writes_per_second"].as_f64() > Some(50.0), "{top}");
            let doctor = cluster.client(1)?.call(&["LATENCY", "DOCTOR"])?;
            ensure!(doctor.as_str().is_some_and(|text| text.starts_with("no findings\n")), "{doctor:?}");
            load.stop().map(drop)
        });
    }
}
