//! The settings of a database in a manifest.
//!
//! This JSON is a stored format, with the fields of the HTTP API. A missing field takes its default. An unknown limit or
//! placement field fails a restore, which would lose it, but not a listing or a verification.

use std::collections::{BTreeMap, BTreeSet};

use meridian_admin::spec::{DatabasePatch, DatabaseSpec, LimitsPatch, PlacementPatch};
use meridian_topology::{Database, DatabaseChange, DatabaseId, Money, RestoreIntent, slot_count};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::BackupError;

/// The limits, placement and read level of a database, and its settings from `CONFIG SET`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedSettings {
    /// The values from `CONFIG SET` that differ from the defaults; those of `default` hold for the whole cluster. `None`:
    /// unknown, as in the archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) config: Option<BTreeMap<String, String>>,
    limits: SavedLimits,
    name: String,
    placement: SavedPlacement,
    #[serde(skip_serializing_if = "String::is_empty")]
    project: String,
    reads: Option<String>,
    slots: SavedSlots,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct SavedLimits {
    /// Without the budget, which a float would round.
    #[serde(flatten)]
    known: LimitsPatch,
    #[serde(skip_serializing_if = "Option::is_none")]
    budget_billionths: Option<u64>,
    /// The total memory limit is still divided by size, after the end of an automatic spread.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    quota_by_size: bool,
    #[serde(flatten)]
    unknown: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SavedPlacement {
    #[serde(flatten)]
    known: PlacementPatch,
    #[serde(flatten)]
    unknown: BTreeMap<String, Value>,
}

/// A restore only compares it with the cluster's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct SavedSlots {
    /// Slots that were moving.
    moving: u64,
    shards: u64,
}

/// [`SavedSettings`] that are valid for this version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckedSettings {
    pub(crate) spec: DatabaseSpec,
    quota_by_size: bool,
}

impl CheckedSettings {
    /// The change that creates a closed database with these settings and no users.
    pub(crate) fn creation(self, name: &str, restore: Option<RestoreIntent>) -> DatabaseChange {
        let CheckedSettings { spec: DatabaseSpec { limits, placement, spread, reads }, quota_by_size } = self;
        DatabaseChange::Create {
            name: name.to_owned(),
            limits,
            users: Vec::new(),
            placement,
            spread,
            reads,
            closed: true,
            quota_by_size,
            restore: restore.map(Box::new),
        }
    }

    /// The change that gives a database these settings, unless it has them. It fails after a concurrent change.
    pub(crate) fn alteration(mut self, id: DatabaseId, database: &Database) -> Option<DatabaseChange> {
        // A backup from before the cross-shard mode has the default, and must not change that of a spread database.
        let limits = &mut self.spec.limits;
        if limits.auto_spread.is_none() {
            limits.cross_shard = limits.cross_shard.unless_default().unwrap_or(database.limits.cross_shard);
        }
        self.spec.alteration(id, database)
    }
}

impl SavedSettings {
    /// The current settings of a database.
    pub fn of(database: &Database) -> SavedSettings {
        let limits = &database.limits;
        SavedSettings {
            config: None,
            limits: SavedLimits {
                known: LimitsPatch { budget: None, ..LimitsPatch::of(limits) },
                budget_billionths: Some(limits.budget.0).filter(|budget| *budget > 0),
                quota_by_size: limits.auto_spread.is_none() && database.divides_quota_by_size(),
                unknown: BTreeMap::new(),
            },
            name: database.name.clone(),
            placement: SavedPlacement { known: PlacementPatch::of(database), unknown: BTreeMap::new() },
            project: limits.project.clone(),
            reads: Some(database.reads.to_string()),
            slots: SavedSlots {
                moving: database.moving.as_ref().map_or(0, |slot_move| slot_count(&slot_move.runs).into()),
                shards: database.slots.shards().len() as u64,
            },
        }
    }

    /// The number of shards that `meridian init` gave the database; `None` if it has a spread of its own.
    pub(crate) fn initial_shards(&self) -> Option<u64> {
        (self.placement.known.spread.unwrap_or(0) == 0 && self.slots.moving == 0).then_some(self.slots.shards)
    }

    /// Checks that this version can restore the settings.
    ///
    /// # Errors
    /// [`BackupError::Settings`] for an unknown field or an invalid value.
    pub fn validate(&self) -> Result<(), BackupError> {
        self.check().map(drop)
    }

    /// The limits, placement and read level that differ from those in `other`, each as `name=value`.
    pub(crate) fn differences(&self, other: &SavedSettings) -> Vec<String> {
        let fields = |SavedSettings { limits, placement, project, reads, .. }: &SavedSettings| {
            let parts = [json!(limits), json!(placement), json!({ "project": project, "reads": reads })];
            let objects = parts.iter().filter_map(Value::as_object);
            objects.flat_map(Clone::clone).collect::<BTreeMap<String, Value>>()
        };
        let [own, other] = [self, other].map(fields);
        let names: BTreeSet<&String> = own.keys().chain(other.keys()).collect();
        let differing = names.into_iter().filter(|name| own.get(*name) != other.get(*name));
        let shown = differing.map(|name| match own.get(name) {
            None | Some(Value::Null) => format!("{name}=unset"),
            Some(value) => format!("{name}={}", value.to_string().replace('"', "")),
        });
        shown.collect()
    }

