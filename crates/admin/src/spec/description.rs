//! A database as JSON, for the HTTP API and `meridian db show --json`.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

use meridian_topology::{Database, ListedDatabase, Traffic, slot_count};
use schemars::JsonSchema;
use serde::Serialize;

use super::{LimitsPatch, PlacementPatch};
use crate::status::MigrationSummary;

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
    /// The part of `memory_bytes` that the leaders have in memory. The rest is only on their disks.
    resident_bytes: Option<u64>,
    /// The keys that the leaders have read from disk since their replicas were opened.
    disk_reads: Option<u64>,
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
            resident_bytes: size.map(|size| size.resident_bytes),
            disk_reads: size.map(|size| size.disk_reads),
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
        DatabaseDescription {
            name: database.name.clone(),
            project: database.limits.project.clone(),
            mode: database.fence.mode.to_string(),
            migration: MigrationSummary::of(database, meridian_rt::clock::wall_ms()),
            limits: LimitsPatch::of(&database.limits),
            memory_limit_bytes: Some(database.memory_limit()).filter(|bytes| *bytes > 0),
            reads: database.reads.to_string(),
            placement: PlacementPatch::of(database),
            durability_pending: None,
            slots: SlotsDescription {
                shards: database.slots.shards().len(),
                moving: database.moving.as_ref().map_or(0, |slot_move| slot_count(&slot_move.runs).into()),
            },
            usage: UsageDescription::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use meridian_topology::{DatabaseId, Limits, ReadLevel, Region, ShardId, SlotMap};

    use super::*;
    use crate::spec::{DatabasePatch, DatabaseSpec};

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
        let settings =
            ["project", "limits", "placement", "reads"].map(|field| (field, description[field].clone()));
        let patch =
            DatabasePatch::parse(serde_json::Value::from_iter(settings).to_string().as_bytes()).unwrap();
        assert_eq!(DatabaseSpec::default().apply(&patch), Ok(DatabaseSpec::of(&database)));
    }
}
