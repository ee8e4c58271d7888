//! `meridian migrate` with real servers under load: through kills at every step there and back, no write is lost or repeated,
//! and never do both sides take writes.

mod assessing;
mod contents;
mod digests;
mod fences;
mod identity;
mod indexes;
mod living;
mod relay;
mod rig;
mod room;
mod shards;
mod sources;
mod stale;
mod traffic;
mod verifying;

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use meridian_admin::ClusterClient;
use meridian_rt::net::{Dialer, Pool};
use meridian_testkit::{
    Client, Cluster, External, HttpClient, RedisServer, Setup, Value, client_folder, until, within,
};
use meridian_topology::LiveStep;

use crate::{WITHIN, clients::missing};
use relay::{Relay, Trap};
use rig::{Migration, Victims, info, old_server};
use traffic::Traffic;

#[test]
fn redis_7_goes_there_and_back_through_kills_at_every_step() -> Result<()> {
    there_and_back(0)
}

#[test]
fn redis_8_goes_there_and_back_through_kills_at_every_step() -> Result<()> {
    there_and_back(1)
}

#[test]
fn valkey_goes_there_and_back_through_kills_at_every_step() -> Result<()> {
    there_and_back(2)
}

fn there_and_back(program: usize) -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(program) else { return Ok(()) };
    let Some((server, mut source)) = old_server(&program, &["--repl-backlog-size", "8mb"])? else {
        return Ok(());
    };
    contents::fill(&mut source, "")?;
    source.call(&["EVAL", "redis.call('SELECT', 4) redis.call('SET', 'elsewhere', 'yes')", "0"])?;
    source.call(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=mine\nredis.register_function('mine', function() return 7 end)",
    ])?;
    let relay = Relay::start(server.address())?;
    Setup::new(3).run(|cluster| {
        let node = cluster.busiest()?;
        let url = format!("redis://{}", relay.address());
        let mut migration = Migration::new(cluster, (node + 1) % 3, &url, &[])?;
        let said = migration.expect(&format!("assess {url} --db shop"), 0, "way back: as a replica")?;
        ensure!(said.contains("brings along: app") && info(&mut source, "sync_full")? == "0", "{said}");
        let traffic = Traffic::start(server.address(), migration.clients);

        relay.arm(Trap::after("PSYNC\r\n$1\r\n?\r\n$2\r\n-1"));
        migration.start()?;
        relay.wait_sprung()?;
        migration.restart()?;
        interrupt_following(cluster, &mut migration, &mut source, &traffic)?;
        // Redis 7.0 replicates neither the new consumer nor the second delivery.
        let read = |consumer, id| vec!["XREADGROUP", "GROUP", "group", consumer, "STREAMS", "stream:3", id];
        source.pipeline(&[read("idle", "0"), read("me", "0")])?;

        for (trap, victims) in [
            (Trap::after("\r\nPAUSE\r\n"), Victims::Runner),
            (Trap::after("REPLICAOF\r\n$9\r\n127.0.0.1"), Victims::Both),
            (Trap::before("UNPAUSE"), Victims::Runner),
        ] {
            let code = migration.kill_during("cutover shop", &relay, trap, victims)?;
            // A command that outlives the runner gives the source back itself.
            ensure!(victims == Victims::Both || code == Some(1) && info(&mut source, "role")? == "master");
            migration.restart()?;
            traffic.wait_for_source()?;
        }
        migration.expect("cutover shop --max-pause 1m", 0, "writes paused for")?;
        migration.runner.kill();
        traffic.wait_for_meridian()?;
        migration.start()?;
        migration.expect("cutover shop", 0, "shop takes the writes")?;
        kill_leader(cluster, &traffic, Traffic::wait_for_meridian)?;
        source.call(&["CLIENT", "KILL", "TYPE", "master"])?;
        traffic.check(&[server.address()])?;
        ensure!(migration.client()?.call(&["FCALL", "mine", "0"])? == Value::Integer(7));

        migration.runner.kill();
        record_draining(&migration)?;
        migration.expect("rollback shop", 1, "meridian takes the writes")?;
        traffic.wait_for_meridian()?;
        migration.start()?;
        let trap = Trap::before("$2\r\nNO\r\n$3\r\nONE");
        ensure!(migration.kill_during("rollback shop", &relay, trap, Victims::Runner)? == Some(0));
        migration.expect("rollback shop", 0, "the source takes the writes")?;
        traffic.wait_for_source()?;
        traffic.check_after_rollback(&[server.address()])?;
        migration.finish("is read-only")
    });
    Ok(())
}

