//! Turns the keys that a checkpoint's walk has copied into changes of rows. Most of it needs no access to the engine.
//!
//! The changes follow from the old rows and the new keys alone, so the counts and the expiry rows of a tree always fit its keys.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io, mem,
    sync::Arc,
};

use fastcdc::v2020::{FastCDC, Normalization};
use meridian_topology::{OwnedBytes, RowChange, RowKey, Rows};
use siphasher::sip128::SipHasher13;

use super::{
    row::{self, Counts, KeyRow, RecordHead, RecordHeads, WHOLE_BYTES_MAX},
    sizes::{self, LISTED_BYTES_MIN},
};
use crate::{
    keyspace::{ExpiryEntry, KeyLocation, SealedSpaces, Store, StoredKey, dues},
    local::Local,
    snapshot::{CHECKPOINT, Walk, encode_record},
};

/// The smallest, the average and the largest size of a piece.
const PIECE_BYTES: [usize; 3] = [4 << 10, 16 << 10, 64 << 10];
/// The keys of new spaces are committed whenever they take this much memory, so that a first spill needs no second copy.
const EARLY_BYTES: usize = 32 << 20;
/// The memory of a location on its way into the tree, besides its records.
const LOCATION_BYTES: usize = 160;
/// The bytes of keys that [`write_rows`] copies at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Commits rows to a tree, and returns the view that has them.
pub type Commit<'c> = dyn FnMut(Vec<RowChange>) -> io::Result<Arc<dyn Rows>> + 'c;

/// Copies of keys for the tree. Those of one location are adjacent.
#[derive(Debug)]
pub(crate) struct ChangedKeys {
    local: Local,
    /// Each with its space, its location and its size in memory.
    keys: Vec<(u64, KeyLocation, usize, StoredKey)>,
    bytes: usize,
}

impl ChangedKeys {
    pub(crate) fn new(local: Local) -> ChangedKeys {
        ChangedKeys { local, keys: Vec::new(), bytes: 0 }
    }

    pub(crate) fn local(&self) -> Local {
        self.local
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a copy of a key. That of a large collection shares its elements.
    pub(crate) fn push(&mut self, space: u64, place: KeyLocation, record: &StoredKey) {
        let bytes = record.heap_size().bytes(self.local);
        self.bytes += bytes + size_of::<StoredKey>();
        self.keys.push((space, place, bytes, record.duplicate()));
    }

    pub(crate) fn take(&mut self) -> ChangedKeys {
        mem::replace(self, ChangedKeys::new(self.local))
    }
}

/// One step of a checkpoint's walk.
#[derive(Debug)]
pub struct CheckpointChunk {
    /// The next chunk of the file, unless it is empty.
    pub file: Vec<u8>,
    /// The databases whose keys that has.
    pub owners: Vec<OwnedBytes>,
    changed: ChangedKeys,
}

/// The new keys of a location.
#[derive(Debug, Default)]
struct Location {
    heads: RecordHeads,
    records: Vec<u8>,
    /// The value of its row of [`row::SIZES`]; empty without a large key.
    sizes: Vec<u8>,
}

/// A checkpoint in progress. See [`Engine::begin_checkpoint`](crate::Engine::begin_checkpoint).
#[derive(Debug)]
pub struct Checkpoint {
    rows: Arc<dyn Rows>,
    digests: SipHasher13,
    sealed: SealedSpaces,
    /// The locations of spaces that the tree has, and of new ones.
    changed: BTreeMap<(u64, KeyLocation), Location>,
    new: BTreeMap<(u64, KeyLocation), Location>,
    new_bytes: usize,
    buffer: Vec<u8>,
    /// The change of each sealed space's stored bytes.
    grown: BTreeMap<u64, i64>,
}

impl Checkpoint {
    /// Begins a checkpoint with `walk`, and abandons any that is in progress. `None` if the replica has no tree.
    pub(crate) fn begin(store: &mut Store, first_space: u64, walk: Walk) -> Option<Checkpoint> {
        let rows = Arc::clone(store.view()?.rows());
        Checkpoint::abandon(store);
        let sealed = store.seal(first_space, walk.has_file());
        store.shared.walks.begin_checkpoint(walk);
        let (first, second) = store.shared.placing.secret();
        Some(Checkpoint {
            rows,
            digests: SipHasher13::new_with_keys(first, second),
            grown: sealed.keys().map(|space| (*space, 0)).collect(),
            sealed,
            changed: BTreeMap::new(),
            new: BTreeMap::new(),
            new_bytes: 0,
            buffer: Vec::new(),
        })
    }

