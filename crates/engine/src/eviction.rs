//! Chooses the keys to evict when memory is full.
//!
//! Only the leader chooses, because the choice depends on state that only it has (access times and earlier samples).
//! The chosen keys are written to the log, and every replica removes exactly those (`EVICT`).
//!
//! As in Redis, the choice is approximate. For every evicted key, a few more are sampled. The best candidates so far
//! are kept in a small pool, and the best of these is evicted. Samples come from two places: a clock hand that sweeps
//! the keyspace, so that every key gets its turn however the keys are spread over slots, and a random slot, so that
//! neighbouring keys that are used together are not evicted together. If few keys have an expiry, they are found
//! through the expiry index, which also knows exactly which key expires first.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::settings::eviction::{Order, Policy};
use meridian_topology::{DatabaseId, SLOT_COUNT, Slot, slot_of};

use crate::{
    keyspace::{Due, KEYS, KeyLocation, Keyspace, OwnSettings, Store, StoredKey},
    local::Local,
    random::Random,
};

/// Number of candidates that the pool holds.
const POOL_SIZE: usize = 16;

/// Keys examined per requested sample. If that finds too few evictable keys, the expiry index is used.
const LOOKS_PER_SAMPLE: usize = 16;

/// Number of unsuccessful sampling rounds after which nothing is evicted for now.
const TRIES: usize = 8;

/// Bytes of a key's entry in a table.
const PLACE_BYTES: usize = size_of::<StoredKey>();

/// The values of `maxmemory`, `maxdata` and `maxmemory-policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    /// Maximum bytes of data on a node, or with `data_bytes` of the data that cannot leave memory, if there is a limit.
    pub bytes: Option<usize>,
    /// Maximum bytes of data on a node, wherever it lies. Only together with `bytes`.
    pub data_bytes: Option<usize>,
    /// Which keys are evicted at the limit; `None` disables eviction.
    pub policy: Option<Policy>,
}

impl MemoryLimit {
    pub(crate) fn of(settings: &meridian_command::settings::Settings) -> MemoryLimit {
        let bytes = usize::try_from(settings.maxmemory).unwrap_or(usize::MAX);
        let data_bytes = settings.data_limit().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        MemoryLimit { bytes: (bytes != 0).then_some(bytes), data_bytes, policy: settings.eviction() }
    }
}

/// A key that was chosen for eviction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Victim {
    /// The key's database.
    pub database: DatabaseId,
    /// The numbered database, 0 to 15.
    pub db_index: u8,
    /// The key.
    pub key: Box<[u8]>,
    /// Approximate number of bytes that evicting the key frees.
    pub bytes: usize,
}

/// Identifies a key across databases.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    database: u32,
    db_index: u8,
    key: Box<[u8]>,
}

#[derive(Clone, Debug)]
struct Candidate {
    /// Higher scores are evicted first.
    score: u64,
    name: Name,
}

/// The sampling state that a leader keeps between evictions.
#[derive(Debug)]
pub struct Evictor {
    /// The best candidates, ordered by ascending score.
    pool: Vec<Candidate>,
    /// The policy under which the pool was scored.
    policy: Option<Policy>,
    /// The only database whose keys may be evicted; `None` means all databases without their own limit.
    scope: Option<u32>,
    /// The position of the clock hand in each numbered database.
    hands: BTreeMap<(u32, u8), Hand>,
    /// Keys that were chosen but are not evicted yet.
    in_flight: BTreeSet<Name>,
    in_flight_bytes: usize,
    random: Random,
}

/// A position in a keyspace, by slot and hash.
type Hand = KeyLocation;

/// The numbered database from which eviction candidates are sampled, and how they are scored.
#[derive(Clone, Copy)]
struct Sampling<'a> {
    store: &'a Store,
    policy: Policy,
    database: u32,
    db_index: u8,
    now_ms: u64,
}

impl Evictor {
    /// Creates an evictor without samples; `seed` seeds its random choices.
    pub fn new(seed: u64) -> Evictor {
        Evictor {
            pool: Vec::new(),
            policy: None,
            scope: None,
            hands: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            in_flight_bytes: 0,
            random: Random::new(seed),
        }
    }

    /// Approximate bytes that will be freed once all chosen keys are evicted.
    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Whether no eviction is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Marks these victims as no longer in flight, whether or not they were evicted.
    pub fn settled(&mut self, victims: Vec<Victim>) {
        for Victim { database, db_index, key, bytes } in victims {
            if self.in_flight.remove(&Name { database: database.0, db_index, key }) {
                self.in_flight_bytes -= bytes;
            }
        }
    }