    pub(crate) fn check(&self) -> Result<CheckedSettings, BackupError> {
        let SavedSettings { limits, placement, .. } = self;
        let refusal = |reason| BackupError::Settings { database: self.name.clone(), reason };
        if let Some(field) = limits.unknown.keys().chain(placement.unknown.keys()).next() {
            return Err(refusal(format!("unknown field `{field}`")));
        }
        let patch = DatabasePatch {
            limits: limits.known.clone(),
            placement: placement.known.clone(),
            reads: self.reads.clone(),
            ..DatabasePatch::default()
        };
        let mut spec =
            DatabaseSpec::default().overlaid(&patch).map_err(|error| refusal(error.to_string()))?;
        spec.limits.budget = Money(limits.budget_billionths.unwrap_or(0));
        spec.limits.project.clone_from(&self.project);
        Ok(CheckedSettings { spec, quota_by_size: limits.quota_by_size })
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{AllowList, Limits, Placement, ReadLevel, Region, ShardId, SlotMap};

    use super::*;

    /// From a backup of the previous release.
    const RELEASED: &str = r#"{"limits":{"burst":0,"commands_per_day":0,"commands_per_second":0,"connections":0,"eviction":"allkeys-lru","memory_bytes":67108864,"request_bytes":0},"name":"shop","placement":{"home":null,"read_regions":[],"spread":3,"survive":"zone","voters":0},"reads":"linearizable","slots":{"moving":0,"shards":1}}"#;

    fn shop() -> Database {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        database.limits =
            Limits { memory_bytes: 64 << 20, eviction: "allkeys-lru".to_owned(), ..Limits::default() };
        database.spread = 3;
        database
    }

    fn check(text: &str) -> Result<CheckedSettings, BackupError> {
        serde_json::from_str::<SavedSettings>(text).unwrap().check()
    }

    fn settings_of(database: Database) -> CheckedSettings {
        CheckedSettings { spec: DatabaseSpec::of(&database), quota_by_size: false }
    }

    #[test]
    fn the_json_is_that_of_the_previous_release() {
        assert_eq!(json!(SavedSettings::of(&shop())), RELEASED.parse::<Value>().unwrap());
        assert_eq!(check(RELEASED).unwrap(), settings_of(shop()));
    }

    #[test]
    fn every_setting_survives_a_round_trip() {
        let mut database = shop();
        database.limits = Limits {
            allowed: AllowList::parse(vec!["10.0.0.0/8".to_owned()]).unwrap(),
            burst: 1,
            commands_per_day: 2,
            commands_per_second: 3,
            connections: 4,
            eviction: String::new(),
            memory_bytes: u64::MAX,
            total_memory_bytes: 9,
            cross_shard: meridian_topology::CrossShard::Refuse,
            auto_spread: meridian_topology::AutoSpread::new(2, 5),
            request_bytes: 6,
            rpo_seconds: 7,
            rto_seconds: 8,
            is_unarchived: true,
            project: "web".to_owned(),
            budget: Money(5),
            budget_throttle: 6,
            max_work: 2_000_000,
        };
        database.placement = Placement {
            home: Some(Region("fra".into())),
            read_regions: [Region("iad".into())].into(),
            survive: "region".parse().unwrap(),
            voters: 5,
            durability: "memory".parse().unwrap(),
        };
        database.reads = ReadLevel::Session;
        let text = serde_json::to_string(&SavedSettings::of(&database)).unwrap();
        assert_eq!(check(&text).unwrap(), settings_of(database));
    }

    #[test]
    fn differences_name_the_values_of_one_side() {
        let mut other = shop();
        other.limits.memory_bytes = 0;
        other.limits.allowed = AllowList::parse(["10.0.0.0/8"]).unwrap();
        let [shop, other] = [shop(), other].map(|database| SavedSettings::of(&database));
        assert_eq!(shop.differences(&other), ["allowed_ips=unset", "memory_bytes=67108864"]);
        assert_eq!(other.differences(&shop), ["allowed_ips=[10.0.0.0/8]", "memory_bytes=0"]);
        assert_eq!(shop.differences(&shop), [""; 0]);
    }

    #[test]
    fn a_setting_that_a_restore_would_lose_is_refused() {
        for (known, unknown) in [
            ("burst", "bandwidth"),
            ("voters", "witnesses"),
            ("allkeys-lru", "fifo"),
            ("linearizable", "strong"),
        ] {
            let checked = check(&RELEASED.replace(known, unknown));
            assert!(matches!(checked, Err(BackupError::Settings { .. })), "{unknown}: {checked:?}");
        }
    }
}
