//! Maps shards and Raft roles to the Redis Cluster topology that a listener advertises: masters with their slots and
//! replicas.
//!
//! A node here may lead one shard and follow another, but clients rely on each node being either a master or a
//! replica. So a node that leads any shard is a master, and any other node is a replica of one of the masters that it
//! follows. A master with a replica listener is listed a second time, with that address and a different id, as a
//! replica of a master that it follows.
//!
//! All processes must advertise the same topology. A leader that clients cannot reach through this listener is
//! therefore represented by a deterministically chosen node, not by the node that happens to be asked.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use meridian_topology::{SLOT_COUNT, ShardId};

use crate::{
    AdvertisedNode, AdvertisedRange, ClusterView, DatabaseState, Replication, ShardView, Topology,
    clients::{ClientFlags, ConnectedClient},
    cluster::{sentinel::role, view::replica_id},
    listener::{AdvertisedTopology, Listener, ListenerKind},
    session::Session,
};

/// The Redis Cluster topology as advertised to one client.
#[derive(Debug)]
pub(crate) struct ClusterNodes {
    /// The nodes. Those that clients cannot reach have an empty host.
    pub(crate) members: Vec<AdvertisedNode>,
    /// The index of this process in `members`.
    pub(crate) own: usize,
    /// Ordered by the index of their master.
    pub(crate) groups: Vec<MasterGroup>,
    /// The client's connection is encrypted, and so are the ports of the members.
    pub(crate) tls: bool,
    /// The listener is a cluster listener.
    pub(crate) is_cluster: bool,
}

/// A [`Topology`] whose members include this process, even if it is not a node.
pub(super) struct ReachableTopology {
    pub(super) members: Vec<AdvertisedNode>,
    /// The index of this process in `members`.
    pub(super) own: usize,
    pub(super) shards: Vec<ShardView>,
}

impl ReachableTopology {
    /// The nodes and shards, with the addresses of the listeners that the cluster map has under `name`. `address` is where the
    /// client reaches this process's listener of that name, with the port 0 if it has none, and `tls` whether that is
    /// encrypted.
    pub(super) fn of(
        cluster: &dyn ClusterView,
        name: &str,
        address: SocketAddr,
        tls: bool,
    ) -> ReachableTopology {
        let Topology { mut members, own, shards } = cluster.topology(name);
        let own = own.unwrap_or_else(|| {
            members.push(AdvertisedNode { id: cluster.summary().id, ..AdvertisedNode::default() });
            members.len() - 1
        });
        // For the default listeners the cluster map has one port per node, the plaintext one if there are both. If this
        // client's port is another, assume that all nodes use the same TLS port.
        let is_unlisted_port = tls && name.is_empty() && members[own].port != address.port();
        if members[own].host.is_empty() && address.port() != 0 {
            (members[own].host, members[own].port) = (address.ip().to_string(), address.port());
        }
        for member in &mut members {
            member.resolve(address.ip());
            if is_unlisted_port && !member.host.is_empty() {
                member.port = address.port();
            }
        }
        ReachableTopology { members, own, shards }
    }
}

/// A master with its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MasterGroup {
    /// 40 hexadecimal digits.
    pub(crate) id: String,
    pub(crate) master: usize,
    pub(crate) replicas: Vec<usize>,
    /// The slot ranges, in ascending order.
    pub(crate) runs: Vec<AdvertisedRange>,
    /// The shards that the master represents.
    pub(crate) shards: Vec<ShardId>,
}

impl ClusterNodes {
    /// The topology for a client of a cluster listener; `None` on other listeners.
    pub(crate) fn of_cluster(db: &DatabaseState, session: &Session) -> Option<ClusterNodes> {
        let listener = session.listener();
        listener.is_cluster().then(|| ClusterNodes::of(db, listener, session.client()))
    }

    /// The topology that gives this process its role in `INFO`, `ROLE` and `HELLO`; `None` if it is simply a master.
    pub(crate) fn with_roles(db: &DatabaseState, session: &Session) -> Option<ClusterNodes> {
        ClusterNodes::of_cluster(db, session).or_else(|| role::topology(db, session))
    }

