//! A database as JSON, for the HTTP API, `meridian db show --json` and the manifest of a backup.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

use meridian_topology::{AllowList, Database, DatabaseChange, ListedDatabase, Traffic, slot_count};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::{DatabasePatch, DatabaseSpec, LimitsPatch, PlacementPatch, eviction_name};
use crate::{AdminError, status::MigrationSummary};

/// A database with its settings and its usage.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DatabaseDescription {
    name: String,
    /// The label by which lists and usage are grouped; empty if it has none.
    project: String,
    /// `open`; `loading` while a restore has closed the database to its clients; `following` while it is a copy of a
    /// Redis that is being migrated; or `read-only`.
    mode: String,
    /// Present only during a migration from a Redis.
    #[serde(skip_serializing_if = "Option::is_none")]
    migration: Option<MigrationSummary>,
    limits: LimitsPatch,
    /// The memory that all its shards may hold together, to compare `usage.memory_bytes` with; null without a limit.
    memory_limit_bytes: Option<u64>,
    reads: String,
    placement: PlacementPatch,
    /// Present and true until a change to the durability `disk` has taken effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    durability_pending: Option<bool>,
    slots: SlotsDescription,
    usage: UsageDescription,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct SlotsDescription {
    /// The number of shards that own slots of the database.
    shards: usize,
    /// The number of slots that are being migrated.
    moving: u32,
}

/// A figure that is unknown is null.
#[derive(Debug, Default, Serialize, JsonSchema)]
#[schemars(inline)]
struct UsageDescription {
    memory_bytes: Option<u64>,
    /// The size of one replica on disk: the keys in the last snapshot, and the commands in the log since then.
    storage_bytes: Option<u64>,
    keys: Option<u64>,
    /// The age of the sizes and of `keys`, if a shard has stopped reporting them.
    age_ms: Option<u64>,
    connections: Option<u64>,
    commands_per_second: Option<u64>,
    today: Option<TrafficDescription>,
    total: Option<TrafficDescription>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct TrafficDescription {
    commands: u64,
    input_bytes: u64,
    output_bytes: u64,
}

impl From<Traffic> for TrafficDescription {
    fn from(Traffic { commands, input_bytes, output_bytes }: Traffic) -> TrafficDescription {
        TrafficDescription { commands, input_bytes, output_bytes }
    }
}

impl DatabaseDescription {
    /// Describes a database. Its settings have the form of a patch, so a client can send them back unchanged.
    pub fn of(listed: &ListedDatabase) -> DatabaseDescription {
        let size = listed.size.value();
        let usage = UsageDescription {
            memory_bytes: size.map(|size| size.memory_bytes),
            storage_bytes: size.map(|size| size.storage_bytes),
            keys: size.map(|size| size.keys),
            age_ms: listed.size.age_ms(),
            connections: Some(listed.connections),
            commands_per_second: Some(listed.rate),
            today: Some(listed.today.into()),
            total: Some(listed.total.into()),
        };
        DatabaseDescription { usage, ..DatabaseDescription::without_usage(&listed.database) }
    }

    /// Makes the load unknown unless the meta group has a leader, which collects it.
    #[must_use]
    pub fn checked_by(mut self, has_meta_leader: bool) -> DatabaseDescription {
        if !has_meta_leader {
            self.usage = UsageDescription { connections: None, commands_per_second: None, ..self.usage };
        }
        self
    }

    /// Adds whether the shards of `database` have its durability yet.
    #[must_use]
    pub fn placed_in(self, map: &meridian_topology::ClusterMap, database: &Database) -> DatabaseDescription {
        let is_pending = map.guaranteed_durability(database) > database.placement.durability;
        DatabaseDescription { durability_pending: is_pending.then_some(true), ..self }
    }

