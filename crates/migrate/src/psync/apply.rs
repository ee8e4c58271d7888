//! Applies one server's spool to the database.

use std::{
    io,
    sync::atomic::Ordering::{Relaxed, SeqCst},
    time::Duration,
};

use meridian_engine::{Plain, RdbError, RdbFile, RdbItem};
use meridian_resp::{Progress, RequestLimits, RequestParser};
use meridian_rt::{Backoff, Retry};
use meridian_transfer::{Crossings, FollowError, FollowWriter};

use super::{
    Stream,
    spool::{SpoolReader, Start},
};
use crate::{
    MigrateEvent, MigrateReporter, TargetCluster,
    compare::{DifferingKey, NAMED_MAX, key_count},
    error::{MigrateError, Result},
    room::item_weight,
    source::StreamPoint,
    spool::FrameReader,
    target::TargetKeys,
    way_back::is_bookkeeping_key,
    worker::StopSignal,
};

/// About the most bytes of the stream in one commit.
const BATCH_BYTES: usize = 1 << 20;
/// How long a read waits before the thread checks whether it should stop.
const READ_SLICE: Duration = Duration::from_millis(50);
const RETRY_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(250));
/// The streams whose groups are remembered for the cutover.
const CLAIMED_MAX: usize = 10_000;
/// Commands that a master sends by itself, for example when keys, fields and members expire. Redis 6.2 also sends the
/// scripts that the way back loads.
const OWN_COMMANDS: [&[u8]; 10] =
    [b"PING", b"REPLCONF", b"SELECT", b"MULTI", b"EXEC", b"DEL", b"UNLINK", b"HDEL", b"SREM", b"SCRIPT"];

pub(super) struct Applier<'a> {
    pub(super) stream: &'a Stream,
    pub(super) cluster: &'a TargetCluster,
    pub(super) reporter: &'a MigrateReporter,
    pub(super) stop: &'a StopSignal,
}

