//! Follows a source that refuses PSYNC: passes compare all keys, and copy those that differ.
//!
//! Keyspace events name keys to copy between the passes. They can be lost, and a flush has none, so only a pass over a source
//! that takes no writes makes the copy exact. Keys are read at the master, because a replica may lack acknowledged writes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::{Buf, BytesMut};
use meridian_client::{ErrorClass, ServerAddress, bytes_of};
use meridian_engine::RdbItem;
use meridian_resp::{decode, reply_length};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{LiveProgress, all_slots};
use meridian_transfer::{Difference, FollowTarget, FollowWriter, server::ValueReader};
use parking_lot::Mutex;

use crate::{
    MigrateReporter, TargetCluster,
    compare::{DifferingKey, KeyPair, KeySet, KeyWalk, Progress, Sides, each_page_of, key_count},
    error::{MigrateError, Result},
    loss::{check_no_loss, run_ids},
    record::MigrationRecord,
    room::{RoomGuard, item_weight},
    source::{PATIENCE, Source},
    target::{DB_INDEX_COUNT, TargetKeys, restore_key},
    way_back::is_bookkeeping_key,
    worker::{Problem, StopSignal, Workers},
};

/// Events beyond this many waiting keys are dropped, and left to the next pass.
const HINTS_MAX: usize = 100_000;
/// How long hints are collected, so that a key which changes all the time is not read all the time.
const HINT_INTERVAL: Duration = Duration::from_millis(200);
/// After a key was read, its hints wait for a second for each this many bytes of it.
const LARGE_BYTES: usize = 100_000;
const RETRY_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));

/// The threads that follow a source by scanning.
pub(crate) struct Scanner {
    shared: Arc<Shared>,
    pub(crate) workers: Workers,
}

struct Shared {
    source: Source,
    cluster: TargetCluster,
    target: TargetKeys,
    room: RoomGuard,
    /// Held from the read of a key to its write, so that an older value never replaces a newer one.
    copier: Mutex<Copier>,
    hints: Mutex<KeySet>,
    /// Large keys, each with the time until which its hints wait.
    resting: Mutex<BTreeMap<(u64, Vec<u8>), Instant>>,
    /// Set while a command makes its own pass.
    is_held: AtomicBool,
    /// When the last complete pass began.
    passed: Mutex<Option<Instant>>,
    read_keys: AtomicU64,
    source_keys: AtomicU64,
    problem: Problem,
    /// The first key that the last complete pass could not read.
    unreadable: Mutex<Option<String>>,
}

/// The keys that were not copied.
#[derive(Default)]
struct Skipped {
    /// The number of those that changed while they were read.
    torn: u64,
    /// The first that the source refuses or that meridian cannot hold, with the reason.
    unreadable: Option<String>,
}

struct Copier {
    sides: Sides,
    writer: FollowWriter,
    /// The masters' processes that are known to have the data which the database is a copy of.
    run_ids: BTreeMap<ServerAddress, String>,
}

impl Copier {
    /// Checks that no master has lost its data in a restart. Keys may be deleted only afterwards.
    fn check_source(&mut self) -> Result<()> {
        let now = run_ids(&mut self.sides.source)?;
        if now != self.run_ids {
            let copied = self.sides.target.key_counts()?.iter().sum();
            check_no_loss(&mut self.sides.source, copied, |master| {
                now.get(master) != self.run_ids.get(master)
            })?;
            self.run_ids = now;
        }
        Ok(())
    }
}

/// A pass that has begun.
struct Pass {
    walk: KeyWalk,
    begun: Instant,
    /// The keys that were read.
    done: u64,
    skipped: Skipped,
}

/// Keeps the scanner's own passes from competing with a command's.
pub(crate) struct ScanHold<'s>(&'s AtomicBool);

impl Drop for ScanHold<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

