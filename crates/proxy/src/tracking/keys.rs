//! Maps each tracked key to the clients that have read it.

use std::collections::HashMap;

use bytes::Bytes;
use meridian_rt::random;
use smallvec::SmallVec;

use crate::BufferLease;

/// The bytes that are charged for a key besides its name, and for each of its readers.
const KEY_BYTES: usize = 192;
const READER_BYTES: usize = 16;

/// The ids of the clients that have read a key, in ascending order; usually one.
pub(super) type KeyReaders = SmallVec<u64, 2>;

/// The tracking table. As in Redis, it does not distinguish logical databases.
#[derive(Debug)]
pub(super) struct TrackedKeys {
    readers: HashMap<Bytes, TrackedKey>,
    /// All keys, for picking a random one to evict.
    eviction_candidates: Vec<Bytes>,
    items: usize,
    lease: BufferLease,
}

#[derive(Debug)]
struct TrackedKey {
    clients: KeyReaders,
    /// The key's index in `eviction_candidates`.
    at: usize,
}

impl TrackedKeys {
    pub(super) fn new(lease: BufferLease) -> TrackedKeys {
        TrackedKeys { readers: HashMap::new(), eviction_candidates: Vec::new(), items: 0, lease }
    }

    pub(super) fn len(&self) -> usize {
        self.eviction_candidates.len()
    }

    /// The number of (key, client) pairs.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    pub(super) fn add(&mut self, key: &Bytes, client: u64) {
        if let Some(entry) = self.readers.get_mut(key) {
            if let Err(at) = entry.clients.binary_search(&client) {
                entry.clients.insert(at, client);
                self.lease.set(self.lease.bytes() + READER_BYTES);
                self.items += 1;
            }
            return;
        }
        let entry = TrackedKey { clients: SmallVec::from([client]), at: self.eviction_candidates.len() };
        // A key that a shard has reported shares its buffer with the whole report.
        let key = Bytes::copy_from_slice(key);
        self.lease.set(self.lease.bytes() + key.len() + KEY_BYTES + READER_BYTES);
        self.readers.insert(key.clone(), entry);
        self.eviction_candidates.push(key);
        self.items += 1;
    }

    /// Removes a key and returns its readers.
    pub(super) fn remove(&mut self, key: &Bytes) -> Option<KeyReaders> {
        let TrackedKey { clients, at } = self.readers.remove(key)?;
        self.eviction_candidates.swap_remove(at);
        if let Some(moved) = self.eviction_candidates.get(at)
            && let Some(entry) = self.readers.get_mut(moved)
        {
            entry.at = at;
        }
        self.items -= clients.len();
        self.lease.set(self.lease.bytes() - key.len() - KEY_BYTES - clients.len() * READER_BYTES);
        Some(clients)
    }

    /// Removes a random key if there are more than `most` or their pool is full, and returns it with its readers.
    pub(super) fn evict(&mut self, most: u64) -> Option<(Bytes, KeyReaders)> {
        let count = self.len() as u64;
        if count == 0 || count <= most && !self.lease.is_over_bound() {
            return None;
        }
        let at = usize::try_from(random::next_u64() % count).ok()?;
        let key = self.eviction_candidates.get(at)?.clone();
        let readers = self.remove(&key)?;
        Some((key, readers))
    }

    pub(super) fn clear(&mut self) {
        (self.readers, self.eviction_candidates, self.items) = Default::default();
        self.lease.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::buffer_pool::BufferPools;

    #[test]
    fn long_keys_are_evicted_at_the_bound_of_their_pool() {
        let pools = BufferPools::default();
        pools.bound_by(1, 0);
        let mut keys = TrackedKeys::new(pools.caches.lease());
        (0..3).for_each(|name| keys.add(&vec![name; pools.caches.bound() / 3].into(), 1));
        assert!(keys.evict(1000).is_some() && keys.evict(1000).is_none());
        while keys.evict(0).is_some() {}
        assert_eq!(keys.lease.bytes(), 0);
    }

    #[test]
    fn keys_leave_whole_and_the_others_can_still_be_drawn() {
        let mut keys = TrackedKeys::new(BufferPools::default().caches.lease());
        for name in 0..20_u8 {
            let key = Bytes::from(vec![name]);
            keys.add(&key, 1);
            keys.add(&key, 1);
            keys.add(&key, 2);
        }
        assert_eq!((keys.len(), keys.items()), (20, 40));
        assert_eq!(keys.remove(&Bytes::from_static(&[3])).as_deref(), Some(&[1, 2][..]));
        assert_eq!(keys.remove(&Bytes::from_static(&[3])), None);
        let mut gone = Vec::new();
        while let Some((key, readers)) = keys.evict(5) {
            assert_eq!(&*readers, [1, 2]);
            gone.push(key);
        }
        gone.sort();
        gone.dedup();
        assert_eq!((gone.len(), keys.len(), keys.items()), (14, 5, 10));
    }
}
