//! Records a database's live migration from a Redis in the cluster map.
//!
//! The step of the migration determines the database's mode, and one command changes both. Every change names the
//! revision that it is based on, so a process that has missed a change cannot make one. Times are Unix milliseconds.

use std::collections::BTreeMap;

use crate::{
    ChangeDatabaseError, ClusterMap, Database, DatabaseId, DatabaseMode, Feature, Fence, ServerVersion,
    SlotRange, are_valid_ranges,
};

/// The maximum length in bytes of a URL, an address, a secret, a replication id or the name of a detail.
const TEXT_BYTES_MAX: usize = 512;
/// The maximum total size of [`LiveMigration::details`].
const DETAILS_BYTES_MAX: usize = 64 << 10;
/// The maximum number of slot ranges, summed over all streams.
const RANGES_MAX: usize = crate::SLOT_COUNT as usize;

/// How a migration reads its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum LiveMethod {
    /// As a replica of one server.
    Psync,
    /// As a replica of every master of a Redis Cluster.
    Cluster,
    /// By scanning and comparing.
    Scan,
}

/// The step that a migration has begun. A step is recorded before anything is done for it, so after a crash it says
/// what may have happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display, strum::VariantArray)]
#[display(rename_all = "kebab-case")]
pub enum LiveStep {
    /// The database lacks keys of the source.
    Copying,
    /// The database has a complete copy, and applies the source's writes.
    Following,
    /// Cutover: writes at the source may be paused.
    Pausing,
    /// Cutover: the source may be read-only.
    Demoting,
    /// The source is read-only, and the database takes writes.
    CutOver,
    /// Rollback: the database is read-only, and the source catches up.
    Draining,
    /// Rollback: the source may take writes.
    Promoting,
    /// The source takes writes again.
    RolledBack,
}

impl LiveStep {
    /// The database's mode during this step.
    pub fn mode(self) -> DatabaseMode {
        use LiveStep as S;
        match self {
            S::Copying | S::Following | S::Pausing | S::Demoting => DatabaseMode::Following,
            S::CutOver => DatabaseMode::Open,
            S::Draining | S::Promoting | S::RolledBack => DatabaseMode::ReadOnly,
        }
    }

    /// Whether `next` may follow this step. The database opens only while the source is known to be read-only.
    pub fn may_precede(self, next: LiveStep) -> bool {
        use LiveStep as S;
        self == next
            || matches!(
                (self, next),
                (S::Copying | S::Pausing | S::Demoting, S::Following)
                    | (S::Following | S::Pausing | S::Demoting, S::Copying)
                    | (S::Following, S::Pausing)
                    | (S::Pausing, S::Demoting)
                    | (S::Demoting | S::Draining, S::CutOver)
                    | (S::CutOver, S::Draining)
                    | (S::Draining, S::Promoting)
                    | (S::Promoting, S::RolledBack)
            )
    }

    /// Whether a cutover or a rollback is incomplete, so that possibly neither side takes writes.
    pub fn is_switching(self) -> bool {
        matches!(self, LiveStep::Pausing | LiveStep::Demoting | LiveStep::Draining | LiveStep::Promoting)
    }
}

/// The process that runs a migration.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
#[debug("LiveRunner({address})")]
pub struct LiveRunner {
    /// The `host:port` at which other `migrate` commands reach it.
    pub address: String,
    /// A random text that identifies the process, and that it may require of its callers. Empty in a map or a listing
    /// for a caller without the role `admin`.
    pub secret: String,
}

/// One server of the source. Its index in [`LiveMigration::streams`] identifies its position in the shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveStream {
    /// The server's `host:port`.
    pub address: String,
    /// The slots that it holds.
    pub slots: Vec<SlotRange>,
    /// The replication id that `offset` belongs to. Empty before a cutover.
    pub replication_id: String,
    /// The replication offset at which the last cutover or rollback stopped the writes.
    pub offset: u64,
}

/// The last report of a migration's runner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveProgress {
    /// When the report was committed; 0 before the first. Set by the meta group.
    pub reported_ms: u64,
    /// The keys that the current or last copy has written.
    pub copied_keys: u64,
    /// The number of keys at the source.
    pub source_keys: u64,
    /// The bytes of writes that the following side lacks: the database before the cutover, and then the source.
    pub lag_bytes: u64,
    /// The age of the oldest of these writes.
    pub lag_ms: u64,
    /// The keys at the source that the way back has marked as stale; `None` if they are not counted.
    pub stale_keys: Option<u64>,
    /// Why the migration does not advance, if it does not. Viewers can read it, so it should name no key. Cut to 512
    /// bytes.
    pub error: Option<String>,
}

