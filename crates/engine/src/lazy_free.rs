//! Collects large removed values, so that they can be freed outside apply.
//!
//! Freeing a collection of a million elements takes as long as a hundred thousand commands. [`crate::Engine::apply`]
//! therefore returns such values intact, and the caller drops them on a thread where that delays no command.

use std::{any::Any, collections::BTreeSet};

use crate::{
    keyspace::{ExpiryEntry, Keyspace, StoredKey},
    local::Local,
    value::Frozen,
};

/// Large values that were removed from the state. Dropping this frees them.
#[derive(Debug, Default)]
pub struct LazyFree {
    records: Vec<StoredKey>,
    /// Values that a snapshot has written, and of which it may have held the last reference.
    frozen: Vec<Frozen>,
    #[expect(clippy::vec_box, reason = "they come in boxes; unpacking would copy them")]
    keyspaces: Vec<Box<Keyspace>>,
    expiries: Vec<BTreeSet<ExpiryEntry>>,
    /// What a checkpoint has made obsolete.
    others: Vec<Box<dyn Any + Send + Sync>>,
}

impl LazyFree {
    /// Whether there is nothing to free.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.frozen.is_empty()
            && self.keyspaces.is_empty()
            && self.expiries.is_empty()
            && self.others.is_empty()
    }

    /// Number of keys whose values are waiting to be freed.
    pub fn values(&self) -> usize {
        self.records.len() + self.keyspaces.iter().map(|keyspace| keyspace.keys()).sum::<usize>()
    }

    /// Adds a record if it is large; a small one is freed immediately.
    pub(crate) fn add(&mut self, record: StoredKey) {
        if record.is_large(LazyFree::local()) {
            self.records.push(record);
        }
    }

    /// Takes the value out of a record that is about to be overwritten, if it is large.
    pub(crate) fn add_value_of(&mut self, record: &mut StoredKey) {
        if record.is_large(LazyFree::local()) {
            self.records.push(record.take_large());
        }
    }

    #[expect(clippy::disallowed_methods, reason = "it decides only which thread frees a value")]
    fn local() -> Local {
        Local::unobservable()
    }

    pub(crate) fn add_frozen(&mut self, value: Frozen) {
        self.frozen.push(value);
    }

    pub(crate) fn add_keyspace(&mut self, keyspace: Box<Keyspace>) {
        self.keyspaces.push(keyspace);
    }

    pub(crate) fn add_expiries(&mut self, expiries: BTreeSet<ExpiryEntry>) {
        if !expiries.is_empty() {
            self.expiries.push(expiries);
        }
    }

    pub(crate) fn add_other(&mut self, other: impl Any + Send + Sync) {
        self.others.push(Box::new(other));
    }

    /// Takes all collected values, and leaves this empty.
    pub(crate) fn take(&mut self) -> LazyFree {
        std::mem::take(self)
    }
}
