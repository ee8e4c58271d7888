//! The latest reports of proxies that run without a node. A node keeps them and passes them on with its own.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::clock::Instant;
use parking_lot::Mutex;

/// A process that has not reported for this long counts as stopped.
const REPORT_TTL: Duration = Duration::from_secs(60);
/// Reports of further processes are dropped.
const PROCESSES_MAX: usize = 1024;

/// One report per process, by the random id of the process.
#[derive(Debug, Default)]
pub(crate) struct ProcessReports<R>(Mutex<BTreeMap<u64, (Instant, R)>>);

impl<R: Clone> ProcessReports<R> {
    /// Replaces the report of a process.
    pub(crate) fn insert(&self, process: u64, report: R) {
        let mut reports = self.0.lock();
        if reports.len() < PROCESSES_MAX || reports.contains_key(&process) {
            reports.insert(process, (Instant::now(), report));
        }
    }

    /// Drops the expired reports and returns the others.
    pub(crate) fn live(&self) -> Vec<R> {
        let mut reports = self.0.lock();
        let now = Instant::now();
        reports.retain(|_, (received, _)| now < *received + REPORT_TTL);
        reports.values().map(|(_, report)| report.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_report_replaces_the_previous_one_and_expires() {
        let reports = ProcessReports::default();
        reports.insert(1, "old");
        reports.insert(2, "other");
        reports.insert(1, "new");
        assert_eq!(reports.live(), ["new", "other"]);
        tokio::time::advance(REPORT_TTL / 2).await;
        reports.insert(2, "renewed");
        tokio::time::advance(REPORT_TTL / 2).await;
        assert_eq!(reports.live(), ["renewed"]);
    }
}
