//! Keeps the commands of a way back on disk, so that each has an offset that outlives the process.
//!
//! The spool is a series of numbered files of frames. A frame is `length u64 | CRC-32 of the length | CRC-32 of the body |
//! body`, and its body is `version u8 | id | from full sync u8 | end u64 | confirmed u64 | length u32 | position | commands`.
//! So the last frame has the whole state. A frame is durable before it is read, and a file has its first frame before its
//! name. All methods block on the disk.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use bytes::{Buf, Bytes};
use meridian_engine::FeedPosition;

const VERSION: u8 = 1;
const HEAD_BYTES: usize = 16;
const ID_BYTES: usize = 40;
/// A file takes no more frames once it has this many bytes, or an eighth of the spool's limit.
const FILE_BYTES: u64 = 16 << 20;
/// A read ends with the frame that reaches this many bytes of commands.
const READ_BYTES: usize = 1 << 20;
const EXTENSION: &str = "spool";
const UNFINISHED: &str = "unfinished";
const LOCK: &str = "lock";

/// The state of a spool after a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SpoolState {
    /// The replication id. Offsets of different ids have nothing in common.
    pub(super) id: String,
    /// Whether offset 0 is a full sync, not the cutover.
    pub(super) is_from_full_sync: bool,
    /// The offset of the oldest command that is kept. It is not part of a frame.
    pub(super) start: u64,
    /// The bytes of all commands so far.
    pub(super) end: u64,
    /// The other server has the commands up to this offset.
    pub(super) confirmed: u64,
    /// The feed's position at `end`.
    pub(super) position: FeedPosition,
}

/// A reader's place in the spool.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    offset: u64,
    /// The number of a file, and the place in it of a frame that is not beyond `offset`.
    frame: Option<(u64, u64)>,
}

impl Cursor {
    pub(super) fn at(offset: u64) -> Cursor {
        Cursor { offset, frame: None }
    }

    pub(super) fn offset(self) -> u64 {
        self.offset
    }
}

#[derive(Clone, Copy, Debug)]
struct SpoolFile {
    /// The offset of its first command.
    start: u64,
    bytes: u64,
}

#[derive(Debug)]
pub(super) struct Spool {
    folder: PathBuf,
    bytes_max: u64,
    state: SpoolState,
    /// By number; never empty once the spool is open.
    files: BTreeMap<u64, SpoolFile>,
    /// The last file; `None` after a failed write, which may have left a part of a frame.
    last: Option<File>,
    _lock: File,
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a file is damaged, or of another version")
}

fn encode(state: &SpoolState, commands: &[u8]) -> Vec<u8> {
    let position = state.position.encode();
    let mut frame = vec![0; HEAD_BYTES];
    frame.push(VERSION);
    frame.extend(state.id.as_bytes());
    frame.push(state.is_from_full_sync.into());
    frame.extend([state.end, state.confirmed].map(u64::to_le_bytes).concat());
    frame.extend((position.len() as u32).to_le_bytes());
    frame.extend(position);
    frame.extend_from_slice(commands);
    let length = ((frame.len() - HEAD_BYTES) as u64).to_le_bytes();
    let sums = [crc32fast::hash(&length), crc32fast::hash(&frame[HEAD_BYTES..])].map(u32::to_le_bytes);
    frame[..HEAD_BYTES].copy_from_slice(&[&length[..], &sums.concat()].concat());
    frame
}

/// The length of the body, and its checksum, if `bytes` begin with a valid head.
fn decode_head(mut bytes: &[u8]) -> Option<(u64, u32)> {
    let length = bytes.try_get_u64_le().ok()?;
    (bytes.try_get_u32_le().ok()? == crc32fast::hash(&length.to_le_bytes()))
        .then_some((length, bytes.try_get_u32_le().ok()?))
}

