//! The types that the engine and the search indexes share: the replicated [`Catalog`], and copies of documents' fields.

mod catalog;

pub use catalog::{Catalog, CatalogStamp, IndexDefinition};

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "UPPERCASE", const_into_str)]
pub enum DocumentType {
    #[default]
    Hash,
    Json,
}

/// A part of a document to copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The name of a hash field, or a JSON path.
    pub path: Vec<u8>,
    pub form: ColumnForm,
}

/// The form of a copy. A hash field is [`Datum::Text`] in all but the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnForm {
    /// A [`Datum::List`] of all matches.
    Values,
    /// The first match; an array or object as JSON text.
    First,
    /// The JSON text of an array of all matches.
    Serialized,
    /// A [`Datum::List`] of a hash's names and values, alternating. The path is ignored.
    Fields,
}

/// The copy of a [`Column`].
#[derive(Clone, Debug, PartialEq)]
pub enum Datum {
    Missing,
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text(Vec<u8>),
    /// A JSON array of at least one number, and nothing else.
    Numbers(Vec<f64>),
    List(Vec<Datum>),
    /// A JSON object, without its members.
    Object,
}

impl Datum {
    /// Its approximate size in memory.
    pub fn bytes(&self) -> usize {
        size_of::<Datum>()
            + match self {
                Datum::Text(text) => text.len(),
                Datum::Numbers(numbers) => size_of_val(&numbers[..]),
                Datum::List(list) => list.iter().map(Datum::bytes).sum(),
                _ => 0,
            }
    }
}

/// The state of a key, as an index needs it.
#[derive(Clone, Debug, PartialEq)]
pub struct DocumentCopy {
    pub key: Box<[u8]>,
    /// The Unix time in milliseconds at which the key or one of its fields expires next.
    pub due_ms: Option<u64>,
    pub contents: DocumentContents,
}

/// The indexed fields of a key.
#[derive(Clone, Debug, PartialEq)]
pub enum DocumentContents {
    /// The key does not exist, or has another type.
    Absent,
    /// The fields exceed [`DOCUMENT_BYTES_MAX`], or their paths take too much work.
    TooLarge,
    /// One for each column.
    Fields(Vec<Datum>),
}

/// The limit of a document's indexed fields together.
pub const DOCUMENT_BYTES_MAX: usize = 16 << 20;
