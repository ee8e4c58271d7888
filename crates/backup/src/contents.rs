//! Lists everything that a destination has of one cluster, from its backups and its archive, so that a restore misses nothing.

use std::collections::BTreeSet;

use crate::{
    BackupError, BackupIndex, PointFinder, SavedCluster, SavedUser, StoredBackup,
    choose::ClusterCopies,
    point::{
        catalog::Catalog,
        roster::{Roster, SCAN_SLACK_MS, Sighting},
    },
};

/// The last known state of a cluster.
#[derive(Debug)]
pub struct ClusterContents {
    /// The cluster's id.
    pub cluster: String,
    /// Its endpoints and prices, unless all its backups are from before format 6.
    pub saved: Option<SavedCluster>,
    /// The time of its newest data, in Unix milliseconds.
    pub newest_ms: u64,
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

impl KnownDatabase {
    /// Whether the archive shows that a restore has created it.
    pub fn is_from_restore(&self) -> bool {
        self.sighting
            .as_ref()
            .and_then(|(_, one)| one.creation.as_ref())
            .is_some_and(|creation| creation.is_closed)
    }
}

/// The archive has writes of a database that its copy lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaterWrites {
    /// The name of the database.
    pub database: String,
    /// The time of the last one, in Unix milliseconds.
    pub until_ms: u64,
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
            sighting.iter().for_each(|(id, _)| drop(sighted.remove(id)));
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
        let copies = databases.iter().flat_map(|database| database.copies.iter().flatten());
        let copied_ms = copies.map(|copy| copy.manifest.databases[0].log_time_ms());
        let archived_ms = catalog.objects.iter().map(|object| object.name.end_ms());
        let newest_ms = copied_ms.chain(archived_ms).max().unwrap_or(0);
        Ok(ClusterContents { cluster, saved, newest_ms, is_whole, databases })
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

    /// The users of a database, if the archive has later ones than this copy. It has them also for a database whose changes it
    /// leaves out.
    ///
    /// # Errors
    /// As [`PointFinder::creation_of`].
    #[meridian_rt::boxed(?Send)]
    pub async fn users_after(
        &self,
        database: &KnownDatabase,
        copy: &StoredBackup,
    ) -> Result<Option<Vec<SavedUser>>, BackupError> {
        let copied_ms = copy.manifest.databases[0].log_time_ms();
        let is_later =
            |(_, one): &&(u32, Sighting)| one.description.is_some_and(|at| at.name.end_ms() > copied_ms);
        let Some((id, sighting)) = database.sighting.as_ref().filter(is_later) else { return Ok(None) };
        let catalog = self.catalog(&database.cluster).await?;
        Ok(sighting.described(self.store, &catalog, *id).await?.map(|described| described.users))
    }

    /// The databases of these backups that the archive has later writes of. A store that fails is only a note, because the
    /// backups may be readable all the same.
    #[meridian_rt::boxed(?Send)]
    pub async fn later_writes(&self, backups: &[StoredBackup]) -> Vec<LaterWrites> {
        let mut later = Vec::new();
        for backup in backups {
            let found =
                async { self.later_than(&*self.catalog(&backup.manifest.cluster).await?, backup).await };
            match found.await {
                Ok(found) => later.extend(found),
                Err(error) => {
                    self.store.reporter.note(&format!("warning: the archive may have later writes: {error}"))
                }
            }
        }
        later
    }

    async fn later_than(
        &self,
        catalog: &Catalog,
        backup: &StoredBackup,
    ) -> Result<Vec<LaterWrites>, BackupError> {
        let copies = || backup.manifest.databases.iter().filter_map(|saved| Some((saved.id?, saved)));
        let since_ms = copies().map(|(_, saved)| saved.log_time_ms()).min().unwrap_or(u64::MAX);
        let written_ms = |roster: &Roster, id: u32| roster.databases.get(&id).map_or(0, |one| one.written_ms);
        let is_enough =
            |roster: &Roster, next_ms: u64| copies().all(|(id, _)| written_ms(roster, id) > next_ms);
        let roster = Roster::scan(self.store, catalog, since_ms..=u64::MAX, is_enough).await?;
        let later = copies().filter_map(|(id, saved)| {
            let successors = roster.named(&saved.name).map(|(_, one)| one.written_ms);
            let until_ms = successors.fold(written_ms(&roster, id), u64::max);
            (until_ms > saved.log_time_ms()).then(|| LaterWrites { database: saved.name.clone(), until_ms })
        });
        Ok(later.collect())
    }
}
