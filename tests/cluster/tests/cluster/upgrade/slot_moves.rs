//! An upgrade meets a slot move that the previous release has begun.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use super::*;
use crate::{
    databases::{Application, db},
    read_back,
    slot_moves::work,
    write,
};

/// A busy key of this size moves in many steps.
const MEMBERS: usize = 100_000;

#[test]
fn a_move_of_the_previous_release_is_finished_after_the_upgrade() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    let new = &binary()?;
    Setup::new(3).shards(1).binary(release.binary().to_owned()).run(|cluster| {
        let old = |cluster: &Cluster, arguments: &[&str]| {
            let mut command = Command::new(release.binary());
            command.args(arguments).args(["--address", &cluster.nodes()[0].listen().to_string()]);
            command
        };
        ensure!(old(cluster, &["db", "create", "game", "--spread", "1"]).output()?.status.success());
        let game =
            Application::of(&String::from_utf8(old(cluster, &["db", "env", "game"]).output()?.stdout)?)?;
        let mut client = game.client(cluster, 0)?;
        write(&mut client, "key", 2000)?;
        for first in (0..MEMBERS).step_by(1000) {
            let members =
                (first..first + 1000).flat_map(|number| ["0".to_owned(), format!("player:{number:013}")]);
            client.call(
                &["ZADD", "{a}board"].map(str::to_owned).into_iter().chain(members).collect::<Vec<_>>(),
            )?;
        }
        let mut alter = old(cluster, &["db", "alter", "game", "--spread", "2"]);
        let mut score = 0.0;
        // Each node is upgraded while clients of another one write.
        for node in [1, 2, 0] {
            let stop = &AtomicBool::new(false);
            let clients = [game.client(cluster, (node + 1) % 3)?, game.client(cluster, (node + 1) % 3)?];
            let [mut player, worker] = clients;
            let score = &mut score;
            thread::scope(|scope| {
                let playing = scope.spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        *score += 1.0;
                        let reply = player.call(&["ZINCRBY", "{a}board", "1", "player:0000000000007"])?;
                        ensure!(reply == Value::Double(*score), "{reply:?}, not {score}");
                    }
                    Ok(())
                });
                let working = scope.spawn(move || work(worker, &node.to_string(), stop).map(drop));
                let upgraded = (|| {
                    if node == 1 {
                        let _waiting = meridian_testkit::External::start(&mut alter)?;
                        let has_begun = |node: &meridian_testkit::Node| {
                            node.log_of_run().is_ok_and(|log| log.contains("migrating slots"))
                        };
                        until(WITHIN, "the move", || cluster.nodes().iter().any(has_begun))?;
                    }
                    cluster.node(node).stop(WITHIN)?;
                    cluster.node(node).set_binary(new);
                    cluster.start_node(node)?;
                    if node == 0 {
                        wait_for_newest_format(cluster)?;
                        db(cluster, &["alter", "game", "--spread", "2"])?;
                    }
                    until(WITHIN, "the node", || {
                        game.client(cluster, node).is_ok_and(|mut client| client.call(&["DBSIZE"]).is_ok())
                    })
                })();
                stop.store(true, Ordering::Relaxed);
                [playing, working]
                    .into_iter()
                    .try_for_each(|one| one.join().expect("it does not panic"))
                    .and(upgraded)
            })?;
        }
        let mut client = game.client(cluster, 0)?;
        read_back(&mut client, "key", 2000)?;
        ensure!(client.call(&["ZCARD", "{a}board"])? == Value::Integer(MEMBERS as i64));
        ensure!(db(cluster, &["show", "game"])?.contains("spread over 2 shards"));
        wait_equal(cluster)
    });
    Ok(())
}
