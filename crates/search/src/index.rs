//! One index on one replica: its documents, and the structures of their fields.

mod dictionary;
mod field;
mod name;
mod ordered;
mod paged;
mod point;
mod prepare;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use hashbrown::HashTable;
use meridian_command::search::{Datum, DocumentContents, DocumentCopy};
use meridian_topology::{Slot, SlotRange, have_slot, slot_of};
use roaring::RoaringBitmap;
use smallvec::SmallVec;

use crate::{Schema, SearchError, vector::Vectors};
pub(crate) use dictionary::{Dictionary, GAP, Terms};
pub(crate) use field::{FieldIndex, SortValues, Structure};
use name::Name;
pub(crate) use paged::{Ids, Paged};
pub(crate) use point::Point;
use prepare::{Prepared, fingerprint, prepare, score};

/// The memory of a document besides its key: its entry, its place in the table, and the allocation's rounding.
const DOCUMENT_BYTES: usize = size_of::<Document>() + 16;
const DUE_BYTES: usize = 32;
/// The memory of a postponed key or a stop word, besides its text.
const LISTED_BYTES: usize = 48;

#[derive(Clone, Debug, Default)]
pub(crate) struct Document {
    pub(crate) key: Name,
    /// 0 if nothing of it expires.
    due_ms: u64,
    slot: Slot,
    /// The number of words in all text fields, each times the weight of its field.
    pub(crate) words: u32,
}

/// Asks for the memory of one document, beyond that which its earlier values have freed.
struct Growth<'g> {
    may_grow: &'g mut dyn FnMut(usize) -> bool,
    freed: usize,
    wanted: usize,
}

impl Growth<'_> {
    fn take(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.freed);
        self.freed -= bytes - more;
        self.wanted += more;
        more == 0 || (self.may_grow)(more)
    }
}

/// Why the fields of a document are not in the index.
enum Rejection {
    Unfit(Failure),
    /// The fields from this one on lack memory.
    NoRoom(usize),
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
    /// The fields from this one on were added later, and lack some documents.
    complete_fields: usize,
    pub(crate) documents: Paged<Document>,
    /// The values of the `SCORE_FIELD`.
    pub(crate) scores: Paged<Option<f32>>,
    /// The keys that have found no memory, each with the bytes that make another try worthwhile.
    postponed: BTreeMap<Box<[u8]>, usize>,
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
            complete_fields: schema.fields.len(),
            schema,
            documents: Paged::new(1),
            scores: Paged::new(1),
            postponed: BTreeMap::new(),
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

    /// An index without documents, and otherwise like this one.
    pub fn emptied(&self) -> Index {
        let Index { complete_fields, ref hidden, .. } = *self;
        Index { complete_fields, hidden: hidden.clone(), ..Index::new(Arc::clone(&self.schema)) }
    }

    /// Adds the further fields of `schema`, if it begins with the present ones. Queries cannot use them until all keys were
    /// put again, and the index is [complete](Index::complete).
    pub fn extend(&mut self, schema: &Arc<Schema>) -> bool {
        let Some(added) = schema.fields.strip_prefix(&self.schema.fields[..]) else { return false };
        self.fields.extend(added.iter().map(|field| FieldIndex::new(field, schema)));
        self.schema = Arc::clone(schema);
        true
    }

    /// Notes that all fields have all documents.
    pub fn complete(&mut self) {
        self.complete_fields = self.fields.len();
    }

    /// A field for a query.
    pub(crate) fn field(&self, at: usize) -> Result<&FieldIndex, SearchError> {
        self.fields[..self.complete_fields].get(at).ok_or(SearchError::Incomplete)
    }

    pub(crate) fn id_of(&self, key: &[u8]) -> Option<u32> {
        self.by_key.find(self.hasher.hash_one(key), |id| self.key(*id) == key).copied()
    }

    pub(crate) fn key(&self, id: u32) -> &[u8] {
        &self.documents.get(id).key
    }

    /// Brings one key up to date. Returns whether the index has differed from it.
    pub fn put(&mut self, copy: DocumentCopy) -> bool {
        self.put_within(copy, &mut |_| true)
    }

    /// Like [`Index::put`], but asks `may_grow` for the bytes that it adds, a word at a time. After a refusal the key is
    /// [postponed](Index::postponed).
    pub fn put_within(&mut self, copy: DocumentCopy, may_grow: &mut dyn FnMut(usize) -> bool) -> bool {
        let DocumentCopy { key, due_ms, contents } = copy;
        let known = self.id_of(&key);
        if self.postponed.remove(&key).is_some() {
            self.key_bytes -= key.len();
        }
        if contents == DocumentContents::Absent {
            return known.inspect(|id| self.remove(*id)).is_some();
        }
        let growth = &mut Growth { may_grow, freed: 0, wanted: 0 };
        if known.is_none() && !growth.take(DOCUMENT_BYTES + key.len()) {
            return self.postpone(key, growth);
        }
        let id = known.unwrap_or_else(|| self.add(&key));
        let is_changed = known.is_none() | self.set_due(id, due_ms.unwrap_or(0));
        let updated = match contents {
            DocumentContents::Fields(values) => self.update(id, values, growth),
            _ => {
                Err(Rejection::Unfit(Failure { id, field: None, reason: "The indexed fields are too large" }))
            }
        };
        match updated {
            Ok(has_new_values) => is_changed | has_new_values | self.show(id),
            Err(Rejection::Unfit(failure)) => {
                self.clear(id);
                self.last_failure = Some(failure);
                if let Some(field) = failure.field {
                    self.fields[field].failures += 1;
                }
                is_changed | self.failed.insert(id)
            }
            Err(Rejection::NoRoom(field)) => {
                if field < self.complete_fields {
                    self.remove(id);
                } else {
                    self.show(id);
                }
                self.postpone(key, growth)
            }
        }
    }

