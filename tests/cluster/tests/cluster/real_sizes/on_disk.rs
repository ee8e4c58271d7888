//! Real applications on nodes that hold ten times their cache, through a failover, a new node, a split and a restore.

use std::{
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use meridian_testkit::{
    Client, Cluster, External, HttpClient, Load, LoadOptions, MemoryGroups, RedisServer, Setup, Value, lasts,
    peak_memory, skip, until,
};

use super::{
    BULLMQ,
    case::{Program, TIMEOUT, size_or},
    data::Data,
};
use crate::{
    consistency::number,
    databases::{Application, db, meridian},
};

const UPSTASH: Program =
    Program { interpreter: "node", file: "upstash.cjs", probe: ["-e", "require('@upstash/redis')"] };
/// BullMQ's kept jobs. There are a fifth as many sessions, a fiftieth as many chats, and a hundredth as many idle databases.
const SIZE: usize = 100_000;
/// The cache, in bytes for each job.
const CACHE_PER_JOB: usize = 48;
const IDLE_KEYS: usize = 20;
/// The memory of a node's machine, with its page cache.
const NODE_BYTES: u64 = 700 << 20;
const LOAD_PREFIX: &str = "load";
/// The user `admin` with the password `secret`.
const TOKEN: &str = "YWRtaW46c2VjcmV0";
const CREATORS: usize = 16;

#[test]
fn applications_with_ten_times_the_cache_keep_their_data_through_every_operation() -> Result<()> {
    let Some(redis) = RedisServer::start(&[])? else { return Ok(()) };
    if !BULLMQ.is_installed()? || !UPSTASH.is_installed()? {
        return Ok(());
    }
    let groups = match MemoryGroups::create(NODE_BYTES) {
        Ok(groups) => groups,
        Err(error) => return skip(format!("{error:#}")),
    };
    let size = size_or(SIZE)?;
    fill(redis.address(), None, size)?;
    let mut client = Client::connect(redis.address(), TIMEOUT)?;
    client.call(&["HELLO", "3"])?;
    let wanted = Data::read(&mut client)?;
    drop(redis);

    let folder = tempfile::tempdir()?;
    let vault = folder.path().display().to_string();
    let cache = (size * CACHE_PER_JOB).max(1 << 20);
    let setup = Setup::new(3).shards(1).http().wrapper(&groups.wrapper());
    setup.setting(&format!("cache = \"{cache}B\"")).run(|cluster| {
        let begun = Instant::now();
        let done = |step: &str| eprintln!("{:.0?}: {step}", begun.elapsed());
        // The sorted set of the kept jobs may take an eighth of `maxmemory`.
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "400mb", "maxdata", "10gb"])?;
        db(cluster, &["create", "app", "--spread", "1"])?;
        let app = Application::new(cluster, "app")?;
        let login = Some((app.name.clone(), app.password.clone()));
        let options = LoadOptions::new(cluster.client_addresses());
        let load = Load::start(LoadOptions { rate: 30.0, prefix: LOAD_PREFIX.to_owned(), login, ..options });
        fill(cluster.client_addresses()[0], Some((cluster, &app)), size)?;
        let held = data_bytes(&mut app.client(cluster, 0)?)?;
        ensure!(held >= 10 * cache, "{held} bytes are not ten times the cache");
        done("the applications have written");
        meridian(
            cluster,
            0,
            &["backup", "schedule", &vault, "--every", "24h", "--keep", "1d", "--archive", "1d"],
        )?;
        until(TIMEOUT, "a backup", || has_backups(cluster).is_ok_and(|has_backups| has_backups))?;
        done("they have a backup");
        let idle = create_idle(cluster, size / 100)?;
        done("the idle databases are filled");

        let leader = cluster.leaders()?[2];
        check_alive(cluster)?;
        cluster.node(leader).kill();
        load.wait_acknowledged(100, TIMEOUT)?;
        cluster.start_node(leader)?;
        until(TIMEOUT, "the restarted node", || {
            cluster.status(leader).is_ok_and(|status| status.check_settled(3, 2).is_ok())
        })?;
        replace_last_node(cluster)?;
        done("a leader was killed, and a node replaced");
        db(cluster, &["alter", "app", "--spread", "2"])?;
        done("the database is split");
        restore_to_before_a_mistake(cluster, &app, &vault)?;
        done("it is restored");

        load.stop()?.verify(&mut app.client(cluster, 0)?)?;
        for application in [app, Application::new(cluster, "copy")?] {
            Data::read(&mut application.client(cluster, 0)?)?.without(LOAD_PREFIX).ensure_equals(&wanted)?;
        }
        check_idle(cluster, &idle)?;
        done("all data is compared");
        check_alive(cluster)
    });
    Ok(())
}

/// Runs the applications against a Redis, or against a database of a cluster.
fn fill(address: SocketAddr, database: Option<(&Cluster, &Application)>, size: usize) -> Result<()> {
    let login = database.map(|(_, app)| format!("{}:{}@", app.name, app.password)).unwrap_or_default();
    for (program, stage) in [(BULLMQ, "complete"), (UPSTASH, "chat log_in")] {
        let mut command = program.stage(&format!("redis://{login}{address}"), size, stage)?;
        if let Some((cluster, app)) = database {
            command
                .env("REST_URL", format!("http://{}", cluster.nodes()[0].http_listen()))
                .env("REST_TOKEN", &app.token);
        }
        External::start(&mut command)?.finish(TIMEOUT).with_context(|| format!("`{stage}` at {address}"))?;
    }
    Ok(())
}

