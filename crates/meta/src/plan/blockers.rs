//! The kinds of blockers, with their user-facing descriptions and remedies.

use meridian_proto::admin::{self, blocker};
use meridian_topology::{ClusterMap, DatabaseId, NodeId, NodeState, Region, ShardId};

/// The most database names that the description of a shard lists.
const NAMES_MAX: usize = 3;

/// A difference from the desired state that the cluster cannot remove by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    /// The shard or database that differs.
    pub subject: Subject,
    /// How it differs, and why.
    pub problem: Problem,
}

/// The subject of a blocker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The replicas of a shard.
    Shard(ShardId),
    /// The slots of a database.
    Database(DatabaseId),
}

/// How a shard or a database differs from its desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// No majority of the voters works. Has one cause for each faulty voter.
    NoQuorum(Vec<Cause>),
    /// A new shard cannot bootstrap until a majority of its `target_voters` voters is available.
    NotBootstrapped { target_voters: usize, cause: Cause },
    /// A change of voters would leave the shard without a quorum.
    CannotChange(Cause),
    /// Fewer voters work than the placement asks for.
    FewCopies { copies: usize, asked: usize, cause: Cause },
    /// One region has so many of the voters that the rest could not form a quorum.
    RegionLoss { region: Region, there: usize, voters: usize },
    /// The home region, or a read region, has no working replica.
    EmptyRegion { region: Region, is_home: bool, cause: Cause },
    /// All replicas are lost and the shard is abandoned.
    DataLost,
    /// The database needs another shard, but the cluster is at its shard limit.
    ShardLimit { there: usize, most: usize },
    /// The target of a slot move has fewer working voters than the source.
    SmallTarget { copies: usize, needed: usize, cause: Cause },
    /// This node is the best place for a new replica or for arriving slots, and lacks the memory.
    NoRoom(NodeId),
    /// Merged shards would exceed the database's memory limit per shard.
    ShardQuota,
    /// The last slot move was rejected for this reason, and will be retried.
    MoveRefused(String),
    /// A step keeps failing with this error.
    Stalled(String),
}

/// Why a copy is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The node does not report, or is stopping.
    Silent(NodeId),
    /// The node reports, but does not answer at its advertised address.
    Unreachable(NodeId),
    /// The node's disk is full.
    DiskFull(NodeId),
    /// The node's disk completes no writes.
    DiskStalled(NodeId),
    /// The node's replica has stopped, or has to be rebuilt.
    Stopped(NodeId),
    /// The cluster needs this many more nodes.
    TooFewNodes(usize),
}

impl Cause {
    /// The faulty node, if there is one.
    pub fn node(self) -> Option<NodeId> {
        match self {
            Cause::Silent(node)
            | Cause::Unreachable(node)
            | Cause::DiskFull(node)
            | Cause::DiskStalled(node)
            | Cause::Stopped(node) => Some(node),
            Cause::TooFewNodes(_) => None,
        }
    }

    fn why(self) -> &'static str {
        match self {
            Cause::Silent(_) => "node_silent",
            Cause::Unreachable(_) => "node_unreachable",
            Cause::DiskFull(_) => "disk_full",
            Cause::DiskStalled(_) => "disk_stalled",
            Cause::Stopped(_) => "replica_stopped",
            Cause::TooFewNodes(_) => "too_few_nodes",
        }
    }

    fn text(self, map: &ClusterMap) -> String {
        let named = |node: NodeId| match map.nodes.get(&node) {
            Some(info) => format!("node {node} ({})", info.address),
            None => format!("node {node}"),
        };
        match self {
            Cause::Silent(node) if map.is_decommissioned(node) => format!("node {node} was declared lost"),
            Cause::Silent(node) => format!("{} does not answer", named(node)),
            Cause::Unreachable(node) => format!("{} cannot be called at its address", named(node)),
            Cause::DiskFull(node) => format!("the disk of {} is full", named(node)),
            Cause::DiskStalled(node) => format!("the disk of {} completes no writes", named(node)),
            Cause::Stopped(node) => format!("its replica on {} has stopped", named(node)),
            Cause::TooFewNodes(_) if map.expected_nodes > 0 => {
                "nodes that `join` names have not joined".to_owned()
            }
            Cause::TooFewNodes(_) => "there are too few nodes".to_owned(),
        }
    }

    /// The advice for repairing the faulty node, if there is one.
    fn repair(self) -> Option<String> {
        Some(match self {
            Cause::Silent(node) => format!("Start node {node}"),
            Cause::Unreachable(node) => format!("Correct the firewall or the `advertise` of node {node}"),
            Cause::DiskFull(node) => format!("Free disk space on node {node}"),
            Cause::DiskStalled(node) => format!("Repair the disk of node {node}"),
            Cause::Stopped(node) => format!("See the log of node {node}"),
            Cause::TooFewNodes(_) => return None,
        })
    }

    fn remedy(self, map: &ClusterMap) -> String {
        let drained = map.nodes.values().find(|node| node.state == NodeState::Drained);
        let or_undo = drained
            .map(|node| format!(", or run `meridian node drain --undo {}`", node.id))
            .unwrap_or_default();
        let with_other_nodes = match self {
            Cause::Silent(node) => format!(", or add a node and run `meridian node remove {node}`"),
            Cause::DiskFull(_) | Cause::DiskStalled(_) => ", or add a node".to_owned(),
            Cause::Unreachable(_) | Cause::Stopped(_) => String::new(),
            Cause::TooFewNodes(1) => format!("Start another node with `--join`{or_undo}"),
            Cause::TooFewNodes(count) => format!("Start {count} more nodes with `--join`{or_undo}"),
        };
        self.repair().unwrap_or_default() + &with_other_nodes
    }
}