impl LiveProgress {
    /// How often a runner should report, in milliseconds. Every report makes a new cluster map.
    pub const INTERVAL_MS: u64 = 5000;
    /// A runner counts as stopped after this many milliseconds without a report.
    pub const SILENCE_MS: u64 = 6 * LiveProgress::INTERVAL_MS;
}

/// A database's migration from a Redis. While it exists, the database's slots stay on their shards, and only the
/// migration changes the database's mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveMigration {
    /// Grows with every change except a report, also from one migration of the database to the next.
    pub revision: u64,
    /// The URL of the source, without a password.
    pub source: String,
    /// How the source is read.
    pub method: LiveMethod,
    /// The step that has begun.
    pub step: LiveStep,
    /// When the migration began. Set by the meta group.
    pub started_ms: u64,
    /// From the cutover on, the database refuses writes that this server lacks. `None` refuses nothing.
    pub restriction: Option<ServerVersion>,
    /// The process that runs the migration. While the database follows, a change of the runner invalidates the fencing
    /// token of the previous one.
    pub runner: Option<LiveRunner>,
    /// The servers of the source.
    pub streams: Vec<LiveStream>,
    /// Named values that the runner needs to repeat or undo a step. At most 64 KB. Viewers can read them.
    pub details: BTreeMap<String, String>,
    /// The last report. Only [`LiveChange::Report`] changes it.
    pub progress: LiveProgress,
}

impl LiveMigration {
    /// The maximum number of [streams](LiveMigration::streams).
    pub const STREAMS_MAX: usize = 1024;

    /// A migration that has yet to begin.
    pub fn new(source: &str, method: LiveMethod) -> LiveMigration {
        LiveMigration {
            revision: 0,
            source: source.to_owned(),
            method,
            step: LiveStep::Copying,
            started_ms: 0,
            restriction: None,
            runner: None,
            streams: Vec::new(),
            details: BTreeMap::new(),
            progress: LiveProgress::default(),
        }
    }

    /// The milliseconds since the last report, or since the start if there is none.
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.progress.reported_ms.max(self.started_ms))
    }

    /// The database's fence after this record has replaced `before`. The token is the revision of the last change that
    /// the shards had to learn of.
    pub fn fence_after(&self, before: Option<&LiveMigration>, fence: Fence) -> Fence {
        let mode = self.step.mode();
        let restriction = if mode == DatabaseMode::Open { self.restriction } else { None };
        let is_taken_over =
            mode == DatabaseMode::Following && before.is_none_or(|before| before.runner != self.runner);
        if is_taken_over || (mode, restriction) != (fence.mode, fence.restriction) {
            Fence { restriction, ..Fence::new(mode, self.revision) }
        } else {
            fence
        }
    }

    /// The database's fence after this migration has ended. Without a cutover, the source takes the writes, so the
    /// database does not open.
    pub fn final_fence(&self, token: u64) -> Fence {
        let mode = if self.step == LiveStep::CutOver { DatabaseMode::Open } else { DatabaseMode::ReadOnly };
        Fence::new(mode, token)
    }

    fn check(&self) -> Result<(), LiveMigrationError> {
        let after_scheme = self.source.split_once("://").map_or(&*self.source, |(_, rest)| rest);
        if after_scheme.rsplit_once('@').is_some_and(|(user, _)| user.contains(':')) {
            return Err(LiveMigrationError::Invalid("the URL of the source has a password"));
        }
        let runner = self.runner.iter().flat_map(|runner| [&runner.address, &runner.secret]);
        let streams = self.streams.iter().flat_map(|stream| [&stream.address, &stream.replication_id]);
        let mut texts = [&self.source].into_iter().chain(runner).chain(streams).chain(self.details.keys());
        let details: usize = self.details.iter().map(|(name, value)| name.len() + value.len()).sum();
        let ranges: usize = self.streams.iter().map(|stream| stream.slots.len()).sum();
        if texts.any(|text| text.len() > TEXT_BYTES_MAX)
            || details > DETAILS_BYTES_MAX
            || self.streams.len() > LiveMigration::STREAMS_MAX
            || ranges > RANGES_MAX
        {
            return Err(LiveMigrationError::Invalid("the record of the migration is too large"));
        }
        if self.streams.iter().all(|stream| stream.slots.is_empty() || are_valid_ranges(&stream.slots)) {
            Ok(())
        } else {
            Err(LiveMigrationError::Invalid("the slots of a server of the source are invalid"))
        }
    }
}

