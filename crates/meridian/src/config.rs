//! Settings of `meridian start`, each declared once.
//!
//! A field of [`Settings`] is a key of the file, a flag and an environment variable: `client_listen` is
//! `--client-listen` and `MERIDIAN_CLIENT_LISTEN`; its comment is the help text. Flags count over the environment, that
//! over the file, that over the defaults.

mod address;
mod environment;
mod file;
mod listener;
mod log_filter;
mod paths;
mod secret;
mod units;

use std::path::PathBuf;

use clap::{Args, Command};
use serde::Serialize;

use crate::{failure::Failure, server::logging::LogFormat};

pub(crate) use address::{CLIENT_PORT, CLUSTER_PORT, HTTP_PORT, complete, node_address};
use address::{
    advertised_address, client_address, client_tls_address, cluster_address, http_address, https_address,
    metrics_address,
};
pub(crate) use listener::{CLUSTER, ListenerKind, NamedListener};
pub(crate) use log_filter::log_filter;
pub(crate) use paths::{directory, expanded, path};
pub(crate) use secret::{cluster_secrets, discreetly, read_cluster_secret};
pub(crate) use units::{EntryName, Size, Span, count};

/// What a process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Stores data
    Node,
    /// Serves Redis clients
    Proxy,
}

/// Whether the processes of a cluster speak TLS to each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeTls {
    /// TLS only
    #[default]
    Require,
    /// TLS where the other process has it, otherwise without
    Prefer,
}

/// Whether clients of other machines are refused while the user `default` needs no password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProtectedMode {
    /// Refuse them
    #[value(alias = "true")]
    Yes,
    /// Serve them
    #[value(alias = "false")]
    No,
    /// Refuse them, unless the cluster was created by a version without protected mode
    Auto,
}

/// What clients of listeners that forward are answered when they ask for the nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ClientTopology {
    /// One node has all slots, the others are its replicas
    Single,
    /// The nodes that lead the shards have their slots
    Leaders,
    /// There is no cluster
    None,
}

/// Which commands the audit log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuditScope {
    /// Commands of administrators, and failed logins
    Administration,
    /// The same, and all commands that may change data
    Writes,
    /// All commands
    All,
}

