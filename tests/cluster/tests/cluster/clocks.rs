//! Wall clocks that are wrong, and are set while the cluster works: time passes all the same.

use anyhow::{Context, Result, ensure};
use meridian_rt::clock::wall_ms;
use meridian_testkit::{Client, Dev, Setup, Value, WallClock, until};

use crate::WITHIN;

/// In seconds; longer than any test waits.
const HOUR: i64 = 3600;

/// Sets a key that lives for a second, and waits until it is gone.
fn let_expire(client: &mut Client) -> Result<()> {
    client.call(&["SET", "lock", "x", "PX", "1000"])?;
    until(WITHIN, "a key that expires", || {
        client.call(&["PTTL", "lock"]).is_ok_and(|left| left == Value::Integer(-2))
    })
}

#[test]
fn keys_expire_in_time_after_all_clocks_were_set_back() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let clock = WallClock::new(folder.path(), HOUR)?;
    let dev = Dev::start_with(&[], clock.environment())?;
    let mut client = dev.client()?;
    client.call(&["SET", "session", "x", "EX", "600"])?;
    clock.set(0)?;
    let_expire(&mut client)?;
    clock.set(HOUR)?;
    let_expire(&mut client)?;
    ensure!(client.call(&["GET", "session"])?.as_str() == Some("x"), "a key went before its time");
    Ok(())
}

#[test]
fn an_absolute_time_is_the_real_time_after_a_fast_clock_was_corrected() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let clock = WallClock::new(folder.path(), HOUR)?;
    let dev = Dev::start_with(&[], clock.environment())?;
    let mut client = dev.client()?;
    client.call(&["SET", "before", "x", "EX", "600"])?;
    clock.set(0)?;
    let due = (wall_ms() / 1000 + 1800).cast_signed();
    // Reads alone must show the correction.
    until(
        WITHIN,
        "an expiry in real time",
        || matches!(client.call(&["EXPIRETIME", "before"]), Ok(Value::Integer(at)) if (0..due).contains(&at)),
    )?;
    client.call(&["SET", "session", "x", "EXAT", &due.to_string()])?;
    let_expire(&mut client)?;
    let reported = client.call(&["EXPIRETIME", "session"])?;
    ensure!(reported == Value::Integer(due), "{reported:?}, not {due}");
    Ok(())
}

#[test]
fn a_node_whose_clock_is_wrong_says_so_and_leads_nothing_until_it_is_right() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let clock = WallClock::new(folder.path(), 0)?;
    Setup::new(3).shards(3).run_unformed(|cluster| {
        let node = 2;
        cluster.node(node).kill();
        cluster.node(node).set_environment(clock.environment());
        cluster.start_node(node)?;
        cluster.init()?;
        cluster.wait_ready()?;
        let leads = || Ok::<_, anyhow::Error>(cluster.leaders()?.contains(&node));
        until(WITHIN, "a leader on every node", || leads().unwrap_or_default())?;
        let mut client = cluster.client(0)?;
        client.call(&["SET", "session", "x", "EX", "600"])?;
        clock.set(HOUR)?;
        until(WITHIN, "a node that leads nothing", || leads().is_ok_and(|leads| !leads))?;
        let address = cluster.nodes()[node].listen().to_string();
        let offset = cluster.status(0)?.clock_offset_ms(&address).context("no offset in the status")?;
        ensure!((offset - HOUR * 1000).abs() < 1000, "{offset} ms");
        let info = cluster.client(node)?.call(&["INFO", "server"])?;
        ensure!(info.as_str().is_some_and(|text| text.contains("clock_offset_ms:3")), "{info:?}");
        ensure!(client.call(&["GET", "session"])?.as_str() == Some("x"), "a key went before its time");
        let_expire(&mut client)?;
        clock.set(0)?;
        until(WITHIN, "a node that leads again", || leads().unwrap_or_default())?;
        let said = std::fs::read_to_string(cluster.nodes()[node].log())?;
        let warnings: Vec<&str> = said.lines().filter(|line| line.contains("clock differs")).collect();
        ensure!(warnings.len() == 1, "{warnings:?}");
        Ok(())
    });
    Ok(())
}
