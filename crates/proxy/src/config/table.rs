//! The table of settings: how each is read and written as text.

use meridian_command::number::{parse_i64, parse_memory};

use super::{
    ListenInfo, OutputLimit, OutputLimits, ProcessSettings, no_effect::NO_EFFECT, stored::StoredSetting,
};
use crate::session::DB_COUNT;

/// One setting.
pub(super) struct ProxySetting {
    pub(super) name: &'static str,
    /// The description for the settings reference; empty if the setting's group in [`NO_EFFECT`] explains why it has
    /// no effect.
    pub(super) summary: &'static str,
    kind: ProxySettingKind,
}

enum ProxySettingKind {
    /// A number within bounds.
    Number { least: i64, most: i64, field: fn(&mut ProcessSettings) -> &mut u64 },
    /// A number that may be -1, which stands for none.
    Signed { field: fn(&mut ProcessSettings) -> &mut i64 },
    /// `yes` or `no`.
    Bool { field: fn(&mut ProcessSettings) -> &mut bool },
    /// `yes` or `no`, or unset until it is configured.
    Choice { field: fn(&mut ProcessSettings) -> &mut Option<bool> },
    /// One of two words.
    Either { off: &'static str, on: &'static str, field: fn(&mut ProcessSettings) -> &mut bool },
    /// Numbers from 0 to 100.
    Percentiles { field: fn(&mut ProcessSettings) -> &mut String },
    /// An amount of memory of at least `least` bytes.
    Memory { least: i64, field: fn(&mut ProcessSettings) -> &mut u64 },
    /// Any UTF-8 text.
    Text { field: fn(&mut ProcessSettings) -> &mut String },
    /// The limits of output buffers.
    OutputLimits,
    /// Stored, without effect.
    Stored(StoredSetting),
    /// A value that never changes here. Unless it is `immutable` in Redis, it can be set to that same value, as tools
    /// do that restore all settings.
    Fixed { value: &'static str, immutable: bool },
    /// A property of the system's design, immutable in Redis too.
    Constant(fn() -> String),
    /// Immutable too, but determined from this process's environment.
    Found(fn(&ProcessSettings) -> String),
    /// Fixed at startup. It can be set to its current value, as tools do that restore all settings.
    AtStart(fn(listens: ListenInfo) -> String),
}

/// The error for changing the value of a [`ProxySettingKind::Fixed`].
const ONLY_THIS: &str = "only its current value is supported";
/// The error for changing the value of a [`ProxySettingKind::AtStart`].
pub(super) const SET_AT_START: &str = "it is set when the process starts";

pub(super) const INT_MAX: i64 = i32::MAX as i64;
const MIB: i64 = 1 << 20;

/// The settings that have an effect or describe the process, sorted by name.
pub(super) const SETTINGS: &[ProxySetting] = &[
    ProxySetting {
        name: "acl-pubsub-default",
        summary: "Whether a new user may use all channels or none.",
        kind: ProxySettingKind::Either {
            off: "resetchannels",
            on: "allchannels",
            field: |settings| &mut settings.new_users_have_channels,
        },
    },
    ProxySetting {
        name: "aclfile",
        summary: "Always empty: users are stored in the cluster map.",
        kind: ProxySettingKind::Constant(String::new),
    },
    ProxySetting {
        name: "acllog-max-len",
        summary: "Maximum number of entries in `ACL LOG`.",
        kind: ProxySettingKind::Number {
            least: 0,
            most: i64::MAX,
            field: |settings| &mut settings.acl_log_length,
        },
    },
    ProxySetting {
        name: "bind",
        summary: "The address that clients connect to.",
        kind: ProxySettingKind::AtStart(|listens| listens.ip.to_string()),
    },
    ProxySetting {
        name: "client-output-buffer-limit",
        summary: "Limits on unsent replies and messages, per kind of client. A client that exceeds them is closed.",
        kind: ProxySettingKind::OutputLimits,
    },
    ProxySetting {
        name: "client-query-buffer-limit",
        summary: "Maximum size of a request, in bytes.",
        kind: ProxySettingKind::Memory { least: MIB, field: |settings| &mut settings.query_buffer_limit },
    },
    ProxySetting {
        name: "cluster-enabled",
        summary: "`yes` on connections to a Redis Cluster listener.",
        kind: ProxySettingKind::Constant(|| "no".to_owned()),
    },
    ProxySetting {
        name: "daemonize",
        summary: "Always no: the process runs in the foreground, under a supervisor.",
        kind: ProxySettingKind::Constant(|| "no".to_owned()),
    },
    ProxySetting {
        name: "databases",
        summary: "The number of numbered databases, for `SELECT`.",
        kind: ProxySettingKind::Constant(|| DB_COUNT.to_string()),
    },
    ProxySetting {
        name: "dir",
        summary: "Where `SAVE` and `BGSAVE` write their file: the data directory of `meridian start`, the working directory of \
                  `meridian dev`.",
        kind: ProxySettingKind::Found(directory),
    },
    ProxySetting {
        name: "idempotency-window",
        summary: "Seconds during which a retried write with an idempotency key returns its original reply.",
        kind: ProxySettingKind::Number {
            least: 1,
            most: 7 * 24 * 3600,
            field: |settings| &mut settings.idempotency_seconds,
        },
    },
    ProxySetting {
        name: "io-threads",
        summary: "The number of threads that serve clients.",
        kind: ProxySettingKind::Found(|_| threads().to_string()),
    },
    ProxySetting {
        name: "io-threads-do-reads",
        summary: "Whether these threads also read and parse requests.",
        kind: ProxySettingKind::Constant(|| "yes".to_owned()),
    },
    ProxySetting {
        name: "latency-monitor-threshold",
        summary: "Threshold in milliseconds at which `LATENCY` records a command; 0 disables it.",
        kind: ProxySettingKind::Number {
            least: 0,
            most: i64::MAX,
            field: |settings| &mut settings.latency_threshold_ms,
        },
    },
    ProxySetting {
        name: "latency-tracking",
        summary: "Whether per-command latency statistics are collected.",
        kind: ProxySettingKind::Bool { field: |settings| &mut settings.latency_tracking },
    },
    ProxySetting {
        name: "latency-tracking-info-percentiles",
        summary: "The percentiles that `INFO latencystats` shows.",
        kind: ProxySettingKind::Percentiles { field: |settings| &mut settings.latency_percentiles },
    },
    ProxySetting {
        name: "logfile",
        summary: "Always empty: the log goes to standard error.",
        kind: ProxySettingKind::Constant(String::new),
    },
    ProxySetting {
        name: "maxclients",
        summary: "Maximum number of connected clients.",
        kind: ProxySettingKind::Number {
            least: 1,
            most: u32::MAX as i64,
            field: |settings| &mut settings.max_clients,
        },
    },
    ProxySetting {
        name: "port",
        summary: "The plaintext client port; 0 if there is none.",
        kind: ProxySettingKind::AtStart(|listens| listens.port.to_string()),
    },
    ProxySetting {
        name: "protected-mode",
        summary: "Whether clients of other machines are refused while the user `default` needs no password. `no` in a cluster \
                  created by a version without this setting.",
        kind: ProxySettingKind::Choice { field: |settings| &mut settings.protected_mode },
    },
    ProxySetting {
        name: "proto-max-bulk-len",
        summary: "Maximum size of one argument, in bytes. `CONFIG SET` also stores it on all shards, as the limit on \
                  strings that commands such as `APPEND` build.",
        kind: ProxySettingKind::Memory { least: MIB, field: |settings| &mut settings.max_bulk },
    },
    ProxySetting {
        name: "replicaof",
        summary: "Always empty: replication is per shard, not per process.",
        kind: ProxySettingKind::Constant(String::new),
    },
    ProxySetting {
        name: "requirepass",
        summary: "The password of the user `default`.",
        kind: ProxySettingKind::Text { field: |settings| &mut settings.password },
    },
    ProxySetting {
        name: "shutdown-timeout",
        summary: "Grace period in seconds for clients to finish at shutdown.",
        kind: ProxySettingKind::Number {
            least: 0,
            most: INT_MAX,
            field: |settings| &mut settings.shutdown_timeout_seconds,
        },
    },
    ProxySetting {
        name: "slaveof",
        summary: "An alias of `replicaof`.",
        kind: ProxySettingKind::Constant(String::new),
    },
    ProxySetting {
        name: "slowlog-log-slower-than",
        summary: "Threshold in microseconds at which `SLOWLOG` records a call; -1 disables it.",
        kind: ProxySettingKind::Signed { field: |settings| &mut settings.slow_log_slower_than },
    },
    ProxySetting {
        name: "slowlog-max-len",
        summary: "Maximum number of entries in `SLOWLOG`.",
        kind: ProxySettingKind::Number {
            least: 0,
            most: i64::MAX,
            field: |settings| &mut settings.slow_log_length,
        },
    },
    ProxySetting {
        name: "tcp-backlog",
        summary: "Maximum number of connections waiting to be accepted.",
        kind: ProxySettingKind::Constant(|| "128".to_owned()),
    },
    ProxySetting {
        name: "tcp-keepalive",
        summary: "Idle seconds before TCP keepalive probes are sent; 0 disables them.",
        kind: ProxySettingKind::Number {
            least: 0,
            most: INT_MAX,
            field: |settings| &mut settings.tcp_keepalive_seconds,
        },
    },
    ProxySetting {
        name: "timeout",
        summary: "Idle seconds after which a client is disconnected; 0 disables the timeout.",
        kind: ProxySettingKind::Number {
            least: 0,
            most: INT_MAX,
            field: |settings| &mut settings.timeout_seconds,
        },
    },
    ProxySetting {
        name: "tls-auth-clients",
        summary: "Whether TLS clients must present a certificate.",
        kind: ProxySettingKind::AtStart(|listens| {
            if listens.asks_for_certificates { "yes" } else { "no" }.to_owned()
        }),
    },
    ProxySetting {
        name: "tls-port",
        summary: "The TLS client port; 0 if there is none.",
        kind: ProxySettingKind::AtStart(|listens| listens.tls_port.to_string()),
    },
    ProxySetting {
        name: "tracking-table-max-keys",
        summary: "Maximum number of keys that the process tracks for client-side caching; 0 is no limit.",
        kind: ProxySettingKind::Number {
            least: 0,
            most: i64::MAX,
            field: |settings| &mut settings.tracking_table_max_keys,
        },
    },
];

fn directory(settings: &ProcessSettings) -> String {
    let directory = &settings.directory;
    // The process may lack permission to resolve its working directory.
    std::path::absolute(directory).as_ref().unwrap_or(directory).display().to_string()
}

/// How many threads run the connections.
fn threads() -> usize {
    tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers())
}

