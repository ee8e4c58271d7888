//! Compares the source with the database while one of them takes writes.
//!
//! A key that differs is read again after the following side has caught up. It counts as different only if both sides
//! keep their values through several such rounds. A key that keeps changing is left for the pause of the next switch,
//! like all that are written meanwhile.

mod sides;
mod walk;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_transfer::{
    Difference,
    server::{Fetched, ValueReader},
};
use serde::{Deserialize, Serialize};

use crate::{
    error::{MigrateError, Result},
    source::Source,
    target::TargetKeys,
    written::WrittenKeys,
};
pub(crate) use sides::{Differing, KeyPair, Sides};
pub(crate) use walk::KeyWalk;

/// Keys in one page of a scan, and in one pipeline.
pub(crate) const PAGE_KEYS: usize = 500;
/// The keys that differ at first sight are read again once there are this many, or their values take this many bytes.
const SUSPECTS_MAX: usize = 2000;
const SUSPECT_BYTES_MAX: usize = 16 << 20;
/// The waits before the rounds in which a key must keep its difference.
const STABLE_ROUNDS: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(10), Duration::from_millis(50), Duration::from_millis(250)];
/// A key counts as changing once it has changed in this many rounds.
const CHANGES_MAX: u8 = 3;
/// A comparison ends at this many differences.
const DIFFERENCES_MAX: usize = 10_000;
/// A report names this many of them.
pub(crate) const NAMED_MAX: usize = 20;
/// The keys that are written meanwhile are compared in at most this many rounds, until their names take no more than this
/// many bytes.
const WRITTEN_ROUNDS_MAX: usize = 3;
const WRITTEN_BYTES_LEFT: usize = 16 << 10;

/// Names of keys, by numbered database.
pub(crate) type KeySet = BTreeMap<u64, BTreeSet<Vec<u8>>>;

