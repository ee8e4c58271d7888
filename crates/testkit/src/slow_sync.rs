//! A disk whose syncs take long, for one process.
//!
//! A small library stands between the process and the system calls that make writes durable. How long they take can
//! change while the process runs.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result};

use crate::{Cluster, preload::compile};

/// Makes syncs slow for the processes that are started with its environment.
#[derive(Debug)]
pub struct SlowSync {
    library: PathBuf,
    delay: PathBuf,
}

impl SlowSync {
    /// Puts what it needs into `folder`; syncs take no longer than the disk does until [`SlowSync::set`].
    ///
    /// # Errors
    /// If there is no C compiler, or the folder cannot be written to.
    pub fn new(folder: &Path) -> Result<SlowSync> {
        let library = compile(folder, "slow_sync", include_str!("slow_sync/preload.c"))?;
        let slow = SlowSync { library, delay: folder.join("delay") };
        slow.set(Duration::ZERO)?;
        Ok(slow)
    }

    /// How long every sync takes from now on, besides what the disk needs.
    ///
    /// # Errors
    /// If the folder cannot be written to.
    pub fn set(&self, delay: Duration) -> Result<()> {
        let new = self.delay.with_extension("new");
        fs::write(&new, delay.as_millis().to_string())?;
        fs::rename(&new, &self.delay).context("the delay of syncs")
    }

    /// Restarts the nodes of a cluster that is not formed yet on this disk, and forms it.
    ///
    /// # Errors
    /// If it does not become ready.
    pub fn form(&self, cluster: &mut Cluster) -> Result<()> {
        for node in 0..cluster.len() {
            cluster.node(node).kill();
            cluster.node(node).set_environment(self.environment());
            cluster.start_node(node)?;
        }
        cluster.init()?;
        cluster.wait_ready()
    }

    /// What a process has to be started with.
    pub fn environment(&self) -> [(&'static str, &Path); 2] {
        [("LD_PRELOAD", &self.library), ("SLOW_SYNC", &self.delay)]
    }
}
