//! Reads some keys of a source, for their types and sizes and for the time that a pass takes.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use meridian_client::RoutedRequest;
use meridian_topology::LiveMethod;
use meridian_transfer::{
    SearchIndexes,
    server::{PageScan, contents},
};

use crate::{
    MigrateEvent, MigrateReporter,
    compare::PAGE_KEYS,
    error::{MigrateError, Result},
    source::Source,
};

/// The keys whose values are read, in each numbered database.
const SAMPLE_KEYS: u64 = 1000;
/// The types that meridian has, as TYPE names them. `none` is a key that was deleted meanwhile.
const TYPES: [&str; 11] =
    ["none", "string", "list", "set", "zset", "hash", "stream", "array", "ReJSON-RL", "json", "MBbloom--"];
/// Modules that add no type which meridian lacks.
const HARMLESS_MODULES: [&str; 4] = ["ReJSON", "json", "lua", "search"];
/// The memory of a key besides its name and its value, in bytes.
const KEY_OVERHEAD_BYTES: u64 = 64;

/// The findings in the keys that were read.
#[derive(Debug, Default)]
pub(super) struct Sample {
    /// The number of all keys of the source.
    pub(super) keys: u64,
    /// The definitions of its search indexes.
    pub(super) indexes: SearchIndexes,
    /// The keys whose types were read, by type, each with the first name.
    types: BTreeMap<String, (u64, Vec<u8>)>,
    /// The number of keys whose values were read, their bytes, and the time that this took.
    read: u64,
    bytes: u64,
    took: Duration,
    /// The first key of a known type that the source refuses to return.
    refused: Option<String>,
}

impl Sample {
    /// Reads the types of all keys if the source has modules and is not scanned: a hosted service may bill every command.
    pub(super) fn read(source: &Source, method: LiveMethod, reporter: &MigrateReporter) -> Result<Sample> {
        let mut client = source.client()?;
        let mut scanning = source.client()?;
        let mut reader = source.reader;
        let inventory = contents(&mut client)?;
        let modules = client
            .info
            .as_deref()
            .unwrap_or_default()
            .lines()
            .filter_map(|line| line.strip_prefix("module:name="));
        let mut modules = modules.map(|line| line.split(',').next().unwrap_or_default());
        let reads_all =
            method != LiveMethod::Scan && modules.any(|module| !HARMLESS_MODULES.contains(&module));
        let mut sample = Sample {
            keys: inventory.databases.values().sum(),
            indexes: inventory.indexes,
            ..Sample::default()
        };
        for db in inventory.databases.into_keys() {
            let enough = sample.read + SAMPLE_KEYS;
            let scanned = PageScan::new(&scanning, db, PAGE_KEYS).run(&mut scanning, |_, names| {
                let requests: Vec<_> =
                    names.iter().map(|name| RoutedRequest::keyed(&[b"TYPE", name])).collect();
                let mut known = Vec::new();
                for (name, reply) in names.iter().zip(client.run(db, &requests)?) {
                    let kind = reply.value.as_str().unwrap_or_default();
                    sample.types.entry(kind.to_owned()).or_insert_with(|| (0, name.to_vec())).0 += 1;
                    known.extend(TYPES.contains(&kind).then_some(*name));
                }
                reporter(MigrateEvent::Read { done: sample.typed(), total: sample.keys });
                if sample.read < enough {
                    let begun = Instant::now();
                    while let Some(batch) = reader.take(&mut client, db, &mut known)? {
                        batch.into_iter().for_each(|read| sample.add(read.name, read.key));
                    }
                    sample.took += begun.elapsed();
                }
                if reads_all || sample.read < enough { Ok(()) } else { Err(MigrateError::Interrupted) }
            });
            scanned.or_else(
                |error| if matches!(error, MigrateError::Interrupted) { Ok(()) } else { Err(error) },
            )?;
        }
        Ok(sample)
    }

    fn add(&mut self, name: &[u8], key: meridian_transfer::server::Fetched) {
        self.read += 1;
        match key {
            Ok(key) => self.bytes += key.map_or(0, |key| (key.name.len() + key.payload.len()) as u64),
            Err(reason) if reason == meridian_transfer::server::ValueReader::CHANGED => {}
            Err(reason) => {
                self.refused.get_or_insert_with(|| {
                    format!("the source refuses the key \"{}\": {reason}", name.escape_ascii())
                });
            }
        }
    }

    fn typed(&self) -> u64 {
        self.types.values().map(|(count, _)| count).sum()
    }

    /// Extrapolates from the keys that were read to all.
    fn scale(&self) -> f64 {
        self.keys as f64 / self.read.max(1) as f64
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
        let among = if self.typed() < self.keys {
            format!(" among the first {}", self.typed())
        } else {
            String::new()
        };
        let lacking = self.types.iter().filter(|(kind, _)| !TYPES.contains(&kind.as_str()));
        let lacking = lacking.map(|(kind, (count, first))| {
            format!(
                "{count} keys{among} have the type {kind}, which meridian lacks; one is \"{}\"",
                first.escape_ascii()
            )
        });
        lacking.chain(self.refused.clone()).collect()
    }
}
