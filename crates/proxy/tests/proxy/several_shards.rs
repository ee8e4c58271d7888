//! Tests multi-shard commands when some shards cannot execute their part: the reply must say which parts were applied.

use std::time::Duration;

use meridian_command::EngineCommand;
use meridian_proxy::ProcessSettings;
use meridian_resp::Value;
use tokio::net::TcpStream;

use crate::{
    memory::{Health, Running},
    peer::{Peer, until},
};

const SHARDS: usize = 3;
/// The command timeout. Long enough for healthy shards to answer on a busy machine.
const DEADLINE: Duration = Duration::from_secs(2);
/// An MSET with keys on every shard.
const MSET: &str = "MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8";

/// Makes shards leaderless, and waits until the proxy has noticed.
async fn lose_leaders(running: &Running, client: &mut Peer<TcpStream>, shards: std::ops::Range<usize>) {
    shards.for_each(|shard| running.set_health(shard, Health::Leaderless));
    error(client, "DBSIZE").await;
}

/// Three shards with some keys each.
async fn start() -> (Running, Peer<TcpStream>) {
    let running = Running::with_shards(ProcessSettings::default(), SHARDS as u32, DEADLINE).await;
    let mut client = running.connect().await;
    assert_eq!(client.text(MSET).await, "OK");
    assert_eq!(client.value("DBSIZE").await, Value::Integer(8));
    (running, client)
}

async fn error(client: &mut Peer<TcpStream>, line: &str) -> String {
    let reply = client.call(line).await.unwrap();
    assert!(reply.starts_with(b"-"), "{line}: {}", reply.escape_ascii());
    String::from_utf8(reply).unwrap()
}

#[tokio::test]
async fn a_write_that_some_shards_have_applied_never_says_that_nothing_was() {
    let (running, mut client) = start().await;
    for (health, reason) in [
        (Health::Leaderless, "no leader"),
        (Health::DiskFull, "disk"),
        (Health::MemoryFull, "maxmemory"),
        (Health::Silent, "may or may not"),
    ] {
        if health == Health::Leaderless {
            lose_leaders(&running, &mut client, 1..2).await;
        }
        running.set_health(1, health);
        let error = error(&mut client, MSET).await;
        assert!(error.starts_with("-TIMEOUT Only 2 of 3 shards "), "{health:?}: {error}");
        assert!(error.contains(reason) && !error.contains("nothing was applied"), "{health:?}: {error}");
        running.set_health(1, Health::Well);
    }
    running.set_health(1, Health::Leaderless);
    let error = error(&mut client, "DEL a b c d e f g h").await;
    assert!(error.starts_with("-TIMEOUT Only 2 of 3 shards "), "{error}");
}

#[tokio::test]
async fn nothing_was_applied_where_every_shard_says_so() {
    let (running, mut client) = start().await;
    lose_leaders(&running, &mut client, 0..SHARDS).await;
    let error = error(&mut client, "MSET a 9 b 9 c 9 d 9 e 9 f 9 g 9 h 9").await;
    assert!(error.starts_with("-CLUSTERDOWN ") && error.contains("nothing was applied"), "{error}");
    for shard in 0..SHARDS {
        running.set_health(shard, Health::Well);
    }
    assert_eq!(client.text("GET a").await, "1");
}

#[tokio::test]
async fn a_command_for_all_shards_is_not_begun_while_one_of_them_cannot() {
    let (running, mut client) = start().await;
    for (health, code) in [(Health::Leaderless, "-CLUSTERDOWN "), (Health::DiskFull, "-MISCONF ")] {
        running.set_health(2, health);
        for line in ["FLUSHDB", "SWAPDB 0 1", "CONFIG SET maxmemory-samples 7 timeout 77"] {
            let error = error(&mut client, line).await;
            assert!(error.starts_with(code) && error.contains("nothing was applied"), "{line}: {error}");
        }
        running.set_health(2, Health::Well);
        assert_eq!(client.value("DBSIZE").await, Value::Integer(8), "{health:?}");
        assert!(!client.call("CONFIG GET timeout").await.unwrap().ends_with(b"77\r\n"));
    }
}

#[tokio::test]
async fn a_command_for_all_shards_waits_for_a_leader() {
    let (running, mut client) = start().await;
    // The proxy first holds the slots through each shard's log, which also checks that the shard accepts writes.
    running.set_health(0, Health::LeaderlessAt(EngineCommand::HoldSlots));
    client.send(b"FLUSHDB\r\nDBSIZE\r\n").await;
    until("a shard without a leader", async || running.health(0) == Health::Leaderless).await;
    running.set_health(0, Health::Well);
    assert_eq!(client.reply().await.unwrap(), b"+OK\r\n");
    assert_eq!(client.reply().await.unwrap(), b":0\r\n");
}

#[tokio::test]
async fn a_cross_shard_write_reaches_no_further_shard_after_its_timeout() {
    let (running, mut client) = start().await;
    running.set_health(1, Health::LeaderlessAt(EngineCommand::Swapdb));
    let error = error(&mut client, "SWAPDB 0 1").await;
    assert!(error.starts_with("-TIMEOUT ") && !error.contains("nothing was applied"), "{error}");
    drop(client);
    running.set_health(1, Health::Well);
    let mut client = running.connect().await;
    // This write follows all that the links still hold.
    assert_eq!(client.text(MSET).await, "OK");
    assert_eq!(client.value("DBSIZE").await, Value::Integer(8));
    assert_eq!(client.text("SELECT 1").await, "OK");
    let swapped = client.value("DBSIZE").await;
    assert!(matches!(swapped, Value::Integer(1..8)), "{swapped:?}");
}

#[tokio::test]
async fn exec_says_why_a_transaction_over_shards_is_refused() {
    let (_running, mut client) = start().await;
    let mut refused = async |second: &str| {
        for line in ["MULTI", "SET a 1", second] {
            client.call(line).await;
        }
        error(&mut client, "EXEC").await
    };
    // Many client libraries show only the reply to EXEC, so it must give the reason.
    let apart = refused("SET b 1").await;
    let reason =
        "-EXECABORT Transaction discarded because of: CROSSSLOT Keys of a transaction live on several shards";
    assert!(apart.starts_with(reason), "{apart}");
    // As in Redis.
    assert_eq!(refused("NOPE").await, "-EXECABORT Transaction discarded because of previous errors.\r\n");
}
