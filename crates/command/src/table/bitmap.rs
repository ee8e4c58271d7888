//! Rows of the bitmap commands.

use meridian_topology::Feature;

use crate::{
    Arity::{AtLeast, Exactly},
    CommandSpec as Row, Flags, KeyFlags, KeySpec,
    doc::Arg,
    spec::Group::Bitmap,
};

const KEY: Arg = Arg::key("key", 0);
const READ_KEY: &[KeySpec] = &[KeySpec::at(1, KeyFlags::READ)];
const ENCODING: Arg = Arg::string("encoding");
const OFFSET: Arg = Arg::integer("offset");
const UNIT: Arg = Arg::one_of("index_unit", &[Arg::word("byte", "BYTE"), Arg::word("bit", "BIT")])
    .since("7.0.0")
    .optional();

/// The key flags of a BITFIELD call, which is a read if all its operations are GET.
fn bitfield_flags(call: &[&[u8]]) -> KeyFlags {
    let mut rest = call.get(2..).unwrap_or_default();
    while let [operation, after @ ..] = rest {
        let width = match operation {
            name if name.eq_ignore_ascii_case(b"GET") => 2,
            name if name.eq_ignore_ascii_case(b"OVERFLOW") => 1,
            _ => return KeyFlags::READ_UPDATE,
        };
        rest = after.get(width..).unwrap_or_default();
    }
    KeyFlags::READ
}

pub(super) const SETBIT: Row = Row::write("SETBIT", Bitmap, Exactly(4))
    .keys(&[KeySpec::at(1, KeyFlags::READ_UPDATE)])
    .denyoom()
    .args(&[KEY, OFFSET, Arg::integer("value")])
    .doc("2.2.0", "Sets or clears one bit of a value.", "O(1)");

pub(super) const GETBIT: Row = Row::read("GETBIT", Bitmap, Exactly(3))
    .keys(READ_KEY)
    .fast()
    .args(&[KEY, OFFSET])
    .doc("2.2.0", "Returns one bit of a value.", "O(1)");

pub(super) const BITCOUNT: Row = Row::read("BITCOUNT", Bitmap, AtLeast(2))
    .keys(READ_KEY)
    .args(&[KEY, Arg::block("index", &[Arg::integer("start"), Arg::integer("end"), UNIT]).optional()])
    .doc("2.6.0", "Counts the bits that are set in a value or a part of it.", "O(N)")
    .differs("As in Valkey, `end` may be left out.");

pub(super) const BITPOS: Row = Row::read("BITPOS", Bitmap, AtLeast(3))
    .keys(READ_KEY)
    .args(&[
        KEY,
        Arg::integer("bit"),
        Arg::block(
            "index",
            &[Arg::integer("start"), Arg::block("end_index", &[Arg::integer("end"), UNIT]).optional()],
        )
        .optional(),
    ])
    .doc("2.8.7", "Finds the first bit that is set or clear.", "O(N)");

pub(super) const BITOP: Row = Row::write("BITOP", Bitmap, AtLeast(4))
    .keys(&[KeySpec::at(2, KeyFlags::REPLACE), KeySpec::rest(3, 1, KeyFlags::READ)])
    .denyoom()
    .args(&[Arg::string("operation"), Arg::key("destkey", 0), Arg::key("key", 1).multiple()])
    .doc("2.6.0", "Combines values bit by bit and stores the result.", "O(N)");

pub(super) const BITFIELD: Row = Row::write("BITFIELD", Bitmap, AtLeast(2))
    .keys(&[KeySpec::at(1, KeyFlags::READ_UPDATE)
        .variable(bitfield_flags)
        .notes("This command allows both access and modification of the key")])
    .denyoom()
    .args(&[
        KEY,
        Arg::one_of(
            "operation",
            &[
                Arg::block("encoding_offset", &[ENCODING, OFFSET]).token("GET"),
                Arg::block(
                    "write",
                    &[
                        Arg::one_of(
                            "wrap_sat_fail",
                            &[Arg::word("wrap", "WRAP"), Arg::word("sat", "SAT"), Arg::word("fail", "FAIL")],
                        )
                        .token("OVERFLOW")
                        .optional(),
                        Arg::one_of(
                            "write_operation",
                            &[
                                Arg::block(
                                    "encoding_offset_value",
                                    &[ENCODING, OFFSET, Arg::integer("value")],
                                )
                                .token("SET"),
                                Arg::block(
                                    "encoding_offset_increment",
                                    &[ENCODING, OFFSET, Arg::integer("increment")],
                                )
                                .token("INCRBY"),
                            ],
                        ),
                    ],
                ),
            ],
        )
        .optional()
        .multiple(),
    ])
    .doc(
        "3.2.0",
        "Reads, sets and adds to integers of any width inside a value.",
        "O(1) for each operation.",
    );

pub(super) const BITFIELD_RO: Row = Row::read("BITFIELD_RO", Bitmap, AtLeast(2))
    .keys(READ_KEY)
    .fast()
    .args(&[
        KEY,
        Arg::block("encoding_offset", &[ENCODING, OFFSET])
            .token("GET")
            .optional()
            .multiple()
            .multiple_token(),
    ])
    .doc("6.0.0", "Reads integers of any width inside a value.", "O(1) for each operation.");

pub(super) const BITRANGEINTARRAY: Row = Row::read("BITRANGEINTARRAY", Bitmap, AtLeast(4))
    .keys(READ_KEY)
    .since(Feature::Redis812)
    .args(&[
        KEY,
        Arg::integer("start"),
        Arg::integer("end"),
        UNIT,
        Arg::integer("count").token("LIMIT").optional(),
        Arg::word("zeros", "ZEROS").optional(),
    ])
    .doc("8.12.0", "Returns the offsets of the set or clear bits in a range.", "O(N)");

const PLAIN_BITMAPS: &str =
    "Redis sends it only to its replicas. The result is a string, as every bitmap here.";

pub(super) const BITCONVERT: Row = Row::write("BITCONVERT", Bitmap, Exactly(2))
    .keys(&[KeySpec::at(1, KeyFlags::READ_UPDATE)])
    .denyoom()
    .flags(Flags::NOSCRIPT)
    .since(Feature::Redis812)
    .system()
    .args(&[KEY])
    .doc("8.12.0", "Creates an empty bitmap, unless the key has one.", "O(1)")
    .differs(PLAIN_BITMAPS);

pub(super) const BITROAROP: Row = Row::write("BITROAROP", Bitmap, AtLeast(4))
    .keys(BITOP.keys)
    .denyoom()
    .flags(Flags::NOSCRIPT)
    .since(Feature::Redis812)
    .system()
    .args(BITOP.docs.args)
    .doc("8.12.0", "Does the same as BITOP.", "O(N)")
    .differs(PLAIN_BITMAPS);
