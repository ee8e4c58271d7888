//! `meridian drill`: what it breaks is healed, what it measures is true, and it breaks nothing that has not agreed.

use std::{
    process::{Command, Output},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, Process, Setup, binary, until};
use serde_json::Value;

use crate::WITHIN;

/// Runs a drill to its end.
fn drill(address: &str, arguments: &[&str]) -> Result<Output> {
    let mut command = Command::new(binary()?);
    command.args(["drill", "--address", address]).args(arguments);
    Ok(command.env_remove("MERIDIAN_ADDRESS").output()?)
}

/// Runs a drill that has to do as well as a busy machine allows, and answers what it has measured.
fn passes(address: &str, arguments: &[&str]) -> Result<Value> {
    let usual = ["--expect", "rto=20s,rpo=0,stale=0"];
    let expect = if arguments.contains(&usual[0]) { &[][..] } else { &usual };
    let output = drill(address, &[arguments, expect, &["--json"]].concat())?;
    let said = String::from_utf8(output.stdout)?;
    let complaint = String::from_utf8(output.stderr)?;
    eprintln!("{said}{complaint}");
    ensure!(output.status.success(), "{arguments:?}: {said}{complaint}");
    let report: Value = serde_json::from_str(&said)?;
    let count = |name: &str| report[name].as_u64().unwrap_or_default();
    ensure!(count("writes") > 0 && count("reads") > 0, "no traffic: {report}");
    Ok(report)
}

fn first_node(dev: &Dev) -> Result<&str> {
    let mut nodes = dev.greeting().lines().filter(|line| line.trim_start().starts_with("node"));
    nodes.next().and_then(|line| line.split_whitespace().nth(2)).context("no node")
}

#[test]
fn a_cluster_in_one_process_passes_every_drill() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b,c", "--nodes", "4"])?;
    let address = first_node(&dev)?;
    let report = passes(address, &["region-loss", "a", "--for", "1s"])?;
    ensure!(report["nodes"] == serde_json::json!([1, 4]), "{report}");
    passes(address, &["partition", "--for", "1s"])?;
    passes(address, &["kill-node", "3", "--for", "500ms"])?;
    let report = passes(address, &["rolling-restart", "--expect", "rto=20s,rpo=0,errors=0,stale=0"])?;
    ensure!(report["nodes"] == serde_json::json!([1, 2, 3, 4]), "{report}");
    // Somebody has to notice that a leader is gone.
    let output = drill(address, &["kill-leader", "--for", "500ms", "--expect", "rto=1ms"])?;
    let said = String::from_utf8(output.stdout)?;
    let complaint = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(1) && complaint.contains("expected rto=1ms"), "{complaint}");
    ensure!(said.contains("longest write gap"), "{said}");
    // It may be the one that was killed last.
    until(WITHIN, "the first node serves clients", || dev.client().is_ok())?;
    let left = dev.client()?.call(&["DBSIZE"])?;
    ensure!(left.as_integer() == Some(0), "keys are left: {left:?}");
    let log = dev.log_of_run()?;
    ensure!(!log.contains("ERROR") && !log.contains("panicked"), "{log}");
    Ok(())
}

#[test]
fn a_drill_fails_while_another_database_is_down() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b,c"])?;
    dev.ask(&["db", "create", "local", "--home", "c", "--survive", "zone", "--voters", "1"])?;
    dev.ask(&["db", "alter", "local", "--rto", "3s"])?;
    for kind in ["partition", "region-loss"] {
        let output =
            drill(first_node(&dev)?, &[kind, "c", "--force", "--for", "6s", "--expect", "rto=4s", "--json"])?;
        let report: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
        ensure!(
            output.status.code() == Some(1) && report["missed"].to_string().contains("local"),
            "{report}"
        );
        ensure!(report["database_outages_ms"]["local"].as_u64() >= Some(5800), "{report}");
        ensure!(report["missed"].to_string().contains("its --rto is 3s"), "{report}");
    }
    Ok(())
}

