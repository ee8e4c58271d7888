//! Splits the maps of a stream into pages, and puts them together again.

use std::sync::Arc;

use meridian_rt::random::mix;
use meridian_topology::{ClusterMap, DatabaseId};
use prost::Message;

use super::{InvalidField, changed_databases};
use crate::{
    admin::WatchMapResponse,
    meta::{self, MapDelta},
};

/// A page ends once its databases take about this many bytes.
const PAGE_BYTES: usize = 1 << 20;
/// An estimate of the encoded size of a database without its users.
const DATABASE_BYTES: usize = 200;
/// Converting this many databases takes a few milliseconds at most.
const SHORT_DATABASES_MAX: usize = 500;

/// The digest of a map's databases and backup records. An epoch alone does not identify them: after a recovery of the meta
/// group, or a rollback of disks, two histories may have the same epoch.
#[derive(Clone, Debug, Default)]
pub struct MapDigest {
    map: Arc<ClusterMap>,
    sum: u64,
}

fn hash(bytes: &[u8]) -> u64 {
    let word = |chunk: &[u8]| chunk.iter().fold(1_u64, |word, byte| word << 8 | u64::from(*byte));
    bytes.chunks(7).fold(0, |hash, chunk| mix(hash ^ word(chunk)))
}

/// The hash of one database with its record; 0 if the map has neither. It covers the encoding, which no version changes.
fn hash_of(map: &ClusterMap, id: DatabaseId) -> u64 {
    let database = map.databases.get(&id).map(|database| meta::Database::of(id, database).encode_to_vec());
    let record = map.backups.databases.get(&id).map(|record| {
        let only =
            meridian_topology::Backups { databases: [(id, record.clone())].into(), ..Default::default() };
        meta::Backups::from(only).encode_to_vec()
    });
    database.into_iter().chain(record).map(|bytes| hash(&bytes)).fold(0, u64::wrapping_add)
}

impl MapDigest {
    /// The digest of `map`. The work is proportional to its difference from the map of the previous call.
    pub fn of(&mut self, map: &Arc<ClusterMap>) -> u64 {
        for id in changed_databases(&self.map, map) {
            self.sum = self.sum.wrapping_sub(hash_of(&self.map, id)).wrapping_add(hash_of(map, id));
        }
        self.map = Arc::clone(map);
        self.sum
    }
}

/// The map that the receiver of pages has.
#[derive(Debug)]
enum KnownMap {
    None,
    /// One of an earlier epoch, perhaps of another history. The result must have this digest.
    Resumed(u64),
    /// The previous map of the stream.
    Previous(Arc<ClusterMap>),
}

/// The messages that carry one map of a stream. Each is encoded only when it is taken.
#[derive(Debug)]
pub struct MapPages {
    map: Arc<ClusterMap>,
    ids: Vec<DatabaseId>,
    /// The number of ids that were sent; `None` after the last page.
    sent: Option<usize>,
    known: KnownMap,
}

impl MapPages {
    /// The pages for a receiver without a usable map.
    pub fn whole(map: Arc<ClusterMap>) -> MapPages {
        MapPages {
            ids: changed_databases(&ClusterMap::default(), &map),
            map,
            sent: Some(0),
            known: KnownMap::None,
        }
    }

    /// The pages for a receiver whose map should differ only in the databases `ids`. `digest` is that of `map`.
    pub fn resuming(map: Arc<ClusterMap>, ids: Vec<DatabaseId>, digest: u64) -> MapPages {
        MapPages { map, ids, sent: Some(0), known: KnownMap::Resumed(digest) }
    }

    /// The pages for a receiver that has taken `previous` from the same stream. Most changes need one, but a backup changes the
    /// record of every database.
    pub fn following(previous: Arc<ClusterMap>, map: Arc<ClusterMap>) -> MapPages {
        MapPages {
            ids: changed_databases(&previous, &map),
            map,
            sent: Some(0),
            known: KnownMap::Previous(previous),
        }
    }

    /// Whether the pages have so many databases that converting them takes milliseconds.
    pub fn is_long(&self) -> bool {
        self.ids.len() > SHORT_DATABASES_MAX
    }

    fn delta(&self, page: &[DatabaseId]) -> MapDelta {
        let map = &self.map;
        match &self.known {
            KnownMap::None => {
                MapDelta { removed_backup_records: Vec::new(), ..MapDelta::of_databases(map, page, page) }
            }
            KnownMap::Resumed(_) => MapDelta::of_databases(map, page, page),
            KnownMap::Previous(previous) if page.len() == self.ids.len() => MapDelta::between(previous, map),
            KnownMap::Previous(previous) => {
                let differs = |id: &DatabaseId| previous.databases.get(id) != map.databases.get(id);
                MapDelta::of_databases(map, &page.iter().copied().filter(differs).collect::<Vec<_>>(), page)
            }
        }
    }
}

impl Iterator for MapPages {
    type Item = WatchMapResponse;

