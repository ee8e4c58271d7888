//! Summarizes a replica's search indexes for the status, and for leadership transfers and slot moves.

use std::collections::BTreeMap;

use meridian_command::quotes::printable;
use meridian_engine::Engine;
use meridian_proto::admin::{IndexProblem, index_problem::Kind};
use meridian_topology::DatabaseId;

use super::{Shard, search::IndexState};

/// An index with more marks, or more unlinked vectors, is behind. Steady writes always leave some.
const BACKLOG_MAX: usize = 10_000;
/// A cutover may leave this many marks to the first query.
const CUTOVER_MARKS_MAX: usize = 1000;
/// A status lists this many databases for each kind of problem, and this much of an index's name.
const DATABASES_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 128;

impl Shard {
    /// Whether an index or its graph is being built, or lags. Never waits for a long command.
    pub(crate) fn is_indexing(&self) -> bool {
        self.defined_index_states().iter().any(is_behind)
    }

    /// The states of the indexes, also of those that the indexer has not seen yet. Never waits for a long command.
    fn defined_index_states(&self) -> Vec<IndexState> {
        self.try_with_engine(|engine| self.state.indexes.follow(engine));
        self.index_states()
    }

    /// Whether a database's indexes have read its keys, as far as memory allows. Their graphs may lag.
    pub(crate) fn has_indexed(&self, database: DatabaseId) -> bool {
        let defined = self.state.with_engine(|engine| index_count(engine, database));
        let own = self.index_states().into_iter().filter(|state| state.database == database);
        let done =
            own.filter(|state| state.is_paused || state.progress >= 1.0 && state.marks <= CUTOVER_MARKS_MAX);
        done.count() >= defined
    }

    pub(crate) fn index_problems(&self) -> Vec<IndexProblem> {
        let mut states = self.defined_index_states();
        // Of each database, the last index is listed.
        states.sort_by(|one, other| other.progress.total_cmp(&one.progress));
        let of_kind = |kind: Kind, has_it: fn(&IndexState) -> bool| {
            let found: BTreeMap<DatabaseId, &IndexState> =
                states.iter().filter(|state| has_it(state)).map(|state| (state.database, state)).collect();
            found.into_values().take(DATABASES_MAX).map(move |state| problem(kind, state))
        };
        of_kind(Kind::Behind, |state| !state.is_paused && is_behind(state))
            .chain(of_kind(Kind::Paused, |state| state.is_paused))
            .chain(of_kind(Kind::Faulty, |state| state.mismatches > 0 || state.crashes > 0))
            .collect()
    }
}

pub(super) fn index_count(engine: &Engine, database: DatabaseId) -> usize {
    engine.documents(database).indexed().map_or(0, |indexed| indexed.catalog.indexes().len())
}

fn is_behind(state: &IndexState) -> bool {
    state.progress < 1.0 || state.marks.max(state.unlinked) > BACKLOG_MAX
}

fn problem(kind: Kind, state: &IndexState) -> IndexProblem {
    IndexProblem {
        kind: kind.into(),
        database: state.database.0,
        name: printable(&state.name[..state.name.len().min(NAME_BYTES_MAX)]),
        percent_built: (state.progress * 100.0) as u32,
        marks: state.marks as u64,
        unlinked_vectors: state.unlinked as u64,
        mismatches: state.mismatches as u64,
        crashes: state.crashes,
    }
}
