//! The checks of the cluster's state: replicas, migrations and access.

use std::collections::{BTreeMap, BTreeSet};

use meridian_rt::clock::wall_ms;
use meridian_topology::{NodeId, ShardId};

use super::{
    Evidence, Finding,
    Severity::{Critical, Warning},
    named,
};
use meridian_admin::{
    events::loss_text,
    status::{NodeSummary, ShardHealth, ShardSummary},
};

/// A voter is behind if it lacks more log entries than this.
const LAG_ENTRIES_MAX: u64 = 10_000;
/// Replicas are compared daily. A leader has this long for a comparison that is overdue.
const COMPARED_AGE_MS_MAX: u64 = 48 * 3_600_000;
const COMPARISON_GRACE_MS: u64 = 2 * 3_600_000;
/// A loss of writes is a finding for this long. Its event stays.
const LOSS_SHOWN_MS: u64 = 15 * 60_000;

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let status = &evidence.status;
    let mut findings: Vec<Finding> = status.nodes.iter().filter_map(|node| behind(evidence, node)).collect();
    if let Some(error) = evidence.recent.missing.values().next() {
        let nodes: Vec<u64> = evidence.recent.missing.keys().map(|NodeId(id)| *id).collect();
        let text = format!("disks, links and clients were not checked: {error}");
        let remedy = "upgrade the nodes that run an earlier version; otherwise run the check again";
        findings.push(Finding::of_nodes("unchecked", Warning, &nodes, text, remedy));
    }
    findings.extend(status.nodes.iter().filter_map(|node| damaged_log(evidence, node)));
    findings.extend(status.nodes.iter().filter_map(|node| log_in_doubt(evidence, node)));
    findings.extend(older_proxies(evidence));
    findings.extend(failing_channels(evidence));
    findings.extend(access(evidence));
    findings.extend(not_compared(evidence));
    findings.extend(modes(evidence));
    findings.extend(status.shards.iter().filter_map(|shard| lost_writes(evidence, shard)));
    findings
}

fn failing_channels(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut failing: BTreeMap<&String, (Vec<u64>, &String)> = BTreeMap::new();
    for answer in evidence.recent.answers.values() {
        for (setting, reason) in &answer.failing_channels {
            failing.entry(setting).or_insert_with(|| (Vec::new(), reason)).0.push(answer.node);
        }
    }
    let findings = failing.into_iter().map(|(setting, (nodes, reason))| {
        let text = format!("{} cannot deliver to it: {reason}", named("node", &nodes));
        let remedy = format!("repair the receiver, or correct the setting `{setting}`");
        Finding::new("alerts_undelivered", Warning, setting, text, remedy)
    });
    findings.collect()
}

fn older_proxies(Evidence { poll, .. }: &Evidence<'_>) -> Vec<Finding> {
    let addresses: BTreeSet<&String> =
        poll.statuses.values().flatten().flat_map(|status| &status.older_proxies).collect();
    let finding = |address: &String| {
        let text = "the nodes refuse its exports and its administration";
        Finding::new(
            "older_proxy",
            Warning,
            format!("proxy {}", address.escape_debug()),
            text,
            "upgrade the proxy",
        )
    };
    addresses.into_iter().map(finding).collect()
}

fn access(Evidence { status, .. }: &Evidence<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let open: Vec<&NodeSummary> = status.nodes.iter().filter(|node| node.unprotected).collect();
    if let Some(first) = open.first() {
        let nodes: Vec<u64> = open.iter().map(|node| node.id).collect();
        let text = format!(
            "any machine that reaches {} can administer the cluster and read all data",
            first.address
        );
        let remedy = status.remedy_for_unprotected();
        findings.push(Finding::of_nodes("open_admin_port", Critical, &nodes, text, remedy));
    }
    if status.open_processes > 0 {
        let text = format!(
            "{} processes admit clients from other machines without a password",
            status.open_processes
        );
        let remedy = "set a password with CONFIG SET requirepass, or set protected_mode if this is intended";
        findings.push(Finding::new("open_client_port", Critical, "cluster", text, remedy));
    }
    findings
}

/// A learner is not judged: it may be receiving its first copy.
fn behind(evidence: &Evidence<'_>, node: &NodeSummary) -> Option<Finding> {
    let lag = |shard: &ShardSummary| shard.replicas.iter().find(|one| one.node == node.id && one.voter)?.lag;
    let shards: Vec<&ShardSummary> =
        evidence.status.shards.iter().filter(|shard| lag(shard) > Some(LAG_ENTRIES_MAX)).collect();
    let (entries, worst) = shards.iter().filter_map(|shard| Some((lag(shard)?, &shard.name))).max()?;
    let text = format!("its replica of shard {worst} lacks {entries} log entries");
    let remedy = "compare its disk, network and CPU with those of the others, or run `meridian node drain`";
    Some(
        Finding::of_nodes("replica_behind", Warning, &[node.id], text, remedy)
            .affecting(shards.iter().copied()),
    )
}

