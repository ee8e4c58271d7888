//! The status model, built from the cluster map and the nodes' reports. It serializes to `meridian status --json`.

use std::collections::BTreeMap;

use meridian_proto::{
    admin::{Blocker, ReplicaStatus, Role, StatusResponse, blocker::Subject, index_problem::Kind},
    exec::RefusedCommands,
};
use meridian_rt::clock;
use meridian_topology::{
    ClusterMap, DatabaseMode, Feature, Format, NodeId, NodeState, ReplicaRole, ShardId, ShardInfo,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{BackupStatus, NodeStatuses};

/// The status of a cluster.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterStatus {
    /// The id of the cluster.
    pub cluster: String,
    /// Its name, if an administrator has given it one.
    pub name: Option<String>,
    /// The epoch of the map.
    pub epoch: u64,
    /// The format that all nodes read, and therefore write.
    pub format: u32,
    /// All nodes of the map.
    pub nodes: Vec<NodeSummary>,
    /// All shards, and the meta group.
    pub shards: Vec<ShardSummary>,
    /// `None` if the meta group has a quorum but no leader yet, or a new one.
    pub blockers: Option<Vec<BlockerSummary>>,
    /// The commands that were rejected with `CROSSSLOT`, summed over all processes, the most frequent first.
    pub crossslot: Vec<CrossSlotCount>,
    /// The number of processes that admit remote clients without a password, although no setting asks for that.
    pub open_processes: u64,
    /// The nodes on which the setting `drills` lets any caller inject faults.
    pub breakable: Vec<u64>,
    /// The databases that a restore has closed to their clients.
    pub loading: Vec<String>,
    /// The databases that are read-only because their migration has ended without a cutover, or after a rollback.
    pub read_only: Vec<String>,
    /// The migrations from a Redis.
    pub migrations: Vec<super::MigrationSummary>,
    /// The scheduled backups.
    pub backups: BackupStatus,
}

/// A difference from the desired state that needs an operator.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BlockerSummary {
    pub why: String,
    pub shard: Option<u32>,
    pub database: Option<String>,
    /// The problem, as a sentence.
    pub text: String,
    /// The advice to the operator.
    pub remedy: String,
    /// The desired state is reached, except for its redundancy.
    pub only_redundancy: bool,
}

impl From<&Blocker> for BlockerSummary {
    fn from(blocker: &Blocker) -> BlockerSummary {
        let Blocker { why, subject, text, remedy, only_redundancy, .. } = blocker.clone();
        let (shard, database) = match subject {
            Some(Subject::Shard(shard)) => (Some(shard), None),
            Some(Subject::Database(name)) => (None, Some(name)),
            None => (None, None),
        };
        BlockerSummary { why, shard, database, text, remedy, only_redundancy }
    }
}

/// How often a command was rejected because its keys are on several shards.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct CrossSlotCount {
    /// The name of the command.
    pub command: String,
    /// The number of rejections.
    pub count: u64,
}

/// The status of a node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeSummary {
    /// The id of the node.
    pub id: u64,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
    /// The address for other nodes and for administrators.
    pub address: String,
    /// The address for Redis clients; empty if the node serves none.
    pub client_address: String,
    /// The version of its binary.
    pub version: String,
    /// The newest format that the node reads.
    pub format: u32,
    /// The node has answered the status call.
    pub up: bool,
    /// The node is shutting down.
    pub draining: bool,
    /// An administrator has drained the node, or is removing it.
    pub drained: bool,
    /// Its disk has no room for more log.
    pub disk_full: bool,
    /// An administrator is removing the node.
    pub removing: bool,
    /// Its disk has not completed a write for seconds.
    pub disk_stalled: bool,
    /// The free space on the volume of its data directory; `None` if that is unknown.
    pub disk_free_bytes: Option<u64>,
    /// The size of that volume.
    pub disk_total_bytes: Option<u64>,
    /// Its data; `None` if that is unknown.
    pub data: Option<super::NodeData>,
    /// Other machines can call the node without a secret or a certificate.
    pub unprotected: bool,
    /// Its files with stray keys, and with keys in which replicas differed.
    pub salvage: Vec<String>,
    /// `None` if the node has not answered.
    pub uptime_ms: Option<u64>,
    /// How far its wall clock is ahead of those of most nodes, if that is known.
    pub clock_offset_ms: Option<i64>,
    /// Days until its node certificate expires; negative once it has expired. `None` without a certificate.
    pub certificate_days: Option<i64>,
    /// The certificates of its listeners, their authorities and their clients that expire soon, the earliest first.
    pub expiring_certificates: Vec<CertificateExpiry>,
    /// The number of data shards that the node leads.
    pub leads: u64,
    /// The number of its replicas of data shards.
    pub replicas: u64,
}

