//! The replies by which clients tell a Sentinel, a master and a replica apart.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Node, Setup, Value, until, within};

use super::{field, listed, logged_in, master, refusal, shop, words};
use crate::WITHIN;

fn info(client: &mut Client, name: &str) -> Result<String> {
    let text = client.call(&["INFO"])?;
    let line =
        text.as_str().context("a text")?.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    Ok(line.with_context(|| format!("{name} in {text:?}"))?.to_owned())
}

/// The addresses of all nodes but one, in order.
fn others(cluster: &Cluster, but: usize, address: fn(&Node) -> SocketAddr) -> Vec<SocketAddr> {
    let mut all: Vec<_> = cluster.nodes().iter().map(address).collect();
    all.remove(but);
    all.sort_unstable();
    all
}

#[test]
fn the_sentinel_port_is_a_sentinel_in_every_reply() {
    Setup::new(3).sentinels().run(|cluster| {
        let token = shop(cluster)?;
        let mut client = logged_in(cluster.nodes()[0].sentinel_listen(), &token)?;
        let leader = cluster.nodes()[cluster.busiest()?].client_listen();
        until(WITHIN, "the leader as master", || master(&mut client, "shop") == Some(leader))?;
        let expected = others(cluster, 0, Node::sentinel_listen);
        until(WITHIN, "the other Sentinel ports", || {
            listed(&mut client, &["SENTINELS", "shop"]).is_ok_and(|all| all == expected)
        })?;
        ensure!(listed(&mut client, &["REPLICAS", "shop"])?.is_empty(), "no address answers as a replica");
        ensure!(master(&mut client, "default").is_none(), "a tenant sees another database");

        let hello = client.call(&["HELLO", "2"])?;
        ensure!(field(&hello, "mode").as_deref() == Some("sentinel") && field(&hello, "role").is_none());
        ensure!(field(&hello, "version") == Some(info(&mut client, "redis_version")?));
        ensure!(info(&mut client, "redis_mode")? == "sentinel" && info(&mut client, "role").is_err());
        let line = info(&mut client, "master0")?;
        ensure!(
            line.starts_with("name=shop,") && line.ends_with(&format!("{leader},slaves=2,sentinels=3")),
            "{line}"
        );
        let role = client.call(&["ROLE"])?;
        ensure!(
            words(&role)[0] == "sentinel" && role.as_array().is_some_and(|role| words(&role[1]) == ["shop"])
        );
        let commands = words(&client.call(&["COMMAND", "LIST"])?);
        ensure!(commands.contains(&"sentinel|myid".to_owned()) && !commands.contains(&"get".to_owned()));
        ensure!(client.call(&["COMMAND"])?.as_array().map(<[Value]>::len) == Some(15));
        for call in
            [&["GET", "k"][..], &["SELECT", "0"], &["CLUSTER", "NODES"], &["MULTI"], &["PUBLISH", "a", "b"]]
        {
            ensure!(refusal(&mut client, call).as_deref() == Some("ERR"), "{call:?}");
        }
        until(WITHIN, "a quorum", || {
            let reply = client.call(&["SENTINEL", "CKQUORUM", "shop"]);
            reply.is_ok_and(|reply| reply.as_str().is_some_and(|text| text.starts_with("OK 3 usable")))
        })?;
        let id = logged_in(expected[0], &token)?.call(&["SENTINEL", "MYID"])?;
        let sentinels = client.call(&["SENTINEL", "SENTINELS", "shop"])?;
        let mut ids =
            sentinels.as_array().context("a list")?.iter().filter_map(|entry| field(entry, "runid"));
        ensure!(ids.any(|known| Some(known.as_str()) == id.as_str()), "{id:?} in {sentinels:?}");

        // The handshake of StackExchange.Redis, which would use the old and the new master in turn after a failover.
        for probe in [["SENTINEL", "MASTERS"], ["INFO", "replication"], ["INFO", "server"]] {
            client.call(&probe)?;
        }
        let asked = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop"];
        ensure!(refusal(&mut client, &asked).as_deref() == Some("ERR"));
        Ok(())
    });
}

