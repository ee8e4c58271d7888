//! The source goes on living during a migration, and `start` keeps to its memory and its key.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    thread,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{RedisServer, Setup, Value, until};

use super::rig::{Migration, attach, await_value, old_server, restart_empty};
use crate::WITHIN;

#[test]
fn the_sources_failover_promotes_a_real_replica_and_wait_counts_the_link() -> Result<()> {
    let Some((first, mut old)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((second, mut new)) = old_server("redis-server", &[])? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", first.address()), &[])?;
        migration.restart()?;
        old.call(&["SET", "k", "1"])?;
        ensure!(old.call(&["WAIT", "1", "0"])? == Value::Integer(1));
        old.call(&["FAILOVER"])?;
        migration.await_status(1, "FAILOVER ABORT")?;
        old.call(&["FAILOVER", "ABORT"])?;
        attach(&second, &mut new, first.address())?;
        old.call(&["FAILOVER"])?;
        until(WITHIN, "the new master", || new.call(&["SET", "k", "2"]).is_ok())?;
        await_value(&mut migration.client()?, "k", "2")
    });
    Ok(())
}

#[test]
fn a_source_that_restarts_empty_does_not_empty_its_copy_unasked() -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(1) else { return Ok(()) };
    for method in [&[][..], &["--scan", "--rescan", "100ms"]] {
        let Some((server, mut source)) = old_server(&program, &[])? else { return Ok(()) };
        source.call(&["DEBUG", "POPULATE", "100"])?;
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), method)?;
            migration.restart()?;
            restart_empty(&server, source)?.call(&["SET", "new", "1"])?;
            migration.await_failure("may have lost its data")?;
            migration.start()?;
            migration.await_failure("may have lost its data")?;
            crate::doctor::finds(cluster, "migration_stalled", "database", || Ok(()))?;
            ensure!(migration.client()?.call(&["DBSIZE"])?.as_integer() >= Some(100));
            migration.more.push("--resync".to_owned());
            migration.restart()?;
            ensure!(migration.client()?.call(&["DBSIZE"])? == Value::Integer(1));
            Ok(())
        });
    }
    Ok(())
}

#[test]
fn an_atomic_slot_migration_leads_to_a_new_copy() -> Result<()> {
    for program in RedisServer::programs().iter().skip(1) {
        let Some((_server, mut probe)) = old_server(program, &[])? else { return Ok(()) };
        // Redis 8.12 wants TLS on the bus, also on loopback.
        let setting = probe.call(&["CONFIG", "GET", "cluster-bus-port-protected-mode"])?;
        let protects_bus = setting.as_array().is_some_and(|pair| !pair.is_empty());
        let mut masters = Vec::new();
        for range in [["0", "7999"], ["8000", "16383"]] {
            // Each server has an IP address of its own.
            let mut arguments = vec!["--cluster-enabled", "yes", "--cluster-port", "7100"];
            if protects_bus {
                arguments.extend(["--cluster-bus-port-protected-mode", "no"]);
            }
            let Some((server, mut client)) = old_server(program, &arguments)? else { return Ok(()) };
            client.call(&["CLUSTER", "ADDSLOTSRANGE", range[0], range[1]])?;
            client.call(&["CONFIG", "SET", "cluster-announce-ip", &server.address().ip().to_string()])?;
            masters.push((server, client));
        }
        let [(first, taker), (_, giver)] = &mut masters[..] else { unreachable!("there are two") };
        let address = first.address();
        giver.call(&["CLUSTER", "MEET", &address.ip().to_string(), &address.port().to_string(), "7100"])?;
        until(WITHIN, "the cluster", || {
            giver.call(&["SET", "{a}k", "1"]).is_ok() && taker.call(&["SET", "{b}k", "1"]).is_ok()
        })?;
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::new(cluster, 0, &format!("redis://{address}"), &[])?;
            migration.restart()?;
            if taker.call(&["CLUSTER", "MIGRATION", "IMPORT", "15000", "16000"]).is_err() {
                let id = taker.call(&["CLUSTER", "MYID"])?;
                giver.call(&[
                    "CLUSTER",
                    "MIGRATESLOTS",
                    "SLOTSRANGE",
                    "15000",
                    "16000",
                    "NODE",
                    id.as_str().context("an id")?,
                ])?;
            }
            until(WITHIN, "the move", || taker.call(&["APPEND", "{a}k", "2"]).is_ok())?;
            await_value(&mut migration.client()?, "{a}k", "12")
        });
    }
    Ok(())
}

