//! Protects the writes of other clients at a source that has no fence and does not [count](super::strays) its commands.
//!
//! The source keeps a *digest* of each key, in hashes of the [bookkeeping](super::bookkeeping). They are taken before the
//! cutover checks that no client writes. The script of the way back compares a key with its digest before it writes, and
//! stores the new one, all atomically. It leaves a key that another client has changed as it is, so that a rollback finds
//! the difference, and names it.

use std::collections::BTreeMap;

use meridian_client::{RoutedRequest, ServerClient, bytes_of};
use meridian_resp::Value;
use meridian_rt::clock::wall_ms;
use meridian_topology::Slot;
use meridian_transfer::server::{PageScan, contents};

use super::{
    WayBackError,
    bookkeeping::{delete_digests, digests_key, is_bookkeeping_key, slot_for, stale_key},
    client::load_script,
};
use crate::{compare::PAGE_KEYS, error::MigrateError};

/// `ARGV[2]` says whether to store the digests, to check them, or to delete the keys that have theirs still. KEYS has the set of
/// stale keys, and then each key followed by its hash. Returns the keys that have changed.
const SCRIPT: &str = concat!(
    include_str!("digest.lua"),
    "local changed, action = {}, ARGV[2]
    for at = 2, #KEYS, 2 do
      local key, digests = KEYS[at], KEYS[at + 1]
      local verdict = action ~= 'store' and check_digest(key, digests)
      local deletes = action == 'delete' and verdict == 'same'
      if deletes then redis.call('DEL', key) end
      if deletes or action == 'store' then store_digest(key, digests) end
      if action == 'delete' and verdict == 'unknown' then redis.call('SADD', KEYS[1], key) end
      if verdict == 'changed' then changed[#changed + 1] = key end
    end
    return changed"
);
/// A call has at most this many keys, and ends with the one that reaches this many bytes of names.
const CALL_KEYS: usize = 32;
const CALL_BYTES: usize = 64 << 10;

/// The first argument of a script that begins with `digest.lua`.
pub(super) fn time_argument() -> String {
    wall_ms().to_string()
}

/// The script for keys that the way back changes past its own.
pub(super) struct DigestScript {
    hash: String,
}

impl DigestScript {
    pub(super) fn load(server: &mut ServerClient) -> Result<DigestScript, WayBackError> {
        Ok(DigestScript { hash: load_script(server, SCRIPT)?.map_err(WayBackError::Unavailable)? })
    }

    /// Stores the digests of keys as they are now.
    pub(super) fn store(
        &self,
        server: &mut ServerClient,
        db: u64,
        names: &[&[u8]],
    ) -> Result<(), WayBackError> {
        self.run(server, db, b"store", names).map(drop)
    }

    /// Returns the keys that another client has changed.
    pub(super) fn check(
        &self,
        server: &mut ServerClient,
        db: u64,
        names: &[&[u8]],
    ) -> Result<Vec<Vec<u8>>, WayBackError> {
        self.run(server, db, b"check", names)
    }

    /// Deletes keys, except those that another client has changed, which it returns.
    pub(super) fn delete(
        &self,
        server: &mut ServerClient,
        db: u64,
        names: &[&[u8]],
    ) -> Result<Vec<Vec<u8>>, WayBackError> {
        self.run(server, db, b"delete", names)
    }

    fn run(
        &self,
        server: &mut ServerClient,
        db: u64,
        action: &[u8],
        names: &[&[u8]],
    ) -> Result<Vec<Vec<u8>>, WayBackError> {
        let is_cluster = !server.slots.is_empty();
        let mut slots: BTreeMap<Slot, Vec<Vec<&[u8]>>> = BTreeMap::new();
        for name in names.iter().filter(|name| !is_bookkeeping_key(name)) {
            let calls = slots.entry(slot_for(is_cluster, name)).or_default();
            match calls.last_mut() {
                Some(call)
                    if call.len() < CALL_KEYS
                        && call.iter().map(|name| name.len()).sum::<usize>() < CALL_BYTES =>
                {
                    call.push(name);
                }
                _ => calls.push(vec![name]),
            }
        }
        let time = time_argument();
        let request = |slot: Slot, names: &[&[u8]]| {
            let stale = stale_key(slot);
            let hashes: Vec<_> = names.iter().map(|name| digests_key(is_cluster, name)).collect();
            let count = (1 + 2 * names.len()).to_string();
            let mut words: Vec<&[u8]> = vec![b"EVALSHA", self.hash.as_bytes(), count.as_bytes(), &stale];
            words.extend(names.iter().zip(&hashes).flat_map(|(name, hash)| [*name, hash]));
            words.extend([time.as_bytes(), action]);
            RoutedRequest::for_key(&stale, &words)
        };
        let calls = slots.iter().flat_map(|(slot, calls)| calls.iter().map(|names| request(*slot, names)));
        let mut changed = Vec::new();
        for reply in server.run(db, &calls.collect::<Vec<_>>())? {
            if let Value::Error(refusal) = &reply.value {
                return Err(WayBackError::Unavailable(format!(
                    "the source cannot keep the digests of its keys: {refusal}"
                )));
            }
            changed.extend(
                reply.value.as_array().into_iter().flatten().filter_map(bytes_of).map(<[u8]>::to_vec),
            );
        }
        Ok(changed)
    }
}

/// Replaces all digests by those of the keys as they are now. `check` is called after each page, and may end it.
pub(super) fn store_all(
    server: &mut ServerClient,
    check: &dyn Fn() -> Result<(), MigrateError>,
) -> Result<(), MigrateError> {
    delete_digests(server)?;
    let script = DigestScript::load(server)?;
    for db in contents(server)?.databases.into_keys() {
        PageScan::new(server, db, PAGE_KEYS).run::<MigrateError>(server, |server, names| {
            script.store(server, db, names)?;
            check()
        })?;
    }
    Ok(())
}
