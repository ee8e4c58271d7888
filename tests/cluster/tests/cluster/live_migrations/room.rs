//! A migration waits before a node is full, so that other databases keep their writes.

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Setup, until};

use super::rig::{Migration, old_server};
use crate::WITHIN;

/// Writes 30 MB in one transaction, which take less than one in a snapshot or in DUMP.
const FILL: &str = "for i = 1, 3000 do redis.call('SET', ARGV[1] .. i, string.rep('x', 10000)) end";

/// Checks that the migration waits while a neighbour can write, and that it goes on with more memory.
fn waits_for_room(migration: &Migration, admin: &mut Client, raised: &str, keys: u64) -> Result<()> {
    migration.await_status(1, "is nearly full")?;
    admin.call(&["SET", "neighbour", &"x".repeat(10_000)])?;
    admin.call(&["CONFIG", "SET", "maxmemory", raised])?;
    let equal = format!("{keys} keys are equal");
    until(WITHIN, "the copy", || migration.expect("compare shop", 0, &equal).is_ok())
}

#[test]
fn a_migration_waits_before_its_neighbours_get_oom() -> Result<()> {
    for (more, shards) in [(&[][..], 0), (&[], 2), (&["--scan", "--rescan", "1s"], 0)] {
        let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
        let url = format!("redis://{}", server.address());
        Setup::new(1).run(|cluster| {
            let mut migration = Migration::spread(cluster, 0, &url, more, shards)?;
            let mut admin = cluster.client(0)?;
            admin.call(&["CONFIG", "SET", "maxmemory", "20mb"])?;
            migration.restart()?;
            if shards == 0 {
                source.call(&["EVAL", FILL, "0", "streamed:"])?;
            } else {
                let set = |number| vec!["SET".to_owned(), format!("streamed:{number}"), "x".repeat(10_000)];
                source.pipeline(&(0..3000).map(set).collect::<Vec<_>>())?;
            }
            waits_for_room(&migration, &mut admin, "45mb", 3000)?;

            // A runner that continues a migration has no admission before its copy.
            migration.runner.kill();
            source.call(&["EVAL", FILL, "0", "copied:"])?;
            migration.more.push("--resync".to_owned());
            migration.start()?;
            waits_for_room(&migration, &mut admin, "90mb", 6000)?;
            ensure!(migration.runner.is_running());
            Ok(())
        });
    }
    Ok(())
}
