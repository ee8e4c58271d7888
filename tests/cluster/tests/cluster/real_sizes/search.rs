//! Search at real sizes with the default settings, while documents are updated and another database writes.

use std::{
    env,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, Value, paced, until};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::databases::{Application, db};

/// Hashes, unless `MERIDIAN_SIZE` gives another number. There are half as many chunks of text.
const HASHES: usize = 1_000_000;
/// About 1,000 characters of English.
const CHUNK_WORDS: usize = 150;
const CITIES: usize = 50;
/// 200 updates a second.
const UPDATE_INTERVAL: Duration = Duration::from_millis(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(2);
/// The queries are repeated until the neighbour has written so often.
const PROBES: usize = 1000;
const P99_RISE_MAX: Duration = Duration::from_millis(5);
/// Only ends a build that hangs.
const BUILD_TIMEOUT: Duration = Duration::from_secs(20 * 60);

type Call = Vec<String>;

fn words(line: &str) -> Call {
    line.split(' ').map(str::to_owned).collect()
}

fn items(reply: &Value) -> &[Value] {
    reply.as_array().unwrap_or_default()
}

fn size() -> Result<usize> {
    env::var("MERIDIAN_SIZE").map_or(Ok(HASHES), |size| size.parse()).context("MERIDIAN_SIZE")
}

/// The database `default` with the documents, and a neighbour on one of its shards.
struct Tenants<'c> {
    cluster: &'c Cluster,
    neighbour: Application,
}

impl<'c> Tenants<'c> {
    /// Creates the index `documents` of so many, which `write` gives by their numbers.
    fn new(cluster: &'c Cluster, schema: &str, count: usize, write: impl Fn(usize) -> Call) -> Result<Self> {
        db(cluster, &["create", "neighbour"])?;
        let tenants = Tenants { cluster, neighbour: Application::new(cluster, "neighbour")? };
        let client = &mut tenants.connect()?;
        client.call(&words(&format!("FT.CREATE documents SCHEMA {schema}")))?;
        for first in (0..count).step_by(500) {
            let replies =
                client.pipeline(&(first..count.min(first + 500)).map(&write).collect::<Vec<_>>())?;
            ensure!(replies.iter().all(|reply| reply.as_integer().is_some()), "{replies:?}");
        }
        until(BUILD_TIMEOUT, "the index", || {
            let reply = client.call(&words("FT.SEARCH documents * LIMIT 0 0"));
            reply.is_ok_and(|reply| items(&reply) == [Value::Integer(count as i64)])
        })?;
        Ok(tenants)
    }

    fn connect(&self) -> Result<Client> {
        let mut client = self.cluster.client(0)?;
        client.call(&["HELLO", "2"])?;
        Ok(client)
    }

    /// The 99th percentile of the neighbour's `SET`, while `update` runs and `query` is repeated.
    fn p99(
        &self,
        update: &(impl Fn(usize) -> Call + Sync),
        mut query: impl FnMut() -> Result<()>,
    ) -> Result<Duration> {
        let [has_enough, is_over] = [false; 2].map(AtomicBool::new);
        let repeat = |mut client: Client,
                      interval: Duration,
                      command: &dyn Fn(usize) -> Call|
         -> Result<Vec<Duration>> {
            let mut latencies = Vec::new();
            for turn in paced(interval).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let sent = Instant::now();
                let reply = client.call(&command(turn as usize));
                latencies.push(sent.elapsed());
                has_enough.fetch_or(reply.is_err() || latencies.len() >= PROBES, Ordering::Relaxed);
                reply?;
            }
            Ok(latencies)
        };
        let writer = self.connect()?;
        let neighbour = self.neighbour.client(self.cluster, 0)?;
        thread::scope(|scope| {
            let updates = scope.spawn(|| repeat(writer, UPDATE_INTERVAL, update));
            let probes = scope.spawn(|| {
                repeat(neighbour, PROBE_INTERVAL, &|turn| words(&format!("SET k{} v", turn % 100)))
            });
            let mut outcome = Ok(());
            let ended = until(BUILD_TIMEOUT, "enough writes", || {
                outcome = query();
                outcome.is_err() || has_enough.load(Ordering::Relaxed)
            });
            is_over.store(true, Ordering::Relaxed);
            updates.join().expect("no panic")?;
            let mut latencies = probes.join().expect("no panic")?;
            latencies.sort_unstable();
            ended.and(outcome).map(|()| latencies[latencies.len() * 99 / 100])
        })
    }

    /// Returns by how much `query` raises that percentile.
    fn measure(
        &self,
        name: &str,
        update: impl Fn(usize) -> Call + Sync,
        query: impl Fn(&mut Client) -> Result<()>,
    ) -> Result<Duration> {
        let calm = self.p99(&update, || Ok(()))?;
        let client = &mut self.connect()?;
        let mut longest = Duration::ZERO;
        let busy = self.p99(&update, || {
            let begun = Instant::now();
            query(client).context(name.to_owned())?;
            longest = longest.max(begun.elapsed());
            Ok(())
        })?;
        eprintln!("{name} took up to {longest:.2?}; the neighbour's p99 went from {calm:.2?} to {busy:.2?}");
        Ok(busy.saturating_sub(calm))
    }
}

