//! Commands that transfer pending stream entries to another consumer: XCLAIM and XAUTOCLAIM.

use std::ops::Bound;

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};
use meridian_topology::Format;

use super::{
    change_beside, change_group, consumer, plan,
    record::{ChangedIds, record_deliveries},
    reply_counted, reply_entry, reply_id, syntax,
};
use crate::{
    family::Outcome,
    keyspace::{Key, Writer},
    value::stream::{ConsumerId, Owner, Pending, Stream, StreamId},
};

/// XAUTOCLAIM examines at most this many times COUNT pending entries.
const LOOKS_PER_CLAIM: usize = 10;
/// The default COUNT of XAUTOCLAIM.
const AUTOCLAIM_COUNT: usize = 100;
const AUTOCLAIM_COUNT_MAX: i64 = i64::MAX / 16;

/// The options of a claim: which entries qualify, and how their delivery state is updated.
#[derive(Debug)]
struct Claim {
    min_idle_ms: u64,
    delivered_ms: u64,
    deliveries: Option<u64>,
    ids_only: bool,
    force: bool,
    last_id: StreamId,
}

/// Parses a minimum idle time in milliseconds. A negative value counts as 0.
fn min_idle(text: &[u8], refusal: ReplyError) -> Result<u64, ReplyError> {
    Ok(u64::try_from(parse_i64(text).ok_or(refusal)?).unwrap_or(0))
}

impl Claim {
    /// Parses the options after the ids of XCLAIM.
    fn read(args: Args<'_>, min_idle_ms: u64, now_ms: u64) -> Result<Claim, ReplyError> {
        let mut claim = Claim {
            min_idle_ms,
            delivered_ms: now_ms,
            deliveries: None,
            ids_only: false,
            force: false,
            last_id: StreamId::MIN,
        };
        let now = now_ms as i64;
        let mut rest = args.iter().peekable();
        while let Some(option) = rest.next() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            let unknown = || ReplyError::xclaim_option(option);
            if is(b"FORCE") {
                claim.force = true;
                continue;
            } else if is(b"JUSTID") {
                claim.ids_only = true;
                continue;
            }
            let known = [&b"IDLE"[..], b"TIME", b"RETRYCOUNT", b"LASTID"].into_iter().any(is);
            let value = if known { rest.next() } else { None }.ok_or_else(unknown)?;
            let number = |refusal| parse_i64(value).ok_or(refusal);
            // A negative or future time becomes the current time, because clients may compute it from their own
            // clocks.
            let sane =
                |time: i64| if time <= now { u64::try_from(time).ok().unwrap_or(now_ms) } else { now_ms };
            if is(b"IDLE") {
                claim.delivered_ms = sane(now.saturating_sub(number(ReplyError::XCLAIM_IDLE)?));
            } else if is(b"TIME") {
                claim.delivered_ms = sane(number(ReplyError::XCLAIM_TIME)?);
            } else if is(b"RETRYCOUNT") {
                claim.deliveries = u64::try_from(number(ReplyError::XCLAIM_RETRY_COUNT)?).ok();
            } else {
                claim.last_id = syntax::id(value)?;
            }
        }
        Ok(claim)
    }

    /// Returns an entry's pending state after the claim, or `None` if it cannot be claimed.
    fn claimed(
        &self,
        pending: Option<Pending>,
        owner: ConsumerId,
        now_ms: u64,
        format: Format,
    ) -> Option<Pending> {
        let before = match pending {
            Some(pending) if !pending.is_idle(self.min_idle_ms, now_ms) => return None,
            Some(pending) => pending.deliveries,
            None if self.force => 1,
            None => return None,
        };
        let counted = if self.ids_only { before } else { Pending::next_delivery(before, format) };
        Some(Pending {
            delivered_ms: self.delivered_ms,
            deliveries: self.deliveries.unwrap_or(counted),
            owner: Owner::Consumer(owner),
        })
    }
}

/// Fails with NOGROUP if the key or the group does not exist.
pub(super) fn need_group(writer: &mut Writer<'_>, key: Key<'_>, group: &[u8]) -> Outcome {
    writer.tell_if_missing(key);
    match writer.collection::<Box<Stream>>(key)?.and_then(|stream| stream.group(group)) {
        Some(_) => Ok(()),
        None => Err(ReplyError::no_group(key.bytes, group, "")),
    }
}

/// The result of trying to claim one entry.
enum Claimed {
    Yes,
    /// The entry is not pending, or has not been idle long enough.
    No,
    /// The entry was deleted from the stream, and has now been removed from the pending list too.
    Deleted,
}

/// Tries to claim one entry, and writes it to the reply on success.
fn claim_one(
    stream: &mut Stream,
    group: &[u8],
    owner: ConsumerId,
    id: StreamId,
    claim: &Claim,
    now_ms: u64,
    reply: &mut ReplyWriter<'_>,
) -> Claimed {
    if stream.get(id).is_none() {
        let forgotten = stream.change_group(group, |group| group.acknowledge(id));
        return if forgotten == Some(true) { Claimed::Deleted } else { Claimed::No };
    }
    let claimed = stream.change_group(group, |group| {
        let pending = claim.claimed(group.pending(id).copied(), owner, now_ms, reply.format())?;
        group.deliver(id, pending);
        group.consumer_mut(owner).active_ms = Some(now_ms);
        Some(())
    });
    if claimed.flatten().is_none() {
        return Claimed::No;
    }
    match stream.get(id) {
        Some(entry) if !claim.ids_only => reply_entry(&entry, reply),
        _ => reply_id(id, reply),
    }
    Claimed::Yes
}

