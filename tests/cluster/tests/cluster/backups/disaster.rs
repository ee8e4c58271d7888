//! A cluster with forty databases under load is destroyed. Its restore is interrupted at random points and repeated, while the
//! applications write to whatever is back.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Command, Output, Stdio},
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use anyhow::{Context, Result, ensure};
use meridian_rt::clock::wall_ms;
use meridian_testkit::{Client, Cluster, Setup, Value, seeds, until};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::{
    command_at,
    restore::words,
    schedule::{is_all_good, status_when},
};
use crate::{
    WITHIN,
    databases::{db, login, meridian},
    read_back, write,
};

const DATABASES: usize = 40;
const NODES: usize = 3;
const INTERRUPTIONS: usize = 5;
const UNARCHIVED: &str = "--archive off";
const KINDS: [&str; 8] = [
    "--reads linearizable",
    "--reads eventual",
    "--total-memory 64mb",
    "--memory 64mb --eviction allkeys-lru",
    "--durability memory",
    "--spread 2",
    "--spread auto:1-2",
    UNARCHIVED,
];
/// For each type, the commands that write a key and read it. `#` stands for the key and `$` for its text.
const TYPES: [[&str; 2]; 6] = [
    ["SET # $ EX 100000", "GET #"],
    ["HSET # field $", "HGETALL #"],
    ["SADD # $", "SMEMBERS #"],
    ["ZADD # 1 $", "ZRANGE # 0 -1"],
    ["XADD # 1-1 field $", "XRANGE # - +"],
    ["LPUSH # $", "LRANGE # 0 -1"],
];

/// How many numbered writes a client has sent, and how many of them were acknowledged.
#[derive(Default)]
struct Writes {
    sent: AtomicUsize,
    acknowledged: AtomicUsize,
}

/// A database, with the record of its application.
struct Tenant {
    name: String,
    login: (String, String),
    is_archived: bool,
    /// Into the lost cluster.
    before: Writes,
    /// How many of those the destination is known to have.
    saved: AtomicUsize,
    /// Into the new cluster.
    after: Writes,
}

type Tenants = [OnceLock<Tenant>];

fn existing(tenants: &Tenants) -> impl Iterator<Item = &Tenant> {
    tenants.iter().filter_map(OnceLock::get)
}

fn holds(reply: &Value, text: &str) -> bool {
    reply.as_str() == Some(text) || reply.as_array().is_some_and(|all| all.iter().any(|one| holds(one, text)))
}

impl Writes {
    /// Sends the commands of the next write.
    fn send(&self, client: &mut Client, lines: impl FnOnce(usize) -> [String; 2]) -> Result<()> {
        let number = self.acknowledged.load(SeqCst);
        self.sent.store(number + 1, SeqCst);
        lines(number).iter().try_for_each(|line| client.call(&words(line)).map(drop))?;
        self.acknowledged.store(number + 1, SeqCst);
        Ok(())
    }
}

impl Tenant {
    fn create(cluster: &Cluster, number: usize) -> Result<Tenant> {
        let name = format!("app{number}");
        let kind = KINDS[number % KINDS.len()];
        db(cluster, &words(&format!("create {name} {kind}")))?;
        Ok(Tenant {
            login: login(&db(cluster, &["env", &name])?)?,
            name,
            is_archived: kind != UNARCHIVED,
            before: Writes::default(),
            saved: AtomicUsize::new(0),
            after: Writes::default(),
        })
    }

    fn connect(&self, address: SocketAddr) -> Result<Client> {
        let mut client = Client::connect(address, WITHIN)?;
        client.call(&["AUTH", &self.login.0, &self.login.1])?;
        Ok(client)
    }