fn has_backups(cluster: &Cluster) -> Result<bool> {
    let status: serde_json::Value =
        serde_json::from_str(&meridian(cluster, 0, &["backup", "status", "--json"])?)?;
    let databases = status["databases"].as_array().context("no databases")?;
    Ok(databases.iter().any(|database| database["name"] == "app" && database["backup"].is_string()))
}

fn data_bytes(client: &mut Client) -> Result<usize> {
    let info = client.call(&["INFO", "memory"])?;
    let mut lines = info.as_str().context("no text")?.lines();
    Ok(lines.find_map(|line| line.strip_prefix("meridian_data_bytes:")).context("no size")?.parse()?)
}

fn idle_value(user: &str, key: usize) -> String {
    format!("{user} {key} ").repeat(20)
}

/// Creates and fills databases. Returns the user and the password of each.
fn create_idle(cluster: &Cluster, count: usize) -> Result<Vec<[String; 2]>> {
    cluster.client(0)?.call(&["ACL", "SETUSER", "admin", "on", ">secret", "~*", "&*", "+@all"])?;
    let address = cluster.nodes()[0].http_listen();
    let connect = || HttpClient::connect(address, TOKEN, TIMEOUT);
    until(TIMEOUT, "the user", || {
        connect().and_then(|mut http| http.get("/ping")).is_ok_and(|reply| reply.status == 200)
    })?;
    let clients_at = cluster.client_addresses()[0];
    let create = |first: usize| -> Result<Vec<[String; 2]>> {
        let mut http = connect()?;
        let mut client = Client::connect(clients_at, TIMEOUT)?;
        let mut logins = Vec::new();
        for number in (first..count).step_by(CREATORS) {
            let reply = http.post("/v1/databases", &[], &format!(r#"{{"name":"idle-{number}"}}"#))?;
            let created: serde_json::Value = serde_json::from_str(&reply.body)?;
            let token = created["tokens"][0]["token"].as_str().with_context(|| reply.body.clone())?;
            let token = String::from_utf8(URL_SAFE_NO_PAD.decode(token)?)?;
            let (user, password) = token.split_once(':').context("no password")?;
            client.call(&["AUTH", user, password])?;
            let pairs = (0..IDLE_KEYS).flat_map(|key| [key.to_string(), idle_value(user, key)]);
            client.call(&std::iter::once("MSET".to_owned()).chain(pairs).collect::<Vec<_>>())?;
            logins.push([user, password].map(str::to_owned));
        }
        Ok(logins)
    };
    thread::scope(|scope| {
        let creators: Vec<_> = (0..CREATORS).map(|first| scope.spawn(move || create(first))).collect();
        let logins: Result<Vec<_>> =
            creators.into_iter().map(|one| one.join().expect("it does not panic")).collect();
        Ok(logins?.concat())
    })
}

fn check_idle(cluster: &Cluster, logins: &[[String; 2]]) -> Result<()> {
    let mut client = cluster.client(0)?;
    let read: Vec<String> =
        std::iter::once("MGET".to_owned()).chain((0..IDLE_KEYS).map(|key| key.to_string())).collect();
    for [user, password] in logins {
        client.call(&["AUTH", user, password])?;
        let wanted = (0..IDLE_KEYS).map(|key| Value::Bulk(idle_value(user, key).into()));
        ensure!(client.call(&read)? == Value::Array(wanted.collect()), "the keys of {user} differ");
    }
    Ok(())
}

/// The node goes on serving clients, so that the load sees no error.
fn replace_last_node(cluster: &mut Cluster) -> Result<()> {
    let new = cluster.add_node("local")?;
    until(TIMEOUT, "the new node", || cluster.status(new).is_ok_and(|status| status.nodes() == 4))?;
    meridian(cluster, 0, &["node", "drain", "--yes", &number(cluster, 2)?]).map(drop)
}

/// Restores `app` as `copy`, to a time before a key was set that is then deleted again.
fn restore_to_before_a_mistake(cluster: &Cluster, app: &Application, vault: &str) -> Result<()> {
    const MARGIN: Duration = Duration::from_secs(5);
    let mut client = app.client(cluster, 0)?;
    let point = Instant::now();
    lasts(MARGIN, "the time before the mistake", || client.call(&["EXISTS", "chat:0"]).is_ok())?;
    client.call(&["RENAME", "chat:0", "mistake"])?;
    // The shards upload their segments with a delay.
    until(TIMEOUT, "the restore", || {
        let ago = format!("{} seconds ago", point.elapsed().as_secs());
        let restore =
            ["backup", "restore", vault, "--db", "app", "--at", &ago, "--as", "copy", "--memory", "100mb"];
        meridian(cluster, 0, &restore).inspect_err(|error| eprintln!("{error:#}")).is_ok()
    })?;
    client.call(&["RENAME", "mistake", "chat:0"]).map(drop).map_err(Into::into)
}

/// No process was killed for its memory.
fn check_alive(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let peak = peak_memory(node.process_id().context("it has died")?)?;
        eprintln!("{}: at most {} MiB", node.name(), peak >> 20);
    }
    Ok(())
}
