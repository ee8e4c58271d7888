//! Gives indexes and queries the engine, for a short while at a time.

use meridian_command::search::Column;
use meridian_engine::{Engine, Projection};
use meridian_search::{Budget, Receiver, SearchError, Source};
use parking_lot::RwLockReadGuard;

use super::local::LocalIndex;
use crate::shard::{ShardState, state::ReplicatedState};

/// The engine is released after so many units of work, which take less than a millisecond.
pub(super) const SLICE_WORK: u64 = 30_000;

/// Locks the engine for each use, unless it holds the lock throughout.
pub(super) struct EngineAccess<'s> {
    pub(super) state: &'s ShardState,
    held: Option<RwLockReadGuard<'s, ReplicatedState>>,
}

impl<'s> EngineAccess<'s> {
    pub(super) fn free(state: &'s ShardState) -> EngineAccess<'s> {
        EngineAccess { state, held: None }
    }

    /// `None` if a long command has the engine.
    pub(super) fn held_soon(state: &'s ShardState) -> Option<EngineAccess<'s>> {
        Some(EngineAccess { state, held: Some(state.engine.read_soon()?) })
    }

    /// Holds the lock from now on. Returns false if it already does.
    pub(super) fn hold(&mut self) -> bool {
        self.held.is_none() && self.held.replace(self.state.engine.read()).is_none()
    }

    pub(super) fn with<R>(&self, look: impl FnOnce(&Engine) -> R) -> R {
        match &self.held {
            Some(held) => look(&held.engine),
            None => self.state.with_engine(look),
        }
    }
}

/// The documents of an index that has caught up at `time_ms`, and is locked since.
pub(super) struct EngineSource<'a> {
    pub(super) engine: &'a EngineAccess<'a>,
    pub(super) local: &'a LocalIndex,
    pub(super) time_ms: u64,
}

impl Source for EngineSource<'_> {
    fn fetch(
        &self,
        keys: &[&[u8]],
        columns: Vec<Column>,
        is_use: bool,
        budget: &Budget<'_>,
        each: Receiver<'_>,
    ) -> Result<(), SearchError> {
        let projection = Projection::new(self.local.definition.document_type, columns, |units| {
            budget.spend(units as usize)
        })?;
        let now_ms = self.engine.state.clock().now_ms();
        let mut keys = keys.iter().enumerate();
        let mut fetched = Vec::new();
        while keys.len() > 0 {
            let mut work = 0;
            self.engine.with(|engine| {
                let view = self.local.view(engine).ok_or(SearchError::Stale)?;
                while work < SLICE_WORK
                    && let Some((at, key)) = keys.next()
                {
                    if self.local.marks.has(key) {
                        return Err(SearchError::Stale);
                    }
                    let copied = view.fetch(key, &projection, self.time_ms, budget.limits());
                    let (values, units) =
                        copied.map_err(SearchError::OverBudget)?.ok_or(SearchError::Stale)?;
                    if is_use {
                        view.touch(key, now_ms);
                    }
                    work += units;
                    fetched.push((at, values));
                }
                Ok(())
            })?;
            budget.spend(work as usize)?;
            fetched.drain(..).try_for_each(|(at, values)| each(at, values))?;
        }
        Ok(())
    }
}
