//! Derives events from the difference between two maps.
//!
//! Events are replicated state: a change to their kinds, order or details needs a new format.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::meta::{Event, EventKind};
use meridian_topology::{
    ClusterMap, Database, Job, JobOutcome, JobWork, Limits, Mute, NodeId, NodeState, ShardId, slot_count,
};

use super::journal::NAMES_MAX;

pub(super) fn between(before: &ClusterMap, after: &ClusterMap) -> Vec<Event> {
    let mut events = nodes(before, after);
    events.extend(shards(before, after));
    let mut gone = Vec::new();
    for id in after.databases.changed_since(&before.databases) {
        match (before.databases.get(&id), after.databases.get(&id)) {
            (None, Some(new)) => events.push(about(new, EventKind::DatabaseCreated, Vec::new())),
            (Some(old), Some(new)) => events.extend(database(old, new)),
            // A database without replicas is forgotten by the command that drops it.
            (Some(old), None) if !old.dropped => {
                gone.push(about(old, EventKind::DatabaseDropped, Vec::new()))
            }
            (_, None) => {}
        }
    }
    events.extend(gone);
    events.extend(settings(before, after));
    events.extend(backup(before, after));
    events.extend(after.jobs.iter().filter_map(|new| job(before.job(new.id), new)));
    events.extend(mutes(before, after));
    events
}

fn event(kind: EventKind, details: Vec<String>) -> Event {
    Event { kind: kind.into(), details, ..Event::default() }
}

fn about(database: &Database, kind: EventKind, details: Vec<String>) -> Event {
    Event { databases: vec![database.name.clone()], ..event(kind, details) }
}

fn nodes(before: &ClusterMap, after: &ClusterMap) -> Vec<Event> {
    let changed = after.nodes.values().filter_map(|new| {
        let state = match new.state {
            NodeState::Active => "active",
            NodeState::Drained => "drained",
            NodeState::Leaving => "leaving",
            NodeState::Lost => "lost",
        };
        let (kind, detail) = match before.nodes.get(&new.id) {
            None => (EventKind::NodeJoined, &*new.region.0),
            Some(old) if old.state != new.state => (EventKind::NodeState, state),
            Some(old) if old.generation != new.generation => (EventKind::NodeStarted, &*new.version),
            Some(_) => return None,
        };
        Some(Event { nodes: vec![new.id.0], ..event(kind, vec![detail.to_owned()]) })
    });
    let removed = before.nodes.keys().filter(|id| !after.nodes.contains_key(id));
    changed
        .chain(removed.map(|id| Event { nodes: vec![id.0], ..event(EventKind::NodeRemoved, Vec::new()) }))
        .collect()
}

/// Shards that have changed alike share an event, so that the loss of a node does not push out the history.
fn shards(before: &ClusterMap, after: &ClusterMap) -> Vec<Event> {
    let mut alike: BTreeMap<(EventKind, Vec<NodeId>), BTreeSet<ShardId>> = BTreeMap::new();
    for (id, new) in &after.shards {
        let Some(old) = before.shards.get(id) else { continue };
        if let Some((to, from)) = new.leader_hint.zip(old.leader_hint).filter(|(to, from)| to != from) {
            alike.entry((EventKind::LeaderChanged, vec![to, from])).or_default().insert(*id);
        }
        if old.durability.loss != new.durability.loss {
            alike.entry((EventKind::WritesLost, Vec::new())).or_default().insert(*id);
        }
        if !old.replicas.is_empty() && !old.voters().eq(new.voters()) {
            alike.entry((EventKind::ReplicasChanged, new.voters().collect())).or_default().insert(*id);
        }
    }
    let events = alike.into_iter().map(|((kind, nodes), shards)| {
        let kept_ms = shards.iter().map(|shard| after.shards[shard].durability.loss.kept_ms).min();
        let detail =
            if kind == EventKind::WritesLost { kept_ms.map(|kept_ms| kept_ms.to_string()) } else { None };
        let first_on =
            |shard: &ShardId| after.databases.on(*shard).filter(|(_, one)| !one.dropped).take(NAMES_MAX);
        let databases: BTreeMap<_, _> = shards.iter().flat_map(first_on).collect();
        Event {
            nodes: nodes.iter().map(|node| node.0).collect(),
            databases: databases.values().map(|database| database.name.clone()).collect(),
            shards: shards.iter().map(|shard| shard.0).collect(),
            ..event(kind, Vec::from_iter(detail))
        }
    });
    events.collect()
}

