//! Chooses the copies that a restore takes if no backup is named.
//!
//! It never guesses between clusters that share a destination, or between databases that have had one name: it lists them
//! and refuses. The copies of one database are ordered by the time in its logs, because the time in a backup's name is that
//! of one machine's clock.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    BackupError, BackupState, BackupStore, ListedBackup, Manifest, SavedCluster, SavedDatabase, StoredBackup,
    divergence::CheckHistory, name::BackupName, select_databases,
};

/// The backups at a destination, as of one listing.
#[derive(Debug)]
pub struct BackupIndex<'s> {
    store: &'s BackupStore,
    /// Ordered by name. Those of other clusters than the chosen one are left out.
    listed: Vec<ListedBackup>,
}

/// The databases of a cluster, as far as its backups know them.
#[derive(Debug)]
pub(crate) struct ClusterCopies {
    pub(crate) cluster: String,
    /// Its endpoints and prices, if one of its backups has them.
    pub(crate) saved: Option<SavedCluster>,
    /// A Unix time in milliseconds that precedes the creation of every database without a copy.
    pub(crate) complete_ms: u64,
    /// Whether any backup was meant to have all databases.
    pub(crate) is_whole: bool,
    /// The name of each database, with its id if that is known, and its copies.
    pub(crate) databases: Vec<(String, Option<u32>, GoodCopies)>,
}

/// The good copies of a database, the newest first. There is at least one, and its manifest has only this database.
pub(crate) type GoodCopies = Result<Vec<StoredBackup>, BackupError>;

/// One database of one backup.
#[derive(Clone, Copy)]
struct DatabaseCopy<'i> {
    /// The position of its backup in the listing.
    place: usize,
    backup: &'i str,
    manifest: &'i Manifest,
    saved: &'i SavedDatabase,
}

impl DatabaseCopy<'_> {
    /// Earlier versions have saved no id or no uid, which then tell nothing apart.
    fn has_database_of(&self, other: &DatabaseCopy<'_>) -> bool {
        let uids = [self.saved.uid, other.saved.uid];
        self.manifest.cluster == other.manifest.cluster
            && self.saved.id.zip(other.saved.id).is_none_or(|(one, other)| one == other)
            && (uids[0] == uids[1] || uids.contains(&0))
    }

    fn log_time_ms(&self) -> u64 {
        self.saved.log_time_ms()
    }

    fn describe(&self) -> String {
        let id = self.saved.id.map(|id| format!(", database {id}")).unwrap_or_default();
        format!("{} (cluster {}{id}, {} keys)", self.backup, self.manifest.cluster, self.saved.keys)
    }

    fn stored(&self) -> StoredBackup {
        let databases = vec![self.saved.clone()];
        let of = self.manifest;
        // A clone of the whole manifest for each of its databases would take quadratic memory.
        let manifest = Manifest {
            databases,
            missing: Vec::new(),
            saved_cluster: None,
            meridian: of.meridian.clone(),
            cluster: of.cluster.clone(),
            begun: of.begun.clone(),
            ended: of.ended.clone(),
            ..*of
        };
        StoredBackup { name: self.backup.to_owned(), manifest }
    }
}

/// Whether a text has the form of a backup's name.
pub fn is_backup_name(text: &str) -> bool {
    BackupName::parse(text).is_some() || crate::name::creation_time_ms(text).is_some()
}

/// Why a copy is restored only by the name of its backup.
fn flaw(manifest: &Manifest, saved: &SavedDatabase) -> Option<&'static str> {
    let is_untested = manifest.scheduled_ms.is_some() && saved.test_ms.is_none();
    saved.flaw().or(is_untested.then_some("the copy has not passed its restore test"))
}

/// The backups to restore `databases` from. Each manifest has only the databases that are taken from it.
///
/// A named `backup` gives all its databases if `databases` is empty. Without one, each database comes from its newest good
/// copy. `cluster` is the start of a cluster's id.
///
/// # Errors
/// [`BackupError::Invalid`] if no database or several qualify; if a database has no good copy, or the store fails.
#[meridian_rt::boxed(?Send)]
pub async fn choose_backups(
    store: &BackupStore,
    backup: Option<&str>,
    cluster: Option<&str>,
    databases: &[String],
) -> Result<Vec<StoredBackup>, BackupError> {
    if backup.is_none() {
        return BackupIndex::read(store, cluster).await?.choose(databases);
    }
    let found = store.find(backup).await?;
    found.check_has(databases)?;
    let StoredBackup { name, mut manifest } = found;
    manifest.databases = select_databases(manifest.databases, databases, |saved| &saved.name)?;
    // A name must work also when other backups cannot be read.
    let listed = store.list().await.unwrap_or_else(|error| {
        store
            .reporter
            .note(&format!("warning: later backups are not checked for diverged replicas: {error}"));
        Vec::new()
    });
    let related = listed
        .iter()
        .filter_map(|listed| listed.state.manifest())
        .filter(|other| other.cluster == manifest.cluster);
    let checks = CheckHistory::of(related.flat_map(|other| &other.databases));
    for saved in &manifest.databases {
        if let Some(flaw) = flaw(&manifest, saved) {
            store.reporter.note(&format!("warning: {}: {flaw}", saved.name));
        } else if let Some(warning) = checks.warning(saved, None) {
            store.reporter.note(&format!("warning: {warning}"));
        }
    }
    Ok(vec![StoredBackup { name, manifest }])
}

