//! On a full disk a refused write fails alone, and all that adds no data works, on one shard and on four.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use anyhow::{Result, anyhow, ensure};
use meridian_testkit::{Client, Cluster, Setup, Value, until};

use super::small_disk;
use crate::{
    WITHIN,
    cross_shard::{pipeline, spread},
    databases::Application,
};

const DISK_BYTES: u64 = 600 << 20;
const FREE_BYTES: u64 = 40 << 20;
const JOBS: usize = 200;

/// On four shards, each of the keys `a`, `b`, `c` and `d` has its own, and so have their hash tags.
const DATA: &str = "MSET a 1 b 2 c 3 d 4; \
FUNCTION LOAD #!lua~name=own\nredis.register_function{function_name='both',flags={'no-writes'},\
callback=function(keys)~return~redis.call('mget',unpack(keys))~end}\n\
redis.register_function('add',function(keys)~return~redis.call('incr',keys[1])~end); \
FT.CREATE index PREFIX 1 doc: SCHEMA n NUMERIC; HSET doc:1 n 1";

/// Pipelines without an error.
const READS: &str = "\
GET a; MGET a b c d; EXISTS a b; DBSIZE; KEYS a; SCAN 0 MATCH none; LCS a b; SUNION {a}none {b}none
EVAL_RO return~redis.call('get',KEYS[1]) 1 a; EVAL_RO return~redis.call('mget','a','b') 1 c
EVAL #!lua~flags=no-writes\treturn~redis.call('mget',KEYS[1],KEYS[2]) 2 a b
FCALL_RO both 1 a; FCALL both 1 a; FCALL both 2 a b; FCALL_RO both 2 c d
MULTI; GET a; EXEC; MULTI; GET a; GET b; KEYS c; EXEC; MULTI; FCALL both 2 a b; EXEC
WATCH a b; GET a; MULTI; GET b; EXEC; WATCH c; UNWATCH
FT.SEARCH index *";

#[test]
fn a_refused_write_fails_alone_and_the_rest_works() -> Result<()> {
    let Some((_folder, disk)) = small_disk()? else { return Ok(()) };
    disk.resize(DISK_BYTES)?;
    // A snapshot may meet the disk when it is full to the last byte.
    Setup::new(3).expect_error("no snapshot could be written").run_unformed(|cluster| {
        for index in 0..cluster.len() {
            cluster.node(index).kill();
            cluster.node(index).set_data(disk.path().join(format!("data-{index}")));
            cluster.start_node(index)?;
        }
        cluster.init()?;
        cluster.wait_ready()?;
        let applications = [spread(cluster, "one", "1")?, spread(cluster, "four", "4")?];
        // Each shard's leader is in the process of one client, and remote for the others.
        let mut clients = Vec::new();
        for application in &applications {
            for node in 0..cluster.len() {
                let mut client = application.client(cluster, node)?;
                if node == 0 {
                    without_errors(&mut client, DATA)?;
                }
                let jobs: Vec<String> = (0..JOBS).map(|job| job.to_string()).collect();
                without_errors(&mut client, &format!("RPUSH {{a}}jobs{node} {}", jobs.join(" ")))?;
                clients.push((application, node, client));
            }
        }
        let expected = clients.iter_mut().map(|(.., client)| reads(client)).collect::<Result<Vec<_>>>()?;
        fill_up(disk.path())?;
        for ((_, _, client), expected) in clients.iter_mut().zip(expected) {
            // A refused write leaves the data as it is, and so does one that comes too early.
            for line in ["SET a 1", "SET b 2", "SET c 3", "SET d 4"] {
                until(WITHIN, "a full disk", || pipeline(client, line).is_ok_and(|all| is_refused(&all[0])))?;
            }
            ensure!(reads(client)? == expected, "the replies differ from {expected:?}");
            let replies = pipeline(client, "GET a; SET a 9; DEL {a}none; INCR b; GET a; GET b")?;
            let refused: Vec<bool> = replies.iter().map(is_refused).collect();
            ensure!(refused == [false, true, false, true, false, false], "{replies:?}");
            ensure!(replies[4] == replies[0], "{replies:?}");
        }
        for (application, node, _) in &clients {
            take_jobs_beside_a_pusher(cluster, application, *node)?;
        }
        for (_, _, client) in clients.iter_mut().step_by(cluster.len()) {
            let replies =
                without_errors(client, "MULTI; DEL a; GET b; DEL b; EXEC; DEL c d; FLUSHDB; DBSIZE")?;
            ensure!(
                replies[5..] == [Value::Integer(2), replies[0].clone(), Value::Integer(0)],
                "{replies:?}"
            );
        }
        Ok(())
    });
    Ok(())
}

/// Takes all but [`FREE_BYTES`] of a disk.
fn fill_up(folder: &std::path::Path) -> Result<()> {
    let filler = std::fs::File::create(folder.join("filler"))?;
    let free = std::process::Command::new("df").args(["--output=avail", "-B1"]).arg(folder).output()?.stdout;
    let free: u64 = String::from_utf8(free)?.lines().last().unwrap_or_default().trim().parse()?;
    std::io::copy(&mut std::io::Read::take(std::io::repeat(0), free - FREE_BYTES), &mut &filler)?;
    Ok(())
}

fn is_refused(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("MISCONF") && text.ends_with("nothing was applied"))
}

fn without_errors(client: &mut Client, line: &str) -> Result<Vec<Value>> {
    let replies = pipeline(client, line)?;
    ensure!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{line}: {replies:?}");
    Ok(replies)
}

fn reads(client: &mut Client) -> Result<Vec<Vec<Value>>> {
    READS.lines().map(|line| without_errors(client, &line.replace('\t', "\n"))).collect()
}

fn take_jobs_beside_a_pusher(cluster: &Cluster, application: &Application, node: usize) -> Result<()> {
    let is_over = AtomicBool::new(false);
    let queue = format!("{{a}}jobs{node}");
    let push = |mut client: Client| -> Result<()> {
        while !is_over.load(Relaxed) {
            let replies = pipeline(&mut client, "LPUSH {a}other job")?;
            ensure!(is_refused(&replies[0]), "{replies:?}");
        }
        Ok(())
    };
    let work = |mut client: Client| -> Result<Vec<String>> {
        let mut jobs = Vec::new();
        while let Some(job) = client.call(&["RPOP", &queue])?.as_str() {
            jobs.push(job.to_owned());
        }
        Ok(jobs)
    };
    let pushing = application.client(cluster, node)?;
    let workers = (0..4).map(|_| application.client(cluster, node)).collect::<Result<Vec<_>, _>>()?;
    thread::scope(|scope| {
        let pusher = scope.spawn(move || push(pushing));
        let workers: Vec<_> = workers.into_iter().map(|client| scope.spawn(move || work(client))).collect();
        let taken: Vec<_> = workers.into_iter().map(thread::ScopedJoinHandle::join).collect();
        is_over.store(true, Relaxed);
        pusher.join().map_err(|_| anyhow!("the pusher has panicked"))??;
        let mut jobs = BTreeSet::new();
        for own in taken {
            jobs.extend(own.map_err(|_| anyhow!("a worker has panicked"))??);
        }
        ensure!(jobs.len() == JOBS, "{} of {JOBS} jobs have reached a worker", jobs.len());
        Ok(())
    })
}
