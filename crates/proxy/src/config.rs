//! The process-local settings that `CONFIG GET` shows and `CONFIG SET` changes at run time.
//!
//! One table lists the settings that have an effect ([`table`]); another lists those that exist only because clients
//! and tools ask for them ([`no_effect`]). `docs/reference/settings.md` is generated from both. Changes are applied to
//! a copy that then replaces the settings, so changing several is atomic.

mod document;
mod no_effect;
mod stored;
mod table;

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use meridian_command::{ReplyError, glob_match};
use meridian_router::SettingValues;
use meridian_router::limits::PART_BYTES;
use parking_lot::{Mutex, RwLock};

use crate::{AdvertisedTopology, TrustedProxies};

pub use document::page as settings_page;
pub use stored::StoredSettings;
use table::ProxySetting;
pub(crate) use table::yes_or_no;

/// The limits at which a connection that does not read its replies is closed. 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    /// Unsent bytes at which the connection is closed immediately.
    pub hard: usize,
    /// Unsent bytes at which it is closed after `soft_seconds`.
    pub soft: usize,
    /// How long the soft limit must be exceeded, in seconds.
    pub soft_seconds: u64,
}

/// The output limits for each kind of connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits {
    pub normal: OutputLimit,
    pub replica: OutputLimit,
    pub pubsub: OutputLimit,
}

/// The process-local settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessSettings {
    /// Maximum number of concurrent connections.
    pub max_clients: u64,
    /// Seconds after which an idle client is closed; 0 means never.
    pub timeout_seconds: u64,
    /// Idle seconds before TCP keepalive probes are sent; 0 disables them.
    pub tcp_keepalive_seconds: u64,
    /// Maximum size of one argument, in bytes.
    pub max_bulk: u64,
    /// Maximum size of a request being received, in bytes.
    pub query_buffer_limit: u64,
    pub output_limits: OutputLimits,
    /// The initial password of the user `default`. Once that user has been changed, this is only the last password
    /// given to this process. Empty means no password.
    pub password: String,
    /// Whether remote clients are refused while the user `default` needs no password. `None` uses the default from
    /// when the cluster was created.
    pub protected_mode: Option<bool>,
    /// Whether a new user starts with access to all channels.
    pub new_users_have_channels: bool,
    /// Maximum number of `ACL LOG` entries.
    pub acl_log_length: u64,
    /// Slow log threshold in microseconds; -1 disables the slow log.
    pub slow_log_slower_than: i64,
    /// Maximum number of slow log entries.
    pub slow_log_length: u64,
    /// Latency monitor threshold in milliseconds; 0 disables the monitor.
    pub latency_threshold_ms: u64,
    /// Whether per-command latency histograms are recorded.
    pub latency_tracking: bool,
    /// The percentiles that INFO latencystats reports.
    pub latency_percentiles: String,
    /// Seconds during which a command with an idempotency key is not executed again.
    pub idempotency_seconds: u64,
    /// Seconds that connections get to finish when the process stops.
    pub shutdown_timeout_seconds: u64,
    /// Maximum number of keys tracked for client-side caching; 0 means unlimited.
    pub tracking_table_max_keys: u64,
    /// The topology advertised to clients of forwarding listeners. Fixed at startup.
    pub advertised_topology: AdvertisedTopology,
    /// The databases that Sentinel listeners name without a login; `*` stands for all. Fixed at startup.
    pub sentinel_public: Vec<String>,
    /// The load balancers that may state a client's address. Fixed at startup.
    pub trusted_proxies: TrustedProxies,
    /// The directory in which SAVE writes its file. Fixed at startup.
    pub directory: PathBuf,
    /// Whether the process has a key for its data directory, so that SAVE must not write there. Fixed at startup.
    pub is_encrypted: bool,
    /// Values of the settings that have no effect.
    pub stored: StoredSettings,
}

/// Hard cap on the size of an argument, regardless of configuration: a larger value could not be returned to a client.
const BULK_MAX: u64 = 512 << 20;
/// Hard cap on the size of a request, regardless of configuration: a request must fit into one Raft log entry.
const REQUEST_MAX: u64 = PART_BYTES as u64;

impl ProcessSettings {
    /// The effective size limit of an argument, in bytes.
    pub(crate) fn bulk_limit(&self) -> usize {
        usize::try_from(self.max_bulk.min(BULK_MAX)).unwrap_or(usize::MAX)
    }

    /// The effective size limit of a request, in bytes.
    pub(crate) fn request_limit(&self) -> u64 {
        self.query_buffer_limit.min(REQUEST_MAX)
    }
}