impl Applier<'_> {
    /// Applies the spool until it is stopped, the server's slots move, or a key or command cannot be applied.
    pub(super) fn run(&self, writer: FollowWriter) -> Result<()> {
        let spool = &self.stream.spool;
        let mut opened = Some(writer);
        let mut retry = Retry::forever(RETRY_BACKOFF);
        loop {
            let open =
                || self.cluster.call(FollowWriter::open(&self.cluster.router, self.stream.target.clone()));
            match opened.take().map_or_else(open, Ok).and_then(|writer| self.follow(writer)) {
                Ok(()) => {}
                Err(MigrateError::Follow(FollowError::NeedsCopy)) => {
                    spool.clear().map_err(self.on_disk())?;
                }
                Err(MigrateError::Follow(FollowError::ForeignKey(_))) => {
                    self.stream.is_displaced.store(true, Relaxed);
                    return Ok(());
                }
                Err(error) if error.is_transient() => {
                    self.stream.apply_problem.set(&error);
                    self.stop.wait(&mut retry)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns `Ok` once the spool was cleared.
    fn follow(&self, mut writer: FollowWriter) -> Result<()> {
        let (start, mut reader) = loop {
            self.stop.check()?;
            if let Some(started) =
                self.stream.spool.start(writer.position(), READ_SLICE).map_err(self.on_disk())?
            {
                break started;
            }
        };
        if let Start::Copy(point, file) = start {
            self.load(&mut writer, &point, file, &reader)?;
        }
        let Some(position) = writer.position().cloned() else { return Ok(()) };
        let limits =
            RequestLimits { bulk: u32::MAX as usize, args: i32::MAX as usize, ..RequestLimits::default() };
        // `offset` is that of the byte before the buffer.
        let mut parser = RequestParser::new();
        let mut buffer = Vec::new();
        let mut scale = Scale::default();
        let mut offset = position.offset;
        let mut replication_id = position.replication_id;
        let mut db = u64::from(position.db_index);
        let mut crossings = Crossings::of(&writer, self.stream.spool.effects().map_err(self.on_disk())?);
        loop {
            self.publish(&writer, &reader)?;
            self.stop.check()?;
            let Some(current) = reader.read(&mut buffer, READ_SLICE).map_err(self.on_disk())? else {
                return Ok(());
            };
            if current != replication_id {
                writer.continue_as(&current)?;
                replication_id = current;
            }
            let malformed =
                |error| MigrateError::failed(format!("the source's stream is malformed: {error}"));
            let mut pushed = Ok(());
            let mut writes = 0;
            while pushed.is_ok() && parser.parse(&buffer, &limits).map_err(malformed)? == Progress::Command {
                let words: Vec<&[u8]> = parser.args(&buffer).collect();
                // A cutover stores digests at the source while it is still followed.
                let is_digest = matches!(&words[..], [name, key, ..] if name.eq_ignore_ascii_case(b"HSET") && is_bookkeeping_key(key));
                let applied: &[&[u8]] = if is_digest { &[b"PING"] } else { &words };
                let weight = scale.weigh(applied);
                if !self.stream.room.spend(weight) {
                    self.commit_queued(&mut writer, crossings.as_mut(), &reader, Ok(()))?;
                    self.publish(&writer, &reader)?;
                    self.await_room(weight)?;
                }
                let end = offset + parser.span().end as u64;
                match &mut crossings {
                    Some(crossings) => crossings.add(applied, end),
                    None => pushed = writer.push(applied, end),
                }
                writes += u64::from(self.observe(&words, &mut db));
            }
            self.stream.writes.fetch_add(writes, Relaxed);
            self.commit_queued(&mut writer, crossings.as_mut(), &reader, pushed)?;
            let consumed = parser.take_consumed();
            buffer.drain(..consumed);
            buffer.shrink_to(2 * BATCH_BYTES.max(buffer.len()));
            offset += consumed as u64;
        }
    }

    /// Commits the commands that were read so far, up to an unfinished transaction.
    fn commit_queued(
        &self,
        writer: &mut FollowWriter,
        crossings: Option<&mut Crossings>,
        reader: &SpoolReader<'_>,
        pushed: std::result::Result<(), FollowError>,
    ) -> Result<()> {
        match crossings {
            Some(crossings) => self.commit_batches(writer, crossings, reader),
            None => self.commit_pushed(writer, pushed),
        }
    }

    /// Commits the queued commands of a database with several shards, up to an unfinished transaction.
    fn commit_batches(
        &self,
        writer: &mut FollowWriter,
        crossings: &mut Crossings,
        reader: &SpoolReader<'_>,
    ) -> Result<()> {
        let mut keys = TargetKeys::followed(self.cluster, &self.stream.target);
        loop {
            let pushed = crossings.push_batch(writer, &mut keys);
            if let Some(log) = crossings.new_log() {
                self.stream.spool.store_effects(log).map_err(self.on_disk())?;
            }
            let has_pushed = pushed == Ok(true);
            // Even without a command, the replication id may be new.
            self.commit_pushed(writer, pushed.map(drop))?;
            if !has_pushed {
                return Ok(());
            }
            self.publish(writer, reader)?;
            self.stop.check()?;
        }
    }

    /// The commands before one that is refused are applied, so that the error comes again at once after a restart.
    fn commit_pushed(
        &self,
        writer: &mut FollowWriter,
        pushed: std::result::Result<(), FollowError>,
    ) -> Result<()> {
        if matches!(pushed, Ok(()) | Err(FollowError::Unsupported(_))) {
            self.commit(writer)?;
        }
        Ok(pushed?)
    }

    /// Tracks the selected database, the written keys and the streams that groups read. Returns whether a client has
    /// sent the command.
    fn observe(&self, words: &[&[u8]], db: &mut u64) -> bool {
        let is = |name: &[u8]| words[0].eq_ignore_ascii_case(name);
        match words {
            [_, number] if is(b"SELECT") => *db = String::from_utf8_lossy(number).parse().unwrap_or(*db),
            [_, key, ..] if is(b"XCLAIM") => {
                let mut claimed = self.stream.claimed.lock();
                if claimed.get(db).is_none_or(|keys| !keys.contains(*key))
                    && key_count(&claimed) < CLAIMED_MAX
                {
                    claimed.entry(*db).or_default().insert(key.to_vec());
                }
            }
            _ => {}
        }
        self.stream.written.add(*db, words);
        !OWN_COMMANDS.into_iter().any(is) && !words.get(1).is_some_and(|key| is_bookkeeping_key(key))
    }

    /// Replaces the server's keys by those of its snapshot. Stops early if the spool is cleared.
    fn load(
        &self,
        writer: &mut FollowWriter,
        point: &StreamPoint,
        file: Box<FrameReader>,
        reader: &SpoolReader<'_>,
    ) -> Result<()> {
        let damaged = |error: RdbError| {
            // The next start asks for another snapshot, in case the damage is in this copy of it.
            let cleared = self.stream.spool.clear().map_err(self.on_disk());
            cleared.err().unwrap_or_else(|| MigrateError::failed(format!("the source's snapshot: {error}")))
        };
        // A cutover raises the signal and then reads the count, so it knows of every copy that may remove keys.
        self.stream.copies.fetch_add(1, SeqCst);
        self.stop.check()?;
        self.stream.copied_keys.store(0, Relaxed);
        writer.begin_copy(&point.replication_id, point.offset)?;
        let mut snapshot = RdbFile::open(io::BufReader::new(file)).map_err(damaged)?.in_pieces(true);
        let mut keys = 0;
        let mut db = 0;
        let mut left_out = 0;
        while let Some(item) = snapshot.next_item().map_err(damaged)? {
            if matches!(&item, RdbItem::Key { key, .. } | RdbItem::Piece { key, .. } if is_bookkeeping_key(key))
            {
                continue;
            }
            match &item {
                RdbItem::Database(number) => db = *number,
                // Every comparison names the key, so no cutover passes it until it is deleted at the source.
                RdbItem::Key { key, payload, .. } if let Err(reason) = Plain::decode(payload) => {
                    left_out += 1;
                    if left_out <= NAMED_MAX {
                        let key = DifferingKey::new(db, key, &reason.to_string());
                        (self.reporter)(MigrateEvent::Note(format!("left out: {key}")));
                    }
                    continue;
                }
                _ => {}
            }
            let weight = item_weight(&item);
            if !self.stream.room.spend(weight) {
                self.commit_copy(writer)?;
                self.stream.copied_keys.store(keys, Relaxed);
                self.await_room(weight)?;
            }
            writer.restore(&item)?;
            keys += u64::from(matches!(item, RdbItem::Key { .. } | RdbItem::Piece { is_last: true, .. }));
            if writer.is_full() {
                self.commit_copy(writer)?;
                self.stream.copied_keys.store(keys, Relaxed);
                if !reader.is_current() {
                    return Ok(());
                }
            }
        }
        if left_out > 0 {
            let line = format!(
                "{left_out} keys were left out, and the cutover is refused while the source has them"
            );
            (self.reporter)(MigrateEvent::Note(line));
        }
        writer.end_copy(snapshot.stream_db().unwrap_or(0))?;
        self.commit_copy(writer)?;
        self.stream.copied_keys.store(keys, Relaxed);
        Ok(())
    }

    /// As [`Applier::commit`]. A snapshot with a key that is rejected is of no use even after the operator has deleted the key.
    fn commit_copy(&self, writer: &mut FollowWriter) -> Result<()> {
        let committed = self.commit(writer);
        if matches!(committed, Err(MigrateError::Follow(FollowError::Rejected(_)))) {
            self.stream.spool.clear().map_err(self.on_disk())?;
        }
        committed.and_then(|()| self.stop.check())
    }

    fn commit(&self, writer: &mut FollowWriter) -> Result<()> {
        self.cluster.commit(writer, &self.stream.apply_problem, &|| self.stop.check())
    }

    fn await_room(&self, weight: u64) -> Result<()> {
        self.stream.room.renew(weight, &self.stream.apply_problem, &|| self.stop.check())
    }

    /// Announces the committed position, and frees the spool up to it.
    fn publish(&self, writer: &FollowWriter, reader: &SpoolReader<'_>) -> Result<()> {
        let Some(position) = writer.position() else { return Ok(()) };
        let point = StreamPoint { replication_id: position.replication_id.clone(), offset: position.offset };
        *self.stream.applied.lock() = Some((reader.generation, point));
        reader.trim(position.offset).map_err(self.on_disk())
    }

    fn on_disk(&self) -> impl Fn(io::Error) -> MigrateError {
        MigrateError::file(self.stream.spool.folder())
    }
}
/// Weighs the commands of a stream. A transaction is written at its end, so its EXEC has the weight of all its commands.
#[derive(Default)]
struct Scale {
    /// The weight of the open transaction so far.
    transaction: Option<u64>,
}

impl Scale {
    fn weigh(&mut self, words: &[&[u8]]) -> u64 {
        let is = |name: &[u8]| words[0].eq_ignore_ascii_case(name);
        if is(b"MULTI") {
            self.transaction = Some(0);
        } else if is(b"EXEC") {
            return self.transaction.take().unwrap_or(0);
        }
        // A master's own commands store nothing, and must pass on a full node too.
        if OWN_COMMANDS.into_iter().any(is) {
            return 0;
        }
        let weight = words.iter().map(|word| word.len() as u64).sum();
        match &mut self.transaction {
            Some(sum) => {
                *sum += weight;
                0
            }
            None => weight,
        }
    }
}
