//! Rows of the transaction commands, and of the internal commands that implement transactions and blocking on shards.

use meridian_topology::Feature;

use crate::{
    Arity::{AtLeast, Exactly},
    Categories, CommandSpec as Row, Flags, KeyFlags, KeySpec, Merge, Route,
    doc::Arg,
    spec::Group::{Server, Transactions},
};

/// How EXEC and WATCH differ from Redis.
const ONE_SHARD: &str = "Keys of several shards need a database with `--cross-shard atomic` or `unordered`.";

/// The flags of MULTI, DISCARD, WATCH and UNWATCH.
const ANYTIME: Flags = Flags::ANYTIME.union(Flags::NOSCRIPT).union(Flags::ALLOW_BUSY);

pub(super) const MULTI: Row = Row::local("MULTI", Transactions, Exactly(1)).flags(ANYTIME).fast().doc(
    "1.2.0",
    "Begins a transaction.",
    "O(1)",
);

pub(super) const EXEC: Row = Row::local("EXEC", Transactions, Exactly(1))
    .flags(Flags::ANYTIME.union(Flags::NOSCRIPT).union(Flags::SKIP_SLOWLOG))
    .doc("1.2.0", "Executes the commands of the transaction.", "Depends on commands in the transaction.")
    .further_options(&["IFEQ", "IFNE", "NX", "XX"])
    .differs(
        "Keys of several shards need a database with `--cross-shard atomic` or `unordered`. Also takes Valkey's \
         conditions `IFEQ key value`, `IFNE key value`, `NX key` and `XX key`, for which the user must be allowed to `GET` the key.",
    );

pub(super) const DISCARD: Row = Row::local("DISCARD", Transactions, Exactly(1)).flags(ANYTIME).fast().doc(
    "2.0.0",
    "Gives up the transaction.",
    "O(N) where N is the number of queued commands.",
);

pub(super) const UNWATCH: Row = Row::local("UNWATCH", Transactions, Exactly(1)).flags(ANYTIME).fast().doc(
    "2.2.0",
    "Forgets the watched keys.",
    "O(1)",
);

pub(super) const WATCH: Row = Row::local("WATCH", Transactions, AtLeast(2))
    .flags(ANYTIME)
    .fast()
    .keys(&[KeySpec::rest(1, 1, KeyFlags::METADATA)])
    .args(&[Arg::key("key", 0).multiple()])
    .doc("2.2.0", "Lets EXEC fail if one of the keys changes before it.", "O(1) for every key.")
    .differs(ONE_SHARD);

pub(super) const SWAPDB: Row = Row::write("SWAPDB", Server, Exactly(3))
    .for_all()
    .fast()
    .flags(Flags::DANGEROUS)
    .family(Categories::KEYSPACE)
    .route(Route::AllShards, Merge::AllOk)
    .args(&[Arg::integer("index1"), Arg::integer("index2")])
    .doc(
        "4.0.0",
        "Exchanges the keys of two numbered databases.",
        "O(N) where N is the number of keys with an expiry.",
    );

/// Executes a transaction's records in order, unless a watched key has changed: `conditions records`.
pub(super) const EXECUTE_ALL: Row = Row::internal("EXECUTE-ALL", Exactly(3));

/// Executes a record unless it was already executed under the same idempotency key: `key time record`. `time` is how
/// long the reply is kept, in milliseconds (u64, little endian).
pub(super) const EXECUTE_ONCE: Row =
    Row::internal("EXECUTE-ONCE", Exactly(4)).since(Feature::IdempotencyKeys);

/// Starts tracking changes to keys for WATCH: `key...`. Returns the version from which changes are tracked.
pub(super) const WATCH_KEYS: Row = Row::internal("WATCH-KEYS", AtLeast(2));

/// Returns the version from which a later WATCH-KEYS can track a key: `key`. 0 if it cannot look back.
pub(super) const WATCH_MOMENT: Row = Row::read("WATCH-MOMENT", Server, Exactly(2))
    .flags(Flags::INTERNAL)
    .since(Feature::RecentChanges)
    .doc("7.0.0", "Returns the start of a watch.", "O(1)");

/// Takes the sequence number of a write that the leader has answered without the log, and returns its `reply`.
pub(super) const ANSWER: Row = Row::internal("ANSWER", Exactly(2)).since(Feature::EarlyReplies);

/// Releases the watches that WATCH-KEYS created: `key...`.
pub(super) const UNWATCH_KEYS: Row = Row::internal("UNWATCH-KEYS", AtLeast(2));

/// Unblocks a client: `session sequence reason`. Returns the reply for that client.
pub(super) const CANCEL_WAITER: Row = Row::internal("CANCEL-WAITER", Exactly(4));

/// Acknowledges late replies that the proxy has received or no longer needs: `waiting done`. `waiting` is ignored.
pub(super) const RENEW_WAITERS: Row = Row::internal("RENEW-WAITERS", Exactly(3));

/// Unblocks abandoned clients, which no proxy polls for any more. Proposed by the leader.
pub(super) const END_WAITERS: Row = Row::internal("END-WAITERS", Exactly(2));
