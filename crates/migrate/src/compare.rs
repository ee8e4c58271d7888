//! Compares the source with the database while one of them takes writes.
//!
//! A key that differs is read again after the following side has caught up. It counts as different only if both sides
//! keep their values through several such rounds. A key that keeps changing is left for the pause of the next switch.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use bytes::Bytes;
use meridian_client::{ServerClient, bytes_of, field_of};
use meridian_rt::clock::wall_ms;
use meridian_transfer::server::{Fetched, ValueReader, contents, each_page, libraries};
use serde::{Deserialize, Serialize};

use crate::{
    difference::{Difference, Tolerance, has_expiry},
    error::{MigrateError, Result},
    source::Source,
    target::{DB_INDEX_COUNT, TargetKeys},
    way_back::is_bookkeeping_key,
};

/// Keys in one page of a scan, and in one pipeline.
pub(crate) const PAGE_KEYS: usize = 500;
/// The keys that differ at first sight are read again once there are this many, or their values take this many bytes.
const SUSPECTS_MAX: usize = 2000;
const SUSPECT_BYTES_MAX: usize = 32 << 20;
/// The waits before the rounds in which a key must keep its difference.
const STABLE_ROUNDS: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(10), Duration::from_millis(50), Duration::from_millis(250)];
/// A key counts as changing once it has changed in this many rounds.
const CHANGES_MAX: u8 = 3;
/// A comparison ends at this many differences.
const DIFFERENCES_MAX: usize = 10_000;
/// A report names this many of them.
const NAMED_MAX: usize = 20;
/// The changing keys that are remembered, and the bytes of their values. These bound the pause of a switch.
const CHANGING_KEYS_MAX: usize = 10_000;
const CHANGING_BYTES_MAX: usize = 8 << 20;
/// The clocks of both sides may differ by this many milliseconds, and so may expiry times that come from durations.
const CLOCK_TOLERANCE_MS: u64 = 1000;

/// Names of keys, by numbered database.
pub(crate) type KeySet = BTreeMap<u64, BTreeSet<Vec<u8>>>;

/// Calls `each` for the keys of a set, a page at a time.
pub(crate) fn each_page_of(keys: &KeySet, mut each: impl FnMut(u64, &[&[u8]]) -> Result<()>) -> Result<()> {
    keys.iter().try_for_each(|(db, names)| {
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        names.chunks(PAGE_KEYS).try_for_each(|names| each(*db, names))
    })
}

pub(crate) fn key_count(keys: &KeySet) -> usize {
    keys.values().map(BTreeSet::len).sum()
}

/// A key that differs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferingKey {
    /// Its numbered database.
    pub db: u64,
    /// Its name, with escapes for the bytes that are not printable ASCII.
    pub key: String,
    /// How it differs.
    pub reason: String,
}

impl DifferingKey {
    pub(crate) fn new(db: u64, name: &[u8], reason: &impl ToString) -> DifferingKey {
        DifferingKey { db, key: name.escape_ascii().to_string(), reason: reason.to_string() }
    }
}

impl std::fmt::Display for DifferingKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let place = if self.db == 0 { String::new() } else { format!(" of database {}", self.db) };
        write!(f, "\"{}\"{place}: {}", self.key, self.reason)
    }
}

/// The result of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonReport {
    /// Keys that are equal.
    pub equal: u64,
    /// Keys that differ. The comparison ends at 10,000.
    pub differing: u64,
    /// Keys that changed whenever they were read, so that they could not be compared.
    pub changing: u64,
    /// Whether the libraries of functions differ.
    pub functions_differ: bool,
    /// The first keys that differ.
    pub differences: Vec<DifferingKey>,
}

impl ComparisonReport {
    /// The first difference, if there is one.
    pub fn first_difference(&self) -> Option<String> {
        let functions = || self.functions_differ.then(|| "the libraries of functions differ".to_owned());
        self.differences.first().map(|first| format!("the key {first}")).or_else(functions)
    }
}

