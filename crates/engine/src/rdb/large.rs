//! Writes a large key one piece at a time: in RDB file format, or as payloads.

use meridian_command::rdb::{opcode, put_length, put_text};

use super::{
    Plain, PlainArray, PlainStream, array, bloom, kind, module, stream,
    value::{plain_entries, plain_stream_without_entries},
    write,
};
use crate::{
    keyspace::StoredKey,
    real_time::ShardTime,
    snapshot::LargeRecord,
    value::{
        Cursor, Element, Frozen,
        stream::{Stream, StreamId},
    },
};

/// An iterator over the encoded pieces of a large key, which follow its header.
#[derive(Debug)]
pub(crate) struct LargeKeyExport {
    value: Frozen,
    time: ShardTime,
    /// The earliest expiry of a field or member. The other expiries are encoded relative to it.
    earliest: Option<u64>,
    next: Option<ExportCursor>,
}

#[derive(Clone, Copy, Debug)]
enum ExportCursor {
    Element(Cursor),
    Entry(StreamId),
    BloomOffset(u64),
}

impl LargeKeyExport {
    /// Returns the header of a key's RDB record and an iterator over its pieces, omitting data that had expired by
    /// `time`. Returns `None` if the key or all its fields or members had expired.
    pub(crate) fn begin(record: LargeRecord, time: ShardTime) -> Option<(Vec<u8>, LargeKeyExport)> {
        if record.expiry.is_some_and(|at_ms| at_ms <= time.now_ms) {
            return None;
        }
        let mut head = vec![opcode::DATABASE];
        put_length(&mut head, record.db_index.into());
        if let Some(at_ms) = record.expiry {
            head.push(opcode::EXPIRY_MS);
            head.extend(time.real_time.to_real(at_ms).to_le_bytes());
        }
        let mut export = LargeKeyExport { value: record.value, time, earliest: None, next: None };
        // RDB needs the element count before the elements, so a first pass must count them.
        let (kind, count) = export.survey()?;
        head.push(kind);
        put_text(&mut head, &record.key);
        head.extend(export.earliest.iter().flat_map(|earliest| earliest.to_le_bytes()));
        match export.value.array() {
            Some(elements) => array::write_head(&mut head, count, elements.next().unwrap_or(u64::MAX)),
            None => put_length(&mut head, count),
        }
        Some((head, export))
    }

    /// Scans the value, and returns its RDB type and its number of elements (of nodes, for a stream), or its module id.
    fn survey(&mut self) -> Option<(u8, u64)> {
        if self.value.bloom().is_some() {
            self.next = Some(ExportCursor::BloomOffset(0));
            return Some((kind::MODULE_2, module::BLOOM));
        }
        if let Some(entries) = self.value.stream() {
            let mut nodes = 0;
            let mut next = Some(StreamId::MIN);
            while let Some(from) = next {
                let piece;
                (piece, next) = plain_entries(entries, from, self.value.piece);
                nodes += stream::nodes(&piece).len() as u64;
            }
            self.next = Some(ExportCursor::Entry(StreamId::MIN));
            return Some((stream::kind_of(entries.needs_redis_8()), nodes));
        }
        let mut found = None;
        let mut count = 0;
        let mut next = Some(Cursor::default());
        while let Some(cursor) = next {
            next = self.value.visit(cursor, |element| {
                found = Some(match element {
                    Element::Field { expiry: Some(at_ms), .. } | Element::Member(_, Some(at_ms))
                        if at_ms <= self.time.now_ms =>
                    {
                        return;
                    }
                    Element::Field { expiry, .. } | Element::Member(_, expiry) => {
                        let expiry = expiry.map(|at_ms| self.time.real_time.to_real(at_ms));
                        self.earliest = self.earliest.into_iter().chain(expiry).min();
                        match (element, self.earliest) {
                            (Element::Member(..), Some(_)) => kind::SET_METADATA,
                            (Element::Member(..), None) => kind::SET,
                            (_, Some(_)) => kind::HASH_METADATA,
                            (_, None) => kind::HASH,
                        }
                    }
                    Element::Item(_) => kind::LIST,
                    Element::Scored(..) => kind::ZSET_2,
                    Element::Indexed(..) => kind::ARRAY,
                });
                count += 1;
            });
        }
        self.next = Some(ExportCursor::Element(Cursor::default()));
        Some((found?, count))
    }

    fn put(&self, out: &mut Vec<u8>, element: Element<'_>) {
        match element {
            Element::Item(text) => put_text(out, text),
            Element::Field { expiry: Some(at_ms), .. } | Element::Member(_, Some(at_ms))
                if at_ms <= self.time.now_ms => {}
            Element::Member(member, expiry) => {
                self.put_expiry(out, expiry);
                put_text(out, member);
            }
            Element::Field { name, value, expiry } => {
                self.put_expiry(out, expiry);
                put_text(out, name);
                put_text(out, value);
            }
            Element::Scored(member, score) => {
                put_text(out, member);
                out.extend(score.to_le_bytes());
            }
            Element::Indexed(index, text) => array::write_element(out, index, text),
        }
    }

