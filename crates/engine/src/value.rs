//! The value types that a key can hold. These are data structures only: command syntax and replies live elsewhere.
//!
//! Every operation charges its work to the running command ([`tally`](crate::budget::tally)), by the contents and the
//! replicated encoding of the value alone.
//!
//! To add a type, implement [`Collection`] in a file under `value/` and add one line to `collections!` below. The
//! macro generates the dispatch for type name, copying, snapshots, digest and size.

pub(crate) mod array;
pub(crate) mod bloom;
mod copying;
mod dictionary;
mod frozen;
mod hash;
pub(crate) mod hyperloglog;
mod intset;
pub(crate) mod json;
mod list;
mod murmur;
mod packed;
mod set;
mod shared_deque;
pub(crate) mod shared_map;
pub(crate) mod stream;
mod string;
mod zset;

pub(crate) use copying::CopyPrice;
pub(crate) use frozen::{Cursor, Element, Frozen};
pub(crate) use hash::{FIELD_EXPIRY_MAX_MS, Field, FieldExpiry, Hash};
use json::Document;
pub(crate) use list::{End, List};
pub(crate) use packed::{Item, Packed};
pub(crate) use set::Set;
pub(crate) use shared_deque::SharedDeque;
pub(crate) use string::{StringForm, StringShape, StringValue};
pub(crate) use zset::SortedSet;

use std::{borrow::Cow, fmt::Debug, ops::Deref};

use crate::{
    local::Footprint,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input},
};

/// The logical size of a value. It depends only on the contents, so it is equal on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) elements: usize,
    /// Approximate total length of the elements, in bytes.
    pub(crate) bytes: usize,
}

impl Amount {
    /// Adds one element of `bytes`.
    pub(crate) fn add(&mut self, bytes: usize) {
        (self.elements, self.bytes) = (self.elements + 1, self.bytes + bytes);
    }

    /// An upper bound on the bytes of a reply that lists the elements, each with a score or as a formatted integer.
    pub(crate) fn reply_bytes_at_most(self) -> usize {
        self.bytes + (self.elements + 1) * 64
    }

    /// Estimates the bytes that the keyspace needs to store the value.
    pub(crate) fn stored_bytes(self) -> usize {
        self.bytes + self.elements * 16
    }
}

/// A value of any type other than string.
pub(crate) trait Collection: Variant + Clone + Debug {
    /// Whether the collection is empty, in which case its key is removed.
    fn is_empty(&self) -> bool;

    /// Bytes on the heap.
    fn heap_size(&self) -> Footprint;

    /// The logical size, computed without traversing the elements. A type that would need a traversal to count its
    /// bytes omits them.
    fn amount(&self) -> Amount;

    /// The complete logical size, even if computing it takes a traversal.
    fn whole_amount(&self) -> Amount {
        self.amount()
    }

    /// About the bytes that the value takes in memory, but equal on all replicas. Takes constant time.
    fn content_bytes(&self) -> usize {
        let Amount { elements, bytes } = self.amount();
        bytes.saturating_add(elements.saturating_mul(crate::budget::cost::ELEMENT_BYTES))
    }

    /// Estimates the units of work that one argument of a command causes here, such as a member to add or remove. The
    /// writer checks a command with many arguments against this before it changes anything.
    fn price_per_argument(&self) -> usize;

    /// The name that `OBJECT ENCODING` reports.
    fn encoding_name(&self, settings: &EngineSettings) -> &'static str;

    /// Appends the complete state to `out`, for snapshots and the digest. The bytes do not depend on the memory
    /// layout.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes the output of [`Collection::encode`]. Treats the input as untrusted, and never returns an empty
    /// collection.
    fn decode(input: &mut Input<'_>) -> Result<Self, CorruptSnapshot>;

    /// The encoding tag and the bytes, if the encoding is flat enough to be stored inline in the record's allocation
    /// while it is small. Such a collection has no expiring elements.
    fn small_parts(&self) -> Option<(u8, &[u8])> {
        None
    }

    /// Rebuilds a collection by copying the parts that [`Collection::small_parts`] returned.
    fn from_small_parts(_form: u8, _bytes: &[u8]) -> Option<Self> {
        None
    }

    /// Prefetches the collection into the CPU cache by reading a byte that a command is likely to access first.
    fn look_inside(&self) -> Option<u8> {
        self.small_parts()?.1.first().copied()
    }

    /// The earliest expiry time of an element that is later than `after_ms`. No element expires at time 0.
    fn next_due(&self, _after_ms: u64) -> Option<u64> {
        None
    }

    /// Whether any element is still unexpired at `at_ms`.
    fn is_visible(&self, _at_ms: u64) -> bool {
        true
    }

    /// Removes up to `count_max` expired elements, and returns how many it removed.
    fn reclaim(&mut self, _now_ms: u64, _count_max: usize) -> usize {
        0
    }
}

/// The items that `collections!` generates for each collection type.
pub(crate) trait Variant: Sized {
    /// The type's number in snapshots. Numbers are never reused.
    const KIND: u8;

