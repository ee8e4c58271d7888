//! Finds out from the indexes of its segments which databases an archive knows.

use std::{collections::BTreeMap, ops::RangeInclusive};

use meridian_topology::Creation;

use super::{
    base::Base,
    catalog::{Catalog, Summary},
    creation::Created,
};
use crate::{ArchiveChange, BackupError, BackupStore, DescribedDatabase, ListedObject};

/// A scan reaches this far beyond the times that it is about: a segment may end a minute after its records.
pub(crate) const SCAN_SLACK_MS: u64 = 120_000;

/// The facts about one database. Times are Unix milliseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sighting {
    /// `None` if no scanned segment describes it.
    pub(crate) name: Option<String>,
    pub(crate) uid: u64,
    pub(crate) creation: Option<Creation>,
    /// The last segment that describes it.
    pub(crate) description: Option<ListedObject>,
    /// The last segment that has changes of it.
    written: Option<ListedObject>,
    dropped_ms: Option<u64>,
}

/// The databases in some segments.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    /// By id.
    pub(crate) databases: BTreeMap<u32, Sighting>,
    /// The end of the newest segment that could not be read, and the reason.
    pub(crate) damage: Option<(u64, String)>,
}

impl Roster {
    /// Reads the segments that end within `times_ms`, the newest first. It stops as soon as `is_enough` holds for the roster
    /// and the time of the next segment. A damaged segment is reported as a note.
    ///
    /// # Errors
    /// If the store fails.
    pub(crate) async fn scan(
        store: &BackupStore,
        catalog: &Catalog,
        times_ms: RangeInclusive<u64>,
        is_enough: impl Fn(&Roster, u64) -> bool,
    ) -> Result<Roster, BackupError> {
        let mut segments = catalog.segments_since(*times_ms.start());
        segments.retain(|segment| segment.name.resolved_ms <= *times_ms.end());
        segments.reverse();
        let mut roster = Roster::default();
        for (at, segment) in segments.iter().enumerate() {
            if is_enough(&roster, segment.name.resolved_ms) {
                break;
            }
            match catalog.examine(store, segment, &segments[at..]).await? {
                Ok(summary) => roster.add(*segment, &summary),
                Err(reason) => {
                    store.reporter.note(&format!("warning: databases or writes may be missing: {reason}"));
                    roster.damage.get_or_insert((segment.name.end_ms(), reason.to_string()));
                }
            }
        }
        Ok(roster)
    }

    /// Adds a segment that is no later than those before it.
    fn add(&mut self, segment: ListedObject, summary: &Summary) {
        for (id, (name, uid)) in &summary.described {
            let known = self.databases.entry(*id).or_default();
            if known.description.is_none() {
                (known.name, known.uid, known.description) = (name.clone(), *uid, Some(segment));
            }
            // After a rollback of the disks, an earlier database may have had the id.
            if known.creation.is_none() && known.uid == *uid {
                known.creation = summary.creations.get(id).cloned();
            }
        }
        for id in &summary.changed {
            self.databases.entry(*id).or_default().written.get_or_insert(segment);
        }
        if let Some(id) = summary.newest_database {
            self.databases.entry(id).or_default();
        }
        for (id, events) in &summary.events {
            if let Some(drop) = events.iter().find(|event| event.change == ArchiveChange::Dropped) {
                self.databases.entry(*id).or_default().dropped_ms.get_or_insert(drop.time_ms);
            }
        }
    }

    /// The databases that have had this name, in the order of their ids.
    pub(crate) fn named<'r>(&'r self, name: &'r str) -> impl DoubleEndedIterator<Item = (u32, &'r Sighting)> {
        self.databases
            .iter()
            .filter(move |(_, one)| one.name.as_deref() == Some(name))
            .map(|(id, one)| (*id, one))
    }
}

impl Sighting {
    /// When it was dropped, if it was.
    pub(crate) fn dropped_ms(&self) -> Option<u64> {
        // A drop before the last description is that of an earlier database with its id.
        let described_ms = self.description.map_or(0, |segment| segment.name.resolved_ms);
        self.dropped_ms.filter(|dropped_ms| dropped_ms.saturating_add(SCAN_SLACK_MS) >= described_ms)
    }

    /// Its name, also if the segment that describes it is lost. Without any, a text with its id.
    ///
    /// # Errors
    /// If the store fails.
    pub(crate) async fn label(
        &self,
        store: &BackupStore,
        catalog: &Catalog,
        id: u32,
    ) -> Result<String, BackupError> {
        let mut name = self.name.clone();
        if let Some(segment) = self.written.as_ref()
            && name.is_none()
        {
            let index = store.segment_index(&catalog.cluster, segment).await?;
            name = index.database(id).and_then(|blocks| blocks.name.clone());
        }
        Ok(name.unwrap_or_else(|| format!("(database {id})")))
    }

    /// Its last settings and users.
    ///
    /// # Errors
    /// If the segment cannot be read, or its key is missing.
    pub(crate) async fn described(
        &self,
        store: &BackupStore,
        catalog: &Catalog,
        id: u32,
    ) -> Result<Option<DescribedDatabase>, BackupError> {
        match &self.description {
            Some(segment) => store.description_in(&catalog.cluster, segment, id).await,
            None => Ok(None),
        }
    }

    /// Its creation as a base, with its last settings and users. `None` if the archive does not start from there.
    ///
    /// # Errors
    /// As [`Sighting::described`].
    pub(crate) async fn creation_base(
        &self,
        store: &BackupStore,
        catalog: &Catalog,
        id: u32,
    ) -> Result<Option<Base>, BackupError> {
        let Some((name, creation)) = self.name.as_deref().zip(self.creation.as_ref()) else {
            return Ok(None);
        };
        let base = Created { id, uid: self.uid, name, creation }.base(store, catalog).await?;
        Ok(base.zip(self.described(store, catalog, id).await?).map(|(mut base, described)| {
            let saved = &mut base.backup.manifest.databases[0];
            (saved.settings, saved.users) = (described.settings, described.users);
            base
        }))
    }
}
