//! After a cutover, the source is known by its identity: its successors are fenced, and unrelated servers are left alone.

use anyhow::{Context, Result, ensure};
use meridian_client::{RoutedRequest, ServerClient, ServerTls};
use meridian_testkit::{Client, RedisServer, Setup, Value, until};

use super::rig::{Migration, attach, await_value, info, old_server, restart_empty};
use crate::WITHIN;

fn is_fenced(client: &mut Client) -> bool {
    client.call(&["DEL", "none"]).is_err_and(|error| error.to_string().starts_with("NOPERM"))
}

#[test]
fn a_replica_that_was_promoted_unseen_is_fenced_and_rolled_back_to() -> Result<()> {
    let Some((first, mut old)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((second, mut new)) = old_server("redis-server", &[])? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", first.address()), &[])?;
        migration.restart()?;
        migration.expect("cutover shop --way-back client --max-pause 1m", 0, "shop takes the writes")?;
        migration.runner.kill();
        attach(&second, &mut new, first.address())?;
        until(WITHIN, "the failover", || old.call(&["FAILOVER"]).is_ok())?;
        until(WITHIN, "the new master", || info(&mut new, "role").is_ok_and(|role| role == "master"))?;
        migration.start()?;
        migration.client()?.call(&["INCR", "k"])?;
        await_value(&mut new, "k", "1")?;
        ensure!(is_fenced(&mut new));
        migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes")?;
        ensure!(new.call(&["INCR", "k"])? == Value::Integer(2));
        Ok(())
    });
    Ok(())
}

#[test]
fn an_unrelated_master_of_the_old_server_is_reported_and_not_fenced() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((first, mut master)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((second, mut replica)) = old_server("redis-server", &[])? else { return Ok(()) };
    attach(&second, &mut replica, first.address())?;
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect("cutover shop --way-back client --max-pause 1m", 0, "shop takes the writes")?;
        attach(&server, &mut source, first.address())?;
        migration.await_status(1, "cannot be shown to descend")?;
        migration.expect("rollback shop --accept-differences", 1, "cannot be shown to descend")?;
        ensure!(!is_fenced(&mut master) && !is_fenced(&mut replica));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_process_with_other_data_at_the_sources_address_is_fenced_only_by_resync() -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(1) else { return Ok(()) };
    for way_back in ["replica", "client"] {
        let Some((server, source)) = old_server(&program, &[])? else { return Ok(()) };
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
            migration.restart()?;
            migration.expect(
                &format!("cutover shop --way-back {way_back} --max-pause 1m"),
                0,
                "shop takes",
            )?;
            migration.runner.kill();
            let mut other = restart_empty(&server, source)?;
            other.call(&["SET", "k", "unrelated"])?;
            migration.client()?.call(&["SET", "k", "shop"])?;
            migration.start()?;
            migration.await_status(1, "cannot be shown to")?;
            ensure!(other.call(&["APPEND", "k", "!"])? == Value::Integer(10));

            migration.runner.kill();
            migration.more.push("--resync".to_owned());
            migration.start()?;
            await_value(&mut other, "k", "shop")?;
            ensure!(other.call(&["DEL", "k"]).is_err());
            Ok(())
        });
    }
    Ok(())
}

#[test]
fn the_way_back_to_a_source_without_a_fence_leaves_another_server_at_its_address_alone() -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(1) else { return Ok(()) };
    let Some((server, mut source)) = old_server(&program, &[])? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect(
            "cutover shop --writers-stopped --way-back client --max-pause 1m",
            0,
            "shop takes",
        )?;
        migration.client()?.call(&["SET", "k", "first"])?;
        await_value(&mut source, "k", "first")?;
        let marker = source.call(&["KEYS", "meridian:way-back:offset:*"])?;
        let marker =
            marker.as_array().and_then(|keys| keys.first()?.as_str()).context("no marker")?.to_owned();
        let position = source.call(&["GET", &marker])?.as_str().context("no position")?.to_owned();

        migration.runner.kill();
        let mut other = restart_empty(&server, source)?;
        other.call(&["SET", "k", "unrelated"])?;
        migration.client()?.call(&["SET", "k", "second"])?;
        migration.start()?;
        migration.await_status(1, "cannot be shown to be the source")?;
        migration.expect("rollback shop --accept-differences", 1, "cannot be shown to be the source")?;
        ensure!(other.call(&["GET", "k"])?.as_str() == Some("unrelated"));

        // A restart from an append-only file keeps no id, but the keys.
        other.call(&["SET", &marker, &position])?;
        // It is the source, but a client may have written while nobody was counting.
        migration.await_status(1, "a new master no longer rule that out")?;
        ensure!(other.call(&["GET", "k"])?.as_str() == Some("unrelated"));
        let named = r#"replaces any write of a client at the source: "k""#;
        migration.expect("rollback shop --accept-differences --max-pause 1m", 0, named)?;
        await_value(&mut other, "k", "second")
    });
    Ok(())
}

#[test]
fn another_master_of_a_source_without_a_fence_is_adopted_neither_when_empty_nor_by_resync() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((second, mut other)) = old_server("redis-server", &[])? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect(
            "cutover shop --writers-stopped --way-back client --max-pause 1m",
            0,
            "shop takes",
        )?;
        attach(&server, &mut source, second.address())?;
        migration.await_status(1, "cannot be shown to be the source")?;
        other.call(&["SET", "k", "unrelated"])?;
        migration.runner.kill();
        migration.more.push("--resync".to_owned());
        migration.start()?;
        migration.expect("rollback shop --accept-differences", 1, "cannot be shown to be the source")?;
        ensure!(other.call(&["GET", "k"])?.as_str() == Some("unrelated"));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_pinned_client_sends_nothing_to_a_new_process_at_the_same_address() -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(1) else { return Ok(()) };
    let Some((server, mut first)) = old_server(&program, &[])? else { return Ok(()) };
    let url = format!("redis://{}", server.address()).parse().map_err(anyhow::Error::msg)?;
    let mut client = ServerClient::connect(url, &ServerTls::default(), drop)?;
    client.pin([info(&mut first, "run_id")?].into());
    let delete = || RoutedRequest::keyed(&[b"DEL", b"k"]);
    ensure!(client.call(0, delete())?.as_integer() == Some(0));
    let mut second = restart_empty(&server, first)?;
    second.call(&["SET", "k", "unrelated"])?;
    ensure!(client.call(0, delete()).is_err_and(|error| error.to_string().contains("another process")));
    ensure!(second.call(&["GET", "k"])?.as_str() == Some("unrelated"));
    Ok(())
}

#[test]
fn a_pinned_client_of_a_cluster_does_without_the_replica_in_its_url() -> Result<()> {
    let Some((replica, _)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((master, mut own)) = old_server("redis-server", &[])? else { return Ok(()) };
    let connect = |server: &RedisServer| {
        let url = format!("redis://{}", server.address()).parse().map_err(anyhow::Error::msg)?;
        anyhow::Ok(ServerClient::connect(url, &ServerTls::default(), drop)?)
    };
    let mut client = connect(&replica)?;
    client.slots = [((0, 16_383), connect(&master)?.entry)].into();
    client.pin([info(&mut own, "run_id")?].into());
    ensure!(client.call(0, RoutedRequest::at(&client.entry, &[b"PING"]))?.as_str() == Some("PONG"));
    Ok(())
}
