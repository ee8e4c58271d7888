//! Commands that read one set: SISMEMBER, SMISMEMBER, SCARD, SMEMBERS.

use meridian_command::{Args, EngineCommand, ReplyWriter};

use crate::{
    family::{Outcome, has_further_option},
    keyspace::Reader,
    value::Set,
};

pub(crate) fn sismember(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let tells_absence = has_further_option(args, 2, EngineCommand::Sismember, reader.format())?;
    let set = reader.collection::<Set>(&args[0])?;
    let absent = if tells_absence { -1 } else { 0 };
    reply.integer(set.map_or(absent, |set| set.contains(&args[1], reader.entry_ms()).into()));
    Ok(())
}

pub(crate) fn smismember(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let set = reader.collection::<Set>(&args[0])?;
    reply.array(args.len() - 1);
    for member in args.from(1).iter() {
        reply.integer(set.as_deref().is_some_and(|set| set.contains(member, reader.entry_ms())).into());
    }
    Ok(())
}

pub(crate) fn scard(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.integer(reader.collection::<Set>(&args[0])?.map_or(0, |set| set.len(reader.entry_ms())) as i64);
    Ok(())
}

pub(crate) fn smembers(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let Some(set) = reader.collection::<Set>(&args[0])? else {
        reply.set(0);
        return Ok(());
    };
    reply.set(set.len(reader.entry_ms()));
    for member in set.members(reader.entry_ms()) {
        reply.bulk(&member);
    }
    Ok(())
}
