//! Indexes that are written, altered and restarted while they answer.

use std::sync::atomic::{AtomicBool, Ordering};

use meridian_testkit::{Release, binary};

use super::*;
use crate::{
    databases::meridian,
    metrics::{ask, values},
};

/// Enough for a query to be a large one, also on each of two shards.
const ORDERS: i64 = 50_000;
const SUM: &str =
    "FT.AGGREGATE orders * LOAD 1 @balance GROUPBY 0 REDUCE SUM 1 @balance AS sum REDUCE COUNT 0 AS count";

fn fill_orders(client: &mut Client, count: i64) -> Result<()> {
    call(client, "FT.CREATE orders PREFIX 1 order: SCHEMA user TAG")?;
    for first in (0..count).step_by(1000) {
        let write = |order| words(&format!("HSET order:{order} user u{order} balance 0"));
        client.pipeline(&(first..count.min(first + 1000)).map(write).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Runs `test` while `writer` repeats the commands of `write` with growing numbers.
pub(super) fn beside(
    mut writer: Client,
    write: impl Fn(i64) -> Vec<String> + Sync,
    test: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let writing = scope.spawn(|| -> Result<()> {
            for turn in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let replies =
                    writer.pipeline(&write(turn).iter().map(|line| words(line)).collect::<Vec<_>>())?;
                ensure!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
            }
            Ok(())
        });
        let outcome = test();
        is_over.store(true, Ordering::Relaxed);
        outcome.and(writing.join().expect("no panic"))
    })
}

fn transfer(turn: i64, orders: i64) -> Vec<String> {
    let change = |order: i64, by| format!("HINCRBY order:{} balance {by}", order % orders);
    vec!["MULTI".into(), change(turn * 7919, -5), change(turn * 104_729 + 1, 5), "EXEC".into()]
}

fn check_sum(client: &mut Client, orders: i64) -> Result<()> {
    let reply = call(client, SUM)?;
    let row: Vec<_> = items(&items(&reply)[1]).iter().filter_map(Value::as_str).collect();
    ensure!(row == ["sum", "0", "count", &orders.to_string()], "{reply:?}");
    Ok(())
}

#[test]
fn indexes_answer_while_they_change() {
    Setup::new(1).metrics().run_each(&[
        &a_long_query_reads_one_moment,
        &writes_beside_a_result_cause_no_retry,
        &a_hundred_queries_run_at_once,
        &a_cursor_loads_a_page_when_it_is_read,
        &an_altered_index_keeps_answering,
        &a_tenant_has_many_indexes_and_fields,
    ]);
}

fn a_long_query_reads_one_moment(cluster: &mut Cluster) -> Result<()> {
    for shards in ["1", "2"] {
        let bank = spread(cluster, &format!("bank-{shards}"), shards)?;
        let mut client = connect(cluster, &bank, 0)?;
        fill_orders(&mut client, ORDERS)?;
        let sums = || (0..3).try_for_each(|_| check_sum(&mut client, ORDERS));
        beside(connect(cluster, &bank, 0)?, |turn| transfer(turn, ORDERS), sums)?;
    }
    Ok(())
}

fn writes_beside_a_result_cause_no_retry(cluster: &mut Cluster) -> Result<()> {
    let shop = spread(cluster, "busy", "4")?;
    let mut client = connect(cluster, &shop, 0)?;
    fill_orders(&mut client, 200)?;
    let retries = || -> Result<f64> {
        let page = ask(cluster, 0, "/metrics")?.body;
        ensure!(page.contains("meridian_cross_shard_retries"), "{page}");
        Ok(values(&page, "meridian_cross_shard_retries_total", &[]).iter().sum())
    };
    let before = retries()?;
    // One write is to the document that is found, but not to a field of the result.
    let write =
        |turn| vec![format!("HSET order:{} user v{turn}", 100 + turn % 4), "HINCRBY order:7 visits 1".into()];
    beside(connect(cluster, &shop, 0)?, write, || {
        for _ in 0..200 {
            let reply = call(&mut client, "FT.SEARCH orders @user:{u7} RETURN 1 balance")?;
            ensure!(items(&reply)[1].as_str() == Some("order:7"), "{reply:?}");
        }
        Ok(())
    })?;
    ensure!(retries()? == before, "{} queries were repeated", retries()? - before);
    Ok(())
}

