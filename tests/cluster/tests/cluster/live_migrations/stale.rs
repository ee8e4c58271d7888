//! No write blocks the way back, and a rollback undoes no write at the source without naming it.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use meridian_command::{
    EngineCommand,
    doc::{Arg, ArgFlags},
};
use meridian_testkit::{RedisServer, Setup, Value};
use meridian_tests_compat::CHANGING;

use super::{
    contents,
    rig::{Migration, await_value, info, old_server},
};

const REPETITIONS: usize = 10_000;
/// A call of every writing command that repeats arguments. The words between the bars are repeated, with `#` for the number
/// of the repetition and `%` for its last digit. `*N` makes as many calls instead. A PFMERGE of as many keys
/// would exceed `command-max-work`, and a fieldset of HIMPORT the limit of arguments.
const WIDE: &str = "MSET | m% # |, MSETNX | n% # |, MSETEX 10000 | e% # | EX 9000, BITOP OR bits | m% |, DEL | n% |
UNLINK | n% |, BITFIELD field | SET u8 # 7 |, PFADD visitors | # |, PFMERGE all-visitors visitors
RPUSH l | # |, LPUSH l | # |, RPUSHX l | # |, LPUSHX l | # |, LMPOP 10000 | l | LEFT COUNT 9000, BLPOP | l | 0, BRPOP | l | 0
BLMPOP 0 10000 | l | RIGHT COUNT 9000, RPUSH few 1, SORT few | GET m% | STORE sorted
SADD s | # s# |, SREM s | # |, SADD t 1 s1, SINTERSTORE s1 | t |, SUNIONSTORE s2 s | t |, SDIFFSTORE s3 t | none |
SADDEX u EX 9000 MEMBERS 10000 | # |, SPERSIST u MEMBERS 10000 | # |, SEXPIRE u 9000 MEMBERS 10000 | # |
SPEXPIRE u 9000000 MEMBERS 10000 | # |, SEXPIREAT u 5000000000 MEMBERS 10000 | # |, SPEXPIREAT u 5000000000001 MEMBERS 10000 | # |
BITROAROP OR bits2 | m% |, HIMPORT PREPARE one f, HIMPORT SET imported one 1
ZADD z | # a# # b# |, ZREM z | a# |, ZADD y 1 a, ZUNIONSTORE z1 10001 z | y |, ZINTERSTORE z2 10000 | y |
ZDIFFSTORE z3 10001 y | none |, ZMPOP 10000 | z | MIN COUNT 9000, BZPOPMIN | z | 0, BZPOPMAX | z | 0
BZMPOP 0 10000 | z | MAX COUNT 9, ZMOVEMEMBER z1 z4 MEMBERS 10000 | b# |, GEOADD g | 1.# 2.# p# |
HSET h | a# # b# # |, HMSET h | c# # |, HDEL h | b# |, HGETDEL h FIELDS 10000 | c# |, HEXPIRE h 9000 FIELDS 10000 | a# |
HPERSIST h FIELDS 10000 | a# |, HPEXPIRE h 9000000 FIELDS 10000 | a# |, HEXPIREAT h 5000000000 FIELDS 10000 | a# |
HPEXPIREAT h 5000000000001 FIELDS 10000 | a# |, HGETEX h EX 9000 FIELDS 10000 | a# |, HSETEX i EX 9000 FIELDS 10000 | f# # |
XADD wide 1-1 | f# # |, XGROUP CREATE x g 0 MKSTREAM, *N XADD x #-1 f v, XREADGROUP GROUP g c STREAMS x >
XCLAIM x g d 0 | #-1 | JUSTID, XNACK x g FAIL IDS 10000 | 1#-1 |, XACK x g | 1#-1 |, XACKDEL x g IDS 10000 | 2#-1 |
XDELEX x IDS 10000 | 3#-1 |, XDEL x | 4#-1 |
ARSET a 0 | # |, ARMSET a | 1# v |, ARDEL a | 2# |, ARDELRANGE a | 3# 3# |, ARINSERT b | # |, ARRING r 50 | # |
BF.MADD bf | # |, BF.INSERT bi ITEMS | # |
JSON.MSET | j% $ [] |, JSON.ARRAPPEND j1 $ | # |, JSON.ARRINSERT j1 $ 0 | # |";

