//! Restores databases as their backups have them: those of a named backup, or the newest where there is no archive.

use meridian_backup::{
    BackupIndex, PointFinder, RestoreOptions, SavedCluster, SavedDatabase, StoredBackup, by_backup,
    choose_backups, outdated_run_ms, restored_earlier,
};
use meridian_rt::Retry;

use super::steps::{Choice, PRUNED_BACKOFF, PRUNED_RETRIES, RestoreRun, unless_pruned};
use crate::{
    backup::{interruptible, source::Source},
    failure::Failure,
    output,
};

/// The copies that a command takes.
#[derive(Default)]
struct Copies {
    backups: Vec<StoredBackup>,
    /// The databases without a copy, each with its failure.
    missing: Vec<(String, Failure)>,
    options: RestoreOptions,
    /// The endpoints and prices, if no database is named.
    cluster: Option<SavedCluster>,
}

impl RestoreRun<'_> {
    /// Checks all databases, and then writes them.
    pub(super) async fn restore_copies(&mut self) -> Result<(), Failure> {
        let stop = self.stop;
        let mut retry = Retry::times(PRUNED_BACKOFF, PRUNED_RETRIES);
        loop {
            let Copies { mut backups, missing, options, cluster } =
                interruptible(stop, Box::pin(self.choose())).await?;
            let saved = backups.iter().flat_map(|backup| &backup.manifest.databases);
            let names = saved
                .map(|saved| options.name_of(saved))
                .chain(missing.iter().map(|(name, _)| name.as_str()));
            let skipped = self.skip_restored(&options, &names.collect::<Vec<_>>()).await?;
            let id = backups.first().map(|backup| backup.manifest.cluster.clone());
            for backup in &mut backups {
                backup.manifest.databases.retain(|saved| !skipped.contains(options.name_of(saved)));
            }
            backups.retain(|backup| !backup.manifest.databases.is_empty());
            let finder = &self.finder().await?;
            let choice = Choice { backups: &backups, point: None, finder, options: &options };
            if let Some(result) = unless_pruned(self.attempt(choice).await, &mut retry).await {
                for (name, failure) in missing.into_iter() {
                    self.report.failed(&name, failure);
                }
                result?;
                let id = if options.is_whole_cluster { id } else { None };
                return match id {
                    Some(id) => self.restore_settings(&id, cluster.as_ref()).await,
                    None => Ok(()),
                };
            }
        }
    }

    /// The newest copies.
    ///
    /// # Errors
    /// A usage error if they are newer than those of an unfinished run of this command. See [`outdated_run_ms`].
    async fn choose(&self) -> Result<Copies, Failure> {
        let newest = Box::pin(self.choose_until(u64::MAX)).await?;
        if self.arguments.to_file.is_some() {
            return Ok(newest);
        }
        let Copies { backups, options, .. } = &newest;
        let map = self.connect().await?.cluster.admin.map().await?;
        let saved = || backups.iter().flat_map(|backup| &backup.manifest.databases);
        let names: Vec<&str> = saved().map(|saved| options.name_of(saved)).collect();
        let is_own = backups.iter().any(|backup| backup.manifest.cluster == map.cluster.to_string());
        let Some(begun_ms) = outdated_run_ms(&map, options, &names, is_own) else {
            return Ok(newest);
        };
        let mut message = format!(
            "an unfinished run of this command has used an earlier backup. To restore the newest, name it: {}",
            backup_names(backups)
        );
        let done = restored_earlier(&map, options, &names);
        let unfinished = saved().filter(|saved| !done.contains(options.name_of(saved)));
        let selection: String = unfinished.flat_map(|saved| [" --db ", &saved.name]).collect();
        // The earlier backup may have been pruned, which leaves only the newest.
        if let Ok(earlier) = Box::pin(self.choose_until(begun_ms)).await
            && earlier.options.source_ms == begun_ms
            && !selection.is_empty()
        {
            let name = backup_names(&earlier.backups);
            message += &format!(". To finish that run, name its backup and select only: {name}{selection}");
        }
        Err(Failure::usage(message))
    }

    /// Without the name of a backup, it leaves out those with data after this Unix time in milliseconds.
    async fn choose_until(&self, until_ms: u64) -> Result<Copies, Failure> {
        let RestoreRun { arguments, source, .. } = *self;
        let Source { store, backup, .. } = source;
        let mut listed = if backup.is_none() { store.list().await? } else { Vec::new() };
        listed.retain(|listed| {
            listed
                .state
                .manifest()
                .into_iter()
                .flat_map(|one| &one.databases)
                .all(|saved| saved.log_time_ms() <= until_ms)
        });
        let cluster = arguments.cluster.as_deref();
        let copies = if arguments.is_for_everything(source) {
            Box::pin(self.choose_everything(&PointFinder::new(store, listed))).await?
        } else if backup.is_none() {
            Copies {
                backups: BackupIndex::of(store, listed, cluster)?.choose(&arguments.databases)?,
                ..Copies::default()
            }
        } else {
            let backups = choose_backups(store, backup.as_deref(), cluster, &arguments.databases).await?;
            Copies { cluster: backups[0].manifest.saved_cluster.clone(), backups, ..Copies::default() }
        };
        let backups = &copies.backups;
        let saved = backups.iter().flat_map(|backup| &backup.manifest.databases);
        let source_ms = saved.map(SavedDatabase::log_time_ms).max().unwrap_or(0);
        let cluster = backups.first().map_or("", |backup| &backup.manifest.cluster);
        let options = arguments.options(source, cluster, source_ms);
        Ok(Copies { options, ..copies })
    }

    /// The newest copy of every database that the destination knows, and those without one.
    async fn choose_everything(&self, finder: &PointFinder<'_>) -> Result<Copies, Failure> {
        let contents = finder.contents(self.arguments.cluster.as_deref()).await?;
        let mut copies = Vec::new();
        let mut missing = Vec::new();
        for database in contents.databases.into_iter().filter(|database| database.dropped_ms.is_none()) {
            let name = database.name;
            match database.copies {
                Ok(mut good) => copies.push(good.swap_remove(0)),
                Err(_) if !contents.is_whole => {
                    output::note(&format!("{name}: not restored: no backup here has selected it"));
                }
                Err(error) => missing.push((name.clone(), Failure::running(format!("{name}: {error}")))),
            }
        }
        Ok(Copies { backups: by_backup(copies), missing, cluster: contents.saved, ..Copies::default() })
    }
}

fn backup_names(backups: &[StoredBackup]) -> String {
    backups.iter().map(|backup| backup.name.as_str()).collect::<Vec<_>>().join(" or ")
}