impl<'s> BackupIndex<'s> {
    /// Lists the backups of all clusters, or of those whose id begins with `cluster`.
    ///
    /// # Errors
    /// If there is no finished backup, or the store fails.
    #[meridian_rt::boxed(?Send)]
    pub async fn read(
        store: &'s BackupStore,
        cluster: Option<&'s str>,
    ) -> Result<BackupIndex<'s>, BackupError> {
        BackupIndex::of(store, store.list().await?, cluster)
    }

    /// As [`BackupIndex::read`], from a listing.
    ///
    /// # Errors
    /// If there is no finished backup.
    pub fn of(
        store: &'s BackupStore,
        listed: Vec<ListedBackup>,
        cluster: Option<&str>,
    ) -> Result<BackupIndex<'s>, BackupError> {
        let unfinished =
            listed.iter().rev().take_while(|listed| matches!(listed.state, BackupState::Incomplete));
        for ListedBackup { name, .. } in unfinished {
            store.reporter.note(&format!(
                "the backup {name} is skipped: it has no manifest, so it was interrupted or is being written"
            ));
        }
        let mut index = BackupIndex { store, listed };
        if index.manifests().next().is_none() {
            index.check_readable_from(0)?;
            return Err(store.error_at("", "there is no complete backup".to_owned()));
        }
        if let Some(start) = cluster {
            if !index.manifests().any(|(_, manifest)| manifest.cluster.starts_with(start)) {
                let others = index.describe_clusters();
                return Err(BackupError::Invalid(format!(
                    "there is no backup of a cluster {start}, only of {others}"
                )));
            }
            let is_chosen = |manifest: &Manifest| manifest.cluster.starts_with(start);
            index.listed.retain(|listed| listed.state.manifest().is_none_or(is_chosen));
        }
        Ok(index)
    }

    fn manifests(&self) -> impl DoubleEndedIterator<Item = (usize, &Manifest)> {
        self.listed.iter().enumerate().filter_map(|(place, listed)| Some((place, listed.state.manifest()?)))
    }

    fn describe_clusters(&self) -> String {
        let newest: BTreeMap<&str, _> = self
            .manifests()
            .map(|(place, manifest)| (manifest.cluster.as_str(), (place, manifest)))
            .collect();
        let lines = newest.into_iter().map(|(cluster, (place, manifest))| {
            format!("{cluster} (last backup {}, {} keys)", self.listed[place].name, manifest.keys())
        });
        lines.collect::<Vec<_>>().join("; ")
    }

    /// An older copy is never taken in place of one that may be in an unreadable backup.
    fn check_readable_from(&self, place: usize) -> Result<(), BackupError> {
        for ListedBackup { name, state } in self.listed[place..].iter().rev() {
            if let BackupState::Unreadable(reason) = state {
                return Err(BackupError::NewestUnreadable(Box::new(
                    self.store.error_at(name, reason.clone()),
                )));
            }
        }
        Ok(())
    }

    /// The newest backup of the only cluster that lists all its databases. The epochs of their maps order them, where they
    /// have one.
    fn last_census(&self) -> Result<Option<(usize, &Manifest)>, BackupError> {
        let last = self.manifests().next_back().expect("an index has a finished backup");
        if self.manifests().any(|(_, manifest)| manifest.cluster != last.1.cluster) {
            return Err(BackupError::Invalid(format!(
                "several clusters have backups here. Choose one with --cluster: {}",
                self.describe_clusters()
            )));
        }
        let epoch = |manifest: &Manifest| manifest.saved_cluster.as_ref().map(|saved| saved.epoch);
        let lists_all =
            self.manifests().filter(|(_, one)| epoch(one).is_some() || one.scheduled_ms.is_some());
        let newest = lists_all.max_by_key(|(_, one)| epoch(one));
        self.check_readable_from(newest.unwrap_or(last).0).map(|()| newest)
    }

    /// The copies of each database that has had a name, the oldest first.
    fn databases_named(&self, name: &str) -> Vec<Vec<DatabaseCopy<'_>>> {
        let mut databases: Vec<Vec<DatabaseCopy<'_>>> = Vec::new();
        for (place, manifest) in self.manifests() {
            let Some(saved) = manifest.databases.iter().find(|saved| saved.name == name) else { continue };
            let copy = DatabaseCopy { place, backup: &self.listed[place].name, manifest, saved };
            match databases.iter_mut().rfind(|copies| copies.iter().all(|other| other.has_database_of(&copy)))
            {
                Some(copies) => copies.push(copy),
                None => databases.push(vec![copy]),
            }
        }
        for copies in databases.iter_mut().filter(|copies| copies.iter().all(|copy| copy.log_time_ms() > 0)) {
            copies.sort_by_key(DatabaseCopy::log_time_ms);
        }
        databases
    }

    /// The good copies of the only database that has had this name, the newest first. There is at least one.
    ///
    /// # Errors
    /// [`BackupError::Invalid`] if no database or several have had the name; if none of its copies is good.
    pub fn copies_of(&self, name: &str) -> Result<Vec<StoredBackup>, BackupError> {
        match &self.databases_named(name)[..] {
            [] => Err(self.absent(name)),
            [copies] => self.good(copies),
            several => Err(BackupError::Invalid(format!(
                "several clusters or databases have had the name \"{name}\" here. Choose a cluster with --cluster, or a \
                 database by adding the name of its backup: {}",
                describe_newest(several)
            ))),
        }
    }

    fn absent(&self, name: &str) -> BackupError {
        let lacks =
            |(_, manifest): &(usize, &Manifest)| manifest.missing.iter().any(|missing| missing == name);
        if let Some((place, _)) = self.manifests().rfind(lacks) {
            return BackupError::Partial {
                backup: self.listed[place].name.clone(),
                databases: vec![name.to_owned()],
            };
        }
        BackupError::Invalid(format!("there is no database \"{name}\", only {}", self.names().join(", ")))
    }

    /// The names of all databases that have a copy.
    fn names(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for saved in self.manifests().flat_map(|(_, manifest)| &manifest.databases) {
            if !names.contains(&saved.name.as_str()) {
                names.push(saved.name.as_str());
            }
        }
        names
    }

    /// The good ones among the copies of one database, the newest first. Warns of newer ones that are not.
    fn good(&self, copies: &[DatabaseCopy<'_>]) -> Result<Vec<StoredBackup>, BackupError> {
        let flaw_of = |copy: &DatabaseCopy<'_>| flaw(copy.manifest, copy.saved);
        let mut good = copies.iter().rev().filter(|copy| flaw_of(copy).is_none()).peekable();
        let last = copies.last().expect("a database is known by its copies");
        let name = &last.saved.name;
        let Some(newest) = good.peek().copied() else {
            let reason = flaw_of(last).unwrap_or_default();
            let reason = format!(
                "{name} has no good copy: {reason}. To restore it anyway, add the name of this backup"
            );
            return Err(self.store.error_at(last.backup, reason));
        };
        self.check_readable_from(newest.place)?;
        let lacks = |(place, manifest): &(usize, &Manifest)| {
            *place > newest.place
                && manifest.cluster == newest.manifest.cluster
                && manifest.missing.contains(name)
                && !manifest.extra
        };
        let skipped = flaw_of(last).map(|reason| (last.backup, reason)).or_else(|| {
            self.manifests()
                .rfind(lacks)
                .map(|(place, _)| (self.listed[place].name.as_str(), "it has no copy"))
        });
        if let Some((backup, reason)) = skipped {
            self.store
                .reporter
                .note(&format!("warning: the newer backup {backup} is skipped for {name}: {reason}"));
        }
        if let Some(warning) =
            CheckHistory::of(copies.iter().map(|copy| copy.saved)).warning(newest.saved, None)
        {
            self.store.reporter.note(&format!("warning: {warning}"));
        }
        Ok(good.map(DatabaseCopy::stored).collect())
    }

    /// The good copies of the database that had this name when the backup at `place` was made.
    fn copies_as_of(
        &self,
        place: usize,
        manifest: &Manifest,
        name: &str,
    ) -> Result<Vec<StoredBackup>, BackupError> {
        let mut databases = self.databases_named(name);
        let id = manifest.saved_cluster.as_ref().and_then(|saved| saved.databases.get(name).copied());
        let in_backup = databases.iter().position(|copies| copies.iter().any(|copy| copy.place == place));
        let has_id =
            |copies: &Vec<DatabaseCopy<'_>>| copies.iter().any(|copy| id.is_some() && copy.saved.id == id);
        let by_id =
            databases.iter().position(has_id).filter(|at| databases.iter().rposition(has_id) == Some(*at));
        let Some(at) = in_backup.or(by_id) else {
            if id.is_some() && !databases.is_empty() && !databases.iter().any(has_id) {
                let others = describe_newest(&databases);
                let reason =
                    format!("{name} has no copy. An earlier database of its name is in the backup {others}");
                return Err(self.store.error_at("", reason));
            }
            return self.copies_of(name);
        };
        let copies = databases.remove(at);
        if !databases.is_empty() {
            self.store.reporter.note(&format!(
                "warning: {name} is the database that had this name last. To restore another one, name its backup: {}",
                describe_newest(&databases)
            ));
        }
        self.good(&copies)
    }

    /// The backups with the newest good copies of these databases.
    ///
    /// # Errors
    /// As [`BackupIndex::copies_of`].
    pub fn choose(&self, names: &[String]) -> Result<Vec<StoredBackup>, BackupError> {
        let distinct = names.iter().enumerate().filter(|(at, name)| !names[..*at].contains(name));
        let copies = distinct.map(|(_, name)| Ok(self.copies_of(name)?.swap_remove(0)));
        copies.collect::<Result<Vec<_>, BackupError>>().map(by_backup)
    }

    /// All databases that the only cluster may have had last: those of its last census, and those in later manual backups
    /// that do not say whether they have all.
    ///
    /// # Errors
    /// [`BackupError::Invalid`] if several clusters have backups; if a newer backup is unreadable.
    pub(crate) fn cluster(&self) -> Result<ClusterCopies, BackupError> {
        let census = self.last_census()?;
        let is_later = |(place, one): &(usize, &Manifest)| {
            one.saved_cluster.is_none() && census.is_none_or(|(census_place, _)| *place > census_place)
        };
        let mut seen = BTreeSet::new();
        let mut databases = Vec::new();
        for (place, manifest) in self.manifests().rev().filter(is_later).chain(census) {
            let listed = manifest.saved_cluster.iter().flat_map(|saved| &saved.databases);
            let copied = manifest.databases.iter().map(|saved| (&saved.name, saved.id));
            let others = listed
                .map(|(name, id)| (name, Some(*id)))
                .chain(manifest.missing.iter().map(|name| (name, None)));
            for (name, id) in copied.chain(others).filter(|(name, _)| seen.insert(name.as_str())) {
                databases.push((name.clone(), id, self.copies_as_of(place, manifest, name)));
            }
        }
        databases.sort_by_key(|(name, ..)| name != DEFAULT_NAME);
        let earlier: Vec<&str> = self.names().into_iter().filter(|name| !seen.contains(name)).collect();
        if !earlier.is_empty() {
            self.store.reporter.note(&format!(
                "these databases were dropped before the last backup, and are restored only with --db: {}",
                earlier.join(" ")
            ));
        }
        let manifests = || self.manifests().map(|(_, manifest)| manifest);
        Ok(ClusterCopies {
            cluster: manifests().next().map(|manifest| manifest.cluster.clone()).unwrap_or_default(),
            saved: census.and_then(|(_, manifest)| manifest.saved_cluster.clone()),
            complete_ms: manifests().filter_map(complete_ms).max().unwrap_or(0),
            is_whole: manifests().any(|one| one.scheduled_ms.is_some() || complete_ms(one).is_some()),
            databases,
        })
    }
}

