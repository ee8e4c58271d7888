//! Rows of the set commands.

use meridian_topology::Feature;

use crate::{
    Arity::{AtLeast, Exactly},
    CommandSpec as Row, Flags, KeyFlags, KeySpec,
    doc::Arg,
    spec::Group::Set,
};

const KEY: Arg = Arg::key("key", 0);
const DELETES: KeyFlags = KeyFlags::RW.union(KeyFlags::DELETE);

pub(super) const SADD: Row = Row::write("SADD", Set, AtLeast(3))
    .keys(&[KeySpec::at(1, KeyFlags::ADDS)])
    .denyoom()
    .fast()
    .args(&[KEY, Arg::string("member").multiple()])
    .doc("1.0.0", "Adds members to a set.", "O(N) where N is the number of members named.");

pub(super) const SREM: Row = Row::write("SREM", Set, AtLeast(3))
    .keys(&[KeySpec::at(1, DELETES)])
    .fast()
    .args(&[KEY, Arg::string("member").multiple()])
    .doc(
        "1.0.0",
        "Removes members from a set, and the set with its last member.",
        "O(N) where N is the number of members named.",
    );

pub(super) const SISMEMBER: Row = Row::read("SISMEMBER", Set, Exactly(3))
    .keys(&[KeySpec::at(1, KeyFlags::METADATA)])
    .fast()
    .args(&[KEY, Arg::string("member")])
    .doc("1.0.0", "Tells whether something is a member of a set.", "O(1)")
    .further_options(&["XX"])
    .differs("Also takes Valkey's `XX`, with which a missing key gives -1.");

pub(super) const SMISMEMBER: Row = Row::read("SMISMEMBER", Set, AtLeast(3))
    .keys(&[KeySpec::at(1, KeyFlags::READ)])
    .fast()
    .args(&[KEY, Arg::string("member").multiple()])
    .doc(
        "6.2.0",
        "Tells of several things whether they are members of a set.",
        "O(N) where N is the number of members named.",
    );

pub(super) const SCARD: Row = Row::read("SCARD", Set, Exactly(2))
    .keys(&[KeySpec::at(1, KeyFlags::METADATA)])
    .fast()
    .args(&[KEY])
    .doc("1.0.0", "Returns how many members a set has.", "O(1)");

pub(super) const SMEMBERS: Row = Row::read("SMEMBERS", Set, Exactly(2))
    .keys(&[KeySpec::at(1, KeyFlags::READ)])
    .tips(&["nondeterministic_output_order"])
    .args(&[KEY])
    .doc("1.0.0", "Returns all members of a set.", "O(N) where N is the size of the set.");

pub(super) const SPOP: Row = Row::write("SPOP", Set, AtLeast(2))
    .keys(&[KeySpec::at(1, KeyFlags::TAKE)])
    .fast()
    .tips(&["nondeterministic_output"])
    .args(&[KEY, Arg::integer("count").since("3.2.0").optional()])
    .doc(
        "1.0.0",
        "Removes random members from a set and returns them.",
        "O(N) where N is the number of members removed.",
    );

pub(super) const SRANDMEMBER: Row = Row::read("SRANDMEMBER", Set, AtLeast(2))
    .keys(&[KeySpec::at(1, KeyFlags::READ)])
    .tips(&["nondeterministic_output"])
    .args(&[KEY, Arg::integer("count").since("2.6.0").optional()])
    .doc("1.0.0", "Returns random members of a set.", "O(N) where N is the number of members returned.");

pub(super) const SMOVE: Row = Row::write("SMOVE", Set, Exactly(4))
    .keys(&[KeySpec::at(1, KeyFlags::TAKE), KeySpec::at(2, KeyFlags::ADDS)])
    .fast()
    .args(&[Arg::key("source", 0), Arg::key("destination", 1), Arg::string("member")])
    .doc("1.0.0", "Moves a member from one set to another.", "O(1)");

pub(super) const SINTER: Row = Row::read("SINTER", Set, AtLeast(2))
    .keys(&[KeySpec::rest(1, 1, KeyFlags::READ)])
    .tips(&["nondeterministic_output_order"])
    .args(&[KEY.multiple()])
    .doc(
        "1.0.0",
        "Returns what is in all of several sets.",
        "O(N*M) at worst, where N is the size of the smallest set and M the number of sets.",
    );