/// All settings.
pub(super) fn all() -> impl Iterator<Item = &'static ProxySetting> {
    SETTINGS.iter().chain(NO_EFFECT.iter().flat_map(|group| group.settings))
}

/// Looks up a setting by name, ignoring case.
pub(super) fn find(name: &[u8]) -> Option<&'static ProxySetting> {
    all().find(|setting| setting.name.as_bytes().eq_ignore_ascii_case(name))
}

impl ProxySetting {
    pub(super) const fn stored(name: &'static str, row: StoredSetting) -> ProxySetting {
        ProxySetting { name, summary: "", kind: ProxySettingKind::Stored(row) }
    }

    pub(super) const fn fixed(name: &'static str, value: &'static str, immutable: bool) -> ProxySetting {
        ProxySetting { name, summary: "", kind: ProxySettingKind::Fixed { value, immutable } }
    }

    /// The canonical name, which all aliases of a setting share.
    pub(super) fn key(&self) -> &'static str {
        if let ProxySettingKind::Stored(row) = &self.kind { row.key() } else { self.name }
    }

    pub(super) fn is_constant(&self) -> bool {
        matches!(
            self.kind,
            ProxySettingKind::Constant(_)
                | ProxySettingKind::Found(_)
                | ProxySettingKind::Fixed { immutable: true, .. }
        )
    }

    /// Whether the value is the same in every process.
    pub(super) fn is_fixed(&self) -> bool {
        matches!(self.kind, ProxySettingKind::Fixed { .. })
    }

    /// Whether the value depends on the machine and on how the process is run.
    pub(super) fn is_found(&self) -> bool {
        matches!(self.kind, ProxySettingKind::Found(_))
    }

    /// For a setting that can only be set to its current value, returns that value.
    pub(super) fn at_start(&self, listens: ListenInfo) -> Option<String> {
        match self.kind {
            ProxySettingKind::AtStart(value) => Some(value(listens)),
            ProxySettingKind::Fixed { value, immutable: false } => Some(value.to_owned()),
            _ => None,
        }
    }

    pub(super) fn value(&self, settings: &ProcessSettings, listens: ListenInfo) -> String {
        let mut settings = settings.clone();
        match self.kind {
            ProxySettingKind::Number { field, .. } | ProxySettingKind::Memory { field, .. } => {
                field(&mut settings).to_string()
            }
            ProxySettingKind::Signed { field } => field(&mut settings).to_string(),
            ProxySettingKind::Either { off, on, field } => {
                if *field(&mut settings) { on } else { off }.to_owned()
            }
            ProxySettingKind::Bool { field } => yes_or_no(*field(&mut settings)).to_owned(),
            ProxySettingKind::Choice { field } => field(&mut settings).map_or("", yes_or_no).to_owned(),
            ProxySettingKind::Text { field } | ProxySettingKind::Percentiles { field } => {
                field(&mut settings).clone()
            }
            ProxySettingKind::Stored(row) => row.value(&settings.stored),
            ProxySettingKind::OutputLimits => format_limits(&settings.output_limits),
            ProxySettingKind::Fixed { value, .. } => value.to_owned(),
            ProxySettingKind::Constant(value) => value(),
            ProxySettingKind::Found(value) => value(&settings),
            ProxySettingKind::AtStart(value) => value(listens),
        }
    }

    /// Parses and sets the value, or returns the reason why it is invalid.
    pub(super) fn set(&self, settings: &mut ProcessSettings, value: &[u8]) -> Result<(), String> {
        match self.kind {
            ProxySettingKind::Number { least, most, field } => {
                let number = parse_i64(value).ok_or("argument couldn't be parsed into an integer")?;
                *field(settings) = within(number, least, most)?;
            }
            ProxySettingKind::Signed { field } => {
                let number = parse_i64(value).ok_or("argument couldn't be parsed into an integer")?;
                if number < -1 {
                    return Err(format!("argument must be between -1 and {} inclusive", i64::MAX));
                }
                *field(settings) = number;
            }
            ProxySettingKind::Bool { field } => *field(settings) = says_yes(value)?,
            ProxySettingKind::Choice { field } => *field(settings) = Some(says_yes(value)?),
            ProxySettingKind::Either { off, on, field } => {
                *field(settings) = match std::str::from_utf8(value).unwrap_or_default() {
                    word if word.eq_ignore_ascii_case(on) => true,
                    word if word.eq_ignore_ascii_case(off) => false,
                    _ => return Err(format!("argument(s) must be one of the following: {on}, {off}")),
                };
            }
            ProxySettingKind::Percentiles { field } => *field(settings) = percentiles(value)?,
            ProxySettingKind::Memory { least, field } => {
                let bytes = text(value).and_then(parse_memory).ok_or("argument must be a memory value")?;
                // Redis uses signed 64-bit numbers, so larger values count as negative.
                *field(settings) = within(i64::try_from(bytes).unwrap_or(-1), least, i64::MAX)?;
            }
            ProxySettingKind::Text { field } => {
                *field(settings) = text(value).ok_or("argument must be UTF-8")?.to_owned();
            }
            ProxySettingKind::Stored(row) => row.set(&mut settings.stored, value)?,
            ProxySettingKind::OutputLimits => {
                settings.output_limits = parse_limits(value, settings.output_limits)?
            }
            ProxySettingKind::Constant(_) | ProxySettingKind::Found(_) => {
                return Err("can't set immutable config".to_owned());
            }
            ProxySettingKind::Fixed { .. } => return Err(ONLY_THIS.to_owned()),
            ProxySettingKind::AtStart(_) => return Err(SET_AT_START.to_owned()),
        }
        Ok(())
    }
}

