//! One index on one replica: its documents, and the structures of their fields.

mod dictionary;
mod field;
mod name;
mod ordered;
mod paged;
mod point;
mod prepare;

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use hashbrown::HashTable;
use meridian_command::search::{Datum, DocumentContents, DocumentCopy};
use meridian_topology::{Slot, SlotRange, have_slot, slot_of};
use roaring::RoaringBitmap;
use smallvec::SmallVec;

use crate::{Schema, vector::Vectors};
pub(crate) use dictionary::{Dictionary, GAP};
pub(crate) use field::{FieldIndex, Structure};
use name::Name;
pub(crate) use paged::{Ids, Paged};
pub(crate) use point::Point;
use prepare::{Prepared, fingerprint, prepare};

/// The memory of a document besides its key: its entry, its place in the table, and the allocation's rounding.
const DOCUMENT_BYTES: usize = size_of::<Document>() + 16;
const DUE_BYTES: usize = 32;
/// An index with fewer unused ids is never [sparse](Index::is_sparse).
const UNUSED_IDS_MIN: usize = 10_000;

#[derive(Clone, Debug, Default)]
struct Document {
    key: Name,
    /// 0 if nothing of it expires.
    due_ms: u64,
    slot: Slot,
    /// The number of words in all text fields.
    words: u32,
}

/// The reason why a key is left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) id: u32,
    /// The number of the field, unless the key is too large.
    pub(crate) field: Option<usize>,
    pub(crate) reason: &'static str,
}

/// The documents of one shard under a definition. Documents have ids, which are reused and differ between replicas.
#[derive(Debug)]
pub struct Index {
    pub(crate) schema: Arc<Schema>,
    pub(crate) fields: Vec<FieldIndex>,
    documents: Paged<Document>,
    ids: Ids,
    by_key: HashTable<u32>,
    hasher: RandomState,
    key_bytes: usize,
    dues: BTreeSet<(u64, u32)>,
    /// The documents that queries may return.
    pub(crate) visible: RoaringBitmap,
    /// The keys with a value that does not fit its field. They are in no field's structure.
    pub(crate) failed: RoaringBitmap,
    pub(crate) last_failure: Option<Failure>,
    pub(crate) hidden: Vec<SlotRange>,
    /// The sum of all documents' words.
    pub(crate) words: u64,
}

impl Index {
    pub fn new(schema: Arc<Schema>) -> Index {
        Index {
            fields: schema.fields.iter().map(|field| FieldIndex::new(field, &schema)).collect(),
            schema,
            documents: Paged::new(1),
            ids: Ids::default(),
            by_key: HashTable::new(),
            hasher: RandomState::new(),
            key_bytes: 0,
            dues: BTreeSet::new(),
            visible: RoaringBitmap::new(),
            failed: RoaringBitmap::new(),
            last_failure: None,
            hidden: Vec::new(),
            words: 0,
        }
    }

    pub(crate) fn id_of(&self, key: &[u8]) -> Option<u32> {
        self.by_key.find(self.hasher.hash_one(key), |id| self.key(*id) == key).copied()
    }

    pub(crate) fn key(&self, id: u32) -> &[u8] {
        &self.documents.get(id).key
    }

    pub(crate) fn words_of(&self, id: u32) -> u32 {
        self.documents.get(id).words
    }

    /// Brings one key up to date. Returns whether the index has differed from it.
    pub fn put(&mut self, DocumentCopy { key, due_ms, contents }: DocumentCopy) -> bool {
        let known = self.id_of(&key);
        if contents == DocumentContents::Absent {
            return known.inspect(|id| self.remove(*id)).is_some();
        }
        let id = known.unwrap_or_else(|| self.add(&key));
        let is_changed = known.is_none() | self.set_due(id, due_ms.unwrap_or(0));
        let updated = match contents {
            DocumentContents::Fields(values) => self.update(id, values),
            _ => Err(Failure { id, field: None, reason: "The indexed fields are too large" }),
        };
        match updated {
            Ok(has_new_values) => {
                if !have_slot(&self.hidden, self.documents.get(id).slot) {
                    self.visible.insert(id);
                }
                is_changed | has_new_values | self.forget_failure(id)
            }
            Err(failure) => {
                self.clear(id);
                self.last_failure = Some(failure);
                if let Some(field) = failure.field {
                    self.fields[field].failures += 1;
                }
                is_changed | self.failed.insert(id)
            }
        }
    }

    fn add(&mut self, key: &[u8]) -> u32 {
        let id = self.ids.take();
        self.key_bytes += key.len();
        *self.documents.get_mut(id) = Document { slot: slot_of(key), key: key.into(), ..Document::default() };
        let hash = |id: &u32| self.hasher.hash_one(&self.documents.get(*id).key[..]);
        self.by_key.insert_unique(hash(&id), id, hash);
        id
    }