mod timed {
    use super::*;

    /// The leader is in `fra`, so the survivors are the two regions that are furthest apart.
    #[test]
    fn writes_resume_across_regions_within_a_second_and_a_half() -> Result<()> {
        let dev = Dev::start(&["--regions", "fra,iad,sin", "--wan"])?;
        let report = passes(first_node(&dev)?, &["kill-leader", "--for", "2s"])?;
        ensure!(report["write_gap_ms"].as_u64().context("the gap")? <= 1500, "{report}");
        Ok(())
    }

    #[test]
    fn a_rolling_restart_holds_nobody_up_for_five_seconds() -> Result<()> {
        let dev = Dev::start(&["--regions", "a,b,c", "--nodes", "4"])?;
        let report =
            passes(first_node(&dev)?, &["rolling-restart", "--expect", "rto=5s,rpo=0,errors=0,stale=0"])?;
        let count = |name: &str| report[name].as_u64().unwrap_or_default();
        ensure!(count("writes") > 20 && count("reads") > 20, "hardly any traffic: {report}");
        Ok(())
    }
}

#[test]
fn a_slow_disk_stalls_writes_on_a_single_node() -> Result<()> {
    let dev = Dev::start(&["--nodes", "1"])?;
    let report = passes(first_node(&dev)?, &["slow-disk", "--for", "1s"])?;
    ensure!(report["write_gap_ms"].as_u64() >= Some(250), "the disk was not slow: {report}");
    Ok(())
}

/// How many replicas have a new write within a moment, besides the leader.
fn followers(client: &mut Client) -> Option<i64> {
    client.call(&["SET", "written", "now"]).ok()?;
    client.call(&["WAIT", "2", "100"]).ok()?.as_integer()
}

#[test]
fn a_drill_that_is_interrupted_or_killed_leaves_nothing_broken() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b,c"])?;
    let folder = tempfile::tempdir()?;
    let mut client = dev.client()?;
    for (lasts, is_killed) in [("10m", false), ("2s", true)] {
        let mut drill = Process::new("a drill".to_owned(), folder.path().join("log"));
        let mut command = Command::new(binary()?);
        command.args(["drill", "partition", "b", "--for", lasts, "--address", first_node(&dev)?]);
        drill.start(&mut command, None)?;
        until(WITHIN, "a replica that does not follow", || followers(&mut client) == Some(1))?;
        if is_killed {
            drill.kill();
        } else {
            let exit = drill.interrupt(WITHIN)?;
            ensure!(exit.code == Some(1) && exit.log.contains("interrupted"), "{exit:?}");
        }
        until(WITHIN, "all replicas to follow", || followers(&mut client) == Some(2))?;
    }
    Ok(())
}

#[test]
fn processes_are_broken_only_if_they_allow_it() {
    Setup::new(3).run(|cluster| {
        let address = cluster.nodes()[0].listen().to_string();
        let output = drill(&address, &["kill-node", "2"])?;
        let complaint = String::from_utf8(output.stderr)?;
        ensure!(
            output.status.code() == Some(1) && complaint.contains("node 2 allows no drills"),
            "{complaint}"
        );
        Ok(())
    });
    Setup::new(3).setting("drills = true").run(|cluster| {
        let address = cluster.nodes()[0].listen().to_string();
        let status = cluster.command(&["status", "--address", &address])?;
        let status = String::from_utf8(status.stdout)?;
        ensure!(status.contains("lets anybody who reaches these nodes stop them: 1 2 3"), "{status}");
        let began = std::time::Instant::now();
        passes(&address, &["kill-leader", "--for", "1s"])?;
        ensure!(began.elapsed() > Duration::from_secs(1), "it was not down for as long as it should");
        passes(&address, &["rolling-restart"])?;
        let output = drill(&address, &["region-loss"])?;
        let complaint = String::from_utf8(output.stderr)?;
        ensure!(complaint.contains("no majority"), "{complaint}");
        Ok(())
    });
}