    /// The read-only view of this type.
    type CollectionRef<'a>: CollectionRef<'a, Self>
    where
        Self: 'a;

    /// The value, if it is of this type.
    fn of(value: &Value) -> Option<&Self>;

    /// The mutable version of [`Variant::of`].
    fn of_mut(value: &mut Value) -> Option<&mut Self>;

    fn into_value(self) -> Value;
}

/// A read-only view of a collection: a reference, or a copy if the collection is stored inline in its record.
pub(crate) trait CollectionRef<'a, T: 'a>: Deref<Target = T> {
    fn borrowed(collection: &'a T) -> Self;

    /// Wraps a copy. Returns `None` for a type that is never stored inline.
    fn copied(collection: T) -> Option<Self>
    where
        Self: Sized;
}

impl<'a, T> CollectionRef<'a, T> for &'a T {
    fn borrowed(collection: &'a T) -> &'a T {
        collection
    }

    fn copied(_: T) -> Option<&'a T> {
        None
    }
}

impl<'a, T: Clone> CollectionRef<'a, T> for Cow<'a, T> {
    fn borrowed(collection: &'a T) -> Cow<'a, T> {
        Cow::Borrowed(collection)
    }

    fn copied(collection: T) -> Option<Cow<'a, T>> {
        Some(Cow::Owned(collection))
    }
}

/// The [`CollectionRef`] of a type that is never stored inline in its record.
type Borrowed<'a, T> = &'a T;

