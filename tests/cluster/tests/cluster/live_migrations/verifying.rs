//! A cutover verifies the copy at the master, up to the last write.

use std::{net::TcpListener, process::Command};

use anyhow::{Result, ensure};
use meridian_testkit::{RedisServer, Setup, Value, until};

use super::rig::{Migration, attach, await_value, info, old_server};
use crate::WITHIN;

#[test]
fn a_scanned_source_that_is_named_by_a_lagging_replica_loses_no_write() -> Result<()> {
    let Some((first, mut master)) = old_server("redis-server", &[])? else { return Ok(()) };
    let Some((second, mut replica)) = old_server("redis-server", &[])? else { return Ok(()) };
    attach(&second, &mut replica, first.address())?;
    Setup::new(1).run(|cluster| {
        let url = format!("redis://{}", second.address());
        let mut migration = Migration::new(cluster, 0, &url, &["--scan", "--rescan", "0s"])?;
        master.call(&["INCR", "orders"])?;
        await_value(&mut replica, "orders", "1")?;
        migration.restart()?;
        replica.call(&["CLIENT", "PAUSE", "600000", "WRITE"])?;
        master.call(&["INCR", "orders"])?;
        migration.expect("cutover shop", 0, "shop takes the writes")?;
        ensure!(migration.client()?.call(&["GET", "orders"])?.as_str() == Some("2"));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_key_that_goes_wrong_after_the_comparison_stops_the_cutover_and_a_duplicate_entry_does_not() -> Result<()>
{
    let Some(program) = RedisServer::programs().into_iter().nth(1) else { return Ok(()) };
    let Some((server, mut source)) = old_server(&program, &[])? else { return Ok(()) };
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &format!("redis://{}", server.address()), &[])?;
        let payment = ["XADD", "payments", "IDMP", "shop", "order-1", "*", "amount", "100"];
        source.call(&payment)?;
        migration.restart()?;
        let diverging = "redis.call('INCR', 'n') redis.set_repl(redis.REPL_NONE) redis.call('INCR', 'n')";
        source.call(&["EVAL", diverging, "0"])?;
        migration.expect("cutover shop", 1, "the key \"n\": the values differ")?;
        source.call(&["DEL", "n"])?;
        migration.expect("compare shop", 0, " 0 differ")?;
        source.call(&payment)?;
        migration.expect("cutover shop --max-pause 1m", 0, "shop takes the writes")?;
        ensure!(migration.client()?.call(&["XLEN", "payments"])? == Value::Integer(1));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_certificate_for_the_name_in_a_replicas_url_is_accepted_from_its_master() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let leaf =
        "-addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE -CA ca.crt -CAkey ca.key";
    for line in [
        "-keyout ca.key -out ca.crt -subj /CN=ca".to_owned(),
        format!("-keyout own.key -out own.crt -subj /CN=own {leaf}"),
    ] {
        let made = Command::new("openssl")
            .args(format!("req -x509 {key} {line}").split(' '))
            .current_dir(&folder)
            .output()?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }
    let [ca, cert, key] =
        ["ca.crt", "own.crt", "own.key"].map(|name| folder.path().join(name).display().to_string());
    let mut servers = Vec::new();
    for _ in 0..2 {
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port().to_string();
        let line = format!(
            "--tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {ca} --tls-auth-clients no"
        );
        let Some((server, mut client)) = old_server("redis-server", &line.split(' ').collect::<Vec<_>>())?
        else {
            return Ok(());
        };
        client.call(&["CONFIG", "SET", "tls-port", &port, "tls-replication", "yes"])?;
        servers.push((server, client, port));
    }
    let master = [servers[0].0.address().ip().to_string(), servers[0].2.clone()];
    let (server, replica, port) = &mut servers[1];
    // The name in the certificate must lead to the replica.
    let addresses = format!("{} 127.0.0.1", server.address().ip());
    replica.call(&["CONFIG", "SET", "port", "0", "bind", &addresses])?;
    replica.call(&["REPLICAOF", &master[0], &master[1]])?;
    until(WITHIN, "the replica", || info(replica, "master_link_status").is_ok_and(|link| link == "up"))?;
    Setup::new(1).run(|cluster| {
        let mut migration =
            Migration::new(cluster, 0, &format!("rediss://localhost:{port}"), &["--ca", &ca])?;
        migration.restart()?;
        migration.expect("cutover shop --max-pause 1m", 0, "shop takes the writes").map(drop)
    });
    Ok(())
}