macro_rules! settings {
    ($($(#[doc = $doc:literal])+ $(#[arg($($arg:tt)*)])? $name:ident: $type:ty = $default:expr;)+) => {
        /// The settings as one source gives them; what it does not mention is `None`.
        #[derive(Clone, Debug, Default, PartialEq, Args)]
        pub(crate) struct Settings {
            $($(#[doc = $doc])+ #[arg(long, $($($arg)*)?)] pub(crate) $name: Option<$type>,)+
        }

        /// The settings in force.
        #[derive(Clone, Debug, PartialEq, Serialize)]
        pub(crate) struct Config {
            $($(#[doc = $doc])+ pub(crate) $name: $type,)+
        }

        impl Settings {
            /// These settings, and from `weaker` what they do not mention.
            fn over(self, weaker: Settings) -> Settings {
                Settings { $($name: self.$name.or(weaker.$name),)+ }
            }

            /// These settings, and the defaults for what they do not mention.
            fn or_default(self) -> Config {
                Config { $($name: self.$name.unwrap_or_else(|| $default),)+ }
            }
        }

        impl Config {
            /// The names of the settings that are not as they are by default.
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
    roles: Vec<Role> = vec![Role::Node, Role::Proxy];

    /// Data directory. It belongs to one node of one cluster for good [default: data]
    #[arg(value_name = "DIR", value_parser = directory)]
    data: PathBuf = PathBuf::from("data");

    /// Listen address for the other nodes and for administration (gRPC) [default: 127.0.0.1:7400]
    #[arg(value_name = "HOST:PORT", value_parser = node_address)]
    listen: String = "127.0.0.1:7400".to_owned();

    /// Address at which other nodes reach this one, if it is not `listen`. If `listen` is 0.0.0.0, the default is the
    /// address of this machine in `join`
    #[arg(value_name = "HOST:PORT", value_parser = advertised_address)]
    advertise: String = String::new();

    /// Listen address for Redis clients; empty if only clients with TLS are served [default: 127.0.0.1:6379]
    #[arg(value_name = "HOST:PORT", value_parser = client_address)]
    client_listen: String = "127.0.0.1:6379".to_owned();

    /// Address at which clients reach this process, if it is not `client_listen`. If `client_listen` is 0.0.0.0, the
    /// default is the host of `advertise`
    #[arg(value_name = "HOST:PORT", value_parser = advertised_address)]
    client_advertise: String = String::new();

    /// Listen address for Redis clients that know Redis Cluster: each command goes to the node that leads its slot. Without it,
    /// they are served at `client_listen` alone
    #[arg(value_name = "HOST:PORT", value_parser = cluster_address)]
    cluster_listen: String = String::new();

    /// Address at which clients reach `cluster_listen`, if it is not that. If `cluster_listen` is 0.0.0.0, the default is
    /// the host of `advertise`
    #[arg(value_name = "HOST:PORT", value_parser = advertised_address)]
    cluster_advertise: String = String::new();

    /// What `client_listen` answers to CLUSTER SLOTS, SHARDS and NODES [default: single]
    #[arg(value_name = "WHAT")]
    client_topology: ClientTopology = ClientTopology::Single;

    /// Listen address for HTTP clients, such as @upstash/redis and @vercel/kv. Without it, HTTP is not served
    #[arg(value_name = "HOST:PORT", value_parser = http_address)]
    http_listen: String = String::new();

    /// Listen address for Redis clients with TLS (rediss://). Needs `tls_cert`. Use the same port on all nodes, because
    /// CLUSTER SLOTS names it for each of them
    #[arg(value_name = "HOST:PORT", value_parser = client_tls_address)]
    client_tls_listen: String = String::new();

    /// Listen address for HTTP clients with TLS (https://). Needs `tls_cert`
    #[arg(value_name = "HOST:PORT", value_parser = https_address)]
    https_listen: String = String::new();

    /// Listen address for Prometheus (/metrics) and health checks (/healthz, /readyz), which need no password. Without it, there
    /// are no metrics
    #[arg(value_name = "HOST:PORT", value_parser = metrics_address)]
    metrics_listen: String = String::new();

    /// Send traces of writes to this OpenTelemetry collector (OTLP over gRPC), such as http://localhost:4317
    #[arg(value_name = "URL")]
    traces: String = String::new();

    /// Of so many writes, one is traced. Must be the same on all processes [default: 1000]
    #[arg(value_name = "COUNT", value_parser = count::<u64>)]
    trace_one_in: u64 = 1000;

    /// Certificate for Redis and HTTP clients, a PEM file with any intermediate certificates after it. The default is
    /// `node_cert`. All files of certificates and keys are reloaded when they change
    #[arg(value_name = "FILE", value_parser = path)]
    tls_cert: PathBuf = PathBuf::new();

    /// Private key of `tls_cert`, a PEM file
    #[arg(value_name = "FILE", value_parser = path)]
    tls_key: PathBuf = PathBuf::new();

    /// Certificates of authorities (CA), a PEM file. If it is set, clients with TLS must have a certificate that one of
    /// them has signed
    #[arg(value_name = "FILE", value_parser = path)]
    tls_client_ca: PathBuf = PathBuf::new();

    /// Certificate of this process for the others of the cluster, a PEM file. It turns on TLS between them. It must name
    /// the host of `advertise`; `meridian cert node` creates one
    #[arg(value_name = "FILE", value_parser = path)]
    node_cert: PathBuf = PathBuf::new();

    /// Private key of `node_cert`, a PEM file
    #[arg(value_name = "FILE", value_parser = path)]
    node_key: PathBuf = PathBuf::new();

    /// Certificate of the authority (CA) of the cluster, a PEM file. Whoever has a certificate that it has signed may
    /// administer the cluster and read all data
    #[arg(value_name = "FILE", value_parser = path)]
    node_ca: PathBuf = PathBuf::new();

    /// Whether connections between processes must use TLS, if `node_cert` is set. `prefer` is for the time in which a
    /// cluster moves to TLS [default: require]
    #[arg(value_name = "WHEN")]
    node_tls: NodeTls = NodeTls::Require;

    /// Secret of at least 16 characters that all processes of the cluster share. Once all nodes have it, `listen` serves only
    /// callers with it or with a token of `meridian admin token create`. It is not encrypted on the way without `node_cert`
    #[arg(value_name = "TEXT", hide_env_values = true)]
    cluster_secret: String = String::new();
    /// File that holds the cluster secret. Further lines are secrets that are accepted too, while one replaces another
    #[arg(value_name = "FILE", value_parser = paths::expanded)]
    cluster_secret_file: String = String::new();
    /// Send the cluster secret, but have no node require it: for the time in which a cluster gives it up [default: false]
    #[arg(value_name = "TRUE|FALSE", num_args = 0..=1, default_missing_value = "true")]
    cluster_secret_optional: bool = false;
    /// Region of this node. The replicas of a shard are spread over regions first [default: local]
    #[arg(value_name = "NAME")]
    region: String = "local".to_owned();

    /// Availability zone inside the region. Replicas are spread over zones next [default: a]
    #[arg(value_name = "NAME")]
    zone: String = "a".to_owned();

    /// Addresses of the nodes of the cluster. The list may be the same on every node and name this one too
    #[arg(value_delimiter = ',', value_name = "HOST:PORT", value_parser = node_address)]
    join: Vec<String> = Vec::new();

    /// Longest usual round-trip time between nodes. Failure detection allows for it [default: 0ms]
    #[arg(value_name = "DURATION")]
    round_trip: Span = Span(std::time::Duration::ZERO);

    /// Emulate the distance to the other regions, for labs: `known` for the round-trip times between well-known regions, or others
    /// as a:b=80ms,… or as a TOML file with lines like "a:b" = "80ms". Not with `node_cert`
    #[arg(value_name = "TABLE")]
    wan: String = String::new();

    /// Log entries to skip because every replica fails on them; the log of the nodes names them. Must be the same on all
    /// nodes
    #[arg(value_delimiter = ',', value_name = "SHARD:INDEX")]
    skip_entries: Vec<EntryName> = Vec::new();

    /// How long log entries may wait for followers that no majority needs, so that several share a message and a sync. 10ms saves up
    /// to a quarter of the processor time of single writes; 0 sends everything at once [default: 0ms]
    #[arg(value_name = "DURATION")]
    surplus_delay: Span = Span(std::time::Duration::ZERO);

    /// Replace a node that has been silent for this long; 0 turns it off. Must be the same on all nodes [default: 5m]
    #[arg(value_name = "DURATION")]
    replace_after: Span = Span(meridian_node::REPLACE_AFTER);

    /// When a shard has been overloaded for this long, move one of its databases to a shard of its own; 0 turns it off. Must
    /// be the same on all nodes [default: 5m]
    #[arg(value_name = "DURATION")]
    rebalance_after: Span = Span(meridian_node::REBALANCE_AFTER);

    /// How long a command may wait for its shard before the client gets an error [default: 10s]
    #[arg(value_name = "DURATION")]
    command_timeout: Span = Span(std::time::Duration::from_secs(10));

    /// Maximum number of connected clients [default: 10000]
    #[arg(value_name = "COUNT", value_parser = count::<u64>)]
    max_clients: u64 = 10_000;

    /// Close connections of clients that have been idle for this long; 0 turns it off [default: 0ms]
    #[arg(value_name = "DURATION")]
    idle_timeout: Span = Span(std::time::Duration::ZERO);

    /// How long idempotency keys are remembered. A write that is sent again with the same key gets the first reply and is
    /// not executed again [default: 1h]
    #[arg(value_name = "DURATION")]
    idempotency_window: Span = Span(std::time::Duration::from_secs(3600));

    /// Maximum size of a value, or of any other argument of a command [default: 64MB]
    #[arg(value_name = "SIZE")]
    max_value: Size = Size(64 << 20);

    /// Password of the user `default`. Once that user is changed with ACL SETUSER or CONFIG SET requirepass, the cluster
    /// keeps its password and this setting has no effect
    #[arg(value_name = "TEXT", hide_env_values = true)]
    password: String = String::new();

    /// File that holds the password; - is standard input
    #[arg(value_name = "FILE", value_parser = paths::expanded)]
    password_file: String = String::new();

    /// What to do with clients on other machines while the user `default` has no password [default: auto]
    #[arg(value_name = "YES|NO|AUTO", ignore_case = true)]
    protected_mode: ProtectedMode = ProtectedMode::Auto;

    /// How long clients may take to finish their commands when the process stops [default: 10s]
    #[arg(value_name = "DURATION")]
    drain_timeout: Span = Span(std::time::Duration::from_secs(10));

    /// Worker threads; 0 is one for each core but one [default: 0]
    #[arg(value_name = "COUNT", value_parser = count::<usize>)]
    threads: usize = 0;

    /// Let `meridian drill` break this node on purpose. Whoever reaches `listen` can do that then [default: false]
    #[arg(value_name = "TRUE|FALSE", num_args = 0..=1, default_missing_value = "true")]
    drills: bool = false;

    /// Which commands the audit log records [default: administration]
    #[arg(value_name = "SCOPE")]
    audit: AuditScope = AuditScope::Administration;

    /// File of the audit log. The default is audit.log in the data directory
    #[arg(value_name = "FILE", value_parser = paths::expanded)]
    audit_log: String = String::new();

    /// Maximum size of a file of the audit log. A full file is renamed, and a new one begun [default: 64MB]
    #[arg(value_name = "SIZE")]
    audit_log_size: Size = Size(64 << 20);

    /// Log level: error, warn, info, debug, trace or off. A module may have its own, as in info,meridian_raft=debug
    /// [default: info]
    #[arg(value_name = "LEVEL", value_parser = log_filter)]
    log: String = "info".to_owned();

    /// Log format [default: text]
    #[arg(value_name = "FORMAT")]
    log_format: LogFormat = LogFormat::Text;

    /// Further listener for Redis clients, as name=NAME,kind=cluster|replica|proxy,listen=HOST:PORT, and if needed
    /// advertise=HOST:PORT and tls=true. Its clients are told the addresses of the listeners with this name at other nodes.
    /// A replica listener has the name of a cluster listener, and lets a node that leads be a replica too. Separate several by
    /// semicolons
    #[arg(value_delimiter = ';', value_name = "LISTENER")]
    listener: Vec<NamedListener> = Vec::new();
}

/// Settings that only a process with this role uses.
const ONLY_FOR: [(Role, &[&str]); 2] = [
    (
        Role::Node,
        &[
            "listen",
            "advertise",
            "client_advertise",
            "cluster_advertise",
            "region",
            "zone",
            "round_trip",
            "wan",
            "skip_entries",
            "surplus_delay",
            "replace_after",
            "rebalance_after",
            "drills",
            "cluster_secret_optional",
        ],
    ),
    (
        Role::Proxy,
        &[
            "client_listen",
            "client_advertise",
            "cluster_listen",
            "cluster_advertise",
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
            "drain_timeout",
        ],
    ),
];
/// More threads than this are a mistake.
const THREADS_MAX: usize = 1024;

/// What `max_value` may be.
const VALUE_BYTES: std::ops::RangeInclusive<u64> = 1 << 20..=512 << 20;

/// A smaller file of the audit log would be full at once.
const AUDIT_LOG_BYTES_MIN: u64 = 64 << 10;

/// Prefix of the environment variables.
pub(crate) const ENVIRONMENT: &str = "MERIDIAN_";

/// Lets every setting of a command be given by its environment variable too.
pub(crate) fn with_environment(command: Command) -> Command {
    let keys = keys();
    command.mut_args(|arg| {
        let key = arg.get_id().to_string();
        if !keys.contains(&key) {
            return arg;
        }
        arg.env(format!("{ENVIRONMENT}{}", key.to_ascii_uppercase())).hide_env(true)
    })
}

/// The names of all settings.
fn keys() -> Vec<String> {
    let command = Settings::augment_args(Command::new("settings"));
    command.get_arguments().map(|arg| arg.get_id().to_string()).collect()
}

/// The environment variables that are settings of `start`, but for these.
pub(crate) fn variables_of_start(except: &[&str]) -> Vec<String> {
    let keys: Vec<String> = keys().into_iter().filter(|key| !except.contains(&key.as_str())).collect();
    environment::settings(environment::names(), &keys)
}

impl Config {
    /// Puts together what flags and environment say, the file, and the defaults.
    pub(crate) fn load(given: Settings, file: Option<&std::path::Path>) -> Result<Config, Failure> {
        environment::check(environment::names(), &keys())?;
        let mut in_file = file.map(|path| file::read(path, &keys())).transpose()?.unwrap_or_default();
        secret::prefer(&given, &mut in_file);
        let mut config = given.over(in_file).or_default();
        // An empty variable, or a comma at the end.
        config.join.retain(|address| !address.is_empty());
        config.check()?;
        secret::read(&mut config)?;
        Ok(config)
    }

    pub(crate) fn has_role(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    /// The listeners with names, that of `cluster_listen` among them.
    pub(crate) fn named_listeners(&self) -> Vec<NamedListener> {
        let cluster = (!self.cluster_listen.is_empty())
            .then(|| NamedListener::of_cluster(&self.cluster_listen, &self.cluster_advertise));
        cluster.into_iter().chain(self.listener.iter().cloned()).collect()
    }

    /// The settings that were given and change nothing, each with the role that would use it.
    pub(crate) fn without_effect(&self) -> Vec<(&'static str, Role)> {
        let changed = self.changed();
        let unused = ONLY_FOR.iter().filter(|(role, _)| !self.has_role(*role));
        let names = unused.flat_map(|(role, names)| names.iter().map(move |name| (*name, *role)));
        names.filter(|(name, _)| changed.contains(name)).collect()
    }

    fn check(&self) -> Result<(), Failure> {
        let refuse = |line: &str| Err(Failure::usage(line));
        if !self.has_role(Role::Node) && self.join.is_empty() {
            return refuse(
                "join: a proxy without a node needs the address of a node, like join = [\"10.0.0.1:7400\"]",
            );
        }
        if self.has_role(Role::Proxy) && self.client_listen.is_empty() && self.client_tls_listen.is_empty() {
            return refuse(
                "client_listen: empty, and there is no client_tls_listen: no client could connect",
            );
        }
        listener::check(&self.named_listeners()).map_err(Failure::usage)?;
        for (name, value) in [("region", &self.region), ("zone", &self.zone)] {
            if value.trim().is_empty() {
                return Err(Failure::usage(format!("{name}: the name is empty")));
            }
        }
        if !VALUE_BYTES.contains(&self.max_value.0) {
            let bytes = self.max_value.0;
            return Err(Failure::usage(format!("max_value: {bytes} bytes are not between 1MB and 512MB")));
        }
        if self.audit_log_size.0 < AUDIT_LOG_BYTES_MIN {
            return refuse("audit_log_size: must be at least 64KB");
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

    /// The settings in force as a file, without its secrets.
    pub(crate) fn to_toml(&self) -> Result<String, Failure> {
        toml::to_string(&secret::hide(self)).map_err(Failure::running)
    }
}

#[cfg(test)]
mod tests;
