//! Runs encryption at rest on a node: rewrites files after a change of keys, and reports which keys they use.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use meridian_cipher::KeyId;
use meridian_proto::admin::{KeyStatusResponse, KeyedFile};
use meridian_rt::{Backoff, Retry, blocking, disk::Disk};
use meridian_storage::{Envelope, PLAIN, ReencryptError, reencrypt};
use meridian_topology::ShardId;

use crate::{consistency::SALVAGE_FOLDER, member::Member, node::NodeOptions};

/// Backoff between passes over files that are still in use or cannot be rewritten: initial and maximum delay.
const PASS_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(5));
/// The maximum number of files listed in a status.
const FILES_MAX: usize = 10_000;

/// Rewrites the node's files at the start and after every change of keys, until none uses an older key. Never returns.
pub(crate) async fn follow(member: Arc<Member>) {
    let mut changes = member.keys.watch();
    let mut retry = Retry::forever(PASS_BACKOFF);
    loop {
        let had_older = !member.keys.state().older.is_empty();
        let error = pass(&member).await.err();
        let is_done = error.is_none() && member.keys.state().older.is_empty();
        let before = std::mem::replace(&mut *member.reencryption_error.lock(), error.clone());
        if let (None, Some(error)) = (before, error) {
            tracing::warn!(error, "files cannot be rewritten with the current key yet");
        }
        if is_done && had_older {
            match member.keys.state().current {
                PLAIN => tracing::info!("the log and the snapshots are no longer encrypted"),
                data_key => {
                    tracing::info!(data_key, "the log and the snapshots use only the current data key")
                }
            }
        }
        tokio::select! {
            biased;
            // Cannot fail: the member keeps the sender alive.
            _ = changes.changed() => retry.reset(),
            () = retry.wait(), if !is_done => {}
        }
    }
}

async fn pass(member: &Member) -> Result<(), String> {
    let map = member.local_replicas.cache.clone();
    let rewrapped = blocking::offload(move || map.rewrap()).await;
    rewrapped.map_err(|error| format!("the cluster map cannot be rewritten: {error}"))?;
    if member.keys.state().older.is_empty() {
        return Ok(());
    }
    let spool = member.local_replicas.spool.clone();
    let spooled = blocking::offload(move || spool.rewrite_older()).await;
    let outcome = reencrypt(&member.keys, &member.log, &member.local_replicas.snapshots).await;
    // The state in memory is intact, so a new snapshot can replace a damaged one.
    if let Err(ReencryptError::Snapshot { group, source }) = &outcome
        && source.kind() == io::ErrorKind::InvalidData
        && let Some(group) = member.raft.group(ShardId(*group))
    {
        group.trigger_snapshot();
    }
    outcome.map_err(|error| error.to_string())?;
    spooled.map_err(|error| format!("the archive's spool cannot be rewritten: {error}"))
}

/// The keys that the node's files use. Blocks on the disk.
///
/// # Errors
/// If a file cannot be inspected.
pub(crate) fn status(options: &NodeOptions, member: &Member) -> io::Result<KeyStatusResponse> {
    let disk = &*options.disk;
    let state = options.keys.state();
    let wanted = options.keys.wrapping().map(|masters| masters.current());
    let map = member.local_replicas.cache.master()?.filter(|(_, master)| *master != wanted);
    let is_rewriting = map.is_some() || !state.older.is_empty();
    let mut files: Vec<_> = map.into_iter().chain(options.audit.files(disk)?).collect();
    files.extend(envelopes(disk, &options.data.join(SALVAGE_FOLDER), |_| true)?);
    files.extend(envelopes(disk, &options.data, |name| name.starts_with("dump."))?);
    files.retain(|(_, master)| *master != wanted);
    let name = |master: Option<KeyId>| master.map(|id| id.to_string()).unwrap_or_default();
    let keyed = |(path, master): (PathBuf, _)| KeyedFile {
        path: path.display().to_string(),
        master_key: name(master),
    };
    Ok(KeyStatusResponse {
        master_key: name(state.master),
        data_key: state.current,
        older_data_keys: state.older.iter().copied().filter(|number| *number != PLAIN).collect(),
        has_plain_data: state.current == PLAIN || state.older.contains(&PLAIN),
        is_rewriting,
        error: if is_rewriting {
            member.reencryption_error.lock().clone().unwrap_or_default()
        } else {
            String::new()
        },
        other_files: files.into_iter().take(FILES_MAX).map(keyed).collect(),
    })
}

/// The selected files of a folder, which need not exist, each with its master key if it is encrypted.
fn envelopes(
    disk: &dyn Disk,
    folder: &Path,
    is_selected: fn(&str) -> bool,
) -> io::Result<Vec<(PathBuf, Option<KeyId>)>> {
    let names = match disk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    let mut files = Vec::new();
    for path in names.iter().filter(|name| is_selected(name)).map(|name| folder.join(name)) {
        let mut start = [0; Envelope::HEADER_BYTES];
        match disk.open(&path, false).and_then(|file| file.read_at(&mut start, 0)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // A file that the node may not open is not one that it has encrypted.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => files.push((path, None)),
            filled => files.push((path, Envelope::master(&start[..filled?]))),
        }
    }
    Ok(files)
}
