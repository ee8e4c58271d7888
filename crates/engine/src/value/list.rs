//! The list type: one packed allocation while short, and a queue of packed nodes beyond that.
//!
//! The memory layout is independent of the encoding name. A short list is one packed allocation, and a longer one is a
//! [`Chain`]. The name follows Redis' rules: it is `listpack` until the size that the elements would have in Redis
//! exceeds `list-max-listpack-size`, and then `quicklist` until they shrink to half of that limit. Clients can observe
//! the name, so it is replicated state.

mod chain;

use std::ops::Range;

use chain::{Chain, NODE_BYTES_MAX};

use super::{Collection, Item, Packed};
use crate::{
    budget::tally,
    local::Footprint,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
    value::Amount,
};

/// A list, stored as one packed allocation or as a chain of packed nodes.
#[derive(Clone, Debug)]
pub(crate) struct List(ListBody);

#[derive(Clone, Debug)]
enum ListBody {
    /// Always reported as `listpack`.
    Short(Packed),
    Long(Box<Chain>),
}

/// Either end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Front,
    Back,
}

/// The maximum size in bytes of a list that is stored as one allocation.
const SHORT_BYTES_MAX: usize = 512;

/// The listpack size limits in bytes for `list-max-listpack-size` values -1 to -5.
const CLASS_BYTES: [usize; 5] = [4096, 8192, 16384, 32768, 65536];

/// The listpack size limit in bytes when `list-max-listpack-size` is an element count.
const COUNTED_BYTES_MAX: usize = 8192;

/// The bytes of a Redis listpack's header and terminator.
const LISTPACK_FRAME: usize = 7;

/// Units of work to add an element at either end, besides copying it.
const PUSH: usize = 8;
/// A list of more elements than this is a chain on every replica.
const SHORT_LEN_MAX: usize = 2 * SHORT_BYTES_MAX;

impl Default for List {
    fn default() -> List {
        List(ListBody::Short(Packed::default()))
    }
}

