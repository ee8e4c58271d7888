//! Defines the memory layout of one key with its value: 24 bytes in a table, plus the allocation that they point to.
//!
//! Most keys are a blob: key, expiry and value in a single allocation of exactly their size, with the small metadata
//! in the record itself. Strings and small collections are stored that way. Such a collection is rebuilt when it
//! changes, and readers get a copy. A large or growing string, and every other collection, is an [`Object`]. The layout is
//! private to this module.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::{
    budget::tally,
    local::{Footprint, Local},
    value::{Collection, CollectionRef, StringForm, StringValue, Value, ValueRef},
};

/// A key with its value, as stored in a table.
#[derive(Debug)]
pub(crate) struct StoredKey {
    /// The key's hash; [`StoredKey::VACANT`] in a vacant bucket.
    hash: u32,
    /// From the lowest bit: whether a blob has an expiry (1 bit), its contents (2 bits: a string's form or
    /// [`COLLECTION`]), its key's length (5 bits, [`LONG_KEY`] if that does not fit), and the LRU or LFU data (24
    /// bits).
    meta: AtomicU32,
    body: RecordBody,
}

const _: () = assert!(size_of::<StoredKey>() == 24);

#[derive(Debug)]
enum RecordBody {
    /// `key length, if long | key | expiry (8 bytes), if any | value`. A long key's length takes one byte if it is
    /// below 255; otherwise the byte 255 and four more bytes. A collection begins with a byte for its kind and form.
    Blob(Box<[u8]>),
    Object(Box<Object>),
}

/// A key whose value needs its own data structure.
#[derive(Debug)]
struct Object {
    key: Box<[u8]>,
    /// The expiry time; 0 for none.
    expiry_ms: u64,
    value: Value,
}

/// The part of the metadata that describes a blob.
#[derive(Clone, Copy, Debug)]
struct BlobShape(u8);

const HAS_EXPIRY: u8 = 1;
const FORM_SHIFT: u8 = 1;
const FORM_MASK: u8 = 3;
/// The form value that marks a collection instead of a string.
const COLLECTION: u8 = 3;
const KEY_SHIFT: u8 = 3;
const LONG_KEY: u8 = 31;
const USED_SHIFT: u32 = 8;

/// Marks a key length that is stored in the next four bytes.
const WIDE: u8 = 255;

/// A growing string moves out of its blob above this size. Up to it, rebuilding the blob is as cheap as growing a
/// buffer.
const GROWING_STRING_BYTES: usize = 256;

/// A longer string is never a blob, because a new key or expiry would copy it.
const BLOB_STRING_BYTES: usize = 16 << 10;
/// A collection of up to this many bytes is stored in a blob, because copying it is cheap.
const SMALL_BYTES: usize = 256;

/// A collection that has outgrown its blob returns to one at this size. The gap keeps it from switching back and
/// forth.
const SMALL_AGAIN_BYTES: usize = 128;

/// Units of work to copy one element of a collection.
const COPY: usize = 15;
/// A value of at least this many bytes is freed lazily, on another thread.
const LARGE_BYTES: usize = 64 << 10;

/// The parts of a blob, as offsets.
struct Layout {
    key: usize,
    key_end: usize,
    value: usize,
}

impl BlobShape {
    fn new(key: &[u8], form: u8, expiry: Option<u64>) -> BlobShape {
        let length = u8::try_from(key.len()).map_or(LONG_KEY, |length| length.min(LONG_KEY));
        BlobShape(length << KEY_SHIFT | form << FORM_SHIFT | u8::from(expiry.is_some()))
    }

    fn has_expiry(self) -> bool {
        self.0 & HAS_EXPIRY != 0
    }

    fn form(self) -> u8 {
        self.0 >> FORM_SHIFT & FORM_MASK
    }

    fn is_string(self) -> bool {
        self.form() != COLLECTION
    }

    /// Kind, form and bytes of the collection in a blob.
    #[inline]
    fn collection(self, blob: &[u8]) -> Option<(u8, u8, &[u8])> {
        if self.is_string() {
            return None;
        }
        let (tag, bytes) = blob[self.layout(blob).value..].split_first()?;
        Some((tag >> 4, tag & 15, bytes))
    }

