//! Keeps one server's snapshot and replication stream on disk, from the socket until the database has applied them.
//!
//! The stream is in a [spool](crate::spool) that is not synced, because the source can send it again.

use std::{
    collections::VecDeque,
    fs, io,
    path::Path,
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use meridian_transfer::{EffectLog, FollowPosition};
use parking_lot::{Condvar, Mutex};

use crate::{
    folder::unless_missing,
    source::StreamPoint,
    spool::{Cursor, FrameFile, FrameReader, FrameState, Spool, SpoolKey, SpoolOptions, delete_spool},
};

const SNAPSHOT: &str = "snapshot";
/// The file with the effects of the last batch that had commands over several shards.
const EFFECTS: &str = "effects";
/// The replication ids that are remembered.
const IDS_MAX: usize = 8;
/// The arrival time is kept for one byte in this interval.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(10);
const ARRIVALS_MAX: usize = 1 << 20;

/// The stream up to a frame.
#[derive(Clone, Debug)]
struct History {
    /// The offset at which the spool began, which is that of its snapshot if it has one.
    origin: u64,
    end: u64,
    /// The replication ids that the stream has had, the current one last. A failover of the source adds one.
    replication_ids: Vec<String>,
}

impl FrameState for History {
    fn end(&self) -> u64 {
        self.end
    }

    fn is_same_stream(&self, other: &History) -> bool {
        self.origin == other.origin && self.replication_ids.first() == other.replication_ids.first()
    }

    fn encode(&self) -> Vec<u8> {
        let ids = self.replication_ids.join(" ");
        [[self.origin, self.end, ids.len() as u64].map(u64::to_le_bytes).as_flattened(), ids.as_bytes()]
            .concat()
    }

    fn decode(mut body: Bytes) -> Option<(History, Bytes)> {
        let origin = body.try_get_u64_le().ok()?;
        let end = body.try_get_u64_le().ok()?;
        let length = usize::try_from(body.try_get_u64_le().ok()?).ok()?;
        let replication_ids =
            std::str::from_utf8(body.get(..length)?).ok()?.split(' ').map(str::to_owned).collect();
        Some((History { origin, end, replication_ids }, body.slice(length..)))
    }
}

#[derive(Debug, Default)]
struct State {
    /// Grows whenever the contents are replaced.
    generation: u64,
    /// `None` while there are no contents.
    spool: Option<Spool<History>>,
    /// Whether there is a snapshot that the database has not loaded.
    has_snapshot: bool,
    /// Offsets, each with the time at which the byte after it arrived.
    arrivals: VecDeque<(u64, Instant)>,
}

impl State {
    fn end(&self) -> Option<StreamPoint> {
        let history = self.spool.as_ref()?.state();
        Some(StreamPoint { replication_id: history.replication_ids.last()?.clone(), offset: history.end })
    }

    fn continues(&self, position: &FollowPosition) -> bool {
        self.spool.as_ref().is_some_and(|spool| {
            spool.state().replication_ids.contains(&position.replication_id)
                && (spool.start()..=spool.state().end).contains(&position.offset)
        })
    }

    /// The spool, unless it was cleared since `generation`.
    fn spool_of(&mut self, generation: u64) -> Option<&mut Spool<History>> {
        if self.generation == generation { self.spool.as_mut() } else { None }
    }
}

/// How the database continues from a spool.
#[derive(Debug)]
pub(super) enum Start {
    /// With a new copy from this snapshot.
    Copy(StreamPoint, Box<FrameReader>),
    /// From its own position.
    Continue,
}

/// The spool of one server. One thread appends, and another reads.
#[derive(Debug)]
pub(super) struct StreamSpool {
    options: SpoolOptions,
    state: Mutex<State>,
    changed: Condvar,
}

impl StreamSpool {
    /// Opens the spool that an earlier process has left, if that continues `position` or has a snapshot. Otherwise the spool
    /// begins at `position`.
    pub(super) fn open(
        folder: &Path,
        bytes_max: u64,
        key: Option<SpoolKey>,
        position: Option<&FollowPosition>,
    ) -> io::Result<StreamSpool> {
        fs::create_dir_all(folder)?;
        let options = SpoolOptions { folder: folder.to_owned(), bytes_max, key, is_durable: false };
        let mut state = State::default();
        let mut is_usable = false;
        match Spool::<History>::open(options.clone()) {
            Ok(spool) => {
                let History { origin, replication_ids, .. } = spool.state();
                state.has_snapshot = *origin == spool.start() && folder.join(SNAPSHOT).try_exists()?;
                is_usable = state.has_snapshot
                    && position.is_none_or(|own| {
                        !replication_ids.contains(&own.replication_id) || own.offset < *origin
                    });
                state.arrivals.push_back((spool.start(), Instant::now()));
                state.spool = Some(spool);
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {}
            Err(error) => return Err(error),
        }
        is_usable |= position.is_some_and(|position| state.continues(position));
        let spool = StreamSpool { options, state: Mutex::new(state), changed: Condvar::new() };
        if !is_usable {
            let generation = spool.clear()?;
            if let Some(FollowPosition { replication_id, offset, .. }) = position {
                let point = StreamPoint { replication_id: replication_id.clone(), offset: *offset };
                spool.begin(generation, &point, false)?;
            }
        }
        Ok(spool)
    }

    pub(super) fn folder(&self) -> &Path {
        &self.options.folder
    }

    /// Deletes the contents. Returns the new generation, without which nothing can be added.
    pub(super) fn clear(&self) -> io::Result<u64> {
        let mut state = self.state.lock();
        *state = State { generation: state.generation + 1, ..State::default() };
        self.changed.notify_all();
        // No crash may leave the stream beside another snapshot.
        delete_spool(self.folder())?;
        fs::read_dir(self.folder())?.try_for_each(|entry| fs::remove_file(entry?.path()))?;
        Ok(state.generation)
    }

    /// The file that a snapshot is written to, after [`StreamSpool::clear`].
    pub(super) fn create_snapshot(&self) -> io::Result<FrameFile> {
        FrameFile::create(&self.folder().join(SNAPSHOT), self.options.key.as_ref())
    }

    /// Replaces the stored effects, without a sync. Those that a crash damages had not been sent to any shard, or cost a new
    /// copy.
    pub(super) fn store_effects(&self, log: &EffectLog) -> io::Result<()> {
        FrameFile::create(&self.folder().join(EFFECTS), self.options.key.as_ref())?.append(&log.encode())
    }

    /// The stored effects; none if the file is missing or damaged.
    pub(super) fn effects(&self) -> io::Result<EffectLog> {
        let mut bytes = Vec::new();
        let file = FrameFile::open(&self.folder().join(EFFECTS), self.options.key.as_ref());
        match file.and_then(|file| io::Read::read_to_end(&mut file.into_reader(), &mut bytes)) {
            Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
                Err(error)
            }
            _ => Ok(EffectLog::decode(&bytes).unwrap_or_default()),
        }
    }

    /// Begins the stream of an empty spool. The snapshot, if there is one, must be synced.
    pub(super) fn begin(&self, generation: u64, point: &StreamPoint, has_snapshot: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.generation == generation {
            if !has_snapshot {
                // The removal of an earlier snapshot must be durable first.
                delete_spool(self.folder())?;
            }
            let replication_ids = vec![point.replication_id.clone()];
            let history = History { origin: point.offset, end: point.offset, replication_ids };
            state.spool = Some(Spool::create(self.options.clone(), history)?);
            state.has_snapshot = has_snapshot;
            self.changed.notify_all();
        }
        Ok(())
    }

    /// The generation, and the end of the stream unless the spool is empty.
    pub(super) fn end(&self) -> (u64, Option<StreamPoint>) {
        let state = self.state.lock();
        (state.generation, state.end())
    }

    /// The generation, if the spool has the stream from `position` on.
    pub(super) fn generation_at(&self, position: &FollowPosition) -> Option<u64> {
        let state = self.state.lock();
        state.continues(position).then_some(state.generation)
    }

    /// Records that the stream goes on under this replication id.
    pub(super) fn continue_as(&self, generation: u64, replication_id: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        let Some(spool) = state.spool_of(generation) else { return Ok(()) };
        let mut history = spool.state().clone();
        if history.replication_ids.last().is_some_and(|current| current == replication_id) {
            return Ok(());
        }
        if history.replication_ids.len() >= IDS_MAX {
            // The first is that of the snapshot.
            history.replication_ids.remove(1);
        }
        history.replication_ids.push(replication_id.to_owned());
        spool.append(history, b"")
    }

    /// Whether the stream has reached the limit of the spool.
    pub(super) fn is_full(&self) -> bool {
        self.state.lock().spool.as_ref().is_some_and(Spool::is_full)
    }

    /// Appends bytes of the stream. Returns `false` if the spool was cleared since `generation`.
    pub(super) fn append(&self, generation: u64, bytes: &[u8]) -> io::Result<bool> {
        let mut state = self.state.lock();
        let Some(spool) = state.spool_of(generation) else { return Ok(false) };
        let before = spool.state().end;
        spool.append(History { end: before + bytes.len() as u64, ..spool.state().clone() }, bytes)?;
        if state.arrivals.len() < ARRIVALS_MAX
            && state.arrivals.back().is_none_or(|(_, at)| at.elapsed() >= ARRIVAL_INTERVAL)
        {
            state.arrivals.push_back((before, Instant::now()));
        }
        self.changed.notify_all();
        Ok(true)
    }

    /// Waits up to `wait` until the database can go on from `position`. Returns a reader of the stream from there, or from
    /// the snapshot.
    pub(super) fn start(
        &self,
        position: Option<&FollowPosition>,
        wait: Duration,
    ) -> io::Result<Option<(Start, SpoolReader<'_>)>> {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| state.spool.is_none(), wait);
        let Some(history) = state.spool.as_ref().map(Spool::state) else { return Ok(None) };
        let (start, offset) = match position.filter(|position| state.continues(position)) {
            Some(position) => (Start::Continue, position.offset),
            None if state.has_snapshot => {
                let point = StreamPoint {
                    replication_id: history.replication_ids[0].clone(),
                    offset: history.origin,
                };
                let file = FrameFile::open(&self.folder().join(SNAPSHOT), self.options.key.as_ref())?;
                (Start::Copy(point, Box::new(file.into_reader())), history.origin)
            }
            None => {
                drop(state);
                return self.clear().map(|_| None);
            }
        };
        Ok(Some((
            start,
            SpoolReader { spool: self, generation: state.generation, cursor: Cursor::at(offset) },
        )))
    }

    /// The bytes after `offset`, and the age of the first of them.
    pub(super) fn lag(&self, offset: Option<u64>) -> (u64, Duration) {
        let state = self.state.lock();
        let lag =
            |spool: &Spool<History>| spool.state().end.saturating_sub(offset.unwrap_or(0).max(spool.start()));
        let bytes = state.spool.as_ref().map_or(0, lag);
        let oldest = if bytes > 0 { state.arrivals.front() } else { None };
        (bytes, oldest.map_or(Duration::ZERO, |(_, at)| at.elapsed()))
    }
}

/// Reads the stream of one generation.
#[derive(Debug)]
pub(super) struct SpoolReader<'s> {
    spool: &'s StreamSpool,
    pub(super) generation: u64,
    /// At the last byte that was returned.
    cursor: Cursor,
}