fn a_hundred_queries_run_at_once(cluster: &mut Cluster) -> Result<()> {
    let shop = spread(cluster, "crowded", "4")?;
    fill_orders(&mut connect(cluster, &shop, 0)?, 200)?;
    let mut clients = (0..100).map(|_| connect(cluster, &shop, 0)).collect::<Result<Vec<_>>>()?;
    beside(
        connect(cluster, &shop, 0)?,
        |turn| transfer(turn, 200),
        || {
            for (user, client) in clients.iter_mut().enumerate() {
                client.send(&words(&format!("FT.SEARCH orders @user:{{u{user}}}")))?;
            }
            for (user, client) in clients.iter_mut().enumerate() {
                let reply = client.read()?;
                ensure!(
                    items(&reply).get(1).and_then(Value::as_str) == Some(&format!("order:{user}")),
                    "{reply:?}"
                );
            }
            Ok(())
        },
    )
}

fn a_cursor_loads_a_page_when_it_is_read(cluster: &mut Cluster) -> Result<()> {
    let mut client = connect(cluster, &spread(cluster, "paged", "2")?, 0)?;
    fill_orders(&mut client, 4)?;
    let first = call(&mut client, "FT.AGGREGATE orders @user:{u*} LOAD 1 @balance WITHCURSOR COUNT 1")?;
    client.pipeline(&["DEL order:1", "HSET order:2 user other", "HSET order:3 balance 9"].map(words))?;
    let cursor = items(&first)[1].as_integer().context("no cursor")?;
    let rest = call(&mut client, &format!("FT.CURSOR READ orders {cursor}"))?;
    let [page, Value::Integer(0)] = items(&rest) else { anyhow::bail!("{rest:?}") };
    ensure!(items(page).len() == 2 && items(&items(page)[1])[1].as_str() == Some("9"), "{rest:?}");
    Ok(())
}

fn an_altered_index_keeps_answering(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 200)?;
    call(&mut client, "HSET book:7 shelf top")?;
    let uses = |client: &mut Client| -> Result<i64> {
        let info = call(client, "FT.INFO books")?;
        let pair = items(&info).chunks(2).find(|pair| pair[0].as_str() == Some("number_of_uses"));
        pair.and_then(|pair| pair[1].as_integer()).context("no uses")
    };
    let before = uses(&mut client)?;
    call(&mut client, "FT.ALTER books SKIPINITIALSCAN SCHEMA ADD shelf TAG")?;
    ensure!(count(&mut client)? == BOOKS);
    let reply = call(&mut client, "FT.SEARCH books @shelf:{top} NOCONTENT")?;
    ensure!(items(&reply).len() == 2 && items(&reply)[1].as_str() == Some("book:7"), "{reply:?}");
    ensure!(uses(&mut client)? >= before + 3, "it is another index");
    Ok(())
}