    #[inline]
    fn layout(self, blob: &[u8]) -> Layout {
        let (key, length) = match (self.0 >> KEY_SHIFT, blob) {
            (LONG_KEY, [WIDE, a, b, c, d, ..]) => (5, u32::from_le_bytes([*a, *b, *c, *d]) as usize),
            (LONG_KEY, [length, ..]) => (1, usize::from(*length)),
            (length, _) => (0, usize::from(length)),
        };
        let key_end = key + length;
        Layout { key, key_end, value: if self.has_expiry() { key_end + 8 } else { key_end } }
    }

    fn expiry(self, blob: &[u8]) -> Option<u64> {
        if !self.has_expiry() {
            return None;
        }
        blob[self.layout(blob).key_end..].first_chunk::<8>().map(|bytes| u64::from_le_bytes(*bytes))
    }
}

/// Builds a blob whose value is the concatenation of `pieces`.
fn blob(key: &[u8], expiry: Option<u64>, pieces: &[&[u8]]) -> Box<[u8]> {
    let value_size: usize = pieces.iter().map(|piece| piece.len()).sum();
    let prefix = match key.len() {
        0..31 => 0,
        31..255 => 1,
        _ => 5,
    };
    let mut blob = Vec::with_capacity(prefix + key.len() + expiry.map_or(0, |_| 8) + value_size);
    if prefix == 1 {
        blob.push(key.len() as u8);
    } else if prefix == 5 {
        let length = u32::try_from(key.len()).expect("arguments are framed with 32-bit lengths");
        blob.push(WIDE);
        blob.extend_from_slice(&length.to_le_bytes());
    }
    blob.extend_from_slice(key);
    if let Some(at_ms) = expiry {
        blob.extend_from_slice(&at_ms.to_le_bytes());
    }
    for piece in pieces {
        blob.extend_from_slice(piece);
    }
    blob.into_boxed_slice()
}

#[cold]
fn large_string(key: &[u8], value: &[u8], form: StringForm, expiry: Option<u64>) -> RecordBody {
    let value = Value::Str(StringValue::new(value.to_vec(), form));
    RecordBody::Object(Box::new(Object { key: key.into(), expiry_ms: expiry.unwrap_or(0), value }))
}

/// The first byte of a collection in a blob.
fn tag(kind: u8, form: u8) -> u8 {
    kind << 4 | form
}

/// Builds the blob of a small collection.
fn small(key: &[u8], expiry: Option<u64>, [kind, form]: [u8; 2], bytes: &[u8]) -> (BlobShape, Box<[u8]>) {
    (BlobShape::new(key, COLLECTION, expiry), blob(key, expiry, &[&[tag(kind, form)], bytes]))
}

/// The oldest Redis that can read a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldestReader {
    Any,
    Redis88,
    Redis812,
}

impl StoredKey {
    /// The hash of a vacant bucket.
    pub(crate) const VACANT: u32 = 0;

    /// The placeholder for a vacant bucket. It allocates nothing.
    pub(crate) fn vacant() -> StoredKey {
        StoredKey { hash: StoredKey::VACANT, meta: AtomicU32::new(0), body: RecordBody::Blob(Box::default()) }
    }

    /// A string record, in a single allocation unless it is large.
    pub(crate) fn string(key: &[u8], value: &[u8], form: StringForm, expiry: Option<u64>) -> StoredKey {
        let mut record = StoredKey::vacant();
        if value.len() > BLOB_STRING_BYTES {
            record.body = large_string(key, value, form, expiry);
        } else {
            record.set_blob(BlobShape::new(key, form.number(), expiry), blob(key, expiry, &[value]));
        }
        record
    }

    /// A record for any value. A string or a small collection takes a single allocation.
    pub(crate) fn new(key: &[u8], value: Value, expiry: Option<u64>) -> StoredKey {
        match value {
            Value::Str(string) if string.bytes().len() <= BLOB_STRING_BYTES => {
                StoredKey::string(key, string.bytes(), string.form(), expiry)
            }
            value => {
                let mut record = StoredKey::vacant();
                if let Some((kind, form, bytes)) = value.small_parts()
                    && bytes.len() <= SMALL_BYTES
                {
                    let (shape, blob) = small(key, expiry, [kind, form], bytes);
                    record.set_blob(shape, blob);
                    return record;
                }
                let object = Object { key: key.into(), expiry_ms: expiry.unwrap_or(0), value };
                record.body = RecordBody::Object(Box::new(object));
                record
            }
        }
    }

