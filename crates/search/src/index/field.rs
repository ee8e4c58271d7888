//! The structures of one field.

use bytes::Bytes;
use roaring::RoaringBitmap;
use smallvec::SmallVec;

use super::{
    Dictionary, GAP, Growth, Paged, Point,
    ordered::{ENTRY_BYTES, Ordered},
    prepare::Prepared,
};
use crate::{
    Schema, Value,
    schema::{Field, FieldKind, Flag},
    text::{fold, folded, split},
    vector::Vectors,
};

/// The memory of an unused fingerprint with its values, or of an unused text for sorting.
pub(super) const GAP_BYTES: usize = 32;

#[derive(Debug)]
pub(crate) enum Structure {
    Tags(Dictionary),
    Text(Dictionary),
    Numbers(Ordered<f64>),
    Points(Ordered<Point>),
    Vectors(Box<Vectors>),
}

/// A snapshot of the first value of each document in a field that [keeps them](FieldIndex::keeps_values).
pub(crate) enum SortValues {
    Numbers(Paged<SmallVec<f64, 1>>),
    Texts(Paged<Option<Bytes>>),
}

impl SortValues {
    pub(crate) fn of(&self, id: u32) -> Option<Value> {
        match self {
            SortValues::Numbers(numbers) => numbers.get(id).first().copied().map(Value::Number),
            SortValues::Texts(texts) => texts.get(id).clone().map(Value::Text),
        }
    }
}

#[derive(Debug)]
pub(crate) struct FieldIndex {
    pub(crate) structure: Structure,
    /// The documents that have the field.
    pub(crate) present: RoaringBitmap,
    /// How often a value has not fitted.
    pub(crate) failures: usize,
    fingerprints: Paged<u64>,
    /// The first value of a sortable tag or text.
    sort_texts: Paged<Option<Bytes>>,
    sort_bytes: usize,
}

impl FieldIndex {
    pub(super) fn new(field: &Field, schema: &Schema) -> FieldIndex {
        let structure = match field.kind {
            FieldKind::Tag { .. } => Structure::Tags(Dictionary::new(None)),
            FieldKind::Text { .. } => {
                Structure::Text(Dictionary::new((!field.has(Flag::NoStem)).then_some(schema.language)))
            }
            FieldKind::Numeric => Structure::Numbers(Ordered::new()),
            FieldKind::Geo => Structure::Points(Ordered::new()),
            FieldKind::Vector(options) => Structure::Vectors(Box::new(Vectors::new(options))),
        };
        let present = RoaringBitmap::new();
        FieldIndex {
            structure,
            present,
            failures: 0,
            fingerprints: Paged::new(1),
            sort_texts: Paged::new(1),
            sort_bytes: 0,
        }
    }

    pub(crate) fn text(&self) -> Option<&Dictionary> {
        if let Structure::Text(dictionary) = &self.structure { Some(dictionary) } else { None }
    }

    pub(crate) fn vectors(&self) -> Option<&Vectors> {
        if let Structure::Vectors(vectors) = &self.structure { Some(vectors) } else { None }
    }

    pub(super) fn fingerprint(&self, id: u32) -> u64 {
        *self.fingerprints.get(id)
    }

    /// Whether [`FieldIndex::sort_values`] knows the values of this field.
    pub(crate) fn keeps_values(field: &Field) -> bool {
        match field.kind {
            FieldKind::Numeric => true,
            FieldKind::Tag { .. } | FieldKind::Text { .. } => field.has(Flag::Sortable),
            FieldKind::Geo | FieldKind::Vector(_) => false,
        }
    }

    pub(crate) fn sort_values(&self) -> SortValues {
        match &self.structure {
            Structure::Numbers(numbers) => SortValues::Numbers(numbers.values.clone()),
            _ => SortValues::Texts(self.sort_texts.clone()),
        }
    }

    /// Its memory in an index of so many documents. Those without the field leave gaps in its arrays.
    pub(crate) fn bytes(&self, documents: usize) -> usize {
        let gaps = |allocated: usize| allocated.min(documents).saturating_sub(self.present.len() as usize);
        let gaps = (gaps(self.fingerprints.allocated) + gaps(self.sort_texts.allocated)) * GAP_BYTES;
        let own = size_of::<FieldIndex>()
            + size_of::<Field>()
            + self.present.len() as usize * (1 + size_of::<u64>());
        let idle = match &self.structure {
            Structure::Tags(dictionary) | Structure::Text(dictionary) => dictionary.idle_bytes(),
            Structure::Vectors(vectors) => vectors.idle_bytes(),
            Structure::Numbers(_) | Structure::Points(_) => 0,
        };
        own + gaps + idle + self.value_bytes()
    }