fn decode_body(mut body: Bytes) -> Option<(SpoolState, Bytes)> {
    if body.try_get_u8().ok()? != VERSION {
        return None;
    }
    let id = String::from_utf8(body.get(..ID_BYTES)?.to_vec()).ok()?;
    body.advance(ID_BYTES);
    let is_from_full_sync = body.try_get_u8().ok()? != 0;
    let end = body.try_get_u64_le().ok()?;
    let confirmed = body.try_get_u64_le().ok()?;
    let length = body.try_get_u32_le().ok()? as usize;
    let position = FeedPosition::decode(body.get(..length)?).ok()?;
    Some((SpoolState { id, is_from_full_sync, start: 0, end, confirmed, position }, body.slice(length..)))
}

/// Reads the frame at `place` of a file of `bytes`, and advances `place`. `None` if it is cut off or fails its checksum.
fn read_frame(file: &File, place: &mut u64, bytes: u64) -> io::Result<Option<(SpoolState, Bytes)>> {
    let mut head = [0; HEAD_BYTES];
    let body_place = *place + HEAD_BYTES as u64;
    let Some(room) = bytes.checked_sub(body_place) else { return Ok(None) };
    file.read_exact_at(&mut head, *place)?;
    let Some((length, sum)) = decode_head(&head).filter(|(length, _)| *length <= room) else {
        return Ok(None);
    };
    let mut body = vec![0; usize::try_from(length).map_err(|_| damaged())?];
    file.read_exact_at(&mut body, body_place)?;
    if crc32fast::hash(&body) != sum {
        return Ok(None);
    }
    *place = body_place + length;
    decode_body(body.into()).map(Some).ok_or_else(damaged)
}

fn path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:012}.{EXTENSION}"))
}

