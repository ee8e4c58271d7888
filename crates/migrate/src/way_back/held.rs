//! Names the writes that a way back holds back, before a rollback lets them replace those of the source's clients.
//!
//! The earlier values of their keys are unknown, so any of these keys may have a client's write.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
};

use parking_lot::Mutex;

use super::{
    Progress, WayBack, WayBackError,
    plan::{Change, ServerKind, Step, plan},
};
use crate::{DifferingKey, MigrateEvent, MigrateReporter, spool::Cursor};

/// The held writes that one rollback has met.
pub(crate) struct HeldWrites {
    /// The operator accepts that they replace other writes.
    releases: bool,
    reporter: MigrateReporter,
    hasher: RandomState,
    /// The hashes of the lines that were reported.
    named: Mutex<HashSet<u64>>,
}

impl HeldWrites {
    pub(crate) fn new(releases: bool, reporter: MigrateReporter) -> HeldWrites {
        HeldWrites { releases, reporter, hasher: RandomState::new(), named: Mutex::default() }
    }

    /// Reports each key of the writes that wait at `progress` once. Returns whether they may go on.
    pub(super) async fn name(&self, way: &WayBack, progress: &Progress) -> Result<bool, WayBackError> {
        let mut cursor = Cursor::at(progress.state.confirmed.max(progress.released));
        while cursor.offset() < progress.state.end {
            let after = cursor.offset();
            let (start, commands) = way.read_spool(&mut cursor).await?;
            for (step, _) in plan(start, commands, after, ServerKind::default())? {
                match step {
                    Step::Calls(slots) => {
                        slots
                            .values()
                            .flatten()
                            .flat_map(|call| &call.changes)
                            .for_each(|one| self.name_keys(one));
                    }
                    // The plan is that for a single server, which gets all other commands in calls.
                    Step::Everywhere(_) => self.report("the libraries of functions"),
                }
            }
        }
        Ok(self.releases)
    }

    fn name_keys(&self, change: &Change) {
        for key in &change.keys {
            self.report(&DifferingKey::new(change.db, key, &"meridian has written it").to_string());
        }
        if let ([], [(_, words), ..]) = (&change.keys[..], &change.commands[..]) {
            self.report(&format!(
                "all keys that {} in database {} affects",
                words[0].escape_ascii(),
                change.db
            ));
        }
    }

    fn report(&self, subject: &str) {
        if self.named.lock().insert(self.hasher.hash_one(subject)) {
            let verb = if self.releases { "replaces" } else { "would replace" };
            (self.reporter)(MigrateEvent::Note(format!(
                "{verb} any write of a client at the source: {subject}"
            )));
        }
    }
}
