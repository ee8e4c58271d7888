//! Copies the keys and functions of a file or a server to a server.
//!
//! A key that meridian has acknowledged is equal on both sides for as long as [nobody else writes](quiet). Unless their counters
//! show that, the source is read a second time, and every key is compared with the target.

mod compare;
pub(crate) mod guard;
pub(crate) mod indexes;
pub(crate) mod pieces;
mod quiet;
mod room;
pub(crate) mod scan;
mod source;
mod stream_state;
pub(crate) mod values;
pub(crate) mod write;

use std::sync::Arc;

use bytes::Bytes;
use meridian_client::{MastersBySlots, RedisUrl, RoutedRequest, ServerClient, ServerTls};
use meridian_resp::Value;

use crate::{Difference, DumpedKey, Inventory, Omissions, TransferError, TransferEvent, TransferReporter};
use compare::TargetClock;
use guard::SourceState;
pub use pieces::commands as building_commands;
use quiet::{SourceCounters, TargetCounters};
use room::RoomGuard;
pub use source::ImportSource;
use source::SourceReader;
use values::ValueReader;
use write::{ImportWriter, Restored, WriteOutcome};

/// The settings of an import.
pub struct ImportOptions {
    /// The origin of the data.
    pub source: ImportSource,
    /// The server that gets the data. A number in the URL is the numbered database that gets all keys.
    pub target: RedisUrl,
    /// Refuse a target that is another kind of server.
    pub meridian_only: bool,
    /// Overwrite keys and functions that exist.
    pub replace: bool,
    /// Import only this numbered database of the source.
    pub source_db: Option<u64>,
    /// The TLS settings for both source and target.
    pub tls: ServerTls,
}

/// An import whose source and target were checked. Its methods block, so call them outside an async task.
pub struct Import {
    source: SourceReader,
    contents: Inventory,
    /// The state of a running source before the copy.
    source_before: Option<SourceState>,
    omissions: Omissions,
    copier: KeyCopier,
}

/// The outcome of [`Import::run`].
#[must_use]
pub struct ImportReport {
    /// After an error, more keys than counted may have arrived.
    pub counts: ImportCounts,
    /// The data that was left out or differs, or the error that ended the import early. A second run continues it.
    pub outcome: Result<Omissions, TransferError>,
}

impl Import {
    /// Opens source and target, and checks that the import can begin. No key of the source is written.
    ///
    /// # Errors
    /// If either cannot be used, both are the same database, or the keys do not fit into the memory of meridian's nodes.
    pub fn prepare(options: ImportOptions, reporter: TransferReporter) -> Result<Import, TransferError> {
        let ImportOptions { source, target, meridian_only, replace, source_db, tls } = options;
        let db_in_url = if let ImportSource::Server(url) = &source { url.db() } else { None };
        if db_in_url.zip(source_db).is_some_and(|(one, other)| one != other) {
            return Err(TransferError::invalid(
                "--source-db and the URL of the source name different databases",
            ));
        }
        let only = source_db.or(db_in_url);
        let into = target.db();
        let mut source = SourceReader::open(source, &tls, &reporter)?;
        let mut target = connect(target, &tls, &reporter)?;
        reporter(TransferEvent::Note(format!("target: {target}")));
        if meridian_only && !target.is_meridian() {
            return Err(TransferError::NoMeridian { address: target.entry.to_string() });
        }
        let mut omissions = Omissions::new(Arc::clone(&reporter));
        let contents = source.contents(&mut omissions)?;
        check_databases(&mut target, &contents, only, into, &reporter)?;
        let mut source_before = None;
        if let SourceReader::Server(server) = &mut source {
            guard::check_distinct(
                server,
                &mut target,
                only.unwrap_or(0),
                into.or(only).unwrap_or(0),
                replace,
            )?;
            source_before = Some(SourceState::read(server, only)?);
        }
        let selection = KeySelection { only, into, replace };
        let room = RoomGuard::open(&mut target, &reporter)?;
        room.iter().try_for_each(|room| room.admit(&mut source, &mut target, selection))?;
        let imported = contents.databases.iter().filter(|(db, _)| only.is_none_or(|only| only == **db));
        let copier = KeyCopier {
            writer: ImportWriter::new(&target, replace, room),
            reader: ValueReader::untried(TargetClock::of(&target).0, true),
            clock: TargetClock::of(&target),
            total: imported.map(|(_, keys)| keys).sum(),
            counts: ImportCounts::default(),
            target,
            reporter,
            selection,
            is_live: source_before.is_some(),
            expected: None,
        };
        Ok(Import { source, contents, source_before, omissions, copier })
    }

