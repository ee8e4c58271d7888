//! The snapshots that are being taken: one of the whole shard, and any number of copies of single databases.

use std::{collections::BTreeMap, sync::Arc};

use super::Walk;
use crate::keyspace::{KeyLocation, Keyspace, Table};

/// The number of the snapshot of the whole shard.
pub(crate) const WHOLE: u64 = 0;

/// The snapshots and exports in progress.
///
/// Each of them has a number.
#[derive(Debug, Default)]
pub(crate) struct Walks {
    in_flight: BTreeMap<u64, Walk>,
}

impl Walks {
    /// Whether nobody has to be told of anything.
    pub(crate) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Begins the snapshot of the whole shard; one that was under way is abandoned.
    pub(crate) fn begin_whole(&mut self, walk: Walk) {
        self.in_flight.insert(WHOLE, walk);
    }

    /// Begins a copy under a number that no other has. False if one does.
    pub(crate) fn begin(&mut self, number: u64, walk: Walk) -> bool {
        let is_new = number != WHOLE && !self.in_flight.contains_key(&number);
        if is_new {
            self.in_flight.insert(number, walk);
        }
        is_new
    }

    /// The one of that number, if it is under way.
    pub(crate) fn get(&mut self, number: u64) -> Option<&mut Walk> {
        self.in_flight.get_mut(&number)
    }

    /// Ends one, whether or not all of it was read.
    pub(crate) fn end(&mut self, number: u64) -> Option<Walk> {
        self.in_flight.remove(&number)
    }

    /// Must be called before the keys of a place change, with the table they are in.
    pub(crate) fn before_write(
        &mut self,
        database: u32,
        db_index: u8,
        place: KeyLocation,
        table: Option<&Table>,
    ) {
        for walk in self.in_flight.values_mut() {
            walk.before_write(database, db_index, place, table);
        }
    }

    /// Takes over a numbered database that is being flushed; gives it back if nobody needs anything of it.
    pub(crate) fn detach(
        &mut self,
        database: u32,
        db_index: u8,
        keyspace: Box<Keyspace>,
    ) -> Option<Box<Keyspace>> {
        let mut needed = Vec::new();
        for walk in self.in_flight.values_mut() {
            needed.extend(walk.needs(database, db_index).map(|from| (walk, from)));
        }
        if needed.is_empty() {
            return Some(keyspace);
        }
        let keyspace = Arc::from(keyspace);
        for (walk, from) in needed {
            walk.take_over(from, Arc::clone(&keyspace));
        }
        None
    }

    /// The contents of two numbered databases have been exchanged.
    pub(crate) fn swapped(&mut self, database: u32, one: u8, other: u8) {
        for walk in self.in_flight.values_mut() {
            walk.swapped(database, one, other);
        }
    }
}
