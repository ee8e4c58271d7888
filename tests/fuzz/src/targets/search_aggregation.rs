//! The steps and expressions of `FT.AGGREGATE`.

use meridian_search::Operation;

use crate::{
    index::{SCHEMA, answer},
    samples::texts,
};

pub(crate) fn run(arguments: &[u8]) {
    drop(answer(SCHEMA.as_bytes(), Operation::Aggregate, arguments));
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&[
        "fox\nAPPLY\nfloor(-@n * 2 ^ 3) % 5 / sqrt(2)\nAS\nx\nFILTER\n@x >= 0 && !exists(@n) || 1",
        "fox\nLOAD\n*\nAPPLY\nsplit(format(\"%s,x\", upper(substr(@w, 1, -1))))\nAS\nx",
        "*\nGROUPBY\n1\n@t\nREDUCE\nAVG\n1\n@n\nAS\nx\nSORTBY\n2\n@x\nDESC\nMAX\n2",
        "*\nGROUPBY\n0\nREDUCE\nQUANTILE\n2\n@n\n0.5\nREDUCE\nTOLIST\n1\n@n\nLIMIT\n0\n1",
    ])
}
