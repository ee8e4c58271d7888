//! Commands on sorted sets.

pub(super) mod add;
mod bound;
mod combine;
mod pop;
mod random;
mod range;
mod read;
mod remove;
mod scan;
pub(crate) mod transfer;

pub(crate) use add::{zadd, zincrby};
pub(crate) use combine::{zdiff, zdiffstore, zinter, zintercard, zinterstore, zunion, zunionstore};
pub(crate) use pop::{bzmpop, bzpopmax, bzpopmin, zmpop, zpopmax, zpopmin};
pub(crate) use random::zrandmember;
pub(crate) use range::{
    zrange, zrangebylex, zrangebyscore, zrangestore, zrevrange, zrevrangebylex, zrevrangebyscore,
};
pub(crate) use read::{zcard, zcount, zlexcount, zmscore, zrank, zrevrank, zscore};
pub(crate) use remove::{zrem, zremrangebylex, zremrangebyrank, zremrangebyscore};
pub(crate) use scan::zscan;
pub(crate) use transfer::{bzmove, zmove, zmovemember};

use meridian_command::{
    Protocol, ReplyWriter,
    number::{shortest, write_f64},
};
use meridian_topology::Feature;

use crate::{
    budget::tally,
    effect::EventClass,
    keyspace::{Key, Writer},
    value::{Collection, SortedSet},
};

/// Formats a score for a reply.
fn score_text(reply: &ReplyWriter<'_>, score: f64) -> String {
    tally::charge(10);
    if reply.format().has(Feature::ShortestDoubles) {
        return shortest(score);
    }
    let mut text = Vec::new();
    write_f64(&mut text, score);
    String::from_utf8_lossy(&text).into_owned()
}

/// Writes a score to the reply.
pub(super) fn write_score(reply: &mut ReplyWriter<'_>, score: f64) {
    reply.double_text(&score_text(reply, score));
}

/// Writes the header of an array of `count` members, with or without their scores.
fn open_members(reply: &mut ReplyWriter<'_>, count: usize, with_scores: bool) {
    let flat = with_scores && reply.protocol() == Protocol::Resp2;
    reply.array(if flat { count * 2 } else { count });
}

/// Writes one member of an array started by `open_members`. In RESP3, a member and its score form a nested pair.
fn write_member(reply: &mut ReplyWriter<'_>, member: &[u8], score: f64, with_scores: bool) {
    if with_scores && reply.protocol() == Protocol::Resp3 {
        reply.array(2);
    }
    reply.bulk(member);
    if with_scores {
        write_score(reply, score);
    }
}

/// Emits a sorted set event, followed by `del` if the change removed the key.
pub(super) fn tell_removed(writer: &mut Writer<'_>, key: Key<'_>, event: &'static str) {
    writer.event(EventClass::SortedSet, event, key);
    if !writer.exists(key) {
        writer.event(EventClass::Generic, "del", key);
    }
}

/// Stores a result at a key, replacing any previous value; an empty result deletes the key. Replies with the number of
/// members.
pub(super) fn store(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    result: SortedSet,
    event: &'static str,
    reply: &mut ReplyWriter<'_>,
) -> super::Outcome {
    writer.meter().grow(result.amount().stored_bytes())?;
    let existed = writer.exists(key);
    let len = result.len();
    let replaced = writer.replaced(key);
    writer.put_collection(key, result, None);
    if len > 0 {
        writer.tell_replaced(key, replaced);
        writer.event(EventClass::SortedSet, event, key);
    } else if existed {
        writer.event(EventClass::Generic, "del", key);
    }
    reply.integer(len as i64);
    Ok(())
}