/// A change of a database's [`LiveMigration`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LiveChange {
    /// Begins a migration, or replaces its record. The new revision must exceed the old one and the database's fencing
    /// token.
    Set(Box<LiveMigration>),
    /// Replaces the progress, and keeps the revision.
    Report(LiveProgress),
    /// Removes the record, and sets the [final fence](LiveMigration::final_fence) with this token.
    End(u64),
}

/// Why a migration cannot be changed, or why it prevents another change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LiveMigrationError {
    /// The database has a migration.
    #[error(
        "the database \"{0}\" is being migrated from a Redis: end that with `meridian migrate finish {0}`"
    )]
    InProgress(String),
    /// The database's slots are changing shards.
    #[error(
        "the slots of the database \"{0}\" are moving between shards: wait until `meridian status` shows no move"
    )]
    Moving(String),
    /// A restore has closed the database.
    #[error("a restore has closed the database \"{0}\": complete it, or run `meridian db open {0}`")]
    Loading(String),
    /// The second step cannot follow the first.
    #[error("a migration cannot go from the step {0} to the step {1}")]
    Step(LiveStep, LiveStep),
    /// A cutover or a rollback is incomplete.
    #[error("the migration is at the step {0}: repeat the cutover or the rollback first")]
    Switching(LiveStep),
    /// The record is invalid.
    #[error("{0}")]
    Invalid(&'static str),
}

impl Database {
    /// Checks that the database has no live migration.
    ///
    /// # Errors
    /// [`LiveMigrationError::InProgress`] if it has one.
    pub fn check_no_live_migration(&self) -> Result<(), LiveMigrationError> {
        self.live.as_ref().map_or(Ok(()), |_| Err(LiveMigrationError::InProgress(self.name.clone())))
    }

    fn check_next(&self, next: &LiveMigration) -> Result<(), LiveMigrationError> {
        next.check()?;
        match &self.live {
            Some(live) if live.step.may_precede(next.step) => Ok(()),
            Some(live) => Err(LiveMigrationError::Step(live.step, next.step)),
            None if next.step != LiveStep::Copying => {
                Err(LiveMigrationError::Invalid("a migration begins with the step copying"))
            }
            None if self.moving.is_some() || self.next.is_some() => {
                Err(LiveMigrationError::Moving(self.name.clone()))
            }
            None if self.fence.mode == DatabaseMode::Loading => {
                Err(LiveMigrationError::Loading(self.name.clone()))
            }
            None => Ok(()),
        }
    }
}

impl ClusterMap {
    /// Changes the migration of a database, whose revision must still be `seen`; 0 stands for no migration.
    ///
    /// # Errors
    /// [`ChangeDatabaseError::Changed`] if the revision is another, or the new one is too low. Also fails if the
    /// database is dropped, or the change is invalid.
    pub fn change_live_migration(
        &mut self,
        id: DatabaseId,
        seen: u64,
        change: LiveChange,
        now_ms: u64,
    ) -> Result<(), ChangeDatabaseError> {
        let database = self.databases.get(&id).filter(|database| !database.dropped);
        let database = database.ok_or_else(|| ChangeDatabaseError::Unknown(id.to_string()))?;
        let changed = ChangeDatabaseError::Changed(database.name.clone());
        let before = database.live.as_deref();
        let used = seen.max(database.fence.token);
        if before.map_or(0, |live| live.revision) != seen {
            return Err(changed);
        }
        let (fence, live) = match (change, before) {
            (LiveChange::Set(mut next), _) if next.revision > used => {
                database.check_next(&next)?;
                next.started_ms = before.map_or(now_ms, |live| live.started_ms);
                next.progress = before.map(|live| live.progress.clone()).unwrap_or_default();
                (next.fence_after(before, database.fence), Some(next))
            }
            (LiveChange::Report(mut progress), Some(live)) => {
                progress.reported_ms = now_ms;
                progress.stale_keys =
                    if self.format.has(Feature::StaleKeyCounts) { progress.stale_keys } else { None };
                if let Some(error) = &mut progress.error {
                    error.truncate(error.floor_char_boundary(TEXT_BYTES_MAX));
                }
                (database.fence, Some(Box::new(LiveMigration { progress, ..live.clone() })))
            }
            (LiveChange::End(_), Some(live)) if live.step.is_switching() => {
                return Err(LiveMigrationError::Switching(live.step).into());
            }
            (LiveChange::End(token), Some(live)) if token > used => (live.final_fence(token), None),
            _ => return Err(changed),
        };
        self.databases.update(id, |database| (database.fence, database.live) = (fence, live));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
