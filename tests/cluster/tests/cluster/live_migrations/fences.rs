//! The fence of a source is watched: each way around it shows in `status`, and an operator's exit is never undone.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Result, ensure};
use meridian_testkit::{Client, RedisServer, Setup, Value, until};

use super::{
    relay::Relay,
    rig::{Migration, attach, await_value, info, old_server, restart_empty},
};
use crate::WITHIN;

#[test]
fn a_sentinel_a_promoted_replica_and_a_lifted_fence_are_reported_and_only_a_restart_is_fenced_again()
-> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(1) else { return Ok(()) };
    let mover = ["--user", "mover", "on", ">secret", "~*", "+@all", "-pubsub"];
    let Some((server, mut source)) = old_server(&program, &mover)? else { return Ok(()) };
    let Some((second, mut replica)) = old_server(&program, &mover)? else { return Ok(()) };
    attach(&second, &mut replica, server.address())?;
    Setup::new(1).run(|cluster| {
        let mut migration =
            Migration::new(cluster, 0, &format!("redis://mover:secret@{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect("cutover shop", 2, "does not show whether a sentinel monitors it")?;
        source.call(&["ACL", "SETUSER", "mover", "+pubsub"])?;
        migration.expect("cutover shop --max-pause 1m", 0, "shop takes the writes")?;

        let mut sentinel = Client::connect(server.address(), WITHIN)?;
        sentinel.call(&["SUBSCRIBE", "__sentinel__:hello"])?;
        migration.await_status(1, "a sentinel monitors the source")?;
        drop(sentinel);
        replica.call(&["REPLICAOF", "NO", "ONE"])?;
        migration.await_status(1, "was promoted")?;

        let mut source = restart_empty(&server, source)?;
        until(WITHIN, "the fence", || info(&mut source, "role").is_ok_and(|role| role == "slave"))?;
        source.call(&["REPLICAOF", "NO", "ONE"])?;
        migration.await_status(1, "its fence was lifted")?;
        let mut source = restart_empty(&server, source)?;
        migration.runner.kill();
        migration.start()?;
        migration.expect("compare shop", 1, "its fence was lifted")?;
        ensure!(info(&mut source, "role")? == "master");
        Ok(())
    });
    Ok(())
}

#[test]
fn the_way_back_waits_while_a_user_of_the_source_can_write() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect("cutover shop --way-back client --max-pause 1m", 0, "shop takes the writes")?;
        source.call(&["ACL", "SETUSER", "rotated", "on", ">new", "(~* +set)"])?;
        migration.await_status(1, "its user rotated may run set")?;
        source.call(&["ACL", "SETUSER", "default", "+@all"])?;
        source.call(&["SET", "k", "old side"])?;
        // No write waits yet, and the comparison must not release those that come later.
        migration.expect("compare shop", 1, "only the source has it")?;
        migration.client()?.call(&["SET", "k", "new side"])?;
        until(WITHIN, "the waiting write", || migration.expect("status", 1, "(0B)").is_err())?;
        let said = migration.expect("rollback shop", 1, "the waiting writes could replace")?;
        ensure!(said.contains(r#"would replace any write of a client at the source: "k""#), "{said}");
        source.call(&["ACL", "SETUSER", "default", "-acl|list"])?;
        migration.await_status(1, "does not show whether its users can write")?;
        migration.expect("compare shop", 1, "the waiting writes could replace")?;
        ensure!(source.call(&["GET", "k"])?.as_str() == Some("old side"));
        source.call(&["ACL", "SETUSER", "rotated", "clearselectors"])?;
        source.call(&["ACL", "SETUSER", "default", "+acl|list", "-@write"])?;
        await_value(&mut source, "k", "new side")?;
        migration.await_status(0, "cut-over")?;
        migration.expect("rollback shop --max-pause 1m", 0, "created after the cutover: rotated")?;
        source.call(&["AUTH", "rotated", "new"])?;
        source.call(&["SET", "k", "again"])?;
        Ok(())
    });
    Ok(())
}

