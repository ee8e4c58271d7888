//! The part of a manifest that describes the cluster as a whole: its databases, endpoints, prices and settings.

use std::collections::BTreeMap;

use meridian_topology::{
    ClusterMap, ClusterSetting, DatabaseChange, Endpoint, Prices, Region, RegionEndpoints,
};
use serde::{Deserialize, Serialize};

use super::BackupCluster;
use crate::{BackupError, RestoredSettings};

/// The others are secret, or name the files and the log entries of one cluster.
const SAVED_SETTINGS: [ClusterSetting; 4] = [
    ClusterSetting::ReplaceAfter,
    ClusterSetting::RebalanceAfter,
    ClusterSetting::TraceOneIn,
    ClusterSetting::QuorumReads,
];

/// The cluster at the start of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedCluster {
    /// The epoch of the cluster map, which orders a cluster's backups without a clock.
    pub(crate) epoch: u64,
    /// The ids of all its databases by name, whether or not the backup has a copy of them.
    pub databases: BTreeMap<String, u32>,
    /// The URLs of each region.
    endpoints: BTreeMap<String, Vec<String>>,
    prices: Option<Prices>,
    /// The values of the [`SAVED_SETTINGS`], by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    settings: BTreeMap<String, String>,
}

impl SavedCluster {
    pub(crate) fn of(map: &ClusterMap) -> SavedCluster {
        let existing = map.databases.iter().filter(|(_, database)| !database.dropped);
        let urls = |endpoints: &RegionEndpoints| endpoints.iter().map(Endpoint::to_string).collect();
        SavedCluster {
            epoch: map.epoch.0,
            databases: existing.map(|(id, database)| (database.name.clone(), id.0)).collect(),
            endpoints: map.endpoints.iter().map(|(region, all)| (region.to_string(), urls(all))).collect(),
            prices: map.prices.clone(),
            settings: SAVED_SETTINGS
                .into_iter()
                .filter_map(|setting| {
                    Some((setting.into_str().to_owned(), map.settings.get(setting)?.to_owned()))
                })
                .collect(),
        }
    }

    /// Sets the endpoints of the regions that have none, and the prices and settings unless the cluster has some.
    ///
    /// # Errors
    /// If the cluster is unavailable. A change that it refuses is part of the outcome.
    #[meridian_rt::boxed(?Send)]
    pub async fn restore(&self, cluster: &BackupCluster) -> Result<RestoredSettings, BackupError> {
        let mut outcome = RestoredSettings::default();
        let map = cluster.admin.map().await?;
        for (what, change) in self.changes(&map) {
            let reason = match change {
                Ok(change) => match cluster.admin.change_database(change).await {
                    Ok(_) => None,
                    Err(error) if error.is_refusal() => Some(error.to_string()),
                    Err(error) => return Err(error.into()),
                },
                Err(reason) => Some(reason),
            };
            outcome.add(what, reason);
        }
        Ok(outcome)
    }

    /// For each setting that `map` lacks: its description, and the change or the reason against it.
    fn changes(&self, map: &ClusterMap) -> Vec<(String, Result<DatabaseChange, String>)> {
        let present = SavedCluster::of(map);
        let taken = || Err("the cluster has others".to_owned());
        let mut changes = Vec::new();
        for (region, urls) in &self.endpoints {
            let change = match present.endpoints.get(region) {
                Some(there) if there == urls => continue,
                Some(_) => taken(),
                None => parse_endpoints(urls).map(|endpoints| DatabaseChange::Endpoints {
                    region: Region(region.as_str().into()),
                    endpoints,
                }),
            };
            changes.push((format!("the endpoints of {region} ({})", urls.join(" ")), change));
        }
        if let Some(prices) = self.prices.as_ref()
            && self.prices != present.prices
        {
            let change = match present.prices {
                Some(_) => taken(),
                None => Ok(DatabaseChange::Prices(Some(prices.clone()))),
            };
            changes.push(("the prices".to_owned(), change));
        }
        for (name, value) in
            SAVED_SETTINGS.iter().filter_map(|setting| self.settings.get_key_value(setting.into_str()))
        {
            let change = match present.settings.get(name) {
                Some(there) if there == value => continue,
                Some(_) => Err("the cluster has another value".to_owned()),
                None => Ok(DatabaseChange::Setting { name: name.clone(), value: Some(value.clone()) }),
            };
            changes.push((format!("the setting {name} ({value})"), change));
        }
        changes
    }
}

fn parse_endpoints(urls: &[String]) -> Result<RegionEndpoints, String> {
    let mut endpoints = RegionEndpoints::default();
    for url in urls {
        let endpoint = url.parse::<Endpoint>().map_err(|error| error.to_string())?;
        endpoints.of_mut(endpoint.protocol).replace(endpoint);
    }
    Ok(endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(url: &str, currency: &str) -> ClusterMap {
        let [million_commands, input_gb, output_gb, region_gb, memory_gb_hour, storage_gb_hour] =
            [1, 2, 3, 4, 5, 6].map(meridian_topology::Money);
        let currency = currency.to_owned();
        let prices = Prices {
            currency,
            million_commands,
            input_gb,
            output_gb,
            region_gb,
            memory_gb_hour,
            storage_gb_hour,
        };
        let endpoints = [(Region("fra".into()), parse_endpoints(&[url.to_owned()]).unwrap())].into();
        ClusterMap { endpoints, prices: Some(prices), ..ClusterMap::default() }
    }

    #[test]
    fn a_setting_is_restored_unless_it_is_secret() {
        let settings = [(ClusterSetting::ReplaceAfter, "1h"), (ClusterSetting::Webhook, "http://secret")];
        let lost = ClusterMap {
            settings: meridian_topology::ClusterSettings::from_iter(settings).into(),
            ..ClusterMap::default()
        };
        let saved = SavedCluster::of(&lost);
        let change =
            DatabaseChange::Setting { name: "replace_after".to_owned(), value: Some("1h".to_owned()) };
        assert_eq!(
            saved.changes(&ClusterMap::default()),
            [("the setting replace_after (1h)".to_owned(), Ok(change))]
        );
        assert!(saved.changes(&lost).is_empty() && !serde_json::json!(saved).to_string().contains("secret"));
    }

    #[test]
    fn endpoints_and_prices_are_set_only_where_there_are_none() {
        let lost = map("rediss://kv.example:6380", "EUR");
        let saved: SavedCluster = serde_json::from_value(serde_json::json!(SavedCluster::of(&lost))).unwrap();
        let changes =
            |map: &ClusterMap| saved.changes(map).into_iter().map(|(_, change)| change).collect::<Vec<_>>();
        let (region, endpoints) = lost.endpoints.clone().pop_first().unwrap();
        assert_eq!(
            changes(&ClusterMap::default()),
            [
                Ok(DatabaseChange::Endpoints { region, endpoints }),
                Ok(DatabaseChange::Prices(lost.prices.clone()))
            ]
        );
        assert!(changes(&lost).is_empty());
        assert!(matches!(changes(&map("redis://other.example", "USD"))[..], [Err(_), Err(_)]));
    }
}
