//! Fetches the cluster's events from the replicas of the meta group, and words them. It needs no meta leader.
//!
//! The doc comments of the JSON types become descriptions in the OpenAPI document.

use std::time::Duration;

use futures_util::future::join_all;
use meridian_proto::{
    admin::{Call, ListEventsRequest},
    convert::bytes_of_u128,
    meta::{Event, EventKind},
};
use meridian_topology::{
    ShardId,
    units::{DurationSetting, counted, size},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    AdminError, ClusterClient,
    credentials::format_time,
    findings::{Severity, checks, named},
};

/// How long a replica may take to answer. A dead node delays the result by this much.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The events that a reader wants.
#[derive(Clone, Debug)]
pub struct EventQuery {
    /// The most events.
    pub limit: u32,
    /// Only those with a lower id.
    pub before: Option<u64>,
    /// Only those about this database.
    pub database: Option<String>,
    /// Only those about this node.
    pub node: Option<u64>,
}

/// Something that has happened in the cluster.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Event")]
pub struct EventDescription {
    /// Counts from 1.
    pub id: u64,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// Such as `leader_changed`, `database_changed`, `backup_ended` or `finding_raised`.
    pub kind: String,
    /// The event as a sentence.
    pub text: String,
    /// The severity of a finding; null for other events.
    pub severity: Option<Severity>,
    /// The nodes that it concerns.
    pub nodes: Vec<u64>,
    /// The shards that it concerns. 0 is the meta group.
    pub shards: Vec<u32>,
    /// The first 32 databases that it concerns.
    pub databases: Vec<String>,
}

impl From<Event> for EventDescription {
    fn from(event: Event) -> EventDescription {
        let is_finding = matches!(event.kind(), EventKind::FindingRaised | EventKind::FindingResolved);
        let is_critical = event.details.get(2).is_some_and(|severity| severity == "critical");
        EventDescription {
            id: event.id,
            time_ms: event.time_ms,
            kind: match event.kind() {
                EventKind::Unspecified => "unknown".to_owned(),
                kind => kind.as_str_name().trim_start_matches("EVENT_KIND_").to_ascii_lowercase(),
            },
            text: text(&event),
            severity: is_finding.then_some(if is_critical { Severity::Critical } else { Severity::Warning }),
            nodes: event.nodes,
            shards: event.shards,
            databases: event.databases,
        }
    }
}

/// Describes a loss of writes. `kept_ms` is the time of the last entry that has survived.
pub fn loss_text(kept_ms: u64) -> String {
    format!(
        "a majority of the voters has crashed or was cut off, and up to 100 ms of writes after {} may be lost",
        format_time(kept_ms)
    )
}

/// Words a detail of the form `name=value`.
fn change(detail: &str) -> String {
    let Some((name, value)) = detail.split_once('=') else { return detail.replace('_', " ") };
    let of_bytes = name.strip_suffix("_bytes").or((name == "maxmemory").then_some(name));
    let (name, value) = match (of_bytes, name.strip_suffix("_seconds"), value.parse::<u64>()) {
        (Some(name), _, Ok(0)) | (_, Some(name), Ok(0)) => (name.replace('_', " "), "unset".to_owned()),
        (Some(name), _, Ok(bytes)) => (name.replace('_', " "), size(bytes)),
        (_, Some(name), Ok(seconds)) => {
            (name.to_owned(), DurationSetting(Duration::from_secs(seconds)).to_string())
        }
        _ if value.is_empty() => (name.to_owned(), "unset".to_owned()),
        _ => (name.to_owned(), value.to_owned()),
    };
    format!("{name} is now {value}")
}

