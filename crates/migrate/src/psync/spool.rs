//! Keeps one server's snapshot and replication stream on disk, from the socket until the database has applied them.
//!
//! The stream is a series of segment files, each named by the offset before its first byte. A segment holds frames:
//! `length u32 | CRC-32 u32 | bytes`. Frames are not synced, because the source can send them again; opening the spool
//! cuts it at the first frame that is damaged.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, BufReader, Read, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use meridian_transfer::FollowPosition;
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

use crate::{
    folder::{read_json, unless_missing, write_json},
    source::StreamPoint,
};

const ORIGIN: &str = "origin.json";
const SNAPSHOT: &str = "snapshot.rdb";
const SEGMENT_EXTENSION: &str = "stream";
/// A segment takes no more frames once it has this many bytes of the stream, or a quarter of the limit.
const SEGMENT_BYTES: u64 = 16 << 20;
const FRAME_BYTES_MAX: usize = 1 << 20;
/// The arrival time is kept for one byte in this interval.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(10);
const ARRIVALS_MAX: usize = 1 << 20;

/// The beginning of the spool's contents. The spool is empty without one.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Origin {
    /// The replication ids that the stream has had, the current one last. A failover of the source adds one.
    #[serde(rename = "histories")]
    replication_ids: Vec<String>,
    /// The offset of the snapshot, until the database has loaded it.
    snapshot: Option<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// Grows whenever the contents are replaced.
    generation: u64,
    origin: Option<Origin>,
    /// The offset before each segment.
    segments: VecDeque<u64>,
    /// The last segment, while it takes frames.
    open: Option<File>,
    end: u64,
    /// Offsets, each with the time at which the byte after it arrived.
    arrivals: VecDeque<(u64, Instant)>,
}

/// How the database continues from a spool.
#[derive(Debug)]
pub(super) enum Start {
    /// With a new copy from this snapshot.
    Copy(StreamPoint, File),
    /// From its own position.
    Continue,
}

/// The spool of one server. One thread appends, and another reads.
#[derive(Debug)]
pub(super) struct StreamSpool {
    pub(super) folder: PathBuf,
    bytes_max: u64,
    state: Mutex<State>,
    changed: Condvar,
}

impl StreamSpool {
    /// Opens the spool that an earlier process has left, if that continues `position` or has a snapshot. Otherwise the spool
    /// begins at `position`.
    pub(super) fn open(
        folder: &Path,
        bytes_max: u64,
        position: Option<&FollowPosition>,
    ) -> io::Result<StreamSpool> {
        fs::create_dir_all(folder)?;
        let spool = StreamSpool {
            folder: folder.to_owned(),
            bytes_max,
            state: Mutex::default(),
            changed: Condvar::new(),
        };
        spool.recover(&mut spool.state.lock())?;
        let is_usable = {
            let state = spool.state.lock();
            position.is_some_and(|position| state.continues(position))
                || state.origin.as_ref().is_some_and(|origin| {
                    origin
                        .snapshot
                        .is_some_and(|at| position.is_none_or(|own| !origin.has(own) || own.offset < at))
                })
        };
        if !is_usable {
            let generation = spool.clear()?;
            if let Some(FollowPosition { replication_id, offset, .. }) = position {
                spool.begin(
                    generation,
                    &StreamPoint { replication_id: replication_id.clone(), offset: *offset },
                    false,
                )?;
            }
        }
        Ok(spool)
    }