fn wide_calls() -> Vec<Vec<String>> {
    let repeated = |text: &str| {
        let fill =
            |number: usize| text.replace('#', &number.to_string()).replace('%', &(number % 10).to_string());
        (1..=REPETITIONS).map(fill).collect::<Vec<_>>()
    };
    let lines = WIDE.lines().flat_map(|line| line.split(", ")).flat_map(|line| {
        match (line.strip_prefix("*N "), &line.split('|').collect::<Vec<_>>()[..]) {
            (Some(call), _) => repeated(call),
            (None, [head, part, tail]) => vec![format!("{head}{}{tail}", repeated(part).concat())],
            (None, _) => vec![line.to_owned()],
        }
    });
    lines.map(|line| line.split_whitespace().map(str::to_owned).collect()).collect()
}

#[test]
fn every_writing_command_that_repeats_arguments_has_a_wide_call() {
    fn repeats(args: &[Arg]) -> bool {
        args.iter().any(|arg| arg.flags.contains(ArgFlags::MULTIPLE) || repeats(arg.parts))
    }
    let called: BTreeSet<String> = wide_calls().into_iter().map(|mut words| words.swap_remove(0)).collect();
    let specs = EngineCommand::ALL.iter().map(|command| command.spec());
    let wanted = specs.filter(|spec| {
        spec.is_write() && spec.group != meridian_command::Group::Scripting && repeats(spec.docs.args)
    });
    let missing: Vec<&str> = wanted
        .filter_map(|spec| spec.name.split('|').next())
        .filter(|name| !called.contains(*name))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn the_way_back_as_a_client_carries_every_writing_command_with_10000_arguments() -> Result<()> {
    carry_every_command(&[], "")
}

#[test]
fn no_writing_command_of_the_way_back_passes_for_that_of_another_client() -> Result<()> {
    carry_every_command(&super::digests::HIDES_COUNTS, " --writers-stopped")
}

fn carry_every_command(arguments: &[&str], flag: &str) -> Result<()> {
    for program in RedisServer::programs().iter().skip(1) {
        let Some((server, _)) = old_server(program, arguments)? else { continue };
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
            migration.restart()?;
            migration.expect(
                &format!("cutover shop --way-back client --max-pause 1m{flag}"),
                0,
                "shop takes the writes",
            )?;
            let mut client = migration.client()?;
            let again = CHANGING.lines().filter(|line| !line.starts_with("FLUSH"));
            let narrow =
                CHANGING.lines().chain(again).map(|line| line.split(' ').map(str::to_owned).collect());
            let narrow: Vec<Vec<String>> = narrow.collect();
            // The database refuses the commands that the source lacks, and later ones may then fail.
            let replies = client.pipeline(&narrow)?;
            let refused = replies.iter().filter(|reply| matches!(reply, Value::Error(_))).count();
            ensure!(refused < narrow.len() / 3, "{refused} calls were refused");
            let mut failures = Vec::new();
            for calls in wide_calls().chunks(100) {
                for (call, reply) in calls.iter().zip(client.pipeline(calls)?) {
                    let has_failed =
                        matches!(&reply, Value::Error(text) if !text.contains("until the migration"));
                    failures.extend(has_failed.then(|| format!("{}: {reply:?}", call[0])));
                }
            }
            ensure!(failures.is_empty(), "{failures:?}");
            migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes")?;
            let [mut there, mut here] =
                [contents::read(&[server.address()])?, contents::read(&[migration.clients])?];
            // These expire soon, or are HyperLogLogs with a cached count.
            for key in ["s1", "p1", "p2"] {
                there.remove(&(0, key.to_owned()));
                here.remove(&(0, key.to_owned()));
            }
            contents::difference(&there, &here)
                .map_or(Ok(()), |difference| anyhow::bail!("{program}: {difference}"))
        });
    }
    Ok(())
}

