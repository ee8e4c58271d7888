//! The last whole listing of a bucket, in the object `listing.CLUSTER`. One request for it spares a job those for the
//! middle of the window.
//!
//! It is only a cache. It may be missing or out of date, and no deletion depends on it alone (`holdings.rs`). A folder has
//! none: its listings cost nothing, and cannot begin in the middle.

use std::collections::BTreeMap;

use meridian_topology::{ClusterId, ShardId};
use serde::{Deserialize, Serialize};

use crate::{
    ArchiveObject, BackupError, BackupState, BackupStore, ListedBackup, ListedObject, Manifest,
    SavedDatabase, SavedEncryption, SavedSettings,
};

const BYTES_MAX: u64 = 256 << 20;

/// The contents of the object.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SavedListing {
    /// The start of the newest backup's job when the bucket was listed, in Unix milliseconds.
    pub(super) time_ms: u64,
    /// The manifests of the backups that had all their files, without users and settings.
    pub(super) manifests: BTreeMap<String, Manifest>,
    timelines: Vec<Timeline>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Timeline {
    shard: u32,
    timeline: u64,
    /// For each object: by how much its first entry, its last entry and its resolved time exceed those of the previous
    /// one, and its size; -1 for a gap. The differences take a third of the space of the numbers.
    objects: Vec<[i64; 4]>,
    /// The overlap of each object, unless all are 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    overlaps_ms: Vec<u64>,
}

const GAP: i64 = -1;

fn name(cluster: ClusterId) -> String {
    format!("listing.{cluster}")
}

fn numbers(name: &ArchiveObject) -> [u64; 3] {
    [name.first, name.last, name.resolved_ms]
}

impl Timeline {
    /// `objects` are of one timeline, and not empty.
    fn new(objects: &[ListedObject]) -> Timeline {
        let steps = objects.iter().scan([0; 3], |previous, ListedObject { name, bytes }| {
            let before = std::mem::replace(previous, numbers(name));
            let [first, last, time] = [0, 1, 2].map(|at| previous[at].wrapping_sub(before[at]).cast_signed());
            Some([first, last, time, if name.is_gap { GAP } else { bytes.cast_signed() }])
        });
        let overlaps = || objects.iter().map(|object| object.name.overlap_ms);
        Timeline {
            overlaps_ms: if overlaps().any(|overlap_ms| overlap_ms > 0) {
                overlaps().collect()
            } else {
                Vec::new()
            },
            shard: objects[0].name.shard.0,
            timeline: objects[0].name.timeline,
            objects: steps.collect(),
        }
    }

    fn objects(&self) -> impl Iterator<Item = ListedObject> {
        self.objects.iter().enumerate().scan([0_u64; 3], |previous, (number, step)| {
            let overlap_ms = self.overlaps_ms.get(number).copied().unwrap_or(0);
            *previous = [0, 1, 2].map(|at| previous[at].wrapping_add_signed(step[at]));
            let [first, last, resolved_ms] = *previous;
            let shard = ShardId(self.shard);
            let is_gap = step[3] == GAP;
            let name = ArchiveObject {
                shard,
                timeline: self.timeline,
                first,
                last,
                resolved_ms,
                overlap_ms,
                is_gap,
            };
            Some(ListedObject { name, bytes: step[3].max(0).cast_unsigned() })
        })
    }
}

/// The part of a manifest that pruning needs.
fn outline(manifest: &Manifest) -> Manifest {
    let copy = |saved: &SavedDatabase| SavedDatabase {
        settings: SavedSettings::default(),
        users: Vec::new(),
        encryption: saved
            .encryption
            .as_ref()
            .map(|encryption| SavedEncryption { key: encryption.key.clone(), users: String::new() }),
        ..saved.clone()
    };
    Manifest {
        databases: manifest.databases.iter().map(copy).collect(),
        saved_cluster: None,
        ..manifest.clone()
    }
}

impl SavedListing {
    /// `objects` are ordered by name.
    pub(super) fn new(time_ms: u64, backups: &[ListedBackup], objects: &[ListedObject]) -> SavedListing {
        let manifests = backups.iter().filter_map(|ListedBackup { name, state }| match state {
            BackupState::Complete(manifest) => Some((name.clone(), outline(manifest))),
            _ => None,
        });
        let timeline = |object: &ListedObject| (object.name.shard, object.name.timeline);
        let timelines = objects.chunk_by(|one, next| timeline(one) == timeline(next)).map(Timeline::new);
        SavedListing { time_ms, manifests: manifests.collect(), timelines: timelines.collect() }
    }

    /// The segments and gaps, ordered by name.
    pub(super) fn objects(&self) -> Vec<ListedObject> {
        let mut objects: Vec<ListedObject> = self.timelines.iter().flat_map(Timeline::objects).collect();
        objects.retain(|object| object.name.is_valid());
        objects.sort_unstable();
        objects
    }

    /// Whether a later listing has only added objects at the ends of timelines, which every job lists anyway.
    fn is_continued_by(&self, later: &SavedListing) -> bool {
        let is_continued = |own: &Timeline| {
            later.timelines.iter().any(|other| {
                (other.shard, other.timeline) == (own.shard, own.timeline)
                    && other.objects.starts_with(&own.objects)
            })
        };
        self.time_ms == later.time_ms
            && self.manifests == later.manifests
            && self.timelines.iter().all(is_continued)
    }

    /// `None` if there is none, or it cannot be read.
    pub(super) async fn read(store: &BackupStore, cluster: ClusterId) -> Option<SavedListing> {
        if store.is_folder() {
            return None;
        }
        let name = name(cluster);
        let parsed = match store.get_up_to(&[&name], BYTES_MAX).await {
            Ok(text) => serde_json::from_slice(&text?).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        parsed.inspect_err(|error| store.reporter.note(&format!("{name} is ignored: {error}"))).ok()
    }

    /// Replaces the saved listing, unless that serves as well.
    ///
    /// # Errors
    /// If it is too large, or the store fails.
    pub(super) async fn write(&self, store: &BackupStore, cluster: ClusterId) -> Result<(), BackupError> {
        if SavedListing::read(store, cluster).await.is_some_and(|saved| saved.is_continued_by(self)) {
            return Ok(());
        }
        let text = serde_json::to_vec(self).expect("all maps have strings as keys");
        if text.len() as u64 > BYTES_MAX {
            return Err(store.error_at(&name(cluster), format!("it would have more than {BYTES_MAX} bytes")));
        }
        store.put(&[&name(cluster)], text).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_keeps_overlaps_and_gaps_and_is_replaced_after_a_loss() {
        let object = |timeline, first, last, resolved_ms, is_gap: bool| ListedObject {
            name: ArchiveObject {
                shard: ShardId(1),
                timeline,
                first,
                last,
                resolved_ms,
                overlap_ms: first % 2,
                is_gap,
            },
            bytes: if is_gap { 0 } else { last },
        };
        let objects = [
            object(7, 1, 9, 500, false),
            object(7, 2, 4, 300, false),
            object(7, 10, 12, 600, true),
            object(u64::MAX, 3, 3, u64::MAX, false),
        ];
        let listing = |objects: &[ListedObject]| SavedListing::new(5, &[], objects);
        let text = serde_json::to_vec(&listing(&objects)).unwrap();
        assert_eq!(serde_json::from_slice::<SavedListing>(&text).unwrap().objects(), objects);
        assert!(listing(&objects[..2]).is_continued_by(&listing(&objects)));
        assert!(!listing(&objects).is_continued_by(&listing(&objects[1..])));
        assert!(!listing(&objects).is_continued_by(&listing(&objects[..3])));
    }
}