    fn value_bytes(&self) -> usize {
        self.sort_bytes
            + match &self.structure {
                Structure::Tags(dictionary) | Structure::Text(dictionary) => dictionary.bytes(),
                Structure::Numbers(numbers) => numbers.bytes,
                Structure::Points(points) => points.bytes,
                Structure::Vectors(vectors) => vectors.bytes(),
            }
    }

    /// Adds a document that it does not have. Returns false, and stays without it, if `growth` refuses.
    pub(super) fn insert(
        &mut self,
        id: u32,
        fingerprint: u64,
        prepared: Prepared,
        (field, schema): (&Field, &Schema),
        growth: &mut Growth<'_>,
    ) -> bool {
        let mut has_room = true;
        match (&mut self.structure, prepared) {
            (Structure::Tags(dictionary) | Structure::Text(dictionary), Prepared::Texts(texts)) => {
                if let Some(first) = texts.first()
                    && field.has(Flag::Sortable)
                {
                    let text = if field.has(Flag::Unnormalized) { first.clone() } else { folded(first) };
                    has_room = growth.take(2 * size_of::<Bytes>() + text.len());
                    self.sort_bytes += 2 * size_of::<Bytes>() + text.len();
                    *self.sort_texts.get_mut(id) = Some(text.into());
                }
                let mut terms = SmallVec::<u32, 8>::new();
                if !field.has(Flag::NoIndex) {
                    for text in texts.into_iter() {
                        terms.extend(terms.first().map(|_| GAP));
                        tokenize(text, field, schema, |term| {
                            if has_room {
                                let before = dictionary.bytes();
                                terms.push(dictionary.add(id, term));
                                has_room = growth.take(dictionary.bytes() - before + size_of::<u32>());
                            }
                        });
                    }
                }
                dictionary.set_terms(id, &terms);
            }
            (Structure::Numbers(numbers), Prepared::Numbers(values)) => {
                if !growth.take(values.len() * (ENTRY_BYTES + size_of::<f64>())) {
                    return false;
                }
                numbers.insert(id, values);
            }
            (Structure::Points(points), Prepared::Points(values)) => {
                if !growth.take(values.len() * (ENTRY_BYTES + size_of::<Point>())) {
                    return false;
                }
                points.insert(id, values);
            }
            (Structure::Vectors(vectors), Prepared::Vectors(values)) => {
                if !growth.take(values.len() * vectors.node_bytes()) {
                    return false;
                }
                vectors.insert(id, values);
            }
            _ => return true,
        }
        self.present.insert(id);
        *self.fingerprints.get_mut(id) = fingerprint;
        if !has_room {
            self.remove(id);
        }
        has_room
    }

    /// Returns the bytes that this frees.
    pub(super) fn remove(&mut self, id: u32) -> usize {
        let before = self.value_bytes();
        self.remove_values(id);
        before.saturating_sub(self.value_bytes())
    }

    fn remove_values(&mut self, id: u32) {
        if !self.present.remove(id) {
            return;
        }
        *self.fingerprints.get_mut(id) = 0;
        if let Some(text) = self.sort_texts.get(id) {
            self.sort_bytes -= 2 * size_of::<Bytes>() + text.len();
            *self.sort_texts.get_mut(id) = None;
        }
        match &mut self.structure {
            Structure::Tags(dictionary) | Structure::Text(dictionary) => dictionary.remove(id),
            Structure::Numbers(numbers) => numbers.remove(id),
            Structure::Points(points) => points.remove(id),
            Structure::Vectors(vectors) => vectors.remove(id),
        }
    }
}

/// Calls `each` with the tags or the words of a value.
fn tokenize(mut text: Vec<u8>, field: &Field, schema: &Schema, mut each: impl FnMut(&[u8])) {
    let keeps_empty = field.has(Flag::IndexEmpty);
    match field.kind {
        FieldKind::Tag { separator: Some(separator) } => {
            for tag in text
                .split(|byte| *byte == separator)
                .map(<[u8]>::trim_ascii)
                .filter(|tag| keeps_empty || !tag.is_empty())
            {
                if field.has(Flag::CaseSensitive) { each(tag) } else { each(&folded(tag)) }
            }
        }
        _ if text.is_empty() && !keeps_empty => {}
        FieldKind::Text { .. } if !text.is_empty() => split(&text, |word| {
            if !schema.is_stop_word(word) {
                each(word);
            }
        }),
        _ => {
            if !field.has(Flag::CaseSensitive) {
                fold(&mut text);
            }
            each(&text);
        }
    }
}
