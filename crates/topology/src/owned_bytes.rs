//! Names the databases whose data a log entry or a snapshot has.

use crate::DatabaseId;

/// A run of bytes, which begins where the one before it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnedBytes {
    /// The database of all its data; `None` for headers, and for state that several databases share.
    pub owner: Option<DatabaseId>,
    /// The offset of its end.
    pub end: usize,
}
