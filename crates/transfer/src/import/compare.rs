//! Compares keys of the source with the keys of the target.

mod stream;

use meridian_client::ServerClient;
use meridian_engine::Plain;

use super::{
    pieces::{self, words},
    read_back::{KeyReader, ReadBackError},
    scan,
};
use crate::{DumpedKey, TransferError};

/// Expiry times count as equal within this many milliseconds, because a server may report them as durations. Keys and fields that expire as
/// soon as this may be missing.
const EXPIRY_TOLERANCE_MS: u64 = 5000;
/// The version and checksum behind a payload.
const FOOTER_BYTES: usize = 10;

/// How a key of the target differs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeyDifference {
    Missing,
    Value,
    Expiry,
    /// The target refused to return the key, with this error.
    Unknown(String),
}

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
}

/// The difference for each of these keys, in the numbered database `db` of the target. Keys that it does not DUMP are read in
/// pieces of `piece` bytes.
pub(super) fn compare(
    target: &mut ServerClient,
    db: u64,
    keys: &[DumpedKey],
    clock: TargetClock,
    piece: usize,
) -> Result<Vec<Option<KeyDifference>>, TransferError> {
    let names: Vec<&[u8]> = keys.iter().map(|key| &key.name[..]).collect();
    let arrived = scan::fetch(target, db, &names, clock.0)?;
    let soon = clock.now_ms() + EXPIRY_TOLERANCE_MS;
    let differences = keys.iter().zip(arrived).map(|(key, arrived)| match arrived {
        _ if key.expires_at.is_some_and(|at| at <= soon) && arrived == Ok(None) => Ok(None),
        Ok(arrived) => Ok(difference(key, arrived.as_ref(), soon)),
        Err(refusal) => match Plain::of_payload(&key.payload) {
            Some(value) => {
                let mut reader = KeyReader { target: &mut *target, db, key: &key.name, piece, clock };
                match compare_in_pieces(&mut reader, key, value, clock) {
                    Ok(difference) => Ok(difference),
                    Err(ReadBackError::Mismatch) => Ok(Some(KeyDifference::Value)),
                    Err(ReadBackError::Refused(refusal)) => Ok(Some(KeyDifference::Unknown(refusal))),
                    Err(ReadBackError::Server(error)) => Err(error),
                }
            }
            None => Ok(Some(KeyDifference::Unknown(refusal))),
        },
    });
    differences.collect()
}

fn difference(key: &DumpedKey, arrived: Option<&DumpedKey>, soon: u64) -> Option<KeyDifference> {
    let value = |key: &DumpedKey| Plain::of_payload(&key.payload).map(|value| normalized(value, soon));
    let Some(arrived) = arrived else {
        return (value(key) != Some(Plain::Hash(Vec::new()))).then_some(KeyDifference::Missing);
    };
    let body = |key: &'_ DumpedKey| key.payload.len().saturating_sub(FOOTER_BYTES);
    let is_same = key.payload[..body(key)] == arrived.payload[..body(arrived)]
        || value(key).zip(value(arrived)).is_some_and(|(own, arrived)| is_same_value(own, arrived, soon));
    if is_same { expiry_difference(key.expires_at, arrived.expires_at) } else { Some(KeyDifference::Value) }
}

/// Whether two [`normalized`] values are equal. Statistics of streams that no command can set are left out.
pub fn is_same_value(own: Plain, arrived: Plain, soon: u64) -> bool {
    match (own, arrived) {
        (Plain::Stream(own), Plain::Stream(arrived)) => stream::is_equal(own, arrived, soon),
        (own, arrived) => own == arrived,
    }
}

fn expiry_difference(one: Option<u64>, other: Option<u64>) -> Option<KeyDifference> {
    let is_same =
        one.zip(other).map_or(one == other, |(one, other)| one.abs_diff(other) <= EXPIRY_TOLERANCE_MS);
    (!is_same).then_some(KeyDifference::Expiry)
}

