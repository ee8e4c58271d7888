//! Rows of the commands for Bloom filters. They are RedisBloom's commands, so their `since` versions are RedisBloom's.

use meridian_topology::Feature;

use crate::{
    Arity::{self, AtLeast, Exactly},
    CommandSpec as Row, KeyFlags, KeySpec,
    doc::Arg,
    spec::Group::Bloom,
};

const KEY: Arg = Arg::key("key", 0);
const ITEM: Arg = Arg::string("item");
const ERROR_RATE: Arg = Arg::double("error-rate");
const CAPACITY: Arg = Arg::integer("capacity");
const EXPANSION: Arg = Arg::integer("expansion").token("EXPANSION").optional();
const NONSCALING: Arg = Arg::word("nonscaling", "NONSCALING").optional();
const CURSOR: Arg = Arg::integer("iterator");
const FIELDS: &[Arg] = &[
    Arg::word("capacity", "CAPACITY"),
    Arg::word("size", "SIZE"),
    Arg::word("filters", "FILTERS"),
    Arg::word("items", "ITEMS"),
    Arg::word("expansion", "EXPANSION"),
];
const READ_KEY: &[KeySpec] = &[KeySpec::at(1, KeyFlags::READ)];
const CHANGED_KEY: &[KeySpec] = &[KeySpec::at(1, KeyFlags::READ_UPDATE)];

const HASHES: &str = "O(K) for each item, where K is the number of hash functions.";
const BYTES: &str = "O(N) where N is the number of bytes.";

const fn read(name: &'static str, arity: Arity) -> Row {
    Row::read(name, Bloom, arity).keys(READ_KEY).since(Feature::BloomFilters)
}

const fn write(name: &'static str, arity: Arity) -> Row {
    Row::write(name, Bloom, arity).keys(CHANGED_KEY).denyoom().since(Feature::BloomFilters)
}

pub(super) const RESERVE: Row = write("BF.RESERVE", AtLeast(4))
    .args(&[KEY, ERROR_RATE, CAPACITY, EXPANSION, NONSCALING])
    .doc("1.0.0", "Creates an empty Bloom filter.", BYTES);

pub(super) const ADD: Row =
    write("BF.ADD", Exactly(3)).args(&[KEY, ITEM]).doc("1.0.0", "Adds an item to a Bloom filter.", HASHES);

pub(super) const MADD: Row = write("BF.MADD", AtLeast(3)).args(&[KEY, ITEM.multiple()]).doc(
    "1.0.0",
    "Adds items to a Bloom filter.",
    HASHES,
);

pub(super) const INSERT: Row = write("BF.INSERT", AtLeast(4))
    .args(&[
        KEY,
        CAPACITY.token("CAPACITY").optional(),
        ERROR_RATE.token("ERROR").optional(),
        EXPANSION,
        Arg::word("nocreate", "NOCREATE").optional(),
        NONSCALING,
        ITEM.token("ITEMS").multiple(),
    ])
    .doc("1.0.0", "Adds items to a Bloom filter, with options for its creation.", HASHES);

pub(super) const EXISTS: Row = read("BF.EXISTS", Exactly(3)).args(&[KEY, ITEM]).doc(
    "1.0.0",
    "Returns whether a Bloom filter may contain an item.",
    HASHES,
);

pub(super) const MEXISTS: Row = read("BF.MEXISTS", AtLeast(3)).args(&[KEY, ITEM.multiple()]).doc(
    "1.0.0",
    "Returns for each item whether a Bloom filter may contain it.",
    HASHES,
);

pub(super) const CARD: Row = read("BF.CARD", Exactly(2)).args(&[KEY]).doc(
    "2.4.4",
    "Returns the number of items in a Bloom filter.",
    "O(1)",
);

pub(super) const INFO: Row = read("BF.INFO", AtLeast(2))
    .args(&[KEY, Arg::one_of("field", FIELDS).optional()])
    .doc("1.0.0", "Returns the capacity and the size of a Bloom filter.", "O(1)");

pub(super) const SCANDUMP: Row = read("BF.SCANDUMP", Exactly(3)).args(&[KEY, CURSOR]).doc(
    "1.0.0",
    "Returns the next chunk of a Bloom filter.",
    BYTES,
);

pub(super) const LOADCHUNK: Row = write("BF.LOADCHUNK", Exactly(4))
    .args(&[KEY, CURSOR, Arg::string("data")])
    .doc("1.0.0", "Restores a chunk from BF.SCANDUMP.", BYTES);
