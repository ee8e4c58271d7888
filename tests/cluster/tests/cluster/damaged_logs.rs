//! What a crash or a bad disk has done to the files of a node that starts again.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Setup, within};

use crate::{WITHIN, read_back, write};

/// The segments of a node's log, the newest last.
pub(crate) fn segments(data: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(data.join("log"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "log") {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

/// How much of a segment is written; the rest is zeroes.
fn written(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Changes the newest segment of a node that does not run, and yields its path.
fn change(cluster: &mut Cluster, node: usize, how: impl FnOnce(&mut Vec<u8>)) -> Result<PathBuf> {
    let path = segments(cluster.node(node).data())?.pop().context("the log has no segment")?;
    let mut bytes = fs::read(&path)?;
    how(&mut bytes);
    fs::write(&path, bytes)?;
    Ok(path)
}

/// Appends the start of a record's header to a plain segment, as if the rest of the batch had not come to the disk.
fn begin_a_batch(bytes: &mut Vec<u8>) {
    let word = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    let generation = word(12);
    let mut end = 32;
    let mut batch = 0;
    while word(end + 8) == generation {
        batch = word(end + 12);
        end += (40 + word(end + 4) as usize).next_multiple_of(8);
    }
    bytes.splice(end..end + 16, [1, 8, generation, batch + 1].into_iter().flat_map(u32::to_le_bytes));
}

/// Kills a node right after a write, and flips a bit of the last batch of its log.
fn damage_the_last_batch(cluster: &mut Cluster, node: usize) -> Result<PathBuf> {
    write(&mut cluster.client(node)?, "a", 200)?;
    // The last confirmed batch is one of these.
    write(&mut cluster.client(node)?, "b", 1)?;
    write(&mut cluster.client(node)?, "c", 1)?;
    cluster.node(node).kill();
    let head = fs::read(cluster.node(node).data().join("log/head"))?;
    let confirmed = u64::from_le_bytes(head[24..32].try_into()?) as usize;
    change(cluster, node, |bytes| {
        bytes[confirmed..].fill(0);
        bytes[confirmed - 8] ^= 1;
    })
}

/// Starts a node, which has to refuse with one line that says all of `says`.
pub(crate) fn refused(cluster: &mut Cluster, node: usize, says: &[&str]) -> Result<()> {
    cluster.start_node(node)?;
    let exit = cluster.node(node).wait_exit(WITHIN)?;
    let complaints: Vec<&str> = exit.log.lines().filter(|line| line.starts_with("meridian: ")).collect();
    ensure!(exit.code == Some(2) && complaints.len() == 1, "exit code {:?}\n{}", exit.code, exit.log);
    for part in says {
        ensure!(complaints[0].contains(part), "`{part}` is not in {}", complaints[0]);
    }
    Ok(())
}

#[test]
fn a_torn_end_of_the_log_is_cut() {
    Setup::new(3).run(|cluster| {
        write(&mut cluster.client(0)?, "a", 200)?;
        cluster.node(0).kill();
        change(cluster, 0, begin_a_batch)?;
        write(&mut cluster.client(1)?, "b", 200)?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let log = fs::read_to_string(cluster.node(0).log())?;
        let told = log.lines().filter(|line| line.contains("truncated a torn write at the end of the log"));
        ensure!(told.filter(|line| line.contains(" WARN ") && line.contains("bytes=")).count() == 1, "{log}");
        // And with something behind the end that is no record.
        cluster.node(0).kill();
        change(cluster, 0, |bytes| {
            let end = written(bytes).next_multiple_of(8);
            bytes[end + 64..end + 96].fill(0xa5);
        })?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let mut client = cluster.client(0)?;
        read_back(&mut client, "a", 200)?;
        read_back(&mut client, "b", 200)
    });
}

#[test]
fn a_node_with_peers_reports_a_damaged_end_of_its_log_and_is_repaired() {
    // Its peers notice the loss too, if they have heard of the last batch.
    let setup = Setup::new(3).expect_error("the disk of this node has lost writes");
    setup.expect_error("the disk has damaged the end of the log").run(|cluster| {
        damage_the_last_batch(cluster, 0)?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        ensure!(cluster.node(0).log_of_run()?.contains("this is no torn write"), "the damage is not logged");
        read_back(&mut cluster.client(0)?, "a", 200)
    });
}

#[test]
fn a_single_node_refuses_a_damaged_end_of_its_log_until_that_is_accepted() {
    Setup::new(1).run(|cluster| {
        let path = damage_the_last_batch(cluster, 0)?;
        refused(cluster, 0, &[&path.display().to_string(), "this is no torn write"])?;
        fs::write(cluster.node(0).data().join("log/head"), "accept")?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        read_back(&mut cluster.client(0)?, "a", 200)
    });
}

#[test]
fn damage_elsewhere_is_refused_with_the_name_of_the_file() {
    Setup::new(3).run(|cluster| {
        let mut client = cluster.client(1)?;
        for round in 0..10 {
            write(&mut client, &format!("a{round}"), 50)?;
        }
        cluster.node(0).kill();
        let path = change(cluster, 0, |bytes| {
            let middle = written(bytes) / 2;
            bytes[middle] ^= 1;
        })?;
        refused(cluster, 0, &[&path.display().to_string()])?;
        // Twice: nothing was cut the first time.
        refused(cluster, 0, &[&path.display().to_string()])?;
        change(cluster, 0, |bytes| {
            let middle = written(bytes) / 2;
            bytes[middle] ^= 1;
        })?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        read_back(&mut cluster.client(0)?, "a9", 50)
    });
}

#[test]
fn a_single_node_refuses_a_log_whose_end_is_gone() {
    Setup::new(1).run(|cluster| {
        for round in 0..10 {
            write(&mut cluster.client(0)?, &format!("a{round}"), 50)?;
        }
        cluster.node(0).kill();
        let path = segments(cluster.node(0).data())?.pop().context("the log has no segment")?;
        let whole = fs::read(&path)?;
        fs::write(&path, &whole[..written(&whole) / 2])?;
        refused(cluster, 0, &["log"])?;
        fs::remove_file(&path)?;
        refused(cluster, 0, &["log"])?;
        fs::write(&path, whole)?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        read_back(&mut cluster.client(0)?, "a9", 50)
    });
}

#[test]
fn a_directory_of_a_newer_version_is_refused() {
    Setup::new(1).run(|cluster| {
        write(&mut cluster.client(0)?, "a", 10)?;
        cluster.node(0).kill();
        let identity = cluster.node(0).data().join("identity");
        let text = fs::read_to_string(&identity)?;
        let (_, rest) = text.split_once('\n').context("a title, then who it belongs to")?;
        fs::write(&identity, format!("meridian data directory, format 9\n{rest}"))?;
        refused(cluster, 0, &[&identity.display().to_string(), "format 9"])?;
        fs::write(&identity, text)?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        read_back(&mut cluster.client(0)?, "a", 10)
    });
}

#[test]
fn a_node_that_died_in_an_entry_names_it_and_can_skip_it() {
    Setup::new(1).run(|cluster| {
        let mut client = cluster.client(0)?;
        write(&mut client, "a", 10)?;
        client.call(&["CONFIG", "SET", "script-max-instructions", "1000000000000"])?;
        client.send(&["EVAL", "redis.log(redis.LOG_WARNING, 'the loop begins') while true do end", "0"])?;
        let logged = |cluster: &Cluster, text: &str| {
            let line =
                || cluster.nodes()[0].log_of_run().ok()?.split_once(text).map(|(_, rest)| rest.to_owned());
            within(WITHIN, text, line)
        };
        logged(cluster, "the loop begins")?;
        cluster.node(0).kill();
        cluster.start_node(0)?;
        let advice = logged(cluster, "set skip_entries to \"")?;
        let entry = advice.split('"').next().context("the entry is named")?;
        cluster.node(0).kill();
        cluster.node(0).set_environment([("MERIDIAN_SKIP_ENTRIES", entry)]);
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        write(&mut cluster.client(0)?, "b", 10)?;
        read_back(&mut cluster.client(0)?, "a", 10)
    });
}
