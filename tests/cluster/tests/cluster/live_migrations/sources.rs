//! Sources that cannot become a replica: a Redis Cluster, and services that refuse PSYNC.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, RedisServer, Setup, Value, until};

use super::{
    contents,
    relay::{Relay, Trap},
    rig::{Migration, Victims, attach, await_value, info, old_server},
    traffic::{TAGS, Traffic},
};
use crate::WITHIN;

/// Each server has an IP address of its own.
const BUS_PORT: &str = "7100";

type Master = (RedisServer, Client);

/// Three masters, one for each of the [`TAGS`]. The others know the second by its relay.
fn redis_cluster() -> Result<Option<(Vec<Master>, Relay)>> {
    let mut masters = Vec::new();
    for range in [["0", "5000"], ["5001", "10000"], ["10001", "16383"]] {
        let arguments =
            ["--cluster-enabled", "yes", "--cluster-port", BUS_PORT, "--repl-backlog-size", "8mb"];
        let Some((server, mut client)) = old_server("redis-server", &arguments)? else { return Ok(None) };
        client.call(&["CLUSTER", "ADDSLOTSRANGE", range[0], range[1]])?;
        client.call(&["CONFIG", "SET", "cluster-announce-ip", &server.address().ip().to_string()])?;
        masters.push((server, client));
    }
    let relay = Relay::start(masters[1].0.address())?;
    let port = relay.address().port().to_string();
    masters[1].1.call(&[
        "CONFIG",
        "SET",
        "cluster-announce-port",
        &port,
        "cluster-announce-bus-port",
        BUS_PORT,
    ])?;
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        let address = masters[other].0.address();
        masters[one].1.call(&[
            "CLUSTER",
            "MEET",
            &address.ip().to_string(),
            &address.port().to_string(),
            BUS_PORT,
        ])?;
    }
    for ((_, client), tag) in masters.iter_mut().zip(TAGS) {
        until(WITHIN, "the cluster", || {
            client
                .call(&["CLUSTER", "INFO"])
                .is_ok_and(|info| info.as_str().is_some_and(|info| info.contains("state:ok")))
        })?;
        contents::fill(client, tag)?;
    }
    Ok(Some((masters, relay)))
}

/// Moves the slot of a new key from the last master to the first.
fn move_slot(masters: &mut [Master]) -> Result<()> {
    masters[2].1.call(&["RPUSH", "foo", "moved"])?;
    let slot = masters[2].1.call(&["CLUSTER", "KEYSLOT", "foo"])?.as_integer().context("a slot")?.to_string();
    let mut id = |at: usize| {
        anyhow::Ok(masters[at].1.call(&["CLUSTER", "MYID"])?.as_str().context("an id")?.to_owned())
    };
    let to = id(0)?;
    let from = id(2)?;
    let address = masters[0].0.address();
    masters[0].1.call(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from])?;
    masters[2].1.call(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to])?;
    masters[2].1.call(&[
        "MIGRATE",
        &address.ip().to_string(),
        &address.port().to_string(),
        "foo",
        "0",
        "60000",
    ])?;
    masters
        .iter_mut()
        .try_for_each(|(_, client)| Ok(client.call(&["CLUSTER", "SETSLOT", &slot, "NODE", &to]).map(drop)?))
}