fn a_tenant_has_many_indexes_and_fields(cluster: &mut Cluster) -> Result<()> {
    let mut client = connect(cluster, &spread(cluster, "wide", "1")?, 0)?;
    let fields: Vec<String> = (0..1024).map(|field| format!("$.f{field} AS f{field} TAG")).collect();
    call(&mut client, &format!("FT.CREATE wide ON JSON PREFIX 1 wide: SCHEMA {}", fields.join(" ")))?;
    call(&mut client, r#"JSON.SET wide:1 $ {"f1023":"last"}"#)?;
    ensure!(items(&call(&mut client, "FT.SEARCH wide @f1023:{last}")?)[0] == Value::Integer(1));
    for customer in 0..300 {
        call(&mut client, &format!("FT.CREATE c{customer} PREFIX 1 c{customer}: SCHEMA text TEXT"))?;
    }
    call(&mut client, "HSET c299:1 text hello")?;
    ensure!(items(&call(&mut client, "FT.SEARCH c299 hello")?)[0] == Value::Integer(1));
    Ok(())
}

#[test]
fn a_rolling_restart_waits_for_the_indexes() {
    Setup::new(3).run(|cluster| {
        let mut client = fill(cluster.client(0)?, 3000)?;
        let is_ready = |cluster: &Cluster| meridian(cluster, 0, &["status", "--strict"]).is_ok();
        until(WITHIN, "all indexes", || is_ready(cluster))?;
        cluster.node(2).stop(WITHIN)?;
        cluster.start_node(2)?;
        until(WITHIN, "the restarted node", || is_ready(cluster))?;
        let status = meridian(cluster, 0, &["status"])?;
        ensure!(!status.contains("search index") && count(&mut client)? == BOOKS, "{status}");
        Ok(())
    });
}

/// The shards are led by both versions, and both ask them.
#[test]
fn the_newest_release_shares_its_indexes_with_this_version() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    let new = binary()?;
    Setup::new(3).shards(3).binary(release.binary().to_owned()).run(|cluster| {
        let connect = |cluster: &Cluster, node| -> Result<Client> {
            let mut client = cluster.client(node)?;
            call(&mut client, "HELLO 2")?;
            Ok(client)
        };
        fill_orders(&mut connect(cluster, 0)?, 20)?;
        for upgraded in 0..3 {
            cluster.node(upgraded).stop(WITHIN)?;
            cluster.node(upgraded).set_binary(&new);
            cluster.start_node(upgraded)?;
            cluster.wait_ready()?;
            for node in 0..3 {
                let mut client = connect(cluster, node)?;
                let sums = || (0..5).try_for_each(|_| check_sum(&mut client, 20));
                beside(connect(cluster, (node + 1) % 3)?, |turn| transfer(turn, 20), sums)?;
                let first = call(&mut client, "FT.AGGREGATE orders * WITHCURSOR COUNT 15")?;
                let read =
                    format!("FT.CURSOR READ orders {}", items(&first)[1].as_integer().context("no cursor")?);
                let rest = call(&mut connect(cluster, (node + 1) % 3)?, &read)?;
                ensure!(items(&items(&rest)[0]).len() == 6, "{rest:?}");
            }
        }
        Ok(())
    });
    Ok(())
}

#[test]
fn a_cursor_keeps_no_documents_and_stays_with_its_index() {
    Setup::new(1).run(|cluster| {
        let mut client = cluster.client(0)?;
        let set = |n| vec!["HSET".to_owned(), format!("a:{n}"), "text".into(), "x".repeat(6000)];
        client.pipeline(&(0..600).map(set).collect::<Vec<_>>())?;
        let create = |name, prefix| ["FT.CREATE", name, "PREFIX", "1", prefix, "SCHEMA", "tag", "TAG"];
        client.call(&create("one", "a:"))?;
        client.call(&create("other", "b:"))?;
        client.call(&["FT.ALIASADD", "alias", "one"])?;
        let rows_and_id = |reply: Value| match reply.as_array() {
            Some([Value::Array(rows), Value::Integer(id)]) => Ok((rows.len() - 1, id.to_string())),
            _ => Err(anyhow::anyhow!("{reply:?}")),
        };
        let open = ["FT.AGGREGATE", "alias", "*", "LOAD", "*", "WITHCURSOR"];
        let (_, id) = rows_and_id(client.call(&open)?)?;
        let (_, replaced) = rows_and_id(client.call(&open)?)?;
        client.call(&["FT.ALIASUPDATE", "alias", "other"])?;
        let read = ["FT.CURSOR", "READ", "alias", &id];
        ensure!(rows_and_id(client.call(&read)?)?.0 > 0, "the cursor has followed the alias");
        client.pipeline(&(0..600).map(|n| vec!["DEL".to_owned(), format!("a:{n}")]).collect::<Vec<_>>())?;
        ensure!(rows_and_id(client.call(&read)?)? == (0, "0".to_owned()), "it has shown deleted documents");
        client.call(&["FT.DROPINDEX", "one"])?;
        client.call(&create("one", "c:"))?;
        let refused = format!("{:?}", client.call(&["FT.CURSOR", "READ", "one", &replaced]));
        ensure!(refused.contains("was replaced"), "{refused}");
        Ok(())
    });
}
