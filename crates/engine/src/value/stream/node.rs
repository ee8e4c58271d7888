//! A stream node: consecutive entries encoded in one allocation.
//!
//! The node starts with `field count | fields`: the master fields, which are those of the first entry. Each entry then
//! consists of a flags byte, the milliseconds since the node's first id, the sequence number (relative to the first
//! id's if in the same millisecond), the field count unless the entry has the master fields, the values (each preceded
//! by its field name unless the entry has the master fields), and the entry's length, readable backwards. Numbers are
//! LEB128, and fields and values are length-prefixed. As in Redis, a deleted entry keeps its space until the node is
//! dropped, and counts towards the node's limits.
//!
//! Approximate trimming removes whole nodes, so node boundaries are replicated state and must match those of Redis. A
//! node therefore also tracks the size that it would have as a Redis listpack.

use meridian_command::number::parse_i64;

use super::StreamId;
use crate::budget::tally;

/// The entry was deleted.
const DELETED: u8 = 1 << 0;
/// The entry has the master fields.
const SAME_FIELDS: u8 = 1 << 1;

/// The bytes of a listpack's header and terminator.
const LISTPACK_FRAME: usize = 7;

/// Consecutive stream entries in one allocation.
#[derive(Clone, Debug)]
pub(super) struct StreamNode {
    /// The id of the first entry, deleted or not.
    pub(super) first: StreamId,
    /// The id of the last entry, deleted or not.
    pub(super) last: StreamId,
    bytes: Vec<u8>,
    entries_at: usize,
    /// The number of entries that are not deleted.
    pub(super) live: usize,
    /// The number of entries that are marked as deleted.
    pub(super) deleted: usize,
    /// The node's size in bytes as a Redis listpack, excluding the counters of live and deleted entries.
    listpack: usize,
}

/// A decoded entry of a node, which may be marked as deleted.
#[derive(Clone, Debug)]
pub(super) struct NodeEntry<'a> {
    pub(super) id: StreamId,
    pub(super) is_deleted: bool,
    pub(super) fields: Fields<'a>,
    /// The entry's byte offset in the node. `end` is the offset of the next entry.
    pub(super) at: usize,
    pub(super) end: usize,
}

