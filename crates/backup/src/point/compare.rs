//! Tests the archive: the previous backup and the segments since must give the data of the new backup.
//!
//! Errors name no key. They go into the manifest and the cluster map, which are not encrypted.

use std::{collections::BTreeMap, time::Duration};

use meridian_engine::{Dialect, Plain, RdbItem, ReplayError};
use meridian_rt::{Backoff, Retry, random};
use meridian_topology::{
    BackupResult, ClusterMap, DatabaseId, SLOT_COUNT, Slot, SlotRange, all_slots, have_slot, slot_count,
    slot_of,
};
use sha2::{Digest, Sha256};

use super::{
    base::Base,
    catalog::Catalog,
    chain::{BreakKind, Chain, Cut},
    creation::Created,
    replay::{self, ReplayTerms},
};
use crate::{
    BackupError, BackupStore, ByteThrottle, SavedShard,
    name::BackupName,
    pace::Burst,
    prune::Holdings,
    read::{FileReader, IN_PLACE_BYTES_MAX},
};

/// A test replays about this many bytes of a backup's file. Of a larger one, it covers only some slots, chosen at random.
const TESTED_BYTES_MAX: u64 = 1 << 30;
/// How long a job waits for segments, in all. Followers get 30 s to upload entries that their leader lacks.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(2));

/// Tests the archive of each database that has a good copy in the new backup `name`, and an earlier base. A failure is
/// added to the database's result, and to the manifest. The duration of a replay is added to that of the restore test.
///
/// # Errors
/// If the store fails. A database that could not be tested for that reason keeps no other from being tested.
pub(crate) async fn test_archives(
    store: &BackupStore,
    map: &ClusterMap,
    name: &str,
    results: &mut BTreeMap<DatabaseId, BackupResult>,
) -> Result<(), BackupError> {
    if map.backups.archive_generation == 0 {
        return Ok(());
    }
    let job_of = |name: &str| BackupName::parse(name)?.job_of(map.cluster);
    let is_tested = |id| matches!(results.get(&id), Some(BackupResult::Tested(_)));
    let Holdings { inventory, catalog, .. } =
        Box::pin(Holdings::recall(store, map, Duration::ZERO, is_tested)).await?;
    let earlier =
        Base::all(&inventory.listed).into_iter().filter(|base| job_of(&base.backup.name) < job_of(name));
    let previous: BTreeMap<u32, Base> = earlier.map(|base| (base.id, base)).collect();
    let written = store.find(Some(name)).await?.manifest;
    let mut tester = ArchiveTester { store, catalog, retry: None };
    let mut manifest = written.clone();
    let mut outcome = Ok(());
    for saved in &mut manifest.databases {
        let Some(new) = Base::new(name, &written, saved) else { continue };
        let Some(BackupResult::Tested(tested)) = results.get_mut(&DatabaseId(new.id)) else { continue };
        let previous = previous.get(&new.id).filter(|previous| previous.has_database_of(&new)).cloned();
        // A destination that is used again lacks the segments of the time in which the archive went elsewhere.
        let record = map.backups.databases.get(&DatabaseId(new.id));
        let is_first = !map.backups.former.is_empty() && record.is_some_and(|record| record.tested.is_none());
        let previous = if !is_first { previous } else { None };
        let previous = match (previous, Created::in_map(map, DatabaseId(new.id))) {
            (None, Some(created)) => created.base(store, &tester.catalog).await?,
            (previous, _) => previous,
        };
        // A shard's first segment may still be missing, and the test would not notice its arrival.
        let Some(previous) = previous.filter(|previous| !previous.awaits_first_segment()) else { continue };
        match tester.test(&previous, &new).await {
            Ok(ArchiveTest::Passed(took)) => tested.test_ms += took.as_millis() as u64,
            Ok(ArchiveTest::Skipped(reason)) => {
                store.reporter.note(&format!("the archive of {} was not tested: {reason}", saved.name));
            }
            Ok(ArchiveTest::Failed(reason)) => {
                (saved.archive_error, tested.archive_error) = (Some(reason.clone()), Some(reason));
            }
            Err(error) => outcome = Err(error),
        }
    }
    if manifest != written {
        store.complete(name, &manifest).await?;
    }
    outcome
}

/// The outcome of a test that could be run.
enum ArchiveTest {
    /// The data is equal. The replay took this long.
    Passed(Duration),
    /// There is nothing to compare, for this reason.
    Skipped(String),
    /// A restore to a time between the two backups would fail or be wrong, for this reason.
    Failed(String),
}

/// Tests the archives of one job's databases.
struct ArchiveTester<'t> {
    store: &'t BackupStore,
    catalog: Catalog,
    /// Set by the first wait.
    retry: Option<Retry>,
}