    /// Reduces the topology to this process, as the master of all slots.
    pub(crate) fn alone(mut self) -> ClusterNodes {
        self.members = vec![self.members.swap_remove(self.own)];
        self.own = 0;
        self.groups.iter_mut().for_each(|group| (group.master, group.replicas) = (0, Vec::new()));
        self
    }

    /// The topology for a client of the given listener.
    pub(crate) fn of(db: &DatabaseState, listener: &Listener, client: &ConnectedClient) -> ClusterNodes {
        let address = client.local_address;
        let tls = client.flags().contains(ClientFlags::TLS);
        let ReachableTopology { members, own, shards } =
            ReachableTopology::of(&*db.cluster, &listener.name, address, tls);
        let is_single = !listener.is_cluster()
            && db.process.config.load().advertised_topology == AdvertisedTopology::Single;
        let groups = if is_single { single(&members, own, &shards) } else { groups(&members, own, &shards) };
        let mut advertised = ClusterNodes { members, own, groups, tls, is_cluster: listener.is_cluster() };
        if listener.is_cluster() {
            advertised.list_masters_as_replicas(&shards, listener.kind, address.ip());
            for node in 0..advertised.members.len() {
                let is_stopping = db.process.departure.stopping.contains(&advertised.members[node].id);
                if is_stopping || node == own && db.process.is_leaving() {
                    advertised.fail_as_replica(node);
                }
            }
        }
        advertised
    }

    /// Marks a node as failed wherever it is listed as a replica, so that clients stop reading from it.
    fn fail_as_replica(&mut self, node: usize) {
        let ids = [self.members[node].id.clone(), replica_id(&self.members[node].id)];
        for place in self.groups.iter().flat_map(|group| &group.replicas) {
            let replica = &mut self.members[*place];
            replica.lost |= ids.contains(&replica.id);
        }
    }

    /// Lists the replica listeners of masters as additional replicas. `kind` is the kind of the client's listener.
    fn list_masters_as_replicas(&mut self, shards: &[ShardView], kind: ListenerKind, reached: IpAddr) {
        let count = self.groups.len();
        for at in 0..count {
            let node = self.groups[at].master;
            let Some(mut replica) = self.members[node].as_replica() else { continue };
            let follows = |group: &MasterGroup| {
                shards
                    .iter()
                    .any(|shard| group.shards.contains(&shard.shard) && shard.followers.contains(&node))
            };
            // Each node starts its search at the next master, so that every master gets a replica.
            let others =
                (1..count).map(|step| (at + step) % count).filter(|other| follows(&self.groups[*other]));
            let Some(chosen) = others.min_by_key(|other| self.groups[*other].replicas.len()) else {
                continue;
            };
            if node == self.own && kind == ListenerKind::Replica {
                self.own = self.members.len();
            }
            self.groups[chosen].replicas.push(self.members.len());
            replica.resolve(reached);
            self.members.push(replica);
        }
    }

    /// The config epoch of a member's master. As in Redis, it is unique per master and never exceeds `current`.
    pub(crate) fn config_epoch(&self, place: usize, current: u64) -> u64 {
        let without_slots =
            || self.groups.len() + (0..place).filter(|other| self.group_of(*other).is_none()).count();
        let has_part = |group: &MasterGroup| group.master == place || group.replicas.contains(&place);
        current.saturating_sub(self.groups.iter().position(has_part).unwrap_or_else(without_slots) as u64)
    }

    /// The group in which a member is the master or a replica.
    pub(crate) fn group_of(&self, place: usize) -> Option<&MasterGroup> {
        self.groups.iter().find(|group| group.master == place || group.replicas.contains(&place))
    }

    /// The group whose master is this member.
    pub(crate) fn led_by(&self, place: usize) -> Option<&MasterGroup> {
        self.groups.iter().find(|group| group.master == place)
    }

    /// The master that this process follows, if it is a replica.
    pub(crate) fn own_master(&self) -> Option<&AdvertisedNode> {
        let group = self.group_of(self.own).filter(|group| group.master != self.own)?;
        Some(&self.members[group.master])
    }

