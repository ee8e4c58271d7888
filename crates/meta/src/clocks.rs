//! Maintains the cluster time and detects nodes whose wall clock is wrong. Runs on the meta leader, from the nodes'
//! reports.
//!
//! The cluster time advances with the monotonic clock and is slewed towards the median wall clock by at most 1 % of
//! the elapsed time. So a jump of wall clocks, even of most of them, makes no key expire early or late. Every node
//! keeps the time it last received and includes it in its reports, so a new leader continues from it. Only after all
//! nodes were down does it restart from the median wall clock.
//!
//! The leader also tells the nodes the *lead* of the cluster time over the median, by which shards convert absolute times.
//!
//! Times are in microseconds. A running clock is stored as its offset from this machine's monotonic ("steady") clock.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::admin::{ClusterTime, NodeClocks};
use meridian_rt::clock;
use meridian_topology::NodeId;

use crate::liveness::LIVENESS_TIMEOUT;

/// Two clocks disagree if they differ by more than this.
const OFFSET_MAX_US: i64 = 1_000_000;
/// The cluster time is slewed by at most the elapsed time divided by this. The engine's `RealTime` relies on this rate.
const SLEW_RATE_DIVISOR: u64 = 100;
/// At most this much of a gap between two reports counts as elapsed time for slewing.
const SLEW_WINDOW_MAX_US: u64 = 1_000_000;
/// How long a new leader without a cluster time waits for more reports, unless a majority of wall clocks already
/// agree.
const NEW_LEADER_WAIT_US: u64 = 2_000_000;
/// A node's clock report is discarded after this time.
const CLOCK_REPORT_TTL: Duration = LIVENESS_TIMEOUT;

/// This node's clocks, all read at the same moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReadings {
    pub(crate) steady: u64,
    pub(crate) wall: u64,
    /// Offset of the cluster time from the steady clock, if this node has received the cluster time.
    pub(crate) reported: Option<i64>,
}

impl ClockReadings {
    /// Reads the clocks. `own` holds the readings that this node would put in its own report.
    pub(crate) fn read(own: NodeClocks) -> ClockReadings {
        let (steady, wall) = clock::both_micros();
        let now = ClockReadings { steady, wall, reported: None };
        let offset = own.time_us.cast_signed().saturating_sub(own.wall_us.cast_signed());
        let reported = (own.time_us > 0).then(|| now.ahead(wall).saturating_add(offset));
        ClockReadings { reported, ..now }
    }

    /// The offset of `time` from the steady clock.
    fn ahead(self, time: u64) -> i64 {
        time.cast_signed().saturating_sub(self.steady.cast_signed())
    }
}

/// The meta leader's cluster time and the latest clock report of each node.
#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    /// The term in which the reports were received. A new term resets everything.
    term: u64,
    began: u64,
    /// The cluster time, as an offset from the steady clock; `None` until it is established.
    time: Option<i64>,
    /// How far that is ahead of the upper median, which one slow clock cannot lower; `None` until it is measured.
    lead: Option<u64>,
    drawn: u64,
    nodes: BTreeMap<NodeId, ClockReport>,
}

#[derive(Clone, Copy, Debug)]
struct ClockReport {
    at: u64,
    /// `None` if the node runs a version that does not report its clocks.
    wall: Option<WallClockOffset>,
}

#[derive(Clone, Copy, Debug)]
struct WallClockOffset {
    ahead: i64,
    /// The offset was measured on the node, against the cluster time. Otherwise it includes the network delay of the
    /// report.
    compared: bool,
}

/// The leader's verdict on a node's wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockVerdict {
    /// Offset from the median wall clock in milliseconds (positive: ahead), if known.
    pub(crate) offset_ms: Option<i64>,
    /// A majority of wall clocks agree with each other, and this one disagrees with them.
    pub(crate) wrong: bool,
}

impl ClusterClock {
    /// Records a node's clock readings and judges its wall clock. `term` is this leader's term, `nodes` the size of
    /// the cluster.
    pub(crate) fn note(
        &mut self,
        term: u64,
        nodes: usize,
        node: NodeId,
        readings: Option<NodeClocks>,
        now: ClockReadings,
    ) -> ClockVerdict {
        if term != self.term {
            let time = now.reported;
            *self =
                ClusterClock { term, began: now.steady, time, drawn: now.steady, ..ClusterClock::default() };
        }
        let wall = readings.map(|readings| self.compare(readings, now));
        self.nodes.insert(node, ClockReport { at: now.steady, wall });
        let heard_max = CLOCK_REPORT_TTL.as_micros();
        self.nodes.retain(|_, reports| u128::from(now.steady.saturating_sub(reports.at)) < heard_max);
        if self.time.is_none() {
            self.time = self.beginning(nodes, now);
            self.lead = self.time.map(|_| 0);
        }
        let Some((low, high)) = self.middle(nodes, true) else { return ClockVerdict::default() };
        self.slew(low, high, now);
        self.lead = self.time.map(|time| time.saturating_sub(high).max(0).cast_unsigned());
        match wall {
            Some(WallClockOffset { ahead, compared: true }) => self.judge(ahead, low, high, nodes),
            _ => ClockVerdict::default(),
        }
    }

