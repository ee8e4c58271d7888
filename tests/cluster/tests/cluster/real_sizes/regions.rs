//! Applications in three regions live through a rolling restart and the loss of their home, and are as fast afterwards.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, External, Setup, client_folder, until};

use crate::{
    WITHIN,
    databases::{Application, db, meridian},
};

const REGIONS: [&str; 3] = ["fra", "iad", "sin"];
const SESSIONS: usize = 100_000;
/// A round trip more would exceed it.
const SLACK_MS: f64 = 45.0;

/// The median latencies of one region's application, in milliseconds.
type Latencies = BTreeMap<String, f64>;

/// Runs an application with each region's variables, at least for as long as `scene` takes.
fn beside(
    cluster: &mut Cluster,
    variables: &[String],
    scene: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<Vec<Latencies>> {
    let folder = tempfile::tempdir()?;
    let stop = folder.path().join("stop");
    let mut applications = Vec::new();
    for (region, variables) in REGIONS.iter().zip(variables) {
        let file = folder.path().join(region);
        fs::write(&file, variables)?;
        let mut command = Command::new("node");
        command.env("NODE_PATH", client_folder()?.join("node/node_modules")).arg("--env-file").arg(file);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/real_sizes/regions.cjs"));
        applications.push(External::start(command.arg(region).arg(&stop))?);
    }
    scene(cluster)?;
    fs::write(stop, "")?;
    applications.into_iter().map(|one| Ok(serde_json::from_str(one.finish(WITHIN * 2)?.trim())?)).collect()
}

fn until_led_from(cluster: &Cluster, asked: usize, is_home: bool) -> Result<()> {
    until(WITHIN, "the leader's region", || {
        meridian(cluster, asked, &["db", "explain", "shop"]).is_ok_and(|text| {
            let row = text.lines().skip_while(|line| !line.starts_with("SHARD")).nth(1).unwrap_or_default();
            row.split_whitespace()
                .nth(2)
                .is_some_and(|place| place.starts_with('(') && place.starts_with("(fra") == is_home)
        })
    })
}

fn fill(cluster: &Cluster) -> Result<()> {
    let mut client = Application::new(cluster, "shop")?.client(cluster, 0)?;
    let session = |number: usize| {
        format!(r#"{{"user":{number},"cart":[{}0]}}"#, r#"{"sku":"SKU-1","quantity":2},"#.repeat(30))
    };
    for first in (0..SESSIONS).step_by(5000) {
        let set = |number| vec!["SET".to_owned(), format!("session:{number}"), session(number)];
        client.pipeline(&(first..first + 5000).map(set).collect::<Vec<_>>())?;
    }
    Ok(())
}

mod timed {
    use super::*;

    #[test]
    fn latencies_return_after_restarts_and_the_loss_of_the_home() {
        let setup = Setup::timed(3).shards(1).regions(&REGIONS).http();
        setup.setting(r#"wan = "fra:iad=90ms,fra:sin=160ms,iad:sin=215ms""#).run(|cluster| {
            meridian(cluster, 0, &["config", "set", "default_home", "fra"])?;
            db(cluster, &["create", "shop"])?;
            fill(cluster)?;
            let mut variables = vec![db(cluster, &["env", "shop"])?];
            for region in &REGIONS[1..] {
                variables.push(db(cluster, &["env", "shop", "--region", region])?);
            }
            let before = beside(cluster, &variables, |_| Ok(()))?;
            beside(cluster, &variables, |cluster| {
                for node in 0..REGIONS.len() {
                    cluster.node(node).stop(WITHIN)?;
                    cluster.start_node(node)?;
                    meridian(cluster, node, &["status", "--strict", "--wait", "1m"])?;
                }
                until_led_from(cluster, 1, true)?;
                cluster.node(0).kill();
                until_led_from(cluster, 1, false)?;
                cluster.start_node(0)?;
                until_led_from(cluster, 1, true)
            })?;
            let after = beside(cluster, &variables, |_| Ok(()))?;
            eprintln!("before: {before:.0?}\nafter: {after:.0?}");
            let is_as_before = |(before, after): (&Latencies, &Latencies)| {
                before.iter().all(|(name, ms)| after[name] <= ms * 1.1 + SLACK_MS)
            };
            ensure!(
                before[0]["session"] < SLACK_MS && before.iter().zip(&after).all(is_as_before),
                "{before:.0?}, then {after:.0?}"
            );
            let explained = db(cluster, &["explain", "shop"])?;
            ensure!(explained.contains("have crossed between regions"), "{explained}");
            Ok(())
        });
    }
}
