//! Records which entries are being applied, so that a process that crashes on one can name it at its next start.
//!
//! The file has a pair of words for each open replica: its shard, and the index of the entry or 0. It is never synced:
//! it has to outlive the process, not the machine.

use std::{io, path::Path, sync::Arc};

use meridian_rt::disk::{Disk, Scratch};
use meridian_topology::ShardId;
use parking_lot::Mutex;

/// Replicas beyond this number have no mark.
const MARKS_MAX: usize = 1024;

/// The apply marks of all replicas of a node. The default value records nothing.
#[derive(Clone, Default)]
pub struct Applying {
    file: Option<Arc<dyn Scratch>>,
    free: Arc<Mutex<Vec<usize>>>,
}

impl Applying {
    /// Opens the file. Also returns the entries that the previous process was applying when it ended.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<(Applying, Vec<(ShardId, u64)>)> {
        let Some((file, before)) = disk.scratch(path, 2 * MARKS_MAX)? else { return Ok(Default::default()) };
        let pairs = before.as_chunks::<2>().0.iter().filter(|pair| pair[1] != 0);
        let interrupted = pairs.filter_map(|pair| Some((ShardId(u32::try_from(pair[0]).ok()?), pair[1])));
        let free = Arc::new(Mutex::new((0..MARKS_MAX).rev().collect()));
        Ok((Applying { file: Some(file), free }, interrupted.collect()))
    }

    pub(crate) fn mark(&self, shard: ShardId) -> ApplyMark {
        let mark = ApplyMark { all: self.clone(), pair: self.free.lock().pop() };
        mark.set(0, shard.0.into());
        mark
    }
}

/// The mark of one replica.
pub(crate) struct ApplyMark {
    all: Applying,
    pair: Option<usize>,
}

impl ApplyMark {
    /// Records `index` in the file while `apply` runs.
    pub(crate) fn during<R>(&self, index: u64, apply: impl FnOnce() -> R) -> R {
        self.set(1, index);
        let result = apply();
        self.set(1, 0);
        result
    }

    fn set(&self, word: usize, value: u64) {
        if let (Some(file), Some(pair)) = (&self.all.file, self.pair) {
            file.set(2 * pair + word, value);
        }
    }
}

impl Drop for ApplyMark {
    fn drop(&mut self) {
        self.all.free.lock().extend(self.pair);
    }
}

#[cfg(test)]
mod tests {
    use meridian_rt::disk::RealDisk;

    use super::*;

    #[test]
    fn only_an_unfinished_entry_is_named_and_only_once() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Applying::open(&RealDisk, &directory.path().join("applying")).unwrap();
        let (applying, _) = open();
        let first = applying.mark(ShardId(3));
        let second = applying.mark(ShardId(4));
        first.during(8, || ());
        assert_eq!(second.during(9, || open().1), [(ShardId(4), 9)]);
        assert_eq!(open().1, []);
    }
}
