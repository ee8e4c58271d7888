//! Keeps a stream of bytes on disk, by their offsets. Both directions of a migration use it.
//!
//! A spool is a series of numbered [files of frames](mod@file). Each frame begins with the owner's whole state, so the last one
//! has the current state. A file has its first frame before its name. All methods block on the disk.

mod file;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
pub use file::SpoolKey;
pub(crate) use file::{FrameFile, FrameReader, damaged};

use crate::folder::unless_missing;

/// A file takes no more frames once it has this many bytes, or an eighth of the spool's limit.
const FILE_BYTES: u64 = 16 << 20;
/// A read ends with the frame that reaches this many bytes of the stream.
const READ_BYTES: usize = 1 << 20;
const EXTENSION: &str = "spool";
const UNFINISHED: &str = "unfinished";

/// The state that a spool's owner stores with every frame.
pub(crate) trait FrameState: Sized {
    /// The offset after the frame's bytes.
    fn end(&self) -> u64;
    /// Whether the offsets of both are those of one stream.
    fn is_same_stream(&self, other: &Self) -> bool;
    fn encode(&self) -> Vec<u8>;
    /// The state at the beginning of a frame, and the rest.
    fn decode(body: Bytes) -> Option<(Self, Bytes)>;
}

#[derive(Clone, Debug)]
pub(crate) struct SpoolOptions {
    /// It must exist.
    pub(crate) folder: PathBuf,
    /// The limit that the owner keeps to.
    pub(crate) bytes_max: u64,
    pub(crate) key: Option<SpoolKey>,
    /// Whether a frame is synced before it can be read, so that damage is an error. Otherwise, opening the spool cuts it
    /// at the first damage.
    pub(crate) is_durable: bool,
}

/// A reader's place in a spool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor {
    offset: u64,
    /// The number of a file, and the place in it of a frame that is not beyond `offset`.
    frame: Option<(u64, u64)>,
}

impl Cursor {
    pub(crate) fn at(offset: u64) -> Cursor {
        Cursor { offset, frame: None }
    }

    pub(crate) fn offset(self) -> u64 {
        self.offset
    }
}

#[derive(Clone, Copy, Debug)]
struct SpoolFile {
    /// The offset before its first byte of the stream.
    start: u64,
    bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Spool<S> {
    options: SpoolOptions,
    state: S,
    /// By number; never empty.
    files: BTreeMap<u64, SpoolFile>,
    /// The last file; `None` after a failed write, which may have left a part of a frame.
    last: Option<FrameFile>,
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

/// Deletes the files of the spool in a folder durably, oldest first.
pub(crate) fn delete_spool(folder: &Path) -> io::Result<()> {
    numbers(folder)?.into_iter().try_for_each(|number| fs::remove_file(path(folder, number)))?;
    unless_missing(fs::remove_file(folder.join(UNFINISHED)))?;
    File::open(folder)?.sync_all()
}

fn read_frame<S: FrameState>(file: &FrameFile, place: &mut u64) -> io::Result<Option<(S, Bytes)>> {
    file.read(place)?.map(|body| S::decode(body).ok_or_else(damaged)).transpose()
}

impl<S: FrameState> Spool<S> {
    /// Creates an empty spool, which replaces an earlier one atomically.
    pub(crate) fn create(options: SpoolOptions, state: S) -> io::Result<Spool<S>> {
        let old = numbers(&options.folder)?;
        let mut spool = Spool { options, state, files: BTreeMap::new(), last: None };
        spool.begin_file(old.last().map_or(1, |last| last + 1), &spool.state.encode())?;
        old.into_iter().try_for_each(|number| fs::remove_file(path(&spool.options.folder, number)))?;
        Ok(spool)
    }

    /// Opens a spool, and cuts off a last frame that a crash has torn.
    pub(crate) fn open(options: SpoolOptions) -> io::Result<Spool<S>> {
        let SpoolOptions { folder, key, is_durable, .. } = &options;
        let numbers = numbers(folder)?;
        let mut files = BTreeMap::new();
        let mut newest = None::<(S, FrameFile)>;
        for &number in &numbers {
            let mut file = FrameFile::open(&path(folder, number), key.as_ref())?;
            let mut place = file.first;
            let (mut state, bytes) = read_frame::<S>(&file, &mut place)?.ok_or_else(damaged)?;
            let start = state.end().checked_sub(bytes.len() as u64).ok_or_else(damaged)?;
            match &newest {
                // A crash has interrupted `create`.
                Some((before, _)) if !before.is_same_stream(&state) => {
                    std::mem::take(&mut files)
                        .into_keys()
                        .try_for_each(|old| fs::remove_file(path(folder, old)))?;
                }
                Some((before, _)) if !is_durable && before.end() != start => {
                    fs::remove_file(path(folder, number))?;
                    continue;
                }
                _ => {}
            }
            if !is_durable || numbers.last() == Some(&number) {
                while let Some((after, _)) = read_frame(&file, &mut place)? {
                    state = after;
                }
                // Frames that follow were durable, and may have been sent. Their offsets must not be given to other bytes.
                if *is_durable && file.has_frame_after(place)? {
                    return Err(damaged());
                }
                file.cut(place)?;
            }
            files.insert(number, SpoolFile { start, bytes: file.bytes });
            newest = Some((state, file));
        }
        let (state, last) =
            newest.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "there is no spool"))?;
        // A killed process may have written the last frame without a sync.
        last.sync()?;
        File::open(folder)?.sync_all()?;
        Ok(Spool { options, state, files, last: Some(last) })
    }