    /// Writes all keys and functions, and verifies that the target has every key of the source.
    pub fn run(self) -> ImportReport {
        let Import { mut source, contents, source_before, mut omissions, mut copier } = self;
        let copied = copier.all(&mut source, &contents, &mut omissions);
        let checked = copied.and_then(|()| match (&mut source, source_before) {
            (SourceReader::Server(server), Some(before)) => before.check_kept(server, copier.selection.only),
            _ => Ok(()),
        });
        ImportReport { counts: copier.counts, outcome: checked.map(|()| omissions) }
    }
}

/// Connects to a server whose retries are reported as notes.
fn connect(
    url: RedisUrl,
    tls: &ServerTls,
    reporter: &TransferReporter,
) -> Result<ServerClient, TransferError> {
    let reporter = Arc::clone(reporter);
    Ok(ServerClient::connect(url, tls, move |line| reporter(TransferEvent::Note(line)))?)
}

/// Checks that every numbered database of the source has a place of its own at the target.
fn check_databases(
    target: &mut ServerClient,
    contents: &Inventory,
    only: Option<u64>,
    into: Option<u64>,
    reporter: &TransferReporter,
) -> Result<(), TransferError> {
    let (wanted, others): (Vec<u64>, Vec<u64>) =
        contents.databases.keys().partition(|db| only.is_none_or(|only| only == **db));
    if !others.is_empty() {
        reporter(TransferEvent::Note(format!(
            "only database {} is imported; the source also has keys in {others:?}",
            only.unwrap_or(0)
        )));
    }
    if let (Some(into), [_, _, ..]) = (into, &wanted[..]) {
        return Err(TransferError::invalid(format!(
            "the source has the databases {wanted:?}, and the target's URL names only {into}: remove that number, or choose one with --source-db"
        )));
    }
    for db in wanted {
        let selected = target.call(into.unwrap_or(db), RoutedRequest::at(&target.entry, &[b"PING"]));
        selected.map_err(|error| TransferError::TargetDatabase(Box::new(error.into())))?;
    }
    Ok(())
}

/// The tally of an import.
#[derive(Clone, Copy, Debug, Default)]
pub struct ImportCounts {
    /// Keys that were written.
    pub written: u64,
    /// Keys that the target had already, and keeps.
    pub existing: u64,
    /// Keys that had expired.
    pub expired: u64,
    /// Libraries of functions.
    pub libraries: u64,
    /// Keys that were verified to be equal.
    pub equal: u64,
}

/// The keys that an import takes, and their place.
#[derive(Clone, Copy)]
struct KeySelection {
    /// The one numbered database of the source to import, and the one of the target that gets it.
    only: Option<u64>,
    into: Option<u64>,
    /// Whether keys that the target has are among them.
    replace: bool,
}

impl KeySelection {
    /// The numbered database of the target for a batch, which must not be empty.
    fn target_db(self, batch: &[DumpedKey]) -> u64 {
        self.into.unwrap_or(batch[0].db)
    }
}

/// Writes batches of keys to the target, and compares them.
struct KeyCopier {
    reporter: TransferReporter,
    target: ServerClient,
    writer: ImportWriter,
    reader: ValueReader,
    selection: KeySelection,
    /// Whether the source is a server.
    is_live: bool,
    /// `None` once it is certain that all keys will be compared.
    expected: Option<TargetCounters>,
    clock: TargetClock,
    /// Keys in the source at the beginning.
    total: u64,
    counts: ImportCounts,
}

