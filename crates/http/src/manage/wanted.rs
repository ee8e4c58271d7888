//! The body of `POST` and `PATCH`: the settings that a database is to have. What is left out stays as it is.

use meridian_topology::{
    AllowList, Database, DatabaseChange, DatabaseId, Limits, Placement, ReadLevel, UserChange,
};

use super::{Failed, checked_eviction, fields::Fields, placement::WantedPlacement};

/// The fields of `limits`, which may stand at the top level too.
const LIMITS: [&str; 8] = [
    "memory_bytes",
    "eviction",
    "connections",
    "commands_per_second",
    "burst",
    "request_bytes",
    "commands_per_day",
    "allowed_ips",
];

/// Limits as they are asked for. 0 is no limit.
#[derive(Clone, Debug)]
struct WantedLimits {
    memory_bytes: Option<u64>,
    eviction: Option<String>,
    connections: Option<u64>,
    commands_per_second: Option<u64>,
    burst: Option<u64>,
    request_bytes: Option<u64>,
    commands_per_day: Option<u64>,
    allowed_ips: Option<Vec<String>>,
}

impl WantedLimits {
    fn read(mut fields: Fields) -> Result<WantedLimits, Failed> {
        let wanted = WantedLimits {
            memory_bytes: fields.count("memory_bytes")?,
            eviction: fields.take("eviction")?,
            connections: fields.count("connections")?,
            commands_per_second: fields.count("commands_per_second")?,
            burst: fields.count("burst")?,
            request_bytes: fields.count("request_bytes")?,
            commands_per_day: fields.count("commands_per_day")?,
            allowed_ips: fields.take("allowed_ips")?,
        };
        fields.finish().map(|()| wanted)
    }

    fn over(self, before: &Limits) -> Result<Limits, Failed> {
        let eviction = self.eviction.unwrap_or_else(|| before.eviction.clone());
        let allowed = self.allowed_ips.map_or_else(|| Ok(before.allowed.clone()), AllowList::parse);
        Ok(Limits {
            allowed: allowed.map_err(Failed::bad_request)?,
            memory_bytes: self.memory_bytes.unwrap_or(before.memory_bytes),
            eviction: checked_eviction(&eviction).map_err(Failed::bad_request)?,
            connections: self.connections.unwrap_or(before.connections),
            commands_per_second: self.commands_per_second.unwrap_or(before.commands_per_second),
            burst: self.burst.unwrap_or(before.burst),
            request_bytes: self.request_bytes.unwrap_or(before.request_bytes),
            commands_per_day: self.commands_per_day.unwrap_or(before.commands_per_day),
        })
    }
}

/// The settings of a database that a request asks for.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) name: Option<String>,
    limits: WantedLimits,
    placement: WantedPlacement,
    reads: Option<ReadLevel>,
}

impl Wanted {
    /// # Errors
    /// 400 for a field that is unknown or has a wrong value.
    pub(super) fn parse(body: &[u8]) -> Result<Wanted, Failed> {
        let mut fields = Fields::parse(body)?;
        let name = fields.take("name")?;
        let mut limits = fields.object("limits")?;
        let placement = WantedPlacement::read(fields.object("placement")?)?;
        let reads = fields.take::<String>("reads")?.map(|level| level.parse::<ReadLevel>());
        let reads = reads.transpose().map_err(Failed::bad_request)?;
        fields.nest(&LIMITS, &mut limits)?;
        fields.finish()?;
        Ok(Wanted { name, limits: WantedLimits::read(limits)?, placement, reads })
    }

    /// The change that creates the database.
    pub(super) fn creation(self, name: &str, users: Vec<UserChange>) -> Result<DatabaseChange, Failed> {
        let (placement, spread) = self.placement.over(&Placement::default(), 0)?;
        let (limits, reads) = (self.limits.over(&Limits::default())?, self.reads.unwrap_or_default());
        Ok(DatabaseChange::Create { name: name.to_owned(), limits, users, placement, spread, reads })
    }

    /// The change of only what differs from `before`, if anything does: any placement in it takes a database off a shared shard.
    pub(super) fn alteration(
        self,
        id: DatabaseId,
        before: &Database,
    ) -> Result<Option<DatabaseChange>, Failed> {
        if self.name.is_some_and(|name| name != before.name) {
            return Err(Failed::bad_request("invalid request: `name`: a database cannot be renamed"));
        }
        let limits = Some(self.limits.over(&before.limits)?).filter(|limits| *limits != before.limits);
        let reads = self.reads.filter(|reads| *reads != before.reads);
        let placement = Some(self.placement.over(&before.placement, before.spread)?)
            .filter(|(placement, spread)| *placement != before.placement || *spread != before.spread);
        let changes = limits.is_some() || reads.is_some() || placement.is_some();
        let (name, seen) = (before.name.clone(), (id, before.revision));
        Ok(changes.then_some(DatabaseChange::Alter { name, seen, limits, reads, placement }))
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Region, ShardId, SlotMap};

    use super::*;

    fn shop() -> Database {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        database.limits = Limits { memory_bytes: 5, connections: 7, ..Limits::default() };
        database.placement.home = Some(Region("fra".into()));
        database
    }

    fn patch(body: &str) -> Result<Option<DatabaseChange>, String> {
        let change =
            Wanted::parse(body.as_bytes()).and_then(|wanted| wanted.alteration(DatabaseId(1), &shop()));
        change.map_err(|Failed(_, line)| line)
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
        let placement = super::super::shown_placement(&shop());
        let all =
            format!(r#"{{"name":"shop","memory_bytes":5,"reads":"linearizable","placement":{placement}}}"#);
        for body in ["", "{}", r#"{"placement":{}}"#, &all] {
            assert_eq!(patch(body), Ok(None), "{body}");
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
            (r#"{"burst":1.5}"#, "`burst`"),
            (r#"{"burst":-1}"#, "`burst`"),
            (r#"{"burst":1e30}"#, "`burst`"),
            (r#"{"burst":"1"}"#, "`burst`"),
            (r#"{"placement":{"spread":4294967296}}"#, "`spread`"),
            (r#"{"reads":5}"#, "`reads`"),
            (r#"{"reads":"strong"}"#, "linearizable"),
            (r#"{"eviction":"lru"}"#, "allkeys-lru"),
            (r#"{"name":"other"}"#, "renamed"),
        ] {
            assert!(patch(body).is_err_and(|line| line.contains(named)), "{body}: {:?}", patch(body));
        }
    }
}