impl List {
    /// Appends the snapshot header that precedes the elements: the listpack flag and the length.
    pub(super) fn encode_head(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_listpack()));
        put_varint(out, self.len() as u64);
    }

    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            ListBody::Short(packed) => packed.count(),
            ListBody::Long(chain) => chain.len(),
        }
    }

    /// The average bytes of an element, in a list that is long enough to know them without a walk.
    fn average_bytes(&self) -> usize {
        match &self.0 {
            ListBody::Long(chain) if chain.len() > SHORT_LEN_MAX => chain.entry_bytes() / chain.len(),
            _ => 1,
        }
    }

    /// Charges for finding the position of an index: in the chain from its nearer end, and then within a node. Nodes
    /// differ between replicas, so their number is estimated from the elements.
    fn charge_seek(&self, index: usize) {
        if index == 0 {
            return;
        }
        let per_node = (NODE_BYTES_MAX / self.average_bytes()).max(1);
        let distance = match &self.0 {
            ListBody::Long(chain) => index.min(chain.len().saturating_sub(index)),
            ListBody::Short(_) => 0,
        };
        tally::charge(distance / per_node / 2 + index.min(per_node) / 4);
    }

    /// Estimates the units of work to walk or remove `count` elements.
    pub(crate) fn price_of(&self, count: usize) -> usize {
        count.min(self.len()).saturating_mul(2 + tally::copying(self.average_bytes()))
    }

    /// The element at an index.
    pub(crate) fn get(&self, index: usize) -> Option<Item<'_>> {
        self.charge_seek(index);
        match &self.0 {
            ListBody::Short(packed) => packed.items().nth(index),
            ListBody::Long(chain) => chain.get(index),
        }
    }

    /// Calls `each` with the elements of a range, in order. The range may reach past the end.
    pub(crate) fn walk<'a>(&'a self, range: Range<usize>, mut each: impl FnMut(usize, Item<'a>)) {
        self.find_map(range, |index, item| {
            each(index, item);
            None::<()>
        });
    }

    /// Calls `find` on the elements of a range in order, and returns its first `Some` result.
    pub(crate) fn find_map<'a, R>(
        &'a self,
        range: Range<usize>,
        mut find: impl FnMut(usize, Item<'a>) -> Option<R>,
    ) -> Option<R> {
        self.charge_seek(range.start);
        let mut find = |index, item| find(index, visited(item));
        match &self.0 {
            ListBody::Short(packed) => {
                let indexed = packed.items().enumerate().take(range.end).skip(range.start);
                let mut indexed = indexed;
                indexed.find_map(|(index, item)| find(index, item))
            }
            ListBody::Long(chain) => chain.find_map(range, find),
        }
    }

    /// Like [`List::find_map`], but over the whole list from the last element to the first.
    pub(crate) fn find_map_back<'a, R>(
        &'a self,
        mut find: impl FnMut(usize, Item<'a>) -> Option<R>,
    ) -> Option<R> {
        self.charge_seek(self.len());
        let mut find = |index, item| find(index, visited(item));
        match &self.0 {
            ListBody::Short(packed) => {
                let items: Vec<Item<'a>> = packed.items().collect();
                items.into_iter().enumerate().rev().find_map(|(index, item)| find(index, item))
            }
            ListBody::Long(chain) => chain.find_map_back(find),
        }
    }

    /// Switches the encoding to `quicklist` if `texts` would exceed the listpack limits. Call it before adding `texts`
    /// or replacing elements with them.
    pub(crate) fn prepare(&mut self, texts: &[&[u8]], settings: &EngineSettings) {
        if !self.is_listpack() {
            return;
        }
        let limit = Limit::of(settings);
        let bytes_max = limit.bytes.min(limit.bytes_when_growing);
        let added: usize = texts.iter().map(|text| text.len()).sum();
        let is_large =
            self.listpack_bytes_most() + added > bytes_max && self.listpack_bytes() + added > bytes_max;
        let is_long = limit.count != usize::MAX && self.len() + texts.len() > limit.count;
        if is_large || is_long {
            self.lengthen().set_listpack(false);
        }
    }

    /// Switches the encoding back to `listpack` if the list has become short enough. Call it after removing elements.
    pub(crate) fn settle(&mut self, settings: &EngineSettings) {
        let ListBody::Long(chain) = &mut self.0 else { return };
        if !chain.is_listpack() {
            let limit = Limit::of(settings);
            let bytes = chain.entry_bytes() + LISTPACK_FRAME;
            if bytes > limit.bytes / 2 || chain.len() > limit.count / 2 {
                return;
            }
            chain.set_listpack(true);
        }
        // Converting back only at half the limit keeps a list near the limit from switching layout with every change.
        if chain.packed_bytes() <= SHORT_BYTES_MAX / 2 {
            self.0 = ListBody::Short(chain.to_packed());
        }
    }

    pub(crate) fn push(&mut self, end: End, text: &[u8]) {
        tally::charge(PUSH + tally::copying(text.len()));
        tally::allocate(text.len());
        if let ListBody::Short(packed) = &mut self.0
            && packed.bytes().len() + text.len() <= SHORT_BYTES_MAX
        {
            let position = if end == End::Front { 0 } else { packed.bytes().len() };
            packed.insert(position, text);
            return;
        }
        self.lengthen().push(end, text);
    }

    /// Removes up to `count` elements from one end, and passes each to `each`, outermost first.
    pub(crate) fn pop(&mut self, end: End, count: usize, mut each: impl FnMut(&[u8])) {
        let len = self.len();
        let count = count.min(len);
        let range = if end == End::Front { 0..count } else { len - count..len };
        if end == End::Front {
            self.walk(range.clone(), |_, item| each(&item.text()));
        } else {
            let mut items = Vec::new();
            self.walk(range.clone(), |_, item| items.push(item));
            items.iter().rev().for_each(|item| each(&item.text()));
        }
        self.remove(range);
    }

    /// Charges for writing `text` at an index, which may split a node and move the nodes behind it.
    fn charge_change(&self, index: usize, text: &[u8]) {
        self.charge_seek(index);
        tally::charge(4 * PUSH + tally::copying(text.len()));
    }

    /// Replaces the element at `index`, which must exist.
    pub(crate) fn set(&mut self, index: usize, text: &[u8]) {
        self.charge_change(index, text);
        match &mut self.0 {
            ListBody::Short(packed) => {
                let position = packed.position(index);
                packed.replace(position, text);
                if packed.bytes().len() > SHORT_BYTES_MAX {
                    self.lengthen();
                }
            }
            ListBody::Long(chain) => chain.set(index, text),
        }
    }

    /// Inserts an element before the one at `index`, or appends it if `index` is the length.
    pub(crate) fn insert(&mut self, index: usize, text: &[u8]) {
        self.charge_change(index, text);
        tally::allocate(text.len());
        match &mut self.0 {
            ListBody::Short(packed) => {
                let position = packed.position(index);
                packed.insert(position, text);
                if packed.bytes().len() > SHORT_BYTES_MAX {
                    self.lengthen();
                }
            }
            ListBody::Long(chain) => chain.insert(index, text),
        }
    }

    /// Removes a range of elements, which must be within bounds.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        self.charge_seek(range.start);
        tally::charge(PUSH + self.price_of(range.len()) / 2);
        match &mut self.0 {
            ListBody::Short(packed) => {
                let position = packed.position(range.start);
                packed.remove(position, range.len());
            }
            ListBody::Long(chain) => chain.remove(range),
        }
    }

    /// Removes up to `count` elements equal to `text`, searching from `end`. Returns how many it removed.
    pub(crate) fn remove_equal(&mut self, text: &[u8], count: usize, end: End) -> usize {
        let wanted = Item::of(text);
        let mut found = Vec::new();
        let mut note = |index: usize, item: Item<'_>| {
            if item == wanted {
                found.push(index);
            }
            (found.len() == count).then_some(())
        };
        if end == End::Front {
            self.find_map(0..usize::MAX, &mut note);
        } else {
            self.find_map_back(&mut note);
            found.reverse();
        }
        if !found.is_empty() {
            // The first node is rewritten as a whole, however early the search has ended.
            self.charge_seek(self.len());
        }
        tally::charge(found.len());
        match &mut self.0 {
            ListBody::Short(packed) => {
                let mut at = 0..;
                packed.retain(|items| {
                    items.next().and(at.next()).is_some_and(|at| found.binary_search(&at).is_err())
                });
            }
            ListBody::Long(chain) => chain.remove_all(&found),
        }
        found.len()
    }

    fn is_listpack(&self) -> bool {
        match &self.0 {
            ListBody::Short(_) => true,
            ListBody::Long(chain) => chain.is_listpack(),
        }
    }

    /// The size in bytes that the list would have as a Redis listpack.
    fn listpack_bytes(&self) -> usize {
        let entries = match &self.0 {
            ListBody::Short(packed) => packed.items().map(listpack_entry_bytes).sum(),
            ListBody::Long(chain) => chain.entry_bytes(),
        };
        entries + LISTPACK_FRAME
    }

    /// An upper bound on the list's size as a Redis listpack, computed without reading the elements. No element takes
    /// more than twice as many bytes there as here.
    fn listpack_bytes_most(&self) -> usize {
        match &self.0 {
            ListBody::Short(packed) => 2 * packed.bytes().len() + LISTPACK_FRAME,
            ListBody::Long(_) => self.listpack_bytes(),
        }
    }

    fn lengthen(&mut self) -> &mut Chain {
        if let ListBody::Short(packed) = &mut self.0 {
            let chain = Chain::of(std::mem::take(packed));
            self.0 = ListBody::Long(Box::new(chain));
        }
        match &mut self.0 {
            ListBody::Long(chain) => chain,
            ListBody::Short(_) => unreachable!("it was just made long"),
        }
    }
}

