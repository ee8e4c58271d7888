//! Holds the settings and counters that are kept per database.
//!
//! The default database uses the shard's settings. Every other database has its own values of those in
//! [`OwnSettings`], so that its users neither see nor are affected by the settings of other databases.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
};

use meridian_command::settings::{self, Setting, eviction::Policy};

use super::{Access, Database, Lookups, Store};
use crate::{
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input, put_varint},
    stats::ScriptCalls,
};

/// The settings that each database other than the default one has for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnSettings {
    /// Maximum bytes of the database's data; 0 means no limit.
    pub(crate) maxmemory: i64,
    /// The eviction policy at that limit.
    pub(crate) maxmemory_policy: i64,
    /// The keyspace events that are published to the database's clients.
    pub(crate) notify_keyspace_events: i64,
}

impl Default for OwnSettings {
    fn default() -> OwnSettings {
        OwnSettings::of(&settings::Settings::default())
    }
}

impl OwnSettings {
    fn of(values: &settings::Settings) -> OwnSettings {
        OwnSettings {
            maxmemory: values.maxmemory,
            maxmemory_policy: values.maxmemory_policy,
            notify_keyspace_events: values.notify_keyspace_events,
        }
    }

    /// The effective settings: these values, and the shard's for everything else.
    pub(crate) fn among(self, shard: &settings::Settings) -> settings::Settings {
        settings::Settings {
            maxmemory: self.maxmemory,
            maxmemory_policy: self.maxmemory_policy,
            notify_keyspace_events: self.notify_keyspace_events,
            ..shard.clone()
        }
    }

    /// The eviction policy; `None` for `noeviction`.
    pub(crate) fn eviction(self) -> Option<Policy> {
        Policy::of(self.maxmemory_policy)
    }

    /// Parses `text` and assigns it to a setting. Returns false if the setting is not a per-database one.
    ///
    /// # Errors
    /// Fails with Redis' error message if the value is invalid.
    pub(crate) fn set(&mut self, setting: &Setting, text: &[u8]) -> Result<bool, String> {
        let mut values = self.among(&settings::Settings::default());
        setting.set(&mut values, text)?;
        *self = OwnSettings::of(&values);
        Ok(matches!(setting.name, "maxmemory" | "maxmemory-policy" | "notify-keyspace-events"))
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        for value in [self.maxmemory, self.maxmemory_policy, self.notify_keyspace_events] {
            put_varint(out, value.cast_unsigned());
        }
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<OwnSettings, CorruptSnapshot> {
        let mut value = || Ok(input.varint()?.cast_signed());
        Ok(OwnSettings { maxmemory: value()?, maxmemory_policy: value()?, notify_keyspace_events: value()? })
    }
}

/// The commands that were refused for lack of memory, by the limit that was reached.
#[derive(Debug, Default)]
pub(crate) struct MemoryRefusals {
    pub(crate) quota: AtomicU64,
    pub(crate) maxmemory: AtomicU64,
}

/// A database's counters since this replica started.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Expired keys that were reclaimed.
    pub(crate) expired: u64,
    /// Expired parts of values (hash fields) that were reclaimed.
    pub(crate) expired_parts: u64,
    /// Keys that were evicted.
    pub(crate) evicted: u64,
    /// Commands that changed something.
    pub(crate) changes: u64,
    pub(crate) lookups: Lookups,
    /// Shared with the scratch stores of its programs.
    pub(crate) refusals: Arc<MemoryRefusals>,
    pub(crate) script_calls: ScriptCalls,
    /// Whether [`Store::used`] has the database.
    pub(crate) is_listed: std::sync::atomic::AtomicBool,
}

impl Store {
    /// Appends the per-database settings: a count, then each database's id and settings. Appends nothing if no
    /// database has any.
    pub(crate) fn encode_own_settings(databases: &BTreeMap<u32, Database>, out: &mut Vec<u8>) {
        let own = databases.iter().filter_map(|(id, database)| Some((*id, database.own_settings()?)));
        let own: Vec<(u32, OwnSettings)> = own.collect();
        if own.is_empty() {
            return;
        }
        put_varint(out, own.len() as u64);
        for (id, settings) in own {
            put_varint(out, u64::from(id));
            settings.encode(out);
        }
    }

    /// Decodes and applies the output of [`Store::encode_own_settings`].
    pub(crate) fn decode_own_settings(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            let own = OwnSettings::decode(input)?;
            let database = self.databases.entry(id).or_insert_with(|| Database::new(id));
            database.set_own(own, &self.shared.settings);
        }
        Ok(())
    }

    /// The LRU or LFU tracking that applies to a database's keys.
    pub(crate) fn access_of(&self, database: u32) -> &Access {
        let own = self.databases.get(&database).and_then(|database| database.access.as_ref());
        own.unwrap_or(&self.shared.access)
    }
}

impl Database {
    /// The database's own settings, unless they all have their default values. The default database has none.
    pub(crate) fn own_settings(&self) -> Option<OwnSettings> {
        self.settings.filter(|own| *own != OwnSettings::default())
    }

    /// Replaces the database's own settings. `shard` holds the shard's settings.
    pub(crate) fn set_own(&mut self, own: OwnSettings, shard: &EngineSettings) {
        self.settings = Some(own);
        self.follow(shard);
    }

    /// Updates the state that is derived from the settings.
    pub(crate) fn follow(&mut self, shard: &EngineSettings) {
        let policy = self.settings.and_then(OwnSettings::eviction);
        // A database without its own eviction policy uses the shard's access tracking.
        self.access = policy.is_some().then(|| {
            let mut access = Access::new(u64::from(self.id));
            access.follow(&self.settings.unwrap_or_default().among(shard));
            Arc::new(access)
        });
    }

    /// The `notify-keyspace-events` flags that apply to the database on this shard.
    pub(crate) fn events(&self, shard: &EngineSettings) -> i64 {
        if !self.ownership.is_served() {
            // The shard that serves the database publishes its events.
            0
        } else if self.id == 0 {
            shard.notify_keyspace_events
        } else {
            self.settings.map_or(0, |own| own.notify_keyspace_events)
        }
    }
}