/// Joins the copies that come from one backup.
pub fn by_backup(copies: Vec<StoredBackup>) -> Vec<StoredBackup> {
    let mut joined: Vec<StoredBackup> = Vec::new();
    for copy in copies {
        match joined.iter_mut().find(|backup| backup.name == copy.name) {
            Some(backup) => backup.manifest.databases.extend(copy.manifest.databases),
            None => joined.push(copy),
        }
    }
    joined
}

/// If a backup has good copies of all databases: the earliest of its times, each of which may be of a clock that was ahead.
fn complete_ms(manifest: &Manifest) -> Option<u64> {
    let count = manifest.saved_cluster.as_ref().map(|saved| saved.databases.len());
    let has_all = manifest.missing.is_empty()
        && count.map_or(manifest.scheduled_ms.is_some(), |count| count <= manifest.databases.len())
        && manifest.databases.iter().all(|saved| flaw(manifest, saved).is_none());
    let begun_ms = manifest.scheduled_ms.or_else(|| crate::parse_time(&manifest.begun).ok());
    let copied_ms = manifest.databases.iter().map(SavedDatabase::log_time_ms).max();
    if has_all { begun_ms.into_iter().chain(copied_ms).min() } else { None }
}

/// The database that brings the cluster-wide settings. It must be restored while the cluster has no other.
const DEFAULT_NAME: &str = "default";

fn describe_newest(databases: &[Vec<DatabaseCopy<'_>>]) -> String {
    let newest = databases.iter().filter_map(|copies| {
        copies.iter().rfind(|copy| flaw(copy.manifest, copy.saved).is_none()).or(copies.last())
    });
    newest.map(DatabaseCopy::describe).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests;
