//! `assess` names what would stop a migration, and a key that meridian cannot hold stops no other.

use std::process::Command;

use anyhow::{Result, ensure};
use meridian_testkit::{RedisServer, Setup, Value, binary};

use super::rig::{Migration, await_value, info, old_server};

#[test]
fn data_that_the_nodes_cannot_hold_is_a_problem() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    source.call(&["DEBUG", "POPULATE", "3000", "chat", "10000"])?;
    let url = format!("redis://{}", server.address());
    Setup::new(1).run(|cluster| {
        let migration = Migration::spread(cluster, 0, &url, &[], 2)?;
        let assess = format!("assess {url} --db shop");
        let said = migration.expect(&assess, 0, "3000 keys")?;
        ensure!(!said.contains("shards"), "{said}");
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "20mb"])?;
        migration.expect(&assess, 1, "its memory, `maxdata` or `maxmemory` is 20971520")?;
        migration.expect(
            &format!("start {url} --db shop"),
            2,
            "its memory, `maxdata` or `maxmemory` is 20971520",
        )?;
        let altered = cluster.command(&[
            "db",
            "alter",
            "shop",
            "--cross-shard",
            "refuse",
            "--address",
            &migration.address,
        ])?;
        ensure!(altered.status.success(), "{}", String::from_utf8_lossy(&altered.stderr));
        migration.expect(&format!("start {url} --db shop"), 2, "refuses commands that cross them").map(drop)
    });
    Ok(())
}

#[test]
fn a_library_that_meridian_refuses_is_a_problem() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    let library = |name: &str, setup: &str| {
        format!("#!lua name={name}\n{setup}\nredis.register_function('{name}', function() return 1 end)")
    };
    source.call(&["FUNCTION", "LOAD", &library("plain", "")])?;
    let url = format!("redis://{}", server.address());
    Setup::new(1).run(|cluster| {
        let migration = Migration::new(cluster, 0, &url, &[])?;
        let assess = format!("assess {url} --db shop");
        migration.expect(&assess, 0, "0 keys")?;
        let version = info(&mut source, "redis_version")?;
        let check = format!("if redis.REDIS_VERSION ~= '{version}' then local missing = nil missing() end");
        source.call(&["FUNCTION", "LOAD", &library("pinned", &check)])?;
        migration.expect(&assess, 1, "refuses the library of functions \"#!lua name=pinned\"").map(drop)
    });
    Ok(())
}

#[test]
fn compressed_values_count_with_their_plain_size() -> Result<()> {
    let names: Vec<String> = (0..40).map(|field| format!("the_long_name_of_an_attribute_{field}")).collect();
    for program in RedisServer::programs().iter().skip(1) {
        let Some((server, mut source)) = old_server(program, &[])? else { continue };
        if source.call(&[&["HIMPORT", "PREPARE", "user"].map(String::from), &names[..]].concat()).is_err() {
            continue;
        }
        let user = |id| format!("HIMPORT SET u{id} user{}", " 1".repeat(names.len()));
        let templates: Vec<String> = (0..25_000).map(user).collect();
        let bitmaps =
            ["CONFIG SET bitmap-default-roaring yes", "DEBUG POPULATE 20000", "SETBIT b 240000000 1"];
        let url = format!("redis://{}", server.address());
        Setup::new(1).run(|cluster| {
            let migration = Migration::new(cluster, 0, &url, &[])?;
            let mut admin = cluster.client(0)?;
            admin.call(&["CONFIG", "SET", "maxmemory", "24mb"])?;
            for lines in [templates, bitmaps.map(String::from).into()] {
                source.call(&["FLUSHALL"])?;
                source
                    .pipeline(&lines.iter().map(|line| line.split(' ').collect()).collect::<Vec<Vec<_>>>())?;
                migration.expect(&format!("assess {url} --db shop"), 1, "`maxmemory` is 25165824")?;
                let target = format!("redis://{}", cluster.client_addresses()[0]);
                let import = Command::new(binary()?).args(["import", &url, "--to", &target]).output()?;
                let said = String::from_utf8_lossy(&import.stderr);
                ensure!(
                    said.contains("nothing was written") && admin.call(&["DBSIZE"])? == Value::Integer(0),
                    "{said}"
                );
            }
            Ok(())
        });
    }
    Ok(())
}

#[test]
fn a_type_that_meridian_lacks_is_found_among_all_keys_and_stops_no_other() -> Result<()> {
    for program in RedisServer::programs() {
        let Some((server, mut source)) = old_server(&program, &[])? else { continue };
        if source.call(&["VADD", "vectors", "VALUES", "2", "1", "2", "a"]).is_err() {
            continue;
        }
        source.call(&["DEBUG", "POPULATE", "5000"])?;
        let url = format!("redis://{}", server.address());
        for more in [&[][..], &["--scan"]] {
            source.call(&["VADD", "vectors", "VALUES", "2", "1", "2", "a"])?;
            Setup::new(1).run(|cluster| {
                const REASON: &str = "it has the type vectorset";
                let mut migration = Migration::new(cluster, 0, &url, more)?;
                let said = migration.expect(&format!("assess {url} --db shop"), 1, REASON)?;
                ensure!(said.contains("would stop the migration") && said.contains("VADD"), "{said}");
                migration.start()?;
                meridian_testkit::until(crate::WITHIN, "a copy", || {
                    migration.expect("compare shop", 1, REASON).is_ok()
                })?;
                await_value(&mut migration.client()?, "key:4999", "value:4999")?;
                migration.expect("cutover shop --max-pause 1m", 1, REASON)?;
                source.call(&["DEL", "vectors"])?;
                migration.expect("compare shop", 0, "5000 keys are equal").map(drop)
            });
        }
    }
    Ok(())
}