impl ArchiveTester<'_> {
    /// Replays `previous` up to the positions of `new`, and compares.
    ///
    /// # Errors
    /// If the store fails, which says nothing about the archive.
    async fn test(&mut self, previous: &Base, new: &Base) -> Result<ArchiveTest, BackupError> {
        let failure = match Box::pin(self.compare(previous, new)).await {
            Err(error @ BackupError::Replay(ReplayError::Scratch(_))) => {
                return Ok(ArchiveTest::Skipped(error.to_string()));
            }
            Err(BackupError::Replay(ReplayError::Rejected { shard, index, .. })) => {
                format!("a change in entry {index} of shard {shard} does not fit its key")
            }
            Err(BackupError::Replay(ReplayError::Value(_)) | BackupError::Damaged { .. }) => {
                format!("the file of the backup {} is damaged", previous.backup.name)
            }
            Err(error @ (BackupError::Replay(_) | BackupError::Segment { .. })) => error.to_string(),
            compared => return compared,
        };
        Ok(ArchiveTest::Failed(failure))
    }

    async fn compare(&mut self, previous: &Base, new: &Base) -> Result<ArchiveTest, BackupError> {
        let store = self.store;
        let has_left = |before: &SavedShard| {
            new.saved()
                .shards
                .iter()
                .any(|after| after.shard == before.shard && after.timeline != before.timeline)
        };
        if previous.saved().shards.iter().any(has_left) {
            return Ok(ArchiveTest::Skipped(
                "a shard has begun a new timeline since the last backup".to_owned(),
            ));
        }
        let mut wanted = None;
        let slots = slots_to_test(new.saved().bytes.max(previous.saved().bytes), random::next_u64());
        loop {
            let chain = Chain::trace(store, &self.catalog, previous, Cut::of(new)).await?;
            let broken = chain.broken.clone().map(|broken| (broken.kind, broken.reason));
            // An idle shard uploads only once a minute, and its last entries change nothing. So the first attempt does
            // without them, and only a difference makes the job wait.
            let is_worth_trying =
                broken.as_ref().is_none_or(|(kind, _)| *kind == BreakKind::Pending && wanted.is_none());
            if is_worth_trying && new.saved().unchanged {
                // It has no records to replay, but a restore needs its chain.
                return Ok(ArchiveTest::Passed(Duration::ZERO));
            }
            if is_worth_trying {
                let digester = Digester::new(new, slots);
                let wanted = match wanted {
                    Some(wanted) => wanted,
                    None => *wanted.insert(digest_of_file(store, new, digester).await?),
                };
                let stopwatch = store.pace.stopwatch();
                match digest_of_replay(store, &chain, digester).await {
                    Ok(found) if found == wanted => {
                        let tested = slot_count(&[digester.slots]);
                        if digester.slots != all_slots() {
                            let name = &new.saved().name;
                            store.reporter.note(&format!(
                                "the archive of {name} was tested in {tested} of {SLOT_COUNT} slots"
                            ));
                        }
                        return Ok(ArchiveTest::Passed(
                            stopwatch() * u32::from(SLOT_COUNT) / u32::from(tested),
                        ));
                    }
                    Ok(_) | Err(BackupError::Replay(_)) if broken.is_some() => {}
                    Ok(found) => return Ok(ArchiveTest::Failed(found.difference(wanted, previous))),
                    Err(error) => return Err(error),
                }
            }
            let retry = self.retry.get_or_insert_with(|| Retry::within(POLL_BACKOFF, UPLOAD_TIMEOUT));
            let is_final =
                matches!(broken, Some((BreakKind::Gap | BreakKind::Foreign | BreakKind::Damaged, _)))
                    || retry.next_poll().await.is_err();
            match broken {
                Some((BreakKind::Gap | BreakKind::Pending, reason)) if is_final => {
                    return Ok(ArchiveTest::Skipped(reason));
                }
                Some((BreakKind::Foreign | BreakKind::Damaged | BreakKind::Missing, reason)) if is_final => {
                    return Ok(ArchiveTest::Failed(reason));
                }
                _ => self.catalog.refresh_since(store, previous.earliest_ms().saturating_sub(1)).await?,
            }
        }
    }
}

/// One of the equal parts of a file of this size that a test can cover, which `turn` selects.
fn slots_to_test(file_bytes: u64, turn: u64) -> SlotRange {
    let slots: Vec<Slot> = Slot::all().collect();
    let parts = file_bytes.div_ceil(TESTED_BYTES_MAX).clamp(1, SLOT_COUNT.into());
    let parts: Vec<&[Slot]> = slots.chunks(slots.len().div_ceil(parts as usize)).collect();
    let part = parts[(turn % parts.len() as u64) as usize];
    SlotRange { first: part[0], last: part[part.len() - 1] }
}

