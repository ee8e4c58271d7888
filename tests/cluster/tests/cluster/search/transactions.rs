//! Queries in `MULTI` have the moment of their transaction.

use meridian_testkit::Dev;

use super::{live::beside, *};

const FIND: &str = "FT.SEARCH counters * RETURN 1 n";
const SUM: &str = "FT.AGGREGATE counters * GROUPBY 0 REDUCE SUM 1 @n AS sum";
const TAGS: &str = "FT.TAGVALS counters tag";

#[test]
fn a_query_has_the_moment_of_its_transaction() {
    Setup::new(1).run_each(&[
        &a_write_beside_a_query_is_refused,
        &replies_are_those_without_a_transaction,
        &reads_agree_beside_a_writer,
    ]);
}

fn exec(client: &mut Client, lines: &[&str]) -> Result<Value, CallError> {
    for line in ["MULTI"].iter().chain(lines) {
        call(client, line)?;
    }
    call(client, "EXEC")
}

/// The last word of a reply.
fn last(reply: &Value) -> Option<&str> {
    items(reply).last().map_or_else(|| reply.as_str(), last)
}

fn a_write_beside_a_query_is_refused(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 1)?;
    let reply = call(&mut client, "EVAL return^redis.call('FT.SEARCH','books','*') 0");
    refused(&reply, "ERR This Redis command is not allowed from script")?;
    for queued in [
        ["FT.SEARCH books *", "DEL book:1"],
        ["DEL book:1", "FT.SEARCH books *"],
        ["DEL book:1", "FT.INFO books"],
        ["EVAL return^redis.call('DEL',KEYS[1]) 1 book:1", "FT.AGGREGATE books *"],
        ["DEL book:1", "FT.DROPINDEX books"],
    ] {
        client.pipeline(&["MULTI", queued[0], queued[1]].map(words))?;
        refused(&call(&mut client, "EXEC"), "EXECABORT").context(queued[1])?;
        ensure!(count(&mut client)? == BOOKS);
    }
    Ok(())
}

fn replies_are_those_without_a_transaction(cluster: &mut Cluster) -> Result<()> {
    for shards in ["1", "3"] {
        let shop = spread(cluster, &format!("shop-{shards}"), shards)?;
        let mut client = fill(connect(cluster, &shop, 0)?, 2)?;
        let mut lines = vec!["FT.SEARCH books b7w0|b8* WITHSCORES"; 40];
        lines.extend(["HGET book:7 text", "FT.SEARCH none *", "FT.SEARCH books (", "PING", "FT._LIST"]);
        let alone = client.pipeline(&lines.iter().map(|line| words(line)).collect::<Vec<_>>())?;
        let together = exec(&mut client, &lines)?;
        ensure!(items(&together) == alone, "{together:?}");

        let paged = "FT.AGGREGATE books * WITHCURSOR COUNT 1";
        ensure!(matches!(items(&exec(&mut client, &[paged])?), [Value::Array(_)]));
        ensure!(matches!(
            items(&exec(&mut client, &[paged, "DBSIZE"])?),
            [Value::Error(_), Value::Integer(BOOKS)]
        ));

        for is_changed in [false, true] {
            call(&mut client, "WATCH other")?;
            if is_changed {
                call(&mut client, "SET other 1")?;
            }
            ensure!(items(&exec(&mut client, &["FT.SEARCH books b7w0"])?).is_empty() == is_changed);
        }
    }
    Ok(())
}

fn reads_agree_beside_a_writer(cluster: &mut Cluster) -> Result<()> {
    for (shards, mode) in [("1", "atomic"), ("3", "atomic"), ("3", "refuse")] {
        let name = format!("{mode}-{shards}");
        db(cluster, &["create", &name, "--spread", shards, "--cross-shard", mode])?;
        let application = Application::new(cluster, &name)?;
        let mut client = connect(cluster, &application, 0)?;
        call(&mut client, "FT.CREATE counters SCHEMA n NUMERIC SORTABLE tag TAG")?;
        call(&mut client, "HSET counter n 0 tag 0")?;
        let write = |turn| vec![format!("HSET counter n {turn} tag {turn}")];
        beside(connect(cluster, &application, 0)?, write, || {
            for lines in [[FIND, SUM, TAGS], [FIND, "HGET counter n", SUM]].iter().cycle().take(30) {
                let reply = exec(&mut client, lines)?;
                let seen: Vec<_> = items(&reply).iter().map(last).collect();
                ensure!(seen[0].is_some() && seen == [seen[0]; 3], "{name}: {reply:?}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_query_with_a_read_passes_a_writer_from_a_far_region() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b,c", "--wan", "a:b=90ms,a:c=90ms,b:c=90ms"])?;
    dev.ask(&["db", "create", "shop", "--survive", "region", "--home", "a", "--spread", "2"])?;
    let url = dev.variable("shop", "REDIS_URL")?;
    let mut client = dev.client_in(1, &url)?;
    call(&mut client, "FT.CREATE counters SCHEMA n NUMERIC SORTABLE")?;
    call(&mut client, "HSET counter n 0")?;
    let write = |turn| vec![format!("HSET counter n {turn}")];
    beside(dev.client_in(0, &url)?, write, || {
        for _ in 0..3 {
            let reply = exec(&mut client, &["HGET counter n", FIND])?;
            let seen: Vec<_> = items(&reply).iter().map(last).collect();
            ensure!(seen[0].is_some() && seen == [seen[0]; 2], "{reply:?}");
        }
        Ok(())
    })
}