impl KeyCopier {
    fn all(
        &mut self,
        source: &mut SourceReader,
        contents: &Inventory,
        omissions: &mut Omissions,
    ) -> Result<(), TransferError> {
        for module in &contents.modules {
            omissions.other(format!("the data that the module {module} keeps besides keys, such as indexes"));
        }
        self.libraries(&contents.libraries, omissions)?;
        let is_verified = self.copy(source, omissions)?;
        self.indexes(contents, omissions)?;
        if is_verified { Ok(()) } else { self.compare_all(source, omissions) }
    }

    /// Writes all keys. Returns whether the counters of both sides have verified the copy.
    fn copy(&mut self, source: &mut SourceReader, omissions: &mut Omissions) -> Result<bool, TransferError> {
        let (source_before, slots) = match source {
            SourceReader::Server(server) => (SourceCounters::read(server)?, server.slots.clone()),
            SourceReader::File(_) => (None, MastersBySlots::new()),
        };
        if !self.is_live || source_before.is_some() {
            self.expected = TargetCounters::read(&mut self.target)?;
        }
        // With --replace, existing keys of the target may be lost anyway, so eviction is not checked.
        let evicted = if self.selection.replace { None } else { guard::evicted(&mut self.target)? };
        let mut done = 0;
        source.each_batch(self.selection.only, self.clock, omissions, |keys, omissions| {
            done += keys.len() as u64;
            (self.reporter)(TransferEvent::Copied { done, total: self.total });
            self.write(keys, omissions)?;
            if evicted.is_some() && guard::evicted(&mut self.target)? > evicted {
                return Err(self.target.failed(
                    "the target is full, and has begun to evict its keys: raise its limit of memory",
                ));
            }
            Ok(())
        })?;
        self.check_target()?;
        let SourceReader::Server(server) = source else { return Ok(self.expected.is_some()) };
        if self.expected.is_none() {
            return Ok(false);
        }
        let Some(before) = source_before else { return Ok(false) };
        // Keys of a slot that has moved may have escaped the scan. The comparison finds them, or reports the move.
        Ok(before.is_unchanged(server, done)? && guard::check_slots_at_rest(server, &slots).is_ok())
    }

    /// Gives up on the target's counters if they show other changes than the import's.
    fn check_target(&mut self) -> Result<(), TransferError> {
        if let Some(expected) = &self.expected
            && !expected.is_unchanged(&mut self.target)?
        {
            self.expected = None;
        }
        Ok(())
    }

    fn compare_all(
        &mut self,
        source: &mut SourceReader,
        omissions: &mut Omissions,
    ) -> Result<(), TransferError> {
        let line = "comparing all keys, because the counters do not rule out other writers";
        (self.reporter)(TransferEvent::Note(line.to_owned()));
        let mut slots = MastersBySlots::new();
        if let SourceReader::Server(server) = source
            && !server.slots.is_empty()
        {
            slots = server.read_slots()?;
            server.slots.clone_from(&slots);
            guard::check_slots_at_rest(server, &slots)?;
        }
        self.counts.equal = 0;
        source.each_batch(self.selection.only, self.clock, omissions, |keys, omissions| {
            (self.reporter)(TransferEvent::Compared { done: self.counts.equal, total: self.total });
            self.compare(self.selection.target_db(&keys), keys, omissions)
        })?;
        if let SourceReader::Server(server) = source {
            guard::check_slots_at_rest(server, &slots)
        } else {
            Ok(())
        }
    }