    fn recover(&self, state: &mut State) -> io::Result<()> {
        state.origin = read_json(&self.folder.join(ORIGIN))?;
        let mut firsts = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == SEGMENT_EXTENSION) {
                firsts.extend(path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok()));
            }
        }
        firsts.sort_unstable();
        let snapshot = state.origin.as_ref().and_then(|origin| origin.snapshot);
        state.end = snapshot.or(firsts.first().copied()).unwrap_or(0);
        for first in firsts {
            let path = self.segment(first);
            if first != state.end {
                fs::remove_file(path)?;
                continue;
            }
            let mut file = BufReader::new(File::open(&path)?);
            let mut frame = Vec::new();
            let mut valid = 0;
            while read_frame(&mut file, &mut frame)? {
                state.end += frame.len() as u64;
                valid += 8 + frame.len() as u64;
                frame.clear();
            }
            if valid == 0 {
                fs::remove_file(path)?;
                continue;
            }
            File::options().write(true).open(path)?.set_len(valid)?;
            state.segments.push_back(first);
        }
        state.arrivals.push_back((state.first(), Instant::now()));
        Ok(())
    }

    fn segment(&self, first: u64) -> PathBuf {
        self.folder.join(format!("{first:020}.{SEGMENT_EXTENSION}"))
    }

    /// Deletes the contents. Returns the new generation, without which nothing can be added.
    pub(super) fn clear(&self) -> io::Result<u64> {
        let mut state = self.state.lock();
        *state = State { generation: state.generation + 1, ..State::default() };
        self.changed.notify_all();
        // No crash may leave the origin beside other contents.
        unless_missing(fs::remove_file(self.folder.join(ORIGIN)))?;
        File::open(&self.folder)?.sync_all()?;
        fs::read_dir(&self.folder)?.try_for_each(|entry| fs::remove_file(entry?.path()))?;
        Ok(state.generation)
    }

    /// The file that a snapshot is written to, after [`StreamSpool::clear`].
    pub(super) fn create_snapshot(&self) -> io::Result<File> {
        File::create(self.folder.join(SNAPSHOT))
    }

    /// Begins the stream of an empty spool. The snapshot, if there is one, must be synced.
    pub(super) fn begin(&self, generation: u64, point: &StreamPoint, has_snapshot: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.generation == generation {
            let origin = Origin {
                replication_ids: vec![point.replication_id.clone()],
                snapshot: has_snapshot.then_some(point.offset),
            };
            write_json(&self.folder.join(ORIGIN), &origin)?;
            (state.origin, state.end) = (Some(origin), point.offset);
            self.changed.notify_all();
        }
        Ok(())
    }

    /// The generation, and the end of the stream unless the spool is empty.
    pub(super) fn end(&self) -> (u64, Option<StreamPoint>) {
        let state = self.state.lock();
        (
            state.generation,
            state.replication_id().map(|replication_id| StreamPoint {
                replication_id: replication_id.to_owned(),
                offset: state.end,
            }),
        )
    }

    /// The generation, if the spool has the stream from `position` on.
    pub(super) fn generation_at(&self, position: &FollowPosition) -> Option<u64> {
        let state = self.state.lock();
        state.continues(position).then_some(state.generation)
    }

    /// Records that the stream goes on under this replication id.
    pub(super) fn continue_as(&self, generation: u64, replication_id: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        let is_new = state.generation == generation && state.replication_id() != Some(replication_id);
        if let Some(origin) = state.origin.as_mut().filter(|_| is_new) {
            origin.replication_ids.push(replication_id.to_owned());
            write_json(&self.folder.join(ORIGIN), origin)?;
        }
        Ok(())
    }

    /// Whether the stream has reached the limit of the spool.
    pub(super) fn is_full(&self) -> bool {
        let state = self.state.lock();
        state.end - state.first() >= self.bytes_max
    }

    /// Appends bytes of the stream. Returns `false` if the spool was cleared since `generation`.
    pub(super) fn append(&self, generation: u64, bytes: &[u8]) -> io::Result<bool> {
        let state = &mut *self.state.lock();
        if state.generation != generation {
            return Ok(false);
        }
        if state.arrivals.len() < ARRIVALS_MAX
            && state.arrivals.back().is_none_or(|(_, at)| at.elapsed() >= ARRIVAL_INTERVAL)
        {
            state.arrivals.push_back((state.end, Instant::now()));
        }
        for bytes in bytes.chunks(FRAME_BYTES_MAX) {
            let segment_bytes = SEGMENT_BYTES.min(self.bytes_max / 4);
            let has_room = state.segments.back().is_some_and(|first| state.end - first < segment_bytes);
            // After a failed write, the file may end in a part of a frame, and takes no more.
            let mut file = match state.open.take().filter(|_| has_room) {
                Some(file) => file,
                None => {
                    let file = File::create(self.segment(state.end))?;
                    if state.segments.back() != Some(&state.end) {
                        state.segments.push_back(state.end);
                    }
                    file
                }
            };
            let head = [bytes.len() as u32, crc32fast::hash(bytes)].map(u32::to_le_bytes);
            file.write_all(&[head.as_flattened(), bytes].concat())?;
            (state.open, state.end) = (Some(file), state.end + bytes.len() as u64);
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
        self.changed.wait_while_for(&mut state, |state| state.origin.is_none(), wait);
        let Some(origin) = &state.origin else { return Ok(None) };
        let (start, offset) = match (position.filter(|position| state.continues(position)), origin.snapshot) {
            (Some(position), _) => (Start::Continue, position.offset),
            (None, Some(offset)) => {
                let point = StreamPoint { replication_id: origin.replication_ids[0].clone(), offset };
                (Start::Copy(point, File::open(self.folder.join(SNAPSHOT))?), offset)
            }
            (None, None) => {
                drop(state);
                return self.clear().map(|_| None);
            }
        };
        Ok(Some((start, SpoolReader { spool: self, generation: state.generation, offset, file: None })))
    }

    /// The bytes after `offset`, and the age of the first of them.
    pub(super) fn lag(&self, offset: Option<u64>) -> (u64, Duration) {
        let state = self.state.lock();
        let bytes = state.end.saturating_sub(offset.unwrap_or(0).max(state.first()));
        let oldest = state.arrivals.front().filter(|_| bytes > 0);
        (bytes, oldest.map_or(Duration::ZERO, |(_, at)| at.elapsed()))
    }
}

