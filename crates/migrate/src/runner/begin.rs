//! Begins a migration, or takes over the one that the database has.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use meridian_admin::{MigratedDatabase, credentials::generate_password};
use meridian_client::info_field;
use meridian_rt::{clock::wall_ms, random};
use meridian_topology::{LiveMethod, LiveMigration, LiveProgress, LiveRunner, LiveStep};
use meridian_transfer::followed_position;

use super::RunnerOptions;
use crate::{
    MigrateEvent, MigrateReporter, TargetCluster,
    assess::{blockers, is_empty, node_shortage},
    error::{MigrateError, Result},
    folder::{Folder, FolderState},
    record::{FOLDER, HOST, ID, MigrationRecord, RUN_ID, known_run_ids, known_servers},
    settle::Session,
    source::Source,
    users,
    worker::wait_until,
};

/// How long another command may hold the folder, which it does to settle a switch.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes this process the runner. `None` if the migration was rolled back.
pub(super) fn begin(
    cluster: &TargetCluster,
    options: &RunnerOptions,
    runner: &LiveRunner,
    reporter: &MigrateReporter,
) -> Result<Option<Session>> {
    let name = &options.database;
    let seen = MigrationRecord::read(cluster, name)?;
    if seen.as_ref().is_some_and(|seen| seen.migration.step == LiveStep::RolledBack) {
        return Ok(None);
    }
    let known = seen.as_ref().map(|seen| known_servers(&seen.migration)).unwrap_or_default();
    let source = Source::open(&options.source, known)?;
    let mut folder = lock(options, seen.as_ref())?;
    // Another process may have changed the record while it held the folder.
    let seen = MigrationRecord::read(cluster, name)?;
    let checked = match &seen {
        Some(seen) => check_same(cluster, seen, &source, options),
        None => check_new(cluster, &source, options),
    };
    let checked =
        checked.and_then(|method| Ok((method, own_state(cluster, &folder, seen.as_ref(), options)?)));
    if checked.is_err() && Folder::state(&folder.path)?.is_none() {
        folder.remove()?;
    }
    let (method, state) = checked?;
    folder.key = state.open_key(options.keys.as_ref())?;
    if options.keys.is_some() && folder.key.is_none() {
        let line = "the migration has begun without a key, so its folder stays unencrypted";
        reporter(MigrateEvent::Note(line.to_owned()));
    }
    let take_over = |migration: &mut LiveMigration| {
        (migration.runner, migration.source) = (Some(runner.clone()), source.name());
        let path = folder.path.display().to_string();
        let details = [(ID, &state.id), (HOST, &options.host), (FOLDER, &path), (RUN_ID, &source.run_id)];
        migration.details.extend(details.map(|(name, value)| (name.to_owned(), value.clone())));
    };
    let record = match seen {
        Some(seen) => {
            let record = MigrationRecord::new(cluster, seen);
            record.change(take_over)?;
            record.await_mode()?;
            record
        }
        None => {
            let mut migration = LiveMigration::new("", method);
            take_over(&mut migration);
            create(cluster, name, migration)?
        }
    };
    reporter(MigrateEvent::Note(format!(
        "source: {} ({}); method: {method}; folder: {}",
        source.name(),
        source.version,
        folder.path.display()
    )));
    if options.brings_users && matches!(record.step(), LiveStep::Copying | LiveStep::Following) {
        users::bring(cluster, record.database(), &source, reporter)?;
    }
    Ok(Some(Session::new(record, folder, state, Some(source))))
}

fn lock(options: &RunnerOptions, seen: Option<&MigratedDatabase>) -> Result<Folder> {
    let recorded = seen.and_then(|seen| seen.migration.details.get(FOLDER)).map(PathBuf::from);
    let recorded = recorded.filter(|path| path.is_dir());
    let path = options.folder.clone().or(recorded).unwrap_or_else(|| options.default_folder.clone());
    let mut folder = None;
    wait_until(Instant::now() + LOCK_TIMEOUT, || {
        folder = Folder::lock(&path)?;
        Ok(folder.is_some())
    })?;
    folder.ok_or_else(|| {
        MigrateError::invalid(format!("another `meridian migrate start` is running in {}", path.display()))
    })
}

