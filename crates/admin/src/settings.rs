//! Lists the settings of the cluster, and checks their changes. The doc comments of the JSON types become descriptions in the
//! OpenAPI document.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use meridian_command::settings::{Setting, Settings};
use meridian_proto::{
    admin::{InspectRequest, TestSettingRequest},
    convert::bytes_of_u128,
};
use meridian_rt::{Backoff, Retry};
use meridian_topology::units::{ByteSize, size};
use meridian_topology::{ClusterMap, ClusterSetting, ClusterSettings, DatabaseChange, Feature};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::VariantArray as _;

use crate::{AdminError, ClusterClient, activity::Inspection, client::SEED_TIMEOUT};

/// The settings of `CONFIG SET` that are listed too. The data shards hold them.
const OF_SHARDS: [&str; 3] = [MAXMEMORY, MAXDATA, "maxmemory-policy"];
const MAXDATA: &str = "maxdata";
const MAXMEMORY: &str = "maxmemory";
/// The value that removes a setting.
const DEFAULT: &str = "default";
/// A smaller limit lacks its unit.
const MAXMEMORY_BYTES_MIN: u64 = 1 << 20;
/// The leader reports no settings while it applies an entry.
const READ_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(100));
const READ_RETRIES: u32 = 10;

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingSource {
    /// The cluster holds it.
    Cluster,
    /// The cluster has none, so each node uses its startup setting.
    Nodes,
}

/// A setting of the whole cluster.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Setting")]
pub struct SettingDescription {
    /// The name of the setting.
    pub name: &'static str,
    /// The value in force; null if it is unknown, or the nodes differ. A webhook is shown as `(hidden)`.
    pub value: Option<String>,
    /// Where the value comes from.
    pub source: SettingSource,
    /// If the nodes that answer differ, their values by their numbers.
    pub by_node: BTreeMap<String, String>,
}

/// The new value of a setting.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSetting {
    /// The value, as `meridian config set` takes it.
    pub value: String,
}

/// A checked change of a setting.
#[derive(Debug)]
pub enum SettingChange {
    /// The meta group makes it.
    InMap(Box<DatabaseChange>),
    /// The data shards make it, as for `CONFIG SET`.
    OnShards { name: &'static str, value: String },
}

/// The usual spelling of a setting's name, in which dashes and underscores are the same.
///
/// # Errors
/// [`AdminError::NotFound`] if the cluster has no such setting.
pub fn known_name(given: &str) -> Result<&'static str, AdminError> {
    let names = || OF_SHARDS.into_iter().chain(ClusterSetting::VARIANTS.iter().map(ClusterSetting::into_str));
    let is_meant = |name: &&str| name.replace('-', "_").eq_ignore_ascii_case(&given.trim().replace('-', "_"));
    names().find(is_meant).ok_or_else(|| {
        let names = names().collect::<Vec<_>>().join(", ");
        AdminError::NotFound(format!("{given:?} is no setting of the cluster, which has {names}"))
    })
}

fn of_shards(name: &str) -> &'static Setting {
    meridian_command::settings::find(name.as_bytes()).expect("it is one of the replicated settings")
}

fn describe_of_shards(name: &'static str, inspection: &Inspection) -> SettingDescription {
    let changed = inspection.answers.values().find_map(|answer| answer.settings.as_ref());
    let value = changed.map(|changed| {
        let own = changed.values.iter().find_map(|one| one.strip_prefix(name)?.strip_prefix('='));
        let text = own.map_or_else(|| of_shards(name).text(&Settings::default()), str::to_owned);
        text.parse().map_or(text, |bytes| ByteSize(bytes).to_string())
    });
    SettingDescription { name, value, source: SettingSource::Cluster, by_node: BTreeMap::new() }
}

fn describe(setting: ClusterSetting, inspection: &Inspection) -> SettingDescription {
    let mut held = inspection.map.settings.clone();
    ClusterSettings::hide_secrets(&mut held.0);
    let source = if held.get(setting).is_some() { SettingSource::Cluster } else { SettingSource::Nodes };
    // An earlier version reports none.
    let answers = inspection.answers.values().filter(|answer| !answer.own_settings.is_empty());
    let in_force = answers.map(|answer| {
        let all = held.over(&ClusterSettings(answer.own_settings.clone()));
        (answer.node.to_string(), all.get(setting).unwrap_or_default().to_owned())
    });
    let mut by_node: BTreeMap<String, String> = in_force.collect();
    let value =
        by_node.values().next().filter(|first| by_node.values().all(|other| other == *first)).cloned();
    by_node.retain(|_, _| value.is_none());
    SettingDescription { name: setting.into_str(), value, source, by_node }
}

impl ClusterClient {
    /// The settings of the cluster, as the nodes that answer have them.
    ///
    /// # Errors
    /// If no seed answers.
    #[meridian_rt::boxed]
    pub async fn settings(&self) -> Result<Vec<SettingDescription>, AdminError> {
        let map = self.any_map().await?;
        let mut retry = Retry::times(READ_BACKOFF, READ_RETRIES);
        let inspection = loop {
            let request = InspectRequest { with_details: true, ..InspectRequest::default() };
            let inspection = self.inspect(Arc::clone(&map), request).await;
            let is_whole = inspection.answers.values().any(|answer| answer.settings.is_some());
            if is_whole || !inspection.missing.is_empty() || retry.wait().await.is_err() {
                break inspection;
            }
        };
        let in_map = ClusterSetting::VARIANTS.iter().map(|&setting| describe(setting, &inspection));
        Ok(OF_SHARDS.map(|name| describe_of_shards(name, &inspection)).into_iter().chain(in_map).collect())
    }