impl Origin {
    fn has(&self, position: &FollowPosition) -> bool {
        self.replication_ids.contains(&position.replication_id)
    }
}

impl State {
    fn first(&self) -> u64 {
        self.segments.front().copied().unwrap_or(self.end)
    }

    fn replication_id(&self) -> Option<&str> {
        self.origin.as_ref()?.replication_ids.last().map(String::as_str)
    }

    fn continues(&self, position: &FollowPosition) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.has(position))
            && (self.first()..=self.end).contains(&position.offset)
    }
}

/// Reads the stream of one generation.
#[derive(Debug)]
pub(super) struct SpoolReader<'s> {
    spool: &'s StreamSpool,
    pub(super) generation: u64,
    /// The offset of the last byte that was returned.
    offset: u64,
    /// The segment that is being read: the offset before it, and the offset before its next frame.
    file: Option<(u64, u64, File)>,
}

impl SpoolReader<'_> {
    /// Whether the spool still has the reader's generation.
    pub(super) fn is_current(&self) -> bool {
        self.spool.state.lock().generation == self.generation
    }

    /// Waits up to `wait` for bytes, and appends about `limit` of them at most. Returns the current replication id, or
    /// `None` if the spool was cleared.
    pub(super) fn read(
        &mut self,
        out: &mut Vec<u8>,
        limit: usize,
        wait: Duration,
    ) -> io::Result<Option<String>> {
        let mut state = self.spool.state.lock();
        let is_idle = |state: &mut State| state.generation == self.generation && state.end == self.offset;
        self.spool.changed.wait_while_for(&mut state, is_idle, wait);
        if state.generation != self.generation {
            return Ok(None);
        }
        let begin = out.len();
        while self.offset < state.end && out.len() - begin < limit {
            let first = state.segments[state.segments.partition_point(|first| *first <= self.offset) - 1];
            let (_, at, file) = match &mut self.file {
                Some(open) if open.0 == first => open,
                other => other.insert((first, first, File::open(self.spool.segment(first))?)),
            };
            let before = out.len();
            if !read_frame(file, out)? {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a segment is damaged"));
            }
            let length = (out.len() - before) as u64;
            out.drain(before..before + (self.offset - *at).min(length) as usize);
            *at += length;
            self.offset = self.offset.max(*at);
        }
        Ok(state.replication_id().map(str::to_owned))
    }

    /// Deletes the snapshot, and the segments that end at `offset` or before. The database has committed that offset.
    pub(super) fn trim(&self, offset: u64) -> io::Result<()> {
        let folder = &self.spool.folder;
        let state = &mut *self.spool.state.lock();
        if state.generation != self.generation {
            return Ok(());
        }
        if let Some(origin) = state.origin.as_mut().filter(|origin| origin.snapshot.is_some()) {
            origin.snapshot = None;
            write_json(&folder.join(ORIGIN), origin)?;
            fs::remove_file(folder.join(SNAPSHOT))?;
        }
        // A transaction can be longer than the limit, so segments also go once the reader has passed them and the spool is
        // full. After a restart, the source must then send them again.
        let is_full = state.end - state.first() >= self.spool.bytes_max;
        let passed = if is_full { self.offset } else { offset };
        while state.segments.get(1).is_some_and(|next| *next <= passed) {
            state.segments.pop_front().map_or(Ok(()), |first| fs::remove_file(self.spool.segment(first)))?;
        }
        while state.arrivals.get(1).map_or(state.end, |(next, _)| *next) <= offset
            && state.arrivals.pop_front().is_some()
        {}
        Ok(())
    }
}

