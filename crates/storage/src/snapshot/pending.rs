//! The file of a checkpoint while its rows are being committed: durable, but not yet the group's newest snapshot.
//!
//! Its name has its own id and that of the snapshot which it is to replace, or 0.

use std::{io, path::PathBuf};

use super::{Named, Origin, SnapshotFile, Snapshots, parse_name};

/// Dropping it leaves the file, for a recovery to decide on.
pub(crate) struct PendingFile {
    snapshots: Snapshots,
    group: u32,
    id: u128,
    replaces: Option<u128>,
}

/// The two ids in the name of a pending file, after its group.
pub(super) fn parse_ids(text: &str) -> Option<(u128, Option<u128>)> {
    let (id, replaces) = text.split_once('-')?;
    let replaces = u128::from_str_radix(replaces, 16).ok()?;
    Some((u128::from_str_radix(id, 16).ok()?, (replaces != 0).then_some(replaces)))
}

impl PendingFile {
    pub(super) fn new(snapshots: Snapshots, group: u32, id: u128, replaces: Option<u128>) -> PendingFile {
        PendingFile { snapshots, group, id, replaces }
    }

    pub(super) fn path(&self) -> PathBuf {
        let name = format!("{:010}-{:032x}-{:032x}.pending", self.group, self.id, self.replaces.unwrap_or(0));
        self.snapshots.0.directory.join(name)
    }

    pub(crate) fn id(&self) -> u128 {
        self.id
    }

    /// Makes it the newest snapshot, unless another has been received meanwhile. Returns the newest.
    pub(crate) fn install(self) -> io::Result<SnapshotFile> {
        self.snapshots.install(&self.path(), self.group, Origin::Built { newest: self.replaces })
    }

    pub(crate) fn discard(self) -> io::Result<()> {
        self.snapshots.0.disk.remove(&self.path())
    }
}

impl Snapshots {
    pub(crate) fn pending(&self, group: u32) -> io::Result<Vec<PendingFile>> {
        let names = self.0.disk.list(&self.0.directory)?;
        let pending = names.iter().filter_map(|name| match parse_name(name) {
            Named::Pending(of, (id, replaces)) if of == group => {
                Some(PendingFile::new(self.clone(), group, id, replaces))
            }
            _ => None,
        });
        Ok(pending.collect())
    }
}
