//! Holds the keys of a process: the operator's master keys, and the data keys of its log, snapshots, spool and trees.
//!
//! Data keys are numbered from 1, and [`PLAIN`] stands for no encryption. Every segment and snapshot names its data key
//! in its header ([`KeyHeader`]), so there is no registry of files. New files use the *current* key.
//!
//! Invariant: a data key is durable in both copies of the file `keys` before any file uses it, and stays there until no
//! file on disk names it and no open file uses it.

mod file;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use meridian_cipher::{DataKey, FileKey, KeyId, MasterKeys, Salt};
use meridian_rt::disk::Disk;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::file::KeysFile;
use crate::{
    OpenError,
    directory::{LOG_FOLDER, SNAPSHOTS_FOLDER, SPOOL_FOLDER, TREES_FOLDER},
    log,
    read_only::ReadOnlyDisk,
    snapshot, spool, tree,
};

/// The number that stands for no data key.
pub const PLAIN: u32 = 0;

/// The keys of a process; clones share them. The default value has none, and encrypts nothing.
#[derive(Clone, derive_more::Debug)]
#[debug("Keyring(..)")]
pub struct Keyring(Arc<Shared>);

struct Shared {
    has_master: bool,
    /// The number of the data key for new files. It changes only under the lock.
    current: AtomicU32,
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

struct State {
    masters: Option<Arc<MasterKeys>>,
    /// Encryption was switched off, until the process ends or gets a new data key.
    is_off: bool,
    /// The data keys by number, with `None` for [`PLAIN`]. Each open file holds a reference to its entry.
    keys: BTreeMap<u32, Arc<Option<DataKey>>>,
    /// The highest number that a data key has had.
    newest: u32,
    /// The keys besides the current one that files may still use.
    older: BTreeSet<u32>,
    rotations: u64,
    /// `None` in a process without a log.
    file: Option<KeysFile>,
    /// Whether both copies of the file are intact, and wrapped by the current master key.
    is_saved: bool,
    /// Whether the start found two intact copies of the file that differ.
    had_other_copy: bool,
}

/// The keys in use at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// The master key that wraps the data keys, if the process has one.
    pub master: Option<KeyId>,
    /// The data key of new files, or [`PLAIN`].
    pub current: u32,
    /// The other data keys that files still use. It includes [`PLAIN`] while files remain to be encrypted.
    pub older: BTreeSet<u32>,
}

/// The part of a file's header that identifies its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHeader {
    pub(crate) number: u32,
    pub(crate) salt: Salt,
}

impl KeyHeader {
    pub(crate) const BYTES: usize = 4 + Salt::BYTES;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.salt.0);
    }

    /// Decodes the start of `bytes`. Returns `None` if they are too few, or name no data key.
    pub(crate) fn decode(bytes: &[u8]) -> Option<KeyHeader> {
        let (number, rest) = bytes.split_first_chunk()?;
        let number = u32::from_le_bytes(*number);
        let salt = Salt(*rest.first_chunk()?);
        (number != PLAIN).then_some(KeyHeader { number, salt })
    }
}

/// The key of one open file, if it has one. The data key is not released while this value exists.
#[derive(Clone)]
pub(crate) struct FileCipher {
    own: Option<Arc<(KeyHeader, FileKey)>>,
    _data_key: Arc<Option<DataKey>>,
}

impl FileCipher {
    pub(crate) fn header(&self) -> Option<&KeyHeader> {
        self.own.as_ref().map(|own| &own.0)
    }

    pub(crate) fn key(&self) -> Option<&FileKey> {
        self.own.as_ref().map(|own| &own.1)
    }

    /// The number of the data key, or [`PLAIN`].
    pub(crate) fn number(&self) -> u32 {
        self.header().map_or(PLAIN, |header| header.number)
    }
}

/// A file on disk, and the data key that its header names.
pub(crate) struct KeyUse {
    pub(crate) path: PathBuf,
    /// [`PLAIN`] also if the header is damaged.
    pub(crate) number: u32,
    /// Whether a start reads the file. Spares and unfinished snapshots can be discarded.
    pub(crate) is_needed: bool,
}

