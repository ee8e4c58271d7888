//! Defines the replicated settings. They are part of a shard's log and snapshots, because replies or stored data
//! depend on them.
//!
//! Names, bounds and errors are Redis'. `CONFIG SET` sends a change to every shard, and a new shard starts with the
//! defaults. A default must never change, because snapshots store only the values that differ from it.

pub mod events;
pub mod eviction;

use meridian_topology::{Feature, Format};

use self::eviction::Policy;
use crate::number::{parse_i64, parse_memory};

/// The largest `stream-idmp-duration`, in seconds.
pub const IDMP_DURATION_MAX: i64 = 86_400;
/// The largest `stream-idmp-maxsize`.
pub const IDMP_SIZE_MAX: i64 = 10_000;
/// The defaults of `command-max-work`, `script-max-instructions` and `script-max-memory`.
const USUAL_WORK: i64 = 50_000_000;
const USUAL_INSTRUCTIONS: i64 = 100_000_000;
const USUAL_SCRIPT_BYTES: i64 = 128 << 20;
/// Units of work that take about five seconds, after which Redis answers `BUSY`.
const SCRIPT_WORK: u64 = 500_000_000;

/// The values of all replicated settings, each as an `i64`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Units of work after which a shard defers the remaining commands of a database to a later log entry or read batch.
    pub batch_max_work: i64,
    /// Maximum bytes of the reply and the temporary memory of one command, script or transaction.
    pub command_max_memory: i64,
    /// Maximum units of work of one command or transaction. A unit is one Lua instruction, about 10 ns.
    pub command_max_work: i64,
    /// Maximum fields of a hash whose encoding is reported as `listpack`.
    pub hash_max_listpack_entries: i64,
    /// Maximum bytes of a field or value in a `listpack` hash.
    pub hash_max_listpack_value: i64,
    /// Maximum bytes of a sparse HyperLogLog.
    pub hll_sparse_max_bytes: i64,
    /// Minutes after which a key's LFU counter is decremented; 0 disables the decay.
    pub lfu_decay_time: i64,
    /// Higher values make the logarithmic LFU counter of a key grow more slowly.
    pub lfu_log_factor: i64,
    /// The number of nodes at each end of a list that Redis leaves uncompressed. It has no effect here.
    pub list_compress_depth: i64,
    /// Maximum elements of a list whose encoding is reported as `listpack`. A negative value selects a size class in
    /// bytes instead.
    pub list_max_listpack_size: i64,
    /// Maximum bytes of data on a node, in memory and on disk together. See [`Settings::data_limit`].
    pub maxdata: i64,
    /// Maximum bytes of data on a node, or with `maxdata` of the data that cannot leave memory; 0 means no limit.
    pub maxmemory: i64,
    /// The eviction policy, as an index into [`eviction::WORDS`].
    pub maxmemory_policy: i64,
    /// The number of keys sampled for each eviction.
    pub maxmemory_samples: i64,
    /// Which keyspace events are published: bits of [`events`].
    pub notify_keyspace_events: i64,
    /// Maximum bytes of a string built by APPEND and similar commands.
    pub proto_max_bulk_len: i64,
    /// The number of Lua instructions after which a script is aborted.
    pub script_max_instructions: i64,
    /// Maximum bytes of a script's Lua state.
    pub script_max_memory: i64,
    /// Maximum members of a set whose encoding is reported as `intset`.
    pub set_max_intset_entries: i64,
    /// Maximum members of a set whose encoding is reported as `listpack`.
    pub set_max_listpack_entries: i64,
    /// Maximum bytes of a member of a `listpack` set.
    pub set_max_listpack_value: i64,
    /// Seconds for which a stream remembers the ids of `XADD IDMP`.
    pub stream_idmp_duration: i64,
    /// Maximum ids of `XADD IDMP` that a stream remembers per producer.
    pub stream_idmp_maxsize: i64,
    /// Maximum bytes of a stream node.
    pub stream_node_max_bytes: i64,
    /// Maximum entries of a stream node.
    pub stream_node_max_entries: i64,
    /// Maximum members of a sorted set whose encoding is reported as `listpack`.
    pub zset_max_listpack_entries: i64,
    /// Maximum bytes of a member of a `listpack` sorted set.
    pub zset_max_listpack_value: i64,
}

