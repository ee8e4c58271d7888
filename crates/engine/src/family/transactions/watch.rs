//! The shard's side of WATCH and UNWATCH: starts and stops tracking changes to keys.

use meridian_command::{Args, ReplyWriter};

use crate::{family::Outcome, keyspace::Writer};

/// `WATCH-KEYS key...`: tracks changes to the keys from now on. Replies with the moment that EXEC must pass in its
/// conditions.
pub(crate) fn watch(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let database = writer.database();
    let db_index = writer.db_index();
    let now_ms = writer.time_ms();
    let mut moment = 0;
    for key in args.iter() {
        // Reclaim the key first if it has already expired, so that its removal does not count as a change.
        writer.exists(writer.key(key));
        moment = writer.key_watch().watched.watch(database, db_index, key, now_ms);
    }
    reply.integer(moment as i64);
    Ok(())
}

/// `UNWATCH-KEYS key...`: ends one client's watch on each of the keys.
pub(crate) fn unwatch(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let database = writer.database();
    let db_index = writer.db_index();
    for key in args.iter() {
        writer.key_watch().watched.unwatch(database, db_index, key);
    }
    reply.ok();
    Ok(())
}