    /// Prefetches the record's own allocation. Both ends of a blob are read, because it may span two cache lines.
    pub(super) fn look_at_allocation(&self) -> Option<u8> {
        match &self.body {
            RecordBody::Blob(blob) => Some(blob.first()? ^ blob.last()?),
            RecordBody::Object(object) => object.key.first().copied(),
        }
    }

    /// Prefetches the value with [`Collection::look_inside`]. A small value needs no prefetch, because it is stored
    /// next to its key.
    pub(super) fn look_inside(&self) -> Option<u8> {
        match &self.body {
            RecordBody::Blob(_) => None,
            RecordBody::Object(object) => object.value.look_inside(),
        }
    }

    /// Whether the record holds a collection of type `T`.
    pub(crate) fn is<T: Collection>(&self) -> bool {
        match &self.body {
            RecordBody::Blob(blob) => {
                self.shape().collection(blob).is_some_and(|(kind, _, _)| kind == T::KIND)
            }
            RecordBody::Object(object) => T::of(&object.value).is_some(),
        }
    }

    /// The record's collection, if it is of type `T`.
    pub(crate) fn collection<T: Collection>(&self) -> Option<T::CollectionRef<'_>> {
        match &self.body {
            RecordBody::Blob(blob) => match self.shape().collection(blob)? {
                (kind, form, bytes) if kind == T::KIND => {
                    T::from_small_parts(form, bytes).and_then(CollectionRef::copied)
                }
                _ => None,
            },
            RecordBody::Object(object) => T::of(&object.value).map(CollectionRef::borrowed),
        }
    }

    /// Applies `change` to the record's collection. Returns its result, and whether the collection is then empty.
    /// Returns `None`, and changes nothing, if the value has another type.
    pub(crate) fn change_collection<T: Collection, R>(
        &mut self,
        change: impl FnOnce(&mut T) -> R,
    ) -> Option<(R, bool)> {
        let shape = self.shape();
        match &mut self.body {
            RecordBody::Blob(blob) => {
                let (kind, form, bytes) = shape.collection(blob)?;
                if kind != T::KIND {
                    return None;
                }
                let mut collection = T::from_small_parts(form, bytes)?;
                let outcome = change(&mut collection);
                let empty = collection.is_empty();
                self.put_back(collection);
                Some((outcome, empty))
            }
            RecordBody::Object(object) => {
                let collection = T::of_mut(&mut object.value)?;
                let outcome = change(collection);
                let empty = collection.is_empty();
                self.shrink();
                Some((outcome, empty))
            }
        }
    }

    /// Stores a changed collection back in its blob, or in an object if it no longer fits.
    fn put_back<T: Collection>(&mut self, collection: T) {
        let shape = self.shape();
        let RecordBody::Blob(blob) = &mut self.body else { return };
        let at = shape.layout(blob);
        match collection.small_parts() {
            Some((form, bytes)) if blob.len() == at.value + 1 + bytes.len() => {
                blob[at.value] = tag(T::KIND, form);
                blob[at.value + 1..].copy_from_slice(bytes);
            }
            Some((form, bytes)) if bytes.len() <= SMALL_BYTES => {
                let tag = [tag(T::KIND, form)];
                // The bytes before the value are unchanged.
                let rebuilt = [&blob[..at.value], &tag, bytes].concat().into_boxed_slice();
                self.body = RecordBody::Blob(rebuilt);
            }
            _ => {
                let key = blob[at.key..at.key_end].into();
                let expiry_ms = shape.expiry(blob).unwrap_or(0);
                self.body =
                    RecordBody::Object(Box::new(Object { key, expiry_ms, value: collection.into_value() }));
            }
        }
    }

    /// Converts an object back to a blob if it has become small enough.
    fn shrink(&mut self) {
        let RecordBody::Object(object) = &self.body else { return };
        if let Some((kind, form, bytes)) = object.value.small_parts()
            && bytes.len() <= SMALL_AGAIN_BYTES
        {
            let (shape, rebuilt) = small(&object.key, self.expiry(), [kind, form], bytes);
            self.set_blob(shape, rebuilt);
        }
    }

    pub(crate) fn hash(&self) -> u32 {
        self.hash
    }

    /// Sets the key's hash, before the record is inserted into a table.
    pub(crate) fn set_hash(&mut self, hash: u32) {
        self.hash = hash;
    }

    /// The key's 24 bits of LRU or LFU data; 0 if no access was recorded. They are replica-local, not replicated
    /// state.
    pub(crate) fn used(&self) -> u32 {
        self.meta.load(Ordering::Relaxed) >> USED_SHIFT
    }

    /// Sets the bits that [`StoredKey::used`] returns.
    #[inline]
    pub(crate) fn set_used(&self, used: u32) {
        let old = self.meta.load(Ordering::Relaxed);
        let new = used << USED_SHIFT | old & ((1 << USED_SHIFT) - 1);
        if new != old {
            self.meta.store(new, Ordering::Relaxed);
        }
    }

    #[inline]
    fn shape(&self) -> BlobShape {
        BlobShape(self.meta.load(Ordering::Relaxed) as u8)
    }

    fn set_shape(&mut self, shape: BlobShape) {
        let meta = self.meta.get_mut();
        *meta = *meta >> USED_SHIFT << USED_SHIFT | u32::from(shape.0);
    }

    fn set_blob(&mut self, shape: BlobShape, blob: Box<[u8]>) {
        self.set_shape(shape);
        self.body = RecordBody::Blob(blob);
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        match &self.body {
            RecordBody::Blob(blob) => {
                let at = self.shape().layout(blob);
                &blob[at.key..at.key_end]
            }
            RecordBody::Object(object) => &object.key,
        }
    }

    #[inline]
    pub(crate) fn expiry(&self) -> Option<u64> {
        match &self.body {
            RecordBody::Blob(blob) => self.shape().expiry(blob),
            RecordBody::Object(object) => (object.expiry_ms != 0).then_some(object.expiry_ms),
        }
    }

    /// The earliest expiry time among the value's parts, if any of them expires.
    #[inline]
    pub(crate) fn part_due(&self) -> Option<u64> {
        self.part_due_after(0)
    }

    /// The oldest Redis that can read the value, apart from the expiries of hash fields.
    #[inline]
    pub(crate) fn oldest_reader(&self) -> OldestReader {
        let RecordBody::Object(object) = &self.body else { return OldestReader::Any };
        match &object.value {
            Value::Array(_) => OldestReader::Redis88,
            Value::Stream(stream) if stream.needs_redis_8() => OldestReader::Redis88,
            Value::Set(set) if set.expiring().is_some() => OldestReader::Redis812,
            _ => OldestReader::Any,
        }
    }

    /// The earliest expiry time among the value's parts that is later than `after_ms`.
    #[inline]
    pub(crate) fn part_due_after(&self, after_ms: u64) -> Option<u64> {
        match &self.body {
            RecordBody::Blob(_) => None,
            RecordBody::Object(object) => object.value.next_due(after_ms),
        }
    }

    /// Whether any part of the value is unexpired at `at_ms`.
    pub(crate) fn has_parts(&self, at_ms: u64) -> bool {
        match &self.body {
            RecordBody::Blob(_) => true,
            RecordBody::Object(object) => object.value.is_visible(at_ms),
        }
    }

    /// Removes expired parts from the value. Returns how many were removed, and whether the value is then empty.
    pub(crate) fn reclaim_parts(&mut self, now_ms: u64, count_max: usize) -> (usize, bool) {
        match &mut self.body {
            RecordBody::Blob(_) => (0, false),
            RecordBody::Object(object) => object.value.reclaim(now_ms, count_max),
        }
    }

    pub(crate) fn value(&self) -> ValueRef<'_> {
        match &self.body {
            RecordBody::Blob(blob) => {
                let shape = self.shape();
                match shape.collection(blob) {
                    None => ValueRef::Str {
                        bytes: &blob[shape.layout(blob).value..],
                        form: StringForm::of(shape.form()),
                    },
                    Some((kind, form, bytes)) => ValueRef::from_small_parts(kind, form, bytes)
                        .expect("a blob holds what small_parts gave"),
                }
            }
            RecordBody::Object(object) => object.value.as_ref(),
        }
    }

    /// Bytes on the heap, without the allocator's rounding.
    pub(crate) fn heap_size(&self) -> Footprint {
        match &self.body {
            RecordBody::Blob(blob) => Footprint::of(blob.len()),
            RecordBody::Object(object) => {
                Footprint::of(size_of::<Object>() + object.key.len()) + object.value.heap_size()
            }
        }
    }

    /// Whether the record is large enough to be freed lazily. A string is one allocation, which is freed at once.
    pub(crate) fn is_large(&self, local: Local) -> bool {
        matches!(&self.body, RecordBody::Object(object)
            if !matches!(object.value, Value::Str(_)) && object.value.heap_size().bytes(local) >= LARGE_BYTES)
    }

    /// A copy for the same position in a table, including its hash and access data.
    pub(crate) fn duplicate(&self) -> StoredKey {
        if self.hash == StoredKey::VACANT {
            return StoredKey::vacant();
        }
        let mut copy = self.with_key(self.key());
        copy.set_hash(self.hash);
        copy.set_used(self.used());
        copy
    }

    /// Takes the record out, and leaves an empty string under the same key.
    pub(crate) fn take_large(&mut self) -> StoredKey {
        let mut emptied = StoredKey::string(self.key(), &[], StringForm::Auto, None);
        emptied.set_hash(self.hash);
        emptied.set_used(self.used());
        std::mem::replace(self, emptied)
    }

    /// Sets or clears the expiry.
    pub(crate) fn set_expiry(&mut self, expiry: Option<u64>) {
        let shape = self.shape();
        match &mut self.body {
            RecordBody::Object(object) => object.expiry_ms = expiry.unwrap_or(0),
            RecordBody::Blob(bytes) => {
                let at = shape.layout(bytes);
                match (shape.has_expiry(), expiry) {
                    (false, None) => {}
                    (true, Some(at_ms)) => bytes[at.key_end..at.value].copy_from_slice(&at_ms.to_le_bytes()),
                    _ => {
                        let key = &bytes[at.key..at.key_end];
                        let shape = BlobShape::new(key, shape.form(), expiry);
                        let rebuilt = blob(key, expiry, &[&bytes[at.value..]]);
                        self.set_blob(shape, rebuilt);
                    }
                }
            }
        }
    }

    /// Replaces a value of any type with a string. Reuses the allocation if the size is unchanged.
    pub(crate) fn set_string(&mut self, value: &[u8], form: StringForm, expiry: Option<u64>) {
        let shape = self.shape();
        if let RecordBody::Blob(blob) = &mut self.body {
            let at = shape.layout(blob);
            if blob.len() - at.value == value.len() && shape.has_expiry() == expiry.is_some() {
                if let Some(at_ms) = expiry {
                    blob[at.key_end..at.value].copy_from_slice(&at_ms.to_le_bytes());
                }
                blob[at.value..].copy_from_slice(value);
                let shape = BlobShape::new(&blob[at.key..at.key_end], form.number(), expiry);
                self.set_shape(shape);
                return;
            }
        }
        let key = self.key();
        if value.len() > BLOB_STRING_BYTES {
            self.body = large_string(key, value, form, expiry);
        } else {
            self.set_blob(BlobShape::new(key, form.number(), expiry), blob(key, expiry, &[value]));
        }
    }

    /// The same value under another key.
    pub(crate) fn renamed(mut self, key: &[u8]) -> StoredKey {
        match &mut self.body {
            RecordBody::Object(object) => {
                object.key = key.into();
                self
            }
            RecordBody::Blob(_) => {
                let renamed = self.with_key(key);
                renamed.set_used(self.used());
                renamed
            }
        }
    }

    /// A copy under another key, with its expiry.
    pub(crate) fn copied(&self, key: &[u8]) -> StoredKey {
        let amount = self.value().whole_amount();
        tally::charge(amount.elements * COPY + tally::copying(amount.bytes));
        tally::allocate(amount.bytes);
        self.with_key(key)
    }

    /// Like [`StoredKey::copied`], without a charge: whether it is needed depends on the replica's memory layout.
    fn with_key(&self, key: &[u8]) -> StoredKey {
        let expiry = self.expiry();
        match &self.body {
            RecordBody::Blob(bytes) => {
                let shape = self.shape();
                let mut copy = StoredKey::vacant();
                let value = &bytes[shape.layout(bytes).value..];
                copy.set_blob(BlobShape::new(key, shape.form(), expiry), blob(key, expiry, &[value]));
                copy
            }
            RecordBody::Object(object) => {
                StoredKey::new(key, tally::aside(|| object.value.as_ref().into_value()).0, expiry)
            }
        }
    }

    /// Appends to a string, and returns its new length. Returns `None`, and changes nothing, if the value has another
    /// type.
    pub(crate) fn append(&mut self, tail: &[u8]) -> Option<usize> {
        if let RecordBody::Blob(bytes) = &self.body
            && self.shape().is_string()
        {
            let at = self.shape().layout(bytes);
            let expiry = self.expiry();
            let key = &bytes[at.key..at.key_end];
            let value = &bytes[at.value..];
            let length = value.len() + tail.len();
            if length <= GROWING_STRING_BYTES {
                self.set_blob(
                    BlobShape::new(key, StringForm::Raw.number(), expiry),
                    blob(key, expiry, &[value, tail]),
                );
                return Some(length);
            }
        }
        let string = self.growing_string()?;
        string.append(tail);
        Some(string.bytes().len())
    }

    /// The bytes of a string for in-place modification, padded with zero bytes to `length_min`. The string's encoding
    /// becomes `raw`. Returns `None`, and changes nothing, if the value has another type.
    pub(crate) fn string_mut(&mut self, length_min: usize) -> Option<&mut [u8]> {
        if let RecordBody::Blob(bytes) = &self.body
            && self.shape().is_string()
        {
            let at = self.shape().layout(bytes);
            let expiry = self.expiry();
            let key = &bytes[at.key..at.key_end];
            let value = &bytes[at.value..];
            let shape = BlobShape::new(key, StringForm::Raw.number(), expiry);
            if value.len() >= length_min {
                self.set_shape(shape);
            } else if length_min <= GROWING_STRING_BYTES {
                let zeros = &[0; GROWING_STRING_BYTES][..length_min - value.len()];
                self.set_blob(shape, blob(key, expiry, &[value, zeros]));
            } else {
                self.growing_string()?.grow(length_min);
            }
        }
        let shape = self.shape();
        match &mut self.body {
            RecordBody::Blob(bytes) => {
                let at = shape.layout(bytes);
                shape.is_string().then_some(&mut bytes[at.value..])
            }
            RecordBody::Object(object) => match &mut object.value {
                Value::Str(string) => {
                    string.grow(length_min);
                    Some(string.bytes_mut())
                }
                _ => None,
            },
        }
    }

    /// The value, if it is a string that is too long for a blob. That follows from its length alone.
    pub(super) fn long_string(&mut self) -> Option<&mut StringValue> {
        let RecordBody::Object(object) = &mut self.body else { return None };
        let Value::Str(string) = &mut object.value else { return None };
        (string.bytes().len() > BLOB_STRING_BYTES).then_some(string)
    }

    /// The string as a growable buffer, moved out of its blob if necessary.
    fn growing_string(&mut self) -> Option<&mut StringValue> {
        if let RecordBody::Blob(bytes) = &self.body
            && self.shape().is_string()
        {
            let at = self.shape().layout(bytes);
            let object = Object {
                key: bytes[at.key..at.key_end].into(),
                expiry_ms: self.expiry().unwrap_or(0),
                value: Value::Str(StringValue::new(bytes[at.value..].to_vec(), StringForm::Raw)),
            };
            self.body = RecordBody::Object(Box::new(object));
        }
        match &mut self.body {
            RecordBody::Object(object) => match &mut object.value {
                Value::Str(string) => Some(string),
                _ => None,
            },
            RecordBody::Blob(_) => None,
        }
    }
}

#[cfg(test)]
mod tests;
