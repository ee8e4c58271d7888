//! Rows of the cluster's internal commands, which clients can neither call nor see.

use meridian_topology::Feature;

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

/// Evicts keys to free memory: `key...`. The leader chooses the keys and adds the command to a log entry, so that all
/// replicas evict the same ones.
pub(super) const EVICT: Row = Row::internal("EVICT", AtLeast(2));

/// Marks memory as full for the rest of the log entry, so that commands that may need more are rejected. Added by the
/// leader. With an argument, the database holds twice its limit, and scripts lose their exemptions too.
pub(super) const MEMORY_FULL: Row = Row::internal("MEMORY-FULL", AtLeast(1));

/// Defers the database's expensive commands for the rest of the log entry, because one of its long reads occupies the
/// leader. Added by the leader.
pub(super) const THROTTLE: Row = Row::internal("THROTTLE", Exactly(1)).since(Feature::Budgets);

/// Marks the log entry at which replicas compute a digest, and resets their rolling hash: `id`, a u64 (little endian).
/// Proposed by the leader.
pub(super) const CHECK: Row = Row::internal("CHECK", Exactly(2)).since(Feature::ConsistencyChecks);

/// Records the result of consistency checks: `verdict`, the engine's `Verdict`. Proposed by the leader.
pub(super) const VERDICT: Row = Row::internal("VERDICT", Exactly(2)).since(Feature::ConsistencyChecks);

/// Changes the state of the shard's archive: `order`, the engine's `ArchiveOrder`. Proposed by the leader.
pub(super) const ARCHIVE: Row = Row::internal("ARCHIVE", Exactly(2)).since(Feature::Archive);

/// Changes the shard's durability, or notes a loss of writes: `order`, the engine's `DurabilityOrder`. Proposed by the leader.
pub(super) const DURABILITY: Row = Row::internal("DURABILITY", Exactly(2)).since(Feature::Durability);

/// Performs one step of a slot move: `order`, the engine's `SlotMoveOrder`. Proposed by the leader.
pub(super) const MOVE_SLOTS: Row = Row::internal("MOVE-SLOTS", Exactly(2));

/// Returns the shard's view of who owns the database's slots. The reply is the slot map version of the last change,
/// and then for each range that the shard does not serve: first slot, last slot, owning shard, and the version since
/// which that shard owns it. Shard 0 means that this shard is about to serve the range.
pub(super) const WHERE_SLOTS: Row = Row::read("WHERE-SLOTS", Server, Exactly(1))
    .flags(Flags::INTERNAL)
    .route(Route::FirstShard, Merge::Single)
    .doc("7.0.0", "Returns the slots that the shard does not serve.", "O(1)");

/// Keeps the shard from handing over the database's slots while a command for all shards is in flight: `version token
/// milliseconds`, each a u64 (little endian). Fails if the shard's slots have changed since `version`. A duration of 0
/// releases the hold.
pub(super) const HOLD_SLOTS: Row = Row::internal("HOLD-SLOTS", Exactly(4));

/// Sets the database's fence, unless it has one with a higher token: `fence`, in the engine's encoding. Proposed by the
/// leader.
pub(super) const SET_FENCE: Row = Row::internal("SET-FENCE", Exactly(2)).since(Feature::Modes);

/// Sets the database's own limit of work: `units`, a u64 (little endian). With 0, the shard's settings apply. Proposed by the
/// leader.
pub(super) const WORK_LIMIT: Row = Row::internal("WORK-LIMIT", Exactly(2)).since(Feature::WorkQuota);

/// Defers the database's scripts, transactions and expensive commands for the rest of the entry. Unlike `THROTTLE`, it lets
/// cheap writes pass. Proposed by the leader.
pub(super) const REST: Row = Row::internal("REST", Exactly(1)).since(Feature::AtomicStops);

/// Executes a record in a database that is closed to clients, if its fence has this token: `pass record`. `pass`
/// is a `FencePass`.
pub(super) const EXECUTE_FENCED: Row = Row::internal("EXECUTE-FENCED", Exactly(3)).since(Feature::Modes);

/// Adds a piece of a large value to a staging key, which expires unless it is renamed: `key payload length`. `length`
/// is the reply to the previous piece, or 0. Replies with the number of elements that the key holds. Sent by `meridian
/// backup restore`.
pub(super) const RESTORE_PIECE: Row = Row::internal("RESTORE-PIECE", Exactly(4))
    .keys(&[KeySpec::at(1, KeyFlags::REPLACE)])
    .denyoom()
    .since(Feature::ChunkedValues);

/// Applies commands of a live migration's source, exactly once: `head groups records`. `head` is a `FollowHead`, and
/// `groups` has a `FollowGroup` for each run of `records`. Replies with the number of the session's groups that are
/// applied, which may be fewer than were sent.
pub(super) const FOLLOW: Row = Row::internal("FOLLOW", Exactly(4)).since(Feature::LiveMigrations);

