//! Keeps samples by the second for five minutes, and by the minute for a day.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_proto::{
    activity::{DatabaseSample, Sample, Series, Source, Step},
    admin::InspectRequest,
};
use prost::Message;

const MINUTE_MS: u64 = 60_000;
const SECONDS_KEPT_MS: u64 = 6 * MINUTE_MS;
const MINUTES_KEPT_MS: u64 = 25 * 60 * MINUTE_MS;
/// The size limit of each of the two resolutions. With many active databases, it shortens the history.
const RING_BYTES_MAX: usize = 32 << 20;
/// The samples of further sources are dropped.
const SOURCES_MAX: usize = 4096;

/// The samples of all sources.
#[derive(Debug, Default)]
pub(super) struct ActivityHistory {
    sources: BTreeMap<u64, SourceState>,
    seconds: SampleRing,
    minutes: SampleRing,
}

#[derive(Debug)]
struct SourceState {
    source: Source,
    sequence: u64,
    /// The start of the latest minute with samples, and their sum until it is moved to the ring.
    minute_ms: u64,
    minute: Option<Sample>,
}

/// A sample in its encoding, which takes a fraction of the memory.
#[derive(Clone, Debug)]
struct StoredSample {
    source: u64,
    at_ms: u64,
    encoded: Bytes,
}

impl StoredSample {
    fn new(source: u64, at_ms: u64, sample: &Sample) -> StoredSample {
        StoredSample { source, at_ms, encoded: sample.encode_to_vec().into() }
    }

    fn bytes(&self) -> usize {
        size_of::<StoredSample>() + self.encoded.len()
    }
}

#[derive(Debug, Default)]
struct SampleRing {
    samples: VecDeque<StoredSample>,
    bytes: usize,
}

impl SampleRing {
    fn push(&mut self, sample: StoredSample, kept_ms: u64) {
        let now_ms = sample.at_ms;
        self.bytes += sample.bytes();
        self.samples.push_back(sample);
        while let Some(oldest) = self
            .samples
            .pop_front_if(|oldest| self.bytes > RING_BYTES_MAX || oldest.at_ms.abs_diff(now_ms) > kept_ms)
        {
            self.bytes -= oldest.bytes();
        }
    }
}

impl ActivityHistory {
    /// Stores a sample that has ended at `at_ms`. Returns `false` if it is a duplicate or there is no room for its source.
    pub(super) fn add(&mut self, source: &Source, sequence: u64, at_ms: u64, sample: &Sample) -> bool {
        if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&source.id) {
            return false;
        }
        let new = || SourceState { source: source.clone(), sequence: 0, minute_ms: 0, minute: None };
        let state = self.sources.entry(source.id).or_insert_with(new);
        if sequence <= state.sequence {
            return false;
        }
        state.sequence = sequence;
        let minute_ms = at_ms - at_ms % MINUTE_MS;
        if let Some(minute) = state.minute.take_if(|_| state.minute_ms != minute_ms) {
            self.minutes.push(StoredSample::new(source.id, state.minute_ms, &minute), MINUTES_KEPT_MS);
        }
        state.minute_ms = minute_ms;
        state.minute.get_or_insert_default().add(sample);
        self.seconds.push(StoredSample::new(source.id, at_ms, sample), SECONDS_KEPT_MS);
        true
    }

    /// Closes the last minute of sources that have ended, and forgets them after a day.
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.sources.retain(|id, state| {
            let age_ms = state.minute_ms.abs_diff(now_ms);
            if let Some(minute) = state.minute.take_if(|_| age_ms > 2 * MINUTE_MS) {
                self.minutes.push(StoredSample::new(*id, state.minute_ms, &minute), MINUTES_KEPT_MS);
            }
            age_ms <= MINUTES_KEPT_MS
        });
    }

    /// The samples that a request covers. They are decoded later, without a lock.
    pub(super) fn select(&self, request: &InspectRequest, now_ms: u64) -> SelectedSamples {
        let step_ms = request.step_ms.max(1000);
        let length_ms = step_ms.saturating_mul(request.steps.saturating_sub(1).into());
        let range = (now_ms - now_ms % step_ms).saturating_sub(length_ms)..=now_ms;
        let by_minute = step_ms >= MINUTE_MS;
        let ring = if by_minute { &self.minutes } else { &self.seconds };
        let open: Vec<_> = if by_minute { self.sources.iter().collect() } else { Vec::new() };
        let open = open.into_iter();
        let open = open
            .filter_map(|(id, state)| Some(StoredSample::new(*id, state.minute_ms, state.minute.as_ref()?)));
        let samples = ring.samples.iter().cloned().chain(open).filter(|sample| range.contains(&sample.at_ms));
        let sources = self.sources.iter().map(|(id, state)| (*id, state.source.clone()));
        SelectedSamples { step_ms, samples: samples.collect(), sources: sources.collect() }
    }
}

/// A copy of the samples that a request covers.
pub(super) struct SelectedSamples {
    step_ms: u64,
    samples: Vec<StoredSample>,
    sources: BTreeMap<u64, Source>,
}

impl SelectedSamples {
    /// The sums per source and step.
    pub(super) fn series(mut self, request: &InspectRequest) -> Vec<Series> {
        let mut sums: BTreeMap<u64, BTreeMap<u64, Sample>> = BTreeMap::new();
        for StoredSample { source, at_ms, encoded } in self.samples {
            let mut sample = Sample::decode(encoded).expect("this process has encoded it");
            sample.databases.retain(|one| request.database.is_none_or(|wanted| wanted == one.database));
            if request.sums_databases {
                let mut sum = DatabaseSample::default();
                sample.databases.iter().for_each(|one| sum.add(one));
                sample.databases = vec![sum];
            }
            sums.entry(source).or_default().entry(at_ms - at_ms % self.step_ms).or_default().add(&sample);
        }
        let series = sums.into_iter().map(|(source, steps)| Series {
            source: self.sources.remove(&source),
            steps: steps
                .into_iter()
                .map(|(start_ms, sample)| Step { start_ms, sample: Some(sample) })
                .collect(),
        });
        series.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_and_minutes_count_every_sample_once() {
        let mut history = ActivityHistory::default();
        let source = Source { id: 7, ..Source::default() };
        let mut sample = Sample { span_ms: 1000, ..Sample::default() };
        sample.database(3).commands = 2;
        for second in 0..630 {
            assert!(history.add(&source, second + 1, second * 1000, &sample));
            assert!(!history.add(&source, second + 1, second * 1000, &sample));
        }
        let commands = |step_ms, steps| {
            let request = InspectRequest { step_ms, steps, ..InspectRequest::default() };
            let series = history.select(&request, 629_500).series(&request);
            series[0]
                .steps
                .iter()
                .map(|step| step.sample.as_ref().unwrap().databases[0].commands)
                .collect::<Vec<_>>()
        };
        assert_eq!(commands(5000, 2), [10, 10]);
        assert_eq!(commands(300_000, 9), [600, 600, 60]);
        assert_eq!(commands(1000, 1000).len(), 361, "older seconds are gone");
        history.expire(2 * MINUTES_KEPT_MS);
        assert!(history.sources.is_empty());
    }
}
