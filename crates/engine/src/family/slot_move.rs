//! Handlers of the internal commands that move slots between shards: MOVE-SLOTS, WHERE-SLOTS, HOLD-SLOTS.
//! [`crate::slot_move`] describes how the steps fit together.

use meridian_command::{Args, ReplyError, ReplyWriter, wire::HELD_WHILE_CLOSED};
use meridian_topology::{Feature, Format, SlotOwner, SlotRange, all_slots, are_valid_ranges};

use super::Outcome;
use crate::{
    CorruptSnapshot,
    keyspace::{Reader, Writer},
    slot_move::{
        ChangeLog, HostingState, ImportPosition, ImportProgress, Importing, Ownership, SlotHold,
        SlotMoveOrder, SlotMoveTail, items,
    },
    snapshot::Input,
    transaction::DatabaseLocks,
};

/// The cutover of a logged move waits until at most this many bytes of changes are left, because no shard serves the slots
/// while the target imports them.
const CLOSE_BYTES: usize = 1 << 20;

/// The longest time for which a broadcast command can block slot moves without renewing its hold, in milliseconds.
const HELD_MS_MAX: u64 = 3_600_000;

const NO_SUCH_SLOT_MOVE: ReplyError = ReplyError::new("ERR the shard knows of no such move, or it is over");
const RUNS: ReplyError = ReplyError::new("ERR these are no runs of slots that can move");
const SERVED: ReplyError = ReplyError::new("ERR the shard has keys of these slots and serves them");
const INCOMPLETE: ReplyError = ReplyError::new("ERR the slots have not arrived yet");
const NOT_NEXT: ReplyError = ReplyError::new("ERR the chunk does not follow the last imported one");
const BUSY: ReplyError = ReplyError::new("ERR the shard is still busy with the slots of another move");
const HELD: ReplyError = ReplyError::new("ERR a command for all shards of the database is under way");
const CHANGED: ReplyError = ReplyError::new("ERR the slots of the database have changed meanwhile");

/// `MOVE-SLOTS order`: applies one step of a move, encoded as a [`SlotMoveOrder`].
pub(crate) fn order(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    match SlotMoveOrder::decode(&args[0]).map_err(malformed)? {
        SlotMoveOrder::Expect { version, from, runs, joins } => {
            check_runs(&runs)?;
            let progress = ImportProgress::Logged(ImportPosition::beginning());
            let importing = Importing { version, from, runs, joins, progress };
            if joins { expect_more(writer, importing) } else { expect(writer, importing) }?;
        }
        SlotMoveOrder::Import { version, chunk } => import(writer, version, chunk)?,
        SlotMoveOrder::Take { version, chunk } => take(writer, version, chunk)?,
        SlotMoveOrder::Open { version, rest } => open(writer, version, rest)?,
        SlotMoveOrder::Refuse { version, from, runs, joins } => {
            let from = SlotOwner { shard: from, version };
            if joins { refuse_more(writer, from, &runs) } else { refuse(writer, from, &runs) }?;
        }
        SlotMoveOrder::TrackChanges { version, to, runs, have } => {
            check_runs(&runs)?;
            lend(writer.format(), writer.ownership(), SlotOwner { shard: to, version }, runs, have)?;
        }
        SlotMoveOrder::Close { version, have } => return close(writer, version, have, reply),
        SlotMoveOrder::Reopen { version } => reopen(writer, version)?,
        SlotMoveOrder::Drop { version, keeps } => drop_slots(writer, version, keeps)?,
        SlotMoveOrder::Sweep { runs } if !runs.is_empty() && runs == writer.ownership().settled_away() => {
            writer.ownership().standing = HostingState::Freeing(runs);
        }
        SlotMoveOrder::Sweep { .. } => return Err(CHANGED),
        SlotMoveOrder::Assign(assigned) => {
            let has_keys = writer.has_keys(&[all_slots()]);
            if writer.ownership().is_behind(&assigned, has_keys) {
                // Such keys are older than any move that has brought their slots back.
                writer.free_hidden(usize::MAX);
                *writer.ownership() = Ownership::assigned(&assigned);
                writer.end_waits_on_absent_slots();
            }
        }
        SlotMoveOrder::Suspend { version, to, runs } => {
            check_runs(&runs)?;
            writer.free_hidden(usize::MAX);
            lend(writer.format(), writer.ownership(), SlotOwner { shard: to, version }, runs, 0)?;
            close_slots(writer);
            writer.end_waits_on_absent_slots();
        }
        SlotMoveOrder::Free => {
            let count = SlotMoveOrder::KEYS_FREED;
            let left = writer.free_hidden(count) + writer.free_imported(count);
            if left > 0 {
                reply.integer(left as i64);
                return Ok(());
            }
        }
    }
    reply.ok();
    Ok(())
}

