//! The cluster splits and merges a database with an automatic spread, or says why it does not.

use std::collections::BTreeMap;

use meridian_testkit::Value as Reply;

use super::*;
use crate::databases::http;

/// With it, the week that a split waits for lasts 20 seconds.
const FAST: &str = "rebalance_after = \"10ms\"";
const COUNT: &str = "for i = 1, 1000000 do end return redis.call('HINCRBY', KEYS[1], ARGV[1], 1)";

/// Runs `scene` while clients keep a shard busy with a script that counts in `keys` keys, and check the counts.
fn while_busy(
    cluster: &Cluster,
    application: &Application,
    (script, keys): (&str, usize),
    scene: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let stop = &AtomicBool::new(false);
    let count = |mut client: Client, field: String| {
        let mut counts = BTreeMap::new();
        for key in (0..keys).cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
            let count = *counts.entry(key).and_modify(|count| *count += 1).or_insert(1);
            let reply = client.call(&["EVAL", script, "1", &format!("count:{key}"), &field])?;
            ensure!(reply == Reply::Integer(count), "{reply:?}, not {count}");
        }
        anyhow::Ok(())
    };
    let clients: Vec<Client> = (0..6).map(|_| application.client(cluster, 0)).collect::<Result<_>>()?;
    thread::scope(|scope| {
        let clients = clients.into_iter().enumerate();
        let workers: Vec<_> =
            clients.map(|(at, client)| scope.spawn(move || count(client, at.to_string()))).collect();
        let played = scene();
        stop.store(true, Ordering::Relaxed);
        workers.into_iter().try_for_each(|worker| worker.join().expect("it does not panic")).and(played)
    })
}

fn automatic(cluster: &Cluster, name: &str) -> Result<Application> {
    db(cluster, &["create", name, "--spread", "auto:1-2", "--total-memory", "64mb"])?;
    Application::new(cluster, name)
}

#[test]
fn a_busy_database_is_split_and_a_calm_one_is_merged() {
    Setup::new(1).shards(1).replication(1).setting(FAST).run(|cluster| {
        let cluster = &*cluster;
        db(cluster, &["create", "calm", "--spread", "2"])?;
        let calm = Application::new(cluster, "calm")?;
        write(&mut calm.client(cluster, 0)?, "key", 200)?;
        db(cluster, &["alter", "calm", "--spread", "auto"])?;
        let shop = automatic(cluster, "shop")?;
        while_busy(cluster, &shop, (COUNT, 500), || until_decided(cluster, "split_shard", "done"))?;
        until_decided(cluster, "merge_shards", "done")?;
        let shown = db(cluster, &["show", "calm"])?;
        ensure!(shown.contains("on a shard of its own (auto:1-16)"), "{shown}");
        let shown: Value = serde_json::from_str(&db(cluster, &["show", "shop", "--json"])?)?;
        ensure!(
            shown["placement"]["auto_spread"] == "auto:1-2" && shown["memory_limit_bytes"] == 64 << 20,
            "{shown}"
        );
        read_back(&mut calm.client(cluster, 0)?, "key", 200)
    });
}

#[test]
fn a_refusal_names_the_key_or_the_script_to_those_who_may_see_keys() {
    Setup::new(1).shards(1).replication(1).http().setting(FAST).run(|cluster| {
        let cluster = &*cluster;
        let url = format!("http://{}", cluster.nodes()[0].http_listen());
        let token = |role| meridian(cluster, 0, &["admin", "token", "create", role, "--role", role]);
        let tokens = [(token("admin")?, true), (token("view")?, false)];
        let scanning = format!("redis.call('SCAN', 0) {COUNT}");
        for (name, script, keys, reason, key) in
            [("hot", COUNT, 1, "a hot key", " count:0"), ("scan", &scanning, 500, "over shards", "")]
        {
            let application = automatic(cluster, name)?;
            let sha = application.client(cluster, 0)?.call(&["SCRIPT", "LOAD", script])?;
            let call = format!("EVALSHA {}{key}", sha.as_str().context("no SHA-1")?);
            while_busy(cluster, &application, (script, keys), || {
                let explain = format!("/v1/databases/{name}/explain?spread=2");
                for path in ["/v1/scaling", "/v1/findings", &explain] {
                    for (token, sees_keys) in &tokens {
                        let mut text = String::new();
                        until(DECISION_WITHIN, path, || {
                            text =
                                http(&url, token.trim(), "GET", path, "").unwrap_or_default().1.to_string();
                            text.contains(reason)
                        })
                        .with_context(|| text.clone())?;
                        ensure!(text.contains(&call) == *sees_keys, "{path}: {text}");
                    }
                }
                db(cluster, &["alter", name, "--spread", "1"])?;
                let said = db(cluster, &["explain", name, "--spread", "4"])?;
                ensure!(said.contains(&call), "{said}");
                Ok(())
            })?;
        }
        let audit = std::fs::read_to_string(cluster.nodes()[0].data().join("audit.log"))?;
        ensure!(audit.contains("a hot key") && !audit.contains("count:0"), "{audit}");
        ensure!(decisions(cluster, "split_shard", "done")?.is_empty());
        Ok(())
    });
}