pub(crate) const fn yes_or_no(on: bool) -> &'static str {
    if on { "yes" } else { "no" }
}

fn says_yes(value: &[u8]) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_slice() {
        b"yes" => Ok(true),
        b"no" => Ok(false),
        _ => Err("argument must be 'yes' or 'no'".to_owned()),
    }
}

pub(super) fn within(number: i64, least: i64, most: i64) -> Result<u64, String> {
    let fits = (least..=most).contains(&number);
    let number = if fits { u64::try_from(number).ok() } else { None };
    number.ok_or_else(|| format!("argument must be between {least} and {most} inclusive"))
}

/// Validates and normalises a list of percentiles.
fn percentiles(value: &[u8]) -> Result<String, String> {
    let shares = text(value).unwrap_or("?").split_ascii_whitespace().map(|share| {
        let number: f64 =
            share.parse().map_err(|_| "Invalid latency-tracking-info-percentiles parameters")?;
        if !(0.0..=100.0).contains(&number) {
            return Err("latency-tracking-info-percentiles parameters must be between 0.0 and 100.0");
        }
        Ok(number.to_string())
    });
    let shares: Vec<String> = shares.collect::<Result<_, &str>>()?;
    Ok(shares.join(" "))
}

pub(super) fn text(value: &[u8]) -> Option<&str> {
    std::str::from_utf8(value).ok()
}