/// WHERE-SLOTS: replies with the version in which this shard's slots last changed, then four integers for each range
/// that it does not serve: the first slot, the last slot, the owning shard, and the version since which that shard
/// owns it.
pub(crate) fn where_slots(reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let absent = reader.ownership().map(Ownership::absent).unwrap_or_default();
    reply.array(1 + 4 * absent.iter().len());
    reply.integer(reader.ownership().map_or(0, |ownership| ownership.changed).cast_signed());
    for (run, to) in absent.iter() {
        reply.integer(run.first.number().into());
        reply.integer(run.last.number().into());
        reply.integer(to.shard.0.into());
        reply.integer(to.version.cast_signed());
    }
    Ok(())
}

/// `HOLD-SLOTS version token milliseconds`: blocks the cutover of a move while a broadcast command is in flight.
/// Each argument is a little-endian u64. Fails if the shard's slots have changed since `version`. A duration of 0
/// releases the hold. The reply tells whether the database is closed to clients.
pub(crate) fn hold(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let number = |at: usize| <[u8; 8]>::try_from(&args[at]).map(u64::from_le_bytes);
    let (Ok(version), Ok(token), Ok(for_ms)) = (number(0), number(1), number(2)) else {
        return Err(ReplyError::INTERNAL_MALFORMED);
    };
    let now_ms = writer.time_ms();
    let ownership = writer.ownership();
    if for_ms == 0 {
        ownership.held.remove(&token);
    } else if !ownership.is_served() || version < ownership.changed {
        return Err(CHANGED);
    } else {
        let until_ms = now_ms + for_ms.min(HELD_MS_MAX);
        ownership.held.insert(token, SlotHold { until_ms, is_last: false });
    }
    if writer.fence().is_closed() {
        reply.raw(HELD_WHILE_CLOSED)
    } else {
        reply.ok()
    }
    Ok(())
}

fn malformed(_: CorruptSnapshot) -> ReplyError {
    ReplyError::INTERNAL_MALFORMED
}

fn check_runs(runs: &[SlotRange]) -> Outcome {
    if are_valid_ranges(runs) { Ok(()) } else { Err(RUNS) }
}

/// Starts an import into a shard that has no slots of the database yet.
fn expect(writer: &mut Writer<'_>, importing: Importing) -> Outcome {
    let ownership = writer.ownership();
    if ownership.knows(importing.version) {
        return Ok(());
    }
    if ownership.is_served() && writer.has_keys(&[all_slots()]) {
        return Err(SERVED);
    }
    writer.forget_database();
    writer.ownership().standing = HostingState::Importing(Box::new(importing));
    Ok(())
}

/// Starts an import into a shard that already has other slots of the database, and keeps serving them.
fn expect_more(writer: &mut Writer<'_>, importing: Importing) -> Outcome {
    let ownership = writer.ownership();
    if ownership.knows(importing.version) {
        return Ok(());
    }
    if !matches!(ownership.standing, HostingState::Here | HostingState::Moving(_)) {
        return Err(BUSY);
    }
    if writer.has_keys(&importing.runs) {
        return Err(SERVED);
    }
    writer.ownership().standing = HostingState::Importing(Box::new(importing));
    Ok(())
}

/// Returns the state of the import with this version, or `None` if that move has already ended. Fails for an
/// unknown move.
fn comes(ownership: &Ownership, version: u64) -> Result<Option<&Importing>, ReplyError> {
    match &ownership.standing {
        HostingState::Importing(importing) if importing.version == version => Ok(Some(importing)),
        _ if version <= ownership.last => Ok(None),
        _ => Err(NO_SUCH_SLOT_MOVE),
    }
}

