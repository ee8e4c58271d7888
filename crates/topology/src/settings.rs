//! Defines the settings that must be the same in all processes. The cluster map holds them, and a process's own value
//! applies only while the map has none.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use strum::VariantArray as _;

use crate::{
    ShardId,
    units::{DurationSetting, EntryName, count},
};

/// The default of [`ClusterSetting::ReplaceAfter`].
pub const REPLACE_AFTER: Duration = Duration::from_secs(300);
/// The default of [`ClusterSetting::RebalanceAfter`].
pub const REBALANCE_AFTER: Duration = Duration::from_secs(300);
/// The default of [`ClusterSetting::TraceOneIn`].
pub const TRACE_ONE_IN: u64 = 1000;

/// These limits are part of the format.
const SETTINGS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 128;
const VALUE_BYTES_MAX: usize = 4096;
const HIDDEN: &str = "(hidden)";
const YES: &str = "yes";
const NO: &str = "no";

/// A setting of the cluster. All but the default home and quorum reads are also startup settings of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum ClusterSetting {
    Webhook,
    ReplaceAfter,
    RebalanceAfter,
    TraceOneIn,
    BackupKeyFile,
    SkipEntries,
    DefaultHome,
    QuorumReads,
}

impl ClusterSetting {
    pub fn named(name: &str) -> Option<ClusterSetting> {
        ClusterSetting::VARIANTS.iter().copied().find(|setting| setting.into_str() == name)
    }

    /// The usual spelling of a value.
    ///
    /// # Errors
    /// The right syntax, if the text is no value of this setting.
    pub fn parse(self, text: &str) -> Result<String, String> {
        match self {
            ClusterSetting::Webhook | ClusterSetting::BackupKeyFile | ClusterSetting::DefaultHome => {
                Ok(text.to_owned())
            }
            ClusterSetting::ReplaceAfter | ClusterSetting::RebalanceAfter => {
                Ok(text.parse::<DurationSetting>()?.to_string())
            }
            ClusterSetting::TraceOneIn => Ok(count::<u64>(text)?.to_string()),
            ClusterSetting::QuorumReads => match text.to_ascii_lowercase().as_str() {
                "yes" | "true" | "on" | "1" => Ok(YES.to_owned()),
                "no" | "false" | "off" | "0" => Ok(NO.to_owned()),
                _ => Err("write yes or no".to_owned()),
            },
            ClusterSetting::SkipEntries => {
                let entries = entries_in(text).map(|entry| Ok(entry?.to_string()));
                Ok(entries.collect::<Result<Vec<_>, String>>()?.join(","))
            }
        }
    }
}

fn entries_in(text: &str) -> impl Iterator<Item = Result<EntryName, String>> {
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).map(str::parse)
}

/// Why a change of a setting was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a cluster has at most {SETTINGS_MAX} settings, each of at most {VALUE_BYTES_MAX} bytes without control characters"
)]
pub struct InvalidSetting;

/// Values by the names of their settings. The meta group stores them as texts, so that their syntax is no part of the
/// format. A name that begins with [`ClusterSettings::INIT_PREFIX`] is a record of `meridian init`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings(pub BTreeMap<String, String>);

impl<T: ToString> FromIterator<(ClusterSetting, T)> for ClusterSettings {
    fn from_iter<I: IntoIterator<Item = (ClusterSetting, T)>>(values: I) -> ClusterSettings {
        let named =
            values.into_iter().map(|(setting, value)| (setting.into_str().to_owned(), value.to_string()));
        ClusterSettings(named.collect())
    }
}

impl ClusterSettings {
    pub const INIT_PREFIX: &str = "init.";

    /// The values of a process that was started without any of them.
    pub fn defaults() -> ClusterSettings {
        ClusterSettings::from_iter([
            (ClusterSetting::ReplaceAfter, DurationSetting(REPLACE_AFTER).to_string()),
            (ClusterSetting::RebalanceAfter, DurationSetting(REBALANCE_AFTER).to_string()),
            (ClusterSetting::TraceOneIn, TRACE_ONE_IN.to_string()),
        ])
    }

    pub fn get(&self, setting: ClusterSetting) -> Option<&str> {
        self.0.get(setting.into_str()).map(String::as_str)
    }

    /// Sets or removes a value.
    ///
    /// # Errors
    /// If it exceeds a limit. Nothing is changed then.
    pub fn change(&mut self, name: String, value: Option<String>) -> Result<(), InvalidSetting> {
        let Some(value) = value else {
            self.0.remove(&name);
            return Ok(());
        };
        let fits = |text: &str, bytes_max| text.len() <= bytes_max && !text.contains(char::is_control);
        let has_room = self.0.len() < SETTINGS_MAX || self.0.contains_key(&name);
        if !(has_room && fits(&name, NAME_BYTES_MAX) && fits(&value, VALUE_BYTES_MAX)) {
            return Err(InvalidSetting);
        }
        self.0.insert(name, value);
        Ok(())
    }

