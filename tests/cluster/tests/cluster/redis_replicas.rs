//! Real Redis and Valkey servers follow a database: as replicas of a proxy, and as the way back of a migration.

mod way_back;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use meridian_migrate::way_back::is_bookkeeping_key;
use meridian_testkit::{Client, Cluster, RedisServer, Setup, Value, until};

use crate::{
    WITHIN,
    cross_shard::{self, bank},
    databases::{Application, db, refused},
};

/// Commands that are not idempotent, or whose effect is random. `#` is a hash tag.
const ROUND: [&str; 11] = [
    "INCR n#",
    "RPUSH list# x y",
    "LMOVE list# moved# LEFT RIGHT",
    "SADD set# a b c d",
    "SPOP set#",
    "XADD stream# MAXLEN ~ 50 * f v",
    "XREADGROUP GROUP g c COUNT 1 STREAMS stream# >",
    "EVAL redis.call('APPEND',KEYS[1],math.random(9));redis.call('HINCRBY',KEYS[2],'f',1) 2 text# hash#",
    "PEXPIRE text# 900000",
    "ZINCRBY scores# 0.1 m",
    "COPY hash# copy# REPLACE",
];
/// Limits the load, so that the nodes keep their leaders on a small machine.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// Hash tags in both halves of the slots.
const TAGS: [&str; 2] = ["{a}", "{b}"];

fn call(client: &mut Client, line: &str) -> Result<Value> {
    client.call(&line.split(' ').collect::<Vec<_>>()).with_context(|| line.to_owned())
}

/// A client that repeats [`ROUND`], and allows no error.
struct Writer {
    rounds: Arc<AtomicU64>,
    /// Dropping it stops the writes.
    stop: Sender<()>,
    thread: JoinHandle<Result<()>>,
}

impl Writer {
    fn start(mut client: Client) -> Result<Writer> {
        for tag in TAGS {
            call(&mut client, &format!("XGROUP CREATE stream{tag} g 0 MKSTREAM"))?;
        }
        let rounds = Arc::<AtomicU64>::default();
        let (stop, stopped) = channel();
        let counted = Arc::clone(&rounds);
        let thread = thread::spawn(move || {
            let lines = TAGS.map(|tag| ROUND.map(|line| line.replace('#', tag))).concat();
            let commands: Vec<Vec<&str>> = lines.iter().map(|line| line.split(' ').collect()).collect();
            while stopped.recv_timeout(ROUND_PAUSE) == Err(RecvTimeoutError::Timeout) {
                let replies = client.pipeline(&commands)?;
                ensure!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
                counted.fetch_add(1, Relaxed);
            }
            Ok(())
        });
        Ok(Writer { rounds, stop, thread })
    }

    fn goes_on(&self) -> Result<()> {
        let wanted = self.rounds.load(Relaxed) + 5;
        until(WITHIN, "further writes", || self.rounds.load(Relaxed) >= wanted || self.thread.is_finished())
    }

    fn finish(self) -> Result<()> {
        self.goes_on()?;
        drop(self.stop);
        self.thread.join().expect("the writer does not panic")
    }
}

/// The expiry and the value of every key in these numbered databases.
fn keys(client: &mut Client, db_indexes: &[u8]) -> Result<BTreeMap<String, String>> {
    call(client, "HELLO 2")?;
    let mut all = BTreeMap::new();
    for db_index in db_indexes {
        call(client, &format!("SELECT {db_index}"))?;
        let names = call(client, "KEYS *")?;
        let names = names.as_array().context("KEYS")?.iter().filter_map(Value::as_str);
        for key in names.filter(|key| !is_bookkeeping_key(key.as_bytes())) {
            let reads: &[&str] = match call(client, &format!("TYPE {key}"))?.as_str().unwrap_or_default() {
                "list" => &["LRANGE # 0 -1"],
                "set" => &["SORT_RO # ALPHA"],
                "hash" => &["HGETALL #"],
                "zset" => &["ZCARD #", "ZCOUNT # 1.05 2.05", "ZCOUNT # 0 +inf"],
                "stream" => &["XRANGE # - +", "XPENDING # g"],
                _ => &["GET #"],
            };
            let replies =
                reads.iter().chain(&["PEXPIRETIME #"]).map(|read| call(client, &read.replace('#', key)));
            let mut text = format!("{:?}", replies.collect::<Result<Vec<_>>>()?);
            // Servers print scores with different numbers of digits.
            if let Ok(score) = call(client, &format!("ZSCORE {key} m")) {
                text += &format!("{:?}", score.as_str().map(str::parse::<f64>));
            }
            all.insert(format!("{db_index} {key}"), text);
        }
    }
    call(client, "SELECT 0")?;
    Ok(all)
}