/// Compares a key that the target does not DUMP. It finds the same differences as [`difference`], except in a
/// stream's message ids and in the order of its released entries.
fn compare_in_pieces(
    reader: &mut KeyReader<'_>,
    key: &DumpedKey,
    value: Plain,
    clock: TargetClock,
) -> Result<Option<KeyDifference>, ReadBackError> {
    let is_equal = match has_value(reader, value, clock) {
        Err(ReadBackError::Mismatch) => false,
        is_equal => is_equal?,
    };
    // The expiry is read last, because the key may expire while its value is read.
    let left_ms = reader.call(&words!["PTTL", key.name])?.as_integer();
    if left_ms == Some(-2) {
        let soon = clock.now_ms() + EXPIRY_TOLERANCE_MS;
        let has_expired = key.expires_at.is_some_and(|at| at <= soon);
        return Ok(if has_expired { None } else { difference(key, None, soon) });
    }
    let expires_at = left_ms.and_then(|left| u64::try_from(left).ok()).map(|left| clock.now_ms() + left);
    Ok(if is_equal { expiry_difference(key.expires_at, expires_at) } else { Some(KeyDifference::Value) })
}

/// Whether the key of the target has exactly this value, apart from the parts that [`normalized`] removes.
fn has_value(reader: &mut KeyReader<'_>, value: Plain, clock: TargetClock) -> Result<bool, ReadBackError> {
    for check in pieces::checks(reader.key, &value, reader.piece) {
        if !check.holds(&reader.call(&check.command)?) {
            return Ok(false);
        }
    }
    match value {
        Plain::Hash(ref fields) => {
            let bytes: usize = fields.iter().map(|(name, value, _)| name.len() + value.len()).sum();
            let arrived = Plain::Hash(reader.hash_fields(bytes / fields.len().max(1))?);
            let soon = clock.now_ms() + EXPIRY_TOLERANCE_MS;
            Ok(normalized(arrived, soon) == normalized(value, soon))
        }
        Plain::Stream(mut own) => {
            // The checks have compared the entries. No command lists message ids, or released entries in their order.
            own.entries.clear();
            own.producers.iter_mut().for_each(|producers| producers.ids.clear());
            own.groups.iter_mut().for_each(|group| group.released.sort_unstable());
            Ok(stream::is_equal(own, reader.stream_state()?, clock.now_ms() + EXPIRY_TOLERANCE_MS))
        }
        _ => Ok(true),
    }
}

/// A value without the parts in which equal values may differ: the order of members, and fields that expire by `soon`.
pub fn normalized(mut value: Plain, soon: u64) -> Plain {
    match &mut value {
        Plain::Set(members) => members.sort_unstable(),
        Plain::SortedSet(members) => members.sort_unstable_by(|one, other| one.0.cmp(&other.0)),
        Plain::Hash(fields) => {
            fields.retain(|(.., expiry)| expiry.is_none_or(|at| at > soon));
            fields.sort_unstable();
        }
        Plain::Array(array) => array.elements.sort_unstable(),
        Plain::Stream(_) | Plain::Text(_) | Plain::List(_) | Plain::Json(_) => {}
    }
    value
}

#[cfg(test)]
mod tests {
    use meridian_engine::Dialect;

    use super::*;

    fn hash(fields: &[(&str, Option<u64>)], expires_at: Option<u64>) -> DumpedKey {
        let fields = fields.iter().map(|(name, expiry)| (name.as_bytes().to_vec(), b"v".to_vec(), *expiry));
        DumpedKey {
            db: 0,
            name: b"k".to_vec(),
            payload: Plain::Hash(fields.collect()).payload(Dialect::Redis),
            expires_at,
        }
    }

    #[test]
    fn only_order_and_time_may_differ() {
        let own = hash(&[("a", None), ("b", Some(900)), ("due", Some(5))], Some(60_000));
        let differs = |arrived: DumpedKey| difference(&own, Some(&arrived), 10);
        assert_eq!(differs(hash(&[("b", Some(900)), ("a", None)], Some(61_000))), None);
        assert_eq!(differs(hash(&[("a", None), ("b", None)], Some(60_000))), Some(KeyDifference::Value));
        assert_eq!(differs(hash(&[("a", None), ("b", Some(900))], None)), Some(KeyDifference::Expiry));
        assert_eq!(difference(&own, None, 10), Some(KeyDifference::Missing));
        assert_eq!(difference(&hash(&[("due", Some(5))], None), None, 10), None);
    }
}
