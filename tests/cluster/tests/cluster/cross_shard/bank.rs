//! Transfers between accounts on several shards never change their total: in reads, in backups and at restored times.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
};

use anyhow::{Context, Result, ensure};
use meridian_admin::time::format_time;
use meridian_engine::{Plain, RdbFile, RdbItem};
use meridian_rt::clock::wall_ms;
use meridian_testkit::{CallError, Client, Cluster, Network, Setup, Value, until};
use serde_json::Value as Json;

use crate::{
    WITHIN,
    databases::{Application, db, meridian},
};

const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
/// Does not declare the account that it credits.
const TRANSFER: &str = "redis.call('decrby', KEYS[1], 7) return redis.call('incrby', ARGV[1], 7)";

/// The balances, after checking that their sum is 0.
pub(crate) fn balances(reply: &Value) -> Result<Vec<i64>> {
    let values = reply.as_array().context("no array")?.iter();
    let balances =
        values.map(|value| value.as_str().unwrap_or("0").parse()).collect::<Result<Vec<i64>, _>>()?;
    ensure!(balances.iter().sum::<i64>() == 0, "half a transfer is visible: {balances:?}");
    Ok(balances)
}

pub(crate) fn read_all(client: &mut Client) -> Result<Value, CallError> {
    client.call(&[&["MGET"], &ACCOUNTS[..]].concat())
}

/// One client at each node, which transfers and reads. It reconnects after any error.
pub(crate) struct Tellers {
    rounds: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<()>>>,
}

pub(crate) fn round(client: &mut Client, number: usize) -> Result<Value, CallError> {
    let from = ACCOUNTS[number % 4];
    let to = ACCOUNTS[(number + 1 + number / 4 % 3) % 4];
    client.pipeline(&[vec!["MULTI"], vec!["DECRBY", from, "3"], vec!["INCRBY", to, "3"], vec!["EXEC"]])?;
    client.call(&["EVAL", TRANSFER, "1", from, to])?;
    read_all(client)
}

impl Tellers {
    pub(crate) fn start(cluster: &Cluster, application: &Application) -> Tellers {
        let rounds = Arc::<AtomicU64>::default();
        let is_over = Arc::<AtomicBool>::default();
        let start = |address: SocketAddr| {
            let rounds = Arc::clone(&rounds);
            let is_over = Arc::clone(&is_over);
            let login = ["AUTH".to_owned(), application.name.clone(), application.password.clone()];
            thread::spawn(move || {
                let mut client = None;
                while !is_over.load(Relaxed) {
                    until(WITHIN, "a connection", || {
                        let connect = || {
                            Client::connect(address, WITHIN)
                                .and_then(|mut new| new.call(&login).map(|_| new))
                                .ok()
                        };
                        client = client.take().or_else(connect);
                        client.is_some()
                    })?;
                    match client.as_mut().map(|client| round(client, rounds.load(Relaxed) as usize)) {
                        Some(Ok(reply)) => _ = balances(&reply).map(|_| rounds.fetch_add(1, Relaxed))?,
                        _ => client = None,
                    }
                }
                Ok(())
            })
        };
        let threads = cluster.client_addresses().into_iter().map(start).collect();
        Tellers { rounds, is_over, threads }
    }

    /// Waits for further rounds, or for a teller's failure.
    pub(crate) fn go_on(&self) -> Result<()> {
        let wanted = self.rounds.load(Relaxed) + 12;
        until(WITHIN, "further transfers", || {
            self.rounds.load(Relaxed) >= wanted || self.threads.iter().any(JoinHandle::is_finished)
        })
    }

    pub(crate) fn finish(self) -> Result<()> {
        self.is_over.store(true, Relaxed);
        self.threads.into_iter().try_for_each(|thread| thread.join().expect("a teller does not panic"))
    }
}

