//! Applies the replication stream of a live migration's source, exactly once.
//!
//! For each server of the source, the database has a [`FollowState`] while its mode is `following`. The groups of a
//! session are numbered. FOLLOW skips those that are applied, and applies nothing after a gap, so the sender may repeat
//! any command and may send the next before it has a reply.

use crate::budget::CommandLimits;
use meridian_command::{
    Args, EngineCommand, Flags, ReplyError, ReplyWriter, Route,
    wire::{self, FollowGroup, FollowHead, FollowState, Record, Records},
};
use meridian_topology::{DatabaseMode, Feature, LiveMigration, Slot, SlotRange, are_all_slots, slot_of};

use crate::{
    budget::Spent,
    engine::call::{exceeds_quota, nested},
    family::Outcome,
    keyspace::{DB_COUNT, Reader, Writer},
};

/// `FOLLOW-BEGIN head`.
pub(crate) fn begin(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let head = head(writer, &args[0])?;
    let state = writer.sources().entry(head.source).or_default();
    if state.session != head.session {
        (state.session, state.groups) = (head.session, 0);
    }
    reply.bulk(&state.encode());
    Ok(())
}

/// `FOLLOW-STATE source`.
pub(crate) fn state(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let source = args[0].try_into().map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
    reply.bulk(&reader.source(u16::from_le_bytes(source)).cloned().unwrap_or_default().encode());
    Ok(())
}

/// `FOLLOW head groups records`, or `FOLLOW "" "" record` for a [read].
pub(crate) fn follow(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if args[0].is_empty() && writer.format().has(Feature::FollowReads) {
        return read(writer, &args[2], reply);
    }
    let head = head(writer, &args[0])?;
    let (groups, []) = args[1].as_chunks() else { return Err(ReplyError::INTERNAL_MALFORMED) };
    let groups = groups.iter().map(FollowGroup::decode);
    if groups.clone().map(|group| u64::from(group.bytes)).sum::<u64>() != args[2].len() as u64 {
        return Err(ReplyError::INTERNAL_MALFORMED);
    }
    let known = writer.sources().get(&head.source).filter(|state| state.session == head.session);
    let mut state = known.cloned().ok_or(ReplyError::FENCED)?;
    let mut outcome = Ok(());
    if let Some(done) = state.groups.checked_sub(head.from) {
        let before = state.groups;
        let mut run = FollowRun { state: &mut state, spent: writer.meter().take(), reply: Vec::new() };
        // The source has executed these commands, so none can be refused for the values that it opens.
        let limits = writer.meter().limits();
        writer.meter().set_limits(CommandLimits { opened: usize::MAX, ..limits });
        outcome = writer.following(|writer| run.groups(writer, groups, &args[2], done));
        writer.meter().set_limits(limits);
        writer.meter().resume(run.spent);
        if state.groups > before {
            head.replication_id.clone_into(&mut state.position.replication_id);
        }
    }
    reply.integer(state.groups.cast_signed());
    writer.sources().insert(head.source, state);
    outcome
}

/// Answers a reading command as the source's next command would see the data. Other reads hide the keys and fields whose
/// time is over, which the source still had at this point of its stream.
fn read(writer: &mut Writer<'_>, record: &[u8], reply: &mut ReplyWriter<'_>) -> Outcome {
    if writer.fence().mode != DatabaseMode::Following {
        return Err(ReplyError::FENCED);
    }
    let call = Records::new(record).next().and_then(Result::ok).filter(|call| {
        let spec = call.head.command.spec();
        !spec.is_write() && !spec.is_internal() && spec.route != Route::Script
    });
    let call = call.ok_or(ReplyError::INTERNAL_MALFORMED)?;
    let mut answer = Vec::new();
    writer.following(|writer| nested(writer, &call, &mut answer));
    reply.raw(&answer);
    Ok(())
}

fn head<'a>(writer: &Writer<'_>, bytes: &'a [u8]) -> Result<FollowHead<'a>, ReplyError> {
    if writer.fence().mode != DatabaseMode::Following {
        return Err(ReplyError::FENCED);
    }
    let head = FollowHead::decode(bytes).filter(|head| usize::from(head.source) < LiveMigration::STREAMS_MAX);
    head.ok_or(ReplyError::INTERNAL_MALFORMED)
}

/// The state of one FOLLOW while it is executed.
struct FollowRun<'a> {
    state: &'a mut FollowState,
    /// The sum over the commands. Each has a budget of its own, as a rejection would cut its transaction.
    spent: Spent,
    /// A buffer for the replies, of which only errors matter.
    reply: Vec<u8>,
}

