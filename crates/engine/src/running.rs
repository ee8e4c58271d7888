//! Tracks the scripts that run outside the log, so that they can be killed without waiting for the engine lock.

use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use meridian_command::{Protocol, ReplyWriter};
use meridian_topology::DatabaseId;

use crate::family::scripting::function::{LibraryCounts, write_stats};

/// FUNCTION STATS copies a call outside every budget, so it omits the arguments beyond this size.
const SHOWN_BYTES_MAX: usize = 64 << 10;

/// The scripts that run outside the log, and so can be killed.
#[derive(Debug, Default)]
pub struct RunningScripts {
    runs: Mutex<Vec<Run>>,
    /// Number of times that all scripts were aborted.
    given_up: AtomicU64,
    /// The database of the script that runs from the log, plus one; 0 for none. Every replica must run that one to its end.
    logged: AtomicU64,
}

#[derive(Clone, Debug)]
struct Run {
    database: u32,
    /// The call, if this is a function rather than a script.
    call: Option<FunctionCall>,
    kill: Arc<AtomicBool>,
}

/// A running function call.
#[derive(Clone, Debug)]
pub(crate) struct FunctionCall {
    /// The command, the function's name, and the arguments that fit into [`SHOWN_BYTES_MAX`].
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) began_ms: u64,
    /// They cannot change while the function runs.
    pub(crate) counts: LibraryCounts,
}

impl FunctionCall {
    /// `args` begin with the function's name.
    pub(crate) fn new<'a>(
        mut args: impl Iterator<Item = &'a [u8]>,
        began_ms: u64,
        counts: LibraryCounts,
    ) -> FunctionCall {
        let mut words = vec![b"FCALL_RO".to_vec(), args.next().unwrap_or_default().to_vec()];
        let mut bytes = 0;
        let shown = args.take_while(|arg| {
            bytes += size_of::<Vec<u8>>() + arg.len();
            bytes <= SHOWN_BYTES_MAX
        });
        words.extend(shown.map(<[u8]>::to_vec));
        FunctionCall { words, began_ms, counts }
    }
}

/// Unregisters its running script when it is dropped.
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

    /// Kills a database's running functions or scripts, as FUNCTION KILL and SCRIPT KILL do. Returns whether there
    /// were any.
    pub fn kill(&self, database: DatabaseId, functions: bool) -> bool {
        self.end(|run| run.database == database.0 && run.call.is_some() == functions)
    }

    /// Records the start or the end of a script from the log.
    #[inline]
    pub(crate) fn set_logged(&self, database: Option<u32>) {
        self.logged.store(database.map_or(0, |id| u64::from(id) + 1), Ordering::Relaxed);
    }

    /// Whether a script or function of the database runs from the log, and so cannot be killed.
    pub fn has_unkillable(&self, database: DatabaseId) -> bool {
        self.logged.load(Ordering::Relaxed) == u64::from(database.0) + 1
    }

    /// Aborts all scripts because their replies can no longer be used. The caller of a script must detect this with
    /// [`RunningScripts::given_up`], because the reply wrongly says that a user killed it.
    pub fn give_up(&self) {
        self.given_up.fetch_add(1, Ordering::AcqRel);
        self.end(|_| true);
    }

    /// Number of times that all scripts were aborted. A reply is valid only if this is the same before and after the
    /// script runs.
    pub fn given_up(&self) -> u64 {
        self.given_up.load(Ordering::Acquire)
    }

    /// Whether no script is running.
    pub fn is_idle(&self) -> bool {
        self.runs.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    fn end(&self, is_meant: impl Fn(&Run) -> bool) -> bool {
        let runs = self.runs.lock().unwrap_or_else(PoisonError::into_inner);
        let meant = runs.iter().filter(|run| is_meant(run));
        meant.map(|run| run.kill.store(true, Ordering::Relaxed)).count() > 0
    }

    /// The reply to FUNCTION STATS at the shard's time `now_ms`, if a function of the database is running.
    pub fn function_stats(&self, database: DatabaseId, now_ms: u64, protocol: Protocol) -> Option<Vec<u8>> {
        let call = self.function(database.0)?;
        let mut reply = Vec::new();
        write_stats(Some(&call), call.counts, now_ms, &mut ReplyWriter::new(&mut reply, protocol));
        Some(reply)
    }

    /// A function call that is running in this database, if any.
    pub(crate) fn function(&self, database: u32) -> Option<FunctionCall> {
        let runs = self.runs.lock().unwrap_or_else(PoisonError::into_inner);
        runs.iter().filter(|run| run.database == database).find_map(|run| run.call.clone())
    }
}

impl RunGuard<'_> {
    /// Unregisters the script, and returns whether it was killed. In that order, so that no acknowledged kill is missed.
    pub(crate) fn finish(self) -> bool {
        let kill = Arc::clone(&self.kill);
        drop(self);
        kill.load(Ordering::Relaxed)
    }
}

impl Drop for RunGuard<'_> {
    fn drop(&mut self) {
        let mut runs = self.running.runs.lock().unwrap_or_else(PoisonError::into_inner);
        runs.retain(|run| !Arc::ptr_eq(&run.kill, &self.kill));
    }
}