pub(super) const SINTERSTORE: Row = Row::write("SINTERSTORE", Set, AtLeast(3))
    .keys(&[KeySpec::at(1, KeyFlags::UPDATES), KeySpec::rest(2, 1, KeyFlags::READ)])
    .denyoom()
    .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()])
    .doc(
        "1.0.0",
        "Stores what is in all of several sets.",
        "O(N*M) at worst, where N is the size of the smallest set and M the number of sets.",
    );

pub(super) const SINTERCARD: Row = Row::read("SINTERCARD", Set, AtLeast(3))
    .flags(Flags::MOVABLE_KEYS)
    .keys(&[KeySpec::counted(1, KeyFlags::READ)])
    .args(&[Arg::integer("numkeys"), KEY.multiple(), Arg::integer("limit").token("LIMIT").optional()])
    .doc(
        "7.0.0",
        "Counts what is in all of several sets.",
        "O(N*M) at worst, where N is the size of the smallest set and M the number of sets.",
    );

pub(super) const SUNION: Row = Row::read("SUNION", Set, AtLeast(2))
    .keys(&[KeySpec::rest(1, 1, KeyFlags::READ)])
    .tips(&["nondeterministic_output_order"])
    .args(&[KEY.multiple()])
    .doc(
        "1.0.0",
        "Returns what is in any of several sets.",
        "O(N) where N is the number of members of all sets.",
    );

pub(super) const SUNIONSTORE: Row = Row::write("SUNIONSTORE", Set, AtLeast(3))
    .keys(&[KeySpec::at(1, KeyFlags::REPLACE), KeySpec::rest(2, 1, KeyFlags::READ)])
    .denyoom()
    .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()])
    .doc(
        "1.0.0",
        "Stores what is in any of several sets.",
        "O(N) where N is the number of members of all sets.",
    );

pub(super) const SDIFF: Row = Row::read("SDIFF", Set, AtLeast(2))
    .keys(&[KeySpec::rest(1, 1, KeyFlags::READ)])
    .tips(&["nondeterministic_output_order"])
    .args(&[KEY.multiple()])
    .doc(
        "1.0.0",
        "Returns what is in the first set and in none of the others.",
        "O(N) where N is the number of members of all sets.",
    );

pub(super) const SDIFFSTORE: Row = Row::write("SDIFFSTORE", Set, AtLeast(3))
    .keys(&[KeySpec::at(1, KeyFlags::REPLACE), KeySpec::rest(2, 1, KeyFlags::READ)])
    .denyoom()
    .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()])
    .doc(
        "1.0.0",
        "Stores what is in the first set and in none of the others.",
        "O(N) where N is the number of members of all sets.",
    );

pub(super) const SSCAN: Row = Row::read("SSCAN", Set, AtLeast(3))
    .keys(&[KeySpec::at(1, KeyFlags::READ)])
    .tips(&["nondeterministic_output"])
    .args(&[
        KEY,
        Arg::integer("cursor"),
        Arg::pattern("pattern").token("MATCH").optional(),
        Arg::integer("count").token("COUNT").optional(),
    ])
    .doc(
        "2.8.0",
        "Walks over the members of a set.",
        "O(1) for every call; O(N) for a whole walk, where N is the size of the set.",
    );

const MEMBERS: Arg =
    Arg::block("members", &[Arg::integer("nummembers"), Arg::string("member").multiple()]).token("MEMBERS");
const CONDITION: Arg = Arg::one_of(
    "condition",
    &[Arg::word("nx", "NX"), Arg::word("xx", "XX"), Arg::word("gt", "GT"), Arg::word("lt", "LT")],
)
.optional();
const UPDATED_KEY: &[KeySpec] = &[KeySpec::at(1, KeyFlags::UPDATES)];
const READ_KEY: &[KeySpec] = &[KeySpec::at(1, KeyFlags::READ)];
const PER_MEMBER: &str = "O(N) where N is the number of members named.";

/// The row of a command that changes the expiries of members.
const fn expiry_write(name: &'static str, arity: u16, summary: &'static str) -> Row {
    Row::write(name, Set, AtLeast(arity))
        .keys(UPDATED_KEY)
        .fast()
        .since(Feature::Redis812)
        .doc("8.12.0", summary, PER_MEMBER)
}

