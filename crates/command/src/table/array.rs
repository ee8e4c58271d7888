//! Rows of the array commands.

use meridian_topology::Feature;

use crate::{
    Arity::{AtLeast, Exactly},
    CommandSpec as Row, KeyFlags, KeySpec,
    doc::Arg,
    spec::Group::Array,
};

const KEY: Arg = Arg::key("key", 0);
const INDEX: Arg = Arg::integer("index");
const START: Arg = Arg::integer("start");
const END: Arg = Arg::integer("end");
const VALUE: Arg = Arg::string("value");
const VALUES: &str = "O(N) where N is the number of values.";
const INDEXES: &str = "O(N) where N is the number of indexes.";
const ELEMENTS: &str = "O(N) where N is the number of elements in the range.";

const READ_KEY: &[KeySpec] = &[KeySpec::at(1, KeyFlags::READ)];
const UPDATED_KEY: &[KeySpec] = &[KeySpec::at(1, KeyFlags::UPDATES)];
const DELETED_FROM: &[KeySpec] = &[KeySpec::at(1, KeyFlags::RW.union(KeyFlags::DELETE))];

const fn read(name: &'static str, arity: crate::Arity) -> Row {
    Row::read(name, Array, arity).since(Feature::Arrays).keys(READ_KEY)
}

const fn write(name: &'static str, arity: crate::Arity) -> Row {
    Row::write(name, Array, arity).since(Feature::Arrays).keys(UPDATED_KEY)
}

const fn delete(name: &'static str, arity: crate::Arity) -> Row {
    write(name, arity).keys(DELETED_FROM)
}

pub(super) const ARSET: Row = write("ARSET", AtLeast(4))
    .denyoom()
    .fast()
    .args(&[KEY, INDEX, VALUE.multiple()])
    .doc("8.8.0", "Puts values into an array, from an index on.", VALUES);

pub(super) const ARMSET: Row = write("ARMSET", AtLeast(4))
    .denyoom()
    .fast()
    .args(&[KEY, Arg::block("data", &[INDEX, VALUE]).multiple()])
    .doc("8.8.0", "Puts values into an array, each at its index.", VALUES);

pub(super) const ARGET: Row = read("ARGET", Exactly(3)).fast().args(&[KEY, INDEX]).doc(
    "8.8.0",
    "Returns the value at an index of an array.",
    "O(1)",
);

pub(super) const ARMGET: Row = read("ARMGET", AtLeast(3)).fast().args(&[KEY, INDEX.multiple()]).doc(
    "8.8.0",
    "Returns the values at indexes of an array.",
    INDEXES,
);

pub(super) const ARGETRANGE: Row = read("ARGETRANGE", Exactly(4)).args(&[KEY, START, END]).doc(
    "8.8.0",
    "Returns the values at all indexes of a range, null for those that are empty.",
    "O(N) where N is the length of the range.",
);

pub(super) const ARSCAN: Row = read("ARSCAN", AtLeast(4))
    .args(&[KEY, START, END, Arg::integer("limit").token("LIMIT").optional()])
    .doc("8.8.0", "Returns the elements in a range of an array, each with its index.", ELEMENTS);

const PREDICATES: &[Arg] = &[
    Arg::block("exact", &[Arg::word("exact", "EXACT"), Arg::string("string")]),
    Arg::block("match", &[Arg::word("match", "MATCH"), Arg::string("string")]),
    Arg::block("glob", &[Arg::word("glob", "GLOB"), Arg::string("pattern")]),
    Arg::block("re", &[Arg::word("re", "RE"), Arg::string("pattern")]),
];

const GREP_OPTIONS: &[Arg] = &[
    Arg::word("and", "AND"),
    Arg::word("or", "OR"),
    Arg::integer("limit").token("LIMIT"),
    Arg::word("withvalues", "WITHVALUES"),
    Arg::word("nocase", "NOCASE"),
];

