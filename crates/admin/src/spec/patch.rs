//! A request to create or alter a database, and its JSON.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

use std::borrow::Cow;

use meridian_topology::{AllowList, Database, DatabaseChange, DatabaseId, Limits};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{DatabaseSpec, eviction_name};
use crate::{
    AdminError,
    json_body::{self, invalid},
    usage::Amount,
};

/// The limits of a database. 0 is no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Limits")]
pub struct LimitsPatch {
    /// Bytes of data on each shard, counted for one replica.
    #[schemars(with = "u64")]
    pub memory_bytes: Option<u64>,
    /// Bytes of data on all shards together, counted for one replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub total_memory_bytes: Option<u64>,
    /// The eviction policy, a value of `maxmemory-policy`.
    #[schemars(with = "String")]
    pub eviction: Option<String>,
    /// Concurrent connections.
    #[schemars(with = "u64")]
    pub connections: Option<u64>,
    /// The rate limit.
    #[schemars(with = "u64")]
    pub commands_per_second: Option<u64>,
    /// The burst size of the rate limit, in commands. 0: the same as `commands_per_second`.
    #[schemars(with = "u64")]
    pub burst: Option<u64>,
    /// The maximum size of one command.
    #[schemars(with = "u64")]
    pub request_bytes: Option<u64>,
    /// Commands per day (UTC).
    #[schemars(with = "u64")]
    pub commands_per_day: Option<u64>,
    /// Units of work, of about 10 ns each, for one command, script or transaction. 0: the cluster's settings apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub max_work: Option<u64>,
    /// The allowed client networks in CIDR notation. An empty list allows all.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    pub allowed_ips: Option<Vec<String>>,
    /// The recovery point objective: the age that the last good scheduled backup may reach.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub rpo_seconds: Option<u64>,
    /// The recovery time objective: the time that the restore test of a scheduled backup may take.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub rto_seconds: Option<u64>,
    /// `false` leaves the database's changes out of the cluster's archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub archive: Option<bool>,
    /// The cost per calendar month, in the currency of the price list, from which the database raises an alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "f64")]
    pub budget: Option<Amount>,
    /// The rate limit once the budget is spent, in commands per second. 0: the budget only raises an alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub budget_throttle: Option<u64>,
    /// The treatment of commands, transactions and scripts whose keys are on several shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("enum" = ["atomic", "unordered", "refuse"]))]
    pub cross_shard: Option<String>,
}

impl LimitsPatch {
    /// The patch that gives a new database these limits.
    pub fn of(limits: &Limits) -> LimitsPatch {
        LimitsPatch {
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
            budget: (limits.budget.0 > 0).then_some(Amount(limits.budget)),
            budget_throttle: Some(limits.budget_throttle).filter(|rate| *rate > 0),
            cross_shard: limits.cross_shard.unless_default().map(|mode| mode.to_string()),
        }
    }
}

/// Where the replicas of a database should be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Placement")]
pub struct PlacementPatch {
    /// The region where writes are fastest; null: none.
    #[serde(deserialize_with = "json_body::nullable")]
    #[schemars(with = "Option<String>")]
    pub home: Option<Option<String>>,
    /// The failure that the database must survive.
    #[schemars(with = "String", extend("enum" = ["zone", "region"]))]
    pub survive: Option<String>,
    /// Further regions that get a replica for follower reads.
    #[schemars(with = "Vec<String>")]
    pub read_regions: Option<Vec<String>>,
    /// The number of voters; 0: derived from `survive`.
    #[schemars(with = "u32")]
    pub voters: Option<u32>,
    /// The number of exclusive shards; 0: the database shares a shard. Without `auto_spread`, it ends an automatic spread.
    #[schemars(with = "u32")]
    pub spread: Option<u32>,
    /// `auto` or `auto:MIN-MAX`: the cluster splits and merges the database, and `spread` is its present number of shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub auto_spread: Option<String>,
    /// With `memory`, the writes of the last 100 ms may be lost if most voters crash or are cut off. Descriptions omit `disk`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("enum" = ["disk", "memory"]))]
    pub durability: Option<String>,
}

impl PlacementPatch {
    /// The patch that gives a new database the placement of this one.
    pub fn of(Database { placement, spread, limits, .. }: &Database) -> PlacementPatch {
        PlacementPatch {
            home: Some(placement.home.as_ref().map(ToString::to_string)),
            survive: Some(placement.survive.to_string()),
            read_regions: Some(placement.read_regions.iter().map(ToString::to_string).collect()),
            voters: Some(placement.voters),
            spread: Some(*spread),
            durability: placement.durability.unless_default().map(|level| level.to_string()),
            auto_spread: limits.auto_spread.map(|bounds| bounds.to_string()),
        }
    }
}