fn check_equal(found: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> Result<()> {
    let differing = wanted.keys().chain(found.keys()).find(|key| found.get(*key) != wanted.get(*key));
    let shown = |all: &BTreeMap<String, String>| all.get(differing?).map(|text| format!("{text:.300}"));
    ensure!(differing.is_none(), "{differing:?} is {:?}, not {:?}", shown(found), shown(wanted));
    Ok(())
}

fn info(client: &mut Client, name: &str) -> Result<String> {
    let text = client.call(&["INFO"])?;
    let value =
        text.as_str().unwrap_or_default().lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.map(str::to_owned).with_context(|| format!("INFO lacks {name}"))
}

fn await_info(client: &mut Client, name: &str, wanted: &str) -> Result<()> {
    until(WITHIN, &format!("{name}:{wanted}"), || info(client, name).is_ok_and(|value| value == wanted))
}

/// A real server, with a client.
struct Real {
    server: RedisServer,
    client: Client,
}

impl Real {
    fn start(program: &str, arguments: &str) -> Result<Option<Real>> {
        let Some(server) = RedisServer::of(program, &arguments.split_whitespace().collect::<Vec<_>>())?
        else {
            return Ok(None);
        };
        Ok(Some(Real { client: Client::connect(server.address(), WITHIN)?, server }))
    }

    /// One server of each program.
    fn each(arguments: &str) -> Result<Vec<Real>> {
        RedisServer::programs()
            .iter()
            .filter_map(|program| Real::start(program, arguments).transpose())
            .collect()
    }

    fn await_equal(&mut self, wanted: &BTreeMap<String, String>, db_indexes: &[u8]) -> Result<()> {
        let mut last = Ok(());
        let equal = until(WITHIN, "equal data", || {
            last = keys(&mut self.client, db_indexes).and_then(|found| check_equal(&found, wanted));
            last.is_ok()
        });
        last.and(equal).with_context(|| info(&mut self.client, "executable").unwrap_or_default())
    }
}

/// Kills and restarts the leader of the first shard, then moves the database `shop` from there and spreads it.
fn fail_over_and_move_slots(cluster: &mut Cluster, leader: usize, writer: &Writer) -> Result<()> {
    cluster.node(leader).kill();
    writer.goes_on()?;
    cluster.start_node(leader)?;
    cluster.wait_ready()?;
    db(cluster, &["move", "shop", "--to", "2"])?;
    writer.goes_on()?;
    db(cluster, &["alter", "shop", "--spread", "2", "--cross-shard", "refuse"])?;
    let mut client = Application::new(cluster, "shop")?.client(cluster, 0)?;
    until(WITHIN, "two shards", || {
        refused(&client.call(&["COPY", "none{a}", "none{b}"]), "CROSSSLOT").is_ok()
    })?;
    db(cluster, &["alter", "shop", "--cross-shard", "atomic"])?;
    writer.goes_on()
}

#[test]
fn real_replicas_get_every_write_once_through_a_failover_and_slot_moves() {
    Setup::new(3).shards(2).setting("replication_backlog = \"4MB\"").run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let shop = Application::new(cluster, "shop")?;
        let leader = cluster.leaders()?[1];
        let node = (leader + 1) % 3;
        let mut client = shop.client(cluster, node)?;
        let address = cluster.client_addresses()[node];
        call(&mut client, "ACL SETUSER standby on >secret +psync +replconf +ping")?;
        client.call(&["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('a', function() end)"])?;
        let writer = Writer::start(shop.client(cluster, node)?)?;
        let host = address.ip();
        let port = address.port();
        let mut replicas =
            Real::each(&format!("--replicaof {host} {port} --masteruser standby --masterauth secret"))?;
        for replica in &mut replicas {
            await_info(&mut replica.client, "master_link_status", "up")?;
        }
        call(&mut cluster.client(node)?, "MSET foreign{a} 1")?;
        fail_over_and_move_slots(cluster, leader, &writer)?;
        for line in
            ["SELECT 1", "MSET a 1 b 1", "FLUSHDB", "MSET a 2 {b}c 2", "SWAPDB 1 2", "SET b 3", "SELECT 0"]
        {
            call(&mut client, line)?;
        }
        client.call(&["FUNCTION", "LOAD", "#!lua name=b\nredis.register_function('b', function() end)"])?;
        let count = replicas.len().to_string();
        ensure!(call(&mut client, "CLIENT KILL TYPE replica")?.as_integer() == count.parse().ok());
        await_info(&mut client, "sync_partial_ok", &count)?;
        writer.finish()?;
        let wanted = keys(&mut client, &[0, 1, 2])?;
        for replica in &mut replicas {
            replica.await_equal(&wanted, &[0, 1, 2])?;
            ensure!(call(&mut replica.client, "FUNCTION LIST")?.as_array().is_some_and(|all| all.len() == 2));
            let listed = format!("{:?}", call(&mut client, "ROLE")?);
            ensure!(listed.contains(&format!("\"{}\"", replica.server.address().port())), "{listed}");
        }
        ensure!(info(&mut client, "sync_full")? == count, "a replica has synced again");
        a_gap_leads_to_a_full_sync(&mut client, &mut replicas)?;
        replicas_are_limited_and_need_their_permission(cluster, node, &shop, &mut replicas)
    });
}

