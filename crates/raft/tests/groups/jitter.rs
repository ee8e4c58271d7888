//! Tests that distant replicas keep their leader while messages are delayed at random.

use std::time::Duration;

use bytes::Bytes;
use meridian_raft::Timing;
use meridian_rt::random;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
    time::{Instant, sleep_until},
};

use crate::{harness::Cluster, ledger::entry};

const ROUND_TRIP: Duration = Duration::from_millis(100);
const SHARDS: [u32; 6] = [1, 2, 3, 4, 5, 6];

/// The delay of a chunk. One in twenty is held up as if a packet were sent again, and with it all that follow.
fn delay() -> Duration {
    let stall = if random::next_u64().is_multiple_of(20) { 200 + random::next_u64() % 100 } else { 0 };
    ROUND_TRIP / 2 + Duration::from_millis(random::next_u64() % 30 + stall)
}

async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut chunks) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut bytes = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut bytes).await {
            if sender.send((Instant::now() + delay(), Bytes::copy_from_slice(&bytes[..count]))).is_err() {
                return;
            }
        }
    });
    while let Some((due, chunk)) = chunks.recv().await {
        sleep_until(due).await;
        if to.write_all(&chunk).await.is_err() {
            return;
        }
    }
}

/// Starts a proxy to `to` that delays both directions. Returns its address.
pub(crate) async fn jittery_line(to: String) -> String {
    let line = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = line.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((peer, _)) = line.accept().await {
            let Ok(node) = TcpStream::connect(&to).await else { return };
            peer.set_nodelay(true).and(node.set_nodelay(true)).unwrap();
            let (requests, to_peer) = peer.into_split();
            let (responses, to_node) = node.into_split();
            tokio::spawn(relay(requests, to_node));
            tokio::spawn(relay(responses, to_peer));
        }
    });
    address
}

/// Shard 1 gets writes, and the others only heartbeats. `MERIDIAN_JITTER_SECONDS` lengthens the run.
#[tokio::test(start_paused = true)]
async fn jitter_causes_no_election() {
    let seconds = std::env::var("MERIDIAN_JITTER_SECONDS").map_or(8, |seconds| seconds.parse().unwrap());
    random::reseed(seconds);
    let mut cluster = Cluster::new(SHARDS);
    cluster.has_jitter = true;
    cluster.timing = Timing::for_round_trip(ROUND_TRIP);
    cluster.start_three().await;
    let terms = || SHARDS.map(|shard| cluster.term(shard));
    let before = terms();
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut count = 0;
    while Instant::now() < end {
        count = cluster.write(1, entry(1, b"value")).await;
        assert_eq!(terms(), before, "after {count} writes");
    }
    cluster.converged(1, count).await;
}
