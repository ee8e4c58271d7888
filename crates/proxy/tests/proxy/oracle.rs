//! Runs a real Redis on a private Unix socket, as the reference for replies.

use std::{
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
    pub(crate) async fn start() -> Oracle {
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
            .spawn()
            .expect("redis-server is installed");
        let oracle = Oracle { child, directory };
        let start = Instant::now();
        while UnixStream::connect(oracle.path()).await.is_err() {
            assert!(start.elapsed() < WAIT_TIMEOUT, "redis-server does not start");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        oracle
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