#[test]
fn only_public_masters_are_named_without_a_login() {
    let setup = || Setup::new(1).sentinels();
    let protect = |cluster: &Cluster| -> Result<Value> {
        Ok(cluster.client(0)?.call(&["CONFIG", "SET", "requirepass", "secret"])?)
    };
    setup().run(|cluster| {
        protect(cluster)?;
        let mut guest = Client::connect(cluster.nodes()[0].sentinel_listen(), WITHIN)?;
        for call in
            [&["SENTINEL", "MASTERS"][..], &["PSUBSCRIBE", "*"], &["ROLE"], &["INFO"], &["HELLO", "3"]]
        {
            ensure!(refusal(&mut guest, call).as_deref() == Some("NOAUTH"), "{call:?}");
        }
        Ok(())
    });
    setup().setting("sentinel_public = [\"shop\"]").run(|cluster| {
        shop(cluster)?;
        protect(cluster)?;
        let data = cluster.nodes()[0].client_listen();
        let sentinel = cluster.nodes()[0].sentinel_listen();
        let mut guest = Client::connect(sentinel, WITHIN)?;
        guest.call(&["HELLO", "2", "SETNAME", "guest"])?;
        until(WITHIN, "the public master", || master(&mut guest, "shop") == Some(data))?;
        ensure!(master(&mut guest, "default").is_none() && info(&mut guest, "sentinel_masters")? == "1");
        for call in [&["CLIENT", "LIST"][..], &["ACL", "LIST"], &["CLIENT", "PAUSE", "1"]] {
            ensure!(refusal(&mut guest, call).as_deref() == Some("NOAUTH"), "{call:?}");
        }
        ensure!(refusal(&mut guest, &["SUBSCRIBE", &"a".repeat(129)]).as_deref() == Some("ERR"));
        guest.call(&["PSUBSCRIBE", "*"])?;
        let mut client = Client::connect(data, WITHIN)?;
        ensure!(refusal(&mut client, &["SENTINEL", "MASTERS"]).as_deref() == Some("NOAUTH"));
        client.call(&["AUTH", "secret"])?;
        ensure!(
            client.call(&["PUBLISH", "news", "private"])?.as_integer() == Some(0),
            "a guest gets messages"
        );
        Ok(())
    });
}

#[test]
fn neither_a_rate_limit_nor_a_pause_holds_up_discovery() {
    Setup::new(1).sentinels().run(|cluster| {
        let data = cluster.nodes()[0].client_listen();
        let sentinel = cluster.nodes()[0].sentinel_listen();
        let token = shop(cluster)?;
        let address = cluster.nodes()[0].listen().to_string();
        let limit = ["db", "alter", "shop", "--commands-per-second", "1", "--address", &address];
        ensure!(cluster.command(&limit)?.status.success());
        let mut client = logged_in(data, &token)?;
        until(WITHIN, "the rate limit", || refusal(&mut client, &["GET", "k"]).is_some())?;
        cluster.client(0)?.call(&["CLIENT", "PAUSE", "3600000", "ALL"])?;

        for (mut client, name) in
            [(logged_in(sentinel, &token)?, "shop"), (Client::connect(sentinel, WITHIN)?, "default")]
        {
            until(WITHIN, "the master", || master(&mut client, name) == Some(data))?;
            ensure!((0..100).all(|_| master(&mut client, name) == Some(data)), "{name}");
        }
        Ok(())
    });
}

