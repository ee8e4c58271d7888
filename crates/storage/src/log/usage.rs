//! Tracks the live bytes of each segment, and the segments that hold each group's latest vote, commit and purge
//! records.
//!
//! Segments are freed oldest first. A record that undoes older ones (a truncation or removal) therefore outlives them,
//! and the remaining segments have no gaps.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{LogPosition, group::Freed};

/// The byte counts of one segment.
#[derive(Clone, Debug, Default)]
pub(super) struct SegmentUsage {
    /// The bytes written.
    pub(super) used: u64,
    /// The bytes of entries that are not purged, truncated or moved, by group.
    pub(super) live: BTreeMap<u32, u64>,
    /// The sum of `live` over all groups.
    pub(super) live_bytes: u64,
}

/// A group's latest written vote, commit and purge records, each with the generation of its segment. They must not be
/// lost when a segment is freed.
#[derive(Clone, Debug, Default)]
pub(super) struct Markers {
    pub(super) vote: Option<(Bytes, u32)>,
    pub(super) committed: Option<(Bytes, u32)>,
    pub(super) purged: Option<(LogPosition, u32)>,
}

impl Markers {
    pub(super) fn is_in(&self, generation: u32) -> bool {
        self.vote.as_ref().is_some_and(|(_, at)| *at == generation)
            || self.committed.as_ref().is_some_and(|(_, at)| *at == generation)
            || self.purged.is_some_and(|(_, at)| at == generation)
    }
}

/// The writer's accounting of the records on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    pub(super) segments: BTreeMap<u32, SegmentUsage>,
    pub(super) markers: BTreeMap<u32, Markers>,
}

impl Usage {
    pub(super) fn add(&mut self, generation: u32, group: u32, bytes: u64) {
        if bytes > 0 {
            let segment = self.segments.entry(generation).or_default();
            *segment.live.entry(group).or_default() += bytes;
            segment.live_bytes += bytes;
        }
    }

    pub(super) fn free(&mut self, group: u32, freed: &Freed) {
        for &(generation, bytes) in freed {
            let Some(segment) = self.segments.get_mut(&generation) else { continue };
            if let Some(live) = segment.live.get_mut(&group) {
                *live = live.checked_sub(bytes).expect("only what was added is freed");
                segment.live_bytes -= bytes;
                if *live == 0 {
                    segment.live.remove(&group);
                }
            }
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.used).sum()
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.live_bytes).sum()
    }

    /// The oldest segment, unless it is the active one.
    pub(super) fn oldest(&self) -> Option<(u32, &SegmentUsage)> {
        if self.segments.len() < 2 {
            return None;
        }
        self.segments.first_key_value().map(|(generation, usage)| (*generation, usage))
    }

    /// Whether a segment holds no live entries or markers.
    pub(super) fn is_dead(&self, generation: u32) -> bool {
        let entries = self.segments.get(&generation).is_some_and(|segment| !segment.live.is_empty());
        !entries && !self.markers.values().any(|markers| markers.is_in(generation))
    }
}
