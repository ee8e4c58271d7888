//! What many databases cost, against one on a cluster of its own.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use meridian_testkit::{Client, Cluster, HttpClient, Value, cpu_time, memory, until};

use super::{
    Effort, setup,
    table::{Goal, ResultTable, Spread},
};

/// The user `rest` with the password `secret`, as a token.
const TOKEN: &str = "cmVzdDpzZWNyZXQ=";
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Connections that send commands at the same time, each in the next database.
pub(super) const CLIENTS: usize = 50;
/// Commands that a connection sends at once.
const PIPELINE: usize = 16;
/// More than the log keeps in memory, in bytes of values.
const LOG_BYTES: usize = 100 << 20;
const VALUE_BYTES: usize = 64;

/// A cluster of one shard with databases.
struct Databases {
    cluster: Cluster,
    leader: usize,
    http: HttpClient,
    /// User and password of each.
    users: Vec<(String, String)>,
}

/// Measures all of it with so many databases.
pub(super) fn measure(binary: &Path, count: usize, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let mut one = Databases::start(binary)?;
    one.create(1)?;
    let mut many = Databases::start(binary)?;
    let created = many.create(count)?;
    let name = format!("one more database beside {count}");
    table.add(&format!("{name}: ms"), Goal::at_most(200.0, 50.0), Spread::of(created));
    let goal = Goal::at_most(5.0, 2.0);
    table.add(&format!("{name}: CPU ms per process"), goal, Spread::of(many.cpu_of_one_more(effort.rounds)?));

    let against = format!("{count} databases against one");
    // First: memory that other measurements have freed would be used again.
    let [ours, theirs] = [many.bytes_per_key(effort.keys)?, one.bytes_per_key(effort.keys)?];
    let note = format!("{ours:.0} B against {theirs:.0} B");
    let name = format!("{against}: memory per key");
    table.noted(&name, Goal::at_most(1.2, 1.05), Spread::of(vec![ours / theirs]), note);

    let idle = effort.in_turns(|| many.idle(effort), || one.idle(effort))?;
    let idle = idle.iter().map(|[ours, theirs]| ours - theirs).collect();
    let rates = effort.in_turns(|| many.rate(effort), || one.rate(effort))?;
    let rates = rates.iter().map(|[ours, theirs]| ours / theirs).collect();
    table.add(&format!("{against}: SET at 16"), Goal::at_least(0.9, 0.95), Spread::of(rates));
    let goal = Goal::at_most(0.3, 0.1);
    table.add(&format!("{against}, idle: % of a core more per process"), goal, Spread::of(idle));
    Ok(())
}

impl Databases {
    fn start(binary: &Path) -> Result<Databases> {
        let cluster = setup(binary, 3, 1).http().start()?;
        // The first is that of the meta group.
        let leader = *cluster.leaders()?.get(1).context("no shard")?;
        cluster.client(leader)?.call(&["ACL", "SETUSER", "rest", "on", ">secret", "~*", "&*", "+@all"])?;
        let address = cluster.nodes()[leader].http_listen();
        until(WAIT_TIMEOUT, "the user for HTTP", || {
            let answered =
                HttpClient::connect(address, TOKEN, WAIT_TIMEOUT).and_then(|mut http| http.get("/ping"));
            answered.is_ok_and(|reply| reply.status == 200)
        })?;
        let http = HttpClient::connect(address, TOKEN, WAIT_TIMEOUT)?;
        Ok(Databases { cluster, leader, http, users: Vec::new() })
    }