impl Problem {
    /// Whether only redundancy is missing from the desired state.
    pub fn is_only_redundancy(&self) -> bool {
        matches!(
            self,
            Problem::FewCopies { .. }
                | Problem::RegionLoss { .. }
                | Problem::EmptyRegion { is_home: false, .. }
        )
    }

    /// The machine-readable name of the problem.
    fn why(&self) -> &'static str {
        match self {
            Problem::NoQuorum(_) => "no_quorum",
            Problem::NotBootstrapped { .. } => "not_founded",
            Problem::CannotChange(cause)
            | Problem::FewCopies { cause, .. }
            | Problem::SmallTarget { cause, .. } => cause.why(),
            Problem::RegionLoss { .. } => "region_loss",
            Problem::EmptyRegion { .. } => "empty_region",
            Problem::DataLost => "data_lost",
            Problem::ShardLimit { .. } => "shard_limit",
            Problem::NoRoom(_) => "no_room",
            Problem::ShardQuota => "shard_quota",
            Problem::MoveRefused(_) => "move_refused",
            Problem::Stalled(_) => "stalled",
        }
    }

    /// The description, as the rest of a sentence that begins with the subject.
    fn text(&self, map: &ClusterMap) -> String {
        match self {
            Problem::NoQuorum(causes) => {
                let causes: Vec<String> = causes.iter().map(|cause| cause.text(map)).collect();
                format!("has no quorum: {}", causes.join(", "))
            }
            Problem::NotBootstrapped { target_voters, cause } => {
                format!(
                    "accepts no commands until a majority of {target_voters} replicas can be made: {}",
                    cause.text(map)
                )
            }
            Problem::CannotChange(cause) => format!("cannot change its voters: {}", cause.text(map)),
            Problem::FewCopies { copies, asked, cause } => {
                format!("has {copies} of {asked} replicas: {}", cause.text(map))
            }
            Problem::RegionLoss { region, there, voters } => {
                format!(
                    "does not survive the loss of region {region}: {there} of its {voters} voters are there"
                )
            }
            Problem::EmptyRegion { region, is_home, cause } => {
                let role = if *is_home { "home" } else { "read" };
                format!("has no replica in its {role} region {region}: {}", cause.text(map))
            }
            Problem::DataLost => "has lost all replicas".to_owned(),
            Problem::ShardLimit { there, most } => {
                format!("waits for a shard: the cluster has {there} shards and can have {most}")
            }
            Problem::SmallTarget { copies, needed, cause } => {
                format!("does not move to a shard with {copies} of {needed} replicas: {}", cause.text(map))
            }
            Problem::NoRoom(node) => format!("waits for memory: its data do not fit on node {node}"),
            Problem::ShardQuota => {
                "waits for memory: its data would exceed its `--memory` on fewer shards".to_owned()
            }
            Problem::MoveRefused(why) => format!("could not move, which is retried: {why}"),
            Problem::Stalled(why) => format!("makes no progress: {why}"),
        }
    }

    /// The advice for the operator. `database` names an affected database. `has_voters`: the subject is a shard whose
    /// voters are already chosen.
    fn remedy(&self, map: &ClusterMap, database: &str, has_voters: bool) -> String {
        let give_up = format!("or cancel the change with `meridian db move {database} --give-up`");
        match self {
            Problem::NoQuorum(causes) => {
                let nodes: Vec<String> =
                    causes.iter().filter_map(|cause| Some(cause.node()?.to_string())).collect();
                format!(
                    "Bring these nodes back; if they are lost for good, run `meridian recover --lost {}`",
                    nodes.join(",")
                )
            }
            Problem::EmptyRegion { region, cause: Cause::TooFewNodes(_), .. } => {
                format!(
                    "Start a node in {region}, or change the placement with `meridian db alter {database}`"
                )
            }
            // Adding nodes would not help: only a leader could replace the voters.
            Problem::NotBootstrapped { cause, .. } if has_voters => {
                cause.repair().unwrap_or_else(|| cause.remedy(map))
            }
            Problem::NotBootstrapped { cause, .. }
            | Problem::CannotChange(cause)
            | Problem::FewCopies { cause, .. }
            | Problem::EmptyRegion { cause, .. }
            | Problem::SmallTarget { cause, .. } => cause.remedy(map),
            Problem::RegionLoss { region, .. } => format!("Start a node in another region than {region}"),
            Problem::DataLost => data_loss_remedy(database),
            Problem::ShardLimit { .. } => "Add a node, or lower --spread".to_owned(),
            Problem::NoRoom(node) => {
                let place =
                    map.nodes.get(node).map(|node| format!(" in {}", node.region)).unwrap_or_default();
                format!("Add a node{place}, raise `maxdata` or `maxmemory`, or delete data")
            }
            Problem::ShardQuota => format!("Raise that limit, {give_up}"),
            Problem::MoveRefused(_) => format!("Remove that cause, {give_up}"),
            Problem::Stalled(_) => "See the logs of the nodes that have its replicas".to_owned(),
        }
    }
}

