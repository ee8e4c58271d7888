//! Clients and nodes that go away without a word: nobody else waits for them, and nothing is kept for them.

use std::{
    io::{Write, read_to_string},
    net::{Shutdown, TcpStream},
    time::Duration,
};

use anyhow::{bail, ensure};
use meridian_testkit::{Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db},
    waiting::{block, blocked, leader_of_data},
};

/// Clients that wait at a node that dies.
const WAITING: usize = 500;

#[test]
fn a_blocked_client_that_disconnects_is_released() {
    Setup::new(1).run(|cluster| {
        let mut other = cluster.client(0)?;
        other.call(&["SETRANGE", "big", "8000000", "x"])?;
        // More behind the command that waits, and replies that were never read.
        for sent in [
            "BLPOP none 0\r\nPING\r\nBLPOP none 0\r\n",
            "BLPOP none 0\r\nGET big\r\nSUBSCRIBE channel\r\n",
            "GET big\r\nBLPOP none 0\r\n",
        ] {
            let mut client = cluster.client(0)?;
            client.send_raw(sent.as_bytes())?;
            until(WITHIN, "a client that waits", || blocked(cluster, 0).is_ok_and(|count| count == 1))?;
            drop(client);
            until(WITHIN, "nobody who waits", || blocked(cluster, 0).is_ok_and(|count| count == 0))?;
        }
        ensure!(other.call(&["PING"])?.as_str() == Some("PONG"));
        Ok(())
    });
}

#[test]
fn a_blocked_http_client_that_disconnects_takes_no_entry() {
    /// Less than the time after which a request stops waiting anyway.
    const RELEASE: Duration = Duration::from_secs(8);
    Setup::new(1).http().run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let application = Application::new(cluster, "shop")?;
        let mut other = application.client(cluster, 0)?;
        other.call(&["XGROUP", "CREATE", "jobs", "workers", "$", "MKSTREAM"])?;
        let mut await_blocked = |count: &str| {
            until(RELEASE, "the blocked clients", || {
                other.call(&["INFO", "clients"]).is_ok_and(|info| {
                    info.as_str().is_some_and(|info| info.contains(&format!("\nblocked_clients:{count}\r")))
                })
            })
        };
        let mut leaves = application.http(cluster, 0)?;
        leaves.send("POST", "/xreadgroup/GROUP/workers/a/BLOCK/0/NOACK/STREAMS/jobs/%3E", &[], "")?;
        await_blocked("1")?;
        leaves.send("GET", "/ping", &[], "")?;
        drop(leaves);
        await_blocked("0")?;
        other.call(&["XADD", "jobs", "1-1", "kind", "mail"])?;
        let mut stays = application.http(cluster, 0)?;
        let reply = stays.get("/xreadgroup/GROUP/workers/b/BLOCK/0/STREAMS/jobs/%3E")?;
        ensure!(reply.body.contains("mail"), "{}", reply.body);
        ensure!(stays.get("/ping")?.status == 200);
        Ok(())
    });
}

#[test]
fn a_command_that_has_waited_takes_no_element_for_a_closed_connection() {
    /// Long enough for the process to notice it.
    const FREEZE: Duration = Duration::from_millis(1500);
    Setup::new(1).run(|cluster| {
        let mut other = cluster.client(0)?;
        other.call(&["RPUSH", "jobs", "job"])?;
        other.call(&["XADD", "stream", "1-1", "field", "value"])?;
        let address = cluster.nodes()[0].client_listen();
        let mut clients = vec![TcpStream::connect(address)?];
        cluster.node(0).pause()?;
        // These give up in the accept queue.
        for _ in 0..20 {
            clients.push(TcpStream::connect(address)?);
        }
        for closed in &mut clients {
            closed.write_all(b"XREAD BLOCK 0 STREAMS stream 0\r\nBLPOP jobs 0\r\nPING\r\n")?;
            closed.shutdown(Shutdown::Write)?;
        }
        clients[0].set_read_timeout(Some(FREEZE))?;
        ensure!(clients[0].peek(&mut [0]).is_err(), "a frozen process answers");
        cluster.node(0).resume()?;
        for closed in clients {
            closed.set_read_timeout(Some(WITHIN))?;
            let replies = read_to_string(closed)?;
            ensure!(
                replies.contains("value\r\n-UNBLOCKED ") && replies.ends_with("+PONG\r\n"),
                "{replies:?}"
            );
        }
        ensure!(other.call(&["LLEN", "jobs"])? == Value::Integer(1));
        Ok(())
    });
}