#[test]
fn refused_writes_are_copied_by_a_rollback_and_a_clients_write_at_the_source_is_named() -> Result<()> {
    let limits =
        ["--rename-command", "FLUSHDB", "", "--rename-command", "LSET", "", "--proto-max-bulk-len", "1mb"];
    let Some((server, mut source)) = old_server("redis-server", &limits)? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let url = format!("redis://{}", server.address());
        let mut migration = Migration::new(cluster, 0, &url, &["--scan"])?;
        migration.expect(&format!("assess {url} --db shop"), 0, "until they are copied: LSET, FLUSHDB")?;
        source.call(&["SET", "flushed", "1"])?;
        migration.restart()?;
        migration.expect("cutover shop --writers-stopped", 0, "shop takes the writes")?;
        let mut shop = migration.client()?;
        let large = format!("SET large {}", "x".repeat(2 << 20));
        let lease = "EVAL redis.call('SET','lease',1,'PXAT',redis.call('TIME')[1]*1000+1000)redis.call('PERSIST','lease') 0";
        migration.runner.pause()?;
        for line in ["FLUSHDB", "RPUSH list a", "LSET list 0 b", &large, "SET large small", "SET cart one EX 9000", lease, "SET clock 1 PX 1000"] {
            shop.call(&line.split(' ').collect::<Vec<_>>())?;
        }
        meridian_testkit::until(crate::WITHIN, "the first expiry", || shop.call(&["GET", "clock"]).is_ok_and(|clock| clock == Value::Null))?;
        shop.call(&["SET", "later", "1"])?;
        migration.runner.resume()?;
        await_value(&mut source, "later", "1")?;
        // The source evicts the marker. An eviction counts as no command, so SUBSTR makes up for the DEL.
        let markers = source.call(&["KEYS", "meridian:way-back:offset*"])?;
        let marker = markers.as_array().and_then(|all| all.first()?.as_str()).context("a marker")?;
        source.call(&["EVAL", "redis.call('DEL', KEYS[1]) redis.call('SUBSTR', KEYS[1], 0, 0)", "1", marker])?;
        shop.call(&["INCR", "later"])?;
        await_value(&mut source, "later", "2")?;
        // A write that is not confirmed yet would be named too.
        migration.expect("compare shop", 1, "differ")?;

        source.call(&["SET", "cart", "two", "KEEPTTL"])?;
        let said = migration.expect("rollback shop", 1, "would be replaced at the source: \"cart\"")?;
        ensure!(said.matches("would be replaced").count() == 1 && source.call(&["GET", "cart"])?.as_str() == Some("two"), "{said}");
        migration.expect("rollback shop --accept-differences --max-pause 1m", 0, "replaced at the source: \"cart\"")?;
        let difference = contents::difference(&contents::read(&[server.address()])?, &contents::read(&[migration.clients])?);
        difference.map_or(Ok(()), |difference| anyhow::bail!(difference))
    });
    Ok(())
}

#[test]
fn status_counts_the_stale_keys_also_after_a_restart_and_a_flush() -> Result<()> {
    let Some((server, _)) = old_server("redis-server", &["--rename-command", "LSET", ""])? else {
        return Ok(());
    };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        migration.restart()?;
        migration.expect("cutover shop --way-back client --max-pause 1m", 0, "shop takes the writes")?;
        let await_count = |migration: &Migration, keys: u64| {
            let field = format!("\"stale_keys\":{keys},");
            meridian_testkit::until(crate::WITHIN, &field, || {
                migration.expect("status shop --json", 0, &field).is_ok()
            })
        };
        let mut shop = migration.client()?;
        let mut make_stale = |db| {
            shop.call(&["SELECT", db])?;
            shop.call(&["RPUSH", "list", "a"])?;
            shop.call(&["LSET", "list", "0", "b"])
        };
        await_count(&migration, 0)?;
        make_stale("0")?;
        migration.await_status(0, "stale keys at the source: 1")?;
        migration.runner.kill();
        make_stale("3")?;
        migration.start()?;
        await_count(&migration, 2)?;
        shop.call(&["FLUSHDB"])?;
        await_count(&migration, 1)
    });
    Ok(())
}

