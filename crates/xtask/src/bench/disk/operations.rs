//! Runs what an operator does on nodes that hold ten times their memory. No node may die, and no write may be refused.
//!
//! The commands of the command line have the same small memory as a node.

use std::{process::Command, time::Instant};

use anyhow::{Context, Result, bail, ensure};
use meridian_testkit::{Client, Cluster, Load, LoadOptions, Value, login, peak_memory, until};

use super::{
    Bench,
    load::{Access, Data, Traffic},
    server::{self, STEP_TIMEOUT, Server, ask},
};
use crate::bench::table::{ResultTable, Spread};

/// The steps so far.
struct Operations<'o> {
    bench: Bench<'o>,
    cluster: Cluster,
    data: Data,
    table: &'o mut ResultTable,
}

pub(super) fn measure(bench: Bench<'_>, data: Data, table: &mut ResultTable) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    let vault = path("vault");
    let file = path("export.rdb");
    let mut run = Operations { bench, cluster: server::start(bench, 1)?, data, table };
    run.step("loading", |run| run.server()?.run(Traffic::FILL, 0.0).map(drop))?;
    server::restart(&mut run.cluster)?;
    run.step("SCAN", |run| run.expect_keys(None))?;
    run.step("a backup with its test, beside writes to all keys", |run| {
        ask(
            &run.cluster,
            &["backup", "schedule", &vault, "--every", "24h", "--keep", "1d", "--archive", "1d"],
        )?;
        let server = run.server()?;
        let begun = Instant::now();
        while !ask(&run.cluster, &["backup", "status", "--json"])
            .is_ok_and(|status| status.contains("\"backup\":\""))
        {
            ensure!(begun.elapsed() < STEP_TIMEOUT, "no backup");
            server.send(Traffic { access: Access::Set, clients: 1, pipeline: 4, hot_percent: 0 }, 2.0)?;
        }
        Ok(())
    })?;
    run.step("a restore to a time", |run| {
        run.command(&["backup", "restore", &vault, "--db", "default", "--at", "latest", "--as", "copy"])?;
        run.expect_keys(Some("copy"))
    })?;
    run.step("dropping a database", |run| {
        ask(&run.cluster, &["backup", "unschedule"])?;
        run.command(&["db", "drop", "copy", "--yes"])?;
        run.await_data_below(data.keys * (data.value_bytes as u64 + 200))
    })?;
    std::fs::remove_dir_all(&vault)?;
    run.step("an export", |run| run.command(&["export", &file]))?;
    std::fs::remove_file(&file)?;
    run.step("a split", |run| run.command(&["db", "alter", "default", "--spread", "2"]))?;
    run.step("two new replicas", |run| {
        (0..2).try_for_each(|_| run.cluster.add_node("local").map(drop))?;
        until(STEP_TIMEOUT, "three nodes", || run.cluster.status(0).is_ok_and(|status| status.nodes() == 3))?;
        run.command(&["db", "alter", "default", "--voters", "3"])
    })?;
    run.step("a check", |run| run.command(&["check"]))?;
    run.expect_keys(None)?;
    let begun = Instant::now();
    run.cluster.client(0)?.call(&["FLUSHALL"])?;
    run.await_data_below(1 << 20)?;
    run.add("FLUSHALL", begun)
}

impl Operations<'_> {
    fn server(&self) -> Result<Server> {
        Server::of(&self.cluster, 0, self.data)
    }

    /// Runs a step beside writers whose acknowledged writes are then read back.
    fn step(&mut self, name: &str, step: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let load = Load::start(LoadOptions {
            rate: 50.0,
            ..LoadOptions::new(self.cluster.client_addresses()[..1].to_vec())
        });
        let begun = Instant::now();
        let done = step(self).with_context(|| name.to_owned());
        let record = load.stop()?;
        if done.is_err() {
            self.cluster.print_logs();
        }
        done?;
        record.verify(&mut self.cluster.client(0)?)?;
        let failures = record.failures(&[0]);
        ensure!(
            failures.is_empty(),
            "{name}: {} writes have failed, first {:?}",
            failures.len(),
            failures[0]
        );
        self.add(name, begun)
    }

    fn add(&mut self, name: &str, begun: Instant) -> Result<()> {
        let peaks = self
            .cluster
            .process_ids()
            .into_iter()
            .map(peak_memory)
            .collect::<Result<Vec<_>>>()
            .context("a node has died")?;
        let note = format!("no node has had more than {} MiB", peaks.into_iter().max().unwrap_or(0) >> 20);
        let name = format!("{} values of {} B, {name}: s", self.data.keys, self.data.value_bytes);
        self.table.noted(&name, None, Spread::of(vec![begun.elapsed().as_secs_f64()]), note);
        Ok(())
    }

    /// Runs a command of the command line within the memory of a node.
    fn command(&self, arguments: &[&str]) -> Result<()> {
        let [program, wrapped @ ..] = self.bench.groups.wrapper();
        let mut command = Command::new(program);
        command.args(wrapped).arg(self.bench.binary).args(arguments);
        crate::process::output(command.args(["--address", &self.cluster.nodes()[0].listen().to_string()]))
            .map(drop)
    }

    fn client(&self, database: Option<&str>) -> Result<Client> {
        let mut client = Client::connect(self.cluster.client_addresses()[0], STEP_TIMEOUT)?;
        if let Some(database) = database {
            let (user, password) = login(&ask(&self.cluster, &["db", "env", database])?)?;
            client.call(&["AUTH", &user, &password])?;
        }
        Ok(client)
    }

    /// Scans a database for every thousandth key.
    fn expect_keys(&self, database: Option<&str>) -> Result<()> {
        let mut client = self.client(database)?;
        let mut cursor = "0".to_owned();
        let mut found = 0;
        loop {
            let page = client.call(&["SCAN", &cursor, "MATCH", "key:*000", "COUNT", "1000"])?;
            let Some([next, Value::Array(keys)]) = page.as_array() else { bail!("SCAN: {page:?}") };
            found += keys.len() as u64;
            next.as_str().context("a cursor")?.clone_into(&mut cursor);
            if cursor == "0" {
                break;
            }
        }
        ensure!(found == self.data.keys.div_ceil(1000), "SCAN finds {found} keys");
        Ok(())
    }

    fn await_data_below(&self, bytes: u64) -> Result<()> {
        let mut client = self.client(None)?;
        until(STEP_TIMEOUT, "less data", || {
            let info = client.call(&["INFO", "memory"]).ok();
            let held = info.as_ref().and_then(Value::as_str).and_then(|info| {
                info.lines().find_map(|line| line.strip_prefix("meridian_data_bytes:")?.parse::<u64>().ok())
            });
            held.is_some_and(|held| held < bytes)
        })
    }
}