impl Default for ProcessSettings {
    fn default() -> ProcessSettings {
        let limit = |hard, soft, soft_seconds| OutputLimit { hard, soft, soft_seconds };
        ProcessSettings {
            max_clients: 10_000,
            timeout_seconds: 0,
            tcp_keepalive_seconds: 300,
            max_bulk: 64 << 20,
            query_buffer_limit: 1 << 30,
            output_limits: OutputLimits {
                normal: limit(0, 0, 0),
                replica: limit(256 << 20, 64 << 20, 60),
                pubsub: limit(32 << 20, 8 << 20, 60),
            },
            password: String::new(),
            protected_mode: Some(true),
            new_users_have_channels: false,
            acl_log_length: 128,
            slow_log_slower_than: 10_000,
            slow_log_length: 128,
            latency_threshold_ms: 0,
            latency_tracking: true,
            latency_percentiles: "50 99 99.9".to_owned(),
            idempotency_seconds: 3600,
            shutdown_timeout_seconds: 10,
            tracking_table_max_keys: 1_000_000,
            advertised_topology: AdvertisedTopology::default(),
            directory: PathBuf::from("."),
            is_encrypted: false,
            sentinel_public: Vec::new(),
            trusted_proxies: TrustedProxies::default(),
            stored: StoredSettings::default(),
        }
    }
}

/// The address, ports and TLS options of the client listeners.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListenInfo {
    pub(crate) ip: IpAddr,
    /// 0 if there is no listener without TLS.
    pub(crate) port: u16,
    /// 0 if there is no TLS listener.
    pub(crate) tls_port: u16,
    /// Whether TLS clients must present a certificate.
    pub(crate) asks_for_certificates: bool,
}

impl ListenInfo {
    /// The values of a process that is started without options.
    pub(crate) const USUAL: ListenInfo = ListenInfo {
        ip: IpAddr::V4(std::net::Ipv4Addr::LOCALHOST),
        port: 6379,
        tls_port: 0,
        asks_for_certificates: false,
    };
}

/// Holds the current settings and applies changes to them.
#[derive(Debug)]
pub(crate) struct Config {
    current: RwLock<Arc<ProcessSettings>>,
    /// Held while settings are changed, so that two changes do not undo each other.
    changing: Mutex<()>,
    /// The addresses that clients connect to.
    listens: ListenInfo,
    /// The replicated settings as last read from a shard.
    pub(crate) of_shards: CachedShardSettings,
}

/// A cache of the replicated settings, with a generation number that guards against stale updates.
#[derive(Debug, Default)]
pub(crate) struct CachedShardSettings(Mutex<(u64, Option<SettingValues>)>);

impl CachedShardSettings {
    /// Returns the current generation, under which a fresh answer is to be stored, and the cached values.
    pub(crate) fn load(&self) -> (u64, Option<SettingValues>) {
        self.0.lock().clone()
    }

    /// Caches a shard's answer, unless the cache has been invalidated since generation `mark`.
    pub(crate) fn keep(&self, mark: u64, values: &SettingValues) {
        let mut reported = self.0.lock();
        if reported.0 == mark {
            reported.1 = Some(values.clone());
        }
    }

    /// Invalidates the cached values, and any answer still in flight, after a change of settings.
    pub(crate) fn forget(&self) {
        let mut reported = self.0.lock();
        *reported = (reported.0 + 1, None);
    }
}

/// A name and a new value, as given to `CONFIG SET`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SettingChange<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) value: &'a [u8],
}

/// A name and its value, as `CONFIG GET` returns them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ShownSetting {
    pub(crate) name: Vec<u8>,
    pub(crate) value: String,
}

impl Config {
    pub(crate) fn new(settings: ProcessSettings, listens: ListenInfo) -> Config {
        Config {
            current: RwLock::new(Arc::new(settings)),
            changing: Mutex::new(()),
            listens,
            of_shards: CachedShardSettings::default(),
        }
    }

    /// Returns a snapshot of the current settings.
    pub(crate) fn load(&self) -> Arc<ProcessSettings> {
        Arc::clone(&self.current.read())
    }

    /// Whether there is a setting of that name.
    pub(crate) fn has(&self, name: &[u8]) -> bool {
        table::find(name).is_some()
    }

