//! Compares keys of the source with the keys of the target.

use std::collections::BTreeMap;

use meridian_client::ServerClient;

use super::values::{ReadKey, ValueReader};
use crate::{Difference, DumpedKey, Tolerance, TransferError};

/// Expiry times count as equal within this many milliseconds, because a server may report them as durations. Keys and fields that expire as
/// soon as this may be missing.
const EXPIRY_TOLERANCE_MS: u64 = 5000;

/// The clock of the target, as its offset from this machine's in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct TargetClock(pub(super) i64);

impl TargetClock {
    /// Derives the offset from INFO. It is 0 if the server does not report its time.
    pub(super) fn of(server: &ServerClient) -> TargetClock {
        let micros = server.field("server_time_usec").and_then(|micros| micros.parse::<i64>().ok());
        TargetClock(micros.map_or(0, |micros| micros / 1000 - server.info_at_ms.cast_signed()))
    }

    pub(super) fn now_ms(self) -> u64 {
        meridian_rt::clock::wall_ms().saturating_add_signed(self.0)
    }

    /// Removes the keys that have expired, and returns their number.
    pub(super) fn drop_expired(self, keys: &mut Vec<DumpedKey>) -> u64 {
        let now = self.now_ms();
        let before = keys.len();
        keys.retain(|key| key.expires_at.is_none_or(|at| at > now));
        (before - keys.len()) as u64
    }
}

/// Calls `each` with the difference for each of these keys, in the numbered database `db` of the target.
pub(super) fn compare(
    target: &mut ServerClient,
    reader: &mut ValueReader,
    db: u64,
    keys: Vec<DumpedKey>,
    mut each: impl FnMut(&DumpedKey, Option<Difference>),
) -> Result<(), TransferError> {
    let names: Vec<Vec<u8>> = keys.iter().map(|key| key.name.clone()).collect();
    // A scan may return a key twice.
    let mut keys: BTreeMap<&[u8], DumpedKey> = names.iter().map(Vec::as_slice).zip(keys).collect();
    let mut left = keys.keys().copied().collect();
    while let Some(batch) = reader.take(target, db, &mut left)? {
        let soon_ms = TargetClock(reader.clock_offset_ms).now_ms() + EXPIRY_TOLERANCE_MS;
        for ReadKey { name, key: arrived, is_dumped } in batch {
            let tolerance =
                Tolerance { expiry_ms: EXPIRY_TOLERANCE_MS, has_stream_counters: true, is_dumped };
            let own = Ok(keys.remove(name));
            let difference = tolerance.difference(&own, &arrived, soon_ms);
            own.iter().flatten().for_each(|key| each(key, difference.clone()));
        }
    }
    Ok(())
}