#[test]
fn a_redis_cluster_goes_there_and_back_through_kills_and_a_moved_slot() -> Result<()> {
    let Some((mut masters, relay)) = redis_cluster()? else { return Ok(()) };
    let all: Vec<_> = masters.iter().map(|(server, _)| server.address()).collect();
    Setup::new(3).run(|cluster| {
        let url = format!("redis://{}", all[0]);
        let node = (cluster.busiest()? + 1) % 3;
        let mut migration = Migration::spread(cluster, node, &url, &[], 2)?;
        migration.expect(&format!("assess {url} --db shop"), 0, "PSYNC from every master")?;
        let traffic = Traffic::start(all[0], migration.clients);
        migration.restart()?;
        masters[1].1.call(&["CLIENT", "KILL", "TYPE", "replica"])?;
        super::kill_leader(cluster, &traffic, Traffic::wait_for_source)?;
        move_slot(&mut masters)?;
        traffic.check(&all)?;
        ensure!(
            info(&mut masters[1].1, "sync_full")? == "1",
            "a master whose slots have stayed was copied again"
        );
        migration.restart()?;

        for (trap, victims) in
            [(Trap::after("\r\nPAUSE\r\n"), Victims::Both), (Trap::after("-@write"), Victims::Runner)]
        {
            ensure!(migration.kill_during("cutover shop", &relay, trap, victims)? != Some(0));
            migration.restart()?;
            traffic.wait_for_source()?;
        }
        // This client would take an element that the way back pushes.
        let mut blocked = Client::connect(all[0], WITHIN)?;
        let list = format!("{}jobs", TAGS[0]);
        blocked.send(&["BLPOP", &list, "0"])?;
        until(WITHIN, "a blocked client", || {
            info(&mut masters[0].1, "blocked_clients").is_ok_and(|count| count == "1")
        })?;
        migration.expect("cutover shop --max-pause 1m", 0, "shop takes the writes")?;
        migration.client()?.call(&["RPUSH", &list, "job"])?;
        traffic.wait_for_meridian()?;
        migration.runner.kill();
        migration.start()?;
        traffic.check(&all)?;

        ensure!(
            migration.kill_during("rollback shop", &relay, Trap::after("DELUSER"), Victims::Both)?.is_none()
        );
        migration.expect("rollback shop", 0, "the source takes the writes")?;
        traffic.wait_for_source()?;
        traffic.check_after_rollback(&all)?;
        for (_, client) in &mut masters {
            ensure!(client.call(&["ACL", "USERS"])?.as_array().map(<[Value]>::len) == Some(2));
            ensure!(client.call(&["KEYS", "meridian*"])? == Value::Array(Vec::new()));
        }
        migration.finish("is read-only")
    });
    Ok(())
}

#[test]
fn replicas_are_frozen_with_their_master_and_the_way_back_follows_a_failover() -> Result<()> {
    let Some((first, mut old)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((second, mut new)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((third, mut late)) = old_server("redis-server", &[])? else { return Ok(()) };
    let master = first.address();
    attach(&second, &mut new, master)?;
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", second.address()), &[])?;
        old.call(&["SET", "count", "1"])?;
        migration.restart()?;
        old.call(&["ACL", "SETUSER", "meridian-migrate"])?;
        migration.expect("cutover shop --way-back client", 2, "another migration has fenced the source")?;
        old.call(&["ACL", "DELUSER", "meridian-migrate"])?;
        migration.expect("cutover shop --way-back client --max-pause 1m", 0, "shop takes the writes")?;
        let mut shop = migration.client()?;
        shop.call(&["INCR", "count"])?;
        await_value(&mut new, "count", "2")?;

        attach(&third, &mut late, master)?;
        until(WITHIN, "the fence of a later replica", || {
            late.call(&["INCR", "count"]).is_err_and(|error| error.to_string().starts_with("NOPERM"))
        })?;
        new.call(&["REPLICAOF", "NO", "ONE"])?;
        drop(first);
        ensure!(new.call(&["INCR", "count"]).is_err_and(|error| error.to_string().starts_with("NOPERM")));
        shop.call(&["INCR", "count"])?;
        migration.expect("compare shop", 0, " 0 differ")?;
        // A write that has got past the freeze is not undone silently.
        new.call(&["ACL", "SETUSER", "default", "+@all"])?;
        new.call(&["SET", "stray", "x"])?;
        migration.expect("rollback shop", 1, "only the source has it")?;
        new.call(&["DEL", "stray"])?;
        migration.expect("rollback shop --max-pause 1m", 0, "may keep its fence")?;
        ensure!(new.call(&["INCR", "count"])? == Value::Integer(4));
        migration.finish("is read-only")
    });
    Ok(())
}