/// Appends the bytes of the next frame. Returns `false`, and appends nothing, if it is missing or damaged.
fn read_frame(file: &mut impl Read, out: &mut Vec<u8>) -> io::Result<bool> {
    let mut head = [[0; 4]; 2];
    match file.read_exact(head.as_flattened_mut()) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
        read => read?,
    }
    let [length, sum] = head.map(u32::from_le_bytes);
    let before = out.len();
    if length == 0 || length as usize > FRAME_BYTES_MAX {
        return Ok(false);
    }
    out.reserve(length as usize);
    let is_whole = file.take(length.into()).read_to_end(out)? == length as usize;
    let is_sound = is_whole && crc32fast::hash(&out[before..]) == sum;
    if !is_sound {
        out.truncate(before);
    }
    Ok(is_sound)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";

    fn position(replication_id: &str, offset: u64) -> FollowPosition {
        FollowPosition { replication_id: replication_id.to_owned(), offset, db_index: 0 }
    }

    /// A snapshot at offset 100, and the stream in segments of 12 bytes.
    fn filled(folder: &Path) -> StreamSpool {
        let spool = StreamSpool::open(folder, 40, None).unwrap();
        let generation = spool.clear().unwrap();
        spool.create_snapshot().unwrap();
        spool.begin(generation, &StreamPoint { replication_id: "a".to_owned(), offset: 100 }, true).unwrap();
        STREAM.chunks(4).for_each(|bytes| assert!(spool.append(generation, bytes).unwrap()));
        spool.continue_as(generation, "b").unwrap();
        spool
    }

    /// Whether the database must copy, and the stream that it gets.
    fn continued(folder: &Path, position: Option<&FollowPosition>) -> Option<(bool, Vec<u8>)> {
        let spool = StreamSpool::open(folder, 40, position).unwrap();
        let (start, mut reader) = spool.start(position, Duration::ZERO).unwrap()?;
        let mut bytes = Vec::new();
        reader.read(&mut bytes, usize::MAX, Duration::ZERO).unwrap();
        assert_eq!(spool.end().1.unwrap().offset, reader.offset);
        Some((matches!(start, Start::Copy(..)), bytes))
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
        for at in 0..36 {
            let folder = tempfile::tempdir().unwrap();
            let path = filled(folder.path()).segment(112);
            let mut bytes = fs::read(&path).unwrap();
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            assert_eq!(continued(folder.path(), None), Some((true, STREAM[..12 + at / 12 * 4].to_vec())));
        }
    }

    #[test]
    fn trimming_keeps_the_bytes_that_are_not_applied() {
        let folder = tempfile::tempdir().unwrap();
        let spool = filled(folder.path());
        let (_, mut reader) = spool.start(None, Duration::ZERO).unwrap().unwrap();
        reader.read(&mut Vec::new(), usize::MAX, Duration::ZERO).unwrap();
        reader.trim(123).unwrap();
        assert_eq!(spool.lag(Some(123)).0, 13);
        assert!(!spool.segment(100).exists() && !folder.path().join(SNAPSHOT).exists());
        assert_eq!(continued(folder.path(), Some(&position("a", 123))), Some((false, STREAM[23..].to_vec())));
        let generation = reader.generation;
        spool.clear().unwrap();
        assert!(!spool.append(generation, b"late").unwrap() && !reader.is_current());
    }
}
