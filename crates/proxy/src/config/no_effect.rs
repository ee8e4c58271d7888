//! The Redis settings that have no effect here, grouped by reason.
//!
//! They exist because clients, tools and tests read and set them. If the value does not matter, a setting accepts any
//! valid value and shows it back. The others have the one value that is true here: [`fixed`] ones refuse any other
//! value, and [`constant`] ones cannot be set at all, as in Redis. A value matters if someone would rely on it: a safeguard, or
//! an address for clients.

use super::{
    stored::{StoredSetting, ValueShape},
    table::{INT_MAX, ProxySetting},
};

/// Settings that have no effect for the same reason.
pub(super) struct NoEffectGroup {
    pub(super) why: &'static str,
    pub(super) settings: &'static [ProxySetting],
}

const fn stored(name: &'static str, default: &'static str, shape: ValueShape) -> ProxySetting {
    ProxySetting::stored(name, StoredSetting::new(name, default, shape))
}

/// An older name of `key`.
const fn alias(
    name: &'static str,
    key: &'static str,
    default: &'static str,
    shape: ValueShape,
) -> ProxySetting {
    ProxySetting::stored(name, StoredSetting::new(key, default, shape))
}

const fn fixed(name: &'static str, value: &'static str) -> ProxySetting {
    ProxySetting::fixed(name, value, false)
}

const fn constant(name: &'static str, value: &'static str) -> ProxySetting {
    ProxySetting::fixed(name, value, true)
}

const COUNT: ValueShape = ValueShape::Number { least: 0, most: INT_MAX };
const LONG_COUNT: ValueShape = ValueShape::Number { least: 0, most: i64::MAX };
const POSITIVE: ValueShape = ValueShape::Number { least: 1, most: INT_MAX };
const THOUSANDTHS: ValueShape = ValueShape::Number { least: 0, most: 1000 };
const PORT: ValueShape = ValueShape::Number { least: 0, most: 65_535 };
const MEMORY: ValueShape = ValueShape::Memory { least: 0 };