#[test]
fn a_write_to_a_numbered_database_that_the_source_lacks_is_left_out_and_named() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &["--databases", "4"])? else {
        return Ok(());
    };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect("cutover shop --max-pause 1m", 0, "shop takes the writes")?;
        let writes =
            ["SELECT 4", "SET stray x", "SELECT 0", "SET later 1"].map(|line| line.split(' ').collect());
        migration.client()?.pipeline(&writes)?;
        await_value(&mut source, "later", "1")?;
        migration.expect("rollback shop", 1, "\"stray\" of database 4: only meridian has it")?;
        migration.expect(
            "rollback shop --accept-differences --max-pause 1m",
            0,
            "stays as it is at the source",
        )?;
        ensure!(source.call(&["DBSIZE"])? == Value::Integer(1));
        Ok(())
    });
    Ok(())
}

/// The rules of a user to whom a source looks like a managed service.
const MANAGED: [&str; 9] = ["on", ">secret", "~*", "&*", "+@all", "-psync", "-sync", "-dump", "-config"];

#[test]
fn a_source_that_forbids_psync_dump_and_config_is_scanned_there_and_back() -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().take(2).next_back() else { return Ok(()) };
    let Some((server, mut source)) = old_server(&program, &["--notify-keyspace-events", "E$"])? else {
        return Ok(());
    };
    contents::fill(&mut source, "")?;
    source.call(&[&["ACL", "SETUSER", "mover"], &MANAGED[..]].concat())?;
    let relay = Relay::start(server.address())?;
    Setup::new(1).run(|cluster| {
        let url = format!("redis://mover:secret@{}", relay.address());
        let mut migration = Migration::new(cluster, 0, &url, &["--rescan", "0s"])?;
        migration.expect(&format!("assess {url} --db shop"), 0, "scanning, with about")?;
        let traffic = Traffic::start(server.address(), migration.clients);
        relay.arm(Trap::after("HSCAN"));
        migration.start()?;
        relay.wait_sprung()?;
        migration.restart()?;
        let mut client = migration.client()?;
        source.call(&["SET", "hinted", "yes"])?;
        until(WITHIN, "the key of an event", || {
            client.call(&["EXISTS", "hinted"]).is_ok_and(|count| count == Value::Integer(1))
        })?;
        // The source has no event for these.
        source.pipeline(&[
            vec!["DEL", "text:1"],
            vec!["RPUSH", "list:3", "late"],
            vec!["PERSIST", "soon"],
        ])?;
        ensure!(
            migration.kill_during("cutover shop", &relay, Trap::after("-@write"), Victims::Runner)?
                == Some(1)
        );
        migration.restart()?;
        migration.expect("compare shop", 0, " 0 differ")?;
        source.call(&["DEL", "text:2"])?;
        traffic.wait_for_source()?;
        migration.expect("cutover shop", 0, "shop takes the writes")?;
        traffic.wait_for_meridian()?;
        traffic.check(&[server.address()])?;
        migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes")?;
        traffic.wait_for_source()?;
        traffic.check_after_rollback(&[server.address()])?;
        migration.finish("is read-only")
    });
    Ok(())
}

#[test]
fn a_source_that_cannot_be_frozen_is_cut_over_only_once_its_writers_have_stopped() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    source.call(&[&["ACL", "SETUSER", "mover"], &MANAGED[..], &["-acl|setuser", "-client"]].concat())?;
    Setup::new(1).run(|cluster| {
        let url = format!("redis://mover:secret@{}", server.address());
        let mut migration = Migration::new(cluster, 0, &url, &[])?;
        let traffic = Traffic::start(server.address(), migration.clients);
        migration.restart()?;
        traffic.wait_for_source()?;
        migration.expect("cutover shop", 2, "--writers-stopped")?;
        migration.expect("cutover shop --writers-stopped", 1, "a client still writes")?;
        source.call(&["ACL", "SETUSER", "app", "-@write"])?;
        migration.expect("cutover shop --writers-stopped", 0, "shop takes the writes")?;
        traffic.wait_for_meridian()?;
        traffic.check(&[server.address()])?;
        migration.finish("takes the writes")?;
        ensure!(source.call(&["KEYS", "meridian*"])? == Value::Array(Vec::new()));
        Ok(())
    });
    Ok(())
}