fn import(writer: &mut Writer<'_>, version: u64, chunk: &[u8]) -> Outcome {
    let position = comes(writer.ownership(), version)?.ok_or(NO_SUCH_SLOT_MOVE)?.copy_position();
    let mut input = Input::new(chunk);
    if input.varint().map_err(malformed)? != position.sequence {
        return Err(NOT_NEXT);
    }
    let sequence = input.varint().map_err(malformed)?;
    writer.import(position, sequence, items(&mut input).map_err(malformed)?)
}

fn take(writer: &mut Writer<'_>, version: u64, chunk: &[u8]) -> Outcome {
    let Some(importing) = comes(writer.ownership(), version)? else { return Ok(()) };
    let mut input = Input::new(chunk);
    let ImportProgress::Logged(position) = &importing.progress else { return Err(NOT_NEXT) };
    if input.bytes().map_err(malformed)? != position.encode() {
        // The chunk does not start at the current position: another leader has already imported it or a substitute, or
        // it must be fetched again.
        return Ok(());
    }
    let next = ImportPosition::decode(input.bytes().map_err(malformed)?).map_err(malformed)?;
    let items = items(&mut Input::new(input.bytes().map_err(malformed)?)).map_err(malformed)?;
    // The first chunk brings the catalog, if there is one, so that keys are indexed as they arrive.
    if !importing.joins && !input.is_empty() {
        writer.take_catalog(input.bytes().map_err(malformed)?).map_err(malformed)?;
    }
    writer.take_over(items, 0)?;
    if let HostingState::Importing(importing) = &mut writer.ownership().standing {
        importing.progress = ImportProgress::Logged(next);
    }
    Ok(())
}

fn open(writer: &mut Writer<'_>, version: u64, rest: &[u8]) -> Outcome {
    let Some(importing) = comes(writer.ownership(), version)? else { return Ok(()) };
    if !importing.is_complete() {
        return Err(INCOMPLETE);
    }
    let runs = importing.runs.clone();
    let joins = importing.joins;
    check_not_locked_whole(writer)?;
    let rest = SlotMoveTail::read(rest).map_err(malformed)?;
    let items = items(&mut Input::new(rest.items)).map_err(malformed)?;
    writer.take_rest(&rest, items, joins).map_err(malformed)?;
    let ownership = writer.ownership();
    if joins {
        ownership.away.clear(&runs);
        (ownership.changed, ownership.last, ownership.standing) = (version, version, HostingState::Here);
    } else {
        *ownership = Ownership::arrived(version, &runs);
    }
    writer.record_opened(version, &runs);
    Ok(())
}

/// Fails while a transaction has locked the whole database. Its flush would otherwise reach slots that another shard has
/// flushed before, and delete their newer writes.
fn check_not_locked_whole(writer: &Writer<'_>) -> Outcome {
    if writer.locks().is_some_and(DatabaseLocks::is_locked_whole) { Err(ReplyError::LOCKED) } else { Ok(()) }
}

fn refuse(writer: &mut Writer<'_>, from: SlotOwner, runs: &[SlotRange]) -> Outcome {
    let ownership = writer.ownership();
    if from.version <= ownership.last {
        return Ok(());
    }
    if ownership.is_served() && writer.has_keys(&[all_slots()]) {
        return Err(SERVED);
    }
    writer.forget_database();
    writer.ownership().go(from, runs);
    Ok(())
}

/// Aborts an import into a shard that has other slots. The imported keys are freed, and the other slots are still
/// served.
fn refuse_more(writer: &mut Writer<'_>, from: SlotOwner, runs: &[SlotRange]) -> Outcome {
    let always_redirects = writer.format().has(Feature::StaleSurvivors);
    let ownership = writer.ownership();
    if from.version <= ownership.last {
        return Ok(());
    }
    ownership.last = from.version;
    if let HostingState::Importing(importing) = &ownership.standing {
        let runs = importing.runs.clone();
        ownership.away.set(&runs, &from);
        ownership.standing = HostingState::Freeing(runs);
    } else if always_redirects && are_valid_ranges(runs) {
        // After a recovery, the source may redirect commands here although this log has never expected the slots.
        ownership.away.set(runs, &from);
    }
    Ok(())
}

fn lend(
    format: Format,
    ownership: &mut Ownership,
    to: SlotOwner,
    runs: Vec<SlotRange>,
    have: u64,
) -> Outcome {
    match &mut ownership.standing {
        HostingState::Moving(change_log) | HostingState::Closed(change_log) if change_log.to == to => {
            change_log.forget_before(have)
        }
        HostingState::Here | HostingState::Moving(_) if to.version > ownership.last => {
            ownership.standing = HostingState::Moving(Box::new(ChangeLog::in_format(format, to, runs)));
        }
        HostingState::Freeing(_) => return Err(BUSY),
        _ => return Err(NO_SUCH_SLOT_MOVE),
    }
    Ok(())
}

