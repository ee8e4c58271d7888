//! The locks and conflicts of transactions over shards show in every report.

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, Setup, Value, until};

use super::{agreement::scrape, evidence, finds};
use crate::{
    WITHIN,
    cross_shard::{pipeline, spread},
    databases::{Application, db, meridian},
    metrics::values,
};

/// The sum of a metric at the first two nodes.
fn total(cluster: &Cluster, name: &str) -> f64 {
    (0..2).filter_map(|node| scrape(cluster, node).ok()).flat_map(|text| values(&text, name, &[])).sum()
}

#[test]
fn conflicts_show_in_the_metrics_top_and_doctor() {
    Setup::new(3).metrics().run(|cluster| {
        let shop = spread(cluster, "shop", "4")?;
        let mut clients = (0..12).map(|at| shop.client(cluster, at % 2)).collect::<Result<Vec<_>>>()?;
        // The pops lock both keys, and never commit together.
        let mut conflict = || {
            for (at, client) in clients.iter_mut().enumerate() {
                client.send(if at < 8 { &["LMPOP", "2", "a", "b", "LEFT"][..] } else { &["DEL", "a"] })?;
            }
            clients.iter_mut().try_for_each(|client| Ok(client.read().map(drop)?))
        };
        let finding = finds(cluster, "lock_conflicts", "shop", &mut conflict)?;
        ensure!(evidence(&finding).contains("retries"), "{finding}");
        for name in ["transactions", "retries", "lock_waits"] {
            ensure!(total(cluster, &format!("meridian_cross_shard_{name}_total")) > 0.0, "{name}");
        }
        until(WITHIN, "three rates in top", || {
            conflict().and_then(|()| meridian(cluster, 0, &["top", "--once"])).is_ok_and(|top| {
                let row = top.lines().skip_while(|line| !line.contains("LOCK WAITS/S")).nth(1);
                row.is_some_and(|row| row.split_whitespace().filter(|cell| *cell != "0").count() == 4)
            })
        })
    });
}

#[test]
fn lasting_locks_are_reported_and_a_client_that_leaves_behind_them_takes_nothing() {
    Setup::new(3).metrics().setting("command_timeout = \"60s\"").expect_error("lost their majority").run(
        |cluster| {
            db(cluster, &["create", "shop", "--spread", "4", "--voters", "1"])?;
            let shop = Application::new(cluster, "shop")?;
            let mut writer = shop.client(cluster, 0)?;
            let for_all = |line: &str| ["a", "b", "c", "d"].map(|key| line.replace('#', key)).join("; ");
            pipeline(&mut writer, &format!("{}; DBSIZE", for_all("XGROUP CREATE # g 0 MKSTREAM")))?;
            pipeline(&mut writer, &format!("MULTI; {}", for_all("XADD # 1 f v")))?;
            cluster.node(2).pause()?;
            writer.send(&["EXEC"])?;
            until(WITHIN, "the locks", || total(cluster, "meridian_replica_prepared_transactions") > 0.0)?;
            let read: Vec<_> = "XREADGROUP GROUP g me BLOCK 0 STREAMS a b c d > > > >".split(' ').collect();
            shop.client(cluster, 0)?.send(&read)?;
            for key in ["a", "b", "c", "d"] {
                shop.client(cluster, 0)?.send(&[&read[..7], &[key, ">"]].concat())?;
            }

            until(WITHIN, "their age", || total(cluster, "meridian_replica_oldest_lock_seconds") > 5.0)?;
            let finding = finds(cluster, "keys_locked", "shop", || Ok(()))?;
            ensure!(evidence(&finding).contains("has held its locks"), "{finding}");

            cluster.node(2).resume()?;
            ensure!(writer.read()?.as_array().is_some());
            until(WITHIN, "no locks", || total(cluster, "meridian_replica_prepared_transactions") == 0.0)?;
            let unread = writer.call(&read)?;
            ensure!(matches!(&unread, Value::Map(streams) if streams.len() == 4), "{unread:?}");

            cluster.node(2).kill();
            let address = cluster.nodes()[2].listen().to_string();
            let (lost, _) = cluster.status(0)?.node(&address).expect("it is a member");
            let report = meridian(cluster, 0, &["recover", "--lost", &lost.to_string()])?;
            ensure!(report.contains("database shop: a transaction over shards may keep"), "{report}");
            ensure!(!report.contains("database default"), "{report}");
            Ok(())
        },
    );
}