    /// Names and values of the settings that match any of the patterns, each once, in the table's order. A name that
    /// was asked for without wildcards comes back as it was written.
    pub(crate) fn get(&self, patterns: &[&[u8]]) -> Vec<ShownSetting> {
        let settings = self.load();
        let found = table::all().filter_map(|setting| {
            let name = patterns.iter().find_map(|pattern| {
                let literal = !pattern.iter().any(|byte| matches!(byte, b'*' | b'?' | b'['));
                let hit = if literal {
                    pattern.eq_ignore_ascii_case(setting.name.as_bytes())
                } else {
                    glob_match(pattern, setting.name.as_bytes(), true)
                };
                hit.then(|| if literal { pattern.to_vec() } else { setting.name.as_bytes().to_vec() })
            })?;
            Some(ShownSetting { name, value: setting.value(&settings, self.listens) })
        });
        found.collect()
    }

    /// Sets all of the named settings, or none.
    ///
    /// # Errors
    /// As [`Config::changed`].
    pub(crate) fn set(&self, pairs: &[SettingChange<'_>]) -> Result<(), ReplyError> {
        let _changing = self.changing.lock();
        let next = self.changed(pairs)?;
        *self.current.write() = Arc::new(next);
        Ok(())
    }

    /// Returns a copy of the settings with these changes, without applying them.
    ///
    /// # Errors
    /// As in Redis, fails on the first setting that is unknown, immutable, given twice, or has an invalid value.
    pub(crate) fn changed(&self, pairs: &[SettingChange<'_>]) -> Result<ProcessSettings, ReplyError> {
        let mut changes: Vec<(&'static ProxySetting, &[u8], &[u8])> = Vec::with_capacity(pairs.len());
        for SettingChange { name, value } in pairs {
            let setting = table::find(name).ok_or_else(|| ReplyError::unknown_setting(name))?;
            if setting.is_constant() {
                return Err(ReplyError::setting_refused(name, "can't set immutable config"));
            }
            if changes.iter().any(|(known, _, _)| known.key() == setting.key()) {
                return Err(ReplyError::setting_refused(name, "duplicate parameter"));
            }
            changes.push((setting, name, value));
        }
        let mut next = ProcessSettings::clone(&self.load());
        for (setting, name, value) in changes {
            if setting.at_start(self.listens).is_some_and(|own| own.as_bytes() == value) {
                continue;
            }
            setting.set(&mut next, value).map_err(|reason| ReplyError::setting_refused(name, &reason))?;
        }
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change<'a>(name: &'a [u8], value: &'a [u8]) -> SettingChange<'a> {
        SettingChange { name, value }
    }

    fn config() -> Config {
        Config::new(ProcessSettings::default(), ListenInfo::USUAL)
    }

    #[test]
    fn several_are_set_or_none() {
        let config = config();
        let error =
            config.set(&[change(b"timeout", b"5"), change(b"maxclients", b"0")]).expect_err("out of range");
        assert!(error.text().contains("'maxclients'"), "{error}");
        assert_eq!(config.load().timeout_seconds, 0);
        config.set(&[change(b"timeout", b"5"), change(b"MAXCLIENTS", b"7")]).expect("fits");
        assert_eq!((config.load().timeout_seconds, config.load().max_clients), (5, 7));
    }

    #[test]
    fn every_setting_that_can_be_set_takes_back_its_own_value() {
        let config = config();
        let all = config.get(&[b"*"]);
        assert_eq!(all.len(), table::all().count());
        for ShownSetting { name, value } in all {
            let setting = table::find(&name).expect("known");
            if !setting.is_constant() {
                config.set(&[change(&name, value.as_bytes())]).expect("its own value");
                assert_eq!(config.get(&[&name]), [ShownSetting { name, value }]);
            }
        }
        assert_eq!(*config.load(), ProcessSettings::default());
    }

    #[test]
    fn immutable_settings_accept_only_their_current_value() {
        let config = config();
        config
            .set(&[change(b"port", b"6379"), change(b"bind", b"127.0.0.1"), change(b"timeout", b"5")])
            .expect("as it is");
        let error = config.set(&[change(b"timeout", b"6"), change(b"port", b"6380")]).expect_err("another");
        assert!(error.text().contains("'port'") && error.text().ends_with(table::SET_AT_START), "{error}");
        assert_eq!(config.load().timeout_seconds, 5);
    }

    #[test]
    fn names_match_once_in_any_case() {
        let config = config();
        assert_eq!(
            config.get(&[b"TimeOut", b"timeout", b"time*"]),
            [ShownSetting { name: b"TimeOut".to_vec(), value: "0".to_owned() }]
        );
        assert!(config.get(&[b"nope", b"x*y"]).is_empty());
    }
}