impl FollowRun<'_> {
    /// Applies the groups after the first `done`, until the database has had its share of the entry.
    fn groups(
        &mut self,
        writer: &mut Writer<'_>,
        groups: impl Iterator<Item = FollowGroup>,
        mut rest: &[u8],
        done: u64,
    ) -> Outcome {
        if let Some((db_index, _)) = wire::first_keys(rest).next() {
            writer.select(db_index);
            writer.reader().prefetch_keys(wire::first_keys(rest).map(|(_, key)| key));
        }
        for (number, group) in (0..).zip(groups) {
            let records;
            (records, rest) = rest.split_at(group.bytes as usize);
            if number < done {
                continue;
            }
            // Only readers lock a database that follows, and briefly. The sender repeats the call.
            if writer.locks().is_some_and(|locks| locks.prepared().len() > 0) {
                break;
            }
            if self.state.is_damaged && !group.restarts {
                return Err(ReplyError::FOLLOW_DAMAGED);
            }
            check(writer, records)?;
            self.execute(writer, records)?;
            let state = &mut *self.state;
            (state.groups, state.is_complete, state.is_damaged) =
                (state.groups + 1, !group.is_copying, false);
            (state.position.offset, state.position.db_index) = (group.offset, group.db_index);
            let limits = writer.meter().limits();
            if self.spent.overruns(&limits) || self.spent.opened >= limits.batch_opened {
                break;
            }
        }
        Ok(())
    }

    /// Executes the records of one group, up to the first that fails.
    fn execute(&mut self, writer: &mut Writer<'_>, records: &[u8]) -> Outcome {
        for (at, call) in Records::new(records).flatten().enumerate() {
            self.reply.clear();
            nested(writer, &call, &mut self.reply);
            self.spent.add(Spent { replied: 0, ..writer.meter().take() });
            // Every master of a Redis Cluster deletes the same library.
            if let Some(error) = self.reply.strip_prefix(b"-")
                && call.head.command != EngineCommand::FunctionDelete
            {
                // A command that fails has changed nothing, unless it is a script.
                self.state.is_damaged |= at > 0 || call.head.command.spec().route == Route::Script;
                return Err(failure(&call, error.trim_ascii_end(), self.state.is_damaged));
            }
        }
        writer.end_group();
        Ok(())
    }
}

/// Checks a group before its first command runs.
fn check(writer: &mut Writer<'_>, records: &[u8]) -> Outcome {
    let has_lineage = writer.format().has(Feature::Lineage);
    for call in Records::new(records) {
        let call = call.map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
        let command = call.head.command;
        let spec = call.head.command.spec();
        if spec.is_internal()
            && !matches!(
                command,
                EngineCommand::RestorePiece | EngineCommand::FlushSlots | EngineCommand::RestoreCatalog
            )
        {
            return Err(ReplyError::INTERNAL_MALFORMED);
        }
        let may_grow = spec.flags.contains(Flags::DENYOOM) || spec.route == Route::Script;
        if writer.is_full() && may_grow || exceeds_quota(writer, command, call.args().as_slice()) {
            return Err(writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY));
        }
        let ownership = writer.ownership();
        // A flush or a swap would also hit the keys of slots that are arriving, and its record would not name those.
        let hits_arrivals = has_lineage
            && !ownership.hidden().is_empty()
            && matches!(
                command,
                EngineCommand::Flushall
                    | EngineCommand::Flushdb
                    | EngineCommand::Swapdb
                    | EngineCommand::FlushSlots
            );
        if hits_arrivals
            || ownership.lacks_some()
                && call.find_map_key(|key| ownership.lacks(slot_of(key)).then_some(())).is_some()
        {
            return Err(failure(&call, b"the shard does not serve its slot", false));
        }
    }
    Ok(())
}

fn failure(call: &Record<'_>, reason: &[u8], is_damaged: bool) -> ReplyError {
    ReplyError::follow_failed(call.head.command.spec().name, call.find_map_key(Some), reason, is_damaged)
}

/// `FLUSH-SLOTS ALL|SELECTED ranges`.
pub(crate) fn flush_slots(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let slot = |bytes: [u8; 2]| Slot::new(u16::from_le_bytes(bytes));
    let range = |[a, b, c, d]: &[u8; 4]| Some(SlotRange { first: slot([*a, *b])?, last: slot([*c, *d])? });
    let (ranges, rest) = args[1].as_chunks();
    let slots = ranges.iter().map(range).collect::<Option<Vec<_>>>();
    let slots = if rest.is_empty() && writer.is_following() { slots } else { None };
    let slots = slots.ok_or(ReplyError::INTERNAL_MALFORMED)?;
    match (&args[0] == b"ALL", are_all_slots(&slots)) {
        (true, true) => writer.flush_all(),
        (false, true) => writer.flush(),
        (false, false) => writer.flush_slots(&slots),
        (true, false) => (0..DB_COUNT).for_each(|db_index| {
            writer.select(db_index);
            writer.flush_slots(&slots);
        }),
    }
    reply.ok();
    Ok(())
}
