//! Runs a program against a Redis and against databases, and compares what it leaves there.

use std::{
    env,
    net::SocketAddr,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use meridian_testkit::{Client, External, RedisServer, Setup, client_folder};

use super::data::Data;
use crate::{clients::is_installed_for_full_tier, cross_shard::spread};

/// Jobs or keys, unless `MERIDIAN_SIZE` gives another number.
const SIZE: usize = 200_000;
/// Only ends a stage or a command that hangs.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20 * 60);
const REDIS_PASSWORD: &str = "real-sizes";

/// The number in `MERIDIAN_SIZE`, or else this one.
pub(super) fn size_or(default: usize) -> Result<usize> {
    env::var("MERIDIAN_SIZE").map_or(Ok(default), |size| size.parse()).context("MERIDIAN_SIZE")
}

/// A program that is called with `URL SIZE STEP…`, and exits with 0 if its steps succeed. The same steps must write the same
/// data in every run.
pub(super) struct Program {
    pub(super) interpreter: &'static str,
    /// In `clients/real_sizes`.
    pub(super) file: &'static str,
    /// Arguments with which the interpreter succeeds if the libraries are installed.
    pub(super) probe: [&'static str; 2],
}

impl Program {
    fn command(&self) -> Result<Command> {
        let mut command = Command::new(self.interpreter);
        command.env("NODE_PATH", client_folder()?.join("node/node_modules"));
        Ok(command)
    }

    pub(super) fn is_installed(&self) -> Result<bool> {
        is_installed_for_full_tier(&format!("a library of {}", self.file), self.command()?.args(self.probe))
    }

    /// The command that runs the steps of one stage.
    pub(super) fn stage(&self, url: &str, size: usize, stage: &str) -> Result<Command> {
        let mut command = self.command()?;
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/real_sizes").join(self.file));
        command.arg(url).arg(size.to_string()).args(stage.split(' '));
        Ok(command)
    }

    /// Runs the steps of one stage, and reads the resulting data.
    fn run(&self, target: &Target, stage: &str) -> Result<Data> {
        let Target { name, address, user, password } = target;
        let mut command =
            self.stage(&format!("redis://{user}:{password}@{address}"), size_or(SIZE)?, stage)?;
        let start = Instant::now();
        External::start(&mut command)?.finish(TIMEOUT)?;
        let ran = start.elapsed();
        let mut client = Client::connect(*address, TIMEOUT)?;
        client.call(&["HELLO", "3", "AUTH", user, password])?;
        let data = Data::read(&mut client)?;
        eprintln!("{name}: `{stage}` took {ran:.1?}, and reading the data {:.1?}", start.elapsed() - ran);
        Ok(data)
    }
}

/// A Redis or a database.
struct Target {
    name: String,
    address: SocketAddr,
    user: String,
    password: String,
}

pub(super) struct Case {
    program: Program,
    shards: &'static [u32],
    nodes: usize,
}

impl Case {
    /// A case on one node, with a database for each of these numbers of shards.
    pub(super) fn new(program: Program, shards: &'static [u32]) -> Case {
        Case { program, shards, nodes: 1 }
    }

    pub(super) fn nodes(self, nodes: usize) -> Case {
        Case { nodes, ..self }
    }

    /// Runs the stages in turn, and compares the data after each. A stage is a list of the program's steps, with spaces.
    ///
    /// # Panics
    /// If a step fails, or the data differs.
    pub(super) fn run(self, stages: &[&str]) -> Result<()> {
        let Case { program, shards, nodes } = self;
        if !program.is_installed()? {
            return Ok(());
        }
        let Some(server) = RedisServer::start(&[])? else { return Ok(()) };
        Client::connect(server.address(), TIMEOUT)?.call(&[
            "CONFIG",
            "SET",
            "requirepass",
            REDIS_PASSWORD,
        ])?;
        let redis = Target {
            name: "Redis".to_owned(),
            address: server.address(),
            user: "default".to_owned(),
            password: REDIS_PASSWORD.to_owned(),
        };
        Setup::new(nodes).setting(&format!("command_timeout = \"{}s\"", TIMEOUT.as_secs())).run(|cluster| {
            let mut databases = Vec::new();
            for count in shards {
                let name = format!("shards-{count}");
                let application = spread(cluster, &name, &count.to_string())?;
                let address = cluster.client_addresses()[0];
                databases.push(Target {
                    name,
                    address,
                    user: application.name,
                    password: application.password,
                });
            }
            for stage in stages {
                let wanted = program.run(&redis, stage).with_context(|| format!("`{stage}` in Redis"))?;
                for database in &databases {
                    let compared =
                        program.run(database, stage).and_then(|found| found.ensure_equals(&wanted));
                    compared.with_context(|| format!("`{stage}` in {}", database.name))?;
                }
            }
            Ok(())
        });
        Ok(())
    }
}
