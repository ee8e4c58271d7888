//! Public endpoints: applications are given the addresses of their database's home region.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Setup, until};
use serde_json::{Value, json};

use crate::WITHIN;

/// Runs a command at the first node. Returns its standard output, or fails with its standard error.
fn ask(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[arguments, &["--address", &address]].concat())?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// The HTTP URL, and the Redis URL without its credential, that `db env asia` prints.
fn printed(cluster: &Cluster, options: &[&str]) -> Result<String> {
    let env = ask(cluster, &[&["db", "env", "asia"], options].concat())?;
    let value = |name: &str| {
        env.lines().find_map(|line| line.strip_prefix(name)).map(|rest| rest.trim_matches(['=', '"']))
    };
    let (scheme, rest) = value("REDIS_URL").and_then(|url| url.split_once("://")).context("a Redis URL")?;
    let (_, host) = rest.split_once('@').context("a credential")?;
    Ok(format!("{} {scheme}://{host}", value("KV_REST_API_URL").context("an HTTP URL")?))
}

fn commands_print_the_home_region(cluster: &Cluster) -> Result<()> {
    ask(cluster, &["db", "create", "asia", "--home", "sin"])?;
    let own = |node: usize| {
        format!(
            "http://{} redis://{}",
            cluster.nodes()[node].http_listen(),
            cluster.nodes()[node].client_listen()
        )
    };
    ensure!(printed(cluster, &[])? == own(2), "without endpoints, a node of the home region");
    ask(cluster, &["endpoint", "set", "sin", "https://sin.example.com", "rediss://sin.example.com:6380"])?;
    ask(cluster, &["endpoint", "set", "iad", "redis://iad.example.com", "http://iad.example.com:8079/"])?;
    for (options, expected) in [
        (&[][..], "https://sin.example.com rediss://sin.example.com:6380"),
        (&["--region", "iad"], "http://iad.example.com:8079 redis://iad.example.com:6379"),
        (&["--region", "fra"], &own(0)),
        (&["--region", "iad", "--host", "kv:443"], "https://kv redis://kv:6379"),
        (&["--host", "http://rest", "--host", "[::1]:7"], "http://rest rediss://[::1]:7"),
    ] {
        let printed = printed(cluster, options)?;
        ensure!(printed == expected, "{options:?}: {printed}");
    }
    let shown: Value = serde_json::from_str(&ask(cluster, &["db", "rotate", "asia", "--yes", "--json"])?)?;
    ensure!(
        shown["region"] == "sin" && shown["env"]["KV_REST_API_URL"] == "https://sin.example.com",
        "{shown}"
    );
    ensure!(shown["regions"][1]["rest_url"] == "http://iad.example.com:8079", "{shown}");

    let tokens = ask(cluster, &["db", "token", "list", "asia"])?;
    for (arguments, complaint) in [
        (&["db", "rotate", "asia", "--yes", "--region", "mars"][..], "only fra, iad, sin"),
        (&["db", "rotate", "asia", "--yes", "--host", "kv:443:6379"], "not a host name"),
        (&["endpoint", "set", "mars", "https://kv"], "no node in the region"),
        (&["endpoint", "set", "sin", "http://a", "https://b"], "one endpoint per protocol"),
        (&["endpoint", "remove", "fra"], "has no endpoints"),
    ] {
        let said = ask(cluster, arguments).err().context("a refusal")?.to_string();
        ensure!(said.contains(complaint), "{arguments:?}: {said}");
    }
    ensure!(
        ask(cluster, &["db", "token", "list", "asia"])? == tokens,
        "a refused rotation has changed tokens"
    );
    Ok(())
}

#[test]
fn endpoints_are_printed_and_outlive_a_restart() {
    Setup::new(3).regions(&["fra", "iad", "sin"]).http().run(|cluster| {
        commands_print_the_home_region(cluster)?;
        let token = ask(cluster, &["db", "token", "create", "default", "--admin"])?;
        (0..3).for_each(|node| cluster.node(node).kill());
        (0..3).try_for_each(|node| cluster.start_node(node))?;
        let address = cluster.nodes()[1].http_listen();
        let get = |path: &str| -> Result<Value> {
            let reply = HttpClient::connect(address, token.trim(), Duration::from_secs(20))?.get(path)?;
            ensure!(reply.status == 200, "{}", reply.body);
            Ok(serde_json::from_str(&reply.body)?)
        };
        until(WITHIN, "round trips between all regions", || {
            let is_measured = |regions: Value| regions[1]["round_trips_ms"]["sin"].is_u64() && regions[1]["round_trips_ms"]["fra"].is_u64();
            get("/v1/regions").is_ok_and(is_measured) && get("/v1/databases/asia").is_ok()
        })?;
        let https = json!({ "url": "https://sin.example.com", "scheme": "https", "host": "sin.example.com", "port": 443 });
        let regions = get("/v1/regions")?;
        ensure!(regions[2]["endpoints"]["http"] == https && regions[0]["endpoints"]["http"].is_null(), "{regions}");
        ensure!(get("/v1/databases/asia")?["endpoints"] == regions[2]["endpoints"]);
        ask(cluster, &["endpoint", "remove", "sin"])?;
        ensure!(!ask(cluster, &["endpoint", "list"])?.contains("sin.example.com"));
        Ok(())
    });
}