/// All settings without effect.
pub(super) const NO_EFFECT: &[NoEffectGroup] = &[
    NoEffectGroup {
        why: "Every write goes to the Raft log, and the database's durability decides when that is synced. There is \
              no separate append-only file.",
        settings: &[
            stored("appendfsync", "always", ValueShape::Word(&["everysec", "always", "no"])),
            stored("appendonly", "yes", ValueShape::Bool),
            constant("appenddirname", ""),
            constant("appendfilename", ""),
            stored("aof-disable-auto-gc", "no", ValueShape::Bool),
            stored("aof-load-truncated", "yes", ValueShape::Bool),
            stored("aof-rewrite-incremental-fsync", "yes", ValueShape::Bool),
            stored("aof-timestamp-enabled", "no", ValueShape::Bool),
            stored("aof-use-rdb-preamble", "yes", ValueShape::Bool),
            stored("auto-aof-rewrite-min-size", "67108864", MEMORY),
            stored("auto-aof-rewrite-percentage", "100", COUNT),
            stored("no-appendfsync-on-rewrite", "no", ValueShape::Bool),
        ],
    },
    NoEffectGroup {
        why: "Persistence uses Raft snapshots instead of `dump.rdb`. They are triggered by the size of the log, \
              from 128 MiB on, and always have a checksum.",
        settings: &[
            stored("save", "", ValueShape::SavePoints),
            constant("dbfilename", "dump.rdb"),
            constant("rdbchecksum", "yes"),
            stored("rdb-del-sync-files", "no", ValueShape::Bool),
            stored("rdb-save-incremental-fsync", "yes", ValueShape::Bool),
            stored("rdbcompression", "yes", ValueShape::Bool),
            stored("sanitize-dump-payload", "yes", ValueShape::Word(&["no", "yes", "clients"])),
            stored("stop-writes-on-bgsave-error", "yes", ValueShape::Bool),
            stored("shutdown-on-sigint", "default", ValueShape::ShutdownWords),
            stored("shutdown-on-sigterm", "default", ValueShape::ShutdownWords),
        ],
    },
    NoEffectGroup {
        why: "Evictions go through the Raft log, and client memory is limited per connection.",
        settings: &[
            fixed("maxmemory-clients", "0"),
            stored("maxmemory-eviction-tenacity", "10", ValueShape::Number { least: 0, most: 100 }),
        ],
    },
    NoEffectGroup {
        why: "Lazy freeing, timers and memory compaction are automatic.",
        settings: &[
            stored("activedefrag", "no", ValueShape::Bool),
            stored("active-defrag-cycle-max", "25", ValueShape::Number { least: 1, most: 99 }),
            stored("active-defrag-cycle-min", "1", ValueShape::Number { least: 1, most: 99 }),
            stored("active-defrag-ignore-bytes", "104857600", ValueShape::Memory { least: 1 }),
            stored("active-defrag-max-scan-fields", "1000", ValueShape::Number { least: 1, most: i64::MAX }),
            stored("active-defrag-threshold-lower", "10", THOUSANDTHS),
            stored("active-defrag-threshold-upper", "100", THOUSANDTHS),
            stored("active-expire-effort", "1", ValueShape::Number { least: 1, most: 10 }),
            stored("activerehashing", "yes", ValueShape::Bool),
            stored("dynamic-hz", "yes", ValueShape::Bool),
            stored("hz", "10", ValueShape::Clamped { least: 1, most: 500 }),
            stored("jemalloc-bg-thread", "yes", ValueShape::Bool),
            stored("lazyfree-lazy-eviction", "no", ValueShape::Bool),
            stored("lazyfree-lazy-expire", "no", ValueShape::Bool),
            stored("lazyfree-lazy-server-del", "no", ValueShape::Bool),
            stored("lazyfree-lazy-user-del", "no", ValueShape::Bool),
            stored("lazyfree-lazy-user-flush", "no", ValueShape::Bool),
            stored("replica-lazy-flush", "no", ValueShape::Bool),
            alias("slave-lazy-flush", "replica-lazy-flush", "no", ValueShape::Bool),
        ],
    },
    NoEffectGroup {
        why: "Replica placement, replication and leader election are automatic.",
        settings: &[
            stored("masterauth", "", ValueShape::Text),
            stored("masteruser", "", ValueShape::Text),
            stored("min-replicas-max-lag", "10", COUNT),
            fixed("min-replicas-to-write", "0"),
            alias("min-slaves-max-lag", "min-replicas-max-lag", "10", COUNT),
            fixed("min-slaves-to-write", "0"),
            stored(
                "propagation-error-behavior",
                "ignore",
                ValueShape::Word(&["ignore", "panic", "panic-on-replicas"]),
            ),
            stored("repl-backlog-size", "1048576", ValueShape::Memory { least: 1 }),
            stored("repl-backlog-ttl", "3600", LONG_COUNT),
            stored("repl-disable-tcp-nodelay", "no", ValueShape::Bool),
            stored(
                "repl-diskless-load",
                "disabled",
                ValueShape::Word(&["disabled", "on-empty-db", "swapdb"]),
            ),
            stored("repl-diskless-sync", "yes", ValueShape::Bool),
            stored("repl-diskless-sync-delay", "5", COUNT),
            stored("repl-diskless-sync-max-replicas", "0", COUNT),
            stored("repl-ping-replica-period", "10", POSITIVE),
            alias("repl-ping-slave-period", "repl-ping-replica-period", "10", POSITIVE),
            stored("repl-timeout", "60", POSITIVE),
            stored("replica-announce-ip", "", ValueShape::Text),
            alias("slave-announce-ip", "replica-announce-ip", "", ValueShape::Text),
            stored("replica-announce-port", "0", PORT),
            alias("slave-announce-port", "replica-announce-port", "0", PORT),
            stored("replica-announced", "yes", ValueShape::Bool),
            stored("replica-full-sync-buffer-limit", "0", MEMORY),
            stored("replica-ignore-disk-write-errors", "no", ValueShape::Bool),
            stored("replica-ignore-maxmemory", "yes", ValueShape::Bool),
            alias("slave-ignore-maxmemory", "replica-ignore-maxmemory", "yes", ValueShape::Bool),
            stored("replica-priority", "100", COUNT),
            alias("slave-priority", "replica-priority", "100", COUNT),
            stored("replica-read-only", "yes", ValueShape::Bool),
            alias("slave-read-only", "replica-read-only", "yes", ValueShape::Bool),
            stored("replica-serve-stale-data", "yes", ValueShape::Bool),
            alias("slave-serve-stale-data", "replica-serve-stale-data", "yes", ValueShape::Bool),
        ],
    },
    NoEffectGroup {
        why: "Slots, leaders and addresses are in the cluster map, and every process accepts commands for all slots.",
        settings: &[
            stored("cluster-allow-pubsubshard-when-down", "yes", ValueShape::Bool),
            stored("cluster-allow-reads-when-down", "no", ValueShape::Bool),
            stored("cluster-allow-replica-migration", "yes", ValueShape::Bool),
            stored("cluster-announce-bus-port", "0", PORT),
            fixed("cluster-announce-hostname", ""),
            stored("cluster-announce-human-nodename", "", ValueShape::Text),
            fixed("cluster-announce-ip", ""),
            fixed("cluster-announce-port", "0"),
            fixed("cluster-announce-tls-port", "0"),
            stored("cluster-compatibility-sample-ratio", "0", ValueShape::Number { least: 0, most: 100 }),
            constant("cluster-config-file", ""),
            stored("cluster-link-sendbuf-limit", "0", MEMORY),
            stored("cluster-migration-barrier", "1", COUNT),
            stored("cluster-node-timeout", "15000", LONG_COUNT),
            constant("cluster-port", "0"),
            stored(
                "cluster-preferred-endpoint-type",
                "ip",
                ValueShape::Word(&["ip", "hostname", "unknown-endpoint"]),
            ),
            stored("cluster-replica-no-failover", "no", ValueShape::Bool),
            alias("cluster-slave-no-failover", "cluster-replica-no-failover", "no", ValueShape::Bool),
            stored("cluster-replica-validity-factor", "10", COUNT),
            alias("cluster-slave-validity-factor", "cluster-replica-validity-factor", "10", COUNT),
            stored("cluster-require-full-coverage", "yes", ValueShape::Bool),
        ],
    },
    NoEffectGroup {
        why: "Logging, processor affinity and system memory policy are configured when a process starts, \
              by `meridian start` or by its supervisor.",
        settings: &[
            constant("always-show-logo", "no"),
            constant("aof-rewrite-cpulist", ""),
            constant("aof_rewrite_cpulist", ""),
            constant("bgsave-cpulist", ""),
            constant("bgsave_cpulist", ""),
            constant("bio-cpulist", ""),
            constant("bio_cpulist", ""),
            stored("crash-log-enabled", "yes", ValueShape::Bool),
            stored("crash-memcheck-enabled", "yes", ValueShape::Bool),
            constant("disable-thp", "no"),
            stored("hide-user-data-from-log", "yes", ValueShape::Bool),
            stored("ignore-warnings", "", ValueShape::Text),
            stored("locale-collate", "", ValueShape::Text),
            stored(
                "loglevel",
                "notice",
                ValueShape::Word(&["debug", "verbose", "notice", "warning", "nothing"]),
            ),
            stored("oom-score-adj", "no", ValueShape::Word(&["no", "yes", "relative", "absolute"])),
            stored("oom-score-adj-values", "0 200 800", ValueShape::OomScores),
            constant("pidfile", ""),
            stored("proc-title-template", "", ValueShape::Text),
            constant("server-cpulist", ""),
            constant("server_cpulist", ""),
            constant("set-proc-title", "no"),
            constant("supervised", "no"),
            constant("syslog-enabled", "no"),
            constant("syslog-facility", "local0"),
            constant("syslog-ident", ""),
        ],
    },
    NoEffectGroup {
        why: "Access is controlled by the address that the process listens on, by users and by passwords.",
        settings: &[
            constant("enable-debug-command", "yes"),
            constant("enable-module-command", "no"),
            constant("enable-protected-configs", "no"),
            stored("max-new-connections-per-cycle", "10", ValueShape::Number { least: 1, most: 1000 }),
            stored("max-new-tls-connections-per-cycle", "1", ValueShape::Number { least: 1, most: 1000 }),
            fixed("bind-source-addr", ""),
            constant("socket-mark-id", "0"),
            constant("unixsocket", ""),
            constant("unixsocketperm", "0"),
        ],
    },
    NoEffectGroup {
        why: "Certificates are passed to `meridian start`, which chooses TLS versions and ciphers automatically.",
        settings: &[
            fixed("tls-ca-cert-dir", ""),
            fixed("tls-ca-cert-file", ""),
            fixed("tls-cert-file", ""),
            fixed("tls-ciphers", ""),
            fixed("tls-ciphersuites", ""),
            fixed("tls-client-cert-file", ""),
            fixed("tls-client-key-file", ""),
            stored("tls-client-key-file-pass", "", ValueShape::Text),
            fixed("tls-cluster", "no"),
            fixed("tls-dh-params-file", ""),
            fixed("tls-key-file", ""),
            stored("tls-key-file-pass", "", ValueShape::Text),
            fixed("tls-prefer-server-ciphers", "no"),
            fixed("tls-protocols", ""),
            fixed("tls-replication", "no"),
            stored("tls-session-cache-size", "20480", COUNT),
            stored("tls-session-cache-timeout", "300", COUNT),
            stored("tls-session-caching", "yes", ValueShape::Bool),
        ],
    },
    NoEffectGroup {
        why: "Scripts are limited by their work and memory, not by elapsed time.",
        settings: &[
            stored("busy-reply-threshold", "5000", LONG_COUNT),
            alias("lua-time-limit", "busy-reply-threshold", "5000", LONG_COUNT),
        ],
    },
];
