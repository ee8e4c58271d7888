//! The storage of small collections: a sequence of short strings packed into one allocation.
//!
//! Entries are contiguous. A string that is the canonical decimal form of an integer is stored as that integer. Every
//! string has exactly one encoding, so a search encodes its target once and then compares raw bytes:
//!
//! ```text
//! 0lllllll text | 10iiiiii | 1100_0www integer of 1, 2, 3, 4 or 8 bytes | 1100_1000 length u32, text
//! ```
//!
//! A position is the byte offset of an entry. A change invalidates all later positions.
//!
//! Only a search charges for its work. Lists use the other operations too, and their layout differs between replicas.

use std::ops::{Deref, Range};

use meridian_command::number::parse_i64;
use smallvec::SmallVec;

use crate::{
    budget::tally,
    snapshot::{CorruptSnapshot, Input, put_bytes},
};

/// The longest string whose length is stored in one byte.
const SHORT_MAX: usize = 0x7F;
const TINY: u8 = 0x80;
const TINY_MAX: i64 = 0x3F;
const INTEGER: u8 = 0xC0;
/// The width of an integer in bytes, indexed by its tag minus [`INTEGER`].
const WIDTHS: [usize; 5] = [1, 2, 3, 4, 8];
const LONG: u8 = 0xC8;

/// A list of small strings in one allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Packed {
    bytes: Box<[u8]>,
}

/// One entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item<'a> {
    Text(&'a [u8]),
    Integer(i64),
}

/// The string value of an entry: borrowed from the packed bytes, or formatted from an integer.
#[derive(Clone, Debug)]
pub(crate) enum Text<'a> {
    Borrowed(&'a [u8]),
    Formatted(SmallVec<u8, 24>),
}

impl Deref for Text<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Text::Borrowed(bytes) => bytes,
            Text::Formatted(bytes) => bytes,
        }
    }
}

impl<'a> Item<'a> {
    /// The entry's string value.
    pub(crate) fn text(self) -> Text<'a> {
        match self {
            Item::Text(text) => Text::Borrowed(text),
            Item::Integer(number) => {
                Text::Formatted(SmallVec::from(itoa::Buffer::new().format(number).as_bytes()))
            }
        }
    }

    /// Classifies a string as an integer or as plain text.
    pub(crate) fn of(text: &'a [u8]) -> Item<'a> {
        parse_i64(text).map_or(Item::Text(text), Item::Integer)
    }
}

/// One or more strings, encoded as consecutive entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Formed(SmallVec<u8, 72>);

impl Formed {
    pub(crate) fn new(text: &[u8]) -> Formed {
        let mut formed = Formed::default();
        formed.add(text);
        formed
    }

    fn add(&mut self, text: &[u8]) {
        let formed = &mut self.0;
        match Item::of(text) {
            Item::Integer(number) if (0..=TINY_MAX).contains(&number) => formed.push(TINY | number as u8),
            Item::Integer(number) => {
                let fits = |width: &usize| {
                    let shift = 64 - *width as u32 * 8;
                    number << shift >> shift == number
                };
                let at = WIDTHS.iter().position(fits).unwrap_or(WIDTHS.len() - 1);
                formed.push(INTEGER | at as u8);
                formed.extend_from_slice_copy(&number.to_le_bytes()[..WIDTHS[at]]);
            }
            Item::Text(text) if text.len() <= SHORT_MAX => {
                formed.push(text.len() as u8);
                formed.extend_from_slice_copy(text);
            }
            Item::Text(text) => {
                let length = u32::try_from(text.len()).expect("arguments are framed with 32-bit lengths");
                formed.push(LONG);
                formed.extend_from_slice_copy(&length.to_le_bytes());
                formed.extend_from_slice_copy(text);
            }
        }
    }
}