    fn next(&mut self) -> Option<WatchMapResponse> {
        let rest = &self.ids[self.sent?..];
        let mut bytes = 0;
        let fitting = rest.iter().take_while(|id| {
            let fits = bytes < PAGE_BYTES;
            bytes += DATABASE_BYTES + self.map.databases.get(id).map_or(0, |database| database.user_bytes());
            fits
        });
        let page = &rest[..fitting.count()];
        let has_more = page.len() < rest.len();
        self.sent = if has_more { self.sent.map(|sent| sent + page.len()) } else { None };
        let digest = match self.known {
            KnownMap::Resumed(digest) => Some(digest),
            KnownMap::None | KnownMap::Previous(_) => None,
        };
        Some(WatchMapResponse { delta: Some(self.delta(page)), has_more, digest })
    }
}

/// Turns the messages of one stream into maps.
#[derive(Clone, Debug)]
pub struct MapAssembler {
    /// The result of the messages so far. Before the first, the receiver's own map.
    map: Arc<ClusterMap>,
    has_begun: bool,
}

impl MapAssembler {
    /// `known` is the map whose epoch the request has named.
    pub fn new(known: Arc<ClusterMap>) -> MapAssembler {
        MapAssembler { map: known, has_begun: false }
    }

    /// Takes the next message, and returns the map that it completes. If the message has a digest, the caller must compare
    /// it with that of the map.
    ///
    /// # Errors
    /// If the message is empty or has an invalid field.
    pub fn take(&mut self, message: WatchMapResponse) -> Result<Option<Arc<ClusterMap>>, InvalidField> {
        if !std::mem::replace(&mut self.has_begun, true) && message.digest.is_none() {
            self.map = Arc::default();
        }
        let delta = message.delta.ok_or(InvalidField::at("WatchMapResponse.delta"))?;
        self.map = Arc::new(delta.apply(&self.map)?);
        Ok((!message.has_more).then(|| Arc::clone(&self.map)))
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{BackupRecord, Database, ShardId, SlotMap};

    use super::{super::cluster_map::tests::map, *};

    fn with(ids: std::ops::Range<u32>, name: &str, mut map: ClusterMap) -> Arc<ClusterMap> {
        for id in ids.map(DatabaseId) {
            map.databases
                .insert(id, Database::new(&format!("{name}{id}"), SlotMap::spread(&[ShardId(1)])).into());
            map.backups.databases.insert(id, BackupRecord::default());
        }
        Arc::new(map)
    }

    fn assembled(known: &Arc<ClusterMap>, pages: MapPages) -> (Arc<ClusterMap>, usize) {
        let mut assembler = MapAssembler::new(Arc::clone(known));
        let mut results: Vec<_> = pages.map(|page| assembler.take(page).unwrap()).collect();
        let last = results.pop().unwrap().unwrap();
        assert!(results.iter().all(Option::is_none), "only the last page gives a map");
        (last, results.len() + 1)
    }

    #[test]
    fn a_whole_map_arrives_in_pages_and_replaces_the_known_one() {
        let large = with(100..6000, "db", map());
        let known = with(7000..7002, "other", map());
        assert_eq!(assembled(&known, MapPages::whole(Arc::clone(&large))), (large, 2));
    }

    #[test]
    fn a_change_of_every_backup_record_arrives_in_pages_without_the_databases() {
        let before = with(100..6000, "db", map());
        let mut after = ClusterMap::clone(&with(100..101, "renamed", ClusterMap::clone(&before)));
        for id in (100..6000).map(DatabaseId) {
            after.backups.databases.insert(id, BackupRecord { since_ms: 1, ..BackupRecord::default() });
        }
        after.databases.remove(&DatabaseId(5999));
        after.backups.databases.remove(&DatabaseId(5999));
        let after = Arc::new(after);
        let pages: Vec<_> = MapPages::following(Arc::clone(&before), Arc::clone(&after)).collect();
        let databases =
            |page: &WatchMapResponse| page.delta.as_ref()?.changed.as_ref().map(|map| map.databases.len());
        assert_eq!(pages.iter().map(databases).collect::<Vec<_>>(), [Some(1), Some(0)]);
        let mut assembler = MapAssembler::new(Arc::default());
        let all = MapPages::whole(Arc::clone(&before)).chain(pages);
        assert_eq!(all.filter_map(|page| assembler.take(page).unwrap()).collect::<Vec<_>>(), [before, after]);
    }

    #[test]
    fn the_digest_tells_a_map_of_another_history() {
        let [ours, theirs] = ["a", "b"].map(|name| with(100..102, name, map()));
        let next = with(200..201, "new", ClusterMap::clone(&ours));
        let mut digest = MapDigest::default();
        digest.of(&theirs);
        let expected = digest.of(&next);
        let resumed = |known| {
            let pages = MapPages::resuming(Arc::clone(&next), vec![DatabaseId(200)], expected);
            MapDigest::default().of(&assembled(known, pages).0)
        };
        assert_eq!(resumed(&ours), expected);
        assert_ne!(resumed(&theirs), expected);
    }
}