    /// Lets queries see a document, unless its slot is hidden. Returns whether it had failed.
    fn show(&mut self, id: u32) -> bool {
        if !have_slot(&self.hidden, self.documents.get(id).slot) {
            self.visible.insert(id);
        }
        self.forget_failure(id)
    }

    fn postpone(&mut self, key: Box<[u8]>, growth: &Growth<'_>) -> bool {
        self.key_bytes += key.len();
        // With a margin, a large document is not tried again for every byte that is freed.
        self.postponed.insert(key, growth.wanted + growth.wanted / 8).is_none()
    }

    /// The keys that must be put again once there is room, each with the least bytes for which that is worthwhile.
    pub fn postponed(&self) -> impl Iterator<Item = (&[u8], usize)> {
        self.postponed.iter().map(|(key, bytes)| (&key[..], *bytes))
    }

    /// Whether a postponed key is missing altogether, and not only in fields that are being added.
    pub fn lacks_documents(&self) -> bool {
        self.postponed.keys().any(|key| self.id_of(key).is_none())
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
    fn update(
        &mut self,
        id: u32,
        mut values: Vec<Datum>,
        growth: &mut Growth<'_>,
    ) -> Result<bool, Rejection> {
        let own_score = values.drain(self.fields.len().min(values.len())..).next().and_then(score);
        let mut changes: SmallVec<(usize, u64, Prepared), 4> = SmallVec::new();
        for (at, datum) in values.into_iter().enumerate() {
            let print = fingerprint(&datum, &self.hasher);
            if print != self.fields[at].fingerprint(id) {
                let prepared = prepare(&self.schema.fields[at], datum)
                    .map_err(|reason| Rejection::Unfit(Failure { id, field: Some(at), reason }))?;
                changes.push((at, print, prepared));
            }
        }
        let has_new_score = *self.scores.get(id) != own_score;
        if has_new_score {
            *self.scores.get_mut(id) = own_score;
        }
        if changes.is_empty() {
            return Ok(has_new_score);
        }
        growth.freed += changes.iter().map(|(at, ..)| self.fields[*at].remove(id)).sum::<usize>();
        let refused = changes.into_iter().find_map(|(at, print, prepared)| {
            let is_added =
                self.fields[at].insert(id, print, prepared, (&self.schema.fields[at], &self.schema), growth);
            (!is_added).then_some(at)
        });
        self.count_words(id);
        refused.map_or(Ok(true), |at| Err(Rejection::NoRoom(at)))
    }

    fn count_words(&mut self, id: u32) {
        let fields = self.fields.iter().zip(&self.schema.fields);
        let counts = fields
            .filter_map(|(own, field)| Some(own.text()?.terms_of(id).len() as f64 * field.frequency(1.0)));
        let words = counts.sum::<f64>() as u32;
        if words != self.documents.get(id).words {
            self.words += u64::from(words);
            self.words -= u64::from(std::mem::replace(&mut self.documents.get_mut(id).words, words));
        }
    }

    fn clear(&mut self, id: u32) {
        self.visible.remove(id);
        self.fields.iter_mut().for_each(|field| _ = field.remove(id));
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
        if self.by_key.is_empty() {
            let postponed = std::mem::take(&mut self.postponed);
            *self = Index { postponed, key_bytes: self.key_bytes, ..self.emptied() };
        }
    }

    fn set_due(&mut self, id: u32, due_ms: u64) -> bool {
        let before = self.documents.get(id).due_ms;
        if before != due_ms {
            self.documents.get_mut(id).due_ms = due_ms;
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

    /// Its memory, with the [idle](Ids::idle) part of the room that removed documents have left for later ones.
    pub fn bytes(&self) -> usize {
        let fields: usize = self.fields.iter().map(|field| field.bytes(self.keys())).sum();
        size_of::<Index>()
            + self.keys() * DOCUMENT_BYTES
            + self.ids.idle() * (DOCUMENT_BYTES + self.fields.len() * field::GAP_BYTES)
            + self.scores.allocated.min(self.keys()) * self.scores.row_bytes()
            + (self.postponed.len() + self.schema.stop_words.len()) * LISTED_BYTES
            + self.key_bytes
            + self.dues.len() * DUE_BYTES
            + fields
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
