//! Checks in advance that a command can afford to deliver or claim stream entries.
//!
//! A delivery changes the group while the reply is written, so it cannot be aborted halfway. The plan walks the same
//! entries first, without changing anything.

use std::collections::BTreeMap;

use meridian_command::{ReplyError, ReplyWriter};

use super::{
    idle,
    read::{Delivery, From, XreadOptions},
};
use crate::{
    budget::tally,
    family::Outcome,
    keyspace::{Key, Writer},
    value::stream::{ConsumerGroup, Stream, StreamEntry, StreamId},
};

/// Upper bounds on the RESP bytes of an entry besides its fields, and of a field or a value besides its text.
const ENTRY_FRAME: usize = 100;
const TEXT_FRAME: usize = 14;
/// Units of work to make an entry pending, and to write its id.
const DELIVERY: usize = ConsumerGroup::DELIVERY + 8;

/// The totals of the entries that a command is going to visit.
struct Plan {
    /// The command's work before the plan began.
    work_before: u64,
    entries: usize,
    reply_bytes: usize,
    /// Bytes of new consumers and new pending entries.
    added_bytes: usize,
}

impl Plan {
    /// Returns `None` for a command without a budget.
    fn begin() -> Option<Plan> {
        let plan = || Plan { work_before: tally::work(), entries: 0, reply_bytes: 0, added_bytes: 0 };
        tally::is_abortable().then(plan)
    }

    /// Adds an entry; `None` stands for one whose fields are not in the reply.
    fn add(&mut self, entry: Option<StreamEntry<'_>>) {
        let fields = entry.into_iter().flat_map(|entry| entry.fields);
        self.entries += 1;
        self.reply_bytes += ENTRY_FRAME
            + fields.map(|(name, value)| name.len() + value.len() + 2 * TEXT_FRAME).sum::<usize>();
    }

    /// Adds a consumer unless it exists.
    fn add_consumer(&mut self, group: &ConsumerGroup, name: &[u8]) {
        if group.find(name).is_none() {
            self.added_bytes += ConsumerGroup::bytes_of_consumer(name);
        }
    }

    /// # Errors
    /// Fails if the reply or the added data would exceed the budget. Aborts the command if the work would.
    fn admit(self, writer: &Writer<'_>, group: &[u8], reply: &ReplyWriter<'_>) -> Outcome {
        if self.reply_bytes >= reply.room() {
            return Err(ReplyError::REPLY_TOO_LONG);
        }
        // A claim looks each entry up twice.
        let walked = usize::try_from(tally::work() - self.work_before).unwrap_or(usize::MAX);
        let changes = self.entries * DELIVERY + Stream::price_of_lookups(group, 2 * self.entries);
        tally::afford(walked.saturating_mul(2).saturating_add(changes));
        writer.meter().grow(self.added_bytes)
    }
}

/// The stream at a key with one of its groups.
pub(super) fn find<'w>(
    writer: &'w mut Writer<'_>,
    key: Key<'_>,
    group: &[u8],
) -> Result<Option<(&'w Stream, &'w ConsumerGroup)>, ReplyError> {
    Ok(writer.collection::<Box<Stream>>(key)?.and_then(|stream| Some((&**stream, stream.group(group)?))))
}

/// Plans XREADGROUP for the streams `wanted`. Returns whether the command creates a consumer.
///
/// # Errors
/// Fails if the command exceeds its budget.
pub(super) fn admit_read(
    writer: &mut Writer<'_>,
    options: &XreadOptions<'_>,
    wanted: &[Delivery<'_>],
    reply: &ReplyWriter<'_>,
) -> Result<bool, ReplyError> {
    let (Some(mut plan), Some((group_name, consumer))) = (Plan::begin(), options.group) else {
        return Ok(false);
    };
    let mut creates_consumer = false;
    // The last id that the plan has delivered from each stream, because a key may be repeated.
    let mut positions: BTreeMap<&[u8], StreamId> = BTreeMap::new();
    for (name, from, count) in wanted {
        let key = writer.key(name);
        let claim_ms = if matches!(from, From::New) { options.claim_ms } else { None };
        let claimed = claim_ms.map(|min_ms| idle::peek(writer, key, group_name, min_ms, *count));
        let claimed = claimed.transpose()?.unwrap_or_default();
        let Some((stream, group)) = find(writer, key, group_name)? else { continue };
        let is_repeated = positions.contains_key(name);
        let position = positions.entry(name).or_insert(group.last_id);
        plan.reply_bytes += ENTRY_FRAME + name.len();
        if !is_repeated {
            let before = plan.added_bytes;
            plan.add_consumer(group, consumer);
            creates_consumer |= plan.added_bytes > before;
        }
        let after =
            |id: StreamId, last| id.next().into_iter().flat_map(move |first| stream.range(first, last));
        if is_repeated && (claim_ms.is_some() || !matches!(from, From::New)) {
            // The earlier reads of this key may have changed which pending entries these are.
            group.pending_from(StreamId::MIN).for_each(|(id, _)| plan.add(stream.get(id)));
            after(group.last_id, *position).for_each(|entry| plan.add(Some(entry)));
        } else if let (From::Behind(id), Some(consumer)) = (from, group.find(consumer)) {
            let ids = group.consumer(consumer).pending_from(id.next().unwrap_or(*id));
            ids.take(*count).for_each(|id| plan.add(stream.get(id)));
        } else {
            for id in claimed.into_iter() {
                plan.add(stream.get(id));
            }
        }
        // The command looks at the last entry too.
        if matches!(from, From::New) && stream.last_id() > *position && stream.last_entry().is_some() {
            for entry in after(*position, StreamId::MAX).take(*count) {
                *position = entry.id;
                plan.added_bytes += if options.no_ack { 0 } else { ConsumerGroup::PENDING_BYTES };
                plan.add(Some(entry));
            }
        }
    }
    plan.admit(writer, group_name, reply).map(|()| creates_consumer)
}

/// Plans XCLAIM or XAUTOCLAIM. `visit` calls its argument with the id of each entry that the command looks up, and
/// whether its fields may be in the reply; it gets back whether the entry exists.
///
/// # Errors
/// Fails if the command exceeds its budget.
pub(super) fn admit_claim(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    [name, consumer]: [&[u8]; 2],
    reply: &ReplyWriter<'_>,
    visit: impl FnOnce(&ConsumerGroup, &mut dyn FnMut(StreamId, bool) -> bool),
) -> Outcome {
    let Some(mut plan) = Plan::begin() else { return Ok(()) };
    let Some((stream, group)) = find(writer, key, name)? else { return Ok(()) };
    plan.add_consumer(group, consumer);
    visit(group, &mut |id, is_shown| {
        let entry = stream.get(id);
        let exists = entry.is_some();
        plan.add(if is_shown { entry } else { None });
        exists
    });
    plan.admit(writer, name, reply)
}