fn close(writer: &mut Writer<'_>, version: u64, have: u64, reply: &mut ReplyWriter<'_>) -> Outcome {
    let left = writer.bytes_left(have, CLOSE_BYTES);
    let now_ms = writer.time_ms();
    let ownership = writer.ownership();
    let is_source =
        matches!(&ownership.standing, HostingState::Moving(change_log) if change_log.to.version == version);
    if is_source && ownership.is_held(now_ms) {
        return Err(HELD);
    }
    if is_source && left <= CLOSE_BYTES && !writer.drains_transactions() {
        return Err(ReplyError::LOCKED);
    }
    if is_source && left <= CLOSE_BYTES {
        close_slots(writer);
    }
    match &writer.ownership().standing {
        HostingState::Closed(change_log) if change_log.to.version == version => {
            reply.bulk(&writer.rest(have))
        }
        HostingState::Moving(change_log) if change_log.to.version == version => {
            reply.integer(i64::try_from(left).unwrap_or(i64::MAX));
        }
        _ => return Err(NO_SUCH_SLOT_MOVE),
    }
    Ok(())
}

/// Stops serving the slots that are moving away, if there are any.
fn close_slots(writer: &mut Writer<'_>) {
    let ownership = writer.ownership();
    let mut closed = None;
    ownership.standing = match std::mem::take(&mut ownership.standing) {
        HostingState::Moving(change_log) => {
            let version = change_log.to.version;
            if !change_log.is_all() {
                // Reject all commands planned before this version, even for the remaining slots: an earlier command of
                // the same client may be redirected from now on, and must not be overtaken.
                (ownership.since, ownership.changed) = (version, version);
            }
            closed = Some((version, change_log.runs.clone()));
            HostingState::Closed(change_log)
        }
        other => other,
    };
    if let Some((version, runs)) = closed {
        writer.record_closed(version, &runs);
    }
}

fn reopen(writer: &mut Writer<'_>, version: u64) -> Outcome {
    check_not_locked_whole(writer)?;
    let now_ms = writer.time_ms();
    let ownership = writer.ownership();
    if ownership.is_held(now_ms) {
        // Reopening changes the slots' version, so a broadcast command in flight would be rejected here and then
        // executed a second time on all other shards.
        return Err(HELD);
    }
    let mut reopened = None;
    match &ownership.standing {
        HostingState::Closed(change_log) if change_log.to.version == version => {
            reopened = Some(change_log.runs.clone());
            ownership.since = version;
            ownership.standing = HostingState::Here;
        }
        HostingState::Moving(change_log) if change_log.to.version == version => {
            ownership.standing = HostingState::Here
        }
        _ if ownership.is_served() => {}
        _ if version <= ownership.last => return Ok(()),
        _ => return Err(NO_SUCH_SLOT_MOVE),
    }
    // Mark the move as ended, so that any of its steps still in flight are ignored.
    ownership.last = ownership.last.max(version);
    ownership.changed = ownership.changed.max(version);
    if let Some(runs) = reopened {
        writer.record_opened(version, &runs);
    }
    Ok(())
}

fn drop_slots(writer: &mut Writer<'_>, version: u64, keeps: bool) -> Outcome {
    // Stray keys stay until the leader has saved them.
    let foreign = writer.ownership().foreign();
    let keeps = keeps || writer.format().has(Feature::StaleSurvivors) && writer.has_keys(&foreign);
    let ownership = writer.ownership();
    let (to, runs) = match &ownership.standing {
        HostingState::Closed(change_log) if change_log.to.version == version => {
            (change_log.to, change_log.runs.clone())
        }
        HostingState::Gone(_) => return Ok(()),
        _ if version <= ownership.last => return Ok(()),
        _ => return Err(NO_SUCH_SLOT_MOVE),
    };
    if keeps {
        ownership.away.set(&runs, &to);
        ownership.last = version;
        ownership.standing = HostingState::Freeing(runs);
        return Ok(());
    }
    writer.forget_database();
    writer.ownership().go(to, &runs);
    Ok(())
}