    pub(crate) fn next_chunk(store: &mut Store, budget: usize) -> Option<CheckpointChunk> {
        let head = store.take_spaces_chunk();
        let walk = store.shared.walks.get(CHECKPOINT).filter(|walk| !walk.has_ended())?;
        let file = head.or_else(|| walk.chunk(&store.databases, budget)).unwrap_or_default();
        for value in walk.take_written() {
            store.shared.lazy_free.add_frozen(value);
        }
        Some(CheckpointChunk { file, owners: walk.last_owners().to_vec(), changed: walk.take_changed()? })
    }

    pub(crate) fn abandon(store: &mut Store) {
        if store.shared.walks.end(CHECKPOINT).is_some() {
            store.unseal();
        }
    }

    pub(crate) fn finish(self, store: &mut Store, rows: Arc<dyn Rows>) {
        let walk = store.shared.walks.end(CHECKPOINT).expect("a committed checkpoint is in progress");
        let view = store.view().expect("a replica keeps its tree").followed_by(rows);
        store.switch_view(view, &self.grown);
        if walk.has_file() {
            let mut bytes = walk.into_bytes();
            for (_, database, _, stored_bytes) in store.spaces() {
                *bytes.entry(database).or_default() += stored_bytes;
            }
            store.end_snapshot(&bytes);
        }
        store.shared.lazy_free.add_other(self);
    }

    /// Encodes the keys of a chunk. It may commit rows of new spaces, which nothing names before the checkpoint's last commit.
    ///
    /// # Errors
    /// If the tree fails. The checkpoint must then be abandoned.
    pub fn add(&mut self, chunk: &mut CheckpointChunk, commit: &mut Commit<'_>) -> io::Result<()> {
        for (space, place, bytes, record) in chunk.changed.take().keys {
            let is_new = self.sealed.get(&space).is_some_and(Option::is_none);
            let locations = if is_new { &mut self.new } else { &mut self.changed };
            let location = locations.entry((space, place)).or_default();
            location.heads.push(RecordHead { bytes: bytes as u64, used: record.used(), dues: dues(&record) });
            // Growing by doubling would leave up to half of each buffer unused.
            self.buffer.clear();
            encode_record(&mut self.buffer, &record);
            location.records.reserve_exact(self.buffer.len());
            location.records.extend_from_slice(&self.buffer);
            if bytes as u64 >= LISTED_BYTES_MIN {
                sizes::encode(&mut location.sizes, &record, bytes as u64);
                self.buffer = Vec::new();
            }
            if is_new {
                self.new_bytes += LOCATION_BYTES + location.records.len();
            }
        }
        if self.new_bytes >= EARLY_BYTES {
            let new = mem::take(&mut self.new);
            self.new_bytes = 0;
            self.rows = commit(self.rows_of(new)?)?;
        }
        Ok(())
    }

    /// The rows for the last commit, after all chunks were added.
    ///
    /// # Errors
    /// If the tree fails. The checkpoint must then be abandoned.
    pub fn last_rows(&mut self) -> io::Result<Vec<RowChange>> {
        let mut locations = mem::take(&mut self.changed);
        // The walk has passed over the sealed locations that were empty.
        for (space, sealed) in &self.sealed {
            for place in sealed.iter().flat_map(|sealed| sealed.iter()) {
                locations.entry((*space, *place)).or_default();
            }
        }
        locations.append(&mut self.new);
        self.rows_of(locations)
    }

    fn rows_of(&mut self, locations: BTreeMap<(u64, KeyLocation), Location>) -> io::Result<Vec<RowChange>> {
        let mut changes = Vec::with_capacity(locations.len());
        let mut counts = BTreeMap::new();
        for ((space, place), location) in locations {
            let changed = self.change(space, place, &location, &mut counts, &mut changes);
            changed.inspect_err(|error| self.rows.report(error))?;
        }
        changes.extend(
            counts.into_iter().map(|(key, counts)| (key, (!counts.keys.is_empty()).then(|| counts.encode()))),
        );
        Ok(changes)
    }

