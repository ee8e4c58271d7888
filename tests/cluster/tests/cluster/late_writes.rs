//! A write is not applied after `command_timeout`, wherever it has waited. Waits that its client asked for do not count.

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Setup, Value, until};

use crate::{
    WITHIN, call_until_acknowledged,
    waiting::{block, leader_of_data},
};

const SETTING: &str = "command_timeout = \"2s\"";

/// Checks the value of `key` after a write through the same process, which follows all that the process still holds.
fn expect_value(client: &mut Client, wanted: &str) -> Result<()> {
    call_until_acknowledged(client, &["SET", "barrier", "passed"])?;
    let value = client.call(&["GET", "key"])?;
    ensure!(value.as_str() == Some(wanted), "{value:?} instead of {wanted}");
    Ok(())
}

#[test]
fn a_frozen_process_does_not_apply_the_writes_in_its_sockets() {
    Setup::timed(3).setting(SETTING).run(|cluster| {
        let leader = leader_of_data(cluster)?;
        let frozen = (leader + 1) % 3;
        let mut client = cluster.client(frozen)?;
        let mut flusher = cluster.client(frozen)?;
        let mut waiter = cluster.client(frozen)?;
        call_until_acknowledged(&mut client, &["SET", "key", "first"])?;
        cluster.node(frozen).pause()?;
        client.send(&["SET", "key", "older"])?;
        flusher.send(&["FLUSHDB"])?;
        // No third replica exists, so this waits beyond the half second in which all input dates from the freeze.
        waiter.send_raw(b"WAIT 3 1000\r\nSET key older\r\n")?;
        // The clients wait for longer than the timeout.
        cluster.client(leader)?.call(&["BLPOP", "nothing", "3"])?;
        call_until_acknowledged(&mut cluster.client(leader)?, &["SET", "key", "newer"])?;
        cluster.node(frozen).resume()?;
        waiter.read()?;
        for reply in [client.read()?, flusher.read()?, waiter.read()?] {
            ensure!(matches!(&reply, Value::Error(text) if text.starts_with("CLUSTERDOWN")), "{reply:?}");
        }
        expect_value(&mut client, "newer")
    });
}

#[test]
fn a_write_at_the_end_of_a_long_pipeline_does_not_outlive_a_freeze() {
    Setup::timed(3).setting(SETTING).run(|cluster| {
        let leader = leader_of_data(cluster)?;
        let frozen = (leader + 1) % 3;
        let mut client = cluster.client(frozen)?;
        call_until_acknowledged(&mut client, &["SET", "key", "first"])?;
        cluster.node(frozen).pause()?;
        // These reads take longer than the half second in which all input dates from the freeze.
        let reads = "EVAL_RO 'for i = 1, 20000 do end' 0\r\n".repeat(1500);
        client.send_raw(format!("{reads}SET key older\r\nQUIT\r\n").as_bytes())?;
        cluster.client(leader)?.call(&["BLPOP", "nothing", "3"])?;
        call_until_acknowledged(&mut cluster.client(leader)?, &["SET", "key", "newer"])?;
        cluster.node(frozen).resume()?;
        while client.read().is_ok() {}
        expect_value(&mut cluster.client(frozen)?, "newer")
    });
}

#[test]
fn a_frozen_leader_does_not_apply_the_writes_that_have_timed_out_meanwhile() {
    Setup::timed(3).replication(1).setting(SETTING).run(|cluster| {
        let leader = leader_of_data(cluster)?;
        let mut client = cluster.client((leader + 1) % 3)?;
        call_until_acknowledged(&mut client, &["SET", "key", "first"])?;
        cluster.node(leader).pause()?;
        let reply = client.call(&["SET", "key", "late"]);
        ensure!(reply.is_err(), "{reply:?}");
        cluster.node(leader).resume()?;
        expect_value(&mut client, "first")
    });
}

#[test]
fn writes_behind_a_wait_that_was_asked_for_get_their_full_time() {
    Setup::timed(1).setting(SETTING).run(|cluster| {
        let mut client = cluster.client(0)?;
        call_until_acknowledged(&mut client, &["SET", "count", "0"])?;
        let mut blocked = block(cluster, 0, &["BLPOP", "list", "3"])?;
        blocked.send(&["INCR", "count"])?;
        client.send_raw(b"WAIT 1 3000\r\nINCR count\r\n")?;
        for client in [&mut blocked, &mut client] {
            client.read()?;
            let reply = client.read()?;
            // A slow disk may still make it time out, but it must not be refused.
            ensure!(!matches!(&reply, Value::Error(text) if text.starts_with("CLUSTERDOWN")), "{reply:?}");
        }
        until(WITHIN, "both increments", || {
            client.call(&["GET", "count"]).is_ok_and(|count| count.as_str() == Some("2"))
        })
    });
}