impl Scanner {
    /// Begins the first pass. `interval` is the time between passes, if there are more. With `resyncs`, the database
    /// follows even a source that seems to have lost its data.
    pub(crate) fn start(
        record: &MigrationRecord,
        source: &Source,
        interval: Option<Duration>,
        resyncs: bool,
        reporter: &MigrateReporter,
    ) -> Result<Scanner> {
        let cluster = &record.cluster;
        let database = record.database();
        let target = FollowTarget { database, token: record.token(), source: 0, slots: vec![all_slots()] };
        let mut writer = cluster.call(FollowWriter::open(&cluster.router, target))?;
        // A pass repairs any copy, so it needs no position.
        writer.begin_without_copy();
        let target = TargetKeys::new(cluster, database);
        let mut sides = Sides::open(&source.only_master()?, target.clone())?;
        let run_ids = if resyncs { run_ids(&mut sides.source)? } else { BTreeMap::new() };
        let mut copier = Copier { sides, writer, run_ids };
        copier.check_source()?;
        let shared = Arc::new(Shared {
            copier: Mutex::new(copier),
            source: source.clone(),
            cluster: cluster.clone(),
            target,
            room: RoomGuard::new(cluster, database, reporter),
            hints: Mutex::default(),
            resting: Mutex::default(),
            is_held: AtomicBool::new(false),
            passed: Mutex::new(None),
            read_keys: AtomicU64::new(0),
            source_keys: AtomicU64::new(0),
            problem: Problem::default(),
            unreadable: Mutex::new(None),
        });
        let mut workers = Workers::default();
        for server in source.servers()? {
            let shared = Arc::clone(&shared);
            workers.spawn(move |stop| shared.collect_hints(&server.address, stop));
        }
        let own = Arc::clone(&shared);
        workers.spawn(move |stop| own.follow(interval, stop));
        Ok(Scanner { shared, workers })
    }

    /// Whether a pass was completed.
    pub(crate) fn is_complete(&self) -> bool {
        self.shared.passed.lock().is_some()
    }

    /// Returns the source of the progress. The lag is the age of the last pass, because any later write may be missing.
    pub(crate) fn progress(&self) -> impl Fn() -> LiveProgress + Send + use<> {
        let shared = Arc::clone(&self.shared);
        move || LiveProgress {
            copied_keys: shared.read_keys.load(Relaxed),
            source_keys: shared.source_keys.load(Relaxed),
            lag_ms: shared.passed.lock().map_or(0, |begun| begun.elapsed().as_millis() as u64),
            error: shared.problem.get().or_else(|| shared.unreadable.lock().clone()),
            ..LiveProgress::default()
        }
    }

    pub(crate) fn hold(&self) -> ScanHold<'_> {
        self.shared.is_held.store(true, Relaxed);
        ScanHold(&self.shared.is_held)
    }

    /// Copies these keys if they differ, and the functions if there are no keys.
    pub(crate) fn copy(&self, db: u64, pairs: &[&KeyPair], check: &dyn Fn() -> Result<()>) -> Result<()> {
        if pairs.is_empty() {
            return self.shared.copy_functions(check);
        }
        // The comparison names the keys that are skipped.
        let names: Vec<&[u8]> = pairs.iter().map(|pair| &pair.name[..]).collect();
        self.shared.copy(db, &names, &mut Skipped::default(), check)
    }

    /// Makes a pass. Returns the number of keys that changed while they were read, and so were not copied.
    ///
    /// # Errors
    /// Also if a key cannot be read or held, once all others are copied.
    pub(crate) fn pass(
        &self,
        progress: &dyn Fn(u64, u64) -> Result<()>,
        check: &dyn Fn() -> Result<()>,
    ) -> Result<u64> {
        let Skipped { torn, unreadable } = self.shared.pass(&mut None, progress, check)?;
        unreadable.map_or(Ok(torn), |key| Err(MigrateError::failed(key)))
    }

    /// Returns once no key is written in part, and none will be written any more.
    pub(crate) fn stop(&self) -> Result<()> {
        self.workers.stop.raise();
        self.shared.cluster.call(self.shared.copier.lock().writer.commit())
    }
}

impl Shared {
    fn follow(&self, interval: Option<Duration>, stop: &StopSignal) -> Result<()> {
        let mut due = Some(Instant::now());
        let check = || if self.is_held.load(Relaxed) { Err(MigrateError::Interrupted) } else { stop.check() };
        let mut retry = Retry::forever(RETRY_BACKOFF);
        let mut unfinished = None;
        loop {
            let copied = if due.is_some_and(|due| due <= Instant::now()) {
                let is_first = self.passed.lock().is_none();
                let progress = |done, total| {
                    if is_first {
                        self.read_keys.store(done, Relaxed);
                    }
                    self.source_keys.store(total, Relaxed);
                    self.copy_hinted(&check)
                };
                let passed = self.pass(&mut unfinished, &progress, &check);
                passed.map(|_| due = interval.map(|interval| Instant::now() + interval))
            } else {
                check().and_then(|()| self.copy_hinted(&check))
            };
            // A pass may take more commands than a quota has. After any other failure, the servers may have changed.
            if !copied.as_ref().is_err_and(|error| ErrorClass::is_exhausted_quota(&error.to_string())) {
                unfinished = None;
            }
            match copied {
                Ok(()) => self.problem.clear(),
                Err(MigrateError::Interrupted) => {}
                Err(error) if error.is_transient() => {
                    self.problem.set(&error);
                    stop.wait(&mut retry)?;
                }
                Err(error) => return Err(error),
            }
            stop.sleep(HINT_INTERVAL)?;
        }
    }

