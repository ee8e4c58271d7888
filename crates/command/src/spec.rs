//! Defines `CommandSpec`, one row of the command table, and the types of its fields.
//!
//! Rows are built by `const fn`s, so an invalid row fails to compile. Properties that follow from a row (ACL
//! categories, Redis' legacy key positions, the flags of `COMMAND`) are computed instead of being listed in it.

use bitflags::bitflags;
use meridian_topology::{Feature, Format};

use crate::{
    Categories, KeyFlags, KeySpec,
    doc::{Arg, Docs},
};

/// The number of words in a call, including the command and subcommand names, as Redis counts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arity {
    /// Exactly this many.
    Exactly(u16),
    /// This many or more.
    AtLeast(u16),
}

impl Arity {
    /// Whether a call of `count` arguments (name included) fits.
    pub const fn admits(self, count: usize) -> bool {
        match self {
            Arity::Exactly(wanted) => count == wanted as usize,
            Arity::AtLeast(wanted) => count >= wanted as usize,
        }
    }

    /// The arity as `COMMAND` prints it: negative for "at least".
    pub const fn redis(self) -> i64 {
        match self {
            Arity::Exactly(count) => count as i64,
            Arity::AtLeast(count) => -(count as i64),
        }
    }
}

/// Whether the command may change data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Never changes data: may be answered by a leader under its lease.
    Read,
    /// May change data: goes through the log.
    Write,
    /// Touches no keyspace.
    Neither,
}

/// Where a command is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// On the one shard that owns all its keys.
    Keys,
    /// Split into one call per shard, each with that shard's keys (MGET, MSET, DEL).
    SplitKeys,
    /// On the shard that owns all its keys, or on any shard if it has none. The call carries the shard's slots,
    /// because a script may access keys that it does not declare.
    Script,
    /// On one shard of the database, the same for all clients. This is for state that all shards have in common.
    FirstShard,
    /// On every shard of the database.
    AllShards,
    /// On the shard that its cursor names (SCAN).
    Cursor,
    /// On the shard of the slot that its first argument names.
    Slot,
    /// On one random shard, weighted by its number of keys (RANDOMKEY).
    RandomShard,
    /// In the process the client is connected to.
    Local,
}

impl Route {
    /// Whether the command covers the database's whole keyspace, across all shards.
    pub fn is_about_all(self) -> bool {
        matches!(self, Route::AllShards | Route::RandomShard)
    }
}

/// The number of low bits of a SCAN cursor that hold the hash of the next key to scan. The slot is above them. A
/// cursor stays below 2^53, because clients may store it as a double.
pub const CURSOR_HASH_BITS: u32 = 32;

/// How the replies of several shards are merged into one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// There is only one reply.
    Single,
    /// Integers are added.
    Sum,
    /// `+OK` if all shards reply `+OK`, otherwise the first error.
    AllOk,
    /// Array elements are merged in the order of the keys in the call (MGET).
    ByKey,
    /// Arrays are concatenated (KEYS).
    Concat,
    /// The first reply that is not an error, if there is one (SCRIPT KILL).
    AnyOk,
    /// Arrays of 0 and 1 are combined by element-wise OR (SCRIPT EXISTS).
    Either,
}

/// Which arguments of a command are channels that need ACL permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channels {
    /// None.
    None,
    /// The first (PUBLISH).
    First,
    /// All (SUBSCRIBE).
    All,
    /// All, and they are patterns (PSUBSCRIBE).
    Patterns,
}

