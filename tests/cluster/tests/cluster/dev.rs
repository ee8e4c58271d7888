//! `meridian dev`, as a newcomer meets it.

use std::{
    net::{Ipv6Addr, SocketAddr, TcpListener},
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use meridian_testkit::{Addresses, Client, Dev, Process, Value, binary, until};

use crate::{WITHIN, read_back, write};

#[test]
fn a_cluster_in_one_process_serves_and_leaves_nothing_behind() -> Result<()> {
    let mut dev = Dev::start(&["--shards", "2"])?;
    let data = dev.data()?.to_owned();
    ensure!(data.is_dir(), "{} is no directory", data.display());
    let mut client = dev.client()?;
    write(&mut client, "a", 100)?;
    read_back(&mut client, "a", 100)?;
    let node = dev.greeting().lines().find(|line| line.trim_start().starts_with("node")).unwrap_or_default();
    let address = node.split_whitespace().nth(2).unwrap_or_default();
    let status = std::process::Command::new(binary()?).args(["status", "--address", address]).output()?;
    let table = String::from_utf8(status.stdout)?;
    ensure!(status.status.success() && table.contains("us-east"), "{table}");
    let exit = dev.interrupt(WITHIN)?;
    ensure!(exit.code == Some(0) && exit.log.is_empty(), "exit code {:?}\n{}", exit.code, exit.log);
    ensure!(!data.exists(), "{} is still there", data.display());
    Ok(())
}

#[test]
fn localhost_is_served_whichever_address_that_is() -> Result<()> {
    let dev = Dev::start(&["--nodes", "1"])?;
    let port = dev.said("clients")?.parse::<SocketAddr>()?.port();
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        return meridian_testkit::skip("this machine has no IPv6");
    }
    let mut client = Client::connect((Ipv6Addr::LOCALHOST, port).into(), WITHIN)?;
    write(&mut client, "a", 1)?;
    read_back(&mut dev.client()?, "a", 1)
}

#[test]
fn it_serves_only_the_addresses_that_it_was_given() -> Result<()> {
    let addresses = Addresses::new()?;
    let dev = Dev::start(&["--nodes", "1", "--bind", &addresses.ip().to_string()])?;
    let address: SocketAddr = dev.said("clients")?.parse()?;
    ensure!(address.ip() == addresses.ip(), "{address}");
    write(&mut dev.client()?, "a", 1)
}

/// Nobody sees it any more, and it would keep the port.
#[test]
fn it_ends_with_its_terminal() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let log = folder.path().join("log");
    let data = folder.path().join("data");
    std::fs::create_dir(&data)?;
    let mut terminal = Process::new("a terminal".to_owned(), log);
    let mut command = std::process::Command::new("script");
    let typed = format!("exec {} dev --port 0 --nodes 1", binary()?.display());
    command.args(["--quiet", "--command", &typed, "/dev/null"]).env("TMPDIR", &data);
    terminal.start(&mut command, None)?;
    until(WITHIN, "the greeting", || terminal.log_of_run().is_ok_and(|said| said.contains("redis-cli")))?;
    let left = || std::fs::read_dir(&data).map_or(0, Iterator::count);
    ensure!(left() == 1, "its data is not in {}", data.display());
    terminal.kill();
    until(WITHIN, "its end, with which it removes its data", || left() == 0)
}

/// A supervisor or an editor that has started it takes it along.
#[test]
fn it_ends_at_a_hangup_without_a_terminal() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut dev = Process::new("meridian dev".to_owned(), folder.path().join("log"));
    // Under nohup the tests would pass on that the signal is ignored.
    let mut command = std::process::Command::new("env");
    command.arg("--default-signal=HUP").arg(binary()?).args(["dev", "--port", "0", "--nodes", "1"]);
    dev.start(command.env("TMPDIR", folder.path()), None)?;
    until(WITHIN, "the greeting", || dev.log_of_run().is_ok_and(|said| said.contains("redis-cli")))?;
    dev.hang_up()?;
    let exit = dev.wait_exit(WITHIN)?;
    ensure!(exit.code.is_none(), "it was not ended by the signal but with exit code {:?}", exit.code);
    Ok(())
}

