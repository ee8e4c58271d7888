//! A machine that a hypervisor pauses: its process stops, and none of its clocks shows afterwards that time has passed.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Result;

use crate::{Node, preload::compile};

/// The machine of the node that is started with its environment.
#[derive(Debug)]
pub struct PausedMachine {
    library: PathBuf,
    file: PathBuf,
    behind: Duration,
}

impl PausedMachine {
    /// Puts what it needs into `folder`.
    ///
    /// # Errors
    /// If there is no C compiler, or the folder cannot be written to.
    pub fn new(folder: &Path) -> Result<PausedMachine> {
        let library = compile(folder, "paused_machine", include_str!("paused_machine/preload.c"))?;
        let machine = PausedMachine { library, file: folder.join("behind"), behind: Duration::ZERO };
        fs::write(&machine.file, 0_i64.to_ne_bytes())?;
        Ok(machine)
    }

    /// The variables with which the node has to be started.
    pub fn environment(&self) -> [(&'static str, &Path); 2] {
        [("LD_PRELOAD", &self.library), ("CLOCKS_BEHIND", &self.file)]
    }

    /// Pauses the node while `meanwhile` runs.
    ///
    /// # Errors
    /// Those of `meanwhile`, or if the node cannot be signalled.
    pub fn pause_during(&mut self, node: &mut Node, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
        node.pause()?;
        let paused_at = Instant::now();
        let outcome = meanwhile();
        self.behind += paused_at.elapsed();
        // In place: the process has the file mapped.
        let file = OpenOptions::new().write(true).open(&self.file)?;
        file.write_all_at(&i64::try_from(self.behind.as_nanos())?.to_ne_bytes(), 0)?;
        node.resume()?;
        outcome
    }
}