impl Settings {
    /// The work limit of one command, transaction or script, in units of work. A `script-max-instructions` above its
    /// default raises the limit.
    #[inline]
    pub fn max_work(&self) -> u64 {
        let raised = Some(self.script_max_instructions).filter(|limit| *limit > USUAL_INSTRUCTIONS);
        self.command_max_work.max(raised.unwrap_or(0)).cast_unsigned()
    }

    /// The work limit of one script or transaction, in units of work. With [`Feature::AtomicStops`], it exceeds that of
    /// a command while `command-max-work` has its default.
    #[inline]
    pub fn max_script_work(&self, format: Format) -> u64 {
        let is_longer = format.has(Feature::AtomicStops) && self.command_max_work == USUAL_WORK;
        self.max_work().max(if is_longer { SCRIPT_WORK } else { 0 })
    }

    /// The limit of `script-max-instructions`. With [`Feature::AtomicStops`], its default sets none besides the work.
    #[inline]
    pub fn max_instructions(&self, format: Format) -> u64 {
        let is_unset = format.has(Feature::AtomicStops) && self.script_max_instructions == USUAL_INSTRUCTIONS;
        if is_unset { u64::MAX } else { self.script_max_instructions.cast_unsigned() }
    }

    /// The most bytes of a Lua state, beside a command's memory limit of `command_bytes`. With [`Feature::AtomicStops`],
    /// the default of `script-max-memory` grows to that limit, so that a script can hold any reply that it may get.
    #[inline]
    pub fn max_script_bytes(&self, format: Format, command_bytes: usize) -> usize {
        let is_unset = format.has(Feature::AtomicStops) && self.script_max_memory == USUAL_SCRIPT_BYTES;
        let bytes = usize::try_from(self.script_max_memory).unwrap_or_default();
        bytes.min(command_bytes.saturating_mul(2)).max(if is_unset { command_bytes } else { 0 })
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            batch_max_work: 5_000_000,
            command_max_memory: 512 << 20,
            command_max_work: USUAL_WORK,
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            hll_sparse_max_bytes: 3000,
            lfu_decay_time: 1,
            lfu_log_factor: 10,
            list_compress_depth: 0,
            list_max_listpack_size: -2,
            maxdata: 0,
            maxmemory: 0,
            maxmemory_policy: eviction::NONE,
            maxmemory_samples: 5,
            notify_keyspace_events: 0,
            proto_max_bulk_len: 512 << 20,
            script_max_instructions: USUAL_INSTRUCTIONS,
            script_max_memory: USUAL_SCRIPT_BYTES,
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
    /// The value of `maxdata` in bytes, if that is set together with `maxmemory`, without which it has no effect.
    #[inline]
    pub fn data_limit(&self) -> Option<u64> {
        (self.maxdata > 0 && self.maxmemory > 0).then_some(self.maxdata.cast_unsigned())
    }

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

/// The definition of one replicated setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Its name.
    pub name: &'static str,
    /// Its older Redis name, with `ziplist` instead of `listpack`.
    pub old_name: Option<&'static str>,
    /// A description for users.
    pub summary: &'static str,
    kind: SettingKind,
    field: fn(&mut Settings) -> &mut i64,
}

#[derive(Clone, Copy, Debug)]
enum SettingKind {
    Number {
        least: i64,
        most: i64,
    },
    /// An amount of memory.
    Memory,
    /// The class letters of keyspace notifications.
    Events,
    /// One of these words, stored as its index.
    Word(&'static [&'static str]),
}