/// Words by Zipf's law, without the 20 most frequent.
fn chunk(key: usize, seed: usize) -> Call {
    let random = &mut StdRng::seed_from_u64(seed as u64);
    let text = (0..CHUNK_WORDS).map(|_| format!("w{}", (20.0 * 1000_f64.powf(random.random())) as u32));
    vec!["HSET".into(), format!("chunk:{key}"), "text".into(), text.collect::<Vec<_>>().join(" ")]
}

fn rank_chunks(cluster: &Cluster) -> Result<Duration> {
    const QUESTION: &str = "w25|w40|w60|w90|w130|w200|w500|w2000";
    let count = size()? / 2;
    let tenants = Tenants::new(cluster, "text TEXT", count, |key| chunk(key, key))?;
    tenants.connect()?.call(&["HSET", "best", "text", &QUESTION.replace('|', " ")])?;
    let update = |turn: usize| chunk(turn * 7919 % count, count + turn);
    tenants.measure("the ten best", update, |client| {
        let reply = client.call(&["FT.SEARCH", "documents", QUESTION, "DIALECT", "2"])?;
        let [Value::Integer(total), first, rest @ ..] = items(&reply) else { anyhow::bail!("{reply:?}") };
        ensure!(
            *total as usize > count / 2 && first.as_str() == Some("best") && rest.len() == 19,
            "{reply:?}"
        );
        Ok(())
    })
}

fn sum_and_page_orders(cluster: &Cluster) -> Result<Duration> {
    let count = size()?;
    let order = |key: usize| words(&format!("HSET order:{key} city c{} amount 3", key % CITIES));
    let tenants = Tenants::new(cluster, "city TAG amount NUMERIC", count, order)?;
    // Each update changes the sums of two cities, but not their total.
    let update = |turn: usize| words(&format!("HSET order:{} city c{}", turn * 7919 % count, turn % CITIES));
    let by_sums = tenants.measure("a sum by tag", update, |client| {
        let reply =
            client.call(&words("FT.AGGREGATE documents * GROUPBY 1 @city REDUCE SUM 1 @amount AS sum"))?;
        let sums = items(&reply)[1..].iter().filter_map(|row| items(row)[3].as_str()?.parse::<usize>().ok());
        ensure!(items(&reply).len() == 1 + CITIES && sums.sum::<usize>() == 3 * count, "{reply:?}");
        Ok(())
    })?;
    let by_cursors = tenants.measure("a cursor", update, |client| {
        let mut reply = client.call(&words("FT.AGGREGATE documents * LOAD * WITHCURSOR"))?;
        let mut rows = 0;
        while let [page, Value::Integer(cursor)] = items(&reply) {
            rows += items(page)[1..].iter().filter(|row| items(row).len() == 4).count();
            if *cursor == 0 {
                break;
            }
            reply = client.call(&words(&format!("FT.CURSOR READ documents {cursor}")))?;
        }
        ensure!(rows == count, "{rows} rows");
        Ok(())
    })?;
    Ok(by_sums.max(by_cursors))
}

mod timed {
    use super::*;

    fn on_one_shard_and_on_four(test: fn(&Cluster) -> Result<Duration>) {
        let mut rises = Vec::new();
        for shards in [1, 4] {
            Setup::timed(1).shards(shards).run(|cluster| {
                rises.push(test(cluster).context(format!("on {shards} shards"))?);
                Ok(())
            });
        }
        assert!(rises.iter().all(|rise| *rise <= P99_RISE_MAX), "the neighbour's p99 has risen by {rises:?}");
    }

    #[test]
    fn the_ten_best_of_half_a_million_chunks_are_found() {
        on_one_shard_and_on_four(rank_chunks);
    }

    #[test]
    fn a_million_hashes_are_summed_and_paged() {
        on_one_shard_and_on_four(sum_and_page_orders);
    }
}