impl SpoolReader<'_> {
    /// Whether the spool still has the reader's generation.
    pub(super) fn is_current(&self) -> bool {
        self.spool.state.lock().generation == self.generation
    }

    /// Waits up to `wait` for bytes, and appends about a megabyte of them at most. Returns the current replication id, or
    /// `None` if the spool was cleared.
    pub(super) fn read(&mut self, out: &mut Vec<u8>, wait: Duration) -> io::Result<Option<String>> {
        let mut state = self.spool.state.lock();
        let offset = self.cursor.offset();
        let is_idle = |state: &mut State| {
            state.spool_of(self.generation).is_some_and(|spool| spool.state().end == offset)
        };
        self.spool.changed.wait_while_for(&mut state, is_idle, wait);
        let Some(spool) = state.spool_of(self.generation) else { return Ok(None) };
        if offset < spool.state().end {
            let (start, bytes) = spool.read(&mut self.cursor)?;
            out.extend_from_slice(&bytes[(offset - start) as usize..]);
        }
        Ok(state.end().map(|end| end.replication_id))
    }

    /// Deletes the snapshot, and the files that end at `offset` or before. The database has committed that offset.
    pub(super) fn trim(&self, offset: u64) -> io::Result<()> {
        let state = &mut *self.spool.state.lock();
        if state.generation != self.generation {
            return Ok(());
        }
        let Some(spool) = state.spool.as_mut() else {
            return Ok(());
        };
        if std::mem::take(&mut state.has_snapshot) {
            unless_missing(fs::remove_file(self.spool.folder().join(SNAPSHOT)))?;
        }
        // A transaction can be longer than the limit, so files also go once the reader has passed them and the spool is
        // full. After a restart, the source must then send them again.
        let passed = if spool.is_full() { self.cursor.offset() } else { offset };
        while spool.delete_oldest(passed)? {}
        if spool.is_full() && passed == spool.state().end {
            // The last file alone exceeds the limit, and can go only once another has begun.
            spool.append(spool.state().clone(), b"")?;
            spool.delete_oldest(passed)?;
        }
        let end = spool.state().end;
        while state.arrivals.get(1).map_or(end, |(next, _)| *next) <= offset
            && state.arrivals.pop_front().is_some()
        {}
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    const STREAM: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    /// A frame with 4 bytes of the stream takes this many, and a file has three.
    const FRAME_BYTES: usize = 45;
    const BYTES_MAX: u64 = 8 * 120;

    fn position(replication_id: &str, offset: u64) -> FollowPosition {
        FollowPosition { replication_id: replication_id.to_owned(), offset, db_index: 0 }
    }

    /// A snapshot at offset 100, and the stream in files that begin at 100, 108, 120 and 132.
    fn filled(folder: &Path) -> StreamSpool {
        let spool = StreamSpool::open(folder, BYTES_MAX, None, None).unwrap();
        let generation = spool.clear().unwrap();
        spool.create_snapshot().unwrap();
        spool.begin(generation, &StreamPoint { replication_id: "a".to_owned(), offset: 100 }, true).unwrap();
        STREAM.chunks(4).for_each(|bytes| assert!(spool.append(generation, bytes).unwrap()));
        spool.continue_as(generation, "b").unwrap();
        spool
    }

    fn file(folder: &Path, number: u64) -> PathBuf {
        folder.join(format!("{number:012}.spool"))
    }

    fn read_all(reader: &mut SpoolReader<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        while reader.cursor.offset() < reader.spool.end().1.unwrap().offset {
            reader.read(&mut bytes, Duration::ZERO).unwrap();
        }
        bytes
    }

    /// Whether the database must copy, and the stream that it gets.
    fn continued(folder: &Path, position: Option<&FollowPosition>) -> Option<(bool, Vec<u8>)> {
        let spool = StreamSpool::open(folder, BYTES_MAX, None, position).unwrap();
        let (start, mut reader) = spool.start(position, Duration::ZERO).unwrap()?;
        Some((matches!(start, Start::Copy(..)), read_all(&mut reader)))
    }

    #[test]
    fn a_restart_continues_at_every_position_or_loads_the_snapshot() {
        let folder = tempfile::tempdir().unwrap();
        drop(filled(folder.path()));
        for at in 0..=STREAM.len() {
            let own = position(if at % 2 == 0 { "a" } else { "b" }, 100 + at as u64);
            assert_eq!(continued(folder.path(), Some(&own)), Some((false, STREAM[at..].to_vec())));
        }
        for other in [None, Some(position("a", 99)), Some(position("c", 110))] {
            assert_eq!(continued(folder.path(), other.as_ref()), Some((true, STREAM.to_vec())));
        }
        // The database has applied bytes that the spool has lost in a power failure.
        assert_eq!(continued(folder.path(), Some(&position("b", 200))), Some((false, Vec::new())));
        assert_eq!(continued(folder.path(), None), None);
    }

    #[test]
    fn a_damaged_byte_cuts_the_stream_before_its_frame() {
        for at in (0..3 * FRAME_BYTES).step_by(7) {
            let folder = tempfile::tempdir().unwrap();
            drop(filled(folder.path()));
            let path = file(folder.path(), 2);
            let mut bytes = fs::read(&path).unwrap();
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            // The first frame of a file was synced, so its damage voids the spool.
            let kept = (at >= FRAME_BYTES).then(|| (true, STREAM[..8 + at / FRAME_BYTES * 4].to_vec()));
            assert_eq!(continued(folder.path(), None), kept);
        }
    }

    #[test]
    fn trimming_keeps_the_bytes_that_are_not_applied() {
        let folder = tempfile::tempdir().unwrap();
        let spool = filled(folder.path());
        let (_, mut reader) = spool.start(None, Duration::ZERO).unwrap().unwrap();
        read_all(&mut reader);
        reader.trim(123).unwrap();
        assert_eq!(spool.lag(Some(123)).0, 13);
        assert!(!file(folder.path(), 2).exists() && !folder.path().join(SNAPSHOT).exists());
        assert_eq!(continued(folder.path(), Some(&position("a", 123))), Some((false, STREAM[23..].to_vec())));
        let generation = reader.generation;
        spool.clear().unwrap();
        assert!(!spool.append(generation, b"late").unwrap() && !reader.is_current());
    }

    #[test]
    fn a_transaction_that_is_longer_than_the_limit_does_not_stall_the_link() {
        let folder = tempfile::tempdir().unwrap();
        let spool = filled(folder.path());
        let (_, mut reader) = spool.start(None, Duration::ZERO).unwrap().unwrap();
        assert!(spool.append(reader.generation, &[0; 2000]).unwrap() && spool.is_full());
        read_all(&mut reader);
        reader.trim(100).unwrap();
        assert!(!spool.is_full());
    }
}
