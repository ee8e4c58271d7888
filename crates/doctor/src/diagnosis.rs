//! The result of the checks: one finding per cause, the mutes applied, and the state of each database.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::meta::{ObservedSettings, UnrecordedFindings};
use meridian_rt::clock::{Instant, wall_ms};
use meridian_topology::{ClusterMap, Database, NodeId, ShardId};

use super::{DatabaseHealth, DatabaseVerdict, Evidence, Finding, FindingReport, Severity, checks};
use meridian_admin::status::ShardHealth;

const NODE_FAULTS: [&str; 6] =
    ["region_down", "region_cut_off", "node_down", "node_cut_off", "disk_stalled", "disk_full"];

/// The result of all checks.
#[derive(Debug)]
pub struct Diagnosis {
    findings: Vec<Finding>,
    /// Whether each shard has a leader.
    is_led: BTreeMap<ShardId, bool>,
    /// The map that was checked.
    pub map: ClusterMap,
    /// The names of the databases that a problem affects.
    degraded: BTreeSet<String>,
    at: Instant,
    /// The cluster time of the checks, in milliseconds since 1970.
    pub time_ms: u64,
    /// The node that should call the webhook: of those that have one, the one that has been up for longest.
    pub notifier: Option<NodeId>,
    /// The ids of the findings about which the checks have learnt nothing.
    pub unjudged: BTreeSet<String>,
    /// The settings of `CONFIG SET`, if their shard's leader has answered.
    pub settings: Option<ObservedSettings>,
    /// The findings that nodes have kept from a time without a meta leader.
    pub unrecorded: Vec<UnrecordedFindings>,
}

/// One of the regular checks that a node runs.
#[derive(Debug)]
pub struct HealthCheck {
    /// Its result.
    pub diagnosis: Diagnosis,
    /// The findings on which it agrees with the check before it, without the muted ones.
    pub firing: Vec<Finding>,
}

/// Whether `effect` would not be there without `cause`.
fn follows_from(effect: &Finding, cause: &Finding) -> bool {
    let is_node_fault = NODE_FAULTS.contains(&cause.check);
    let shares_node = effect.nodes.iter().any(|node| cause.nodes.contains(node));
    let has_all_nodes = shares_node && effect.nodes.iter().all(|node| cause.nodes.contains(node));
    let shares_database = || effect.databases.iter().any(|name| cause.affects(name));
    match effect.check {
        "slow_disk" => is_node_fault && shares_node,
        "slow_link" => is_node_fault && shares_node || cause.check == "link_down" && has_all_nodes,
        // A step in the round-trip time looks like stalled messages at first.
        "lossy_link" => {
            is_node_fault && shares_node || matches!(cause.check, "link_down" | "slow_link") && has_all_nodes
        }
        "unchecked" => matches!(cause.check, "link_down" | "slow_link" | "lossy_link") && has_all_nodes,
        "shard_down" => {
            (cause.check, cause.severity) == ("slow_disk", Severity::Critical)
                && effect.shards.iter().all(|shard| cause.shards.contains(shard))
        }
        "disk_low" => cause.check == "disk_full" && shares_node,
        "replica_behind" => {
            (is_node_fault || matches!(cause.check, "slow_disk" | "link_down" | "slow_link" | "lossy_link"))
                && shares_node
        }
        "replicas_not_compared" => {
            is_node_fault && effect.shards.iter().all(|shard| cause.shards.contains(shard))
        }
        "high_latency" => {
            (is_node_fault
                || matches!(
                    cause.check,
                    "shard_down" | "slow_disk" | "link_down" | "slow_link" | "lossy_link" | "slow_commands"
                ))
                && shares_database()
        }
        "error_rate" => {
            let is_outage = is_node_fault
                || matches!(cause.check, "shard_down" | "replica_stopped" | "link_down" | "slow_disk");
            (is_outage && effect.comes_from_cluster || cause.check == "database_closed") && shares_database()
        }
        _ => false,
    }
}

/// The findings that follow from no other. A muted cause does not hide its effects on clients.
fn causes(all: &[Finding]) -> Vec<Finding> {
    let (of_clients, others): (Vec<&Finding>, Vec<&Finding>) =
        all.iter().partition(|finding| matches!(finding.check, "high_latency" | "error_rate"));
    // Findings about single databases may be very many, and none of the others follows from one.
    let of_cluster: Vec<&Finding> = all.iter().filter(|finding| finding.database.is_none()).collect();
    let causes: Vec<&Finding> = others
        .into_iter()
        .filter(|effect| !of_cluster.iter().any(|cause| follows_from(effect, cause)))
        .collect();
    let unexplained = of_clients.into_iter().filter(|effect| {
        !causes.iter().any(|cause| cause.muted_until_ms.is_none() && follows_from(effect, cause))
    });
    causes.iter().copied().chain(unexplained).cloned().collect()
}

