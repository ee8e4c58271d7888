//! The checks of the cluster's state: availability, redundancy, backups, certificates and access.

use meridian_topology::{ClusterMap, NodeId, ShardId};

use super::{
    Evidence, Finding,
    Severity::{Critical, Warning},
};
use crate::status::{
    BackupProblem, BackupStatus, ClusterStatus, DatabaseBackups, NodeSummary, ShardHealth, ShardSummary,
};

/// A certificate that expires within this many days is critical.
const URGENT_DAYS: i64 = 3;

pub(super) fn check(evidence: &Evidence) -> Vec<Finding> {
    let status = &evidence.status;
    let mut findings = shards(status, &evidence.map);
    for node in &status.nodes {
        findings.extend(of_node(node));
        if let Some(error) = evidence.recent.missing.get(&NodeId(node.id)).filter(|_| node.up) {
            let text = format!("its disk, links and clients were not checked: {error}");
            let remedy = "upgrade the node if it runs an earlier version; otherwise run the check again";
            findings.push(Finding::new("unchecked", Warning, format!("node {}", node.id), text, remedy));
        }
    }
    if status.open_processes > 0 {
        let text = format!(
            "{} processes admit clients from other machines without a password",
            status.open_processes
        );
        let remedy = "set a password with CONFIG SET requirepass, or set protected_mode if this is intended";
        findings.push(Finding::new("open_client_port", Critical, "cluster", text, remedy));
    }
    findings.extend(backups(&status.backups));
    findings
}

/// The shards that hold data. A reshard also has empty ones, which are being set up or removed: if that is stuck, a
/// blocker says so.
pub(super) fn in_use<'s>(
    status: &'s ClusterStatus,
    map: &'s ClusterMap,
) -> impl Iterator<Item = &'s ShardSummary> {
    let is_target = |shard: ShardId| {
        map.databases
            .values()
            .any(|database| database.moving.as_ref().is_some_and(|moving| moving.to == shard))
    };
    let shards = status.shards.iter();
    shards.filter(move |shard| {
        shard.id == ShardId::META.0 || !shard.slots.is_empty() || is_target(ShardId(shard.id))
    })
}

fn shards(status: &ClusterStatus, map: &ClusterMap) -> Vec<Finding> {
    let blockers = || status.blockers.iter().flatten();
    let mut findings = Vec::new();
    for shard in in_use(status, map) {
        let (check, severity, remedy) = match shard.state {
            ShardHealth::Ok => continue,
            ShardHealth::Down => (
                "shard_down",
                Critical,
                "start the nodes that are down; if they are lost for good, run `meridian recover`",
            ),
            ShardHealth::Diverged => {
                ("diverged_replicas", Critical, "run `meridian check` to see the differences and repair them")
            }
            ShardHealth::FewCopies | ShardHealth::FewRegions => (
                "reduced_redundancy",
                Warning,
                "start the nodes that are down, or add nodes; `meridian status` shows the replicas",
            ),
        };
        let blocker = blockers().find(|blocker| blocker.shard == Some(shard.id));
        let remedy = blocker.map_or(remedy, |blocker| &blocker.remedy);
        findings.push(Finding::new(
            check,
            severity,
            format!("shard {}", shard.name),
            shard.shortfall().unwrap_or_default(),
            remedy,
        ));
    }
    let is_reported =
        |id: u32| in_use(status, map).any(|shard| shard.id == id && shard.state != ShardHealth::Ok);
    for blocker in blockers().filter(|blocker| !blocker.shard.is_some_and(is_reported)) {
        let check = if blocker.only_redundancy { "reduced_redundancy" } else { "blocked" };
        let shard = status.shards.iter().find(|shard| Some(shard.id) == blocker.shard);
        let subject = shard.map(|shard| format!("shard {}", shard.name));
        let subject = subject
            .unwrap_or_else(|| format!("database {}", blocker.database.as_deref().unwrap_or(&blocker.why)));
        findings.push(Finding::new(check, Warning, subject, &blocker.text, &blocker.remedy));
    }
    findings
}

