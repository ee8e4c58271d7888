//! The tree of a simulated disk: a sorted map that every commit writes as one file.
//!
//! The disk supplies the faults: power cuts, a lack of space, failed syncs, a commit that fails after it has taken effect, and
//! damage. The model test holds it to the behaviour of the real tree.

use std::{
    collections::BTreeMap,
    io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{Buf, BufMut};
use meridian_rt::disk::{Disk, File};

use super::{Backend, Run, StoredRow, StoredRows};
use crate::durable;

fn file_name(tree: &str) -> String {
    format!("{tree}.rows")
}

pub(super) struct SimulatedTree {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    name: String,
    version: Version,
}

/// A value with its offset in the file.
type PlacedValue = (u64, Vec<u8>);

/// One file, which has `key's length u32 | value's length u32 | key | value` for each row.
#[derive(Clone)]
struct Version {
    path: Arc<Path>,
    file: Arc<dyn File>,
    rows: Arc<BTreeMap<Vec<u8>, PlacedValue>>,
    bytes: u64,
}

impl Version {
    fn read(disk: &dyn Disk, folder: &Path, name: &str) -> io::Result<Version> {
        let path: Arc<Path> = folder.join(name).into();
        let contents = durable::read(disk, folder, name)?.ok_or_else(|| durable::damaged(&path))?;
        let file: Arc<dyn File> = disk.open(&path, false)?.into();
        let bytes = file.len()?;
        let mut rest = &contents[..];
        let mut rows = BTreeMap::new();
        while rest.has_remaining() {
            let lengths = [rest.get_u32_le(), rest.get_u32_le()];
            let [key, value] = lengths.map(|length| rest.copy_to_bytes(length as usize).to_vec());
            rows.insert(key, (bytes - (rest.len() + value.len()) as u64, value));
        }
        Ok(Version { path, file, rows: Arc::new(rows), bytes })
    }

    /// A value, unless the file has other bytes in its place.
    fn checked(&self, (offset, value): &PlacedValue) -> io::Result<Vec<u8>> {
        let mut found = vec![0; value.len()];
        // A read fails only once the host has crashed, and a real process would not have seen that.
        let is_damaged = self.file.read_at(&mut found, *offset).is_ok() && found != *value;
        if is_damaged { Err(durable::damaged(&self.path)) } else { Ok(value.clone()) }
    }
}

impl SimulatedTree {
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        folder: &Path,
        tree: &str,
        is_new: bool,
    ) -> io::Result<SimulatedTree> {
        let name = file_name(tree);
        if is_new {
            durable::write(&*disk, folder, &name, &[])?;
        }
        // Like the real tree, this deletes the remains of a failed commit, and syncs one that has taken effect.
        durable::remove(&*disk, folder, &format!("{name}.next"))?;
        let version = Version::read(&*disk, folder, &name)?;
        Ok(SimulatedTree { disk, folder: folder.to_owned(), name, version })
    }

    pub(super) fn remove(disk: &dyn Disk, folder: &Path, tree: &str) -> io::Result<()> {
        durable::remove(disk, folder, &file_name(tree))
    }

    fn rewrite(&mut self, change: impl FnOnce(&mut BTreeMap<Vec<u8>, Vec<u8>>)) -> io::Result<()> {
        let rows = self.version.rows.iter().map(|(key, (_, value))| (key.clone(), value.clone()));
        let mut rows = rows.collect();
        change(&mut rows);
        let mut contents = Vec::new();
        for (key, value) in rows {
            contents.put_u32_le(key.len() as u32);
            contents.put_u32_le(value.len() as u32);
            contents.extend_from_slice(&key);
            contents.extend_from_slice(&value);
        }
        durable::write(&*self.disk, &self.folder, &self.name, &contents)?;
        self.version = Version::read(&*self.disk, &self.folder, &self.name)?;
        Ok(())
    }
}

impl Backend for SimulatedTree {
    fn commit(&mut self, run: Run<'_>) -> io::Result<()> {
        self.rewrite(|rows| {
            for (key, value) in run {
                match value {
                    Some(value) => rows.insert(key, value),
                    None => rows.remove(&key),
                };
            }
        })
    }

    fn merge(&mut self) -> io::Result<bool> {
        Ok(false)
    }

    fn drop_files(&mut self, is_dead: &dyn Fn(&[u8], &[u8]) -> bool) -> io::Result<()> {
        // The real tree keeps the rows that share a file with live ones, so this keeps every second one.
        let dead = self.version.rows.keys().filter(|key| is_dead(key, key));
        let dropped: Vec<Vec<u8>> = dead.step_by(2).cloned().collect();
        if dropped.is_empty() {
            return Ok(());
        }
        self.rewrite(|rows| rows.retain(|key, _| dropped.binary_search(key).is_err()))
    }

    fn view(&self) -> Arc<dyn StoredRows> {
        Arc::new(self.version.clone())
    }

    fn bytes(&self) -> u64 {
        self.version.bytes
    }
}

impl StoredRows for Version {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.rows.get(key).map(|value| self.checked(value)).transpose()
    }

    fn range(&self, first: Vec<u8>, shared: usize) -> Box<dyn Iterator<Item = io::Result<StoredRow>>> {
        let version = self.clone();
        let prefix = first[..shared].to_vec();
        let mut from = Bound::Included(first);
        Box::new(std::iter::from_fn(move || {
            let next = version.rows.range((from.clone(), Bound::Unbounded)).next();
            let (key, value) = next.filter(|(key, _)| key.starts_with(&prefix))?;
            from = Bound::Excluded(key.clone());
            Some(version.checked(value).map(|value| (key.clone(), value)))
        }))
    }
}
