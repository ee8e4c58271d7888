//! Rows of the search commands. They are RediSearch's commands, so their `since` versions are RediSearch's.

use meridian_topology::Feature;

use crate::{
    Arity::{self, AtLeast, Exactly},
    CommandSpec as Row, Flags, KeyFlags, KeySpec, Merge, Route,
    doc::Arg,
    spec::Group::{Search, Server},
};

const INDEX: Arg = Arg::string("index");
const ALIAS: Arg = Arg::string("alias");
const QUERY: Arg = Arg::string("query");
const OPTIONS: Arg = Arg::string("option").optional().multiple();
const CURSOR_ID: Arg = Arg::integer("cursor");
const MATCHES: &str = "O(N) where N is the number of matching documents.";

/// The client's proxy runs it outside the log, so no script can.
const fn at_proxy(row: Row) -> Row {
    row.route(Route::Local, Merge::Single).flags(Flags::NOSCRIPT).since(Feature::Search)
}

const fn query(name: &'static str, arity: Arity) -> Row {
    at_proxy(Row::read(name, Search, arity))
}

const fn change(name: &'static str, arity: Arity) -> Row {
    at_proxy(Row::write(name, Search, arity)).flags(Flags::NOSCRIPT.union(Flags::NO_MULTI))
}

pub(super) const CREATE: Row = change("FT.CREATE", AtLeast(3))
    .args(&[INDEX, OPTIONS, Arg::string("field").token("SCHEMA").multiple()])
    .doc("1.0.0", "Creates an index of hashes or JSON documents.", "O(N) in the background, for N keys.");

pub(super) const ALTER: Row = change("FT.ALTER", AtLeast(6))
    .args(&[INDEX, Arg::word("schema", "SCHEMA"), Arg::string("field").token("ADD").multiple()])
    .doc("1.0.0", "Adds fields to an index.", "O(N) in the background, for N keys.");

pub(super) const DROPINDEX: Row =
    change("FT.DROPINDEX", AtLeast(2)).args(&[INDEX, Arg::word("dd", "DD").optional()]).doc(
        "2.0.0",
        "Deletes an index, and optionally its documents.",
        "O(1), or O(N) for N documents with DD.",
    );

pub(super) const ALIASADD: Row = change("FT.ALIASADD", Exactly(3)).args(&[ALIAS, INDEX]).doc(
    "1.0.0",
    "Adds an alias to an index.",
    "O(1)",
);

pub(super) const ALIASUPDATE: Row = change("FT.ALIASUPDATE", Exactly(3)).args(&[ALIAS, INDEX]).doc(
    "1.0.0",
    "Adds an alias, or moves it to another index.",
    "O(1)",
);

pub(super) const ALIASDEL: Row =
    change("FT.ALIASDEL", Exactly(2)).args(&[ALIAS]).doc("1.0.0", "Deletes an alias.", "O(1)");

pub(super) const LIST: Row =
    query("FT._LIST", Exactly(1)).doc("2.0.0", "Returns the names of the indexes.", "O(1)");

pub(super) const INFO: Row = query("FT.INFO", Exactly(2)).args(&[INDEX]).doc(
    "1.0.0",
    "Returns the definition and the state of an index.",
    "O(1)",
);

pub(super) const SEARCH: Row = query("FT.SEARCH", AtLeast(3)).args(&[INDEX, QUERY, OPTIONS]).doc(
    "1.0.0",
    "Returns the documents that match a query.",
    MATCHES,
);

pub(super) const AGGREGATE: Row = query("FT.AGGREGATE", AtLeast(3)).args(&[INDEX, QUERY, OPTIONS]).doc(
    "1.1.0",
    "Groups, transforms and sorts the documents that match a query.",
    MATCHES,
);

pub(super) const HYBRID: Row = query("FT.HYBRID", AtLeast(7))
    .args(&[INDEX, QUERY.token("SEARCH"), Arg::string("field").token("VSIM"), Arg::string("vector"), OPTIONS])
    .doc("8.4.0", "Combines the rankings of a text query and a vector query.", MATCHES);

pub(super) const TAGVALS: Row = query("FT.TAGVALS", Exactly(3)).args(&[INDEX, Arg::string("field")]).doc(
    "1.0.0",
    "Returns the distinct values of a tag field.",
    "O(N) where N is the number of values.",
);

pub(super) const CURSOR: Row = Row::container("FT.CURSOR", Search).since(Feature::Search).doc(
    "1.1.0",
    "A container for commands about the cursors of aggregations.",
    "Depends on subcommand.",
);

pub(super) const CURSOR_READ: Row = query("FT.CURSOR|READ", AtLeast(4))
    .args(&[INDEX, CURSOR_ID, Arg::integer("count").token("COUNT").optional()])
    .doc("1.1.0", "Returns the next rows of a cursor.", "O(N) where N is the number of rows.");

pub(super) const CURSOR_DEL: Row =
    query("FT.CURSOR|DEL", Exactly(4)).args(&[INDEX, CURSOR_ID]).doc("1.1.0", "Deletes a cursor.", "O(1)");

pub(super) const CURSOR_HELP: Row = Row::local("FT.CURSOR|HELP", Search, Exactly(2))
    .flags(Flags::ANYTIME)
    .since(Feature::Search)
    .doc("1.1.0", "Returns a list of the subcommands.", "O(1)");

/// Asks a shard's indexes: the arguments of a `ShardRequest`. It is always sent alone. The node answers it, and it never
/// enters the log.
pub(super) const QUERY_INDEX: Row = Row::read("QUERY-INDEX", Server, AtLeast(3))
    .flags(Flags::INTERNAL)
    .route(Route::AllShards, Merge::Concat)
    .since(Feature::Search)
    .doc("7.0.0", "Returns a shard's part of a search.", MATCHES);

/// Replaces the catalog at the shard of slot 0, if it has this stamp: `stamp catalog`. Replies with 1 if so, else with 0.
/// Its route makes a shard refuse it after any change of its slots.
pub(super) const SET_CATALOG: Row =
    Row::internal("SET-CATALOG", Exactly(3)).route(Route::AllShards, Merge::Sum).since(Feature::Search);

/// Like SET-CATALOG, at any other shard. It passes every fence.
pub(super) const COPY_CATALOG: Row =
    Row::internal("COPY-CATALOG", Exactly(3)).route(Route::AllShards, Merge::Sum).since(Feature::Search);

/// Adds the indexes of a catalog: `catalog KEEP|REPLACE|ONLY`. Existing ones of the same name are kept or replaced; `ONLY`
/// also drops all others. Replies with OK.
pub(super) const RESTORE_CATALOG: Row =
    Row::internal("RESTORE-CATALOG", Exactly(3)).route(Route::AllShards, Merge::AllOk).since(Feature::Search);

/// Deletes the keys that have an index's type, if the catalog has this stamp: `stamp index key…`. Replies like SET-CATALOG.
pub(super) const UNLINK_DOCUMENTS: Row = Row::internal("UNLINK-DOCUMENTS", AtLeast(4))
    .keys(&[KeySpec::rest(3, 1, KeyFlags::REMOVE)])
    .since(Feature::Search);