    /// Continues the pass in `unfinished`, or begins one there.
    fn pass(
        &self,
        unfinished: &mut Option<Pass>,
        progress: Progress<'_>,
        check: &dyn Fn() -> Result<()>,
    ) -> Result<Skipped> {
        check()?;
        let pass = match unfinished {
            Some(pass) => pass,
            None => {
                let begun = Instant::now();
                // The master may have changed since the last pass.
                let master = self.source.only_master()?;
                self.copier.lock().sides = Sides::open(&master, self.target.clone())?;
                unfinished.insert(Pass {
                    walk: KeyWalk::open(&master, self.target.clone())?,
                    begun,
                    done: 0,
                    skipped: Skipped::default(),
                })
            }
        };
        let total = pass.walk.total();
        pass.walk.run(|db, names| {
            self.copy(db, names, &mut pass.skipped, check)?;
            progress(pass.done + names.len() as u64, total)?;
            pass.done += names.len() as u64;
            self.problem.clear();
            Ok(())
        })?;
        self.copy_functions(check)?;
        *self.passed.lock() = Some(pass.begun);
        self.unreadable.lock().clone_from(&pass.skipped.unreadable);
        Ok(std::mem::take(&mut pass.skipped))
    }

    fn copy_hinted(&self, check: &dyn Fn() -> Result<()>) -> Result<()> {
        let mut hints = std::mem::take(&mut *self.hints.lock());
        self.resting.lock().retain(|(db, name), until| {
            if hints
                .get_mut(db)
                .is_some_and(|names| names.contains(name) && *until > Instant::now() && names.remove(name))
            {
                self.hints.lock().entry(*db).or_default().insert(name.clone());
            }
            *until > Instant::now()
        });
        // The next pass reports the keys that are skipped.
        each_page_of(&hints, |db, names| self.copy(db, names, &mut Skipped::default(), check))
    }

    fn copy(
        &self,
        db: u64,
        names: &[&[u8]],
        skipped: &mut Skipped,
        check: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let copier = &mut *self.copier.lock();
        let mut left = names.to_vec();
        loop {
            check()?;
            // After a failure, the buffer may hold keys, which must arrive before the database is read.
            self.commit(&mut copier.writer, check)?;
            let Some(pairs) = copier.sides.take(db, &mut left)? else { return Ok(()) };
            if pairs.iter().any(|pair| pair.source == Ok(None) && pair.target != Ok(None)) {
                copier.check_source()?;
            }
            for KeyPair { name, source, target } in pairs {
                let bytes = source.iter().flatten().map(|key| key.payload.len()).sum::<usize>();
                if bytes >= LARGE_BYTES {
                    let rest = Duration::from_secs((bytes / LARGE_BYTES) as u64);
                    self.resting.lock().insert((db, name.clone()), Instant::now() + rest);
                }
                // No time counts as soon, because a lease that is about to expire may be extended after the cutover.
                match (copier.sides.tolerance.difference(&source, &target, 0), source) {
                    (None, _) => {}
                    (_, Err(reason)) if reason == ValueReader::CHANGED => skipped.torn += 1,
                    (_, Err(reason)) => {
                        skipped.unreadable.get_or_insert_with(|| unreadable(db, &name, reason));
                    }
                    (_, Ok(None)) => {
                        copier.writer.push(&[b"SELECT", db.to_string().as_bytes()], 0)?;
                        copier.writer.push(&[b"UNLINK", &name], 0)?;
                    }
                    (_, Ok(Some(key))) => {
                        self.restore(&mut copier.writer, db, &restore_key(key)?, check)?;
                    }
                }
            }
        }
    }

    /// Buffers the items of one key, once the nodes have room for all of them.
    fn restore(
        &self,
        writer: &mut FollowWriter,
        db: u64,
        items: &[RdbItem],
        check: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let weight = items.iter().map(item_weight).sum();
        if !self.room.spend(weight) {
            self.commit(writer, check)?;
            self.room.renew(weight, &self.problem, &self.impatient(check))?;
        }
        writer.restore(&RdbItem::Database(db))?;
        for item in items {
            writer.restore(item)?;
        }
        Ok(())
    }