/// Generates [`Value`] and its per-type dispatch from lines of the form `Variant(type) view = snapshot kind, name in
/// TYPE`.
macro_rules! collections {
    ($($variant:ident($type:ty) $seen:ident = $kind:literal, $name:literal;)+) => {
        /// An owned value, either free-standing or stored under a key.
        #[derive(Debug)]
        pub(crate) enum Value { Str(StringValue), $($variant($type)),+ }

        /// A read-only view of a value, whether it is stored inline or in its own allocation.
        #[derive(Debug)]
        pub(crate) enum ValueRef<'a> {
            Str { bytes: &'a [u8], form: StringForm },
            $($variant($seen<'a, $type>)),+
        }

        /// The name that `TYPE` reports for a kind of snapshots; `None` if there is no such kind.
        pub(crate) fn type_name(kind: u8) -> Option<&'static str> {
            match kind {
                STRING_KIND => Some("string"),
                $($kind => Some($name),)+
                _ => None,
            }
        }

        impl Value {
            pub(crate) fn as_ref(&self) -> ValueRef<'_> {
                match self {
                    Value::Str(string) => ValueRef::Str { bytes: string.bytes(), form: string.form() },
                    $(Value::$variant(collection) => ValueRef::$variant(CollectionRef::borrowed(collection))),+
                }
            }

            /// The snapshot kind, encoding tag and bytes; see [`Collection::small_parts`].
            pub(crate) fn small_parts(&self) -> Option<(u8, u8, &[u8])> {
                match self {
                    Value::Str(_) => None,
                    $(Value::$variant(collection) => {
                        collection.small_parts().map(|(form, bytes)| ($kind, form, bytes))
                    })+
                }
            }

            /// Bytes on the heap.
            pub(crate) fn heap_size(&self) -> Footprint {
                match self {
                    Value::Str(string) => Footprint::of(string.heap_size()),
                    $(Value::$variant(collection) => collection.heap_size()),+
                }
            }

            /// See [`Collection::look_inside`].
            pub(crate) fn look_inside(&self) -> Option<u8> {
                match self {
                    Value::Str(string) => string.bytes().first().copied(),
                    $(Value::$variant(collection) => collection.look_inside()),+
                }
            }

            /// See [`Collection::next_due`].
            pub(crate) fn next_due(&self, after_ms: u64) -> Option<u64> {
                match self {
                    Value::Str(_) => None,
                    $(Value::$variant(collection) => collection.next_due(after_ms)),+
                }
            }

            /// See [`Collection::is_visible`].
            pub(crate) fn is_visible(&self, at_ms: u64) -> bool {
                match self {
                    Value::Str(_) => true,
                    $(Value::$variant(collection) => collection.is_visible(at_ms)),+
                }
            }

            /// Like [`Collection::reclaim`], but also returns whether the collection is now empty.
            pub(crate) fn reclaim(&mut self, now_ms: u64, count_max: usize) -> (usize, bool) {
                match self {
                    Value::Str(_) => (0, false),
                    $(Value::$variant(collection) => {
                        let taken = collection.reclaim(now_ms, count_max);
                        (taken, collection.is_empty())
                    })+
                }
            }

            /// Decodes a collection whose snapshot kind is `kind`.
            pub(crate) fn decode(kind: u8, input: &mut Input<'_>) -> Result<Value, CorruptSnapshot> {
                match kind {
                    $($kind => <$type as Collection>::decode(input).map(Variant::into_value),)+
                    kind => Err(CorruptSnapshot::Kind(kind)),
                }
            }
        }

        impl<'a> ValueRef<'a> {
            /// Rebuilds a collection by copying the parts that [`Value::small_parts`] returned.
            pub(crate) fn from_small_parts(kind: u8, form: u8, bytes: &[u8]) -> Option<ValueRef<'a>> {
                match kind {
                    $($kind => <$type>::from_small_parts(form, bytes).and_then(CollectionRef::copied).map(ValueRef::$variant),)+
                    _ => None,
                }
            }

            /// The fields or members that may expire, as the fields of a hash.
            pub(crate) fn expiring_parts(&self) -> Option<&Hash> {
                match self {
                    ValueRef::Hash(hash) => Some(hash),
                    ValueRef::Set(set) => set.expiring(),
                    _ => None,
                }
            }

            /// See [`Collection::amount`].
            pub(crate) fn amount(&self) -> Amount {
                match self {
                    ValueRef::Str { bytes, .. } => Amount { elements: 1, bytes: bytes.len() },
                    $(ValueRef::$variant(collection) => collection.amount()),+
                }
            }

            /// See [`Collection::content_bytes`].
            pub(crate) fn content_bytes(&self) -> usize {
                match self {
                    ValueRef::Str { bytes, .. } => bytes.len(),
                    $(ValueRef::$variant(collection) => collection.content_bytes()),+
                }
            }

            /// See [`Collection::whole_amount`].
            pub(crate) fn whole_amount(&self) -> Amount {
                match self {
                    ValueRef::Str { .. } => self.amount(),
                    $(ValueRef::$variant(collection) => collection.whole_amount()),+
                }
            }

            /// The name that `TYPE` reports.
            pub(crate) fn type_name(&self) -> &'static str {
                match self {
                    ValueRef::Str { .. } => "string",
                    $(ValueRef::$variant(_) => $name),+
                }
            }

            /// The name that `OBJECT ENCODING` reports.
            pub(crate) fn encoding_name(&self, settings: &EngineSettings) -> &'static str {
                match self {
                    ValueRef::Str { bytes, form } => form.encoding_name(bytes),
                    $(ValueRef::$variant(collection) => collection.encoding_name(settings)),+
                }
            }

            /// The number of the value's type in snapshots. Numbers are never reused.
            pub(crate) fn kind(&self) -> u8 {
                match self {
                    ValueRef::Str { .. } => STRING_KIND,
                    $(ValueRef::$variant(_) => $kind),+
                }
            }

            /// Appends the value's complete state to `out`.
            pub(crate) fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    ValueRef::Str { bytes, form } => {
                        out.push(form.number());
                        crate::snapshot::put_bytes(out, bytes);
                    }
                    $(ValueRef::$variant(collection) => collection.encode(out)),+
                }
            }

            /// Copies the value into an owned one.
            pub(crate) fn into_value(self) -> Value {
                match self {
                    ValueRef::Str { bytes, form } => Value::Str(StringValue::new(bytes.to_vec(), form)),
                    $(ValueRef::$variant(collection) => Value::$variant((*collection).clone())),+
                }
            }

        }

        $(
            impl Variant for $type {
                const KIND: u8 = $kind;
                type CollectionRef<'a> = $seen<'a, $type>;

                fn of(value: &Value) -> Option<&$type> {
                    if let Value::$variant(collection) = value { Some(collection) } else { None }
                }

                fn of_mut(value: &mut Value) -> Option<&mut $type> {
                    if let Value::$variant(collection) = value { Some(collection) } else { None }
                }

                fn into_value(self) -> Value {
                    Value::$variant(self)
                }
            }
        )+
    };
}

/// The number of the string type in snapshots.
pub(crate) const STRING_KIND: u8 = 1;

collections! {
    Hash(Hash) Cow = 2, "hash";
    Set(Set) Cow = 3, "set";
    List(List) Cow = 4, "list";
    SortedSet(SortedSet) Cow = 5, "zset";
    Stream(Box<stream::Stream>) Borrowed = 6, "stream";
    Json(Document) Borrowed = 7, "ReJSON-RL";
    Array(Box<array::Array>) Borrowed = 8, "array";
    Bloom(Box<bloom::BloomFilter>) Borrowed = 9, "MBbloom--";
}

/// Every value is as large as the largest variant, so a larger type must be boxed.
const _: () = assert!(size_of::<Value>() <= 32);