    /// Creates so many; how long each of the last fifty took, in milliseconds.
    fn create(&mut self, count: usize) -> Result<Vec<f64>> {
        let mut took = Vec::new();
        for _ in 0..count {
            let begun = Instant::now();
            let body = format!(r#"{{"name":"bench-{}"}}"#, self.users.len());
            let reply = self.http.post("/v1/databases", &[], &body)?;
            ensure!(reply.status == 201, "{reply:?}");
            took.push(begun.elapsed().as_secs_f64() * 1e3);
            let created: serde_json::Value = serde_json::from_str(&reply.body)?;
            let token = created["tokens"][0]["token"].as_str().context("a token")?;
            let user = String::from_utf8(URL_SAFE_NO_PAD.decode(token)?)?;
            let (user, password) = user.split_once(':').context("a name and a password")?;
            self.users.push((user.to_owned(), password.to_owned()));
        }
        Ok(took.split_off(took.len().saturating_sub(50)))
    }

    /// Processor time that each process spends on the creation of one.
    fn cpu_of_one_more(&mut self, rounds: usize) -> Result<Vec<f64>> {
        const MORE: usize = 20;
        let processes = self.cluster.process_ids();
        let mut spent = Vec::new();
        for _ in 0..rounds {
            let before = cpu_time(&processes)?;
            self.create(MORE)?;
            let used = cpu_time(&processes)?.saturating_sub(before).as_secs_f64();
            spent.push(used * 1e3 / (MORE * processes.len()) as f64);
        }
        Ok(spent)
    }

    /// Percent of a core that a process takes when nobody uses it.
    fn idle(&self, effort: Effort) -> Result<f64> {
        let processes = self.cluster.process_ids();
        let before = cpu_time(&processes)?;
        let begun = Instant::now();
        thread::sleep(Duration::from_secs_f64(effort.seconds * 2.0));
        let used = cpu_time(&processes)?.saturating_sub(before);
        Ok(100.0 * used.as_secs_f64() / begun.elapsed().as_secs_f64() / processes.len() as f64)
    }

    /// A client of one of the databases; there may be fewer databases than clients.
    fn client(&self, number: usize) -> Result<Client> {
        let mut client = self.cluster.client(self.leader)?;
        let (user, password) = &self.users[number * self.users.len() / CLIENTS % self.users.len()];
        until(WAIT_TIMEOUT, "the user of a new database", || client.call(&["AUTH", user, password]).is_ok())?;
        Ok(client)
    }

    /// Writes per second.
    fn rate(&self, effort: Effort) -> Result<f64> {
        let clients = (0..CLIENTS).map(|number| self.client(number)).collect::<Result<Vec<_>>>()?;
        write_rate(clients, effort)
    }

    /// What the leader's process grows by for each of so many keys, which are spread evenly.
    fn bytes_per_key(&self, keys: u64) -> Result<f64> {
        let process = self.cluster.nodes()[self.leader].process_id().context("it runs")?;
        let value = "x".repeat(VALUE_BYTES);
        // The log first takes as much as it ever will.
        let large = "x".repeat(64 << 10);
        let mut client = self.client(0)?;
        for _ in 0..LOG_BYTES / large.len() {
            client.call(&["SET", "large", &large])?;
        }
        let before = memory(process)?;
        let share = usize::try_from(keys)?.div_ceil(self.users.len());
        for (user, password) in &self.users {
            client.call(&["AUTH", user, password])?;
            let mut left: Vec<Vec<String>> =
                (0..share).map(|at| vec!["SET".to_owned(), format!("key:{at:012}"), value.clone()]).collect();
            while !left.is_empty() {
                let some = left.split_off(left.len().saturating_sub(300));
                client.pipeline(&some)?;
            }
        }
        Ok(memory(process)?.saturating_sub(before) as f64 / (share * self.users.len()) as f64)
    }
}

/// The writes per second of these clients, each with a pipeline.
pub(super) fn write_rate(clients: Vec<Client>, effort: Effort) -> Result<f64> {
    let value = "x".repeat(VALUE_BYTES);
    let begun = Instant::now();
    let lasts = Duration::from_secs_f64(effort.seconds);
    let counts = thread::scope(|scope| {
        let threads = clients.into_iter().enumerate().map(|(number, mut client)| {
            let value = &value;
            scope.spawn(move || -> Result<usize> {
                let command = |at| vec!["SET".to_owned(), format!("{number}:{at}"), value.clone()];
                let commands: Vec<Vec<String>> = (0..PIPELINE).map(command).collect();
                let mut count = 0;
                while begun.elapsed() < lasts {
                    let replies = client.pipeline(&commands)?;
                    ensure!(replies.iter().all(|reply| *reply == Value::Simple("OK".into())), "{replies:?}");
                    count += replies.len();
                }
                Ok(count)
            })
        });
        let threads: Vec<_> = threads.collect();
        let counts = threads.into_iter().map(|thread| thread.join().expect("it does not panic"));
        counts.collect::<Result<Vec<usize>>>()
    })?;
    Ok(counts.iter().sum::<usize>() as f64 / begun.elapsed().as_secs_f64())
}
