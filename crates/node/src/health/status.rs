//! Builds the status of a process for `meridian status` and for the process's own monitoring.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_doctor::EXAMPLE_SECRET;
use meridian_proto::{
    admin::{ExpiringCertificate, Progress, ReplicaStatus, Role, RoundTrip, StatusResponse},
    convert::bytes_of_u128,
    meta,
};
use meridian_raft::{Group, Role as RaftRole};
use meridian_router::local::Replicas;
use meridian_rt::{
    clock::Instant,
    net::tls::{self, Expiry, PeerTls},
};
use meridian_topology::{ClusterMap, Format, NodeId, ShardId};

use crate::{
    VERSION, health::heartbeat::logged_voters, lifecycle::reconcile::LocalReplicas, member::Member,
    node::NodeProcess,
};

/// A weak handle for inspecting a node; it does not keep the node alive.
#[derive(Clone)]
pub struct NodeObserver(pub(crate) Weak<NodeProcess>);

impl NodeObserver {
    /// The node's status as `meridian status` shows it. Its map has no databases. `None` once the node has ended.
    pub fn status(&self) -> Option<StatusResponse> {
        self.0.upgrade().map(|process| of(&process))
    }

    /// Whether the node has ended.
    pub fn has_ended(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// The node's cluster membership, once it has joined a cluster.
    pub fn member(&self) -> Option<Arc<Member>> {
        self.0.upgrade()?.member.borrow().clone()
    }
}

/// The maximum number of expiring certificates listed in a status.
const CERTIFICATES_MAX: usize = 10;

fn expiring_certificates(process: &NodeProcess) -> Vec<ExpiringCertificate> {
    let for_peers = process.options.dialer.tls().and_then(PeerTls::credentials);
    let expiries = tls::expiries(for_peers.into_iter().chain(&process.options.client_tls));
    let expiring = expiries.into_iter().filter(Expiry::is_near).take(CERTIFICATES_MAX);
    let to_wire = |Expiry { role, file, subject, at, .. }| ExpiringCertificate {
        role: role.into_str().to_owned(),
        file,
        subject,
        expires_s: at,
    };
    expiring.map(to_wire).collect()
}

/// The message of a map, without its databases and its secrets.
pub(crate) fn map_message(map: &ClusterMap) -> meta::ClusterMap {
    let mut message = meta::ClusterMap::from(&map.without_databases());
    meridian_topology::ClusterSettings::hide_secrets(&mut message.settings);
    message
}

pub(crate) fn of(process: &NodeProcess) -> StatusResponse {
    let member = process.member.borrow().clone();
    let uptime = process.started.elapsed();
    let for_peers = process.options.dialer.tls().and_then(PeerTls::credentials);
    let mut status = StatusResponse {
        version: VERSION.to_owned(),
        format: Format::NEWEST.number(),
        uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
        unprotected: process.is_unprotected(),
        has_example_secret: process.options.secrets.includes(EXAMPLE_SECRET),
        accepts_plaintext: process.options.dialer.tls().is_some_and(|tls| !tls.is_required()),
        architecture: std::env::consts::ARCH.to_owned(),
        has_master_key: process.options.keys.has_master(),
        founding: process.bootstrap_guard.lock().map(bytes_of_u128).unwrap_or_default(),
        certificate_expires_s: for_peers.map(|own| own.expires()),
        expiring_certificates: expiring_certificates(process),
        presents_node_certificate: for_peers
            .zip(process.options.client_tls.as_ref())
            .is_some_and(|(peers, clients)| peers.has_issuer_of(clients)),
        ..StatusResponse::default()
    };
    if let Some(member) = member {
        status.cluster = bytes_of_u128(member.cluster.0);
        status.node = member.id.0;
        status.draining = member.is_draining();
        let LocalReplicas { conditions, log, .. } = &*member.local_replicas;
        status.disk_full = conditions.is_disk_full_here();
        status.log_damage = log.damage().unwrap_or_default().to_owned();
        let stalled = conditions.stall.observe(log.writing_after(), Instant::now());
        status.disk_stalled_ms = stalled.map(|stalled| stalled.as_millis() as u64);
        // A stalled disk may not answer this either.
        let space = stalled.is_none().then(|| log.space().ok()).flatten();
        (status.disk_free_bytes, status.disk_total_bytes) =
            space.map(|space| (space.free, space.total)).unzip();
        status.silent = conditions.watch().borrow().silent.iter().map(|node| node.0).collect();
        status.reached = member.peer_table.reached();
        status.unreached = member.peer_table.unreached();
        status.clock_offset_ms = member.shards.clock().standing().borrow().offset_ms;
        status.refused = member.shards.served().cross_slot().all();
        status.client_ports = Some(member.shards.served().ports());
        let times = member.raft.round_trips().into_iter();
        let time = |(node, time): (NodeId, Duration)| RoundTrip {
            node: node.0,
            micros: u64::try_from(time.as_micros()).unwrap_or(u64::MAX),
        };
        status.round_trips = times.map(time).collect();
        let cache = member.shards.cache_figures();
        status.data_bytes = member.shards.memory().bytes() as u64;
        status.cache = Some(cache);
        status.capacity = Some(meta::NodeCapacity {
            node: member.id.0,
            cores: meridian_rt::machine::cores(),
            memory_bytes: cache.data_limit_bytes(),
        });
        status.salvage = member.checker.salvage_files();
        status.review = member.review();
        status.older_proxies = member.proxies.too_old(member.current_map.map().format);
        status.map = Some(map_message(&member.current_map.map()));
        let groups = member.local_replicas.groups.read().clone();
        status.replicas = groups.iter().map(|(shard, group)| replica(&member, *shard, group)).collect();
    }
    status
}

fn replica(member: &Member, shard: ShardId, group: &Group) -> ReplicaStatus {
    let status = group.status();
    let replica = member.shards.get(shard);
    let figures = replica.as_ref().and_then(|replica| replica.figures());
    let figures = figures.as_deref();
    let progress = |(node, matched): (&NodeId, &u64)| Progress { node: node.0, matched_index: *matched };
    ReplicaStatus {
        shard: shard.0,
        role: role(status.role).into(),
        term: status.term,
        leader: status.leader.map_or(0, |node| node.0),
        last_index: status.last_index,
        committed_index: status.committed,
        applied_index: status.applied,
        voters: status.voters.iter().map(|node| node.0).collect(),
        joint_voters: if status.changing { logged_voters(shard, &status) } else { Vec::new() },
        learners: status.learners.iter().map(|node| node.0).collect(),
        progress: status.matched.iter().map(progress).collect(),
        keys: figures.map_or(0, |figures| figures.keys),
        serves: (status.role == RaftRole::Leader).then(|| group.can_propose()),
        memory_bytes: figures.map_or(0, |figures| figures.totals.memory_bytes as u64),
        forgetful: status.lost_acked_data,
        doubts_tail: status.doubts_tail,
        failure: status.failure.unwrap_or_default(),
        consistency: member.checker.status(shard),
        prepared_transactions: figures.map_or(0, |figures| figures.prepared_transactions),
        held_locks: figures.map(|figures| figures.held_locks.clone()).unwrap_or_default(),
        busy: replica.is_some() && figures.is_none(),
        index_problems: replica.map(|shard| shard.index_problems()).unwrap_or_default(),
    }
}

fn role(role: RaftRole) -> Role {
    match role {
        RaftRole::Leader => Role::Leader,
        RaftRole::Follower => Role::Follower,
        RaftRole::Candidate => Role::Candidate,
        RaftRole::Learner => Role::Learner,
        RaftRole::Stopped => Role::Stopped,
    }
}
