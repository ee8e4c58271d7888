//! Reads the types of the keys of a source, and some values: for their sizes, for the time that a pass takes, and to try
//! whether meridian can hold each type.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use meridian_admin::admission::Footprint;
use meridian_client::{RoutedRequest, ServerClient};
use meridian_engine::Plain;
use meridian_resp::Value;
use meridian_topology::{Slot, slot_of};
use meridian_transfer::{
    SearchIndexes, key_weight,
    server::{Fetched, PageScan, ValueReader, contents},
};

use crate::{
    MigrateEvent, MigrateReporter,
    compare::PAGE_KEYS,
    error::{MigrateError, Result},
    source::Source,
};

/// The keys whose values are read, in each numbered database.
const SAMPLE_KEYS: u64 = 1000;
/// The memory of a key besides its name and its value, in bytes.
const KEY_OVERHEAD_BYTES: u64 = 64;
/// The type of a compressed bitmap. Each is read, because it becomes a string that may be far larger.
const BITMAP: &str = "bitmap";

/// The keys of one type.
#[derive(Debug, Default)]
struct TypeTally {
    keys: u64,
    /// Whether one of them was decoded.
    is_held: bool,
    /// The first that was not, with the reason.
    failure: Option<(Vec<u8>, String)>,
}

impl TypeTally {
    fn is_tried(&self) -> bool {
        self.is_held || self.failure.is_some()
    }
}

/// The findings in the keys that were read.
#[derive(Debug, Default)]
pub(super) struct Sample {
    /// The number of all keys of the source.
    pub(super) keys: u64,
    /// The definitions of its search indexes.
    pub(super) indexes: SearchIndexes,
    /// The keys whose types were read, by the reply to TYPE, and their number in each group of slots.
    types: BTreeMap<String, TypeTally>,
    placement: Footprint,
    /// The bytes of the strings that compressed bitmaps become.
    bitmaps: BTreeMap<Slot, u64>,
    /// The bytes of the plain hashes that those with templates become, among the values that were read.
    template_bytes: u64,
    /// Whether a scan has ended before its last key.
    is_partial: bool,
    /// The number of keys whose values were read, their bytes, and the time that this took.
    read: u64,
    bytes: u64,
    took: Duration,
}

impl Sample {
    /// Reads the types of all keys, except at a service, which may bill every command.
    pub(super) fn read(source: &Source, reporter: &MigrateReporter) -> Result<Sample> {
        let mut client = source.client()?;
        let mut scanning = source.client()?;
        let mut reader = source.reader;
        let inventory = contents(&mut client)?;
        let mut sample = Sample {
            keys: inventory.databases.values().sum(),
            indexes: inventory.indexes,
            ..Sample::default()
        };
        for (db, keys) in inventory.databases {
            let enough = sample.read + SAMPLE_KEYS;
            let scanned = PageScan::new(&scanning, db, PAGE_KEYS).run(&mut scanning, |_, names| {
                let reads_values = sample.read < enough;
                if source.is_service && !reads_values && keys > SAMPLE_KEYS {
                    return Err(MigrateError::Interrupted);
                }
                sample.add_page(&mut client, &mut reader, db, names, reads_values)?;
                reporter(MigrateEvent::Read { done: sample.typed(), total: sample.keys });
                Ok(())
            });
            match scanned {
                Err(MigrateError::Interrupted) => sample.is_partial = true,
                scanned => scanned?,
            }
        }
        Ok(sample)
    }

    /// Reads the types of these keys, and one value of each new type. With `reads_values`, it reads all of the other types.
    fn add_page(
        &mut self,
        client: &mut ServerClient,
        reader: &mut ValueReader,
        db: u64,
        names: &[&[u8]],
        reads_values: bool,
    ) -> Result<()> {
        let requests: Vec<_> = names.iter().map(|name| RoutedRequest::keyed(&[b"TYPE", name])).collect();
        let replies = client.run(db, &requests)?;
        let mut kinds = BTreeMap::new();
        for (name, reply) in names.iter().zip(&replies) {
            let kind = reply.value.as_str().unwrap_or_default();
            if let Value::Error(refusal) = &reply.value {
                return Err(client.failed(format!("TYPE of \"{}\": {refusal}", name.escape_ascii())));
            }
            // The key was deleted meanwhile.
            if kind == "none" {
                continue;
            }
            self.placement.add(slot_of(name), 1);
            let tally = self.types.entry(kind.to_owned()).or_default();
            tally.keys += 1;
            let is_first = !tally.is_tried() && !kinds.values().any(|asked| *asked == kind);
            if is_first || kind == BITMAP || reads_values && (tally.is_held || !tally.is_tried()) {
                kinds.insert(*name, kind);
            }
        }
        let begun = Instant::now();
        let mut left = kinds.keys().copied().collect();
        while let Some(batch) = reader.take(client, db, &mut left)? {
            for read in batch.into_iter() {
                self.add_value(kinds[read.name], read.name, read.key);
            }
        }
        self.took += begun.elapsed();
        Ok(())
    }