bitflags! {
    /// The command properties that cannot be derived from other fields. Most are Redis' `COMMAND` flags.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Flags: u32 {
        /// Constant or logarithmic time: category `@fast` instead of `@slow`.
        const FAST = 1 << 0;
        /// Refused when memory is full.
        const DENYOOM = 1 << 1;
        /// For administrators.
        const ADMIN = 1 << 2;
        /// May block the client.
        const BLOCKING = 1 << 3;
        /// Not allowed in scripts.
        const NOSCRIPT = 1 << 4;
        /// Permitted before AUTH.
        const NO_AUTH = 1 << 5;
        /// Permitted while data is being loaded.
        const LOADING = 1 << 6;
        /// Permitted on a stale replica.
        const STALE = 1 << 7;
        /// Not shown by MONITOR.
        const SKIP_MONITOR = 1 << 8;
        /// Not shown in SLOWLOG.
        const SKIP_SLOWLOG = 1 << 9;
        /// Publishes or subscribes.
        const PUBSUB = 1 << 10;
        /// Not allowed inside MULTI.
        const NO_MULTI = 1 << 11;
        /// The key positions depend on the arguments.
        const MOVABLE_KEYS = 1 << 12;
        /// Category `@dangerous` although not `ADMIN`.
        const DANGEROUS = 1 << 13;
        /// May be replicated though it only reads.
        const MAY_REPLICATE = 1 << 14;
        /// Has subcommands, each with its own row.
        const CONTAINER = 1 << 15;
        /// May be run while a script is busy.
        const ALLOW_BUSY = 1 << 16;
        /// Not allowed while a replica loads data in the background.
        const NO_ASYNC_LOADING = 1 << 17;
        /// May be called without any key (EVAL).
        const NO_MANDATORY_KEYS = 1 << 18;
        /// Implies ASKING: allowed for a slot that is being imported.
        const ASKING = 1 << 19;
        /// Used only inside the cluster: clients can neither call nor see it.
        const INTERNAL = 1 << 20;
        /// Goes through the log although Redis does not call it a write (EVAL).
        const LOGGED = 1 << 21;
        /// Affects all users of the server, although Redis does not mark it as an admin command.
        const FOR_ALL = 1 << 22;
    }
}

impl Flags {
    /// Allowed while loading and on a stale replica, like most administration and connection commands.
    pub const ANYTIME: Flags = Flags::LOADING.union(Flags::STALE);
}

/// The family a command belongs to, as in Redis' documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Group {
    Generic,
    String,
    Bitmap,
    List,
    Set,
    #[strum(serialize = "sorted-set")]
    SortedSet,
    Hash,
    Stream,
    Geo,
    HyperLogLog,
    Array,
    Json,
    Search,
    Bloom,
    PubSub,
    Transactions,
    Scripting,
    Connection,
    Server,
    Cluster,
}

/// The definition of one command: a row of the command table.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    /// The name in upper case. A subcommand is written as `CLIENT|ID`.
    pub name: &'static str,
    pub group: Group,
    /// The arity in Redis, which `COMMAND` shows. See [`CommandSpec::admits`].
    pub arity: Arity,
    /// The options of Valkey with which a call may go on beyond an exact arity.
    pub further_options: &'static [&'static str],
    pub access: Access,
    pub flags: Flags,
    pub keys: &'static [KeySpec],
    pub channels: Channels,
    pub route: Route,
    pub merge: Merge,
    /// ACL categories that replace the one derived from `group`.
    pub family: Option<Categories>,
    /// Hints for clients, as in `COMMAND INFO`.
    pub tips: &'static [&'static str],
    /// The first cluster format whose replicas know the command.
    pub format: Format,
    /// The data for `COMMAND DOCS`.
    pub docs: Docs,
}

impl CommandSpec {
    const fn new(
        name: &'static str,
        group: Group,
        arity: Arity,
        access: Access,
        route: Route,
    ) -> CommandSpec {
        CommandSpec {
            name,
            group,
            arity,
            further_options: &[],
            access,
            flags: Flags::empty(),
            keys: &[],
            channels: Channels::None,
            route,
            merge: Merge::Single,
            family: None,
            tips: &[],
            format: Format::FIRST,
            docs: Docs::EMPTY,
        }
    }

    /// A read-only keyspace command.
    pub const fn read(name: &'static str, group: Group, arity: Arity) -> CommandSpec {
        CommandSpec::new(name, group, arity, Access::Read, Route::Keys)
    }

