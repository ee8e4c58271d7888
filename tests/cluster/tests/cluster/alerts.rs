//! The rules of `deploy/alerts.yml`, judged by Prometheus' own tool, and the series that they need from the start.

use std::{fs, io::ErrorKind, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Dev, HttpClient, until};

use crate::{WITHIN, clients::missing, metrics::values};

#[test]
fn every_alert_fires_and_resolves() -> Result<()> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tests = fs::read_to_string(folder.join("alerts.yml"))?;
    for rule in fs::read_to_string(folder.join("../../deploy/alerts.yml"))?.split("- alert: ").skip(1) {
        let name = rule.lines().next().context("a name")?;
        ensure!(tests.contains(&format!("alertname=\"{name}\"")), "{name} has no test");
        ensure!(rule.contains("severity: "), "{name} has no severity");
    }
    match Command::new("promtool").args(["test", "rules", "alerts.yml"]).current_dir(folder).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => missing("promtool"),
        output => {
            let output = output?;
            let said = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(output.status.success(), "{said}");
            Ok(())
        }
    }
}

#[test]
fn series_are_there_before_their_faults_and_waiting_is_no_latency() -> Result<()> {
    let dev = Dev::start(&["--nodes", "1", "--metrics-port", "0"])?;
    let address = dev.said("metrics")?.trim_start_matches("http://").trim_end_matches("/metrics").parse()?;
    let scrape = |name: &str, labels: &[&str]| -> Result<Vec<f64>> {
        Ok(values(&HttpClient::connect(address, "", WITHIN)?.get("/metrics")?.body, name, labels))
    };
    // No client logs in to this database.
    dev.ask(&["db", "create", "shop", "--memory", "1mb"])?;
    let shop = ["database=\"shop\""];
    until(WITHIN, "four counters at 0", || {
        scrape("meridian_errors_total", &shop).is_ok_and(|counts| counts == [0.0; 4])
    })?;
    ensure!(scrape("meridian_memory_limit_bytes", &shop)? == [1_048_576.0]);
    ensure!(scrape("meridian_shard_info", &["shard=\"meta\""])? == [1.0]);

    dev.client()?.call(&["WAIT", "5", "300"])?;
    let wait = ["command=\"wait\""];
    ensure!(scrape("meridian_commands_total", &wait)? == [1.0]);
    ensure!(matches!(scrape("meridian_command_duration_seconds_sum", &wait)?[..], [..0.3]));
    Ok(())
}
