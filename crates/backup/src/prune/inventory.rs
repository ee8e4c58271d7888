//! Lists a cluster's scheduled backups with their damage, and places the archive's window.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_cipher::WrappedKey;
use meridian_topology::{BackupSchedule, ClusterMap, DatabaseId};

use super::{
    ledger::Ledger,
    retention::{Candidate, Identity},
};
use crate::{
    BackupError, BackupState, BackupStore, ListedBackup, Manifest, SavedDatabase, keys::KEYS_FOLDER,
    name::BackupName, point::base::Base,
};

/// A job moves the window by at most its interval, a quarter of that, and this. The excess lets the window catch up.
const STEP_SLACK_MS: u64 = 60_000;

/// The scheduled backups of one cluster, as of one listing.
pub(crate) struct Inventory<'i> {
    pub(super) map: &'i ClusterMap,
    pub(super) schedule: &'i BackupSchedule,
    /// In the order of their jobs. A copy whose data key is missing counts as damaged.
    pub(crate) listed: Vec<ListedBackup>,
    /// The names of the backups whose states come from an earlier listing. Their manifests lack users and settings.
    recalled: BTreeSet<String>,
    /// The names of the intact data keys. Empty unless a backup is encrypted.
    keys: BTreeSet<String>,
    pub(super) ledger: Ledger,
    /// The end of the window, in Unix milliseconds.
    pub(super) end_ms: u64,
}

/// `None` for a job that the map does not know. A cluster whose disks were rolled back uses numbers again, and the backups
/// from before must not pass for newer than its own.
fn job_of(name: &str, map: &ClusterMap) -> Option<u64> {
    BackupName::parse(name)?.job_of(map.cluster).filter(|job| *job <= map.backups.last_job)
}

/// Whether a copy was good when its job ended.
fn was_good(saved: &SavedDatabase) -> bool {
    saved.test_ms.is_some() && saved.flaw().is_none()
}

async fn list_keys(store: &BackupStore, listed: &[ListedBackup]) -> Result<BTreeSet<String>, BackupError> {
    let manifests = listed.iter().filter_map(|one| one.state.manifest());
    if manifests.flat_map(|manifest| &manifest.databases).all(|saved| saved.encryption.is_none()) {
        return Ok(BTreeSet::new());
    }
    let objects = store.list_folder(&[KEYS_FOLDER]).await?.objects;
    let whole = objects.iter().filter(|object| object.size == WrappedKey::BYTES as u64);
    Ok(whole.filter_map(|object| Some(object.location.filename()?.to_owned())).collect())
}

/// The cluster's own backups in the order of their jobs, with the damage that missing data keys cause.
fn judge(mut listed: Vec<ListedBackup>, map: &ClusterMap, keys: &BTreeSet<String>) -> Vec<ListedBackup> {
    listed.retain(|one| {
        one.state.manifest().is_none_or(|manifest| manifest.cluster == map.cluster.to_string())
    });
    listed.sort_by_cached_key(|one| (job_of(&one.name, map), one.name.clone()));
    let lacks_key = |saved: &SavedDatabase| {
        let key = &saved.encryption.as_ref()?.key;
        (!keys.contains(key)).then(|| format!("the data key {KEYS_FOLDER}/{key} is missing or truncated"))
    };
    listed.into_iter().map(|one| ListedBackup { state: one.state.with_damage(lacks_key), ..one }).collect()
}

