//! Lists the keys of both sides.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
};

use meridian_client::{MastersBySlots, ServerClient, bytes_of};
use meridian_transfer::server::{PageScan, check_slots_at_rest, contents};

use super::PAGE_KEYS;
use crate::{
    error::{MigrateError, Result},
    source::Source,
    target::{DB_INDEX_COUNT, TargetKeys},
    way_back::is_bookkeeping_key,
};

/// A walk over the source's keys, and then over those that only the database has, in each numbered database.
pub(crate) struct KeyWalk {
    source: ServerClient,
    target: TargetKeys,
    databases: BTreeMap<u64, u64>,
    slots: MastersBySlots,
    /// The numbered database that is being walked, with the scan of each side.
    db: u64,
    scan: PageScan,
    cursor: Vec<u8>,
    /// The hashes of the source's keys in it. These 8 bytes for each key spare the source a command for each.
    seen: Vec<u64>,
    hasher: RandomState,
}

impl KeyWalk {
    pub(crate) fn open(source: &Source, target: TargetKeys) -> Result<KeyWalk> {
        let mut source = source.client()?;
        let mut databases = contents(&mut source)?.databases;
        databases.entry(0).or_default();
        if let Some(db) = databases.keys().find(|db| **db >= DB_INDEX_COUNT) {
            return Err(MigrateError::failed(format!(
                "the source has keys in the numbered database {db}, and meridian has 0 to 15"
            )));
        }
        Ok(KeyWalk {
            slots: source.slots.clone(),
            scan: PageScan::new(&source, 0, PAGE_KEYS),
            source,
            target,
            databases,
            db: 0,
            cursor: b"0".to_vec(),
            seen: Vec::new(),
            hasher: RandomState::new(),
        })
    }

    /// The number of keys at the source.
    pub(crate) fn total(&self) -> u64 {
        self.databases.values().sum()
    }

    /// Calls `each` with every page of names. After an error, another call continues at the page that has failed.
    pub(crate) fn run(&mut self, mut each: impl FnMut(u64, &[&[u8]]) -> Result<()>) -> Result<()> {
        while self.db < DB_INDEX_COUNT {
            if self.databases.contains_key(&self.db) {
                self.scan.run(&mut self.source, |_, names| {
                    let names: Vec<&[u8]> =
                        names.iter().copied().filter(|name| !is_bookkeeping_key(name)).collect();
                    each(self.db, &names)?;
                    self.seen.extend(names.iter().map(|name| self.hasher.hash_one(name)));
                    Ok::<_, MigrateError>(())
                })?;
            }
            self.seen.sort_unstable();
            self.walk_target(&mut each)?;
            self.db += 1;
            self.seen = Vec::new();
            self.scan = PageScan::new(&self.source, self.db, PAGE_KEYS);
        }
        // A key that moves between two masters can escape the scans of both.
        Ok(check_slots_at_rest(&mut self.source, &self.slots)?)
    }

    fn walk_target(&mut self, each: &mut impl FnMut(u64, &[&[u8]]) -> Result<()>) -> Result<()> {
        let count = PAGE_KEYS.to_string();
        loop {
            let page = self.target.call(self.db, &[b"SCAN", &self.cursor, b"COUNT", count.as_bytes()])?;
            let Some([next, names]) = page.as_array() else {
                return Err(MigrateError::failed("the database's reply to SCAN is not understood"));
            };
            let names = names.as_array().unwrap_or_default().iter().filter_map(bytes_of);
            let unseen = names.filter(|name| self.seen.binary_search(&self.hasher.hash_one(name)).is_err());
            each(self.db, &unseen.collect::<Vec<_>>())?;
            self.cursor = bytes_of(next).unwrap_or(b"0").to_vec();
            if self.cursor == b"0" {
                return Ok(());
            }
        }
    }
}