/// A certificate that expires soon.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CertificateExpiry {
    /// `own`, `chain`, `authority` or `client`.
    pub role: String,
    /// Empty for a client's certificate.
    pub file: String,
    /// The subject of the certificate.
    pub subject: String,
    /// Days until the certificate expires; negative once it has expired.
    pub days: i64,
}

impl CertificateExpiry {
    fn all(status: &StatusResponse) -> Vec<CertificateExpiry> {
        let all = status.expiring_certificates.iter().map(|one| CertificateExpiry {
            role: one.role.clone(),
            file: one.file.clone(),
            subject: one.subject.clone(),
            days: days_until(one.expires_s),
        });
        all.collect()
    }
}

/// Whole days until a Unix time in seconds; negative once it has passed.
fn days_until(seconds: i64) -> i64 {
    let now = i64::try_from(clock::wall_ms() / 1000).unwrap_or(i64::MAX);
    seconds.saturating_sub(now).div_euclid(24 * 3600)
}

/// The status of a shard, or of the meta group.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ShardSummary {
    /// The id of the shard.
    pub id: u32,
    /// The id as text, or `meta`.
    pub name: String,
    /// Its ranges of slots, both ends included.
    pub slots: Vec<(u16, u16)>,
    /// The names of the databases that have slots on the shard.
    pub databases: Vec<String>,
    /// The number of its databases, also if their list is shortened.
    pub database_count: u64,
    /// Whether the shard is available, and as redundant as its placement asks.
    pub state: ShardHealth,
    /// The result of its consistency checks.
    pub consistency: ShardConsistency,
    /// The time since the last full check in which all replicas were equal.
    pub checked_age_ms: Option<u64>,
    /// The nodes whose replicas have diverged.
    pub diverged: Vec<u64>,
    /// The diverged replicas are being rebuilt.
    pub repairing: bool,
    /// The number of voters that are known to work.
    pub copies: u64,
    /// The number of voters that the placement asks for.
    pub copies_wanted: u64,
    /// How many of these voters the active nodes allow.
    #[serde(skip)]
    pub copies_possible: u64,
    /// The leader, if a quorum follows it.
    pub leader: Option<u64>,
    /// The leader's term.
    pub term: Option<u64>,
    /// The leader's commit index.
    pub committed_index: Option<u64>,
    /// The number of keys on the leader.
    pub keys: Option<u64>,
    /// The voters and learners.
    pub replicas: Vec<ReplicaSummary>,
}

/// The health of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ShardHealth {
    /// Available, and as redundant as its placement asks.
    Ok,
    /// Available, but under-replicated.
    FewCopies,
    /// Available, but it would not survive the loss of a region, as its placement asks.
    FewRegions,
    /// Unavailable: it has no leader with a quorum.
    Down,
    /// Available, but its replicas have diverged.
    Diverged,
}

/// The result of the consistency checks of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ShardConsistency {
    /// All replicas were equal in the last full check, and no rolling hash has differed since.
    Equal,
    /// At least one replica differs from the others.
    Diverged,
    /// No full check has covered all replicas yet.
    NotCompared,
}

/// The health of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaHealth {
    /// The replica runs, as leader or follower.
    Open,
    /// A fatal error has stopped the replica. Its node's log names the error.
    Stopped,
    /// Its node has not opened the replica.
    Closed,
    /// Its node does not answer.
    Unknown,
}