/// Settings of a database. Omitted fields keep their values. Limits may stand in `limits` or at the top level.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Alteration", transform = add_top_level_limits)]
pub struct DatabasePatch {
    /// The name of the database. It cannot change.
    #[schemars(with = "String")]
    pub name: Option<String>,
    /// The label by which lists and usage are grouped. An empty one removes it.
    #[schemars(with = "String")]
    pub project: Option<String>,
    /// The limits to set.
    pub limits: LimitsPatch,
    /// The parts of the placement to set.
    pub placement: PlacementPatch,
    /// The default read level.
    #[schemars(with = "String")]
    pub reads: Option<String>,
}

/// The schemas of the limits, by their names.
fn limit_properties() -> Map<String, Value> {
    let limits = LimitsPatch::json_schema(&mut SchemaGenerator::default());
    limits.get("properties").and_then(Value::as_object).cloned().unwrap_or_default()
}

fn add_top_level_limits(schema: &mut Schema) {
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        properties.extend(limit_properties());
    }
}

impl DatabasePatch {
    /// Parses and validates the body of a request.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if a field is unknown or has a wrong value.
    pub fn parse(body: &[u8]) -> Result<DatabasePatch, AdminError> {
        let mut fields = json_body::object(body)?;
        let [limits, placement] = ["limits", "placement"].map(|name| match fields.remove(name) {
            None | Some(Value::Null) => Ok(Map::new()),
            Some(Value::Object(nested)) => Ok(nested),
            Some(_) => Err(invalid(format!("`{name}`: expected an object"))),
        });
        let mut limits = limits?;
        for name in limit_properties().keys() {
            if let Some(value) = fields.remove(name).filter(|value| !value.is_null())
                && limits
                    .insert(name.clone(), value.clone())
                    .is_some_and(|other| other != value && !other.is_null())
            {
                return Err(invalid(format!("`{name}` is given twice, with different values")));
            }
        }
        let limits = json_body::read(limits)?;
        let placement = json_body::read(placement?)?;
        let patch = DatabasePatch { limits, placement, ..json_body::read(fields)? };
        DatabaseSpec::default().apply(&patch).map(|_| patch)
    }

    /// The change that applies this patch to `before`, or `None` if the patch changes nothing.
    pub(crate) fn alteration(
        &self,
        id: DatabaseId,
        before: &Database,
    ) -> Result<Option<DatabaseChange>, AdminError> {
        if self.name.as_ref().is_some_and(|name| *name != before.name) {
            return Err(invalid("`name`: a database cannot be renamed"));
        }
        if id == DatabaseId::DEFAULT && self.limits.total_memory_bytes > Some(0) {
            return Err(AdminError::invalid(
                "the database \"default\" has no total memory limit: `CONFIG SET maxmemory` limits it",
            ));
        }
        let mut spec = DatabaseSpec::of(before);
        if self.placement.auto_spread.is_some() && spec.spread == 0 {
            // `init` gives `default` its shards without a spread.
            spec.spread = before.slots.shards().len() as u32;
        }
        Ok(spec.apply(self)?.alteration(id, before))
    }
}

/// A request to create a database: a [`DatabasePatch`] whose name is required.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewDatabase {
    /// The name of the database.
    pub name: String,
    /// The settings that differ from the defaults.
    pub patch: DatabasePatch,
}

impl NewDatabase {
    /// Parses and validates the body of a request.
    ///
    /// # Errors
    /// As [`DatabasePatch::parse`], and if the name is missing.
    pub fn parse(body: &[u8]) -> Result<NewDatabase, AdminError> {
        let patch = DatabasePatch::parse(body)?;
        Ok(NewDatabase { name: patch.name.clone().ok_or_else(|| invalid("missing field `name`"))?, patch })
    }
}

impl JsonSchema for NewDatabase {
    fn schema_name() -> Cow<'static, str> {
        "NewDatabase".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = DatabasePatch::json_schema(generator);
        schema.insert("required".to_owned(), json!(["name"]));
        schema
    }
}

