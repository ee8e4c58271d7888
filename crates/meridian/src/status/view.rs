//! What `meridian status` shows, put together from the map and what the nodes say.

use std::collections::BTreeMap;

use meridian_meta::plan::{self, Stalls};
use meridian_proto::{
    admin::{Blocker, ReplicaStatus, Role, StatusResponse, blocker::Subject},
    exec::RefusedCommands,
};
use meridian_topology::{ClusterMap, Format, NodeId, NodeState, ReplicaRole, ShardId, ShardInfo};
use serde::Serialize;

use super::certificates::{CertificateView, days_until};
use crate::failure::Failure;

/// The cluster.
#[derive(Debug, Serialize)]
pub(crate) struct View {
    pub(super) cluster: String,
    pub(super) epoch: u64,
    /// What all nodes read, and so what they write.
    pub(super) format: u32,
    pub(super) nodes: Vec<NodeView>,
    pub(super) shards: Vec<ShardView>,
    /// Absent if the meta group has a quorum and no leader yet, or one of an earlier version.
    pub(super) blockers: Option<Vec<BlockerView>>,
    /// Commands that were refused with CROSSSLOT, by all processes; the most frequent first.
    pub(super) crossslot: Vec<RefusedView>,
    /// Processes that let in clients of other machines without a password, though nobody has said so.
    pub(super) open_processes: u64,
    /// Nodes whose setting `drills` lets anybody who reaches them break them.
    pub(super) breakable: Vec<u64>,
}

/// A difference from the desired state that needs an operator.
#[derive(Debug, Serialize)]
pub(super) struct BlockerView {
    why: String,
    shard: Option<u32>,
    database: Option<String>,
    pub(super) text: String,
    pub(super) remedy: String,
    /// The desired state is reached but for its redundancy.
    only_redundancy: bool,
}

impl From<&Blocker> for BlockerView {
    fn from(blocker: &Blocker) -> BlockerView {
        let Blocker { why, subject, text, remedy, only_redundancy, .. } = blocker.clone();
        let (shard, database) = match subject {
            Some(Subject::Shard(shard)) => (Some(shard), None),
            Some(Subject::Database(name)) => (None, Some(name)),
            None => (None, None),
        };
        BlockerView { why, shard, database, text, remedy, only_redundancy }
    }
}

/// A command that was refused because its keys live on several shards.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct RefusedView {
    pub(super) command: String,
    pub(super) count: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct NodeView {
    pub(super) id: u64,
    pub(super) region: String,
    pub(super) zone: String,
    pub(super) address: String,
    pub(super) client_address: String,
    pub(super) version: String,
    /// The newest format that it reads.
    pub(super) format: u32,
    /// It has answered.
    pub(super) up: bool,
    pub(super) draining: bool,
    /// An administrator has drained it, or is removing it.
    pub(super) drained: bool,
    /// Its disk has no room for more log.
    pub(super) disk_full: bool,
    /// Other machines can call it without a secret or a certificate.
    pub(super) unprotected: bool,
    /// Its files with stray keys, and with keys in which replicas differed.
    pub(super) salvage: Vec<String>,
    pub(super) uptime_ms: Option<u64>,
    /// How far its wall clock is ahead of those of most nodes, if that is known.
    pub(super) clock_offset_ms: Option<i64>,
    /// How long the certificate is valid that it shows to other processes; negative once it has expired. Absent if it has
    /// none.
    pub(super) certificate_days: Option<i64>,
    /// The certificates of all of its listeners, their authorities and their clients that expire soon, the earliest first.
    pub(super) expiring_certificates: Vec<CertificateView>,
    /// Shards that it leads, meta not counted.
    pub(super) leads: u64,
    /// Replicas that it has, meta not counted.
    pub(super) replicas: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct ShardView {
    pub(super) id: u32,
    /// `meta` for the group that holds the map.
    pub(super) name: String,
    /// Runs of slots, both ends included.
    pub(super) slots: Vec<(u16, u16)>,
    /// The names of the databases that have slots on it.
    pub(super) databases: Vec<String>,
    pub(super) state: ShardState,
    pub(super) consistency: Consistency,
    /// The nodes whose replicas differ.
    pub(super) diverged: Vec<u64>,
    /// They are being rebuilt.
    pub(super) repairing: bool,
    /// Voters that are known to work, and how many the placement asks for.
    pub(super) copies: u64,
    pub(super) copies_wanted: u64,
    /// How many of these the nodes of the cluster allow.
    #[serde(skip)]
    pub(super) copies_possible: u64,
    /// Who leads and is followed by a majority.
    pub(super) leader: Option<u64>,
    pub(super) term: Option<u64>,
    pub(super) committed_index: Option<u64>,
    pub(super) keys: Option<u64>,
    pub(super) replicas: Vec<ReplicaView>,
}

/// How a shard is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ShardState {
    Ok,
    /// It serves, and has fewer copies than it is to have.
    FewCopies,
    /// It serves, and does not survive the loss of a region as it is to.
    FewRegions,
    /// It does not serve: nobody leads it, or whoever does is not followed by a majority.
    Down,
    /// It serves, and its replicas differ.
    Diverged,
}

