//! What a key can hold. Data only: no syntax, no replies.
//!
//! A type is a file below `value/` that implements [`Collection`], and one line in `collections!` below; type name,
//! copy, snapshot, digest and size follow.

pub(crate) mod array;
mod dictionary;
mod frozen;
mod hash;
pub(crate) mod hyperloglog;
mod intset;
pub(crate) mod json;
mod list;
mod packed;
mod set;
pub(crate) mod stream;
mod string;
mod zset;

pub(crate) use frozen::{Cursor, Element, Frozen};
pub(crate) use hash::{FIELD_EXPIRY_MAX_MS, Field, FieldExpiry, Hash};
use json::Document;
pub(crate) use list::{End, List};
pub(crate) use packed::{Item, Packed};
pub(crate) use set::Set;
pub(crate) use string::{StringForm, StringValue};
pub(crate) use zset::SortedSet;

use std::{borrow::Cow, fmt::Debug, ops::Deref};

use crate::{
    local::Footprint,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input},
};

/// The logical size of a value: it follows from the contents, so it is equal on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) elements: usize,
    /// Bytes of their texts, about.
    pub(crate) bytes: usize,
}

impl Amount {
    /// About the bytes that a keyspace needs for it.
    pub(crate) fn stored_bytes(self) -> usize {
        self.bytes + self.elements * 16
    }
}

/// A value that is no string.
pub(crate) trait Collection: Variant + Clone + Debug {
    /// Whether it holds nothing: its key is then removed.
    fn is_empty(&self) -> bool;

    /// Bytes on the heap.
    fn heap_size(&self) -> Footprint;

    /// Its logical size, without a walk. Types that need a walk for their bytes leave them out.
    fn amount(&self) -> Amount;

    /// Its logical size, even if that takes a walk.
    fn whole_amount(&self) -> Amount {
        self.amount()
    }

    /// As `OBJECT ENCODING` names it.
    fn encoding_name(&self, settings: &EngineSettings) -> &'static str;

    /// Appends all of its state, independent of how it lies in memory: for snapshots and the digest.
    fn encode(&self, out: &mut Vec<u8>);

    /// Reads what [`Collection::encode`] wrote. Trusts nothing, and never makes an empty value.
    fn decode(input: &mut Input<'_>) -> Result<Self, CorruptSnapshot>;

    /// Its form and bytes, if it is plain enough to lie in its record's own allocation while it is small. Nothing of it
    /// expires then.
    fn small_parts(&self) -> Option<(u8, &[u8])> {
        None
    }

    /// A copy of the collection whose parts [`Collection::small_parts`] gave.
    fn from_small_parts(_form: u8, _bytes: &[u8]) -> Option<Self> {
        None
    }

    /// Reads a byte where a command is likely to begin, for the processor to have it by then.
    fn look_inside(&self) -> Option<u8> {
        self.small_parts()?.1.first().copied()
    }

    /// When the first of its parts falls due, of those that do later than `after_ms`. None does at 0.
    fn next_due(&self, _after_ms: u64) -> Option<u64> {
        None
    }

    /// Whether anything of it is left at that time.
    fn is_visible(&self, _at_ms: u64) -> bool {
        true
    }

    /// Takes out parts that are due, so many at most; how many it took.
    fn reclaim(&mut self, _now_ms: u64, _count_max: usize) -> usize {
        0
    }
}

/// What `collections!` says of a type.
pub(crate) trait Variant: Sized {
    /// The number that stands for it in snapshots; never reused.
    const KIND: u8;

    /// A collection to look at.
    type CollectionRef<'a>: CollectionRef<'a, Self>
    where
        Self: 'a;

    /// The value, if it is of this type.
    fn of(value: &Value) -> Option<&Self>;

    /// As [`Variant::of`], to change it.
    fn of_mut(value: &mut Value) -> Option<&mut Self>;