/// The status of a replica.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReplicaSummary {
    /// The node that hosts the replica.
    pub node: u64,
    /// Whether the replica runs.
    pub state: ReplicaHealth,
    /// `false` for a learner.
    pub voter: bool,
    /// The replica is the shard's leader.
    pub leader: bool,
    /// The same as the state `stopped`.
    pub stopped: bool,
    /// The index of the last applied log entry.
    pub applied_index: Option<u64>,
    /// The number of entries that the leader has committed and this replica has not applied.
    pub lag: Option<u64>,
    /// Another voter is further with the search indexes of a database.
    pub indexes_behind: bool,
}

impl ClusterStatus {
    /// Builds the model. It has blockers only if the meta leader has reported its review.
    pub fn new(map: &ClusterMap, statuses: &NodeStatuses) -> ClusterStatus {
        let shards: Vec<ShardSummary> =
            map.shards.iter().map(|(id, info)| shard(map, *id, info, statuses)).collect();
        let data = |node: NodeId| shards.iter().filter(move |shard| shard.id != 0 && shard.hosted_by(node));
        let nodes = map.nodes.values().map(|node| {
            let status = statuses.get(&node.id).and_then(Option::as_ref);
            NodeSummary {
                id: node.id.0,
                region: node.region.to_string(),
                zone: node.zone.to_string(),
                address: node.address.clone(),
                client_address: node.client_address.clone(),
                version: node.version.clone(),
                format: status.map_or(node.format, |status| Format::from(status.format)).number(),
                up: status.is_some(),
                draining: status.is_some_and(|status| status.draining),
                drained: matches!(node.state, NodeState::Drained | NodeState::Leaving),
                disk_full: status.is_some_and(|status| status.disk_full),
                removing: node.state == NodeState::Leaving,
                disk_stalled: status.is_some_and(|status| status.disk_stalled_ms.is_some()),
                disk_free_bytes: status.and_then(|status| status.disk_free_bytes),
                disk_total_bytes: status.and_then(|status| status.disk_total_bytes),
                data: status.and_then(super::NodeData::of),
                unprotected: status.is_some_and(|status| status.unprotected),
                salvage: status.map(|status| status.salvage.clone()).unwrap_or_default(),
                uptime_ms: status.map(|status| status.uptime_ms),
                clock_offset_ms: status.and_then(|status| status.clock_offset_ms),
                certificate_days: status.and_then(|status| status.certificate_expires_s).map(days_until),
                expiring_certificates: status.map(CertificateExpiry::all).unwrap_or_default(),
                leads: data(node.id).filter(|shard| shard.leader == Some(node.id.0)).count() as u64,
                replicas: data(node.id).count() as u64,
            }
        });
        let nodes = nodes.collect();
        let crossslot = cross_slot_counts(statuses);
        let open_processes = count_open_processes(statuses);
        let leader = shards.iter().find(|shard| shard.id == ShardId::META.0).and_then(|meta| meta.leader);
        let review = leader.and_then(|leader| statuses.get(&NodeId(leader))?.as_ref()?.review.as_ref());
        let blockers = review.map(|review| review.blockers.iter().map(BlockerSummary::from).collect());
        let live =
            || map.databases.exceptional().map(|(_, database)| database).filter(|database| !database.dropped);
        let in_mode = |mode| {
            let found = live().filter(|database| database.fence.mode == mode && database.live.is_none());
            found.map(|database| database.name.clone()).collect()
        };
        ClusterStatus {
            cluster: map.cluster.to_string(),
            name: Some(map.name.clone()).filter(|name| !name.is_empty()),
            epoch: map.epoch.0,
            format: map.format.number(),
            nodes,
            shards,
            blockers,
            crossslot,
            open_processes,
            breakable: Vec::new(),
            loading: in_mode(DatabaseMode::Loading),
            read_only: in_mode(DatabaseMode::ReadOnly),
            migrations: super::MigrationSummary::all(map, clock::wall_ms()),
            backups: BackupStatus::new(map, review, clock::wall_ms()),
        }
    }

