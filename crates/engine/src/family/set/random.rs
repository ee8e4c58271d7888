//! Commands that pick random members of a set: SPOP, SRANDMEMBER.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};
use meridian_topology::Feature;

use crate::{
    effect::EventClass,
    family::{
        Outcome, integer,
        sample::{count, sample},
    },
    keyspace::{Reader, Writer},
    value::{Amount, Set},
};

pub(crate) fn srandmember(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let wanted = match args.as_slice() {
        [_] => {
            let set = reader.collection::<Set>(&args[0])?;
            let member = set.as_deref().and_then(|set| set.random(reader.random(), reader.entry_ms()));
            reply.bulk_or_null(member.as_deref());
            return Ok(());
        }
        [_, wanted] => count(wanted)?,
        _ => return Err(ReplyError::SYNTAX),
    };
    let Some(set) = reader.collection::<Set>(&args[0])? else {
        reply.array(0);
        return Ok(());
    };
    let sample = sample(
        reader,
        wanted,
        set.len(reader.entry_ms()),
        || set.members(reader.entry_ms()),
        || set.random(reader.random(), reader.entry_ms()),
        |member| member.to_vec(),
    )?;
    reply.array(sample.len());
    sample.each(reply, |member, reply| reply.bulk(member))
}

pub(crate) fn spop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let wanted = match args.as_slice() {
        [_] => None,
        [_, wanted] => {
            let wanted = integer(wanted).ok().and_then(|wanted| usize::try_from(wanted).ok());
            Some(wanted.ok_or(ReplyError::NOT_POSITIVE)?)
        }
        _ => return Err(ReplyError::SYNTAX),
    };
    if let Some(wanted) = wanted {
        writer.afford(key, |set: &Set| set.price_of_popping(wanted));
    }
    let random = writer.random();
    let room =
        if writer.format().has(Feature::MeteredData) && wanted.is_some() { reply.room() } else { usize::MAX };
    let popped = writer.change_if(key, |set: &mut Set, settings| {
        let count = wanted.unwrap_or(1).min(set.len(0));
        let mut expiries = Vec::new();
        let popped: Vec<Vec<u8>> = (0..count)
            .map_while(|_| {
                let member = set.random(random, 0)?.to_vec();
                expiries.extend(set.expiring().map(|_| set.expiry_of(&member, 0).flatten()));
                set.remove(&member);
                Some(member)
            })
            .collect();
        // The reply is the only copy of the members, and their size is known only once they are drawn.
        let removed = Amount { elements: popped.len(), bytes: popped.iter().map(Vec::len).sum() };
        if removed.reply_bytes_at_most() >= room {
            for member in popped.iter() {
                _ = set.add(member, settings)
            }
            popped.iter().zip(expiries).for_each(|(member, expiry)| set.set_expiry(member, expiry, settings));
            return (Err(ReplyError::REPLY_TOO_LONG), false);
        }
        let any = !popped.is_empty();
        (Ok(popped), any)
    })?;
    let popped = popped.transpose()?.unwrap_or_default();
    if !popped.is_empty() {
        writer
            .record(key, |form| _ = form.command(EngineCommand::Srem).args(popped.iter().map(Vec::as_slice)));
        writer.event(EventClass::Set, "spop", key);
        if !writer.exists(key) {
            writer.event(EventClass::Generic, "del", key);
        }
    }
    if wanted.is_none() {
        reply.bulk_or_null(popped.first().map(Vec::as_slice));
        return Ok(());
    }
    reply.set(popped.len());
    for member in popped {
        reply.bulk(&member);
    }
    Ok(())
}