/// The size of the first entry in `bytes`, read from its header alone. `None` at the end, or if the header is invalid.
#[inline]
fn size(bytes: &[u8]) -> Option<usize> {
    let (head, rest) = bytes.split_first()?;
    Some(match *head {
        length @ 0..=0x7F => 1 + usize::from(length),
        TINY..INTEGER => 1,
        LONG => 5 + u32::from_le_bytes(*rest.first_chunk()?) as usize,
        head => 1 + WIDTHS.get(usize::from(head - INTEGER))?,
    })
}

/// Decodes the first entry in `bytes`, and returns it with its size. `None` at the end, or if the entry is invalid.
fn entry(bytes: &[u8]) -> Option<(Item<'_>, usize)> {
    let size = size(bytes)?;
    let (head, body) = bytes.get(..size)?.split_first()?;
    let item = match *head {
        0..=0x7F => Item::Text(body),
        TINY..INTEGER => Item::Integer(i64::from(head & 0x3F)),
        LONG => Item::Text(&body[4..]),
        _ => Item::Integer(integer(body)?),
    };
    Some((item, size))
}

/// Decodes an integer. Each width has its own arm, because a variable-length copy would dominate the cost.
#[inline]
fn integer(body: &[u8]) -> Option<i64> {
    Some(match *body {
        [one] => i64::from(one as i8),
        [one, two] => i64::from(i16::from_le_bytes([one, two])),
        [one, two, three] => i64::from(i32::from_le_bytes([0, one, two, three]) >> 8),
        [one, two, three, four] => i64::from(i32::from_le_bytes([one, two, three, four])),
        _ => i64::from_le_bytes(*body.first_chunk()?),
    })
}

/// Compares two strings, last bytes first. Collections hold many names of equal length, which usually differ at the
/// end.
#[inline]
pub(super) fn equal(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.last_chunk::<8>() == other.last_chunk::<8>() && one == other
}

/// Replaces `range` of `bytes` with `new`, leaving no spare capacity.
pub(super) fn splice(bytes: &mut Box<[u8]>, range: Range<usize>, new: &[u8]) {
    // Converting between a boxed slice and a vector without spare capacity does not reallocate.
    let mut vec = std::mem::take(bytes).into_vec();
    let old = range.len();
    let length = vec.len();
    if new.len() > old {
        let more = new.len() - old;
        vec.reserve_exact(more);
        vec.resize(length + more, 0);
        vec.copy_within(range.end..length, range.end + more);
    } else {
        vec.copy_within(range.end.., range.start + new.len());
        vec.truncate(length - (old - new.len()));
    }
    vec[range.start..range.start + new.len()].copy_from_slice(new);
    *bytes = vec.into_boxed_slice();
}

/// An iterator over entries that also tracks their position.
#[derive(Clone, Debug)]
pub(crate) struct Items<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Items<'a> {
    /// Iterates over the raw bytes of a packed list.
    pub(crate) fn new(bytes: &'a [u8]) -> Items<'a> {
        Items { bytes, at: 0 }
    }

    /// The position of the next entry.
    pub(crate) fn position(&self) -> usize {
        self.at
    }

    /// Skips `count` entries, or all remaining ones if there are fewer.
    #[inline]
    fn pass(&mut self, count: usize) {
        for _ in 0..count {
            let Some(size) = self.bytes.get(self.at..).and_then(size) else { break };
            self.at += size;
        }
    }

    /// Searches the next entry and every `step`-th after it for `formed`, and returns the position of the match.
    pub(crate) fn find(&mut self, formed: &Formed, step: usize) -> Option<usize> {
        self.search(formed, step).ok()
    }

    /// Like [`Items::find`], but returns the number of entries compared if there is no match.
    #[inline]
    pub(crate) fn search(&mut self, formed: &Formed, step: usize) -> Result<usize, usize> {
        let price = |count: usize| 2 + count * step / 4 + tally::copying(formed.0.len());
        let mut count = 0;
        while let Some(size) = self.bytes.get(self.at..).and_then(size) {
            let at = self.at;
            self.at += size;
            if size == formed.0.len() && equal(&self.bytes[at..self.at], &formed.0) {
                tally::charge(price(count));
                return Ok(at);
            }
            self.pass(step - 1);
            count += 1;
        }
        tally::charge(price(count));
        Err(count)
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        let (item, size) = entry(&self.bytes[self.at..])?;
        self.at += size;
        Some(item)
    }

    /// Skips entries without decoding them.
    fn nth(&mut self, count: usize) -> Option<Item<'a>> {
        self.pass(count);
        self.next()
    }
}