    /// Shortens each list of databases to `limit` entries.
    pub fn limit_databases(&mut self, limit: usize) {
        for shard in &mut self.shards {
            shard.databases.truncate(limit);
            shard.slots.sort_unstable();
            shard.slots.dedup();
        }
        self.backups.limit_databases(limit);
    }

    /// The nodes that must be upgraded before the cluster writes the newest format that its other nodes read.
    pub fn held_back_by(&self) -> Vec<u64> {
        let newest = self.nodes.iter().map(|node| node.format).max().unwrap_or(self.format);
        let older = self.nodes.iter().filter(|node| node.format < newest && newest > self.format);
        older.map(|node| node.id).collect()
    }

    /// What an operator can do about the nodes that are `unprotected`.
    pub fn remedy_for_unprotected(&self) -> String {
        let remedy = "give all nodes the same cluster_secret, or certificates (node_cert)";
        if Format::from(self.format).has(Feature::ProtectedListen) {
            return remedy.to_owned();
        }
        format!("{remedy}. The upgrade to format 8 waits for that, or for protected_mode = \"no\"")
    }

    /// The first fault: a node that does not answer, a shard that is down, diverged or under-replicated, or a replica
    /// that lags by more than `max_lag` entries.
    pub fn fault(&self, max_lag: u64) -> Option<String> {
        if let Some(node) = self.nodes.iter().find(|node| !node.up) {
            return Some(format!("node {} does not answer", node.id));
        }
        let is_behind = |replica: &ReplicaSummary| replica.lag.is_none_or(|lag| lag > max_lag);
        self.shards.iter().find_map(|shard| match shard.state {
            ShardHealth::Diverged | ShardHealth::Down => shard.shortfall(),
            _ if shard.copies < shard.copies_possible => shard.shortfall(),
            _ => shard
                .replicas
                .iter()
                .any(is_behind)
                .then(|| format!("a replica of shard {} is behind", shard.name)),
        })
    }

    /// The first blocker, or else the first shard that falls short of its placement. `None` only if the cluster is known to
    /// have neither.
    pub fn shortfall(&self) -> Option<String> {
        let blocker = self.blockers.iter().flatten().next().map(|blocker| blocker.text.clone());
        // A shard on all nodes of a small cluster is `Ok`, and the blockers may be those of a later map with more nodes.
        let of_shard = |shard: &ShardSummary| shard.shortfall().or_else(|| shard.missing_copies());
        let unknown =
            || "the blockers are unknown: the meta leader has not heard from all nodes yet".to_owned();
        blocker
            .or_else(|| self.shards.iter().find_map(of_shard))
            .or_else(|| self.nodes.iter().find_map(|node| self.failing_voter(node)))
            .or_else(|| self.blockers.is_none().then(unknown))
    }

    /// Describes a node whose voters still count as copies, but are about to stop acknowledging writes.
    fn failing_voter(&self, node: &NodeSummary) -> Option<String> {
        // A node with a full disk is draining too.
        let state =
            node.disk_full.then_some("has a full disk").or(node.draining.then_some("is shutting down"))?;
        let mut replicas = self.shards.iter().flat_map(|shard| &shard.replicas);
        replicas.any(|one| one.voter && one.node == node.id).then(|| format!("node {} {state}", node.id))
    }

    /// The commit index of each shard that has a leader.
    pub fn commit_indexes(&self) -> BTreeMap<u32, u64> {
        self.shards.iter().filter_map(|shard| Some((shard.id, shard.committed_index?))).collect()
    }

    /// Describes the first voter that answers, and has not reached the [`ClusterStatus::commit_indexes`] of an earlier status,
    /// or lacks a search index that another has. The lag alone cannot tell that: under load, every follower has some.
    pub fn voter_behind(&self, committed: &BTreeMap<u32, u64>) -> Option<String> {
        self.shards.iter().find_map(|shard| {
            let index = committed.get(&shard.id).copied().or(shard.committed_index)?;
            let is_behind = |one: &ReplicaSummary| one.applied_index.is_some_and(|applied| applied < index);
            let replica =
                shard.replicas.iter().find(|one| one.voter && (is_behind(one) || one.indexes_behind))?;
            let activity = if is_behind(replica) { "catching up" } else { "building search indexes" };
            Some(format!("the replica of shard {} on node {} is {activity}", shard.name, replica.node))
        })
    }

