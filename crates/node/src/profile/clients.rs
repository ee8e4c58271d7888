//! Collects, for the meta leader, the latencies that proxies report for databases with an automatic spread.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::activity::{DatabaseSample, Sample, Source};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, NodeId, ShardId};

/// The sums since the last heartbeat.
#[derive(Debug, Default)]
pub(crate) struct ClientSamples {
    databases: BTreeSet<u32>,
    /// A proxy without a node reports to all nodes, and only the meta leader counts it.
    is_meta_leader: bool,
    sum: Sample,
    /// The time of each database's last read below `linearizable`. Heartbeats repeat it for a day, for the next meta leader.
    weak_reads: BTreeMap<u32, Instant>,
}

impl ClientSamples {
    pub(super) fn follow(&mut self, map: &ClusterMap, node: NodeId, day: Duration) {
        let automatic = map.databases.exceptional().filter(|(_, one)| one.limits.auto_spread.is_some());
        self.databases = automatic.map(|(id, _)| id.0).collect();
        self.weak_reads.retain(|id, at| self.databases.contains(id) && at.elapsed() < day);
        self.is_meta_leader =
            map.shards.get(&ShardId::META).is_some_and(|meta| meta.leader_hint == Some(node));
    }

    pub(crate) fn add(&mut self, source: &Source, sample: &Sample) {
        let weak = sample
            .databases
            .iter()
            .filter(|one| one.weak_reads > 0 && self.databases.contains(&one.database));
        self.weak_reads.extend(weak.map(|one| (one.database, Instant::now())));
        let counts = source.node != 0 || self.is_meta_leader;
        for one in sample.databases.iter().filter(|one| counts && self.databases.contains(&one.database)) {
            let sum = self.sum.database(one.database);
            sum.add(one);
            (sum.by_command, sum.by_error, sum.stops) = Default::default();
        }
    }

    pub(crate) fn take(&mut self) -> Vec<DatabaseSample> {
        self.weak_reads.keys().for_each(|id| self.sum.database(*id).weak_reads |= 1);
        std::mem::take(&mut self.sum.databases)
    }
}