impl Packed {
    /// The bytes of all entries.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Rebuilds a list from the output of [`Packed::bytes`].
    pub(crate) fn from_bytes(bytes: impl Into<Box<[u8]>>) -> Packed {
        Packed { bytes: bytes.into() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Counts the entries, in linear time.
    pub(crate) fn count(&self) -> usize {
        let mut rest = &self.bytes[..];
        let mut count = 0;
        while let Some(size) = size(rest) {
            rest = &rest[size..];
            count += 1;
        }
        count
    }

    /// Like [`Packed::count`], and charges for it.
    pub(super) fn charged_count(&self) -> usize {
        let count = self.count();
        tally::charge(count / 4);
        count
    }

    /// Charges for a change, which moves the bytes to a new allocation.
    pub(super) fn charge_change(&self) {
        tally::charge(5 + tally::copying(self.bytes.len()));
    }

    /// All entries in order.
    pub(crate) fn items(&self) -> Items<'_> {
        Items::new(&self.bytes)
    }

    /// Iterates over the entries, starting at `position`.
    pub(crate) fn items_from(&self, position: usize) -> Items<'_> {
        Items { bytes: &self.bytes, at: position }
    }

    /// The position of the entry at `index`, or the end position if there is none.
    pub(crate) fn position(&self, index: usize) -> usize {
        self.behind(0, index)
    }

