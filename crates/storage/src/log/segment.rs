//! Names segment files and tracks the open ones.
//!
//! `0000000042.log` is the segment of generation 42. The segments of a log are numbered without gaps, and only the
//! newest is written to. `spare-0000000042` is a spare file, which can become a segment.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_rt::disk::{Disk, File};
use parking_lot::RwLock;

use super::record::{self, SEGMENT_HEADER_MAX, Stamp};
use crate::keyring::{FileCipher, KeyUse, PLAIN};

/// An open segment file.
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) stamp: Stamp,
    pub(super) cipher: FileCipher,
    pub(super) file: Box<dyn File>,
}

/// The open segments by generation; shared between the log's writer and all readers.
#[derive(Clone, Default)]
pub(super) struct Segments(Arc<RwLock<BTreeMap<u32, Arc<Segment>>>>);

impl Segments {
    pub(super) fn get(&self, generation: u32) -> Option<Arc<Segment>> {
        self.0.read().get(&generation).cloned()
    }

    /// Whether any segment has another data key than `current`.
    pub(super) fn use_other_key(&self, current: u32) -> bool {
        self.0.read().values().any(|segment| segment.cipher.number() != current)
    }

    pub(super) fn insert(&self, segment: Arc<Segment>) {
        self.0.write().insert(segment.stamp.generation, segment);
    }

    pub(super) fn remove(&self, generation: u32) -> Option<Arc<Segment>> {
        self.0.write().remove(&generation)
    }
}

pub(super) fn segment_path(directory: &Path, generation: u32) -> PathBuf {
    directory.join(format!("{generation:010}.log"))
}

pub(super) fn spare_path(directory: &Path, number: u32) -> PathBuf {
    directory.join(format!("spare-{number:010}"))
}

/// The type of a file in the log's directory, derived from its name.
pub(super) enum Named {
    Segment(u32),
    Spare,
    Head,
    Cut,
    Other,
}

/// The data key of the records in a segment or spare, of which there is only one. `None` for a spare that was never
/// written to, and for other files.
pub(crate) fn key_use(disk: &dyn Disk, path: &Path) -> io::Result<Option<KeyUse>> {
    let is_needed = match name(&path.file_name().unwrap_or_default().to_string_lossy()) {
        Named::Segment(_) => true,
        Named::Spare => false,
        Named::Head | Named::Cut | Named::Other => return Ok(None),
    };
    let mut bytes = [0; SEGMENT_HEADER_MAX];
    let filled = disk.open(path, false)?.read_at(&mut bytes, 0)?;
    let key = record::decode_segment_header(&bytes[..filled]).ok().and_then(|(_, key)| key);
    let number = key.map_or(PLAIN, |key| key.number);
    Ok(bytes.iter().any(|byte| *byte != 0).then(|| KeyUse { path: path.to_owned(), number, is_needed }))
}

pub(super) fn name(file: &str) -> Named {
    let number = |digits: &str| if digits.len() == 10 { digits.parse().ok() } else { None };
    if let Some(generation) = file.strip_suffix(".log").and_then(number) {
        return Named::Segment(generation);
    }
    match file.strip_prefix("spare-").and_then(number) {
        Some(_) => Named::Spare,
        None if file == super::head::FILE => Named::Head,
        None if file == super::cut::FILE => Named::Cut,
        None => Named::Other,
    }
}