/// Kills, pauses and cuts off one node each, and makes a backup during each fault.
fn strike(
    cluster: &mut Cluster,
    network: &Network,
    bank: &Application,
    go_on: impl Fn(&Cluster, usize) -> Result<()>,
) -> Result<()> {
    cluster.node(0).kill();
    go_on(cluster, 1)?;
    cluster.start_node(0)?;
    until_served(cluster, bank)?;
    cluster.node(1).pause()?;
    go_on(cluster, 2)?;
    cluster.node(1).resume()?;
    let lines = [(2, 0), (0, 2), (2, 1), (1, 2)];
    lines.into_iter().try_for_each(|(from, to)| network.cut(from, to))?;
    go_on(cluster, 0)?;
    lines.into_iter().try_for_each(|(from, to)| network.mend(from, to))?;
    until_served(cluster, bank)
}

fn until_served(cluster: &Cluster, bank: &Application) -> Result<()> {
    let serves = |node| bank.client(cluster, node).is_ok_and(|mut client| read_all(&mut client).is_ok());
    until(WITHIN, "all nodes", || (0..cluster.len()).all(serves))
}

/// The balances in the RDB file that `backup restore` writes from a source.
fn restored(cluster: &Cluster, vault: &str, source: &[&str]) -> Result<Vec<i64>> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("bank.rdb");
    let target = ["--db", "bank", "--to-file", path.to_str().context("a path")?];
    meridian(cluster, 0, &[&["backup", "restore", vault], source, &target].concat())?;
    let bytes = fs::read(&path)?;
    let mut file = RdbFile::open(&bytes[..])?;
    let mut accounts = BTreeMap::new();
    while let Some(item) = file.next_item()? {
        if let RdbItem::Key { key, payload, .. } = item
            && let Some(Plain::Text(balance)) = Plain::of_payload(&payload)
        {
            accounts.insert(key, Value::Bulk(balance.to_vec().into()));
        }
    }
    ensure!(accounts.len() == ACCOUNTS.len(), "{source:?}: {accounts:?}");
    balances(&Value::Array(accounts.into_values().collect())).with_context(|| format!("{source:?}"))
}

fn until_status(cluster: &Cluster, awaited: &str, holds: impl Fn(&Json) -> bool) -> Result<()> {
    until(WITHIN * 2, awaited, || {
        let status = meridian(cluster, 0, &["backup", "status", "--json"]).unwrap_or_default();
        serde_json::from_str::<Json>(&status).is_ok_and(|status| holds(&status["databases"][1]))
    })
}

#[test]
fn the_total_is_exact_through_faults_in_every_backup_and_restored_second() -> Result<()> {
    let Some(network) = Network::new(3)?.map(Arc::new) else { return Ok(()) };
    Setup::new(3).network(&network).run(|cluster| {
        let bank = super::spread(cluster, "bank", "3")?;
        let folder = tempfile::tempdir()?;
        let [vault, manual] = ["vault", "manual"].map(|name| folder.path().join(name).display().to_string());
        let tellers = Tellers::start(cluster, &bank);
        tellers.go_on()?;
        meridian(
            cluster,
            0,
            &["backup", "schedule", &vault, "--every", "24h", "--keep", "7d", "--archive", "7d"],
        )?;
        until_status(cluster, "the first backup", |status| status["backup"].is_string())?;
        let first_ms = wall_ms();
        strike(cluster, &network, &bank, |cluster, sound| {
            tellers.go_on()?;
            meridian(cluster, sound, &["backup", "create", &manual, "--db", "bank"])?;
            restored(cluster, &manual, &[]).and_then(|_| tellers.go_on())
        })?;
        db(cluster, &["alter", "bank", "--spread", "2"])?;
        tellers.go_on()?;
        tellers.finish()?;
        let last = balances(&read_all(&mut bank.client(cluster, 0)?)?)?;
        let end_ms = wall_ms() + 1000;
        until_status(cluster, "the archive's end", |status| {
            status["restorable_ms"][1].as_u64() > Some(end_ms)
        })?;
        restored(cluster, &vault, &[])?;
        for time_ms in (first_ms..end_ms).step_by(1000) {
            restored(cluster, &vault, &["--at", &format_time(time_ms)])?;
        }
        meridian(
            cluster,
            0,
            &["backup", "restore", &vault, "--db", "bank", "--as", "copy", "--at", "latest"],
        )?;
        ensure!(balances(&read_all(&mut Application::new(cluster, "copy")?.client(cluster, 0)?)?)? == last);
        Ok(())
    });
    Ok(())
}