/// Checks the role in every reply that has one, and for a master the replicas, of which it must list `listed`.
fn check_role(address: SocketAddr, token: &(String, String), is_master: bool, listed: usize) -> Result<()> {
    let mut client = Client::connect(address, WITHIN)?;
    let hello = client.call(&["HELLO", "2", "AUTH", &token.0, &token.1])?;
    let role = client.call(&["ROLE"])?;
    let seen =
        [field(&hello, "role").context("a role")?, words(&role)[0].clone(), info(&mut client, "role")?];
    ensure!(seen == if is_master { ["master"; 3] } else { ["replica", "slave", "slave"] }, "{seen:?}");
    ensure!(info(&mut client, "redis_mode")? == "standalone");
    let version = client.call(&["EVAL_RO", "return redis.REDIS_VERSION", "0"])?;
    ensure!(version.as_str() == Some(&*info(&mut client, "redis_version")?));
    if !is_master {
        ensure!(refusal(&mut client, &["SET", "k", "w"]).as_deref() == Some("READONLY"));
        let write = ["EVAL", "return redis.call('SET', KEYS[1], 'w')", "1", "k"];
        ensure!(refusal(&mut client, &write).is_some(), "a script writes at a replica");
        client.pipeline(&[vec!["MULTI"], write.to_vec(), vec!["EXEC"]])?;
        ensure!(client.call(&["EVAL", "return redis.call('GET', KEYS[1])", "1", "k"])?.as_str() == Some("v"));
        ensure!(client.call(&["GET", "k"])?.as_str() == Some("v"));
        return Ok(());
    }
    client.call(&["SET", "k", "v"])?;
    ensure!(
        info(&mut client, "connected_slaves")? == "2"
            && client.call(&["WAIT", "2", "0"])?.as_integer() == Some(2)
    );
    ensure!(
        role.as_array().and_then(|role| role[2].as_array()).map(<[Value]>::len) == Some(listed),
        "{role:?}"
    );
    ensure!(info(&mut client, "master_repl_offset")? == "0", "a tenant sees how much others write");
    ensure!(info(&mut client, &format!("slave{listed}")).is_err(), "more than {listed} replicas are listed");
    for place in 0..listed {
        let line = info(&mut client, &format!("slave{place}"))?;
        let port = line.split(',').find_map(|field| field.strip_prefix("port=")).context("a port")?;
        let mut replica = logged_in(SocketAddr::new(address.ip(), port.parse()?), token)?;
        ensure!(line.contains(",state=online,offset=") && info(&mut replica, "role")? == "slave", "{line}");
    }
    Ok(())
}

#[test]
fn a_blocked_client_of_a_master_is_closed_when_that_becomes_a_replica() {
    Setup::new(3).monitored().run(|cluster| {
        let token = shop(cluster)?;
        let leader = cluster.busiest()?;
        let mut client = within(WITHIN, "a master", || {
            let mut client = logged_in(cluster.nodes()[leader].monitored_listen(), &token).ok()?;
            client.call(&["SET", "k", "v"]).is_ok().then_some(client)
        })?;
        client.send(&["BLPOP", "jobs", "0"])?;
        until(WITHIN, "a blocked client", || {
            let other = logged_in(cluster.nodes()[leader].client_listen(), &token);
            other.and_then(|mut other| info(&mut other, "blocked_clients")).is_ok_and(|count| count == "1")
        })?;
        let mut other = logged_in(cluster.nodes()[(leader + 1) % 3].client_listen(), &token)?;
        cluster.node(leader).pause()?;
        crate::call_until_acknowledged(&mut other, &["SET", "k", "w"])?;
        cluster.node(leader).resume()?;
        let reply = client.read();
        ensure!(format!("{reply:?}").contains("UNBLOCKED force unblock"), "{reply:?}");
        Ok(client.wait_closed()?)
    });
}

#[test]
fn all_replies_to_a_tenant_agree_about_role_replicas_and_version() {
    Setup::new(3).monitored().run(|cluster| {
        let token = shop(cluster)?;
        let leader = cluster.busiest()?;
        let mut sentinel = logged_in(cluster.nodes()[0].sentinel_listen(), &token)?;
        let expected = others(cluster, leader, Node::monitored_listen);
        until(WITHIN, "the monitored ports", || {
            master(&mut sentinel, "shop") == Some(cluster.nodes()[leader].monitored_listen())
                && listed(&mut sentinel, &["REPLICAS", "shop"]).is_ok_and(|all| all == expected)
        })?;
        for (index, node) in cluster.nodes().iter().enumerate() {
            for (address, is_master, replicas) in
                [(node.client_listen(), true, 0), (node.monitored_listen(), index == leader, 2)]
            {
                // The followers are known from the leader's last report.
                let mut checked = Ok(());
                let agreed = until(WITHIN, "replies that agree", || {
                    checked = check_role(address, &token, is_master, replicas);
                    checked.is_ok()
                });
                checked.and(agreed).with_context(|| address.to_string())?;
            }
        }
        Ok(())
    });
}