    fn copy_functions(&self, check: &dyn Fn() -> Result<()>) -> Result<()> {
        let Copier { sides, writer, .. } = &mut *self.copier.lock();
        check()?;
        let Some(libraries) = sides.differing_functions()? else { return Ok(()) };
        writer.push(&[b"FUNCTION", b"FLUSH"], 0)?;
        for code in libraries {
            writer.restore(&RdbItem::Library(code.into()))?;
        }
        self.commit(writer, check)
    }

    fn commit(&self, writer: &mut FollowWriter, check: &dyn Fn() -> Result<()>) -> Result<()> {
        self.cluster.commit(writer, &self.problem, &self.impatient(check))
    }

    /// Makes `check` fail after [`PATIENCE`] too, because the source may be frozen while the shards take no writes.
    fn impatient(&self, check: &dyn Fn() -> Result<()>) -> impl Fn() -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        move || {
            if Instant::now() < deadline {
                return check();
            }
            Err(MigrateError::server(
                "meridian",
                self.problem.get().as_deref().unwrap_or("it does not answer"),
            ))
        }
    }

    /// Collects the keys that one server's events name. Ends if the server refuses the subscription.
    fn collect_hints(&self, address: &ServerAddress, stop: &StopSignal) -> Result<()> {
        let mut retry = Retry::forever(RETRY_BACKOFF);
        loop {
            match self.listen(address, stop) {
                // The passes report a source that is unavailable.
                Err(error) if error.is_transient() => stop.wait(&mut retry)?,
                ended => return ended,
            }
        }
    }

    fn listen(&self, address: &ServerAddress, stop: &StopSignal) -> Result<()> {
        let mut node = self.source.node(address)?;
        // A server sends one kind or both, as its settings say.
        for pattern in ["__keyevent@*__:*", "__keyspace@*__:*"] {
            if node.try_call(&["PSUBSCRIBE", pattern])?.is_err() {
                return Ok(());
            }
        }
        let mut unread = BytesMut::new();
        loop {
            stop.check()?;
            let bytes = node.connection.read_raw(HINT_INTERVAL).map_err(|error| node.broken(&error))?;
            unread.extend_from_slice(&bytes.unwrap_or_default());
            let malformed = |_| MigrateError::server(address, "an event is malformed");
            while let Some(length) = reply_length(&unread).map_err(malformed)? {
                let message = decode(&unread.copy_to_bytes(length)).map_err(malformed)?;
                let Some([_, _, channel, text]) = message.as_ref().and_then(|(value, _)| value.as_array())
                else {
                    continue;
                };
                let mut hints = self.hints.lock();
                if let Some((db, key)) = bytes_of(channel).zip(bytes_of(text)).and_then(hinted_key)
                    && key_count(&hints) < HINTS_MAX
                    && !is_bookkeeping_key(key)
                {
                    hints.entry(db).or_default().insert(key.to_vec());
                }
            }
        }
    }
}

fn unreadable(db: u64, name: &[u8], reason: String) -> String {
    format!("the source's key {}", DifferingKey::new(db, name, &Difference::Unreadable(reason)))
}

/// The numbered database and the key of an event.
fn hinted_key<'e>((channel, text): (&'e [u8], &'e [u8])) -> Option<(u64, &'e [u8])> {
    let (kind, rest) = channel.split_at_checked("__keyspace@".len())?;
    let (digits, rest) = rest.split_at(rest.iter().position(|byte| !byte.is_ascii_digit())?);
    let db = std::str::from_utf8(digits).ok()?.parse().ok().filter(|db| *db < DB_INDEX_COUNT)?;
    Some((db, if kind == b"__keyspace@" { rest.strip_prefix(b"__:")? } else { text }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_events_name_their_key() {
        let key =
            |channel: &'static str, text: &'static str| hinted_key((channel.as_bytes(), text.as_bytes()));
        assert_eq!(key("__keyspace@3__:a__:b", "set"), Some((3, &b"a__:b"[..])));
        assert_eq!(key("__keyevent@12__:del", "a"), Some((12, &b"a"[..])));
        assert_eq!([key("__keyevent@16__:del", "a"), key("__keyspace@", "a")], [None; 2]);
    }
}
