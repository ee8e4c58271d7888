//! The in-memory disks of a test node.

use std::path::Path;

use meridian_rt::disk::SimDisk;

pub(crate) const LOG: &str = "/log";
pub(crate) const SNAPSHOTS: &str = "/snapshots";

/// One disk for the log and one for snapshots, so that they can fail separately. Clones are the same disks.
#[derive(Clone)]
pub(crate) struct Disks {
    pub(crate) log: SimDisk,
    pub(crate) snapshots: SimDisk,
}

impl Disks {
    pub(crate) fn new() -> Self {
        Disks { log: SimDisk::new(1), snapshots: SimDisk::new(2) }
    }

    /// New disks with the same files. The node must not run.
    pub(crate) fn copy(&self) -> Disks {
        let copy = Disks::new();
        copy_files(&self.log, &copy.log, Path::new(LOG));
        copy_files(&self.snapshots, &copy.snapshots, Path::new(SNAPSHOTS));
        copy
    }
}

fn copy_files(from: &SimDisk, to: &SimDisk, directory: &Path) {
    let [from, to] = [from, to].map(SimDisk::mount);
    to.create_dir_all(directory).unwrap();
    for name in from.list(directory).unwrap() {
        let path = directory.join(name);
        let file = from.open(&path, false).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        to.open(&path, true).unwrap().write_at(&bytes, 0).unwrap();
    }
}