/// The numbers of a folder's files, in order.
fn numbers(folder: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let stem = name.to_str().and_then(|name| name.strip_suffix(EXTENSION)?.strip_suffix('.'));
        numbers.extend(stem.and_then(|stem| stem.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn writing() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options
}

fn lock(folder: &Path) -> io::Result<File> {
    let file = writing().open(folder.join(LOCK))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another process uses it")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn unless_missing(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl Spool {
    /// Creates a spool without commands, which replaces an earlier one.
    pub(super) fn create(folder: &Path, bytes_max: u64, state: SpoolState) -> io::Result<Spool> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        File::open(folder.join(".."))?.sync_all()?;
        let (folder, files, _lock) = (folder.to_owned(), BTreeMap::new(), lock(folder)?);
        let mut spool = Spool { folder, bytes_max, state: state.clone(), files, last: None, _lock };
        spool.replace(state)?;
        Ok(spool)
    }

    /// Opens a spool, and cuts off a last frame that a crash has torn.
    pub(super) fn open(folder: &Path, bytes_max: u64) -> io::Result<Spool> {
        let _lock = lock(folder)?;
        let numbers = numbers(folder)?;
        let newest =
            numbers.last().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "there is no spool"))?;
        let last = OpenOptions::new().read(true).append(true).open(path(folder, *newest))?;
        let bytes = last.metadata()?.len();
        let mut place = 0;
        let mut state = None;
        while let Some((after, _)) = read_frame(&last, &mut place, bytes)? {
            state = Some(after);
        }
        let state = state.ok_or_else(damaged)?;
        if place < bytes {
            // Frames that follow were durable, and may have been sent. Their offsets must not be given to other commands.
            let mut rest = vec![0; usize::try_from(bytes - place).map_err(|_| damaged())?];
            last.read_exact_at(&mut rest, place)?;
            let id_place = HEAD_BYTES + 1;
            let is_frame = |at: usize| rest[at + id_place..].starts_with(state.id.as_bytes());
            if (1..rest.len().saturating_sub(id_place)).any(is_frame) {
                return Err(damaged());
            }
            last.set_len(place)?;
        }
        // A killed process may have written the last frame without a sync.
        last.sync_all()?;
        File::open(folder)?.sync_all()?;
        let mut files = BTreeMap::new();
        for number in numbers {
            let file = File::open(path(folder, number))?;
            let bytes = file.metadata()?.len();
            let (first, commands) = read_frame(&file, &mut 0, bytes)?.ok_or_else(damaged)?;
            if first.id == state.id {
                files.insert(number, SpoolFile { start: first.end - commands.len() as u64, bytes });
            } else {
                fs::remove_file(path(folder, number))?;
            }
        }
        let state = SpoolState { start: files.values().next().map_or(0, |file| file.start), ..state };
        Ok(Spool { folder: folder.to_owned(), bytes_max, state, files, last: Some(last), _lock })
    }

    /// Deletes the spool's files, oldest first, and the folder if nothing else is in it.
    pub(super) fn delete(folder: &Path) -> io::Result<()> {
        if !folder.try_exists()? {
            return Ok(());
        }
        numbers(folder)?.into_iter().try_for_each(|number| fs::remove_file(path(folder, number)))?;
        [UNFINISHED, LOCK]
            .into_iter()
            .try_for_each(|name| unless_missing(fs::remove_file(folder.join(name))))?;
        File::open(folder)?.sync_all()?;
        if fs::read_dir(folder)?.next().is_none() { fs::remove_dir(folder) } else { Ok(()) }
    }

    pub(super) fn state(&self) -> &SpoolState {
        &self.state
    }

    fn bytes(&self) -> u64 {
        self.files.values().map(|file| file.bytes).sum()
    }

    /// Whether further commands may be appended.
    pub(super) fn has_room(&self) -> bool {
        self.bytes() <= self.bytes_max || self.state.confirmed >= self.state.end
    }

    /// Begins anew with another id, atomically.
    pub(super) fn replace(&mut self, state: SpoolState) -> io::Result<()> {
        let old = numbers(&self.folder)?;
        let number = old.last().map_or(1, |last| last + 1);
        self.last = None;
        self.begin_file(number, state.end, &encode(&state, b""))?;
        self.files.retain(|other, _| *other == number);
        self.state = state;
        old.into_iter().try_for_each(|number| fs::remove_file(path(&self.folder, number)))
    }

    fn begin_file(&mut self, number: u64, start: u64, frame: &[u8]) -> io::Result<()> {
        let unfinished = self.folder.join(UNFINISHED);
        let mut file = writing().open(&unfinished)?;
        file.write_all(frame)?;
        file.sync_all()?;
        fs::rename(unfinished, path(&self.folder, number))?;
        File::open(&self.folder)?.sync_all()?;
        self.files.insert(number, SpoolFile { start, bytes: frame.len() as u64 });
        self.last = Some(file);
        Ok(())
    }

    /// Appends commands and the position after them durably. Deletes confirmed files beyond the limit.
    pub(super) fn append(
        &mut self,
        commands: &[u8],
        position: Option<FeedPosition>,
        confirmed: u64,
    ) -> io::Result<()> {
        let position = position.unwrap_or_else(|| self.state.position.clone());
        let state = SpoolState {
            end: self.state.end + commands.len() as u64,
            confirmed,
            position,
            ..self.state.clone()
        };
        if state == self.state {
            return Ok(());
        }
        let mut file = self.last.take().ok_or_else(|| io::Error::other("an earlier write has failed"))?;
        let frame = encode(&state, commands);
        let (&number, last) = self.files.iter_mut().next_back().ok_or_else(damaged)?;
        if last.bytes >= FILE_BYTES.min(self.bytes_max / 8) {
            self.begin_file(number + 1, self.state.end, &frame)?;
        } else {
            file.write_all(&frame)?;
            file.sync_data()?;
            last.bytes += frame.len() as u64;
            self.last = Some(file);
        }
        self.state = state;
        while self.bytes() > self.bytes_max
            && let Some(&SpoolFile { start, .. }) =
                self.files.values().nth(1).filter(|second| second.start <= confirmed)
            && let Some((oldest, _)) = self.files.pop_first()
        {
            self.state.start = start;
            fs::remove_file(path(&self.folder, oldest))?;
        }
        Ok(())
    }

    /// Reads whole frames from the one with the cursor's offset on, which must be before the end, and advances the cursor.
    /// Returns the offset of the first command, and the commands.
    pub(super) fn read(&self, cursor: &mut Cursor) -> io::Result<(u64, Bytes)> {
        let found = self.files.iter().rfind(|(_, file)| file.start <= cursor.offset);
        let (&number, &SpoolFile { bytes, .. }) =
            found.ok_or_else(|| io::Error::other("the commands are deleted"))?;
        let mut place =
            cursor.frame.filter(|(of_frame, _)| *of_frame == number).map_or(0, |(_, place)| place);
        let file = File::open(path(&self.folder, number))?;
        let mut out = Vec::new();
        let mut end = cursor.offset;
        while place < bytes && out.len() < READ_BYTES {
            let (state, commands) = read_frame(&file, &mut place, bytes)?.ok_or_else(damaged)?;
            if state.end > cursor.offset {
                out.extend_from_slice(&commands);
                end = state.end;
            }
        }
        if out.is_empty() {
            return Err(io::Error::other("a file is missing"));
        }
        *cursor = Cursor { offset: end, frame: Some((number, place)) };
        Ok((end - out.len() as u64, out.into()))
    }
}

