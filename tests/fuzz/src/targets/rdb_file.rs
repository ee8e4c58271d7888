//! Any bytes as an RDB file, read whole and in pieces. Every value that is read must survive being written again.

use meridian_command::{EngineCommand, Protocol};
use meridian_engine::{Dialect, Plain, RdbFile, RdbItem};

use crate::{samples, shard::Shard};

const CHECKSUM_BYTES: usize = 8;

pub(crate) fn run(bytes: &[u8]) {
    // A checksum of zero stands for none.
    let file = [bytes, &[0; CHECKSUM_BYTES]].concat();
    let mut shard = Shard::default();
    for item in items(&file, false) {
        let RdbItem::Key { key, payload, expires_at } = item else { continue };
        shard.call(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"]);
        if let Some(value) = Plain::of_payload(&payload) {
            // Twice, because each pass reverses a sorted set.
            let read = write_and_read(&key, &write_and_read(&key, &value, expires_at), expires_at);
            assert_eq!(read, value);
        }
    }
    shard.exercise_key();
    for item in items(&file, true) {
        if let RdbItem::Piece { payload, .. } = item {
            shard.execute(EngineCommand::RestorePiece, Protocol::Resp3, &[b"piece", &payload, b"0"]);
        }
    }
}

/// The items up to the end or the first error.
fn items(file: &[u8], in_pieces: bool) -> Vec<RdbItem> {
    let Ok(file) = RdbFile::open(file) else { return Vec::new() };
    let mut file = file.in_pieces(in_pieces);
    std::iter::from_fn(|| file.next_item().ok().flatten()).collect()
}

fn write_and_read(key: &[u8], value: &Plain, expires_at: Option<u64>) -> Plain {
    let file = [b"REDIS0014", &value.item(Dialect::Redis, 0, key, expires_at)[..]].concat();
    let items = items(&file, false);
    let Some(RdbItem::Key { key: read_key, payload, expires_at: read_expiry }) = items.last() else {
        panic!("{value:?} is written, but not read");
    };
    assert_eq!((&read_key[..], *read_expiry), (key, expires_at));
    Plain::of_payload(payload).unwrap_or_else(|| panic!("{value:?} is written, but refused"))
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let files = samples::shards_with_scripts().map(|mut shard| shard.rdb_file());
    files.map(|file| file[..file.len() - CHECKSUM_BYTES].to_vec()).collect()
}