    /// Describes a database while no meta leader tells its usage.
    pub fn without_usage(database: &Database) -> DatabaseDescription {
        let limits = &database.limits;
        let placement = &database.placement;
        DatabaseDescription {
            name: database.name.clone(),
            project: limits.project.clone(),
            mode: database.fence.mode.to_string(),
            migration: MigrationSummary::of(database, meridian_rt::clock::wall_ms()),
            limits: LimitsPatch {
                memory_bytes: Some(limits.memory_bytes),
                total_memory_bytes: Some(limits.total_memory_bytes).filter(|bytes| *bytes > 0),
                eviction: Some(eviction_name(limits).to_owned()),
                connections: Some(limits.connections),
                commands_per_second: Some(limits.commands_per_second),
                burst: Some(limits.burst),
                request_bytes: Some(limits.request_bytes),
                commands_per_day: Some(limits.commands_per_day),
                max_work: Some(limits.max_work).filter(|units| *units > 0),
                allowed_ips: (limits.allowed != AllowList::default()).then(|| limits.allowed.networks()),
                rpo_seconds: Some(limits.rpo_seconds).filter(|seconds| *seconds > 0),
                rto_seconds: Some(limits.rto_seconds).filter(|seconds| *seconds > 0),
                archive: limits.is_unarchived.then_some(false),
                budget: (limits.budget.0 > 0).then_some(crate::usage::Amount(limits.budget)),
                budget_throttle: Some(limits.budget_throttle).filter(|rate| *rate > 0),
                cross_shard: limits.cross_shard.unless_default().map(|mode| mode.to_string()),
            },
            memory_limit_bytes: Some(database.memory_limit()).filter(|bytes| *bytes > 0),
            reads: database.reads.to_string(),
            placement: PlacementPatch {
                home: Some(placement.home.as_ref().map(ToString::to_string)),
                survive: Some(placement.survive.to_string()),
                read_regions: Some(placement.read_regions.iter().map(ToString::to_string).collect()),
                voters: Some(placement.voters),
                spread: Some(database.spread),
                durability: placement.durability.unless_default().map(|level| level.to_string()),
                auto_spread: limits.auto_spread.map(|bounds| bounds.to_string()),
            },
            durability_pending: None,
            slots: SlotsDescription {
                shards: database.slots.shards().len(),
                moving: database.moving.as_ref().map_or(0, |slot_move| slot_count(&slot_move.runs).into()),
            },
            usage: UsageDescription::default(),
        }
    }
}

/// The change that creates the database `name` with the settings in the JSON of a [`DatabaseDescription`].
///
/// # Errors
/// [`AdminError::Invalid`] if the JSON is no object, or has a setting that this version does not know.
pub fn creation_from_description(name: &str, description: &Value) -> Result<DatabaseChange, AdminError> {
    if !description.is_object() {
        return Err(AdminError::invalid("the description of the database is not a JSON object"));
    }
    let settings =
        ["project", "limits", "placement", "reads"].map(|field| (field, description[field].clone()));
    let patch = DatabasePatch::parse(Value::from_iter(settings).to_string().as_bytes())?;
    Ok(DatabaseSpec::default().apply(&patch)?.creation(name, Vec::new()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use meridian_topology::{DatabaseId, Limits, ReadLevel, Region, ShardId, SlotMap};

    use super::*;

    #[test]
    fn a_database_is_created_from_its_description() {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        database.limits = Limits { memory_bytes: 5, eviction: "allkeys-lru".to_owned(), ..Limits::default() };
        database.reads = ReadLevel::Session;
        database.placement.home = Some(Region("iad".into()));
        let listed = ListedDatabase {
            last_used_ms: [].into(),
            id: DatabaseId(3),
            database: database.clone(),
            connections: 1,
            rate: 2,
            size: meridian_topology::Measured::Unknown,
            total: Traffic::default(),
            today: Traffic::default(),
        };
        let description = json!(DatabaseDescription::of(&listed));
        assert!(description["limits"].get("allowed_ips").is_none());
        assert!(description["usage"]["keys"].is_null() && description["usage"]["connections"] == 1);
        let create = DatabaseSpec::of(&database).creation("copy", Vec::new());
        assert_eq!(creation_from_description("copy", &description), Ok(create));
        let unknown = json!({ "name": "shop", "limits": { "wishes": 3 } });
        assert!(creation_from_description("copy", &unknown).is_err());
    }
}