    /// Checks a new value, or with `None` or `default` the return to the default. The nodes try a webhook and a key file.
    ///
    /// # Errors
    /// If there is no such setting, the value is invalid, or it fails its test.
    #[meridian_rt::boxed]
    pub async fn plan_setting(&self, name: &str, value: Option<&str>) -> Result<SettingChange, AdminError> {
        let name = known_name(name)?;
        let value = value.map(str::trim).filter(|value| *value != DEFAULT);
        let wrong = |reason: String| AdminError::Invalid(format!("{name}: {reason}"));
        let map = self.map().await?;
        let Some(setting) = ClusterSetting::named(name) else {
            let mut values = Settings::default();
            if let Some(text) = value {
                let bytes =
                    if [MAXMEMORY, MAXDATA].contains(&name) { text.parse::<ByteSize>().ok() } else { None };
                let text = bytes.map_or_else(|| text.to_owned(), |bytes| bytes.0.to_string());
                of_shards(name).set(&mut values, text.as_bytes()).map_err(wrong)?;
            }
            if name == MAXDATA {
                map.format.require(Feature::Spilling)?;
            }
            self.check_limits(map, name, &values).await.map_err(wrong)?;
            return Ok(SettingChange::OnShards { name, value: of_shards(name).text(&values) });
        };
        if setting == ClusterSetting::QuorumReads {
            map.format.require(Feature::QuorumReads)?;
        }
        let value = value.map(|text| setting.parse(text)).transpose().map_err(wrong)?;
        if let (ClusterSetting::Webhook | ClusterSetting::BackupKeyFile, Some(value)) = (setting, &value) {
            self.test_setting(&map, setting, value).await?;
        }
        if let (ClusterSetting::DefaultHome, Some(name)) =
            (setting, value.as_ref().filter(|name| !name.is_empty()))
        {
            let home = Some(meridian_topology::Region(name.as_str().into()));
            let placement = meridian_topology::Placement { home, ..Default::default() };
            map.check_placement(&placement).map_err(|error| wrong(error.to_string()))?;
        }
        Ok(SettingChange::InMap(Box::new(DatabaseChange::Setting { name: name.to_owned(), value })))
    }

    /// Refuses a limit or a policy that looks like a slip, since it would evict most keys or stop all writes. Only the setting
    /// that changes differs from its default in `values`.
    async fn check_limits(&self, map: Arc<ClusterMap>, name: &str, values: &Settings) -> Result<(), String> {
        let bytes = values.maxmemory.max(values.maxdata).unsigned_abs();
        if (1..MAXMEMORY_BYTES_MIN).contains(&bytes) {
            return Err("write at least 1MB, with a unit, or 0 for no limit".to_owned());
        } else if bytes == 0 && values.eviction().is_none() && name != MAXDATA {
            return Ok(());
        }
        let answers = self.inspect(map, InspectRequest::default()).await.answers;
        // A follower may not have applied it yet.
        if values.maxdata > 0 && !answers.values().any(|answer| answer.has_maxmemory) {
            return Err("set maxmemory first".to_owned());
        }
        for answer in answers.values() {
            let node = answer.node;
            let spillable = answer.cache.map_or(0, |cache| cache.spillable_bytes);
            let has_maxdata =
                answer.cache.and_then(|cache| cache.settings).is_some_and(|limits| limits.maxdata > 0);
            let all = answer.data_bytes.saturating_add(spillable);
            let counted = if values.maxmemory > 0 && has_maxdata { answer.data_bytes } else { all };
            if bytes > 0 && counted / 2 > bytes {
                let data = size(counted);
                return Err(format!(
                    "node {node} has {data} of data, over twice as much. CONFIG SET does not refuse that"
                ));
            } else if bytes == 0 && spillable > 0 && all > answer.memory_limit_bytes {
                let [data, memory] = [all, answer.memory_limit_bytes].map(size);
                if name == MAXDATA {
                    return Err(format!(
                        "without it all data counts against maxmemory, and node {node} has {data} for {memory}"
                    ));
                }
                return Err(format!(
                    "keys that may be evicted stay in memory, and node {node} has {data} of data for {memory} of it. Give the cache a database of its own, with `meridian db create --eviction`"
                ));
            }
        }
        Ok(())
    }

    /// Has the nodes that answer try a value. A webhook is tried only by the one that would send the findings.
    async fn test_setting(
        &self,
        map: &ClusterMap,
        setting: ClusterSetting,
        value: &str,
    ) -> Result<(), AdminError> {
        let mut nodes: Vec<_> = map.nodes.values().collect();
        nodes.sort_by_key(|node| (node.generation, node.id));
        let name = setting.into_str();
        let mut outcome = Err(AdminError::NotApplied("no node is known".to_owned()));
        for node in nodes {
            let request = TestSettingRequest {
                cluster: bytes_of_u128(map.cluster.0),
                name: name.to_owned(),
                value: value.to_owned(),
            };
            match self.call_node(node, SEED_TIMEOUT, request).await.map(|answer| answer.failure) {
                Ok(Some(reason)) => {
                    return Err(AdminError::Invalid(format!(
                        "{name}: the value has failed a test on node {}: {reason}",
                        node.id
                    )));
                }
                Ok(None) if setting == ClusterSetting::Webhook => return Ok(()),
                Ok(None) => outcome = Ok(()),
                Err(error) if error.is_refusal() => return Err(error),
                Err(error) => outcome = outcome.or(Err(error)),
            }
        }
        outcome
    }
}
