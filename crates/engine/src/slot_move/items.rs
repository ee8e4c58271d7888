//! Encodes the data that a move transfers. Keys use the snapshot encoding, which preserves more of a value than DUMP does.

use meridian_command::{
    EngineCommand, Protocol,
    number::parse_u64,
    wire::{self, Record, Records},
};
use meridian_topology::Slot;
use smallvec::SmallVec;

use crate::{
    changes::{ChangeArgs, is_short_form},
    engine::call::name_words,
    idempotency::{self, IdempotencyKey, IdempotencyRecord},
    keyspace::{DB_COUNT, KeyLocation, StoredKey},
    real_time::{RealTime, ShardTime},
    snapshot::{CorruptSnapshot, Input, decode_record, encode_record, put_bytes, put_varint},
    value::stream::Stream,
};

/// One unit of moved data. Formats before 7 have only the first three.
#[derive(Debug)]
pub(crate) enum SlotMoveItem<'a> {
    /// All keys at a location, except those that follow in pieces. There may be none.
    Place {
        db_index: u8,
        place: KeyLocation,
        records: Vec<StoredKey>,
    },
    /// Resets a numbered database, so that it holds only the items that follow.
    Space {
        db_index: u8,
    },
    /// An idempotency record.
    Answer(IdempotencyKey, IdempotencyRecord),
    /// The short form of a change, with the source's time in Unix milliseconds.
    Command {
        time_ms: u64,
        call: Record<'a>,
    },
    /// Some elements of a large key, as a DUMP payload. The first piece creates the key.
    Piece {
        db_index: u8,
        key: &'a [u8],
        expiry: Option<u64>,
        is_first: bool,
        payload: &'a [u8],
    },
    Statistics {
        db_index: u8,
        key: &'a [u8],
        statistics: StreamStatistics<'a>,
    },
    /// The encoded catalog of search indexes.
    Catalog(&'a [u8]),
    /// The source's time, in which the following items have their expiries.
    Clock(ShardTime),
    /// The source has closed the slots, and has nothing more to send.
    End,
}

/// The figures of a stream that pieces and short forms do not keep.
#[derive(Debug)]
pub(crate) struct StreamStatistics<'a> {
    /// The number of duplicate messages.
    pub(crate) duplicates: u64,
    /// Each consumer, after its group, with the time at which it was last active.
    pub(crate) consumers: Vec<(&'a [u8], &'a [u8], Option<u64>)>,
}

const PLACE: u8 = 1;
const SPACE: u8 = 2;
const IDEMPOTENCY_RECORD: u8 = 3;
const COMMAND: u8 = 4;
const PIECE: u8 = 5;
const STATISTICS: u8 = 6;
const CATALOG: u8 = 7;
pub(super) const END: u8 = 8;
const CLOCK: u8 = 9;

/// Appends a location with its keys.
pub(crate) fn put_place<'r>(
    out: &mut Vec<u8>,
    db_index: u8,
    place: KeyLocation,
    records: impl Iterator<Item = &'r StoredKey>,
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

pub(crate) fn put_clock(out: &mut Vec<u8>, time: ShardTime) {
    out.push(CLOCK);
    put_varint(out, time.now_ms);
    put_varint(out, time.real_time.to_bits());
}

pub(crate) fn put_space(out: &mut Vec<u8>, db_index: u8) {
    out.extend_from_slice(&[SPACE, db_index]);
}

/// Appends an idempotency record.
pub(crate) fn put_answer(out: &mut Vec<u8>, name: &IdempotencyKey, answer: &IdempotencyRecord) {
    out.push(IDEMPOTENCY_RECORD);
    idempotency::encode(out, name, answer);
}

/// Appends the short form of a change record. Its expiry returns to the source's time, which all items have.
pub(super) fn put_command(
    out: &mut Vec<u8>,
    time: ShardTime,
    (db_index, key): (u8, &[u8]),
    command: EngineCommand,
    args: ChangeArgs<'_>,
) {
    let mut digits = itoa::Buffer::new();
    let mut words: SmallVec<&[u8], 16> = SmallVec::from([key]);
    args.for_each(|arg| words.push(arg));
    if let Some(at_ms) = expiry_of(command, &words) {
        words[1] = digits.format(time.real_time.to_shard(at_ms)).as_bytes();
    }
    let head = wire::Head { command, protocol: Protocol::Resp2, db_index };
    out.push(COMMAND);
    put_varint(out, time.now_ms);
    wire::encode(out, head, words.iter().copied());
}

/// The expiry that a short form sets. It follows the key.
pub(crate) fn expiry_of(command: EngineCommand, args: &[&[u8]]) -> Option<u64> {
    let has_expiry =
        matches!(command, EngineCommand::Pexpireat | EngineCommand::Hpexpireat | EngineCommand::Spexpireat);
    if !has_expiry {
        return None;
    }
    parse_u64(args.get(1)?)
}