impl Default for Keyring {
    fn default() -> Keyring {
        Keyring::new(None)
    }
}

impl Keyring {
    /// A keyring without data keys. [`Inspection::begin`](crate::Inspection::begin) loads those of a node.
    pub fn new(masters: Option<MasterKeys>) -> Keyring {
        let has_master = masters.is_some();
        let state = Mutex::new(State {
            masters: masters.map(Arc::new),
            is_off: false,
            keys: [(PLAIN, Arc::new(None))].into(),
            newest: PLAIN,
            older: BTreeSet::new(),
            rotations: 0,
            file: None,
            is_saved: true,
            had_other_copy: false,
        });
        let current = AtomicU32::new(PLAIN);
        let changed = watch::Sender::new(());
        Keyring(Arc::new(Shared { has_master, current, state, changed }))
    }

    /// A keyring with one data key, which is stored nowhere.
    pub(crate) fn ephemeral() -> Result<Keyring, meridian_cipher::Error> {
        let keyring = Keyring::new(None);
        keyring.0.state.lock().keys.insert(1, Arc::new(Some(DataKey::generate()?)));
        keyring.0.current.store(1, Relaxed);
        Ok(keyring)
    }

    /// Whether the process was started with a master key.
    pub fn has_master(&self) -> bool {
        self.0.has_master
    }

    /// All master keys, for reading files that carry their own wrapped key.
    pub fn masters(&self) -> Option<Arc<MasterKeys>> {
        self.0.state.lock().masters.clone()
    }

    /// The master keys for writing such files; `None` if new files are not encrypted.
    pub fn wrapping(&self) -> Option<Arc<MasterKeys>> {
        let state = self.0.state.lock();
        if !state.is_off { state.masters.clone() } else { None }
    }

    /// The keys in use now.
    pub fn state(&self) -> KeyState {
        let state = self.0.state.lock();
        let master = state.masters.as_ref().map(|masters| masters.current());
        KeyState { master, current: self.current(), older: state.older.clone() }
    }

    /// Subscribes to changes of the current data key and of the master keys.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    /// Loads the data keys of a locked data directory. It writes nothing.
    ///
    /// # Errors
    /// If the master key is missing, a file names a data key that the directory lacks, both copies of the file `keys`
    /// are damaged, or the disk fails.
    pub(crate) fn unlock(&self, disk: Arc<dyn Disk>, directory: &Path) -> Result<(), OpenError> {
        let state = &mut *self.0.state.lock();
        let found = KeysFile { disk: Arc::new(ReadOnlyDisk::of(&disk)), directory: directory.to_owned() };
        let loaded = found.load(state.masters.as_deref())?;
        state.keys.extend(loaded.keys.into_iter().map(|(number, key)| (number, Arc::new(Some(key)))));
        state.newest = state.keys.keys().next_back().copied().unwrap_or(PLAIN);
        (state.is_saved, state.had_other_copy) = (loaded.is_current, loaded.has_other_copy);
        state.older = state.keys.keys().copied().filter(|number| *number != PLAIN).collect();
        if self.has_master() {
            for used in uses(&found).map_err(OpenError::io(directory))? {
                if used.is_needed && !state.keys.contains_key(&used.number) {
                    return Err(OpenError::MissingDataKey { path: used.path, number: used.number });
                }
                state.older.insert(used.number);
            }
        }
        state.older.remove(&state.newest);
        self.0.current.store(state.newest, Relaxed);
        state.file = Some(KeysFile { disk, ..found });
        Ok(())
    }

    /// Checks that the master keys open the data keys of a directory, and loads nothing.
    pub(crate) fn check_masters(&self, disk: &Arc<dyn Disk>, directory: &Path) -> Result<(), OpenError> {
        let found = KeysFile { disk: Arc::new(ReadOnlyDisk::of(disk)), directory: directory.to_owned() };
        found.load(self.masters().as_deref()).map(drop)
    }

