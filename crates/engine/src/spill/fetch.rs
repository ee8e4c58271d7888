//! Reads the rows that commands are about to need without the engine, so that nobody waits for the disk under its lock.

use meridian_command::{EngineCommand, wire::Records};
use meridian_topology::DatabaseId;

use super::{Loan, ReadAhead, View, unless_unreadable};
use crate::{
    family::generic::scan,
    keyspace::{Database, KeyLocation, Store},
    local::Local,
};

/// Fewer rows are not worth a thread.
const PART_ROWS_MIN: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted {
    space: u64,
    place: KeyLocation,
    database: u32,
    db_index: u8,
}

/// The locations that are to be read from one view. See [`Engine::plan_fetch`](crate::Engine::plan_fetch).
#[derive(Debug)]
pub struct Fetch {
    view: View,
    wanted: Vec<Wanted>,
    ahead: ReadAhead,
}

/// The result of a [`Fetch`], for [`Engine::lend`](crate::Engine::lend).
#[derive(Debug)]
pub struct FetchedRows {
    view: View,
    loans: Vec<(Wanted, Loan)>,
    has_skipped: bool,
}

impl Fetch {
    /// `None` if no key is needed that may be cold. `reclaimed` has the time and the number of expired keys that are needed too.
    pub(crate) fn plan<'c>(
        store: &Store,
        batches: impl Iterator<Item = (DatabaseId, &'c [u8])>,
        reclaimed: Option<(u64, usize)>,
    ) -> Option<Fetch> {
        let view = store.view()?;
        let mut wanted = Vec::new();
        let mut ahead = ReadAhead::default();
        let mut want = |database: &Database, db_index: u8, place: KeyLocation| {
            let space =
                database.keyspace(db_index).and_then(|keys| keys.space_to_fetch(Local::of(store), place));
            wanted.extend(space.map(|space| Wanted { space, place, database: database.id(), db_index }));
        };
        for (DatabaseId(id), commands) in batches {
            let Some(database) = store.databases.get(&id) else { continue };
            for call in Records::new(commands).map_while(Result::ok) {
                let mut want = |key: &[u8]| want(database, call.head.db_index, store.shared.placing.of(key));
                // Most commands have one key, which needs no list.
                if call.head.command.spec().single_key() == Some(1) {
                    call.args().get(0).inspect(|key| want(key));
                    continue;
                }
                for key in call.keys() {
                    want(key);
                }
                if call.head.command == EngineCommand::Scan
                    && let Some(keyspace) = database.keyspace(call.head.db_index)
                    && let Some((from, count)) = scan::extent(call.args())
                {
                    ahead.add_names(Local::of(store), keyspace, from, count);
                }
            }
        }
        if let Some((now_ms, count)) = reclaimed {
            let indexes = store.shared.expiries.iter().filter(|index| index.may_be_due(now_ms));
            for due in indexes.flat_map(|index| index.due(now_ms)).take(count) {
                store
                    .databases
                    .get(&due.database)
                    .inspect(|database| want(database, due.db_index, due.place));
            }
        }
        wanted.sort_unstable();
        wanted.dedup();
        (!wanted.is_empty() || !ahead.is_empty()).then(|| Fetch { view: view.clone(), wanted, ahead })
    }

    /// Like [`Fetch::plan`], for keys of the numbered database 0.
    pub(crate) fn of_keys(store: &Store, DatabaseId(database): DatabaseId, keys: &[&[u8]]) -> Option<Fetch> {
        let view = store.view()?;
        let keyspace = store.databases.get(&database)?.keyspace(0)?;
        let wanted = keys.iter().map(|key| store.shared.placing.of(key)).filter_map(|place| {
            Some(Wanted {
                space: keyspace.space_to_fetch(Local::of(store), place)?,
                place,
                database,
                db_index: 0,
            })
        });
        let wanted: Vec<Wanted> = wanted.collect();
        (!wanted.is_empty()).then(|| Fetch { view: view.clone(), wanted, ahead: ReadAhead::default() })
    }

    /// Like [`Fetch::plan`], for the rows ahead of a cursor alone.
    pub(crate) fn ahead(store: &Store, ahead: ReadAhead) -> Option<Fetch> {
        let view = store.view().filter(|_| !ahead.is_empty())?;
        Some(Fetch { view: view.clone(), wanted: Vec::new(), ahead })
    }

    /// Divides it into at most `count` parts, which can wait for the disk at the same time.
    pub fn split(mut self, count: usize) -> Vec<Fetch> {
        let size = self.wanted.len().div_ceil(count.max(1)).max(PART_ROWS_MIN);
        let mut parts = Vec::new();
        while self.wanted.len() > size {
            let wanted = self.wanted.split_off(self.wanted.len() - size);
            parts.push(Fetch { view: self.view.clone(), wanted, ahead: ReadAhead::default() });
        }
        parts.push(self);
        parts
    }

    /// Reads the rows, and waits for the disk. It skips the values of more than `value_bytes_max`, and ends after `bytes_max` of
    /// keys. After a failed read, the engine answers nothing any more.
    pub fn run(self, value_bytes_max: usize, bytes_max: usize) -> FetchedRows {
        let Fetch { view, wanted, ahead } = self;
        unless_unreadable(|| ahead.run(&view));
        let mut loans = Vec::new();
        let mut bytes = 0;
        let mut has_skipped = false;
        for wanted in wanted {
            let load = || view.load_within(wanted.space, wanted.place, value_bytes_max);
            let Some(loan) = unless_unreadable(load) else { break };
            let Some(loan) = loan else {
                has_skipped = true;
                continue;
            };
            bytes += loan.bytes;
            loans.push((wanted, loan));
            if bytes >= bytes_max {
                break;
            }
        }
        FetchedRows { view, loans, has_skipped }
    }
}

impl FetchedRows {
    /// How many of the rows exist.
    pub fn found(&self) -> usize {
        self.loans.iter().filter(|(_, loan)| !loan.records.is_empty()).count()
    }

    /// Whether a value was too large to be read.
    pub fn has_skipped(&self) -> bool {
        self.has_skipped
    }

    pub(crate) fn lend(self, store: &Store) {
        for (Wanted { space, place, database, db_index }, loan) in self.loans {
            if let Some(keyspace) =
                store.databases.get(&database).and_then(|database| database.keyspace(db_index))
            {
                keyspace.lend(&self.view, space, place, loan);
            }
        }
    }
}
