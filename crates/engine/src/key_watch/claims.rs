//! Decides which blocked clients a log entry may serve, and remembers the keys on which it has served none.
//!
//! An element that is handed to a client of a dead process is lost. Every entry therefore names the sessions that their
//! proxies have *claimed* at the leader. A client of another session is *suspended*: it takes nothing, and neither do the
//! clients behind it in a key's queue. The key is *held* until an entry names that session or the session has no blocked
//! clients left.

use std::collections::{BTreeMap, BTreeSet};

use crate::snapshot::{CorruptSnapshot, Input, put_bytes, put_varint};

/// A key with its database and its numbered database.
pub(crate) type AwaitedKey = (u32, u8, Box<[u8]>);

/// The claims of the current entry, and the held keys. Only the held keys outlast an entry.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// Whether the current entry serves only `sessions`.
    is_limited: bool,
    /// Sorted.
    sessions: Vec<u64>,
    /// By the session of the suspended client that holds them.
    held: BTreeMap<u64, BTreeSet<AwaitedKey>>,
}

impl Claims {
    /// Takes the claims of the next entry; `None` stands for all sessions.
    pub(super) fn begin_entry(&mut self, claims: Option<&[[u8; 8]]>) {
        self.is_limited = claims.is_some();
        self.sessions.clear();
        if let Some(claims @ [_, ..]) = claims {
            self.sessions.extend(claims.iter().copied().map(u64::from_le_bytes));
            self.sessions.sort_unstable();
        }
    }

    /// Whether the current entry may serve the blocked clients of a session.
    pub(crate) fn covers(&self, session: u64) -> bool {
        !self.is_limited || self.sessions.binary_search(&session).is_ok()
    }

    /// Records that a ready key waits for a suspended client of `session`.
    pub(crate) fn hold(&mut self, session: u64, key: AwaitedKey) {
        self.held.entry(session).or_default().insert(key);
    }

    /// Whether any key is held.
    pub(crate) fn holds_keys(&self) -> bool {
        !self.held.is_empty()
    }

    /// Removes and returns the keys that are held for a claimed session, or for one without blocked clients.
    pub(super) fn release(&mut self, has_waiters: impl Fn(u64) -> bool) -> Vec<AwaitedKey> {
        let sessions = self.held.keys().copied();
        let over: Vec<u64> =
            sessions.filter(|session| self.covers(*session) || !has_waiters(*session)).collect();
        over.iter().filter_map(|session| self.held.remove(session)).flatten().collect()
    }

    /// Appends the held keys.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.held.values().map(BTreeSet::len).sum::<usize>() as u64);
        for (session, keys) in &self.held {
            for (database, db_index, key) in keys {
                put_varint(out, *session);
                put_varint(out, u64::from(*database));
                out.push(*db_index);
                put_bytes(out, key);
            }
        }
    }

    /// Decodes the output of [`Claims::encode`].
    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Claims, CorruptSnapshot> {
        let mut claims = Claims::default();
        for _ in 0..input.varint()? {
            let session = input.varint()?;
            let database = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            claims.hold(session, (database, input.byte()?, input.bytes()?.into()));
        }
        Ok(claims)
    }
}