/// The fields of an entry, each with its value.
#[derive(Clone, Debug)]
pub(crate) struct Fields<'a> {
    /// The master field names if the entry uses them. Otherwise the names alternate with the values in `parts`.
    names: Option<NodeReader<'a>>,
    parts: NodeReader<'a>,
    left: usize,
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        self.left = self.left.checked_sub(1)?;
        let name = match &mut self.names {
            Some(names) => names.part()?,
            None => self.parts.part()?,
        };
        let value = self.parts.part()?;
        tally::charge(2 + tally::copying(name.len() + value.len()));
        Some((name, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Fields<'_> {}

/// A reader of numbers and length-prefixed strings. It returns `None` on malformed input, which cannot occur once a
/// node has been validated.
#[derive(Clone, Debug)]
struct NodeReader<'a> {
    rest: &'a [u8],
}

impl<'a> NodeReader<'a> {
    fn number(&mut self) -> Option<u64> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.rest.split_first()?;
            self.rest = rest;
            let part = u64::from(byte & 0x7f);
            if part << shift >> shift != part {
                return None;
            }
            number |= part << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    fn part(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        let (part, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(part)
    }
}

impl StreamNode {
    /// Creates a node with its first entry, whose field-value pairs are `pairs`.
    pub(super) fn new(id: StreamId, pairs: &[[&[u8]; 2]]) -> StreamNode {
        let mut bytes = Vec::new();
        put_number(&mut bytes, pairs.len() as u64);
        for [field, _] in pairs {
            put_part(&mut bytes, field);
        }
        let fields: usize = pairs.iter().map(|[field, _]| listpack_string(field)).sum();
        let listpack = LISTPACK_FRAME + listpack_integer(pairs.len() as i64) + fields + listpack_integer(0);
        let entries_at = bytes.len();
        let mut node = StreamNode { first: id, last: id, bytes, entries_at, live: 0, deleted: 0, listpack };
        node.append(id, pairs);
        node
    }

    /// Appends an entry.
    pub(super) fn append(&mut self, id: StreamId, pairs: &[[&[u8]; 2]]) {
        let at = self.bytes.len();
        let same = self.has_master_fields(pairs);
        self.bytes.push(if same { SAME_FIELDS } else { 0 });
        let ms = id.ms - self.first.ms;
        put_number(&mut self.bytes, ms);
        put_number(&mut self.bytes, if ms == 0 { id.seq - self.first.seq } else { id.seq });
        if !same {
            put_number(&mut self.bytes, pairs.len() as u64);
        }
        for [field, value] in pairs {
            if !same {
                put_part(&mut self.bytes, field);
            }
            put_part(&mut self.bytes, value);
        }
        let length = (self.bytes.len() - at) as u64;
        put_number_from_end(&mut self.bytes, length);
        self.listpack += listpack_of_entry(self.first, id, same, pairs.iter().map(|[f, v]| (*f, *v)));
        self.last = id;
        self.live += 1;
    }

    /// Releases spare capacity, once nothing more will be appended.
    pub(super) fn close(&mut self) {
        self.bytes.shrink_to_fit();
    }

    fn has_master_fields(&self, pairs: &[[&[u8]; 2]]) -> bool {
        let (names, count) = self.master();
        let mut names = names;
        count == pairs.len() && pairs.iter().all(|[field, _]| names.part() == Some(*field))
    }

    /// The master field names and their count.
    fn master(&self) -> (NodeReader<'_>, usize) {
        let mut parts = NodeReader { rest: &self.bytes };
        let count = parts.number().and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        (parts, count)
    }

    /// The size in bytes that the node would have as a Redis listpack.
    pub(super) fn listpack_bytes(&self) -> usize {
        self.listpack + listpack_integer(self.live as i64) + listpack_integer(self.deleted as i64)
    }

    /// The number of entries, including deleted ones.
    pub(super) fn entries(&self) -> usize {
        self.live + self.deleted
    }

    pub(super) fn heap_size(&self) -> usize {
        self.bytes.capacity()
    }

    /// The byte offset after the last entry.
    pub(super) fn end(&self) -> usize {
        self.bytes.len()
    }

    /// Decodes the entry that starts at byte offset `at`.
    pub(super) fn entry_at(&self, at: usize) -> Option<NodeEntry<'_>> {
        let (names, count) = self.master();
        self.entry_of(at, &names, count)
    }

    /// Like [`StreamNode::entry_at`], with the master fields already decoded.
    fn entry_of<'a>(&'a self, at: usize, names: &NodeReader<'a>, count: usize) -> Option<NodeEntry<'a>> {
        let (flags, rest) = self.bytes.get(at..)?.split_first()?;
        let mut parts = NodeReader { rest };
        let ms = parts.number()?;
        let seq = parts.number()?;
        let id = if ms == 0 {
            StreamId::new(self.first.ms, self.first.seq.checked_add(seq)?)
        } else {
            StreamId::new(self.first.ms.checked_add(ms)?, seq)
        };
        let same = flags & SAME_FIELDS != 0;
        let left = if same { count } else { usize::try_from(parts.number()?).ok()? };
        tally::charge(2 + left / 2);
        let fields = Fields { names: same.then(|| names.clone()), parts: parts.clone(), left };
        for _ in 0..if same { left } else { left.checked_mul(2)? } {
            parts.part()?;
        }
        let body = self.bytes.len() - parts.rest.len();
        let end = body + digits_of((body - at) as u64);
        Some(NodeEntry { id, is_deleted: flags & DELETED != 0, fields, at, end })
    }

    /// Decodes the entry that ends at byte offset `end`.
    pub(super) fn entry_before(&self, end: usize) -> Option<NodeEntry<'_>> {
        if end <= self.entries_at {
            return None;
        }
        let mut length = 0_usize;
        let mut digits = 0;
        for byte in self.bytes.get(..end)?.iter().rev().take(9) {
            length |= usize::from(byte & 0x7f) << (7 * digits);
            digits += 1;
            if byte & 0x80 == 0 {
                break;
            }
        }
        self.entry_at(end.checked_sub(length + digits)?)
    }

    /// All entries, deleted ones included.
    pub(super) fn iter(&self) -> impl Iterator<Item = NodeEntry<'_>> {
        let (names, count) = self.master();
        let mut at = self.entries_at;
        std::iter::from_fn(move || {
            let found = self.entry_of(at, &names, count)?;
            at = found.end;
            Some(found)
        })
    }

    /// Marks the entry at byte offset `at` as deleted.
    pub(super) fn delete(&mut self, at: usize) {
        if let Some(flags) = self.bytes.get_mut(at)
            && *flags & DELETED == 0
        {
            *flags |= DELETED;
            self.live -= 1;
            self.deleted += 1;
        }
    }

    /// Drops the trailing deleted entries whose ids are greater than `last`.
    pub(super) fn forget_behind(&mut self, last: StreamId) {
        while self.last > last
            && let Some(found) = self.entry_before(self.end()).filter(|found| found.is_deleted)
        {
            let at = found.at;
            let same = self.bytes[at] & SAME_FIELDS != 0;
            let size = listpack_of_entry(self.first, found.id, same, found.fields);
            self.listpack -= size;
            self.bytes.truncate(at);
            self.deleted -= 1;
            self.last = self.entry_before(at).map_or(self.first, |before| before.id);
        }
    }

    /// The encoded node. Together with the first id, this is its complete state.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Rebuilds a node from its bytes, with full validation. Returns `None` if they are malformed.
    pub(super) fn restore(first: StreamId, bytes: &[u8]) -> Option<StreamNode> {
        let mut master = NodeReader { rest: bytes };
        let count = usize::try_from(master.number()?).ok()?;
        let mut listpack = LISTPACK_FRAME + listpack_integer(count as i64) + listpack_integer(0);
        for _ in 0..count {
            listpack += listpack_string(master.part()?);
        }
        let entries_at = bytes.len() - master.rest.len();
        let bytes = bytes.to_vec();
        let mut node = StreamNode { first, last: first, bytes, entries_at, live: 0, deleted: 0, listpack };
        let mut last = None;
        let mut live = 0;
        let mut deleted = 0;
        let mut at = entries_at;
        while at < node.bytes.len() {
            let found = node.entry_at(at)?;
            let in_order = last.map_or(found.id == first, |last| found.id > last);
            if !in_order || !node.is_whole(&found) {
                return None;
            }
            listpack += listpack_of_entry(first, found.id, node.bytes[at] & SAME_FIELDS != 0, found.fields);
            if found.is_deleted {
                deleted += 1;
            } else {
                live += 1;
            }
            last = Some(found.id);
            at = found.end;
        }
        (node.last, node.live, node.deleted, node.listpack) = (last?, live, deleted, listpack);
        (live > 0).then_some(node)
    }

    /// Whether an entry is well-formed: it has fields, only known flags, and the correct length at its end.
    fn is_whole(&self, found: &NodeEntry<'_>) -> bool {
        let mut length = Vec::new();
        let known = self.bytes.get(found.at).is_some_and(|flags| flags & !(DELETED | SAME_FIELDS) == 0);
        let body = (found.at..found.end).len();
        let digits = (1..=MOST_DIGITS)
            .find(|digits| body.checked_sub(*digits).is_some_and(|body| digits_of(body as u64) == *digits));
        put_number_from_end(&mut length, (body - digits.unwrap_or(0)) as u64);
        known
            && found.fields.len() > 0
            && self.bytes.get(found.end - length.len()..found.end) == Some(&length)
    }
}

