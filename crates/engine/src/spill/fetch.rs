//! Reads the rows that commands are about to need without the engine, so that nobody waits for the disk under its lock.

use meridian_command::wire::Records;
use meridian_topology::DatabaseId;

use super::{Loan, View, unless_unreadable};
use crate::{
    keyspace::{KeyLocation, Store},
    local::Local,
};

/// A fetch ends after this many bytes of keys. The others are read when they are needed.
const FETCHED_BYTES_MAX: usize = 16 << 20;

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
}

/// The result of a [`Fetch`], for [`Engine::lend`](crate::Engine::lend).
#[derive(Debug)]
pub struct FetchedRows {
    view: View,
    loans: Vec<(Wanted, Loan)>,
}

impl Fetch {
    /// `None` if the commands declare no key that may be cold.
    pub(crate) fn plan<'c>(
        store: &Store,
        batches: impl Iterator<Item = (DatabaseId, &'c [u8])>,
    ) -> Option<Fetch> {
        let view = store.view()?;
        let mut wanted = Vec::new();
        for (DatabaseId(id), commands) in batches {
            let Some(database) = store.databases.get(&id) else { continue };
            for call in Records::new(commands).map_while(Result::ok) {
                let db_index = call.head.db_index;
                let Some(keyspace) = database.keyspace(db_index) else { continue };
                wanted.extend(call.keys().into_iter().filter_map(|key| {
                    let place = store.shared.placing.of(key);
                    Some(Wanted {
                        space: keyspace.space_to_fetch(Local::of(store), place)?,
                        place,
                        database: id,
                        db_index,
                    })
                }));
            }
        }
        wanted.sort_unstable();
        wanted.dedup();
        (!wanted.is_empty()).then(|| Fetch { view: view.clone(), wanted })
    }

    /// Reads the rows, and waits for the disk. After a failed read, the engine answers nothing any more.
    pub fn run(self) -> FetchedRows {
        let Fetch { view, wanted } = self;
        let mut loans = Vec::new();
        let mut bytes = 0;
        for wanted in wanted {
            let Some(loan) = unless_unreadable(|| view.load(wanted.space, wanted.place)) else { break };
            bytes += loan.bytes;
            loans.push((wanted, loan));
            if bytes >= FETCHED_BYTES_MAX {
                break;
            }
        }
        FetchedRows { view, loans }
    }
}

impl FetchedRows {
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