fn damaged_log(evidence: &Evidence<'_>, node: &NodeSummary) -> Option<Finding> {
    let damage = &evidence.poll.of_node(node.id)?.log_damage;
    let remedy = "check the disk and the memory of the machine, or replace it; the other nodes restore the lost entries";
    (!damage.is_empty())
        .then(|| Finding::of_nodes("log_damaged", Warning, &[node.id], damage.clone(), remedy))
}

/// Beside a leader, the doubt ends by itself.
fn log_in_doubt(evidence: &Evidence<'_>, node: &NodeSummary) -> Option<Finding> {
    let replicas = &evidence.poll.of_node(node.id)?.replicas;
    let waits = |shard: &&ShardSummary| {
        shard.state == ShardHealth::Down
            && replicas
                .iter()
                .any(|one| one.shard == shard.id && one.doubts_tail && one.voters.contains(&node.id))
    };
    let shards: Vec<&ShardSummary> = evidence.status.shards.iter().filter(waits).collect();
    let names = named("shard", &shards.iter().map(|shard| &shard.name).collect::<Vec<_>>());
    let text = format!(
        "in {names}, it votes only once all voters answer, because one of them may have the lost writes"
    );
    let remedy = "start the nodes that are down; if they are lost for good, see `meridian recover --help`";
    (!shards.is_empty())
        .then(|| Finding::of_nodes("log_in_doubt", Critical, &[node.id], text, remedy).affecting(shards))
}

fn not_compared(evidence: &Evidence<'_>) -> Option<Finding> {
    let is_overdue = |shard: &&ShardSummary| {
        let leader = shard.leader.and_then(|leader| evidence.poll.of_node(leader));
        let own = leader.and_then(|leader| leader.replicas.iter().find(|replica| replica.shard == shard.id));
        let watched_ms = own.and_then(|replica| replica.consistency.as_ref()).map(|checks| checks.watched_ms);
        shard.replicas.len() > 1
            && watched_ms > Some(COMPARISON_GRACE_MS)
            && shard.checked_age_ms.is_none_or(|age_ms| age_ms > COMPARED_AGE_MS_MAX)
    };
    let shards: Vec<&ShardSummary> = evidence.status.shards.iter().filter(is_overdue).collect();
    let subject = named("shard", &shards.iter().map(|shard| &shard.name).collect::<Vec<_>>());
    let text = "no full check has found all replicas equal in the last two days";
    let remedy = "`meridian check` compares them now, and names a replica that does not answer";
    (!shards.is_empty())
        .then(|| Finding::new("replicas_not_compared", Warning, subject, text, remedy).affecting(shards))
}

fn lost_writes(evidence: &Evidence<'_>, shard: &ShardSummary) -> Option<Finding> {
    let durability = evidence.poll.map.shards.get(&ShardId(shard.id))?.durability;
    let is_recent =
        durability.loss.term > 0 && wall_ms() < durability.reported_ms.saturating_add(LOSS_SHOWN_MS);
    let remedy = "reload the affected keys. `meridian db alter NAME --durability disk` prevents such losses";
    is_recent.then(|| {
        let text = loss_text(durability.loss.kept_ms);
        Finding::new("writes_lost", Warning, named("shard", &[&shard.name]), text, remedy).affecting([shard])
    })
}

fn modes(Evidence { status, .. }: &Evidence<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for migration in &status.migrations {
        let Some(problem) = &migration.problem else { continue };
        let name = &migration.database;
        let text = format!("in the step {}: {problem}", migration.step);
        let remedy = "`meridian migrate status` has the details; remove the cause, or run `meridian migrate start` again";
        findings.push(Finding::of_database("migration_stalled", Warning, name, text, remedy));
    }
    let closed = [
        (
            &status.loading,
            "a restore has closed it, so clients get LOADING",
            "wait for the restore, or repeat it if it has failed; ",
        ),
        (&status.read_only, "it is read-only since a migration has ended, so writes get READONLY", ""),
    ];
    for (names, text, first) in closed {
        for name in names {
            let remedy = format!("{first}`meridian db open {name}` opens it as it is");
            findings.push(Finding::of_database("database_closed", Warning, name, text, remedy));
        }
    }
    findings
}
