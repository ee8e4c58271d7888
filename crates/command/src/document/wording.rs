//! Texts that the command reference prints instead of those in the command table.
//!
//! Scripts in log entries without `Feature::NoIntrospectionInLog` may call `COMMAND DOCS` and `HELP`. The table's
//! summary and complexity of a command from those formats are therefore replicated state, and can be reworded only
//! here.

use crate::CommandSpec;

/// Summaries by command name.
const SUMMARIES: &[(&str, &str)] = &[
    ("ACL|GENTOKEN", "Generates an HTTP token, to be added as the user's password with `ACL SETUSER`."),
    ("ACL|RESTTOKEN", "Returns the HTTP token for a user name and password."),
    ("ARGREP", "Returns the indexes in a range of an array whose values match a string or a pattern."),
    ("ARINSERT", "Inserts values into an array after the last inserted one."),
    ("ARLEN", "Returns the length of an array: its highest used index plus 1."),
    ("ARMSET", "Sets the elements at several indexes of an array."),
    ("ARNEXT", "Returns the index of the next ARINSERT."),
    (
        "AROP",
        "Returns the sum, minimum, maximum, bitwise combination or count of the elements in a range of an array.",
    ),
    ("ARRING", "Inserts values into an array that is used as a ring buffer of a given size."),
    ("ARSEEK", "Sets the index of the next ARINSERT or ARRING."),
    ("ARSET", "Sets consecutive elements of an array, starting at an index."),
    ("CLIENT|CACHING", "Sets whether the keys of the next command are tracked."),
    ("CLIENT|CONSISTENCY", "Sets or returns the connection's read consistency level."),
    ("CLIENT|GETREDIR", "Returns the id of the connection that invalidation messages are redirected to."),
    (
        "CLIENT|IDEMPOTENCY",
        "Sets an idempotency key, so that the next write is applied once even if it is retried.",
    ),
    ("CLIENT|PAUSE", "Suspends command processing for a given time."),
    ("CLIENT|SETINFO", "Sets the name or version of the connection's client library."),
    ("CLIENT|TRACKING", "Enables or disables invalidation messages for client-side caching."),
    ("CLIENT|TRACKINGINFO", "Returns the connection's tracking settings."),
    ("CLUSTER|REPLICAS", "Lists the followers of the shards that a node leads."),
    ("CLUSTER|SLAVES", "Lists the followers of the shards that a node leads."),
    ("COMMAND|GETKEYSANDFLAGS", "Returns the keys of a command and their access flags."),
    ("CONFIG|GET", "Returns the settings that match the patterns."),
    ("DEBUG", "Provides the subcommands that the test suites of client libraries need."),
    ("DELEX", "Deletes a key, optionally depending on its value or digest."),
    ("DISCARD", "Discards the transaction."),
    ("DUMP", "Serializes the value of a key in RDB format."),
    ("EVALSHA", "Executes a cached script by its SHA-1."),
    ("EVALSHA_RO", "Executes a cached read-only script by its SHA-1."),
    ("FUNCTION|KILL", "Kills running read-only functions."),
    ("HOTKEYS|RESET", "Discards the hot key results."),
    ("HOTKEYS|START", "Starts tracking hot keys."),
    ("HOTKEYS|STOP", "Stops tracking hot keys and keeps the results."),
    ("HPERSIST", "Removes the expiry of fields."),
    ("HSETNX", "Sets a field of a hash if the field does not exist."),
    ("INFO", "Returns server information and statistics."),
    ("JSON.ARRINDEX", "Returns the first index of a value in the arrays at a path."),
    ("JSON.TOGGLE", "Toggles the booleans at a path."),
    ("LATENCY|DOCTOR", "Returns a latency report."),
    ("LINSERT", "Inserts an element before or after another one in a list."),
    ("LOLWUT", "Displays computer art."),
    ("LPUSH", "Prepends elements to a list, creating it if necessary."),
    ("LPUSHX", "Prepends elements to an existing list."),
    ("MEMORY|DOCTOR", "Returns a report on memory problems."),
    ("MEMORY|MALLOC-STATS", "Returns allocator statistics."),
    ("MONITOR", "Streams every command that this process receives."),
    ("MSETEX", "Sets several keys with an expiry; optionally only if all or none of them exist."),
    ("PFCOUNT", "Estimates the cardinality of a HyperLogLog, or of the union of several."),
    ("PSYNC", "Streams the database to a replica."),
    ("READWRITE", "Disables follower reads on the connection."),
    ("REPLCONF", "Configures a subsequent `SYNC` or `PSYNC`."),
    ("RESTORE", "Creates a key from a `DUMP` payload."),
    ("RPUSH", "Appends elements to a list, creating it if necessary."),
    ("RPUSHX", "Appends elements to an existing list."),
    (
        "SCAN",
        "Iterates over the keys. With `WITHTYPE`, an Upstash extension, each key is followed by its type.",
    ),
    ("SCRIPT|EXISTS", "Checks whether scripts are in the script cache."),
    ("SCRIPT|FLUSH", "Empties the script cache."),
    ("SCRIPT|KILL", "Kills running read-only scripts."),
    ("SCRIPT|LOAD", "Adds a script to the script cache and returns its SHA-1."),
    ("SDIFF", "Returns the difference between the first set and the others."),
    ("SDIFFSTORE", "Stores the difference between the first set and the others."),
    ("SET", "Sets the string value of a key, overwriting a value of any type."),
    ("SINTER", "Returns the intersection of sets."),
    ("SINTERCARD", "Counts the members of the intersection of sets."),
    ("SINTERSTORE", "Stores the intersection of sets."),
    ("SISMEMBER", "Checks whether a value is a member of a set."),
    ("SLOWLOG|RESET", "Clears the slow log."),
    ("SMISMEMBER", "Checks whether each of several values is a member of a set."),
    ("SUNION", "Returns the union of sets."),
    ("SUNIONSTORE", "Stores the union of sets."),
    ("WATCH", "Makes the next `EXEC` fail if one of the keys changes."),
    ("XACK", "Acknowledges pending entries and returns their number."),
    ("XACKDEL", "Acknowledges entries and deletes them, optionally depending on other consumer groups."),
    ("XADD", "Appends an entry to a stream, creating the stream if necessary."),
    ("XAUTOCLAIM", "Transfers pending entries with a minimum idle time to a consumer."),
    ("XCLAIM", "Transfers pending entries to another consumer."),
    ("XDELEX", "Deletes entries, optionally depending on consumer groups, and returns a status for each."),
    ("XGROUP|CREATE", "Creates a consumer group."),
    ("XGROUP|CREATECONSUMER", "Creates a consumer in a group."),
    ("XINFO|CONSUMERS", "Lists the consumers of a group."),
    ("XINFO|GROUPS", "Lists the consumer groups of a stream."),
    ("XINFO|STREAM", "Describes a stream; with `FULL`, also its entries and consumer groups."),
    ("XPENDING", "Returns the pending entries of a consumer group."),
    ("XREAD", "Returns the entries after the given ids from streams; optionally blocks."),
    ("XREADGROUP", "Returns new or pending entries to a consumer of a group; optionally blocks."),
    ("XSETID", "Sets the last generated id of a stream."),
];

