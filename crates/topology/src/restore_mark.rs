//! Records in the cluster map how far the restore of a database has come, so that another process can finish it.

use crate::{ClusterMap, Database, DatabaseId, NodeCapacity, NodeId};

/// The last step that a restore has begun. Only `Overwriting` may leave the database open before `Done`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreStage {
    /// The database has to be empty, and its keys are not counted yet. The restore has written none.
    Counting,
    /// The database was new or empty, so all its keys are the restore's.
    Filling,
    /// The database has had keys of clients, which the restore deletes or overwrites.
    Overwriting,
    /// The database has got all its keys.
    Done,
    /// All databases of the command are done, so the same command is a new one from now on.
    Ended,
}

/// Identifies a restore and its progress. It is set together with a fence, and the next fence replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreMark {
    /// A hash of the source and the selection. Repetitions of one command share it.
    pub request: u64,
    /// The time of the data that the command restores, in Unix milliseconds.
    pub source_ms: u64,
    /// A hash that is equal for restores that write the same keys in the same order and manner. 0: unknown.
    pub keys_hash: u64,
    /// The progress.
    pub stage: RestoreStage,
    /// The database was new, and has got its users from the restore.
    pub has_users: bool,
}

/// The restore for which a database is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreIntent {
    /// The database's first mark.
    pub mark: RestoreMark,
    /// The memory that its keys will take in one replica, by which it is placed.
    pub memory_bytes: u64,
    /// The capacities that the map lacks. The meta leader records them only once a shard has a weight.
    pub capacities: Vec<(NodeId, NodeCapacity)>,
}

impl Database {
    /// The stage of the restore that has closed it; `None` if it is not closed.
    pub fn unfinished_restore(&self) -> Option<RestoreStage> {
        let unmarked = if self.never_opened { RestoreStage::Filling } else { RestoreStage::Overwriting };
        let stage = self
            .restore
            .map(|mark| mark.stage)
            .filter(|stage| !matches!(stage, RestoreStage::Done | RestoreStage::Ended));
        self.fence.is_closed().then(|| stage.unwrap_or(unmarked))
    }
}

impl ClusterMap {
    /// The databases that the command with this request has restored, unless it has ended.
    pub fn restored_by(&self, request: u64) -> impl Iterator<Item = (DatabaseId, &Database)> {
        let is_done = move |mark: RestoreMark| mark.request == request && mark.stage == RestoreStage::Done;
        let all = self.databases.iter().map(|(id, database)| (*id, &**database));
        all.filter(move |(_, database)| !database.dropped && database.restore.is_some_and(is_done))
    }

    /// Ends the command with this request, in all its databases at once.
    pub fn end_restore(&mut self, request: u64) {
        let done: Vec<DatabaseId> = self.restored_by(request).map(|(id, _)| id).collect();
        for id in done {
            self.databases.update(id, |database| {
                database.restore =
                    database.restore.map(|mark| RestoreMark { stage: RestoreStage::Ended, ..mark });
            });
        }
    }
}
