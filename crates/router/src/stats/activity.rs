//! Holds the latest activity samples of this process's proxy until the nodes have received them.

use std::collections::{BTreeMap, VecDeque};

use meridian_proto::activity::{ProxyActivity, ProxySample, Sample, SlowCommand, Source};
use meridian_rt::clock::Instant;
use meridian_topology::NodeId;
use parking_lot::Mutex;

/// A node that is unreachable for longer misses samples.
const SAMPLES_MAX: usize = 10;

/// The samples that wait for their delivery. A proxy with a node delivers them to that node, any other to all nodes.
#[derive(Debug, Default)]
pub struct ActivityOutbox(Mutex<PendingSamples>);

#[derive(Debug, Default)]
struct PendingSamples {
    source: Option<Source>,
    samples: VecDeque<(Instant, ProxySample)>,
    /// The sequence number of the last sample that each node has received.
    delivered: BTreeMap<NodeId, u64>,
}

impl ActivityOutbox {
    /// Adds the sample whose span has just ended.
    pub fn push(&self, source: Source, sample: Sample, slow: Vec<SlowCommand>) {
        let mut pending = self.0.lock();
        let sequence = pending.samples.back().map_or(1, |(_, last)| last.sequence + 1);
        pending.source = Some(source);
        pending
            .samples
            .push_back((Instant::now(), ProxySample { sequence, age_ms: 0, sample: Some(sample), slow }));
        if pending.samples.len() > SAMPLES_MAX {
            pending.samples.pop_front();
        }
    }

    /// The samples that `node` has not received, if there are any.
    pub fn pending(&self, node: NodeId) -> Option<ProxyActivity> {
        let pending = self.0.lock();
        let delivered = pending.delivered.get(&node).copied().unwrap_or(0);
        let new = pending.samples.iter().filter(|(_, one)| one.sequence > delivered);
        let samples: Vec<ProxySample> = new
            .map(|(at, one)| ProxySample { age_ms: at.elapsed().as_millis() as u64, ..one.clone() })
            .collect();
        (!samples.is_empty()).then(|| ProxyActivity { source: pending.source.clone(), samples })
    }

    /// Records that `node` has received the samples up to `sequence`.
    pub fn delivered(&self, node: NodeId, sequence: u64) {
        self.0.lock().delivered.insert(node, sequence);
    }
}
