//! Every kind of source arrives whole, or the import fails and says why.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use meridian_testkit::{Dev, RedisServer, Value, until};

use super::{FILL, contents, expect, folder_of, real, run};
use crate::WITHIN;

#[test]
fn append_only_files_and_compressed_files_are_read_to_their_end() -> Result<()> {
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    let to = format!("redis://{}", dev.said("clients")?);
    for (program, preamble) in RedisServer::programs().iter().zip(["no", "yes", "yes"]) {
        let arguments =
            ["--appendonly", "yes", "--appendfsync", "always", "--aof-use-rdb-preamble", preamble];
        let Some((_server, mut source, _)) = real(program, &arguments)? else { continue };
        source.call(&["EVAL", FILL, "0"])?;
        source.call(&["BGREWRITEAOF"])?;
        until(WITHIN, "the rewrite", || {
            let info = source.call(&["INFO", "persistence"]);
            info.is_ok_and(|info| {
                info.as_str().is_some_and(|info| info.contains("aof_rewrite_in_progress:0"))
            })
        })?;
        let later = "redis.call('DEL', 'text:1') redis.call('SPOP', 'set:3') redis.call('PERSIST', 'soon') \
            redis.call('XREADGROUP', 'GROUP', 'group', 'you', 'STREAMS', 'stream:3', '>') return redis.call('INCR', 'number')";
        source.call(&["EVAL", later, "0"])?;
        // Redis 7.0 does not log how many entries a group has read.
        source.call(&["XGROUP", "SETID", "stream:3", "group", "3-1", "ENTRIESREAD", "3"])?;
        // Only Redis 8.6 and later know this option.
        source.call(&["EVAL", "redis.pcall('XADD', 'produced', 'IDMP', 'p', 'm', '*', 'f', 'v')", "0"])?;
        source.call(&["SAVE"])?;
        let wanted = contents(&mut source)?;
        let folder = folder_of(&mut source)?;
        ensure!(Command::new("gzip").args(["--keep", &format!("{folder}/dump.rdb")]).status()?.success());
        for from in [format!("{folder}/appendonlydir"), "-".to_owned()] {
            client.call(&["FLUSHALL"])?;
            let compressed = fs::File::open(format!("{folder}/dump.rdb.gz"))?;
            let (code, said) = run(&["import", &from, "--to", &to], |command| command.stdin(compressed))?;
            ensure!(code == 0 && contents(&mut client)? == wanted, "{program}, {from}: {said}");
            let stale = client.call(&["XPENDING", "stream:3", "group", "IDLE", "3600000", "-", "+", "9"])?;
            ensure!(stale == Value::Array(Vec::new()), "times of delivery are lost: {stale:?}");
        }
        client.call(&["FLUSHALL"])?;
        let snapshot = fs::read(format!("{folder}/dump.rdb"))?;
        let file = format!("{folder}/other");
        let mut changed = snapshot.clone();
        let at = changed.windows(9).position(|bytes| bytes == b"elsewhere").unwrap_or_default();
        changed[at] = b'E';
        let command = b"*3\r\n$3\r\nSET\r\n$6\r\nnumber\r\n$1\r\n5\r\n";
        for (bytes, code, text) in [
            (changed, 1, "checksum"),
            (snapshot[..snapshot.len() - 20].to_vec(), 1, "cut short"),
            ([&snapshot, &command[..20]].concat(), 1, "redis-check-aof"),
            ([&snapshot, &command[..]].concat(), 0, "keys imported"),
        ] {
            ensure!(client.call(&["DBSIZE"])? == Value::Integer(0), "a damaged file has left keys");
            fs::write(&file, bytes)?;
            expect(&["import", &file, "--to", &to], code, text)?;
        }
        ensure!(client.call(&["GET", "number"])?.as_str() == Some("5"));
    }
    Ok(())
}

#[test]
fn every_master_of_a_cluster_is_read_and_written() -> Result<()> {
    let mut masters = Vec::new();
    for range in [["0", "8000"], ["8001", "16383"]] {
        let bus = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port().to_string();
        let Some(mut master) = real("redis-server", &["--cluster-enabled", "yes", "--cluster-port", &bus])?
        else {
            return Ok(());
        };
        master.1.call(&["CLUSTER", "ADDSLOTSRANGE", range[0], range[1]])?;
        master.1.call(&["CONFIG", "SET", "cluster-announce-ip", &master.0.address().ip().to_string()])?;
        masters.push((master, bus));
    }
    let other = masters[1].0.0.address();
    let bus = masters[1].1.clone();
    masters[0].0.1.call(&["CLUSTER", "MEET", &other.ip().to_string(), &other.port().to_string(), &bus])?;
    for ((_, client, _), _) in &mut masters {
        until(WITHIN, "the cluster", || {
            client
                .call(&["CLUSTER", "INFO"])
                .is_ok_and(|info| info.as_str().is_some_and(|info| info.contains("state:ok")))
        })?;
    }
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    let here = format!("redis://{}", dev.said("clients")?);
    let there = &masters[0].0.2;
    client.call(&["EVAL", "for i = 1, 500 do redis.call('SET', 'k' .. i, i) end", "0"])?;
    expect(&["import", &here, "--to", there], 0, "500 keys imported")?;
    expect(&["import", &masters[1].0.2, "--to", there], 2, "the same database")?;
    client.call(&["FLUSHALL"])?;
    expect(&["import", there, "--to", &here], 0, "a cluster of 2 masters")?;
    ensure!(client.call(&["DBSIZE"])? == Value::Integer(500));
    Ok(())
}