    /// The leader of a shard, if a quorum follows it.
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.shards.iter().find(|found| found.id == shard.0)?.leader.map(NodeId)
    }

    /// The voters of a shard whose replica is open.
    pub fn open_voters(&self, shard: ShardId) -> Vec<NodeId> {
        let replicas =
            self.shards.iter().filter(|found| found.id == shard.0).flat_map(|shard| &shard.replicas);
        let open = replicas.filter(|replica| replica.voter && replica.state == ReplicaHealth::Open);
        open.map(|replica| NodeId(replica.node)).collect()
    }

    /// The names of the unavailable shards.
    pub fn down(&self) -> Vec<&str> {
        let down = self.shards.iter().filter(|shard| shard.state == ShardHealth::Down);
        down.map(|shard| shard.name.as_str()).collect()
    }

    /// The names of the shards whose replicas have diverged.
    pub fn diverged(&self) -> Vec<&str> {
        let diverged = self.shards.iter().filter(|shard| shard.consistency == ShardConsistency::Diverged);
        diverged.map(|shard| shard.name.as_str()).collect()
    }

    /// Whether a shard has a leader and all possible voters, and rebuilds no replica.
    pub fn is_settled(&self, shard: ShardId) -> bool {
        let mut shards = self.shards.iter().filter(|found| found.id == shard.0);
        shards
            .all(|shard| shard.leader.is_some() && shard.copies >= shard.copies_possible && !shard.repairing)
    }
}

/// One report per process. Several nodes may relay the report of the same proxy.
fn process_reports(statuses: &NodeStatuses) -> BTreeMap<u64, &RefusedCommands> {
    let reports = statuses.values().flatten().flat_map(|status| &status.refused);
    reports.map(|report| (report.process, report)).collect()
}

/// The number of processes that admit remote clients without a password.
fn count_open_processes(statuses: &NodeStatuses) -> u64 {
    process_reports(statuses).values().filter(|report| report.open).count() as u64
}

/// Sums the `CROSSSLOT` rejections of all processes.
fn cross_slot_counts(statuses: &NodeStatuses) -> Vec<CrossSlotCount> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for command in process_reports(statuses).values().flat_map(|report| &report.commands) {
        *counts.entry(&command.name).or_default() += command.count;
    }
    let views =
        counts.into_iter().map(|(command, count)| CrossSlotCount { command: command.to_owned(), count });
    let mut views: Vec<CrossSlotCount> = views.collect();
    views.sort_by_key(|refused| std::cmp::Reverse(refused.count));
    views
}

impl ShardSummary {
    pub fn shortfall(&self) -> Option<String> {
        let name = &self.name;
        Some(match self.state {
            ShardHealth::Ok => return None,
            ShardHealth::FewCopies => return self.missing_copies(),
            ShardHealth::FewRegions => format!("shard {name} does not survive the loss of a region"),
            ShardHealth::Diverged => format!("the replicas of shard {name} differ"),
            ShardHealth::Down => format!("shard {name} has no leader"),
        })
    }

    fn missing_copies(&self) -> Option<String> {
        let ShardSummary { name, copies, copies_wanted, .. } = self;
        (copies < copies_wanted).then(|| format!("shard {name} has {copies} of {copies_wanted} replicas"))
    }

    /// Whether a quorum needs one of the chosen nodes.
    pub fn needs_any_of(&self, is_chosen: impl Fn(u64) -> bool) -> bool {
        let voters = self.replicas.iter().filter(|replica| replica.voter);
        voters.clone().filter(|replica| !is_chosen(replica.node)).count() <= voters.count() / 2
    }

    pub fn hosted_by(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|replica| replica.node == node.0)
    }
}

/// `status` is that of the replica's node, if it has answered.
fn replica_state(status: Option<&StatusResponse>, replica: Option<&ReplicaStatus>) -> ReplicaHealth {
    match (status, replica) {
        (None, _) => ReplicaHealth::Unknown,
        (Some(_), None) => ReplicaHealth::Closed,
        (Some(_), Some(replica)) if replica.role() == Role::Stopped => ReplicaHealth::Stopped,
        (Some(_), Some(_)) => ReplicaHealth::Open,
    }
}