/// A report, and the keys that a switch must look at again.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    pub(crate) report: ComparisonReport,
    pub(crate) differing: KeySet,
    /// One of them has no expiry in the database.
    differs_without_expiry: bool,
    /// Those of the changing keys that fit into a pause.
    pub(crate) changing: KeySet,
    changing_bytes: usize,
    /// Streams with [`Difference::GroupState`]. The report counts them as equal.
    pub(crate) drifted: KeySet,
}

impl Comparison {
    /// Whether an early expiry at the source can explain all differences, so that copying the keys to it loses no write.
    pub(crate) fn is_repairable(&self) -> bool {
        self.report.differing < DIFFERENCES_MAX as u64
            && !self.report.functions_differ
            && !self.differs_without_expiry
    }
}

/// One key, as both sides have returned it.
#[derive(Debug)]
pub(crate) struct KeyPair {
    pub(crate) name: Vec<u8>,
    pub(crate) source: Fetched,
    pub(crate) target: Fetched,
}

impl KeyPair {
    fn bytes(&self) -> usize {
        [&self.source, &self.target].into_iter().flatten().flatten().map(|key| key.payload.len()).sum()
    }
}

/// Clients of both sides.
pub(crate) struct Sides {
    pub(crate) source: ServerClient,
    pub(crate) target: TargetKeys,
    reader: ValueReader,
    pub(crate) tolerance: Tolerance,
}

impl Sides {
    pub(crate) fn open(source: &Source, target: TargetKeys) -> Result<Sides> {
        let tolerance = Tolerance {
            expiry_ms: if source.reader.has_exact_expiry { 0 } else { CLOCK_TOLERANCE_MS },
            has_stream_counters: !source.is_before_7(),
            has_message_ids: source.reader.has_dump,
        };
        Ok(Sides { source: source.client()?, target, reader: source.reader, tolerance })
    }

    /// Reads keys from the source, and then from the database.
    pub(crate) fn read(&mut self, db: u64, names: &[&[u8]]) -> Result<Vec<KeyPair>> {
        let sources = self.reader.fetch(&mut self.source, db, names)?;
        let targets = TargetKeys::READER.fetch(&mut self.target, db, names)?;
        let pairs = names.iter().zip(sources).zip(targets);
        Ok(pairs.map(|((name, source), target)| KeyPair { name: name.to_vec(), source, target }).collect())
    }

    /// `None` if the keys are equal, apart from data that is about to expire.
    pub(crate) fn difference(&self, source: &Fetched, target: &Fetched) -> Option<Difference> {
        let now_ms = wall_ms().saturating_add_signed(self.reader.clock_offset_ms.max(0));
        self.tolerance.difference(source, target, now_ms + CLOCK_TOLERANCE_MS)
    }

