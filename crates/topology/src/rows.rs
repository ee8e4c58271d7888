//! Defines the interface between the engine, which encodes the keys of a spilled replica as rows, and the tree that stores them.

use std::{fmt::Debug, io};

use crate::Slot;

/// The key of a row. A tree orders its rows by these fields, except that it may order the slots in any fixed way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowKey {
    /// One life of a numbered database on one replica. 0 is the tree's own.
    pub space: u64,
    /// What the row holds.
    pub kind: u8,
    /// An expiry time in Unix milliseconds, or 0.
    pub time_ms: u64,
    /// `None` comes before all slots.
    pub slot: Option<Slot>,
    /// The keyed hash of a key's name.
    pub hash: u32,
    /// The keyed digest of a piece of a large value, or 0.
    pub digest: u128,
}

/// Where a range of rows ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowRange {
    /// After the rows with the first key's space, kind, time and slot.
    Slot,
    /// After the rows with its space and kind.
    Kind,
    /// At the end of the tree.
    Tree,
}

impl RowRange {
    /// Whether the range that begins at `first` has room for `key`.
    pub fn includes(self, first: &RowKey, key: &RowKey) -> bool {
        let is_of_kind = (key.space, key.kind) == (first.space, first.kind);
        match self {
            RowRange::Slot => is_of_kind && (key.time_ms, key.slot) == (first.time_ms, first.slot),
            RowRange::Kind => is_of_kind,
            RowRange::Tree => true,
        }
    }
}

/// A row's key and its new value; `None` deletes the row.
pub type RowChange = (RowKey, Option<Vec<u8>>);

/// Rows in the order of their tree. Nothing after an error is valid.
pub type RowIter = Box<dyn Iterator<Item = io::Result<(RowKey, Vec<u8>)>>>;

/// A *view*: the rows of a tree as one commit has left them. Later commits do not change it, and it waits for none.
pub trait Rows: Debug + Send + Sync {
    /// The value of a row.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the tree is damaged; or if the disk fails.
    fn get(&self, key: &RowKey) -> io::Result<Option<Vec<u8>>>;

    /// The rows from `first` on.
    fn range(&self, first: &RowKey, range: RowRange) -> RowIter;

    /// Tells the tree's owner that a row could not be read or decoded, so that it stops the replica.
    fn report(&self, error: &io::Error);
}