/// Complexities by command name.
const COMPLEXITIES: &[(&str, &str)] = &[
    ("XADD", "O(1); O(N) when trimming, where N is the number of entries removed"),
    ("XTRIM", "O(N) where N is the number of entries removed"),
];

/// The command's summary in the reference.
pub(super) fn summary(spec: &CommandSpec) -> &'static str {
    find(SUMMARIES, spec).unwrap_or(spec.docs.summary)
}

/// The command's complexity in the reference, without a final period.
pub(super) fn complexity(spec: &CommandSpec) -> &'static str {
    find(COMPLEXITIES, spec).unwrap_or(spec.docs.complexity).trim_end_matches('.')
}

fn find(texts: &[(&'static str, &'static str)], spec: &CommandSpec) -> Option<&'static str> {
    texts.iter().find(|(name, _)| *name == spec.name).map(|(_, text)| *text)
}

#[cfg(test)]
mod tests {
    use meridian_topology::Feature;

    use super::{COMPLEXITIES, SUMMARIES};
    use crate::table::rows;

    #[test]
    fn only_commands_before_format_5_are_reworded() {
        for (name, _) in SUMMARIES.iter().chain(COMPLEXITIES) {
            assert!(
                rows().any(|spec| spec.name == *name && !spec.format.has(Feature::NoIntrospectionInLog)),
                "{name}"
            );
        }
    }
}
