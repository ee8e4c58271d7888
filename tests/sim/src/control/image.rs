//! Copies the data directory of a stopped node, and puts the copy back.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use meridian_rt::disk::{Disk, SimDisk};

/// A simulated disk lists only files.
const FOLDERS: [&str; 5] = ["/data", "/data/log", "/data/snapshots", "/data/spool", "/data/trees"];

/// The contents of all files, by path.
#[derive(PartialEq, Eq)]
pub(super) struct DiskImage(BTreeMap<PathBuf, Vec<u8>>);

fn files(disk: &dyn Disk) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for folder in FOLDERS.map(Path::new) {
        match disk.list(folder) {
            Ok(names) => paths.extend(names.iter().map(|name| folder.join(name))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(paths)
}

impl DiskImage {
    pub(super) fn take(disk: &SimDisk) -> io::Result<DiskImage> {
        let disk = disk.mount();
        let mut image = BTreeMap::new();
        for path in files(&*disk)? {
            let file = disk.open(&path, false)?;
            let mut bytes = vec![0; file.len()? as usize];
            assert_eq!(file.read_at(&mut bytes, 0)?, bytes.len(), "a simulated read is whole");
            image.insert(path, bytes);
        }
        Ok(DiskImage(image))
    }

    /// A copy that lacks the last of the files whose paths end like this.
    pub(super) fn without_last(&self, suffix: &str) -> DiskImage {
        let mut files = self.0.clone();
        files.remove(
            self.0.keys().rfind(|path| path.to_string_lossy().ends_with(suffix)).expect("it has one"),
        );
        DiskImage(files)
    }

    pub(super) fn put_back(&self, disk: &SimDisk) -> io::Result<()> {
        let disk = disk.mount();
        files(&*disk)?.iter().try_for_each(|path| disk.remove(path))?;
        for (path, bytes) in &self.0 {
            let file = disk.open(path, true)?;
            file.write_at(bytes, 0)?;
            file.sync()?;
            disk.sync_dir(path.parent().expect("a file is in a folder"))?;
        }
        Ok(())
    }
}