const COUNT: SettingKind = SettingKind::Number { least: 0, most: i64::MAX };
const INT: SettingKind = SettingKind::Number { least: i32::MIN as i64, most: i32::MAX as i64 };
const POSITIVE_INT: SettingKind = SettingKind::Number { least: 0, most: i32::MAX as i64 };

/// All replicated settings, sorted by name.
pub const SETTINGS: &[Setting] = &[
    Setting {
        name: "batch-max-work",
        old_name: None,
        summary: "Work units after which a database's pipelines yield to the other databases on the shard.",
        kind: SettingKind::Number { least: 1, most: i64::MAX },
        field: |settings| &mut settings.batch_max_work,
    },
    Setting {
        name: "command-max-memory",
        old_name: None,
        summary: "Maximum bytes of reply and temporary memory for one command, script or transaction; at least 32 MB.",
        kind: SettingKind::Memory,
        field: |settings| &mut settings.command_max_memory,
    },
    Setting {
        name: "command-max-work",
        old_name: None,
        summary: "Maximum work units, of about 10 ns each, for one command, script or transaction. With the default, \
                  scripts and transactions get 500,000,000.",
        kind: SettingKind::Number { least: 1_000_000, most: i64::MAX },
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
        kind: SettingKind::Memory,
        field: |settings| &mut settings.hash_max_listpack_value,
    },
    Setting {
        name: "hll-sparse-max-bytes",
        old_name: None,
        summary: "Maximum size in bytes of a HyperLogLog in the sparse encoding.",
        kind: SettingKind::Memory,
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
        name: "maxdata",
        old_name: None,
        summary: "Maximum size in bytes of the data on each node, [in memory and on disk](limits.md#data-on-disk). It \
                  needs `maxmemory`. With 0, all data counts against that.",
        kind: SettingKind::Memory,
        field: |settings| &mut settings.maxdata,
    },
    Setting {
        name: "maxmemory",
        old_name: None,
        summary: "Maximum size in bytes of the data on each node, or with `maxdata` of the data that cannot leave \
                  memory; 0 is no limit.",
        kind: SettingKind::Memory,
        field: |settings| &mut settings.maxmemory,
    },
    Setting {
        name: "maxmemory-policy",
        old_name: None,
        summary: "The [eviction policy](limits.md#eviction) that applies when `maxmemory` is reached.",
        kind: SettingKind::Word(eviction::WORDS),
        field: |settings| &mut settings.maxmemory_policy,
    },
    Setting {
        name: "maxmemory-samples",
        old_name: None,
        summary: "The number of keys sampled to choose each key to evict.",
        kind: SettingKind::Number { least: 1, most: 64 },
        field: |settings| &mut settings.maxmemory_samples,
    },
    Setting {
        name: "notify-keyspace-events",
        old_name: None,
        summary: "The classes of keyspace notifications to publish, as Redis' flag letters.",
        kind: SettingKind::Events,
        field: |settings| &mut settings.notify_keyspace_events,
    },
    Setting {
        name: "proto-max-bulk-len",
        old_name: None,
        summary: "Bytes of the longest string that `APPEND` and its like may make.",
        kind: SettingKind::Memory,
        field: |settings| &mut settings.proto_max_bulk_len,
    },
    Setting {
        name: "script-max-instructions",
        old_name: None,
        summary: "Maximum number of Lua instructions that a script may execute. With the default, only its work is \
                  limited.",
        kind: COUNT,
        field: |settings| &mut settings.script_max_instructions,
    },
    Setting {
        name: "script-max-memory",
        old_name: None,
        summary: "Maximum size in bytes of a script's Lua state. With the default, it may also be as large as a reply.",
        kind: SettingKind::Memory,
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
        kind: SettingKind::Number { least: 1, most: IDMP_DURATION_MAX },
        field: |settings| &mut settings.stream_idmp_duration,
    },
    Setting {
        name: "stream-idmp-maxsize",
        old_name: None,
        summary: "Maximum number of idempotency ids that a stream retains per producer.",
        kind: SettingKind::Number { least: 1, most: IDMP_SIZE_MAX },
        field: |settings| &mut settings.stream_idmp_maxsize,
    },
    Setting {
        name: "stream-node-max-bytes",
        old_name: None,
        summary: "Maximum size in bytes of a stream node.",
        kind: SettingKind::Memory,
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
        kind: SettingKind::Memory,
        field: |settings| &mut settings.zset_max_listpack_value,
    },
];

