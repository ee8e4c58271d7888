//! Client libraries of other languages, by scripts beside this test that `scripts/setup` installs the libraries for.
//!
//! A script checks what it can by itself, then writes through one connection until it is told to stop by a file, and
//! reads everything back. It exits with zero only if all is well.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, External, Setup, client_folder, skip, until};

use crate::WITHIN;

/// Says that a client is not there. Where the CI runs it must be.
pub(crate) fn missing(name: &str) -> Result<()> {
    skip(format!("{name} is not installed; scripts/setup installs it"))
}

/// Whether `probe` succeeds. If not, the test is skipped as by [`missing`].
pub(crate) fn is_installed_for_full_tier(name: &str, probe: &mut Command) -> Result<bool> {
    let is_installed = probe.output().is_ok_and(|output| output.status.success());
    if !is_installed {
        skip(format!("{name} is not installed; scripts/setup --full installs it"))?;
    }
    Ok(is_installed)
}

#[test]
fn redis_py() -> Result<()> {
    let python = client_folder()?.join("python/bin/python");
    if !python.exists() {
        return missing("redis-py");
    }
    Setup::new(3).shards(2).run(|cluster| through_a_failover(cluster, &python, "redis_py.py"));
    Ok(())
}

#[test]
fn ioredis() -> Result<()> {
    let modules = client_folder()?.join("node/node_modules");
    if !modules.exists() {
        return missing("ioredis");
    }
    Setup::new(3).shards(2).run(|cluster| through_a_failover(cluster, Path::new("node"), "ioredis.cjs"));
    Ok(())
}

/// The client talks to one node. First another node dies, which it must not notice; then its own does, and comes back.
fn through_a_failover(cluster: &mut Cluster, program: &Path, script: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = |name: &str| folder.path().join(name);
    let leader = cluster.busiest()?;
    let own = (leader + 1) % 3;
    let address = cluster.client_addresses()[own];
    let mut command = Command::new(program);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(script));
    command.arg(address.ip().to_string()).arg(address.port().to_string()).arg(folder.path());
    command.env("NODE_PATH", client_folder()?.join("node/node_modules"));
    let mut client = External::start(&mut command)?;
    let written =
        |name: &str| fs::read_to_string(file(name)).ok().and_then(|text| text.trim().parse::<u64>().ok());
    // How far it has got; it ends early only with an error, which finish() shows.
    let go_on = |client: &mut External| -> Result<()> {
        let wanted = written("acknowledged").unwrap_or(0) + 200;
        until(WITHIN, "writes of the client", || {
            client.has_ended() || written("acknowledged").is_some_and(|count| count >= wanted)
        })
    };
    go_on(&mut client)?;
    cluster.node(leader).kill();
    go_on(&mut client)?;
    cluster.start_node(leader)?;
    cluster.wait_ready()?;
    let errors = written("errors");
    ensure!(client.has_ended() || errors == Some(0), "the death of another node was noticed: {errors:?}");
    cluster.node(own).kill();
    cluster.start_node(own)?;
    cluster.wait_ready()?;
    go_on(&mut client)?;
    fs::write(file("stop"), "")?;
    eprintln!("{script}: {}", client.finish(WITHIN)?.trim());
    Ok(())
}