#[test]
fn real_replicas_never_show_half_a_transaction_over_shards() {
    Setup::new(3).run(|cluster| {
        let application = cross_shard::spread(cluster, "bank", "3")?;
        let mut client = application.client(cluster, 0)?;
        call(&mut client, "ACL SETUSER standby on >secret +psync +replconf +ping")?;
        let tellers = bank::Tellers::start(cluster, &application);
        tellers.go_on()?;
        let address = cluster.client_addresses()[0];
        let source = format!(
            "--replicaof {} {} --masteruser standby --masterauth secret",
            address.ip(),
            address.port()
        );
        let mut replicas = Real::each(&source)?;
        for replica in &mut replicas {
            await_info(&mut replica.client, "master_link_status", "up")?;
        }
        for shards in ["4", "2"] {
            for replica in &mut replicas {
                (0..2000)
                    .try_for_each(|_| bank::balances(&bank::read_all(&mut replica.client)?).map(drop))?;
            }
            db(cluster, &["alter", "bank", "--spread", shards])?;
            tellers.go_on()?;
        }
        tellers.finish()?;
        let wanted = keys(&mut client, &[0])?;
        replicas.iter_mut().try_for_each(|replica| replica.await_equal(&wanted, &[0]))?;
        ensure!(info(&mut client, "sync_full")? == replicas.len().to_string(), "a replica has synced again");
        Ok(())
    });
}

/// The snapshot has a hash with an expiring field, which each kind of server encodes in its own way.
fn a_gap_leads_to_a_full_sync(client: &mut Client, replicas: &mut Vec<Real>) -> Result<()> {
    replicas.retain_mut(|replica| call(&mut replica.client, "HTTL none FIELDS 1 f").is_ok());
    let before: usize = info(client, "sync_full")?.parse()?;
    for line in ["HSET fields f v", "HPEXPIREAT fields 4102444800000 FIELDS 1 f"] {
        call(client, line)?;
    }
    // The copy's record exceeds the backlog.
    call(
        client,
        "EVAL redis.call('SETRANGE',KEYS[1],5000000,'x');redis.call('COPY',KEYS[1],KEYS[2]);redis.call('DEL',unpack(KEYS)) 2 x{a} y{a}",
    )?;
    call(client, "SET after gap")?;
    let wanted = keys(client, &[0])?;
    for replica in &mut *replicas {
        replica.await_equal(&wanted, &[0])?;
        let expiry = call(&mut replica.client, "HPEXPIRETIME fields FIELDS 1 f")?;
        ensure!(expiry == Value::Array(vec![Value::Integer(4_102_444_800_000)]), "{expiry:?}");
    }
    ensure!(info(client, "sync_full")? == (before + replicas.len()).to_string());
    Ok(())
}

fn replicas_are_limited_and_need_their_permission(
    cluster: &Cluster,
    node: usize,
    shop: &Application,
    replicas: &mut [Real],
) -> Result<()> {
    let attach = |mut client: Client| -> Result<_> {
        call(&mut client, "REPLCONF capa eof")?;
        Ok((client.call(&["PSYNC", "?", "-1"]), client))
    };
    let silent =
        (replicas.len()..4).map(|_| attach(shop.client(cluster, node)?)).collect::<Result<Vec<_>>>()?;
    ensure!(silent.iter().all(|(reply, _)| reply.is_ok()), "{silent:?}");
    refused(&attach(shop.client(cluster, node)?)?.0, "NOMASTERLINK max number of replicas of this database")?;
    // Another database has its own places, and cannot continue this one's streams.
    let mut other = cluster.client(node)?;
    let mut client = shop.client(cluster, node)?;
    let reply = silent[0].0.as_ref().ok().and_then(Value::as_str).unwrap_or_default();
    call(&mut other, "REPLCONF capa eof")?;
    let reply = call(&mut other, &format!("PSYNC {} 1", reply.split(' ').nth(1).context("no id")?))?;
    ensure!(reply.as_str().is_some_and(|reply| reply.starts_with("FULLRESYNC")), "{reply:?}");
    call(&mut client, "ACL SETUSER standby -psync")?;
    replicas.iter_mut().try_for_each(|replica| await_info(&mut replica.client, "master_link_status", "down"))
}