#[test]
fn wait_and_cluster_info_cover_unused_shards() -> Result<()> {
    let dev = Dev::start(&["--shards", "6"])?;
    let mut client = dev.client()?;
    let replicas = client.call(&["WAIT", "2", "0"])?;
    ensure!(replicas == Value::Integer(2), "WAIT: {replicas:?}");
    until(WITHIN, "a cluster that is ok", || {
        let info = client.call(&["CLUSTER", "INFO"]);
        info.is_ok_and(|info| info.as_str().is_some_and(|text| text.contains("cluster_state:ok")))
    })
}

#[test]
fn kept_data_is_there_the_next_time() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("kept").display().to_string();
    let arguments = ["--data", &data, "--regions", "here,there", "--nodes", "3"];
    let mut dev = Dev::start(&arguments)?;
    ensure!(dev.greeting().contains("there"), "{}", dev.greeting());
    write(&mut dev.client()?, "a", 100)?;
    ensure!(dev.interrupt(WITHIN)?.code == Some(0), "a graceful end");
    let mut dev = Dev::start(&arguments)?;
    let mut client = dev.client()?;
    read_back(&mut client, "a", 100)?;
    write(&mut client, "b", 100)?;
    // A power cut.
    dev.kill();
    let dev = Dev::start(&arguments)?;
    read_back(&mut dev.client()?, "b", 100)
}

#[test]
fn users_for_http_stay_as_they_are() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("kept").display().to_string();
    let arguments = ["--data", &data, "--nodes", "1"];
    let token =
        |dev: &Dev, name: &str| dev.greeting().lines().find(|line| line.starts_with(name)).map(str::to_owned);
    let mut dev = Dev::start(&arguments)?;
    let all = token(&dev, "KV_REST_API_TOKEN=");
    let reads = token(&dev, "KV_REST_API_READ_ONLY_TOKEN=");
    ensure!(all.is_some() && reads.is_some(), "{}", dev.greeting());
    dev.client()?.call(&["ACL", "SETUSER", "rest-readonly", "resetpass", ">another"])?;
    ensure!(dev.interrupt(WITHIN)?.code == Some(0), "a graceful end");
    let dev = Dev::start(&arguments)?;
    ensure!(token(&dev, "KV_REST_API_TOKEN=") == all, "another token:\n{}", dev.greeting());
    let reads = token(&dev, "KV_REST_API_READ_ONLY_TOKEN=");
    ensure!(reads.is_none(), "a token with a password that is not the user's: {reads:?}");
    Ok(())
}

#[test]
fn emulated_distance_is_felt() -> Result<()> {
    let arguments = ["--regions", "a,b,c", "--shards", "1", "--wan", "a:b=60ms,b:c=60ms,a:c=60ms"];
    let dev = Dev::start(&arguments)?;
    let mut client = dev.client()?;
    client.call(&["SET", "a", "1"])?;
    let begun = std::time::Instant::now();
    client.call(&["SET", "a", "2"])?;
    // A majority is in two regions: one round trip at least, wherever the leader is.
    ensure!(begun.elapsed() >= Duration::from_millis(60), "a write took {:?}", begun.elapsed());
    Ok(())
}

#[test]
fn every_region_has_a_proxy_of_its_own() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b", "--nodes", "3", "--wan", "a:b=60ms"])?;
    let served = dev.greeting().lines().filter_map(|line| line.trim_start().strip_prefix("clients"));
    let mut served = served.map(|line| line.split_whitespace().collect::<Vec<_>>());
    let (Some(one), Some(other), None) = (served.next(), served.next(), served.next()) else {
        bail!("not two regions:\n{}", dev.greeting())
    };
    ensure!((one.last(), other.last()) == (Some(&"a"), Some(&"b")), "{one:?} {other:?}");
    let [mut near, mut far] =
        [Client::connect(one[0].parse()?, WITHIN)?, Client::connect(other[0].parse()?, WITHIN)?];
    write(&mut near, "a", 10)?;
    read_back(&mut far, "a", 10)?;
    // Whoever leads, one of them is in another region.
    let reads = [&mut near, &mut far].map(|client| {
        let begun = std::time::Instant::now();
        client.call(&["GET", "a:1"]).map(|_| begun.elapsed())
    });
    let slowest = reads.iter().filter_map(|read| read.as_ref().ok()).max();
    // 60 ms, but for what a timer is late or early.
    ensure!(slowest >= Some(&Duration::from_millis(57)), "{reads:?}");
    Ok(())
}