fn replica_of(statuses: &NodeStatuses, node: NodeId, shard: ShardId) -> Option<&ReplicaStatus> {
    let status = statuses.get(&node)?.as_ref()?;
    status.replicas.iter().find(|replica| replica.shard == shard.0)
}

/// Whether a replica runs, has all that it has acknowledged, and has a disk that takes more.
pub(super) fn works(statuses: &NodeStatuses, node: NodeId, shard: ShardId) -> bool {
    let status = statuses.get(&node).and_then(Option::as_ref);
    status.is_some_and(|status| status.disk_stalled_ms.is_none())
        && replica_of(statuses, node, shard)
            .is_some_and(|replica| !replica.forgetful && replica.role() != Role::Stopped)
}

/// Whether a replica is further than another with the search indexes of some database.
fn has_better_indexes(one: &ReplicaStatus, other: &ReplicaStatus) -> bool {
    let lack = |replica: &ReplicaStatus, database: u32| {
        let problems = replica.index_problems.iter().filter(|problem| problem.database == database);
        let lacks = problems.map(|problem| match problem.kind() {
            Kind::Behind if problem.percent_built == 100 => 1,
            Kind::Behind | Kind::Paused => 2,
            Kind::Faulty | Kind::Unspecified => 0,
        });
        lacks.max().unwrap_or(0)
    };
    other.index_problems.iter().any(|problem| lack(one, problem.database) < lack(other, problem.database))
}

fn replicas(
    id: ShardId,
    info: &ShardInfo,
    statuses: &NodeStatuses,
    leader: Option<(NodeId, &ReplicaStatus)>,
) -> Vec<ReplicaSummary> {
    let committed = leader.map(|(_, replica)| replica.committed_index);
    let has_worse_indexes = |own| {
        let voters = info.voters().filter_map(|voter| replica_of(statuses, voter, id));
        voters.filter(|other| other.failure.is_empty()).any(|other| has_better_indexes(other, own))
    };
    let replicas = info.replicas.iter().map(|(node, role)| {
        let known = replica_of(statuses, *node, id);
        let state = replica_state(statuses.get(node).and_then(Option::as_ref), known);
        let applied = known.map(|replica| replica.applied_index);
        ReplicaSummary {
            node: node.0,
            state,
            voter: *role == ReplicaRole::Voter,
            leader: leader.is_some_and(|(leader, _)| leader == *node),
            stopped: state == ReplicaHealth::Stopped,
            applied_index: applied,
            lag: applied.zip(committed).map(|(applied, committed)| committed.saturating_sub(applied)),
            indexes_behind: known.is_some_and(has_worse_indexes),
        }
    });
    replicas.collect()
}

