//! The shard's side of WATCH and UNWATCH: starts and stops tracking changes to keys.

use meridian_command::{Args, ReplyWriter};
use meridian_topology::Feature;

use crate::{
    family::Outcome,
    keyspace::{Reader, Writer},
};

/// `WATCH-KEYS key...`: tracks changes to the keys from now on. Replies with the moment that EXEC must pass in its
/// conditions.
pub(crate) fn watch(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let database = writer.database();
    let db_index = writer.db_index();
    let now_ms = writer.time_ms();
    let mut moment = 0;
    for key in args.iter() {
        // Reclaim the key first if it has already expired, so that its removal does not count as a change.
        writer.probe(writer.key(key));
        let identity = writer.format().has(Feature::RecentChanges).then(|| writer.reader().identity_of(key));
        moment = writer.key_watch().watched.watch((database, db_index, key), identity, now_ms);
    }
    reply.integer(moment as i64);
    Ok(())
}

/// `WATCH-MOMENT key`: replies with the moment of a watch that begins now, if a `WATCH-KEYS` that follows within seconds can
/// track the key from then on. Otherwise replies with 0.
pub(crate) fn moment(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    // The removal of a key that has already expired would count as a change.
    let has_expired = reader.is_due(&args[0]) && reader.peek(&args[0]).is_none();
    let moment = if has_expired { 0 } else { reader.unlogged_watch_start().unwrap_or(0) };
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