    /// Keeps only the followers that are advertised as this process's replicas, and gives them the addresses that
    /// clients can reach.
    fn address(&self, replication: &mut Replication) {
        let replicas = self.led_by(self.own).map(|group| &group.replicas[..]).unwrap_or_default();
        replication.replicas.retain_mut(|follower| {
            let ids = [follower.id.clone(), replica_id(&follower.id)];
            let known =
                replicas.iter().map(|place| &self.members[*place]).find(|known| ids.contains(&known.id));
            known.inspect(|known| (follower.host, follower.port) = (known.host.clone(), known.port)).is_some()
        });
    }

    /// The shards that this process is advertised as serving, as master or replica.
    pub(crate) fn own_shards(&self) -> Vec<ShardId> {
        self.group_of(self.own).map(|group| group.shards.clone()).unwrap_or_default()
    }
}

impl Replication {
    /// Turns the followers into the replicas that INFO and ROLE list, and adds the Redis replicas of `db`. Without `roles`
    /// ([`ClusterNodes::with_roles`]) followers are only counted: each is a master on this listener too, and clients that connect
    /// to listed replicas check their role.
    pub(crate) fn list_for(&mut self, roles: Option<&ClusterNodes>, db: &DatabaseState) {
        match roles {
            Some(roles) => roles.address(self),
            None => self.unlisted = std::mem::take(&mut self.replicas).len(),
        }
        self.replicas.extend(db.process.replicas.of(db.id));
    }
}

/// Chooses the member to advertise as a shard's master: the leader if clients can reach it, otherwise a live follower,
/// any live member, or this process.
pub(super) fn master(members: &[AdvertisedNode], own: usize, shard: &ShardView) -> usize {
    let can_be_reached = |place: &usize| !members[*place].host.is_empty();
    let is_there = |place: &usize| can_be_reached(place) && !members[*place].lost;
    let leader = shard.leader.filter(can_be_reached);
    let follower = || shard.followers.iter().copied().find(is_there);
    leader.or_else(follower).or_else(|| (0..members.len()).find(is_there)).unwrap_or(own)
}

fn groups(members: &[AdvertisedNode], own: usize, shards: &[ShardView]) -> Vec<MasterGroup> {
    let mut groups: BTreeMap<usize, MasterGroup> = BTreeMap::new();
    let masters: Vec<usize> = shards.iter().map(|shard| master(members, own, shard)).collect();
    for (shard, master) in shards.iter().zip(&masters) {
        let begin = || MasterGroup { id: shard.id.clone(), master: *master, ..MasterGroup::default() };
        let group = groups.entry(*master).or_insert_with(begin);
        group.runs.extend(&shard.runs);
        group.shards.push(shard.shard);
    }
    for place in (0..members.len()).filter(|place| !members[*place].host.is_empty()) {
        if groups.contains_key(&place) {
            continue;
        }
        let followed = shards.iter().zip(&masters).filter(|(shard, _)| shard.followers.contains(&place));
        // Spread the replicas evenly over the masters.
        let chosen = followed.map(|(_, master)| *master).min_by_key(|at| (groups[at].replicas.len(), *at));
        if let Some(group) = chosen.and_then(|master| groups.get_mut(&master)) {
            group.replicas.push(place);
        }
    }
    let mut groups: Vec<MasterGroup> = groups.into_values().collect();
    for group in groups.iter_mut() {
        group.runs = joined(std::mem::take(&mut group.runs));
    }
    groups
}

/// Builds a topology in which the leader of the first slot is the master of all slots.
fn single(members: &[AdvertisedNode], own: usize, shards: &[ShardView]) -> Vec<MasterGroup> {
    let Some(first) = shards.iter().min_by_key(|shard| shard.runs.first()) else { return Vec::new() };
    let master = master(members, own, first);
    let is_replica = |place: &usize| *place != master && !members[*place].host.is_empty();
    vec![MasterGroup {
        id: first.id.clone(),
        master,
        replicas: (0..members.len()).filter(is_replica).collect(),
        runs: vec![AdvertisedRange { first: 0, last: SLOT_COUNT - 1 }],
        shards: shards.iter().map(|shard| shard.shard).collect(),
    }]
}

