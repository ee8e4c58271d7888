//! Remembers which databases the latest maps have changed, so that a process that is a little behind needs no whole map.

use std::collections::VecDeque;

use meridian_proto::convert::changed_databases;
use meridian_topology::{ClusterMap, DATABASES_MAX, DatabaseId, Epoch};

/// A backup changes the record of every database, and must not make the log forget all earlier changes.
const CHANGES_MAX: usize = DATABASES_MAX + (1 << 16);

/// The changed databases, each with the first epoch that has the change, oldest first.
#[derive(Debug)]
pub(super) struct ChangeLog {
    changes: VecDeque<(Epoch, DatabaseId)>,
    /// All changes after this epoch are listed.
    start: Epoch,
}

impl ChangeLog {
    pub(super) fn new(start: Epoch) -> ChangeLog {
        ChangeLog { changes: VecDeque::new(), start }
    }

    /// Notes that `after` has replaced `before`.
    pub(super) fn note(&mut self, before: &ClusterMap, after: &ClusterMap) {
        if before.epoch == Epoch(0) {
            self.start = after.epoch;
            return;
        }
        self.changes.extend(changed_databases(before, after).into_iter().map(|id| (after.epoch, id)));
        let forgotten = self.changes.drain(..self.changes.len().saturating_sub(CHANGES_MAX)).next_back();
        self.start = forgotten.map_or(self.start, |(epoch, _)| epoch);
    }

    /// The databases that have changed after `epoch`; `None` if that is too long ago.
    pub(super) fn since(&self, epoch: Epoch) -> Option<Vec<DatabaseId>> {
        let later = self.changes.iter().rev().take_while(|(changed, _)| *changed > epoch);
        let mut ids: Vec<DatabaseId> =
            (epoch >= self.start && epoch > Epoch(0)).then(|| later.map(|(_, id)| *id).collect())?;
        ids.sort_unstable();
        ids.dedup();
        Some(ids)
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::BackupRecord;

    use super::*;

    #[test]
    fn it_lists_all_changes_since_an_epoch_or_none() {
        let mut map = ClusterMap { epoch: Epoch(5), ..ClusterMap::default() };
        let mut log = ChangeLog::new(map.epoch);
        let mut add = |log: &mut ChangeLog, epoch: u64, ids: std::ops::Range<u32>| {
            let before = map.clone();
            map.epoch = Epoch(epoch);
            ids.for_each(|id| drop(map.backups.databases.insert(DatabaseId(id), BackupRecord::default())));
            log.note(&before, &map);
        };
        add(&mut log, 8, 1..3);
        add(&mut log, 9, 3..4);
        let counts =
            |log: &ChangeLog| [4, 5, 7, 8, 9].map(|epoch| log.since(Epoch(epoch)).map(|ids| ids.len()));
        assert_eq!(counts(&log), [None, Some(3), Some(3), Some(1), Some(0)]);
        add(&mut log, 10, 10..8 + CHANGES_MAX as u32);
        assert_eq!(counts(&log), [None, None, None, Some(CHANGES_MAX - 1), Some(CHANGES_MAX - 2)]);
    }
}