/// The result of the consistency checks of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Consistency {
    /// All of its replicas were equal in the last full check, and no rolling hash has differed since.
    Equal,
    Diverged,
    NotCompared,
}

/// What a replica does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReplicaState {
    /// It leads or follows.
    Open,
    /// For good, by an error: its node's log says which.
    Stopped,
    /// Its node has not opened it, or not yet.
    Closed,
    /// Its node does not answer.
    Unknown,
}

#[derive(Debug, Serialize)]
pub(super) struct ReplicaView {
    pub(super) node: u64,
    pub(super) state: ReplicaState,
    pub(super) voter: bool,
    pub(super) leader: bool,
    /// The same as the state `stopped`.
    pub(super) stopped: bool,
    pub(super) applied_index: Option<u64>,
    /// Entries that the leader has committed and this replica has not applied.
    pub(super) lag: Option<u64>,
}

/// What the nodes have said; `None`: one has not answered.
pub(crate) type Statuses = BTreeMap<NodeId, Option<StatusResponse>>;

/// The blocker of a meta group of which no quorum answers: it has no leader that could name it.
pub(crate) fn meta_blocker(map: &ClusterMap, statuses: &Statuses) -> Option<Blocker> {
    let answering = statuses.iter().filter(|(_, status)| status.is_some()).map(|(node, _)| *node).collect();
    let review = plan::with_view(map, &answering, |view| plan::review(view, &Stalls::default()));
    let of_meta = Some(Subject::Shard(ShardId::META.0));
    review
        .describe(map)
        .blockers
        .into_iter()
        .find(|blocker| blocker.shard_is_down && blocker.subject == of_meta)
}

impl View {
    pub(crate) fn new(map: &ClusterMap, statuses: &Statuses) -> View {
        let shards: Vec<ShardView> =
            map.shards.iter().map(|(id, info)| shard(map, *id, info, statuses)).collect();
        let data = |node: NodeId| shards.iter().filter(move |shard| shard.id != 0 && shard.hosted_by(node));
        let nodes = map.nodes.values().map(|node| {
            let status = statuses.get(&node.id).and_then(Option::as_ref);
            NodeView {
                id: node.id.0,
                region: node.region.to_string(),
                zone: node.zone.to_string(),
                address: node.address.clone(),
                client_address: node.client_address.clone(),
                version: node.version.clone(),
                format: status.map_or(node.format, |status| Format::from(status.format)).0,
                up: status.is_some(),
                draining: status.is_some_and(|status| status.draining),
                drained: matches!(node.state, NodeState::Drained | NodeState::Leaving),
                disk_full: status.is_some_and(|status| status.disk_full),
                unprotected: status.is_some_and(|status| status.unprotected),
                salvage: status.map(|status| status.salvage.clone()).unwrap_or_default(),
                uptime_ms: status.map(|status| status.uptime_ms),
                clock_offset_ms: status.and_then(|status| status.clock_offset_ms),
                certificate_days: status.and_then(|status| status.certificate_expires_s).map(days_until),
                expiring_certificates: status.map(CertificateView::all).unwrap_or_default(),
                leads: data(node.id).filter(|shard| shard.leader == Some(node.id.0)).count() as u64,
                replicas: data(node.id).count() as u64,
            }
        });
        let (cluster, epoch, format) = (map.cluster.to_string(), map.epoch.0, map.format.0);
        let nodes = nodes.collect();
        let (crossslot, open_processes) = (refused(statuses), open(statuses));
        let leader = shards.iter().find(|shard| shard.id == ShardId::META.0).and_then(|meta| meta.leader);
        let review = leader.and_then(|leader| statuses.get(&NodeId(leader))?.as_ref()?.review.as_ref());
        let blockers = match review {
            Some(review) => Some(review.blockers.iter().map(BlockerView::from).collect()),
            None => meta_blocker(map, statuses).map(|blocker| vec![BlockerView::from(&blocker)]),
        };
        View {
            cluster,
            epoch,
            format,
            nodes,
            shards,
            blockers,
            crossslot,
            open_processes,
            breakable: Vec::new(),
        }
    }

