//! Reads the same keys from the source and from the database, in batches of bounded size.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_client::{ServerClient, bytes_of, field_of};
use meridian_engine::Plain;
use meridian_rt::clock::wall_ms;
use meridian_transfer::{
    Difference, Tolerance,
    server::{Fetched, ValueReader, libraries},
};

use super::{KeySet, each_page_of, key_count};
use crate::{error::Result, source::Source, target::TargetKeys, written::Written};

/// The clocks of both sides may differ by this many milliseconds, and so may expiry times that come from durations.
const CLOCK_TOLERANCE_MS: u64 = 1000;
/// A service may store an absolute expiry this many milliseconds off.
const SERVICE_TOLERANCE_MS: u64 = 100;
/// The written keys that are compared during the pause of a switch, and the bytes of their values.
const PAUSE_KEYS_MAX: usize = 10_000;
const PAUSE_BYTES_MAX: usize = 8 << 20;

/// One key, as both sides have returned it.
#[derive(Debug)]
pub(crate) struct KeyPair {
    pub(crate) name: Vec<u8>,
    pub(crate) source: Fetched,
    pub(crate) target: Fetched,
}

impl KeyPair {
    pub(crate) fn bytes(&self) -> usize {
        [&self.source, &self.target].into_iter().flatten().flatten().map(|key| key.payload.len()).sum()
    }
}

/// A key that differs.
pub(crate) type Differing = (KeyPair, Difference);

/// Clients of both sides.
pub(crate) struct Sides {
    pub(crate) source: ServerClient,
    pub(crate) target: TargetKeys,
    reader: ValueReader,
    pub(crate) tolerance: Tolerance,
    /// The number of the source's numbered databases.
    pub(crate) db_count: u64,
}

impl Sides {
    pub(crate) fn open(source: &Source, target: TargetKeys) -> Result<Sides> {
        let expiry_ms = match source.reader.has_exact_expiry {
            Some(true) if source.is_service => SERVICE_TOLERANCE_MS,
            Some(true) => 0,
            _ => CLOCK_TOLERANCE_MS,
        };
        let tolerance = Tolerance {
            expiry_ms,
            has_stream_counters: !source.is_before_7(),
            is_dumped: source.reader.has_dump,
        };
        let db_count = source.db_count.into();
        Ok(Sides { source: source.client()?, target, reader: source.reader, tolerance, db_count })
    }

    /// Reads a batch of keys from the source and then from the database, and removes them from `names`. `None` if that is
    /// empty.
    pub(crate) fn take(&mut self, db: u64, names: &mut Vec<&[u8]>) -> Result<Option<Vec<KeyPair>>> {
        let mut sources: BTreeMap<&[u8], Fetched> = if db < self.db_count {
            let batch = self.reader.take(&mut self.source, db, names)?;
            batch.into_iter().flatten().map(|read| (read.name, read.key)).collect()
        } else {
            names.drain(..).map(|name| (name, Ok(None))).collect()
        };
        let mut asked = sources.keys().copied().collect();
        let mut reader = ValueReader::DATABASE;
        let Some(targets) = reader.take(&mut self.target, db, &mut asked)? else { return Ok(None) };
        names.extend(asked);
        let pairs = targets.into_iter().filter_map(|read| {
            let source = match (sources.remove(read.name)?, &read.key) {
                // The database may lack the key because it cannot hold it, and then the reason is what counts.
                (Ok(Some(key)), Ok(None)) => match Plain::decode(&key.payload) {
                    Ok(_) => Ok(Some(key)),
                    Err(reason) => Err(reason.to_string()),
                },
                (source, _) => source,
            };
            Some(KeyPair { name: read.name.to_vec(), source, target: read.key })
        });
        Ok(Some(pairs.collect()))
    }

    /// Compares keys while neither side takes writes, and calls `each` with those of every batch that differ.
    pub(crate) fn each_difference(
        &mut self,
        keys: &KeySet,
        mut each: impl FnMut(&mut Sides, u64, Vec<Differing>) -> Result<()>,
    ) -> Result<()> {
        each_page_of(keys, |db, names| {
            let mut left = names.to_vec();
            while let Some(pairs) = self.take(db, &mut left)? {
                let differing = pairs.into_iter().filter_map(|pair| {
                    self.difference(&pair.source, &pair.target).map(|difference| (pair, difference))
                });
                let differing = differing.collect();
                each(self, db, differing)?;
            }
            Ok(())
        })
    }

    /// Those of the written keys that can be compared during a pause. Also returns a line for the operator if there are
    /// others, or if earlier ones were not all known.
    pub(crate) fn fitting_pause(
        &self,
        written: &Written,
        was_complete: bool,
    ) -> Result<(KeySet, Option<String>)> {
        let mut fitting = KeySet::new();
        let mut count = 0;
        let mut bytes = 0;
        each_page_of(&written.keys, |db, names| {
            let names = &names[..names.len().min(PAUSE_KEYS_MAX.saturating_sub(count))];
            count += names.len();
            for (name, size) in names.iter().zip(self.target.sizes(db, names)?) {
                if bytes + size <= PAUSE_BYTES_MAX {
                    bytes += size;
                    fitting.entry(db).or_default().insert(name.to_vec());
                }
            }
            Ok(())
        })?;
        let left = match key_count(&written.keys) - key_count(&fitting) {
            _ if written.is_incomplete || !was_complete => "some".to_owned(),
            0 => return Ok((fitting, None)),
            count => count.to_string(),
        };
        Ok((
            fitting,
            Some(format!(
                "{left} keys that change all the time were not compared, because that would lengthen the pause"
            )),
        ))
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
        Ok((wanted != self.own_functions()?).then_some(wanted))
    }

    /// The database's libraries of functions.
    pub(crate) fn own_functions(&self) -> Result<BTreeSet<Bytes>> {
        let listed = self.target.call(0, &[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        let codes = listed.as_array().unwrap_or_default().iter();
        Ok(codes
            .filter_map(|library| bytes_of(field_of(library, "library_code")?).map(Bytes::copy_from_slice))
            .collect())
    }
}