    pub(crate) fn options(&self) -> &SpoolOptions {
        &self.options
    }

    /// The state of the last frame.
    pub(crate) fn state(&self) -> &S {
        &self.state
    }

    /// The offset before the oldest byte that is kept.
    pub(crate) fn start(&self) -> u64 {
        self.files.values().next().map_or(0, |file| file.start)
    }

    /// Whether the files exceed the limit.
    pub(crate) fn is_full(&self) -> bool {
        self.files.values().map(|file| file.bytes).sum::<u64>() > self.options.bytes_max
    }

    /// Begins a file at the current end.
    fn begin_file(&mut self, number: u64, body: &[u8]) -> io::Result<()> {
        let SpoolOptions { folder, key, .. } = &self.options;
        let unfinished = folder.join(UNFINISHED);
        let mut file = FrameFile::create(&unfinished, key.as_ref())?;
        file.append(body)?;
        file.sync()?;
        fs::rename(unfinished, path(folder, number))?;
        File::open(folder)?.sync_all()?;
        self.files.insert(number, SpoolFile { start: self.state.end(), bytes: file.bytes });
        self.last = Some(file);
        Ok(())
    }

    /// Appends bytes of the stream, and the state after them.
    pub(crate) fn append(&mut self, state: S, bytes: &[u8]) -> io::Result<()> {
        assert_eq!(state.end(), self.state.end() + bytes.len() as u64, "a state ends with its bytes");
        let mut file = self.last.take().ok_or_else(|| io::Error::other("an earlier write has failed"))?;
        let mut body = state.encode();
        body.extend_from_slice(bytes);
        let (&number, last) = self.files.iter_mut().next_back().ok_or_else(damaged)?;
        if last.bytes >= FILE_BYTES.min(self.options.bytes_max / 8) {
            self.begin_file(number + 1, &body)?;
        } else {
            file.append(&body)?;
            if self.options.is_durable {
                file.sync()?;
            }
            last.bytes = file.bytes;
            self.last = Some(file);
        }
        self.state = state;
        Ok(())
    }

    /// Deletes the oldest file, if it is not the last and ends at `offset` or before. Returns whether it did.
    pub(crate) fn delete_oldest(&mut self, offset: u64) -> io::Result<bool> {
        if self.files.values().nth(1).is_some_and(|second| second.start <= offset)
            && let Some((oldest, _)) = self.files.pop_first()
        {
            return fs::remove_file(path(&self.options.folder, oldest)).map(|()| true);
        }
        Ok(false)
    }

    /// Reads whole frames from the one with the cursor's offset on, which must be before the end, and advances the cursor.
    /// Returns the offset before the first byte, and the bytes.
    pub(crate) fn read(&self, cursor: &mut Cursor) -> io::Result<(u64, Bytes)> {
        let found = self.files.iter().rfind(|(_, file)| file.start <= cursor.offset);
        let (&number, &SpoolFile { bytes, .. }) =
            found.ok_or_else(|| io::Error::other("the commands are deleted"))?;
        let file = FrameFile::open(&path(&self.options.folder, number), self.options.key.as_ref())?;
        let known = cursor.frame.filter(|(of_frame, _)| *of_frame == number);
        let mut place = known.map_or(file.first, |(_, place)| place);
        let mut out = Vec::new();
        let mut end = cursor.offset;
        while place < bytes && out.len() < READ_BYTES {
            let (state, part) = read_frame::<S>(&file, &mut place)?.ok_or_else(damaged)?;
            if state.end() > cursor.offset {
                out.extend_from_slice(&part);
                end = state.end();
            }
        }
        if out.is_empty() {
            return Err(io::Error::other("a file is missing"));
        }
        *cursor = Cursor { offset: end, frame: Some((number, place)) };
        Ok((end - out.len() as u64, out.into()))
    }
}
