//! The scripts that run outside the log: they can be ended, by whoever has this, while others wait for the state.

use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use meridian_topology::DatabaseId;

/// The scripts that run outside the log, and so can be killed.
#[derive(Debug, Default)]
pub struct RunningScripts {
    runs: Mutex<Vec<Run>>,
    /// How often all of them were given up.
    given_up: AtomicU64,
}

#[derive(Clone, Debug)]
struct Run {
    database: u32,
    /// There if it is a function.
    call: Option<FunctionCall>,
    kill: Arc<AtomicBool>,
}

/// A call of a function that runs.
#[derive(Clone, Debug)]
pub(crate) struct FunctionCall {
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) began_ms: u64,
}

/// Takes its run out of those that run when it is dropped.
#[derive(Debug)]
pub(crate) struct RunGuard<'a> {
    running: &'a RunningScripts,
    pub(crate) kill: Arc<AtomicBool>,
}

impl RunningScripts {
    pub(crate) fn begin(&self, database: u32, call: Option<FunctionCall>) -> RunGuard<'_> {
        let kill = Arc::new(AtomicBool::new(false));
        let run = Run { database, call, kill: Arc::clone(&kill) };
        self.runs.lock().unwrap_or_else(PoisonError::into_inner).push(run);
        RunGuard { running: self, kill }
    }

    /// Ends all that run in a database, functions or scripts, as SCRIPT KILL and FUNCTION KILL do; whether there are any.
    pub fn kill(&self, database: DatabaseId, functions: bool) -> bool {
        self.end(|run| run.database == database.0 && run.call.is_some() == functions)
    }

    /// Ends all because nobody can use their replies. Whoever runs one learns of it by [`RunningScripts::given_up`]: the
    /// reply says that a user has ended the script, which is not true.
    pub fn give_up(&self) {
        self.given_up.fetch_add(1, Ordering::AcqRel);
        self.end(|_| true);
    }

    /// How often all were given up. A reply counts only if this is the same before the script begins and after its end.
    pub fn given_up(&self) -> u64 {
        self.given_up.load(Ordering::Acquire)
    }

    /// Whether nothing runs.
    pub fn is_idle(&self) -> bool {
        self.runs.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    fn end(&self, is_meant: impl Fn(&Run) -> bool) -> bool {
        let runs = self.runs.lock().unwrap_or_else(PoisonError::into_inner);
        let meant = runs.iter().filter(|run| is_meant(run));
        meant.map(|run| run.kill.store(true, Ordering::Relaxed)).count() > 0
    }

    /// A function that runs.
    pub(crate) fn function(&self, database: u32) -> Option<FunctionCall> {
        let runs = self.runs.lock().unwrap_or_else(PoisonError::into_inner);
        runs.iter().filter(|run| run.database == database).find_map(|run| run.call.clone())
    }
}

impl RunGuard<'_> {
    /// Whether somebody has ended the run.
    pub(crate) fn is_killed(&self) -> bool {
        self.kill.load(Ordering::Relaxed)
    }
}

impl Drop for RunGuard<'_> {
    fn drop(&mut self) {
        let mut runs = self.running.runs.lock().unwrap_or_else(PoisonError::into_inner);
        runs.retain(|run| !Arc::ptr_eq(&run.kill, &self.kill));
    }
}