    /// The nodes because of which the cluster does not write a format yet that others read.
    pub(super) fn held_back_by(&self) -> Vec<u64> {
        let newest = self.nodes.iter().map(|node| node.format).max().unwrap_or(self.format);
        let older = self.nodes.iter().filter(|node| node.format < newest && newest > self.format);
        older.map(|node| node.id).collect()
    }

    /// The first thing that is not as it should be: a node that does not answer, or a shard without all of its copies or with one
    /// that is further behind than by so many entries.
    pub(crate) fn fault(&self, behind: u64) -> Option<String> {
        if let Some(node) = self.nodes.iter().find(|node| !node.up) {
            return Some(format!("node {} does not answer", node.id));
        }
        let is_behind = |replica: &ReplicaView| replica.lag.is_none_or(|lag| lag > behind);
        self.shards.iter().find_map(|shard| match shard.state {
            ShardState::Diverged | ShardState::Down => shard.shortfall(),
            _ if shard.copies < shard.copies_possible => shard.shortfall(),
            _ => shard
                .replicas
                .iter()
                .any(is_behind)
                .then(|| format!("a replica of shard {} is behind", shard.name)),
        })
    }

    /// The first blocker, or else the first shard that is not as it was asked for.
    pub(super) fn shortfall(&self) -> Option<String> {
        let blocker = self.blockers.iter().flatten().next().map(|blocker| blocker.text.clone());
        blocker.or_else(|| self.shards.iter().find_map(ShardView::shortfall))
    }

    /// Who leads a shard and is followed by a majority.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.shards.iter().find(|found| found.id == shard.0)?.leader.map(NodeId)
    }

    /// The voters of a shard whose replica is open.
    pub(crate) fn open_voters(&self, shard: ShardId) -> Vec<NodeId> {
        let replicas =
            self.shards.iter().filter(|found| found.id == shard.0).flat_map(|shard| &shard.replicas);
        let open = replicas.filter(|replica| replica.voter && replica.state == ReplicaState::Open);
        open.map(|replica| NodeId(replica.node)).collect()
    }

    /// The shards that do not serve.
    pub(super) fn down(&self) -> Vec<&str> {
        let down = self.shards.iter().filter(|shard| shard.state == ShardState::Down);
        down.map(|shard| shard.name.as_str()).collect()
    }

    /// The shards whose replicas differ.
    pub(super) fn diverged(&self) -> Vec<&str> {
        let diverged = self.shards.iter().filter(|shard| shard.consistency == Consistency::Diverged);
        diverged.map(|shard| shard.name.as_str()).collect()
    }

    /// Whether a shard has a leader and all of its copies, and rebuilds none.
    pub(crate) fn is_settled(&self, shard: ShardId) -> bool {
        let mut shards = self.shards.iter().filter(|found| found.id == shard.0);
        shards
            .all(|shard| shard.leader.is_some() && shard.copies >= shard.copies_possible && !shard.repairing)
    }

    /// Where the nodes are asked.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.nodes.iter().map(|node| &node.address)
    }

    pub(super) fn to_json(&self) -> Result<String, Failure> {
        serde_json::to_string(self).map(|json| json + "\n").map_err(Failure::running)
    }
}

/// What processes have told, by their numbers. Several nodes may tell of the same process that has no node.
fn told(statuses: &Statuses) -> BTreeMap<u64, &RefusedCommands> {
    let told = statuses.values().flatten().flat_map(|status| &status.refused);
    told.map(|told| (told.process, told)).collect()
}

