//! Counts commands that were rejected with `CROSSSLOT` because their keys are on several shards.
//!
//! Some applications hide these errors from their users. So the process logs them, and `meridian status` sums them
//! over all processes: each node reports for its own process and for the processes without a node that report to it.
//! The same reports warn administrators of processes that accept remote clients without a password.

use std::time::Duration;

use meridian_proto::exec::{RefusedCommand, RefusedCommands};
use meridian_rt::{clock::Instant, random};
use parking_lot::Mutex;

use crate::stats::process_reports::ProcessReports;

/// At most one warning is logged in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The `CROSSSLOT` counters of this process, and the reports that other processes have sent to it.
#[derive(Debug)]
pub struct CrossSlotWarnings {
    refused: Mutex<RefusalCounts>,
    others: ProcessReports<RefusedCommands>,
}

#[derive(Debug)]
struct RefusalCounts {
    own: RefusedCommands,
    /// When the last warning was logged, and the total count at that time.
    logged: Option<(Instant, u64)>,
}

impl Default for CrossSlotWarnings {
    fn default() -> CrossSlotWarnings {
        let own = RefusedCommands { process: random::next_u64(), ..RefusedCommands::default() };
        CrossSlotWarnings {
            refused: Mutex::new(RefusalCounts { own, logged: None }),
            others: ProcessReports::default(),
        }
    }
}

impl CrossSlotWarnings {
    /// Counts a command that this process has rejected. `name` is its name in the command table.
    pub fn note(&self, name: &str) {
        if let Some(refused) = self.refused.lock().note(name, Instant::now()) {
            tracing::warn!(
                command = name,
                refused,
                "refused with CROSSSLOT: the keys of one command live on several shards. Programs that need such commands \
                 need a cluster with one shard"
            );
        }
    }

    /// The report of this process, with the commands in the order of their first rejection.
    pub fn own(&self) -> RefusedCommands {
        self.refused.lock().own.clone()
    }

    /// Records whether this process accepts remote clients without a password, which is also reported to
    /// administrators. Returns whether the value has changed.
    pub fn set_passwordless(&self, open: bool) -> bool {
        let own = &mut self.refused.lock().own;
        std::mem::replace(&mut own.open, open) != open
    }

    /// Records whether the user `default` needs no password, and whether it has the one from the manual's examples.
    pub fn set_default_password(&self, is_missing: bool, is_example: bool) {
        let own = &mut self.refused.lock().own;
        (own.lacks_password, own.has_example_password) = (is_missing, is_example);
    }

    /// Resets the counters of this process.
    pub fn reset(&self) {
        let mut refused = self.refused.lock();
        refused.own.commands.clear();
        refused.logged = None;
    }

    /// Stores the report of another process, which is cumulative since that process started.
    pub fn record_report(&self, report: RefusedCommands) {
        self.others.insert(report.process, report);
    }

    /// The non-empty reports of this process and of the processes that report to it.
    pub fn all(&self) -> Vec<RefusedCommands> {
        let all = std::iter::once(self.own()).chain(self.others.live());
        all.filter(|one| *one != RefusedCommands { process: one.process, ..RefusedCommands::default() })
            .collect()
    }
}

impl RefusalCounts {
    /// Counts a command. If a warning is due, returns the number of rejections since the last one.
    fn note(&mut self, name: &str, now: Instant) -> Option<u64> {
        let commands = &mut self.own.commands;
        match commands.iter_mut().find(|command| command.name == name) {
            Some(command) => command.count += 1,
            None => commands.push(RefusedCommand { name: name.to_owned(), count: 1 }),
        }
        let count: u64 = commands.iter().map(|command| command.count).sum();
        let before = match self.logged {
            Some((at, _)) if now < at + LOG_INTERVAL => return None,
            Some((_, before)) => before,
            None => 0,
        };
        self.logged = Some((now, count));
        Some(count - before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_has_one_line_a_minute_with_all_that_came_since_the_last() {
        let refused = CrossSlotWarnings::default();
        let start = Instant::now();
        let note =
            |name: &str, seconds| refused.refused.lock().note(name, start + Duration::from_secs(seconds));
        assert_eq!(note("SUNION", 0), Some(1));
        assert_eq!((note("EVAL", 1), note("SUNION", 59)), (None, None));
        assert_eq!(note("SUNION", 60), Some(3));
        let counts: Vec<_> = refused.own().commands.into_iter().map(|one| (one.name, one.count)).collect();
        assert_eq!(counts, [("SUNION".to_owned(), 3), ("EVAL".to_owned(), 1)]);
        refused.reset();
        assert!(refused.all().is_empty());
        assert!(refused.set_passwordless(true) && !refused.set_passwordless(true));
        assert!(refused.all()[0].open);
        assert_eq!(note("SUNION", 61), Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_report_from_a_process_replaces_its_previous_one() {
        let refused = CrossSlotWarnings::default();
        let report = |process, count| RefusedCommands {
            process,
            commands: vec![RefusedCommand { name: "EVAL".into(), count }],
            ..RefusedCommands::default()
        };
        refused.record_report(report(1, 1));
        refused.record_report(report(2, 1));
        refused.record_report(report(1, 5));
        assert_eq!(refused.all(), [report(1, 5), report(2, 1)]);
    }
}