/// The maximum length in bytes of an LEB128 number.
const MOST_DIGITS: usize = 10;

fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Appends a number with its bytes reversed, so that it can be read backwards.
fn put_number_from_end(bytes: &mut Vec<u8>, number: u64) {
    let at = bytes.len();
    put_number(bytes, number);
    bytes[at..].reverse();
}

fn put_part(bytes: &mut Vec<u8>, part: &[u8]) {
    put_number(bytes, part.len() as u64);
    bytes.extend_from_slice(part);
}

/// The number of bytes that [`put_number`] writes.
fn digits_of(number: u64) -> usize {
    (u64::BITS - (number | 1).leading_zeros()).div_ceil(7) as usize
}

/// The size in bytes of a stream entry in a Redis listpack.
fn listpack_of_entry<'a>(
    first: StreamId,
    id: StreamId,
    same: bool,
    pairs: impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])>,
) -> usize {
    let count = pairs.len() as i64;
    let own = if same { 0 } else { listpack_integer(count) };
    let elements = if same { count + 3 } else { 2 * count + 4 };
    let parts: usize = pairs
        .map(|(field, value)| if same { 0 } else { listpack_string(field) } + listpack_string(value))
        .sum();
    // The flags never exceed 3, so their size is constant.
    listpack_integer(0)
        + listpack_integer(id.ms.wrapping_sub(first.ms) as i64)
        + listpack_integer(id.seq.wrapping_sub(first.seq) as i64)
        + own
        + parts
        + listpack_integer(elements)
}

/// The size in bytes of a string in a Redis listpack, which stores strings that are integers as integers.
fn listpack_string(bytes: &[u8]) -> usize {
    if let Some(number) = parse_i64(bytes) {
        return listpack_integer(number);
    }
    let head = match bytes.len() {
        0..64 => 1,
        64..4096 => 2,
        _ => 5,
    };
    with_back_length(head + bytes.len())
}

fn listpack_integer(number: i64) -> usize {
    with_back_length(match number {
        0..=127 => 1,
        -4096..=4095 => 2,
        -0x8000..=0x7fff => 3,
        -0x80_0000..=0x7f_ffff => 4,
        -0x8000_0000..=0x7fff_ffff => 5,
        _ => 9,
    })
}

fn with_back_length(bytes: usize) -> usize {
    bytes
        + match bytes {
            0..=127 => 1,
            128..16383 => 2,
            16383..2_097_151 => 3,
            2_097_151..268_435_455 => 4,
            _ => 5,
        }
}
