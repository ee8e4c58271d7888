//! At a source that has no fence and hides its counts of commands, the way back replaces no write of another client.

use anyhow::{Result, ensure};
use meridian_testkit::{Client, RedisServer, Setup, Value};

use super::{
    contents,
    rig::{Migration, await_value, old_server},
};

pub(super) const HIDES_COUNTS: [&str; 3] = ["--rename-command", "SUBSTR", ""];
const CUTOVER: &str = "cutover shop --writers-stopped --way-back client --max-pause 1m";

/// For each key: its first value, the write of a client at the source, a later write on meridian, and a read that tells them apart.
const CONFLICTS: [[&str; 4]; 12] = [
    ["SET text 1", "SET text 2", "SET text 3", "GET text"],
    ["PING", "SET new 2", "SET new 3", "GET new"],
    ["SET deleted 1", "DEL deleted", "SET deleted 3", "GET deleted"],
    ["SET lease 1 EX 9000", "EXPIRE lease 5000", "PERSIST lease", "TYPE lease"],
    ["RPUSH list a b", "LSET list 0 c", "LPOP list", "LRANGE list 0 -1"],
    ["HSET hash a 1 b 2", "HSET hash a 2 b 1", "HSET hash a 3", "HGET hash a"],
    ["SADD set a", "SADD set b", "DEL set", "SCARD set"],
    ["ZADD zset 1 a", "ZADD zset 2 a", "ZADD zset 3 a", "ZSCORE zset a"],
    [
        "XGROUP CREATE log g 0 MKSTREAM",
        "XGROUP SETID log g 2-0",
        "XGROUP SETID log g 3-0",
        "XINFO GROUPS log",
    ],
    ["XADD ids 1-1 f v", "XSETID ids 9-9", "DEL ids", "EXISTS ids"],
    ["MSET from 1 to 1", "SET to 2", "RENAME from to", "GET to"],
    ["SET {x}moved 1", "SET {x}moved 2", "RENAME {x}moved {x}other", "GET {x}moved"],
];

fn call(client: &mut Client, line: &str) -> Result<Value> {
    Ok(client.call(&line.split(' ').collect::<Vec<_>>())?)
}

fn check_equal(server: &RedisServer, migration: &Migration) -> Result<()> {
    let there = contents::read(&[server.address()])?;
    contents::difference(&there, &contents::read(&[migration.clients])?)
        .map_or(Ok(()), |line| anyhow::bail!(line))
}

#[test]
fn the_writes_of_a_client_survive_later_writes_and_a_flush_until_a_rollback_names_them() -> Result<()> {
    for (program, more) in RedisServer::programs().iter().zip([&["--scan"][..], &[]].into_iter().cycle()) {
        let Some((server, mut source)) = old_server(program, &HIDES_COUNTS)? else { continue };
        CONFLICTS.iter().try_for_each(|[first, ..]| call(&mut source, first).map(drop))?;
        call(&mut source, "SET untouched 1")?;
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), more)?;
            migration.restart()?;
            migration.expect(CUTOVER, 0, "shop takes the writes")?;
            let mut shop = migration.client()?;
            ensure!(call(&mut shop, "KEYS meridian*")? == Value::Array(Vec::new()));
            call(&mut shop, "INCR untouched")?;
            await_value(&mut source, "untouched", "2")?;
            migration.await_status(0, "cut-over")?;

            migration.runner.kill();
            let mut kept = Vec::new();
            for [_, stray, later, read] in CONFLICTS {
                call(&mut source, stray)?;
                call(&mut shop, later)?;
                kept.push((read, call(&mut source, read)?));
            }
            migration.start()?;
            for (line, value) in [("INCR untouched", "3"), ("FLUSHALL", "4")] {
                call(&mut shop, line)?;
                call(&mut shop, &format!("SET done {value}"))?;
                await_value(&mut source, "done", value)?;
                for (read, value) in &kept {
                    ensure!(call(&mut source, read)? == *value, "{program}: {read} after {line}");
                }
                ensure!(call(&mut source, "TTL lease")?.as_integer().is_some_and(|left| left > 0));
            }
            ensure!(call(&mut source, "EXISTS untouched")? == Value::Integer(0));
            migration.runner.kill();
            migration.start()?;
            migration.await_status(1, "another client has written to the source")?;

            let said = migration.expect("rollback shop", 1, "nothing was changed")?;
            for key in ["text", "new", "lease", "list", "hash", "set", "zset", "log", "ids", "to", "{x}moved"]
            {
                ensure!(
                    said.contains(&format!("would be replaced at the source: \"{key}\"")),
                    "{key}: {said}"
                );
            }
            migration.expect(
                "rollback shop --accept-differences --max-pause 1m",
                0,
                "replaced at the source: \"text\"",
            )?;
            ensure!(call(&mut source, "KEYS *")? == Value::Array(vec![Value::Bulk("done".into())]));
            Ok(())
        });
    }
    Ok(())
}

