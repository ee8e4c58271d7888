//! Holds the latest activity samples of this process's proxy until a node has received them.

use std::collections::VecDeque;

use meridian_proto::activity::{ProxyActivity, ProxySample, Sample, SlowCommand, Source};
use meridian_rt::clock::Instant;
use parking_lot::Mutex;

/// A proxy that reaches no node for longer loses samples.
const SAMPLES_MAX: usize = 10;

/// The samples that wait for their delivery. A proxy with a node delivers them to that node, any other to its relay.
#[derive(Debug, Default)]
pub struct ActivityOutbox(Mutex<PendingSamples>);

#[derive(Debug, Default)]
struct PendingSamples {
    source: Option<Source>,
    sequence: u64,
    samples: VecDeque<(Instant, ProxySample)>,
}

impl ActivityOutbox {
    /// Adds the sample whose span has just ended.
    pub fn push(&self, source: Source, sample: Sample, slow: Vec<SlowCommand>) {
        let mut pending = self.0.lock();
        pending.sequence += 1;
        pending.source = Some(source);
        let sample = ProxySample { sequence: pending.sequence, age_ms: 0, sample: Some(sample), slow };
        pending.samples.push_back((Instant::now(), sample));
        if pending.samples.len() > SAMPLES_MAX {
            pending.samples.pop_front();
        }
    }

    /// The samples that are not delivered, if there are any.
    pub fn pending(&self) -> Option<ProxyActivity> {
        let pending = self.0.lock();
        let aged = |(at, one): &(Instant, ProxySample)| ProxySample {
            age_ms: at.elapsed().as_millis() as u64,
            ..one.clone()
        };
        let samples: Vec<ProxySample> = pending.samples.iter().map(aged).collect();
        (!samples.is_empty()).then(|| ProxyActivity { source: pending.source.clone(), samples })
    }

    /// Drops the samples up to `sequence`.
    pub fn delivered(&self, sequence: u64) {
        self.0.lock().samples.retain(|(_, one)| one.sequence > sequence);
    }
}