    /// Replaces the fields whose values have changed, if all of them fit. Returns whether there were any.
    fn update(&mut self, id: u32, values: Vec<Datum>) -> Result<bool, Failure> {
        let mut changes: SmallVec<[(usize, u64, Prepared); 4]> = SmallVec::new();
        for (at, datum) in values.into_iter().enumerate() {
            let print = fingerprint(&datum, &self.hasher);
            if print != self.fields[at].fingerprint(id) {
                let prepared = prepare(&self.schema.fields[at], datum).map_err(|reason| Failure {
                    id,
                    field: Some(at),
                    reason,
                })?;
                changes.push((at, print, prepared));
            }
        }
        let is_changed = !changes.is_empty();
        for (at, print, prepared) in changes {
            self.fields[at].remove(id);
            self.fields[at].insert(id, print, prepared, &self.schema.fields[at], &self.schema);
        }
        self.count_words(id);
        Ok(is_changed)
    }

    fn count_words(&mut self, id: u32) {
        let words =
            self.fields.iter().filter_map(FieldIndex::text).map(|text| text.terms_of(id).len() as u32).sum();
        self.words += u64::from(words);
        self.words -= u64::from(std::mem::replace(&mut self.documents.get_mut(id).words, words));
    }

    fn clear(&mut self, id: u32) {
        self.visible.remove(id);
        self.fields.iter_mut().for_each(|field| field.remove(id));
        self.count_words(id);
    }

    fn forget_failure(&mut self, id: u32) -> bool {
        self.last_failure.take_if(|failure| failure.id == id);
        self.failed.remove(id)
    }

    fn remove(&mut self, id: u32) {
        self.clear(id);
        self.set_due(id, 0);
        self.forget_failure(id);
        let Document { key, .. } = std::mem::take(self.documents.get_mut(id));
        self.key_bytes -= key.len();
        if let Ok(entry) = self.by_key.find_entry(self.hasher.hash_one(&key[..]), |other| *other == id) {
            entry.remove();
        }
        self.ids.free(id);
    }

    fn set_due(&mut self, id: u32, due_ms: u64) -> bool {
        let before = std::mem::replace(&mut self.documents.get_mut(id).due_ms, due_ms);
        if before != due_ms {
            self.dues.remove(&(before, id));
            self.dues.extend((due_ms != 0).then_some((due_ms, id)));
        }
        before != due_ms
    }

    /// The keys that have expired by `time_ms`, wholly or in part. They must be put again.
    pub fn due(&self, time_ms: u64) -> impl Iterator<Item = &[u8]> {
        self.dues.range(..=(time_ms, u32::MAX)).map(|(_, id)| self.key(*id))
    }

    /// The earliest time at which a key is [due](Index::due), in Unix milliseconds.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.dues.first().map(|(due_ms, _)| *due_ms)
    }

    /// The slots whose documents no query sees.
    pub fn hidden(&self) -> &[SlotRange] {
        &self.hidden
    }

    /// Replaces [`Index::hidden`]. A change visits all documents.
    pub fn hide(&mut self, slots: Vec<SlotRange>) {
        if slots != self.hidden {
            self.visible =
                self.ids.used_from(0).filter(|id| !have_slot(&slots, self.documents.get(*id).slot)).collect();
            self.visible -= &self.failed;
            self.hidden = slots;
        }
    }

    /// All keys with their ids, from the id `first` on.
    pub fn keys_from(&self, first: u32) -> impl Iterator<Item = (u32, &[u8])> {
        self.ids.used_from(first).map(|id| (id, self.key(id)))
    }

    /// The number of keys, including hidden and failed ones.
    pub fn keys(&self) -> usize {
        self.by_key.len()
    }

    /// Its memory, without the room that removed documents have left for later ones.
    pub fn bytes(&self) -> usize {
        let fields: usize = self.fields.iter().map(|field| field.bytes(self.keys())).sum();
        size_of::<Index>()
            + self.keys() * DOCUMENT_BYTES
            + self.key_bytes
            + self.dues.len() * DUE_BYTES
            + fields
    }

    /// Whether three quarters of its room are unused. Only a rebuild frees them.
    pub fn is_sparse(&self) -> bool {
        let is_sparse = |ids: &Ids| ids.unused() > UNUSED_IDS_MIN.max(3 * ids.used());
        is_sparse(&self.ids) || self.vectors().any(|vectors| is_sparse(vectors.ids()))
    }

    pub(crate) fn vectors(&self) -> impl Iterator<Item = &Vectors> {
        self.fields.iter().filter_map(FieldIndex::vectors)
    }

    /// The number of vectors that queries scan because they are not in their graph yet.
    pub fn unlinked(&self) -> usize {
        self.vectors().map(Vectors::unlinked).sum()
    }

    /// Does a step of the work on its graphs, which usually takes under a millisecond. Returns whether there was any.
    pub fn link(&mut self) -> bool {
        self.fields.iter_mut().any(|field| match &mut field.structure {
            Structure::Vectors(vectors) => vectors.link(),
            _ => false,
        })
    }
}