    /// A keyspace command that may change data.
    pub const fn write(name: &'static str, group: Group, arity: Arity) -> CommandSpec {
        CommandSpec::new(name, group, arity, Access::Write, Route::Keys)
    }

    /// An internal command that proxies or leaders send to shards. Clients cannot call it.
    pub const fn internal(name: &'static str, arity: Arity) -> CommandSpec {
        CommandSpec::new(name, Group::Server, arity, Access::Write, Route::Keys)
            .flags(Flags::INTERNAL)
            .family(Categories::empty())
    }

    /// A command that is answered by the process that the client is connected to.
    pub const fn local(name: &'static str, group: Group, arity: Arity) -> CommandSpec {
        CommandSpec::new(name, group, arity, Access::Neither, Route::Local)
    }

    /// A scripting command that shards execute.
    pub const fn scripting(name: &'static str, arity: Arity, access: Access) -> CommandSpec {
        CommandSpec::new(name, Group::Scripting, arity, access, Route::AllShards).flags(Flags::NOSCRIPT)
    }

    /// A container: the name before the `|` of subcommands, which cannot be called alone.
    pub const fn container(name: &'static str, group: Group) -> CommandSpec {
        CommandSpec::local(name, group, Arity::AtLeast(2)).flags(Flags::CONTAINER).family(Categories::empty())
    }

