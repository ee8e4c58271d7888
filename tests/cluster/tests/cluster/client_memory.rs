//! The memory that a process keeps for a tenant's clients is charged to the tenant's database, and bounded.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db, refused},
    metrics::{ask, values},
};

const MB: usize = 1 << 20;
/// The bound of the pools of a small database.
const BOUND: usize = 64 * MB;

fn tenant(cluster: &Cluster, name: &str, options: &[&str]) -> Result<Application> {
    db(cluster, &[&["create", name, "--memory", "32mb"], options].concat())?;
    Application::new(cluster, name)
}

/// The number that follows `field` in INFO.
fn info(client: &mut Client, field: &str) -> Result<usize> {
    let info = client.call(&["INFO"])?;
    let (_, rest) = info.as_str().and_then(|info| info.split_once(field)).context("no such field")?;
    Ok(rest.split(|character: char| !character.is_ascii_digit()).next().unwrap_or_default().parse()?)
}

fn await_pool(client: &mut Client, pool: &str, is_right: impl Fn(usize) -> bool) -> Result<()> {
    until(WITHIN, pool, || info(client, &format!("meridian_pool_{pool}:used=")).is_ok_and(&is_right))
}

fn blocked_commands_are_charged_and_refused(cluster: &Cluster) -> Result<()> {
    let shop = tenant(cluster, "blocked", &[])?;
    let mut observer = shop.client(cluster, 0)?;
    let call = ["BLPOP", &"k".repeat(BOUND / 7), "0"];
    let mut blocked = shop.client(cluster, 0)?;
    blocked.send(&call)?;
    until(WITHIN, "a blocked client", || {
        info(&mut observer, "blocked_clients:").is_ok_and(|count| count == 1)
    })?;
    refused(&observer.call(&call), "ERR max client buffers")?;
    let metrics = ask(cluster, 0, "/metrics")?.body;
    let value = |name| values(&metrics, name, &["database=\"blocked\"", "pool=\"requests\""]);
    ensure!(value("meridian_client_memory_limit_bytes") == [BOUND as f64]);
    ensure!(value("meridian_client_memory_bytes").iter().sum::<f64>() > (BOUND / 2) as f64);
    // The connection may be closed before it has taken all of this.
    drop(blocked.send_raw(&vec![b'\n'; BOUND + MB]));
    blocked.wait_closed()?;
    await_pool(&mut observer, "requests", |bytes| bytes == 0)
}

fn unread_replies_stay_with_their_database_after_reset(cluster: &Cluster) -> Result<()> {
    let shop = tenant(cluster, "reset", &[])?;
    let mut observer = shop.client(cluster, 0)?;
    let mut client = shop.client(cluster, 0)?;
    let mut admin = cluster.client(0)?;
    let before = info(&mut admin, "total_net_output_bytes:")?;
    client.call(&["SET", "v", &"v".repeat(MB)])?;
    client.send_raw(("GET v\r\n".repeat(30) + "RESET\r\n").as_bytes())?;
    until(WITHIN, "RESET", || info(&mut observer, "connected_clients:").is_ok_and(|count| count == 1))?;
    await_pool(&mut observer, "replies", |bytes| bytes > 10 * MB)?;
    for _ in 0..30 {
        ensure!(client.read()?.as_str().map(str::len) == Some(MB));
    }
    ensure!(client.read()?.as_str() == Some("RESET"));
    refused(&client.call(&["GET", "v"]), "NOAUTH")?;
    await_pool(&mut observer, "replies", |bytes| bytes == 0)?;
    ensure!(info(&mut observer, "total_net_output_bytes:")? > 30 * MB);
    ensure!(info(&mut admin, "total_net_output_bytes:")? - before < MB);
    Ok(())
}

fn unread_snapshots_are_charged_and_limited(cluster: &Cluster) -> Result<()> {
    let shop = tenant(cluster, "sync", &[])?;
    let mut observer = shop.client(cluster, 0)?;
    observer.call(&["EVAL", "for i=1,200 do redis.call('SET',i,string.rep('x',100000)) end", "0"])?;
    let sync = || -> Result<Client> {
        let mut client = shop.client(cluster, 0)?;
        client.call(&["REPLCONF", "capa", "eof"])?;
        client.send(&["SYNC"])?;
        Ok(client)
    };
    let unread = (0..4).map(|_| sync()).collect::<Result<Vec<_>>>()?;
    await_pool(&mut observer, "exports", |bytes| bytes >= 20 * MB)?;
    observer.call(&["REPLCONF", "capa", "eof"])?;
    refused(&observer.call(&["SYNC"]), "ERR max number of snapshots")?;
    drop(unread);
    await_pool(&mut observer, "exports", |bytes| bytes == 0)
}

