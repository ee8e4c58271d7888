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
    plan::{ServerKind, Step, plan},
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
                // Only libraries of functions go to all masters of a server that is no cluster, and they are no keys.
                let Step::Calls(slots) = step else { continue };
                for change in slots.values().flatten().flat_map(|call| &call.changes) {
                    for key in &change.keys {
                        self.report(
                            &DifferingKey::new(change.db, key, &"meridian has written it").to_string(),
                        );
                    }
                    if let ([], [(_, words), ..]) = (&change.keys[..], &change.commands[..]) {
                        let name = words[0].escape_ascii();
                        self.report(&format!("all keys that {name} in database {} affects", change.db));
                    }
                }
            }
        }
        Ok(self.releases)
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
