//! The events and replies of Sentinels when a master dies or loses its quorum.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Setup, until, within};

use super::{field, listed, logged_in, master, refusal, shop, words};
use crate::WITHIN;

/// Reads the messages of a pattern subscription up to the first on one of `channels` that begins with `start`, and returns that.
fn await_event(subscriber: &mut Client, channels: &[&str], start: &str) -> Result<String> {
    loop {
        let message = words(&subscriber.read().with_context(|| format!("{channels:?} {start}"))?);
        ensure!(!message[3].contains("default"), "an event of another database: {message:?}");
        if channels.contains(&&*message[2]) && message[3].starts_with(start) {
            return Ok(message[3].clone());
        }
    }
}

#[test]
fn any_pattern_gets_the_events_and_a_promoted_replica_closes_its_connections() {
    Setup::new(3).monitored().run(|cluster| {
        let token = shop(cluster)?;
        let leader = cluster.busiest()?;
        let old = cluster.nodes()[leader].monitored_listen();
        let sentinel = cluster.nodes()[(leader + 1) % 3].sentinel_listen();
        let mut client = logged_in(sentinel, &token)?;
        until(WITHIN, "the master and its replicas", || {
            master(&mut client, "shop") == Some(old)
                && listed(&mut client, &["REPLICAS", "shop"]).is_ok_and(|all| all.len() == 2)
        })?;
        let mut readers = Vec::new();
        for address in listed(&mut client, &["REPLICAS", "shop"])? {
            let mut reader = logged_in(address, &token)?;
            ensure!(words(&reader.call(&["ROLE"])?)[0] == "slave");
            readers.push((address, reader));
        }
        let mut subscriber = logged_in(sentinel, &token)?;
        subscriber.call(&["PSUBSCRIBE", "*"])?;

        cluster.node(leader).kill();
        let switch =
            await_event(&mut subscriber, &["+switch-master"], &format!("shop {} {} ", old.ip(), old.port()))?;
        let is_new = |(address, _): &&mut (std::net::SocketAddr, _)| {
            switch.ends_with(&format!(" {} {}", address.ip(), address.port()))
        };
        let (new, reader) = readers.iter_mut().find(is_new).context("a replica as the new master")?;
        reader.wait_closed()?;
        logged_in(*new, &token)?.call(&["SET", "k", "v"])?;
        let replica = format!("slave {old} {} {} @ shop ", old.ip(), old.port());
        await_event(&mut subscriber, &["+slave"], &replica)?;
        await_event(&mut subscriber, &["+sdown"], &replica)?;
        cluster.start_node(leader)?;
        // A restarted node leaves the list until it has announced its listeners again, and may then count as new.
        await_event(&mut subscriber, &["-sdown", "+slave"], &replica)?;
        cluster.wait_ready()
    });
}

#[test]
fn a_process_without_a_quorum_names_no_master_and_sends_its_clients_away() {
    Setup::new(3).sentinels().run(|cluster| {
        let token = shop(cluster)?;
        for offset in [0, 1] {
            let lone = (cluster.busiest()? + offset) % 3;
            let data = cluster.nodes()[lone].client_listen();
            let sentinel = cluster.nodes()[lone].sentinel_listen();
            let mut asking = logged_in(sentinel, &token)?;
            until(WITHIN, "a master", || {
                master(&mut asking, "shop").is_some() && asking.call(&["PING"]).is_ok()
            })?;
            let mut idle = logged_in(data, &token)?;
            let mut subscriber = logged_in(sentinel, &token)?;
            subscriber.call(&["SUBSCRIBE", "+switch-master"])?;

            let others = [(lone + 1) % 3, (lone + 2) % 3];
            others.iter().try_for_each(|other| cluster.node(*other).pause())?;
            idle.wait_closed()?;
            subscriber.wait_closed()?;
            let mut direct = logged_in(data, &token)?;
            for client in [&mut asking, &mut direct] {
                let error = refusal(client, &["SENTINEL", "get-master-addr-by-name", "shop"]);
                ensure!(error.as_deref() == Some("IDONTKNOW"), "{error:?}");
                let lower = client.call(&["sentinel", "get-master-addr-by-name", "shop"])?;
                ensure!(words(&lower).is_empty(), "{lower:?}");
                ensure!(refusal(client, &["SENTINEL", "CKQUORUM", "shop"]).as_deref() == Some("NOQUORUM"));
                ensure!(!listed(client, &["MASTERS"])?.contains(&data), "the process names itself");
                for entry in client.call(&["SENTINEL", "MASTERS"])?.as_array().context("a list")? {
                    ensure!(field(entry, "flags").is_some_and(|flags| flags.contains("s_down")), "{entry:?}");
                }
            }
            let hello = ["HELLO", "2", "AUTH", &token.0, &token.1];
            ensure!(refusal(&mut Client::connect(sentinel, WITHIN)?, &hello).as_deref() == Some("LOADING"));
            logged_in(sentinel, &token)?.call(&["HELLO", "3"])?;
            ensure!(words(&direct.call(&["ROLE"])?)[0] == "slave");

            others.iter().try_for_each(|other| cluster.node(*other).resume())?;
            direct.wait_closed()?;
            cluster.wait_ready()?;
        }
        Ok(())
    });
}

#[test]
fn clients_that_are_sent_to_the_wrong_node_do_not_stay_there() {
    Setup::new(3).monitored().run(|cluster| {
        let token = shop(cluster)?;
        let leader = cluster.busiest()?;
        let replica = cluster.nodes()[(leader + 1) % 3].monitored_listen();
        let mut writer = logged_in(replica, &token)?;
        ensure!(refusal(&mut writer, &["SET", "k", "v"]).as_deref() == Some("READONLY"));
        until(WITHIN, "a closed connection", || refusal(&mut writer, &["SET", "k", "v"]).is_none())?;
        writer.wait_closed()?;

        let mut reader = logged_in(replica, &token)?;
        let others = [leader, (leader + 2) % 3];
        others.iter().try_for_each(|other| cluster.node(*other).pause())?;
        reader.wait_closed()?;
        // The login may be cut short too.
        within(WITHIN, "a second login", || logged_in(replica, &token).ok())?.wait_closed()?;
        others.iter().try_for_each(|other| cluster.node(*other).resume())?;
        cluster.wait_ready()
    });
}
