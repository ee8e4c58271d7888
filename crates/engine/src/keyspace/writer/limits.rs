//! Tells a command whether memory is full, and applies the leader's orders about memory and work.

use meridian_command::ReplyError;
use meridian_topology::{DatabaseId, Feature};

use super::Writer;
use crate::keyspace::Fill;

impl Writer<'_> {
    /// Whether memory is full, so that commands that need more must be rejected.
    pub(crate) fn is_full(&self) -> bool {
        self.shared.full || self.database.fill >= Fill::Full
    }

    /// Makes an `OOM` error say which limit is reached.
    pub(crate) fn naming_limit(&self, error: ReplyError) -> ReplyError {
        if self.names_quota() { error.of_quota() } else { error }
    }

    /// Like [`Writer::naming_limit`], and counts the refusal for that limit.
    #[cold]
    pub(crate) fn refuse_for_memory(&self, error: ReplyError) -> ReplyError {
        let refusals = &self.database.counts.refusals;
        let counter = if self.database.fill >= Fill::Full { &refusals.quota } else { &refusals.maxmemory };
        counter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.naming_limit(error)
    }

    /// Whether the database has reached its own limit, in a format whose errors say so.
    pub(super) fn names_quota(&self) -> bool {
        self.database.fill >= Fill::Full && self.shared.format.has(Feature::QuotaErrors)
    }

    /// Whether the database has reached its own memory limit. Scripts count against that limit.
    pub(crate) fn is_over_quota(&self) -> bool {
        self.database.fill >= Fill::Full && self.shared.format.has(Feature::ScriptQuota)
    }

    /// Whether the database holds at least twice its own memory limit.
    pub(crate) fn is_far_over_quota(&self) -> bool {
        self.database.fill == Fill::FarOver
    }

    /// Marks memory as full for the rest of the entry: the node's memory if this is the default database, otherwise
    /// the database's own limit.
    pub(crate) fn note_full(&mut self, fill: Fill) {
        if self.database.id == DatabaseId::DEFAULT.0 {
            self.shared.full = true;
        } else {
            self.database.fill = fill;
            self.shared.full_databases.push(self.database.id);
        }
    }

    /// Sets the database's own limit of work, from the next section on. With 0, the shard's settings apply.
    pub(crate) fn set_max_work(&mut self, units: u64) {
        self.database.max_work = units;
    }

    /// Defers the database's expensive commands for the rest of the entry.
    pub(crate) fn throttle(&mut self) {
        self.shared.throttle.note_long_read(self.database.id);
    }

    /// Defers the database's scripts and expensive commands for the rest of the entry.
    pub(crate) fn begin_rest(&mut self) {
        self.shared.throttle.note_rest(self.database.id);
    }
}