fn of_node(node: &NodeSummary) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |check, severity, text: String, remedy: &str| {
        findings.push(Finding::new(check, severity, format!("node {}", node.id), text, remedy));
    };
    if !node.up {
        let text = format!("it does not answer at {} (region {})", node.address, node.region);
        add(
            "node_down",
            Warning,
            text,
            "start it, or check the network; if it is lost for good, see `meridian node remove --help`",
        );
    }
    if node.disk_full {
        add(
            "disk_full",
            Critical,
            "its disk has no room for more log".to_owned(),
            "free disk space or enlarge the volume",
        );
    }
    if node.unprotected {
        let text =
            format!("any machine that reaches {} can administer the cluster and read all data", node.address);
        add(
            "open_admin_port",
            Critical,
            text,
            "give all nodes a cluster_secret, or certificates (node_cert)",
        );
    }
    if let Some(first) = node.expiring_certificates.iter().min_by_key(|certificate| certificate.days) {
        let when =
            if first.days < 0 { "has expired".to_owned() } else { format!("expires in {} days", first.days) };
        let file = if first.file.is_empty() { String::new() } else { format!(" in {}", first.file) };
        let text = format!("the certificate \"{}\" ({}){file} {when}", first.subject, first.role);
        let severity = if first.days < URGENT_DAYS { Critical } else { Warning };
        add(
            "expiring_certificate",
            severity,
            text,
            "issue a new one (`meridian cert --help`) and replace the file; it is reloaded without a restart",
        );
    }
    findings
}

fn backups(status: &BackupStatus) -> Vec<Finding> {
    const REMEDY: &str =
        "`meridian backup status` has the details; check the destination, its credentials and its free space";
    // All other findings would follow from this one.
    if let Some(error) = &status.destination_error {
        let remedy = "mount or repair the destination; if its contents are gone, begin anew with `meridian backup schedule DESTINATION`";
        return vec![Finding::new("backup_failed", Critical, "backups", error, remedy)];
    }
    let errors = [("backups", &status.error), ("archive", &status.archive_error)];
    let errors = errors.into_iter().filter_map(|(subject, error)| {
        Some(Finding::new("backup_failed", Warning, subject, error.as_ref()?, REMEDY))
    });
    let of_database = |database: &DatabaseBackups| {
        let is_old = |problem: &BackupProblem| {
            matches!(problem, BackupProblem::TooOld | BackupProblem::RpoMissed | BackupProblem::ArchiveLags)
        };
        let check = if database.problems.iter().any(is_old) { "old_backup" } else { "backup_failed" };
        let texts: Vec<String> =
            database.problems.iter().map(|problem| describe(database, *problem)).collect();
        let remedy = if status.schedule.is_some() {
            REMEDY
        } else {
            "schedule backups with `meridian backup schedule`"
        };
        (!texts.is_empty())
            .then(|| Finding::of_database(check, Warning, &database.name, texts.join("; "), remedy))
    };
    errors.chain(status.databases.iter().filter_map(of_database)).collect()
}

fn describe(database: &DatabaseBackups, problem: BackupProblem) -> String {
    let seconds = |millis: Option<u64>| millis.unwrap_or(0) / 1000;
    let age = match database.backup {
        Some(_) => format!("its last good backup is {} s old", seconds(database.age_ms)),
        None => "it has no good backup".to_owned(),
    };
    match problem {
        BackupProblem::DestinationLost => "the destination of its backups is lost".to_owned(),
        BackupProblem::TooOld => age,
        BackupProblem::Failed => "its last backup has failed".to_owned(),
        BackupProblem::TestFailed => "its last backup has failed the restore test".to_owned(),
        BackupProblem::ArchiveLags => format!("its archive is {} s behind", seconds(database.lag_ms)),
        BackupProblem::RpoMissed => {
            format!(
                "it misses its recovery point objective of {} s ({age})",
                database.rpo_seconds.unwrap_or(0)
            )
        }
        BackupProblem::RtoMissed => {
            format!("it misses its recovery time objective of {} s", database.rto_seconds.unwrap_or(0))
        }
    }
}
