//! `meridian doctor` finds each fault that is injected, and none in a healthy cluster.

mod agreement;
mod databases;
mod healthy;
mod locks;
mod machines;
mod placement;
mod rule;
mod way;
pub(crate) mod webhook;

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Load, LoadOptions, Setup, binary, within};
use serde_json::Value as Json;

use crate::{
    WITHIN,
    databases::{Application, db, meridian},
    write,
};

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
pub(crate) fn finds(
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

pub(crate) fn evidence(finding: &Json) -> &str {
    finding["evidence"].as_str().unwrap_or_default()
}

#[test]
fn a_reshard_is_no_outage_and_its_keys_count_once() {
    Setup::new(3).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        write(&mut Application::new(cluster, "shop")?.client(cluster, 0)?, "key", 200)?;
        let address = cluster.nodes()[0].listen().to_string();
        for spread in ["3", "1"] {
            let mut alter = Command::new(binary()?);
            alter.args(["db", "alter", "shop", "--spread", spread, "--address", &address]);
            let mut alter = alter.stdout(Stdio::null()).spawn()?;
            while alter.try_wait()?.is_none() {
                let report = report(cluster, &[])?;
                let is_false =
                    |one: &Json| one["check"] == "shard_down" || one["check"] == "reduced_redundancy";
                ensure!(!findings(&report).iter().any(is_false), "{report}");
            }
            ensure!(alter.wait()?.success());
            let mut top = Json::Null;
            let counted = within(WITHIN / 3, "200 keys", || {
                top = serde_json::from_str(&meridian(cluster, 0, &["top", "--json"]).ok()?).ok()?;
                let shop = top["databases"].as_array()?.iter().find(|one| one["name"] == "shop")?;
                (shop["keys"].as_f64()?.round() == 200.0).then_some(())
            });
            counted.with_context(|| top.to_string())?;
        }
        Ok(())
    });
}

/// By itself, because a machine that other tests keep busy has slow disks.
mod timed {
    use super::*;

    #[test]
    fn a_healthy_cluster_under_load_gives_no_finding() {
        Setup::timed(3).shards(2).regions(&["a", "b", "c"]).run(|cluster| {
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
