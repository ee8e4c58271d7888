//! A busy cache, a spread database and a job queue are no reason for a warning. Each seed is a minute of them.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, ensure};
use meridian_testkit::{Client, Cluster, Setup, seeds, until};

use super::report;
use crate::databases::{Application, db, meridian};

/// Long enough for the checks of latency and errors, which look at 15 seconds.
const SHORT: Duration = Duration::from_secs(20);

/// The commands of one round of a client.
type Workload = fn(u64) -> Vec<Vec<String>>;

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

const WORKLOADS: [(&str, Workload); 4] = [
    ("cache", |round| {
        let set = |key: u64| {
            [words(&format!("SET {key} {}", "x".repeat(2000))), words(&format!("GET {}", key / 2))]
        };
        (round * 10..round * 10 + 10).flat_map(set).collect()
    }),
    ("spread", |round| {
        (0..10).map(|key| words(&format!("SET {} {}", (round * 10 + key) % 2000, "x".repeat(2000)))).collect()
    }),
    ("queue", |round| {
        vec![
            words(&format!("LPUSH jobs {round}")),
            words("LTRIM jobs 0 1000"),
            words(&format!("EVALSHA {} 0", "0".repeat(40))),
        ]
    }),
    ("queue", |_| vec![words("BRPOP jobs 1"), words("BRPOP delayed 0.5")]),
];

fn work(mut client: Client, workload: Workload, is_over: &AtomicBool) -> Result<()> {
    (0..)
        .take_while(|_| !is_over.load(Ordering::Relaxed))
        .try_for_each(|round| Ok(client.pipeline(&workload(round)).map(drop)?))
}

fn watch(cluster: &Cluster, duration: Duration) -> Result<()> {
    let begun = Instant::now();
    let mut last = Ok(serde_json::Value::Null);
    until(2 * duration, "the end", || {
        last = report(cluster, &[]);
        !last.as_ref().is_ok_and(|all| all["healthy"] == true) || begun.elapsed() > duration
    })?;
    let last = last?;
    ensure!(last["healthy"] == true, "{last}");
    let events = meridian(cluster, 0, &["events", "--count", "1000"])?;
    ensure!(!events.contains("finding_raised"), "{events}");
    Ok(())
}

mod timed {
    use super::*;

    #[test]
    fn ordinary_workloads_give_no_warning() {
        let duration = seeds().map_or(SHORT, |seeds| Duration::from_secs(60 * (seeds.end - seeds.start)));
        Setup::timed(3).run(|cluster| {
            db(cluster, &["create", "cache", "--total-memory", "1mb", "--eviction", "allkeys-lru"])?;
            // It holds more than the limit of one shard, and half of that of all.
            db(cluster, &["create", "spread", "--memory", "3mb", "--spread", "3"])?;
            db(cluster, &["create", "queue"])?;
            // The machine's free space does not depend on the workloads.
            meridian(cluster, 0, &["mute", "disk_low"])?;
            let connect = |(at, (name, _)): (usize, &(&str, Workload))| {
                Application::new(cluster, name)?.client(cluster, at % 3)
            };
            let clients: Vec<Client> = WORKLOADS.iter().enumerate().map(connect).collect::<Result<_>>()?;
            let is_over = &AtomicBool::new(false);
            thread::scope(|scope| {
                let workers = clients
                    .into_iter()
                    .zip(WORKLOADS)
                    .map(|(client, (_, workload))| scope.spawn(move || work(client, workload, is_over)));
                let workers: Vec<_> = workers.collect();
                let watched = watch(cluster, duration);
                is_over.store(true, Ordering::Relaxed);
                workers
                    .into_iter()
                    .try_for_each(|worker| worker.join().map_err(|_| anyhow!("a client has panicked"))?)?;
                watched
            })?;
            let info = format!(
                "{:?}",
                Application::new(cluster, "cache")?.client(cluster, 0)?.call(&["INFO", "stats"])?
            );
            ensure!(!info.contains("evicted_keys:0"), "{info}");
            Ok(())
        });
    }
}