    /// The source's libraries of functions, if they differ from the database's. A source that refuses to list them has none
    /// that could be copied.
    pub(crate) fn differing_functions(&mut self) -> Result<Option<BTreeSet<Bytes>>> {
        let mut wanted = BTreeSet::new();
        for node in self.source.masters() {
            let Ok(listed) = libraries(&mut self.source, &node)? else { return Ok(None) };
            wanted.extend(listed);
        }
        let listed = self.target.call(0, &[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        let codes = listed.as_array().unwrap_or_default().iter();
        let own = codes
            .filter_map(|library| bytes_of(field_of(library, "library_code")?).map(Bytes::copy_from_slice));
        Ok((wanted != own.collect()).then_some(wanted))
    }
}

/// Lists the keys of both sides.
pub(crate) struct KeyWalk {
    source: ServerClient,
    target: TargetKeys,
    databases: BTreeMap<u64, u64>,
}

impl KeyWalk {
    pub(crate) fn open(source: &Source, target: TargetKeys) -> Result<KeyWalk> {
        let mut source = source.client()?;
        let mut databases = contents(&mut source)?.databases;
        databases.entry(0).or_default();
        match databases.keys().find(|db| **db >= DB_INDEX_COUNT) {
            Some(db) => Err(MigrateError::failed(format!(
                "the source has keys in the numbered database {db}, and meridian has 0 to 15"
            ))),
            None => Ok(KeyWalk { source, target, databases }),
        }
    }

    /// The number of keys at the source.
    pub(crate) fn total(&self) -> u64 {
        self.databases.values().sum()
    }

    /// Calls `each` with the names of the source's keys, and then with those that only the database has. It keeps 8 bytes
    /// for each key, which spares the source a command for each.
    pub(crate) fn run(mut self, mut each: impl FnMut(u64, &[&[u8]]) -> Result<()>) -> Result<()> {
        let hasher = RandomState::new();
        let slots = self.source.slots.clone();
        for db in 0..DB_INDEX_COUNT {
            let mut seen = Vec::new();
            if self.databases.contains_key(&db) {
                each_page(&mut self.source, db, PAGE_KEYS, |_, names| {
                    let names: Vec<&[u8]> =
                        names.iter().copied().filter(|name| !is_bookkeeping_key(name)).collect();
                    seen.extend(names.iter().map(|name| hasher.hash_one(name)));
                    each(db, &names)
                })?;
            }
            seen.sort_unstable();
            let mut cursor = b"0".to_vec();
            let count = PAGE_KEYS.to_string();
            loop {
                let page = self.target.call(db, &[b"SCAN", &cursor, b"COUNT", count.as_bytes()])?;
                let Some([next, names]) = page.as_array() else {
                    return Err(MigrateError::failed("the database's reply to SCAN is not understood"));
                };
                let names = names.as_array().unwrap_or_default().iter().filter_map(bytes_of);
                let unseen = names.filter(|name| seen.binary_search(&hasher.hash_one(name)).is_err());
                each(db, &unseen.collect::<Vec<_>>())?;
                cursor = bytes_of(next).unwrap_or(b"0").to_vec();
                if cursor == b"0" {
                    break;
                }
            }
        }
        // A key that moves between two masters can escape the scans of both.
        Ok(meridian_transfer::server::check_slots_at_rest(&mut self.source, &slots)?)
    }
}

/// Returns once the following side has the writes that these keys of one numbered database had when they were read.
pub(crate) type CatchUp<'c> = &'c mut dyn FnMut(&Sides, u64, &[&KeyPair]) -> Result<()>;

/// A key that has differed whenever it was read.
struct Suspect {
    pair: KeyPair,
    changes: u8,
    /// The rounds since its last change.
    stable: usize,
}

/// Compares all keys and functions. `progress` gets the numbers of keys that were read and that the source has, and can
/// end the comparison with an error.
pub(crate) fn compare(
    source: &Source,
    target: &TargetKeys,
    catch_up: CatchUp<'_>,
    progress: &dyn Fn(u64, u64) -> Result<()>,
) -> Result<Comparison> {
    let walk = KeyWalk::open(source, target.clone())?;
    let sides = Sides::open(source, target.clone())?;
    let mut comparer =
        Comparer { sides, catch_up, result: Comparison::default(), db: 0, suspects: Vec::new() };
    let total = walk.total();
    let mut done = 0;
    let walked = walk.run(|db, names| {
        done += names.len() as u64;
        progress(done, total)?;
        comparer.page(db, names)?;
        if comparer.is_exhausted() { Err(MigrateError::Interrupted) } else { Ok(()) }
    });
    if !comparer.is_exhausted() {
        walked?;
        comparer.settle()?;
    }
    if comparer.sides.differing_functions()?.is_some() {
        (comparer.catch_up)(&comparer.sides, 0, &[])?;
        comparer.result.report.functions_differ = comparer.sides.differing_functions()?.is_some();
    }
    Ok(comparer.result)
}

struct Comparer<'c> {
    sides: Sides,
    catch_up: CatchUp<'c>,
    result: Comparison,
    /// The numbered database of the suspects.
    db: u64,
    suspects: Vec<Suspect>,
}

impl Comparer<'_> {
    fn is_exhausted(&self) -> bool {
        self.result.report.differing >= DIFFERENCES_MAX as u64
    }