/// How many processes let in whoever comes.
fn open(statuses: &Statuses) -> u64 {
    told(statuses).values().filter(|told| told.open).count() as u64
}

/// Adds up what processes have refused.
fn refused(statuses: &Statuses) -> Vec<RefusedView> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for command in told(statuses).values().flat_map(|told| &told.commands) {
        *counts.entry(&command.name).or_default() += command.count;
    }
    let views = counts.into_iter().map(|(command, count)| RefusedView { command: command.to_owned(), count });
    let mut views: Vec<RefusedView> = views.collect();
    views.sort_by_key(|refused| std::cmp::Reverse(refused.count));
    views
}

impl ShardView {
    fn shortfall(&self) -> Option<String> {
        let name = &self.name;
        Some(match self.state {
            ShardState::Ok => return None,
            ShardState::FewCopies => {
                format!("shard {name} has {} of {} copies", self.copies, self.copies_wanted)
            }
            ShardState::FewRegions => format!("shard {name} does not survive the loss of a region"),
            ShardState::Diverged => format!("the replicas of shard {name} differ"),
            ShardState::Down => format!("shard {name} has no leader"),
        })
    }

    fn hosted_by(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|replica| replica.node == node.0)
    }
}

/// What is known of a replica; `status` is its node's, if that has answered.
fn replica_state(status: Option<&StatusResponse>, replica: Option<&ReplicaStatus>) -> ReplicaState {
    match (status, replica) {
        (None, _) => ReplicaState::Unknown,
        (Some(_), None) => ReplicaState::Closed,
        (Some(_), Some(replica)) if replica.role() == Role::Stopped => ReplicaState::Stopped,
        (Some(_), Some(_)) => ReplicaState::Open,
    }
}

fn replica_of(statuses: &Statuses, node: NodeId, shard: ShardId) -> Option<&ReplicaStatus> {
    let status = statuses.get(&node)?.as_ref()?;
    status.replicas.iter().find(|replica| replica.shard == shard.0)
}

fn databases_on(map: &ClusterMap, shard: ShardId) -> Vec<String> {
    let live = map.databases.values().filter(|database| !database.dropped);
    let here = live.filter(|database| database.slots.ranges().iter().any(|(_, owner)| *owner == shard));
    here.map(|database| database.name.clone()).collect()
}

