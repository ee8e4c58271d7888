//! Rows of the administration commands. Some are not supported, and their errors name an alternative.

use crate::{
    Arity::{AtLeast, Exactly},
    Categories, CommandSpec as Row, Flags, KeyFlags, KeySpec,
    doc::{Arg, ELSEWHERE},
    spec::Group::{Generic, Server},
};

/// How SAVE and BGSAVE differ from Redis.
const SAVED: &str = "Writes a point-in-time snapshot of all shards to `dump.rdb` in the data directory (`CONFIG GET dir`) \
     of the node that the caller is connected to. Durability does not depend on this file: every write is \
     in the replicated log. Only for users of the database `default`. Refused by a process with an encrypted \
     data directory.";
/// How SYNC differs from Redis.
const SENT: &str = "Only fetches a snapshot, as `redis-cli --rdb` does. A replica needs `PSYNC`.";
/// How PSYNC and REPLCONF differ from Redis.
const REPLICATED: &str = "A [replica](migration.md#redis-replicas) gets the caller's whole database, and can continue \
     without a full sync only at the same process. `WAIT` does not count it.";
/// How ACL LOAD and ACL SAVE differ from Redis.
const NO_FILE: &str = "Not supported: users are in the cluster map, not in a file.";

const ADMIN: Flags = Flags::ADMIN.union(Flags::NOSCRIPT);
const SAVES: Flags = ADMIN.union(Flags::NO_ASYNC_LOADING);
const USERS: Flags = Flags::NOSCRIPT.union(Flags::ANYTIME);

pub(super) const LOLWUT: Row = Row::local("LOLWUT", Server, AtLeast(1))
    .fast()
    .reads()
    .family(Categories::READ)
    .args(&[Arg::integer("version").token("VERSION").optional()])
    .doc("5.0.0", "Draws something.", "O(1)");

pub(super) const ROLE: Row = Row::local("ROLE", Server, Exactly(1))
    .flags(Flags::NOSCRIPT.union(Flags::ANYTIME).union(Flags::FAST).union(Flags::DANGEROUS))
    .family(Categories::ADMIN)
    .doc(
        "2.8.12",
        "Returns the role in replication, which is always that of a master: every process takes writes.",
        "O(1)",
    );

pub(super) const SAVE: Row = Row::local("SAVE", Server, Exactly(1))
    .flags(SAVES.union(Flags::NO_MULTI))
    .doc("1.0.0", "Writes a snapshot file, and answers when that is done.", "O(N)")
    .differs(SAVED);

pub(super) const BGSAVE: Row = Row::local("BGSAVE", Server, AtLeast(1))
    .flags(SAVES)
    .args(&[Arg::word("schedule", "SCHEDULE").since("3.2.2").optional()])
    .doc("1.0.0", "Writes a snapshot file in the background.", "O(N)")
    .differs(SAVED);

pub(super) const LASTSAVE: Row = Row::local("LASTSAVE", Server, Exactly(1))
    .flags(Flags::ANYTIME.union(Flags::FAST).union(Flags::DANGEROUS))
    .family(Categories::ADMIN)
    .tips(&["nondeterministic_output"])
    .doc("1.0.0", "Returns when the last snapshot file was written.", "O(1)")
    .differs("Covers only saves by the process that the caller is connected to.");

pub(super) const BGREWRITEAOF: Row = Row::local("BGREWRITEAOF", Server, Exactly(1))
    .flags(SAVES)
    .doc("1.0.0", "Compacts the log.", "O(1)")
    .differs("Fails: logs are compacted automatically.");

pub(super) const SHUTDOWN: Row = Row::local("SHUTDOWN", Server, AtLeast(1))
    .flags(ADMIN.union(Flags::ANYTIME).union(Flags::NO_MULTI).union(Flags::ALLOW_BUSY))
    .args(&[
        Arg::one_of("nosave_save", &[Arg::word("nosave", "NOSAVE"), Arg::word("save", "SAVE")]).optional(),
        Arg::word("now", "NOW").since("7.0.0").optional(),
        Arg::word("force", "FORCE").since("7.0.0").optional(),
        Arg::word("abort", "ABORT").since("7.0.0").optional(),
    ])
    .doc("1.0.0", "Stops the server.", "O(1)")
    .differs(ELSEWHERE);