    fn page(&mut self, db: u64, names: &[&[u8]]) -> Result<()> {
        if db != self.db {
            self.settle()?;
            self.db = db;
        }
        for pair in self.sides.read(db, names)? {
            let difference = self.sides.difference(&pair.source, &pair.target);
            if !self.count_if_equal(&pair, difference.as_ref()) {
                self.suspects.push(Suspect { pair, changes: 0, stable: 0 });
            }
        }
        let bytes: usize = self.suspects.iter().map(|suspect| suspect.pair.bytes()).sum();
        if self.suspects.len() >= SUSPECTS_MAX || bytes >= SUSPECT_BYTES_MAX { self.settle() } else { Ok(()) }
    }

    fn count_if_equal(&mut self, pair: &KeyPair, difference: Option<&Difference>) -> bool {
        match difference {
            None => {}
            Some(Difference::GroupState) => {
                self.result.drifted.entry(self.db).or_default().insert(pair.name.clone());
            }
            Some(_) => return false,
        }
        self.result.report.equal += u64::from(pair.source != Ok(None) || pair.target != Ok(None));
        true
    }

    /// Reads the suspects again until each is equal, different or changing.
    fn settle(&mut self) -> Result<()> {
        while let Some(stable) = self.suspects.iter().map(|suspect| suspect.stable).max() {
            let suspects = std::mem::take(&mut self.suspects);
            std::thread::sleep(STABLE_ROUNDS[stable]);
            let pairs: Vec<&KeyPair> = suspects.iter().map(|suspect| &suspect.pair).collect();
            (self.catch_up)(&self.sides, self.db, &pairs)?;
            let names: Vec<&[u8]> = pairs.iter().map(|pair| &pair.name[..]).collect();
            let again = self.sides.read(self.db, &names)?;
            suspects.into_iter().zip(again).for_each(|(suspect, now)| self.judge(suspect, now));
        }
        Ok(())
    }

    fn judge(&mut self, before: Suspect, now: KeyPair) {
        let differ = |one, other| self.sides.difference(one, other);
        let Some(difference) = differ(&now.source, &now.target) else {
            self.count_if_equal(&now, None);
            return;
        };
        // The following side may have caught up with the earlier reading, and be behind the new one.
        let earlier = [differ(&before.pair.source, &now.target), differ(&now.source, &before.pair.target)];
        let changed = |one: &Fetched, other: &Fetched| {
            one != other && self.sides.difference(one, other).is_some()
                || other.as_ref().is_err_and(|reason| reason == ValueReader::CHANGED)
        };
        let has_changed =
            changed(&before.pair.source, &now.source) || changed(&before.pair.target, &now.target);
        if self.count_if_equal(&now, Some(&difference))
            || earlier.iter().any(|earlier| self.count_if_equal(&now, earlier.as_ref()))
        {
            return;
        }
        let (changes, stable) =
            if has_changed { (before.changes + 1, 0) } else { (before.changes, before.stable + 1) };
        let Comparison { report, differing, differs_without_expiry, changing, changing_bytes, .. } =
            &mut self.result;
        if changes == CHANGES_MAX {
            report.changing += 1;
            if key_count(changing) < CHANGING_KEYS_MAX && *changing_bytes + now.bytes() <= CHANGING_BYTES_MAX
            {
                *changing_bytes += now.bytes();
                changing.entry(self.db).or_default().insert(now.name);
            }
        } else if stable == STABLE_ROUNDS.len() {
            report.differing += 1;
            *differs_without_expiry |= !matches!(&now.target, Ok(Some(key)) if has_expiry(key));
            if report.differences.len() < NAMED_MAX {
                report.differences.push(DifferingKey::new(self.db, &now.name, &difference));
            }
            differing.entry(self.db).or_default().insert(now.name);
        } else {
            self.suspects.push(Suspect { pair: now, changes, stable });
        }
    }
}