impl Diagnosis {
    pub(crate) fn new(evidence: &Evidence<'_>, mut all: Vec<Finding>) -> Diagnosis {
        let Evidence { poll, status, recent, .. } = evidence;
        debug_assert!(all.iter().all(|finding| checks::rank(finding.check).is_some()), "{all:?}");
        let time_ms = if recent.now_ms > 0 { recent.now_ms } else { wall_ms() };
        let leader = status.leader(ShardId::META).and_then(|leader| recent.answers.get(&leader));
        let recorded = leader.or_else(|| recent.answers.values().find(|answer| !answer.findings.is_empty()));
        let is_led: BTreeMap<ShardId, bool> =
            status.shards.iter().map(|shard| (ShardId(shard.id), shard.state != ShardHealth::Down)).collect();
        for finding in &mut all {
            let mut recorded = recorded.iter().flat_map(|answer| &answer.findings);
            finding.since_ms = recorded
                .find(|one| one.check == finding.check && one.subject == finding.subject)
                .map(|one| one.since_ms);
            let database =
                finding.database.as_ref().and_then(|name| poll.map.database_named(name)).map(|(id, _)| id);
            let mutes = poll.map.mutes_at(time_ms).filter(|mute| {
                mute.check == finding.check && (mute.database.is_none() || mute.database == database)
            });
            // A mute for the maintenance of one node must not hide the outage when another fails.
            let is_outage = finding.shards.iter().any(|shard| is_led.get(&ShardId(*shard)) == Some(&false));
            finding.muted_until_ms = if !is_outage { mutes.map(|mute| mute.until_ms).max() } else { None };
        }
        let findings = causes(&all);
        let with_webhook =
            recent.answers.iter().filter(|(_, answer)| answer.has_webhook).map(|(node, _)| *node);
        // Uptimes are read at slightly different moments, so the nodes compare their announced start times.
        let notifier =
            with_webhook.min_by_key(|node| (poll.map.nodes.get(node).map(|info| info.generation), *node));
        let settings = recent.answers.values().find_map(|answer| answer.settings.clone());
        let unrecorded = recent.answers.values().filter_map(|answer| answer.unrecorded.clone()).collect();
        let at = Instant::now();
        let unjudged = super::backups::unjudged(evidence);
        let problems = findings.iter().filter(|finding| finding.is_problem());
        let degraded = problems.flat_map(|finding| &finding.databases).cloned().collect();
        Diagnosis {
            findings,
            is_led,
            map: poll.map.clone(),
            degraded,
            at,
            time_ms,
            notifier,
            unjudged,
            settings,
            unrecorded,
        }
    }

    /// The state of a database, which may be from a later map.
    pub fn state_of(&self, database: &Database) -> DatabaseHealth {
        let shards: Vec<Option<bool>> =
            database.slots.shards().iter().map(|shard| self.is_led.get(shard).copied()).collect();
        match shards.iter().filter(|is_led| **is_led == Some(false)).count() {
            0 if shards.contains(&None) => DatabaseHealth::Unknown,
            0 if self.degraded.contains(&database.name) => DatabaseHealth::Degraded,
            0 => DatabaseHealth::Ok,
            down if down < shards.len() => DatabaseHealth::PartlyDown,
            _ => DatabaseHealth::Down,
        }
    }

    /// The existing databases of the map that was checked, with their states.
    pub fn states(&self) -> impl Iterator<Item = (&Database, DatabaseHealth)> {
        self.map.databases.values().filter(|one| !one.dropped).map(|one| (&**one, self.state_of(one)))
    }

    /// Whether the meta group has a leader.
    pub fn has_meta_leader(&self) -> bool {
        self.is_led.get(&ShardId::META) == Some(&true)
    }

    /// The findings for an administrator; with `database`, only those that affect it. They name keys only with `shows_keys`.
    pub fn report(&self, database: Option<&str>, shows_keys: bool) -> FindingReport {
        let wanted = self.findings.iter().filter(|finding| database.is_none_or(|name| finding.affects(name)));
        self.report_of(wanted.map(|finding| finding.shown(shows_keys)).collect(), database)
    }

    /// The findings for an administrator, without the state of each database.
    pub fn findings(&self, shows_keys: bool) -> FindingReport {
        let findings = self.findings.iter().map(|finding| finding.shown(shows_keys)).collect();
        FindingReport { age_ms: self.at.elapsed().as_millis() as u64, ..FindingReport::new(findings) }
    }

    /// The findings about a database for its tenants. Those about the cluster are only hinted at.
    pub fn tenant_report(&self, name: &str, shows_keys: bool) -> FindingReport {
        const REMEDY: &str = "an administrator of the cluster finds the cause with `meridian doctor`";
        let own = self.findings.iter().filter(|finding| finding.database.as_deref() == Some(name));
        let mut findings: Vec<Finding> = own.map(|finding| finding.shown(shows_keys)).collect();
        let of_cluster =
            || self.findings.iter().filter(|finding| finding.database.is_none() && finding.is_problem());
        if self.map.database_named(name).is_some_and(|(_, database)| self.state_of(database).is_unavailable())
        {
            let text = "its keys, or some of them, are unavailable: their shard has no leader";
            findings.push(Finding::of_database("shard_down", Severity::Critical, name, text, REMEDY));
        } else if of_cluster().any(|finding| finding.affects(name)) {
            let text = "it is available, but its commands may be slow or fail, or its data is less protected";
            findings.push(Finding::of_database("degraded", Severity::Warning, name, text, REMEDY));
        }
        if of_cluster().any(|finding| finding.check == "unchecked") {
            findings.push(Finding::of_database(
                "unchecked",
                Severity::Warning,
                name,
                "some checks could not run",
                REMEDY,
            ));
        }
        self.report_of(findings, Some(name))
    }

    fn report_of(&self, findings: Vec<Finding>, database: Option<&str>) -> FindingReport {
        let verdict = |one: &Database| DatabaseVerdict { name: one.name.clone(), state: self.state_of(one) };
        FindingReport {
            databases: match database {
                Some(name) => Vec::from_iter(self.map.database_named(name).map(|(_, one)| verdict(one))),
                None => {
                    self.map.databases.values().filter(|one| !one.dropped).map(|one| verdict(one)).collect()
                }
            },
            age_ms: self.at.elapsed().as_millis() as u64,
            ..FindingReport::new(findings)
        }
    }
}
