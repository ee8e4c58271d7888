//! The `ACL LOG`: records failed logins and denied commands, keys and channels.
//!
//! As in Redis, identical denials within a minute of each other share one entry, so that a client that guesses
//! passwords does not push out all other entries.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use meridian_command::acl::AclDenial;
use meridian_rt::clock::{Instant, wall_micros};
use parking_lot::Mutex;

use crate::{
    ProcessSettings,
    clients::ConnectedClient,
    state::{bounded_log::BoundedLog, buffer_pool::BufferPool},
};

/// An identical denial is merged into an entry that was updated within this time.
const GROUPING_WINDOW_MS: u64 = 60_000;
/// Number of most recent entries that are searched for an identical denial.
const GROUPING_DEPTH: usize = 10;
/// Maximum stored length of a name supplied by a client.
const NAME_BYTES_MAX: usize = 1024;

/// The reason for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AclLogReason {
    /// A failed login.
    Auth,
    /// A command, key or channel that the user's rules deny.
    Denied(AclDenial),
}

impl AclLogReason {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            AclLogReason::Auth => "auth",
            AclLogReason::Denied(refused) => refused.into_str(),
        }
    }
}

/// The context in which the denied command was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub(crate) enum AclLogContext {
    TopLevel,
    Multi,
    Lua,
}

/// The fields that must match for two denials to share an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AclLogKey {
    pub(crate) reason: AclLogReason,
    pub(crate) place: AclLogContext,
    /// The command, key or channel.
    pub(crate) object: Vec<u8>,
    pub(crate) user: Vec<u8>,
}

#[derive(Clone, Debug)]
pub(crate) struct AclLogEntry {
    pub(crate) id: u64,
    pub(crate) count: u64,
    pub(crate) subject: AclLogKey,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
    /// The client's description, in the format of `CLIENT LIST`.
    pub(crate) client: Vec<u8>,
}

/// The log entries, and a counter for each reason.
#[derive(Debug)]
pub(crate) struct AclLog {
    log: Mutex<AclLogEntries>,
    pub(crate) auth: AtomicU64,
    pub(crate) commands: AtomicU64,
    pub(crate) keys: AtomicU64,
    pub(crate) channels: AtomicU64,
}

#[derive(Debug)]
struct AclLogEntries {
    entries: BoundedLog<AclLogEntry>,
    next_id: u64,
}

impl AclLog {
    /// Creates an empty log that is charged to `pool`.
    pub(crate) fn new(pool: &Arc<BufferPool>) -> AclLog {
        let [auth, commands, keys, channels] = Default::default();
        let log = Mutex::new(AclLogEntries { entries: BoundedLog::new(pool), next_id: 0 });
        AclLog { log, auth, commands, keys, channels }
    }

    /// Records `count` identical denials for a client.
    pub(crate) fn add(
        &self,
        settings: &ProcessSettings,
        client: &ConnectedClient,
        subject: AclLogKey,
        count: u64,
    ) {
        let counter = match subject.reason {
            AclLogReason::Auth => &self.auth,
            AclLogReason::Denied(AclDenial::Command) => &self.commands,
            AclLogReason::Denied(AclDenial::Key) => &self.keys,
            AclLogReason::Denied(AclDenial::Channel) => &self.channels,
        };
        counter.fetch_add(count, Ordering::Relaxed);
        let mut line = Vec::new();
        client.describe(Instant::now(), &mut line);
        let kept = usize::try_from(settings.acl_log_length).unwrap_or(usize::MAX);
        self.note(kept, wall_micros() / 1000, subject, count, line);
    }

    fn note(&self, kept: usize, now_ms: u64, mut subject: AclLogKey, count: u64, client: Vec<u8>) {
        for name in [&mut subject.user, &mut subject.object] {
            // A copy, since truncating would keep the allocation.
            *name = name[..name.len().min(NAME_BYTES_MAX)].to_vec();
        }
        let mut log = self.log.lock();
        if kept == 0 {
            log.entries.clear();
            return;
        }
        let equal = log.entries.iter().take(GROUPING_DEPTH).position(|entry| {
            entry.subject == subject && now_ms.saturating_sub(entry.updated_ms) <= GROUPING_WINDOW_MS
        });
        let mut entry = equal.and_then(|place| log.entries.remove(place)).unwrap_or_else(|| {
            let id = log.next_id;
            log.next_id += 1;
            AclLogEntry { id, count: 0, subject, created_ms: now_ms, updated_ms: now_ms, client: Vec::new() }
        });
        entry.count += count;
        entry.updated_ms = now_ms;
        entry.client = client;
        let bytes = entry.subject.user.capacity() + entry.subject.object.capacity() + entry.client.capacity();
        log.entries.push(entry, bytes, kept);
    }

    /// The newest entries.
    pub(crate) fn newest(&self, count: usize) -> Vec<AclLogEntry> {
        self.log.lock().entries.iter().take(count).cloned().collect()
    }

    /// Removes all entries. The counters are kept.
    pub(crate) fn clear(&self) {
        self.log.lock().entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(user: &str) -> AclLogKey {
        let user = user.as_bytes().to_vec();
        AclLogKey {
            reason: AclLogReason::Auth,
            place: AclLogContext::TopLevel,
            object: b"AUTH".to_vec(),
            user,
        }
    }

    #[test]
    fn a_long_name_is_not_kept() {
        let log = AclLog::new(&Arc::default());
        log.note(128, 0, subject(&"u".repeat(1 << 20)), 1, Vec::new());
        assert!(
            log.log.lock().entries.iter().map(|entry| entry.subject.user.capacity()).eq([NAME_BYTES_MAX])
        );
    }

    #[test]
    fn equal_refusals_of_a_minute_are_one_entry() {
        let refusals = AclLog::new(&Arc::default());
        let note = |now_ms, user: &str, client: &[u8]| {
            refusals.note(128, now_ms, subject(user), 1, client.to_vec());
        };
        note(1000, "default", b"a");
        note(2000, "other", b"");
        note(61_000, "default", b"b");
        note(121_001, "default", b"");
        let newest = refusals.newest(10);
        let seen: Vec<_> = newest.iter().map(|entry| (entry.id, entry.count, entry.created_ms)).collect();
        assert_eq!(seen, [(2, 1, 121_001), (0, 2, 1000), (1, 1, 2000)]);
        assert_eq!(newest[1].client, b"b");
        assert_eq!(refusals.newest(1).len(), 1);
        let in_script = AclLogKey { place: AclLogContext::Lua, ..subject("default") };
        refusals.note(128, 121_001, in_script, 7, Vec::new());
        assert_eq!(refusals.newest(1)[0].count, 7);
        for number in 0..200 {
            note(121_001, &number.to_string(), b"");
        }
        assert_eq!(refusals.newest(1000).len(), 128);
        refusals.note(3, 121_001, subject("last"), 1, Vec::new());
        assert_eq!(refusals.newest(1000).len(), 3);
        refusals.note(0, 121_001, subject("last"), 1, Vec::new());
        assert!(refusals.newest(10).is_empty());
        note(121_001, "last", b"");
        refusals.clear();
        assert!(refusals.newest(10).is_empty());
    }
}
