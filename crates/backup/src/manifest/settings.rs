//! The settings of a database in a manifest.
//!
//! This JSON is a stored format. It resembles that of the HTTP API, but must not change with it. A missing field takes its
//! default. An unknown limit or placement field fails a restore, which would lose it, but not a listing or a verification.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::settings::eviction;
use meridian_topology::{
    AllowList, Database, DatabaseChange, DatabaseId, Limits, Placement, ReadLevel, Region, RestoreIntent,
    slot_count,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::BackupError;

/// The policy that [`Limits::eviction`] stores as an empty string.
const NO_EVICTION: &str = "noeviction";

/// The limits, placement and read level of a database, and its settings from `CONFIG SET`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedSettings {
    /// The values from `CONFIG SET` that differ from the defaults; those of `default` hold for the whole cluster. `None`:
    /// unknown, as in the archive and in backups before format 6.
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

/// 0 means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct SavedLimits {
    #[serde(skip_serializing_if = "Option::is_none")]
    allowed_ips: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    budget_billionths: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    budget_throttle: Option<u64>,
    burst: u64,
    commands_per_day: u64,
    commands_per_second: u64,
    connections: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cross_shard: Option<String>,
    eviction: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_work: Option<u64>,
    memory_bytes: u64,
    /// The total memory limit is still divided by size, after the end of an automatic spread.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    quota_by_size: bool,
    request_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    rpo_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rto_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    total_memory_bytes: Option<u64>,
    #[serde(flatten)]
    unknown: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct SavedPlacement {
    #[serde(skip_serializing_if = "Option::is_none")]
    auto_spread: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    durability: Option<String>,
    home: Option<String>,
    read_regions: BTreeSet<String>,
    spread: u32,
    survive: Option<String>,
    voters: u32,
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
    pub(crate) limits: Limits,
    pub(crate) placement: Placement,
    pub(crate) spread: u32,
    pub(crate) reads: ReadLevel,
    quota_by_size: bool,
}

impl CheckedSettings {
    /// The change that creates a closed database with these settings and no users.
    pub(crate) fn creation(self, name: &str, restore: Option<RestoreIntent>) -> DatabaseChange {
        let CheckedSettings { limits, placement, spread, reads, quota_by_size } = self;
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
        if self.limits.auto_spread.is_none() {
            self.limits.cross_shard =
                self.limits.cross_shard.unless_default().unwrap_or(database.limits.cross_shard);
        }
        let limits = Some(self.limits).filter(|limits| *limits != database.limits);
        let reads = Some(self.reads).filter(|reads| *reads != database.reads);
        let placement = Some((self.placement, self.spread))
            .filter(|(placement, spread)| (placement, *spread) != (&database.placement, database.spread));
        let seen = (id, database.revision);
        (limits.is_some() || reads.is_some() || placement.is_some()).then(|| DatabaseChange::Alter {
            name: database.name.clone(),
            seen,
            limits,
            reads,
            placement,
        })
    }
}

impl SavedSettings {
    /// The current settings of a database.
    pub fn of(database: &Database) -> SavedSettings {
        let Database { limits, placement, .. } = database;
        let eviction = if limits.eviction.is_empty() { NO_EVICTION } else { &limits.eviction };
        SavedSettings {
            config: None,
            limits: SavedLimits {
                allowed_ips: (limits.allowed != AllowList::default()).then(|| limits.allowed.networks()),
                burst: limits.burst,
                commands_per_day: limits.commands_per_day,
                commands_per_second: limits.commands_per_second,
                connections: limits.connections,
                eviction: eviction.to_owned(),
                max_work: Some(limits.max_work).filter(|units| *units > 0),
                memory_bytes: limits.memory_bytes,
                quota_by_size: limits.auto_spread.is_none() && database.divides_quota_by_size(),
                request_bytes: limits.request_bytes,
                rpo_seconds: Some(limits.rpo_seconds).filter(|seconds| *seconds > 0),
                rto_seconds: Some(limits.rto_seconds).filter(|seconds| *seconds > 0),
                archive: limits.is_unarchived.then_some(false),
                cross_shard: limits.cross_shard.unless_default().map(|mode| mode.to_string()),
                total_memory_bytes: Some(limits.total_memory_bytes).filter(|bytes| *bytes > 0),
                budget_billionths: Some(limits.budget.0).filter(|budget| *budget > 0),
                budget_throttle: Some(limits.budget_throttle).filter(|rate| *rate > 0),
                unknown: BTreeMap::new(),
            },
            name: database.name.clone(),
            placement: SavedPlacement {
                auto_spread: limits.auto_spread.map(|bounds| bounds.to_string()),
                home: placement.home.as_ref().map(ToString::to_string),
                read_regions: placement.read_regions.iter().map(ToString::to_string).collect(),
                spread: database.spread,
                durability: placement.durability.unless_default().map(|level| level.to_string()),
                survive: Some(placement.survive.to_string()),
                voters: placement.voters,
                unknown: BTreeMap::new(),
            },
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
        (self.placement.spread == 0 && self.slots.moving == 0).then_some(self.slots.shards)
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
        self.convert().map_err(|reason| BackupError::Settings { database: self.name.clone(), reason })
    }

    fn convert(&self) -> Result<CheckedSettings, String> {
        let SavedSettings { limits, placement, reads, .. } = self;
        if let Some(field) = limits.unknown.keys().chain(placement.unknown.keys()).next() {
            return Err(format!("unknown field `{field}`"));
        }
        let eviction = match limits.eviction.trim().to_ascii_lowercase().as_str() {
            "" | NO_EVICTION => String::new(),
            policy if eviction::WORDS.contains(&policy) => policy.to_owned(),
            policy => return Err(format!("unknown eviction policy \"{policy}\"")),
        };
        let cross_shard = limits.cross_shard.as_deref().map(str::parse).transpose()?.unwrap_or_default();
        let allowed = limits.allowed_ips.clone().map(AllowList::parse).transpose();
        let region = |name: &String| Region(name.as_str().into());
        Ok(CheckedSettings {
            limits: Limits {
                allowed: allowed.map_err(|error| error.to_string())?.unwrap_or_default(),
                burst: limits.burst,
                commands_per_day: limits.commands_per_day,
                commands_per_second: limits.commands_per_second,
                connections: limits.connections,
                eviction,
                memory_bytes: limits.memory_bytes,
                request_bytes: limits.request_bytes,
                rpo_seconds: limits.rpo_seconds.unwrap_or(0),
                rto_seconds: limits.rto_seconds.unwrap_or(0),
                is_unarchived: limits.archive == Some(false),
                cross_shard,
                auto_spread: placement.auto_spread.as_deref().map(str::parse).transpose()?,
                total_memory_bytes: limits.total_memory_bytes.unwrap_or(0),
                project: self.project.clone(),
                budget: meridian_topology::Money(limits.budget_billionths.unwrap_or(0)),
                budget_throttle: limits.budget_throttle.unwrap_or(0),
                max_work: limits.max_work.unwrap_or(0),
            },
            placement: Placement {
                home: placement.home.as_ref().filter(|home| !home.is_empty()).map(region),
                read_regions: placement.read_regions.iter().map(region).collect(),
                survive: parse_or(placement.survive.as_deref(), Placement::default().survive)?,
                durability: parse_or(placement.durability.as_deref(), Placement::default().durability)?,
                voters: placement.voters,
            },
            spread: placement.spread,
            quota_by_size: limits.quota_by_size,
            reads: parse_or(reads.as_deref(), ReadLevel::default())?,
        })
    }
}

fn parse_or<T: std::str::FromStr<Err: ToString>>(text: Option<&str>, default: T) -> Result<T, String> {
    text.map_or(Ok(default), |text| text.parse().map_err(|error: T::Err| error.to_string()))
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ShardId, SlotMap};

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

    fn settings_of(Database { limits, placement, spread, reads, .. }: Database) -> CheckedSettings {
        CheckedSettings { limits, placement, spread, reads, quota_by_size: false }
    }

    #[test]
    fn the_json_is_that_of_the_previous_release() {
        assert_eq!(serde_json::to_string(&SavedSettings::of(&shop())).unwrap(), RELEASED);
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
            budget: meridian_topology::Money(5),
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