/// The row of a command that reads the expiries of members.
const fn expiry_read(name: &'static str, summary: &'static str) -> Row {
    Row::read(name, Set, AtLeast(5))
        .keys(READ_KEY)
        .fast()
        .since(Feature::Redis812)
        .args(&[KEY, MEMBERS])
        .doc("8.12.0", summary, PER_MEMBER)
}

pub(super) const SEXPIRE: Row = expiry_write("SEXPIRE", 6, "Makes members expire after a number of seconds.")
    .args(&[KEY, Arg::integer("seconds"), CONDITION, MEMBERS]);

pub(super) const SPEXPIRE: Row =
    expiry_write("SPEXPIRE", 6, "Makes members expire after a number of milliseconds.").args(&[
        KEY,
        Arg::integer("milliseconds"),
        CONDITION,
        MEMBERS,
    ]);

pub(super) const SEXPIREAT: Row =
    expiry_write("SEXPIREAT", 6, "Makes members expire at a Unix time in seconds.").args(&[
        KEY,
        Arg::unix_time("unix-time-seconds"),
        CONDITION,
        MEMBERS,
    ]);

pub(super) const SPEXPIREAT: Row =
    expiry_write("SPEXPIREAT", 6, "Makes members expire at a Unix time in milliseconds.").args(&[
        KEY,
        Arg::unix_time("unix-time-milliseconds"),
        CONDITION,
        MEMBERS,
    ]);

pub(super) const STTL: Row =
    expiry_read("STTL", "Returns the seconds until members expire.").tips(&["nondeterministic_output"]);

pub(super) const SPTTL: Row =
    expiry_read("SPTTL", "Returns the milliseconds until members expire.").tips(&["nondeterministic_output"]);

pub(super) const SEXPIRETIME: Row =
    expiry_read("SEXPIRETIME", "Returns the Unix time in seconds at which members expire.");

pub(super) const SPEXPIRETIME: Row =
    expiry_read("SPEXPIRETIME", "Returns the Unix time in milliseconds at which members expire.");

pub(super) const SPERSIST: Row =
    expiry_write("SPERSIST", 5, "Removes the expiry of members.").args(&[KEY, MEMBERS]);

pub(super) const SADDEX: Row =
    expiry_write("SADDEX", 5, "Adds members to a set, and sets their expiry.").denyoom().args(&[
        KEY,
        Arg::one_of("condition", &[Arg::word("mnx", "MNX"), Arg::word("mxx", "MXX")]).optional(),
        Arg::one_of(
            "expiration",
            &[
                Arg::integer("seconds").token("EX"),
                Arg::integer("milliseconds").token("PX"),
                Arg::unix_time("unix-time-seconds").token("EXAT"),
                Arg::unix_time("unix-time-milliseconds").token("PXAT"),
                Arg::word("keepttl", "KEEPTTL"),
            ],
        )
        .optional(),
        MEMBERS,
    ]);

pub(super) const SUNIONCARD: Row = Row::read("SUNIONCARD", Set, AtLeast(3))
    .flags(Flags::MOVABLE_KEYS)
    .keys(&[KeySpec::counted(1, KeyFlags::READ)])
    .since(Feature::Redis812)
    .args(&[
        Arg::integer("numkeys"),
        KEY.multiple(),
        Arg::word("approx", "APPROX").optional(),
        Arg::integer("limit").token("LIMIT").optional(),
    ])
    .doc(
        "8.10.0",
        "Counts the members of the union of sets.",
        "O(N) where N is the number of members of all sets.",
    )
    .differs("The count is exact also with `APPROX`.");

pub(super) const SDIFFCARD: Row = Row::read("SDIFFCARD", Set, AtLeast(3))
    .flags(Flags::MOVABLE_KEYS)
    .keys(&[KeySpec::counted(1, KeyFlags::READ)])
    .since(Feature::Redis812)
    .args(&[Arg::integer("numkeys"), KEY.multiple(), Arg::integer("limit").token("LIMIT").optional()])
    .doc(
        "8.10.0",
        "Counts the members of the first set that none of the others has.",
        "O(N) where N is the number of members of all sets.",
    );
