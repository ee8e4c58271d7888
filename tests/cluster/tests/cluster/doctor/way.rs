//! `meridian doctor --url`: each step on the way from an application fails in turn.

use anyhow::{Result, ensure};
use meridian_testkit::{Addresses, Cluster, Setup};

use super::{evidence, findings, finds, report};
use crate::databases::{db, variable};

/// Checks that the way to the URL ends at the step `failing`, or is open.
fn ends_at(cluster: &Cluster, url: &str, flags: &[&str], failing: Option<&str>) -> Result<()> {
    let report = report(cluster, &[&["--url", url], flags].concat())?;
    let is_of_way =
        |one: &&serde_json::Value| one["subject"].as_str().is_some_and(|text| text.starts_with("way to"));
    let failed = findings(&report).iter().filter(is_of_way).find(|one| one["severity"] != "advice");
    ensure!(failed.and_then(|one| one["check"].as_str()) == failing, "{url}: {report}");
    ensure!(
        failing.is_some() || report["steps"].as_array().is_some_and(|steps| steps.len() >= 5),
        "{report}"
    );
    Ok(())
}

#[test]
fn each_step_to_a_url_is_checked() -> Result<()> {
    let folder = tempfile::tempdir()?;
    Setup::new(1).http().run(|cluster| {
        let mut addresses = Addresses::new()?;
        let certs = folder.path().display().to_string();
        let secure = addresses.take();
        let unused = addresses.take();
        db(cluster, &["create", "shop"])?;
        let environment = db(cluster, &["env", "shop"])?;
        let [redis, http, token] = ["REDIS_URL", "KV_REST_API_URL", "KV_REST_API_READ_ONLY_TOKEN"]
            .map(|name| variable(&environment, name));
        let redis = redis?;
        let http = http?;
        let token = token?;
        let plain = cluster.nodes()[0].client_listen();
        ends_at(cluster, redis, &[], None)?;
        ends_at(cluster, http, &["--token", token], None)?;
        // A label of more than 63 characters fails without a query.
        ends_at(cluster, &format!("redis://{}.invalid", "a".repeat(70)), &[], Some("name_resolution"))?;
        ends_at(cluster, &format!("redis://{unused}"), &[], Some("connection"))?;
        ends_at(cluster, &format!("redis://shop:wrong@{plain}"), &[], Some("credentials"))?;
        ends_at(cluster, &format!("{redis}/99"), &[], Some("connection"))?;
        ends_at(cluster, http, &["--token", "wrong"], Some("credentials"))?;
        db(cluster, &["alter", "shop", "--allow-ip", "192.0.2.1"])?;
        ends_at(cluster, redis, &[], Some("limits"))?;
        ends_at(cluster, http, &["--token", token], Some("limits"))?;

        let host = secure.ip().to_string();
        for words in [&["cert", "ca"][..], &["cert", "node", &host, "--days", "5"]] {
            let made = cluster.command(&[words, &["--dir", &certs]].concat())?;
            ensure!(made.status.success(), "{made:?}");
        }
        cluster.node(0).kill();
        cluster.node(0).set_environment([
            ("MERIDIAN_CLIENT_TLS_LISTEN", secure.to_string()),
            ("MERIDIAN_TLS_CERT", format!("{certs}/{host}/node.crt")),
            ("MERIDIAN_TLS_KEY", format!("{certs}/{host}/node.key")),
        ]);
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        ends_at(cluster, &format!("rediss://{secure}"), &[], Some("tls"))?;
        ends_at(cluster, &format!("rediss://{secure}"), &["--ca", &format!("{certs}/ca.crt")], None)?;
        let expiring = finds(cluster, "expiring_certificate", "node 1", || Ok(()))?;
        ensure!(evidence(&expiring).contains("node.crt expires in"), "{expiring}");
        Ok(())
    });
    Ok(())
}