/// Makes a session the only one that may send FOLLOW for a source: `head`. Replies like FOLLOW-STATE.
pub(super) const FOLLOW_BEGIN: Row = Row::internal("FOLLOW-BEGIN", Exactly(2)).since(Feature::LiveMigrations);

/// Returns the shard's `FollowState` for a source: `source`, a u16 (little endian).
pub(super) const FOLLOW_STATE: Row = Row::read("FOLLOW-STATE", Server, Exactly(2))
    .flags(Flags::INTERNAL)
    .route(Route::FirstShard, Merge::Single)
    .since(Feature::LiveMigrations)
    .doc("7.0.0", "Returns the position of a live migration.", "O(1)");

/// Removes the keys of some slots: `ALL|SELECTED ranges`, for all numbered databases or the selected one. A range is its
/// first and its last slot, each a u16 (little endian). Valid only within FOLLOW.
pub(super) const FLUSH_SLOTS: Row = Row::internal("FLUSH-SLOTS", Exactly(3)).since(Feature::LiveMigrations);

/// Prepares this shard's part of a transaction over several shards: `conditions records head terms`. The first two are those
/// of `EXECUTE-ALL`, `head` is a `PrepareHead`, and only the writes of a program have `terms`. Replies with a `ParticipantReply`.
pub(super) const TX_PREPARE: Row = Row::internal("TX-PREPARE", Exactly(5)).since(Feature::Transactions);

/// Commits, aborts, inspects or forgets such transactions: `order`, a `TransactionOrder`. Replies with a `ParticipantReply`.
pub(super) const TX_ORDER: Row = Row::internal("TX-ORDER", Exactly(2)).since(Feature::Transactions);

/// Returns a number that differs once a key of some reads has changed: `"" records`.
pub(super) const TX_VERSION: Row = Row::read("TX-VERSION", Server, Exactly(3))
    .flags(Flags::INTERNAL)
    .since(Feature::Transactions)
    .doc("7.0.0", "Returns the version of keys.", "O(1) for each key");

/// Finds the first of some reads whose key exists: `"" records`.
pub(super) const TX_FIRST: Row = Row::read("TX-FIRST", Server, Exactly(3))
    .flags(Flags::INTERNAL)
    .since(Feature::PopsWithoutLocks)
    .doc("7.0.0", "Finds the first key that exists.", "O(1) for each key");

/// Returns the prepared transactions of all databases.
pub(super) const TX_LIST: Row = Row::read("TX-LIST", Server, Exactly(1))
    .flags(Flags::INTERNAL)
    .since(Feature::UnloggedPreparedList)
    .doc("7.0.0", "Lists the prepared transactions.", "O(N) for the prepared transactions");

/// Returns the values of a `KeySelection` that a transaction has locked, and tries its calls: `head selection [allowance]`.
pub(super) const TX_FETCH: Row = Row::read("TX-FETCH", Server, AtLeast(3))
    .flags(Flags::INTERNAL)
    .since(Feature::Transactions)
    .doc("7.0.0", "Returns locked keys.", "O(N) for the size of the values");

/// Runs a program on copies of its keys, and returns its reply and its writes: `head selection fetched record [receivers]`.
pub(super) const TX_RUN: Row = Row::read("TX-RUN", Server, AtLeast(5))
    .flags(Flags::INTERNAL)
    .since(Feature::Transactions)
    .doc("7.0.0", "Runs a command on copies of keys.", "That of the command");

/// Replaces or deletes a key for a command that has combined several shards: `key value event…`. Valid only in `TX-PREPARE`,
/// like the next two.
pub(super) const TX_PUT: Row = Row::internal("TX-PUT", AtLeast(3)).since(Feature::Transactions);

/// Stores the reply of a program under its idempotency key: `record`.
pub(super) const TX_ANSWER: Row = Row::internal("TX-ANSWER", Exactly(2)).since(Feature::Transactions);

/// Publishes a program's message: `is-shard channel message`.
pub(super) const TX_PUBLISH: Row = Row::internal("TX-PUBLISH", Exactly(4)).since(Feature::Transactions);

/// Gives the later scripts of its section the replies to `PUBLISH`: `counts`, the encoded `ReceiverCounts`.
pub(super) const RECEIVERS: Row = Row::internal("RECEIVERS", Exactly(2)).since(Feature::ScriptReceivers);

/// Blocks until one of the keys has an element, and takes nothing: `condition key…`.
pub(super) const TX_WAIT: Row =
    Row::internal("TX-WAIT", AtLeast(3)).flags(Flags::BLOCKING).since(Feature::Transactions);

/// A condition of `EXEC`, before the commands of its transaction: `key IFEQ|IFNE|NX|XX value`. Replies whether it holds.
pub(super) const EXEC_IF: Row =
    Row::internal("EXEC-IF", Exactly(4)).keys(&[KeySpec::at(1, KeyFlags::READ)]).since(Feature::Redis812);
