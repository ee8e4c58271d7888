//! Encodes the first chunk of a checkpoint's file, which lists the spilled numbered databases with their totals.

use crate::{
    keyspace::DB_COUNT,
    snapshot::{CorruptSnapshot, Input, SPACES, put_varint},
};

/// A spilled numbered database. The counts are those of its [`Keyspace`](crate::keyspace::Keyspace).
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceHead {
    pub(crate) database: u32,
    pub(crate) db_index: u8,
    pub(crate) space: u64,
    pub(crate) keys: usize,
    pub(crate) expiring: usize,
    pub(crate) expiring_parts: usize,
    pub(crate) expiry_sum_ms: u128,
    pub(crate) by_reader: [usize; 3],
}

/// Whether the snapshot that begins with this chunk is a checkpoint, and so needs its tree.
pub fn is_checkpoint(first_chunk: &[u8]) -> bool {
    first_chunk.first() == Some(&SPACES)
}

impl SpaceHead {
    /// The item, with its tag.
    pub(crate) fn encode_all(heads: &[SpaceHead]) -> Vec<u8> {
        let mut out = vec![SPACES];
        put_varint(&mut out, heads.len() as u64);
        for head in heads {
            out.extend(head.database.to_le_bytes());
            out.push(head.db_index);
            out.extend(head.space.to_le_bytes());
            out.extend(head.expiry_sum_ms.to_le_bytes());
            for count in [head.keys, head.expiring, head.expiring_parts].into_iter().chain(head.by_reader) {
                put_varint(&mut out, count as u64);
            }
        }
        out
    }

    /// Reads the item after its tag.
    pub(crate) fn decode_all(input: &mut Input<'_>) -> Result<Vec<SpaceHead>, CorruptSnapshot> {
        (0..input.varint()?).map(|_| SpaceHead::decode(input)).collect()
    }

    fn decode(input: &mut Input<'_>) -> Result<SpaceHead, CorruptSnapshot> {
        let database = u32::from_le_bytes(input.array()?);
        let db_index = input.byte()?;
        if db_index >= DB_COUNT {
            return Err(CorruptSnapshot::Malformed);
        }
        let space = input.u64()?;
        let expiry_sum_ms = u128::from_le_bytes(input.array()?);
        let mut count = || input.varint().map(|count| count as usize);
        Ok(SpaceHead {
            database,
            db_index,
            space,
            expiry_sum_ms,
            keys: count()?,
            expiring: count()?,
            expiring_parts: count()?,
            by_reader: [count()?, count()?, count()?],
        })
    }
}
