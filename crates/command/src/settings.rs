//! Settings that are part of a shard's state: they travel in its log and stand in its snapshots, because what commands
//! answer, or how values are kept, depends on them.
//!
//! Names, bounds and errors are Redis'. `CONFIG SET` sends a change to every shard; a new shard has the defaults.
//! A default never changes: snapshots keep only what differs from it.

pub mod events;
pub mod eviction;

use self::eviction::Policy;
use crate::{
    EngineCommand,
    number::{parse_i64, parse_memory},
};

/// The largest `stream-idmp-duration`, in seconds, and `stream-idmp-maxsize`.
pub const IDMP_DURATION_MAX: i64 = 86_400;
/// See [`IDMP_DURATION_MAX`].
pub const IDMP_SIZE_MAX: i64 = 10_000;
/// The default of `script-max-instructions`.
const USUAL_INSTRUCTIONS: i64 = 100_000_000;

/// The values. All of them fit 64 bits with a sign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Units of work after which a shard defers the remaining commands of a database to a later log entry or read batch.
    pub batch_max_work: i64,
    /// Bytes of the reply and of the temporary memory of one command, script or transaction.
    pub command_max_memory: i64,
    /// Units of work of one command or transaction; a unit is an instruction of Lua, about 10 ns.
    pub command_max_work: i64,
    /// Fields of a hash that is called a listpack.
    pub hash_max_listpack_entries: i64,
    /// Bytes of a field or value in such a hash.
    pub hash_max_listpack_value: i64,
    /// Bytes of a sparse HyperLogLog.
    pub hll_sparse_max_bytes: i64,
    /// Minutes after which the count of a key's uses is one lower; 0 is never.
    pub lfu_decay_time: i64,
    /// Higher values make the logarithmic LFU counter of a key grow more slowly.
    pub lfu_log_factor: i64,
    /// Nodes at either end of a list that Redis would not compress; no effect here.
    pub list_compress_depth: i64,
    /// Elements of a list that is called a listpack, or (negative) the class of its bytes.
    pub list_max_listpack_size: i64,
    /// Bytes that the data on a node may take; 0 is no limit.
    pub maxmemory: i64,
    /// The eviction policy, as an index into [`eviction::WORDS`].
    pub maxmemory_policy: i64,
    /// The number of keys sampled for each eviction.
    pub maxmemory_samples: i64,
    /// Which keyspace events are published: bits of [`events`].
    pub notify_keyspace_events: i64,
    /// Bytes of the longest string that APPEND and its like may make.
    pub proto_max_bulk_len: i64,
    /// Instructions of Lua after which a script is ended.
    pub script_max_instructions: i64,
    /// Bytes that a script's state may take.
    pub script_max_memory: i64,
    /// Members of a set that is called an intset.
    pub set_max_intset_entries: i64,
    /// Members of a set that is called a listpack.
    pub set_max_listpack_entries: i64,
    /// Bytes of a member of such a set.
    pub set_max_listpack_value: i64,
    /// Seconds for which a stream remembers the ids of `XADD IDMP`.
    pub stream_idmp_duration: i64,
    /// How many of them it remembers for each producer.
    pub stream_idmp_maxsize: i64,
    /// Bytes of a node of a stream.
    pub stream_node_max_bytes: i64,
    /// Entries of a node of a stream.
    pub stream_node_max_entries: i64,
    /// Members of a sorted set that is called a listpack.
    pub zset_max_listpack_entries: i64,
    /// Bytes of a member of such a sorted set.
    pub zset_max_listpack_value: i64,
}

impl Settings {
    /// Units of work of one command, transaction or script. A `script-max-instructions` above its default raises them: it was
    /// the only limit of scripts before format 5.
    pub fn max_work(&self) -> u64 {
        let raised = Some(self.script_max_instructions).filter(|limit| *limit > USUAL_INSTRUCTIONS);
        self.command_max_work.max(raised.unwrap_or(0)).cast_unsigned()
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            batch_max_work: 5_000_000,
            command_max_memory: 512 << 20,
            command_max_work: 50_000_000,
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            hll_sparse_max_bytes: 3000,
            lfu_decay_time: 1,
            lfu_log_factor: 10,
            list_compress_depth: 0,
            list_max_listpack_size: -2,
            maxmemory: 0,
            maxmemory_policy: eviction::NONE,
            maxmemory_samples: 5,
            notify_keyspace_events: 0,
            proto_max_bulk_len: 512 << 20,
            script_max_instructions: USUAL_INSTRUCTIONS,
            script_max_memory: 128 << 20,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            stream_idmp_duration: 100,
            stream_idmp_maxsize: 100,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
        }
    }
}