impl Blocker {
    /// Converts the blocker to its admin API form, with description and remedy.
    pub fn describe(&self, map: &ClusterMap) -> admin::Blocker {
        let affected: Box<dyn Iterator<Item = (DatabaseId, &meridian_topology::Database)>> =
            match self.subject {
                Subject::Shard(shard) => Box::new(map.databases.using(shard)),
                Subject::Database(id) => {
                    Box::new(map.databases.get(&id).map(|database| (id, &**database)).into_iter())
                }
            };
        let affected = affected.filter(|(_, database)| !database.dropped);
        let names: Vec<&str> =
            affected.map(|(_, database)| database.name.as_str()).take(NAMES_MAX + 1).collect();
        let first = names.first().copied().unwrap_or("NAME");
        let (subject, words) = match self.subject {
            Subject::Database(_) => {
                (blocker::Subject::Database(first.to_owned()), format!("database {first}"))
            }
            Subject::Shard(shard) => (blocker::Subject::Shard(shard.0), shard_with_names(shard, &names)),
        };
        let has_voters = matches!(self.subject, Subject::Shard(shard) if map.shards.get(&shard).is_some_and(|info| !info.replicas.is_empty()));
        admin::Blocker {
            why: self.problem.why().to_owned(),
            subject: Some(subject),
            text: format!("{words} {}", self.problem.text(map)),
            remedy: self.problem.remedy(map, first, has_voters),
            only_redundancy: self.problem.is_only_redundancy(),
            shard_is_down: matches!(
                self.problem,
                Problem::NoQuorum(_) | Problem::NotBootstrapped { .. } | Problem::DataLost
            ),
        }
    }
}

/// The remedy for a database that has lost all replicas of a shard.
pub fn data_loss_remedy(database: &str) -> String {
    let drop = if database == "default" { String::new() } else { format!(" `meridian db drop {database}`,") };
    format!(
        "Run `meridian backup restore`,{drop} or `meridian db accept-loss {database}` to go on without the lost keys"
    )
}

fn shard_with_names(shard: ShardId, names: &[&str]) -> String {
    match names {
        _ if shard == ShardId::META => "the meta group".to_owned(),
        [] => format!("shard {shard}"),
        [named @ .., _] if names.len() > NAMES_MAX => format!("shard {shard} ({}, …)", named.join(", ")),
        names => format!("shard {shard} ({})", names.join(", ")),
    }
}
