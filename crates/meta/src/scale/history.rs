//! Keeps the loads that shard leaders report, in the meta leader's memory.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use meridian_proto::admin::{ReportRequest, ShardLoad};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, ShardId, Weight};

use super::{Periods, memory::MemoryReports, profiles::Profiles};

/// A report is stale after this time.
pub(super) const REPORT_TTL: Duration = Duration::from_secs(10);
const SIZE_SETTLES_AFTER: Duration = Duration::from_secs(15);
/// The most databases that are taken from one report.
const PARTS_MAX: usize = 16;

/// The recent figures of all shards and nodes.
#[derive(Debug)]
pub(crate) struct LoadHistory {
    pub(crate) periods: Periods,
    shards: BTreeMap<ShardId, ShardHistory>,
    pub(crate) memory: MemoryReports,
    pub(super) profiles: Profiles,
}

#[derive(Debug, Default)]
struct ShardHistory {
    /// The steps of the last [`Periods::sustained`] and one before them, without a gap.
    steps: VecDeque<LoadStep>,
    reported_at: Option<Instant>,
    /// The highest sustained load in each hour of the last [`Periods::peak`], with the start of that hour.
    peaks: VecDeque<(Instant, Weight)>,
    /// The shard has given up slots, so its recorded size is no peak of its present data.
    has_shrunk: bool,
}

/// The reports of one [`Periods::step`].
#[derive(Debug)]
struct LoadStep {
    begun: Instant,
    reports: u32,
    /// The sums of the times, and the latest memory.
    sum: Weight,
    parts: BTreeMap<DatabaseId, Weight>,
}

impl LoadStep {
    fn mean(&self) -> Weight {
        Weight { memory_bytes: self.sum.memory_bytes, ..divided(self.sum, self.reports) }
    }
}

fn divided(sum: Weight, count: u32) -> Weight {
    sum.combine(sum, |sum, _| sum / u64::from(count.max(1)))
}

/// No shard is busy for more than all of the time, whatever a node reports.
fn times(apply_permille: u32, read_permille: u32) -> Weight {
    Weight {
        memory_bytes: 0,
        apply_permille: apply_permille.min(1000),
        read_permille: read_permille.min(1000),
    }
}

/// A shard's load over the last [`Periods::overload`].
#[derive(Debug)]
pub(super) struct RecentLoad {
    /// The mean times, and the lowest memory.
    pub(super) mean: Weight,
    /// The busy time of the calmest step.
    pub(super) least_busy_permille: u32,
    /// The mean times of its busiest databases.
    pub(super) parts: BTreeMap<DatabaseId, Weight>,
}

impl LoadHistory {
    pub(crate) fn new(periods: Periods) -> LoadHistory {
        LoadHistory {
            periods,
            shards: BTreeMap::new(),
            memory: MemoryReports::default(),
            profiles: Profiles::default(),
        }
    }

    /// Records the figures of a heartbeat. A node that names no cores runs a version that does not measure them all.
    pub(crate) fn note(&mut self, report: &ReportRequest, now: Instant) {
        if report.cores > 0 && report.memory_limit_bytes > 0 {
            self.memory.note(report, now);
            report.loads.iter().for_each(|load| self.note_load(load, now));
            self.profiles.note(report, self.periods, now);
        }
    }

    fn note_load(&mut self, load: &ShardLoad, now: Instant) {
        let ShardHistory { steps, reported_at, .. } = self.shards.entry(ShardId(load.shard)).or_default();
        if reported_at.replace(now).is_some_and(|at| now > at + REPORT_TTL) {
            steps.clear();
        }
        while steps.get(1).is_some_and(|second| second.begun + self.periods.sustained() <= now) {
            steps.pop_front();
        }
        if steps.back().is_none_or(|last| now >= last.begun + self.periods.step()) {
            steps.push_back(LoadStep {
                begun: now,
                reports: 0,
                sum: Weight::default(),
                parts: BTreeMap::new(),
            });
        }
        let Some(step) = steps.back_mut() else { return };
        let sum = step.sum.combine(times(load.busy_permille, load.read_permille), u64::saturating_add);
        (step.reports, step.sum) =
            (step.reports.saturating_add(1), Weight { memory_bytes: load.memory_bytes, ..sum });
        for part in load.busiest.iter().take(PARTS_MAX) {
            let sum = step.parts.entry(DatabaseId(part.database)).or_default();
            *sum = sum.combine(times(part.busy_permille, part.read_permille), u64::saturating_add);
        }
    }

