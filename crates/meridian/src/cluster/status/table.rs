//! Renders the output of `meridian status` as text: tables of nodes and shards, followed by warnings.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_admin::status::{
    ClusterStatus, NodeSummary, ReplicaHealth, ReplicaSummary, ShardConsistency, ShardHealth, ShardSummary,
};
use meridian_command::quotes::printable;
use meridian_doctor::Finding;
use meridian_topology::ShardId;

use super::certificates;
use crate::{
    backup, db,
    output::{self, abbreviate_list, age, columns},
};

/// The placeholder for an unknown value.
const UNKNOWN: &str = "-";
/// A node's clock offset from most other nodes is shown if it exceeds this many milliseconds.
const CLOCK_OFF_MS: u64 = 1000;
/// The maximum number of blockers shown per remedy.
const BLOCKERS_SHOWN: usize = 4;

pub(super) fn render(view: &ClusterStatus, findings: &[Finding]) -> String {
    let mut text = format!("cluster {}  epoch {}  format {}", view.cluster, view.epoch, view.format);
    if let Some(name) = &view.name {
        text += &format!("  name {name}");
    }
    let older = view.held_back_by();
    if !older.is_empty() {
        let older: Vec<String> = older.iter().map(u64::to_string).collect();
        text += &format!(", until these nodes are upgraded: {}", older.join(" "));
    }
    text += "\n\n";
    let nodes = view.nodes.iter().map(node);
    text += &table(
        ["NODE", "REGION", "ZONE", "ADDRESS", "CLIENTS", "STATE", "LEADS", "REPLICAS", "VERSION"],
        nodes,
    );
    text.push('\n');
    let shards = view.shards.iter().map(shard);
    text +=
        &table(["SHARD", "SLOTS", "LEADER", "TERM", "COMMITTED", "KEYS", "REPLICAS (LAG)", "STATE"], shards);
    text += &data_on_disk(view);
    text += &problems(findings);
    text += &databases(view);
    text += &db::mode_notes(&view.loading, &view.read_only, &view.migrations);
    text += &blockers(view);
    text += &consistency(view);
    text += &backup::status::summary(&view.backups);
    if !view.crossslot.is_empty() {
        let refused = view.crossslot.iter().map(|refused| format!("{} {}", refused.command, refused.count));
        let refused = refused.collect::<Vec<_>>().join(", ");
        text += &format!(
            "\nrefused with CROSSSLOT, because one command's keys live on several shards: {refused}\n"
        );
    }
    if view.open_processes > 0 {
        text += "\nremote clients need no password: set one with CONFIG SET requirepass, or set \
                 protected_mode if this is intended\n";
    }
    let unprotected = view.nodes.iter().filter(|node| node.unprotected).map(|node| node.id.to_string());
    let unprotected = unprotected.collect::<Vec<_>>().join(" ");
    if !unprotected.is_empty() {
        text += &format!(
            "\nwarning: anybody who reaches these nodes can administer the cluster and read all data: {unprotected}; {}\n",
            view.remedy_for_unprotected()
        );
    }
    if !view.breakable.is_empty() {
        let nodes: Vec<String> = view.breakable.iter().map(u64::to_string).collect();
        text += &format!(
            "\nthe setting drills lets anybody who reaches these nodes stop them: {}\n",
            nodes.join(" ")
        );
    }
    text
}

/// One line for each finding.
fn problems(findings: &[Finding]) -> String {
    if findings.is_empty() {
        return String::new();
    }
    let lines = findings
        .iter()
        .map(|finding| format!("{}: {}\n", finding.severity, printable(finding.title.as_bytes())));
    format!("\n{}  `meridian doctor` has the evidence and the remedies\n", lines.collect::<String>())
}

/// Lists the databases on each shard. Empty if the cluster has only one database.
fn data_on_disk(view: &ClusterStatus) -> String {
    let known = || view.nodes.iter().filter_map(|node| Some((node.id, node.data?)));
    if known().all(|(_, data)| data.resident_bytes == data.bytes) {
        return String::new();
    }
    let rows = known().map(|(node, data)| {
        let [bytes, limit, resident, cache] =
            [data.bytes, data.limit_bytes, data.resident_bytes, data.cache_bytes].map(output::size);
        [node.to_string(), bytes, limit, resident, cache, data.disk_reads.to_string()]
    });
    format!("\n{}", table(["NODE", "DATA", "LIMIT", "IN MEMORY", "CACHE", "READS FROM DISK"], rows))
}