    /// Lets a call go on beyond its exact arity, if one of these options comes next.
    pub const fn further_options(mut self, options: &'static [&'static str]) -> CommandSpec {
        self.further_options = options;
        self
    }

    /// Whether a call has a permitted length. `args` follow the `name` words of its name.
    #[inline]
    pub fn admits(&self, name: usize, args: &[&[u8]]) -> bool {
        self.arity.admits(name + args.len()) || self.has_further_option(name, args)
    }

    #[cold]
    fn has_further_option(&self, name: usize, args: &[&[u8]]) -> bool {
        let Arity::Exactly(count) = self.arity else { return false };
        let next = args.get(usize::from(count) - name);
        next.is_some_and(|next| {
            self.further_options.iter().any(|one| next.eq_ignore_ascii_case(one.as_bytes()))
        })
    }

    /// Sets the key specifications.
    pub const fn keys(mut self, keys: &'static [KeySpec]) -> CommandSpec {
        self.keys = keys;
        self
    }

    /// Sets which arguments are channels.
    pub const fn channels(mut self, channels: Channels) -> CommandSpec {
        self.channels = channels;
        self
    }

    /// Adds flags.
    pub const fn flags(mut self, flags: Flags) -> CommandSpec {
        self.flags = self.flags.union(flags);
        self
    }

    /// Marks a local command as a read.
    pub const fn reads(mut self) -> CommandSpec {
        self.access = Access::Read;
        self
    }

    /// Marks the command as affecting all users of the server.
    pub const fn for_all(self) -> CommandSpec {
        self.flags(Flags::FOR_ALL)
    }

    /// Marks the command as taking constant or logarithmic time.
    pub const fn fast(self) -> CommandSpec {
        self.flags(Flags::FAST)
    }

    /// Marks the command as rejected when memory is full.
    pub const fn denyoom(self) -> CommandSpec {
        self.flags(Flags::DENYOOM)
    }

    /// Sets where the command runs and how the replies of several shards are merged.
    pub const fn route(mut self, route: Route, merge: Merge) -> CommandSpec {
        self.route = route;
        self.merge = merge;
        self
    }

    /// Replaces the ACL category derived from the group.
    pub const fn family(mut self, family: Categories) -> CommandSpec {
        self.family = Some(family);
        self
    }

    /// Sets the hints for clients.
    pub const fn tips(mut self, tips: &'static [&'static str]) -> CommandSpec {
        self.tips = tips;
        self
    }

    /// Names the feature that introduces the command. The command is rejected until the cluster's format has it.
    pub const fn since(mut self, feature: Feature) -> CommandSpec {
        self.format = feature.format();
        self
    }

    /// Sets the Redis version that introduced the command, a one-sentence summary, and the time complexity.
    pub const fn doc(
        mut self,
        since: &'static str,
        summary: &'static str,
        complexity: &'static str,
    ) -> CommandSpec {
        self.docs.since = since;
        self.docs.summary = summary;
        self.docs.complexity = complexity;
        self
    }

    /// Sets the grammar of the arguments.
    pub const fn args(mut self, args: &'static [Arg]) -> CommandSpec {
        self.docs.args = args;
        self
    }

    /// Describes a deliberate difference from Redis, in a sentence.
    pub const fn differs(mut self, differs: &'static str) -> CommandSpec {
        self.docs.differs = differs;
        self
    }

    /// Marks the command as for internal use in `COMMAND DOCS`.
    pub const fn system(mut self) -> CommandSpec {
        self.docs.system = true;
        self
    }

    /// Sets the Redis version that deprecated the command, and its replacement.
    pub const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> CommandSpec {
        self.docs.deprecated = Some((since, replaced_by));
        self
    }

    /// Whether it may change data and so goes through the log.
    pub const fn is_write(&self) -> bool {
        matches!(self.access, Access::Write) || self.flags.contains(Flags::LOGGED)
    }

    /// Whether MONITOR shows the command. Scripts are shown regardless of their flags, before the commands that they
    /// call.
    pub fn is_monitored(&self) -> bool {
        self.route == Route::Script || !self.flags.intersects(Flags::SKIP_MONITOR | Flags::ADMIN)
    }

    /// Whether this is an administration command, which the audit log always records.
    pub const fn is_administration(&self) -> bool {
        self.flags.intersects(Flags::ADMIN.union(Flags::FOR_ALL))
    }

    /// Whether the command has subcommands. It may still be callable without one.
    pub const fn is_container(&self) -> bool {
        self.flags.contains(Flags::CONTAINER)
    }

    /// Whether the command is internal, so that clients cannot call it.
    pub const fn is_internal(&self) -> bool {
        self.flags.contains(Flags::INTERNAL)
    }

    /// Whether a call's running time grows with the size of its keys' values, or with the number of keys.
    #[inline]
    pub fn grows(&self) -> bool {
        // Commands that replace or remove values (MSET, DEL) do not read them.
        let looks = |keys: &KeySpec| keys.flags.intersects(KeyFlags::RO.union(KeyFlags::RW));
        !self.flags.contains(Flags::FAST)
            && !self.docs.complexity.starts_with("O(1)")
            && (self.keys.is_empty() || self.keys.iter().any(looks))
    }

    /// Whether this call may block. `call` is the whole call, name first.
    ///
    /// Stream commands block only with the `BLOCK` option.
    #[inline]
    pub fn may_block(&self, call: &[&[u8]]) -> bool {
        self.flags.contains(Flags::BLOCKING)
            && (!matches!(self.group, Group::Stream) || crate::table::read_waits(call).next().is_some())
    }

    /// Whether the command may change a key. PFCOUNT is a read, but stores its result.
    pub fn may_change_keys(&self) -> bool {
        self.is_write() || self.name == "PFCOUNT"
    }

    /// The positions of the `BLOCK` timeouts, in milliseconds, in a call of XREAD or XREADGROUP; empty for other
    /// commands. `call` is the whole call, name first. A position may be past its end.
    pub fn waits_at(&self, call: &[&[u8]]) -> Vec<usize> {
        if self.flags.contains(Flags::BLOCKING) && matches!(self.group, Group::Stream) {
            crate::table::read_waits(call).collect()
        } else {
            Vec::new()
        }
    }

    /// The name of the container, if this is a subcommand.
    pub fn parent(&self) -> Option<&'static str> {
        self.name.split_once('|').map(|(parent, _)| parent)
    }

    /// All of its ACL categories, as Redis computes them.
    pub fn acl_categories(&self) -> Categories {
        Categories::of(self)
    }
}