/// Kills the runner and the shard's leader, and breaks the link with and without the loss of its backlog.
fn interrupt_following(
    cluster: &mut Cluster,
    migration: &mut Migration,
    source: &mut Client,
    traffic: &Traffic,
) -> Result<()> {
    let full_syncs = info(source, "sync_full")?;
    migration.runner.kill();
    // The first expiry of the lease is over before the database learns of it, and of the second.
    source.pipeline(&[
        vec!["SET", "lease", "mine", "PX", "200"],
        vec!["PEXPIRE", "lease", "3600000"],
        vec!["SET", "clock", "", "PX", "200"],
    ])?;
    until(WITHIN, "the first expiry", || {
        source.call(&["EXISTS", "clock"]).is_ok_and(|count| count == Value::Integer(0))
    })?;
    migration.restart()?;
    source.call(&["CLIENT", "KILL", "TYPE", "replica"])?;
    kill_leader(cluster, traffic, Traffic::wait_for_source)?;
    traffic.check(&[traffic.source])?;
    ensure!(migration.client()?.call(&["GET", "lease"])?.as_str() == Some("mine"));
    ensure!(info(source, "sync_full")? == full_syncs, "an interruption has led to a new copy");

    migration.runner.pause()?;
    source.call(&["CLIENT", "KILL", "TYPE", "replica"])?;
    source.call(&["DEL", "text:1"])?;
    source.call(&["DEBUG", "CHANGE-REPL-ID"])?;
    migration.runner.resume()?;
    until(WITHIN, "a new copy", || info(source, "sync_full").is_ok_and(|count| count != full_syncs))?;
    traffic.check(&[traffic.source])
}

/// Restarts the leader of the database's shard while writes go on.
fn kill_leader(cluster: &mut Cluster, traffic: &Traffic, go_on: fn(&Traffic) -> Result<()>) -> Result<()> {
    let leader = within(WITHIN, "a leader", || cluster.leaders().ok()?.pop())?;
    cluster.node(leader).kill();
    cluster.start_node(leader)?;
    go_on(traffic)?;
    until(WITHIN, "the restarted node", || cluster.client(leader).is_ok() && cluster.leaders().is_ok())
}

/// Leaves the record as a runner does that is killed in the first step of a rollback, which has no command to the source.
fn record_draining(migration: &Migration) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let admin =
            ClusterClient::from_seeds(std::slice::from_ref(&migration.address), Pool::new(Dialer::direct()))?;
        let seen = admin.live_migration("shop").await?.context("no migration")?;
        admin.change_live_migration(&seen, |migration| migration.step = LiveStep::Draining).await?;
        Ok(())
    })
}