fn queued_messages_arrive_in_order(cluster: &Cluster) -> Result<()> {
    const MESSAGES: usize = 20_000;
    let shop = tenant(cluster, "messages", &[])?;
    let mut publisher = shop.client(cluster, 0)?;
    let mut subscriber = shop.client(cluster, 0)?;
    subscriber.call(&["PSUBSCRIBE", "user:*"])?;
    let script = "for i=1,ARGV[1] do redis.call('PUBLISH','user:1',i) end";
    publisher.call(&["EVAL", script, "0", &MESSAGES.to_string()])?;
    ensure!(publisher.call(&["PUBLISH", "user:1", &(MESSAGES + 1).to_string()])? == Value::Integer(1));
    for number in 1..=MESSAGES + 1 {
        let message = format!("{:?}", subscriber.read()?);
        ensure!(message.contains(&format!("\"{number}\"")), "{number}: {message}");
    }
    await_pool(&mut publisher, "messages", |bytes| bytes == 0)
}

fn hard_patterns_do_not_hold_the_shard(cluster: &Cluster) -> Result<()> {
    let shop = tenant(cluster, "patterns", &[])?;
    let mut publisher = shop.client(cluster, 0)?;
    let mut subscriber = shop.client(cluster, 0)?;
    let patterns = (0..10_000).map(|number| format!("*a{number}*"));
    subscriber.call(&["PSUBSCRIBE".to_owned()].into_iter().chain(patterns).collect::<Vec<_>>())?;
    publisher.call(&["EVAL", "for i=1,100000 do redis.call('PUBLISH','user:x','x') end", "0"])?;
    cluster.client(0)?.call(&["SET", "probe", "1"])?;
    ensure!(
        info(&mut publisher, "meridian_pool_messages:used=")? > 0,
        "the shard has delivered all messages"
    );
    drop(subscriber);
    await_pool(&mut publisher, "messages", |bytes| bytes == 0)
}

fn prefixes_and_arguments_are_limited(cluster: &Cluster) -> Result<()> {
    let track = |client: &mut Client, numbers: std::ops::Range<usize>| {
        let prefixes = numbers.flat_map(|number| ["PREFIX".to_owned(), format!("{number:06}")]);
        let words = ["CLIENT", "TRACKING", "ON", "BCAST"].map(str::to_owned).into_iter().chain(prefixes);
        client.call(&words.collect::<Vec<_>>())
    };
    let mut client = tenant(cluster, "prefixes", &[])?.client(cluster, 0)?;
    track(&mut client, 0..8000)?;
    refused(&track(&mut client, 8000..16_000), "ERR too many prefixes")?;
    client.call(&["SET", "007999:key", "1"])?;
    ensure!(format!("{:?}", client.read()?).contains("007999:key"));
    refused(&client.call(&[&["CLIENT", "LIST", "ID"], &["1"; 2000][..]].concat()), "ERR too many arguments")?;

    let mut permit = |first: usize| {
        let rules = (first..first + 3000).map(|number| format!("~{number}"));
        client
            .call(&["ACL", "SETUSER", "many"].map(str::to_owned).into_iter().chain(rules).collect::<Vec<_>>())
    };
    permit(0)?;
    refused(&permit(3000), "ERR too many rules")?;
    let mut client = tenant(cluster, "slow", &["--commands-per-second", "1"])?.client(cluster, 0)?;
    let failed = (0..100).map(|number| track(&mut client, number..number + 1)).find(Result::is_err);
    refused(&failed.context("the rate limit does not apply")?, "ERR max requests per second")
}

#[test]
fn a_tenant_pays_for_the_memory_of_its_clients() {
    Setup::new(1).shards(1).metrics().run(|cluster| {
        blocked_commands_are_charged_and_refused(cluster).context("blocked")?;
        unread_replies_stay_with_their_database_after_reset(cluster).context("reset")?;
        unread_snapshots_are_charged_and_limited(cluster).context("snapshots")?;
        queued_messages_arrive_in_order(cluster).context("messages")?;
        hard_patterns_do_not_hold_the_shard(cluster).context("patterns")?;
        prefixes_and_arguments_are_limited(cluster).context("prefixes")
    });
}

#[test]
fn a_large_change_waits_while_other_replicas_fill_the_pool() {
    Setup::new(1).shards(1).run(|cluster| {
        let shop = tenant(cluster, "shop", &[])?;
        let mut observer = shop.client(cluster, 0)?;
        let attach = || -> Result<Client> {
            let mut replica = shop.client(cluster, 0)?;
            replica.call(&["REPLCONF", "capa", "eof"])?;
            replica.call(&["PSYNC", "?", "-1"])?;
            replica.send(&["REPLCONF", "ACK", "0"])?;
            Ok(replica)
        };
        let mut replicas = (0..3).map(|_| attach()).collect::<Result<Vec<_>>>()?;
        let script = "for i=1,33 do redis.call('SET','k',ARGV[1]) end";
        observer.call(&["EVAL", script, "0", &"x".repeat(MB)])?;
        let holds_two = |bytes| (66 * MB..67 * MB).contains(&bytes);
        await_pool(&mut observer, "exports", holds_two)?;
        // Whichever replica is left gets the change, and the streams of the others are too large to keep.
        replicas.truncate(1);
        await_pool(&mut observer, "exports", |bytes| (33 * MB..34 * MB).contains(&bytes))?;
        drop(replicas);
        // The stream of a replica that has left while it waited keeps a few pings, so that it can be continued.
        await_pool(&mut observer, "exports", |bytes| bytes < 1024)
    });
}