    /// Appends the changes of one location's rows, and updates its counts.
    fn change(
        &mut self,
        space: u64,
        place: KeyLocation,
        Location { heads, records, sizes }: &Location,
        counts: &mut BTreeMap<RowKey, Counts>,
        changes: &mut Vec<RowChange>,
    ) -> io::Result<()> {
        let key = row::key_of(space, place);
        let is_new = self.sealed.get(&space).is_some_and(Option::is_none);
        let old = if is_new { None } else { self.rows.get(&key)? };
        let old = old.as_deref().map(KeyRow::decode).transpose()?.unwrap_or_default();
        if old.heads.is_empty() && heads.is_empty() {
            return Ok(());
        }
        let digests = self.change_pieces(&key, &old, records, changes);
        let body = if digests.is_empty() { records } else { &digests };
        let new = KeyRow { heads: heads.clone(), length: records.len() as u64, body };
        changes.push((key, (!heads.is_empty()).then(|| new.encode())));
        if !sizes.is_empty() || old.heads.iter().any(|head| head.bytes >= LISTED_BYTES_MIN) {
            changes.push((RowKey { kind: row::SIZES, ..key }, (!sizes.is_empty()).then(|| sizes.clone())));
        }
        let [before, after] = [&old, &new].map(|row| expiry_keys(space, place, row));
        changes.extend(before.difference(&after).map(|key| (*key, None)));
        changes.extend(after.difference(&before).map(|key| (*key, Some(Vec::new()))));

        let counts_key = row::counts_key(space, place.slot);
        let counts = match counts.entry(counts_key) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let stored = self.rows.get(&counts_key)?.map(|value| Counts::decode(&counts_key, &value));
                unknown.insert(stored.transpose()?.unwrap_or_default())
            }
        };
        let replace = |sum: u64, old: u64, new: u64| (sum + new).checked_sub(old).ok_or_else(row::damaged);
        counts.bytes = replace(counts.bytes, old.bytes(), new.bytes())?;
        counts.stored_bytes = replace(counts.stored_bytes, old.length, new.length)?;
        let keys = counts.keys.remove(&place.slot).unwrap_or(0);
        let keys = replace(keys.into(), old.heads.len() as u64, heads.len() as u64)?;
        counts.keys.extend((keys > 0).then_some((place.slot, keys as u32)));
        *self.grown.entry(space).or_default() += new.length.cast_signed() - old.length.cast_signed();
        Ok(())
    }

    /// Appends the pieces that are new and deletes those that are obsolete. Returns the digests; none for small records.
    fn change_pieces(
        &self,
        key: &RowKey,
        old: &KeyRow<'_>,
        records: &[u8],
        changes: &mut Vec<RowChange>,
    ) -> Vec<u8> {
        let stored: BTreeSet<u128> = old.digests().collect();
        let mut needed = BTreeSet::new();
        let mut digests = Vec::new();
        if records.len() as u64 > WHOLE_BYTES_MAX {
            // With a known seed, the lengths of the pieces would confirm a guessed value.
            let seed = self.digests.hash(b"pieces").h1;
            let [least, average, most] = PIECE_BYTES;
            for cut in
                FastCDC::with_level_and_seed(records, least, average, most, Normalization::Level1, seed)
            {
                let piece = &records[cut.offset..][..cut.length];
                let digest = self.digests.hash(piece).as_u128();
                digests.extend(digest.to_le_bytes());
                if needed.insert(digest) && !stored.contains(&digest) {
                    changes.push((row::piece_key(key, digest), Some(piece.to_vec())));
                }
            }
        }
        changes.extend(stored.difference(&needed).map(|digest| (row::piece_key(key, *digest), None)));
        digests
    }
}

/// The keys of a location's rows in the expiry indexes.
fn expiry_keys(space: u64, place: KeyLocation, row: &KeyRow<'_>) -> BTreeSet<RowKey> {
    let keys = row.heads.iter().flat_map(|head| {
        let entries =
            (0..head.dues.len()).map(|kind| Some((kind, ExpiryEntry::in_index(kind, place, head.dues)?)));
        entries.flatten().map(|(kind, entry)| row::expiry_key(space, kind, entry))
    });
    keys.collect()
}

/// See [`Engine::write_rows`](crate::Engine::write_rows).
pub(crate) fn write_rows(store: &mut Store, first_space: u64, commit: &mut Commit<'_>) -> io::Result<()> {
    let walk = Walk::of_tree(Local::of(store));
    let mut checkpoint =
        Checkpoint::begin(store, first_space, walk).ok_or_else(|| io::Error::other("no tree"))?;
    let mut write = || {
        while let Some(mut chunk) = Checkpoint::next_chunk(store, CHUNK_BYTES) {
            checkpoint.add(&mut chunk, commit)?;
        }
        commit(checkpoint.last_rows()?)
    };
    let rows = write().inspect_err(|_| Checkpoint::abandon(store))?;
    checkpoint.finish(store, rows);
    Ok(())
}
