//! Handlers of internal commands, which only the cluster itself sends: SETTING, SETTINGS, EVICT, MEMORY-FULL,
//! THROTTLE, REST, CHECK, VERDICT, ARCHIVE, DURABILITY.

use meridian_command::{
    Args, ReplyError, ReplyWriter,
    settings::{SETTINGS, Setting, events::UNKNOWN_CLASS, find},
};
use meridian_topology::WriteLoss;

use super::Outcome;
use crate::{
    archive::ArchiveOrder,
    durability::DurabilityOrder,
    keyspace::{Fill, Reader, Writer},
    snapshot::Input,
    verdict::Verdict,
};

pub(crate) fn setting(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let name = &args[0];
    let is_known = |setting: &&Setting| writer.format().includes(setting.format());
    let setting = find(name).filter(is_known).ok_or_else(|| ReplyError::unknown_setting(name))?;
    if !writer.format().includes(setting.format_of(&args[1])) {
        return Err(ReplyError::setting_refused(name, UNKNOWN_CLASS));
    }
    if let Some(mut own) = writer.own_settings() {
        let is_own =
            own.set(setting, &args[1]).map_err(|reason| ReplyError::setting_refused(name, &reason))?;
        if !is_own {
            return Err(ReplyError::setting_refused(name, "it is one for the whole cluster"));
        }
        writer.set_own(own);
        reply.ok();
        return Ok(());
    }
    let changed = setting.set(writer.settings_mut().values_mut(), &args[1]);
    changed.map_err(|reason| ReplyError::setting_refused(name, &reason))?;
    writer.follow_settings();
    reply.ok();
    Ok(())
}

/// SETTINGS: replies with the name and value of each replicated setting.
pub(crate) fn settings(reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let own = reader.own_settings().map(|own| own.among(reader.settings()));
    let settings = own.as_ref().unwrap_or(reader.settings());
    reply.array(SETTINGS.len() * 2);
    for setting in SETTINGS {
        reply.bulk(setting.name.as_bytes());
        reply.bulk(setting.text(settings).as_bytes());
    }
    Ok(())
}

/// EVICT: removes the keys that the leader has chosen. A key that no longer exists is ignored.
pub(crate) fn evict(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    for key in args.iter() {
        let key = writer.key(key);
        writer.evict(key);
    }
    reply.ok();
    Ok(())
}

pub(crate) fn memory_full(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    writer.note_full(if args.is_empty() { Fill::Full } else { Fill::FarOver });
    reply.ok();
    Ok(())
}

pub(crate) fn throttle(writer: &mut Writer<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    writer.throttle();
    reply.ok();
    Ok(())
}

pub(crate) fn rest(writer: &mut Writer<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    writer.begin_rest();
    reply.ok();
    Ok(())
}

pub(crate) fn check(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let id = args[0].try_into().map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
    writer.begin_check(u64::from_le_bytes(id));
    reply.ok();
    Ok(())
}

pub(crate) fn verdict(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let verdict = Verdict::decode(&mut Input::new(&args[0])).map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
    writer.set_verdict(verdict);
    reply.ok();
    Ok(())
}

pub(crate) fn durability(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    match DurabilityOrder::decode(&mut Input::new(&args[0])).map_err(|_| ReplyError::INTERNAL_MALFORMED)? {
        DurabilityOrder::Set(level, epoch) => {
            let state = writer.durability();
            if epoch > state.epoch {
                (state.level, state.epoch) = (level, epoch);
            }
        }
        DurabilityOrder::Recover => writer.key_watch().watched.break_all(),
        DurabilityOrder::Resume(term) => {
            writer.durability().loss = WriteLoss { term, kept_ms: writer.time_ms() };
            writer.key_watch().watched.break_all();
            if writer.is_archived() {
                writer.order_archive(ArchiveOrder::Recover { epoch: 0 });
            }
        }
    }
    reply.ok();
    Ok(())
}

pub(crate) fn archive(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let order =
        ArchiveOrder::decode(&mut Input::new(&args[0])).map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
    writer.order_archive(order);
    reply.ok();
    Ok(())
}

/// `ANSWER reply`: replies with these bytes, so that a retry of the command whose place it takes gets them from the reply cache.
pub(crate) fn answer(_: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.raw(&args[0]);
    Ok(())
}
