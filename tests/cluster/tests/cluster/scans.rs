//! A scan whose shards get other leaders on the way, while data changes.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Setup, Value};

const KEYS: usize = 5000;
/// Steps of the scan between two changes of leaders.
const STEPS: usize = 10;

/// One step of a scan: where to go on, and what it found.
fn step(client: &mut Client, scan: &[&str], cursor: &str) -> Result<(String, Vec<String>)> {
    let call = [scan, &[cursor, "COUNT", "100"]].concat();
    let Value::Array(parts) = client.call(&call)? else { anyhow::bail!("no array") };
    let [next, Value::Array(found)] = &parts[..] else { anyhow::bail!("{parts:?}") };
    let texts = found.iter().filter_map(Value::as_str).map(str::to_owned);
    Ok((next.as_str().context("no cursor")?.to_owned(), texts.collect()))
}

#[test]
fn a_scan_returns_all_stable_keys_during_failovers_and_key_churn() {
    Setup::new(3).shards(2).run(|cluster| {
        let mut client = cluster.client(0)?;
        let stays: BTreeSet<String> = (0..KEYS).map(|number| format!("stays:{number}")).collect();
        for names in stays.iter().collect::<Vec<_>>().chunks(1000) {
            let sets: Vec<Vec<&str>> = names.iter().map(|name| vec!["SET", name, "x"]).collect();
            client.pipeline(&sets)?;
            let members =
                [vec!["SADD", "members"], names.iter().map(|name| name.as_str()).collect()].concat();
            client.call(&members)?;
        }
        for scan in [&["SCAN"][..], &["SSCAN", "members"]] {
            let mut cursor = "0".to_owned();
            let mut found = BTreeSet::new();
            let mut steps = 0;
            loop {
                let (next, some) = step(&mut client, scan, &cursor)?;
                found.extend(some);
                steps += 1;
                if next == "0" {
                    break;
                }
                cursor = next;
                client.call(&["SET", &format!("comes:{steps}"), "x"])?;
                client.call(&["DEL", &format!("comes:{}", steps / 2)])?;
                if steps % STEPS == 0 {
                    // The clients' own node stays.
                    let node = 1 + steps / STEPS % 2;
                    cluster.node(node).kill();
                    client.call(&["SET", "after", "x"])?;
                    cluster.start_node(node)?;
                    cluster.wait_ready()?;
                }
            }
            ensure!(steps > STEPS, "{scan:?} took {steps} steps only");
            let missing: Vec<_> = stays.difference(&found).take(3).collect();
            ensure!(missing.is_empty(), "{scan:?} has not returned {missing:?}");
        }
        Ok(())
    });
}