    fn text(&self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    /// The command that writes a key (0) or reads it (1).
    fn line(&self, number: usize, reads: usize) -> String {
        TYPES[number % TYPES.len()][reads]
            .replace('#', &format!("key:{number}"))
            .replace('$', &self.text(number))
    }

    fn write_before(&self, client: &mut Client) -> Result<()> {
        // A write whose outcome is unknown must stay the last one.
        if self.before.sent.load(SeqCst) > self.before.acknowledged.load(SeqCst) {
            return Ok(());
        }
        self.before.send(client, |number| [self.line(number, 0), format!("RPUSH log {number}")])
    }

    fn write_after(&self, client: &mut Client) -> Result<()> {
        self.after.send(client, |number| ["SET key:0 newer".to_owned(), format!("SET after:{number} 1")])
    }

    /// Checks the login, and that the database has all writes that it must have, and none that was not sent.
    fn check(&self, address: SocketAddr) -> Result<()> {
        let mut client = self.connect(address)?;
        client.call(&["READWRITE"])?;
        let texts = |reply: Value| -> Result<Vec<String>> {
            Ok(reply
                .as_array()
                .context("no list")?
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect())
        };
        let mut keys: BTreeSet<String> = texts(client.call(&["KEYS", "*"])?)?.into_iter().collect();
        let log = texts(client.call(&["LRANGE", "log", "0", "-1"])?)?;
        let saved = self.saved.load(SeqCst);
        let sent = self.before.sent.load(SeqCst);
        let is_prefix = log.iter().enumerate().all(|(number, text)| *text == number.to_string());
        ensure!(is_prefix && (saved..=sent).contains(&log.len()), "{log:?} for {saved} to {sent} writes");
        ensure!(client.call(&["GET", "key:0"])?.as_str() == Some("newer"), "key:0 was restored again");
        for number in 1..sent {
            if keys.remove(&format!("key:{number}")) || number < saved {
                let reply = client.call(&words(&self.line(number, 1)))?;
                ensure!(holds(&reply, &self.text(number)), "key:{number} is {reply:?}");
            }
        }
        let acknowledged = self.after.acknowledged.load(SeqCst);
        for number in 0..self.after.sent.load(SeqCst) {
            ensure!(
                keys.remove(&format!("after:{number}")) || number >= acknowledged,
                "after:{number} is lost"
            );
        }
        ensure!(keys.iter().all(|key| key == "log" || key == "key:0"), "nobody has written {keys:?}");
        Ok(())
    }
}

/// Runs `work` while the applications take turns with `step`. One that fails logs in again at its next turn.
fn under_load(
    tenants: &Tenants,
    addresses: &[SocketAddr],
    step: fn(&Tenant, &mut Client) -> Result<()>,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut clients: Vec<Option<Client>> = tenants.iter().map(|_| None).collect();
            for turn in (0..).take_while(|_| !has_ended.load(SeqCst)) {
                let at = turn % tenants.len();
                let Some(tenant) = tenants[at].get() else { continue };
                let client = clients[at].take().or_else(|| tenant.connect(addresses[turn % NODES]).ok());
                clients[at] =
                    client.and_then(|mut client| step(tenant, &mut client).is_ok().then_some(client));
            }
        });
        let outcome = work();
        has_ended.store(true, SeqCst);
        outcome
    })
}

/// Waits until every application has had this many more writes acknowledged.
fn await_writes(tenants: &Tenants, of: fn(&Tenant) -> &Writes, more: usize) -> Result<()> {
    let counts = || existing(tenants).map(|tenant| of(tenant).acknowledged.load(SeqCst));
    let before: Vec<usize> = counts().collect();
    until(WITHIN, "writes of every application", || {
        counts().zip(&before).all(|(now, then)| now >= then + more)
    })
}

/// Notes that the destination will have the writes so far.
fn note_saved<'t>(tenants: impl Iterator<Item = &'t Tenant>) {
    tenants.for_each(|tenant| tenant.saved.store(tenant.before.acknowledged.load(SeqCst), SeqCst));
}

fn live_and_die(cluster: &mut Cluster, tenants: &Tenants, place: &str, random: &mut StdRng) -> Result<()> {
    let address = cluster.nodes()[0].listen().to_string();
    write(&mut cluster.client(0)?, "key", 100)?;
    db(cluster, &["create", "gone"])?;
    let scheduled_at = random.random_range(1..DATABASES - KINDS.len());
    for (number, tenant) in tenants.iter().enumerate() {
        if number == scheduled_at {
            await_writes(tenants, |tenant| &tenant.before, 2)?;
            note_saved(existing(tenants));
            meridian(cluster, 0, &["backup", "schedule", place])?;
            status_when(&address, "the first backup", is_all_good)?;
        }
        let created = Tenant::create(cluster, number)?;
        tenant.get_or_init(|| created);
    }
    db(cluster, &["drop", "gone", "--yes"])?;
    let manual = format!("app{}", random.random_range(0..DATABASES));
    meridian(cluster, 0, &["backup", "create", place, "--db", &manual])?;
    await_writes(tenants, |tenant| &tenant.before, TYPES.len())?;
    note_saved(existing(tenants).filter(|tenant| tenant.is_archived));
    // The cluster time may be slightly ahead of this clock.
    let saved_ms = wall_ms() + 1000;
    let archived = 1 + existing(tenants).filter(|tenant| tenant.is_archived).count();
    status_when(&address, "the archive", |status| {
        let all = status["databases"].as_array().into_iter().flatten();
        all.filter(|database| database["restorable_ms"][1].as_u64() >= Some(saved_ms)).count() == archived
    })?;
    await_writes(tenants, |tenant| &tenant.before, random.random_range(0..20))?;
    (0..NODES).for_each(|node| cluster.node(node).kill());
    Ok(())
}

