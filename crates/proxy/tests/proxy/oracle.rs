//! Runs a real Redis on a private Unix socket, as the reference for replies.

use std::{
    io::ErrorKind,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use tempfile::TempDir;
use tokio::net::UnixStream;

use crate::peer::{Peer, WAIT_TIMEOUT};

pub(crate) struct Oracle {
    child: Child,
    directory: TempDir,
}

impl Oracle {
    /// `None`, after a skip, if there is no redis-server.
    pub(crate) async fn start() -> Option<Oracle> {
        let directory = TempDir::new().unwrap();
        let child = Command::new("redis-server")
            .args([
                "--port",
                "0",
                "--unixsocket",
                "redis.sock",
                "--save",
                "",
                "--enable-debug-command",
                "yes",
            ])
            .args(["--proto-max-bulk-len", "64mb"])
            .current_dir(directory.path())
            .stdout(Stdio::null())
            .spawn();
        if child.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            meridian_testkit::skip("redis-server is not installed").unwrap();
            return None;
        }
        let oracle = Oracle { child: child.unwrap(), directory };
        let start = Instant::now();
        while UnixStream::connect(oracle.path()).await.is_err() {
            assert!(start.elapsed() < WAIT_TIMEOUT, "redis-server does not start");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Some(oracle)
    }

    fn path(&self) -> std::path::PathBuf {
        self.directory.path().join("redis.sock")
    }

    pub(crate) async fn connect(&self) -> Peer<UnixStream> {
        Peer::new(UnixStream::connect(self.path()).await.unwrap())
    }
}

impl Drop for Oracle {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