fn database(old: &Database, new: &Database) -> Vec<Event> {
    if new.dropped {
        return Vec::from_iter((!old.dropped).then(|| about(new, EventKind::DatabaseDropped, Vec::new())));
    }
    let mut events = Vec::new();
    let earlier = database_settings(old);
    let changed: Vec<String> =
        database_settings(new).into_iter().filter(|one| !earlier.contains(one)).collect();
    if !changed.is_empty() {
        events.push(about(new, EventKind::DatabaseChanged, changed));
    }
    if old.fence.mode != new.fence.mode {
        events.push(about(new, EventKind::DatabaseMode, vec![new.fence.mode.to_string()]));
    }
    let step = |database: &Database| database.live.as_ref().map(|live| live.step);
    if step(old) != step(new) {
        let step = step(new).map_or_else(|| "ended".to_owned(), |step| step.to_string());
        events.push(about(new, EventKind::MigrationStep, vec![step]));
    }
    let moved = match (&old.moving, &new.moving) {
        (None, Some(begun)) => Some((EventKind::MoveStarted, begun, slot_count(&begun.runs).to_string())),
        (Some(ended), None) => {
            let outcome = if old.slots == new.slots { "cancelled" } else { "done" };
            Some((EventKind::MoveEnded, ended, outcome.to_owned()))
        }
        _ => None,
    };
    events.extend(moved.map(|(kind, moving, detail)| Event {
        shards: vec![moving.from.0, moving.to.0],
        ..about(new, kind, vec![detail])
    }));
    events
}

fn database_settings(Database { limits, placement, spread, reads, .. }: &Database) -> Vec<String> {
    let Limits {
        memory_bytes, total_memory_bytes, eviction, connections, commands_per_second, burst, ..
    } = limits;
    let read_regions: Vec<&str> = placement.read_regions.iter().map(|region| &*region.0).collect();
    vec![
        format!("memory_bytes={memory_bytes}"),
        format!("total_memory_bytes={total_memory_bytes}"),
        format!("eviction={eviction}"),
        format!("connections={connections}"),
        format!("commands_per_second={commands_per_second}"),
        format!("burst={burst}"),
        format!("request_bytes={}", limits.request_bytes),
        format!("commands_per_day={}", limits.commands_per_day),
        format!("max_work={}", limits.max_work),
        format!("allowed_ips={}", limits.allowed.networks().join(",")),
        format!("rpo_seconds={}", limits.rpo_seconds),
        format!("rto_seconds={}", limits.rto_seconds),
        format!("archive={}", !limits.is_unarchived),
        format!("project={}", limits.project),
        format!("cross_shard={}", limits.cross_shard),
        format!("budget={}", limits.budget),
        format!("budget_throttle={}", limits.budget_throttle),
        format!("home={}", placement.home.as_ref().map_or("", |region| &*region.0)),
        format!("survive={}", placement.survive),
        format!("read_regions={}", read_regions.join(",")),
        format!("voters={}", placement.voters),
        format!("durability={}", placement.durability),
        format!("spread={spread}"),
        format!("auto_spread={}", limits.auto_spread.map(|bounds| bounds.to_string()).unwrap_or_default()),
        format!("reads={reads}"),
    ]
}

