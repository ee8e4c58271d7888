//! Maps each tracked key to the clients that have read it.

use std::collections::HashMap;

use bytes::Bytes;
use meridian_rt::random;
use smallvec::SmallVec;

/// The ids of the clients that have read a key; usually one.
pub(super) type KeyReaders = SmallVec<[u64; 2]>;

/// The tracking table. As in Redis, it does not distinguish logical databases.
#[derive(Debug, Default)]
pub(super) struct TrackedKeys {
    readers: HashMap<Bytes, TrackedKey>,
    /// All keys, for picking a random one to evict.
    eviction_candidates: Vec<Bytes>,
    items: usize,
}

#[derive(Debug)]
struct TrackedKey {
    clients: KeyReaders,
    /// The key's index in `eviction_candidates`.
    at: usize,
}

impl TrackedKeys {
    pub(super) fn len(&self) -> usize {
        self.eviction_candidates.len()
    }

    /// The number of (key, client) pairs.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    pub(super) fn add(&mut self, key: &Bytes, client: u64) {
        if let Some(entry) = self.readers.get_mut(key) {
            if !entry.clients.contains(&client) {
                entry.clients.push(client);
                self.items += 1;
            }
            return;
        }
        let entry =
            TrackedKey { clients: SmallVec::from_slice(&[client]), at: self.eviction_candidates.len() };
        self.readers.insert(key.clone(), entry);
        self.eviction_candidates.push(key.clone());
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
        Some(clients)
    }

    /// Removes a random key if there are more than `most`, and returns it with its readers.
    pub(super) fn evict(&mut self, most: u64) -> Option<(Bytes, KeyReaders)> {
        let count = self.len() as u64;
        if count <= most {
            return None;
        }
        let at = usize::try_from(random::next_u64() % count).ok()?;
        let key = self.eviction_candidates.get(at)?.clone();
        let readers = self.remove(&key)?;
        Some((key, readers))
    }

    pub(super) fn clear(&mut self) {
        *self = TrackedKeys::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_leave_whole_and_the_others_can_still_be_drawn() {
        let mut keys = TrackedKeys::default();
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