fn databases(view: &ClusterStatus) -> String {
    let all: BTreeSet<&String> = view.shards.iter().flat_map(|shard| &shard.databases).collect();
    if all.len() < 2 {
        return String::new();
    }
    let used = view.shards.iter().filter(|shard| !shard.databases.is_empty());
    let lines = used
        .map(|shard| format!("databases on shard {}: {}\n", shard.name, abbreviate_list(&shard.databases)));
    format!("\n{}", lines.collect::<String>())
}

/// Lists the blockers, grouped by remedy. Each group is truncated, because one failed node blocks many shards.
fn blockers(view: &ClusterStatus) -> String {
    let Some(blockers) = &view.blockers else {
        return match view.leader(ShardId::META) {
            Some(_) => String::new(),
            None => "\nthe meta group has no leader, so nothing is repaired and no blockers are known. Bring its nodes back; if \
                     most are lost for good, see `meridian recover`\n".to_owned(),
        };
    };
    let mut by_remedy: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for blocker in blockers.iter() {
        by_remedy.entry(&blocker.remedy).or_default().push(&blocker.text);
    }
    let mut text = String::new();
    for (remedy, all) in by_remedy {
        text.push('\n');
        all.iter().take(BLOCKERS_SHOWN).for_each(|one| text += &format!("{}\n", printable(one.as_bytes())));
        if all.len() > BLOCKERS_SHOWN {
            text += &format!("and {} more\n", all.len() - BLOCKERS_SHOWN);
        }
        text += &format!("  {}\n", printable(remedy.as_bytes()));
    }
    text
}

/// Lists the shards whose replicas have diverged or were not compared, and the nodes' files of salvaged keys.
fn consistency(view: &ClusterStatus) -> String {
    let mut text = String::new();
    for shard in view.shards.iter().filter(|shard| shard.consistency == ShardConsistency::Diverged) {
        let name = &shard.name;
        let nodes = shard.diverged.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
        let remedy = if shard.repairing {
            "They are being rebuilt".to_owned()
        } else {
            format!("See `meridian check --shard {name} --keys`, and choose with `--repair --from NODE`")
        };
        text += &format!(
            "\nshard {name}: the replicas on these nodes differ from the others: {nodes}. {remedy}\n"
        );
    }
    // Skip shards that are down or have a single replica: the table already shows that.
    let is_open = |shard: &&ShardSummary| {
        shard.consistency == ShardConsistency::NotCompared
            && shard.leader.is_some()
            && shard.replicas.len() > 1
    };
    let open: Vec<&str> = view.shards.iter().filter(is_open).map(|shard| shard.name.as_str()).collect();
    if !open.is_empty() {
        text += &format!("\nreplicas not compared yet, in these shards: {}\n", open.join(" "));
    }
    for node in view.nodes.iter().filter(|node| !node.salvage.is_empty()) {
        let files = printable(node.salvage.join(" ").as_bytes());
        text += &format!(
            "\nnode {} has saved stray or differing keys; review these files, then delete them: {files}\n",
            node.id
        );
    }
    text
}

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut builder = output::table(header);
    for row in rows {
        builder.push_record(row);
    }
    columns(builder)
}

fn node(node: &NodeSummary) -> [String; 9] {
    let state = match (node.up, node.draining, node.uptime_ms) {
        (true, _, _) if node.disk_stalled => "disk stalled".to_owned(),
        (true, _, _) if node.disk_full => "disk full".to_owned(),
        (true, true, _) => "draining".to_owned(),
        (true, false, _) if node.drained && node.replicas > 0 => "being drained".to_owned(),
        (true, false, _) if node.drained => "drained".to_owned(),
        (true, false, Some(uptime)) => format!("up {}", age(Duration::from_millis(uptime))),
        _ => "no answer".to_owned(),
    };
    let clock = node.clock_offset_ms.filter(|offset| offset.unsigned_abs() > CLOCK_OFF_MS).map(clock);
    let certificate = certificates::warning(&node.expiring_certificates);
    [
        node.id.to_string(),
        node.region.clone(),
        node.zone.clone(),
        node.address.clone(),
        if node.client_address.is_empty() { UNKNOWN.to_owned() } else { node.client_address.clone() },
        state + &clock.unwrap_or_default() + &certificate.unwrap_or_default(),
        node.leads.to_string(),
        node.replicas.to_string(),
        if node.version.is_empty() { UNKNOWN.to_owned() } else { node.version.clone() },
    ]
}