const NO_REPLICA: &str = "Fails if given an address: a cluster cannot replicate from another server.";

/// The arguments of `REPLICAOF` and `SLAVEOF`.
const MASTER: &[Arg] = &[Arg::one_of(
    "args",
    &[
        Arg::block("host-port", &[Arg::string("host"), Arg::integer("port")]),
        Arg::block("no-one", &[Arg::word("no", "NO"), Arg::word("one", "ONE")]),
    ],
)];

pub(super) const REPLICAOF: Row = Row::local("REPLICAOF", Server, Exactly(3))
    .flags(SAVES.union(Flags::STALE))
    .args(MASTER)
    .doc("5.0.0", "Makes the server a replica.", "O(1)")
    .differs(NO_REPLICA);

pub(super) const SLAVEOF: Row = Row::local("SLAVEOF", Server, Exactly(3))
    .flags(SAVES.union(Flags::STALE))
    .args(MASTER)
    .deprecated("5.0.0", "`REPLICAOF`")
    .doc("1.0.0", "Makes the server a replica.", "O(1)")
    .differs(NO_REPLICA);

pub(super) const FAILOVER: Row = Row::local("FAILOVER", Server, AtLeast(1))
    .flags(ADMIN.union(Flags::STALE))
    .args(&[
        Arg::block(
            "target",
            &[Arg::string("host"), Arg::integer("port"), Arg::word("force", "FORCE").optional()],
        )
        .token("TO")
        .optional(),
        Arg::word("abort", "ABORT").optional(),
        Arg::integer("milliseconds").token("TIMEOUT").optional(),
    ])
    .doc("6.2.0", "Moves the leadership to another server.", "O(1)")
    .differs(ELSEWHERE);

pub(super) const MODULE: Row =
    Row::container("MODULE", Server).doc("4.0.0", "Holds commands about modules.", "Depends on subcommand.");

pub(super) const MODULE_LIST: Row = Row::local("MODULE|LIST", Server, Exactly(2))
    .flags(ADMIN)
    .tips(&["nondeterministic_output_order"])
    .doc("4.0.0", "Returns the modules.", "O(N) where N is the number of modules.");

pub(super) const MODULE_LOAD: Row = Row::local("MODULE|LOAD", Server, AtLeast(3))
    .flags(SAVES)
    .args(&[Arg::string("path"), Arg::string("arg").optional().multiple()])
    .doc("4.0.0", "Loads or unloads a module.", "O(1)")
    .differs(ELSEWHERE);

pub(super) const MODULE_LOADEX: Row = Row::local("MODULE|LOADEX", Server, AtLeast(3))
    .flags(SAVES)
    .args(&[
        Arg::string("path"),
        Arg::block("configs", &[Arg::string("name"), Arg::string("value")])
            .token("CONFIG")
            .optional()
            .multiple()
            .multiple_token(),
        Arg::block("args", &[Arg::string("arg")]).token("ARGS").optional().multiple(),
    ])
    .doc("7.0.0", "Loads or unloads a module.", "O(1)")
    .differs(ELSEWHERE);

pub(super) const SYNC: Row = Row::local("SYNC", Server, Exactly(1))
    .flags(SAVES.union(Flags::NO_MULTI))
    .doc("1.0.0", "Sends a snapshot file.", "O(N)")
    .differs(SENT);

pub(super) const PSYNC: Row = Row::local("PSYNC", Server, AtLeast(3))
    .flags(SAVES.union(Flags::NO_MULTI))
    .args(&[Arg::string("replicationid"), Arg::integer("offset")])
    .doc("2.8.0", "Makes the server a replica.", "O(1)")
    .differs(REPLICATED);