impl<'i> Inventory<'i> {
    /// Reads all backups.
    ///
    /// # Errors
    /// As [`Inventory::take`].
    pub(super) async fn list(store: &BackupStore, map: &'i ClusterMap) -> Result<Inventory<'i>, BackupError> {
        Inventory::take(store, map, Duration::ZERO, BTreeMap::new()).await
    }

    /// Reads the backups that are not `known` to be complete. `took` is the duration of the job that has made the newest
    /// backup, if the caller is that job.
    ///
    /// # Errors
    /// If the cluster has no schedule, the destination lacks its marker, or the store fails.
    pub(super) async fn take(
        store: &BackupStore,
        map: &'i ClusterMap,
        took: Duration,
        mut known: BTreeMap<String, Manifest>,
    ) -> Result<Inventory<'i>, BackupError> {
        let no_schedule =
            || BackupError::Invalid("no backups are scheduled, so there is nothing to prune".to_owned());
        let schedule = map.backups.schedule.as_ref().ok_or_else(no_schedule)?;
        store.check_marker().await?;
        let names = store.names().await?.into_iter().filter(|name| job_of(name, map).is_some());
        let (recalled, unknown): (BTreeSet<String>, BTreeSet<String>) =
            names.partition(|name| known.contains_key(name));
        known.retain(|name, _| recalled.contains(name));
        let mut listed = store.states(unknown.into_iter().collect()).await;
        listed.extend(
            known
                .into_iter()
                .map(|(name, manifest)| ListedBackup { name, state: BackupState::Complete(manifest) }),
        );
        let keys = list_keys(store, &listed).await?;
        let listed = judge(listed, map, &keys);
        let ledger = Ledger::read(store, map.cluster).await?;
        let mut times =
            listed.iter().rev().filter_map(|one| Some((&one.name, one.state.manifest()?.scheduled_ms?)));
        let interval_ms = schedule.every_ms.max(took.as_millis() as u64);
        let step_ms = interval_ms + interval_ms / 4 + STEP_SLACK_MS;
        // The cluster time jumps too: after an outage, or if most nodes start with a wrong clock.
        let end_ms = times.next().map_or(0, |(newest, newest_ms)| {
            let limit_ms = match &ledger {
                Some(ledger) if ledger.backup == *newest => ledger.end_ms,
                Some(ledger) => ledger.end_ms.saturating_add(step_ms),
                None => times.next().map_or(u64::MAX, |(_, previous_ms)| previous_ms.saturating_add(step_ms)),
            };
            newest_ms.min(limit_ms)
        });
        Ok(Inventory { map, schedule, listed, recalled, keys, ledger: ledger.unwrap_or_default(), end_ms })
    }

    /// Reads those of the recalled backups whose names are selected. Returns whether there were any.
    pub(super) async fn read_again(
        &mut self,
        store: &BackupStore,
        is_selected: impl Fn(&str) -> bool,
    ) -> bool {
        let names: Vec<String> = self.recalled.iter().filter(|name| is_selected(name)).cloned().collect();
        if names.is_empty() {
            return false;
        }
        self.recalled.retain(|name| !is_selected(name));
        let mut listed = std::mem::take(&mut self.listed);
        listed.retain(|one| !names.contains(&one.name));
        listed.extend(store.states(names).await);
        self.listed = judge(listed, self.map, &self.keys);
        true
    }

    /// The start of the window, in Unix milliseconds.
    pub(super) fn start_ms(&self) -> u64 {
        self.end_ms.saturating_sub(self.length_ms())
    }

    /// The start of the newest backup's job, in Unix milliseconds; 0 without one.
    pub(super) fn newest_ms(&self) -> u64 {
        self.newest().and_then(|(_, manifest)| manifest.scheduled_ms).unwrap_or(0)
    }

    /// The length of the window. An archive that was switched off expires like a dropped database.
    pub(super) fn length_ms(&self) -> u64 {
        self.schedule.archive_ms.unwrap_or(self.schedule.keep.finest_span_ms())
    }

    /// The newest backup that has a manifest.
    pub(super) fn newest(&self) -> Option<(&str, &Manifest)> {
        self.listed.iter().rev().find_map(|one| Some((one.name.as_str(), one.state.manifest()?)))
    }

    /// The names of the backups whose manifests cannot be read.
    pub(super) fn unreadable(&self) -> Vec<String> {
        let unreadable = self.listed.iter().filter(|one| matches!(one.state, BackupState::Unreadable(_)));
        unreadable.map(|one| one.name.clone()).collect()
    }

    /// All copies, in the order of their jobs.
    fn copies(&self) -> impl DoubleEndedIterator<Item = (&ListedBackup, &Manifest, &SavedDatabase)> {
        let readable = self.listed.iter().filter_map(|one| Some((one, one.state.manifest()?)));
        readable
            .flat_map(|(one, manifest)| manifest.databases.iter().map(move |saved| (one, manifest, saved)))
    }

    /// The databases that are not dropped. Of several with one id, that is the one that was copied last.
    pub(super) fn existing(&self) -> BTreeSet<Identity> {
        let uids: BTreeMap<u32, u64> =
            self.copies().filter_map(|(.., saved)| Some((saved.id?, saved.uid))).collect();
        self.map.backups.databases.keys().map(|id| (id.0, uids.get(&id.0).copied().unwrap_or(0))).collect()
    }

