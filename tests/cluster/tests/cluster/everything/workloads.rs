//! The applications, each with the check of its history.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{
    Client, ListCommand, ListTransaction, RedisServer, TransactionOutcome, Value, check_lists, until,
};
use parking_lot::Mutex;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use super::{
    machines::Machines,
    tenant::{Tenant, is_in_doubt, retry},
};
use crate::{WITHIN, cross_shard::bank, databases::SECRET, hostile::calls};

pub(super) const HOSTILE: &str = "hostile";

pub(super) trait Workload: Sync {
    fn name(&self) -> &'static str {
        std::any::type_name::<Self>()
    }

    /// The time between the steps of a client, which leaves the nodes some of two cores.
    fn pace(&self) -> Duration {
        Duration::from_millis(80)
    }

    /// Prepares a round.
    fn begin(&self) -> Result<()> {
        Ok(())
    }

    fn step(&self, random: &mut StdRng) -> Result<()>;

    /// Compares the database with the history, while no step runs.
    fn check(&self) -> Result<()>;
}

/// Creates the applications. A long run has a thousand databases that only count, and a [`Ballast`].
pub(super) fn create(machines: &Machines, is_long: bool) -> Result<Vec<Box<dyn Workload>>> {
    let tenant = |name: &str, options| Tenant::create(machines, name, options);
    // All replicas of the hostile tenant share the cores of one machine.
    Tenant::administrator(machines)?.call("CONFIG SET command-max-work 10000000")?;
    let library = tenant("library", "--spread 2")?;
    library
        .call("FT.CREATE all SCHEMA n NUMERIC tag TAG v VECTOR HNSW 6 TYPE INT8 DIM 8 DISTANCE_METRIC L2")?;
    library.call("HSET fund:0 n 0")?;
    let bank = tenant("bank", "--spread 3")?;
    let ledger = tenant("ledger", "--spread auto:2-4")?;
    let cache = tenant("cache", "--durability memory")?;
    let queue = tenant("queue", "--spread 2")?;
    let hostile = tenant(HOSTILE, "--memory 20MB")?;
    let counters = (0..if is_long { 1000 } else { 10 })
        .map(|number| Ok((tenant(&format!("{SECRET}-{number}"), "")?, Mutex::default())))
        .collect::<Result<Vec<_>>>()?;
    let ballast =
        Ballast([&library, &bank, &ledger, &cache, &queue, &counters[0].0].map(Tenant::with_new_pool).into());
    let mut workloads: Vec<Box<dyn Workload>> = vec![
        Box::new(Bank::new(machines, bank)?),
        Box::new(Lists::new("the ledger", ledger)),
        Box::new(Lists::new("the cache", cache)),
        Box::new(Queue(queue, Mutex::default())),
        Box::new(Library(library)),
        Box::new(Hostile(hostile)),
        Box::new(Counters(counters)),
    ];
    if is_long {
        workloads.push(Box::new(ballast));
    }
    Ok(workloads)
}

fn items(reply: &Value) -> &[Value] {
    reply.as_array().unwrap_or_default()
}

fn number(reply: &Value) -> Result<u64> {
    Ok(reply.as_str().with_context(|| format!("{reply:?} is no number"))?.parse()?)
}

/// Transfers over shards, which a Redis replica follows.
struct Bank {
    tenant: Tenant,
    replica: RedisServer,
    /// The balances at the first check after a round.
    settled: Mutex<Option<Vec<i64>>>,
}

impl Bank {
    fn new(machines: &Machines, tenant: Tenant) -> Result<Bank> {
        tenant.call("ACL SETUSER standby on >standby-password +psync +replconf +ping")?;
        let master = machines.client_addresses()[0];
        let line = format!(
            "--replicaof {} {} --masteruser standby --masterauth standby-password --repl-timeout 15 --tls-replication yes",
            master.ip(),
            master.port()
        );
        let [authority, certificate, key] =
            ["ca.crt", "admin.crt", "admin.key"].map(|name| machines.file(name).display().to_string());
        let files =
            ["--tls-ca-cert-file", &authority, "--tls-cert-file", &certificate, "--tls-key-file", &key];
        let replica = RedisServer::start(&line.split(' ').chain(files).collect::<Vec<_>>())?
            .context("no redis-server")?;
        Ok(Bank { tenant, replica, settled: Mutex::default() })
    }

    fn at_replica(&self) -> Result<Vec<i64>> {
        bank::balances(&bank::read_all(&mut Client::connect(self.replica.address(), WITHIN)?)?)
            .context("at the replica")
    }
}

impl Workload for Bank {
    fn step(&self, random: &mut StdRng) -> Result<()> {
        *self.settled.lock() = None;
        self.tenant.with(|client| bank::balances(&bank::round(client, random.random_range(0..12))?))?;
        self.at_replica().map(drop)
    }

