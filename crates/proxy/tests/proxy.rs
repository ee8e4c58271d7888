//! Tests the proxy from the client's side: real sockets, in-memory mock shards, and a real Redis as the oracle.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

#[path = "proxy/administration.rs"]
mod administration;
#[path = "proxy/channels.rs"]
mod channels;
#[path = "proxy/charges.rs"]
mod charges;
#[path = "proxy/golden.rs"]
mod golden;
#[path = "proxy/memory.rs"]
mod memory;
#[path = "proxy/oracle.rs"]
mod oracle;
#[path = "proxy/peer.rs"]
mod peer;
#[path = "proxy/protocol.rs"]
mod protocol;
#[path = "proxy/scripts.rs"]
mod scripts;
#[path = "proxy/sockets.rs"]
mod sockets;
#[path = "proxy/tracking.rs"]
mod tracking;
#[path = "proxy/users.rs"]
mod users;

#[path = "proxy"]
mod real_time {
    mod several_shards;
}