    /// The settings in force in a process that was started with `own`. It skips the entries of both, because a node that
    /// cannot start gets no newer map.
    #[must_use]
    pub fn over(&self, own: &ClusterSettings) -> ClusterSettings {
        let mut all = own.clone();
        all.0.extend(self.0.clone());
        all.0.entry(ClusterSetting::QuorumReads.into_str().to_owned()).or_insert_with(|| NO.to_owned());
        let skipped =
            [self, own].map(|settings| settings.get(ClusterSetting::SkipEntries).unwrap_or_default());
        all.0.insert(
            ClusterSetting::SkipEntries.into_str().to_owned(),
            skipped.join(",").trim_matches(',').to_owned(),
        );
        all
    }

    /// Hides the URL of the webhook among stored values: whoever knows it can send alerts.
    pub fn hide_secrets(values: &mut BTreeMap<String, String>) {
        if let Some(url) = values.get_mut(ClusterSetting::Webhook.into_str()).filter(|url| !url.is_empty()) {
            HIDDEN.clone_into(url);
        }
    }

    pub fn webhook(&self) -> Option<&str> {
        self.get(ClusterSetting::Webhook).filter(|url| !url.is_empty())
    }

    /// How long a node may be silent before its replicas are replaced; `None` means never.
    pub fn replace_after(&self) -> Option<Duration> {
        self.period(ClusterSetting::ReplaceAfter, REPLACE_AFTER)
    }

    /// How long a shard may be overloaded before one of its databases is moved away; `None` means never.
    pub fn rebalance_after(&self) -> Option<Duration> {
        self.period(ClusterSetting::RebalanceAfter, REBALANCE_AFTER)
    }

    fn period(&self, setting: ClusterSetting, default: Duration) -> Option<Duration> {
        let given = self.get(setting).and_then(|text| text.parse::<DurationSetting>().ok());
        Some(given.map_or(default, |given| given.0)).filter(|period| !period.is_zero())
    }

    pub fn trace_one_in(&self) -> u64 {
        self.get(ClusterSetting::TraceOneIn).and_then(|text| text.parse().ok()).unwrap_or(TRACE_ONE_IN)
    }

    /// Whether leaders confirm every read with a quorum, instead of trusting their lease.
    pub fn has_quorum_reads(&self) -> bool {
        self.get(ClusterSetting::QuorumReads) == Some(YES)
    }

    /// Empty if there is none.
    pub fn backup_key_file(&self) -> PathBuf {
        self.get(ClusterSetting::BackupKeyFile).unwrap_or_default().into()
    }

    /// The log entries that are skipped instead of applied, by shard and index.
    pub fn skipped(&self) -> BTreeSet<(ShardId, u64)> {
        let entries = entries_in(self.get(ClusterSetting::SkipEntries).unwrap_or_default());
        entries.flatten().map(|entry| (ShardId(entry.shard), entry.index)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterSetting::*, *};

    #[test]
    fn the_cluster_overrides_a_process_and_both_skip_entries() {
        let own = [(Webhook, "http://a"), (ReplaceAfter, "1m"), (RebalanceAfter, "2m"), (SkipEntries, "1:7")];
        let of_cluster = [(Webhook, ""), (ReplaceAfter, "0ms"), (SkipEntries, "2:9")];
        let all = ClusterSettings::from_iter(of_cluster).over(&own.into_iter().collect());
        assert_eq!((all.webhook(), all.replace_after()), (None, None));
        assert_eq!((all.rebalance_after(), all.trace_one_in()), (Some(Duration::from_secs(120)), 1000));
        assert_eq!(all.skipped(), [(ShardId(1), 7), (ShardId(2), 9)].into());
    }

    #[test]
    fn values_are_checked() {
        assert_eq!(ReplaceAfter.parse("600 seconds").as_deref(), Ok("10m"));
        assert_eq!(SkipEntries.parse("1:7, 2:9,").as_deref(), Ok("1:7,2:9"));
        assert!(ReplaceAfter.parse("10").is_err() && TraceOneIn.parse("-1").is_err());
        assert_eq!(["True", "off"].map(|text| QuorumReads.parse(text).unwrap()), ["yes", "no"]);
        assert!(QuorumReads.parse("").is_err());
        let mut settings = ClusterSettings::default();
        assert_eq!(settings.change("a".to_owned(), Some("\n".to_owned())), Err(InvalidSetting));
        let mut add = |number: usize| settings.change(number.to_string(), Some(String::new()));
        assert!((0..SETTINGS_MAX).all(|number| add(number).is_ok()) && add(0).is_ok());
        assert_eq!(add(SETTINGS_MAX), Err(InvalidSetting));
    }
}
