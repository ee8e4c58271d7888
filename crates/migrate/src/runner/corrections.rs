//! Corrects the state that a source does not replicate exactly, so that the database is more exact than a Redis replica.

use meridian_client::{RoutedRequest, bytes_of, field_of};
use meridian_resp::Value;
use meridian_transfer::Difference;

use crate::{
    compare::{KeyPair, KeySet, Sides, each_page_of},
    error::Result,
    target::{Correction, restore_key},
};

/// A stream is copied again if it has at most the first number of entries, until the copies have the second together.
const COPIED_ENTRIES_MAX: [i64; 2] = [10_000, 50_000];

/// Gives keys the expiry that they have at the source. Redis 6.2 replicates durations, which count from a later time here.
pub(super) fn correct_expiries(sides: &Sides, token: u64, db: u64, pairs: &[&KeyPair]) -> Result<()> {
    let late =
        pairs.iter().filter(|pair| sides.difference(&pair.source, &pair.target) == Some(Difference::Expiry));
    let commands = late.filter_map(|pair| {
        let words = match pair.source.as_ref().ok()?.as_ref()?.expires_at {
            Some(at_ms) => vec![b"PEXPIREAT".to_vec(), pair.name.clone(), at_ms.to_string().into_bytes()],
            None => vec![b"PERSIST".to_vec(), pair.name.clone()],
        };
        Some(Correction::Command(words))
    });
    sides.target.correct(token, db, commands.collect())
}

/// Removes the [`Difference::GroupState`] of streams, while the source takes no writes. A long stream would lengthen the
/// pause, so it gets only the numbers of entries that its groups have read.
pub(super) fn correct_groups(
    sides: &mut Sides,
    token: u64,
    streams: &KeySet,
    check: &dyn Fn() -> Result<()>,
) -> Result<()> {
    let [length_max, mut budget] = COPIED_ENTRIES_MAX;
    each_page_of(streams, |db, names| {
        let requests: Vec<_> = names.iter().map(|name| RoutedRequest::keyed(&[b"XLEN", name])).collect();
        let mut short = Vec::new();
        let mut long = Vec::new();
        let mut corrections = Vec::new();
        for (name, reply) in names.iter().zip(sides.source.run(db, &requests)?) {
            match reply.value.as_integer().filter(|length| *length <= length_max.min(budget)) {
                Some(length) => {
                    budget -= length;
                    short.push(*name);
                }
                None => long.push(*name),
            }
        }
        while let Some(pairs) = sides.take(db, &mut short)? {
            for pair in pairs {
                if let (Some(Difference::GroupState), Ok(Some(key))) =
                    (sides.difference(&pair.source, &pair.target), pair.source)
                {
                    corrections.extend(restore_key(key)?.into_iter().map(Correction::Item));
                }
            }
            sides.target.correct(token, db, std::mem::take(&mut corrections))?;
        }
        let requests: Vec<_> =
            long.iter().map(|name| RoutedRequest::for_key(name, &[b"XINFO", b"GROUPS", name])).collect();
        for (name, reply) in long.iter().zip(sides.source.run(db, &requests)?) {
            // A key that is no longer a stream has an error reply.
            corrections.extend(reply.value.as_array().unwrap_or_default().iter().filter_map(|group| {
                let read = field_of(group, "entries-read").and_then(Value::as_integer)?.to_string();
                let [group, id] =
                    ["name", "last-delivered-id"].map(|field| field_of(group, field).and_then(bytes_of));
                let words: [&[u8]; 7] =
                    [b"XGROUP", b"SETID", name, group?, id?, b"ENTRIESREAD", read.as_bytes()];
                Some(Correction::Command(words.map(<[u8]>::to_vec).into()))
            }));
        }
        sides.target.correct(token, db, corrections)?;
        check()
    })
}
