//! The real tree: `lsm-tree` without its memtable and its blob files. Every commit is one ingested run.
//!
//! | trap of the library | guard |
//! |---|---|
//! | lookups wait for the syncs of a commit; a reader by sequence number keeps all later files | a view holds the tables of one version, and takes no lock |
//! | the list of files is never verified, and opening deletes the tables that it lacks; without `current`, it makes an empty tree | [`verify_list`] |
//! | with 256 unmerged runs, a commit succeeds and the tree never opens again | a commit merges first at [`RUNS_MAX`] |
//! | a dropped range frees no disk | the older versions are released after every change |
//! | a failed commit may have reached the disk, and leaves files | [`Tree`](super::Tree) opens it again after any error |
//! | after that, the number of a table that an older view deletes may be used again | [`Shared::next_table`] |

use std::{
    fs, io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use lsm_tree::{
    AbstractTree, AnyTree, BoxedIterator, Cache, Config, SeqNo, SequenceNumberCounter, Slice, Table,
    compaction::Leveled, config::PinningPolicy, file::CURRENT_VERSION_FILE, merge::Merger,
    mvcc_stream::MvccStream, table::filter::standard_bloom,
};
use xxhash_rust::xxh3::xxh3_128;

use super::{Backend, Run, StoredRow, StoredRows};
use crate::durable::damaged;

/// The most unmerged runs. Each lookup asks the filter of every one.
pub(super) const RUNS_MAX: usize = 64;
/// Bytes of blocks that the trees of a node keep in memory together.
pub const BLOCK_CACHE_BYTES: u64 = 32 << 20;
/// Linux' `EIO`, with which a device reports a sector that it cannot read.
const DEVICE_ERROR: i32 = 5;

/// What the trees of a node share.
#[derive(Default)]
pub(super) struct Shared {
    cache: OnceLock<Arc<Cache>>,
    /// Above the number of every table of the trees that this process has closed.
    next_table: Arc<AtomicU64>,
}

pub(super) struct LsmTree {
    path: PathBuf,
    tree: AnyTree,
    next_table: Arc<AtomicU64>,
}

/// Converts an error of the library in the tree at `path`. All that a retry cannot fix becomes [`io::ErrorKind::InvalidData`].
fn convert(path: &Path, error: lsm_tree::Error) -> io::Error {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    let (kind, cause) = match error {
        lsm_tree::Error::Io(error) => {
            let is_damage = matches!(error.kind(), InvalidInput | NotFound | UnexpectedEof);
            (if is_damage { InvalidData } else { error.kind() }, error.to_string())
        }
        other => (InvalidData, format!("damaged: {other:?}")),
    };
    io::Error::new(kind, format!("{}: {cause}", path.display()))
}

/// Like [`convert`], for a read. A device that fails a write may well take the next.
fn convert_read(path: &Path, error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) if error.raw_os_error() == Some(DEVICE_ERROR) => {
            io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
        }
        error => convert(path, error),
    }
}

/// Checks the list of files against the checksum in `current`, and makes both durable: a failed commit, or a process that was
/// killed, may have left them unsynced.
fn verify_list(path: &Path) -> io::Result<()> {
    let read = |name: &str| {
        let path = path.join(name);
        let synced = fs::File::open(&path).and_then(|file| file.sync_all());
        synced.and_then(|()| fs::read(&path)).map_err(|error| convert(&path, error.into()))
    };
    let current = read(CURRENT_VERSION_FILE)?;
    let (version, checksum) = current.split_first_chunk().ok_or_else(|| damaged(path))?;
    let list = read(&format!("v{}", u64::from_le_bytes(*version)))?;
    // The last byte names the kind of checksum.
    if checksum != [&xxh3_128(&list).to_le_bytes()[..], &[0]].concat() {
        return Err(damaged(&path.join(CURRENT_VERSION_FILE)));
    }
    fs::File::open(path)?.sync_all()
}

impl LsmTree {
    pub(super) fn open(path: &Path, shared: &Shared, is_new: bool) -> io::Result<LsmTree> {
        if !is_new {
            verify_list(path)?;
        }
        let cache = shared.cache.get_or_init(|| Arc::new(Cache::with_capacity_bytes(BLOCK_CACHE_BYTES)));
        let sequence = SequenceNumberCounter::default();
        let config = Config::new(path, sequence.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::clone(cache))
            // Each table keeps its file open, so that a view outlives the file's name.
            .use_descriptor_table(None)
            // Indexes and filters then live in the cache, so memory does not grow with the keys.
            .index_block_partitioning_policy(PinningPolicy::all(true))
            .filter_block_partitioning_policy(PinningPolicy::all(true));
        let tree = config.open().map_err(|error| convert(path, error))?;
        sequence.set(tree.get_highest_persisted_seqno().map_or(1, |highest| highest + 1));
        if let AnyTree::Standard(tree) = &tree {
            tree.table_id_counter.fetch_max(shared.next_table.load(Ordering::Relaxed));
        }
        Ok(LsmTree { path: path.to_owned(), tree, next_table: Arc::clone(&shared.next_table) })
    }