/// Looks up a setting by its current or old name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.names().any(|known| known.as_bytes().eq_ignore_ascii_case(name)))
}

impl Setting {
    /// Its name, and the old one if it has one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        [Some(self.name), self.old_name].into_iter().flatten()
    }

    /// The setting's value in `settings`.
    pub fn get(&self, settings: &Settings) -> i64 {
        *(self.field)(&mut settings.clone())
    }

    /// The setting's value as `CONFIG GET` shows it.
    pub fn text(&self, settings: &Settings) -> String {
        let value = self.get(settings);
        match self.kind {
            SettingKind::Number { .. } | SettingKind::Memory => value.to_string(),
            SettingKind::Events => events::text(value),
            SettingKind::Word(words) => usize::try_from(value)
                .ok()
                .and_then(|at| words.get(at))
                .copied()
                .unwrap_or_default()
                .to_owned(),
        }
    }

    /// The first format whose replicas know this setting.
    pub fn format(&self) -> Format {
        match self.name {
            "batch-max-work" | "command-max-memory" | "command-max-work" => Feature::Budgets.format(),
            "stream-idmp-duration" | "stream-idmp-maxsize" => Feature::Redis88.format(),
            "maxdata" => Feature::Spilling.format(),
            _ => Format::FIRST,
        }
    }

    /// The first format whose replicas accept the value `text`.
    pub fn format_of(&self, text: &[u8]) -> Format {
        match self.kind {
            SettingKind::Events if events::NEWEST.iter().any(|letter| text.contains(letter)) => {
                Feature::Redis812.format()
            }
            SettingKind::Events if events::REPLACED.iter().any(|letter| text.contains(letter)) => {
                Feature::Redis88.format()
            }
            SettingKind::Events if text.contains(&events::ARRAYS) => Feature::Arrays.format(),
            _ => Format::FIRST,
        }
    }

    /// Sets a raw value, as returned by [`Setting::get`]. Returns false and changes nothing if the value is invalid.
    pub fn put(&self, settings: &mut Settings, value: i64) -> bool {
        let fits = match self.kind {
            SettingKind::Number { least, most } => (least..=most).contains(&value),
            SettingKind::Memory => value >= 0,
            SettingKind::Events => value & !events::KNOWN == 0,
            SettingKind::Word(words) => usize::try_from(value).is_ok_and(|at| at < words.len()),
        };
        if fits {
            *(self.field)(settings) = value;
        }
        fits
    }

    /// Parses `text` and sets the value.
    ///
    /// # Errors
    /// Returns Redis' message if the text is malformed or out of bounds.
    pub fn set(&self, settings: &mut Settings, text: &[u8]) -> Result<(), String> {
        let value = match self.kind {
            SettingKind::Number { least, most } => {
                let number = parse_i64(text).ok_or("argument couldn't be parsed into an integer")?;
                if !(least..=most).contains(&number) {
                    return Err(format!("argument must be between {least} and {most} inclusive"));
                }
                number
            }
            SettingKind::Events => events::parse(text).ok_or(events::UNKNOWN_CLASS)?,
            SettingKind::Word(words) => {
                let found = words.iter().position(|word| text.eq_ignore_ascii_case(word.as_bytes()));
                let found = found.and_then(|at| i64::try_from(at).ok());
                found.ok_or_else(|| {
                    format!("argument(s) must be one of the following: {}", words.join(", "))
                })?
            }
            SettingKind::Memory => {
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
