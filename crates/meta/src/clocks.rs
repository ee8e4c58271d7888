//! The cluster's time, and whose wall clock is off. Kept by the leader of the meta group, from what nodes report.
//!
//! The time passes at the speed of a clock that nobody sets, and is drawn towards the wall clock in the middle by a
//! hundredth of that speed. So wall clocks that jump, even most of them, make nothing expire early or late. Every node
//! keeps the time that it was told and reports it, so a new leader goes on with it. Only when all nodes were down does it
//! begin anew, with the wall clock in the middle.
//!
//! Times are microseconds. What runs is kept as how far it is ahead of this machine's steady clock.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::admin::{ClusterTime, NodeClocks};
use meridian_rt::clock;
use meridian_topology::NodeId;

use crate::liveness::LIVENESS_TIMEOUT;

/// A clock that differs by more is off.
const OFFSET_MAX_US: i64 = 1_000_000;
/// The part of its speed by which the time is drawn to wall clocks.
const SLEW_RATE_DIVISOR: u64 = 100;
/// It is drawn for as long as this at most after a pause in which nobody reported.
const SLEW_WINDOW_MAX_US: u64 = 1_000_000;
/// How long a new leader waits for nodes that may know better.
const NEW_LEADER_WAIT_US: u64 = 2_000_000;
/// What a node said does not count for longer.
const CLOCK_REPORT_TTL: Duration = LIVENESS_TIMEOUT;

/// What this node's clocks say, all at the same moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReadings {
    pub(crate) steady: u64,
    pub(crate) wall: u64,
    /// How far the cluster's time is ahead of the steady clock, if the node was told it.
    pub(crate) reported: Option<i64>,
}

impl ClockReadings {
    /// `own` is what this node would report.
    pub(crate) fn read(own: NodeClocks) -> ClockReadings {
        let (steady, wall) = clock::both_micros();
        let now = ClockReadings { steady, wall, reported: None };
        let offset = own.time_us.cast_signed().saturating_sub(own.wall_us.cast_signed());
        let reported = (own.time_us > 0).then(|| now.ahead(wall).saturating_add(offset));
        ClockReadings { reported, ..now }
    }

    /// How far a time is ahead of the steady clock.
    fn ahead(self, time: u64) -> i64 {
        time.cast_signed().saturating_sub(self.steady.cast_signed())
    }
}

/// What the leader of the meta group knows of clocks.
#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    /// The term in which all of it was heard.
    term: u64,
    began: u64,
    /// The cluster's time.
    time: Option<i64>,
    drawn: u64,
    nodes: BTreeMap<NodeId, ClockReport>,
}

#[derive(Clone, Copy, Debug)]
struct ClockReport {
    at: u64,
    /// `None`: the node is of a version that does not tell.
    wall: Option<WallClockOffset>,
}

#[derive(Clone, Copy, Debug)]
struct WallClockOffset {
    ahead: i64,
    /// The node knows the cluster's time and has compared. Otherwise the way of the message is in it.
    compared: bool,
}

/// What is said of a node's wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockVerdict {
    /// How far it is ahead of most, in milliseconds, if that is known.
    pub(crate) offset_ms: Option<i64>,
    /// Most nodes agree, and not with this one.
    pub(crate) wrong: bool,
}

impl ClusterClock {
    /// Takes what a node's clocks say. `term` is that of this leader, `nodes` how many the cluster has.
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
        }
        let Some((low, high)) = self.middle(nodes, true) else { return ClockVerdict::default() };
        self.slew(low, high, now);
        match wall {
            Some(WallClockOffset { ahead, compared: true }) => self.judge(ahead, low, high, nodes),
            _ => ClockVerdict::default(),
        }
    }

    /// The time for the answer to a report that was received at `received`.
    pub(crate) fn answer(&self, verdict: ClockVerdict, received: ClockReadings, steady: u64) -> ClusterTime {
        let time = self.time.map(|ahead| steady.saturating_add_signed(ahead));
        ClusterTime {
            time_us: time.unwrap_or_default(),
            held_us: steady.saturating_sub(received.steady),
            offset_ms: verdict.offset_ms,
            wrong: verdict.wrong,
        }
    }

    fn compare(&mut self, readings: NodeClocks, now: ClockReadings) -> WallClockOffset {
        let plain = WallClockOffset { ahead: now.ahead(readings.wall_us), compared: false };
        if readings.time_us == 0 {
            return plain;
        }
        // Late by the message's way: if this node does not know the time, the one that is heard fastest is right.
        let reported = now.ahead(readings.time_us);
        let time =
            self.time.map_or(reported, |time| if now.reported.is_none() { time.max(reported) } else { time });
        if time.saturating_sub(reported).abs() > OFFSET_MAX_US {
            // The message was long on its way, or the node was told another time. It hears this one now.
            return plain;
        }
        self.time = Some(time);
        let offset = readings.wall_us.cast_signed().saturating_sub(readings.time_us.cast_signed());
        WallClockOffset { ahead: time.saturating_add(offset), compared: true }
    }

    /// The time of a cluster in which no node that was heard knows it.
    fn beginning(&self, nodes: usize, now: ClockReadings) -> Option<i64> {
        let (low, high) = self.middle(nodes, false)?;
        let gathered =
            self.nodes.len() >= nodes || now.steady.saturating_sub(self.began) >= NEW_LEADER_WAIT_US;
        if !gathered && self.count_within(low, high) * 2 <= nodes {
            return None;
        }
        // Others' clocks are read late, by the way of their messages.
        let own = now.ahead(now.wall);
        Some(if own.saturating_sub(low).abs() <= OFFSET_MAX_US { own } else { low })
    }

    fn walls(&self, compared: bool) -> impl Iterator<Item = i64> {
        let walls = self.nodes.values().filter_map(|reports| reports.wall);
        walls.filter(move |wall| wall.compared || !compared).map(|wall| wall.ahead)
    }

    /// The two wall clocks in the middle, which are the same one if their number is odd. `None` until most nodes were heard,
    /// and have compared if that is asked for.
    fn middle(&self, nodes: usize, compared: bool) -> Option<(i64, i64)> {
        let mut walls: Vec<i64> = self.walls(compared).collect();
        if compared && walls.len() < self.walls(false).count() {
            // Whoever has not will have with its next report.
            return None;
        }
        let silent = self.nodes.values().filter(|reports| reports.wall.is_none()).count();
        if (walls.len() + silent) * 2 <= nodes {
            return None;
        }
        walls.sort_unstable();
        Some((*walls.get(walls.len().checked_sub(1)? / 2)?, *walls.get(walls.len() / 2)?))
    }

    /// How many wall clocks agree with those in the middle.
    fn count_within(&self, low: i64, high: i64) -> usize {
        let count_within = |wall: &i64| {
            wall.saturating_sub(low).abs() <= OFFSET_MAX_US
                && wall.saturating_sub(high).abs() <= OFFSET_MAX_US
        };
        self.walls(false).filter(count_within).count()
    }

    /// Draws the time towards the wall clocks in the middle, unless it is between them.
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
        // Where two clocks are in the middle and differ, nobody can say which is right: each is off against the other.
        let offsets = [wall.saturating_sub(low), wall.saturating_sub(high)];
        let offset = offsets.into_iter().max_by_key(|offset| offset.abs()).unwrap_or_default();
        let wrong = offset.abs() > OFFSET_MAX_US && self.count_within(low, high) * 2 > nodes;
        ClockVerdict { offset_ms: Some(offset / 1000), wrong }
    }
}

#[cfg(test)]
mod tests;