/// The folder's state for this migration. A folder with another's is cleared, if that was of the same database.
fn own_state(
    cluster: &TargetCluster,
    folder: &Folder,
    seen: Option<&MigratedDatabase>,
    options: &RunnerOptions,
) -> Result<FolderState> {
    let owner = format!("the database {} of the cluster {}", options.database, cluster.router.map().cluster);
    let state = match (Folder::state(&folder.path)?, seen) {
        (Some(state), _) if state.owner != owner => {
            return Err(MigrateError::invalid(format!(
                "{} belongs to the migration of {}: choose another folder with --dir",
                folder.path.display(),
                state.owner
            )));
        }
        (Some(state), Some(seen)) if seen.migration.details.get(ID) == Some(&state.id) => {
            FolderState { source: options.source.clone(), ..state }
        }
        (_, Some(seen)) if seen.migration.silent_ms(wall_ms()) < LiveProgress::SILENCE_MS => {
            let detail = |name| seen.migration.details.get(name).cloned().unwrap_or_default();
            return Err(MigrateError::invalid(format!(
                "another `meridian migrate start` is running on {} in {}: another folder can take over {} seconds after it has stopped",
                detail(HOST),
                detail(FOLDER),
                LiveProgress::SILENCE_MS / 1000
            )));
        }
        _ => {
            folder.clear()?;
            let id = format!("{:032x}", random::next_u128());
            let source = options.source.clone();
            let password = generate_password();
            let mut state = FolderState { id, owner, source, password, masterauth: None, spool_key: None };
            options.keys.iter().try_for_each(|keys| state.create_key(keys))?;
            state
        }
    };
    folder.save(&state)?;
    Ok(state)
}

fn check_new(cluster: &TargetCluster, source: &Source, options: &RunnerOptions) -> Result<LiveMethod> {
    let listed = cluster.runtime.block_on(Box::pin(cluster.admin.database(&options.database)))?;
    if let Some(blocker) = blockers(cluster, &listed, source)?.first() {
        return Err(MigrateError::invalid(blocker));
    }
    if let Some(shortage) = node_shortage(cluster, &listed, source)? {
        return Err(MigrateError::invalid(shortage));
    }
    if options.scans { Ok(LiveMethod::Scan) } else { source.method() }
}

/// Checks that the source is the migration's, even if it has another address: its own in place of a balancer's, or that
/// of a new master.
fn check_same(
    cluster: &TargetCluster,
    seen: &MigratedDatabase,
    source: &Source,
    options: &RunnerOptions,
) -> Result<LiveMethod> {
    let migration = &seen.migration;
    let name = &seen.name;
    if options.scans && migration.method != LiveMethod::Scan {
        return Err(MigrateError::invalid(format!("the migration of {name} has begun without --scan")));
    }
    if migration.source == source.name() {
        return Ok(migration.method);
    }
    // The recorded servers must not stand in for a URL that does not answer.
    let named = Source::open(&options.source, Vec::new())?;
    let known = known_servers(migration);
    let servers = named.servers()?;
    let mut is_same = known_run_ids(migration).contains(&named.run_id)
        || servers.iter().any(|server| known.contains(&server.address));
    if !is_same && migration.method == LiveMethod::Psync {
        let index = migration.streams.len().saturating_sub(1) as u16;
        let position = cluster.call(followed_position(&cluster.router, seen.id, index))?;
        let info = named.node(&servers[0].address)?.info("replication")?;
        let replication_ids = ["master_replid", "master_replid2"].map(|field| info_field(&info, field));
        is_same = position.is_some_and(|position| replication_ids.contains(&Some(&position.replication_id)));
    }
    if is_same {
        Ok(migration.method)
    } else {
        Err(MigrateError::invalid(format!(
            "{name} is being migrated from {}, and {} is another server",
            migration.source,
            source.name()
        )))
    }
}

fn create(cluster: &TargetCluster, name: &str, migration: LiveMigration) -> Result<MigrationRecord> {
    let TargetCluster { admin, runtime, .. } = cluster;
    let record = MigrationRecord::new(
        cluster,
        runtime.block_on(Box::pin(admin.begin_live_migration(name, migration)))?,
    );
    if is_empty(cluster, record.database())? {
        return Ok(record);
    }
    record.end()?;
    runtime.block_on(Box::pin(admin.force_open_database(name)))?;
    Err(MigrateError::invalid(format!(
        "a client has just written to {name}, and a migration needs an empty database"
    )))
}