/// Calls `each` for the keys of a set, a page at a time.
pub(crate) fn each_page_of(keys: &KeySet, mut each: impl FnMut(u64, &[&[u8]]) -> Result<()>) -> Result<()> {
    keys.iter().try_for_each(|(db, names)| {
        let mut names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        // Large values often have similar names, and one pipeline should not ask for many of them.
        names.sort_by_cached_key(|name| crc32fast::hash(name));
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

/// A report, and the keys that a cutover must look at again.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    pub(crate) report: ComparisonReport,
    /// Streams with [`Difference::GroupState`]. The report counts them as equal.
    pub(crate) drifted: KeySet,
}

/// Returns once the following side has the writes that these keys of one numbered database had when they were read.
pub(crate) type CatchUp<'c> = &'c mut dyn FnMut(&Sides, u64, &[&KeyPair]) -> Result<()>;

/// Gets keys of one numbered database that differ, and the names of those that keep changing. Returns the differences
/// that it leaves, and only these are counted.
pub(crate) type Resolve<'c> =
    &'c mut dyn FnMut(&mut Sides, u64, Vec<Differing>, &[Vec<u8>]) -> Result<Vec<Differing>>;

/// Gets the numbers of keys that were read and that are to be read, and can end a comparison with an error.
pub(crate) type Progress<'c> = &'c dyn Fn(u64, u64) -> Result<()>;

/// A key that has differed whenever it was read.
struct Suspect {
    pair: KeyPair,
    changes: u8,
    /// The rounds since its last change.
    stable: usize,
}

/// Compares all keys and functions.
pub(crate) fn compare(
    source: &Source,
    target: &TargetKeys,
    catch_up: CatchUp<'_>,
    progress: Progress<'_>,
) -> Result<Comparison> {
    let mut comparer = Comparer::open(source, target, catch_up, None)?;
    comparer.all(source, progress)?;
    Ok(comparer.result)
}

pub(crate) struct Comparer<'c> {
    pub(crate) sides: Sides,
    pub(crate) result: Comparison,
    catch_up: CatchUp<'c>,
    resolve: Option<Resolve<'c>>,
    /// The numbered database of the suspects, and of the keys that are judged and not yet counted.
    db: u64,
    suspects: Vec<Suspect>,
    differing: Vec<Differing>,
    changing: Vec<Vec<u8>>,
}

impl<'c> Comparer<'c> {
    pub(crate) fn open(
        source: &Source,
        target: &TargetKeys,
        catch_up: CatchUp<'c>,
        resolve: Option<Resolve<'c>>,
    ) -> Result<Comparer<'c>> {
        Ok(Comparer {
            sides: Sides::open(source, target.clone())?,
            result: Comparison::default(),
            catch_up,
            resolve,
            db: 0,
            suspects: Vec::new(),
            differing: Vec::new(),
            changing: Vec::new(),
        })
    }

    /// Compares all keys and functions.
    pub(crate) fn all(&mut self, source: &Source, progress: Progress<'_>) -> Result<()> {
        let mut walk = KeyWalk::open(source, self.sides.target.clone())?;
        let total = walk.total();
        let mut done = 0;
        let walked = walk.run(|db, names| {
            done += names.len() as u64;
            progress(done, total)?;
            self.page(db, names)
        });
        self.end(walked)
    }

    /// Compares the keys that were written since `written` has begun, and then those of that time, until few are left in
    /// it. Returns whether it had them all.
    pub(crate) fn written(&mut self, written: &WrittenKeys, progress: Progress<'_>) -> Result<bool> {
        let mut is_complete = true;
        for _ in 0..WRITTEN_ROUNDS_MAX {
            let taken = written.take();
            is_complete &= !taken.is_incomplete;
            (self.catch_up)(&self.sides, 0, &[])?;
            let total = key_count(&taken.keys) as u64;
            let mut done = 0;
            let walked = each_page_of(&taken.keys, |db, names| {
                done += names.len() as u64;
                progress(done, total)?;
                self.page(db, names)
            });
            self.end(walked)?;
            if written.bytes() <= WRITTEN_BYTES_LEFT {
                break;
            }
        }
        Ok(is_complete)
    }

    /// Judges the last suspects, and compares the functions.
    fn end(&mut self, walked: Result<()>) -> Result<()> {
        if !self.is_exhausted() {
            walked?;
            self.settle()?;
        }
        self.result.report.functions_differ = self.sides.differing_functions()?.is_some() && {
            (self.catch_up)(&self.sides, 0, &[])?;
            self.sides.differing_functions()?.is_some()
        };
        Ok(())
    }

    fn is_exhausted(&self) -> bool {
        self.result.report.differing >= DIFFERENCES_MAX as u64
    }

    fn page(&mut self, db: u64, names: &[&[u8]]) -> Result<()> {
        if db != self.db {
            self.settle()?;
            self.db = db;
        }
        let mut left = names.to_vec();
        while let Some(pairs) = self.sides.take(db, &mut left)? {
            for pair in pairs {
                let difference = self.sides.difference(&pair.source, &pair.target);
                if !self.count_if_equal(&pair, difference.as_ref()) {
                    self.suspects.push(Suspect { pair, changes: 0, stable: 0 });
                }
            }
            let bytes: usize = self.suspects.iter().map(|suspect| suspect.pair.bytes()).sum();
            if self.suspects.len() >= SUSPECTS_MAX || bytes >= SUSPECT_BYTES_MAX {
                self.settle()?;
            }
        }
        if self.is_exhausted() { Err(MigrateError::Interrupted) } else { Ok(()) }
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
            let names: Vec<Vec<u8>> = pairs.iter().map(|pair| pair.name.clone()).collect();
            let mut suspects: BTreeMap<&[u8], Suspect> =
                names.iter().map(Vec::as_slice).zip(suspects).collect();
            let mut left = suspects.keys().copied().collect();
            while let Some(pairs) = self.sides.take(self.db, &mut left)? {
                for now in pairs {
                    if let Some(before) = suspects.remove(&now.name[..]) {
                        self.judge(&before, now);
                    }
                }
            }
        }
        let mut differing = std::mem::take(&mut self.differing);
        let changing = std::mem::take(&mut self.changing);
        if let Some(resolve) = self.resolve.as_mut()
            && (!differing.is_empty() || !changing.is_empty())
        {
            differing = resolve(&mut self.sides, self.db, differing, &changing)?;
        }
        let report = &mut self.result.report;
        report.changing += changing.len() as u64;
        report.differing += differing.len() as u64;
        let named = differing.iter().take(NAMED_MAX - report.differences.len());
        report
            .differences
            .extend(named.map(|(pair, difference)| DifferingKey::new(self.db, &pair.name, difference)));
        Ok(())
    }

    fn judge(&mut self, before: &Suspect, now: KeyPair) {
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
        if changes == CHANGES_MAX {
            self.changing.push(now.name);
        } else if stable == STABLE_ROUNDS.len() {
            self.differing.push((now, difference));
        } else {
            self.suspects.push(Suspect { pair: now, changes, stable });
        }
    }
}
