//! Runs a load balancer with its shipped configuration.

use std::{
    env, fs,
    net::{IpAddr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, Network, Process, until};
use tempfile::TempDir;

use super::{BALANCER_HOST, HTTP_PORT, REDIS_PORT};
use crate::WITHIN;

#[derive(Clone, Copy, Debug)]
pub(super) enum Program {
    Haproxy,
    Nginx,
}

impl Program {
    pub(super) fn name(self) -> &'static str {
        match self {
            Program::Haproxy => "haproxy",
            Program::Nginx => "nginx",
        }
    }

    /// The program's path, if it is installed.
    pub(super) fn find(self) -> Option<PathBuf> {
        let path = env::var_os("PATH").unwrap_or_default();
        let folders = env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
        folders.map(|folder| folder.join(self.name())).find(|path| path.is_file())
    }

    fn shipped_config(self) -> Result<String> {
        let file = match self {
            Program::Haproxy => "haproxy/haproxy.cfg",
            Program::Nginx => "nginx/nginx.conf",
        };
        Ok(fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy").join(file))?)
    }

    /// Makes the program stay in the foreground as a single process, so that no worker outlives the test.
    fn add_arguments(self, command: &mut Command, config: &Path) {
        match self {
            Program::Haproxy => command.args(["-db", "-f"]),
            Program::Nginx => command.args(["-e", "stderr", "-g", "daemon off; master_process off;", "-c"]),
        };
        command.arg(config);
    }
}

/// A running balancer. It dies with this.
pub(super) struct Balancer {
    pub(super) program: Program,
    process: Process,
    ip: IpAddr,
    _folder: TempDir,
}

impl Balancer {
    pub(super) fn start(program: Program, path: &Path, network: &Network, cluster: &Cluster) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let config = folder.path().join("config");
        let log = folder.path().join("log");
        let mut text = program.shipped_config()?;
        for (node, redis) in cluster.client_addresses().into_iter().enumerate() {
            let shipped = format!("10.0.0.{}", node + 1);
            ensure!(text.contains(&shipped), "the configuration lacks {shipped}");
            text = text.replace(&format!("{shipped}:{REDIS_PORT}"), &redis.to_string());
            text = text.replace(&shipped, &redis.ip().to_string());
        }
        // These files belong to the machine's own nginx.
        text = text.replace("/run/nginx.pid", &folder.path().join("pid").display().to_string());
        fs::write(&config, text.replace("/var/log/nginx/error.log", "stderr"))?;

        let mut command = network.command(BALANCER_HOST, path);
        program.add_arguments(&mut command, &config);
        let mut process = Process::new(program.name().to_owned(), log);
        process.start(&mut command, None)?;
        let ip = network.address(BALANCER_HOST);
        until(WITHIN, "a listening balancer", || {
            process.has_ended()
                || [REDIS_PORT, HTTP_PORT].iter().all(|port| TcpStream::connect((ip, *port)).is_ok())
        })?;
        ensure!(!process.has_ended(), "{} has ended:\n{}", program.name(), process.log_of_run()?);
        Ok(Balancer { program, process, ip, _folder: folder })
    }

    pub(super) fn address(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.ip, port)
    }

    pub(super) fn log(&self) -> Result<String> {
        self.process.log_of_run()
    }
}
