//! Tests the replies to cluster and administration commands.

use meridian_proxy::{AdvertisedTopology, ProcessSettings};
use meridian_resp::Value;

use crate::memory::Running;

const OWN: &str = "0000000000000000000000000000000000000001";
const OTHER: &str = "0000000000000000000000000000000000000002";
const LOST: &str = "0000000000000000000000000000000000000004";

fn telling(advertised_topology: AdvertisedTopology) -> ProcessSettings {
    ProcessSettings { advertised_topology, ..ProcessSettings::default() }
}

fn node(host: &str, id: &str) -> String {
    format!("*4\r\n$8\r\n{host}\r\n:7000\r\n$40\r\n{id}\r\n*0\r\n")
}

/// A listener that accepts commands for all slots shows one master, so a client that queries every master counts each
/// key once.
#[tokio::test]
async fn one_server_is_one_master_to_clients_of_a_cluster() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut peer = running.connect().await;
    let other = node("10.0.0.2", OTHER);
    let own = node("10.0.0.1", OWN);
    let came = peer.call("CLUSTER SLOTS").await.expect("a reply");
    assert_eq!(String::from_utf8_lossy(&came), format!("*1\r\n*4\r\n:0\r\n:16383\r\n{other}{own}"));
    assert_eq!(peer.text("CLIENT SETINFO lib-name Lettuce(spring-data-redis_v3)").await, "OK");
    let nodes = peer.text("CLUSTER NODES").await;
    assert_eq!(
        nodes.lines().collect::<Vec<_>>(),
        [
            format!("{OWN} 10.0.0.1:7000@0 myself,slave {OTHER} 0 0 7 connected"),
            format!("{OTHER} 10.0.0.2:7000@0 master - 0 0 7 connected 0-16383"),
            format!("{LOST} 10.0.0.4:7000@0 slave,fail {OTHER} 0 0 7 disconnected"),
        ]
    );
    assert!(peer.text("INFO cluster").await.contains("cluster_enabled:0\r\n"));
}

/// A client of a single server connects to every address in `CLUSTER NODES`, and its commands would overtake each other.
#[tokio::test]
async fn a_client_that_probes_one_server_finds_no_other() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut peer = running.connect().await;
    let nodes = peer.text("CLUSTER NODES").await;
    assert_eq!(nodes, format!("{OWN} 10.0.0.1:7000@0 myself,master - 0 0 7 connected 0-16383\n"));
    assert!(peer.text("CLUSTER INFO").await.contains("cluster_known_nodes:1\r\n"));
    assert_eq!(peer.text("CLIENT SETINFO lib-name SE.Redis-DC").await, "OK");
    for call in ["CLUSTER NODES", "CLUSTER SLOTS"] {
        assert_eq!(peer.text(call).await, "ERR This instance has cluster support disabled", "{call}");
    }
}

#[tokio::test]
async fn a_server_may_say_that_it_is_no_cluster() {
    let running = Running::start(telling(AdvertisedTopology::None)).await;
    let mut peer = running.connect().await;
    for call in ["CLUSTER SLOTS", "CLUSTER NODES", "CLUSTER KEYSLOT a", "CLUSTER COUNTKEYSINSLOT 1"] {
        assert_eq!(peer.text(call).await, "ERR This instance has cluster support disabled", "{call}");
    }
    assert_eq!(peer.text("READONLY").await, "OK");
}

#[tokio::test]
async fn clients_of_a_cluster_find_the_leaders_that_they_can_reach() {
    let running = Running::start(telling(AdvertisedTopology::Leaders)).await;
    let mut peer = running.connect().await;
    let other = node("10.0.0.2", OTHER);
    let own = node("10.0.0.1", OWN);
    // The second shard's leader has no client address, so its first follower is shown as the master.
    let slots = format!(
        "*3\r\n*3\r\n:0\r\n:8000\r\n{other}*3\r\n:8001\r\n:16382\r\n{own}*3\r\n:16383\r\n:16383\r\n{other}"
    );
    let came = peer.call("CLUSTER SLOTS").await.expect("a reply");
    assert_eq!(String::from_utf8_lossy(&came), slots);
    let nodes = peer.text("CLUSTER NODES").await;
    assert_eq!(
        nodes.lines().collect::<Vec<_>>(),
        [
            format!("{OWN} 10.0.0.1:7000@0 myself,master - 0 0 7 connected 8001-16382"),
            format!("{OTHER} 10.0.0.2:7000@0 master - 0 0 6 connected 0-8000 16383"),
            format!("{LOST} 10.0.0.4:7000@0 slave,fail {OTHER} 0 0 6 disconnected"),
        ]
    );
    let Value::Array(shards) = peer.value("CLUSTER SHARDS").await else { panic!("an array") };
    assert_eq!(shards.len(), 2);
    // CLUSTER SHARDS includes the failed node, which CLUSTER SLOTS omits.
    let shards = peer.call("CLUSTER SHARDS").await.expect("a reply");
    let health = |health: &str| {
        let shown = format!("health\r\n${}\r\n{health}\r\n", health.len());
        String::from_utf8_lossy(&shards).matches(&shown).count()
    };
    assert_eq!((health("online"), health("fail")), (2, 1));
    assert_eq!(peer.text("CLUSTER MYSHARDID").await, "b".repeat(40));
    let replicas = peer.call(&format!("CLUSTER REPLICAS {OTHER}")).await.expect("a reply");
    assert!(replicas.starts_with(b"*1\r\n"), "{}", replicas.escape_ascii());
    for (call, reply) in [
        (format!("CLUSTER REPLICAS {LOST}"), "-ERR The specified node is not a master\r\n"),
        (format!("CLUSTER REPLICAS {OWN}"), "*0\r\n"),
        ("CLUSTER SLAVES x".to_owned(), "-ERR Unknown node x\r\n"),
        (format!("CLUSTER COUNT-FAILURE-REPORTS {OTHER}"), ":0\r\n"),
        ("CLUSTER COUNT-FAILURE-REPORTS x".to_owned(), "-ERR Unknown node x\r\n"),
        ("CLUSTER LINKS".to_owned(), "*0\r\n"),
        ("CLUSTER SAVECONFIG".to_owned(), "+OK\r\n"),
        ("ASKING".to_owned(), "+OK\r\n"),
        ("READONLY".to_owned(), "+OK\r\n"),
        ("READWRITE".to_owned(), "+OK\r\n"),
    ] {
        let came = peer.call(&call).await.expect("a reply");
        assert_eq!(String::from_utf8_lossy(&came), reply, "{call}");
    }
}