    fn check(&self) -> Result<()> {
        let found = self.tenant.with(|client| bank::balances(&bank::read_all(client)?))?;
        let settled = self.settled.lock().replace(found.clone());
        ensure!(
            settled.as_ref().is_none_or(|settled| *settled == found),
            "{settled:?} have become {found:?}"
        );
        until(WITHIN, "the replica", || self.at_replica().is_ok_and(|copied| copied == found))
    }
}

/// Transactions on lists, which must be strictly serializable.
struct Lists {
    name: &'static str,
    tenant: Tenant,
    begun: Instant,
    round: AtomicU64,
    history: Mutex<Vec<ListTransaction>>,
}

impl Lists {
    const KEYS: u64 = 8;

    fn new(name: &'static str, tenant: Tenant) -> Lists {
        Lists { name, tenant, begun: Instant::now(), round: AtomicU64::new(0), history: Mutex::default() }
    }

    fn key(&self, list: u64) -> String {
        format!("{}:{list}", self.round.load(Relaxed))
    }

    fn run(&self, mut commands: Vec<ListCommand>) -> Result<()> {
        let line = |command: &ListCommand| match command {
            ListCommand::Append { key, element } => format!("RPUSH {key} {element}"),
            ListCommand::Read { key, .. } => format!("LRANGE {key} 0 -1"),
        };
        let now = || self.begun.elapsed().as_nanos() as u64;
        let called = now();
        let replies = self.tenant.transact(&commands.iter().map(line).collect::<Vec<_>>());
        let outcome = match replies {
            Ok(_) => TransactionOutcome::Committed(now()),
            _ if is_in_doubt(&replies) => TransactionOutcome::Unknown,
            Err(_) => TransactionOutcome::Aborted,
        };
        for (command, reply) in commands.iter_mut().zip(replies.iter().flatten()) {
            if let ListCommand::Read { elements, .. } = command {
                *elements = items(reply).iter().map(number).collect::<Result<_>>()?;
            }
        }
        self.history.lock().push(ListTransaction { called, outcome, commands });
        replies.map(drop)
    }
}

impl Workload for Lists {
    fn name(&self) -> &'static str {
        self.name
    }

    fn begin(&self) -> Result<()> {
        let keys: Vec<String> = (0..Lists::KEYS).map(|list| self.key(list)).collect();
        self.round.fetch_add(1, Relaxed);
        self.history.lock().clear();
        retry(|| self.tenant.call(&format!("DEL {}", keys.join(" ")))).map(drop)
    }

    fn step(&self, random: &mut StdRng) -> Result<()> {
        let command = |_| {
            let key = self.key(random.random_range(0..Lists::KEYS));
            if random.random() {
                ListCommand::Append { key, element: random.random() }
            } else {
                ListCommand::Read { key, elements: Vec::new() }
            }
        };
        self.run((0..3).map(command).collect())
    }

    fn check(&self) -> Result<()> {
        self.run(
            (0..Lists::KEYS)
                .map(|list| ListCommand::Read { key: self.key(list), elements: Vec::new() })
                .collect(),
        )?;
        Ok(check_lists(&self.history.lock())?)
    }
}

/// Workers that block on three queues.
struct Queue(Tenant, Mutex<Jobs>);

#[derive(Default)]
struct Jobs {
    acknowledged: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    taken: BTreeSet<u64>,
    /// The pops without a reply in this round. Each may have taken a job.
    doubts: usize,
}

const QUEUES: [&str; 3] = ["a", "b", "c"];

impl Workload for Queue {
    fn step(&self, random: &mut StdRng) -> Result<()> {
        let Queue(tenant, jobs) = self;
        if random.random_bool(0.45) {
            let job = random.random();
            let pushed =
                tenant.call(&format!("LPUSH {} {job}", QUEUES[random.random_range(0..QUEUES.len())]));
            match pushed {
                Ok(_) => _ = jobs.lock().acknowledged.insert(job),
                _ if is_in_doubt(&pushed) => {}
                Err(_) => _ = jobs.lock().refused.insert(job),
            }
            return pushed.map(drop);
        }
        let popped = tenant.call(&format!("BRPOP {} 0.2", QUEUES.join(" ")));
        jobs.lock().doubts += usize::from(is_in_doubt(&popped));
        if let [_, job] = items(&popped?) {
            ensure!(jobs.lock().taken.insert(number(job)?), "{job:?} was delivered twice");
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        let Jobs { acknowledged, refused, taken, doubts } = &mut *self.1.lock();
        let mut known = taken.clone();
        for job in
            self.0.transact(&QUEUES.map(|queue| format!("LRANGE {queue} 0 -1")))?.iter().flat_map(items)
        {
            ensure!(known.insert(number(job)?), "{job:?} waits again");
        }
        ensure!(known.is_disjoint(refused), "a refused job was stored");
        let lost: Vec<u64> = acknowledged.extract_if(.., |job| !known.contains(job)).collect();
        ensure!(lost.len() <= std::mem::take(doubts), "the jobs {lost:?} are lost");
        Ok(())
    }
}

/// An index over shards, whose queries see whole transactions and all earlier writes.
struct Library(Tenant);

impl Library {
    /// The number of documents, after checking that their total is 0.
    fn count(&self) -> Result<u64> {
        let reply = self.0.call("FT.AGGREGATE all * GROUPBY 0 REDUCE SUM 1 @n REDUCE COUNT 0")?;
        let row = items(items(&reply).get(1).context("no row")?);
        ensure!(row[1].as_str() == Some("0"), "half a transfer is visible: {reply:?}");
        number(&row[3])
    }
}

impl Workload for Library {
    fn step(&self, random: &mut StdRng) -> Result<()> {
        let tag = format!("{:08x}", random.random::<u32>());
        let mut lines =
            [-5, 5].map(|by| format!("HINCRBY fund:{} n {by}", random.random_range(0..500))).to_vec();
        lines.push(format!("HSET {tag} n 0 tag {tag} v {tag}"));
        self.0.transact(&lines)?;
        let query = format!("@tag:{{{tag}}}=>[KNN 1 @v $q]");
        let search = ["FT.SEARCH", "all", &query, "NOCONTENT", "DIALECT", "2", "PARAMS", "2", "q", &tag];
        let found = self.0.with(|client| Ok(client.call(&search)?))?;
        ensure!(items(&found).get(1).and_then(Value::as_str) == Some(&tag), "{tag} is missing: {found:?}");
        self.0.call(&format!("DEL {tag}"))?;
        self.count().map(drop)
    }

