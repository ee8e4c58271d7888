//! Transfers between accounts on several shards never change their total: in reads, in backups and at restored times.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
};

use anyhow::{Context, Result, ensure};
use meridian_admin::time::format_time;
use meridian_rt::clock::wall_ms;
use meridian_testkit::{CallError, Client, Cluster, Setup, Value, until};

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

fn round(client: &mut Client, number: usize) -> Result<Value, CallError> {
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
        let wanted = self.rounds.load(Relaxed) + 30;
        until(WITHIN, "further transfers", || {
            self.rounds.load(Relaxed) >= wanted || self.threads.iter().any(JoinHandle::is_finished)
        })
    }

    pub(crate) fn finish(self) -> Result<()> {
        self.is_over.store(true, Relaxed);
        self.threads.into_iter().try_for_each(|thread| thread.join().expect("a teller does not panic"))
    }
}

#[test]
fn the_total_is_exact_through_kills_and_in_backups_and_restores() {
    Setup::new(3).run(|cluster| {
        let bank = super::spread(cluster, "bank", "3")?;
        let folder = tempfile::tempdir()?;
        let vault = folder.path().join("vault");
        let vault = vault.to_str().context("a path")?;
        let tellers = Tellers::start(cluster, &bank);
        tellers.go_on()?;
        meridian(
            cluster,
            0,
            &["backup", "schedule", vault, "--every", "24h", "--keep", "7d", "--archive", "7d"],
        )?;
        until(WITHIN, "the first backup", || {
            let status = meridian(cluster, 0, &["backup", "status", "--json"]).unwrap_or_default();
            serde_json::from_str::<serde_json::Value>(&status).is_ok_and(|status| {
                status["databases"]
                    .as_array()
                    .is_some_and(|all| all.len() == 2 && all.iter().all(|one| one["backup"].is_string()))
            })
        })?;
        let mut times = Vec::new();
        for node in 0..cluster.len() {
            tellers.go_on()?;
            times.push(wall_ms());
            cluster.node(node).kill();
            tellers.go_on()?;
            cluster.start_node(node)?;
            until(WITHIN, "the node", || {
                bank.client(cluster, node).is_ok_and(|mut client| read_all(&mut client).is_ok())
            })?;
        }
        db(cluster, &["alter", "bank", "--spread", "2"])?;
        tellers.go_on()?;
        times.push(wall_ms());
        tellers.go_on()?;
        tellers.finish()?;
        let last = balances(&read_all(&mut bank.client(cluster, 0)?)?)?;
        let restored = |name: &str, source: &[&str]| {
            meridian(
                cluster,
                0,
                &[&["backup", "restore", vault, "--db", "bank", "--as", name], source].concat(),
            )?;
            balances(&read_all(&mut Application::new(cluster, name)?.client(cluster, 0)?)?)
        };
        let end_ms = wall_ms() + 1000;
        until(WITHIN * 2, "the archive of the last transfer", || {
            let status = meridian(cluster, 0, &["backup", "status", "--json"]).unwrap_or_default();
            serde_json::from_str::<serde_json::Value>(&status)
                .is_ok_and(|status| status["databases"][1]["restorable_ms"][1].as_u64() > Some(end_ms))
        })?;
        ensure!(restored("latest", &["--at", "latest"])? == last);
        restored("backup", &[])?;
        times
            .into_iter()
            .try_for_each(|time| restored(&format!("at-{time}"), &["--at", &format_time(time)]).map(drop))
    });
}