    pub(crate) fn choose(
        &mut self,
        store: &Store,
        scope: Option<DatabaseId>,
        now_ms: u64,
        bytes: usize,
        count_max: usize,
    ) -> Vec<Victim> {
        let scope = scope.map(|database| database.0);
        let policy = match scope {
            Some(id) => own_settings(store, id).and_then(OwnSettings::eviction),
            None => store.shared.settings.eviction(),
        };
        let Some(policy) = policy else { return Vec::new() };
        if self.policy != Some(policy) || self.scope != scope {
            self.pool.clear();
            self.policy = Some(policy);
            self.scope = scope;
        }
        let mut victims = Vec::new();
        let mut freed = 0;
        let mut dues = store.shared.expiries[KEYS].due(u64::MAX);
        while freed < bytes && victims.len() < count_max {
            let next = match policy.order {
                // The expiry index covers all databases, so a single database is sampled as under the other policies.
                Order::Ttl if scope.is_none() => self.next_due(store, &mut dues),
                Order::Random => self.next_random(store, policy, now_ms),
                Order::Lru | Order::Lfu | Order::Ttl => self.next_pooled(store, policy, now_ms),
            };
            let Some((name, size)) = next else { break };
            let Name { database, db_index, key } = name.clone();
            let size = size + store.shared.catalogs.bytes_of_key(database, db_index, &key, Local::of(store));
            freed += size;
            victims.push(Victim { database: DatabaseId(database), db_index, key, bytes: size });
            self.in_flight.insert(name);
            self.in_flight_bytes += size;
        }
        victims
    }

    /// The key that expires first.
    fn next_due(&self, store: &Store, dues: &mut impl Iterator<Item = Due>) -> Option<(Name, usize)> {
        dues.find_map(|due| {
            let is_absent =
                store.databases.get(&due.database).is_some_and(|known| known.ownership.lacks(due.place.slot));
            if is_absent || !self.may_take_from(store, due.database) {
                return None;
            }
            let records =
                keyspace(store, due.database, due.db_index)?.resident_at(Local::of(store), due.place);
            // Keys with the same hash value may also have the same expiry time.
            let expires = |record: &&StoredKey| record.expiry() == Some(due.at_ms);
            let mut found = records.filter(expires).map(|record| {
                (
                    Name { database: due.database, db_index: due.db_index, key: record.key().into() },
                    size_of_key(store, record),
                )
            });
            found.find(|(name, _)| !self.in_flight.contains(name))
        })
    }

    fn next_random(&mut self, store: &Store, policy: Policy, now_ms: u64) -> Option<(Name, usize)> {
        for _ in 0..TRIES {
            self.look(store, policy, 1, now_ms);
            let at = self.random.below(self.pool.len().max(1) as u64) as usize;
            if at >= self.pool.len() {
                continue;
            }
            let candidate = self.pool.swap_remove(at);
            if let Some(size) = self.still_there(store, policy, &candidate, now_ms) {
                return Some((candidate.name, size));
            }
        }
        None
    }

    fn next_pooled(&mut self, store: &Store, policy: Policy, now_ms: u64) -> Option<(Name, usize)> {
        let samples = usize::try_from(store.shared.settings.maxmemory_samples).unwrap_or(1).max(1);
        for _ in 0..TRIES {
            self.look(store, policy, samples, now_ms);
            while let Some(candidate) = self.pool.pop() {
                if let Some(size) = self.still_there(store, policy, &candidate, now_ms) {
                    return Some((candidate.name, size));
                }
            }
        }
        None
    }

    /// The size of a candidate in bytes, if it still exists and has not been accessed since it was sampled.
    fn still_there(
        &self,
        store: &Store,
        policy: Policy,
        candidate: &Candidate,
        now_ms: u64,
    ) -> Option<usize> {
        let Name { database, db_index, key } = &candidate.name;
        let place = store.shared.placing.of(key);
        let mut records = keyspace(store, *database, *db_index)?.resident_at(Local::of(store), place);
        let record = records.find(|record| record.key() == &**key)?;
        let as_it_was =
            may_go(record, policy) && score(store, policy, *database, record, now_ms) >= candidate.score;
        as_it_was.then(|| size_of_key(store, record))
    }

    /// Whether keys of a database may be evicted in the current scope.
    fn may_take_from(&self, store: &Store, database: u32) -> bool {
        // Keys that are being imported, or have moved away, are not this shard's to evict. A restore must keep all of its own.
        if store
            .databases
            .get(&database)
            .is_some_and(|known| !known.ownership.is_served() || !known.fence.is_open())
        {
            return false;
        }
        match self.scope {
            Some(only) => only == database,
            None => own_settings(store, database).is_none_or(|own| own.maxmemory == 0),
        }
    }

    /// Samples more keys from every numbered database.
    fn look(&mut self, store: &Store, policy: Policy, samples: usize, now_ms: u64) {
        for (database, db_index, keyspace) in store.keyspaces() {
            if !self.may_take_from(store, database) {
                continue;
            }
            let able = if policy.volatile { keyspace.expiring() } else { keyspace.keys() };
            if able == 0 {
                self.hands.remove(&(database, db_index));
                continue;
            }
            let sampling = Sampling { store, policy, database, db_index, now_ms };
            let mut seen = 0;
            if able.saturating_mul(LOOKS_PER_SAMPLE) >= keyspace.keys() {
                seen = self.look_around(sampling, keyspace, samples);
            }
            if policy.volatile && seen < samples {
                self.look_at_expiring(sampling, samples - seen);
            }
        }
    }

