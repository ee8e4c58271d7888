//! What is large and no part of the state any more.
//!
//! Freeing a collection of a million elements takes as long as a hundred thousand commands. So what is taken out of the
//! state leaves [`crate::Engine::apply`] as a whole, and who applies entries drops it where nobody waits for it.

use std::collections::BTreeSet;

use crate::{
    keyspace::{ExpiryEntry, Keyspace, Record},
    local::Local,
    value::Frozen,
};

/// Large values that were removed from the state.
///
/// Dropping it frees it.
#[derive(Debug, Default)]
pub struct LazyFree {
    records: Vec<Record>,
    /// A snapshot has written them, and may have been their last holder.
    frozen: Vec<Frozen>,
    #[expect(clippy::vec_box, reason = "they come in boxes; unpacking would copy them")]
    keyspaces: Vec<Box<Keyspace>>,
    expiries: Vec<BTreeSet<ExpiryEntry>>,
}

impl LazyFree {
    /// Whether there is nothing to free.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.frozen.is_empty()
            && self.keyspaces.is_empty()
            && self.expiries.is_empty()
    }

    /// Values in it, as many as keys had them.
    pub fn values(&self) -> usize {
        self.records.len() + self.keyspaces.iter().map(|keyspace| keyspace.keys()).sum::<usize>()
    }

    /// Takes a record: one that is small is freed at once.
    pub(crate) fn add(&mut self, record: Record) {
        if record.is_large(LazyFree::local()) {
            self.records.push(record);
        }
    }

    /// Takes the value out of a record that is about to be overwritten, if it is large.
    pub(crate) fn add_value_of(&mut self, record: &mut Record) {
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
        self.expiries.push(expiries);
    }

    /// Takes all of it out.
    pub(crate) fn take(&mut self) -> LazyFree {
        std::mem::take(self)
    }
}