    /// Creates the search indexes, which belong to numbered database 0.
    fn indexes(&mut self, contents: &Inventory, omissions: &mut Omissions) -> Result<(), TransferError> {
        if self.selection.only.is_some_and(|db| db != 0) {
            return Ok(());
        }
        let mut omitted = contents.indexes.omitted.clone();
        for index in contents.indexes.catalog.indexes() {
            omitted.extend(match self.selection.into {
                None | Some(0) => indexes::create(&mut self.target, index, self.selection.replace)?,
                Some(_) => Some(indexes::omission(&index.name, "only database 0 can have indexes")),
            });
        }
        for line in omitted.into_iter() {
            omissions.other(line);
        }
        if let Some(caveat) = contents.indexes.caveat() {
            (self.reporter)(TransferEvent::Note(caveat));
        }
        Ok(())
    }

    fn libraries(&mut self, libraries: &[Bytes], omissions: &mut Omissions) -> Result<(), TransferError> {
        'libraries: for code in libraries {
            for node in self.target.masters() {
                let words: &[&[u8]] = if self.selection.replace {
                    &[b"FUNCTION", b"LOAD", b"REPLACE", code]
                } else {
                    &[b"FUNCTION", b"LOAD", code]
                };
                let Value::Error(error) = self.target.call(0, RoutedRequest::at(&node, words))? else {
                    continue;
                };
                if !scan::libraries(&mut self.target, &node)?.is_ok_and(|there| there.contains(code)) {
                    let head = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    omissions.other(format!("the library of functions \"{}\": {error}", head.escape_ascii()));
                    continue 'libraries;
                }
            }
            self.counts.libraries += 1;
        }
        Ok(())
    }

    fn write(&mut self, mut keys: Vec<DumpedKey>, omissions: &mut Omissions) -> Result<(), TransferError> {
        let db = self.selection.target_db(&keys);
        self.counts.expired += self.clock.drop_expired(&mut keys);
        let outcomes = self.writer.restore(&mut self.target, db, &keys)?;
        // No single reply vouches for these.
        let mut unverified = Vec::new();
        let mut large = Vec::new();
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            match outcome {
                Restored::Written => {
                    self.counts.written += 1;
                    if let Some(expected) = &mut self.expected {
                        expected.add_restore();
                        self.counts.equal += 1;
                    }
                }
                Restored::Exists => {
                    self.counts.existing += 1;
                    unverified.push(key);
                }
                Restored::NeedsPieces(value) => large.push((key, value)),
                Restored::Undecodable(reason) => omissions.key(key.db, &key.name, reason),
            }
        }
        for (key, value) in large {
            // The number of changes that pieces make is not known, so another client's write could hide among them.
            self.expected = None;
            match self.writer.write_in_pieces(&mut self.target, db, &key, &value)? {
                WriteOutcome::Written => self.counts.written += 1,
                WriteOutcome::Exists => self.counts.existing += 1,
                WriteOutcome::Refused(reason) => omissions.key(key.db, &key.name, reason),
            }
        }
        if self.expected.is_some() { self.compare(db, unverified, omissions) } else { Ok(()) }
    }

    /// Compares keys with those in the numbered database `db` of the target.
    fn compare(
        &mut self,
        db: u64,
        mut live: Vec<DumpedKey>,
        omissions: &mut Omissions,
    ) -> Result<(), TransferError> {
        self.clock.drop_expired(&mut live);
        let cause = match (self.selection.replace, self.is_live) {
            (false, false) => "; --replace overwrites it",
            (false, true) => "; it was there before or has changed meanwhile, and --replace overwrites it",
            (true, _) => "; it has changed meanwhile",
        };
        compare::compare(&mut self.target, &mut self.reader, db, live, |key, difference| {
            let reason = match difference {
                None => {
                    self.counts.equal += 1;
                    return;
                }
                Some(Difference::Missing) => {
                    "the target lacks it: it is new at the source, or was evicted or deleted".to_owned()
                }
                Some(Difference::Value | Difference::GroupState | Difference::Surplus) => {
                    format!("the target has another value{cause}")
                }
                Some(Difference::Expiry) => format!("the target has another expiry{cause}"),
                Some(Difference::Unreadable(refusal)) => format!("it cannot be compared: {refusal}"),
            };
            omissions.key(key.db, &key.name, reason);
        })
    }
}
