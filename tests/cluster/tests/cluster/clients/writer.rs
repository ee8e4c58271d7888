//! Runs a client script that writes, and reports its progress in files.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use meridian_testkit::{External, client_folder, until};
use tempfile::TempDir;

use super::missing;
use crate::WITHIN;

/// A script that writes through a library until it is told to stop.
pub(super) struct Writer {
    client: External,
    folder: TempDir,
    script: &'static str,
}

impl Writer {
    /// `options` are the script's last arguments. `None` if the library is not installed.
    pub(super) fn start(
        script: &'static str,
        address: SocketAddr,
        options: &[&str],
    ) -> Result<Option<Writer>> {
        let python = client_folder()?.join("python/bin/python");
        let modules = client_folder()?.join("node/node_modules");
        let (program, library): (PathBuf, PathBuf) = match script {
            _ if script.ends_with("_redis_py.py") => (python.clone(), python),
            "cluster_ioredis.cjs" => ("node".into(), modules.join("ioredis")),
            _ => ("node".into(), modules.join("@redis/client")),
        };
        if !library.exists() {
            missing(script)?;
            return Ok(None);
        }
        Writer::start_with(&program, script, address, options).map(Some)
    }

    /// Like [`Writer::start`], for a library that is known to be installed. `program` is the script's interpreter.
    pub(super) fn start_with(
        program: &Path,
        script: &'static str,
        address: SocketAddr,
        options: &[&str],
    ) -> Result<Writer> {
        let folder = tempfile::tempdir()?;
        let mut command = Command::new(program);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(script));
        command.arg(address.ip().to_string()).arg(address.port().to_string()).arg(folder.path());
        command.args(options);
        let client = External::start(command.env("NODE_PATH", client_folder()?.join("node/node_modules")))?;
        Ok(Writer { client, folder, script })
    }

    fn number(&self, name: &str) -> u64 {
        let text = fs::read_to_string(self.folder.path().join(name)).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// Waits for some more writes. It ends early only with an error, which [`Writer::finish`] shows.
    pub(super) fn go_on(&mut self) -> Result<()> {
        let wanted = self.number("acknowledged") + 200;
        until(WITHIN, "writes of the client", || {
            self.client.has_ended() || self.number("acknowledged") >= wanted
        })
    }

    pub(super) fn finish(self) -> Result<()> {
        fs::write(self.folder.path().join("stop"), "")?;
        let errors = self.number("errors");
        let said = self.client.finish(WITHIN)?;
        eprintln!("{}: {}", self.script, said.trim());
        ensure!(errors == 0, "{errors} errors:\n{said}");
        Ok(())
    }
}
