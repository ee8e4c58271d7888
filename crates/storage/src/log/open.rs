//! Opens a log in two steps: reads and verifies it without a write, and then prepares it for appends.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use meridian_rt::{disk::Disk, worker};

use super::{
    Log, LogOptions, LogState,
    cache::Cache,
    cut::Cut,
    head::{self, Syncer, Tail},
    recover::{Recovered, recover},
    segment::Segment,
    spare::Spares,
    stats::Counters,
    writer::{Active, Flight, HeadState, LogWriter, begin_segment},
};
use crate::{OpenError, read_only::ReadOnlyDisk};

/// A segment is limited to 1/`SEGMENT_PARTS` of the disk, but the limit is never below `SEGMENT_BYTES_MIN`. Two
/// segment files exist even when the log is empty.
const SEGMENT_PARTS: u64 = 32;
const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// A log that was read and verified.
pub(crate) struct FoundLog {
    directory: PathBuf,
    recovered: Recovered,
    tail: Tail,
}

impl FoundLog {
    /// Fails if the disk does, or if acknowledged data is corrupt or missing.
    pub(crate) fn read(
        disk: &ReadOnlyDisk,
        directory: &Path,
        options: &LogOptions,
    ) -> Result<FoundLog, OpenError> {
        let recovered = recover(disk, directory, &options.keys)?;
        let tail =
            if options.requires_head { head::check(disk, directory, &recovered)? } else { Tail::Confirmed };
        match tail {
            Tail::Damaged(damage) if !(options.reports_cuts && options.has_other_copies) => Err(damage),
            tail => Ok(FoundLog { directory: directory.to_owned(), recovered, tail }),
        }
    }

    /// Whether any group has stored state.
    pub(crate) fn has_groups(&self) -> bool {
        self.recovered.groups.all().iter().any(|cell| !cell.memory.lock().is_empty())
    }

    /// Starts the writer. Fails only if the disk does.
    pub(crate) fn open(self, disk: Arc<dyn Disk>, mut options: LogOptions) -> Result<Log, OpenError> {
        let directory = self.directory.as_path();
        options.segment_bytes = options.segment_bytes.clamp(4 << 10, 1 << 30);
        disk.create_dir_all(directory).map_err(OpenError::io(directory))?;
        // A killed process may have left an unsynced rename, which the node relies on from now on.
        disk.sync_dir(directory).map_err(OpenError::io(directory))?;
        let total = disk.space(directory).map_err(OpenError::io(directory))?.total;
        options.segment_bytes = options.segment_bytes.min((total / SEGMENT_PARTS).max(SEGMENT_BYTES_MIN));
        let keys = options.keys.clone();
        let failed = || OpenError::io(directory);
        let is_cut = self.announce_cut() && options.reports_cuts;
        let cut = is_cut.then(|| Cut::record(disk.clone(), directory)).transpose().map_err(failed())?;
        let damage = if let Tail::Damaged(damage) = &self.tail { Some(damage.to_string()) } else { None };
        let Recovered { groups, segments, mut usage, spares, newest, .. } = self.recovered;
        let spares =
            Spares::start(disk.clone(), directory, spares, options.segment_bytes).map_err(failed())?;
        let begin = |generation| {
            begin_segment(&*disk, directory, &keys, &spares, &segments, generation, spares.first_bytes())
        };
        let (active, rotate) = match newest {
            None => {
                spares.create_first().map_err(failed())?;
                (begin(1).map_err(failed())?, false)
            }
            Some((segment, end)) if end.sealed => {
                (begin(segment.stamp.generation + 1).map_err(failed())?, false)
            }
            Some((found, end)) => {
                let file = disk.open_sequential(&found.path).map_err(OpenError::io(&found.path))?;
                let segment = Arc::new(Segment {
                    path: found.path.clone(),
                    stamp: found.stamp,
                    cipher: found.cipher.clone(),
                    file,
                });
                segments.insert(Arc::clone(&segment));
                let capacity = segment.file.len().map_err(OpenError::io(&segment.path))?;
                // The remains of a torn batch must never follow new records. And offsets are nonces: those behind the
                // end may have been used before, by a torn write or before the disk was rolled back.
                let rotate = end.remains || segment.stamp.is_encrypted;
                (Active { offset: end.offset, batch: end.batch, capacity, segment }, rotate)
            }
        };
        usage.segments.entry(active.segment.stamp.generation).or_default().used = active.offset;
        let counters = Arc::new(Counters::default());
        counters.durable.store(active.mark().0, Relaxed);
        let mut writer = LogWriter {
            cache: Cache::new(options.cache_bytes),
            flight: Flight::new(),
            head_state: HeadState::Untried,
            head_syncer: Syncer::start().map_err(failed())?,
            disk: disk.clone(),
            directory: directory.to_owned(),
            options,
            groups: groups.clone(),
            segments: segments.clone(),
            counters: counters.clone(),
            spares: spares.clone(),
            active,
            usage,
        };
        writer.start(rotate).map_err(failed())?;
        let queue = worker::spawn("log", writer).map_err(failed())?;
        Ok(Log(Arc::new(LogState { groups, segments, counters, spares, keys, queue, cut, damage })))
    }

    /// Logs what is wrong with the end of the log, and returns whether acknowledged records may be missing there.
    fn announce_cut(&self) -> bool {
        let torn = self.recovered.newest.as_ref().filter(|(_, end)| end.cut_bytes > 0);
        if let Tail::Damaged(error) = &self.tail {
            tracing::error!(%error, "the disk has damaged the end of the log. Other nodes will replace it");
        } else if let Some((segment, end)) = torn {
            let path = segment.path.display();
            tracing::warn!(%path, offset = end.offset, bytes = end.cut_bytes, "truncated a torn write at the end of the log");
        }
        torn.is_some() || self.recovered.was_cut || !matches!(self.tail, Tail::Confirmed)
    }
}
