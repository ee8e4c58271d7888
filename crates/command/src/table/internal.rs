//! Rows of commands that the cluster sends itself. No client can call or see them.

use crate::{
    Arity::{AtLeast, Exactly},
    CommandSpec as Row, Flags, KeyFlags, KeySpec, Merge, Route,
    spec::Group::Server,
};

pub(super) const SETTING: Row = Row::write("SETTING", Server, Exactly(3))
    .flags(Flags::INTERNAL)
    .route(Route::AllShards, Merge::AllOk)
    .doc("7.0.0", "Changes a replicated setting.", "O(1)");

pub(super) const SETTINGS: Row = Row::read("SETTINGS", Server, Exactly(1))
    .flags(Flags::INTERNAL)
    .route(Route::AllShards, Merge::Concat)
    .doc("7.0.0", "Returns all replicated settings.", "O(1)");

/// Takes keys out for want of memory: `key...`. Leaders put it into entries; each replica takes out what it names.
pub(super) const EVICT: Row = Row::internal("EVICT", AtLeast(2));

/// Says that memory is full for the rest of the entry: commands that may need more are refused. From leaders.
/// With an argument, since format 5: the database holds twice its limit, and scripts lose their exemptions too.
pub(super) const MEMORY_FULL: Row = Row::internal("MEMORY-FULL", AtLeast(1));

/// Defers the heavy commands of the database for the rest of the entry: one of its long reads holds the leader. From leaders.
pub(super) const THROTTLE: Row = Row::internal("THROTTLE", Exactly(1)).since_format(5);

/// Marks the entry as of which replicas compute a digest, and resets their rolling hash: `id`, a u64 (little endian). From leaders.
pub(super) const CHECK: Row = Row::internal("CHECK", Exactly(2)).since_format(5);

/// Records the result of consistency checks: `verdict`, see `Verdict` of the engine. From leaders.
pub(super) const VERDICT: Row = Row::internal("VERDICT", Exactly(2)).since_format(5);

/// A step of slots on their way to another shard: `order`, see `Order` of the engine. From leaders.
pub(super) const MOVE_SLOTS: Row = Row::internal("MOVE-SLOTS", Exactly(2));

/// Answers what the shard knows of where the slots of the database are: since which version of them it is so, and then for every
/// run that it does not serve the first slot, the last, the shard, and since which version that has them. Shard 0 stands for
/// this one: it will serve them.
pub(super) const WHERE_SLOTS: Row = Row::read("WHERE-SLOTS", Server, Exactly(1))
    .flags(Flags::INTERNAL)
    .route(Route::FirstShard, Merge::Single)
    .doc("7.0.0", "Returns the slots that the shard does not serve.", "O(1)");

/// Has the shard hand no slots of the database over while a command for all shards is under way: `version token milliseconds`,
/// each a u64 (little endian). Refused if its slots have changed since that version. No time at all ends it.
pub(super) const HOLD_SLOTS: Row = Row::internal("HOLD-SLOTS", Exactly(4));

/// Adds a piece of a large value to a staging key, which expires unless it is renamed: `key payload length`. The length is the
/// reply to the piece before, or 0. Replies with the number of elements that the key holds. From `meridian backup restore`.
pub(super) const RESTORE_PIECE: Row = Row::internal("RESTORE-PIECE", Exactly(4))
    .keys(&[KeySpec::at(1, KeyFlags::REPLACE)])
    .denyoom()
    .since_format(5);
