//! The member index of a large sorted set: an open-addressing table whose cells are ordered by keyed hash, like the
//! keyspace's tables. A scan cursor is therefore a hash, and stays valid across any change to the table.

use super::chunks::Chunks;
use crate::search::first_from;

/// A member's hash and id. A hash of 0 marks a vacant cell.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IndexCell {
    pub(super) hash: u32,
    pub(super) id: u32,
}

/// The hash table that finds the members of a large sorted set.
///
/// Invariants: the home (preferred) position is monotone in the hash, there is no vacant cell between an entry's home
/// and its actual position, and the last cell is always vacant.
#[derive(Clone, Debug)]
pub(super) struct MemberIndex {
    cells: Chunks<IndexCell, 1024>,
    homes: usize,
    len: usize,
}

const HOMES_MIN: usize = 16;

impl Default for MemberIndex {
    fn default() -> MemberIndex {
        MemberIndex { cells: Chunks::of(&[IndexCell::default(); HOMES_MIN + 1]), homes: HOMES_MIN, len: 0 }
    }
}

impl MemberIndex {
    pub(super) fn heap_size(&self) -> usize {
        self.cells.heap_size()
    }

    fn home(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.homes as u64) >> 32) as usize
    }

    /// Finds the position of the member whose id satisfies `is_it`, or its insertion point.
    pub(super) fn locate(&self, hash: u32, is_it: impl Fn(u32) -> bool) -> Result<usize, usize> {
        // All hashes after a vacant cell also have their home after it, so the search can stop there.
        let is_reached = |cell: &IndexCell| cell.hash >= hash || cell.hash == 0;
        let mut at = first_from(self.home(hash), |at| self.cells.get(at).is_none_or(is_reached));
        while self.cells[at].hash == hash {
            if is_it(self.cells[at].id) {
                return Ok(at);
            }
            at += 1;
        }
        Err(at)
    }

    /// The id of the member at a position.
    pub(super) fn at(&self, position: usize) -> u32 {
        self.cells[position].id
    }

    /// Changes the id of the member at a position.
    pub(super) fn renumber(&mut self, position: usize, id: u32) {
        self.cells[position].id = id;
    }

    /// Inserts a member at the insertion point that [`MemberIndex::locate`] returned.
    pub(super) fn insert(&mut self, position: usize, cell: IndexCell) {
        let mut vacant = position;
        let mut carried = std::mem::replace(&mut self.cells[position], cell);
        while carried.hash != 0 {
            vacant += 1;
            std::mem::swap(&mut carried, &mut self.cells[vacant]);
        }
        self.len += 1;
        if vacant + 1 == self.cells.len() {
            self.cells.push(IndexCell::default());
        }
        if self.len > self.homes / 4 * 3 {
            self.rebuild(self.homes * 2);
        }
    }

    /// Removes the member at a position.
    pub(super) fn remove(&mut self, position: usize) {
        let mut at = position + 1;
        while self.cells[at].hash != 0 && self.home(self.cells[at].hash) < at {
            self.cells[at - 1] = self.cells[at];
            at += 1;
        }
        self.cells[at - 1] = IndexCell::default();
        self.len -= 1;
        if self.homes > HOMES_MIN && self.len < self.homes / 8 {
            self.rebuild(self.homes / 2);
        }
    }

    fn rebuild(&mut self, homes: usize) {
        self.homes = homes;
        let mut cells = vec![IndexCell::default(); homes + 1];
        let mut next = 0;
        for cell in self.cells.iter_from(0).filter(|cell| cell.hash != 0) {
            let at = self.home(cell.hash).max(next);
            next = at + 1;
            if next >= cells.len() {
                cells.resize(next + 1, IndexCell::default());
            }
            cells[at] = *cell;
        }
        self.cells = Chunks::of(&cells);
    }

    /// The members whose hash is at least `hash`, in the order of hashes.
    pub(super) fn iter_from(&self, hash: u32) -> impl Iterator<Item = IndexCell> {
        self.cells.iter_from(self.home(hash)).copied().filter(move |cell| cell.hash != 0 && cell.hash >= hash)
    }
}