/// A digest of keys, libraries and the catalog that depends neither on their order nor on their encoding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DataDigest {
    keys: u64,
    sum: u128,
}

impl DataDigest {
    fn difference(self, wanted: DataDigest, previous: &Base) -> String {
        format!(
            "the backup {} and the archive give {} keys that differ from the {} keys of the new backup",
            previous.backup.name, self.keys, wanted.keys
        )
    }
}

/// Computes the [`DataDigest`] of items whose values are whole.
#[derive(Clone, Copy)]
struct Digester {
    digest: DataDigest,
    /// The keys of other slots are left out. Slot 0 has the libraries and the catalog.
    slots: SlotRange,
    db_index: u64,
    /// Data that has expired by this time is left out: a backup lacks it, while a replay awaits its record.
    time_ms: u64,
    /// Libraries are loaded on one shard after the other, and a backup may fall in between.
    has_libraries: bool,
}

impl Digester {
    fn new(backup: &Base, slots: SlotRange) -> Digester {
        let has_libraries = backup.saved().shards.len() == 1;
        Digester {
            digest: DataDigest::default(),
            slots,
            db_index: 0,
            time_ms: backup.latest_ms(),
            has_libraries,
        }
    }

    fn add_all(self, items: impl Iterator<Item = RdbItem>, burst: &mut Burst) -> Digester {
        items.inspect(|_| burst.rest_if_due()).fold(self, Digester::add)
    }

    fn add(mut self, item: RdbItem) -> Digester {
        let is_live = |expiry: Option<u64>| expiry.is_none_or(|at_ms| at_ms > self.time_ms);
        let hash = match item {
            RdbItem::Database(db_index) => return Digester { db_index, ..self },
            RdbItem::Catalog(_) | RdbItem::Library(_) if self.slots.first.number() > 0 => return self,
            RdbItem::Key { ref key, .. } if !have_slot(&[self.slots], slot_of(key)) => return self,
            RdbItem::Catalog(encoded) => Sha256::digest(encoded),
            RdbItem::Library(code) if self.has_libraries => Sha256::digest(code),
            RdbItem::Key { key, payload, expires_at } if is_live(expires_at) => {
                let mut value = Plain::of_payload(&payload);
                if let Some(Plain::Hash(fields)) = &mut value {
                    fields.retain(|(.., expiry)| is_live(*expiry));
                    if fields.is_empty() {
                        return self;
                    }
                }
                self.digest.keys += 1;
                let item =
                    |value: Plain| value.normalized().item(Dialect::Redis, self.db_index, &key, expires_at);
                Sha256::digest(value.map_or(payload, item))
            }
            _ => return self,
        };
        let (start, _) = hash.split_first_chunk().expect("a SHA-256 has 32 bytes");
        self.digest.sum = self.digest.sum.wrapping_add(u128::from_le_bytes(*start));
        self
    }
}

async fn digest_of_file(
    store: &BackupStore,
    backup: &Base,
    mut digester: Digester,
) -> Result<DataDigest, BackupError> {
    let saved = backup.saved();
    let mut throttle = ByteThrottle::new(0);
    let reader = FileReader { store, backup: &backup.backup.name, saved, in_pieces: false, copy_to: None };
    let add = async |items: Vec<RdbItem>| {
        let before = digester;
        let add = move |burst: &mut Burst| before.add_all(items.into_iter(), burst);
        digester = store.pace.compute(saved.bytes > IN_PLACE_BYTES_MAX, add).await?;
        Ok::<_, BackupError>(())
    };
    Box::pin(reader.read(&mut throttle, add)).await?;
    Ok(digester.digest)
}

async fn digest_of_replay(
    store: &BackupStore,
    chain: &Chain,
    digester: Digester,
) -> Result<DataDigest, BackupError> {
    let hash_seed = u128::from(random::next_u64()) << 64 | u128::from(random::next_u64());
    let terms = ReplayTerms { slots: digester.slots, memory_bytes: super::node_memory_bytes(), hash_seed };
    let replay = chain.replay(store, terms, &mut ByteThrottle::new(0)).await?;
    let add = move |burst: &mut Burst| {
        let mut items = replay::items(&replay, digester.time_ms).inspect(|_| burst.rest_if_due());
        items.try_fold(digester, |digester, item| item.map(|item| digester.add(item)))
    };
    Ok(store.pace.compute(chain.is_large(), add).await??.digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_turns_of_a_large_file_cover_all_slots() {
        assert_eq!(slots_to_test(TESTED_BYTES_MAX, 5), all_slots());
        let turns: Vec<SlotRange> = (0..7).map(|turn| slots_to_test(7 * TESTED_BYTES_MAX, turn)).collect();
        assert!(Slot::all().all(|slot| have_slot(&turns, slot)) && slot_count(&turns) == SLOT_COUNT);
    }
}
