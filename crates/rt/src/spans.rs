//! Samples writes for distributed tracing, and opens their [`tracing`] spans.
//!
//! Sampling and span ids follow from a write's session and sequence number. So the proxy and the leader sample the same
//! writes and agree on their ids, although no trace context travels between them.
//!
//! A subscriber exports the spans of [`TARGET`] that have a `trace_id`. It finds these fields:
//!
//! | field | meaning |
//! |---|---|
//! | `otel.name` | the exported name of the span |
//! | `trace_id`, `span_id`, `parent_id` | OpenTelemetry's ids; the root span has no `parent_id` |
//! | `backdate_nanos` | the span started this long before it was opened |
//! | `duration_nanos` | its duration, if it ended before it was closed |
//! | `meridian.*` | attributes |

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tracing::{Span, field::Empty, info_span};

use crate::random::mix;

/// The target of all spans of writes.
pub const TARGET: &str = "meridian_trace";

/// 0 while no write is sampled.
static SAMPLE_ONE_IN: AtomicU64 = AtomicU64::new(0);

/// Samples one in `one_in` writes from now on.
pub fn enable(one_in: u64) {
    SAMPLE_ONE_IN.store(one_in.max(1), Relaxed);
}

/// Whether any write is sampled.
pub fn are_enabled() -> bool {
    SAMPLE_ONE_IN.load(Relaxed) != 0
}

/// Opens the root span of a write that has no sequence number yet. Only [`SampledWrite::close_root`] makes it part of a trace.
pub fn open_root(database: u32, commands: u32) -> Span {
    if !are_enabled() {
        return Span::none();
    }
    info_span!(
        target: TARGET,
        parent: None,
        "write",
        otel.name = Empty,
        trace_id = Empty,
        span_id = Empty,
        meridian.shard = Empty,
        meridian.database = database,
        meridian.commands = commands,
    )
}

/// The trace context of a sampled write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SampledWrite {
    trace_id: u128,
    root_id: u64,
}

impl SampledWrite {
    /// The write with this sequence number in a session, if it is sampled.
    pub fn at(session: u64, sequence: u64) -> Option<SampledWrite> {
        SampledWrite::sample(
            session,
            sequence,
            Some(SAMPLE_ONE_IN.load(Relaxed)).filter(|one_in| *one_in != 0)?,
        )
    }

    fn sample(session: u64, sequence: u64, one_in: u64) -> Option<SampledWrite> {
        let root_id = mix(session ^ mix(sequence)) | 1;
        let trace_id = u128::from(session) << 64 | u128::from(root_id);
        (session != 0 && (root_id >> 1).is_multiple_of(one_in)).then_some(SampledWrite { trace_id, root_id })
    }

    /// Closes a span from [`open_root`] as the root of this write's trace.
    pub fn close_root(self, root: Span, command: &str, shard: u32) {
        root.record("otel.name", command).record("meridian.shard", shard);
        root.record("trace_id", self.trace_id).record("span_id", self.root_id);
    }

    /// Opens the span of a phase on the leader. Dropping the span ends the phase.
    pub fn open_phase(self, name: &str) -> Span {
        info_span!(
            target: TARGET,
            parent: None,
            "phase",
            otel.name = name,
            trace_id = self.trace_id,
            span_id = name.bytes().fold(self.root_id, |id, byte| mix(id ^ u64::from(byte))),
            parent_id = self.root_id,
            backdate_nanos = Empty,
            duration_nanos = Empty,
        )
    }

    /// Records a phase that started `ago` and was timed elsewhere, such as on the thread that applies the log.
    pub fn record_phase(self, name: &str, ago: Duration, duration: Duration) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.open_phase(name).record("backdate_nanos", nanos(ago)).record("duration_nanos", nanos(duration));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_process_samples_the_same_share_of_writes() {
        let sampled =
            || (0..10_000).filter_map(|sequence| SampledWrite::sample(7, sequence, 10)).collect::<Vec<_>>();
        assert_eq!(sampled(), sampled());
        assert!((800..1200).contains(&sampled().len()), "{}", sampled().len());
        assert_eq!(SampledWrite::sample(0, 1, 1), None, "a command without a session is no write");
    }
}
