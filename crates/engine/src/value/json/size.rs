//! The size of a JSON value, both on this replica and by its contents.

use derive_more::{Add, AddAssign, Sub, Sum};

/// The bytes with which an element of an array counts in the contents.
pub(super) const ELEMENT_BYTES: usize = 32;
/// The same for a member of an object, besides its name.
pub(super) const MEMBER_BYTES: usize = 56;

/// Bytes on the heap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Add, AddAssign, Sub, Sum)]
pub(super) struct HeapSize {
    /// With spare capacity, which differs between replicas.
    pub(super) allocated: usize,
    /// An estimate that depends only on the contents.
    pub(super) content: usize,
}

impl HeapSize {
    /// Bytes that have no spare capacity.
    pub(super) fn exact(bytes: usize) -> HeapSize {
        HeapSize { allocated: bytes, content: bytes }
    }
}
