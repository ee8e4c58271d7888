//! Declares, loads and validates the settings of `meridian start`.
//!
//! Each field of [`StartupSettings`] defines a key of the configuration file, a flag and an environment variable:
//! `client_listen` is also `--client-listen` and `MERIDIAN_CLIENT_LISTEN`. Its doc comment is the help text. Flags
//! override the environment, which overrides the file, which overrides the defaults.

mod address;
mod environment;
mod file;
mod listener;
mod log_filter;
mod paths;
mod secret;
pub(crate) mod trial;

use std::path::PathBuf;

use clap::{Args, Command};
use meridian_process::logging;
use meridian_proxy::TrustedProxies;
use meridian_server::defaults::CLUSTER;
use meridian_topology::{AllowList, ClusterSetting, ClusterSettings};
use serde::Serialize;

use crate::failure::Failure;

pub(crate) use address::{
    CLIENT_PORT, CLIENT_TLS_PORT, HTTPS_PORT, METRICS_PORT, NODE_PORT, complete, metrics_address, network,
    node_address,
};
use address::{
    advertised_address, client_address, client_tls_address, cluster_address, http_address, https_address,
};
pub(crate) use file::read_toml;
pub(crate) use listener::{ListenerKindSetting, NamedListener};
pub(crate) use log_filter::log_filter;
pub(crate) use meridian_security::secret_file::secrets_in;
pub(crate) use meridian_topology::units::{ByteSize, DurationSetting, EntryName, count};
pub(crate) use paths::{directory, expanded, path};
pub(crate) use secret::{move_secret_to_environment, read_cluster_secret};

/// A role of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProcessRole {
    /// Stores data
    Node,
    /// Serves Redis clients
    Proxy,
}

/// Whether connections between the processes of a cluster require TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeTls {
    /// Accept only TLS
    #[default]
    Require,
    /// Use TLS if the peer supports it, otherwise plaintext
    Prefer,
}

/// Whether other machines are rejected at the ports that need no credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProtectedMode {
    /// Reject them
    #[value(alias = "true")]
    Yes,
    /// Accept them
    #[value(alias = "false")]
    No,
    /// Reject them, except the clients of a cluster that was created by a version without protected mode
    Auto,
}

/// The topology that forwarding listeners report in reply to `CLUSTER SLOTS`, `SHARDS` and `NODES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ClientTopology {
    /// One node owns all slots, and the others are its replicas
    Single,
    /// The leader of each shard owns that shard's slots
    Leaders,
    /// Report that cluster mode is disabled
    None,
}

/// Which commands the audit log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuditScope {
    /// Administration commands and failed logins
    Administration,
    /// Administration commands, failed logins, and all commands that may change data
    Writes,
    /// All commands
    All,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable lines
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

impl From<LogFormat> for logging::LogFormat {
    fn from(format: LogFormat) -> logging::LogFormat {
        match format {
            LogFormat::Text => logging::LogFormat::Text,
            LogFormat::Json => logging::LogFormat::Json,
        }
    }
}