    fn check(&self) -> Result<()> {
        let keys = self.0.call("DBSIZE")?;
        ensure!(
            keys == Value::Integer(self.count()?.try_into()?),
            "the index does not have {keys:?} documents"
        );
        Ok(())
    }
}

/// Random commands with extreme arguments.
struct Hostile(Tenant);

impl Workload for Hostile {
    fn pace(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn begin(&self) -> Result<()> {
        retry(|| Ok(self.0.connect()?.pipeline(&calls::victims())?)).map(drop)
    }

    fn step(&self, random: &mut StdRng) -> Result<()> {
        let (mut calls, is_atomic) = calls::Generator { random }.round();
        if is_atomic {
            calls = [vec![vec!["MULTI".to_owned()]], calls, vec![vec!["EXEC".to_owned()]]].concat();
        }
        let mut client = self.0.connect()?;
        let begun = Instant::now();
        // It may have asked the server to block, to fall silent, or to close the connection.
        let sent = calls.iter().take_while(|call| client.send(call).is_ok()).count();
        for reply in (0..sent).take_while(|_| begun.elapsed() < self.pace()).map_while(|_| client.read().ok())
        {
            ensure!(!names_a_neighbour(&reply), "{:.2000}", format!("{reply:?}"));
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        self.0.call("DBSIZE").map(drop)
    }
}

fn names_a_neighbour(reply: &Value) -> bool {
    match reply {
        Value::Bulk(text) => String::from_utf8_lossy(text).contains(SECRET),
        Value::Array(all) => all.iter().any(names_a_neighbour),
        other => format!("{other:?}").contains(SECRET),
    }
}

/// Many databases with one counter each, and the least and the most that it can be.
struct Counters(Vec<(Tenant, Mutex<[i64; 2]>)>);

fn add((tenant, bounds): &(Tenant, Mutex<[i64; 2]>), amount: i64) -> Result<()> {
    let mut client = tenant.connect()?;
    let [least, most] = &mut *bounds.lock();
    let reply = client.call(&["INCRBY", SECRET, &amount.to_string()]).map_err(Into::into);
    *most += if reply.is_ok() || is_in_doubt(&reply) { amount } else { 0 };
    let count = reply?.as_integer().context("no number")?;
    ensure!((*least + amount..=*most).contains(&count), "{count} after {least}, and at most {most}");
    *least = count;
    Ok(())
}

impl Workload for Counters {
    fn step(&self, random: &mut StdRng) -> Result<()> {
        add(self.0.choose(random).context("no database")?, 1)
    }

    fn check(&self) -> Result<()> {
        self.0.iter().try_for_each(|counter| retry(|| add(counter, 0)))
    }
}

/// Large writes without an effect. The other workloads would take hours to fill a log, so that no snapshot would be written or
/// sent, and the use of disk would not level off.
struct Ballast(Vec<Tenant>);

impl Workload for Ballast {
    fn pace(&self) -> Duration {
        Duration::from_millis(200)
    }

    fn step(&self, random: &mut StdRng) -> Result<()> {
        let line = format!("SET absent:{} {} XX", random.random::<u16>(), "x".repeat(256 << 10));
        let reply = self.0.choose(random).context("no database")?.call(&line)?;
        ensure!(reply == Value::Null, "{reply:?}");
        Ok(())
    }

    fn check(&self) -> Result<()> {
        self.0.iter().try_for_each(|tenant| {
            let found = tenant.call("KEYS absent:*")?;
            ensure!(items(&found).is_empty(), "{found:?} were never stored");
            Ok(())
        })
    }
}