pub(super) fn put_piece(
    out: &mut Vec<u8>,
    (db_index, key): (u8, &[u8]),
    expiry: Option<u64>,
    is_first: bool,
    payload: &[u8],
) {
    out.extend_from_slice(&[PIECE, db_index, u8::from(is_first)]);
    put_time(out, expiry);
    put_bytes(out, key);
    put_bytes(out, payload);
}

pub(super) fn put_statistics(out: &mut Vec<u8>, (db_index, key): (u8, &[u8]), stream: &Stream) {
    out.extend_from_slice(&[STATISTICS, db_index]);
    put_bytes(out, key);
    put_varint(out, stream.producers().map_or(0, |producers| producers.duplicates));
    put_varint(out, stream.groups().map(|(_, group)| group.consumers().len() as u64).sum());
    for (name, group) in stream.groups() {
        for consumer in group.consumers() {
            put_bytes(out, name);
            put_bytes(out, &consumer.name);
            put_time(out, consumer.active_ms);
        }
    }
}

pub(super) fn put_catalog(out: &mut Vec<u8>, encoded: &[u8]) {
    out.push(CATALOG);
    put_bytes(out, encoded);
}

fn put_time(out: &mut Vec<u8>, time_ms: Option<u64>) {
    out.push(u8::from(time_ms.is_some()));
    put_varint(out, time_ms.unwrap_or(0));
}

fn time(input: &mut Input<'_>) -> Result<Option<u64>, CorruptSnapshot> {
    let is_some = input.byte()? != 0;
    let number = input.varint()?;
    Ok(is_some.then_some(number))
}

fn db_index(input: &mut Input<'_>) -> Result<u8, CorruptSnapshot> {
    Some(input.byte()?).filter(|db_index| *db_index < DB_COUNT).ok_or(CorruptSnapshot::Malformed)
}

fn short_form<'a>(input: &mut Input<'a>) -> Result<Record<'a>, CorruptSnapshot> {
    let call = Records::new(input.rest()).next().and_then(Result::ok).filter(|call| {
        let wire::Head { command, db_index, .. } = call.head;
        // Handlers rely on the arity.
        is_short_form(command)
            && db_index < DB_COUNT
            && command.spec().arity.admits(name_words(command) + call.args().len())
    });
    let call = call.ok_or(CorruptSnapshot::Malformed)?;
    input.take(call.bytes.len() as u64)?;
    Ok(call)
}

/// Reads all items up to the end.
pub(crate) fn items<'a>(input: &mut Input<'a>) -> Result<Vec<SlotMoveItem<'a>>, CorruptSnapshot> {
    let mut items = Vec::new();
    while !input.is_empty() {
        items.push(match input.byte()? {
            PLACE => {
                let db_index = db_index(input)?;
                let slot = Slot::new(u16::from_le_bytes(input.array()?)).ok_or(CorruptSnapshot::Malformed)?;
                let hash = u32::from_le_bytes(input.array()?);
                let mut records = Vec::new();
                for _ in 0..u32::from_le_bytes(input.array()?) {
                    records.push(decode_record(input)?);
                }
                SlotMoveItem::Place { db_index, place: KeyLocation { slot, hash }, records }
            }
            SPACE => SlotMoveItem::Space { db_index: db_index(input)? },
            IDEMPOTENCY_RECORD => {
                let (name, answer) = idempotency::decode(input)?;
                SlotMoveItem::Answer(name, answer)
            }
            COMMAND => SlotMoveItem::Command { time_ms: input.varint()?, call: short_form(input)? },
            PIECE => SlotMoveItem::Piece {
                db_index: db_index(input)?,
                is_first: input.byte()? != 0,
                expiry: time(input)?,
                key: input.bytes()?,
                payload: input.bytes()?,
            },
            STATISTICS => {
                let db_index = db_index(input)?;
                let key = input.bytes()?;
                let mut statistics = StreamStatistics { duplicates: input.varint()?, consumers: Vec::new() };
                for _ in 0..input.varint()? {
                    statistics.consumers.push((input.bytes()?, input.bytes()?, time(input)?));
                }
                SlotMoveItem::Statistics { db_index, key, statistics }
            }
            CATALOG => SlotMoveItem::Catalog(input.bytes()?),
            CLOCK => SlotMoveItem::Clock(ShardTime {
                now_ms: input.varint()?,
                real_time: RealTime::from_bits(input.varint()?),
            }),
            END => SlotMoveItem::End,
            _ => return Err(CorruptSnapshot::Malformed),
        });
    }
    Ok(items)
}