impl Settings {
    /// The eviction policy; `None` for `noeviction`.
    pub fn eviction(&self) -> Option<Policy> {
        Policy::of(self.maxmemory_policy)
    }

    /// The name of the eviction policy.
    pub fn eviction_name(&self) -> &'static str {
        let place = usize::try_from(self.maxmemory_policy).ok();
        place.and_then(|place| eviction::WORDS.get(place)).copied().unwrap_or_default()
    }
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Its name.
    pub name: &'static str,
    /// What it was called when listpacks were ziplists.
    pub old_name: Option<&'static str>,
    /// What it does, for people.
    pub summary: &'static str,
    kind: Kind,
    field: fn(&mut Settings) -> &mut i64,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Number {
        least: i64,
        most: i64,
    },
    /// An amount of memory.
    Memory,
    /// Letters of keyspace events.
    Events,
    /// One of these words; the value is its place.
    Word(&'static [&'static str]),
}

const COUNT: Kind = Kind::Number { least: 0, most: i64::MAX };
const INT: Kind = Kind::Number { least: i32::MIN as i64, most: i32::MAX as i64 };
const POSITIVE_INT: Kind = Kind::Number { least: 0, most: i32::MAX as i64 };

/// All of them, by name.
pub const SETTINGS: &[Setting] = &[
    Setting {
        name: "batch-max-work",
        old_name: None,
        summary: "Work units after which a database's pipelines yield to the other databases on the shard.",
        kind: Kind::Number { least: 1, most: i64::MAX },
        field: |settings| &mut settings.batch_max_work,
    },
    Setting {
        name: "command-max-memory",
        old_name: None,
        summary: "Maximum bytes of reply and temporary memory for one command, script or transaction; at least 32 MB.",
        kind: Kind::Memory,
        field: |settings| &mut settings.command_max_memory,
    },
    Setting {
        name: "command-max-work",
        old_name: None,
        summary: "Maximum work units, of about 10 ns each, for one command, script or transaction.",
        kind: Kind::Number { least: 1_000_000, most: i64::MAX },
        field: |settings| &mut settings.command_max_work,
    },
    Setting {
        name: "hash-max-listpack-entries",
        old_name: Some("hash-max-ziplist-entries"),
        summary: "Maximum number of fields for which `OBJECT ENCODING` reports a hash as `listpack`.",
        kind: COUNT,
        field: |settings| &mut settings.hash_max_listpack_entries,
    },
    Setting {
        name: "hash-max-listpack-value",
        old_name: Some("hash-max-ziplist-value"),
        summary: "Maximum size in bytes of a field or value in a `listpack` hash.",
        kind: Kind::Memory,
        field: |settings| &mut settings.hash_max_listpack_value,
    },
    Setting {
        name: "hll-sparse-max-bytes",
        old_name: None,
        summary: "Maximum size in bytes of a HyperLogLog in the sparse encoding.",
        kind: Kind::Memory,
        field: |settings| &mut settings.hll_sparse_max_bytes,
    },
    Setting {
        name: "lfu-decay-time",
        old_name: None,
        summary: "Idle minutes after which a key's LFU counter is decremented; 0 disables the decay.",
        kind: POSITIVE_INT,
        field: |settings| &mut settings.lfu_decay_time,
    },
    Setting {
        name: "lfu-log-factor",
        old_name: None,
        summary: "Higher values make the logarithmic LFU counter of a key grow more slowly.",
        kind: POSITIVE_INT,
        field: |settings| &mut settings.lfu_log_factor,
    },
    Setting {
        name: "list-compress-depth",
        old_name: None,
        summary: "No effect: lists are not compressed. In Redis, the number of uncompressed nodes at each end of a \
                  list.",
        kind: POSITIVE_INT,
        field: |settings| &mut settings.list_compress_depth,
    },
    Setting {
        name: "list-max-listpack-size",
        old_name: Some("list-max-ziplist-size"),
        summary: "Maximum number of elements for which `OBJECT ENCODING` reports a list as `listpack`. A negative \
                  value selects a size limit instead, as in Redis.",
        kind: INT,
        field: |settings| &mut settings.list_max_listpack_size,
    },
    Setting {
        name: "maxmemory",
        old_name: None,
        summary: "Maximum size in bytes of the data on each node; 0 is no limit.",
        kind: Kind::Memory,
        field: |settings| &mut settings.maxmemory,
    },
    Setting {
        name: "maxmemory-policy",
        old_name: None,
        summary: "The [eviction policy](../operate/memory.md#eviction) that applies when `maxmemory` is reached.",
        kind: Kind::Word(eviction::WORDS),
        field: |settings| &mut settings.maxmemory_policy,
    },
    Setting {
        name: "maxmemory-samples",
        old_name: None,
        summary: "The number of keys sampled to choose each key to evict.",
        kind: Kind::Number { least: 1, most: 64 },
        field: |settings| &mut settings.maxmemory_samples,
    },
    Setting {
        name: "notify-keyspace-events",
        old_name: None,
        summary: "The classes of keyspace notifications to publish, as Redis' flag letters.",
        kind: Kind::Events,
        field: |settings| &mut settings.notify_keyspace_events,
    },
    Setting {
        name: "proto-max-bulk-len",
        old_name: None,
        summary: "Bytes of the longest string that `APPEND` and its like may make.",
        kind: Kind::Memory,
        field: |settings| &mut settings.proto_max_bulk_len,
    },
    Setting {
        name: "script-max-instructions",
        old_name: None,
        summary: "Maximum number of Lua instructions that a script may execute.",
        kind: COUNT,
        field: |settings| &mut settings.script_max_instructions,
    },
    Setting {
        name: "script-max-memory",
        old_name: None,
        summary: "Maximum size in bytes of a script's Lua state.",
        kind: Kind::Memory,
        field: |settings| &mut settings.script_max_memory,
    },
    Setting {
        name: "set-max-intset-entries",
        old_name: None,
        summary: "Maximum number of members for which `OBJECT ENCODING` reports a set of integers as `intset`.",
        kind: COUNT,
        field: |settings| &mut settings.set_max_intset_entries,
    },
    Setting {
        name: "set-max-listpack-entries",
        old_name: None,
        summary: "Maximum number of members for which `OBJECT ENCODING` reports a set as `listpack`.",
        kind: COUNT,
        field: |settings| &mut settings.set_max_listpack_entries,
    },
    Setting {
        name: "set-max-listpack-value",
        old_name: None,
        summary: "Maximum size in bytes of a member of a `listpack` set.",
        kind: COUNT,
        field: |settings| &mut settings.set_max_listpack_value,
    },
    Setting {
        name: "stream-idmp-duration",
        old_name: None,
        summary: "Seconds for which a stream retains the idempotency ids of `XADD IDMP`. `XCFGSET` overrides it per \
                  stream.",
        kind: Kind::Number { least: 1, most: IDMP_DURATION_MAX },
        field: |settings| &mut settings.stream_idmp_duration,
    },
    Setting {
        name: "stream-idmp-maxsize",
        old_name: None,
        summary: "Maximum number of idempotency ids that a stream retains per producer.",
        kind: Kind::Number { least: 1, most: IDMP_SIZE_MAX },
        field: |settings| &mut settings.stream_idmp_maxsize,
    },
    Setting {
        name: "stream-node-max-bytes",
        old_name: None,
        summary: "Maximum size in bytes of a stream node.",
        kind: Kind::Memory,
        field: |settings| &mut settings.stream_node_max_bytes,
    },
    Setting {
        name: "stream-node-max-entries",
        old_name: None,
        summary: "Maximum number of entries in a stream node.",
        kind: COUNT,
        field: |settings| &mut settings.stream_node_max_entries,
    },
    Setting {
        name: "zset-max-listpack-entries",
        old_name: Some("zset-max-ziplist-entries"),
        summary: "Maximum number of members for which `OBJECT ENCODING` reports a sorted set as `listpack`.",
        kind: COUNT,
        field: |settings| &mut settings.zset_max_listpack_entries,
    },
    Setting {
        name: "zset-max-listpack-value",
        old_name: Some("zset-max-ziplist-value"),
        summary: "Maximum size in bytes of a member of a `listpack` sorted set.",
        kind: Kind::Memory,
        field: |settings| &mut settings.zset_max_listpack_value,
    },
];