    pub(super) fn remove(path: &Path) -> io::Result<()> {
        match fs::remove_dir_all(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Makes a change, and releases the older versions. Views hold their own tables.
    fn change(&self, change: impl FnOnce(&AnyTree) -> lsm_tree::Result<()>) -> io::Result<()> {
        let release = |()| self.tree.get_version_history_lock().maintenance(&self.path, SeqNo::MAX);
        change(&self.tree).and_then(release).map_err(|error| convert(&self.path, error))
    }
}

impl Drop for LsmTree {
    fn drop(&mut self) {
        self.next_table.fetch_max(self.tree.next_table_id(), Ordering::Relaxed);
    }
}

impl Backend for LsmTree {
    fn commit(&mut self, run: Run<'_>) -> io::Result<()> {
        while self.tree.l0_run_count() >= RUNS_MAX {
            if !self.merge()? {
                return Err(io::Error::other(format!("{}: its runs cannot be merged", self.path.display())));
            }
        }
        let mut run = run.peekable();
        // An ingestion without rows would leave an empty file.
        if run.peek().is_none() {
            return Ok(());
        }
        self.change(|tree| {
            let mut ingestion = tree.ingestion()?;
            for (key, value) in run {
                match value {
                    Some(value) => ingestion.write(key, value)?,
                    None => ingestion.write_tombstone(key)?,
                }
            }
            ingestion.finish()
        })
    }

    fn merge(&mut self) -> io::Result<bool> {
        let before = self.tree.current_version().id();
        self.change(|tree| tree.compact(Arc::new(Leveled::default()), SeqNo::MAX))?;
        Ok(self.tree.current_version().id() != before)
    }

    fn drop_files(&mut self, is_dead: &dyn Fn(&[u8], &[u8]) -> bool) -> io::Result<()> {
        let ranges: Vec<_> =
            self.tree.current_version().iter_tables().map(|table| table.metadata.key_range.clone()).collect();
        for range in ranges.iter().filter(|range| is_dead(range.min(), range.max())) {
            self.change(|tree| tree.drop_range::<&Slice, _>(range.min()..=range.max()))?;
        }
        Ok(())
    }

    fn view(&self) -> Arc<dyn StoredRows> {
        let version = self.tree.current_version();
        let runs = version.iter_levels().flat_map(|level| level.iter());
        Arc::new(Version { path: self.path.as_path().into(), runs: runs.map(|run| run.to_vec()).collect() })
    }

    fn bytes(&self) -> u64 {
        self.tree.disk_space()
    }
}

/// The tables of one version: the runs from the newest to the oldest, each in the order of its keys.
struct Version {
    path: Arc<Path>,
    runs: Vec<Vec<Table>>,
}

/// The tables of a run that may have `key` or later ones.
fn tables_from<'r>(run: &'r [Table], key: &[u8]) -> &'r [Table] {
    &run[run.partition_point(|table| **table.metadata.key_range.max() < *key)..]
}

impl StoredRows for Version {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let hash = standard_bloom::Builder::get_hash(key);
        let tables = self.runs.iter().filter_map(|run| tables_from(run, key).first());
        for table in tables.filter(|table| table.metadata.key_range.contains_key(key)) {
            if let Some(row) =
                table.get(key, SeqNo::MAX, hash).map_err(|error| convert_read(&self.path, error))?
            {
                return Ok((!row.is_tombstone()).then(|| row.value.to_vec()));
            }
        }
        Ok(None)
    }

    fn range(&self, first: Vec<u8>, shared: usize) -> Box<dyn Iterator<Item = io::Result<StoredRow>>> {
        let (_, end) = lsm_tree::range::prefix_to_range(&first[..shared]);
        let bounds = (Bound::Included(Slice::from(&first[..])), end);
        let runs = self.runs.iter().map(|run| -> BoxedIterator<'static> {
            let begins_in_range = |table: &&Table| match &bounds.1 {
                Bound::Excluded(end) => table.metadata.key_range.min() < end,
                Bound::Included(_) | Bound::Unbounded => true,
            };
            let tables: Vec<Table> =
                tables_from(run, &first).iter().take_while(begins_in_range).cloned().collect();
            let bounds = bounds.clone();
            Box::new(tables.into_iter().flat_map(move |table| table.range(bounds.clone())))
        });
        let path = Arc::clone(&self.path);
        Box::new(MvccStream::new(Merger::new(runs.collect())).filter_map(move |row| match row {
            Ok(row) => (!row.is_tombstone()).then(|| Ok((row.key.user_key.to_vec(), row.value.to_vec()))),
            Err(error) => Some(Err(convert_read(&path, error))),
        }))
    }
}
