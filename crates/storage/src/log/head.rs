//! Maintains the file `head`, which records the segments that the log must have and the length of the newest.
//!
//! Without it, a log that has lost its first or last segment, or the end of one, looks like a log that never had that
//! data. It is overwritten in place, so writing it succeeds on a full disk. It holds its record twice, so a torn write
//! leaves one of them intact. Format 5 wrote and reads only the first.
//!
//! The first record also *confirms* each batch after its sync, which tells later damage to the last batch from a torn write. Both
//! are saved before a vote is reported or a segment is released, so the batches beyond the second have neither a vote that
//! anyone relies on, nor the only copy of an older record.

use std::{
    collections::VecDeque,
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use meridian_rt::{
    disk::{Disk, File},
    worker::{self, Sender, Work},
};

use super::{recover::Recovered, segment::segment_path};
use crate::OpenError;

pub(super) const FILE: &str = "head";
const BYTES: usize = 36;
/// An operator replaces the contents by this word to start once with the log as it is.
const ACCEPT: &[u8] = b"accept";
/// How long a confirmation stays unsynced. A sync for each would double the log's.
const SYNC_DELAY: Duration = Duration::from_secs(1);

/// The segments that the log is known to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The generations of the oldest segment that is needed, and of the newest.
    pub(super) oldest: u32,
    pub(super) newest: u32,
    /// Lower bounds, in bytes, on the newest segment's file length and on the end of its records.
    pub(super) length: u64,
    pub(super) used: u64,
}

impl Head {
    /// Overwrites both records durably.
    pub(super) fn save(self, disk: &dyn Disk, directory: &Path) -> io::Result<SavedHead> {
        let file: Arc<dyn File> = disk.open(&directory.join(FILE), true)?.into();
        file.write_at([self.encode(); 2].as_flattened(), 0)?;
        file.sync()?;
        Ok(SavedHead { head: self, file })
    }

    fn encode(self) -> [u8; BYTES] {
        let numbers = [self.oldest.into(), self.newest.into(), self.length, self.used];
        let mut bytes = [0; BYTES];
        let (body, sum) = bytes.split_at_mut(BYTES - 4);
        body.copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        sum.copy_from_slice(&crc32fast::hash(body).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; BYTES]) -> Option<Head> {
        let (numbers, sum) = bytes.split_at(BYTES - 4);
        let is_whole = sum == crc32fast::hash(numbers).to_le_bytes();
        let number = |at: usize| u64::from_le_bytes(numbers.as_chunks().0[at]);
        let oldest = number(0) as u32;
        let newest = number(1) as u32;
        is_whole.then(|| Head { oldest, newest, length: number(2), used: number(3) })
    }
}

/// The open file, with the record that was last saved in it.
pub(super) struct SavedHead {
    head: Head,
    file: Arc<dyn File>,
}

impl SavedHead {
    /// Confirms that the newest segment is synced up to `used`. That survives the process at once, and a power failure after
    /// [`SYNC_DELAY`]. Only the first record changes, because several unsynced writes could tear both.
    pub(super) fn confirm(&self, used: u64, syncer: &Syncer) -> io::Result<()> {
        self.file.write_at(&Head { used, ..self.head }.encode(), 0)?;
        if !syncer.is_due.swap(true, Ordering::AcqRel) {
            // If the worker has exited, the kernel still writes the page some time.
            let _ = syncer.queue.push_within(Arc::clone(&self.file), SYNC_DELAY);
        }
        Ok(())
    }
}

/// Syncs confirmations on a thread of its own, so that no append waits for that.
pub(super) struct Syncer {
    is_due: Arc<AtomicBool>,
    queue: Sender<Arc<dyn File>>,
}

struct SyncWork(Arc<AtomicBool>);

impl Syncer {
    pub(super) fn start() -> io::Result<Syncer> {
        let is_due = Arc::new(AtomicBool::new(false));
        Ok(Syncer { queue: worker::spawn("log-head", SyncWork(Arc::clone(&is_due)))?, is_due })
    }
}

impl Work for SyncWork {
    type Item = Arc<dyn File>;

    fn begin(&mut self, waiting: &mut VecDeque<Arc<dyn File>>) {
        self.0.store(false, Ordering::Release);
        if let Some(Err(error)) = waiting.pop_front().map(|file| file.sync()) {
            tracing::debug!(%error, "failed to sync the length of the newest log segment");
        }
    }
}

/// The contents of the file; empty if it is missing.
fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = match disk.open(path, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let mut bytes = [0; 2 * BYTES];
    let filled = file.read_at(&mut bytes, 0)?;
    Ok(bytes[..filled].to_vec())
}

/// What the file `head` tells about the end of a log that may be opened.
pub(super) enum Tail {
    /// The log has all confirmed batches.
    Confirmed,
    /// An operator has accepted the log as it is.
    Unknown,
    /// It lacks confirmed batches, but none that the second record covers.
    Damaged(OpenError),
}

/// Fails if the file `head` is missing or damaged, or if the recovered log lacks segments or records that were saved in it.
pub(super) fn check(disk: &dyn Disk, directory: &Path, found: &Recovered) -> Result<Tail, OpenError> {
    let path = directory.join(FILE);
    let bytes = read(disk, &path).map_err(OpenError::io(&path))?;
    if bytes.trim_ascii() == ACCEPT {
        tracing::warn!(path = %path.display(), "the log is accepted as it is: acknowledged writes may be missing");
        return Ok(Tail::Unknown);
    }
    let mut records = bytes.as_chunks::<BYTES>().0.iter().filter_map(Head::decode);
    let head = records.next().ok_or(OpenError::NoHead { path })?;
    let saved = records.next().filter(|saved| saved.newest == head.newest).unwrap_or(head);
    let lost = |generation| OpenError::Lost { path: segment_path(directory, generation) };
    let Some((segment, end)) = &found.newest else { return Err(lost(head.newest)) };
    if segment.stamp.generation < head.newest {
        return Err(lost(head.newest));
    }
    if found.segments.get(head.oldest).is_none() {
        return Err(lost(head.oldest));
    }
    if segment.stamp.generation > head.newest {
        return Ok(Tail::Confirmed);
    }
    let length = segment.file.len().map_err(OpenError::io(&segment.path))?;
    if length < head.length {
        return Err(OpenError::corrupt(
            &segment.path,
            length,
            format!("truncated: it had {} bytes", head.length),
        ));
    }
    if end.offset >= head.used {
        return Ok(Tail::Confirmed);
    }
    let what = format!("it had {} bytes of synced records, so this is no torn write", head.used);
    let damage = OpenError::corrupt(&segment.path, end.offset, what);
    if end.offset < saved.used { Err(damage) } else { Ok(Tail::Damaged(damage)) }
}