/// Sorts slot ranges and merges adjacent ones.
fn joined(mut runs: Vec<AdvertisedRange>) -> Vec<AdvertisedRange> {
    runs.sort_unstable();
    let mut joined: Vec<AdvertisedRange> = Vec::new();
    for run in runs {
        match joined.last_mut() {
            Some(before) if before.last + 1 == run.first => before.last = run.last,
            _ => joined.push(run),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(hosts: &[&str]) -> Vec<AdvertisedNode> {
        hosts
            .iter()
            .map(|host| AdvertisedNode { host: (*host).to_owned(), ..AdvertisedNode::default() })
            .collect()
    }

    fn range(first: u16, last: u16) -> AdvertisedRange {
        AdvertisedRange { first, last }
    }

    fn shard(id: u32, run: AdvertisedRange, leader: Option<usize>, followers: &[usize]) -> ShardView {
        let name = id.to_string();
        let followers = followers.to_vec();
        ShardView { shard: ShardId(id), id: name, runs: vec![run], leader, last_leader: leader, followers }
    }

    #[test]
    fn a_node_is_master_or_replica_and_masters_have_their_share_of_replicas() {
        let members = members(&["a", "b", "c", "d", "e"]);
        let shards = [
            shard(1, range(0, 99), Some(0), &[2, 3, 4]),
            shard(2, range(100, 199), Some(1), &[0, 2, 3]),
            shard(3, range(200, 299), Some(1), &[0, 2]),
        ];
        let advertised = groups(&members, 0, &shards);
        let seen: Vec<_> =
            advertised.iter().map(|group| (group.master, &group.replicas[..], &group.runs[..])).collect();
        assert_eq!(seen, [(0, &[2, 4][..], &[range(0, 99)][..]), (1, &[3], &[range(100, 299)])]);
        assert_eq!(advertised[1].shards, [ShardId(2), ShardId(3)]);
    }

    #[test]
    fn all_processes_name_the_same_node_where_clients_cannot_reach_the_leader() {
        let mut members = members(&["a", "", "c", "d"]);
        members[0].lost = true;
        let shards = [shard(1, range(0, 99), Some(1), &[0, 3]), shard(2, range(100, 199), Some(1), &[])];
        for own in [0, 2, 3] {
            let masters: Vec<usize> = shards.iter().map(|shard| master(&members, own, shard)).collect();
            assert_eq!(masters, [3, 2], "told by {own}");
        }
    }

    #[test]
    fn one_server_has_all_slots() {
        let members = members(&["a", "b", ""]);
        let shards = [shard(2, range(100, 16_383), Some(0), &[1]), shard(1, range(0, 99), Some(1), &[0])];
        let advertised = single(&members, 0, &shards);
        assert_eq!((advertised.len(), advertised[0].master, &advertised[0].replicas[..]), (1, 1, &[0][..]));
        assert_eq!(advertised[0].runs, [range(0, 16_383)]);
    }

    #[test]
    fn every_master_gets_a_replica_and_an_epoch_of_its_own_where_all_nodes_lead() {
        let mut members = members(&["a", "b", "c"]);
        for member in &mut members {
            (member.id, member.replica_address) =
                (format!("0{}", member.host), Some((member.host.clone(), 7001)));
        }
        let shards = [
            shard(1, range(0, 9), Some(0), &[1, 2]),
            shard(2, range(10, 19), Some(1), &[0, 2]),
            shard(3, range(20, 29), Some(2), &[0, 1]),
        ];
        for (kind, own) in [(ListenerKind::Cluster, "0a"), (ListenerKind::Replica, "fa")] {
            let mut advertised = ClusterNodes {
                members: members.clone(),
                own: 0,
                groups: groups(&members, 0, &shards),
                tls: false,
                is_cluster: true,
            };
            advertised.list_masters_as_replicas(&shards, kind, IpAddr::from([127, 0, 0, 1]));
            let replicas =
                advertised.groups.iter().map(|group| advertised.members[group.replicas[0]].id.as_str());
            assert_eq!(replicas.collect::<Vec<_>>(), ["fc", "fa", "fb"]);
            assert_eq!(advertised.members[advertised.own].id, own);
            assert_eq!([0, 1, 2, 3, 4, 5].map(|place| advertised.config_epoch(place, 9)), [9, 8, 7, 8, 7, 9]);
            advertised.fail_as_replica(0);
            let lost =
                advertised.members.iter().filter(|member| member.lost).map(|member| member.id.as_str());
            assert_eq!(lost.collect::<Vec<_>>(), ["fa"]);
        }
    }
}