#[test]
fn expiry_reads_and_large_keys_are_no_writes_of_a_client_and_resync_accepts_one() -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(1) else { return Ok(()) };
    let Some((server, mut source)) = old_server(&program, &HIDES_COUNTS)? else { return Ok(()) };
    contents::fill(&mut source, "")?;
    source.call(&["EVAL", "for n = 0, 10000 do redis.call('RPUSH', 'large', n) end", "0"])?;
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect(CUTOVER, 0, "shop takes the writes")?;
        let mut shop = migration.client()?;
        for line in
            ["PFADD seen a", "HSET h a 1 b 2", "HPEXPIRE h 300 FIELDS 1 a", "SET lease 1 PX 400", "SET k 1"]
        {
            call(&mut shop, line)?;
        }
        await_value(&mut source, "k", "1")?;
        call(&mut source, "PFCOUNT seen")?;
        meridian_testkit::until(crate::WITHIN, "the expiry", || {
            [&mut source, &mut shop]
                .into_iter()
                .all(|side| call(side, "GET lease").is_ok_and(|lease| lease == Value::Null))
        })?;
        for line in [
            "PFADD seen b",
            "HSET h c 3",
            "SET lease 2",
            "LPOP large",
            "XGROUP CREATE log g 0 MKSTREAM",
            "COPY log copy",
            "SWAPDB 0 4",
            "SET k 7",
            "SWAPDB 0 4",
            "INCR k",
        ] {
            call(&mut shop, line)?;
        }
        await_value(&mut source, "k", "2")?;
        ensure!(call(&mut source, "GET lease")?.as_str() == Some("2"));
        migration.await_status(0, "cut-over")?;

        ensure!(call(&mut source, "XINFO GROUPS copy")?.as_array().is_some_and(|groups| groups.len() == 1));

        // The key is stale, but that is no consent to replace a client's write.
        call(&mut source, "RPUSH large stray")?;
        migration.expect("rollback shop", 1, "would be replaced at the source: \"large\"")?;
        call(&mut source, "SET k stray")?;
        call(&mut shop, "INCR k")?;
        migration.await_status(1, "another client has written to the source")?;
        migration.runner.kill();
        migration.more.push("--resync".to_owned());
        migration.start()?;
        await_value(&mut source, "k", "3")?;
        migration.await_status(0, "cut-over")?;
        call(&mut shop, "INCR k")?;
        await_value(&mut source, "k", "4")?;
        call(&mut shop, "DEL seen")?;
        migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes")?;
        check_equal(&server, &migration)
    });
    Ok(())
}

#[test]
fn a_cutover_that_cannot_store_the_digests_fails_and_leaves_none() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &HIDES_COUNTS)? else { return Ok(()) };
    for line in ["MSET a 1 b 2 c 3", "SELECT 4", "HSET refused f v", "SELECT 0", "ACL SETUSER default -hlen"]
    {
        call(&mut source, line)?;
    }
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect(CUTOVER, 1, "--way-back none cuts over without one; the source takes the writes")?;
        ensure!(call(&mut source, "KEYS meridian*")? == Value::Array(Vec::new()));
        migration.expect(
            "cutover shop --writers-stopped --way-back none --max-pause 1m",
            0,
            "shop takes the writes",
        )?;
        ensure!(call(&mut migration.client()?, "KEYS meridian*")? == Value::Array(Vec::new()));
        Ok(())
    });
    Ok(())
}

#[test]
fn digests_tell_values_apart_in_a_lua_without_sha1() -> Result<()> {
    let Some((_server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    let library = include_str!("../../../../../crates/migrate/src/way_back/digest.lua");
    ensure!(library.contains("if redis.sha1hex then"));
    let library = library.replace("if redis.sha1hex then", "if false then");
    let mut run = |line: &str, action: &str| {
        call(&mut source, line)?;
        anyhow::Ok(source.call(&[
            "EVAL",
            &format!("{library} return {action}(KEYS[1], 'digests')"),
            "1",
            key_of(line),
            "0",
        ])?)
    };
    for [first, stray, ..] in
        CONFLICTS.into_iter().filter(|[first, stray, ..]| key_of(first) == key_of(stray))
    {
        run(first, "store_digest")?;
        ensure!(run(&format!("TYPE {}", key_of(first)), "check_digest")?.as_str() == Some("same"), "{first}");
        ensure!(run(stray, "check_digest")?.as_str() == Some("changed"), "{stray}");
    }
    Ok(())
}

fn key_of(line: &str) -> &str {
    line.split(' ').nth(if line.starts_with("XGROUP") { 2 } else { 1 }).unwrap_or_default()
}
