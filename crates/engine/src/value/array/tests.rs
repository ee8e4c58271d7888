//! Tests of arrays, mostly against a `BTreeMap` from indexes to strings as the model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{
    layout::{Directory, Slices},
    *,
};

#[derive(Clone, Debug)]
enum Step {
    Set(u64, Vec<u8>),
    Remove(u64),
    RemoveRange(u64, u64),
}

/// Generates indexes that often collide, and that straddle the boundaries of slices and blocks.
fn index() -> impl Strategy<Value = u64> {
    prop_oneof![
        6 => 0..40_u64,
        2 => SLICE - 3..SLICE + 3,
        2 => 2048 * SLICE - 2..2048 * SLICE + 40,
        1 => INDEX_MAX - 3..=INDEX_MAX,
        1 => 0..=INDEX_MAX,
    ]
}

fn text() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        prop::collection::vec(any::<u8>(), 0..12),
        any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        (any::<i64>(), 0..40_u32).prop_map(|(number, by)| (number >> by).to_string().into_bytes()),
        Just(vec![b'x'; 100]),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (index(), text()).prop_map(|(index, text)| Step::Set(index, text)),
        3 => index().prop_map(Step::Remove),
        1 => (index(), index()).prop_map(|(a, b)| Step::RemoveRange(a.min(b), a.max(b))),
    ]
}

fn texts<'a>(items: impl Iterator<Item = (u64, Item<'a>)>) -> Vec<(u64, Vec<u8>)> {
    items.map(|(index, item)| (index, item.text().to_vec())).collect()
}

proptest! {
    #[test]
    fn an_array_is_a_map(steps in prop::collection::vec(step(), 1..120), from in index(), to in index()) {
        let mut array = Box::<Array>::default();
        let mut model = BTreeMap::new();
        for step in steps {
            match step {
                Step::Set(index, text) => {
                    prop_assert_eq!(array.set(index, &text), model.insert(index, text).is_none());
                }
                Step::Remove(index) => prop_assert_eq!(array.remove(index), model.remove(&index).is_some()),
                Step::RemoveRange(first, last) => {
                    let before = model.len();
                    model.retain(|index, _| !(first..=last).contains(index));
                    prop_assert_eq!(array.remove_range(first, last), (before - model.len()) as u64);
                }
            }
            prop_assert_eq!(array.count(), model.len() as u64);
            prop_assert_eq!(array.len(), model.last_key_value().map_or(0, |(index, _)| index + 1));
        }
        let (from, to) = (from.min(to), from.max(to));
        let wanted: Vec<_> = model.range(from..=to).map(|(index, text)| (*index, text.clone())).collect();
        prop_assert_eq!(texts(array.range(from, to)), wanted.clone());
        prop_assert_eq!(texts(array.range(from, to).rev()), wanted.into_iter().rev().collect::<Vec<_>>());
        for index in 0..50 {
            let found = array.get(index).map(|item| item.text().to_vec());
            prop_assert_eq!(found.as_ref(), model.get(&index));
        }
        array.seek(to);
        let sizes = array.slices.values().map(|slice| (slice.cell_bytes(), slice.text_bytes()));
        let sizes = sizes.fold((0, 0), |(cells, texts), (a, b)| (cells + a, texts + b));
        prop_assert_eq!((array.cell_bytes, array.text_bytes), sizes);

        let mut bytes = Vec::new();
        array.encode(&mut bytes);
        match Box::<Array>::decode(&mut Input::new(&bytes)) {
            Ok(again) => {
                prop_assert_eq!(texts(again.range(0, INDEX_MAX)), texts(array.range(0, INDEX_MAX)));
                prop_assert_eq!((again.next, again.count, again.text_bytes), (to, array.count, array.text_bytes));
            }
            Err(_) => prop_assert!(model.is_empty()),
        }
    }

    #[test]
    fn damage_does_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        let _ = Box::<Array>::decode(&mut Input::new(&bytes));
    }

    /// A ring holds the most recently written elements, regardless of its earlier sizes.
    #[test]
    fn a_ring_keeps_the_most_recent_elements(writes in prop::collection::vec((1..9_u64, 1..6_usize), 1..20)) {
        let mut ring = Array::default();
        let mut written = Vec::new();
        let mut number = 0;
        for (size, count) in writes {
            ring.fit_ring(size);
            written.drain(..written.len().saturating_sub(size as usize));
            for _ in 0..count {
                number += 1;
                ring.push_in_ring(size, number.to_string().as_bytes());
                written.push(number.to_string().into_bytes());
            }
            written.drain(..written.len().saturating_sub(size as usize));
            let newest = ring.next.checked_sub(1).unwrap();
            let mut found: Vec<Vec<u8>> = Vec::new();
            for back in 0..ring.count() {
                let at = (newest + ring.len() - back) % ring.len();
                found.insert(0, ring.get(at).unwrap().text().to_vec());
            }
            prop_assert_eq!(&found, &written);
        }
    }
}

#[test]
fn gaps_in_a_sparse_array_take_no_memory() {
    let mut array = Box::<Array>::default();
    array.set(0, b"a");
    let near = array.heap_size().in_test();
    array.set(INDEX_MAX, b"b");
    assert!(array.heap_size().in_test() < near * 2);
    assert_eq!((array.len(), array.count()), (u64::MAX, 2));
}

#[test]
fn a_short_text_takes_about_ten_bytes() {
    let mut array = Box::<Array>::default();
    for index in 0..100_000 {
        array.set(index, index.to_string().as_bytes());
    }
    assert!(array.heap_size().in_test() < 100_000 * 13, "{}", array.heap_size().in_test());
    array.remove_range(10, INDEX_MAX);
    assert!(array.heap_size().in_test() < 1000, "{}", array.heap_size().in_test());
}

#[test]
fn the_layout_is_that_of_redis() {
    let mut array = Array::default();
    for index in 0..100 {
        array.set(index, b"x");
    }
    for index in [3 * SLICE, 3 * SLICE + 7, 9 * SLICE] {
        array.set(index, b"x");
    }
    assert_eq!(array.directory(), Directory { slices: 3, size: 16, blocks: 0 });
    let kinds = Slices { dense: 1, dense_positions: 128, dense_taken: 100, sparse: 2, sparse_positions: 8 };
    assert_eq!(array.slice_kinds(), kinds);
    array.set(5 * 2048 * SLICE, b"x");
    assert_eq!(array.directory(), Directory { slices: 4, size: 4, blocks: 2 });
}
