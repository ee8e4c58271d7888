//! The eviction policies of `maxmemory-policy`.

/// The policy names, in Redis' order. Their indexes appear in the log, so the list is append-only.
pub const WORDS: &[&str] = &[
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "noeviction",
];

/// The index of `noeviction`.
pub(super) const NONE: i64 = 7;

/// Which of the eligible keys is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The least recently used key.
    Lru,
    /// The least frequently used key.
    Lfu,
    /// A random key.
    Random,
    /// The key that expires first.
    Ttl,
}

/// An eviction policy: which keys are evicted when memory is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Which key is evicted first.
    pub order: Order,
    /// Whether only keys with an expiry are evicted.
    pub volatile: bool,
}

impl Policy {
    /// The policy at index `place` of [`WORDS`]; `None` for `noeviction`.
    pub const fn of(place: i64) -> Option<Policy> {
        let (order, volatile) = match place {
            0 => (Order::Lru, true),
            1 => (Order::Lfu, true),
            2 => (Order::Random, true),
            3 => (Order::Ttl, true),
            4 => (Order::Lru, false),
            5 => (Order::Lfu, false),
            6 => (Order::Random, false),
            _ => return None,
        };
        Some(Policy { order, volatile })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_policies_match_their_names() {
        for (place, word) in WORDS.iter().enumerate() {
            let policy = Policy::of(place as i64);
            assert_eq!(policy.is_none(), *word == "noeviction");
            let Some(policy) = policy else {
                assert_eq!(place as i64, NONE);
                continue;
            };
            let order = match policy.order {
                Order::Lru => "lru",
                Order::Lfu => "lfu",
                Order::Random => "random",
                Order::Ttl => "ttl",
            };
            let keys = if policy.volatile { "volatile" } else { "allkeys" };
            assert_eq!(format!("{keys}-{order}"), *word);
        }
    }
}
