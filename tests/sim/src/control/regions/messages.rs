//! Holds that the messages of one connection arrive in their order and at most once, through reshardings and frozen nodes.
//!
//! A node is frozen by holding back all its traffic. Scripts publish at their shard's leader, so they take part only while the
//! leaders stay, and are mixed with other messages only on a connection to the same node.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use meridian_resp::Value;
use meridian_router::Router;
use meridian_topology::NodeId;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    FAR, HOME, NEAR, ask, check, leaders,
    spread::{Clients, reshard},
    until,
};
use crate::{
    control::{OPERATOR, world::World},
    draw::Draw,
    invariants::Violation,
    proxy::{self, Connection},
    scenario::node_name,
};

const HOSTS: [NodeId; 3] = [HOME, NEAR, FAR];

/// The ways to publish, with `#` for the message. The first ones need no shard.
const POSTS: &[&str] = &[
    "PUBLISH news #",
    "SPUBLISH news #",
    "MULTI; PUBLISH news #; EXEC",
    "SET a 1; SET b 1; PUBLISH news #",
    "MULTI; SET a 1; SET b 1; SPUBLISH news #; EXEC",
];
const KEYLESS_POSTS: &[&str] = POSTS.split_at(3).0;
const SCRIPTS: &[&str] = &[
    "EVAL redis.call('INCR',KEYS[1])redis.call('PUBLISH','news',ARGV[1]) 1 script #",
    "EVAL redis.call('SPUBLISH','news',ARGV[1]) 1 script #; SET a 1; SET b 1",
    "MULTI; EVAL redis.call('PUBLISH','news',ARGV[1]) 1 script #; EXEC",
];

/// Sends pipelines with up to two messages of each kind in turn. Each message has the publisher's name and its number.
async fn publish(name: &str, kinds: &[&[&str]], mut draw: Draw, end: CancellationToken) -> io::Result<()> {
    let mut connection = log_in().await;
    let mut number = 0;
    while !end.is_cancelled() {
        let mut lines = Vec::new();
        for ways in kinds {
            for _ in 0..draw.between(1, 2) {
                number += 1;
                lines.push(draw.pick(ways).replace('#', &format!("{name}:{number}")));
            }
        }
        ask(&mut connection, &lines.join("; ")).await?;
        sleep(Duration::from_millis(draw.between(0, 100))).await;
    }
    Ok(())
}

/// Waits until the proxy of this host has a confirmed map.
async fn log_in() -> Connection {
    loop {
        match Connection::of_tenant().await {
            Ok(connection) => return connection,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Fails at a message that is not the latest of its publisher, or if it has not heard so many `publishers` at the end.
async fn subscribe(publishers: usize, end: CancellationToken) -> io::Result<()> {
    let mut connection = log_in().await;
    ask(&mut connection, "SUBSCRIBE news; SSUBSCRIBE news").await?;
    let mut latest = BTreeMap::new();
    while let Some(push) = end.run_until_cancelled(connection.receive()).await {
        let Value::Push(parts) = push? else { continue };
        let Some((name, number)) = parts.last().and_then(Value::as_str).and_then(|text| text.split_once(':'))
        else {
            continue;
        };
        let number: u64 = number.parse().map_err(io::Error::other)?;
        if let Some(before) = latest.insert(name.to_owned(), number).filter(|before| *before >= number) {
            return Err(io::Error::other(format!("message {number} of {name} arrives after {before}")));
        }
    }
    if latest.len() == publishers { Ok(()) } else { Err(io::Error::other(format!("only {latest:?} arrive"))) }
}

async fn freeze(world: &World, host: NodeId, draw: &mut Draw) {
    let others = HOSTS.into_iter().filter(|other| *other != host).map(node_name);
    let others: Vec<String> = others.chain([OPERATOR.to_owned()]).collect();
    let time = Duration::from_millis(draw.between(300, 3000));
    world.note(format!("host {host} is frozen for {time:?}"));
    for other in others.iter() {
        turmoil::hold(node_name(host), other.as_str());
    }
    sleep(time).await;
    for other in others.iter() {
        turmoil::release(node_name(host), other.as_str());
    }
    sleep(Duration::from_millis(draw.between(1500, 3000))).await;
}

/// Runs `events` while clients of these hosts publish, and one of a proxy without a node. Every host has a subscriber.
async fn listen_during(
    world: &World,
    publishers: &[(NodeId, &'static str, &'static [&'static [&'static str]])],
    events: impl Future<Output = Result<(), Violation>>,
) -> Result<(), Violation> {
    let draw = |number: u64| Draw::new(world.scenario.seed, 10 + number);
    let mut clients = Clients::new(world);
    for host in HOSTS {
        clients.start(host, |end| subscribe(publishers.len() + 1, end));
    }
    for (number, &(host, name, kinds)) in (1..).zip(publishers) {
        clients.start(host, |end| publish(name, kinds, draw(number), end));
    }
    let end = CancellationToken::new();
    let events = async { clients.run_during(events).await.map(|_| end.cancel()) };
    let alone = async {
        let published = publish("proxy", &[KEYLESS_POSTS], draw(0), end.clone()).await;
        check("clients get no errors", published.is_ok(), format!("{published:?}"))
    };
    tokio::try_join!(events, alone).map(drop)
}

pub(super) async fn keep_their_order(world: &World, router: &Arc<Router>) -> Result<(), Violation> {
    proxy::start(router).await;
    let draw = &mut Draw::new(world.scenario.seed, 9);
    let reshardings = async {
        for spread in [2, 4, 3] {
            tokio::join!(reshard(world, router, spread), freeze(world, FAR, draw)).0?;
        }
        until("the leaders are at home", || leaders(world) == [HOME]).await
    };
    let publishers =
        [(HOME, "mixed", &[SCRIPTS, POSTS][..]), (NEAR, "scripts", &[SCRIPTS]), (NEAR, "posts", &[POSTS])];
    listen_during(world, &publishers, Box::pin(reshardings)).await?;
    let freezes = async {
        for host in [HOSTS, HOSTS].concat() {
            freeze(world, host, draw).await;
        }
        Ok(())
    };
    listen_during(world, &[(NEAR, "keyless", &[KEYLESS_POSTS])], Box::pin(freezes)).await
}