/// Charges for an element that a walk has reached.
fn visited(item: Item<'_>) -> Item<'_> {
    tally::charge(1 + if let Item::Text(text) = item { tally::copying(text.len()) } else { 0 });
    item
}

/// The limits that `list-max-listpack-size` imposes.
#[derive(Debug)]
struct Limit {
    bytes: usize,
    count: usize,
    bytes_when_growing: usize,
}

impl Limit {
    fn of(settings: &EngineSettings) -> Limit {
        let size = settings.list_max_listpack_size;
        if let Ok(count) = usize::try_from(size) {
            return Limit { bytes: usize::MAX, count: count.max(1), bytes_when_growing: COUNTED_BYTES_MAX };
        }
        let class = usize::try_from(size.unsigned_abs() - 1).unwrap_or(usize::MAX).min(CLASS_BYTES.len() - 1);
        Limit { bytes: CLASS_BYTES[class], count: usize::MAX, bytes_when_growing: usize::MAX }
    }
}

/// The size in bytes of an element in a Redis listpack: header, string or integer, and back-length.
fn listpack_entry_bytes(item: Item<'_>) -> usize {
    let body = match item {
        Item::Text(text) => {
            text.len()
                + match text.len() {
                    0..0x40 => 1,
                    0x40..0x1000 => 2,
                    _ => 5,
                }
        }
        Item::Integer(0..0x80) => 1,
        Item::Integer(-0x1000..0x1000) => 2,
        Item::Integer(-0x8000..0x8000) => 3,
        Item::Integer(-0x80_0000..0x80_0000) => 4,
        Item::Integer(-0x8000_0000..0x8000_0000) => 5,
        Item::Integer(_) => 9,
    };
    body + match body {
        0..128 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

impl Collection for List {
    fn amount(&self) -> Amount {
        Amount { elements: self.len(), bytes: self.listpack_bytes() }
    }

    fn is_empty(&self) -> bool {
        match &self.0 {
            ListBody::Short(packed) => packed.is_empty(),
            ListBody::Long(chain) => chain.len() == 0,
        }
    }

    fn price_per_argument(&self) -> usize {
        PUSH
    }

    fn heap_size(&self) -> Footprint {
        Footprint::of(match &self.0 {
            ListBody::Short(packed) => packed.heap_size(),
            ListBody::Long(chain) => size_of::<Chain>() + chain.heap_size(),
        })
    }

    fn encoding_name(&self, _: &EngineSettings) -> &'static str {
        if self.is_listpack() { "listpack" } else { "quicklist" }
    }

    fn small_parts(&self) -> Option<(u8, &[u8])> {
        if let ListBody::Short(packed) = &self.0 { Some((0, packed.bytes())) } else { None }
    }

    fn look_inside(&self) -> Option<u8> {
        match &self.0 {
            ListBody::Short(packed) => packed.bytes().first().copied(),
            ListBody::Long(chain) => chain.look_inside(),
        }
    }

    fn from_small_parts(_: u8, bytes: &[u8]) -> Option<List> {
        Some(List(ListBody::Short(Packed::from_bytes(bytes))))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.encode_head(out);
        self.walk(0..usize::MAX, |_, item| put_bytes(out, &item.text()));
    }

    fn decode(input: &mut Input<'_>) -> Result<List, CorruptSnapshot> {
        let is_listpack = match input.byte()? {
            0 => false,
            1 => true,
            _ => return Err(CorruptSnapshot::Malformed),
        };
        let mut list = List::default();
        if !is_listpack {
            list.lengthen().set_listpack(false);
        }
        for _ in 0..input.varint()? {
            list.push(End::Back, input.bytes()?);
        }
        if list.is_empty() { Err(CorruptSnapshot::Malformed) } else { Ok(list) }
    }
}

#[cfg(test)]
mod tests;
