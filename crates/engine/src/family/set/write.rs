//! Commands that add, remove and move members of sets: SADD, SREM, SMOVE.

use meridian_command::{Args, EngineCommand, ReplyWriter};

use super::expire::record_members;
use crate::{effect::EventClass, family::Outcome, keyspace::Writer, value::Set};

pub(crate) fn sadd(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let members = args.from(1);
    let added = writer.change_or_make_if(key, |set: &mut Set, settings| {
        set.expect(members.len(), settings);
        let added = members.iter().filter(|member| set.add(member, settings)).count();
        (added, added > 0)
    })?;
    if added > 0 {
        writer.event(EventClass::Set, "sadd", key);
    }
    reply.integer(added as i64);
    Ok(())
}

pub(crate) fn srem(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let removed = writer.change_if(key, |set: &mut Set, _| {
        let removed = args.from(1).iter().filter(|member| set.remove(member)).count();
        (removed, removed > 0)
    })?;
    let removed = removed.unwrap_or(0);
    if removed > 0 {
        writer.event(EventClass::Set, "srem", key);
        if !writer.exists(key) {
            writer.event(EventClass::Generic, "del", key);
        }
    }
    reply.integer(removed as i64);
    Ok(())
}

pub(crate) fn smove(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let from = writer.key(&args[0]);
    let to = writer.key(&args[1]);
    let member = &args[2];
    let Some(source) = writer.collection::<Set>(from)? else {
        reply.integer(0);
        return Ok(());
    };
    let found = source.expiry_of(member, 0);
    let target = writer.collection::<Set>(to)?;
    let Some(expiry) = found else {
        reply.integer(0);
        return Ok(());
    };
    if from.bytes == to.bytes {
        reply.integer(1);
        return Ok(());
    }
    // The member keeps the expiry that it had in the source, or its lack of one.
    let had_expiry =
        target.is_some_and(|set| set.expiring().is_some() && set.expiry_of(member, 0).flatten().is_some());
    let changes_expiry = expiry.is_some() || had_expiry;
    writer.change(from, |set: &mut Set, _| set.remove(member))?;
    writer.record(from, |form| _ = form.command(EngineCommand::Srem).arg(member));
    writer.event(EventClass::Set, "srem", from);
    if !writer.exists(from) {
        writer.event(EventClass::Generic, "del", from);
    }
    let added = writer.change_or_make_if(to, |set: &mut Set, settings| {
        let added = set.add(member, settings);
        if changes_expiry {
            set.set_expiry(member, expiry, settings);
        }
        (added, added || changes_expiry)
    })?;
    if changes_expiry {
        writer.record_from(to, |form, set| record_members(form, set, [member].into_iter(), true));
    } else if added {
        writer.record(to, |form| _ = form.command(EngineCommand::Sadd).arg(member));
    }
    if added {
        writer.event(EventClass::Set, "sadd", to);
    }
    if changes_expiry {
        writer.event(EventClass::Set, if expiry.is_some() { "sexpire" } else { "spersist" }, to);
    }
    reply.integer(1);
    Ok(())
}