fn format_limits(limits: &OutputLimits) -> String {
    let classes = [("normal", limits.normal), ("slave", limits.replica), ("pubsub", limits.pubsub)];
    let texts = classes.map(|(name, limit)| {
        let OutputLimit { hard, soft, soft_seconds } = limit;
        format!("{name} {hard} {soft} {soft_seconds}")
    });
    texts.join(" ")
}

fn parse_limits(value: &[u8], mut limits: OutputLimits) -> Result<OutputLimits, String> {
    let value = text(value).unwrap_or_default();
    let words: Vec<&str> = value.split(' ').collect();
    let (classes, []) = words.as_chunks::<4>() else {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    };
    for [class, hard, soft, seconds] in classes {
        let class = match class.to_ascii_lowercase().as_str() {
            "normal" => &mut limits.normal,
            "slave" | "replica" => &mut limits.replica,
            "pubsub" => &mut limits.pubsub,
            _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
        };
        let size = |text: &str| parse_memory(text).and_then(|bytes| usize::try_from(bytes).ok());
        let (Some(hard), Some(soft), Ok(soft_seconds)) = (size(hard), size(soft), seconds.parse()) else {
            let reason = "Error in hard, soft or soft_seconds setting in buffer limit configuration.";
            return Err(reason.to_owned());
        };
        *class = OutputLimit { hard, soft, soft_seconds };
    }
    Ok(limits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sorted_and_lower_case() {
        assert!(SETTINGS.is_sorted_by_key(|setting| setting.name));
        assert!(all().all(|setting| setting.name == setting.name.to_ascii_lowercase()));
        let mut names: Vec<&str> = all().map(|setting| setting.name).collect();
        names.sort_unstable();
        assert!(names.is_sorted_by(|one, next| one < next), "a name twice");
    }

    #[test]
    fn limits_of_one_class_leave_the_others() {
        let before = ProcessSettings::default().output_limits;
        let after = parse_limits(b"pubsub 1mb 10 5 normal 1k 0 0", before).expect("well formed");
        assert_eq!(after.pubsub, OutputLimit { hard: 1 << 20, soft: 10, soft_seconds: 5 });
        assert_eq!(after.normal, OutputLimit { hard: 1000, soft: 0, soft_seconds: 0 });
        assert_eq!(after.replica, before.replica);
        assert!(parse_limits(b"normal 1 2", before).is_err());
        assert!(parse_limits(b"master 1 2 3", before).is_err());
    }
}