    /// Builds the clock part of the response to a report that arrived at `received`.
    pub(crate) fn answer(&self, verdict: ClockVerdict, received: ClockReadings, steady: u64) -> ClusterTime {
        ClusterTime {
            time_us: self.time_us(steady).unwrap_or_default(),
            held_us: steady.saturating_sub(received.steady),
            offset_ms: verdict.offset_ms,
            wrong: verdict.wrong,
            lead_us: self.lead,
        }
    }

    /// The cluster time at a reading of the steady clock, in microseconds since 1970, once it is established.
    pub(crate) fn time_us(&self, steady: u64) -> Option<u64> {
        self.time.map(|ahead| steady.saturating_add_signed(ahead))
    }

    fn compare(&mut self, readings: NodeClocks, now: ClockReadings) -> WallClockOffset {
        let plain = WallClockOffset { ahead: now.ahead(readings.wall_us), compared: false };
        if readings.time_us == 0 {
            return plain;
        }
        // A reported time lags by the network delay. So a leader without a cluster time of its own takes the latest
        // one, which was delayed least.
        let reported = now.ahead(readings.time_us);
        let time =
            self.time.map_or(reported, |time| if now.reported.is_none() { time.max(reported) } else { time });
        if time.saturating_sub(reported).abs() > OFFSET_MAX_US {
            // The report was delayed, or the node has a different cluster time. The response corrects it.
            return plain;
        }
        self.time = Some(time);
        let offset = readings.wall_us.cast_signed().saturating_sub(readings.time_us.cast_signed());
        WallClockOffset { ahead: time.saturating_add(offset), compared: true }
    }

    /// The initial cluster time, for when no reporting node has one. `None` while more reports are needed.
    fn beginning(&self, nodes: usize, now: ClockReadings) -> Option<i64> {
        let (low, high) = self.middle(nodes, false)?;
        let gathered =
            self.nodes.len() >= nodes || now.steady.saturating_sub(self.began) >= NEW_LEADER_WAIT_US;
        if !gathered && self.count_within(low, high) * 2 <= nodes {
            return None;
        }
        // Prefer the local clock if it agrees: the readings of other nodes lag by the network delay.
        let own = now.ahead(now.wall);
        Some(if own.saturating_sub(low).abs() <= OFFSET_MAX_US { own } else { low })
    }

    fn walls(&self, compared: bool) -> impl Iterator<Item = i64> {
        let walls = self.nodes.values().filter_map(|reports| reports.wall);
        walls.filter(move |wall| wall.compared || !compared).map(|wall| wall.ahead)
    }

    /// The lower and upper median of the wall clocks, which are equal for an odd count. `None` until a majority has
    /// reported and, if `compared` is set, every reported offset was measured against the cluster time.
    fn middle(&self, nodes: usize, compared: bool) -> Option<(i64, i64)> {
        let mut walls: Vec<i64> = self.walls(compared).collect();
        if compared && walls.len() < self.walls(false).count() {
            // The remaining nodes will have compared their clocks by their next report.
            return None;
        }
        let silent = self.nodes.values().filter(|reports| reports.wall.is_none()).count();
        if (walls.len() + silent) * 2 <= nodes {
            return None;
        }
        walls.sort_unstable();
        Some((*walls.get(walls.len().checked_sub(1)? / 2)?, *walls.get(walls.len() / 2)?))
    }

    /// The number of wall clocks that agree with both medians.
    fn count_within(&self, low: i64, high: i64) -> usize {
        let count_within = |wall: &i64| {
            wall.saturating_sub(low).abs() <= OFFSET_MAX_US
                && wall.saturating_sub(high).abs() <= OFFSET_MAX_US
        };
        self.walls(false).filter(count_within).count()
    }

    /// Slews the cluster time towards the two medians, unless it already lies between them.
    fn slew(&mut self, low: i64, high: i64, now: ClockReadings) {
        let passed = now.steady.saturating_sub(self.drawn).min(SLEW_WINDOW_MAX_US);
        let step = (passed / SLEW_RATE_DIVISOR).cast_signed();
        self.drawn = now.steady;
        if let Some(time) = &mut self.time {
            let missing = (*time).clamp(low, high).saturating_sub(*time);
            *time = time.saturating_add(missing.clamp(-step, step));
        }
    }

    fn judge(&self, wall: i64, low: i64, high: i64, nodes: usize) -> ClockVerdict {
        // If the two medians differ, either may be right, so take the larger of the two offsets.
        let offsets = [wall.saturating_sub(low), wall.saturating_sub(high)];
        let offset = offsets.into_iter().max_by_key(|offset| offset.abs()).unwrap_or_default();
        let wrong = offset.abs() > OFFSET_MAX_US && self.count_within(low, high) * 2 > nodes;
        ClockVerdict { offset_ms: Some(offset / 1000), wrong }
    }
}

#[cfg(test)]
mod tests;