    fn put_expiry(&self, out: &mut Vec<u8>, expiry: Option<u64>) {
        if let Some(earliest) = self.earliest {
            put_length(out, expiry.map_or(0, |at_ms| self.time.real_time.to_real(at_ms) - earliest + 1));
        }
    }

    fn put_entries(&self, out: &mut Vec<u8>, entries: &Stream, from: StreamId) -> Option<StreamId> {
        let (piece, next) = plain_entries(entries, from, self.value.piece);
        stream::write_nodes(out, &stream::nodes(&piece));
        if next.is_none() {
            let first = entries.first_id();
            stream::write_end(
                out,
                &plain_stream_without_entries(entries),
                entries.len(),
                (first.ms, first.seq),
            );
        }
        next
    }
}

impl Iterator for LargeKeyExport {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        self.next = match self.next? {
            ExportCursor::Element(cursor) => {
                self.value.visit(cursor, |element| self.put(&mut out, element)).map(ExportCursor::Element)
            }
            ExportCursor::BloomOffset(offset) => {
                bloom::write_piece(&mut out, self.value.bloom()?, offset).map(ExportCursor::BloomOffset)
            }
            ExportCursor::Entry(from) => {
                self.put_entries(&mut out, self.value.stream()?, from).map(ExportCursor::Entry)
            }
        };
        Some(out)
    }
}

/// An iterator over DUMP payloads. The first creates a large collection, and the others [extend](super::extend) it.
#[derive(Debug)]
pub(crate) struct LargeKeyPieces {
    value: Frozen,
    next: Option<PieceCursor>,
}

#[derive(Clone, Copy, Debug)]
enum PieceCursor {
    Element(Cursor),
    /// The id of a stream's next entry, and the number of those before it.
    Entry(StreamId, u64),
    Groups,
}

impl LargeKeyPieces {
    /// Freezes a record's value, if it is a large collection of elements. Expired fields are kept.
    pub(crate) fn of(record: &StoredKey) -> Option<LargeKeyPieces> {
        let value = Frozen::of(record).filter(|value| value.bloom().is_none())?;
        let next = if value.stream().is_some() {
            PieceCursor::Entry(StreamId::MIN, 0)
        } else {
            PieceCursor::Element(0)
        };
        Some(LargeKeyPieces { value, next: Some(next) })
    }

    pub(crate) fn into_value(self) -> Frozen {
        self.value
    }

    fn elements(&mut self, cursor: Cursor) -> Option<Plain> {
        let array_next = self.value.array().and_then(|array| array.next()).unwrap_or(u64::MAX);
        let mut piece = None;
        let next = self.value.visit(cursor, |element| {
            let empty = || match element {
                Element::Item(_) => Plain::List(Vec::new()),
                Element::Member(..) => Plain::ExpiringSet(Vec::new()),
                Element::Field { .. } => Plain::Hash(Vec::new()),
                Element::Scored(..) => Plain::SortedSet(Vec::new()),
                Element::Indexed(..) => Plain::Array(PlainArray { next: array_next, elements: Vec::new() }),
            };
            match (piece.get_or_insert_with(empty), element) {
                (Plain::List(texts), Element::Item(text)) => texts.push(text.into()),
                (Plain::ExpiringSet(members), Element::Member(member, expiry)) => {
                    members.push((member.into(), expiry))
                }
                (Plain::Hash(fields), Element::Field { name, value, expiry }) => {
                    fields.push((name.into(), value.into(), expiry))
                }
                (Plain::SortedSet(members), Element::Scored(member, score)) => {
                    members.push((member.into(), score))
                }
                (Plain::Array(array), Element::Indexed(index, text)) => {
                    array.elements.push((index, text.into()))
                }
                _ => unreachable!("the elements of a value are of one kind"),
            }
        });
        self.next = next.map(PieceCursor::Element);
        piece
            .map(|piece| if let Plain::ExpiringSet(members) = piece { Plain::set_of(members) } else { piece })
    }
}

impl Iterator for LargeKeyPieces {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let piece = match self.next.take()? {
            PieceCursor::Element(cursor) => self.elements(cursor)?,
            PieceCursor::Entry(from, before) => {
                let (entries, next) = plain_entries(self.value.stream()?, from, self.value.piece);
                let entries_added = before + entries.len() as u64;
                let last_id = entries.last().map_or((0, 0), |(id, _)| *id);
                self.next =
                    Some(next.map_or(PieceCursor::Groups, |next| PieceCursor::Entry(next, entries_added)));
                Plain::Stream(PlainStream { entries, last_id, entries_added, ..PlainStream::default() })
            }
            PieceCursor::Groups => Plain::Stream(plain_stream_without_entries(self.value.stream()?)),
        };
        Some(write(&piece))
    }
}