fn settings(before: &ClusterMap, after: &ClusterMap) -> Option<Event> {
    // The cluster itself adds the marker to a schedule of an earlier version.
    let schedule = |map: &ClusterMap| {
        map.backups
            .schedule
            .clone()
            .map(|schedule| meridian_topology::BackupSchedule { marker: None, ..schedule })
    };
    let changed = [
        (before.name != after.name).then(|| format!("name={}", after.name)),
        (before.format != after.format).then(|| format!("format={}", after.format.number())),
        (before.endpoints != after.endpoints).then(|| "endpoints".to_owned()),
        (before.scaling.mode != after.scaling.mode).then(|| format!("scaling={}", after.scaling.mode)),
        (before.prices != after.prices).then(|| "prices".to_owned()),
        (before.administrators != after.administrators).then(|| "administrators".to_owned()),
        (schedule(before) != schedule(after)).then(|| "backup_schedule".to_owned()),
    ];
    let changed: Vec<String> = changed.into_iter().flatten().chain(cluster_settings(before, after)).collect();
    (!changed.is_empty()).then(|| event(EventKind::SettingChanged, changed))
}

fn cluster_settings(before: &ClusterMap, after: &ClusterMap) -> Vec<String> {
    let [old, new] = [before, after].map(|map| &map.settings.0);
    let mut shown = new.clone();
    meridian_topology::ClusterSettings::hide_secrets(&mut shown);
    let names = new.keys().chain(old.keys().filter(|name| !new.contains_key(*name)));
    let changed = names.filter(|name| {
        old.get(*name) != new.get(*name) && !name.starts_with(meridian_topology::ClusterSettings::INIT_PREFIX)
    });
    changed.map(|name| format!("{name}={}", shown.get(name).map_or("default", String::as_str))).collect()
}

fn backup(before: &ClusterMap, after: &ClusterMap) -> Option<Event> {
    let backups = &after.backups;
    let is_same_schedule = before.backups.schedule == backups.schedule;
    let job = before.backups.running.filter(|job| backups.running != Some(*job) && is_same_schedule)?;
    let errors = backups.databases.iter().filter_map(|(id, record)| {
        Some((&after.databases.get(id)?.name, record.copy_error.as_ref().or(record.test_error.as_ref())?))
    });
    let (databases, errors): (Vec<String>, Vec<&String>) =
        errors.map(|(name, error)| (name.clone(), error)).unzip();
    let details = match backups.error.as_ref().or(errors.first().copied()) {
        Some(error) => vec!["failed".to_owned(), error.clone()],
        None => vec!["done".to_owned()],
    };
    Some(Event { nodes: vec![job.node.0], databases, ..event(EventKind::BackupEnded, details) })
}

fn job(old: Option<&Job>, new: &Job) -> Option<Event> {
    let (work, databases) = match &new.request.work {
        JobWork::Backup { databases, .. } => ("backup", databases.clone()),
        JobWork::Restore(restore) => {
            ("restore", vec![restore.rename_to.as_ref().unwrap_or(&restore.database).clone()])
        }
    };
    let (kind, outcome) = match (old.map(|old| old.end), new.end) {
        (None, _) => (EventKind::JobStarted, None),
        (Some(None), Some((JobOutcome::Done, _))) => (EventKind::JobEnded, Some("done")),
        (Some(None), Some((JobOutcome::Failed, _))) => (EventKind::JobEnded, Some("failed")),
        (Some(None), Some((JobOutcome::Cancelled, _))) => (EventKind::JobEnded, Some("cancelled")),
        _ => return None,
    };
    let details = [work.to_owned(), new.id.to_string()].into_iter().chain(outcome.map(str::to_owned));
    Some(Event { databases, ..event(kind, details.collect()) })
}

fn mutes(before: &ClusterMap, after: &ClusterMap) -> Vec<Event> {
    let of = |mute: &Mute, kind, details| {
        let database = mute.database.and_then(|id| after.databases.get(&id));
        Event {
            databases: Vec::from_iter(database.map(|database| database.name.clone())),
            ..event(kind, details)
        }
    };
    let is_kept =
        |old: &Mute| after.mutes.iter().any(|new| new.check == old.check && new.database == old.database);
    let ended = before.mutes.iter().filter(|old| !is_kept(old));
    let ended = ended.map(|old| of(old, EventKind::Unmuted, vec![old.check.clone()]));
    let begun = after.mutes.iter().filter(|new| !before.mutes.contains(new));
    let begun = begun.map(|new| {
        of(new, EventKind::Muted, vec![new.check.clone(), new.until_ms.to_string(), new.reason.clone()])
    });
    ended.chain(begun).collect()
}