fn shard(map: &ClusterMap, id: ShardId, info: &ShardInfo, statuses: &NodeStatuses) -> ShardSummary {
    let known = info.replicas.keys().filter_map(|node| Some((*node, replica_of(statuses, *node, id)?)));
    // A partitioned leader still reports its role. If two replicas claim to serve, the higher term wins.
    let serves = |replica: &ReplicaStatus| replica.role() == Role::Leader && replica.serves.unwrap_or(true);
    let leader = known.filter(|(_, replica)| serves(replica)).max_by_key(|(_, replica)| replica.term);
    let committed = leader.map(|(_, replica)| replica.committed_index);
    let replicas = replicas(id, info, statuses, leader);
    let works = |replica: &&ReplicaSummary| replica.voter && works(statuses, NodeId(replica.node), id);
    let copies = replicas.iter().filter(works).count();
    let wanted = info.voters().count().max(map.requested_voters(&info.placement));
    let active = map.nodes.keys().filter(|node| map.is_active(**node)).count();
    let possible = info.voters().count().max(map.group_size_for(wanted.min(active)));
    let checked = leader.and_then(|(_, replica)| replica.consistency.clone()).unwrap_or_default();
    let was_compared = |node: &NodeId| checked.compared.contains(&node.0);
    let consistency = match checked.diverged.is_empty() {
        false => ShardConsistency::Diverged,
        true if info.replicas.len() > 1 && info.replicas.keys().all(was_compared) => ShardConsistency::Equal,
        true => ShardConsistency::NotCompared,
    };
    // A cluster that has never had more nodes is as it was set up. Its blockers still name the missing copies.
    let is_on_all = copies == map.nodes.len() && map.removed.is_empty() && info.placement.voters == 0;
    let state = match leader {
        None => ShardHealth::Down,
        Some(_) if consistency == ShardConsistency::Diverged => ShardHealth::Diverged,
        Some(_) if copies < wanted && !is_on_all => ShardHealth::FewCopies,
        Some(_) if map.region_not_survived(info).is_some() => ShardHealth::FewRegions,
        Some(_) => ShardHealth::Ok,
    };
    let mut databases = Vec::new();
    let mut slots = Vec::new();
    for (_, database) in map.databases.on(id) {
        databases.extend((!database.dropped).then(|| database.name.clone()));
        let own = database.slots.ranges().iter().filter(|(_, owner)| *owner == id);
        slots.extend(own.map(|(range, _)| (range.first.number(), range.last.number())));
    }
    ShardSummary {
        id: id.0,
        name: id.label(),
        slots,
        database_count: databases.len() as u64,
        databases,
        state,
        consistency,
        checked_age_ms: checked.passed_age_ms,
        diverged: checked.diverged,
        repairing: checked.repairing,
        copies: copies as u64,
        copies_wanted: wanted as u64,
        copies_possible: possible as u64,
        leader: leader.map(|(node, _)| node.0),
        term: leader.map(|(_, replica)| replica.term),
        committed_index: committed,
        keys: leader.and_then(|(_, replica)| (id != ShardId::META && !replica.busy).then_some(replica.keys)),
        replicas,
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::{exec::RefusedCommand, meta::Node};
    use meridian_topology::NodeInfo;

    use super::*;

    const SHARD: ShardId = ShardId(1);

    /// A shard that is to have three voters, with each node's report of its replica: `None` if it does not answer.
    fn view<const NODES: usize>(said: [Option<(Role, Option<bool>)>; NODES]) -> ClusterStatus {
        let ids = || (1..=NODES as u64).map(NodeId);
        let node = |id: NodeId| (id, NodeInfo::from(Node { id: id.0, ..Node::default() }));
        let replicas = ids().map(|id| (id, ReplicaRole::Voter)).collect();
        let map = ClusterMap {
            replication: 3,
            nodes: ids().map(node).collect(),
            shards: [(SHARD, ShardInfo { replicas, ..ShardInfo::default() })].into(),
            ..ClusterMap::default()
        };
        let status = |(role, serves): (Role, Option<bool>)| {
            let replica =
                ReplicaStatus { shard: SHARD.0, role: role.into(), serves, ..ReplicaStatus::default() };
            StatusResponse { replicas: vec![replica], ..StatusResponse::default() }
        };
        let statuses = ids().zip(said.map(|said| said.map(status))).collect();
        ClusterStatus::new(&map, &statuses)
    }

    #[test]
    fn a_leader_counts_only_if_a_majority_follows_it() {
        let follower = Some((Role::Follower, None));
        let whole = view([Some((Role::Leader, Some(true))), follower, follower]);
        assert_eq!((whole.shards[0].state, whole.shards[0].leader), (ShardHealth::Ok, Some(1)));
        let cut_off = view([Some((Role::Leader, Some(false))), None, None]);
        assert_eq!((cut_off.shards[0].state, cut_off.shards[0].leader), (ShardHealth::Down, None));
        assert_eq!(cut_off.down(), ["1"]);
        // A leader of an earlier version does not report whether it has a quorum.
        let silent = view([Some((Role::Leader, None)), follower, follower]);
        assert_eq!(silent.shards[0].leader, Some(1));
    }

    #[test]
    fn a_founder_that_is_still_alone_falls_short_without_a_blocker() {
        let alone = ClusterStatus { blockers: Some(Vec::new()), ..view([Some((Role::Leader, Some(true)))]) };
        assert_eq!(alone.shards[0].state, ShardHealth::Ok);
        assert_eq!(alone.shortfall().as_deref(), Some("shard 1 has 1 of 3 replicas"));
    }

    #[test]
    fn unknown_blockers_are_a_shortfall() {
        let follower = Some((Role::Follower, None));
        let mut whole = view([Some((Role::Leader, Some(true))), follower, follower]);
        assert!(whole.shortfall().is_some_and(|text| text.contains("unknown")));
        whole.blockers = Some(Vec::new());
        assert_eq!(whole.shortfall(), None);
    }

    #[test]
    fn a_voter_that_is_full_stopping_or_catching_up_reduces_the_redundancy() {
        let follower = Some((Role::Follower, None));
        let mut status = view([Some((Role::Leader, Some(true))), follower, follower]);
        (status.nodes[2].disk_full, status.nodes[2].draining) = (true, true);
        assert_eq!(status.shortfall().as_deref(), Some("node 3 has a full disk"));
        status.nodes[1].draining = true;
        assert_eq!(status.shortfall().as_deref(), Some("node 2 is shutting down"));

        status.shards[0].committed_index = Some(900);
        for (replica, applied) in status.shards[0].replicas.iter_mut().zip([900, 890, 500]) {
            replica.applied_index = Some(applied);
        }
        assert_eq!(status.voter_behind(&[(SHARD.0, 500)].into()), None);
        assert!(status.voter_behind(&[(SHARD.0, 501)].into()).is_some_and(|text| text.contains("node 3")));
    }

    #[test]
    fn only_an_index_that_another_replica_has_is_waited_for() {
        let replica = |problems: &[(Kind, u32)]| {
            let problem = |(kind, percent_built): &(Kind, u32)| meridian_proto::admin::IndexProblem {
                kind: (*kind).into(),
                percent_built: *percent_built,
                ..Default::default()
            };
            ReplicaStatus {
                index_problems: problems.iter().map(problem).collect(),
                ..ReplicaStatus::default()
            }
        };
        let [whole, lagging] = [replica(&[(Kind::Faulty, 100)]), replica(&[(Kind::Behind, 100)])];
        let [building, paused] = [replica(&[(Kind::Behind, 30)]), replica(&[(Kind::Paused, 100)])];
        assert!(has_better_indexes(&whole, &lagging) && has_better_indexes(&lagging, &building));
        assert!(has_better_indexes(&whole, &paused) && !has_better_indexes(&paused, &whole));
        assert!(!has_better_indexes(&paused, &paused) && !has_better_indexes(&building, &paused));
    }

    #[test]
    fn the_rejections_of_every_process_count_once() {
        let refused = |process, name: &str, count| RefusedCommands {
            process,
            commands: vec![RefusedCommand { name: name.into(), count }],
            open: process == 9,
            ..RefusedCommands::default()
        };
        let status = |refused| Some(StatusResponse { refused, ..StatusResponse::default() });
        let proxy = refused(9, "EVAL", 5);
        let statuses: NodeStatuses = [
            (NodeId(1), status(vec![refused(1, "SUNION", 3), proxy.clone()])),
            (NodeId(2), status(vec![refused(2, "SUNION", 4), proxy])),
            (NodeId(3), None),
        ]
        .into();
        let view = |command: &str, count| CrossSlotCount { command: command.into(), count };
        assert_eq!(cross_slot_counts(&statuses), [view("SUNION", 7), view("EVAL", 5)]);
        assert_eq!(count_open_processes(&statuses), 1);
    }

    #[test]
    fn a_silent_or_stopped_voter_is_no_copy() {
        let leader = Some((Role::Leader, Some(true)));
        for missing in [None, Some((Role::Stopped, None))] {
            let view = view([leader, Some((Role::Follower, None)), missing]);
            let shard = &view.shards[0];
            assert_eq!((shard.state, shard.copies, shard.copies_wanted), (ShardHealth::FewCopies, 2, 3));
            assert_eq!(view.down(), <[&str; 0]>::default());
        }
    }
}