#[test]
fn a_client_that_leaves_before_its_shard_has_answered_takes_no_later_element() {
    Setup::new(3).run(|cluster| {
        let leader = leader_of_data(cluster)?;
        let follower = (leader + 1) % 3;
        let mut producer = cluster.client(follower)?;
        let _staying = block(cluster, follower, &["BLPOP", "other", "0"])?;
        // Unread input hides the end of a connection.
        for (list, behind) in [("short", String::new()), ("long", format!("ECHO {}\r\n", "x".repeat(40_000)))]
        {
            let mut closed = TcpStream::connect(cluster.nodes()[follower].client_listen())?;
            cluster.node(leader).pause()?;
            closed.write_all(format!("BLPOP {list} 0\r\n{behind}").as_bytes())?;
            closed.set_read_timeout(Some(Duration::from_millis(100)))?;
            // These waits are short, so that the leader usually stays. No result depends on that.
            let _ = closed.peek(&mut [0]);
            closed.shutdown(Shutdown::Write)?;
            let _ = closed.peek(&mut [0]);
            producer.send(&["RPUSH", list, "job"])?;
            cluster.node(leader).resume()?;
            producer.read()?;
            closed.set_read_timeout(Some(WITHIN))?;
            let is_delivered = read_to_string(closed).is_ok_and(|replies| replies.contains("job"));
            let left = producer.call(&["LLEN", list])?;
            ensure!(
                left == Value::Integer((!is_delivered).into()),
                "{list}: {left:?}, delivered: {is_delivered}"
            );
        }
        Ok(())
    });
}

#[test]
fn a_push_after_client_kill_is_not_delivered_to_the_killed_client() {
    Setup::new(1).run(|cluster| {
        let mut waits = cluster.client(0)?;
        let mut other = cluster.client(0)?;
        let id = waits.call(&["CLIENT", "ID"])?;
        let Value::Integer(id) = id else { bail!("CLIENT ID answers an integer: {id:?}") };
        waits.send(&["BLPOP", "list", "0"])?;
        until(WITHIN, "a client that waits", || blocked(cluster, 0).is_ok_and(|count| count == 1))?;
        other.send(&["CLIENT", "KILL", "ID", &id.to_string()])?;
        other.send(&["RPUSH", "list", "x"])?;
        other.send(&["LLEN", "list"])?;
        for _ in 0..3 {
            ensure!(other.read()? == Value::Integer(1));
        }
        waits.wait_closed()?;
        Ok(())
    });
}

#[test]
fn blocked_clients_of_a_dead_node_stop_consuming_pushed_elements() {
    Setup::new(3).run(|cluster| {
        let leader = leader_of_data(cluster)?;
        let dies = (leader + 1) % 3;
        let mut waiting = Vec::new();
        for _ in 0..WAITING {
            let mut client = cluster.client(dies)?;
            client.send(&["BLPOP", "list", "0"])?;
            waiting.push(client);
        }
        until(WITHIN, "all to wait", || blocked(cluster, dies).is_ok_and(|count| count == WAITING))?;
        cluster.node(dies).kill();
        let mut client = cluster.client(leader)?;
        let mut lost = 0;
        until(WITHIN, "an element that stays", || {
            lost += 1;
            client.call(&["RPUSH", "list", "x"]).is_ok()
                && client.call(&["LLEN", "list"]).is_ok_and(|length| length == Value::Integer(1))
        })?;
        ensure!(lost < WAITING, "every client that had gone got its element first");
        Ok(())
    });
}

#[test]
fn a_read_never_sees_a_write_behind_it() {
    Setup::new(3).run(|cluster| {
        let mut client = cluster.client(leader_of_data(cluster)?)?;
        let value = "x".repeat(100);
        let fields = (0..10_000).flat_map(|number| [format!("field:{number}"), value.clone()]);
        let fill: Vec<String> = ["HSET".to_owned(), "hash".to_owned()].into_iter().chain(fields).collect();
        for round in 0..20 {
            client.call(&fill)?;
            client.call(&["HPEXPIRE", "hash", "1", "FIELDS", "1", "field:0"])?;
            let pipeline = [vec!["HGETALL", "hash"], vec!["DEL", "hash"]];
            let [Value::Array(all), Value::Integer(1)] = &client.pipeline(&pipeline)?[..] else {
                bail!("round {round}: not what it should be")
            };
            ensure!(all.len() >= 2 * 9999, "round {round}: {} words", all.len());
        }
        Ok(())
    });
}