pub(super) const ARGREP: Row = read("ARGREP", AtLeast(6))
    .args(&[
        KEY,
        Arg::string("start"),
        Arg::string("end"),
        Arg::one_of("predicate", PREDICATES).multiple(),
        Arg::one_of("options", GREP_OPTIONS).optional().multiple(),
    ])
    .doc(
        "8.8.0",
        "Returns the indexes in a range of an array whose values have a text or match a pattern.",
        "O(N*P) where N is the size of the elements in the range and P the number of predicates.",
    )
    .differs("`RE` has no approximate matching (`{~1}`).");

const OPERATIONS: &[Arg] = &[
    Arg::word("sum", "SUM"),
    Arg::word("min", "MIN"),
    Arg::word("max", "MAX"),
    Arg::word("and", "AND"),
    Arg::word("or", "OR"),
    Arg::word("xor", "XOR"),
    Arg::block("match", &[Arg::word("match", "MATCH"), VALUE]),
    Arg::word("used", "USED"),
];

pub(super) const AROP: Row =
    read("AROP", AtLeast(5)).args(&[KEY, START, END, Arg::one_of("operation", OPERATIONS)]).doc(
        "8.8.0",
        "Returns a sum, an extreme, a bitwise combination or a count of the elements in a range of an array.",
        ELEMENTS,
    );

pub(super) const ARCOUNT: Row = read("ARCOUNT", Exactly(2)).fast().args(&[KEY]).doc(
    "8.8.0",
    "Returns how many elements an array has.",
    "O(1)",
);

pub(super) const ARLEN: Row = read("ARLEN", Exactly(2)).fast().args(&[KEY]).doc(
    "8.8.0",
    "Returns the last index of an array that has an element, plus 1.",
    "O(1)",
);

pub(super) const ARDEL: Row = delete("ARDEL", AtLeast(3)).fast().args(&[KEY, INDEX.multiple()]).doc(
    "8.8.0",
    "Deletes the elements at indexes of an array.",
    INDEXES,
);

pub(super) const ARDELRANGE: Row = delete("ARDELRANGE", AtLeast(4))
    .args(&[KEY, Arg::block("range", &[START, END]).multiple()])
    .doc("8.8.0", "Deletes the elements in ranges of an array.", "O(N) where N is the number of elements.");

pub(super) const ARINSERT: Row = write("ARINSERT", AtLeast(3))
    .denyoom()
    .fast()
    .args(&[KEY, VALUE.multiple()])
    .doc("8.8.0", "Puts values into an array, behind the one that was inserted last.", VALUES);

pub(super) const ARRING: Row =
    write("ARRING", AtLeast(4)).denyoom().args(&[KEY, Arg::integer("size"), VALUE.multiple()]).doc(
        "8.8.0",
        "Puts values into an array that keeps only so many of the last.",
        "O(M) where M is the number of values, O(N+M) if the size changes, where N is the size.",
    );

pub(super) const ARSEEK: Row = write("ARSEEK", Exactly(3)).fast().args(&[KEY, INDEX]).doc(
    "8.8.0",
    "Sets the index at which ARINSERT and ARRING go on.",
    "O(1)",
);

pub(super) const ARNEXT: Row = read("ARNEXT", Exactly(2)).fast().args(&[KEY]).doc(
    "8.8.0",
    "Returns the index at which ARINSERT goes on.",
    "O(1)",
);

pub(super) const ARLASTITEMS: Row = read("ARLASTITEMS", AtLeast(3))
    .args(&[KEY, Arg::integer("count"), Arg::word("rev", "REV").optional()])
    .doc("8.8.0", "Returns the values that were inserted last.", "O(N) where N is the count.");

pub(super) const ARINFO: Row = read("ARINFO", AtLeast(2))
    .args(&[KEY, Arg::word("full", "FULL").optional()])
    .doc(
        "8.8.0",
        "Returns how many elements an array has, and how they are laid out.",
        "O(N) with `FULL`, where N is the number of slices, otherwise O(1).",
    )
    .differs(
        "Reports the layout that Redis would have if the elements had been written one by one and none \
         deleted.",
    );