fn text(event: &Event) -> String {
    let detail = |at: usize| event.details.get(at).map_or("", String::as_str);
    let node = |at: usize| event.nodes.get(at).copied().unwrap_or_default();
    let name = |shard: &u32| ShardId(*shard).label();
    let names: Vec<String> = event.shards.iter().map(name).collect();
    let shards = named("shard", &names);
    let route = format!("from shard {}", names.join(" to shard "));
    let databases = named("database", &event.databases);
    let of = if event.databases.is_empty() { String::new() } else { format!(" of {databases}") };
    let first = detail(0);
    let changes = || event.details.iter().map(|detail| change(detail)).collect::<Vec<_>>().join(", ");
    match event.kind() {
        EventKind::Unspecified => "an event of a later version".to_owned(),
        EventKind::NodeJoined => format!("node {} has joined in region {first}", node(0)),
        EventKind::NodeStarted => format!("node {} has started with version {first}", node(0)),
        EventKind::NodeState => format!("node {} is now {first}", node(0)),
        EventKind::NodeRemoved => format!("node {} was removed", node(0)),
        EventKind::LeaderChanged => format!("node {} leads {shards} instead of node {}", node(0), node(1)),
        EventKind::ReplicasChanged => {
            format!("the voters of {shards} are now on {}", named("node", &event.nodes))
        }
        EventKind::WritesLost => {
            format!("{shards}{of}: {}", loss_text(first.parse().unwrap_or_default()))
        }
        EventKind::DatabaseCreated => format!("{databases} was created"),
        EventKind::DatabaseChanged => format!("{databases} was changed: {}", changes()),
        EventKind::DatabaseDropped => format!("{databases} was dropped"),
        EventKind::DatabaseMode => format!("{databases} is now {first}"),
        EventKind::MoveStarted => format!("a move of {}{of} has begun {route}", counted(first, "slot")),
        EventKind::MoveEnded => format!("the move{of} {route} is {first}"),
        EventKind::MigrationStep => format!("the migration{of}: {first}"),
        EventKind::SettingChanged => format!("the cluster was changed: {}", changes()),
        EventKind::BackupEnded if first == "done" => "a scheduled backup is done".to_owned(),
        EventKind::BackupEnded => format!("a scheduled backup{of} has failed: {}", detail(1)),
        EventKind::JobStarted => format!("a {first}{of} was requested as job {}", detail(1)),
        EventKind::JobEnded => format!("the {first}{of}, job {}, has ended: {}", detail(1), detail(2)),
        EventKind::FindingRaised => {
            format!("{}: {}: {}", detail(2), checks::title(first, detail(1)), detail(3))
        }
        EventKind::FindingResolved => format!("resolved: {}", checks::title(first, detail(1))),
        EventKind::Muted => {
            let until = detail(1).parse().map(format_time).unwrap_or_default();
            format!("the check {first}{of} is muted until {until}. {}", detail(2)).trim_end().to_owned()
        }
        EventKind::Unmuted => format!("the check {first}{of} is no longer muted"),
    }
}

impl ClusterClient {
    /// The events, newest first, from the replica of the meta group that has the most.
    ///
    /// # Errors
    /// If no replica answers.
    #[meridian_rt::boxed]
    pub async fn events(&self, query: EventQuery) -> Result<Vec<EventDescription>, AdminError> {
        let map = self.any_members().await?;
        let EventQuery { limit, before, database, node } = query;
        let request =
            ListEventsRequest { cluster: bytes_of_u128(map.cluster.0), limit, before, database, node };
        let newest =
            self.ask_meta_replicas(&map, &request).await?.into_iter().max_by_key(|answer| answer.last_id);
        Ok(newest.unwrap_or_default().events.into_iter().map(EventDescription::from).collect())
    }

    /// The answers of the nodes with a replica of the meta group: at least one.
    ///
    /// # Errors
    /// If none answers.
    pub(crate) async fn ask_meta_replicas<C: Call>(
        &self,
        map: &meridian_topology::ClusterMap,
        request: &C,
    ) -> Result<Vec<C::Response>, AdminError> {
        let replicas = map.shards.get(&ShardId::META).into_iter().flat_map(|info| info.replicas.keys());
        let calls = replicas
            .filter_map(|node| map.nodes.get(node))
            .map(|node| self.call_node(node, LIST_TIMEOUT, request.clone()));
        let mut last_error = AdminError::NotApplied("no node is known".to_owned());
        let answers = join_all(calls.collect::<Vec<_>>()).await.into_iter();
        let answers: Vec<_> =
            answers.filter_map(|answer| answer.map_err(|error| last_error = error).ok()).collect();
        if answers.is_empty() { Err(last_error) } else { Ok(answers) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_worded_with_units() {
        let details =
            ["total_memory_bytes=3145728", "memory_bytes=0", "rto_seconds=120", "home=", "name=a=b"];
        let event = Event {
            kind: EventKind::DatabaseChanged.into(),
            databases: vec!["shop".to_owned()],
            details: details.map(str::to_owned).into(),
            ..Event::default()
        };
        assert_eq!(
            text(&event),
            "database shop was changed: total memory is now 3MB, memory is now unset, rto is now 2m, home is now unset, \
             name is now a=b"
        );
    }
}