    fn add_value(&mut self, kind: &str, name: &[u8], key: Fetched) {
        // All bitmaps are read, so they are no sample.
        self.read += u64::from(kind != BITMAP);
        let tally = self.types.entry(kind.to_owned()).or_default();
        let reason = match key {
            Ok(None) => return,
            Err(reason) if reason == ValueReader::CHANGED => {
                tally.is_held = true;
                return;
            }
            Err(reason) => reason,
            Ok(Some(key)) => match Plain::decode(&key.payload) {
                Err(reason) => reason.to_string(),
                Ok(value) => {
                    tally.is_held = true;
                    if let (BITMAP, Plain::Text(text)) = (kind, value) {
                        *self.bitmaps.entry(slot_of(name)).or_default() += text.len() as u64;
                        return;
                    }
                    if Plain::is_compressed(&key.payload) {
                        self.template_bytes += key_weight(name, &key.payload);
                    }
                    self.bytes += (key.name.len() + key.payload.len()) as u64;
                    return;
                }
            },
        };
        tally.failure.get_or_insert_with(|| (name.to_vec(), reason));
    }

    fn typed(&self) -> u64 {
        self.types.values().map(|tally| tally.keys).sum()
    }

    /// Spreads bytes over the slots as the keys are, or evenly if only some keys are known. Adds the plain values that
    /// hash templates and compressed bitmaps become.
    pub(super) fn footprint(&self, bytes: u64) -> Footprint {
        let bytes = bytes + (self.template_bytes as f64 * self.scale()) as u64;
        let mut footprint =
            if self.is_partial { Footprint::even(bytes) } else { self.placement.scaled_to(bytes) };
        for (slot, bytes) in &self.bitmaps {
            footprint.add(*slot, *bytes);
        }
        footprint
    }

    /// Extrapolates from the keys that were read to all.
    fn scale(&self) -> f64 {
        let bitmaps = self.types.get(BITMAP).map_or(0, |tally| tally.keys);
        self.keys.saturating_sub(bitmaps) as f64 / self.read.max(1) as f64
    }

    pub(super) fn estimated_bytes(&self) -> u64 {
        (self.bytes as f64 * self.scale()) as u64 + self.keys * KEY_OVERHEAD_BYTES
    }

    /// A pass reads every key on both sides, and the database is assumed to be as fast as the source.
    pub(super) fn pass_time(&self) -> Duration {
        self.took.mul_f64(2.0 * self.scale())
    }

    /// The commands of a pass: the scan, and for each key its expiry and DUMP, or its expiry, type and first page.
    pub(super) fn pass_commands(&self, source: &Source) -> u64 {
        self.keys * if source.reader.has_dump { 2 } else { 3 } + self.keys.div_ceil(PAGE_KEYS as u64)
    }

    /// The keys that cannot be migrated.
    pub(super) fn unsupported(&self) -> Vec<String> {
        let among =
            if self.is_partial { format!(" among the first {}", self.typed()) } else { String::new() };
        let lines = self.types.iter().filter_map(|(kind, TypeTally { keys, is_held, failure })| {
            let (name, reason) = failure.as_ref()?;
            let name = name.escape_ascii();
            Some(match is_held {
                true => format!("the key \"{name}\" cannot be migrated: {reason}"),
                false => format!(
                    "{keys} keys{among} have the type {kind}, and \"{name}\" cannot be migrated: {reason}"
                ),
            })
        });
        lines.collect()
    }

    /// A warning if keys may have types that were not seen.
    pub(super) fn caveat(&self) -> Option<String> {
        self.is_partial.then(|| {
            format!(
                "the types of only {} of {} keys were read, because a service may bill every command: others may be of a type that meridian lacks",
                self.typed(),
                self.keys
            )
        })
    }
}
