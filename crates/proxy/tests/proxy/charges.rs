//! Runs every command that the proxy answers itself with large arguments, and compares the memory that stays allocated with
//! the charge on the database's pools.

#![expect(unsafe_code, reason = "an allocator implements an unsafe trait")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

use meridian_command::ProxyCommand;
use meridian_proxy::ProcessSettings;
use meridian_resp::write_command;
use tokio::net::TcpStream;

use crate::{
    memory::Running,
    peer::{Peer, until},
};

/// The bytes of each call's arguments, and the number of arguments in a call that has many. Some commands refuse 256 KB.
const CALL_BYTES: usize = 224 << 10;
const MANY: usize = 512;
/// The bytes that a call may leave allocated without a charge: a connection's own buffers, and the command's statistics.
const UNCHARGED_BYTES_MAX: i64 = 128 << 10;

thread_local! {
    /// The bytes that this thread has allocated and not freed. A test's server runs on the test's thread.
    static LIVE_BYTES: Cell<i64> = const { Cell::new(0) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: all calls are passed on unchanged, and the counter needs no allocation.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LIVE_BYTES.set(LIVE_BYTES.get() + layout.size() as i64);
        // SAFETY: the caller's guarantees apply.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        LIVE_BYTES.set(LIVE_BYTES.get() - layout.size() as i64);
        // SAFETY: the caller's guarantees apply.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Argument lists: one long word in each position and after the keywords that introduce one, and many different words.
fn shapes() -> Vec<Vec<String>> {
    let long = "x".repeat(CALL_BYTES);
    let many = || (0..MANY).map(|number| format!("{number:04}{}", &long[..CALL_BYTES / MANY]));
    let with_long = |line: &str| line.split(' ').map(|word| word.replace('#', &long)).collect();
    let prefixes = many().flat_map(|prefix| ["PREFIX".to_owned(), prefix]);
    let lines = ["#", "# 1", "1 #", "LIB-NAME #", "2 SETNAME #", "ON BCAST PREFIX #"];
    let prefixes = ["ON", "BCAST"].map(str::to_owned).into_iter().chain(prefixes).collect();
    lines.into_iter().map(with_long).chain([many().collect(), prefixes]).collect()
}

/// The allocated bytes, and the charge on all pools.
async fn measure(observer: &mut Peer<TcpStream>) -> (i64, i64) {
    let info = observer.text("INFO memory").await;
    let pools = info.lines().filter_map(|line| line.strip_prefix("meridian_pool_")?.split(['=', ',']).nth(1));
    let charged: i64 = pools.map(|bytes| bytes.parse::<i64>().unwrap()).sum();
    drop(info);
    (LIVE_BYTES.get(), charged)
}

/// Makes a call on a new connection after `setup`, reads its replies, and returns the growth of both values of [`measure`].
async fn growth(
    running: &Running,
    observer: &mut Peer<TcpStream>,
    setup: &[&str],
    call: &[u8],
) -> (i64, i64) {
    // The end of the last connection must not fall between the two readings of a measurement.
    until("one client", async || observer.text("INFO clients").await.contains("\nconnected_clients:1\r"))
        .await;
    // Nor must the eviction of an earlier client's long name from the slow log, which the entry of INFO itself may cause.
    assert_eq!(observer.text("SLOWLOG RESET").await, "OK");
    let mut client = running.connect().await;
    for line in setup {
        assert!(!client.call(line).await.unwrap().starts_with(b"-"), "{line}");
    }
    let before = measure(observer).await;
    client.send(call).await;
    // An unknown command has a reply in every mode. A connection may yield between its reply and the release of the request,
    // so only the second reply shows that the call is over.
    for _ in 0..2 {
        client.send(b"THE-END\r\n").await;
        while client.reply().await.is_some_and(|reply| !reply.starts_with(b"-ERR unknown command 'THE-END'"))
        {
        }
    }
    client.shrink();
    let after = measure(observer).await;
    (after.0 - before.0, after.1 - before.1)
}

#[tokio::test]
async fn the_memory_that_a_command_leaves_allocated_is_charged() {
    let running =
        Running::start(ProcessSettings { slow_log_slower_than: 0, ..ProcessSettings::default() }).await;
    let mut observer = running.connect().await;
    assert_eq!(observer.text("ACL SETUSER narrow on >p ~a +@all").await, "OK");
    let shapes = shapes();
    // The memory quota counts users, and failed logins are delayed.
    let skipped = [ProxyCommand::AclSetuser, ProxyCommand::Auth, ProxyCommand::AclResttoken];
    let names = ProxyCommand::ALL.iter().filter(|command| !skipped.contains(command));
    let calls = names.map(|command| (&[][..], command.spec().name)).chain([
        (&["MULTI"][..], "ECHO"),
        (&["AUTH narrow p"], "GET"),
        (&["AUTH narrow p"], "SUBSCRIBE"),
        (&["HELLO 3", "CLIENT TRACKING ON"], "GET"),
    ]);
    let mut faults = Vec::new();
    let mut keeping = Vec::new();
    for (setup, name) in calls {
        for (number, shape) in shapes.iter().enumerate() {
            let words: Vec<&str> = name.split('|').chain(shape.iter().map(String::as_str)).collect();
            let mut call = Vec::new();
            write_command(&mut call, words.iter().map(|word| word.as_bytes()));
            let (allocated, charged) = growth(&running, &mut observer, setup, &call).await;
            keeping.extend((allocated > UNCHARGED_BYTES_MAX).then_some(name));
            let bytes = allocated - charged;
            if bytes > UNCHARGED_BYTES_MAX {
                faults.push(format!("{name} in shape {number} after {setup:?}: {bytes} bytes"));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
    for name in ["PSUBSCRIBE", "WATCH", "CLIENT|SETNAME", "CLIENT|TRACKING", "ECHO", "GET"] {
        assert!(keeping.contains(&name), "the memory of {name} was not seen: {keeping:?}");
    }
}