    /// Samples keys at the clock hand and at a random slot. Returns how many of them are evictable.
    fn look_around(&mut self, sampling: Sampling<'_>, keyspace: &Keyspace, samples: usize) -> usize {
        let Sampling { store, policy, database, db_index, .. } = sampling;
        let by_hand = samples.div_ceil(2);
        let random_slot = Slot::new(self.random.below(u64::from(SLOT_COUNT)) as u16).unwrap_or_default();
        let anywhere = Hand { slot: random_slot, hash: self.random.next() as u32 };
        let hand = self.hands.get(&(database, db_index)).copied().unwrap_or(anywhere);
        let mut seen = 0;
        let mut look = |from: Hand, wanted: usize| {
            let mut taken = 0;
            let next = walk(Local::of(store), keyspace, from, wanted * LOOKS_PER_SAMPLE, |record| {
                let counts = may_go(record, policy) && self.offer(sampling, record);
                taken += usize::from(counts);
                taken < wanted
            });
            seen += taken;
            next
        };
        let next = look(hand, by_hand);
        look(anywhere, samples - by_hand);
        self.hands.insert((database, db_index), next);
        seen
    }

    /// Samples keys that have an expiry, through the expiry index.
    fn look_at_expiring(&mut self, sampling: Sampling<'_>, samples: usize) {
        let Sampling { store, policy, database, db_index, .. } = sampling;
        let Some(keyspace) = keyspace(store, database, db_index) else { return };
        let share = self.random.next() as u32;
        let index = &store.shared.expiries[KEYS];
        let dues = index.around(database, db_index, share).take(samples * LOOKS_PER_SAMPLE);
        let mut seen = 0;
        for due in dues {
            for record in
                keyspace.resident_at(Local::of(store), due.place).filter(|record| may_go(record, policy))
            {
                seen += usize::from(self.offer(sampling, record));
            }
            if seen >= samples {
                return;
            }
        }
    }

    /// Adds a key to the pool if it is a better candidate than the worst there. Returns whether it counts as a sample,
    /// which a key does not if it is found to be hidden, already chosen or already in the pool.
    fn offer(&mut self, sampling: Sampling<'_>, record: &StoredKey) -> bool {
        let Sampling { store, policy, database, db_index, now_ms } = sampling;
        let ownership = store.databases.get(&database).map(|database| &database.ownership);
        if ownership.is_some_and(|ownership| ownership.lacks_some() && ownership.lacks(slot_of(record.key())))
        {
            return false;
        }
        let score = score(store, policy, database, record, now_ms);
        if self.pool.len() >= POOL_SIZE && self.pool.first().is_some_and(|worst| worst.score >= score) {
            return true;
        }
        let name = Name { database, db_index, key: record.key().into() };
        if self.in_flight.contains(&name) || self.pool.iter().any(|known| known.name == name) {
            return false;
        }
        if self.pool.len() >= POOL_SIZE {
            self.pool.remove(0);
        }
        let at = self.pool.partition_point(|known| known.score <= score);
        self.pool.insert(at, Candidate { score, name });
        true
    }
}

fn keyspace(store: &Store, database: u32, db_index: u8) -> Option<&Keyspace> {
    store.databases.get(&database)?.keyspace(db_index)
}

fn own_settings(store: &Store, database: u32) -> Option<OwnSettings> {
    store.databases.get(&database)?.own_settings()
}

fn may_go(record: &StoredKey, policy: Policy) -> bool {
    !policy.volatile || record.expiry().is_some()
}

/// The eviction score of a key. Higher scores are evicted first.
fn score(store: &Store, policy: Policy, database: u32, record: &StoredKey, now_ms: u64) -> u64 {
    let access = store.access_of(database);
    match policy.order {
        Order::Lru => u64::from(access.idle_s(Local::of(store), record, now_ms).unwrap_or(0)),
        Order::Lfu => u64::from(u8::MAX - access.frequency(Local::of(store), record, now_ms).unwrap_or(0)),
        Order::Random => 0,
        Order::Ttl => u64::MAX - record.expiry().unwrap_or(u64::MAX),
    }
}

/// Bytes that evicting a key frees.
fn size_of_key(store: &Store, record: &StoredKey) -> usize {
    record.heap_size().bytes(Local::of(store)) + PLACE_BYTES
}

/// Visits keys from a position on, wrapping around the keyspace, until `each` returns false or `looks_max` keys were
/// visited. Returns the position at which it stopped.
fn walk(
    local: Local,
    keyspace: &Keyspace,
    from: Hand,
    looks_max: usize,
    mut each: impl FnMut(&StoredKey) -> bool,
) -> Hand {
    let mut goes_on = looks_max > 0;
    // Wrap around at most once.
    let records = [from, Hand::default()].into_iter().flat_map(|from| keyspace.resident_from(local, from));
    for (looks, (place, record)) in records.enumerate() {
        if !goes_on || looks >= looks_max {
            return place;
        }
        goes_on = each(record);
    }
    Hand::default()
}

#[cfg(test)]
mod tests;