/// The `name` in the body of a request, even if its other fields are invalid. For the audit log.
pub fn requested_name(body: &[u8]) -> Option<String> {
    Some(json_body::object(body).ok()?.get("name")?.as_str()?.to_owned())
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ReadLevel, Region, ShardId, SlotMap};

    use super::*;

    fn shop() -> Database {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        database.limits = Limits { memory_bytes: 5, connections: 7, ..Limits::default() };
        database.placement.home = Some(Region("fra".into()));
        database
    }

    fn patch(body: &str) -> Result<Option<DatabaseChange>, String> {
        let change = DatabasePatch::parse(body.as_bytes());
        change.and_then(|patch| patch.alteration(DatabaseId(1), &shop())).map_err(|error| error.to_string())
    }

    #[test]
    fn limits_are_flat_or_nested_and_those_not_named_stay() {
        for body in [
            r#"{"connections":0,"eviction":"AllKeys-LRU"}"#,
            r#"{"limits":{"connections":0.0,"eviction":"allkeys-lru"},"placement":{"home":"fra"}}"#,
            "\u{feff}{\"limits\":{\"connections\":0},\"eviction\":\"allkeys-lru\"}",
        ] {
            let Ok(Some(DatabaseChange::Alter {
                limits: Some(limits), reads: None, placement: None, ..
            })) = patch(body)
            else {
                panic!("{body}");
            };
            assert_eq!((limits.memory_bytes, limits.connections, &*limits.eviction), (5, 0, "allkeys-lru"));
        }
    }

    #[test]
    fn repeating_the_settings_changes_nothing() {
        let placement = r#"{"home":"fra","survive":"zone","read_regions":[],"voters":0,"spread":0}"#;
        let all =
            format!(r#"{{"name":"shop","memory_bytes":5,"reads":"linearizable","placement":{placement}}}"#);
        for body in ["", "{}", r#"{"placement":{}}"#, &all] {
            assert_eq!(patch(body), Ok(None), "{body}");
        }
    }

    #[test]
    fn an_automatic_spread_lasts_until_a_number_replaces_it() {
        let mut spec = DatabaseSpec::default();
        for (placement, spread, is_automatic) in [
            (r#"{"auto_spread":"auto:2-4"}"#, 2, true),
            (r#"{"voters":3}"#, 2, true),
            (r#"{"auto_spread":"auto:2-4","spread":4}"#, 2, true),
            (r#"{"spread":4}"#, 4, false),
            (r#"{"auto_spread":"auto:1-3"}"#, 3, true),
        ] {
            let body = format!(r#"{{"placement":{placement}}}"#);
            spec = spec.apply(&DatabasePatch::parse(body.as_bytes()).unwrap()).unwrap();
            assert_eq!((spec.spread, spec.limits.auto_spread.is_some()), (spread, is_automatic), "{body}");
        }
    }

    #[test]
    fn null_removes_the_home() {
        let changed = patch(r#"{"placement":{"home":null},"reads":"session"}"#);
        let Ok(Some(DatabaseChange::Alter { placement: Some((placement, 0)), reads, .. })) = changed else {
            panic!("{changed:?}");
        };
        assert_eq!((placement.home, reads), (None, Some(ReadLevel::Session)));
    }

    #[test]
    fn a_wrong_field_is_named() {
        for (body, named) in [
            (r#"{"limit":{"memory_bytes":1}}"#, "unknown field `limit`"),
            (r#"{"home":"fra"}"#, "unknown field `home`"),
            (r#"{"limits":{"memory":1}}"#, "unknown field `memory`"),
            (r#"{"placement":{"region":null}}"#, "unknown field `region`"),
            (r#"{"burst":1,"limits":{"burst":2}}"#, "`burst` is given twice"),
            (r#"{"placement":["fra"]}"#, "`placement`: expected an object"),
            (r#"{"burst":1.5}"#, "`burst`"),
            (r#"{"burst":-1}"#, "`burst`"),
            (r#"{"burst":1e30}"#, "`burst`"),
            (r#"{"burst":"1"}"#, "`burst`"),
            (r#"{"max_work":5}"#, "between 1000000 and"),
            (r#"{"placement":{"spread":4294967296}}"#, "`spread`"),
            (r#"{"placement":{"auto_spread":"auto:3-2"}}"#, "auto:MIN-MAX"),
            (r#"{"placement":{"auto_spread":"auto"}}"#, "memory limit per shard"),
            (r#"{"placement":{"auto_spread":"auto"},"cross_shard":"refuse"}"#, "atomic or unordered"),
            (r#"{"reads":5}"#, "`reads`"),
            (r#"{"reads":"strong"}"#, "linearizable"),
            (r#"{"eviction":"lru"}"#, "allkeys-lru"),
            (r#"{"name":"other"}"#, "renamed"),
        ] {
            assert!(patch(body).is_err_and(|line| line.contains(named)), "{body}: {:?}", patch(body));
        }
    }
}