#[test]
fn a_rollback_names_the_waiting_writes_that_it_releases() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect("cutover shop --way-back client --max-pause 1m", 0, "shop takes the writes")?;
        source.call(&["ACL", "SETUSER", "default", "+@all"])?;
        migration.await_status(1, "its user default may run")?;
        migration
            .client()?
            .pipeline(&[["SET", "cart", "first"], ["SET", "cart", "second"]].map(Vec::from))?;
        migration.client()?.call(&["FUNCTION", "FLUSH"])?;
        source.call(&["SET", "cart", "old side"])?;
        let named = r#"replaces any write of a client at the source: "cart""#;
        let said = migration.expect("rollback shop --accept-differences --max-pause 1m", 0, named)?;
        ensure!(said.matches(named).count() == 1 && said.contains("the libraries of functions"), "{said}");
        ensure!(source.call(&["GET", "cart"])?.as_str() == Some("second"));
        Ok(())
    });
    Ok(())
}

#[test]
fn the_way_back_replaces_no_write_of_a_client_at_a_source_without_a_fence() -> Result<()> {
    for program in RedisServer::programs() {
        let Some((server, mut source)) = old_server(&program, &[])? else { continue };
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
            migration.restart()?;
            let cutover = "cutover shop --writers-stopped --way-back client --max-pause 1m";
            migration.expect(cutover, 0, "shop takes the writes")?;
            let mut shop = migration.client()?;
            for line in ["FUNCTION FLUSH", "FLUSHDB", "XADD s * f v", "XGROUP CREATE s g 0", "SET cart first"]
            {
                shop.call(&line.split(' ').collect::<Vec<_>>())?;
            }
            await_value(&mut source, "cart", "first")?;
            // Neither a read nor a write that fails is a stray write.
            ensure!(source.call(&["LPUSH", "cart", "x"]).is_err());
            migration.expect("compare shop", 0, "0 differ")?;
            migration.await_status(0, "cut-over")?;

            migration.runner.kill();
            source.call(&["SET", "cart", "old side"])?;
            shop.call(&["SET", "cart", "second"])?;
            migration.start()?;
            migration.await_status(1, "another client has written to the source")?;
            let said = migration.expect("rollback shop", 1, "the waiting writes could replace")?;
            ensure!(said.contains(r#"would replace any write of a client at the source: "cart""#), "{said}");
            ensure!(source.call(&["GET", "cart"])?.as_str() == Some("old side"));

            migration.runner.kill();
            migration.more.push("--resync".to_owned());
            migration.start()?;
            await_value(&mut source, "cart", "second")?;
            migration.await_status(0, "cut-over")?;
            shop.call(&["SET", "cart", "third"])?;
            await_value(&mut source, "cart", "third")?;

            source.call(&["EVAL", "redis.call('SET', KEYS[1], 'old side')", "1", "cart"])?;
            migration.await_status(1, "another client has written to the source")?;
            shop.call(&["SET", "cart", "fourth"])?;
            let named = r#"replaces any write of a client at the source: "cart""#;
            migration.expect("rollback shop --accept-differences --max-pause 1m", 0, named)?;
            ensure!(source.call(&["GET", "cart"])?.as_str() == Some("fourth"));
            Ok(())
        });
    }
    Ok(())
}

#[test]
fn a_write_of_a_client_is_noticed_while_the_way_back_deletes_keys_one_by_one() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &["--rename-command", "FLUSHDB", ""])? else {
        return Ok(());
    };
    source.call(&["EVAL", "for key = 1, 20000 do redis.call('SET', key, 1) end", "0"])?;
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect("cutover shop --writers-stopped --way-back client --max-pause 1m", 0, "shop takes")?;
        migration.client()?.call(&["FLUSHDB"])?;
        let stray = "if redis.call('DBSIZE') < 20000 then redis.call('SELECT', 1) return redis.call('SET', 'k', 1) end";
        let deadline = std::time::Instant::now() + WITHIN;
        while source.call(&["EVAL", stray, "0"])? == Value::Null {
            ensure!(std::time::Instant::now() < deadline, "no key was deleted");
        }
        migration.await_status(1, "another client has written to the source")
    });
    Ok(())
}