    /// Those of the existing databases whose changes are archived.
    pub(super) fn archived(&self) -> BTreeSet<Identity> {
        let mut archived = self.existing();
        archived.retain(|(id, _)| self.map.backups.databases[&DatabaseId(*id)].is_archived);
        archived
    }

    /// The damaged copies that would otherwise be bases.
    pub(super) fn damaged_bases(&self) -> impl Iterator<Item = Base> {
        let damaged =
            self.copies().filter(|(one, _, saved)| was_good(saved) && one.state.damage_of(saved).is_some());
        damaged.filter_map(|(one, manifest, saved)| Base::new(&one.name, manifest, saved))
    }

    /// The databases whose newest copy is of a diverged shard. Nobody knows since when, so nothing of them is pruned.
    pub(super) fn diverged(&self) -> BTreeSet<u32> {
        let mut seen = BTreeSet::new();
        let copies = self.copies().rev().filter_map(|(.., saved)| Some((saved.id?, saved.diverged)));
        let diverged = copies.filter(|(id, is_diverged)| seen.insert(*id) && *is_diverged).map(|(id, _)| id);
        diverged.filter(|id| self.map.backups.databases.contains_key(&DatabaseId(*id))).collect()
    }

    /// The names of the backups with a good copy of one of these databases.
    pub(super) fn backups_of(&self, databases: &BTreeSet<u32>) -> BTreeSet<String> {
        let is_wanted =
            |saved: &SavedDatabase| was_good(saved) && saved.id.is_some_and(|id| databases.contains(&id));
        self.copies().filter(|(.., saved)| is_wanted(saved)).map(|(one, ..)| one.name.clone()).collect()
    }

    /// The databases whose last good backup no longer has an intact copy of them, each with the reason.
    pub(super) fn losses(&self) -> BTreeMap<DatabaseId, String> {
        let mut by_backup: BTreeMap<&str, BTreeSet<DatabaseId>> = BTreeMap::new();
        for (id, record) in self.map.backups.databases.iter() {
            if let Some(tested) = &record.tested {
                by_backup.entry(&tested.name).or_default().insert(*id);
            }
        }
        let mut losses = BTreeMap::new();
        for (name, ids) in by_backup {
            let listed = self.listed.iter().find(|one| one.name == name);
            let loss = |how: &str| format!("its last good backup {name} {how}");
            match listed.map_or(&BackupState::Incomplete, |one| &one.state) {
                BackupState::Complete(_) => {}
                BackupState::Incomplete => losses.extend(ids.into_iter().map(|id| (id, loss("is gone")))),
                BackupState::Unreadable(reason) => {
                    losses.extend(ids.into_iter().map(|id| (id, loss(&format!("cannot be read: {reason}")))));
                }
                state @ BackupState::Damaged(manifest, _) => {
                    losses.extend(manifest.databases.iter().filter_map(|saved| {
                        let id = saved.id.map(DatabaseId).filter(|id| ids.contains(id))?;
                        Some((id, loss(&format!("is damaged: {}", state.damage_of(saved)?))))
                    }));
                }
            }
        }
        losses
    }

    /// The backups that retention judges; the others are left alone. Unless `sees_damage`, damaged copies count as good.
    pub(super) fn candidates(&self, sees_damage: bool) -> Vec<Candidate> {
        let candidate = |ListedBackup { name, state }: &ListedBackup| {
            let (name, job) = (name.clone(), job_of(name, self.map)?);
            if matches!(state, BackupState::Incomplete) {
                return Some(Candidate { name, job, ..Candidate::default() });
            }
            let manifest = state.manifest()?;
            let is_good = |saved| was_good(saved) && !(sees_damage && state.damage_of(saved).is_some());
            let copies =
                manifest.databases.iter().map(|saved| Some(((saved.id?, saved.uid), is_good(saved))));
            let copies = copies.collect::<Option<_>>()?;
            Some(Candidate { name, job, time_ms: manifest.scheduled_ms?, is_complete: true, copies })
        };
        self.listed.iter().filter_map(candidate).collect()
    }
}