#[test]
fn no_refusal_is_taken_for_none_and_only_the_named_target_is_written() -> Result<()> {
    let Some((server, mut source, old)) = real("redis-server", &[])? else { return Ok(()) };
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    let to = format!("redis://{}", dev.said("clients")?);
    source.call(&[
        "EVAL",
        "redis.call('SET', 'a', 1, 'EX', 1000) redis.call('SELECT', 3) redis.call('SET', 'b', 2)",
        "0",
    ])?;
    for command in ["pttl", "dump", "scan", "info", "select", "function"] {
        source.call(&[
            "ACL",
            "SETUSER",
            command,
            "on",
            ">p",
            "~*",
            "+@all",
            &format!("-{command}"),
            "-pexpiretime",
        ])?;
        expect(&["import", &format!("redis://{command}:p@{}", server.address()), "--to", &to], 1, "NOPERM")?;
    }
    client.call(&["FLUSHALL"])?;
    expect(&["import", &old, "--to", &format!("{to}/7")], 2, "--source-db")?;
    expect(&["import", &format!("{old}/3"), "--to", &format!("{to}/7")], 0, "1 keys imported")?;
    ensure!(
        client
            .call(&[
                "EVAL",
                "local n = redis.call('DBSIZE') redis.call('SELECT', 7) return n .. redis.call('GET', 'b')",
                "0"
            ])?
            .as_str()
            == Some("02")
    );

    for (from, variable, code, text) in [
        (&to, &old, 2, "not a meridian server"),
        (&to, &to, 2, "the same database"),
        (&old, &to, 0, "2 keys imported"),
    ] {
        let (came, said) = run(&["import", from], |command| command.env("REDIS_URL", variable))?;
        ensure!(came == code && said.contains(text), "{said}");
    }
    ensure!(source.call(&["DBSIZE"])? == Value::Integer(1));
    client.call(&["ACL", "SETUSER", "app", "on", ">p", "~a*", "+@all"])?;
    let limited = to.replace("://", "://app:p@");
    expect(&["import", &limited, "--to", &limited, "--replace"], 2, "the same database")?;

    // Its master is the listener here, which never answers.
    let master = std::net::TcpListener::bind("127.0.0.1:0")?;
    source.call(&["REPLICAOF", "127.0.0.1", &master.local_addr()?.port().to_string()])?;
    expect(&["import", &old, "--to", &to], 1, "a replica without a link")?;
    Ok(())
}

#[test]
fn tls_works_with_a_self_signed_and_a_client_certificate() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [cert, key] = ["crt", "key"].map(|name| folder.path().join(name).display().to_string());
    let request =
        ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=old", "-keyout", &key, "-out", &cert];
    ensure!(Command::new("openssl").args(request).output()?.status.success());
    let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port().to_string();
    let arguments =
        ["--tls-port", &port, "--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-ca-cert-file", &cert];
    let Some((server, mut source, _)) = real("redis-server", &arguments)? else { return Ok(()) };
    source.call(&["SET", "a", "1"])?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let from = format!("valkeys://{}:{port}", server.address().ip());
    let to = format!("redis://{}", dev.said("clients")?);
    for (more, code, text) in [
        (&["--cert", &cert, "--key", &key][..], 1, "--insecure"),
        (&["--cert", &cert, "--key", &key, "--ca", &cert], 0, "1 keys imported"),
        (&["--cert", &cert, "--key", &key, "--insecure"], 0, "1 exist already"),
        (&["--ca", &cert], 1, "--cert"),
    ] {
        expect(&[&["import", &from, "--to", &to], more].concat(), code, text)?;
    }
    Ok(())
}

#[test]
fn a_source_that_loses_its_keys_meanwhile_fails_the_import() -> Result<()> {
    let Some((_server, mut source, old)) = real("redis-server", &[])? else { return Ok(()) };
    let Some((_other, mut target, to)) = real("redis-server", &[])? else { return Ok(()) };
    source.call(&["EVAL", "for i = 1, 3000 do redis.call('SET', 'k' .. i, i) end", "0"])?;
    // The target refuses the probe, and then holds the first RESTORE until the source is empty.
    target.call(&["ACL", "SETUSER", "default", "-set"])?;
    target.call(&["CLIENT", "PAUSE", "60000", "WRITE"])?;
    std::thread::scope(|scope| {
        let import = scope.spawn(|| expect(&["import", &old, "--to", &to], 1, "3000 keys fewer"));
        until(WITHIN, "the first RESTORE", || {
            target
                .call(&["INFO", "clients"])
                .is_ok_and(|info| info.as_str().is_some_and(|info| info.contains("blocked_clients:1")))
        })?;
        source.call(&["FLUSHALL"])?;
        target.call(&["CLIENT", "UNPAUSE"])?;
        import.join().map_err(|_| anyhow::anyhow!("the import panicked"))?
    })
}