#[test]
fn resync_compares_and_copies_after_the_spool_is_lost() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    contents::fill(&mut source, "")?;
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        let traffic = super::Traffic::start(server.address(), migration.clients);
        migration.restart()?;
        migration.expect("cutover shop --way-back client --max-pause 1m", 0, "shop takes the writes")?;
        migration.runner.kill();
        std::fs::remove_dir_all(migration.folder()?.join("way-back"))?;
        traffic.wait_for_meridian()?;
        migration.client()?.call(&["DEL", "text:1"])?;
        migration.start()?;
        migration.await_failure("--resync")?;
        migration.more.push("--resync".to_owned());
        migration.start()?;
        migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes")?;
        traffic.wait_for_source()?;
        traffic.check_after_rollback(&[server.address()])?;
        ensure!(source.call(&["EXISTS", "text:1"])? == Value::Integer(0));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_replica_that_rejects_a_command_goes_on_and_resync_mends_it_once() -> Result<()> {
    // Without CONFIG, the source gets no password for its master.
    for lacking in ["LINSERT", "CONFIG"] {
        let limits = ["--rename-command", "LSET", "", "--rename-command", lacking, ""];
        let Some((server, mut source)) = old_server("redis-server", &limits)? else { return Ok(()) };
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
            migration.restart()?;
            migration.expect("cutover shop --way-back replica --max-pause 1m", 0, "shop takes the writes")?;
            let writes =
                ["RPUSH list a", "LSET list 0 b", "SET later 1"].map(|line| line.split(' ').collect());
            migration.client()?.pipeline(&writes)?;
            await_value(&mut source, "later", "1")?;
            migration.await_status(1, "it has rejected writes")?;
            migration.expect("compare shop", 1, "\"list\"")?;
            migration.expect("rollback shop", 1, "differs: \"list\"")?;

            migration.runner.kill();
            migration.more.push("--resync".to_owned());
            migration.start()?;
            migration.expect("compare shop", 0, "2 keys are equal, 0 differ")?;
            migration.await_status(0, "cut-over")?;

            let host = info(&mut source, "master_host")?;
            let port = info(&mut source, "master_port")?;
            source.call(&["REPLICAOF", "NO", "ONE"])?;
            source.call(&["SET", "emergency", "order"])?;
            source.call(&["REPLICAOF", &host, &port])?;
            migration.await_status(1, "asks for a full sync, which is not allowed")?;
            await_value(&mut source, "emergency", "order")
        });
    }
    Ok(())
}

#[test]
fn a_compressed_bitmap_that_is_changed_as_a_string_comes_back_as_one() -> Result<()> {
    for program in RedisServer::programs() {
        let Some((server, mut source)) = old_server(&program, &[])? else { continue };
        if source.call(&["CONFIG", "SET", "bitmap-default-roaring", "yes"]).is_err() {
            continue;
        }
        source.call(&["SETBIT", "bits", "1", "1"])?;
        source.call(&["CONFIG", "SET", "bitmap-default-roaring", "no"])?;
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
            migration.restart()?;
            migration.expect("cutover shop --max-pause 1m", 0, "writes paused for")?;
            let mut client = migration.client()?;
            client.call(&["APPEND", "bits", "home"])?;
            client.call(&["SET", "later", "arrived"])?;
            await_value(&mut source, "later", "arrived")?;
            migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes")?;
            await_value(&mut source, "bits", "@home")
        });
    }
    Ok(())
}
