//! Restores databases as their backups have them, and reports what only the archive has.

use std::collections::BTreeSet;

use meridian_backup::{
    BackupIndex, LaterWrites, PointFinder, RestoreOptions, SavedDatabase, StoredBackup, by_backup,
    choose_backups, format_time, outdated_run_ms, restored_earlier,
};
use meridian_rt::Retry;

use super::{
    RestoreArguments,
    steps::{Choice, PRUNED_BACKOFF, PRUNED_RETRIES, RestoreRun, unless_pruned},
};
use crate::{
    backup::{interruptible, source::Source},
    failure::Failure,
    output,
};

/// The copies that a command takes.
struct Copies<'r> {
    backups: Vec<StoredBackup>,
    /// The databases without a copy, each with its failure.
    missing: Vec<(String, Failure)>,
    options: RestoreOptions,
    finder: PointFinder<'r>,
}

impl<'r> RestoreRun<'r> {
    /// Checks all databases, and then writes them.
    pub(super) async fn restore_copies(&mut self) -> Result<(), Failure> {
        let stop = self.stop;
        let mut retry = Retry::times(PRUNED_BACKOFF, PRUNED_RETRIES);
        loop {
            let Copies { mut backups, missing, options, finder } =
                interruptible(stop, Box::pin(self.choose())).await?;
            let saved = backups.iter().flat_map(|backup| &backup.manifest.databases);
            let names = saved
                .map(|saved| options.name_of(saved))
                .chain(missing.iter().map(|(name, _)| name.as_str()));
            let skipped = self.skip_restored(&options, &names.collect::<Vec<_>>(), false).await?;
            for backup in &mut backups {
                backup.manifest.databases.retain(|saved| !skipped.contains(options.name_of(saved)));
            }
            backups.retain(|backup| !backup.manifest.databases.is_empty());
            let later = interruptible(stop, async { Ok(finder.later_writes(&backups).await) }).await?;
            self.note_later_writes(&later);
            let is_outdated = !later.is_empty();
            let choice =
                Choice { backups: &backups, point: None, users: None, options: &options, is_outdated };
            if let Some(result) = unless_pruned(self.attempt(choice).await, &mut retry).await {
                missing.into_iter().for_each(|(name, failure)| self.report.failed(&name, failure));
                return result;
            }
        }
    }

    /// The newest copies.
    ///
    /// # Errors
    /// A usage error if they are newer than those of an unfinished run of this command. See [`outdated_run_ms`].
    async fn choose(&self) -> Result<Copies<'r>, Failure> {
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
        let done = restored_earlier(&map, options, &names, false);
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
    async fn choose_until(&self, until_ms: u64) -> Result<Copies<'r>, Failure> {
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
        let finder = PointFinder::new(store, listed);
        let cluster = arguments.cluster.as_deref();
        let (backups, missing) = if arguments.is_for_everything(source) {
            Box::pin(self.choose_everything(&finder)).await?
        } else if backup.is_none() {
            (
                BackupIndex::of(store, finder.listed().to_vec(), cluster)?.choose(&arguments.databases)?,
                Vec::new(),
            )
        } else {
            (choose_backups(store, backup.as_deref(), cluster, &arguments.databases).await?, Vec::new())
        };
        let saved = backups.iter().flat_map(|backup| &backup.manifest.databases);
        let source_ms = saved.map(SavedDatabase::log_time_ms).max().unwrap_or(0);
        let cluster = backups.first().map_or("", |backup| &backup.manifest.cluster);
        let options = arguments.options(source, cluster, source_ms);
        Ok(Copies { backups, missing, options, finder })
    }

    /// The newest copy of every database that the destination knows, and those without one.
    async fn choose_everything(
        &self,
        finder: &PointFinder<'_>,
    ) -> Result<(Vec<StoredBackup>, Vec<(String, Failure)>), Failure> {
        let contents = finder.contents(self.arguments.cluster.as_deref()).await?;
        // A successor that a restore has created may be the work of this very command.
        let existing =
            contents.databases.iter().filter(|one| one.dropped_ms.is_none() && !one.is_from_restore());
        let taken: BTreeSet<String> = existing.map(|database| database.name.clone()).collect();
        let mut copies: Vec<StoredBackup> = Vec::new();
        let mut missing = Vec::new();
        for database in contents.databases {
            let name = database.name;
            match (database.copies, database.dropped_ms.map(format_time)) {
                (Ok(mut good), None) => copies.push(good.swap_remove(0)),
                (Ok(_), Some(_)) if taken.contains(&name) => {
                    output::note(&format!(
                        "{name}: the backup has an earlier database of this name, which only --db restores"
                    ));
                }
                (Ok(mut good), Some(time)) => {
                    output::note(&format!(
                        "warning: {name} was dropped at {time}, after its backup, and comes back with its users"
                    ));
                    copies.push(good.swap_remove(0));
                }
                (Err(_), Some(_)) => {}
                (Err(_), None) if copies.iter().any(|copy| copy.manifest.databases[0].name == name) => {}
                (Err(_), None) if !contents.is_whole => {
                    output::note(&format!("{name}: not restored: no backup here has selected it"));
                }
                (Err(error), None) => {
                    let failure = Failure::running(format!("{name}: {error}"));
                    missing
                        .push((name, failure.with_advice("--at latest restores it if the archive has it")));
                }
            }
        }
        Ok((by_backup(copies), missing))
    }

    fn note_later_writes(&mut self, later: &[LaterWrites]) {
        let Some(until_ms) = later.iter().map(|one| one.until_ms).max() else { return };
        let option = match self.arguments {
            RestoreArguments { rewind: true, .. } => format!("--at {}", format_time(until_ms)),
            RestoreArguments { databases, .. }
                if databases.len() == 1 || self.arguments.is_for_everything(self.source) =>
            {
                "--at latest".to_owned()
            }
            _ => "--db NAME --at latest".to_owned(),
        };
        self.report.later_writes(later, &option);
    }
}

fn backup_names(backups: &[StoredBackup]) -> String {
    backups.iter().map(|backup| backup.name.as_str()).collect::<Vec<_>>().join(" or ")
}