pub(super) const REPLCONF: Row = Row::local("REPLCONF", Server, AtLeast(1))
    .flags(ADMIN.union(Flags::ANYTIME).union(Flags::ALLOW_BUSY))
    .system()
    .doc("3.0.0", "Says how `SYNC` is to answer.", "O(1)")
    .differs(REPLICATED);

/// The ACL categories of `MIGRATE` and `RESTORE-ASKING`.
const MOVES: Categories = Categories::KEYSPACE.union(Categories::WRITE).union(Categories::DANGEROUS);

pub(super) const MIGRATE: Row = Row::local("MIGRATE", Generic, AtLeast(6))
    .family(MOVES)
    .flags(Flags::MOVABLE_KEYS)
    .keys(&[
        KeySpec::at(3, KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE)).unless_empty(),
        KeySpec::all_after(
            "KEYS",
            -2,
            KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE).union(KeyFlags::INCOMPLETE),
        ),
    ])
    .args(&[
        Arg::string("host"),
        Arg::integer("port"),
        Arg::string("key-or-empty-string"),
        Arg::integer("destination-db"),
        Arg::integer("timeout"),
        Arg::word("copy", "COPY").since("3.0.0").optional(),
        Arg::word("replace", "REPLACE").since("3.0.0").optional(),
        Arg::one_of(
            "authentication",
            &[
                Arg::string("password").token("AUTH").since("4.0.7"),
                Arg::block("username_password", &[Arg::string("username"), Arg::string("password")])
                    .token("AUTH2")
                    .since("6.0.0"),
            ],
        )
        .optional(),
        Arg::string("key").token("KEYS").since("3.0.6").optional().multiple(),
    ])
    .doc("2.6.0", "Moves keys to another server.", "O(1)")
    .differs(ELSEWHERE);

pub(super) const RESTORE_ASKING: Row = Row::local("RESTORE-ASKING", Server, AtLeast(4))
    .family(MOVES)
    .args(&[
        Arg::string("key"),
        Arg::integer("ttl"),
        Arg::string("serialized-value"),
        Arg::word("replace", "REPLACE").since("3.0.0").optional(),
        Arg::word("absttl", "ABSTTL").since("5.0.0").optional(),
        Arg::integer("seconds").token("IDLETIME").since("5.0.0").optional(),
        Arg::integer("frequency").token("FREQ").since("5.0.0").optional(),
    ])
    .doc("3.0.0", "Moves keys to another server.", "O(1)")
    .differs(ELSEWHERE);

pub(super) const MODULE_UNLOAD: Row = Row::local("MODULE|UNLOAD", Server, Exactly(3))
    .flags(SAVES)
    .args(&[Arg::string("name")])
    .doc("4.0.0", "Loads or unloads a module.", "O(1)")
    .differs(ELSEWHERE);

pub(super) const MODULE_HELP: Row = Row::local("MODULE|HELP", Server, Exactly(2)).flags(Flags::ANYTIME).doc(
    "5.0.0",
    "Lists the subcommands of MODULE.",
    "O(1)",
);

pub(super) const ACL: Row =
    Row::container("ACL", Server).doc("6.0.0", "Holds commands about users.", "Depends on subcommand.");

pub(super) const ACL_WHOAMI: Row = Row::local("ACL|WHOAMI", Server, Exactly(2))
    .flags(USERS)
    .family(Categories::empty())
    .doc("6.0.0", "Returns the connection's user.", "O(1)");

pub(super) const ACL_CAT: Row = Row::local("ACL|CAT", Server, AtLeast(2))
    .flags(USERS)
    .family(Categories::empty())
    .args(&[Arg::string("categoryname").optional()])
    .doc(
        "6.0.0",
        "Returns the categories of commands, or the commands of one.",
        "O(1) since the categories and commands are a fixed set.",
    );

pub(super) const ACL_USERS: Row = Row::local("ACL|USERS", Server, Exactly(2))
    .flags(USERS.union(Flags::ADMIN))
    .doc("6.0.0", "Returns the names of the users.", "O(N) where N is the number of users.");

pub(super) const ACL_HELP: Row = Row::local("ACL|HELP", Server, Exactly(2)).flags(Flags::ANYTIME).doc(
    "6.0.0",
    "Lists the subcommands of ACL.",
    "O(1)",
);