/// Formats a clock offset as a suffix of the node's state.
fn clock(offset_ms: i64) -> String {
    let side = if offset_ms > 0 { "ahead" } else { "behind" };
    format!(", clock {} {side}", age(Duration::from_millis(offset_ms.unsigned_abs())))
}

fn shard(shard: &ShardSummary) -> [String; 8] {
    // Deduplicate, because databases that share the shard have the same slot ranges.
    let runs: BTreeSet<_> = shard.slots.iter().collect();
    let slots: Vec<String> = runs.iter().map(|(first, last)| format!("{first}-{last}")).collect();
    let replicas: Vec<String> = shard.replicas.iter().map(replica).collect();
    let number = |number: Option<u64>| number.map_or(UNKNOWN.to_owned(), |number| number.to_string());
    [
        shard.name.clone(),
        if slots.is_empty() { UNKNOWN.to_owned() } else { slots.join(" ") },
        shard.leader.map_or("none".to_owned(), |leader| leader.to_string()),
        number(shard.term),
        number(shard.committed_index),
        number(shard.keys),
        replicas.join(" "),
        match shard.state {
            ShardHealth::Ok => "ok".to_owned(),
            ShardHealth::FewCopies => format!("{} of {} replicas", shard.copies, shard.copies_wanted),
            ShardHealth::FewRegions => "too few regions".to_owned(),
            ShardHealth::Down => "DOWN".to_owned(),
            ShardHealth::Diverged => "DIVERGED".to_owned(),
        },
    ]
}

fn replica(replica: &ReplicaSummary) -> String {
    let lag = match (replica.state, replica.lag) {
        (ReplicaHealth::Stopped, _) => "stopped".to_owned(),
        (ReplicaHealth::Closed, _) => "closed".to_owned(),
        (_, Some(lag)) => lag.to_string(),
        (_, None) => "?".to_owned(),
    };
    let learner = if replica.voter { "" } else { "learner " };
    if replica.leader { replica.node.to_string() } else { format!("{}({learner}{lag})", replica.node) }
}

#[cfg(test)]
mod tests {
    use meridian_admin::status::{BackupStatus, CrossSlotCount};

    use super::*;

    #[test]
    fn a_clock_that_is_off_is_shown_with_its_side() {
        assert_eq!(clock(3_600_000), ", clock 1h0m ahead");
        assert_eq!(clock(-2900), ", clock 2s behind");
    }

    #[test]
    fn unknown_values_are_shown_as_unknown() {
        let replica = |leader, lag| ReplicaSummary {
            node: 2,
            state: ReplicaHealth::Unknown,
            voter: true,
            leader,
            stopped: false,
            applied_index: None,
            lag,
            indexes_behind: false,
        };
        let shard = ShardSummary {
            consistency: ShardConsistency::Equal,
            diverged: Vec::new(),
            repairing: false,
            checked_age_ms: None,
            id: 1,
            name: "1".into(),
            slots: vec![(0, 8191)],
            databases: vec!["default".into(), "shop".into()],
            database_count: 2,
            state: ShardHealth::Down,
            copies: 0,
            copies_wanted: 2,
            copies_possible: 2,
            leader: None,
            term: None,
            committed_index: None,
            keys: None,
            replicas: vec![replica(false, None), replica(false, Some(4))],
        };
        let crossslot = vec![CrossSlotCount { command: "SUNION".into(), count: 7 }];
        let nodes = Vec::new();
        let cluster = "c".into();
        let shards = vec![shard];
        let breakable = Vec::new();
        let mut view = ClusterStatus {
            cluster,
            name: None,
            epoch: 3,
            format: 1,
            nodes,
            shards,
            blockers: None,
            crossslot,
            open_processes: 0,
            breakable,
            loading: Vec::new(),
            read_only: Vec::new(),
            migrations: Vec::new(),
            backups: BackupStatus::default(),
        };
        let text = render(&view, &[]);
        assert!(text.ends_with("several shards: SUNION 7\n"), "{text}");
        assert!(text.contains("\ndatabases on shard 1: default, shop\n"), "{text}");
        view.open_processes = 1;
        assert!(render(&view, &[]).contains("need no password"));
        view.breakable = vec![2, 3];
        assert!(render(&view, &[]).ends_with("stop them: 2 3\n"));
        assert!(["0-8191", "none", "2(?) 2(4)", "DOWN"].iter().all(|known| text.contains(known)), "{text}");
    }
}
