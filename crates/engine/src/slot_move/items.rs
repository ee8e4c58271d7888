//! Encodes the data that a move transfers: whole locations, with all keys of one slot and hash, and idempotency
//! records. Keys use the snapshot encoding, which preserves more of a value than DUMP does.

use meridian_topology::Slot;

use crate::{
    idempotency::{self, IdempotencyKey, IdempotencyRecord},
    keyspace::{DB_COUNT, KeyLocation, Record},
    snapshot::{CorruptSnapshot, Input, decode_record, encode_record},
};

/// One unit of moved data.
#[derive(Debug)]
pub(crate) enum SlotMoveItem {
    /// All keys at a location. There may be none.
    Place { db_index: u8, place: KeyLocation, records: Vec<Record> },
    /// Resets a numbered database, so that it holds only the items that follow.
    Space { db_index: u8 },
    /// An idempotency record.
    Answer(IdempotencyKey, IdempotencyRecord),
}

const PLACE: u8 = 1;
const SPACE: u8 = 2;
const IDEMPOTENCY_RECORD: u8 = 3;

/// Appends a location with its keys.
pub(super) fn put_place<'r>(
    out: &mut Vec<u8>,
    db_index: u8,
    place: KeyLocation,
    records: impl Iterator<Item = &'r Record>,
) {
    out.extend_from_slice(&[PLACE, db_index]);
    out.extend_from_slice(&place.slot.number().to_le_bytes());
    out.extend_from_slice(&place.hash.to_le_bytes());
    let count_at = out.len();
    out.extend_from_slice(&[0; 4]);
    let mut count = 0_u32;
    for record in records {
        encode_record(out, record);
        count += 1;
    }
    out[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
}

pub(super) fn put_space(out: &mut Vec<u8>, db_index: u8) {
    out.extend_from_slice(&[SPACE, db_index]);
}

/// Appends an idempotency record.
pub(super) fn put_answer(out: &mut Vec<u8>, name: &IdempotencyKey, answer: &IdempotencyRecord) {
    out.push(IDEMPOTENCY_RECORD);
    idempotency::encode(out, name, answer);
}

/// Reads all items up to the end.
pub(crate) fn items(input: &mut Input<'_>) -> Result<Vec<SlotMoveItem>, CorruptSnapshot> {
    let mut items = Vec::new();
    while !input.is_empty() {
        let item = match input.byte()? {
            PLACE => {
                let db_index = input.byte()?;
                let slot = Slot::new(u16::from_le_bytes(input.array()?)).ok_or(CorruptSnapshot::Malformed)?;
                let hash = u32::from_le_bytes(input.array()?);
                let mut records = Vec::new();
                for _ in 0..u32::from_le_bytes(input.array()?) {
                    records.push(decode_record(input)?);
                }
                SlotMoveItem::Place { db_index, place: KeyLocation { slot, hash }, records }
            }
            SPACE => SlotMoveItem::Space { db_index: input.byte()? },
            IDEMPOTENCY_RECORD => {
                let (name, answer) = idempotency::decode(input)?;
                SlotMoveItem::Answer(name, answer)
            }
            _ => return Err(CorruptSnapshot::Malformed),
        };
        if let SlotMoveItem::Place { db_index, .. } | SlotMoveItem::Space { db_index } = &item
            && *db_index >= DB_COUNT
        {
            return Err(CorruptSnapshot::Malformed);
        }
        items.push(item);
    }
    Ok(items)
}
