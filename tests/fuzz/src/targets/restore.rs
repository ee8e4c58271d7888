//! RESTORE of any value, with the footer that belongs to it, and everything that reads it afterwards.

use crate::{samples, shard::Shard};

/// The version and the checksum behind a value.
const FOOTER_BYTES: usize = 10;
/// The newest version of payloads, so that no type is refused.
const VERSION: u16 = 14;

static CRC_64: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_REDIS);

pub(crate) fn run(value: &[u8]) {
    let mut payload = value.to_vec();
    payload.extend(VERSION.to_le_bytes());
    payload.extend(CRC_64.checksum(&payload).to_le_bytes());
    let mut shard = Shard::default();
    shard.call(&[b"RESTORE", b"k", b"0", &payload]);
    shard.exercise_key();
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let values = samples::shards().map(|mut shard| shard.dump(b"k").expect("every sample makes this key"));
    values.map(|payload| payload[..payload.len() - FOOTER_BYTES].to_vec()).collect()
}