fn shard(map: &ClusterMap, id: ShardId, info: &ShardInfo, statuses: &Statuses) -> ShardView {
    let known = info.replicas.keys().filter_map(|node| Some((*node, replica_of(statuses, *node, id)?)));
    // One that is cut off still takes itself for the leader. Of two that serve as far as they say, the one of the later term
    // does.
    let serves = |replica: &ReplicaStatus| replica.role() == Role::Leader && replica.serves.unwrap_or(true);
    let leader = known.filter(|(_, replica)| serves(replica)).max_by_key(|(_, replica)| replica.term);
    let committed = leader.map(|(_, replica)| replica.committed_index);
    let replicas = info.replicas.iter().map(|(node, role)| {
        let known = replica_of(statuses, *node, id);
        let state = replica_state(statuses.get(node).and_then(Option::as_ref), known);
        let applied = known.map(|replica| replica.applied_index);
        ReplicaView {
            node: node.0,
            state,
            voter: *role == ReplicaRole::Voter,
            leader: leader.is_some_and(|(leader, _)| leader == *node),
            stopped: state == ReplicaState::Stopped,
            applied_index: applied,
            lag: applied.zip(committed).map(|(applied, committed)| committed.saturating_sub(applied)),
        }
    });
    let replicas: Vec<ReplicaView> = replicas.collect();
    let is_whole =
        |node: u64| replica_of(statuses, NodeId(node), id).is_some_and(|replica| !replica.forgetful);
    let works = |replica: &&ReplicaView| {
        replica.voter && replica.state == ReplicaState::Open && is_whole(replica.node)
    };
    let (copies, wanted) =
        (replicas.iter().filter(works).count(), info.voters().count().max(map.voters_for(&info.placement)));
    let active = map.nodes.keys().filter(|node| map.is_active(**node)).count();
    let possible = info.voters().count().max(plan::voters_among(map, wanted.min(active)));
    let checked = leader.and_then(|(_, replica)| replica.consistency.clone()).unwrap_or_default();
    let was_compared = |node: &NodeId| checked.compared.contains(&node.0);
    let consistency = match checked.diverged.is_empty() {
        false => Consistency::Diverged,
        true if info.replicas.len() > 1 && info.replicas.keys().all(was_compared) => Consistency::Equal,
        true => Consistency::NotCompared,
    };
    // A cluster that has never had more nodes is as it was set up. Its blockers still name the missing copies.
    let is_on_all = copies == map.nodes.len() && map.removed.is_empty() && info.placement.voters == 0;
    let state = match leader {
        None => ShardState::Down,
        Some(_) if consistency == Consistency::Diverged => ShardState::Diverged,
        Some(_) if copies < wanted && !is_on_all => ShardState::FewCopies,
        Some(_) if map.region_not_survived(info).is_some() => ShardState::FewRegions,
        Some(_) => ShardState::Ok,
    };
    let slots = map.databases.values().flat_map(|database| database.slots.ranges());
    ShardView {
        id: id.0,
        name: if id == ShardId::META { "meta".to_owned() } else { id.to_string() },
        slots: slots
            .filter(|(_, owner)| *owner == id)
            .map(|(range, _)| (range.first.number(), range.last.number()))
            .collect(),
        databases: databases_on(map, id),
        state,
        consistency,
        diverged: checked.diverged,
        repairing: checked.repairing,
        copies: copies as u64,
        copies_wanted: wanted as u64,
        copies_possible: possible as u64,
        leader: leader.map(|(node, _)| node.0),
        term: leader.map(|(_, replica)| replica.term),
        committed_index: committed,
        keys: leader.filter(|_| id != ShardId::META).map(|(_, replica)| replica.keys),
        replicas,
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::{exec::RefusedCommand, meta::Node};
    use meridian_topology::NodeInfo;

    use super::*;

    const SHARD: ShardId = ShardId(1);

    /// A shard that is to have three voters, with what each node says of its replica: `None` if it does not answer.
    fn view(said: [Option<(Role, Option<bool>)>; 3]) -> View {
        let ids = || (1..=3).map(NodeId);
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
        View::new(&map, &statuses)
    }

    #[test]
    fn a_leader_counts_only_if_a_majority_follows_it() {
        let follower = Some((Role::Follower, None));
        let whole = view([Some((Role::Leader, Some(true))), follower, follower]);
        assert_eq!((whole.shards[0].state, whole.shards[0].leader), (ShardState::Ok, Some(1)));
        let cut_off = view([Some((Role::Leader, Some(false))), None, None]);
        assert_eq!((cut_off.shards[0].state, cut_off.shards[0].leader), (ShardState::Down, None));
        assert_eq!(cut_off.down(), ["1"]);
        // Of an earlier version.
        let silent = view([Some((Role::Leader, None)), follower, follower]);
        assert_eq!(silent.shards[0].leader, Some(1));
    }

    #[test]
    fn what_every_process_has_refused_counts_once() {
        let refused = |process, name: &str, count| RefusedCommands {
            process,
            commands: vec![RefusedCommand { name: name.into(), count }],
            open: process == 9,
        };
        let status = |refused| Some(StatusResponse { refused, ..StatusResponse::default() });
        let proxy = refused(9, "EVAL", 5);
        let statuses: Statuses = [
            (NodeId(1), status(vec![refused(1, "SUNION", 3), proxy.clone()])),
            (NodeId(2), status(vec![refused(2, "SUNION", 4), proxy])),
            (NodeId(3), None),
        ]
        .into();
        let view = |command: &str, count| RefusedView { command: command.into(), count };
        assert_eq!(super::refused(&statuses), [view("SUNION", 7), view("EVAL", 5)]);
        assert_eq!(open(&statuses), 1);
    }

    #[test]
    fn copies_that_are_not_there_are_missed() {
        let leader = Some((Role::Leader, Some(true)));
        for missing in [None, Some((Role::Stopped, None))] {
            let view = view([leader, Some((Role::Follower, None)), missing]);
            let shard = &view.shards[0];
            assert_eq!((shard.state, shard.copies, shard.copies_wanted), (ShardState::FewCopies, 2, 3));
            assert_eq!(view.down(), <[&str; 0]>::default());
        }
    }
}