#[test]
fn a_bullmq_queue_with_running_workers_loses_no_job() -> Result<()> {
    let modules = client_folder()?.join("node/node_modules");
    if !modules.join("bullmq").exists() {
        return missing("bullmq");
    }
    let Some((server, _)) = old_server("redis-server", &[])? else { return Ok(()) };
    Setup::new(1).metrics().run(|cluster| {
        let mut migration =
            Migration::new(cluster, 0, &format!("redis://{}", server.address()), &["--json"])?;
        let folder = tempfile::tempdir()?;
        let mut command = Command::new("node");
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/bullmq.cjs")).arg(folder.path());
        command.args(
            [server.address(), migration.clients].map(|address| format!("redis://app:secret@{address}")),
        );
        let mut application = External::start(command.env("NODE_PATH", &modules))?;
        let mut work_at = |side: &str| {
            let done = || {
                fs::read_to_string(folder.path().join(side)).ok().and_then(|text| text.parse::<u64>().ok())
            };
            let wanted = done().unwrap_or(0) + 30;
            until(WITHIN, "jobs", || application.has_ended() || done().is_some_and(|done| done >= wanted))
        };
        work_at("source")?;
        migration.restart()?;
        work_at("source")?;
        let metrics =
            HttpClient::connect(cluster.nodes()[0].metrics_listen(), "", WITHIN)?.get("/metrics")?.body;
        ensure!(
            metrics.contains(r#"meridian_live_migration_step{database="shop",step="following"} 1"#),
            "{metrics}"
        );
        migration.expect("cutover shop --max-pause 1m", 0, "writes paused for")?;
        work_at("meridian")?;
        migration.expect("rollback shop --max-pause 1m --json", 0, r#""step":"rolled-back""#)?;
        work_at("source")?;
        fs::write(folder.path().join("stop"), "")?;
        eprintln!("{}", application.finish(WITHIN)?.trim());
        let exit = migration.runner.wait_exit(WITHIN)?;
        ensure!(exit.code == Some(0) && exit.log.contains(r#""step":"cut-over""#), "{}", exit.log);
        Ok(())
    });
    Ok(())
}

#[test]
fn obstacles_and_differences_are_named_and_nothing_is_switched_past_them() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &["--databases", "32"])? else {
        return Ok(());
    };
    let url = format!("redis://{}", server.address());
    Setup::new(1).run(|cluster| {
        // The source never gets an answer from this port.
        let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
        let more = ["--listen", "127.0.0.1:0", "--advertise", &silent.local_addr()?.to_string()];
        let mut migration = Migration::new(cluster, 0, &url, &more)?;
        source.call(&[
            "EVAL",
            "redis.call('SET', 'a', 1) redis.call('SELECT', 20) redis.call('SET', 'b', 1)",
            "0",
        ])?;
        cluster.client(0)?.call(&["SET", "own", "key"])?;
        migration.expect(&format!("assess {url} --json"), 1, "in the numbered database 20")?;
        migration.expect(&format!("start {url}"), 2, "needs an empty database")?;
        migration.expect(&format!("start {url}/3 --db shop"), 2, "remove the number")?;
        migration.expect("cutover shop", 2, "has no migration")?;
        source.call(&["SWAPDB", "20", "2"])?;
        migration.restart()?;
        migration.expect(
            &format!("start {url} --db shop"),
            2,
            "another `meridian migrate start` is running",
        )?;
        migration.expect("rollback shop", 2, "not cut over")?;
        migration.expect("finish shop", 2, "--abandon")?;
        ensure!(
            migration
                .client()?
                .call(&["SET", "a", "2"])
                .is_err_and(|error| error.to_string().starts_with("READONLY"))
        );

        let unreplicated = "redis.set_repl(redis.REPL_NONE) redis.call('SET', 'a', ARGV[1])";
        source.call(&["EVAL", unreplicated, "0", "2"])?;
        migration.expect("compare shop", 1, "1 keys are equal, 1 differ\n  \"a\": the values differ")?;
        migration.expect("cutover shop", 1, "the sides differ")?;
        source.call(&["EVAL", unreplicated, "0", "1"])?;
        let mut sentinel = Client::connect(server.address(), WITHIN)?;
        sentinel.call(&["SUBSCRIBE", "__sentinel__:hello"])?;
        migration.expect("cutover shop", 2, "a sentinel monitors the source")?;
        sentinel.call(&["UNSUBSCRIBE"])?;
        migration.expect("cutover shop --max-pause 1s", 1, "; the source takes the writes")?;
        source.call(&["SET", "a", "3"])?;

        migration.more.clear();
        migration.restart()?;
        migration.expect("cutover shop --max-pause 1m", 0, "shop takes the writes")?;
        let refused = migration.client()?.call(&["HEXPIRE", "h", "9", "FIELDS", "1", "f"]);
        ensure!(refused.is_err(), "the source lacks HEXPIRE: {refused:?}");
        source.call(&["CONFIG", "SET", "replica-read-only", "no"])?;
        source.call(&["SET", "a", "4"])?;
        source.call(&["CONFIG", "SET", "replica-read-only", "yes"])?;
        migration.expect("rollback shop", 1, "the key \"a\": the values differ")?;
        migration.more.push("--resync".to_owned());
        migration.runner.kill();
        migration.start()?;
        migration.expect("compare shop", 0, "2 keys are equal, 0 differ")?;
        ensure!(source.call(&["GET", "a"])?.as_str() == Some("3"));
        migration.finish("takes the writes")?;
        migration.client()?.call(&["HEXPIRE", "h", "9", "FIELDS", "1", "f"])?;
        ensure!(info(&mut source, "role")? == "slave");
        Ok(())
    });
    Ok(())
}