/// Clients and tools look for a module before they use its commands.
#[tokio::test]
async fn modules_are_listed_like_the_built_in_modules_of_redis() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut peer = running.connect().await;
    let list = b"*1\r\n*8\r\n$4\r\nname\r\n$6\r\nReJSON\r\n$3\r\nver\r\n:20800\r\n$4\r\npath\r\n$0\r\n\r\n$4\r\nargs\r\n*0\r\n";
    assert_eq!(peer.call("MODULE LIST").await.expect("a reply"), list);
    let hello = peer.call("HELLO 2").await.expect("a reply");
    assert!(hello.ends_with(list), "{}", hello.escape_ascii());
    let info = peer.text("INFO modules").await;
    assert!(info.contains("\r\nmodule:name=ReJSON,ver=20800,api=1,"), "{info}");
}

#[tokio::test]
async fn what_would_not_happen_is_not_confirmed() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut peer = running.connect().await;
    for call in [
        "BGREWRITEAOF",
        "CONFIG SET min-replicas-to-write 2",
        "CONFIG SET min-slaves-to-write 2",
        "CONFIG SET maxmemory-clients 1gb",
        "CONFIG SET cluster-announce-ip 192.0.2.1",
        "CONFIG SET cluster-announce-port 7000",
    ] {
        let reply = peer.call(call).await.expect("a reply");
        assert!(reply.starts_with(b"-ERR "), "{call}: {}", reply.escape_ascii());
    }
    assert_eq!(peer.text("CONFIG SET min-replicas-to-write 0 maxmemory-clients 0").await, "OK");
}

#[tokio::test]
async fn a_cluster_is_nobodys_replica() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut peer = running.connect().await;
    for call in ["REPLICAOF NO ONE", "slaveof no one"] {
        assert_eq!(peer.text(call).await, "OK", "{call}");
    }
    for call in ["REPLICAOF 127.0.0.1 6379", "SLAVEOF NO 1"] {
        let refused = peer.text(call).await;
        assert!(refused.contains("cannot be a replica of another server"), "{call}: {refused}");
    }
}

#[tokio::test]
async fn manual_cluster_and_replication_commands_are_refused_with_a_reason() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut peer = running.connect().await;
    for call in [
        "CLUSTER ADDSLOTS 1",
        "CLUSTER ADDSLOTSRANGE 1 2",
        "CLUSTER BUMPEPOCH",
        "CLUSTER DELSLOTS 1",
        "CLUSTER DELSLOTSRANGE 1 2",
        "CLUSTER FAILOVER",
        "CLUSTER FLUSHSLOTS",
        "CLUSTER FORGET x",
        "CLUSTER MEET 127.0.0.1 1",
        "CLUSTER REPLICATE x",
        "CLUSTER RESET HARD",
        "CLUSTER SET-CONFIG-EPOCH 1",
        "CLUSTER SETSLOT 1 STABLE",
        "MODULE LOADEX x",
        "SYNC",
        "PSYNC x 1",
        "REPLCONF ACK 0",
        "MIGRATE h 1 k 0 1",
        "RESTORE-ASKING k 0 x",
    ] {
        let reply = peer.call(call).await.expect("a reply");
        let reply = String::from_utf8_lossy(&reply);
        assert!(reply.starts_with("-ERR ") && !reply.contains("unknown"), "{call}: {reply}");
    }
}

#[tokio::test]
async fn refused_authentications_are_in_the_log() {
    let running = Running::start(ProcessSettings::default()).await;
    let mut peer = running.connect().await;
    assert_eq!(peer.call("ACL LOG").await.expect("a reply"), b"*0\r\n");
    for _ in 0..2 {
        peer.call("AUTH nobody x").await;
    }
    peer.call("HELLO 3 AUTH nobody x").await;
    let Value::Array(entries) = peer.value("ACL LOG").await else { panic!("an array") };
    assert_eq!(entries.len(), 2);
    let log = peer.call("ACL LOG 1").await.expect("a reply");
    let log = String::from_utf8_lossy(&log);
    assert!(log.starts_with("*1\r\n*20\r\n$5\r\ncount\r\n:1\r\n$6\r\nreason\r\n$4\r\nauth\r\n"), "{log}");
    assert!(log.contains("nobody") && log.contains("hello"), "{log}");
    assert_eq!(peer.text("ACL LOG RESET").await, "OK");
    assert_eq!(peer.call("ACL LOG").await.expect("a reply"), b"*0\r\n");
    let first = peer.text("ACL GENPASS").await;
    let second = peer.text("ACL GENPASS").await;
    assert!(first.len() == 64 && first != second, "{first} {second}");
    assert_eq!(peer.text("ACL GENPASS 5").await.len(), 2);
}