#[test]
fn a_worker_that_waits_at_a_source_without_a_fence_is_noticed() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        let mut await_blocked = |count: &str| {
            until(WITHIN, "the blocked clients", || {
                info(&mut source, "blocked_clients").is_ok_and(|own| own == count)
            })
        };
        let worker = || {
            let mut worker = Client::connect(server.address(), WITHIN)?;
            worker.send(&["BLPOP", "jobs", "0"])?;
            anyhow::Ok(worker)
        };
        let cutover = "cutover shop --writers-stopped --way-back client --max-pause 1m";
        migration.restart()?;
        let early = worker()?;
        await_blocked("1")?;
        migration.expect(cutover, 2, "in commands like BLPOP")?;
        drop(early);
        await_blocked("0")?;
        migration.expect(cutover, 0, "shop takes the writes")?;
        let _late = worker()?;
        migration.await_status(1, "in commands like BLPOP")
    });
    Ok(())
}

#[test]
fn a_source_behind_a_balancer_is_given_back_and_rolled_back() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    let balancer = Relay::start(server.address())?;
    balancer.serve_only_masters();
    Setup::new(1).run(|cluster| {
        let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
        let more = ["--listen", "127.0.0.1:0", "--advertise", &silent.local_addr()?.to_string()];
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", balancer.address()), &more)?;
        migration.restart()?;
        migration.expect("cutover shop", 1, "the source does not reach this machine")?;
        ensure!(info(&mut source, "master_replid2")?.bytes().all(|digit| digit == b'0'), "it was fenced");
        // Now it is fenced before the failure, and only the open connection leads to it.
        source.call(&["ACL", "SETUSER", "default", "-migrate", "-client|info"])?;
        let said = migration.expect("cutover shop --max-pause 2s", 1, "; the source takes the writes")?;
        ensure!(said.contains("leads to a balancer"), "{said}");
        source.call(&["SET", "k", "1"])?;

        source.call(&["ACL", "SETUSER", "default", "+@all"])?;
        migration.more.clear();
        migration.restart()?;
        migration.expect("cutover shop --max-pause 1m", 0, "shop takes the writes")?;
        migration.client()?.call(&["INCR", "k"])?;
        migration.runner.kill();
        migration.start()?;
        migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes")?;
        ensure!(source.call(&["INCR", "k"])? == Value::Integer(3));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_saved_fence_that_an_operator_has_removed_stays_away_after_a_restart() -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(1) else { return Ok(()) };
    // A configuration file must be the first argument.
    let folder = tempfile::tempdir()?;
    let [config, script] = ["redis.conf", "server"].map(|name| folder.path().join(name));
    fs::write(&script, format!("#!/bin/sh\nexec '{program}' '{}' \"$@\"\n", config.display()))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700))?;
    for (way_back, exit, breach) in [
        ("replica", "REPLICAOF NO ONE", "its fence was lifted"),
        ("client", "ACL SETUSER default +@all", "its user default may run"),
    ] {
        fs::write(&config, "")?;
        let Some((server, mut source)) = old_server(&script.display().to_string(), &[])? else {
            return Ok(());
        };
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
            migration.restart()?;
            migration.expect(
                &format!("cutover shop --way-back {way_back} --max-pause 1m"),
                0,
                "shop takes",
            )?;
            migration.runner.kill();
            for line in [exit, "ACL DELUSER meridian-migrate", "CONFIG REWRITE"] {
                source.call(&line.split(' ').collect::<Vec<_>>())?;
            }
            let mut source = restart_empty(&server, source)?;
            migration.start()?;
            migration.await_status(1, breach)?;
            source.call(&["SET", "k", "1"])?;
            Ok(())
        });
    }
    Ok(())
}