    /// The entry at a position.
    pub(crate) fn at(&self, position: usize) -> Option<Item<'_>> {
        entry(self.bytes.get(position..)?).map(|(item, _)| item)
    }

    pub(crate) fn push(&mut self, text: &[u8]) {
        self.extend([text]);
    }

    /// Adds entries at the end.
    pub(crate) fn extend<T: Deref<Target = [u8]>>(&mut self, texts: impl IntoIterator<Item = T>) {
        self.splice(self.bytes.len(), 0, texts);
    }

    /// Inserts an entry before the one at `position`.
    pub(crate) fn insert(&mut self, position: usize, text: &[u8]) {
        self.splice(position, 0, [text]);
    }

    /// Replaces the entry at a position.
    pub(crate) fn replace(&mut self, position: usize, text: &[u8]) {
        self.splice(position, 1, [text]);
    }

    /// Removes `count` entries, starting at `position`.
    pub(crate) fn remove(&mut self, position: usize, count: usize) {
        self.splice::<&[u8]>(position, count, []);
    }

    /// Replaces `count` entries, starting at `position`, with `texts`.
    pub(crate) fn splice<T: Deref<Target = [u8]>>(
        &mut self,
        position: usize,
        count: usize,
        texts: impl IntoIterator<Item = T>,
    ) {
        let mut formed = Formed::default();
        texts.into_iter().for_each(|text| formed.add(&text));
        let end = self.behind(position, count);
        splice(&mut self.bytes, position..end, &formed.0);
    }

    /// Filters the entries in groups. Each call of `keep` must consume one group from the iterator, and return whether
    /// to keep it.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&mut Items<'_>) -> bool) {
        let mut bytes = std::mem::take(&mut self.bytes).into_vec();
        // Each run of kept groups is moved with a single copy.
        let mut kept = 0;
        let mut run = 0;
        let mut at = 0;
        while at < bytes.len() {
            let mut items = Items { bytes: &bytes, at };
            let stays = keep(&mut items);
            let end = items.position();
            if !stays {
                bytes.copy_within(run..at, kept);
                kept += at - run;
                run = end;
            }
            at = end;
        }
        bytes.copy_within(run.., kept);
        bytes.truncate(kept + bytes.len() - run);
        self.bytes = bytes.into_boxed_slice();
    }

    /// The position `count` entries after `position`.
    fn behind(&self, position: usize, count: usize) -> usize {
        let mut items = self.items_from(position);
        items.pass(count);
        items.position()
    }

    pub(super) fn heap_size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.bytes);
    }

    /// Decodes the output of [`Packed::encode`]. Rejects any entry that is not in its canonical encoding.
    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Packed, CorruptSnapshot> {
        let bytes = input.bytes()?;
        let mut items = Items::new(bytes);
        let mut start = 0;
        while let Some(item) = items.next() {
            if Formed::new(&item.text()).0[..] != bytes[start..items.position()] {
                return Err(CorruptSnapshot::Malformed);
            }
            start = items.position();
        }
        if start != bytes.len() {
            return Err(CorruptSnapshot::Malformed);
        }
        Ok(Packed { bytes: bytes.into() })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            3 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
            3 => (-200_i64..70_000).prop_map(|number| number.to_string().into_bytes()),
            2 => "[a-z0-9]{0,6}".prop_map(String::into_bytes),
            1 => prop::collection::vec(any::<u8>(), 0..300),
        ]
    }

    fn contents(packed: &Packed) -> Vec<Vec<u8>> {
        packed.items().map(|item| item.text().to_vec()).collect()
    }

    proptest! {
        #[test]
        fn a_packed_list_is_a_list(
            steps in prop::collection::vec((0..6_u8, any::<prop::sample::Index>(), texts()), 1..60),
        ) {
            let mut packed = Packed::default();
            let mut model = Vec::<Vec<u8>>::new();
            for (what, at, text) in steps {
                let index = at.index(model.len() + 1);
                let position = packed.position(index);
                match what {
                    0 | 1 => {
                        packed.insert(position, &text);
                        model.insert(index, text);
                    }
                    2 if index < model.len() => {
                        packed.replace(position, &text);
                        model[index] = text;
                    }
                    3 if index < model.len() => {
                        packed.remove(position, 1);
                        model.remove(index);
                    }
                    4 => {
                        let count = (model.len() - index).min(2);
                        packed.splice(position, count, [&text[..], b"and", &text]);
                        model.splice(index..index + count, [text.clone(), b"and".to_vec(), text]);
                    }
                    5 => {
                        packed.retain(|items| items.next().is_some_and(|item| item.text()[..] != *text));
                        model.retain(|kept| *kept != text);
                    }
                    _ => {}
                }
                prop_assert_eq!(contents(&packed), model.clone());
                prop_assert_eq!(packed.heap_size(), packed.bytes().len());
            }
            for text in &model {
                let found = packed.items().find(&Formed::new(text), 1);
                prop_assert_eq!(found.and_then(|at| packed.at(at)).map(|item| item.text().to_vec()), Some(text.clone()));
            }
            let mut bytes = Vec::new();
            packed.encode(&mut bytes);
            prop_assert_eq!(Packed::decode(&mut Input::new(&bytes)), Ok(packed));
        }

        #[test]
        fn damaged_bytes_are_refused_or_a_list(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let mut encoded = Vec::new();
            put_bytes(&mut encoded, &bytes);
            if let Ok(packed) = Packed::decode(&mut Input::new(&encoded)) {
                prop_assert_eq!(packed.bytes(), &bytes[..]);
            }
        }
    }

    #[test]
    fn integers_are_small() {
        for (text, size) in
            [("0", 1), ("63", 1), ("64", 2), ("-1", 2), ("-129", 3), ("40000", 4), ("a", 2), ("007", 4)]
        {
            assert_eq!(Formed::new(text.as_bytes()).0.len(), size, "{text}");
        }
    }
}
