//! Detects two histories in one timeline where the segments cannot prove theirs, because they precede format 6.
//!
//! In one history, time grows with the log index, and overlapping segments have the same records. A history that goes on
//! after a recovery or a rollback of the disks has later times at the same indexes, and so contradicts the lost one.

use std::ops::RangeInclusive;

use super::catalog::Summary;
use crate::{ArchiveObject, ListedObject};

/// The log indexes of all segments of a timeline whose times contradict each other, and those in between.
pub(super) fn disputed_entries(timeline: &[ListedObject]) -> Option<RangeInclusive<u64>> {
    let mut names: Vec<ArchiveObject> =
        timeline.iter().map(|object| object.name).filter(|name| !name.is_gap).collect();
    names.sort_by_key(|name| (name.last, std::cmp::Reverse(name.resolved_ms)));
    let mut disputed: Vec<ArchiveObject> = Vec::new();
    let mut latest_ms = 0;
    for name in &names {
        disputed.extend((name.resolved_ms < latest_ms).then_some(name));
        latest_ms = latest_ms.max(name.resolved_ms);
    }
    let mut earliest_ms = u64::MAX;
    for name in names.iter().rev() {
        disputed.extend((name.resolved_ms > earliest_ms).then_some(name));
        earliest_ms = earliest_ms.min(name.resolved_ms);
    }
    Some(disputed.iter().map(|name| name.first).min()?..=disputed.iter().map(|name| name.last).max()?)
}

/// Whether a segment lacks the first record that a database has in another one, all of whose entries it covers.
pub(super) fn lacks_record(outer: &Summary, inner: &Summary, database: u32) -> bool {
    let earliest_ms = |summary: &Summary| summary.earliest_ms.get(&database).copied();
    earliest_ms(inner).is_some_and(|inner_ms| earliest_ms(outer).is_none_or(|outer_ms| outer_ms > inner_ms))
}