macro_rules! settings {
    ($($(#[doc = $doc:literal])+ $(#[arg($($arg:tt)*)])? $name:ident: $type:ty = $default:expr;)+) => {
        /// The settings from one source. A setting that the source omits is `None`.
        #[derive(Clone, Debug, Default, PartialEq, Args)]
        pub(crate) struct StartupSettings {
            $($(#[doc = $doc])+ #[arg(long, $($($arg)*)?)] pub(crate) $name: Option<$type>,)+
        }

        /// The effective settings, after merging all sources and the defaults.
        #[derive(Clone, Debug, PartialEq, Serialize)]
        pub(crate) struct Config {
            $($(#[doc = $doc])+ pub(crate) $name: $type,)+
        }

        impl StartupSettings {
            /// Merges two sources: these settings take precedence, and `weaker` fills the gaps.
            fn over(self, weaker: StartupSettings) -> StartupSettings {
                StartupSettings { $($name: self.$name.or(weaker.$name),)+ }
            }

            /// Fills unset settings with their defaults.
            fn or_default(self) -> Config {
                Config { $($name: self.$name.unwrap_or_else(|| $default),)+ }
            }
        }

        impl Config {
            /// Returns the names of the settings that differ from their defaults.
            fn changed(&self) -> Vec<&'static str> {
                let mut changed = Vec::new();
                $({
                    let default: $type = $default;
                    if self.$name != default {
                        changed.push(stringify!($name));
                    }
                })+
                changed
            }
        }
    };
}

settings! {
    /// Roles of this process: a node stores data, a proxy serves Redis clients [default: node,proxy]
    #[arg(value_delimiter = ',', value_name = "ROLE")]
    roles: Vec<ProcessRole> = vec![ProcessRole::Node, ProcessRole::Proxy];

    /// Data directory. It is permanently bound to one node of one cluster [default: data]
    #[arg(value_name = "DIR", value_parser = directory)]
    data: PathBuf = PathBuf::from("data");

    /// File with the master key that encrypts the data directory; create one with `meridian key create`. Keys on
    /// additional lines only decrypt, which allows rotation. Reloaded on SIGHUP
    #[arg(value_name = "FILE", value_parser = path)]
    key_file: PathBuf = PathBuf::new();

    /// Shell command that prints the contents of a key file, as an alternative to `key_file`. It runs at startup and on
    /// SIGHUP
    #[arg(value_name = "COMMAND", hide_env_values = true)]
    key_command: String = String::new();

    /// Listen address for other nodes and for administration (gRPC) [default: 127.0.0.1:7400]
    #[arg(value_name = "HOST:PORT", value_parser = node_address)]
    listen: String = "127.0.0.1:7400".to_owned();

    /// Address at which other nodes reach this node, if different from `listen`. If `listen` is 0.0.0.0, defaults to
    /// this machine's address in `join`
    #[arg(value_name = "HOST:PORT", value_parser = advertised_address)]
    advertise: String = String::new();

    /// Listen address for Redis clients; leave it empty to serve only TLS clients [default: 127.0.0.1:6379]
    #[arg(value_name = "HOST:PORT", value_parser = client_address)]
    client_listen: String = "127.0.0.1:6379".to_owned();

    /// Address at which clients reach this process, if different from `client_listen`. If `client_listen` is 0.0.0.0,
    /// defaults to the host of `advertise`
    #[arg(value_name = "HOST:PORT", value_parser = advertised_address)]
    client_advertise: String = String::new();

    /// Listen address for Redis Cluster clients, which are redirected to the leader of each slot. If unset, they are
    /// served only on `client_listen`
    #[arg(value_name = "HOST:PORT", value_parser = cluster_address)]
    cluster_listen: String = String::new();

    /// Address at which clients reach `cluster_listen`, if different from it. If `cluster_listen` is 0.0.0.0, defaults
    /// to the host of `advertise`
    #[arg(value_name = "HOST:PORT", value_parser = advertised_address)]
    cluster_advertise: String = String::new();

    /// Listen address for Sentinel clients. The port answers as a Redis Sentinel, with each database as a master. Disabled
    /// if unset
    #[arg(value_name = "HOST:PORT", value_parser = address::sentinel_address)]
    sentinel_listen: String = String::new();

    /// Address at which clients reach `sentinel_listen`, if different from it. If `sentinel_listen` is 0.0.0.0, defaults
    /// to the host of `advertise`
    #[arg(value_name = "HOST:PORT", value_parser = advertised_address)]
    sentinel_advertise: String = String::new();

    /// Use TLS on `sentinel_listen` and `monitored_listen`, and name `client_tls_listen` instead of `client_listen`
    /// [default: false]
    #[arg(value_name = "TRUE|FALSE", num_args = 0..=1, default_missing_value = "true")]
    sentinel_tls: bool = false;

    /// Databases whose masters `sentinel_listen` names without a login, or * for all. Anybody who reaches the port learns
    /// these names and the nodes' addresses
    #[arg(value_delimiter = ',', value_name = "DATABASE")]
    sentinel_public: Vec<String> = Vec::new();

    /// Listen address that Sentinels name instead of `client_listen`. It is a master at a database's leader, and a
    /// read-only replica at the other nodes. If unset, Sentinels list no replicas
    #[arg(value_name = "HOST:PORT", value_parser = address::monitored_address)]
    monitored_listen: String = String::new();

    /// Address at which clients reach `monitored_listen`, if different from it. If `monitored_listen` is 0.0.0.0,
    /// defaults to the host of `advertise`
    #[arg(value_name = "HOST:PORT", value_parser = advertised_address)]
    monitored_advertise: String = String::new();

    /// Topology reported on `client_listen` by CLUSTER SLOTS, SHARDS and NODES [default: single]
    #[arg(value_name = "TOPOLOGY")]
    client_topology: ClientTopology = ClientTopology::Single;

    /// Listen address for HTTP clients, such as @upstash/redis and @vercel/kv. Disabled if unset
    #[arg(value_name = "HOST:PORT", value_parser = http_address)]
    http_listen: String = String::new();

    /// Listen address for Redis clients with TLS (rediss://). Requires `tls_cert`. Use the same port on all nodes,
    /// because CLUSTER SLOTS reports this port for every node
    #[arg(value_name = "HOST:PORT", value_parser = client_tls_address)]
    client_tls_listen: String = String::new();

    /// Listen address for HTTP clients with TLS (https://). Requires `tls_cert`
    #[arg(value_name = "HOST:PORT", value_parser = https_address)]
    https_listen: String = String::new();

    /// Listen address for Prometheus (/metrics) and health checks (/healthz, /readyz), served without authentication.
    /// Disabled if unset
    #[arg(value_name = "HOST:PORT", value_parser = metrics_address)]
    metrics_listen: String = String::new();

    /// Push the metrics to this OpenTelemetry collector (OTLP over gRPC), such as http://localhost:4317
    #[arg(value_name = "URL", hide_env_values = true)]
    metrics_push: String = String::new();

    /// Interval between pushes of the metrics [default: 15s]
    #[arg(value_name = "DURATION")]
    metrics_push_interval: DurationSetting = DurationSetting(std::time::Duration::from_secs(15));

    /// Send a POST to this URL when a finding of `meridian doctor` appears or resolves. `meridian config set`
    /// overrides it
    #[arg(value_name = "URL", hide_env_values = true)]
    webhook: String = String::new();

    /// Send traces of writes to this OpenTelemetry collector (OTLP over gRPC), such as http://localhost:4317
    #[arg(value_name = "URL", hide_env_values = true)]
    traces: String = String::new();

    /// Trace one in this many writes. `meridian config set` overrides it [default: 1000]
    #[arg(value_name = "COUNT", value_parser = count::<u64>)]
    trace_one_in: u64 = meridian_topology::TRACE_ONE_IN;

    /// Certificate presented to Redis and HTTP clients: a PEM file, with any intermediate certificates appended.
    /// Defaults to `node_cert`. All certificate and key files are reloaded when they change
    #[arg(value_name = "FILE", value_parser = path)]
    tls_cert: PathBuf = PathBuf::new();

    /// Private key of `tls_cert`, a PEM file
    #[arg(value_name = "FILE", value_parser = path)]
    tls_key: PathBuf = PathBuf::new();

    /// CA certificates, a PEM file. If set, TLS clients must present a certificate signed by one of these CAs
    #[arg(value_name = "FILE", value_parser = path)]
    tls_client_ca: PathBuf = PathBuf::new();

    /// Certificate presented to the other processes of the cluster, a PEM file. Setting it enables TLS between
    /// processes. It must be valid for the host of `advertise`; create one with `meridian cert node`
    #[arg(value_name = "FILE", value_parser = path)]
    node_cert: PathBuf = PathBuf::new();

    /// Private key of `node_cert`, a PEM file
    #[arg(value_name = "FILE", value_parser = path)]
    node_key: PathBuf = PathBuf::new();

    /// Certificate of the cluster's CA, a PEM file. The holder of any certificate signed by this CA can administer the
    /// cluster and read all data
    #[arg(value_name = "FILE", value_parser = path)]
    node_ca: PathBuf = PathBuf::new();

    /// Whether connections between processes must use TLS when `node_cert` is set. Use `prefer` while rolling out TLS
    /// [default: require]
    #[arg(value_name = "WHEN")]
    node_tls: NodeTls = NodeTls::Require;

    /// Secret of at least 16 characters, shared by all processes of the cluster. Once all nodes have it, `listen`
    /// accepts only callers with the secret or a token from `meridian admin token create`. Without `node_cert`, it is
    /// sent unencrypted
    #[arg(value_name = "TEXT", hide_env_values = true)]
    cluster_secret: String = String::new();
    /// File that contains the cluster secret. Secrets on additional lines are also accepted, which allows rotation
    #[arg(value_name = "FILE", value_parser = paths::expanded)]
    cluster_secret_file: String = String::new();
    /// Send the cluster secret, but let no node require it. Use this while removing the secret from a cluster
    /// [default: false]
    #[arg(value_name = "TRUE|FALSE", num_args = 0..=1, default_missing_value = "true")]
    cluster_secret_optional: bool = false;
    /// Region of this process. A shard's replicas are spread across regions first. For a proxy without a node, it tells
    /// usage and placement advice where its clients are [default: local]
    #[arg(value_name = "NAME")]
    region: String = DEFAULT_REGION.to_owned();

    /// Availability zone within the region. Replicas are spread across zones after regions [default: a]
    #[arg(value_name = "NAME")]
    zone: String = "a".to_owned();

    /// Addresses of the cluster's nodes. The list may include this node, so all nodes can use the same list
    #[arg(value_delimiter = ',', value_name = "HOST:PORT", value_parser = node_address)]
    join: Vec<String> = Vec::new();

    /// Round-trip time between nodes for which failure detection allows at least. Without it, each shard measures its
    /// own [default: 0ms]
    #[arg(value_name = "DURATION")]
    round_trip: DurationSetting = DurationSetting(std::time::Duration::ZERO);

    /// Emulate latency between regions, for labs: `known` for the round-trip times between well-known regions, pairs
    /// such as a:b=80ms,… or a TOML file with lines like "a:b" = "80ms". Cannot be combined with `node_cert`
    #[arg(value_name = "TABLE")]
    wan: String = String::new();

    /// Log entries to skip because no replica can apply them; the nodes' error logs identify them. They add to those of
    /// `meridian config set`, and must be the same on all nodes
    #[arg(value_delimiter = ',', value_name = "SHARD:INDEX")]
    skip_entries: Vec<EntryName> = Vec::new();

    /// How long replication to followers that the quorum does not need may be delayed, to batch messages and syncs.
    /// That saves CPU time; 0 sends all entries immediately [default: 10ms]
    #[arg(value_name = "DURATION")]
    surplus_delay: DurationSetting = DurationSetting(meridian_raft::SURPLUS_DELAY);

    /// Replace a node that has been unresponsive for this long; 0 disables it. `meridian config set` overrides it
    /// [default: 5m]
    #[arg(value_name = "DURATION")]
    replace_after: DurationSetting = DurationSetting(meridian_topology::REPLACE_AFTER);

    /// When a shard has been overloaded for this long, move one of its databases away. The other periods of scaling are
    /// multiples of it; 0 disables all its moves. `meridian config set` overrides it [default: 5m]
    #[arg(value_name = "DURATION")]
    rebalance_after: DurationSetting = DurationSetting(meridian_topology::REBALANCE_AFTER);

    /// How long a command may wait for its shard before the client gets an error [default: 10s]
    #[arg(value_name = "DURATION")]
    command_timeout: DurationSetting = DurationSetting(std::time::Duration::from_secs(10));

    /// Maximum number of connected clients [default: 10000]
    #[arg(value_name = "COUNT", value_parser = count::<u64>)]
    max_clients: u64 = 10_000;

    /// Close client connections that have been idle for this long; 0 disables it [default: 0ms]
    #[arg(value_name = "DURATION")]
    idle_timeout: DurationSetting = DurationSetting(std::time::Duration::ZERO);

    /// How long idempotency keys are remembered. A write that is retried with the same key gets the original reply and
    /// is not executed again [default: 1h]
    #[arg(value_name = "DURATION")]
    idempotency_window: DurationSetting = DurationSetting(std::time::Duration::from_secs(3600));

    /// Maximum size of a value, or of any other argument of a command [default: 64MB]
    #[arg(value_name = "SIZE")]
    max_value: ByteSize = ByteSize(64 << 20);

    /// Initial password of the user `default`. Once that user is changed with ACL SETUSER or CONFIG SET requirepass,
    /// the cluster stores its password and this setting is ignored
    #[arg(value_name = "TEXT", hide_env_values = true)]
    password: String = String::new();

    /// File that contains the password, or - for standard input
    #[arg(value_name = "FILE", value_parser = paths::expanded)]
    password_file: String = String::new();

    /// Whether to reject other machines: their clients while the user `default` has no password, and at `listen` while there is
    /// no cluster secret or TLS [default: auto]
    #[arg(value_name = "YES|NO|AUTO", ignore_case = true)]
    protected_mode: ProtectedMode = ProtectedMode::Auto;

    /// Addresses or networks of load balancers that send the PROXY protocol, version 1 or 2. Their connections to any
    /// client listener must begin with its header
    #[arg(value_delimiter = ',', value_name = "NETWORK", value_parser = network)]
    proxy_protocol_from: Vec<String> = Vec::new();

    /// Addresses or networks of HTTP load balancers whose X-Forwarded-For header names the client
    #[arg(value_delimiter = ',', value_name = "NETWORK", value_parser = network)]
    forwarded_for_from: Vec<String> = Vec::new();

    /// How long a stopping process keeps serving after its readiness check has begun to fail, so that load balancers
    /// can move on [default: 0ms]
    #[arg(value_name = "DURATION")]
    shutdown_delay: DurationSetting = DurationSetting(std::time::Duration::ZERO);

    /// How long clients may take to finish their commands at shutdown [default: 10s]
    #[arg(value_name = "DURATION")]
    drain_timeout: DurationSetting = DurationSetting(std::time::Duration::from_secs(10));

    /// Number of worker threads; 0 means the number of cores minus one [default: 0]
    #[arg(value_name = "COUNT", value_parser = count::<usize>)]
    threads: usize = 0;

    /// File with the keys that encrypt backups, one per line. All nodes need the same keys. It is
    /// read again for every backup. `meridian config set` overrides the path
    #[arg(value_name = "FILE", value_parser = path)]
    backup_key_file: PathBuf = PathBuf::new();

    /// Disk space for changes that wait for the archive, at least 1MB. Beyond it the oldest are dropped, and the archive
    /// has a gap [default: 2GB]
    #[arg(value_name = "SIZE")]
    archive_spool: ByteSize = ByteSize(2 << 30);

    /// Memory for changes that Redis replicas have yet to read, at least 1MB. A replica that falls further behind needs
    /// a full sync [default: 256MB]
    #[arg(value_name = "SIZE")]
    replication_backlog: ByteSize = ByteSize(256 << 20);

    /// Memory for the data of this node, at least 1MB. Keys beyond it are kept on disk, as far as `maxdata` and `maxmemory`
    /// allow more data. 0 is `maxmemory`, or else up to two thirds of the machine's memory [default: 0B]
    #[arg(value_name = "SIZE")]
    cache: ByteSize = ByteSize(0);

    /// Allow `meridian drill` to inject faults into this node. Any caller with access to `listen` can then do so
    /// [default: false]
    #[arg(value_name = "TRUE|FALSE", num_args = 0..=1, default_missing_value = "true")]
    drills: bool = false;

    /// Which commands the audit log records [default: administration]
    #[arg(value_name = "SCOPE")]
    audit: AuditScope = AuditScope::Administration;

    /// Path of the audit log. Defaults to audit.log in the data directory
    #[arg(value_name = "FILE", value_parser = paths::expanded)]
    audit_log: String = String::new();

    /// Size at which the audit log is rotated: the full file is renamed and a new one is started [default: 64MB]
    #[arg(value_name = "SIZE")]
    audit_log_size: ByteSize = ByteSize(64 << 20);

    /// Bytes per second that each database may add to the audit log with administrative commands, and again with denied
    /// ones. 0 for no limit [default: 64KB]
    #[arg(value_name = "SIZE")]
    audit_rate: ByteSize = ByteSize(64 << 10);

    /// Delete a rotated audit log this long after its last record, such as 90d. 0ms keeps it [default: 0ms]
    #[arg(value_name = "DURATION")]
    audit_keep: DurationSetting = DurationSetting(std::time::Duration::ZERO);

    /// Delete the oldest rotated audit logs while all of them take more than this. 0 for no limit [default: 0B]
    #[arg(value_name = "SIZE")]
    audit_keep_size: ByteSize = ByteSize(0);

    /// Log level: error, warn, info, debug, trace or off. Can be set per module, as in info,meridian_raft=debug
    /// [default: info]
    #[arg(value_name = "LEVEL", value_parser = log_filter)]
    log: String = "info".to_owned();

    /// Log format [default: text]
    #[arg(value_name = "FORMAT")]
    log_format: LogFormat = LogFormat::Text;

    /// Additional listener for Redis clients: name=NAME,kind=cluster|replica|proxy|sentinel|monitored,listen=HOST:PORT,
    /// optionally with advertise=HOST:PORT and tls=true. Its redirects and topology replies use the listeners of the same
    /// name on other nodes. A replica listener takes the name of a cluster listener, and lets a node that leads a shard
    /// also be listed as a replica. A sentinel listener takes the name of the proxy or monitored listener that it names.
    /// Separate multiple listeners with semicolons
    #[arg(value_delimiter = ';', value_name = "LISTENER")]
    listener: Vec<NamedListener> = Vec::new();
}

/// The settings that have an effect only in a process with the given role.
const ROLE_SETTINGS: [(ProcessRole, &[&str]); 2] = [
    (
        ProcessRole::Node,
        &[
            "listen",
            "advertise",
            "client_advertise",
            "cluster_advertise",
            "sentinel_advertise",
            "monitored_advertise",
            "webhook",
            "zone",
            "round_trip",
            "wan",
            "skip_entries",
            "surplus_delay",
            "replace_after",
            "rebalance_after",
            "backup_key_file",
            "archive_spool",
            "replication_backlog",
            "cache",
            "drills",
            "cluster_secret_optional",
        ],
    ),
    (
        ProcessRole::Proxy,
        &[
            "client_listen",
            "client_advertise",
            "cluster_listen",
            "cluster_advertise",
            "sentinel_listen",
            "sentinel_advertise",
            "sentinel_tls",
            "sentinel_public",
            "monitored_listen",
            "monitored_advertise",
            "client_topology",
            "listener",
            "http_listen",
            "client_tls_listen",
            "https_listen",
            "tls_cert",
            "tls_key",
            "tls_client_ca",
            "command_timeout",
            "max_clients",
            "idle_timeout",
            "idempotency_window",
            "max_value",
            "password",
            "password_file",
            "protected_mode",
            "proxy_protocol_from",
            "forwarded_for_from",
            "shutdown_delay",
            "drain_timeout",
        ],
    ),
];
/// The region of a process that was not given one.
pub(crate) const DEFAULT_REGION: &str = "local";
/// The maximum of `threads`. A larger value is assumed to be a mistake.
const THREADS_MAX: usize = 1024;

/// The maximum of `shutdown_delay`.
const SHUTDOWN_DELAY_MAX: std::time::Duration = std::time::Duration::from_secs(3600);

/// The allowed range of `max_value`, in bytes.
const VALUE_BYTES: std::ops::RangeInclusive<u64> = 1 << 20..=512 << 20;

/// The minimum of `audit_log_size`. A smaller file would be rotated almost immediately.
const AUDIT_LOG_BYTES_MIN: u64 = 64 << 10;
/// A smaller cache lacks its unit.
pub(crate) const CACHE_BYTES_MIN: u64 = 1 << 20;
/// The minimum of `audit_rate`: the two largest records of one command.
const AUDIT_RATE_MIN: u64 = 4 << 10;

/// Prefix of the environment variables.
pub(crate) const ENVIRONMENT_PREFIX: &str = "MERIDIAN_";

/// Binds each setting among the arguments of `command` to its environment variable.
pub(crate) fn with_environment(command: Command) -> Command {
    let keys = keys();
    command.mut_args(|arg| {
        let key = arg.get_id().to_string();
        if !keys.contains(&key) {
            return arg;
        }
        arg.env(format!("{ENVIRONMENT_PREFIX}{}", key.to_ascii_uppercase())).hide_env(true)
    })
}

/// The names of all settings.
fn keys() -> Vec<String> {
    let command = StartupSettings::augment_args(Command::new("settings"));
    command.get_arguments().map(|arg| arg.get_id().to_string()).collect()
}

/// Returns the names of the environment variables that are set and configure `start`, except for the settings in
/// `except`.
pub(crate) fn variables_of_start(except: &[&str]) -> Vec<String> {
    let keys: Vec<String> = keys().into_iter().filter(|key| !except.contains(&key.as_str())).collect();
    environment::settings(environment::names(), &keys)
}

impl Config {
    /// Merges `given` (flags and environment), the file and the defaults, validates the result, and reads secrets from
    /// their files.
    pub(crate) fn load(given: StartupSettings, file: Option<&std::path::Path>) -> Result<Config, Failure> {
        environment::check(environment::names(), &keys())?;
        let mut in_file = file.map(|path| file::read(path, &keys())).transpose()?.unwrap_or_default();
        secret::prefer(&given, &mut in_file);
        let mut config = given.over(in_file).or_default();
        // An empty variable or a trailing comma yields empty addresses.
        for list in [
            &mut config.join,
            &mut config.proxy_protocol_from,
            &mut config.forwarded_for_from,
            &mut config.sentinel_public,
        ] {
            list.retain(|address| !address.is_empty());
        }
        config.check()?;
        secret::read(&mut config)?;
        Ok(config)
    }

    /// The settings of a file alone, unchecked and with its secret files unread.
    pub(crate) fn of_file(path: &std::path::Path) -> Result<Config, Failure> {
        Ok(file::read(path, &keys())?.or_default())
    }

    /// This process's values of the settings that the cluster can override.
    pub(crate) fn cluster_settings(&self) -> ClusterSettings {
        let skipped: Vec<String> = self.skip_entries.iter().map(ToString::to_string).collect();
        ClusterSettings::from_iter([
            (ClusterSetting::Webhook, self.webhook.clone()),
            (ClusterSetting::ReplaceAfter, self.replace_after.to_string()),
            (ClusterSetting::RebalanceAfter, self.rebalance_after.to_string()),
            (ClusterSetting::TraceOneIn, self.trace_one_in.to_string()),
            (ClusterSetting::BackupKeyFile, self.backup_key_file.display().to_string()),
            (ClusterSetting::SkipEntries, skipped.join(",")),
        ])
    }

    pub(crate) fn has_role(&self, role: ProcessRole) -> bool {
        self.roles.contains(&role)
    }

    /// Returns all listeners beside the default ones: those of `listener`, and those with settings of their own.
    pub(crate) fn named_listeners(&self) -> Vec<NamedListener> {
        use ListenerKindSetting::{Cluster, Monitored, Sentinel};
        let own = [
            (CLUSTER, Cluster, &self.cluster_listen, &self.cluster_advertise, false),
            ("", Sentinel, &self.sentinel_listen, &self.sentinel_advertise, self.sentinel_tls),
            ("", Monitored, &self.monitored_listen, &self.monitored_advertise, self.sentinel_tls),
        ];
        let own = own.map(|(name, kind, listen, advertise, tls)| NamedListener {
            name: name.to_owned(),
            kind,
            listen: listen.clone(),
            advertise: advertise.clone(),
            tls,
        });
        own.into_iter()
            .filter(|listener| !listener.listen.is_empty())
            .chain(self.listener.iter().cloned())
            .collect()
    }

    /// The load balancers that may state a client's address.
    ///
    /// # Errors
    /// Fails if a list is too long.
    pub(crate) fn trusted_proxies(&self) -> Result<TrustedProxies, Failure> {
        // An empty allow-list would allow every address.
        let trusted = |name: &str, networks: &[String]| {
            let list = (!networks.is_empty()).then(|| AllowList::parse(networks)).transpose();
            list.map_err(|error| Failure::usage(format!("{name}: {error}")))
        };
        Ok(TrustedProxies {
            proxy_protocol: trusted("proxy_protocol_from", &self.proxy_protocol_from)?,
            forwarded_for: trusted("forwarded_for_from", &self.forwarded_for_from)?,
        })
    }

    /// Returns the non-default settings that have no effect because the process lacks a role, each with that role.
    pub(crate) fn without_effect(&self) -> Vec<(&'static str, ProcessRole)> {
        let changed = self.changed();
        let unused = ROLE_SETTINGS.iter().filter(|(role, _)| !self.has_role(*role));
        let names = unused.flat_map(|(role, names)| names.iter().map(move |name| (*name, *role)));
        names.filter(|(name, _)| changed.contains(name)).collect()
    }

    fn check(&self) -> Result<(), Failure> {
        let refuse = |line: &str| Err(Failure::usage(line));
        if !self.has_role(ProcessRole::Node) && self.join.is_empty() {
            return refuse(
                "join: a proxy without a node needs the address of a node, like join = [\"10.0.0.1:7400\"]",
            );
        }
        if self.has_role(ProcessRole::Proxy)
            && self.client_listen.is_empty()
            && self.client_tls_listen.is_empty()
        {
            return refuse(
                "client_listen: empty, and there is no client_tls_listen: no client could connect",
            );
        }
        if !self.key_file.as_os_str().is_empty() && !self.key_command.is_empty() {
            return refuse("key_file and key_command are both given, leave one of them out");
        }
        listener::check(&self.named_listeners()).map_err(Failure::usage)?;
        self.trusted_proxies()?;
        if self.shutdown_delay.0 > SHUTDOWN_DELAY_MAX {
            return refuse("shutdown_delay: must be at most 1h");
        }
        if self.metrics_push_interval.0 < std::time::Duration::from_secs(1) {
            return refuse("metrics_push_interval: must be at least 1s");
        }
        if let Some(Err(reason)) =
            (!self.webhook.is_empty()).then(|| meridian_server::outside::parse_url(&self.webhook))
        {
            return Err(Failure::usage(format!("webhook: {reason}")));
        }
        for (name, value) in [("region", &self.region), ("zone", &self.zone)] {
            if value.trim().is_empty() {
                return Err(Failure::usage(format!("{name}: the name is empty")));
            }
        }
        if !VALUE_BYTES.contains(&self.max_value.0) {
            let bytes = self.max_value.0;
            return Err(Failure::usage(format!("max_value: {bytes} bytes is not between 1MB and 512MB")));
        }
        if (1..AUDIT_RATE_MIN).contains(&self.audit_rate.0) {
            return refuse("audit_rate: must be at least 4KB, or 0 for no limit");
        }
        // `6m` is six minutes, and is more likely meant as months.
        if (1..86_400_000).contains(&self.audit_keep.0.as_millis()) {
            return refuse("audit_keep: must be at least 1d, or 0ms for no limit");
        }
        if (1..self.audit_log_size.0).contains(&self.audit_keep_size.0) {
            return refuse("audit_keep_size: must be at least audit_log_size, or 0 for no limit");
        }
        if self.audit_log_size.0 < AUDIT_LOG_BYTES_MIN {
            return refuse("audit_log_size: must be at least 64KB");
        }
        if self.replication_backlog.0 < 1 << 20 {
            return refuse("replication_backlog: must be at least 1MB");
        }
        if (1..CACHE_BYTES_MIN).contains(&self.cache.0) {
            return refuse("cache: must be at least 1MB, or 0 for the default");
        }
        if self.archive_spool.0 < 1 << 20 {
            return refuse("archive_spool: must be at least 1MB");
        }
        if self.max_clients == 0 {
            return refuse("max_clients: must be at least 1");
        }
        if self.idempotency_window.0.is_zero() {
            return refuse("idempotency_window: must be longer than 0");
        }
        if self.threads > THREADS_MAX {
            return Err(Failure::usage(format!("threads: must be at most {THREADS_MAX}")));
        }
        Ok(())
    }

    /// Renders the effective settings as a configuration file, with secrets hidden.
    pub(crate) fn to_toml(&self) -> Result<String, Failure> {
        toml::to_string(&secret::hide(self)).map_err(Failure::running)
    }
}

#[cfg(test)]
mod tests;