    /// Adds advice to an error of a start if the file `keys` of another node can have caused it.
    pub(crate) fn explain(&self, error: OpenError) -> OpenError {
        let fits = matches!(error, OpenError::Corrupt { .. } | OpenError::MissingDataKey { .. });
        if fits && self.0.state.lock().had_other_copy {
            OpenError::KeysDiffer(Box::new(error))
        } else {
            error
        }
    }

    /// Completes the start. With a master key, it creates the first data key, or wraps the existing ones again if the
    /// master key is new or a copy of their file is damaged. That overwrites both copies, so the keys must have opened
    /// the log before.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn activate(&self) -> io::Result<()> {
        if self.has_master() && self.current() == PLAIN {
            return self.rotate().map(drop);
        }
        let mut state = self.0.state.lock();
        if !state.is_saved {
            state.save(&state.keys, state.masters.as_deref())?;
            state.is_saved = true;
        }
        Ok(())
    }

    /// Creates a data key, and makes it the current one. Returns its number. Existing files keep their keys until
    /// [`reencrypt`](crate::reencrypt()) rewrites them.
    ///
    /// # Errors
    /// If the process has no master key, or the disk fails. The current key then stays.
    pub fn rotate(&self) -> io::Result<u32> {
        let mut state = self.0.state.lock();
        let number = state.newest.checked_add(1).ok_or_else(|| io::Error::other("too many data keys"))?;
        let mut keys = state.keys.clone();
        keys.insert(number, Arc::new(Some(DataKey::generate().map_err(io::Error::other)?)));
        state.save(&keys, state.masters.as_deref())?;
        (state.keys, state.newest, state.is_saved) = (keys, number, true);
        self.switch(&mut state, number);
        Ok(number)
    }

    /// Stops encrypting new files. A later start with a master key encrypts again.
    pub fn switch_off(&self) {
        self.switch(&mut self.0.state.lock(), PLAIN);
    }

    fn switch(&self, state: &mut State, number: u32) {
        state.older.insert(self.0.current.swap(number, Relaxed));
        state.older.remove(&number);
        state.is_off = number == PLAIN;
        state.rotations += 1;
        self.0.changed.send_replace(());
    }

    /// Replaces the master keys, and wraps the data keys with the first of them. Returns whether that one is new.
    ///
    /// # Errors
    /// If `masters` lacks the master key in use, or the disk fails. The process then keeps its master keys.
    pub fn replace_masters(&self, masters: MasterKeys) -> io::Result<bool> {
        let mut state = self.0.state.lock();
        let before = state.masters.as_ref().ok_or_else(no_master)?.current();
        if !masters.ids().any(|id| id == before) {
            let text = format!("the master key {before} is in use: keep it on a line after the new key");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let is_new = masters.current() != before;
        if state.file.is_some() && (is_new || !state.is_saved) {
            // After a failure the two copies may differ, so the next reload writes them whichever key it brings.
            state.is_saved = false;
            state.save(&state.keys, Some(&masters))?;
            state.is_saved = true;
        }
        state.masters = Some(Arc::new(masters));
        self.0.changed.send_replace(());
        Ok(is_new)
    }

    /// The number of the data key for new files, or [`PLAIN`]. Costs one atomic load.
    pub(crate) fn current(&self) -> u32 {
        self.0.current.load(Relaxed)
    }

    /// The key for a new file, with a new salt. `purpose` names the kind of file.
    pub(crate) fn for_new_file(&self, purpose: &str) -> io::Result<FileCipher> {
        let state = self.0.state.lock();
        let header = match self.current() {
            PLAIN => None,
            number => Some(KeyHeader { number, salt: Salt::generate().map_err(io::Error::other)? }),
        };
        Ok(state.cipher(header, purpose).expect("the current key is never released"))
    }

    /// The key of the file at `path`, whose header has `header`.
    pub(crate) fn for_file(
        &self,
        path: &Path,
        header: Option<KeyHeader>,
        purpose: &str,
    ) -> Result<FileCipher, OpenError> {
        self.0.state.lock().cipher(header, purpose).ok_or_else(|| OpenError::MissingDataKey {
            path: path.to_owned(),
            number: header.map_or(PLAIN, |header| header.number),
        })
    }

    /// Destroys the older data keys that no file uses any more.
    pub(crate) fn release(&self) -> io::Result<()> {
        // Open files are checked first: a file that is closed afterwards is on disk by then, where the scan finds it.
        let (file, rotations, mut used) = {
            let state = self.0.state.lock();
            let Some(file) = state.file.clone() else { return Ok(()) };
            let open = state.keys.iter().filter(|(_, key)| Arc::strong_count(key) > 1);
            (file, state.rotations, open.map(|(number, _)| *number).collect::<BTreeSet<u32>>())
        };
        used.extend(uses(&file)?.iter().map(|used| used.number));
        // A power failure must not bring back a deleted file whose key is gone.
        for folder in [LOG_FOLDER, SNAPSHOTS_FOLDER, SPOOL_FOLDER, TREES_FOLDER] {
            match file.disk.sync_dir(&file.directory.join(folder)) {
                Err(error)
                    if [SPOOL_FOLDER, TREES_FOLDER].contains(&folder)
                        && error.kind() == io::ErrorKind::NotFound => {}
                synced => synced?,
            }
        }
        let mut state = self.0.state.lock();
        if state.rotations != rotations {
            return Ok(());
        }
        used.insert(self.current());
        // A start continues with the highest key in the file, which must not be one that a rotation has retired.
        if used.iter().any(|number| *number != PLAIN) {
            used.insert(state.newest);
        }
        let mut keys = state.keys.clone();
        keys.retain(|number, _| *number == PLAIN || used.contains(number));
        if keys.len() < state.keys.len() {
            state.save(&keys, state.masters.as_deref())?;
            state.keys = keys;
        }
        used.remove(&self.current());
        state.older = used;
        Ok(())
    }
}

