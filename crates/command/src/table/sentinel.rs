//! Rows of the Redis Sentinel commands with which clients discover a server.

use meridian_topology::Feature;

use crate::{Arity::Exactly, CommandSpec as Row, Flags, doc::Arg, spec::Group::Server};

const NAME: &[Arg] = &[Arg::string("master-name")];

/// A subcommand that only reports. Unlike in Redis it is not administrative, because it shows a client its own database.
const fn report(name: &'static str, arity: crate::Arity) -> Row {
    Row::local(name, Server, arity).flags(Flags::ANYTIME.union(Flags::NOSCRIPT)).since(Feature::Sentinel)
}

pub(super) const SENTINEL: Row = Row::container("SENTINEL", Server).since(Feature::Sentinel).doc(
    "2.8.4",
    "A container for Redis Sentinel commands.",
    "Depends on subcommand.",
);

pub(super) const SENTINEL_GET_MASTER_ADDR_BY_NAME: Row =
    report("SENTINEL|GET-MASTER-ADDR-BY-NAME", Exactly(3))
        .args(NAME)
        .doc(
            "2.8.4",
            "Returns the address of the process that a client should use.",
            "O(N) where N is the number of nodes",
        )
        .differs("A master name is the name of a database. A process without a quorum answers `IDONTKNOW`.");

pub(super) const SENTINEL_MASTER: Row = report("SENTINEL|MASTER", Exactly(3)).args(NAME).doc(
    "2.8.4",
    "Describes the process that a client should use.",
    "O(N) where N is the number of nodes",
);

pub(super) const SENTINEL_MASTERS: Row = report("SENTINEL|MASTERS", Exactly(2)).doc(
    "2.8.4",
    "Lists the masters that the client may see.",
    "O(N) where N is the number of nodes",
);

pub(super) const SENTINEL_REPLICAS: Row = report("SENTINEL|REPLICAS", Exactly(3))
    .args(NAME)
    .doc(
        "5.0.0",
        "Lists the addresses that answer as replicas of the database.",
        "O(N) where N is the number of nodes",
    )
    .differs("The list is empty unless the nodes have `monitored_listen`.");

pub(super) const SENTINEL_SLAVES: Row = report("SENTINEL|SLAVES", Exactly(3)).args(NAME).doc(
    "2.8.0",
    "The earlier name of SENTINEL REPLICAS.",
    "O(N) where N is the number of nodes",
);

pub(super) const SENTINEL_SENTINELS: Row = report("SENTINEL|SENTINELS", Exactly(3)).args(NAME).doc(
    "2.8.4",
    "Lists the other nodes that answer as Sentinels.",
    "O(N) where N is the number of nodes",
);

pub(super) const SENTINEL_CKQUORUM: Row =
    report("SENTINEL|CKQUORUM", Exactly(3)).since(Feature::SentinelProbes).args(NAME).doc(
        "2.8.4",
        "Checks that the process reaches a quorum of the database's replicas.",
        "O(N) where N is the number of nodes",
    );

pub(super) const SENTINEL_MYID: Row = report("SENTINEL|MYID", Exactly(2)).since(Feature::SentinelProbes).doc(
    "6.2.0",
    "Returns the id under which other Sentinels list this one.",
    "O(1)",
);

pub(super) const SENTINEL_HELP: Row =
    report("SENTINEL|HELP", Exactly(2)).doc("6.2.0", "Lists the subcommands of SENTINEL.", "O(1)");
