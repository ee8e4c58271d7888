//! Gives queries the engine for a short while at a time, and their documents as of one moment.

use meridian_command::search::{Column, Datum};
use meridian_engine::{DocumentPin, Engine, Fetched, Projection, Version};
use meridian_search::{Budget, Receiver, SearchError, Source};

use super::local::LocalIndex;
use crate::shard::ShardState;

/// The engine is released after so many units of work, which take less than a millisecond.
pub(super) const SLICE_WORK: u64 = 30_000;
/// A query locks the engine again at once, so every log entry of the shard waits for the rest of such a slice.
const FETCH_SLICE_WORK: u64 = 4000;

/// Locks the engine for each use.
#[derive(Clone, Copy)]
pub(super) struct EngineAccess<'s> {
    pub(super) state: &'s ShardState,
    /// The caller's thread has other tasks, so it must not wait for a long command.
    pub(super) is_inline: bool,
}

impl EngineAccess<'_> {
    pub(super) fn with<R>(self, look: impl FnOnce(&Engine) -> R) -> Result<R, SearchError> {
        if self.is_inline {
            self.state.try_with_engine(look).ok_or(SearchError::Long)
        } else {
            Ok(self.state.with_engine(look))
        }
    }
}

/// The documents of an index, as of the entry at which it has caught up.
#[derive(Clone, Copy)]
pub(super) struct PinnedSource<'a> {
    pub(super) engine: EngineAccess<'a>,
    pub(super) local: &'a LocalIndex,
    pub(super) pin: &'a DocumentPin,
    /// The units of work and the bytes that one document may take.
    pub(super) limits: (u64, usize),
}

impl PinnedSource<'_> {
    fn projection(&self, columns: Vec<Column>, budget: &Budget<'_>) -> Result<Projection, SearchError> {
        let pay = |units| if units > SLICE_WORK { budget.expect_long() } else { Ok(()) };
        Projection::new(self.local.definition.document_type, columns, pay)
    }

    /// The pinned version of a key.
    pub(super) fn version(&self, key: &[u8]) -> Result<Version, SearchError> {
        let version = self.engine.with(|engine| self.local.view(engine)?.version(self.pin, key).ok());
        version?.ok_or(SearchError::Stale)
    }

    /// Reads the first of these documents from the disk, without the engine's lock. Returns how many need no disk now.
    fn fetch_cold(&self, keys: &[&[u8]], budget: &Budget<'_>) -> Result<usize, SearchError> {
        const DOCUMENTS_MAX: usize = 64;
        if !self.engine.state.has_tree() {
            return Ok(keys.len());
        }
        let keys = &keys[..keys.len().min(DOCUMENTS_MAX)];
        if let Some(fetch) =
            self.engine.with(|engine| engine.plan_fetch_of_documents(self.local.database, keys))?
        {
            budget.expect_long()?;
            self.engine.state.fetch_blocking(fetch);
        }
        Ok(keys.len())
    }

    /// The columns of a key that the index has.
    fn columns(
        &self,
        fetched: Fetched,
        projection: &Projection,
        budget: &Budget<'_>,
    ) -> Result<Vec<Datum>, SearchError> {
        let columns = match fetched {
            Fetched::Columns(columns) => columns,
            Fetched::Version(version) => {
                budget.expect_long()?;
                budget.check()?;
                version.fetch(projection, self.pin.time_ms, self.limits)?
            }
        };
        columns.ok_or_else(|| {
            self.local.note_mismatches(1);
            self.local.rebuild(&self.engine.state.indexes);
            SearchError::Stale
        })
    }
}

impl Source for PinnedSource<'_> {
    fn fetch(
        &self,
        keys: &[&[u8]],
        columns: Vec<Column>,
        is_use: bool,
        budget: &Budget<'_>,
        each: Receiver<'_>,
    ) -> Result<(), SearchError> {
        let projection = self.projection(columns, budget)?;
        let now_ms = self.engine.state.clock().now_ms();
        let all = keys;
        let mut keys = keys.iter().enumerate();
        let mut slice = Vec::new();
        while keys.len() > 0 {
            let ready = self.fetch_cold(&all[all.len() - keys.len()..], budget)?;
            self.engine.with(|engine| {
                let view = self.local.view(engine).ok_or(SearchError::Stale)?;
                let mut work = 0;
                while work < FETCH_SLICE_WORK
                    && slice.len() < ready
                    && let Some((at, key)) = keys.next()
                {
                    let (fetched, units) =
                        view.fetch(self.pin, key, &projection).map_err(|_| SearchError::Stale)?;
                    if is_use {
                        view.touch(key, now_ms);
                    }
                    work += units;
                    slice.push((at, fetched));
                }
                Ok::<_, SearchError>(())
            })??;
            slice
                .drain(..)
                .try_for_each(|(at, fetched)| each(at, self.columns(fetched, &projection, budget)?))?;
            if keys.len() > 0 {
                budget.check()?;
            }
        }
        Ok(())
    }
}

/// One version of a document, for an index that has nothing else.
pub(super) struct VersionSource<'a> {
    pub(super) pinned: PinnedSource<'a>,
    pub(super) version: &'a Version,
    /// A Unix time in milliseconds.
    pub(super) at_ms: u64,
}

impl Source for VersionSource<'_> {
    fn fetch(
        &self,
        _: &[&[u8]],
        columns: Vec<Column>,
        _: bool,
        budget: &Budget<'_>,
        each: Receiver<'_>,
    ) -> Result<(), SearchError> {
        let projection = self.pinned.projection(columns, budget)?;
        each(0, self.version.fetch(&projection, self.at_ms, self.pinned.limits)?.ok_or(SearchError::Stale)?)
    }
}