/// Forwards commands while `left` is positive, and has the server refuse the others as a service with a quota does.
fn meter(client: TcpStream, mut server: TcpStream, left: &AtomicI64) -> io::Result<()> {
    const REFUSAL: &[u8] = b"EVAL \"return redis.error_reply('ERR max requests limit exceeded')\" 0\r\n";
    let mut back = [server.try_clone()?, client.try_clone()?];
    back.iter().try_for_each(|socket| socket.set_nodelay(true))?;
    thread::spawn(move || {
        let [from, to] = &mut back;
        io::copy(from, to)
    });
    let mut client = BufReader::new(client);
    let length = |client: &mut BufReader<TcpStream>, command: &mut Vec<u8>| {
        let mut line = String::new();
        client.read_line(&mut line)?;
        command.extend(line.bytes());
        line.get(1..).unwrap_or_default().trim().parse::<u64>().map_err(io::Error::other)
    };
    loop {
        let mut command = Vec::new();
        for _ in 0..length(&mut client, &mut command)? {
            let bytes = length(&mut client, &mut command)?;
            client.by_ref().take(bytes + 2).read_to_end(&mut command)?;
        }
        server.write_all(if left.fetch_sub(1, Relaxed) > 0 { &command } else { REFUSAL })?;
    }
}

#[test]
fn a_pass_that_takes_more_than_a_quota_goes_on_where_it_was() -> Result<()> {
    const QUOTA: i64 = 1500;
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    source.call(&["DEBUG", "POPULATE", "1200"])?;
    let service = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("redis://{}", service.local_addr()?);
    let left = Arc::new(AtomicI64::new(QUOTA));
    let shared = Arc::clone(&left);
    let address = server.address();
    thread::spawn(move || {
        for client in service.incoming().flatten() {
            let left = Arc::clone(&shared);
            thread::spawn(move || meter(client, TcpStream::connect(address)?, &left));
        }
    });
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &url, &["--scan", "--rescan", "0s"])?;
        migration.start()?;
        migration.await_status(1, "max requests limit")?;
        until(WITHIN, "the copy", || {
            if left.load(Relaxed) < 0 {
                left.store(QUOTA, Relaxed);
            }
            migration.expect("status", 0, "following").is_ok()
        })?;
        ensure!(migration.client()?.call(&["DBSIZE"])? == Value::Integer(1200));
        Ok(())
    });
    Ok(())
}

#[test]
fn large_values_are_read_a_few_at_a_time() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &["--rdbcompression", "no"])? else {
        return Ok(());
    };
    source.call(&["DEBUG", "POPULATE", "200", "large", "500000"])?;
    Setup::new(1).run(|cluster| {
        let mut migration =
            Migration::new(cluster, 0, &format!("redis://{}", server.address()), &["--scan"])?;
        migration.restart()?;
        let status = fs::read_to_string(format!(
            "/proc/{}/status",
            migration.runner.process_id().context("it has ended")?
        ))?;
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        ensure!(peak.is_some_and(|kb| kb < 200_000), "{peak:?} kB");
        Ok(())
    });
    Ok(())
}

#[test]
fn the_spools_are_encrypted_under_a_key_file() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    let keys = tempfile::NamedTempFile::new()?;
    fs::write(&keys, "ab".repeat(32))?;
    Setup::new(1).run(|cluster| {
        let url = format!("redis://{}", server.address());
        let mut migration =
            Migration::new(cluster, 0, &url, &["--key-file", &keys.path().display().to_string()])?;
        let check_hidden = |migration: &Migration, spool: &str| {
            let files = fs::read_dir(migration.folder()?.join(spool))?.map(|entry| fs::read(entry?.path()));
            let bytes = files.collect::<Result<Vec<_>, _>>()?.concat();
            ensure!(bytes.len() > 100 && !bytes.windows(10).any(|part| part == b"plain text"), "{spool}");
            Ok(())
        };
        source.call(&["SET", "early", "plain text"])?;
        migration.restart()?;
        source.call(&["SET", "there", "plain text"])?;
        await_value(&mut migration.client()?, "there", "plain text")?;
        check_hidden(&migration, "streams/0")?;
        migration.expect("cutover shop --max-pause 1m", 0, "shop takes the writes")?;
        migration.client()?.call(&["SET", "back", "plain text"])?;
        await_value(&mut source, "back", "plain text")?;
        check_hidden(&migration, "way-back")?;
        migration.runner.kill();
        migration.expect(&format!("start {url} --db shop"), 2, "give its key with --key-file")?;
        migration.start()?;
        migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes").map(drop)
    });
    Ok(())
}
