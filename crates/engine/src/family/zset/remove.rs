//! Commands that remove members from a sorted set: ZREM, ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZREMRANGEBYLEX.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};

use super::{
    bound::{Bounds, By},
    tell_removed,
};
use crate::{budget::cost::RANKED, family::Outcome, keyspace::Writer, value::SortedSet};

pub(crate) fn zrem(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    remove(writer, args, reply, "zrem", |set| {
        Ok(args.iter().skip(1).filter(|member| set.remove(member)).count())
    })
}

pub(crate) fn zremrangebyrank(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    remove_range(writer, args, reply, By::Rank, "zremrangebyrank")
}

pub(crate) fn zremrangebyscore(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    remove_range(writer, args, reply, By::Score, "zremrangebyscore")
}

pub(crate) fn zremrangebylex(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    remove_range(writer, args, reply, By::Member, "zremrangebylex")
}

fn remove_range(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    by: By,
    event: &'static str,
) -> Outcome {
    let bounds = Bounds::read(by, &args[1], &args[2])?;
    let meter = writer.meter();
    let format = writer.format();
    let mut ranks = 0..0;
    remove(writer, args, reply, event, |set| {
        ranks = bounds.ranks(set, false, format);
        let removed = ranks.len();
        meter.expect(removed * RANKED)?;
        set.remove_range(ranks.clone());
        Ok(removed)
    })?;
    // If scores differ, a range of members has no defined result, so all ranges are recorded by rank.
    if let Some(last) = ranks.clone().next_back() {
        writer.record(writer.key(&args[0]), |form| {
            form.command(EngineCommand::Zremrangebyrank).number(ranks.start).number(last);
        });
    }
    Ok(())
}

fn remove(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    event: &'static str,
    remove: impl FnOnce(&mut SortedSet) -> Result<usize, ReplyError>,
) -> Outcome {
    let key = writer.key(&args[0]);
    let removed = writer.change_if(key, |set: &mut SortedSet, _| {
        let removed = remove(set);
        let is_changed = matches!(removed, Ok(1..));
        (removed, is_changed)
    })?;
    let removed = removed.unwrap_or(Ok(0))?;
    if removed > 0 {
        tell_removed(writer, key, event);
    }
    reply.integer(removed as i64);
    Ok(())
}