impl State {
    fn cipher(&self, header: Option<KeyHeader>, purpose: &str) -> Option<FileCipher> {
        let data_key = self.keys.get(&header.map_or(PLAIN, |header| header.number))?;
        let own = header.zip(Option::as_ref(data_key));
        let own = own.map(|(header, key)| Arc::new((header, key.file_key(&header.salt, purpose))));
        Some(FileCipher { own, _data_key: Arc::clone(data_key) })
    }

    fn save(
        &self,
        keys: &BTreeMap<u32, Arc<Option<DataKey>>>,
        masters: Option<&MasterKeys>,
    ) -> io::Result<()> {
        let (file, masters) = self.file.as_ref().zip(masters).ok_or_else(no_master)?;
        file.save(keys.iter().filter_map(|(number, key)| Some((*number, Option::as_ref(key)?))), masters)
    }
}

fn no_master() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "the node was started without a master key")
}

/// Reads the headers of all segments, spares, snapshots, spool files and trees.
fn uses(file: &KeysFile) -> io::Result<Vec<KeyUse>> {
    type Inspect = fn(&dyn Disk, &Path) -> io::Result<Option<KeyUse>>;
    let mut uses = Vec::new();
    for (folder, inspect) in [
        (LOG_FOLDER, log::key_use as Inspect),
        (SNAPSHOTS_FOLDER, snapshot::key_use),
        (SPOOL_FOLDER, spool::key_use),
        (TREES_FOLDER, tree::key_use),
    ] {
        let folder = file.directory.join(folder);
        // A file may be renamed between the listing and its inspection, so the scan repeats until none has vanished.
        let mut is_complete = false;
        while !is_complete {
            is_complete = true;
            let names = match file.disk.list(&folder) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                names => names?,
            };
            for name in names {
                match inspect(&*file.disk, &folder.join(name)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => is_complete = false,
                    found => uses.extend(found?),
                }
            }
        }
    }
    Ok(uses)
}
