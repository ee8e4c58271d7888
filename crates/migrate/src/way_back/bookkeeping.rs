//! The keys that a way back keeps for itself at a server which it writes to as a client.
//!
//! Each slot has a *marker*, with the offset up to which its commands are applied, and in each numbered database a set of
//! *stale* keys, which may lack a change. A server that is no cluster has them for one slot. Some sources also get
//! hashes with [digests](super::digests).

use meridian_client::{RoutedRequest, ServerClient, TimedReply, bytes_of};
use meridian_resp::Value;
use meridian_topology::{Slot, slot_of};
use meridian_transfer::{name_in_slot, server::contents};

use crate::{compare::KeySet, error::Result, source::SourceNode};

const PREFIX: &str = "meridian:way-back:";
/// The hashes of digests in a server that is no cluster. A service limits the size of each.
const DIGEST_HASHES: usize = 256;

/// Whether a way back keeps this key at the other server for itself. Comparisons must skip it.
pub fn is_bookkeeping_key(key: &[u8]) -> bool {
    key.starts_with(PREFIX.as_bytes())
}

/// The slot whose bookkeeping covers a key.
pub(super) fn slot_for(is_cluster: bool, key: &[u8]) -> Slot {
    slot_of(if is_cluster { key } else { b"" })
}

pub(super) fn own_key(kind: &str, slot: Slot) -> Vec<u8> {
    name_in_slot(format!("{PREFIX}{kind}:").as_bytes(), slot)
}

pub(super) fn marker_key(slot: Slot) -> Vec<u8> {
    own_key("offset", slot)
}

pub(super) fn stale_key(slot: Slot) -> Vec<u8> {
    own_key("stale", slot)
}

/// The hash with the digest of a key.
pub(super) fn digests_key(is_cluster: bool, key: &[u8]) -> Vec<u8> {
    if is_cluster {
        own_key("digests", slot_of(key))
    } else {
        numbered_digests_key(crc32fast::hash(key) as usize % DIGEST_HASHES)
    }
}

/// A service may be sharded without being a cluster, so these share the slot of the marker.
fn numbered_digests_key(number: usize) -> Vec<u8> {
    own_key(&format!("digests:{number}"), slot_for(false, b""))
}

/// Deletes all digests.
pub(crate) fn delete_digests(server: &mut ServerClient) -> Result<()> {
    let is_cluster = !server.slots.is_empty();
    let request = |slot| {
        let hashes: Vec<_> = if is_cluster {
            vec![own_key("digests", slot)]
        } else {
            (0..DIGEST_HASHES).map(numbered_digests_key).collect()
        };
        let mut words: Vec<&[u8]> = vec![b"DEL"];
        words.extend(hashes.iter().map(Vec::as_slice));
        RoutedRequest::keyed(&words)
    };
    on_slots(server, request, |_, _| ())
}

/// Whether the spool `spool_id` has been applied to the data of a server that is no cluster.
pub(crate) fn has_marker(node: &mut SourceNode, spool_id: &str) -> Result<bool> {
    let key = marker_key(slot_for(false, b""));
    let marker = node.try_call(&["GET", &String::from_utf8_lossy(&key)])?.unwrap_or(Value::Null);
    Ok(marker.as_str().and_then(|text| text.split(' ').next()) == Some(spool_id))
}

fn checked(server: &ServerClient, replies: Vec<TimedReply>) -> Result<Vec<Value>> {
    let check = |reply: TimedReply| match reply.value {
        Value::Error(refusal) => Err(server.failed(format!("the keys {PREFIX}*: {refusal}"))),
        value => Ok(value),
    };
    replies.into_iter().map(check).collect()
}

/// Sends `command` with the set of each key, and the key.
fn on_sets(server: &mut ServerClient, db: u64, command: &[u8], names: &[&[u8]]) -> Result<Vec<Value>> {
    let is_cluster = !server.slots.is_empty();
    let request =
        |name: &&[u8]| RoutedRequest::keyed(&[command, &stale_key(slot_for(is_cluster, name)), name]);
    let replies = server.run(db, &names.iter().map(request).collect::<Vec<_>>())?;
    checked(server, replies)
}

/// Whether each key is stale.
pub(super) fn are_stale(server: &mut ServerClient, db: u64, names: &[&[u8]]) -> Result<Vec<bool>> {
    Ok(on_sets(server, db, b"SISMEMBER", names)?.iter().map(|reply| *reply == Value::Integer(1)).collect())
}

pub(crate) fn set_stale(server: &mut ServerClient, db: u64, names: &[&[u8]], is_stale: bool) -> Result<()> {
    on_sets(server, db, if is_stale { b"SADD" } else { b"SREM" }, names).map(drop)
}

/// Sends a request for each slot with bookkeeping, in each numbered database that has keys.
fn on_slots(
    server: &mut ServerClient,
    request: impl Fn(Slot) -> RoutedRequest,
    mut each: impl FnMut(u64, Vec<Value>),
) -> Result<()> {
    let requests: Vec<_> = if server.slots.is_empty() {
        vec![request(slot_for(false, b""))]
    } else {
        Slot::all().map(request).collect()
    };
    let mut databases = contents(server)?.databases;
    databases.entry(0).or_default();
    for db in databases.into_keys() {
        let replies = server.run(db, &requests)?;
        each(db, checked(server, replies)?);
    }
    Ok(())
}

pub(crate) fn stale_keys(server: &mut ServerClient) -> Result<KeySet> {
    let mut stale = KeySet::new();
    let list = |slot| RoutedRequest::keyed(&[b"SMEMBERS", &stale_key(slot)]);
    on_slots(server, list, |db, sets| {
        let names = sets.iter().filter_map(Value::as_array).flatten().filter_map(bytes_of);
        stale.entry(db).or_default().extend(names.map(<[u8]>::to_vec));
    })?;
    Ok(stale)
}

pub(super) fn count_stale_keys(server: &mut ServerClient) -> Result<u64> {
    let mut keys = 0;
    let count = |slot| RoutedRequest::keyed(&[b"SCARD", &stale_key(slot)]);
    on_slots(server, count, |_, sizes| keys += sizes.iter().filter_map(Value::as_integer).sum::<i64>())?;
    Ok(keys.unsigned_abs())
}

/// Deletes all markers, sets and digests. The spool must be gone, or its commands would be applied again.
///
/// # Errors
/// If the server is unavailable or refuses.
pub fn delete_bookkeeping(server: &mut ServerClient) -> Result<()> {
    delete_digests(server)?;
    on_slots(server, |slot| RoutedRequest::keyed(&[b"DEL", &marker_key(slot), &stale_key(slot)]), |_, _| ())
}
