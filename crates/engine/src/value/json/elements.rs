//! The elements of a JSON array. A long array of floats, such as an embedding, is packed until its first change.
//!
//! Replicas may hold the same array in different forms, so only memory figures may depend on the form.

use super::size::{ELEMENT_BYTES, HeapSize};
use std::borrow::Cow;

use super::Json;

/// The length from which an array of floats is packed.
const PACKED_MIN: usize = 16;

/// The elements of an array, in either form.
#[derive(Clone, Debug)]
pub(crate) enum JsonElements {
    Values(Vec<Json>),
    /// Each stands for a [`Json::Float`].
    Packed(Box<[f64]>),
}

impl PartialEq for JsonElements {
    fn eq(&self, other: &JsonElements) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl JsonElements {
    pub(super) fn new(mut values: Vec<Json>) -> JsonElements {
        if values.len() >= PACKED_MIN && values.iter().all(|value| matches!(value, Json::Float(_))) {
            return JsonElements::Packed(values.iter().map(|value| value.number().unwrap_or(0.0)).collect());
        }
        values.shrink_to_fit();
        JsonElements::Values(values)
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            JsonElements::Values(values) => values.len(),
            JsonElements::Packed(floats) => floats.len(),
        }
    }

    /// The element at a position. Only a packed float is returned by value.
    pub(crate) fn get(&self, position: usize) -> Option<Cow<'_, Json>> {
        match self {
            JsonElements::Values(values) => values.get(position).map(Cow::Borrowed),
            JsonElements::Packed(floats) => floats.get(position).map(|float| Cow::Owned(Json::Float(*float))),
        }
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = Cow<'_, Json>> {
        (0..self.len()).map(|position| self.get(position).unwrap_or(Cow::Borrowed(&Json::Null)))
    }

    /// The elements as floats, if all are numbers.
    pub(crate) fn numbers(&self) -> Option<Vec<f64>> {
        match self {
            JsonElements::Values(values) => values.iter().map(Json::number).collect(),
            JsonElements::Packed(floats) => Some(floats.to_vec()),
        }
    }

    /// Bytes on the heap, excluding the heap allocations of the elements.
    pub(super) fn own_size(&self) -> HeapSize {
        let allocated = match self {
            JsonElements::Values(values) => values.capacity() * size_of::<Json>(),
            JsonElements::Packed(floats) => size_of_val(&**floats),
        };
        HeapSize { allocated, content: self.len() * ELEMENT_BYTES }
    }

    /// Unpacks the elements for a change, free of charge. The caller must account for the growth in size.
    pub(super) fn unpack(&mut self) -> &mut Vec<Json> {
        match self {
            JsonElements::Values(values) => values,
            JsonElements::Packed(floats) => {
                *self = JsonElements::Values(floats.iter().copied().map(Json::Float).collect());
                self.unpack()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select, test_runner::RngSeed};

    use super::{
        super::{Arithmetic, Document, parse, path::Path},
        *,
    };
    use crate::{
        budget::{Meter, tally},
        value::Collection,
    };

    const PATHS: &[&str] =
        &["$[0]", "$..*", "$..[-1]", "$[0][1:9:2]", "$..[?(@>0)]", "$[0][*][?(@<$[1][0])]", "$[?(@==$[1])]"];

    /// Reads and changes the matches of a path, and describes all that replicas must agree on.
    fn apply(document: &mut Document, path: &str, change: u8) -> String {
        let meter = Meter::unlimited();
        let path = Path::read(path.as_bytes(), &meter).expect("a path");
        let outcome = tally::aside(|| {
            let describe = |one: Cow<'_, Json>| (one.text(), one.weight(), one.depth(), one.amount().bytes);
            let read: Vec<_> =
                path.values(document.root(), &meter).expect("few").into_iter().map(describe).collect();
            let locations = path.locations(document.root(), &meter).expect("few");
            let changed = document.each(&locations, |document, at| match change {
                0 => document.replace(at, Json::Null),
                1 => document.merge(at, &Json::Int(1)),
                2 => document.clear(at),
                3 => document.compute(at, Arithmetic::Add, &Json::Int(1)).is_some(),
                4 => document.insert(at, 1, &[Json::Null]).is_some(),
                5 => document.pop(at, 1).is_some(),
                6 => document.trim(at, 1..9).is_some(),
                7 => document.remove_each(at, &[0, 2]) > 0,
                _ => document.toggle(at).is_some(),
            });
            let mut bytes = Vec::new();
            document.encode(&mut bytes);
            (read, locations, changed, bytes)
        });
        format!("{outcome:?} {:?}", meter.spent())
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn packing_changes_no_result_and_no_charge(
            floats in prop::collection::vec(-1.0..1.0_f64, PACKED_MIN..100),
            steps in prop::collection::vec((select(PATHS), 0_u8..9), 1..4),
        ) {
            let values: Vec<Json> = floats.into_iter().map(Json::Float).collect();
            let twice = |elements| Document::new(Json::Array(JsonElements::new(vec![Json::Array(elements); 2])));
            let mut packed = twice(JsonElements::new(values.clone()));
            let mut plain = twice(JsonElements::Values(values));
            for (path, change) in steps {
                prop_assert_eq!(apply(&mut packed, path, change), apply(&mut plain, path, change));
                prop_assert_eq!(packed.root(), plain.root());
            }
        }
    }

    #[test]
    fn only_floats_are_packed_into_eight_bytes() {
        for (last, bytes) in [("1.0", 8), ("1", 24)] {
            let array = parse(format!("[{}{last}]", "0.5,".repeat(383)).as_bytes()).expect("a JSON text");
            assert_eq!(array.heap_size().allocated, 384 * bytes);
        }
    }
}