pub(super) const ACL_LIST: Row = Row::local("ACL|LIST", Server, Exactly(2))
    .flags(USERS.union(Flags::ADMIN))
    .doc("6.0.0", "Returns the users and what they may do.", "O(N) where N is the number of users.");

pub(super) const ACL_GETUSER: Row = Row::local("ACL|GETUSER", Server, Exactly(3))
    .flags(USERS.union(Flags::ADMIN))
    .args(&[Arg::string("username")])
    .doc("6.0.0", "Returns what a user may do.", "O(N) where N is the number of the user's rules.");

pub(super) const ACL_SETUSER: Row = Row::local("ACL|SETUSER", Server, AtLeast(3))
    .flags(USERS.union(Flags::ADMIN))
    .args(&[Arg::string("username"), Arg::string("rule").optional().multiple()])
    .doc("6.0.0", "Creates a user, or changes its permissions.", "O(1)")
    .differs(
        "The additional rule `reads=LEVEL`, such as `reads=session`, sets the user's [read consistency \
         level](../topics/follower-reads.md). An empty `reads=` restores the database's level.",
    );

pub(super) const ACL_DELUSER: Row = Row::local("ACL|DELUSER", Server, AtLeast(3))
    .flags(USERS.union(Flags::ADMIN))
    .args(&[Arg::string("username").multiple()])
    .doc("6.0.0", "Deletes users and closes their connections.", "O(1)");

pub(super) const ACL_DRYRUN: Row = Row::local("ACL|DRYRUN", Server, AtLeast(4))
    .flags(USERS.union(Flags::ADMIN))
    .args(&[Arg::string("username"), Arg::string("command"), Arg::string("arg").optional().multiple()])
    .doc("7.0.0", "Says whether a user may call a command, without calling it.", "O(1)");

pub(super) const ACL_GENPASS: Row = Row::local("ACL|GENPASS", Server, AtLeast(2))
    .flags(USERS)
    .family(Categories::empty())
    .args(&[Arg::integer("bits").optional()])
    .doc("6.0.0", "Generates a password.", "O(1)");

/// The `differs` text of the token commands, which Upstash has and Redis does not.
const TOKENS: &str =
    "Not in Redis. HTTP clients authenticate with these [tokens](http-api.md#authentication).";

pub(super) const ACL_RESTTOKEN: Row = Row::local("ACL|RESTTOKEN", Server, Exactly(4))
    .flags(USERS.union(Flags::ADMIN))
    .args(&[Arg::string("username"), Arg::string("password")])
    .doc("none", "Returns the token of a user with this password.", "O(1)")
    .differs(TOKENS);

pub(super) const ACL_GENTOKEN: Row = Row::local("ACL|GENTOKEN", Server, AtLeast(3))
    .flags(USERS.union(Flags::ADMIN))
    .args(&[Arg::string("username"), Arg::string("password").optional()])
    .doc("none", "Generates a token that `ACL SETUSER` takes as the password of this user.", "O(1)")
    .differs(TOKENS);

pub(super) const ACL_LOAD: Row = Row::local("ACL|LOAD", Server, Exactly(2))
    .flags(USERS.union(Flags::ADMIN))
    .doc("6.0.0", "Loads or saves the file of users.", "O(1)")
    .differs(NO_FILE);

pub(super) const ACL_SAVE: Row = Row::local("ACL|SAVE", Server, Exactly(2))
    .flags(USERS.union(Flags::ADMIN))
    .doc("6.0.0", "Loads or saves the file of users.", "O(1)")
    .differs(NO_FILE);

pub(super) const ACL_LOG: Row = Row::local("ACL|LOG", Server, AtLeast(2))
    .flags(USERS.union(Flags::ADMIN))
    .args(&[Arg::one_of("operation", &[Arg::integer("count"), Arg::word("reset", "RESET")]).optional()])
    .doc(
        "6.0.0",
        "Returns the calls and logins that were refused.",
        "O(N) where N is the number of entries shown.",
    );