    fn into_value(self) -> Value;
}

/// A collection to look at: where it lies, or a copy of one that lies in a record's own allocation.
pub(crate) trait CollectionRef<'a, T: 'a>: Deref<Target = T> {
    fn borrowed(collection: &'a T) -> Self;

    /// `None` for a type that never lies in a record's own allocation.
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

/// The [`CollectionRef`] of a type that never lies in a record's own allocation.
type Borrowed<'a, T> = &'a T;

/// Turns `Variant(type) seen as = kind in snapshots, name in TYPE` lines into [`Value`] and all that is said of each type.
macro_rules! collections {
    ($($variant:ident($type:ty) $seen:ident = $kind:literal, $name:literal;)+) => {
        /// A value that is owned, outside or inside an object.
        #[derive(Debug)]
        pub(crate) enum Value { Str(StringValue), $($variant($type)),+ }

        /// A value to look at, wherever its bytes lie.
        #[derive(Debug)]
        pub(crate) enum ValueRef<'a> {
            Str { bytes: &'a [u8], form: StringForm },
            $($variant($seen<'a, $type>)),+
        }

        impl Value {
            pub(crate) fn as_ref(&self) -> ValueRef<'_> {
                match self {
                    Value::Str(string) => ValueRef::Str { bytes: string.bytes(), form: string.form() },
                    $(Value::$variant(collection) => ValueRef::$variant(CollectionRef::borrowed(collection))),+
                }
            }

            /// Kind, form and bytes; see [`Collection::small_parts`].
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

            /// See [`Collection::reclaim`]; and whether nothing is left.
            pub(crate) fn reclaim(&mut self, now_ms: u64, count_max: usize) -> (usize, bool) {
                match self {
                    Value::Str(_) => (0, false),
                    $(Value::$variant(collection) => {
                        let taken = collection.reclaim(now_ms, count_max);
                        (taken, collection.is_empty())
                    })+
                }
            }

            /// Reads a collection of that kind.
            pub(crate) fn decode(kind: u8, input: &mut Input<'_>) -> Result<Value, CorruptSnapshot> {
                match kind {
                    $($kind => <$type as Collection>::decode(input).map(Variant::into_value),)+
                    kind => Err(CorruptSnapshot::Kind(kind)),
                }
            }
        }

        impl<'a> ValueRef<'a> {
            /// A copy of the collection whose parts [`Value::small_parts`] gave.
            pub(crate) fn from_small_parts(kind: u8, form: u8, bytes: &[u8]) -> Option<ValueRef<'a>> {
                match kind {
                    $($kind => <$type>::from_small_parts(form, bytes).and_then(CollectionRef::copied).map(ValueRef::$variant),)+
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

            /// See [`Collection::whole_amount`].
            pub(crate) fn whole_amount(&self) -> Amount {
                match self {
                    ValueRef::Str { .. } => self.amount(),
                    $(ValueRef::$variant(collection) => collection.whole_amount()),+
                }
            }

            /// As `TYPE` names it.
            pub(crate) fn type_name(&self) -> &'static str {
                match self {
                    ValueRef::Str { .. } => "string",
                    $(ValueRef::$variant(_) => $name),+
                }
            }

            /// As `OBJECT ENCODING` names it.
            pub(crate) fn encoding_name(&self, settings: &EngineSettings) -> &'static str {
                match self {
                    ValueRef::Str { bytes, form } => form.encoding_name(bytes),
                    $(ValueRef::$variant(collection) => collection.encoding_name(settings)),+
                }
            }

            /// The number that stands for its type in snapshots; never reused.
            pub(crate) fn kind(&self) -> u8 {
                match self {
                    ValueRef::Str { .. } => STRING_KIND,
                    $(ValueRef::$variant(_) => $kind),+
                }
            }

            /// Appends all of the value's state.
            pub(crate) fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    ValueRef::Str { bytes, form } => {
                        out.push(form.number());
                        crate::snapshot::put_bytes(out, bytes);
                    }
                    $(ValueRef::$variant(collection) => collection.encode(out)),+
                }
            }

            /// A copy that is owned.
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

/// The kind of strings in snapshots.
pub(crate) const STRING_KIND: u8 = 1;

collections! {
    Hash(Hash) Cow = 2, "hash";
    Set(Set) Cow = 3, "set";
    List(List) Cow = 4, "list";
    SortedSet(SortedSet) Cow = 5, "zset";
    Stream(Box<stream::Stream>) Borrowed = 6, "stream";
    Json(Document) Borrowed = 7, "ReJSON-RL";
    Array(Box<array::Array>) Borrowed = 8, "array";
}

/// Objects of all types are as large as the largest: what is larger belongs behind a pointer of its own.
const _: () = assert!(size_of::<Value>() <= 32);
