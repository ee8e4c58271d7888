//! Any bytes as a file of JSON Lines.

use meridian_transfer::{ExportFormat, VerifiedSnapshot};

use super::aof_file::LIMITS;
use crate::{round_trip, samples};

pub(crate) fn run(bytes: &[u8]) {
    // The format is detected from the contents, so a mutation can make an append-only file.
    if let Ok(data) = VerifiedSnapshot::from_bytes(bytes, LIMITS) {
        round_trip::check(&data);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut binary = crate::shard::Shard::default();
    binary.call(&[b"HSET", b"\xff", b"\xfe", b"\xfd"]);
    let exports = samples::shards_with_scripts().chain([binary]).map(|mut shard| {
        let data =
            VerifiedSnapshot::from_bytes(&shard.rdb_file(), &[]).expect("the engine writes valid files");
        round_trip::export(&data, ExportFormat::JsonLines)
    });
    exports.collect()
}
