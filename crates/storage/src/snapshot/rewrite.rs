//! Finds the snapshot files that use an older data key, and rewrites or deletes them.

use std::{io, path::Path};

use meridian_rt::disk::Disk;

use super::{Named, Snapshots, format::StoredHeader, parse_name};
use crate::{
    OpenError,
    keyring::{KeyUse, PLAIN},
};

/// A copy must leave this much space free for the log, or an eighth of the disk if that is less.
const FREE_BYTES_MIN: u64 = 64 << 20;

/// The data key of a snapshot file, complete or not. `None` for an empty file that is being written, and for other files.
pub(crate) fn key_use(disk: &dyn Disk, path: &Path) -> io::Result<Option<KeyUse>> {
    let is_needed = match parse_name(&path.file_name().unwrap_or_default().to_string_lossy()) {
        Named::Whole(..) | Named::Pending(..) => true,
        Named::Partial(_) | Named::Temporary => false,
        Named::Other => return Ok(None),
    };
    let file = disk.open(path, false)?;
    if file.len()? == 0 {
        return Ok(None);
    }
    let number = match StoredHeader::read(path, &*file) {
        Ok(header) => header.key.map_or(PLAIN, |key| key.number),
        Err(OpenError::Io { source, .. }) => return Err(source),
        Err(_) => PLAIN,
    };
    Ok(Some(KeyUse { path: path.to_owned(), number, is_needed }))
}

impl Snapshots {
    /// Replaces a group's snapshot by a copy with the current data key, if it has another. The copy has the same id and
    /// chunks, so transfers can resume from it.
    pub(crate) fn rewrite_if_older(&self, group: u32) -> io::Result<()> {
        let older = self.latest(group).filter(|file| file.0.cipher.number() != self.0.keys.current());
        let Some(older) = older else { return Ok(()) };
        let space = self.0.disk.space(&self.0.directory)?;
        if space.free < older.0.end + FREE_BYTES_MIN.min(space.total / 8) {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk has no room for a copy"));
        }
        let mut writer = self.build(older.0.header.clone(), Some(older.id()))?;
        for chunk in older.reader() {
            writer.write(&chunk?)?;
        }
        writer.finish().map(drop)
    }

    /// Deletes the interrupted transfers whose files have another data key than the current one.
    pub(crate) fn discard_older_partials(&self) -> io::Result<()> {
        let disk = &*self.0.disk;
        let state = self.0.state.lock();
        for name in disk.list(&self.0.directory)? {
            let path = self.0.directory.join(&name);
            if matches!(parse_name(&name), Named::Partial(_))
                && !state.receiving.contains(&path)
                && key_use(disk, &path)?.is_some_and(|used| used.number != self.0.keys.current())
            {
                disk.remove(&path)?;
            }
        }
        Ok(())
    }
}