/// Runs the restore. With an `interruption`, a signal or the death of a node strikes once it has begun on so many databases.
fn restore(cluster: &mut Cluster, place: &str, interruption: Option<(&str, usize, usize)>) -> Result<Output> {
    let addresses: Vec<String> = cluster.nodes().iter().map(|node| node.listen().to_string()).collect();
    let mut command = command_at(&addresses.join(","), &["restore", place, "--at", "latest"])?;
    let mut running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let Some((fault, count, node)) = interruption else { return Ok(running.wait_with_output()?) };
    let lines = BufReader::new(running.stdout.as_mut().context("no output")?).lines().map_while(Result::ok);
    lines.filter(|line| line.starts_with("using ")).nth(count);
    if fault == "node" {
        cluster.node(node).kill();
    } else {
        ensure!(Command::new("kill").args([fault, &running.id().to_string()]).status()?.success());
    }
    let output = running.wait_with_output()?;
    if fault == "node" {
        cluster.start_node(node)?;
        until(WITHIN, "the restarted node", || meridian(cluster, node, &["status", "--strict"]).is_ok())?;
    }
    Ok(output)
}

/// Whether the command was a new restore, which has found keys in `default` and in the database of every application.
fn refuses_all(output: &Output) -> bool {
    let said = String::from_utf8_lossy(&output.stderr);
    output.status.code() == Some(1)
        && said.matches("keys: restore it under another name").count() == DATABASES + 1
}

fn restore_until_done(
    cluster: &mut Cluster,
    tenants: &Tenants,
    place: &str,
    random: &mut StdRng,
) -> Result<()> {
    for attempt in 0..=INTERRUPTIONS {
        let fault = *["-INT", "-KILL", "-KILL", "node"].choose(random).context("no fault")?;
        let interruption = (fault, random.random_range(0..4), random.random_range(0..NODES));
        let output = restore(cluster, place, (attempt < INTERRUPTIONS).then_some(interruption))?;
        // A signal may also strike after the command has ended in the cluster map.
        if output.status.success() || refuses_all(&output) {
            break;
        }
        ensure!(attempt < INTERRUPTIONS, "{}", String::from_utf8_lossy(&output.stderr));
    }
    await_writes(tenants, |tenant| &tenant.after, 1)?;
    let output = restore(cluster, place, None)?;
    ensure!(refuses_all(&output), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn every_database_and_login_comes_back_however_often_the_restore_is_interrupted() -> Result<()> {
    for seed in seeds().unwrap_or(0..1) {
        println!("seed {seed}");
        let random = &mut StdRng::seed_from_u64(seed);
        let folder = tempfile::tempdir()?;
        let place = folder.path().to_str().context("a path")?;
        let tenants = &[const { OnceLock::new() }; DATABASES];
        Setup::new(NODES).run(|lost| {
            let addresses = lost.client_addresses();
            under_load(tenants, &addresses, Tenant::write_before, || {
                live_and_die(lost, tenants, place, random)
            })
        });
        Setup::new(NODES).run(|new| {
            let addresses = new.client_addresses();
            under_load(tenants, &addresses, Tenant::write_after, || {
                restore_until_done(new, tenants, place, random)
            })?;
            for tenant in existing(tenants) {
                tenant.check(addresses[0]).with_context(|| tenant.name.clone())?;
            }
            ensure!(db(new, &["show", "gone"]).is_err());
            read_back(&mut new.client(0)?, "key", 100)
        });
    }
    Ok(())
}