#[cfg(test)]
mod tests {
    use meridian_engine::ReplayBase;
    use meridian_topology::{ShardId, all_slots};

    use super::{super::first_state, *};

    fn position(index: u64) -> FeedPosition {
        FeedPosition::new(
            1,
            &[ReplayBase { shard: ShardId(1), index, slot_version: 1, slots: vec![all_slots()] }],
        )
        .unwrap()
    }

    fn read_all(spool: &Spool, offset: u64) -> Vec<u8> {
        let mut cursor = Cursor::at(offset);
        let mut all = Vec::new();
        while cursor.offset() < spool.state().end {
            all.extend_from_slice(&spool.read(&mut cursor).unwrap().1);
        }
        all
    }

    #[test]
    fn a_torn_last_frame_is_cut_off_and_damage_before_it_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let mut spool = Spool::create(folder.path(), 1 << 20, first_state(position(0), false)).unwrap();
        assert!(Spool::open(folder.path(), 1 << 20).unwrap_err().to_string().contains("another process"));
        spool.append(b"first", Some(position(1)), 0).unwrap();
        let state = spool.state().clone();
        let whole = spool.bytes() as usize;
        spool.append(b"second", Some(position(2)), 5).unwrap();
        drop(spool);
        let file = path(folder.path(), 1);
        let bytes = fs::read(path(folder.path(), 1)).unwrap();
        for length in (whole..bytes.len()).step_by(13) {
            fs::write(&file, &bytes[..length]).unwrap();
            let mut spool = Spool::open(folder.path(), 1 << 20).unwrap();
            assert_eq!(spool.state(), &state);
            spool.append(b"other", None, 0).unwrap();
            assert_eq!(read_all(&spool, 2), b"firstother");
        }
        let mut flipped = bytes;
        flipped[whole - 1] ^= 1;
        fs::write(&file, flipped).unwrap();
        assert_eq!(Spool::open(folder.path(), 1 << 20).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn only_confirmed_commands_are_deleted_at_the_limit_and_a_new_id_replaces_all() {
        let folder = tempfile::tempdir().unwrap();
        let mut spool = Spool::create(folder.path(), 4000, first_state(position(0), false)).unwrap();
        for number in 0..5 {
            assert_eq!(spool.has_room(), number < 4);
            spool.append(&[number; 1000], Some(position(number.into())), 0).unwrap();
        }
        assert_eq!((spool.state().start, read_all(&spool, 0).len()), (0, 5000));
        spool.append(b"", None, 2500).unwrap();
        drop(spool);
        let mut spool = Spool::open(folder.path(), 4000).unwrap();
        assert!(spool.has_room() && spool.read(&mut Cursor::at(1999)).is_err());
        assert_eq!(
            (spool.state().start, spool.state().confirmed, &spool.state().position),
            (2000, 2500, &position(4))
        );
        assert_eq!(read_all(&spool, 2500), [[2; 1000], [3; 1000], [4; 1000]].concat());
        let next = first_state(position(9), true);
        spool.replace(next.clone()).unwrap();
        drop(spool);
        assert_eq!(Spool::open(folder.path(), 4000).unwrap().state(), &next);
        (0..2).for_each(|_| Spool::delete(folder.path()).unwrap());
        assert!(!folder.path().exists());
    }
}
