//! Lists everything that a destination has of one cluster, from its backups and its archive, so that a restore misses nothing.

use std::collections::BTreeSet;

use crate::{
    BackupError, BackupIndex, PointFinder, SavedCluster, StoredBackup,
    choose::ClusterCopies,
    point::roster::{Roster, SCAN_SLACK_MS, Sighting},
};

/// The last known state of a cluster.
#[derive(Debug)]
pub struct ClusterContents {
    /// The cluster's id.
    pub cluster: String,
    /// Its endpoints and prices, if one of its backups has them.
    pub saved: Option<SavedCluster>,
    /// Whether any backup was meant to have all databases. Otherwise those without a copy were left out on purpose.
    pub is_whole: bool,
    /// Its databases, `default` first. Of two with one name, the earlier was dropped.
    pub databases: Vec<KnownDatabase>,
}

/// A database that the backups or the archive know.
#[derive(Debug)]
pub struct KnownDatabase {
    /// Its name.
    pub name: String,
    /// Its good copies, the newest first. There is at least one, and its manifest has only this database.
    pub copies: Result<Vec<StoredBackup>, BackupError>,
    /// When it was dropped, in Unix milliseconds, if the archive has that.
    pub dropped_ms: Option<u64>,
    cluster: String,
    sighting: Option<(u32, Sighting)>,
}

impl PointFinder<'_> {
    /// The contents of the only cluster, or of the one whose id begins with `cluster`.
    ///
    /// # Errors
    /// [`BackupError::Invalid`] if several clusters qualify; if there is no backup, a newer one is unreadable, or the store
    /// fails.
    #[meridian_rt::boxed(?Send)]
    pub async fn contents(&self, cluster: Option<&str>) -> Result<ClusterContents, BackupError> {
        let ClusterCopies { cluster, saved, complete_ms, is_whole, databases: listed } =
            BackupIndex::of(self.store, self.listed().to_vec(), cluster)?.cluster()?;
        let catalog = self.catalog(&cluster).await?;
        let since_ms = complete_ms.saturating_sub(SCAN_SLACK_MS);
        let Roster { databases: mut sighted, damage } =
            Roster::scan(self.store, &catalog, since_ms..=u64::MAX, |_, _| false).await?;
        // Ids only grow, so a database with a lower one that the backups do not list was dropped before them.
        let last_id = listed.iter().filter_map(|(_, id, _)| *id).max().unwrap_or(0);
        let known = |name, copies, sighting: Option<(u32, Sighting)>| KnownDatabase {
            name,
            copies,
            dropped_ms: sighting.as_ref().and_then(|(_, one)| one.dropped_ms()),
            cluster: cluster.clone(),
            sighting,
        };
        let mut databases = Vec::new();
        for (name, id, copies) in listed {
            let is_own = |(_, one): &(u32, Sighting)| one.name.as_ref().is_none_or(|other| *other == name);
            let sighting = id.and_then(|id| Some((id, sighted.get(&id)?.clone()))).filter(is_own);
            for (id, _) in sighting.iter() {
                drop(sighted.remove(id));
            }
            databases.push(known(name, copies, sighting));
        }
        for (id, sighting) in sighted.into_iter().filter(|(id, _)| *id > last_id) {
            let reason = match (&sighting.name, sighting.dropped_ms()) {
                (Some(_), _) => "it is newer than the last backup",
                (None, None) => "it is newer than the last backup, and the archive lacks its first segment",
                (None, Some(_)) => continue,
            };
            let name = sighting.label(self.store, &catalog, id).await?;
            let no_copy = self.store.error_at("", reason.to_owned());
            databases.push(known(name, Err(no_copy), Some((id, sighting))));
        }
        if let Some((_, reason)) = damage.filter(|(end_ms, _)| *end_ms >= complete_ms) {
            let hidden =
                self.store.error_at("", format!("a damaged segment may have had a new database: {reason}"));
            databases.push(known("(unknown)".to_owned(), Err(hidden), None));
        }
        // The drop of a database whose name was taken again may not have been uploaded.
        let mut later = BTreeSet::new();
        for database in databases.iter_mut().rev() {
            if !later.insert(database.name.clone()) {
                database.dropped_ms.get_or_insert(complete_ms);
            }
        }
        Ok(ClusterContents { cluster, saved, is_whole, databases })
    }

    /// The creation of a database as an empty copy, if the archive has it.
    ///
    /// # Errors
    /// If the store fails, or the master key is missing.
    #[meridian_rt::boxed(?Send)]
    pub async fn creation_of(&self, database: &KnownDatabase) -> Result<Option<StoredBackup>, BackupError> {
        let Some((id, sighting)) = &database.sighting else { return Ok(None) };
        let catalog = self.catalog(&database.cluster).await?;
        Ok(sighting.creation_base(self.store, &catalog, *id).await?.map(|base| base.backup))
    }
}