    /// Adds the sustained loads to the peaks, and forgets the shards that are gone.
    pub(super) fn note_peaks(&mut self, map: &ClusterMap, now: Instant) {
        self.profiles.follow(map);
        self.shards.retain(|shard, _| map.shards.contains_key(shard));
        for shard in map.shards.keys() {
            let Some((load, history)) = self.sustained(*shard, now).zip(self.shards.get_mut(shard)) else {
                continue;
            };
            while history.peaks.front().is_some_and(|(hour, _)| *hour + self.periods.peak() < now) {
                history.peaks.pop_front();
            }
            match history.peaks.back_mut().filter(|(hour, _)| now < *hour + self.periods.hours(1)) {
                Some((_, peak)) => *peak = peak.combine(load, u64::max),
                None => history.peaks.push_back((now, load)),
            }
        }
    }

    /// Discards the recent load of a shard, which has gained a database.
    pub(super) fn restart(&mut self, shard: ShardId) {
        self.shards.entry(shard).and_modify(|history| history.steps.clear());
    }

    /// Discards all figures of a shard, which has lost a database.
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.shards.insert(shard, ShardHistory { has_shrunk: true, ..ShardHistory::default() });
    }

    /// The peak of a shard's memory since it has given up slots, if it has.
    pub(super) fn memory_since_shrinking(&self, shard: ShardId, now: Instant) -> Option<u64> {
        let history = self
            .shards
            .get(&shard)
            .filter(|history| history.has_shrunk && self.has_settled_size(shard, now))?;
        history.peaks.iter().map(|(_, peak)| peak.memory_bytes).chain(self.memory_bytes(shard, now)).max()
    }

    fn steps(&self, shard: ShardId, now: Instant) -> Option<&VecDeque<LoadStep>> {
        let history = self.shards.get(&shard)?;
        history.reported_at.filter(|at| now <= *at + REPORT_TTL).map(|_| &history.steps)
    }

    /// The steps that cover the last `period`; `None` unless the shard has reported throughout.
    fn covering(
        &self,
        shard: ShardId,
        period: Duration,
        now: Instant,
    ) -> Option<impl Iterator<Item = &LoadStep> + Clone> {
        let steps = self.steps(shard, now)?;
        Some(steps.range(steps.iter().rposition(|step| step.begun + period <= now)?..))
    }

    /// The memory of one replica of a shard whose leader reports.
    pub(super) fn memory_bytes(&self, shard: ShardId, now: Instant) -> Option<u64> {
        Some(self.steps(shard, now)?.back()?.sum.memory_bytes)
    }

    /// Whether a shard has reported for long enough to have freed the slots that it gave up.
    pub(super) fn has_settled_size(&self, shard: ShardId, now: Instant) -> bool {
        self.covering(shard, SIZE_SETTLES_AFTER.min(self.periods.overload()), now).is_some()
    }

    pub(super) fn recent(&self, shard: ShardId, now: Instant) -> Option<RecentLoad> {
        let steps = self.covering(shard, self.periods.overload(), now)?;
        let reports = steps.clone().map(|step| step.reports).fold(0, u32::saturating_add);
        let sum =
            steps.clone().fold(Weight::default(), |sum, step| sum.combine(step.sum, u64::saturating_add));
        let mut parts: BTreeMap<DatabaseId, Weight> = BTreeMap::new();
        for (id, part) in steps.clone().flat_map(|step| &step.parts) {
            let sum = parts.entry(*id).or_default();
            *sum = sum.combine(*part, u64::saturating_add);
        }
        for part in parts.values_mut() {
            *part = divided(*part, reports);
        }
        Some(RecentLoad {
            mean: Weight {
                memory_bytes: steps.clone().map(|step| step.sum.memory_bytes).min()?,
                ..divided(sum, reports)
            },
            least_busy_permille: steps.map(|step| step.mean().busy_permille()).min()?,
            parts,
        })
    }

    /// The load of the median step of the last [`Periods::sustained`], which a shorter spike does not reach.
    pub(super) fn sustained(&self, shard: ShardId, now: Instant) -> Option<Weight> {
        let mut means: Vec<Weight> =
            self.covering(shard, self.periods.sustained(), now)?.map(LoadStep::mean).collect();
        let middle = means.len() / 2;
        let median = *means.select_nth_unstable_by_key(middle, |mean| mean.busy_permille()).1;
        Some(Weight { memory_bytes: self.memory_bytes(shard, now)?, ..median })
    }

    /// The highest sustained load of the last `period`; `None` unless the figures cover a day, and are current.
    pub(super) fn peak(&self, shard: ShardId, period: Duration, now: Instant) -> Option<Weight> {
        self.steps(shard, now)?;
        let peaks = &self.shards.get(&shard).filter(|history| history.peaks.len() > 24)?.peaks;
        let within = peaks.iter().filter(|(hour, _)| now < *hour + period + self.periods.hours(1));
        within.map(|(_, peak)| *peak).reduce(|one, other| one.combine(other, u64::max))
    }
}