/// The setting of that name, old or new, in any case.
pub fn find(name: &[u8]) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.names().any(|known| known.as_bytes().eq_ignore_ascii_case(name)))
}

impl Setting {
    /// Its name, and the old one if it has one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        [Some(self.name), self.old_name].into_iter().flatten()
    }

    /// The value it has.
    pub fn get(&self, settings: &Settings) -> i64 {
        *(self.field)(&mut settings.clone())
    }

    /// The value it has, as `CONFIG GET` shows it.
    pub fn text(&self, settings: &Settings) -> String {
        let value = self.get(settings);
        match self.kind {
            Kind::Number { .. } | Kind::Memory => value.to_string(),
            Kind::Events => events::text(value),
            Kind::Word(words) => usize::try_from(value)
                .ok()
                .and_then(|at| words.get(at))
                .copied()
                .unwrap_or_default()
                .to_owned(),
        }
    }

    /// The first format whose replicas know this setting.
    pub fn format(&self) -> u8 {
        let is_new = matches!(
            self.name,
            "batch-max-work"
                | "command-max-memory"
                | "command-max-work"
                | "stream-idmp-duration"
                | "stream-idmp-maxsize"
        );
        if is_new { 5 } else { 1 }
    }

    /// The first format whose replicas can have this value.
    pub fn format_of(&self, text: &[u8]) -> u8 {
        match self.kind {
            Kind::Events if events::REPLACED.iter().any(|letter| text.contains(letter)) => 5,
            Kind::Events if text.contains(&events::ARRAYS) => EngineCommand::Arset.spec().format,
            _ => 1,
        }
    }

    /// Gives it the value that [`Setting::get`] has answered; false if there is no such value.
    pub fn put(&self, settings: &mut Settings, value: i64) -> bool {
        let fits = match self.kind {
            Kind::Number { least, most } => (least..=most).contains(&value),
            Kind::Memory => value >= 0,
            Kind::Events => value & !events::KNOWN == 0,
            Kind::Word(words) => usize::try_from(value).is_ok_and(|at| at < words.len()),
        };
        if fits {
            *(self.field)(settings) = value;
        }
        fits
    }

    /// Gives it the value of a text, or says in Redis' words what is wrong with that.
    ///
    /// # Errors
    /// A text that is no number, or out of bounds.
    pub fn set(&self, settings: &mut Settings, text: &[u8]) -> Result<(), String> {
        let value = match self.kind {
            Kind::Number { least, most } => {
                let number = parse_i64(text).ok_or("argument couldn't be parsed into an integer")?;
                if !(least..=most).contains(&number) {
                    return Err(format!("argument must be between {least} and {most} inclusive"));
                }
                number
            }
            Kind::Events => events::parse(text).ok_or(events::UNKNOWN_CLASS)?,
            Kind::Word(words) => {
                let found = words.iter().position(|word| text.eq_ignore_ascii_case(word.as_bytes()));
                let found = found.and_then(|at| i64::try_from(at).ok());
                found.ok_or_else(|| {
                    format!("argument(s) must be one of the following: {}", words.join(", "))
                })?
            }
            Kind::Memory => {
                let bytes = std::str::from_utf8(text).ok().and_then(parse_memory);
                let bytes = bytes.and_then(|bytes| i64::try_from(bytes).ok());
                bytes.ok_or("argument must be a memory value")?
            }
        };
        *(self.field)(settings) = value;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_takes_back_its_own_value() {
        for setting in SETTINGS {
            let mut settings = Settings::default();
            let own = setting.text(&settings);
            setting.set(&mut settings, own.as_bytes()).expect("its own value");
            assert_eq!(settings, Settings::default(), "{}", setting.name);
            let other = if setting.name.contains("-max-work") { 70_000_000 } else { 7 };
            assert!(setting.put(&mut settings, other));
            assert_eq!(setting.get(&settings), other);
            assert!(setting.set(&mut settings, b"?").is_err());
        }
        assert!(SETTINGS.is_sorted_by_key(|setting| setting.name));
    }

    #[test]
    fn old_names_are_known() {
        let found = find(b"HASH-max-ziplist-entries").expect("known");
        assert_eq!(found.name, "hash-max-listpack-entries");
        assert!(find(b"hash-max").is_none());
    }
}