pub(crate) fn xclaim(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let group = &args[1];
    let now_ms = writer.consumer_time_ms();
    need_group(writer, key, group)?;
    let min_idle_ms = min_idle(&args[3], ReplyError::XCLAIM_MIN_IDLE)?;
    let ids: Vec<StreamId> = args.from(4).iter().map_while(|text| StreamId::parse(text, 0)).collect();
    let claim = Claim::read(args.from(4 + ids.len()), min_idle_ms, now_ms)?;
    plan::admit_claim(writer, key, [group, &args[2]], reply, |_, look_up| {
        for id in ids.iter() {
            _ = look_up(*id, !claim.ids_only)
        }
    })?;
    let has_moved = change_group(writer, key, group, |group| {
        let moves = claim.last_id > group.last_id;
        group.last_id = group.last_id.max(claim.last_id);
        (moves, moves)
    })?;
    let Some(owner) = consumer(writer, key, group, &args[2])? else { return Ok(()) };
    let mut changed = ChangedIds::new();
    change_beside(writer, key, |stream| {
        reply_counted(reply, |reply| {
            let mut count = 0;
            for id in &ids {
                match claim_one(stream, group, owner, *id, &claim, now_ms, reply) {
                    Claimed::Yes => count += 1,
                    Claimed::Deleted => {}
                    Claimed::No => continue,
                }
                changed.push(*id);
            }
            count
        });
        ((), !changed.is_empty())
    })?;
    record_deliveries(writer, key, group, owner, &changed, has_moved == Some(true));
    Ok(())
}

pub(crate) fn xautoclaim(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let group = &args[1];
    let now_ms = writer.consumer_time_ms();
    let min_idle_ms = min_idle(&args[3], ReplyError::XAUTOCLAIM_MIN_IDLE)?;
    let start = syntax::start(&args[4])?;
    let mut count = AUTOCLAIM_COUNT;
    let mut ids_only = false;
    let mut rest = args.from(5).iter();
    while let Some(option) = rest.next() {
        if option.eq_ignore_ascii_case(b"JUSTID") {
            ids_only = true;
        } else if option.eq_ignore_ascii_case(b"COUNT")
            && let Some(value) = rest.next()
        {
            let wanted = parse_i64(value).filter(|wanted| (1..=AUTOCLAIM_COUNT_MAX).contains(wanted));
            let wanted = wanted.and_then(|wanted| usize::try_from(wanted).ok());
            count = wanted.ok_or(ReplyError::XAUTOCLAIM_COUNT)?;
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    need_group(writer, key, group)?;
    plan::admit_claim(writer, key, [group, &args[2]], reply, |group, look_up| {
        let looked_at = group.pending_from(start).take(count.saturating_mul(LOOKS_PER_CLAIM));
        let is_taken = |(id, pending): &(StreamId, &Pending)| {
            let is_idle = pending.is_idle(min_idle_ms, now_ms);
            !look_up(*id, is_idle && !ids_only) || is_idle
        };
        looked_at.filter(is_taken).take(count).for_each(drop);
    })?;
    let Some(owner) = consumer(writer, key, group, &args[2])? else { return Ok(()) };
    let claim = Claim {
        min_idle_ms,
        delivered_ms: now_ms,
        deliveries: None,
        ids_only,
        force: false,
        last_id: StreamId::MIN,
    };
    let changed = change_beside(writer, key, |stream| {
        let changed = claim_idle(stream, group, owner, IdleScan { start, count }, &claim, now_ms, reply);
        let any = !changed.is_empty();
        (changed, any)
    })?;
    record_deliveries(writer, key, group, owner, &changed.unwrap_or_default(), false);
    Ok(())
}

/// The part of the pending entries that `XAUTOCLAIM` scans.
struct IdleScan {
    start: StreamId,
    /// The maximum number of entries to claim.
    count: usize,
}

/// Claims the entries from `start` on that have been idle long enough. Replies with the next cursor, the claimed
/// entries and the ids of deleted entries. Returns the ids of both.
fn claim_idle(
    stream: &mut Stream,
    group: &[u8],
    owner: ConsumerId,
    IdleScan { start, count }: IdleScan,
    claim: &Claim,
    now_ms: u64,
    reply: &mut ReplyWriter<'_>,
) -> ChangedIds {
    let mut deleted = Vec::new();
    let mut claimed = ChangedIds::new();
    let mut body = Vec::new();
    let mut out = reply.beside(&mut body);
    let mut looks = count.saturating_mul(LOOKS_PER_CLAIM);
    let mut at = Bound::Included(start);
    let next = loop {
        let found = stream.group(group).and_then(|group| group.pending_after(at));
        let Some((id, _)) = found else { break StreamId::MIN };
        if looks == 0 || claimed.len() + deleted.len() >= count {
            break id;
        }
        looks -= 1;
        at = Bound::Excluded(id);
        match claim_one(stream, group, owner, id, claim, now_ms, &mut out) {
            Claimed::Yes => claimed.push(id),
            Claimed::Deleted => deleted.push(id),
            Claimed::No => {}
        }
    };
    reply.array(3);
    reply_id(next, reply);
    reply.array(claimed.len());
    reply.raw(&body);
    reply.array(deleted.len());
    for id in &deleted {
        reply_id(*id, reply);
    }
    claimed.extend(deleted);
    claimed
}
