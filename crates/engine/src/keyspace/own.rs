//! What a database has for itself: some settings, and counters.
//!
//! The first database goes by the settings of the shard. Any other has its own of those that [`OwnSettings`] names, so that
//! its users neither feel nor see what those of others have set.

use std::{collections::BTreeMap, sync::Arc};

use meridian_command::settings::{self, Setting, eviction::Policy};

use super::{Access, Database, Lookups, Store};
use crate::{
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input, put_varint},
    stats::ScriptCalls,
};

/// Settings that each database besides the first has for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnSettings {
    /// Bytes that its data may take; 0 is no limit.
    pub(crate) maxmemory: i64,
    /// Which of its keys go then.
    pub(crate) maxmemory_policy: i64,
    /// Which keyspace events its users hear of.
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

    /// These, and those of the shard for all else.
    pub(crate) fn among(self, shard: &settings::Settings) -> settings::Settings {
        settings::Settings {
            maxmemory: self.maxmemory,
            maxmemory_policy: self.maxmemory_policy,
            notify_keyspace_events: self.notify_keyspace_events,
            ..shard.clone()
        }
    }

    /// Which keys go when the limit is reached.
    pub(crate) fn eviction(self) -> Option<Policy> {
        Policy::of(self.maxmemory_policy)
    }

    /// Gives a setting the value of a text; false if it is not one of these.
    ///
    /// # Errors
    /// What is wrong with the value, in Redis' words.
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

/// What is counted for a database since this replica started.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Keys reclaimed because their time had come.
    pub(crate) expired: u64,
    /// Parts of values (fields of hashes) reclaimed because their time had come.
    pub(crate) expired_parts: u64,
    /// Keys that were evicted.
    pub(crate) evicted: u64,
    /// Commands that changed something.
    pub(crate) changes: u64,
    pub(crate) lookups: Lookups,
    pub(crate) script_calls: ScriptCalls,
}

impl Store {
    /// The settings that databases have for themselves: how many, then number and settings of each. Nothing if none has
    /// any.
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

    /// Takes over what [`Store::encode_own_settings`] wrote.
    pub(crate) fn decode_own_settings(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            let own = OwnSettings::decode(input)?;
            let database = self.databases.entry(id).or_insert_with(|| Database::new(id));
            database.set_own(own, &self.shared.settings);
        }
        Ok(())
    }

    /// How uses of the keys of a database are noted.
    pub(crate) fn access_of(&self, database: u32) -> &Access {
        let own = self.databases.get(&database).and_then(|database| database.access.as_ref());
        own.unwrap_or(&self.shared.access)
    }
}

impl Database {
    /// The settings that it has for itself, if they are not at their defaults. The first has none.
    pub(crate) fn own_settings(&self) -> Option<OwnSettings> {
        self.settings.filter(|own| *own != OwnSettings::default())
    }

    /// Puts settings into force. `shard` are those of the shard.
    pub(crate) fn set_own(&mut self, own: OwnSettings, shard: &EngineSettings) {
        self.settings = Some(own);
        self.follow(shard);
    }

    /// Puts into force what follows from the settings.
    pub(crate) fn follow(&mut self, shard: &EngineSettings) {
        let policy = self.settings.and_then(OwnSettings::eviction);
        // Whose keys do not go is looked at by what the shard notes.
        self.access = policy.is_some().then(|| {
            let mut access = Access::new(u64::from(self.id));
            access.follow(&self.settings.unwrap_or_default().among(shard));
            Arc::new(access)
        });
    }

    /// Which keyspace events its users hear of.
    pub(crate) fn events(&self, shard: &EngineSettings) -> i64 {
        if !self.home.is_served() {
            // Another shard tells of it.
            0
        } else if self.id == 0 {
            shard.notify_keyspace_events
        } else {
            self.settings.map_or(0, |own| own.notify_keyspace_events)
        }
    }
}
