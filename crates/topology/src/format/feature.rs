//! Lists everything that depends on the format, with the format that introduces it.

use super::Format;

/// Declares [`Feature`] from rows of `Name = format`.
macro_rules! features {
    ($($(#[$doc:meta])+ $name:ident = $format:literal,)+) => {
        /// A change to the bytes on disk or between nodes, or to the meaning of a log entry.
        ///
        /// The code for a format that lacks a feature exists only for older versions and their logs. The format of a
        /// released feature never changes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$doc])+ $name,)+
        }

        impl Feature {
            #[cfg(test)]
            const ALL: &[Feature] = &[$(Feature::$name),+];

            /// The first format that has this feature.
            #[inline]
            pub const fn format(self) -> Format {
                match self {
                    $(Feature::$name => Format($format),)+
                }
            }
        }
    };
}

features! {
    /// Sections of log entries carry their slot map version and their lane; in older formats both read as 0.
    Lanes = 2,
    /// An expired session leaves a tombstone; older formats forget it, and may execute its retry again.
    SessionTombstones = 2,
    /// Scripts are charged for the work inside instructions and commands; older formats count little besides
    /// instructions.
    ScriptWork = 2,
    /// `MEMORY USAGE` in a script depends on the data alone; older formats reject it in scripts that may write.
    ScriptMemoryUsage = 2,
    /// A shard on two nodes has two voters; older formats keep one, and would undo the second.
    TwoVoters = 2,

    /// Shards store the replies to writes with an idempotency key; older formats reject the key.
    IdempotencyKeys = 3,

    /// Shards and databases have placements, and databases a spread; older formats reject both.
    Placements = 4,
    /// Arrays exist, with their event class and their `DUMP` payloads; older formats reject all three.
    Arrays = 4,
    /// HTTP clients may call some commands in ways that Redis rejects; older formats reject those calls too.
    Lenience = 4,
    /// Scripts see the descriptions of `ACL GENTOKEN`, `ACL RESTTOKEN`, `CLIENT CONSISTENCY`, `CLIENT IDEMPOTENCY` and
    /// `HOTKEYS`; older formats hide them.
    ProxyCommands = 4,

    /// Commands have a budget, and shards defer those beyond the budget of an entry; older formats run all commands at
    /// once.
    Budgets = 5,
    /// Scripts pay in full for conversions, string searches, replies and access checks; older formats charge less.
    ScriptFullPrices = 5,
    /// Scripts count against their database's memory limit; in older formats they do not.
    ScriptQuota = 5,
    /// A read-only script in the log may not call commands whose replies differ between replicas; older formats allow
    /// them.
    DeterministicReadScripts = 5,
    /// A script in the log may not call `COMMAND` or `HELP`; older formats answer with the descriptions of their
    /// release.
    NoIntrospectionInLog = 5,
    /// A script may not call commands that would see only its own shard; older formats answer for that shard.
    NoPartialViewsInScripts = 5,
    /// Large values are stored in snapshots and restored in chunks; older formats keep each value whole.
    ChunkedValues = 5,
    /// A shard executes no command for a slot that it has handed over; older formats trust the section's slot map
    /// version.
    SlotOwnership = 5,
    /// Slot moves, flushes and ranges by name depend on the data alone; in older formats a replica's memory layout can
    /// affect them.
    LayoutIndependence = 5,
    /// Shards keep a rolling hash and the verdict of their consistency checks; older formats do not compare replicas.
    ConsistencyChecks = 5,
    /// Every command has its own random numbers; in older formats the commands of an entry share one sequence.
    RandomPerCommand = 5,
    /// Replicas agree on the outcome of a slot move, which carries scripts along; in older formats no move begins.
    SafeSlotMoves = 5,
    /// Blocked clients have a rank that survives a slot move; older formats store none.
    WaiterRanks = 5,
    /// The idempotency records of split commands hold a result per key, and survive slot moves; older formats store one
    /// reply per shard.
    SplitIdempotency = 5,
    /// Idempotency records are limited per database; older formats limit them only per shard.
    IdempotencyQuota = 5,
    /// A request with an idempotency key may not contain any command whose reply differs between replicas; older
    /// formats reject only some of them.
    NoLocalCommandsOnce = 5,
    /// The only copy of a shard relies on the log's record of its segments; in older formats a node may be rolled back
    /// to a version that keeps none.
    RecordedSegments = 5,
    /// Tokens have labels and times, databases have allow-lists, and changes of users are validated; older formats drop
    /// the new fields.
    AccessRules = 5,
    /// Shards archive their changes, and a restore can rewind a database; older formats do neither.
    Archive = 5,
    ///  have a mode, which shards enforce with a fence; in older formats every database is open.
    Modes = 5,
    /// A database can follow a Redis; older formats reject the change.
    LiveMigrations = 5,
    /// The meta group applies a change with a request id once; older formats take a retry for a new request.
    RequestIds = 5,
    /// A new shard is bootstrapped with all its voters; in older formats the command names one founder for it.
    BootstrapWithAllVoters = 5,
    /// The desired shards of a database survive failed slot moves, and every change reconciles the map; older formats
    /// give up after a failure.
    Convergence = 5,
    /// Shards can be abandoned, a loss activates the surviving nodes, and a recovered meta group adopts the map; older
    /// formats do none of these.
    LossRecovery = 5,
    /// Commands, options, settings and replies are those of Redis 8.8; older formats lack the additions of Redis 8.6
    /// and 8.8.
    Redis88 = 5,
    /// `RESTORE` accepts streams, Valkey's payloads and early hashes with expiring fields; older formats reject them.
    MoreDumpTypes = 5,
    /// Scores and coordinates have their shortest form; older formats print 17 digits.
    ShortestDoubles = 5,
    /// HTTP clients see the type name `json`; older formats give the name that Redis gives.
    LenientJsonType = 5,
    /// `DELIFEQ` and `CLUSTER SLOT-STATS` exist; older formats reject them.
    ValkeyCommands = 5,
    /// `CLIENT MAINT_NOTIFICATIONS` exists; older formats reject it.
    MaintenanceNotifications = 5,
    /// `SENTINEL` exists; older formats reject it.
    Sentinel = 5,

    /// A blocked client is served only while the leader hears from its process; older formats serve it until it is
    /// removed.
    ClaimedWaiters = 6,
    /// A change of the map names its authors and is rejected once one is revoked, and tokens and jobs can end with their
    /// authors; older formats ignore the authors.
    Authors = 6,
    /// `SENTINEL` has the subcommands that clients probe a Sentinel with; older formats reject them.
    SentinelProbes = 6,
    /// `redis.REDIS_VERSION` in scripts is 8.8.0; in older formats it is 7.4.0.
    ScriptVersion = 6,
    ///  timelines and the branches of a log have random ids, which backups and segments carry; older formats
    /// identify them by counters, which a recovery or a rollback of the disks can take back.
    Lineage = 6,
    /// The cluster runs backups and restores on request, a database can be created closed, and the token of an open
    /// database admits a writer; older formats reject the job and the writer, and create the database open.
    Jobs = 6,
    /// The data structures charge for their work, a section says whether its changes are recorded, and a database's
    /// blocked commands have a bound; older formats price commands by a list.
    MeteredData = 6,
    /// The meta group keeps events, findings, muted checks and the cluster's name; older formats reject these changes
    /// and record no events.
    Journal = 6,
    /// A database has a memory limit for all its shards together; older formats drop it.
    TotalMemory = 6,
    /// Processes report usage and sizes to the meta leader in calls of their own; older formats have them in heartbeats.
    LoadReports = 6,
    /// The cluster balances itself by weights, and limits its nodes, databases and users; older formats balance by numbers.
    Scaling = 6,
    /// A placement has a durability, and a log has volatile entries; older formats sync every entry.
    Durability = 6,
    /// A recovered shard takes its slots from the map, and a recovered meta group skips node ids; older formats follow their logs.
    /// A move to an abandoned shard ends when its source has reopened the slots, instead of at once.
    StaleSurvivors = 6,
    /// A database has a catalog of search indexes.
    Search = 6,
    /// Bloom filters.
    BloomFilters = 6,
    /// A record can ask that its script or transaction runs as a trial; older formats ignore that.
    Trials = 6,
    /// Shards take part in transactions over several shards.
    Transactions = 6,
    /// A script's limit interrupts every library function, and covers failed searches, ACL checks and copies of
    /// arguments; in older formats those can be free.
    ScriptBounds = 6,
    /// The progress of a live migration has the number of stale keys at its source.
    StaleKeyCounts = 6,
    /// A shard's verdict has the time at which its last divergence ended, and a backup follows also without an archive.
    DivergenceEnds = 6,

    /// A script or transaction that a limit stops has no effect, and a script has a larger budget than a command; in
    /// older formats the earlier writes stay.
    AtomicStops = 7,
    /// Lua hashes all bytes of a string; older formats hash at most 32, and charge for the collisions.
    FullStringHashes = 7,
    /// A database has a quota for the work of one command or script; older formats drop it.
    WorkQuota = 7,
    /// A database has the mark of its restore, and a restored one is placed by its size; older formats drop both.
    RestoreMarks = 7,
    /// The archive of a new database starts from its creation; older formats make a backup due for it.
    CreationBases = 7,
    /// A slot move sends an export and change records; in older formats the source logs the changed locations.
    StreamedMoves = 7,
    /// All shards are balanced by their numbers, a split has no probation, and a resharding divides the quota by size.
    PlainScaling = 7,
    /// The prepare of a pipeline runs its scripts; in older formats they need a program.
    PreparedScripts = 7,
    /// A shard lists its prepared transactions outside the log.
    UnloggedPreparedList = 7,
    /// A blocking pop over shards finds its key by a read; in older formats it locks all its keys.
    PopsWithoutLocks = 7,
    /// A catalog may have more than 256 indexes, and a definition more options. Shards take the options of a query.
    LiveSearch = 7,
    /// A change of an existing user can give it an earlier expiry; older formats ignore that.
    EarlierExpiry = 7,
    /// Routine events displace others only up to half of the history.
    RoutineEvents = 7,
    /// An `OOM` error says so if the limit is the quota of the database. A script can store that text.
    QuotaErrors = 7,
    /// A shard remembers the recent changes of a database that uses `WATCH`, so that a watch can begin outside the log.
    RecentChanges = 7,
    /// A leader answers a write that changes nothing under its lease, and logs only the reply.
    EarlyReplies = 7,

    /// A replica whose log was cut at a start votes only if all voters answer; older formats take the cut for a torn write.
    ConfirmedTails = 8,
    /// A long pipeline over shards serves blocked clients at its end, and a prepare tells whether its commit publishes.
    LongBatches = 8,
    /// An entry has the difference between the shard's time and the real time, which converts absolute times.
    RealTimes = 8,
    /// A shard remembers the writes of SDKs that mark their retries.
    MarkedRetries = 8,
    /// `PUBLISH` in a script returns the number of receivers; in older formats it returns 0.
    ScriptReceivers = 8,
    /// Leaders obey the setting `quorum_reads`; in older formats a node may run that ignores it.
    QuorumReads = 8,
    /// The requests of a batch over shards may have idempotency keys, and a program frames their replies.
    IdempotentBatches = 8,
    /// A prepare may hold up only the writes of a whole database.
    WritePauses = 8,
    /// Protected mode covers the port `listen`. A node that would then refuse its peers keeps the cluster in an older format.
    ProtectedListen = 8,
    /// A user records its creator and ends with it, and a token records that its rights were asked for.
    UserOrigins = 8,
    /// The archive goes on in an earlier destination until the new one has a backup.
    ArchiveHandovers = 8,
    /// A schedule records that an option has turned its encryption off; older formats drop that.
    DeclinedEncryption = 8,
    /// Lost writes make a backup of their own databases due, if those are archived; in older formats, one of all.
    ExtraBackups = 8,
    /// Past months keep their price lists; in older formats the current one applies to all.
    PastPrices = 8,
    /// The map remembers revoked users, and the last users of a dropped database until they are archived.
    Revocations = 8,
    /// `FOLLOW` without a head is a read that sees data whose time is over.
    FollowReads = 8,
    /// A shard remembers which keys a restore has written into an open database.
    RestoreProgress = 8,
    /// The commands and options of Redis 8.10 and 8.12 and of Valkey 9.2, expiring set members, and the notifications for
    /// single fields.
    Redis812 = 8,
    /// Scripts have Valkey's `server`, and `redis.REDIS_VERSION` is 8.10.0.
    ScriptServer = 8,
    /// `RESTORE` judges a payload by its content; older formats reject the RDB versions that they do not know.
    PayloadsByContent = 8,
    /// `FT.CREATE` takes `TEMPORARY`.
    TemporaryIndexes = 8,
    /// A replica may keep its keys in a tree, and send snapshots whose length is not known in advance.
    Spilling = 8,
}

#[cfg(test)]
mod tests {
    use super::{Feature::*, *};

    /// Logs, snapshots and running nodes rely on these numbers.
    const PINNED: &[(u32, &[Feature])] = &[
        (2, &[Lanes, SessionTombstones, ScriptWork, ScriptMemoryUsage, TwoVoters]),
        (3, &[IdempotencyKeys]),
        (4, &[Placements, Arrays, Lenience, ProxyCommands]),
        (
            5,
            &[
                Budgets,
                ScriptFullPrices,
                ScriptQuota,
                DeterministicReadScripts,
                NoIntrospectionInLog,
                NoPartialViewsInScripts,
                ChunkedValues,
                SlotOwnership,
                LayoutIndependence,
                ConsistencyChecks,
                RandomPerCommand,
                SafeSlotMoves,
                WaiterRanks,
                SplitIdempotency,
                IdempotencyQuota,
                NoLocalCommandsOnce,
                RecordedSegments,
                AccessRules,
                Archive,
                Modes,
                LiveMigrations,
                RequestIds,
                BootstrapWithAllVoters,
                Convergence,
                LossRecovery,
                Redis88,
                MoreDumpTypes,
                ShortestDoubles,
                LenientJsonType,
                ValkeyCommands,
                MaintenanceNotifications,
                Sentinel,
            ],
        ),
        (
            6,
            &[
                ClaimedWaiters,
                Authors,
                SentinelProbes,
                ScriptVersion,
                Lineage,
                Jobs,
                MeteredData,
                Journal,
                TotalMemory,
                LoadReports,
                Scaling,
                Durability,
                StaleSurvivors,
                Search,
                BloomFilters,
                Trials,
                Transactions,
                ScriptBounds,
                StaleKeyCounts,
                DivergenceEnds,
            ],
        ),
        (
            7,
            &[
                AtomicStops,
                FullStringHashes,
                WorkQuota,
                RestoreMarks,
                CreationBases,
                StreamedMoves,
                PlainScaling,
                PreparedScripts,
                UnloggedPreparedList,
                PopsWithoutLocks,
                LiveSearch,
                EarlierExpiry,
                RoutineEvents,
                QuotaErrors,
                RecentChanges,
                EarlyReplies,
            ],
        ),
        (
            8,
            &[
                ConfirmedTails,
                LongBatches,
                RealTimes,
                MarkedRetries,
                ScriptReceivers,
                QuorumReads,
                IdempotentBatches,
                WritePauses,
                ProtectedListen,
                UserOrigins,
                ArchiveHandovers,
                DeclinedEncryption,
                ExtraBackups,
                PastPrices,
                Revocations,
                FollowReads,
                RestoreProgress,
                Redis812,
                ScriptServer,
                PayloadsByContent,
                TemporaryIndexes,
                Spilling,
            ],
        ),
    ];

    #[test]
    fn every_feature_keeps_its_format() {
        for feature in Feature::ALL {
            let pinned = PINNED.iter().find(|(_, features)| features.contains(feature));
            assert_eq!(pinned.map(|(number, _)| *number), Some(feature.format().number()), "{feature:?}");
        }
    }

    #[test]
    fn the_newest_format_has_every_feature_and_the_first_none() {
        for &feature in Feature::ALL {
            assert!(Format::NEWEST.has(feature), "{feature:?}");
            assert!(!Format::FIRST.has(feature), "{feature:?}");
        }
    }

    #[test]
    fn a_feature_begins_with_its_format() {
        assert_eq!([3, 4, 5].map(|number| Format(number).has(Arrays)), [false, true, true]);
    }
}
